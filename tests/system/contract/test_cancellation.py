"""The guarantees of docs/asyncio.md about cancelled calls, on every asyncio handle."""

import asyncio
from itertools import count

import pytest


async def put_many(db, items):
    await db.put_many(items)


async def batch(db, items):
    async with db.batch() as writes:
        for key, value in items.items():
            writes.put(key, value)


async def transaction(db, items):
    async with db.transaction() as t:
        for key, value in items.items():
            assert await t.get(key) is None
            t.put(key, value)


def pair(name):
    return {b"{c}%b/%b" % (name, end): name for end in (b"a", b"b")}


async def is_cancelled(db, write, turns):
    """Cancel one of two concurrent writes after this many turns of the loop, and check both."""
    cancelled, spared = pair(b"cancelled%d" % turns), pair(b"spared%d" % turns)
    task, other = (asyncio.create_task(write(db, items)) for items in (cancelled, spared))
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task, other])
    other.result()
    assert await db.get_many(spared) == list(spared.values())
    found = await db.get_many(cancelled)
    assert found == list(cancelled.values()) or (task.cancelled() and found == [None, None])
    return task.cancelled()


@pytest.fixture(autouse=True)
def only_with_asyncio(face):
    if not face.startswith("Async"):
        pytest.skip("a blocking call cannot be cancelled")


@pytest.mark.parametrize("write", [put_many, batch, transaction])
def test_a_cancelled_write_is_whole_or_absent_and_spares_other_tasks(db, write):
    # Cancel later and later, until the write is faster.
    for step in count():
        if not db._loop.run(is_cancelled(db._thing, write, turns=step + int(1.3**step) - 1)):
            break
    assert step > 0


async def with_lock(db, work):
    async with db.lock("held", ttl=3600):
        await work()


async def with_job(db, work):
    jobs = db.queue("held", lease=3600, attempts=1)
    await jobs.put("job", unique="unless it was released")
    async with await jobs.take():
        await work()
    assert not any(await jobs.counts())


async def with_write_lock(db, work):
    async with db.transaction(exclusive=True):
        await work()


@pytest.mark.parametrize(
    "hold",
    [with_lock, with_job, pytest.param(with_write_lock, marks=pytest.mark.needs("exclusive"))],
)
def test_a_block_that_is_cancelled_again_and_again_releases_what_it_holds(db, hold):
    async def main(db):
        async def work():
            # This is what a cancel scope of anyio does.
            cancel(asyncio.current_task())
            await asyncio.Future()

        def cancel(task):
            if task.cancel():
                asyncio.get_running_loop().call_later(0.001, cancel, task)

        task = asyncio.create_task(hold(db, work))
        await asyncio.wait([task])
        assert task.cancelled() or task.result()
        await hold(db, lambda: asyncio.sleep(0))

    db._loop.run(main(db._thing))
