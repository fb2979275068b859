"""A lock takes the arguments of threading's, and stays with the process that acquired it."""

from __future__ import annotations

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import count

import pytest

import marram
from marram.api.locks import aio_lock
from marram.api.recipes import coroutines
from marram.foundation.env.alarms import ignoring
from tests.api.client.faces import opened
from tests.machine import is_alive, not_on_windows
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until


class Hurried:
    """An Env whose clock gains an hour whenever it is read."""

    def __init__(self):
        self.hours = count()

    def monotonic_ns(self):
        return next(self.hours) * 3600 * 10**9


@pytest.mark.parametrize("face", ["DB", "AsyncDB"])
def test_true_and_minus_one_wait_without_a_limit_and_other_numbers_do_not(
    face, tmp_path, monkeypatch
):
    def countdown(timeout, clock=None):  # only the caller's timeout is given a clock
        return coroutines.countdown(timeout, hurried if clock else None)

    hurried = Hurried()
    monkeypatch.setattr(aio_lock, "countdown", countdown)
    with opened(face, tmp_path, durability="none") as db, ThreadPoolExecutor() as threads:
        holder, waiters = db.lock("x"), [db.lock("x"), db.lock("x"), db.lock("x", timeout=-1)]
        assert holder.acquire()
        for timeout in (False, 0, 1, -2, -0.5, timedelta(seconds=-1), float("-inf")):
            assert not db.lock("x").acquire(timeout)
        assert not db.lock("x", timeout=timedelta(seconds=-1)).acquire()
        assert not db.lock("x").acquire(True, timeout=1)
        assert not db.lock("x").acquire(False, timeout=-1)
        waits, keys = [], db.count()
        for waiter, given in zip(waiters, [(True,), (-1,), ()], strict=True):
            waits.append(threads.submit(waiter.acquire, *given))
            until(lambda: db.count() == keys + len(waits), "the waiter to join")
        for waiter, wait in zip(waiters, waits, strict=True):
            holder.release()
            assert wait.result(DEADLINE_S)
            holder = waiter


@not_on_windows("it forks")
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_hold_its_parents_lock(tmp_path):
    with opened("SharedDB", tmp_path, durability="none") as db:
        lock = db.lock("x")
        assert lock.acquire()
        token = lock.token
        if not (pid := os.fork()):
            code = 1
            try:
                assert (lock.token, lock.key) == (0, b"")
                for call in (lock.renew, lock.release):
                    with pytest.raises(marram.LockLost):
                        call()
                assert not lock.acquire(False)
                db.put(b"child", b"has tried")
                with lock:
                    assert lock.token > token
                code = 0
            finally:
                os._exit(code)
        until(lambda: db.get(b"child") or not is_alive(pid), "the child to try")
        lock.release()
        assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.parametrize("face", ["DB", "AsyncDB"])
def test_blocking_can_be_given_by_name(face, tmp_path):
    with opened(face, tmp_path, durability="none") as db:
        assert db.lock("x").acquire(blocking=False)
        assert db.lock("y").acquire(blocking=True)
        assert not db.lock("x").acquire(blocking=False)
        assert not db.lock("x").acquire(blocking=False, timeout=-1)
        assert not db.lock("x").acquire(blocking=True, timeout=0.01)
        with pytest.raises(ValueError, match="takes no timeout"):
            db.lock("x").acquire(blocking=False, timeout=1)


def test_a_clean_up_ignores_a_timeout_of_the_system_but_not_that_of_an_alarm():
    with ignoring(OSError):
        raise TimeoutError(errno.ETIMEDOUT, "a network file system does not answer")
    with pytest.raises(TimeoutError), ignoring(OSError):
        raise TimeoutError
