"""The tasks that wait for a memoized coroutine get its result, or else compute it themselves."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.api.memo import claims
from marram.diskcache import Cache, memo
from tests.server.serving import DEADLINE_S


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, DEADLINE_S))


def test_a_task_waits_for_two_others_and_then_computes(cache: Cache, monkeypatch):
    @cache.memoize()
    async def fetch() -> int:
        return len(taken)

    def another_is_first(db, key, *args):
        assert len(taken) < 3, "it waits for a third one"
        taken.append(key + claims.CLAIM)
        db[taken[-1]] = b"%d" % len(taken)
        return claim(db, key, *args)

    taken, claim = [], claims._claim
    monkeypatch.setattr(claims, "_claim", another_is_first)
    assert run(fetch()) == 3
    assert cache._rows.get(taken[-1]) == b"3", "the third one keeps its claim"


def test_a_task_whose_loop_has_stopped_loses_its_claim(cache: Cache, monkeypatch):
    @cache.memoize()
    async def fetch() -> int:
        if not began.is_set():
            began.set()
            await asyncio.Event().wait()
        return 42

    began = asyncio.Event()
    monkeypatch.setattr(memo, "_HOLD_S", 0.2)
    with asyncio.Runner() as stopped:
        abandoned = stopped.get_loop().create_task(fetch())
        stopped.run(began.wait())
        assert (run(fetch()), abandoned.done()) == (42, False)


def test_all_threads_of_the_default_executor_may_wait_for_a_result(cache: Cache):
    async def main():
        loop, fetch = asyncio.get_running_loop(), cache.memoize()(asyncio.sleep)
        loop.set_default_executor(ThreadPoolExecutor(1))
        pending = asyncio.run_coroutine_threadsafe(fetch(0, 42), loop)
        return await asyncio.to_thread(pending.result, DEADLINE_S)

    assert run(main()) == 42


def test_two_calls_that_need_each_other_both_end(cache: Cache, monkeypatch):
    @cache.memoize(ignore={"is_outer"})
    async def fetch(number, *, is_outer):
        if is_outer:
            await both.wait()
            await fetch(1 - number, is_outer=False)
        return number

    async def main():
        return await asyncio.gather(fetch(0, is_outer=True), fetch(1, is_outer=True))

    both = asyncio.Barrier(2)
    monkeypatch.setattr(claims, "_SILENT_S", 0.01)
    assert run(main()) == [0, 1]


def test_a_long_transaction_delays_a_claim_but_the_functions_own_error_is_raised(
    cache, monkeypatch
):
    def locked(*args):
        monkeypatch.setattr(claims, "_claim", claim)
        raise marram.Locked("by a transaction")

    @cache.memoize()
    async def fetch(fails):
        return locked() if fails else 42

    claim = claims._claim
    monkeypatch.setattr(claims, "_claim", locked)
    monkeypatch.setattr(claims, "_release_claim", locked)
    assert run(fetch(False)) == 42
    with pytest.raises(marram.Locked):
        run(fetch(True))
