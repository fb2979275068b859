"""A job or a lock costs no more because many came before it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import marram
from marram.storage.engines.lsm.read.emptied import LONG_RUN
from tests.storage.engines.lsm.stores import engine_of
from tests.system.wear.measures import rounds


def job(db: marram.DB) -> None:
    """A worker that keeps up, and finds the queue empty after each job."""
    jobs = db.queue("jobs")
    jobs.put(1)
    taken = jobs.take(timeout=0)
    assert taken is not None
    taken.done()
    assert jobs.take(timeout=0) is None
    assert not any(jobs.counts())


def lock(db: marram.DB) -> None:
    with db.lock("nightly"):
        pass


def window(db: marram.DB) -> None:
    """A program's own queue with a backlog, so that its keys are flushed before their deletion."""
    keys = [key for key, _ in db.scan(b"events/")]
    for key in keys[:-20]:
        db.delete(key)
    db.put(b"events/%012d" % db.position.sequence, b"")


@pytest.mark.parametrize("step", [job, lock, window])
def test_scans_pass_few_tombstones_after_many_deletions(
    tmp_path: Path, step: Callable[[marram.DB], None]
) -> None:
    with marram.open(tmp_path / "db", engine="lsm", durability="none") as db:
        db.put_many({b"a": b"older data", b"z": b"around the scanned keys"})
        db.compact()
        engine = engine_of(db)
        assert engine.compactor is not None
        engine.compactor.pause()  # as if the store were never idle, and large
        steps, most = rounds(1000), 0
        for number in range(steps):
            if number % (steps // 3) == steps // 4:
                db.checkpoint()
            before = engine.map.tables.passed_tombstones
            step(db)
            most = max(most, engine.map.tables.passed_tombstones - before)

    assert 0 < most <= 10 * LONG_RUN
