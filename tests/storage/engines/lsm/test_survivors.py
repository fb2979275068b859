"""A compaction keeps the newest row of each key, and changes nothing that a reader can see."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram.errors import InvalidArgument
from marram.storage.engines.lsm.compaction.survivors import Retention, compact, kept_ranges
from marram.storage.engines.lsm.files.window import CopiedWindow, RowWindow
from marram.storage.engines.lsm.read.chain import Chain, Part
from marram.storage.engines.lsm.versions.version import stop_after
from marram.storage.engines.sstable.block import (
    TOMBSTONE,
    DataBlock,
    VersionRow,
    encode_rows,
    stored_key,
)
from marram.storage.engines.sstable.ranges import RangeDeletion
from tests.depth import deep
from tests.storage.engines.lsm.histories import (
    KEYSPACES,
    History,
    chunked,
    covers,
    histories,
    in_order,
    view,
)

EXAMPLES = deep(150)
"""How many random histories each property is tried on; more on request."""

sizes = st.lists(st.integers(1, 6), min_size=1, max_size=3)


def row(key: bytes, sequence: int, *, keyspace: int = 0, deadline_ms: int = 0) -> VersionRow:
    return (keyspace, key, b"v%d" % sequence, deadline_ms, 0, sequence)


def gone(key: bytes, sequence: int, *, keyspace: int = 0) -> VersionRow:
    return (keyspace, key, b"", 0, TOMBSTONE, sequence)


def flat(parts: Iterable[RowWindow | CopiedWindow]) -> list[VersionRow]:
    found = [part.versions() for part in parts]
    assert all(found), "none is empty"
    return list(chain.from_iterable(found))


def stretches(rows: list[VersionRow], sizes: list[int]) -> Iterator[Part]:
    """A source of these rows: blocks, whose first and last row do not belong to it."""
    for part in chunked(rows, sizes):
        keyspace = part[0][0]
        around = [(keyspace, b"", b"x", 0, 0, 99), *part, (keyspace, b"\xff" * 9, b"x", 0, 0, 99)]
        payload = encode_rows(keyspace, *list(zip(*around, strict=True))[1:])
        yield DataBlock(b"".join(payload)), 1, len(around) - 1


# -- merging -------------------------------------------------------------------------------------


@settings(max_examples=EXAMPLES)
@given(histories(), sizes)
def test_the_newest_row_of_each_key_counts(history: History, sizes: list[int]) -> None:
    newest: dict[bytes, VersionRow] = {}
    for found in chain(*reversed(history.sources)):
        newest[stored_key(*found[:2])] = found
    merged = Chain([stretches(rows, sizes) for rows in history.sources], False, True)

    windows = list(iter(lambda: merged.window(512), None))

    assert flat(windows) == in_order(newest.values())
    for window in windows:
        rows = window.versions()
        assert {row[0] for row in rows} == {window.keyspace}
        assert [window.key(at) for at in range(len(window))] == [row[1] for row in rows]
        for now_ms in (0, 50, 2**63):
            lasting = all(not row[4] and not 0 < row[3] <= now_ms for row in rows)
            assert window.outlasts(now_ms) == lasting


def test_sources_may_be_none_or_empty() -> None:
    sources = [iter(()), stretches([row(b"a", 1)], [1]), iter(())]

    assert flat(compact([], Retention())) == []
    assert flat(compact(sources, Retention())) == [row(b"a", 1)]


# -- compaction ----------------------------------------------------------------------------------


@st.composite
def compactions(draw: st.DrawFn) -> tuple[History, list[VersionRow], Retention]:
    """A history, the rows of it that are on a deeper level, and what has to be kept."""
    history = draw(histories())
    deeper = draw(st.booleans())
    below_rows = history.sources.pop() if deeper else []
    below = None
    if draw(st.booleans()) or not deeper:
        # Each key as a range of its own, so that tombstones are dropped beside it.
        wanted = sorted({stored_key(found[0], found[1]) for found in below_rows})
        below = tuple((key, stop_after(key)) for key in wanted)
    expired_ms = draw(st.sampled_from([0, 60, 100]))
    return history, below_rows, Retention(expired_ms, below)


gone_limits = st.sampled_from([1, 2, 5, 100])


@pytest.mark.slow
@settings(max_examples=EXAMPLES)
@given(compactions(), sizes, gone_limits)
def test_a_compaction_changes_nothing_that_a_reader_can_see(
    made: tuple[History, list[VersionRow], Retention], sizes: list[int], gone_limit: int
) -> None:
    history, below_rows, retention = made
    sources = [stretches(rows, sizes) for rows in history.sources]

    kept = flat(compact(sources, retention, history.ranges, [], gone_limit))
    ranges = kept_ranges(history.ranges, retention)

    assert kept == in_order(kept)
    before, after = [*chain(*history.sources), *below_rows], [*kept, *below_rows]
    for now_ms in (max(1, retention.expired_ms), 100, 200):
        assert view(after, ranges, now_ms) == view(before, history.ranges, now_ms)


@settings(max_examples=EXAMPLES)
@given(compactions(), sizes, st.none() | gone_limits)
def test_a_compaction_keeps_and_reports_what_the_rules_say(
    made: tuple[History, list[VersionRow], Retention], sizes: list[int], gone_limit: int | None
) -> None:
    history, _, retention = made
    sources = [stretches(rows, sizes) for rows in history.sources]
    reported: list[bytes] | None = None if gone_limit is None else []

    kept = flat(compact(sources, retention, history.ranges, reported, gone_limit or 1))

    expected: list[VersionRow] = []
    expected_gone: list[bytes] = []
    rows = {(found[0], found[1]): found for found in sorted(chain(*history.sources), key=sequence)}
    for (keyspace, key), newest in sorted(rows.items()):
        wanted = stored_key(keyspace, key)
        if any(covers(d, keyspace, key) and newest[5] < d.sequence for d in history.ranges):
            continue
        left = newest
        room = gone_limit is None or len(expected_gone) < gone_limit
        if 0 < newest[3] <= retention.expired_ms and room:
            expected_gone.append(wanted)
            left = gone(key, newest[5], keyspace=keyspace)
        below = retention.below
        is_hiding = below is None or any(start <= wanted < stop for start, stop in below)
        if left[4] != TOMBSTONE or is_hiding:
            expected.append(left)
    assert kept == expected
    assert reported is None or reported == expected_gone


def sequence(found: VersionRow) -> int:
    return found[5]


def test_expired_rows_beyond_the_report_limit_are_left_for_the_next_compaction() -> None:
    rows = [row(b"%04d" % n, 9, deadline_ms=50) for n in range(1000)]
    retention = Retention(expired_ms=50, below=())
    reported: list[bytes] = []
    rounds = 0
    while rows:
        found: list[bytes] = []
        rows = flat(compact([stretches(rows, [100])], retention, (), found, 300))
        assert len(found) == min(300, 1000 - 300 * rounds)
        reported += found
        rounds += 1

    assert reported == [stored_key(0, b"%04d" % n) for n in range(1000)]
    assert rounds == 4


def test_a_key_is_reported_as_expired_only_if_its_newest_row_expired() -> None:
    old = [row(key, 5, deadline_ms=50) for key in (b"a", b"b", b"c", b"d", b"e")]
    new = [row(b"a", 9), gone(b"b", 9), row(b"c", 9, deadline_ms=60)]
    reported: list[bytes] = []

    kept = flat(
        compact(
            [stretches(new, [9]), stretches(old, [9])],
            Retention(expired_ms=60),
            [RangeDeletion(0, b"d", b"e", 9)],
            reported,
        )
    )

    assert kept == [row(b"a", 9), gone(b"b", 9), gone(b"c", 9), gone(b"e", 5)]
    assert reported == [stored_key(0, b"c"), stored_key(0, b"e")]


@settings(max_examples=EXAMPLES // 2)
@given(histories(deadlines=False), sizes)
def test_at_the_bottom_nothing_but_the_newest_values_is_left(
    history: History, sizes: list[int]
) -> None:
    sources = [stretches(rows, sizes) for rows in history.sources]
    retention = Retention(below=())

    kept = flat(compact(sources, retention, history.ranges))

    assert kept == view(chain(*history.sources), history.ranges, 0)
    assert kept_ranges(history.ranges, retention) == []


def test_a_range_deletion_is_dropped_only_where_nothing_is_below_it() -> None:
    deletion = RangeDeletion(3, b"c", b"f", 7)

    def kept(**facts: object) -> list[RangeDeletion]:
        return kept_ranges([deletion], Retention(**facts))  # type: ignore[arg-type]

    assert kept(below=()) == []
    assert kept(below=((b"\x03a", b"\x03b"), (b"\x03g", b"\x04"))) == []
    assert kept(below=((b"\x03a", b"\x03c"),)) == []
    assert kept(below=((b"\x03f", b"\x03g"),)) == []
    assert kept(below=((b"\x03a", b"\x03c\x00"),)) == [deletion]
    assert kept(below=((b"\x03d", b"\x03e"),)) == [deletion]
    assert kept(below=((b"\x03ez", b"\x03z"),)) == [deletion]
    assert kept(below=((b"\x02", b"\x04"),)) == [deletion]
    assert kept(below=None) == [deletion]
    last = [RangeDeletion(255, b"x", None, 1)]
    assert kept_ranges(last, Retention(below=())) == []
    assert kept_ranges(last, Retention(below=((b"\xfd", b"\xffx"),))) == []
    assert kept_ranges(last, Retention(below=((b"\xffy", b"\xffz"),))) == last


def test_of_range_deletions_the_newest_is_left() -> None:
    ranges = [
        RangeDeletion(0, b"a", b"z", 3),
        RangeDeletion(0, b"c", b"f", 8),
        RangeDeletion(0, b"d", b"e", 5),
        RangeDeletion(0, b"m", None, 20),
    ]

    assert kept_ranges(ranges, Retention()) == [
        RangeDeletion(0, b"a", b"c", 3),
        RangeDeletion(0, b"c", b"f", 8),
        RangeDeletion(0, b"f", b"m", 3),
        RangeDeletion(0, b"m", None, 20),
    ]


def test_an_expired_row_hides_what_is_below_it() -> None:
    source = [row(b"a", 9, deadline_ms=50), row(b"b", 9, deadline_ms=51)]

    kept = flat(compact([stretches(source, [9])], Retention(expired_ms=50)))

    assert kept == [gone(b"a", 9), row(b"b", 9, deadline_ms=51)]


def test_tombstones_are_dropped_only_outside_the_ranges_of_lower_levels() -> None:
    source = [gone(b"%d" % n, 9) for n in range(9)]
    below = ((b"\x00" + b"2", b"\x00" + b"4"), (b"\x00" + b"7", b"\x00" + b"77"))

    kept = flat(compact([stretches(source, [9])], Retention(below=below)))

    assert [found[1] for found in kept] == [b"2", b"3", b"7"]


def test_a_range_deletion_hides_from_its_start_to_before_its_stop() -> None:
    keys = [b"a", b"b", b"b\x00", b"c", b"c\x00", b"d", b"e"]
    rows = [row(key, 4) for key in keys]
    newer = [row(key, 9) for key in keys]
    same = [row(key, 5) for key in keys]
    ranges = [RangeDeletion(0, b"b", b"c", 5), RangeDeletion(0, b"d", None, 5)]
    left = [b"a", b"c", b"c\x00"]

    for source, expected in ((rows, left), (newer, keys), (same, keys)):
        kept = flat(compact([stretches(source, [9])], Retention(), ranges))

        assert [found[1] for found in kept] == expected


def test_merged_row_lists_are_bounded_and_of_one_keyspace() -> None:
    rows = [row(b"%05d" % n, 1, keyspace=space) for space in KEYSPACES for n in range(5000)]

    lists = list(
        compact(
            [stretches(rows[turn::2], [size]) for turn, size in ((0, 100), (1, 90))],
            Retention(),
        )
    )

    assert {len({found[0] for found in part.versions()}) for part in lists} == {1}
    assert max(map(len, lists)) <= 4096  # what one FrozenRowsBuilder copies
    assert len(lists) < len(rows) / 100


def test_the_ranges_below_have_to_be_in_order() -> None:
    with pytest.raises(InvalidArgument, match="must be ascending"):
        Retention(below=((b"b", b"c"), (b"a", b"b")))
    with pytest.raises(InvalidArgument, match="must be ascending"):
        Retention(below=((b"a", b"c"), (b"b", b"d")))
    Retention(below=((b"a", b"b"), (b"b", b"c")))
