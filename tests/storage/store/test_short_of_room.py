"""An `lsm` store on a full disk frees what was deleted (rule short-store-frees)."""

from __future__ import annotations

import errno
from random import Random

import pytest

import marram
from marram.errors import StoreFull
from marram.foundation.coding.batch import DELETE, PUT, Batch
from marram.foundation.options import Options
from marram.storage.store.opening import open_store
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_one_value", [False, True])
def test_deleted_keys_make_room_without_a_requested_compaction(is_one_value: bool) -> None:
    env, rng = MemoryEnv(), Random(1)
    env.capacity = 4 << 20
    store = open_store("/data", env, Options(engine="lsm"))

    def write(kind: int, key: bytes, value: bytes | None = None) -> None:
        store.wait_durable(store.write(Batch(None, [(kind, 0, key, value, 0, 0)])))
        env.run_background()

    def fill(prefix: bytes) -> int:
        for count in range(2000):
            try:
                write(PUT, b"%s%d" % (prefix, count), rng.randbytes(3000))
            except StoreFull:
                return count
        raise AssertionError("no write is refused")

    write(PUT, b"large", rng.randbytes(600_000))
    count = fill(b"old")
    for key in [b"large"] if is_one_value else [b"old%d" % each for each in range(0, count, 2)]:
        write(DELETE, key)
    env.advance(10_000 if is_one_value else 0)
    assert fill(b"new") > count // 3
    store.close()


def test_a_store_opens_without_room_for_the_name_of_its_owner() -> None:
    env = FaultyEnv(MemoryEnv())
    with marram.open("/data", env=env) as db:
        db.put(b"k", b"v")
    full = env.add(Fault("write", "*/LOCK", error=errno.ENOSPC))
    with marram.open("/data", env=env) as db:
        assert full.fired and db.get(b"k") == b"v"


def test_a_rollback_needs_no_room_in_an_empty_lock_file() -> None:
    env = MemoryEnv()
    open_store("/data", env, Options()).close()
    env.put_file("/data/LOCK", b"")
    env.capacity = env.used_bytes()
    store = open_store("/data", env, Options())
    store.forget_note()
    env.capacity += 1 << 20
    store.close()
