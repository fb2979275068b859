"""native/gate.py, plain or compiled: a gate is opened once, and no thread stays asleep."""

from __future__ import annotations

import signal
import threading
from operator import call

import pytest

from marram import compiled
from marram.foundation.native.gate import Gate, Mutex, open_all


def test_who_comes_to_an_open_gate_does_not_sleep() -> None:
    for is_steady in (True, False):
        gate = Gate(is_steady)
        open_all([gate])
        assert gate.sleep(-1)


def test_who_is_not_steady_sleeps_no_longer_than_it_said() -> None:
    gate = Gate(False)
    assert not gate.sleep(0)
    assert not gate.sleep(1000)
    open_all([gate])
    assert gate.sleep(0)


def test_all_are_woken_steady_or_not() -> None:
    for _ in range(50):
        gates = [Gate(number % 3 > 0) for number in range(12)]
        threads = [threading.Thread(target=gate.sleep, args=(-1,)) for gate in gates]
        for thread in threads:
            thread.start()
        open_all(gates[:5])
        open_all([])
        open_all(gates[5:])
        for thread in threads:
            thread.join(10)
        assert not any(thread.is_alive() for thread in threads)


def test_a_signal_handler_runs_while_the_main_thread_sleeps() -> None:
    gate = Gate(False)
    main = threading.main_thread().ident or 0
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    thread = threading.Thread(target=lambda: signal.pthread_kill(main, signal.SIGINT))
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.start()
            gate.sleep(-1)
    finally:
        signal.signal(signal.SIGINT, before)
    thread.join(10)


@pytest.mark.skipif(compiled.state() != "compiled", reason="plain, callers are shielded")
def test_no_signal_handler_runs_while_somebody_waits_for_a_mutex() -> None:
    # Once: a handler closed the store, which waited for the write that it had interrupted.
    mutex, is_waiting = Mutex(), threading.Lock()
    has_run, is_held = threading.Event(), threading.Event()
    ran_early = []

    def hold() -> None:
        mutex.enter()
        is_held.set()
        is_waiting.acquire()
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
        ran_early.append(has_run.wait(0.1))
        mutex.leave()

    is_waiting.acquire()
    before = signal.signal(signal.SIGUSR1, lambda *_: has_run.set())
    thread = threading.Thread(target=hold)
    try:
        thread.start()
        is_held.wait()
        list(map(call, (is_waiting.release, mutex.enter)))  # no handler comes between these
        mutex.leave()
        assert has_run.wait(10)
    finally:
        signal.signal(signal.SIGUSR1, before)
    thread.join(10)
    assert ran_early == [False]
