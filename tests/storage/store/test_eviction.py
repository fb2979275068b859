"""room/eviction.py and key_usage.py: the bound holds, and whose turn it is goes."""

from __future__ import annotations

import random
from collections import OrderedDict
from itertools import pairwise

import pytest

import marram
from marram.api.embedded.db import DB
from marram.api.locks.keys import LOCKS
from marram.api.recipes.once import ONCE
from marram.errors import Conflict, StoreFull
from marram.foundation.coding.batch import put_of
from marram.foundation.coding.queue_keys import QUEUES
from marram.foundation.native.packed import KEY_BYTES
from marram.foundation.options import EVICTIONS
from marram.storage.store.room import eviction, room
from marram.storage.store.room.key_usage import FREQUENCY_NEW, KeyUsage
from tests.beside import beside
from tests.depth import SEED
from tests.simulated.disk import MemoryEnv
from tests.storage.store.replicas import DIRECTORY, open_store, put, read_all

pytestmark = pytest.mark.slow


def open_db(env: MemoryEnv, **options: object) -> DB:
    return marram.open(DIRECTORY, env=env, **{"durability": "none", **options})  # type: ignore[arg-type]


class ExactLru:
    """What the store does, as simply as it can be said."""

    def __init__(self, max_bytes: int) -> None:
        self.held: OrderedDict[bytes, int] = OrderedDict()  # key -> bytes, used last at the end
        self._max_bytes = max_bytes

    def put(self, key: bytes, size: int) -> None:
        added = len(key) + size + KEY_BYTES
        others = [other for other in self.held if other != key]
        missing = sum(self.held[other] for other in others) + added - self._max_bytes
        for other in others:
            if missing <= 0:
                break
            missing -= self.held.pop(other)
        self.held[key] = added
        self.held.move_to_end(key)

    def get(self, key: bytes) -> None:
        if key in self.held:
            self.held.move_to_end(key)


def test_lru_of_few_keys_is_exact_and_replays_find_the_same() -> None:
    rng = random.Random(SEED)
    env = MemoryEnv()
    options = {"max_bytes": 10_000, "eviction": "lru"}
    db, model = open_db(env, **options), ExactLru(10_000)
    for step in range(1500):
        key = b"%d" % rng.randrange(100)
        if rng.random() < 0.5:
            size = rng.randrange(400)
            db.put(key, bytes(size))
            model.put(key, size)
        else:
            assert (db.get(key) is not None) == (key in model.held), step
            model.get(key)
        if step % 100 == 0:
            assert set(db) == set(model.held), step
            assert db.store.engine.bounded_bytes() == sum(model.held.values()) <= 10_000
    db.store.sync()
    disk = env.crash_clone(0.0, 0)
    db.close()
    for left in (env, disk):
        with open_db(left) as again:
            assert set(again) == set(model.held)


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("policy", EVICTIONS)
def test_the_bound_holds_after_each_write_and_only_keys_of_the_policy_are_evicted(
    engine: str, policy: str
) -> None:
    rng = random.Random(f"{SEED} {policy}")
    limit, mean = 30_000, 500 + (KEY_BYTES if engine == "memory" else 0)
    by_deadline = policy == "ttl" or policy.startswith("volatile")
    with open_db(
        MemoryEnv(), engine=engine, max_bytes=limit, eviction=policy, memtable_bytes=8000
    ) as db:
        stay: set[bytes] = set()
        refused = 0
        for number in range(400):
            key, lasts = b"%04d" % rng.randrange(300), rng.random() < 0.1
            try:
                db.put(key, rng.randbytes(rng.randrange(1000)), None if lasts else 1000 + number)
            except StoreFull:
                refused += 1
            else:
                (stay.add if lasts else stay.discard)(key)
            if number % 20 == 0:
                assert sum(len(k) + len(v) for k, v in db.scan()) <= limit
            if number == 200:
                db.checkpoint()
        evicted = db.stats()["eviction"]["evicted_keys"]
        assert (refused > 0) == (policy == "none")
        assert (evicted > 0) == (policy != "none")
        assert not by_deadline or stay <= set(db)
        assert len(db) > limit / mean / 3, "no more than is needed"


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("policy", [policy for policy in EVICTIONS if policy != "none"])
def test_a_large_write_takes_the_room_of_many_small_keys_though_others_stay(
    engine: str, policy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for few in (1000, 50):
        monkeypatch.setattr(eviction, "FEW", few)
        limit = 200 * (KEY_BYTES if engine == "memory" else 0) + 30_000
        with open_db(MemoryEnv(), engine=engine, max_bytes=limit, eviction=policy) as db:
            jobs = [QUEUES + b"%d" % number for number in range(30)]
            for number, key in enumerate([*jobs, *(b"%d" % number for number in range(170))]):
                db.put(key, bytes(100), ttl=1000 + number)
            db.put(b"large", bytes(20_000), ttl=5000)
            assert b"large" in db
            assert set(jobs) <= set(db)


def test_ttl_evicts_those_whose_deadlines_are_next() -> None:
    with open_db(MemoryEnv(), max_bytes=20 * (KEY_BYTES + 12), eviction="ttl") as db:
        numbers = random.Random(SEED).sample(range(99), 99)
        for number in (*numbers, 99):
            db.put(b"%02d" % number, bytes(10), ttl=100 + number)
        assert list(db) == [b"%02d" % number for number in range(80, 100)]


def test_ttl_finds_the_next_ones_also_for_a_write_that_takes_the_room_of_many(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(eviction, "FEW", 10)
    with open_db(MemoryEnv(), max_bytes=600 * (KEY_BYTES + 13), eviction="ttl") as db:
        for number in random.Random(SEED).sample(range(600), 600):
            db.put(b"%03d" % number, bytes(10), ttl=100 + number)
        db.put(b"large", bytes(400 * (KEY_BYTES + 13)))
        kept = [key for key in db if key != b"large"]
        assert kept == [b"%03d" % number for number in range(600 - len(kept), 600)]
        assert 150 < len(kept) < 200


def test_lfu_keeps_what_is_used_often() -> None:
    with open_db(MemoryEnv(), max_bytes=20 * (KEY_BYTES + 12), eviction="lfu") as db:
        for number in range(100):
            db.put(b"%02d" % number, bytes(10))
            for often in (b"00", b"07"):
                db.get(often)
        assert b"00" in db
        assert b"07" in db


def test_lru_of_many_keys_is_nearly_as_good_as_exact(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eviction, "FEW", 50)
    rng = random.Random(SEED)
    size = 200
    keys = [b"%05d" % int(1000 * rng.random() ** 3) for _ in range(4000)]
    exact: OrderedDict[bytes, None] = OrderedDict()
    hits = {"exact": 0, "lru": 0}
    with open_db(MemoryEnv(), max_bytes=size * (KEY_BYTES + 5), eviction="lru") as db:
        for key in keys:
            if key in exact:
                hits["exact"] += 1
                exact.move_to_end(key)
            else:
                exact[key] = None
                if len(exact) > size:
                    exact.popitem(last=False)
            if db.get(key) is None:
                db.put(key, b"")
            else:
                hits["lru"] += 1
    assert hits["lru"] > 0.95 * hits["exact"]


def test_above_a_lowered_limit_a_write_evicts_its_own_size_and_a_bounded_number_more(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(room, "KEYS_MAX", 10)
    with open_db(MemoryEnv(), eviction="lru") as db:
        db.put_many({b"%02d" % number: b"" for number in range(100)})
        db.store.limit(db.store.room.rules._replace(max_bytes=30 * (KEY_BYTES + 2)))
        db.put_many({b"n%c" % number: b"" for number in range(20)})
        assert len(db) == 90
        while db.store.evict():
            pass
        assert len(db) == 30


def test_expired_keys_are_evicted_first_and_locks_never() -> None:
    env = MemoryEnv()
    assert (LOCKS.encode(), ONCE, QUEUES) == eviction._KEPT
    with open_db(env, max_bytes=10 * (KEY_BYTES + 30), eviction="lru") as db:
        lock = LOCKS.encode() + b"{x}"
        db.put(lock, b"1")
        db.put(b"old", b"")
        for number in range(5):
            db.put(b"dead %d" % number, bytes(20), ttl=1)
        env.advance(2000)
        for number in range(8):
            db.put(b"%d" % number, bytes(20))
        assert b"old" in db
        for number in range(50):
            db.put(b"%d" % number, bytes(20))
        assert b"old" not in db
        assert lock in db


def test_few_evictable_keys_are_found_among_many_others() -> None:
    with open_db(MemoryEnv(), eviction="lru") as db:
        for number in range(5000):
            db.put(QUEUES + b"%d" % number, b"")
        for number in range(50):
            db.put(b"%d" % number, b"")
        rules = db.store.room.rules
        db.store.limit(rules._replace(max_bytes=db.store.engine.bounded_bytes()))
        for number in range(50, 500):
            db.put(b"%d" % number, b"")
        assert len(db) >= 5000


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_snapshot_keeps_evicted_keys_and_a_transaction_notices(engine: str) -> None:
    with open_db(MemoryEnv(), engine=engine, max_bytes=2000, eviction="lru") as db:
        db.put(b"a", bytes(900))
        with db.snapshot() as snapshot, pytest.raises(Conflict), db.transaction() as transaction:
            assert transaction.get(b"a") is not None
            transaction.put(b"b", b"")
            beside(db.put, b"c", bytes(1500))
            assert b"a" not in db
            assert snapshot.get(b"a") == bytes(900)


def test_a_replica_evicts_nothing_until_it_is_promoted() -> None:
    primary = open_store(MemoryEnv())
    put(primary, *(b"%d" % number for number in range(5)), value=bytes(500))
    store = open_store(MemoryEnv(), max_bytes=1000, eviction="lru")
    store.follow()
    for frame in read_all(primary, 0):
        store.write_frame(frame)
    primary.close()
    assert not store.evict()
    assert len(store.engine.spaces[0]) == 5
    store.lead()
    store.wait(store.write(put_of(None, 0, b"new", b"")))
    assert store.engine.bounded_bytes() <= 1000
    store.close()


def test_a_unit_may_exceed_the_limit_and_the_excess_is_evicted_after_it() -> None:
    store = open_store(MemoryEnv(), max_bytes=5000, eviction="lru")
    for _ in range(2):
        store.writer.begin_unit(10_000)
        for number in range(400):
            store.write(put_of(None, 0, b"%d" % number, b""))
        assert len(store.engine.spaces[0]) == 400
        store.writer.end_unit()
        assert store.engine.bounded_bytes() <= 5000
    store.close()


def test_a_unit_that_was_written_does_not_fail_because_its_eviction_cannot_read() -> None:
    env = MemoryEnv()
    store = open_store(env, engine="lsm", max_bytes=5000, eviction="lru")
    store.write(put_of(None, 0, b"old", b"damaged"))
    store.checkpoint()
    (table,) = (f"{DIRECTORY}/tables/{name}" for name in env.list_dir(f"{DIRECTORY}/tables"))
    env.mutate(table, env.contents(table).index(b"damaged"), b"?")
    store.writer.begin_unit(6000)
    store.write(put_of(None, 0, b"new", bytes(6000)))
    assert store.writer.end_unit() == store.last
    store.close()


# -- uses ------------------------------------------------------------------------------------------


def keys_of(count: int) -> list[bytes]:
    return [b"key %d" % number for number in range(count)]


def test_uses_by_time_keep_their_order_while_keys_come() -> None:
    uses = KeyUsage(1000, by_frequency=False)
    keys = keys_of(40_000)
    for number, key in enumerate(keys):
        uses.write(key)
        if number % 1000 == 0:
            uses.fit(number + 2000)
    uses.set_time(61_000)
    uses.touch(keys[0])
    worths = [uses.score(key) for key in keys]
    in_order = sum(first < second for first, second in pairwise(worths[1:]))
    assert in_order > 0.95 * len(keys), "few share a slot"
    assert worths[0] == max(worths)
    assert (uses.idle_ms(keys[0]), uses.idle_ms(keys[-1]) // 1000) == (0, 59)


def test_uses_by_time_keep_their_order_for_years() -> None:
    day_ms = 86_400_000
    usage = KeyUsage(0, by_frequency=False)
    for day in range(1, 3000, 100):
        usage.set_time(day * day_ms)
        usage.touch(b"day %d" % day)
        assert usage.score(b"day %d" % day) > usage.score(b"day %d" % (day - 100))
        assert day == 1 or usage.idle_ms(b"day %d" % (day - 100)) == 100 * day_ms
    usage.set_time(1_800_000_000_000)  # as when a new replica first gets its primary's time
    usage.touch(b"new")
    assert usage.score(b"new") > usage.score(b"day 2901")


def test_uses_by_frequency_grow_slowly_and_decay() -> None:
    def after(count: int, log_factor: int) -> int:
        uses = KeyUsage(0, by_frequency=True, log_factor=log_factor)
        uses.write(b"k")
        for _ in range(count):
            uses.touch(b"k")
        return uses.frequency(b"k")

    assert [after(count, 10) for count in (0, 1)] == [FREQUENCY_NEW, FREQUENCY_NEW + 1]
    assert after(100, 10) < after(10_000, 10) < after(10_000, 1) <= 255
    assert after(300, 0) == 255

    uses = KeyUsage(0, by_frequency=True, decay_minutes=2)
    for _ in range(1000):
        uses.touch(b"k")
    before = uses.frequency(b"k")
    uses.set_time(7 * 60_000)
    assert uses.frequency(b"k") == before - 3
    uses.set_time(10**9)
    assert uses.frequency(b"k") == 0


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_the_keys_of_an_item_are_evicted_together_and_one_use_keeps_them_all(engine: str) -> None:
    for policy in ("lru", "random", "ttl"):
        options = {"max_bytes": 20_000, "eviction": policy, "evict_together": True}
        with open_db(MemoryEnv(), engine=engine, **options) as db:
            for n in range(60):
                for part in (b"a", b"b", b"c"):  # one by one: a write never evicts its own item
                    db.put(b"item:{%d}:%s" % (n, part), bytes(300), ttl=1000 + n)
                db.get(b"item:{0}:b")
            sizes = [db.count(b"item:{%d}" % n) for n in range(60)]
            assert set(sizes) == {0, 3}, policy
            assert sizes[0] == 3 or policy != "lru"


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("policy", ["ttl", "volatile-lru"])
def test_a_key_without_a_deadline_is_not_evicted_with_its_item(engine: str, policy: str) -> None:
    options = {"max_bytes": 20_000, "eviction": policy, "evict_together": True}
    with open_db(MemoryEnv(), engine=engine, **options) as db:
        db.put(b"user:{7}:profile", b"kept")
        db.put(b"user:{7}:session", b"", ttl=100)
        db.put(b"user:{7}:token", b"", ttl=10_000)
        for n in range(30):
            db.put(b"%d" % n, bytes(1000), ttl=1000)
        assert [*db.scan(b"user:")] == [(b"user:{7}:profile", b"kept")]


def test_the_work_for_a_victim_does_not_grow_with_those_before_it() -> None:
    class Counted(dict):
        def __iter__(self):
            walked.append(len(self))
            return super().__iter__()

    walked, chosen = [], Counted()
    with open_db(MemoryEnv(), max_bytes=10**6, eviction="random") as db:
        db.put_many({b"%04d" % number: b"" for number in range(2 * eviction.FEW)})
        db.store.room.eviction._choose(db.store.engine, chosen, 10**6, 300, ())

    assert len(chosen) == 300
    assert sum(walked) < 10 * 300
