"""A lock has one holder, on every handle. tests/api/locks has the rarer cases."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from contextvars import copy_context

import pytest

import marram
from marram.api.recipes.coroutines import done, finished
from tests.api.client.faces import Blocking
from tests.polling import until
from tests.server.serving import DEADLINE_S
from tests.system.contract.backends import needs

COUNTER, ENTRIES = b"marram-locks/{x}", b"marram-locks/{x}/"


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result(DEADLINE_S)


@needs("any keys")
def test_a_dict_without_a_prefix_clears_no_lock(db):
    view = db.typed(bytes, "bytes")
    with db.lock("x") as lock:
        db.put(b"k", b"")
        (Blocking(db._loop, view) if isinstance(db, Blocking) else view).clear()
        assert db.keys() == [COUNTER, lock.key]


def test_clear_keeps_a_held_lock_and_its_waiters(db):
    holder, waiter = db.lock("x"), db.lock("x")
    assert holder.acquire()
    token = holder.token
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(waiter.acquire, DEADLINE_S)
        until(lambda: db.count(ENTRIES) == 2, "the waiter to join")
        for key in (b"a", b"marram-locks", b"marram-locks0", b"z"):
            db.put(key, b"")
        db.clear()
        assert (db.count(ENTRIES), db.count()) == (2, db.count(b"marram-locks/"))
        assert db.ttl(holder.key) > 0
        assert not db.lock("x").acquire(False)
        holder.renew()
        holder.release()
        assert waiting.result()
    assert waiter.token > token
    waiter.release()


@pytest.mark.parametrize("key", [COUNTER, b"marram-locks/floor"])
def test_a_token_that_is_ahead_of_the_clock_outlasts_clear(db, key):
    db.put(key, b"%d" % (last := 10**14))
    name = "x" if key == COUNTER else "never used"
    for _ in range(2):
        db.clear()
        db.clear()
        with db.lock(name) as lock:
            assert lock.token == last + 1
            last = lock.token


def test_an_object_belongs_to_a_holder_that_has_lost_the_lock_until_its_release(db):
    lock = db.lock("x")
    assert in_thread(lock.acquire)
    first = lock.token
    db.delete(lock.key)
    assert not in_thread(lock.acquire, False)
    with ThreadPoolExecutor(1) as thread:
        second = thread.submit(lock.acquire, DEADLINE_S)
        with db.lock("x", timeout=DEADLINE_S):
            assert (lock.token, second.done()) == (first, False)
        with pytest.raises(marram.LockLost):
            in_thread(lock.release)
        assert second.result()
    assert not db.lock("x").acquire(False)
    in_thread(lock.release)
    assert db.count(ENTRIES) == 0


@pytest.mark.parametrize("call", [lambda function: function(), in_thread])
def test_a_loop_can_acquire_again_after_lock_lost(db, call):
    lock = db.lock("x")
    for report in (lock.renew, lock.release, lock.renew):
        assert lock.acquire()
        db.delete(lock.key)
        with pytest.raises(marram.LockLost):
            call(report)
    assert lock.acquire(False)
    lock.renew()
    lock.release()
    assert (lock.token, db.count(ENTRIES)) == (0, 0)


def test_a_block_that_would_wait_for_itself_is_refused(db):
    def refused():
        return pytest.raises(marram.InvalidArgument, match="would wait for itself")

    @contextmanager
    def wrapped(lock):
        with lock:
            yield

    @asynccontextmanager
    async def wrapped_async(lock):
        async with lock:
            yield

    async def with_threads(db):
        for outer in (lock := db.lock("x"), wrapped(lock)):
            with outer:
                for inner in (lock, db.lock("x")):
                    with refused():
                        inner.acquire()
                    with refused(), inner:
                        pass
                    assert not inner.acquire(timeout=0)

    async def with_tasks(db):
        for outer in (lock := db.lock("x"), wrapped_async(lock)):
            async with outer:
                for inner in (lock, db.lock("x")):
                    with refused():
                        await inner.acquire()
                    with refused():
                        async with inner:
                            pass
                    assert not await inner.acquire(timeout=0)

    if isinstance(db, Blocking):
        db._loop.run(with_tasks(db._thing))
    else:
        finished(with_threads(db._db))
    assert db.count(ENTRIES) == 0


def test_a_wait_after_acquire_is_refused_although_the_holder_s_object_is_gone(db):
    async def program(db):
        assert await done(db.lock("x").acquire())
        with pytest.raises(marram.InvalidArgument, match="would wait for itself"):
            await done(db.lock("x").acquire())
        assert not await done(db.lock("x").acquire(timeout=0))

    if isinstance(db, Blocking):
        db._loop.run(program(db._thing))
    else:
        finished(program(db._db))
    assert db.count(ENTRIES) == 1


@pytest.mark.parametrize("is_shared", [True, False])
@pytest.mark.parametrize("copies", [True, False])
def test_a_pools_thread_may_wait_for_a_lock_that_it_got_for_another_request(db, is_shared, copies):
    def dependency(lock):
        with lock:
            yield lock.token

    def serve(request):
        """FastAPI and asyncio.to_thread() give each call a copy of its request's context."""
        return pool.submit(*([copy_context().run] if copies else []), next, request)

    first = db.lock("x")
    requests = dependency(first), dependency(first if is_shared else db.lock("x"))
    with ThreadPoolExecutor(1) as pool:
        token = serve(requests[0]).result(DEADLINE_S)
        second = serve(requests[1])
        until(lambda: second.done() or db.count(ENTRIES) == 2, "the second request to wait")
        next(requests[0], None)
        assert second.result(DEADLINE_S) > token
    next(requests[1], None)
    assert db.count(ENTRIES) == 0


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_thread_may_wait_for_a_lock_that_another_one_releases_for_it(db, is_shared):
    def release(lock):
        until(lambda: db.count(ENTRIES) == 2, "the thread to wait")
        lock.release()

    first = db.lock("x")
    second = first if is_shared else db.lock("x")
    with ThreadPoolExecutor(1) as thread:
        assert first.acquire()
        releasing = thread.submit(release, first)
        assert second.acquire(timeout=DEADLINE_S)
        releasing.result()
    second.release()
