"""Locks, queues and memoized calls leave no growing number of keys behind their names."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.locks import aio_lock as locks
from marram.api.locks.keys import FLOOR, KEPT_NAMES, LOCKS, counter_of, sweep
from marram.api.recipes.coroutines import finished
from marram.foundation.env import posix_env
from tests.api.client.faces import APART, FACES, FOREIGN, opened
from tests.system.wear.measures import on_both_engines, rounds

HOUR_MS = 3_600_000


class Clock:
    """The wall clock that locks see. It stands still, unless a test sets it."""

    def __init__(self) -> None:
        self.now_ms = posix_env().wall_ms()


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    for kind in (marram.Handle, marram.AsyncHandle):
        monkeypatch.setattr(kind, "_wall_ms", lambda _: clock.now_ms)
    monkeypatch.setattr(locks, "is_sweep_due", lambda: True)
    return clock


def use(db: Any, name: str) -> int:
    """Acquire a lock and release it; return the token."""
    with db.lock(name) as lock:
        return int(lock.token)


def keys_of_locks(db: Any) -> list[bytes]:
    return [key for key, _ in db.scan(LOCKS.encode())]


@pytest.mark.slow
@on_both_engines
def test_a_lock_for_each_order_leaves_a_cache_its_room(tmp_path: Path, engine: str) -> None:
    options = {"engine": engine, "max_bytes": 500_000, "eviction": "lru", "durability": "none"}
    with marram.open(tmp_path / "data", **options) as db:
        for number in range(rounds(3000)):
            with db.lock(f"order-{number}"):
                db.put(b"%d" % number, bytes(1000))
        assert len(keys_of_locks(db)) < 4 * KEPT_NAMES
        assert len(list(db.scan(stop=b":"))) > 200


@pytest.mark.slow
@pytest.mark.parametrize("face", [*FACES, *FOREIGN, APART, "VisitedSharedDB"])
def test_old_counters_are_deleted_and_tokens_grow_though_the_clock_steps_back(
    tmp_path: Path, face: str, clock: Clock
) -> None:
    with opened(face, tmp_path) as db:
        for number in range(150):
            db.put(counter_of(f"of 0.3: {number}"), b"%d" % (clock.now_ms - number))
        tokens = {name: [use(db, name) for _ in range(3)] for name in "abc"}
        ahead = clock.now_ms + 2 * HOUR_MS
        db.put(counter_of("ahead"), b"%d" % ahead)
        assert len(keys_of_locks(db)) == 154, "none is a minute old"
        with db.lock("held") as held:
            clock.now_ms += HOUR_MS
            use(db, "x")
            use(db, "y")
            left = {FLOOR, held.key, *map(counter_of, ["held", "ahead", "x", "y"])}
            assert set(keys_of_locks(db)) == left
        clock.now_ms -= 5 * HOUR_MS
        assert all(use(db, name) > max(tokens[name]) for name in tokens)
        assert use(db, "ahead") == ahead + 1


def test_counters_stay_few_while_the_clock_is_behind_the_floor(
    clock: Clock, tmp_path: Path
) -> None:
    with marram.open(tmp_path / "data", durability="none") as db:
        db.put(FLOOR, b"%d" % (clock.now_ms + HOUR_MS))
        first = [use(db, f"{number}") for number in range(KEPT_NAMES + 20)]
        assert len(keys_of_locks(db)) <= KEPT_NAMES + 1
        assert all(use(db, f"{number}") > first[number] for number in range(20))


@on_both_engines
def test_a_store_that_counters_have_filled_takes_locks_again(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path / "data", engine=engine, max_bytes=20_000, eviction="lru") as db:
        with pytest.raises(marram.StoreFull):
            for number in range(1000):
                db.put(counter_of(f"{number}"), b"%d" % (10**12 + number))
        assert use(db, "new") > 10**12 + 1000


@pytest.mark.parametrize("face", ["DB", "RemoteDB"])
@on_both_engines
def test_a_name_that_is_used_and_swept_during_an_acquisition_is_a_conflict(
    tmp_path: Path, engine: str, face: str, clock: Clock
) -> None:
    with opened(face, tmp_path, engine=engine) as db:
        slow = locks.AsyncLock(db._db, "x", 10)
        transaction = db.transaction()
        token = int(finished(slow._begin_apart((b"slow", 10_000), transaction))[0])
        assert use(db, "x") == token
        clock.now_ms += HOUR_MS
        finished(sweep(db._db))
        assert keys_of_locks(db) == [FLOOR]
        with pytest.raises(marram.Conflict):
            transaction.commit()


@on_both_engines
def test_queues_and_memoized_calls_leave_no_key_behind(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path / "data", engine=engine, durability="none") as db:

        @db.memoize()
        def inverse(number: int) -> float:
            return 1 / number

        for number in range(rounds(20)):
            queue = db.queue(f"user-{number}")
            queue.put("x")
            queue.take(timeout=0).retry(0)
            queue.take(timeout=0).done()
            with pytest.raises(ZeroDivisionError):
                inverse(0)
            inverse(number + 1)
            inverse.forget(number + 1)
        assert len(db) == 0
