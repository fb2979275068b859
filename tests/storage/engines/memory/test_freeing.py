"""Rule loop-frees-little: dropped maps and old versions are freed in slices."""

from __future__ import annotations

import platform
import random
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise

import pytest

import marram
from marram.compiled import state
from marram.foundation.coding.entry import Entry
from marram.foundation.native.freeing import BACKLOG, Backlog
from marram.foundation.native.packed import Packed
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv

KEYS = [b"%05d" % number for number in range(6000)]


@pytest.fixture
def db() -> Iterator[marram.DB]:
    with marram.open("/data", env=MemoryEnv(), checkpoint_log_bytes=0) as opened:
        yield opened


def delete(db: marram.DB, keys: list[bytes]) -> None:
    with db.batch() as batch:
        for key in keys:
            batch.delete(key)


def check_freed_in_slices(value: bytes, left: int) -> None:
    """A map had `value` under each of KEYS, and `left` references to it are still to be freed."""
    assert left > len(KEYS) // 2
    before = sys.getrefcount(value)
    while BACKLOG.free_some():
        freed = before - sys.getrefcount(value)
        assert freed <= 1024
        before, left = before - freed, left - freed
    assert left == 0


@pytest.mark.usefixtures("deferred_freeing")
@pytest.mark.parametrize("how", ["clear", "clear under a snapshot", "delete", "two snapshots"])
def test_values_are_freed_a_slice_at_a_time(db: marram.DB, how: str) -> None:
    value = bytes(1024)  # the map refers to a value of this size
    unused = sys.getrefcount(value)
    for key in KEYS:
        db.store.engine.spaces[0].put(key, value, 0, -1)
    snapshot = db.snapshot()
    if how == "clear":
        snapshot.close()
    if how.startswith("clear"):
        db.clear()
    else:
        delete(db, KEYS)
    with db.snapshot() as newer:
        if how == "two snapshots":
            db.put(b"later", b"")
        assert how == "clear" or (snapshot.get(KEYS[0]) == value and not BACKLOG)
        snapshot.close()
        del snapshot

        left = sys.getrefcount(value) - unused
        check_freed_in_slices(value, left)
        assert list(newer.scan()) == []
    db.store.engine.spaces[0]._check()


def test_a_program_frees_at_once(db: marram.DB) -> None:
    db.put_many(dict.fromkeys(KEYS, b""))
    with db.snapshot():
        delete(db, KEYS)
    assert db.store.engine.spaces[0].map.keys(b"", None, 1, False, True) == []


def test_a_full_backlog_leaves_the_work_to_its_caller() -> None:
    backlog, work = Backlog(2), [iter([True] * 3) for _ in range(3)]
    backlog.freers = 1
    for slices in work:
        backlog.free(slices)
    assert [len(list(slices)) for slices in work] == [3, 3, 0]


@pytest.mark.slow
@pytest.mark.usefixtures("deferred_freeing")
@pytest.mark.parametrize("count", [0, 1, 121, 5000, 40_000])
def test_a_map_of_any_shape_releases_all_its_values(count: int) -> None:
    """With tombstones, deadlines, several regions, and long keys that are not in the tree yet."""
    rng, value, packed = random.Random(SEED), bytes(1024), Packed(Entry)
    unused = sys.getrefcount(value)
    for _ in range(count):
        packed.put(rng.randbytes(8), rng.choice([value, Entry(value, 5, 0), bytes(900), None]))
    late = [rng.randbytes(rng.choice([9, 2100])) for _ in range(min(count, 5000))]
    packed.put_many(late, [b""] * len(late), 0)

    packed.retire()
    del packed

    assert bool(BACKLOG) == (count >= 5000)
    while BACKLOG.free_some():
        pass
    assert sys.getrefcount(value) == unused


AS_IN_A_SERVER = """
import mmap, random
from marram.foundation.coding.entry import Entry
from marram.foundation.env.heap import tune_heap
from marram.foundation.native.freeing import BACKLOG
from marram.foundation.native.packed import Packed

def show(field):
    with open("/proc/self/statm") as file:
        print(int(file.read().split()[field]) * mmap.PAGESIZE >> 20)

ADDRESS_SPACE, RESIDENT = 0, 1
tune_heap()
BACKLOG.defer(True)
packed, rng = Packed(Entry), random.Random(1)
"""
FREE_A_LARGE_MAP = """
show(RESIDENT)
for value, count in (b"v" * 900, 12_000), (b"v" * 50_000, 2000):
    for _ in range(count):
        packed.put(rng.randbytes(8), value + b"!")
show(RESIDENT)
del packed
while BACKLOG.free_some():
    show(RESIDENT)
"""
WRITE_WHILE_MAPS_ARE_FREED = """
small, large = bytes(900), bytes(1_000_000)
for _ in range(30):
    for _ in range(10_000):
        packed.put(rng.randbytes(8), small)
    packed = Packed(Entry)
    for _ in range(40):
        BACKLOG.free_some()
        packed.put(rng.randbytes(8), large + b"!")
    while BACKLOG.free_some():
        pass
    show(ADDRESS_SPACE)
"""

needs_trimming = pytest.mark.skipif(
    state() != "compiled" or platform.libc_ver()[0] != "glibc", reason="needs slabs and glibc"
)


def sizes_mib(program: str) -> list[int]:
    output = subprocess.check_output([sys.executable, "-c", AS_IN_A_SERVER + program])
    return [int(size) for size in output.split()]


@pytest.mark.slow
@needs_trimming
def test_writes_beside_the_freeing_of_maps_do_not_keep_extending_the_heap() -> None:
    sizes = sizes_mib(WRITE_WHILE_MAPS_ARE_FREED)
    assert max(sizes) < sizes[1] + 16


@pytest.mark.slow
@needs_trimming
def test_a_large_map_returns_its_memory_to_the_system_a_slice_at_a_time() -> None:
    empty, *sizes = sizes_mib(FREE_A_LARGE_MAP)
    assert sizes[0] > empty + 100
    assert sizes[-1] < empty + 10
    assert max(before - after for before, after in pairwise(sizes)) < 20


def test_a_walk_in_the_fallback_misses_no_key_while_tombstones_are_removed() -> None:
    packed = Packed(Entry)
    if not hasattr(packed, "_order"):
        pytest.skip("no other thread runs during a compiled walk")
    kept = KEYS[3000::2]
    for key in KEYS:
        packed.put(key, None)
    seen, gone = set(), sorted(set(KEYS) - set(kept), reverse=True)
    for key in packed._order.between(b"", None, False):
        seen.add(key)
        if gone:
            packed.remove(gone.pop())
    assert seen >= set(kept)


@pytest.mark.slow
@pytest.mark.usefixtures("deferred_freeing")
@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_anything_may_happen_between_two_slices(engine: str) -> None:
    rng, env, model = random.Random(SEED), MemoryEnv(), dict[bytes, bytes]()
    snapshots, slices = [], 0
    with marram.open("/data", env=env, engine=engine) as db:
        for step in range(100 + deep(300)):
            some = rng.sample(KEYS, rng.choice([3, 3000, 5000]))
            match rng.choice(["put", "delete", "open", "close", "free"] * 3 + ["checkpoint"]):
                case "put":
                    db.put_many(dict.fromkeys(some, b"%d" % step))
                    model = model | dict.fromkeys(some, b"%d" % step)
                case "delete":
                    delete(db, some)
                    model = {key: model[key] for key in model.keys() - set(some)}
                case "open" if len(snapshots) < 3:
                    snapshots.append((db.snapshot(), model))
                case "close" if snapshots:
                    snapshot, then = snapshots.pop(rng.randrange(len(snapshots)))
                    assert dict(snapshot.scan()) == then
                    snapshot.close()
                case "free":
                    slices += BACKLOG.free_some()
                    assert (len(db), dict(db.scan())) == (len(model), model)
                case "checkpoint":
                    db.checkpoint()
        for snapshot, _ in snapshots:
            snapshot.close()
        while BACKLOG.free_some():
            slices += 1
        assert slices
        if engine == "memory":
            db.store.engine.spaces[0]._check()
    with marram.open("/data", env=env) as db:
        assert dict(db.scan()) == model
