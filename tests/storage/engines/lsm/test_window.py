"""engines/lsm/files/window.py: a copied window does what one in columns does."""

from __future__ import annotations

import random

import pytest

from marram.storage.engines.lsm.files.window import CopiedWindow, RowWindow
from marram.storage.engines.lsm.read.chain import Chain
from marram.storage.engines.sstable.block import NUMBERED_SIZE, DataBlock, VersionRow, encode_rows
from marram.storage.engines.sstable.writer import TableOptions, TableWriter
from tests.simulated.disk import MemoryEnv

KEYSPACE = 3


def some_rows(rng: random.Random, count: int, dated: float) -> list[VersionRow]:
    """Strings in table order; dated: so many of them have a deadline."""
    keys = sorted({rng.randbytes(rng.randrange(30)) for _ in range(count)})
    return [
        (
            KEYSPACE,
            key,
            rng.randbytes(rng.randrange(200)),
            rng.randrange(1, 1000) if rng.random() < dated else 0,
            0,
            rng.randrange(1, 2**62),
        )
        for key in keys
    ]


def merged(rows: list[VersionRow]) -> RowWindow | CopiedWindow:
    """The first window that a merge makes of a block with these rows."""
    block = DataBlock(b"".join(encode_rows(KEYSPACE, *list(zip(*rows, strict=True))[1:])))
    window = Chain([iter([(block, 0, len(rows))])], False, True).window(512)
    assert window is not None
    return window


def copied(rows: list[VersionRow]) -> CopiedWindow:
    """merged(), where the first rows are strings."""
    window = merged(rows)
    assert isinstance(window, CopiedWindow)
    return window


def written(window: RowWindow | CopiedWindow, cuts: list[int], options: TableOptions) -> bytes:
    """The table that takes its rows, a part at a time."""
    env = MemoryEnv()
    env.make_dir("/t")
    file = env.open("/t/x", write=True, create=True, exclusive=True)
    table = TableWriter(file, 7, bytes(16), options)
    for start, stop in zip([0, *cuts], [*cuts, len(window)], strict=True):
        window.write(table, start, stop)
    table.finish({})
    return file.read(file.size(), 0)


@pytest.mark.parametrize("seed", range(30))
def test_both_shapes_answer_alike_and_make_the_same_table(seed: int) -> None:
    rng = random.Random(seed)
    rows = some_rows(rng, rng.choice((1, 5, 1000)), rng.choice((0, 0.1, 1)))
    window, copy = RowWindow.of(rows), copied(rows)

    assert copy.versions() == window.versions() == rows
    assert [copy.key(row) for row in range(len(copy))] == [row[1] for row in rows]
    for _ in range(20):
        start = rng.randrange(len(rows))
        key, size, time_ms = rng.randbytes(2), rng.randrange(20_000), rng.randrange(1100)
        assert copy.find(key, start, len(rows)) == window.find(key, start, len(rows))
        assert copy.reach(start, size) == window.reach(start, size)
        assert copy.outlasts(time_ms) == window.outlasts(time_ms)
    cuts = sorted(rng.sample(range(len(rows)), rng.randrange(min(4, len(rows)))))
    options = TableOptions(
        block_bytes=rng.choice((100, 4096)),
        compression=rng.choice(("none", "none", "zlib")),
        filter_bits_per_key=10,
    )
    assert written(copy, cuts, options) == written(window, cuts, options)


def test_rows_reach_a_size_with_what_a_block_has_for_each() -> None:
    window = RowWindow.of([(KEYSPACE, b"%02d" % n, bytes(10), 0, 0, 1) for n in range(9)])
    row_bytes = 12 + NUMBERED_SIZE

    assert [window.reach(2, size) for size in (1, row_bytes, row_bytes + 1, 999)] == [3, 3, 4, 9]


def test_a_copied_window_ends_where_there_is_no_room() -> None:
    rows = [(KEYSPACE, b"%04d" % n, bytes(200), 0, 0, n) for n in range(5000)]

    window = copied(rows)

    assert 1000 < len(window) < 5000
    assert window.versions() == rows[: len(window)]


def test_a_window_of_large_values_has_few_rows() -> None:
    rows = [(KEYSPACE, b"%d" % n, bytes(1 << 20), 0, 1, n) for n in range(9)]

    assert merged(rows).versions() == rows[:4]
