"""A claim lasts as long as its computation can go on, and no longer."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.api.memo import claims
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
