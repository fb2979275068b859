"""The lsm engine keeps its limits, and frees what has expired, at a size and at ten times that."""

from __future__ import annotations

import os
import resource
from contextlib import ExitStack, suppress
from random import Random

import pytest

import marram
from marram.compiled import state
from marram.foundation.coding.batch import delete_range, patch
from marram.foundation.options import MIB
from marram.storage.engines.lsm.read import tables
from marram.storage.store.opening import open_store
from tests.depth import DEPTH
from tests.simulated.disk import MemoryEnv, _MemoryFile
from tests.storage.engines.lsm.stores import DIRECTORY, engine_of, open_lsm, tables_with_keys

pytestmark = pytest.mark.parametrize("times", [1, 10] if DEPTH >= 1 else [1])

HOUR, DAY = 3600, 86_400


@pytest.fixture
def reads(monkeypatch):
    """The size of each read from a simulated table."""
    sizes, read = [], _MemoryFile.read

    def counted(file, size, offset):
        if file.path.endswith(".sst"):
            sizes.append(size)
        return read(file, size, offset)

    monkeypatch.setattr(_MemoryFile, "read", counted)
    return sizes


def rest(env, seconds=0):
    """Let this time pass, and then a quiet minute."""
    for step_s in (0, seconds, *[10] * 6):
        env.advance(1000 * step_s)
        env.run_background()


def write_sessions(db, count, size, situation):
    """Write keys that all expire within a day, or nearly all, and compact them."""
    random = Random(1)
    keys = [random.randbytes(8) for _ in range(count)]
    with suppress(marram.StoreFull):
        for number, key in enumerate(keys):
            is_long = situation == "some last long" and number % 100 == 0
            db.put(key, bytes(size), ttl=30 * DAY if is_long else HOUR)
    db.compact()
    if situation == "one is renewed":
        db.expire(keys[0], 2 * HOUR)


def file_bytes(db):
    version = engine_of(db).map.tree.version
    return version.size_bytes + version.blob_bytes


@pytest.mark.parametrize("situation", ["some last long", "one is renewed"])
def test_a_store_that_is_full_of_expired_keys_refuses_no_write(times, situation):
    env = MemoryEnv()
    with open_lsm(env, max_bytes=2 * MIB * times) as db:
        write_sessions(db, 1100 * times, 2000, situation)
        engine_of(db).compactor.pause()
        env.advance(1000 * DAY)

        for number in range(1000 * times):
            db.put(b"new/%d" % number, bytes(2000))

        assert db.stats()["eviction"]["bounded_bytes"] <= 2 * MIB * times


@pytest.mark.parametrize("size", [200, 5000])  # in a table, and in a blob
@pytest.mark.parametrize("situation", ["all expire", "some last long", "one is renewed"])
def test_a_quiet_store_frees_the_space_of_expired_keys(times, situation, size):
    env = MemoryEnv()
    with open_lsm(env, memtable_bytes=MIB) as db:
        write_sessions(db, 1000 * times, size, situation)
        rest(env)
        before = file_bytes(db)

        rest(env, DAY)

        assert file_bytes(db) < before / 20
        assert len(db) == (10 * times if situation == "some last long" else 0)
        rest(env, 30 * DAY)
        version = engine_of(db).map.tree.version
        assert (len(version), tables_with_keys(db.store), version.blob_bytes) == (1, 0, 0)
        assert env.timers == []


def test_expired_tables_are_dropped_unread_and_the_count_stays_right(times, reads):
    env = MemoryEnv()
    with open_lsm(env, memtable_bytes=MIB) as db:
        db.put_many({b"%d" % n: bytes(200) for n in range(3000 * times)}, ttl=HOUR)
        db.compact()
        rest(env)
        db.put(b"1", b"again")
        db.delete(b"2")
        assert len(db) == 3000 * times - 1
        reads.clear()

        rest(env, DAY)

        assert file_bytes(db) < 1000, "the flush has made a table of the two writes"
        assert sum(reads) < 5 * file_bytes(db), "and no other one was read"
        with open_lsm(env.crash_clone(1.0, seed=1)) as again:
            assert (len(again), again.get(b"1")) == (1, b"again")
        assert len(db) == 1


def test_an_expired_table_does_not_revive_older_values(times):
    env, keys = MemoryEnv(), [b"%d" % n for n in range(1000 * times)]
    with open_lsm(env) as db:
        db.put_many(dict.fromkeys(keys, bytes(200)))
        db.compact()
        db.put_many(dict.fromkeys(keys[:10], b"new"), ttl=HOUR)
        db.checkpoint()
        rest(env, DAY)
        assert (db.get_many(keys[:10]), len(db)) == ([None] * 10, len(keys) - 10)


@pytest.mark.parametrize("size", [10, 5000])
def test_len_leaves_out_stored_hashes_whose_fields_have_all_expired(times, size, reads):
    env = MemoryEnv()
    with open_lsm(env) as db:
        for number in range(40 * times):
            fields = db.hash(b"%d" % number)
            fields[b"f"] = bytes(size)
            fields.expire(b"f", HOUR if number % 2 else DAY)
            if number == 20:
                db.checkpoint()
        db.hash(b"1")[b"lasting"] = b"v"
        db.compact()
    env.advance(2000 * HOUR)
    with open_lsm(env) as db:
        assert len(db) == 20 * times + 1
        env.advance(1000 * DAY)
        assert len(db) == 1
        db.put_many({b"k%d" % n: bytes(2000) for n in range(1000)})
        db.compact()
    with open_lsm(env) as db:
        reads.clear()
        assert len(db) == 1001
        assert sum(reads) < file_bytes(db) / 10, "tables without such hashes are not searched"


@pytest.mark.parametrize("change", ["expire", "field", "patch", "gap"])
def test_small_changes_of_large_values_keep_the_memory_limit(times, change):
    env, limit, value = MemoryEnv(), 4 * MIB, bytes(100_000)
    keys = [b"%d" % number for number in range(60 * times)]
    with open_lsm(env, memory_limit=limit) as db:
        for key in keys:
            if change == "field":
                db.hash(key)[b"large"] = value
            elif change != "gap":
                db.put(key, value)
        db.compact()
        env.run_background()

        for key in keys:
            if change == "field":
                db.hash(key)[b"small"] = b"v"
            elif change == "expire":
                db.expire(key, HOUR)
            else:
                db.commit([patch(0, key, len(value), b"v")])
            assert db.stats()["lsm"]["memtable"]["bytes"] < limit

        replayed = open_store(DIRECTORY, env.crash_clone(1.0, seed=1), db.store.options)
        assert replayed.engine.memory_bytes() < limit
        replayed.close()


def test_the_files_of_all_stores_stay_well_within_the_limit_of_the_process(times, tmp_path):
    blobs, before = 50 * times, resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        stores = [
            stack.enter_context(marram.open(tmp_path / name, engine="lsm", durability="none"))
            for name in "ab"
        ]
        for db in stores:
            for number in range(blobs):
                db.put(b"%d" % number, bytes(5000))
                db.checkpoint()
            db.compact()
        used = len(os.listdir("/dev/fd"))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        resource.setrlimit(resource.RLIMIT_NOFILE, (used + blobs, before[1]))

        for db in stores * 2:
            assert [value for _, value in db.scan()] == [bytes(5000)] * blobs
            assert len(os.listdir("/dev/fd")) - used <= (used + blobs) // 4 + 1


def test_the_range_deletions_of_a_table_are_sorted_once(times, monkeypatch):
    built, coverage = [], tables.Coverage
    monkeypatch.setattr(tables, "Coverage", lambda ranges: built.append(1) or coverage(ranges))
    keys = [b"%05d" % number for number in range(600 * times)]
    with open_lsm() as db:
        db.put_many(dict.fromkeys(keys, b"v"))
        db.compact()
        engine_of(db).compactor.pause()
        for table in range(12):
            for key in keys[2 * table :: 24]:
                db.commit([delete_range(0, key, key + b"z")])
            db.checkpoint()

        assert [key for key in keys if db.get(key)] == keys[1::2]
        assert [key for key, _ in db.scan()] == keys[1::2]
        assert [key for key, _ in db.scan(reverse=True, limit=9)] == keys[::-2][:9]
        assert len(built) == 12


def test_eviction_by_deadline_does_not_read_the_cache_for_each_write(times, reads):
    env, count = MemoryEnv(), 900 * times
    with open_lsm(env, max_bytes=1005 * count, eviction="ttl") as db:
        for number in range(count + 300):
            if number == count:
                db.compact()
                reads.clear()
            db.put(b"%05d" % number, bytes(1000), ttl=HOUR + number)

        assert sum(reads) < 3 * file_bytes(db)
        assert db.stats()["eviction"]["evicted_keys"] >= 300
        if times == 1:  # a small cache evicts in exact order
            assert [key for key, _ in db.scan()] == [b"%05d" % n for n in range(300, count + 300)]


def test_indexes_stay_in_memory_at_the_size_that_the_manual_allows(times):
    env, count, random = MemoryEnv(), 40_000 * times, Random(1)
    limit = (8 * count + 532 * count // 100) * (1 if state() == "compiled" else 4)
    with open_lsm(env, memory_limit=limit, memtable_bytes=2 * MIB, durability="none") as db:
        for first in range(0, count, 1000):
            db.put_many({b"%016d" % n: bytes(500) for n in range(first, first + 1000)})
            env.run_background()
        for _ in range(1000):
            assert db.get(b"%016d" % random.randrange(count))
        assert db.stats()["lsm"]["table_cache"]["evictions"] == 0
