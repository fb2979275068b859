"""Jobs move to another queue exactly once, whatever happens between two calls of the move."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

import marram
from marram.api.queues.moving import move_jobs
from marram.foundation.coding.queue_keys import QueueKeys, root_of
from tests.api.client.faces import APART, opened

# With two shards, these two queues are on different ones.
OLD, NEW = "a", "b"


class Crash(Exception):
    """The moving process has ended."""


class Interrupted:
    """A handle that calls `event` before its call number `at`."""

    def __init__(self, db: Any, at: int, event: Callable[[], object]) -> None:
        self.db, self.calls_left, self.event = db, at, event

    def __getattr__(self, name: str) -> Any:
        self.calls_left -= 1
        if self.calls_left == -1:
            self.event()
        return getattr(self.db, name)


def move(db: Any) -> bool:
    return move_jobs(db, OLD, NEW, lambda id_: f"new {id_}".encode(), lambda _: None)


def listed(db: Any, name: str) -> list[tuple[Any, ...]]:
    return [(e.id, e.state, e.attempts, e.reason) for e in db.queue(name, bytes).entries()]


def fill(db: Any) -> list[tuple[Any, ...]]:
    """Put a dead, a lost, a ready and a delayed job into the old queue, and list them."""
    old = db.queue(OLD, bytes)
    db.queue(OLD, bytes, attempts=1).put(b"dead")
    old.take(0).retry(0, "by hand")
    keys, lost = QueueKeys(root_of(OLD)), old.put(b"lost").encode()
    db.delete(keys.ready + lost)
    db.put(keys.taken + lost, b"1")
    old.put(b"ready")
    old.put(b"delayed", delay=3600)
    return listed(db, OLD)


@pytest.mark.parametrize("face", ["DB", pytest.param(APART, marks=pytest.mark.slow)])
def test_jobs_keep_their_ids_and_states(face, tmp_path):
    with opened(face, tmp_path) as db:
        before = fill(db)
        assert move(db)
        assert (listed(db, NEW), db.queues()) == (before, [NEW])
        assert all(e.value == f"new {e.id}".encode() for e in db.queue(NEW, bytes).entries())
        assert all(db.ttl(key) for key, _ in db.scan(root_of(NEW) + b"moved/"))


@pytest.mark.parametrize("event", ["a crash", "another move", "a worker of the old queue"])
def test_each_job_is_delivered_once_after_an_event_at_any_point(event, tmp_path):
    def work(name: str) -> None:
        queue = db.queue(name, bytes)
        while job := queue.take(0):
            delivered.append(job.id)
            job.done()

    def happen() -> None:
        if event == "a crash":
            raise Crash
        if event == "another move":
            assert move(db)
        work(NEW if event == "another move" else OLD)

    with marram.open(tmp_path, durability="none") as db:
        for at in count():
            db.clear()
            before, delivered = fill(db), []
            with suppress(Crash):
                move(interrupted := Interrupted(db, at, happen))
            work(NEW)
            work(OLD)
            assert move(db)
            work(NEW)
            waiting = [row for row in before if row[1] in ("delayed", "dead")]
            assert (listed(db, NEW), db.queues()) == (waiting, [NEW])
            assert sorted(delivered) == sorted(row[0] for row in before if row not in waiting)
            if interrupted.calls_left >= 0:
                break
    assert at > 20


def test_a_job_without_a_value_is_discarded_with_an_error(tmp_path, caplog):
    with marram.open(tmp_path) as db:
        id_ = db.queue(OLD).put(None)
        assert move_jobs(db, OLD, NEW, lambda _: None, lambda _: None)
        assert len(db) == 0
    assert f"job {id_} cannot be moved" in caplog.text
