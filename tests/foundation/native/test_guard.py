"""native/guard.py, plain or compiled: one holder; reentry; signals; fork; no starvation."""

from __future__ import annotations

import gc
import signal
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from marram import compiled
from marram.foundation.native.guard import Guard


def elsewhere(call: Callable[[], Any]) -> Any:
    """What it gives on a thread of its own, errors included."""
    found: list[Any] = []

    def run() -> None:
        try:
            found.append(call())
        except Exception as error:
            found.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(10)
    return found[0]


def test_its_holder_may_enter_again_and_leaves_as_often() -> None:
    guard = Guard()
    assert not guard.is_mine()
    with guard:
        with guard:
            assert guard.acquire()
            guard.release()
        assert guard.is_mine()
        assert guard.acquire(blocking=False)
        guard.release()
        assert not elsewhere(guard.is_mine)
        assert not elsewhere(lambda: guard.acquire(blocking=False))
    assert not guard.is_mine()
    assert elsewhere(lambda: guard.acquire(blocking=False) and guard.release() is None)


def test_who_has_it_not_cannot_release_it() -> None:
    guard = Guard()
    with pytest.raises(RuntimeError):
        guard.release()
    with guard:
        assert isinstance(elsewhere(guard.release), RuntimeError)
        assert guard.is_mine()


def test_one_thread_has_it_at_a_time() -> None:
    guard = Guard()
    count = 0

    def work() -> None:
        nonlocal count
        for _ in range(5000):
            with guard:
                before = count
                with guard:
                    count = before + 1

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert count == 20_000


def test_who_has_it_nearly_always_keeps_nobody_out() -> None:
    guard, is_over = Guard(), threading.Event()

    def hold() -> None:
        while not is_over.is_set():
            with guard:
                sum(range(1000))

    holders = [threading.Thread(target=hold) for _ in range(2)]
    for thread in holders:
        thread.start()
    entered = 0
    until = time.monotonic() + 20
    while entered < 50 and time.monotonic() < until:
        with guard:
            entered += 1
    is_over.set()
    for thread in holders:
        thread.join()
    assert entered == 50


def test_an_interrupt_while_it_is_waited_for_leaves_it_free() -> None:
    guard = Guard()
    taken, main = threading.Event(), threading.main_thread().ident or 0
    before = signal.signal(signal.SIGINT, signal.default_int_handler)

    def hold() -> None:
        with guard:
            taken.set()
            signal.pthread_kill(main, signal.SIGINT)

    thread = threading.Thread(target=hold)
    try:
        with pytest.raises(KeyboardInterrupt):  # it comes at any of these
            thread.start()
            taken.wait()
            with guard:
                pass
            threading.Event().wait(10)
    finally:
        signal.signal(signal.SIGINT, before)
    thread.join(10)
    assert not guard.is_mine()
    assert elsewhere(lambda: guard.acquire(blocking=False))


def test_compiled_no_garbage_is_collected_while_it_is_held() -> None:
    guard = Guard()
    collects = compiled.state() != "compiled"
    assert gc.isenabled()
    with guard:
        with guard:
            assert gc.isenabled() == collects
        assert gc.isenabled() == collects
    assert gc.isenabled()
    gc.disable()
    try:
        with guard:
            pass
        assert not gc.isenabled(), "it is left as it was"
    finally:
        gc.enable()


def test_reset_makes_it_free_whoever_had_it() -> None:
    guard = Guard()
    assert elsewhere(guard.acquire)
    assert not guard.acquire(blocking=False)
    guard.reset()
    assert gc.isenabled()
    with guard:
        assert guard.is_mine()
    assert not guard.is_mine()
