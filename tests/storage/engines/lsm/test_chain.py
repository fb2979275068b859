"""A chain shows the newest entry of each key, in both directions."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.coding.entry import Entry, Stored, entry_of
from marram.storage.engines.contract import Rows
from marram.storage.engines.lsm.memtable.memtable import DELETED, NEWEST
from marram.storage.engines.lsm.read.chain import Chain, Part, Stretch
from marram.storage.engines.lsm.read.emptied import TombstoneRuns
from marram.storage.engines.memory.rows import SpaceRows
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.block import DataBlock, encode_rows

Said = dict[bytes, Stored]

NOW_MS = 1000
HELD = st.sampled_from([b"", b"a", b"bb", DELETED, Entry(b"c", NOW_MS), Entry(b"d", NOW_MS + 1)])
SAID = st.dictionaries(st.binary(min_size=1, max_size=2), HELD, max_size=30)
PLAIN = st.dictionaries(st.binary(min_size=1, max_size=2), st.binary(max_size=1), max_size=60)


def lists(said: Said, sizes: list[int], reverse: bool) -> Iterator[Any]:
    """A source: lists of so many rows, over and over."""
    keys = sorted(said)
    at = 0
    parts: list[Rows] = []
    while at < len(keys):
        part = keys[at : at + sizes[len(parts) % len(sizes)]]
        parts.append([(key, said[key]) for key in part])
        at += len(part)
    return iter([rows[::-1] for rows in reversed(parts)] if reverse else parts)


def expected(sources: list[Said], reverse: bool) -> list[tuple[bytes, Stored]]:
    newest: Said = {}
    for said in reversed(sources):
        newest.update(said)
    seen = [
        (key, held)
        for key, held in sorted(newest.items())
        if held is not DELETED and not (isinstance(held, Entry) and held.deadline_ms <= NOW_MS)
    ]
    return seen[::-1] if reverse else seen


def shown(sources: list[Iterator[Part]], reverse: bool, most: int) -> Iterator[Rows]:
    chain = Chain(sources, reverse, False)
    while True:
        rows: Rows = []
        chain.show(rows, NOW_MS, most, TombstoneRuns())
        if not rows:
            return
        yield rows


def stretches(said: Said, sizes: list[int], reverse: bool) -> Iterator[Stretch]:
    """lists(), in blocks of a table, of which the first and the last row do not belong to it."""
    parts = []
    for part in lists(said, sizes, False):
        rows = [(3, key, *entry_of(value), 1) for key, value in part]
        rows = [(3, b"", b"before", 0, 0, 1), *rows, (3, b"\xff" * 3, b"after", 0, 0, 1)]
        payload = encode_rows(3, *list(zip(*rows, strict=True))[1:])
        parts.append((DataBlock(b"".join(payload)), 1, len(rows) - 1))
    return iter(parts[::-1] if reverse else parts)


@given(
    st.lists(st.tuples(SAID | PLAIN, st.booleans()), min_size=1, max_size=5),
    st.lists(st.integers(1, 30), min_size=1, max_size=4),
    st.booleans(),
    st.integers(1, 12),
)
def test_blocks_and_lists_are_laid_over_each_other(
    sources: list[tuple[Said, bool]], sizes: list[int], reverse: bool, most: int
) -> None:
    parts: list[Iterator[Part]] = [
        stretches(said, sizes, reverse) if is_table else lists(said, sizes, reverse)
        for said, is_table in sources
    ]

    found = list(shown(parts, reverse, most))

    assert [row for rows in found for row in rows] == expected([s for s, _ in sources], reverse)
    assert all(len(rows) == most for rows in found[:-1])


def test_no_source_has_no_rows() -> None:
    assert list(shown([], False, 1)) == []


@pytest.mark.parametrize("reverse", [False, True])
def test_a_reader_that_stops_early_has_read_little(reverse: bool) -> None:
    said: list[Said] = [{b"%04d" % n: b"" for n in range(first, 4000, 4)} for first in range(4)]
    sources = [lists(each, [10], reverse) for each in said]

    rows = next(shown(list(sources), reverse, 5))

    assert rows == expected(said, reverse)[:5]
    assert [len(list(source)) for source in sources] == [99] * 4


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("first", [1, 3, 256])
def test_a_memtable_gives_its_rows_as_of_a_position(first: int, reverse: bool) -> None:
    space = Space()
    for n in range(600):
        space.put(b"%03d" % n, b"old", 1, -1)
    for n in range(0, 600, 2):
        space.put(b"%03d" % n, b"new", 2, 1)
    for n in range(600, 700):
        space.put(b"%03d" % n, b"late", 2, 1)

    def said(position: int) -> Said:
        lock = contextlib.nullcontext()
        found = list(SpaceRows(space, b"100", b"650", position, 0, lock, reverse, first, 256))
        assert all(rows == sorted(rows, reverse=reverse) and rows for rows in found)
        ends = [rows[0][0] for rows in found]
        assert ends == sorted(ends, reverse=reverse)
        return {key: value for rows in found for key, value in rows}

    assert said(1) == {b"%03d" % n: b"old" for n in range(100, 600)}
    newest: Said = {b"%03d" % n: b"old" if n % 2 else b"new" for n in range(100, 600)}
    assert said(NEWEST) == newest | {b"%03d" % n: b"late" for n in range(600, 650)}
