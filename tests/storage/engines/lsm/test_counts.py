"""engines/lsm/counts.py: exact counts from tallies, a base, and few look-ups."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.coding.entry import Entry, Stored
from marram.storage.engines.lsm import counts
from marram.storage.engines.lsm.memtable.memtable import DELETED, Memtable, RangeSet
from marram.storage.engines.lsm.memtable.tally import Tally
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion

TIMED = Entry(b"1", 50, 0)


def base_of(known: counts.Counts) -> list[counts.Counts]:
    return [known] * KEYSPACES


def memtable_with(**held: Stored) -> Memtable:
    """A memtable in which keys were written; all of them unsure."""
    memtable = Memtable(0)
    for name, value in held.items():
        write(memtable, name.encode(), value)
    return memtable


def write(memtable: Memtable, key: bytes, value: Stored) -> None:
    memtable.tallies[0].note(key, value is DELETED)
    memtable.spaces[0].put(key, value, 1, -1)


def clear(memtable: Memtable) -> None:
    memtable.spaces[0] = space = Space()
    memtable.tallies[0] = Tally(space.map, cleared=True)


def behind_of(*maps: dict[bytes, Stored]) -> counts.GetOlder:
    """A look-up in which maps[n] is what memtable n has behind it."""
    return lambda number, key: maps[number].get(key)


def no_scan(number: int) -> tuple[int, int]:
    raise AssertionError("nothing has to be counted")


def no_look_up(number: int, key: bytes) -> Stored | None:
    raise AssertionError("nothing has to be looked up")


def test_a_new_key_adds_to_the_base_count() -> None:
    memtables = [memtable_with(a=b"1"), memtable_with(b=TIMED, c=b"1")]

    found = counts.resolve(memtables, base_of((10, 2)), 0, behind_of({}, {}), no_scan)

    assert found == (13, 3)


def test_each_unsure_key_is_looked_up_behind_its_own_memtable() -> None:
    newer, older = memtable_with(k=b"2"), memtable_with(k=TIMED)
    behind = behind_of({b"k": TIMED}, {b"k": b"0"})

    assert counts.resolve([newer, older], base_of((1, 0)), 0, behind, no_scan) == (1, 0)
    assert (newer.tallies[0].keys, newer.tallies[0].volatile) == (0, -1), "each is right by itself"
    assert (older.tallies[0].keys, older.tallies[0].volatile) == (0, 1)


def test_a_deletion_lowers_the_count_only_if_the_key_existed() -> None:
    memtable = memtable_with(there=DELETED, never=DELETED, gone=DELETED)
    behind = behind_of({b"there": TIMED, b"gone": DELETED})

    assert counts.resolve([memtable], base_of((5, 1)), 0, behind, no_scan) == (4, 0)


def test_a_key_is_looked_up_only_once() -> None:
    memtable = memtable_with(k=b"2")
    counts.resolve([memtable], base_of((1, 0)), 0, behind_of({b"k": b"1"}), no_scan)

    assert counts.resolve([memtable], base_of((1, 0)), 0, no_look_up, no_scan) == (1, 0)


def test_a_cleared_memtable_hides_the_counts_of_older_ones() -> None:
    newest, cleared, oldest = memtable_with(a=b"1"), memtable_with(), memtable_with(b=b"1")
    clear(cleared)
    write(cleared, b"c", b"1")
    memtables = [newest, cleared, oldest]
    behind = behind_of({}, {}, {})

    assert counts.provisional(memtables, base_of(None), 0) == ((2, 0), 1)
    assert counts.resolve(memtables, base_of(None), 0, behind, no_scan) == (2, 0)
    assert oldest.tallies[0].unsure() == [b"b"], "nobody asked for it"


def test_an_unknown_count_is_scanned_once() -> None:
    scans: list[int] = []

    def count_from(number: int) -> tuple[int, int]:
        scans.append(number)
        return {2: (10, 1), 0: (7, 3)}[number]

    is_unknown, sure = memtable_with(a=b"1"), memtable_with()
    is_unknown.tallies[0].is_unknown = True
    table_counts = base_of(None)

    assert counts.provisional([is_unknown, sure], base_of((9, 9)), 0)[0] is None
    assert counts.resolve([is_unknown, sure], table_counts, 0, no_look_up, count_from) == (7, 3)
    assert counts.resolve([is_unknown, sure], table_counts, 0, no_look_up, no_scan) == (7, 3)
    assert scans == [2, 0]
    assert table_counts[0] == (10, 1)
    assert (is_unknown.tallies[0].keys, is_unknown.tallies[0].volatile) == (-3, 2)


def test_a_count_is_settled_only_where_nothing_is_unsure() -> None:
    memtable = memtable_with(k=b"2")
    assert counts.exact_or_none([memtable], base_of((1, 0)), 0) is None

    counts.resolve_key(memtable, 0, b"k", b"1")

    assert counts.exact_or_none([memtable], base_of((1, 0)), 0) == (1, 0)


@pytest.mark.parametrize("known", [(-1, -1), (1, 2), (1, -1)])
def test_impossible_counts_become_unknown(known: tuple[int, int]) -> None:
    assert counts.exact_or_none([], base_of(known), 0) is None


def test_keyspaces_are_counted_apart() -> None:
    memtable = memtable_with(a=b"1")

    assert counts.exact_or_none([memtable], base_of((4, 0)), 1) == (4, 0)


def test_a_key_hidden_by_a_range_of_its_memtable_is_not_subtracted_again() -> None:
    # The range was counted off whole: resolve() counted what it leaves.
    memtable = memtable_with(k=b"1")
    memtable.ranges = RangeSet((RangeDeletion(0, b"a", b"z", 1),))

    counts.resolve_key(memtable, 0, b"k", b"behind")

    assert memtable.tallies[0].keys == 1


def settled_with(**behind: Stored) -> Callable[[Memtable], Memtable]:
    def settle(memtable: Memtable) -> Memtable:
        for key, held in behind.items():
            counts.resolve_key(memtable, 0, key.encode(), held)
        return memtable

    return settle


def test_an_expired_row_that_a_compaction_dropped_is_subtracted_from_the_base() -> None:
    table_counts = base_of((5, 2))

    counts.take_expired([memtable_with(other=b"1")], table_counts, stored_key(0, b"k"))

    assert table_counts[0] == (4, 1)
    assert table_counts[1] == (5, 2)


def test_dropping_an_expired_row_that_a_memtable_subtracted_keeps_the_count() -> None:
    memtable = settled_with(k=TIMED)(memtable_with(k=b"new"))
    table_counts = base_of((1, 1))
    before = counts.exact_or_none([memtable], table_counts, 0)

    counts.take_expired([memtable], table_counts, stored_key(0, b"k"))

    assert before == (1, 0)
    assert counts.exact_or_none([memtable], table_counts, 0) == (1, 0), (
        "the key is there still, and counted once"
    )


def test_dropping_an_expired_row_under_an_unsure_key_keeps_the_count() -> None:
    memtable, table_counts = memtable_with(k=b"new"), base_of((1, 1))

    counts.take_expired([memtable], table_counts, stored_key(0, b"k"))

    assert counts.resolve([memtable], table_counts, 0, behind_of({}), no_scan) == (1, 0)


def test_dropping_an_expired_row_adjusts_only_the_oldest_memtable_with_its_key() -> None:
    older = settled_with(k=TIMED)(memtable_with(k=b"1"))
    newer = settled_with(k=b"1")(memtable_with(k=b"2"))
    table_counts = base_of((1, 1))

    counts.take_expired([newer, older], table_counts, stored_key(0, b"k"))

    assert newer.tallies[0].keys == 0
    assert older.tallies[0].keys == 1
    assert counts.exact_or_none([newer, older], table_counts, 0) == (1, 0)


def test_dropping_an_expired_row_does_not_adjust_a_cleared_memtable() -> None:
    cleared = memtable_with()
    clear(cleared)
    write(cleared, b"k", b"new")

    counts.take_expired([cleared], base_of((1, 1)), stored_key(0, b"k"))

    assert (cleared.tallies[0].keys, cleared.tallies[0].volatile) == (1, 0)


@pytest.mark.parametrize("since", [{}, {"k": b"new"}], ids=["nothing since", "written again"])
def test_dropping_an_expired_row_under_a_range_deletion_keeps_the_count(
    since: dict[str, Stored],
) -> None:
    memtable = memtable_with(**since)
    memtable.ranges = RangeSet((RangeDeletion(0, b"a", b"z", 1),))
    memtable.tallies[0].correct(-1, -1)
    table_counts = base_of((1, 1))

    counts.take_expired([memtable], table_counts, stored_key(0, b"k"))

    assert counts.resolve([memtable], table_counts, 0, behind_of({}), no_scan) == (len(since), 0)


def test_an_unknown_base_stays_unknown() -> None:
    table_counts = base_of(None)

    counts.take_expired([], table_counts, stored_key(0, b"k"))

    assert table_counts[0] is None
