"""The tests of failures.py, for plain jobs and for tasks."""

from __future__ import annotations

import pytest

import marram
from tests.api.queues.failures import *  # noqa: F403 - they are this file's tests
from tests.api.queues.failures import call, number_of


class Plain:
    def __init__(self, db):
        self.db, self.queue = db, db.queue("x", attempts=2, backoff=0)

    def put(self, function):
        return self.queue.put(number_of(function))

    def worker(self, **options):
        queue = self.db.queue("x", backoff=0)
        return marram.Worker({queue: lambda job: call(job.value)}, **options)

    def is_done(self, id_):
        return id_ not in [entry.id for entry in self.queue.entries()]

    def failure(self, id_):
        return next(entry.traceback for entry in self.queue.entries("dead") if entry.id == id_)


class Tasks(Plain):
    def __init__(self, db):
        super().__init__(db)
        self.task = self.queue.task(call)

    def put(self, function):
        return self.task.enqueue(number_of(function)).id

    def worker(self, **options):
        return marram.Worker(self.queue, **options)

    def is_done(self, id_):
        return self.task.get_result(id_).status == "SUCCESSFUL"

    def failure(self, id_):
        with pytest.raises(marram.TaskFailed) as failed:
            self.task.get_result(id_).get()
        return str(failed.value)


@pytest.fixture(params=[Plain, Tasks])
def site(request, tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield request.param(db)
