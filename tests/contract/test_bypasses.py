"""A transaction or batch that ends unused warns, if its own thread or task wrote past it."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import warnings

import pytest

import marram
from marram.api.handles import bypasses
from marram.api.recipes.coroutines import done, finished
from tests.api.client.faces import Blocking
from tests.contract.backends import needs

WRITES = {
    "put": lambda db: db.put(b"k", b"1"),
    "compare_and_set": lambda db: db.compare_and_set(b"k", b"1", b"2"),
    "increment": lambda db: db.increment(b"k"),
    "expire": lambda db: db.expire(b"k", 60),
    "expire_many": lambda db: db.expire_many([b"k"], 60),
    "persist": lambda db: db.persist(b"k"),
    "pop": lambda db: db.pop(b"k"),
    "setdefault": lambda db: db.setdefault(b"k", b"1"),
    "popitem": lambda db: db.popitem(),
    "put_many": lambda db: db.put_many({b"k": b"1"}),
    "load": lambda db: db.load({b"k": b"1"}),
    "commit_if": lambda db: db.commit_if({}, {b"k": b"2"}),
    "delete": lambda db: db.delete(b"k"),
    "a dict": lambda db: db.dict("users").put("ada", 1),
    "a dict's update": lambda db: db.dict("users").update("ada", lambda number: number + 1),
    "a dict's clear": lambda db: db.dict("{users}").clear(),
    "a queue": lambda db: db.queue("jobs").put(1),
    "a unique job": lambda db: db.queue("jobs").put(1, unique="one"),
    "clear": lambda db: db.clear(),
}


@contextlib.asynccontextmanager
async def entered(block):
    """`with` or `async with`, whichever the block takes."""
    async with contextlib.AsyncExitStack() as stack:
        if hasattr(block, "__aenter__"):
            yield await stack.enter_async_context(block)
        else:
            yield stack.enter_context(block)


def warnings_of(face, program):
    """Run program(handle) in one thread or task, and return the texts of its warnings."""
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always", RuntimeWarning)
        if isinstance(face, Blocking):
            face._loop.run(program(face._thing))
        else:
            finished(program(face._db))
    assert {each.filename for each in warned} <= {__file__, contextlib.__file__}
    return [str(each.message) for each in warned]


def past(kind, write):
    async def program(db):
        async with entered(getattr(db, kind)()):
            await done(write(db))

    return program


def test_each_write_past_an_unused_batch_warns(db):
    for name, write in WRITES.items():
        found = warnings_of(db, past("batch", write))
        assert len(found) == 1 and "`with db.batch() as b:`" in found[0], name


@needs("collections")
def test_only_a_write_to_a_collection_warns(db):
    assert warnings_of(db, past("batch", lambda db: db.list(b"k").append(b"1")))
    assert not warnings_of(db, past("batch", lambda db: db.hash(b"h").get(b"f")))


def test_an_unused_transaction_warns_however_it_ends_and_the_write_stays(db):
    async def failing(db):
        with pytest.raises(KeyError):
            async with entered(db.transaction()):
                await done(db.put(b"debit", b"30"))
                raise KeyError

    async def by_run(db):
        await done(db.run(lambda t: db.put(b"k", b"1")))

    for program in (past("transaction", WRITES["a dict"]), failing, by_run):
        found = warnings_of(db, program)
        assert len(found) == 1 and "`with db.transaction() as t:`" in found[0]
    assert db.get(b"debit") == b"30"


def test_a_block_is_quiet_if_it_is_used_or_the_write_is_not_past_it(db, tmp_path):
    async def program(db):
        async with entered(db.transaction()) as t:
            await done(t.get(b"a"))
            await done(db.put(b"k", b"1"))
        async with entered(db.batch()) as batch:
            batch.delete(b"a")
            await done(db.put(b"k", b"2"))
        async with entered(db.batch()):
            await done(db.get(b"k"))
            await done(db.queue("jobs").counts())
            other.put(b"k", b"1")
        await done(db.put(b"k", b"3"))

    with marram.open(tmp_path, durability="none") as other:
        assert not warnings_of(db, program)


def test_what_could_not_be_part_of_the_block_is_quiet(db):
    async def double(number):
        return 2 * number

    async def program(db):
        jobs = db.queue("jobs")
        await done(jobs.put(1))
        async with entered(db.batch()):
            async with entered(db.lock("import")):
                await done(db.memoize()(double if db._is_async else abs)(1))
            job = await done(jobs.take(timeout=0))
            await done(job.renew())
            await done(job.done())
            async with entered(db.batch()) as inner:
                inner.put(b"k", b"1")
            await done(db.run(lambda t: t.put(b"k", b"2")))

    assert not warnings_of(db, program)


@pytest.mark.parametrize("kind", ["batch", "transaction"])
def test_a_generator_s_block_is_quiet_about_the_writes_of_its_consumer(tmp_path, kind):
    def rows():
        with getattr(db, kind)():
            yield b"k"

    with marram.open(tmp_path, durability="none") as db, warnings.catch_warnings(action="error"):
        for key in rows():
            db.put(key, b"1")
        assert db.get(b"k") == b"1"


@pytest.mark.parametrize("kind", ["batch", "transaction"])
def test_the_warning_does_not_take_the_place_of_a_cancellation(tmp_path, kind):
    async def main():
        opening = marram.open_async(tmp_path, durability="none")
        async with opening as db, asyncio.timeout(None) as limit, getattr(db, kind)():
            await db.put(b"k", b"1")
            limit.reschedule(0)
            await asyncio.Event().wait()

    with warnings.catch_warnings(action="error"), pytest.raises(TimeoutError):
        asyncio.run(main())


def test_the_write_of_another_thread_or_task_is_quiet(tmp_path):
    async def main():
        async def write():
            await db.put(b"k", b"1")

        async with marram.open_async(tmp_path, durability="none") as db:
            task = asyncio.create_task(write())
            thread = threading.Thread(target=db.blocking.put, args=(b"k", b"2"))
            async with db.transaction(), db.batch():
                await task
                thread.start()
                thread.join()
                await asyncio.create_task(write())  # these two copy the block's context
                await asyncio.to_thread(db.blocking.put, b"k", b"3")
            assert await db.get(b"k") == b"3"

    with warnings.catch_warnings(action="error"):
        asyncio.run(main())


def test_a_block_that_is_dropped_costs_later_writes_nothing(tmp_path):
    before = set(bypasses.OPEN)
    with marram.open(tmp_path, durability="none") as db:
        db.batch(), db.transaction()
        assert before >= bypasses.OPEN
