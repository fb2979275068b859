"""A bounded store beside a model: it refuses and evicts only by the live, evictable bytes."""

from __future__ import annotations

import zlib
from collections import deque
from random import Random

import pytest

import marram
from marram.api.locks.keys import LOCKS
from marram.foundation.coding.queue_keys import QUEUES
from marram.storage.store.room import eviction
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv
from tests.storage.store.replicas import DIRECTORY

LIMIT = 600_000
WELL_BELOW = 0.75 * LIMIT
UNFLUSHED = LIMIT // 8  # two memtables, whose compressed size is not known yet
JOBS = 150
LOCK = LOCKS.encode() + b"{held}"


def document(random: Random, size_bytes: int) -> bytes:
    """A value that compresses to a little more than a tenth."""
    return random.randbytes(size_bytes // 10) * 10


class Model:
    """A store, with the size that each of its keys should count for."""

    def __init__(self, seed: int, **options: str) -> None:
        self.random, self.env, self.options = Random(seed), MemoryEnv(seed=seed), options
        self.values: dict[bytes, bytes | list[bytes]] = {}
        self.sizes: dict[bytes, int] = {}
        self.evictions = self.refusals = 0
        self.open()
        self.db.put(LOCK, b"token")
        for number in range(JOBS):
            self.db.queue("backlog").put(number)
        self.kept = dict(self.db.scan(b"marram-"))
        self.kept_bytes = sum(self.size_of(key, value) for key, value in self.kept.items())

    def open(self) -> None:
        options = {"max_bytes": LIMIT, "memtable_bytes": LIMIT // 16, "durability": "none"}
        self.db = marram.open(DIRECTORY, env=self.env, **options, **self.options)
        self.db.store.room.on_evict = self.evicted

    def size_of(self, key: bytes, value: bytes) -> int:
        is_shrunk = self.options["engine"] == "lsm" and self.options["compression"] != "none"
        size_bytes = min(len(value), len(zlib.compress(value))) if is_shrunk else len(value)
        return len(key) + size_bytes + self.db.store.engine.key_bytes

    @property
    def live_bytes(self) -> int:
        return self.kept_bytes + sum(self.sizes.values())

    def evicted(self, changes: list) -> None:
        assert self.live_bytes + self.written_bytes > WELL_BELOW
        self.evictions += len(changes)
        for change in changes:
            del self.values[change[2]], self.sizes[change[2]]

    def write(self, key: bytes, value: bytes) -> None:
        """Put a value, or append it if the key is a list's."""
        self.written_bytes, is_list = len(value), key.startswith(b"list")
        try:
            self.db.list(key).append(value) if is_list else self.db.put(key, value)
        except marram.StoreFull:
            self.refusals += 1
            stays_bytes = self.live_bytes if self.options["eviction"] == "none" else self.kept_bytes
            assert stays_bytes + len(value) > WELL_BELOW
        else:
            self.values[key] = [*self.values.get(key, []), value] if is_list else value
            self.sizes[key] = self.size_of(key, b"".join(self.values[key]) if is_list else value)
        if self.random.random() < 0.5:
            self.env.run_background()

    def delete(self, key: bytes) -> None:
        self.db.delete(key)
        self.values.pop(key, None)
        self.sizes.pop(key, None)

    def shrink_to(self, size_bytes: float) -> None:
        keys = self.random.sample(sorted(self.values), len(self.values))
        while keys and self.live_bytes > size_bytes:
            self.delete(keys.pop())

    def reopen(self) -> None:
        self.db.close()
        self.open()

    # -- phases ------------------------------------------------------------------------------------

    def keep_documents(self) -> None:
        self.shrink_to(0.2 * LIMIT)
        size_bytes = self.random.choice((3000, 20_000))  # in tables, or in blobs
        while self.live_bytes < 0.5 * LIMIT:
            self.write(b"doc/%d" % self.random.getrandbits(32), document(self.random, size_bytes))

    def pass_images(self) -> None:
        """Values that do not compress are put, and deleted a little later."""
        size_bytes, keys = self.random.choice((2000, 10_000)), deque[bytes]()
        for _ in range(LIMIT // size_bytes):
            keys.append(b"image/%d" % self.random.getrandbits(32))
            self.write(keys[-1], self.random.randbytes(size_bytes))
            if len(keys) * size_bytes > 0.12 * LIMIT:
                self.delete(keys.popleft())
            counted_bytes = self.db.stats()["eviction"]["bounded_bytes"]
            assert abs(counted_bytes - self.live_bytes) < UNFLUSHED
            if self.random.random() < 2 * size_bytes / LIMIT:
                self.reopen()

    def overfill(self) -> None:
        for _ in range(100):
            name, size_bytes = self.random.choice(
                [(b"tiny", 10), (b"list", 300), (b"small", 3000), (b"large", 40_000)]
            )
            key = b"%s/%d" % (name, self.random.randrange(5 if name == b"list" else 100))
            self.write(key, self.random.randbytes(size_bytes))
            assert self.live_bytes < 1.25 * LIMIT
        self.write(b"huge", self.random.randbytes(int(0.7 * LIMIT) - self.kept_bytes))

    def check(self) -> None:
        assert dict(self.db.scan(b"marram-")) == self.kept
        assert len(self.db) == len(self.kept) + len(self.values)
        for key, value in self.values.items():
            assert (self.db.list(key).copy() if type(value) is list else self.db[key]) == value


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + deep(2)))
@pytest.mark.parametrize("policy", ["none", "lru"])
@pytest.mark.parametrize("compression", ["none", "zlib"])
@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_only_live_bytes_count_and_no_job_or_lock_is_lost(
    engine: str, compression: str, policy: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(eviction, "FEW", 8)
    model = Model(seed, engine=engine, compression=compression, eviction=policy)
    for _ in range(2):
        model.keep_documents()
        model.pass_images()
        model.overfill()
        model.check()
    assert model.refusals if policy == "none" else model.evictions
    assert model.db.queue("backlog").counts().ready == JOBS
    model.db.close()


@pytest.mark.parametrize("policy", ["lru", "ttl"])
@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_beside_a_backlog_the_policy_still_chooses_the_victim(
    engine: str, policy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(eviction, "FEW", 20)
    with marram.open(DIRECTORY, env=MemoryEnv(), engine=engine, eviction=policy) as db:
        db.put_many({QUEUES + b"%d" % number: b"" for number in range(2000)})
        limit = db.store.engine.bounded_bytes() + 1_090_000
        db.store.limit(db.store.room.rules._replace(max_bytes=limit))
        for number in range(20):
            db.put(b"z%02d" % number, bytes(200_000), ttl=100 + number)
        assert list(dict(db.scan(b"z"))) == [b"z%d" % number for number in range(15, 20)]


def test_expired_keys_in_tables_are_evicted_before_others() -> None:
    env = MemoryEnv()
    with marram.open(DIRECTORY, env=env, engine="lsm", max_bytes=10_500, eviction="lru") as db:
        db.put_many({b"old%d" % number: bytes(1000) for number in range(7)})
        db.put_many({b"expires%d" % number: bytes(1000) for number in range(3)}, ttl=1)
        db.checkpoint()
        env.advance(2000)
        db.put_many({b"new%d" % number: bytes(1000) for number in range(3)})
        assert db.count(b"old") == 7


def test_values_that_a_compaction_has_compressed_count_less() -> None:
    env, random = MemoryEnv(), Random(1)
    with marram.open(DIRECTORY, env=env, engine="lsm") as db:
        db.put_many({b"%d" % number: document(random, 10_000) for number in range(20)})
        db.checkpoint()
    with marram.open(DIRECTORY, env=env, compression="zlib", max_bytes=LIMIT) as db:
        for number in range(10):
            db.delete(b"%d" % number)
        db.compact()
        assert db.stats()["eviction"]["bounded_bytes"] < 15_000
        for number in range(10, 19):
            db.delete(b"%d" % number)
        assert db.stats()["eviction"]["bounded_bytes"] < 1500


def test_a_limit_takes_nothing_from_the_caches_of_lsm(tmp_path):
    # With a sixteenth of the limit, each read of a few large sets loaded one of them again.
    limits = []
    for max_bytes in (0, 500 * 10**6):
        with marram.open(tmp_path, engine="lsm", max_bytes=max_bytes) as db:
            limits.append(db.stats()["lsm"]["memory"]["limit_bytes"])
    assert limits == [512 << 20] * 2
