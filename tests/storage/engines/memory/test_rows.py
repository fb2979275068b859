"""engines/memory/rows.py: the slices in which a keyspace is scanned."""

from __future__ import annotations

from contextlib import nullcontext

from marram.storage.engines.contract import SLICE_KEYS
from marram.storage.engines.memory.rows import SpaceRows
from marram.storage.engines.memory.space import Space

NO_LOCK = nullcontext()


def test_rows_come_whole_and_once_over_many_slices_in_both_directions() -> None:
    space = Space()
    keys = [b"%04d" % n for n in range(3 * SLICE_KEYS)]
    for key in keys:
        space.put(key, b"", 1, -1)

    forward = SpaceRows(space, b"0002", b"0700", 1, 0, NO_LOCK, False, SLICE_KEYS, SLICE_KEYS)
    backward = SpaceRows(space, b"0002", b"0700", 1, 0, NO_LOCK, True, SLICE_KEYS, SLICE_KEYS)

    assert [key for rows in forward for key, _ in rows] == keys[2:700]
    assert [key for rows in backward for key, _ in rows] == keys[2:700][::-1]


def test_rows_come_whole_over_more_slices_than_a_size_can_double() -> None:
    space = Space()
    keys = [b"%05d" % n for n in range(70 * SLICE_KEYS)]
    for key in keys:
        space.put(key, b"", 1, -1)

    slices = SpaceRows(space, b"", None, 1, 0, NO_LOCK, False, SLICE_KEYS, SLICE_KEYS)

    assert [key for rows in slices for key, _ in rows] == keys


def test_the_lock_is_taken_for_each_slice_and_not_held_between() -> None:
    space, events = Space(), []
    for n in range(SLICE_KEYS + 1):
        space.put(b"%04d" % n, b"", 1, -1)

    class Lock:
        def __enter__(self) -> None:
            events.append("taken")

        def __exit__(self, *_: object) -> None:
            events.append("released")

    for _ in SpaceRows(space, b"", None, 1, 0, Lock(), False, SLICE_KEYS, SLICE_KEYS):
        events.append("slice")

    assert events == ["taken", "released", "slice"] * 2


def test_a_short_scan_looks_at_few_keys_first() -> None:
    space = Space()
    for n in range(100):
        space.put(b"%04d" % n, b"", 1, -1)

    slices = SpaceRows(space, b"", None, 1, 0, NO_LOCK, False, 3, SLICE_KEYS)

    assert [len(rows) for rows in slices] == [3, 8, 16, 32, 41]
