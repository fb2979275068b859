"""Calls that overlap, or are cancelled, take neither each other's replies nor each other's rows."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from random import Random

import pytest

import marram
from tests.api.client.faces import LINGER_S, url_of, visit, wait_ended
from tests.api.embedded.test_aio import run
from tests.beside import beside
from tests.depth import SEED, deep
from tests.server.serving import Running, config_for

ROWS = [(b"%04d" % number, b"%d" % number) for number in range(1500)]  # more than one chunk


@pytest.fixture(
    scope="module",
    params=["directory", "alone", pytest.param("owner", marks=pytest.mark.slow), "server"],
)
def place(request, tmp_path_factory):
    """The arguments of open() for a store that has ROWS."""
    directory, options = tmp_path_factory.mktemp("place") / "data", {}
    with ExitStack() as opened:
        if request.param == "server":
            directory = url_of(opened.enter_context(Running(config_for(directory.parent))))
        elif request.param != "directory":
            options = {"shared": True, "linger": LINGER_S}
        with marram.open(directory, **options) as db:
            db.put_many(ROWS)
        if request.param == "owner":
            opened.callback(wait_ended, directory)
            opened.enter_context(visit(directory))
        yield {"directory": directory, **options}


def test_threads_can_share_a_snapshot(place):
    together = threading.Barrier(4)

    def read(first):
        together.wait()
        return [(key, snapshot.get(key)) for key, _ in ROWS[first : first + 100]]

    with marram.open(**place) as db, db.snapshot() as snapshot, ThreadPoolExecutor(4) as pool:
        assert [row for rows in pool.map(read, range(0, 400, 100)) for row in rows] == ROWS[:400]


def with_waiting_scan(place, check):
    """Call check(scan, its first step) while that step waits, for a sync or for a server."""

    async def main():
        async with marram.open_async(**place) as db:
            write = asyncio.ensure_future(db.put(*ROWS[0]))
            scan = db.scan(stop=b"a")
            first = asyncio.ensure_future(anext(scan))
            await asyncio.sleep(0)
            await check(scan, first)
            await write

    run(main)


def test_a_scan_does_not_go_on_after_a_cancelled_step(place):
    async def check(scan, first):
        assert first.cancel()
        await asyncio.wait([first])
        with pytest.raises(marram.InvalidArgument, match="cancelled"):
            await anext(scan)

    with_waiting_scan(place, check)


def test_a_scan_refuses_a_second_task_and_goes_on_for_the_first(place):
    async def check(scan, first):
        with pytest.raises(marram.InvalidArgument, match="another task"):
            await anext(scan)
        assert [await first, *[row async for row in scan]] == ROWS

    with_waiting_scan(place, check)


@pytest.mark.parametrize("keyspace", [0, 1])
def test_reads_pass_the_writes_that_wait_for_an_exclusive_transaction(place, keyspace):
    async def main():
        async with marram.open_async(**place) as first:
            db = first.keyspace(keyspace)
            await db.hash(b"hash").put(b"field", b"value")
            await db.put(b"written", b"before")
            async with first.transaction(exclusive=True):
                writes = asyncio.gather(
                    db.put(b"written", b"after"), db.run(write), return_exceptions=True
                )
                await asyncio.sleep(0)
                assert await db.hash(b"hash").get(b"field") == b"value"
                assert [row async for row in db.scan(b"written")] == [(b"written", b"before")]
                assert await db.get_many([b"written"]) == [b"before"]
            assert await writes == [None, None]

    async def write(t):
        t.put(b"other", b"")

    run(main)


@pytest.mark.parametrize("keyspace", [0, 1])
def test_reads_pass_the_writes_that_wait_for_a_lock_of_any_handle(place, keyspace):
    async def main():
        async with marram.open_async(**place) as first:
            db = first.keyspace(keyspace)
            await db.put(b"written", b"before")
            other = first.blocking if hasattr(first, "blocking") else marram.open(**place)
            with other:
                async with db.snapshot() as earlier:
                    with other.transaction(exclusive=True):
                        write = asyncio.ensure_future(db.put(b"written", b"after"))
                        await asyncio.sleep(0)
                        assert await db.get_many([b"written"]) == [b"before"]
                        assert await earlier.get(b"written") == b"before"
                        assert [row async for row in db.scan(b"w")] == [(b"written", b"before")]
                    await write

    run(main)


def test_reads_see_the_writes_that_began_before_them(place):
    async def scanned(db):
        return [value async for _, value in db.scan(b"written")]

    async def main():
        async with marram.open_async(**place) as db:
            for value in (b"%d" % number for number in range(10)):
                calls = db.put(b"written", value), db.get_many([b"written"]), scanned(db)
                assert await asyncio.gather(*calls) == [None, [value], [value]]

    run(main)


def test_writes_wait_for_the_lock_together_and_not_in_turn(place):
    async def main():
        async with marram.open_async(**place) as db, db.transaction(exclusive=True):
            writes = (db.commit_if({}, {b"written": b""}, timeout=0.1) for _ in range(200))
            async with asyncio.timeout(10):  # in turn they take twice as long
                errors = await asyncio.gather(*writes, return_exceptions=True)
            assert {type(error) for error in errors} == {marram.Locked}

    run(main)


def test_a_task_can_write_after_all_tasks_were_cancelled(place):
    async def work(db):
        try:
            await db.keyspace(2).put(b"state", b"begun")
            await asyncio.Event().wait()
        finally:
            await db.keyspace(2).put(b"state", b"saved")

    async def main():
        async with marram.open_async(**place) as db:
            worker = asyncio.ensure_future(work(db))
            await asyncio.sleep(0)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await asyncio.wait([worker])
            assert await db.keyspace(2).get(b"state") == b"saved"

    run(main)


def test_transactions_work_after_all_tasks_were_cancelled(place):
    async def main():
        async with marram.open_async(**place) as db:
            for turns in range(1, 5):
                await db.run(lambda t: t.get(b"0000"))
                calls = [asyncio.create_task(db.run(lambda t: t.get(b"0000"))) for _ in range(16)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                for task in asyncio.all_tasks() - {asyncio.current_task()}:
                    task.cancel()
                await asyncio.wait(calls)
                assert await db.run(lambda t: t.get(b"0001")) == b"1"

    run(main)


@pytest.mark.slow
def test_random_cancellations_leave_no_lock_or_claim_behind(place):
    rng = Random(SEED)

    async def pause(db):
        for _ in range(rng.randrange(4)):
            await (asyncio.sleep(0) if rng.random() < 0.5 else db.keyspace(3).get(b"any"))

    async def hold(db):
        async with db.lock("cancelled", ttl=3600):
            await asyncio.Future()

    async def main():
        async with marram.open_async(**place) as db:

            @db.memoize(hold=3600)
            async def compute() -> None:
                await asyncio.Future()

            for _ in range(deep(200)):
                calls = [hold(db) if rng.random() < 0.5 else compute() for _ in range(3)]
                tasks = [asyncio.create_task(call) for call in calls]
                await pause(db)
                async with AsyncExitStack() as obstacles:
                    if rng.random() < 0.5:
                        await obstacles.enter_async_context(db.transaction(exclusive=True))
                    for task in rng.sample(tasks * 3, 9):
                        task.cancel()
                        await pause(db)
                await asyncio.wait(tasks)
                assert all(task.cancelled() for task in tasks)
                assert await db.count(b"marram-locks/{cancelled}/") == 0
                assert await db.get(compute.key() + b"/claim") is None

    run(main)


def test_a_commit_that_has_failed_does_not_succeed_when_it_is_repeated(place):
    with marram.open(**place) as db:
        with db.transaction() as t:  # whose end does not report the failure again
            t.get(b"written")
            t.put(b"lost", b"")
            beside(db.put, b"written", b"by another")
            with pytest.raises(marram.Conflict):
                t.commit()
            with pytest.raises(marram.InvalidArgument, match="cannot be repeated"):
                t.commit()
        assert b"lost" not in db


def test_the_time_before_a_request_is_sent_is_not_the_servers_silence(tmp_path, monkeypatch):
    async def main():
        loop = asyncio.get_running_loop()
        async with marram.connect_async(url_of(server), timeout=60) as db:
            await db.ping()
            write = asyncio.ensure_future(db.increment(b"visits"))
            await asyncio.sleep(0)  # it is queued, and then other work blocks the loop
            clock = loop.time
            monkeypatch.setattr(loop, "time", lambda: clock() + 61)
            return await write

    with Running(config_for(tmp_path)) as server:
        assert asyncio.run(main()) == 1
