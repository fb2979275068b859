"""Whatever happens to a holder, a lock never gets a second one, and never stays without one."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import os
import signal
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, nullcontext, suppress
from itertools import count
from types import NoneType
from unittest.mock import MagicMock, create_autospec

import pytest

import marram
from marram.api.locks import aio_lock
from marram.api.recipes import leases
from marram.api.recipes.coroutines import done
from marram.api.recipes.stepping import Stepper
from marram.foundation.coding.batch import DELETE, OWN_KEYSPACE, decode
from marram.storage.store.commit.wait_queue import ThreadListener
from marram.testing import FakeClock
from tests.api.client.faces import FACES, opened
from tests.machine import not_on_windows
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

ENTRIES = b"marram-locks/{x}/"


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *args).result(DEADLINE_S)


async def directly(call):
    return await call


async def in_task(call):
    return await asyncio.wait_for(asyncio.ensure_future(call), DEADLINE_S)


@pytest.mark.parametrize("acquires", [directly, in_task])
@pytest.mark.parametrize("renews", [directly, in_task])
@pytest.mark.parametrize("is_handed_over", [False, True])
def test_a_task_can_acquire_again_through_any_helper(acquires, renews, is_handed_over, tmp_path):
    async def work(db, lock):
        for _ in range(2):
            await db.delete(lock.key)
            with pytest.raises(marram.LockLost):
                await renews(lock.renew())
            assert await acquires(lock.acquire())
        await lock.release()

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            lock = db.lock("x")
            assert await acquires(lock.acquire())
            await (in_task if is_handed_over else directly)(work(db, lock))
            assert await db.count(ENTRIES) == 0

    asyncio.run(main())


def test_acquire_behaves_as_a_coroutine_function(tmp_path):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            lock = db.lock("x")
            assert inspect.iscoroutinefunction(lock.acquire)
            assert inspect.iscoroutinefunction(lock.renew)
            refused = lock.acquire(timeout=5, blocking=False)
            with pytest.raises(marram.InvalidArgument):
                await refused
            for double in (create_autospec(lock), MagicMock(spec=marram.AsyncLock)):
                await double.acquire(timeout=5)
                double.acquire.assert_awaited_once_with(timeout=5)

    asyncio.run(main())


def as_request(call, *args):
    """Run a call in a context of its own, as asyncio.to_thread() does."""
    return contextvars.copy_context().run(call, *args)


@pytest.mark.parametrize("in_pool", [False, True])
def test_a_new_request_does_not_pass_for_the_holder_that_was_told_of_its_loss(in_pool, tmp_path):
    def request(*call):
        return pool.submit(*call).result(DEADLINE_S) if in_pool else as_request(*call)

    with ThreadPoolExecutor(1) as pool, marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        assert request(lock.acquire)
        db.delete(lock.key)
        with pytest.raises(marram.LockLost):
            request(lock.renew)
        assert not request(lock.acquire, False)
        with pytest.raises(marram.LockLost):
            request(lock.release)
        assert request(lock.acquire, False)


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_pool_s_next_call_waits_its_turn_but_no_call_waits_for_itself(is_shared, tmp_path):
    with ThreadPoolExecutor(1) as pool, marram.open(tmp_path, durability="none") as db:
        first = db.lock("x")
        second = first if is_shared else db.lock("x")
        assert pool.submit(first.acquire).result(DEADLINE_S)
        waiting = pool.submit(second.acquire)
        until(lambda: waiting.done() or db.count(ENTRIES) == 2, "the waiter to join")
        first.release()
        assert waiting.result(DEADLINE_S)
        second.release()
        with pytest.raises(marram.InvalidArgument, match="would wait for itself"):
            pool.submit(lambda: first.acquire() and second.acquire()).result(DEADLINE_S)


def test_a_holder_whose_second_acquire_has_failed_still_has_the_object(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        assert lock.acquire()
        db.delete(lock.key)
        with pytest.raises(marram.LockLost):
            in_thread(lock.renew)
        with db.lock("x"):
            assert not lock.acquire(False)
        assert not in_thread(lock.acquire, False)
        with lock:
            assert db.get(lock.key)
        assert in_thread(lock.acquire, False)


@pytest.mark.parametrize("ending", ["release", "acquire", "neither"])
def test_another_caller_waits_a_ttl_for_the_release_of_a_lost_lock(ending, tmp_path):
    clock = FakeClock()
    with marram.open(tmp_path, env=clock.env) as db, ThreadPoolExecutor(1) as thread:
        lock = db.lock("x", ttl=600)
        assert lock.acquire()
        key, waiting = lock.key, thread.submit(lock.acquire)
        until(lambda: db.count(ENTRIES) == 2, "the waiter to join")
        db.delete(key)
        with pytest.raises(marram.LockLost):
            lock.renew()
        until(lambda: db.count(ENTRIES) == 0, "the waiter to wait for the object")
        assert lock.key == key
        if ending == "neither":
            clock.advance(601)
            with pytest.raises(marram.InvalidArgument, match="for a lost lock too"):
                waiting.result(DEADLINE_S)
            waiting = thread.submit(db.lock("x").acquire)
        elif ending == "acquire":
            assert lock.acquire()
            lock.release()
        else:
            with pytest.raises(marram.LockLost):
                lock.release()
        assert waiting.result(DEADLINE_S)
        assert db.count(ENTRIES) == 1


def test_a_block_keeps_its_object_although_renew_has_reported_the_loss(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        with pytest.raises(marram.LockLost, match="before its release"), db.lock("x") as lock:
            db.delete(lock.key)
            with pytest.raises(marram.LockLost):
                lock.renew()
            assert not in_thread(lock.acquire, False)
            with pytest.raises(marram.InvalidArgument, match="Release it first"):
                lock.acquire()
            with db.lock("x"):
                pass
        assert in_thread(lock.acquire, False)


def test_a_wait_for_an_object_ends_when_its_handle_is_closed(tmp_path):
    with ThreadPoolExecutor(1) as thread:
        with marram.open(tmp_path, durability="none") as db:
            lock = db.lock("x")
            assert lock.acquire()
            waiting = thread.submit(lock.acquire)
            until(lambda: db.count(ENTRIES) == 2, "the waiter to join")
            db.delete(lock.key)
            until(lambda: db.count(ENTRIES) == 0, "the waiter to wait for the object")
        with pytest.raises(marram.Closed):
            waiting.result(DEADLINE_S)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_second_acquire_of_an_object_is_refused_at_once(is_lost, tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        with pytest.raises(marram.InvalidArgument, match="would wait for itself"):
            for _ in range(2):
                assert all(each.acquire() for each in [lock])
                if is_lost:
                    db.delete(lock.key)
        assert db.count(ENTRIES) == 1 - is_lost


def test_a_block_is_noticed_however_it_was_entered(tmp_path):
    def fixture(lock):
        with lock:
            yield

    with marram.open(tmp_path, durability="none") as db:
        refused = pytest.raises(marram.InvalidArgument, match="would wait for itself")
        with refused, db.lock("x"), db.lock("x"):
            pass
        with refused, ExitStack() as stack:
            for name in "xyx":
                stack.enter_context(db.lock(name))
        for _ in fixture(lock := db.lock("x")):
            with refused:
                lock.acquire()
        assert db.count(ENTRIES) == 0


def test_a_kept_error_of_an_earlier_block_does_not_hide_the_present_one(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        with pytest.raises(marram.LockLost) as kept, db.lock("x") as lock:
            db.delete(lock.key)
        with db.lock("x"), pytest.raises(marram.InvalidArgument, match="would wait for itself"):
            db.lock("x").acquire()
        assert kept.tb


def test_a_block_counts_for_every_handle_of_its_store_and_for_no_other(tmp_path):
    with (
        marram.open(tmp_path / "a", shared=True) as db,
        marram.open(tmp_path / "a", shared=True) as same,
        marram.open(tmp_path / "b") as other,
        db.lock("x"),
    ):
        with other.lock("x"), db.keyspace(1).lock("x"):
            pass
        with pytest.raises(marram.InvalidArgument, match="would wait for itself"):
            same.lock("x").acquire()


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_blocking_lock_that_would_stop_its_holders_event_loop_is_refused(is_shared, tmp_path):
    async def work(lock):
        with lock:
            await asyncio.sleep(0)

    async def main(*locks):
        return await asyncio.gather(*map(work, locks), return_exceptions=True)

    with marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        results = asyncio.run(main(lock, lock if is_shared else db.lock("x")))
        assert [type(each) for each in results] == [NoneType, marram.InvalidArgument]


def test_an_interrupt_anywhere_in_release_leaves_no_lock_that_is_renewed_for_ever(tmp_path):
    def interrupt(frame, event, _):
        is_ours = frame.f_code.co_filename == aio_lock.__file__
        if is_ours and event in ("call", "c_return") and next(calls) == at:
            raise KeyboardInterrupt

    with marram.open(tmp_path, durability="none") as db:
        for at in count():
            lock, calls = db.lock(f"x{at}"), count()
            assert lock.acquire()
            key = lock.key
            with suppress(KeyboardInterrupt):
                sys.setprofile(interrupt)
                try:
                    lock.release()
                finally:
                    sys.setprofile(None)
                break
            if lock.token:
                lock.release()
            assert key not in [kept.key for kept in leases._renewer.leases.copy()]
        assert at > 3


@pytest.mark.slow
@pytest.mark.parametrize("face", ["DB", "RemoteDB", "VisitedSharedDB"])
def test_a_lock_does_not_pass_on_during_an_exclusive_transaction(face, tmp_path):
    def acquire_and_read():
        with db.lock("x", ttl=600):
            return db.get(b"report")

    with opened(face, tmp_path, durability="none") as db, ThreadPoolExecutor(1) as thread:
        holder = db.lock("x", ttl=1)
        assert holder.acquire()
        waiting = thread.submit(acquire_and_read)
        until(lambda: db.count(ENTRIES) == 2, "the waiter to join")
        with db.transaction(exclusive=True) as t:
            assert t.get(holder.key)
            holder._waited._entry().lease.end()  # as if it were paused
            until(lambda: not db.count(holder.key), "the lock to expire without renewals")
            assert not wait([waiting], 0.3).done
            t.put(b"report", b"done")
        assert waiting.result(DEADLINE_S) == b"done"


@pytest.mark.parametrize("face", ["DB", "RemoteDB", "VisitedSharedDB"])
def test_a_short_wait_does_not_end_during_an_exclusive_transaction_either(
    face, tmp_path, monkeypatch
):
    """The holder has been paused, and begins the transaction just before its lock expires."""

    async def run(self, step, *args):
        if step is aio_lock.TURN:
            assert has_begun.wait(DEADLINE_S)
        return await real_run(self, step, *args)

    def acquire_and_read():
        with db.lock("x"):
            return db.get(b"report")

    has_begun, real_run = threading.Event(), Stepper.run
    monkeypatch.setattr(Stepper, "run", run)
    monkeypatch.setattr(aio_lock, "countdown", lambda *_: lambda: 1.0)  # no wait counts as long
    with opened(face, tmp_path, durability="none") as db, ThreadPoolExecutor(1) as thread:
        holder = db.lock("x")
        assert holder.acquire()
        waiting = thread.submit(acquire_and_read)
        until(lambda: db.count(ENTRIES) == 2, "the waiter to join")
        db.expire(holder.key, 0.01)
        with db.transaction(exclusive=True) as t:
            has_begun.set()
            assert not wait([waiting], 0.2).done
            t.put(b"report", b"done")
        assert waiting.result(DEADLINE_S) == b"done"


def noted_delays(monkeypatch):
    """Return a list. Each item that it gets ends all of the lock's countdowns that have begun."""

    def countdown(*_):
        before = len(delays)
        return lambda: 1.0 if len(delays) == before else 0.0

    delays = []
    monkeypatch.setattr(aio_lock, "countdown", countdown)
    return delays


def delay_renewals(monkeypatch, times, then):
    """Make the replies to some renewals seem to take a whole TTL, during which then() happens."""

    async def renew(self, key, **how):
        is_alive = await real_renew(self, key, **how)
        if len(delays) < times:
            await done(then(self._db, key))
            delays.append(key)
        return is_alive

    real_renew, delays = leases.Lease.renew, noted_delays(monkeypatch)
    monkeypatch.setattr(leases.Lease, "renew", renew)


def delay_joins(monkeypatch, then):
    """Make the reply to each join seem to take a whole TTL; call then(db, key) before that."""

    async def join(self, entry):
        found = await real_join(self, entry)
        await done(then(self._db, aio_lock.entry_of(self._steps.root, int(found[0]))))
        delays.append(found)
        return found

    real_join, delays = aio_lock.AsyncLock._join, noted_delays(monkeypatch)
    monkeypatch.setattr(aio_lock.AsyncLock, "_join", join)


@pytest.mark.parametrize("face", FACES)
@pytest.mark.parametrize("left_s", [5, 0])
def test_a_lock_whose_reply_was_late_has_its_whole_ttl(face, left_s, tmp_path, monkeypatch):
    times = iter([left_s, 5])
    with opened(face, tmp_path, durability="none") as db:
        delay_joins(
            monkeypatch, lambda db, key: db.expire(key, s) if (s := next(times)) else db.delete(key)
        )
        with db.lock("x", ttl=600, wait=False) as lock:
            assert db.ttl(lock.key) > 500
            assert db.count(ENTRIES) == 1


@pytest.mark.parametrize("face", FACES)
def test_a_renewal_whose_reply_was_late_does_not_grant_the_lock(face, tmp_path, monkeypatch):
    with opened(face, tmp_path, durability="none") as db:
        holder = db.lock("x")
        assert holder.acquire()
        db.expire(holder.key, 0.1)
        delay_renewals(monkeypatch, 1, lambda db, key: db.delete(key))
        with db.lock("x") as lock:
            assert db.get(lock.key) is not None


def test_renew_does_not_trust_a_late_reply(tmp_path, monkeypatch):
    with marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        assert lock.acquire()
        delay_renewals(monkeypatch, 2, lambda db, key: None)
        with pytest.raises(marram.LockLost, match="longer ttl"):
            lock.renew()
        delay_renewals(monkeypatch, 1, lambda db, key: db.delete(key))
        with pytest.raises(marram.LockLost, match="not held"):
            lock.renew()


def test_a_ttl_that_is_shorter_than_a_write_is_refused(tmp_path, monkeypatch):
    delay_joins(monkeypatch, lambda db, key: db.delete(key))
    with marram.open(tmp_path) as db, pytest.raises(marram.LockLost, match="longer ttl"):
        db.lock("x").acquire()


@not_on_windows("it needs SIGUSR1")
@pytest.mark.parametrize("face", ["DB", "RemoteDB", "VisitedSharedDB"])
@pytest.mark.parametrize("kind", [TimeoutError, InterruptedError])
def test_an_alarm_ends_a_wait_although_its_error_is_an_os_error(face, kind, tmp_path, monkeypatch):
    def alarm(*_):
        raise kind("timed out")

    async def run(self, step, *args):
        if step is aio_lock.TURN and timer.ident is None:
            timer.start()
        return await real_run(self, step, *args)

    timer = threading.Timer(0.1, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    real_run, before = Stepper.run, signal.signal(signal.SIGUSR1, alarm)
    monkeypatch.setattr(Stepper, "run", run)
    try:
        with opened(face, tmp_path, durability="none") as db, db.lock("x"):
            with pytest.raises(kind):
                db.lock("x").acquire(timeout=5)
            assert db.count(ENTRIES) == 1
    finally:
        timer.cancel()
        signal.signal(signal.SIGUSR1, before)


def test_an_alarm_is_not_lost_while_a_commit_wakes_a_waiter(tmp_path, monkeypatch):
    """Compiled, that is where the handler runs for a signal that has come during the sync."""

    def listen(self, timeout_s):
        is_waiting.set()
        return real_listen(self, timeout_s)

    def notify(self):
        monkeypatch.undo()
        raise TimeoutError

    is_waiting, real_listen = threading.Event(), ThreadListener.listen
    monkeypatch.setattr(ThreadListener, "listen", listen)
    with marram.open(tmp_path) as db, ThreadPoolExecutor(1) as thread, db.lock("x"):
        thread.submit(db.lock("x").acquire, DEADLINE_S)
        assert is_waiting.wait(DEADLINE_S)
        monkeypatch.setattr(ThreadListener, "notify", notify)
        with pytest.raises(TimeoutError):
            db.lock("y").acquire()
        assert db.lock("y").acquire(timeout=0)


def test_a_waiter_whose_place_expires_after_its_turn_has_come_joins_again(tmp_path, monkeypatch):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            holder, waiter = db.lock("x"), db.lock("x")
            real_run, delays = waiter._steps.run, noted_delays(monkeypatch)

            async def run(_, step, *args):
                found = await real_run(step, *args)
                if step is aio_lock.TURN and aio_lock.FIRST in found:
                    await db.delete(aio_lock.entry_of(waiter._steps.root, args[0][1]))
                    delays.append(found)
                return found

            await holder.acquire()
            monkeypatch.setattr(type(waiter._steps), "run", run)
            waiting = asyncio.create_task(waiter.acquire())
            while await db.count(ENTRIES) < 2:
                await asyncio.sleep(0)
            await holder.release()
            assert await waiting
            assert await db.contains(waiter.key)

    asyncio.run(asyncio.wait_for(main(), DEADLINE_S))


@not_on_windows("it forks")
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_another_thread_can_end_the_block_of_a_child_that_was_forked_inside_one(tmp_path):
    with opened("SharedDB", tmp_path, durability="none") as db:
        with db.lock("x") as lock:
            if not (pid := os.fork()):
                code = 1
                try:
                    lock.__enter__()
                    lock.__exit__(None)
                    in_thread(lock.__enter__)
                    lock.__exit__(None)  # that of the parent's block
                    assert db.count(ENTRIES) == 1
                    in_thread(lock.__exit__, None)
                    code = db.count(ENTRIES)
                finally:
                    os._exit(code)
        assert os.waitpid(pid, 0)[1] == 0


def test_a_name_may_be_that_of_a_file_which_is_not_utf_8(tmp_path):
    with marram.open(tmp_path, durability="none") as db, db.lock("caf\udce9"):
        assert not db.lock("caf\udce9").acquire(False)
        assert db.lock("caf\udce8").acquire(False)


@pytest.mark.parametrize("key", [b"marram-locks/{x}", b"marram-locks/floor"])
def test_clear_leaves_no_key_of_a_free_lock_but_its_token_still_grows(key, tmp_path):
    clock = FakeClock()
    with marram.open(tmp_path, env=clock.env) as db:
        db.put(key, b"%d" % (last := clock.env.wall_ms() + 900))
        db.clear()
        db.clear()
        assert db.count() == 0
        with db.lock("x") as lock:
            assert lock.token > last


def test_a_clear_that_puts_a_lock_back_begins_with_the_marker_that_0_10_admits(tmp_path):
    with marram.open(tmp_path) as db, db.lock("x"):
        before = db.store.last
        db.clear()
        with closing(db.store.history.tail(before)) as tail:
            (frame,) = tail.read(10**6)
        first, *_ = decode(frame.payload, 0, len(frame.payload))
        assert first[:3] == (DELETE, OWN_KEYSPACE, b"user-deleted")


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("eviction", ["none", "lru", "ttl", "volatile-random"])
def test_a_full_store_keeps_a_held_lock_and_can_be_cleared(engine, eviction, tmp_path):
    options = {"engine": engine, "eviction": eviction, "max_bytes": 50_000}
    with marram.open(tmp_path, durability="none", **options) as db, db.lock("x") as lock:
        with suppress(marram.StoreFull):
            for number in range(100):
                db.put(b"%d" % number, bytes(1000), ttl=600)
        assert len(db) < 100
        db.clear()
        assert list(db) == [b"marram-locks/{x}", lock.key]


@pytest.mark.parametrize("face", FACES)
def test_renew_reports_a_loss_although_the_next_holder_has_the_same_token(face, tmp_path):
    with opened(face, tmp_path, durability="none") as db:
        locks = db.lock("x"), db.lock("x")
        for lock in locks:
            if locks[0].key:
                db.delete(locks[0].key)
            db.put(b"marram-locks/{x}", b"%d" % 10**14)  # as if the clock had not moved
            assert lock.acquire(False)
        assert locks[0].token == locks[1].token
        with pytest.raises(marram.LockLost):
            locks[0].renew()
        locks[1].renew()


@pytest.mark.parametrize("has_steps", [True, False])
@pytest.mark.parametrize("face", FACES)
def test_a_caller_that_gives_up_does_not_make_a_free_lock_look_taken(
    face, has_steps, tmp_path, monkeypatch
):
    """The holder releases just after the waiter's last look, and a third caller tries then."""

    async def run(steps, step, *args):
        found = await real_run(steps, step, *args)
        if step is aio_lock.TURN and not third:
            third.append(aio_lock.AsyncLock(steps.db, "x", 30))
            await done(steps.db.delete(holder_key))
            answers.append(await third[0].acquire(False))
        return found

    async def in_transaction(steps, step, args, _):
        return await steps.in_transaction(lambda t: steps._noting(step, t, args))

    real_run, third, answers = Stepper.run, [], []
    with opened(face, tmp_path, durability="none") as db:
        holder = db.lock("x")
        assert holder.acquire()
        holder_key = holder.key
        monkeypatch.setattr(Stepper, "run", run)
        if not has_steps:
            monkeypatch.setattr(Stepper, "run_once", in_transaction)
            # The callers join, as if their time ran out only afterwards.
            monkeypatch.setattr(aio_lock, "_unless_taken", lambda *_: None)
        answers.append(db.lock("x").acquire(False))
        assert (answers, db.count(ENTRIES)) == ([False, True], 1)


def test_locks_can_be_kept_in_a_weak_dictionary(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        lock = db.lock("x")
        assert weakref.WeakValueDictionary(x=lock)["x"] is lock


@pytest.mark.parametrize(("has_arrived", "silences"), [(False, 1), (False, 2), (True, 1)])
def test_a_release_without_a_reply_does_not_leave_the_lock_held(
    tmp_path, monkeypatch, has_arrived, silences
):
    tries = []

    def unanswered(db, *args):
        tries.append(args)
        if len(tries) == silences:
            monkeypatch.undo()
        if has_arrived:
            db.compare_and_set(*args)
        raise marram.OutcomeUnknown("the leader has vanished")

    with marram.open(tmp_path, durability="none") as db:
        # An entry that is gone may have been released or lost.
        with pytest.raises(marram.OutcomeUnknown) if has_arrived else nullcontext(), db.lock("x"):
            monkeypatch.setattr(type(db), "compare_and_set", unanswered)
        assert db.count(ENTRIES) == 0


@pytest.mark.parametrize(
    "error", [marram.ConnectionLost(""), marram.NoReplicas(""), marram.ServerError("MASTERDOWN .")]
)
def test_a_waiter_outlasts_an_outage_of_almost_its_ttl(tmp_path, monkeypatch, error):
    real_run, passed_s = Stepper.run, []

    def countdown(seconds, _clock=None):
        until_s = sum(passed_s) + seconds
        return lambda: until_s - sum(passed_s)

    async def run(self, step, args, wait_s=0, *more):
        if step is aio_lock.TURN and not passed_s:
            passed_s.extend([wait_s, 29])
            holder.release()
            raise error
        return await real_run(self, step, args, wait_s, *more)

    with marram.open(tmp_path, durability="none") as db:
        holder = db.lock("x")
        holder.acquire()
        monkeypatch.setattr(Stepper, "run", run)
        monkeypatch.setattr(aio_lock, "countdown", countdown)
        assert db.lock("x", ttl=30).acquire(timeout=100)
