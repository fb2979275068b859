"""engines/sstable/packing.py: its bytes are those of the general way."""

from __future__ import annotations

import random

import pytest

from marram.errors import InvalidArgument
from marram.foundation.coding.entry import Stored, stored
from marram.storage.engines.sstable.frozen import FrozenRows, frozen_strings
from marram.storage.engines.sstable.writer import TableInfo, TableOptions, TableWriter
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

NUMBER, STORE_ID = 7, bytes(range(16))
Held = dict[bytes, Stored]
Bounds = list[tuple[int, bool]]
"""Up to which rows are added, and whether as rows of a map."""


def frozen(held: Held, sequence: int) -> FrozenRows:
    rows = frozen_strings(sorted(held.items()), 1 << 20, sequence)
    assert rows is not None
    return rows


def begun(options: TableOptions, env: MemoryEnv) -> TableWriter:
    env.make_dir("/t")
    file = env.open("/t/x", write=True, create=True, exclusive=True)
    return TableWriter(file, NUMBER, STORE_ID, options)


def written(
    held: Held, options: TableOptions, sequence: int, bounds: Bounds
) -> tuple[TableInfo, bytes]:
    """A table with these rows in keyspace 3, and one in 1 and 9 each: what it is, its bytes."""
    env = MemoryEnv()
    writer = begun(options, env)
    writer.add_columns(1, [b"first"], [b"1"], None, None, [sequence])
    rows = frozen(held, sequence)
    at = 0
    for bound, is_frozen in bounds:
        while at < bound:
            if is_frozen:
                before, at = at, writer.add_frozen(3, rows, at, bound)
                assert before < at <= bound
            else:
                keys, values, deadlines, sequences = rows.columns(at, bound)
                writer.add_columns(3, keys, values, deadlines or None, None, sequences)
                at = bound
    writer.add_columns(9, [b"last"], [b"9"], None, None, [sequence])
    info = writer.finish({})
    file = env.open("/t/x")
    return info, file.read(file.size(), 0)


def assert_same(held: Held, options: TableOptions, sequence: int, bounds: Bounds) -> None:
    expected = written(held, options, sequence, [(len(held), False)])
    assert written(held, options, sequence, bounds) == expected


@pytest.mark.parametrize("seed", range(60))
def test_the_bytes_are_those_of_columns(seed: int) -> None:
    rng = random.Random(seed)
    count = rng.choice((1, 2, 40, 300, 1500))
    # Keys so long that they rule how many rows share a block, values larger than blocks.
    longest_key = rng.choice((2, 16, 40, 3000 if count < 400 else 30))
    longest_value = rng.choice((1, 100, 3000 if count < 400 else 30))
    dated = rng.choice((0, 0, 0.01, 0.9))  # so many of the rows have a deadline
    held = {
        rng.randbytes(rng.randrange(1, longest_key)): stored(
            rng.randbytes(rng.randrange(longest_value)),
            rng.randrange(1, 2**63) if rng.random() < dated else 0,
            0,
        )
        for _ in range(count)
    }
    options = TableOptions(
        block_bytes=rng.choice((1, 100, 1000, 4096, 32768)),
        filter_bits_per_key=rng.choice((0, 10)),
    )
    cuts = {rng.randrange(1, len(held) + 1) for _ in range(rng.randrange(5))} | {len(held)}
    bounds = [(cut, rng.random() < 0.7) for cut in sorted(cuts)]

    assert_same(held, options, rng.choice((0, 1, 2**62)), bounds)


@pytest.mark.parametrize(
    ("rows", "block_bytes"),
    [
        pytest.param(30_000, 32768, id="more than there is room for"),
        pytest.param(30_000, 3 << 20, id="a block larger than the room"),
        pytest.param(9_000, 1, id="more blocks than are made at once"),
    ],
)
def test_the_bytes_are_those_of_columns_where_room_ends(rows: int, block_bytes: int) -> None:
    held = {b"%07d" % n: bytes(100) for n in range(rows)}
    options = TableOptions(block_bytes=block_bytes, filter_bits_per_key=10)

    assert_same(held, options, 5, [(rows, True)])


@pytest.mark.parametrize(
    ("keyspace", "sequence", "last"),
    [
        pytest.param(256, 1, None, id="no keyspace"),
        pytest.param(0, 2**63, None, id="no sequence number"),
        pytest.param(0, 1, b"b", id="a row before the last one"),
        pytest.param(0, 1, b"a", id="the last one again"),
    ],
)
def test_rows_are_refused(keyspace: int, sequence: int, last: bytes | None) -> None:
    writer = begun(TableOptions(block_bytes=1), MemoryEnv())
    if last is not None:
        writer.add(0, last, b"", sequence=1)
    rows = frozen({b"a": b"", b"c": b""}, sequence)

    with pytest.raises(InvalidArgument):
        writer.add_frozen(keyspace, rows, 0, 2)


def test_sequence_numbers_of_more_than_64_bits_are_refused() -> None:
    for sequences in ([-1, 1], [1, 2**64]):
        with pytest.raises(InvalidArgument):
            begun(TableOptions(), MemoryEnv()).add_columns(
                0, [b"a", b"b"], [b"", b""], sequences=sequences
            )
