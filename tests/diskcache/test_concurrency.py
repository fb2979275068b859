"""Threads, tasks and processes on one cache."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from marram.diskcache import (
    AsyncCache,
    Averager,
    BoundedSemaphore,
    Cache,
    FanoutCache,
    Lock,
    RLock,
    Timeout,
    barrier,
    memoize_stampede,
    recipes,
    throttle,
)
from marram.shared.handle import SharedDB
from tests.diskcache.conftest import Clock


@contextmanager
def transaction_elsewhere(cache: Any) -> Iterator[None]:
    """Have another thread set "k" to "new" in a transaction that lasts as long as the block."""
    begun, may_end = threading.Event(), threading.Event()

    def hold() -> None:
        with cache.transact():
            cache["k"] = "new"
            begun.set()
            may_end.wait()

    with ThreadPoolExecutor(1) as pool:
        holder = pool.submit(hold)
        try:
            assert begun.wait(60)
            yield
        finally:
            may_end.set()
        holder.result()


def test_a_transaction_keeps_writers_out_and_lets_readers_in(tmp_path: Path) -> None:
    with Cache(tmp_path, timeout=0.01) as cache, FanoutCache(tmp_path) as fanout:
        cache["k"] = "old"
        with ThreadPoolExecutor(1) as pool, transaction_elsewhere(cache):
            waiting = pool.submit(cache.__setitem__, "waited", 1)
            for write in (lambda: cache.set("k", bytes(40_000)), cache.clear):
                with pytest.raises(Timeout):
                    write()
            assert (fanout.set("k", 0), fanout.incr("n"), fanout.pop("k", 7)) == (False, None, 7)
            assert (cache["k"], list(cache), waiting.done()) == ("old", ["k"], False)
            cache.close()
        assert (cache["k"], cache["waited"], cache.check()) == ("new", 1, [])


def test_a_write_that_loses_a_race_decides_again(
    cache: Cache, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit, rivals = SharedDB.commit_if, []

    def after_a_rival(*args: Any, **kwargs: Any) -> bool:
        if rivals:
            rivals.pop()()
        return commit(*args, **kwargs)

    monkeypatch.setattr(SharedDB, "commit_if", after_a_rival)
    for rival, write, result in [
        (lambda: cache.set("a", 1), lambda: cache.add("a", bytes(40_000)), False),
        (lambda: cache.incr("a"), lambda: cache.incr("a"), 3),
        (lambda: cache.set("a", 4, tag="t"), lambda: cache.pop("a"), 4),
        (lambda: cache.set("b", 1, expire=9), lambda: cache.set_many({"b": 2}), True),
        (lambda: cache.delete("b"), lambda: cache.touch("b"), False),
        (lambda: cache.push("first"), lambda: cache.push("second"), 500000000000001),
        (cache.pull, lambda: cache.pull()[1], "second"),
    ]:
        rivals.append(rival)
        assert write() == result
    assert (len(cache), cache.volume(), cache.evict("t"), cache.check()) == (0, 0, 0, [])


def test_a_queue_sees_a_key_that_its_own_transaction_has_set(cache: Cache) -> None:
    with cache.transact():
        cache[cache.push("a") + 1] = "b"
        cache.push("c")
    assert ([cache.pull()[1] for _ in range(4)], cache.check()) == (["a", "b", "c", None], [])


def test_a_queue_that_always_has_an_item_never_seems_empty(
    cache: Cache, monkeypatch: pytest.MonkeyPatch
) -> None:
    scan, rivals = SharedDB.scan, [lambda: (cache.push("new"), cache.pull())]

    def after_a_rival(*args: Any, **kwargs: Any) -> Any:
        if rivals:
            rivals.pop()()
        return scan(*args, **kwargs)

    cache.push("older")
    cache.push("old")
    cache.pull()  # after which only a scan finds the front
    monkeypatch.setattr(SharedDB, "scan", after_a_rival)
    assert cache.pull()[1] == "new"


def test_a_writer_that_always_loses_takes_a_transaction(
    cache: Cache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SharedDB, "commit_if", lambda *_, **__: False)
    assert (cache.incr("n"), cache["n"]) == (1, 1)


def test_locks_count_their_holders(cache: Cache) -> None:
    lock, again, two = Lock(cache, "a"), RLock(cache, "b"), BoundedSemaphore(cache, "c", 2)
    with ThreadPoolExecutor(1) as pool:
        with lock, again, again, two, two:
            assert all(pool.submit(each.locked).result() for each in (lock, again, two))
            with pytest.raises(AssertionError):
                pool.submit(again.release).result()
            waiting = pool.submit(barrier(cache, RLock, "b")(lambda: "passed"))
            assert not waiting.done()
        assert (waiting.result(), lock.locked(), two.locked()) == ("passed", False, False)
    with pytest.raises(AssertionError):
        two.release()


def test_a_throttle_spaces_calls_once_its_bucket_is_empty(cache: Cache, clock: Clock) -> None:
    def sleep(seconds: float) -> None:
        clock.now_s += seconds

    start_s = clock.now_s
    call = throttle(cache, 2, 1, sleep_func=sleep)(lambda: clock.now_s - start_s)
    assert [call() for _ in range(4)] == [0, 0, 0.5, 1]
    # Another process that starts does not refill the bucket.
    assert throttle(cache, 2, 1, sleep_func=sleep)(call.__wrapped__)() == 1.5
    # A clock that has started over, as time.monotonic() does at a boot, stops no call.
    assert throttle(cache, 2, 1, time_func=lambda: 0, sleep_func=pytest.fail)(call.__wrapped__)()


def test_a_throttle_spaces_coroutines_when_they_run(cache: Cache, clock: Clock) -> None:
    async def sleep(seconds: float) -> None:
        clock.now_s += seconds

    @throttle(cache, 2, 1, sleep_func=sleep)
    async def call() -> float:
        return clock.now_s - start_s

    async def main() -> list[float]:
        made_at_once = [call() for _ in range(4)]
        assert clock.now_s == start_s
        return [await each for each in made_at_once]

    start_s = clock.now_s
    assert asyncio.run(main()) == [0, 0, 0.5, 1]


def test_a_barrier_refuses_a_function_whose_body_runs_after_its_call(cache: Cache) -> None:
    async def coroutine() -> None: ...

    def generator() -> Iterator[None]:
        yield

    async def both() -> Any:
        yield

    for function in (coroutine, generator, both):
        with pytest.raises(TypeError, match="before its body runs"):
            barrier(cache, Lock)(function)


def test_a_result_is_recomputed_shortly_before_it_expires(
    cache: Cache, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recipes, "_exponential", lambda: 1.0)
    results = iter("ab")

    @memoize_stampede(cache, expire=60)
    def slow() -> str:
        clock.now_s += 5
        return next(results)

    assert slow() == slow() == "a"
    clock.now_s += 56
    assert slow() == "a"
    for thread in threading.enumerate():
        if "recompute" in thread.name:
            thread.join()
    assert cache[slow.__cache_key__()] == ("b", 5)


def test_a_coroutine_is_computed_once_and_again_after_a_failure(cache: Cache) -> None:
    calls = []

    @cache.memoize()
    async def fetch(name: str) -> tuple[str, int]:
        calls.append(name)
        if len(calls) == 1:
            raise ZeroDivisionError
        await asyncio.sleep(0)
        return await fetch(name) if name == "itself" else (name, len(calls))

    async def main() -> None:
        results = await asyncio.gather(*(fetch("a") for _ in range(8)), return_exceptions=True)
        assert results.count(("a", 2)) == 7
        with pytest.raises(ValueError, match="its own result"):
            await fetch("itself")

    asyncio.run(main())
    assert (calls, len(cache)) == (["a", "a", "itself"], 1)


def test_a_transaction_of_a_task_includes_its_children_and_ends_when_cancelled(
    cache: Cache,
) -> None:
    async def main() -> None:
        tasks, begun = AsyncCache(cache), asyncio.Event()

        async def hold() -> None:
            async with tasks.transact():
                await tasks.set("k", "lost")
                begun.set()
                await asyncio.Event().wait()

        async with tasks.transact(), tasks.transact():
            await asyncio.gather(tasks.set("k", "kept"), tasks.incr("n"))
            assert (await tasks.count(), len(cache)) == (2, 0)
        holder = asyncio.create_task(hold())
        await begun.wait()
        waiting = asyncio.create_task(tasks.incr("n"))
        assert await tasks.get("k") == "kept"
        holder.cancel()
        assert (await waiting, await tasks.get("k")) == (2, "kept")
        assert [key async for key in tasks] == ["k", "n"]

    asyncio.run(main())


def _work(cache: Cache, dies: bool) -> None:
    @cache.memoize("once")
    async def once() -> int:
        return cache.incr("computed")

    for _ in range(20):
        cache.incr("n")
        Averager(cache, "average").add(cache.push(os.getpid(), "queue") > "")
    cache.incr("results", asyncio.run(once()))
    if dies:
        with cache.transact():
            cache.incr("n", 1000)
            os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_processes_lose_no_write_and_a_killed_transaction_blocks_none(cache: Cache) -> None:
    context = multiprocessing.get_context("fork")
    workers = [context.Process(target=_work, args=(cache, dies)) for dies in (True, False)]
    for worker in workers:
        worker.start()
    _work(cache, False)
    for worker in workers:
        worker.join()
    assert [worker.exitcode for worker in workers] == [-signal.SIGKILL, 0]
    assert cache.get_many(["n", "average", "computed", "results"]) == [60, (60.0, 60), 1, 3]
    assert (len(cache), cache.check()) == (65, [])
