"""Signal handlers that raise, or that use the store, at any moment of its calls.

Each child is told how many signals to take; it ends with what went wrong, or with nothing.
"""

from __future__ import annotations

import gc
import itertools
import signal
import subprocess
import sys
import threading
from _thread import interrupt_main
from contextlib import ExitStack, nullcontext, suppress
from operator import call
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import marram
from marram.api.codecs.declared import field_types
from marram.api.codecs.differences import Part, differences
from marram.api.handles.bypasses import Block
from marram.api.recipes.leases import Lease
from marram.compiled import state
from tests.depth import deep
from tests.machine import linux_only
from tests.server.serving import DEADLINE_S

SIGNALS = deep(300)
DURABILITIES = ("sync", "interval", "none")
ENGINES = ("memory", "lsm")
# Every two of what a handler does, an engine and a durability meet; not every three.
CASES = [
    (does, ENGINES[(row + column) % 2], durability)
    for row, does in enumerate(("raise", "write", "read"))
    for column, durability in enumerate(DURABILITIES)
]

CHILD = r"""
import contextlib, faulthandler, gc, os, random, shutil, signal, sys
import marram, marram.errors, marram.storage.log.writer

does, engine, durability, directory, count = *sys.argv[1:5], int(sys.argv[5])
faulthandler.dump_traceback_later(60 + count // 20, exit=True)
random_ = random.Random(count)
marram.storage.log.writer.LOOK_MS = 1  # how often the log sees whether it is in its place
options = {"memtable_bytes": 100_000} if engine == "lsm" else {}

def opened():
    gc.collect()  # one that was opened as a signal came
    return marram.open(
        directory, engine=engine, durability=durability, checkpoint_log_bytes=200_000,
        checkpoint_log_ratio=0, **options,
    )

class Interrupted(Exception):
    pass

def handler(*_):
    global came
    came = True
    if does == "raise":
        raise Interrupted
    # Either is told at once, and nothing was changed.
    with contextlib.suppress(marram.errors.Reentered, marram.errors.Closed):
        if does == "write":
            db.put(b"handler%d" % random_.randrange(50), b"here")
        else:
            db.get(b"key1")

db = opened()
sure, trying, taken, number = {}, {}, 0, 0
signal.signal(signal.SIGALRM, handler)
if durability != "sync":  # with a single handler, interpreted writes stay on the main thread
    signal.signal(signal.SIGINT, signal.SIG_DFL)
while taken < count:
    taken += 1
    came, trying, rarely = False, {}, None
    try:
        signal.setitimer(signal.ITIMER_REAL, random_.uniform(0.00001, 0.002))
        while not came:
            number += 1
            key, other = (b"key%d" % random_.randrange(300) for _ in range(2))
            value = b"%d" % number * 20
            kind = random_.randrange(8)
            trying = {key: value}
            if kind < 4:
                db.put(key, value)
            elif kind == 4:
                trying[other] = value
                with db.batch() as batch:
                    batch.put(key, value)
                    batch.put(other, value)
            elif kind == 5:
                with db.transaction() as transaction:
                    transaction.get(other)
                    transaction.put(key, value)
            elif kind == 6:
                trying = {key: None}
                db.delete(key)
            else:
                trying = {}
                list(db.scan(limit=50))
                rarely = random_.randrange(100)
                if rarely == 0:
                    db.checkpoint()
                elif rarely == 1:
                    db.backup(f"{directory}-{number}")
                    shutil.rmtree(f"{directory}-{number}")
                elif rarely == 2:
                    db.close()
                    db = opened()
            sure.update(trying)
            trying = {}
    except Interrupted:
        if rarely == 2:  # in the middle of close(), or of opened(), whose store nobody has
            db.close()
            db = opened()
    for key, value in trying.items():  # it happened, or it did not
        found = db.get(key)
        assert found in (value, sure.get(key)), (key, found, value, sure.get(key))
        sure[key] = found
held = {key: value for key, value in sure.items() if value is not None}
assert dict(db.scan(prefix=b"key")) == held, "in the end"
db.close()
with opened() as db:
    assert dict(db.scan(prefix=b"key")) == held, "opened again"
"""


@pytest.mark.slow
@pytest.mark.parametrize(("does", "engine", "durability"), CASES)
def test_a_signal_handler_may_come_at_any_moment(
    tmp_path: object, does: str, engine: str, durability: str
) -> None:
    words = [does, engine, durability, str(tmp_path), str(max(20, SIGNALS // len(CASES)))]
    done = subprocess.run(
        [sys.executable, "-c", CHILD, *words], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-2000:]


@pytest.mark.skipif(state() != "compiled", reason="interpreted, every write is shielded")
@pytest.mark.parametrize("engine", ENGINES)
def test_a_batch_is_applied_without_interpreted_code(tmp_path: Path, engine: str) -> None:
    """There a handler that raises would stop the store, and a thread could read half the batch."""

    def cancel(*_: int) -> None:
        raise KeyboardInterrupt

    with marram.open(tmp_path / "data", engine=engine) as db:
        db.hash(b"h").put(b"field", b"")
        db.hash(b"h").expire(b"field", 1000)
        with db.batch() as batch:
            for number in range(10):
                batch.delete_range(b"%d" % number, b"%dz" % number)
        with pytest.raises(KeyboardInterrupt):
            db.checkpoint(cancel)  # lsm keeps a frozen memtable
        store, last, called = db.store, db.store.last, set()

        def note(frame: FrameType, *_: object) -> None:
            if store.lock.is_mine() and store.committed == last < store.last:
                called.add(frame.f_code.co_qualname)

        gc.collect()  # or a finalizer of another test may run
        tracer = sys.gettrace()  # that of coverage.py
        sys.settrace(note)
        try:
            with db.batch() as batch:
                batch.put(b"a", b"", ttl=1000)
                batch.delete(b"h")
                batch.delete_range(b"a", b"z")
        finally:
            sys.settrace(tracer)
        assert store.last == last + 1
        assert not called


@pytest.mark.skipif(state() != "compiled", reason="interpreted, every write is shielded")
@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_collection_is_changed_whole_wherever_a_handler_raises(
    tmp_path: Path, is_pinned: bool
) -> None:
    left, tracer = 0, sys.gettrace()  # that of coverage.py

    def interrupt(*_: object) -> None:  # at the start of each interpreted function
        nonlocal left
        left -= 1
        if not left:
            raise KeyboardInterrupt

    with marram.open(tmp_path / "data", durability="none") as db:
        members, fields = db.set(b"set"), db.hash(b"hash")
        changes = [
            lambda: members.__ixor__({b"a", b"b"}),
            lambda: fields.increment(b"n"),
            lambda: fields.expire(b"n", 1000),
            lambda: fields.pop(b"n"),
            lambda: db.list(b"list").append(b""),
            lambda: db.sorted_set(b"scores").increment(b"a"),
        ]
        for change in changes:
            for steps in itertools.count(1):
                db.clear()
                members.add(b"a")
                fields.update({b"n": b"0", b"other": b""})
                db.list(b"list").append(b"")
                db.sorted_set(b"scores").put(b"a", 0)
                left = steps
                with db.snapshot() if is_pinned else nullcontext(), suppress(KeyboardInterrupt):
                    sys.settrace(interrupt)
                    try:
                        change()
                    finally:
                        sys.settrace(tracer)
                assert len(members) == 1
                if left:
                    break


@pytest.mark.skipif(state() != "compiled", reason="interpreted, every write is shielded")
@pytest.mark.parametrize("durability", ["sync", "none"])
@pytest.mark.parametrize("engine", ENGINES)
def test_an_alarm_is_no_failure_of_the_disk(tmp_path: Path, engine: str, durability: str) -> None:
    """Its TimeoutError is an OSError. A put() gets it once wherever a handler can run."""
    seen, raised_at = set(), []

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        place = frame.f_code.co_qualname, frame.f_lasti
        is_ours = frame.f_globals["__name__"].startswith("marram.")
        if is_ours and event in ("call", "c_return") and place not in seen:
            seen.add(place)
            raised_at.append(place)
            raise TimeoutError

    with marram.open(tmp_path / "data", engine=engine, durability=durability) as db:
        for number in range(400):
            raised_at.clear()
            with suppress(TimeoutError):
                sys.setprofile(interrupt)
                try:
                    db.put(b"%d" % number, bytes(100_000 if number % 2 else 10))
                finally:
                    sys.setprofile(None)
                assert not raised_at
        assert seen and not db.stats()["failure"]


@pytest.mark.skipif(state() != "compiled", reason="interpreted, every write is shielded")
@linux_only("elsewhere that check runs interpreted")
def test_no_handler_runs_while_the_log_checks_its_place(tmp_path: Path) -> None:
    def alarm(*_: object) -> None:
        raise TimeoutError

    results, before = [], signal.signal(signal.SIGINT, alarm)
    try:
        with marram.open(tmp_path / "data") as db, pytest.raises(TimeoutError):
            results.extend(map(call, [interrupt_main, db.store.group_commit.log.file.is_in_place]))
    finally:
        signal.signal(signal.SIGINT, before)
    assert results == [None, True]


def _time_out(*_: object) -> Any:
    raise TimeoutError


def test_an_alarm_does_not_make_a_job_undecodable(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        db.queue("jobs", bytes).put(b"sound")
        with pytest.raises(TimeoutError):
            db.queue("jobs", marram.Codec(bytes, _time_out)).entries()


def test_an_alarm_is_no_fault_of_a_memoized_argument(tmp_path: Path) -> None:
    class Slow:
        __reduce__ = _time_out

    with marram.open(tmp_path / "data") as db, pytest.raises(TimeoutError):
        db.memoize(name="one", allow_pickle=True)(lambda _: 1)(Slow())


def test_an_alarm_does_not_hide_a_closure_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    number = 1
    monkeypatch.setattr("marram.api.memo.bound.json_of", _time_out)
    with marram.open(tmp_path / "data") as db, pytest.raises(TimeoutError):
        db.memoize(name="one")(lambda: number)()


@pytest.mark.parametrize("method", ["__eq__", "__reduce_ex__"])
def test_an_alarm_is_no_difference_between_values(method: str) -> None:
    slow = type("Slow", (), {method: _time_out})
    with pytest.raises(TimeoutError):
        list(differences(Part(slow(), slow())))


def test_an_alarm_does_not_hide_an_annotation(tmp_path: Path) -> None:
    def task(value: _time_out()) -> None:
        pass

    with pytest.raises(TimeoutError):
        field_types(type("Slow", (), {"__annotations__": task.__annotations__}))
    with marram.open(tmp_path / "data") as db, pytest.raises(TimeoutError):
        db.queue("jobs").task(name="slow")(task).enqueue(1)


def test_a_lease_can_be_ended_again_wherever_a_handler_raised(tmp_path: Path) -> None:
    steps = left = 0
    tracer = sys.gettrace()  # that of coverage.py

    def interrupt(*_: object) -> Any:
        nonlocal left
        left -= 1
        if not left:
            raise InterruptedError
        return interrupt

    with marram.open(tmp_path / "data") as db:
        while not left:
            steps += 1
            left = steps
            lease = Lease(db, 30)
            lease.keep(b"k")
            with suppress(InterruptedError):
                sys.settrace(interrupt)
                try:
                    lease.end()
                finally:
                    sys.settrace(tracer)
            again = threading.Thread(target=lease.end, daemon=True)
            again.start()
            again.join(DEADLINE_S)
            assert not again.is_alive()
    assert steps > 3


@pytest.mark.parametrize("kind", ["transaction", "batch"])
def test_a_block_leaves_nothing_wherever_a_handler_raises_at_its_start(
    tmp_path: Path, kind: str
) -> None:
    steps = left = 0

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal left
        if frame.f_globals["__name__"] == Block.__module__ and event != "c_call":
            left -= 1
            if not left:
                raise InterruptedError

    with marram.open(tmp_path / "data", durability="none") as db:
        while not left:
            steps += 1
            left = steps
            with suppress(InterruptedError), ExitStack() as stack:
                stack.callback(sys.setprofile, None)
                sys.setprofile(interrupt)
                with getattr(db, kind)():
                    sys.setprofile(None)
            gc.collect()
            db.put(b"beside", b"")
            with getattr(db, kind)() as block:
                block.put(b"inside", b"")
    assert steps > 3
