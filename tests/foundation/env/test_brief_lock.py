"""A finalizer that interrupts the holder of a brief lock never hangs."""

from __future__ import annotations

import gc
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import marram
from marram.errors import Reentered
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.native.brief import refuse_inside


def test_only_the_thread_that_holds_a_lock_is_refused() -> None:
    outer, inner = BriefLock(), BriefLock()
    with outer, ThreadPoolExecutor() as other:
        with inner, pytest.raises(Reentered), outer:
            pass
        with pytest.raises(Reentered):
            refuse_inside()
        assert other.submit(outer.locked).result()
        other.submit(refuse_inside).result()
    refuse_inside()
    assert not outer.locked()


def test_a_lock_that_a_fork_has_freed_refuses_nothing() -> None:
    lock = BriefLock()
    lock.__enter__()
    lock.reset()
    refuse_inside()
    assert not lock.locked()


@pytest.mark.parametrize("engine", ["memory", "lsm"])
@pytest.mark.parametrize("shared", [False, True])
def test_what_a_program_has_dropped_is_released_also_inside_a_brief_lock(tmp_path, engine, shared):
    with marram.open(tmp_path, engine=engine, shared=shared, durability="none") as db:
        db.put_many({b"a": b"1", b"b": b"2"})
        dropped = [db.snapshot(), db.transaction(), db.watch(), db.scan_chunks(chunk=1)]
        next(dropped[-1])
        dropped += [db.transaction(exclusive=True), dropped]
        with BriefLock():
            del dropped
            gc.collect()
        db.put(b"the write lock is free", b"1")
        assert db.get(b"the write lock is free") == b"1"


COLLECTS_EVERYWHERE = """
import gc, marram, sys, threading
db = marram.open(sys.argv[1], engine="lsm", durability="none", memory_limit=4 << 20)
calls = (db.get, lambda key: db.put(key, b""), db.delete, lambda _: len(db), lambda _: db.stats())
served, is_over = [], False

class Again:
    def __init__(self, number):
        self.number, self.cycle = number, self

    def __del__(self):
        if not is_over:
            Again(self.number + 1)
            try:
                calls[self.number % len(calls)](b"%d" % (self.number * 397 % 500))
                served.append(self.number)
            except marram.Reentered:
                pass

def work():
    for _ in range(3):
        db.put_many({b"%d" % number: bytes(100) for number in range(500)})
        db.checkpoint()
        db.compact()
        for number in range(0, 500, 50):
            db.get(b"%d" % number)

Again(0)
gc.set_threshold(1, 1, 10**6)
(thread := threading.Thread(target=work)).start()
thread.join()
is_over = True
assert served and db.verify().ok
db.close()
"""

STOPPED_AT_EXIT = """
import marram, os, sys, threading
from marram.foundation.env.brief_lock import BriefLock
lock, is_held = BriefLock(), threading.Event()

def hold(lock, is_held):
    with lock:
        is_held.set()
        threading.Event().wait()

class Last:
    def __del__(self, lock=lock, refusal=marram.Reentered, exit=os._exit):
        try:
            with lock:
                pass
        except refusal:
            exit(0)

threading.Thread(target=hold, args=(lock, is_held), daemon=True).start()
is_held.wait()
sys.last_value = Last()
raise SystemExit(1)
"""


@pytest.mark.slow
@pytest.mark.parametrize("program", [COLLECTS_EVERYWHERE, STOPPED_AT_EXIT], ids=["gc", "exit"])
def test_a_finalizer_is_served_or_refused(program: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", program, tmp_path / "data"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
