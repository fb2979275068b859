"""memtable/memtable.py: what a memtable says of keys, and its range deletions."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.storage.engines.lsm.memtable.memtable import (
    DELETED,
    KEY_OVERHEAD,
    Memtable,
    RangeSet,
)
from marram.storage.engines.lsm.ranges.coverage import Coverage
from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion

KEYS = [b"", b"a", b"a\0", b"b", b"c", b"d"]

deletions = st.builds(
    RangeDeletion,
    st.integers(0, 1),
    st.sampled_from(KEYS),
    st.none() | st.sampled_from(KEYS),
    st.integers(1, 9),
).filter(lambda deletion: deletion.stop is None or deletion.start < deletion.stop)


def covered(ranges: tuple[RangeDeletion, ...], keyspace: int, key: bytes) -> bool:
    return any(
        d.keyspace == keyspace and d.start <= key and (d.stop is None or key < d.stop)
        for d in ranges
    )


def test_a_key_that_was_not_written_has_no_entry() -> None:
    assert Memtable(7).get(0, b"k") is None


def test_a_deleted_key_and_a_covered_one_read_as_deleted() -> None:
    memtable = Memtable(0)
    memtable.spaces[0].put(b"k", DELETED, 1, -1)
    memtable.ranges = RangeSet((RangeDeletion(0, b"m", b"n", 2),))

    assert memtable.get(0, b"k") is DELETED
    assert memtable.get(0, b"m") is DELETED
    assert memtable.get(0, b"n") is None
    assert memtable.get(1, b"m") is None


def test_a_key_put_into_a_deleted_range_afterwards_exists() -> None:
    memtable = Memtable(0)
    memtable.ranges = RangeSet((RangeDeletion(0, b"a", None, 1),))
    memtable.spaces[0].put(b"k", b"new", 2, -1)

    assert memtable.get(0, b"k") == b"new"


def test_a_memtable_is_empty_until_it_has_a_row_or_a_range() -> None:
    ranged, deleted = Memtable(0), Memtable(0)
    ranged.ranges = RangeSet((RangeDeletion(0, b"", None, 1),))
    deleted.spaces[15].put(b"k", DELETED, 1, -1)

    assert not Memtable(0)
    assert ranged
    assert deleted


def test_a_memtables_size_is_data_and_overhead_of_each_key() -> None:
    memtable = Memtable(0)
    memtable.spaces[0].put(b"key", b"value", 1, -1)
    memtable.spaces[3].put(b"k", DELETED, 1, -1)

    assert memtable.memory_bytes() == len(b"key" + b"value" + b"k") + 2 * KEY_OVERHEAD


# -- range deletions -------------------------------------------------------------------------------


@given(st.lists(deletions, max_size=12), st.integers(0, 1), st.sampled_from(KEYS))
def test_few_and_many_ranges_cover_the_same(
    many: list[RangeDeletion], keyspace: int, key: bytes
) -> None:
    assert RangeSet(tuple(many)).cover(keyspace, key) == covered(tuple(many), keyspace, key)


@given(st.lists(deletions, max_size=12), st.integers(0, 1), st.sampled_from(KEYS), st.data())
def test_ranges_within_a_range_cover_the_same_there(
    many: list[RangeDeletion], keyspace: int, start: bytes, data: st.DataObject
) -> None:
    stop = data.draw(st.none() | st.sampled_from([key for key in KEYS if key > start] or [None]))
    ranges = RangeSet(tuple(many))
    coverage, within = Coverage(many), Coverage(ranges.within(keyspace, start, stop))
    for key in KEYS:
        if start <= key and (stop is None or key < stop):
            wanted = stored_key(keyspace, key)
            assert within.newest(wanted) == coverage.newest(wanted)


@given(st.lists(deletions, max_size=12))
def test_leaving_out_superfluous_ranges_changes_what_none_of_them_covers(
    many: list[RangeDeletion],
) -> None:
    ranges = RangeSet()
    for deletion in many:
        ranges = ranges.with_range(deletion)

    for keyspace in (0, 1):
        for key in KEYS:
            assert ranges.cover(keyspace, key) == covered(tuple(many), keyspace, key)


def test_a_range_makes_those_within_it_superfluous_and_no_others() -> None:
    inside = RangeDeletion(0, b"b", b"c", 1)
    across = RangeDeletion(0, b"a", b"c", 2)
    endless = RangeDeletion(0, b"b", None, 3)
    elsewhere = RangeDeletion(1, b"b", b"c", 4)
    added = RangeDeletion(0, b"b", b"d", 5)

    ranges = RangeSet((inside, across, endless, elsewhere)).with_range(added)

    assert ranges.deletions == (across, endless, elsewhere, added)


def test_a_range_overlaps_another_where_they_share_a_key_and_it_came_later() -> None:
    ranges = RangeSet((RangeDeletion(0, b"b", b"d", 5),))

    assert ranges.cover_since(0, b"c", b"z", 4)
    assert ranges.cover_since(0, b"", None, 4)
    assert not ranges.cover_since(0, b"c", b"z", 5), "it was there already"
    assert not ranges.cover_since(0, b"d", b"z", 4), "half-open"
    assert not ranges.cover_since(0, b"a", b"b", 4), "half-open"
    assert not ranges.cover_since(1, b"c", b"z", 4)
