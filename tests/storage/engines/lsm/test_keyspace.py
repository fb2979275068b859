"""engines/lsm/memtable/keyspace.py: many keys at once are put as one by one."""

from __future__ import annotations

import random
from typing import Any

import pytest

from marram.foundation.coding.entry import Entry, Stored
from marram.storage.engines.lsm.memtable.keyspace import MemtableSpace


def state_of(space: MemtableSpace) -> list[Any]:
    """All that two spaces have to agree on."""
    space._check()
    order = space.order.chunk(b"", None, 100_000)
    due = sorted(space.due(10_000, 100_000))
    return [space.map, order, space.data_bytes, space.volatile, due]


def some_puts(seed: int, count: int, domain: int) -> tuple[list[bytes], list[Stored]]:
    """Keys out of so many, more than once where they are few, and what they are to hold."""
    rng = random.Random(seed)
    found = [b"%08d" % rng.randrange(domain) for _ in range(count)]
    values: list[Stored] = [
        Entry(b"late", rng.choice((500, 5000))) if rng.random() < 0.2 else rng.randbytes(3)
        for _ in found
    ]
    return found, values


@pytest.mark.slow
@pytest.mark.parametrize("domain", [50, 1000, 10**8], ids=["again", "some-again", "new"])
@pytest.mark.parametrize("count", [1, 255, 256, 3000])
@pytest.mark.parametrize("held", [0, 10, 8000])
@pytest.mark.parametrize("pinned", [-1, 1])
def test_put_many_equals_putting_one_by_one(
    domain: int, count: int, held: int, pinned: int
) -> None:
    """Few among many, many among few, over what is there, and beside a snapshot."""
    one_by_one, together = MemtableSpace(), MemtableSpace()
    for space in (one_by_one, together):
        for key, value in zip(*some_puts(1, held, 10**4), strict=True):
            space.put(key, value, 1, -1)
    wanted, values = some_puts(2, count, domain)

    before = together.put_many(wanted, values, 2, pinned)

    assert before == [
        one_by_one.put(key, value, 2, pinned) for key, value in zip(wanted, values, strict=True)
    ]
    assert state_of(together) == state_of(one_by_one)
    assert together.history == one_by_one.history


@pytest.mark.parametrize("held", [0, 10, 5000])
@pytest.mark.parametrize("added", [1, 400, 3000])
@pytest.mark.parametrize("shift", [0, 10**6], ids=["between", "behind"])
def test_new_keys_find_their_places_among_those_held(held: int, added: int, shift: int) -> None:
    space = MemtableSpace()
    space.put_many([b"%08d" % (2 * number) for number in range(held)], [b"v"] * held, 1, -1)

    new = [b"%08d" % (shift + 2 * (number * 7 % added) + 1) for number in range(added)]
    space.put_many(new, [b"new"] * added, 1, -1)

    space._check()
    assert len(space.order) == held + added


def test_the_keys_of_a_bulk_load_are_in_the_order_for_every_call() -> None:
    keys = [b"%08d" % (number * 7 % 10_000) for number in range(10_000)]

    def loaded() -> MemtableSpace:
        space = MemtableSpace()
        space.put_many(keys[:5000], keys[:5000], 1, -1)
        space.put(keys[5000], b"", 2, -1)
        space.put_many(keys[4000:], keys[4000:], 3, -1)
        return space

    assert len(loaded().order) == len(keys)
    assert loaded().order.at(9000) == b"%08d" % 9000
    assert loaded().order.chunk(b"", None, 20_000, reverse=True) == sorted(keys, reverse=True)
    space = loaded()
    assert space.delete(keys[9000], 4, -1) == keys[9000]
    space._check()
