"""A claim lasts as long as its computation can go on, and no longer."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
import time
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.api.memo import claims, waits
from tests.polling import until
from tests.server.serving import DEADLINE_S


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def stuck_once(db, **options):
    """Return a memoized function whose first call never ends, and an event for its beginning."""
    began = asyncio.Event()

    @db.memoize(**options)
    async def answer() -> int:
        if not began.is_set():
            began.set()
            await asyncio.Event().wait()
        return 42

    return answer, began


def test_a_task_whose_loop_has_stopped_loses_its_claim(db):
    answer, began = stuck_once(db, hold=0.2)
    with asyncio.Runner() as stopped:
        abandoned = stopped.get_loop().create_task(answer())
        stopped.run(began.wait())
        assert asyncio.run(asyncio.wait_for(answer(), DEADLINE_S)) == 42
        assert not abandoned.done()


def test_a_claim_expires_while_other_code_blocks_the_loop_of_its_task(db):
    """That code may be waiting for another process, which needs the result."""

    async def main():
        answer, began = stuck_once(db, hold=0.2)
        first = asyncio.create_task(answer())
        await began.wait()
        until(lambda: answer.key() + b"/claim" not in db, "the claim to expire")
        first.cancel()

    asyncio.run(main())


def test_a_claim_is_renewed_while_its_own_task_blocks_the_loop(monkeypatch):
    async def main():
        pulse = waits.Pulse(30)
        monkeypatch.setattr(pulse, "_left_s", lambda: 0)
        assert not pulse.is_task_held_up()

    asyncio.run(main())


def test_a_caller_that_blocks_the_loop_of_the_claims_task_computes_for_itself(db):
    """That is how blocking code calls a coroutine function while a loop runs."""

    async def main():
        answer, began = stuck_once(db, hold=0.2)
        first = asyncio.create_task(answer())
        await began.wait()
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(asyncio.run, asyncio.wait_for(answer(), DEADLINE_S)).result() == 42
        first.cancel()

    asyncio.run(main())


def test_a_task_that_is_cancelled_at_every_await_releases_its_claim(db, monkeypatch):
    """That is how the cancel scopes of anyio work, and so Starlette."""

    async def main():
        is_free, release = threading.Event(), claims._release_claim
        answer, began = stuck_once(db)
        caller = asyncio.create_task(answer())
        await began.wait()
        monkeypatch.setattr(  # so that the release cannot begin at once
            claims, "_release_claim", lambda *args: is_free.wait(DEADLINE_S) and release(*args)
        )
        for _ in range(10):
            caller.cancel()
            await asyncio.sleep(0)
        is_free.set()
        await asyncio.wait([caller])
        assert caller.cancelled()
        assert answer.key() + b"/claim" not in db

    asyncio.run(main())


def test_a_claim_is_released_although_that_is_cancelled_while_writes_wait(tmp_path):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            answer, began = stuck_once(db)
            caller = asyncio.create_task(answer())
            await began.wait()
            async with db.transaction(exclusive=True):
                for _ in range(10):
                    caller.cancel()
                    await asyncio.sleep(0)
            await asyncio.wait([caller])
            assert caller.cancelled()
            assert await db.get(answer.key() + b"/claim") is None

    asyncio.run(main())


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("eviction", ["ttl", "lru"])
def test_a_full_cache_does_not_evict_a_claim(tmp_path, engine, eviction):
    options = {"engine": engine, "eviction": eviction, "max_bytes": 10_000}
    with marram.open(tmp_path, durability="none", **options) as db:

        @db.memoize(ttl=3600)
        def fill(**table) -> None:
            for number in range(30):
                db.put(b"%d" % number, bytes(1000), ttl=3600)

        for table in ({}, {"a": 1, "b": 2}):
            fill(**table)
            assert fill.key(**table) in db
        assert db.stats()["eviction"]["evicted_keys"] > 30


def test_a_blocking_call_on_the_loop_of_the_claims_task_computes_for_itself(db):
    async def main():
        answer, began = stuck_once(db, name="answer", ignore=("began",), track_code=False)
        first = asyncio.create_task(answer())
        await began.wait()
        blocking = db.memoize(name="answer", track_code=False)(lambda: 42)
        assert blocking.key() == answer.key()
        assert blocking() == 42
        first.cancel()

    asyncio.run(main())


def test_callers_that_need_each_others_results_get_the_error_of_a_single_one(db, monkeypatch):
    monkeypatch.setattr(claims, "_SILENT_S", 0.01)
    monkeypatch.setattr(claims, "_WAIT_S", 0.01)
    have_begun = [threading.Event() for _ in range(3)]

    @db.memoize()
    def resolve(package):
        have_begun[package].set()
        assert all(each.wait(DEADLINE_S) for each in have_begun)
        return resolve((package + 1) % 3)

    with ThreadPoolExecutor(3) as threads:
        for call in [threads.submit(resolve, package) for package in range(3)]:
            with pytest.raises(marram.InvalidArgument, match="needs its own result"):
                call.result(DEADLINE_S)


def test_a_loop_that_waits_for_a_caller_of_its_own_task_goes_on(db, monkeypatch):
    monkeypatch.setattr(claims, "_SILENT_S", 0.01)
    monkeypatch.setattr(claims, "_WAIT_S", 0.01)
    answer, began = stuck_once(db, hold=1000)
    is_claimed = threading.Event()

    @db.memoize(ignore=("answer",))
    def report():
        if is_claimed.is_set():
            return 42
        is_claimed.set()
        return asyncio.run(asyncio.wait_for(answer(), DEADLINE_S))

    async def main(thread):
        first = asyncio.create_task(answer())
        await began.wait()
        other = thread.submit(report)
        assert is_claimed.wait(DEADLINE_S)
        assert report() == 42
        first.cancel()
        return other

    with ThreadPoolExecutor(1) as thread:
        assert asyncio.run(main(thread)).result() == 42


def test_callers_that_compute_other_results_still_wait_for_a_common_one(db, monkeypatch):
    monkeypatch.setattr(claims, "_SILENT_S", 0.01)
    monkeypatch.setattr(claims, "_WAIT_S", 0.01)
    calls, may_end = [], threading.Event()

    @db.memoize()
    def load():
        calls.append(1)
        return may_end.wait(DEADLINE_S)

    report = db.memoize(name="report")(lambda number: load())
    with db.watch(waits.WAITS) as changes, ThreadPoolExecutor(2) as threads:
        reports = [threads.submit(report, number) for number in range(2)]
        next(changes), next(changes)  # the waiter has looked for a cycle, and waits on
        may_end.set()
        assert [each.result() for each in reports] == [True, True]
    assert calls == [1]


def test_a_loop_that_is_dropped_without_closing_is_not_kept(db):
    @db.memoize()
    async def answer():
        return 42

    loop = asyncio.new_event_loop()
    assert loop.run_until_complete(answer()) == 42
    dropped = weakref.ref(loop)
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        del loop
        deadline = time.monotonic() + DEADLINE_S
        while dropped() is not None and time.monotonic() < deadline:  # its thread may still have it
            gc.collect()
    assert dropped() is None


@pytest.mark.slow
def test_a_forked_child_can_use_the_loop_of_its_parent(tmp_path):
    script = f"""
import asyncio, os, signal, sys, marram

async def double(number):
    return 2 * number

with marram.open(sys.argv[1], shared=True) as db, asyncio.Runner() as runner:
    memoized = db.memoize()(double)
    runner.run(memoized(1))
    if not (child := os.fork()):
        signal.alarm({int(DEADLINE_S)})
        os._exit(runner.run(memoized(2)))
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
    ran = subprocess.run([sys.executable, "-c", script, tmp_path], capture_output=True, check=True)
    assert ran.stdout == b"4\n"


def test_only_some_of_many_waiting_tasks_open_a_change_feed(tmp_path, monkeypatch):
    waiters, feeds = set(), set()
    all_wait, wait, changed = asyncio.Event(), claims.Claims._wait, claims.changed

    def counted_wait(*args):
        waiters.add(asyncio.current_task())
        if len(waiters) == 59:
            all_wait.set()
        return wait(*args)

    async def counted_feed(*args):
        feeds.add(task := asyncio.current_task())
        assert len(feeds) <= 32
        await changed(*args)
        feeds.remove(task)

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:

            @db.memoize(ignore=("all_wait",))
            async def slow():
                return await all_wait.wait()

            assert all(await asyncio.gather(*(slow() for _ in range(60))))

    monkeypatch.setattr(claims.Claims, "_wait", counted_wait)
    monkeypatch.setattr(claims, "changed", counted_feed)
    asyncio.run(main())
