"""The scenes of test_deferred_signals.py. Prints the name of each one that has passed.

MARRAM_PURE=1 python -m tests.foundation.env.signal_scenes DIRECTORY NAME...
"""

from __future__ import annotations

import dis
import faulthandler
import itertools
import os
import signal
import sys
import tempfile
import threading
from contextlib import contextmanager, suppress
from signal import SIG_DFL, SIGINT, SIGUSR1

import marram
from marram.foundation.env import deferred_signals, posix_env, uninterrupted
from marram.storage.store.write.writer import Writer

MAIN = threading.get_ident()
CHECKED_AFTER = {code for name, code in dis.opmap.items() if name.startswith(("CALL", "JUMP_B"))}
deferred_signals.RETRY_CALLS = deferred_signals._calls_left = 2


class Interrupted(Exception):
    pass


def interrupt(*_):
    raise Interrupted


@contextmanager
def inside_writes(action):
    """Call action() in the middle of every write."""
    apply = Writer._number_and_apply
    Writer._number_and_apply = lambda *args: (action(), apply(*args))[1]
    try:
        yield
    finally:
        Writer._number_and_apply = apply


def stays_on_main(db):
    """Whether puts run on the main thread, after enough of them for a new plan."""
    threads = []
    with inside_writes(lambda: threads.append(threading.get_ident())):
        for _ in range(4):
            db.put(b"probe", b"")
    return threads[-1] == MAIN


def signal_at(point, call):
    """Run call(), and send SIGINT at the point-th place where CPython could run a handler.

    Returns False if the call has fewer of them.
    """
    points, last = itertools.count(), {}
    was_sent = False

    def trace(frame, event, _):
        nonlocal was_sent
        frame.f_trace_opcodes = True
        is_point = event == "call" or (event == "opcode" and last.get(frame) in CHECKED_AFTER)
        if event == "opcode":
            last[frame] = frame.f_code.co_code[frame.f_lasti]
        if is_point and next(points) == point:
            was_sent = True
            signal.raise_signal(SIGINT)  # runs the handler that is installed now
        return trace

    sys._getframe().f_trace_opcodes = True  # Python 3.12 wants to know beforehand
    with suppress(Interrupted):
        sys.settrace(trace)
        try:
            call()
        finally:
            sys.settrace(None)
    return was_sent


def check_every_point(db, action, check=lambda handler: signal.getsignal(SIGINT) is handler):
    """Each kind of write is whole or did not happen, and the handler runs once, outside it."""
    calls = []

    def handler(*_):
        calls.append(db.store.lock.is_mine() or uninterrupted.is_deferring)
        action()

    writes = [
        (lambda: db.put(b"a", b"2"), [b"2", b"1"]),
        (lambda: db.delete(b"a"), [None, b"1"]),
        (lambda: db.increment(b"b"), [b"1", b"2"]),
    ]
    for write, written in writes:
        outcomes = []
        for point in itertools.count():
            signal.signal(SIGINT, handler)
            signal.signal(SIGUSR1, SIG_DFL)
            db.put_many({b"a": b"1", b"b": b"1"})
            assert stays_on_main(db), point
            calls.clear()
            if not signal_at(point, write):
                break
            assert calls == [False], (point, calls)
            assert check(handler), point
            assert not db.store.has_uncommitted, point
            outcomes.append([db.get(b"a"), db.get(b"b")])
        assert len(outcomes) > 50
        assert outcomes[-1] == written
        assert all(found in ([b"1", b"1"], written) for found in outcomes)
    held = dict(db.scan())
    db.close()
    with marram.open(db.store.directory) as again:
        assert dict(again.scan()) == held


def at_every_point_a_handler_raises(db):
    check_every_point(db, interrupt)


def at_every_point_a_handler_writes(db):
    check_every_point(db, lambda: db.increment(b"handled"))


def at_every_point_a_handler_installs_others(db):
    def install():
        signal.signal(SIGINT, interrupt)
        signal.signal(SIGUSR1, interrupt)

    def are_installed(_):
        return signal.getsignal(SIGINT) is signal.getsignal(SIGUSR1) is interrupt

    check_every_point(db, install, are_installed)


def every_signal_is_delivered_after_the_call(db):
    seen = []
    signal.signal(SIGINT, lambda number, frame: seen.append((number, db.get(b"k"))))
    assert stays_on_main(db)
    with inside_writes(lambda: [signal.raise_signal(SIGINT) for _ in range(3)]):
        db.put(b"k", b"v")
    assert seen == [(SIGINT, b"v")] * 3
    signal.signal(SIGINT, signal.SIG_IGN)
    assert stays_on_main(db)
    assert signal.getsignal(SIGINT) == signal.SIG_IGN


def a_forked_child_gets_signals(db):
    codes = []

    def fork():
        if not (pid := os.fork()):
            try:
                signal.getsignal(SIGINT)(SIGINT, None)
            except Interrupted:
                os._exit(
                    0 if uninterrupted.run(threading.get_ident) != threading.get_ident() else 2
                )
            os._exit(1)
        codes.append(os.waitpid(pid, 0)[1])

    assert stays_on_main(db)
    with inside_writes(lambda: posix_env().start("forks", fork).join()):
        db.put(b"k", b"v")
    assert codes == [0]


def beside_another_thread(db):
    """It could raise an exception in the main thread, as some libraries do for timeouts."""
    assert stays_on_main(db)
    timer = threading.Timer(600, print)
    timer.start()
    threads = []
    with inside_writes(lambda: threads.append(threading.get_ident())):
        db.put(b"k", b"v")
    timer.cancel()
    timer.join()
    assert threads != [MAIN]
    assert stays_on_main(db)


def with_two_handlers(db):
    assert stays_on_main(db)
    signal.signal(SIGUSR1, interrupt)
    with inside_writes(lambda: signal.pthread_kill(MAIN, SIGUSR1)), suppress(Interrupted):
        db.put(b"k", b"v")
    assert db.get(b"k") == b"v"
    assert not stays_on_main(db)


def with_a_sync(db):
    with marram.open(f"{db.store.directory}-synced") as synced:
        assert not stays_on_main(synced)


def while_the_lock_is_taken_a_second_interrupt_gets_out(db):
    is_taken, is_out = threading.Event(), threading.Event()
    is_armed = False

    def hold():
        with db.store.lock:
            is_taken.set()
            while not is_out.wait(0.005):
                signal.pthread_kill(MAIN, SIGINT)

    def handler(_, frame):
        nonlocal is_armed
        if is_armed and any(worker.call for worker in uninterrupted._workers):
            raise Interrupted

    signal.signal(SIGINT, handler)
    assert stays_on_main(db)
    holder = posix_env().start("holds", hold)
    is_taken.wait()
    try:
        is_armed = True
        db.put(b"k", b"v")
    except Interrupted:
        is_armed = False
    assert not is_armed
    is_out.set()
    holder.join()


def after_siginterrupt(db):
    signal.siginterrupt(SIGINT, False)
    assert not stays_on_main(db)  # the first plan, for which it must learn what is usual
    assert not stays_on_main(db)
    signal.siginterrupt(SIGINT, True)
    signal.signal(SIGINT, interrupt)
    assert stays_on_main(db)


def below_a_handler_in_c(db):
    assert stays_on_main(db)
    with tempfile.TemporaryFile() as file:
        faulthandler.register(SIGINT, file, chain=True)
        assert not stays_on_main(db)
        with suppress(Interrupted):
            signal.raise_signal(SIGINT)
        assert os.fstat(file.fileno()).st_size > 0
        faulthandler.unregister(SIGINT)


if __name__ == "__main__":
    faulthandler.dump_traceback_later(100, exit=True)
    for name in sys.argv[2:]:
        signal.signal(SIGINT, interrupt)
        signal.signal(SIGUSR1, SIG_DFL)
        with marram.open(f"{sys.argv[1]}/{name}", durability="none") as db:
            globals()[name](db)
        print(name)
