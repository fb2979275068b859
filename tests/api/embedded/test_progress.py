"""A progress function is the program's own code: it may use the store, close it, and raise."""

import errno
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from itertools import product
from typing import Any

import pytest

import marram

pytestmark = pytest.mark.slow

OPERATIONS = ("checkpoint", "verify", "compact")
# The memory engine's compact() makes no reports.
ON_ENGINES = [*product(OPERATIONS, ["lsm"]), *product(OPERATIONS[:2], ["memory"])]


@pytest.fixture(autouse=True)
def short_wait(monkeypatch):
    monkeypatch.setattr("marram.api.embedded.progress._WAIT_S", 0.05)


def filled(directory: Any, **options: Any) -> Any:
    db = marram.open(directory, durability="none", **options)
    db.load((b"%d" % number, bytes(50)) for number in range(3000))
    return db


def run_with(db: Any, operation: str, at_first_report: Callable[[], object]) -> Future[Any]:
    """Run the operation on a daemon thread, so that a deadlock fails the test and not the suite."""
    actions, ended = [at_first_report], Future()

    def run() -> None:
        try:
            ended.set_result(
                getattr(db, operation)(progress=lambda *_: actions and actions.pop()())
            )
        except BaseException as error:
            ended.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    ended.exception(timeout=60)
    assert not actions
    return ended


@pytest.mark.parametrize(("operation", "engine"), ON_ENGINES)
@pytest.mark.parametrize("shared", [False, True])
def test_it_may_close_the_handle(tmp_path, operation, engine, shared):
    db = filled(tmp_path, engine=engine, shared=shared)

    error = run_with(db, operation, db.close).exception()

    assert error is None or isinstance(error, marram.Closed)
    with marram.open(tmp_path) as again:
        assert len(again) == 3000


@pytest.mark.parametrize("operation", OPERATIONS)
def test_it_may_write_more_than_fits_before_the_next_flush(tmp_path, operation):
    db = filled(tmp_path, engine="lsm", memtable_bytes=1 << 20)
    pairs = [(b"large/%d" % number, os.urandom(50_000)) for number in range(100)]

    run_with(db, operation, lambda: [db.put(*pair) for pair in pairs]).result()

    with db:
        assert db.count(b"large/") == 100


@pytest.mark.parametrize("operation", ["checkpoint", "verify"])
def test_it_may_wait_for_the_store_to_move(tmp_path, operation):
    db = filled(tmp_path, shared=True, linger=0)

    def write_at_owner() -> None:
        db._sharing.call_owner()
        db[b"progress"] = b"1"

    run_with(db, operation, write_at_owner).result()

    with db:
        assert db[b"progress"] == b"1"


@pytest.mark.parametrize(("operation", "engine"), ON_ENGINES)
def test_its_error_is_not_taken_for_the_disks(tmp_path, operation, engine):
    error = BrokenPipeError(errno.EPIPE, "as print() raises it")

    def fail() -> None:
        raise error

    with filled(tmp_path, engine=engine) as db:
        assert run_with(db, operation, fail).exception() is error

        db[b"k"] = b"v"
        db.checkpoint()
        assert db.verify().ok
