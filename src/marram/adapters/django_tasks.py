"""Django's tasks: "marram.adapters.django_tasks.MarramBackend" is the BACKEND for TASKS.

Tasks are part of Django 6; earlier versions need the package django-tasks. Start a worker with

    DJANGO_SETTINGS_MODULE=site.settings python -m marram.adapters.django_tasks [--queue NAME]

OPTIONS, besides those of marram.open():

    location     a directory, or marram://host:port
    keep         seconds that a result is kept (a week)
    attempts     how many workers may die while running a task before it counts as failed (3)
    lease        seconds until another worker gets the task of one that died (30)
    time_limit   seconds that a task may run, as for db.queue() (none)
    schedules    by name, dicts with "task", "args", "kwargs", and the times of Worker.schedule()

A task is a job whose value is its TaskResult, in JSON. The final TaskResult becomes the job's
result. A task that raises completes its job too: it counts as failed, and does not run again.
marram.Worker does everything else. Each step of priority orders a task as if it had been enqueued
an hour earlier.

Up to 0.5 the queues had other names, a job was empty, and its TaskResult was at the key PREFIX +
its id. A worker moves such jobs when it starts. The results of finished tasks stay at those keys.

Threading: any thread. main() and work() run tasks on the calling thread; the result of worker()
runs them on its own threads. A timer repeats a move that could not be finished.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import datetime
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

from django.db import close_old_connections
from django.utils import timezone
from django.utils.module_loading import import_string

import marram
from marram.adapters.location import Location
from marram.api.queues import hosting

_TASKS: Final = "django.tasks" if find_spec("django.tasks") else "django_tasks"
_base: Any = import_module(f"{_TASKS}.base")
_errors: Any = import_module(f"{_TASKS}.exceptions")
_signals: Any = import_module(f"{_TASKS}.signals")
if TYPE_CHECKING:
    from django_tasks.backends.base import BaseTaskBackend
else:
    BaseTaskBackend = import_module(f"{_TASKS}.backends.base").BaseTaskBackend
_Status: Any = _base.TaskResultStatus

_logger = logging.getLogger("marram.adapters")

PREFIX = "django-tasks/"
_TIMES = ("enqueued_at", "started_at", "finished_at", "last_attempted_at")
_WEEK_S = 7 * 86400.0
_PRIORITY_STEP_S = 3600
_GRACE_S = 25.0
_UNLOADED = "cannot be loaded"
# The backoff is long, so that a task that can't be imported is retried after a deployment has
# ended.
_BACKOFF_S = 60.0
# A get_result() that has looked into the queue just before a job arrived still needs its record.
_MOVED_RECORD_S = 60.0


class MarramBackend(BaseTaskBackend):
    """Tasks and their results, in a directory that all of a site's processes share."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        """Django calls this with the backend's name and its settings."""
        super().__init__(alias, params)
        options = dict(self.options)
        self._keep_s = options.pop("keep", _WEEK_S)
        self._keep_ms = hosting.checked_keep_ms(self._keep_s)
        self._attempts = options.pop("attempts", 3)
        if self._attempts < 1:
            raise marram.InvalidArgument(f"attempts must be at least 1, not {self._attempts!r}")
        self._schedules = options.pop("schedules", {})
        self._terms = {
            "lease": options.pop("lease", 30.0),
            "time_limit": options.pop("time_limit", None),
            # The extra attempt does not run the task. It only records that the workers died.
            "attempts": self._attempts + 1,
            "backoff": _BACKOFF_S,
        }
        self._location = Location._lasting(options.pop("location"), PREFIX, **options)
        self._queue_prefix = f"django/{alias}/"
        self._worked_on: set[str] = set()

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        now = timezone.now()
        result = self._new_result(task, args, kwargs, now)
        # Without USE_TZ both are local times, whose difference ignores daylight saving time.
        delay = 0.0 if task.run_after is None else task.run_after.timestamp() - now.timestamp()
        queue, ahead_s = self._jobs(task.queue_name), task.priority * _PRIORITY_STEP_S
        _set(result, id=queue.put(_written(result), max(0.0, delay), ahead=ahead_s))
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        id_ = str(result_id)
        for name in self.queues or self._stored_queues():
            if found := hosting.find(self._jobs(name), id_):
                result = _read(id_, found.data)
                # The job's state overrides the stored status, which a lost attempt may have left as
                # RUNNING.
                if found.status == "READY":
                    _set(result, status=_Status.READY)
                elif found.status == "RUNNING":
                    # `started_at` is missing if the store was too full to record the start.
                    started_at = result.started_at or timezone.now()
                    _set(result, status=_Status.RUNNING, started_at=started_at)
                elif found.status == "FAILED":
                    cause = found.deliveries.traceback or found.deliveries.reason
                    result.errors.append(_error(marram.TaskFailed(cause)))
                    finished_at = result.last_attempted_at or result.enqueued_at
                    _set(result, status=_Status.FAILED, finished_at=finished_at)
                return result
        data = None
        with suppress(marram.InvalidArgument):  # the id is not a valid key
            data = self._location.view.get(id_)
        if data is None:
            raise _errors.TaskResultDoesNotExist(result_id)
        return _read(id_, data)

    def queue(self, name: str) -> marram.Queue[Any]:
        """Return the db.queue() behind a task queue. A job's id is that of its task's result."""
        return self._location.db.queue(self._queue_prefix + name, "json", **self._terms)

    def work(self, name: str, timeout: Any = None) -> bool:
        """Run the next task of a queue; return False if there was none within `timeout`."""
        jobs = self._jobs(name)
        if name not in self._worked_on:
            self._worked_on.add(name)
            self._move_former_jobs(name)
        job = jobs.take(timeout)
        if job is None:
            return False
        with job:
            self._handle(job)
        return True

    def worker(
        self, *names: str, concurrency: int = 1, grace: float = _GRACE_S, **options: Any
    ) -> marram.Worker:
        """Return a Worker for these task queues, or for "default"; see marram.Worker."""
        served = dict.fromkeys(names or ["default"])
        handlers = dict.fromkeys(map(self._jobs, served), self._handle)
        worker = marram.Worker(handlers, concurrency=concurrency, grace=grace, **options)
        for name, schedule in self._schedules.items():
            times = dict(schedule)
            task = import_string(times.pop("task"))
            result = self._new_result(task, times.pop("args", ()), times.pop("kwargs", {}), None)
            worker.schedule(self._jobs(task.queue_name), name, _written(result), **times)
        for name in served:
            self._move_former_jobs(name)
        return worker

    def _jobs(self, name: str) -> marram.Queue[bytes]:
        return self._location.db.queue(self._queue_prefix + name, bytes, **self._terms)

    def _move_former_jobs(self, name: str, has_failed: bool = False) -> None:
        """Move the jobs of a queue's former name, and try again later while some remain.

        A job remains while a worker of the last release runs it, and may then be given back.
        """

        def value_of(id_: str) -> bytes | None:
            record = self._location.view.get(id_)
            return record and re.sub(rb'^{"function":', b'{"task":', record)

        def expire_record(id_: str) -> None:
            self._location.view.expire(id_, min(_MOVED_RECORD_S, self._keep_ms / 1000))

        former, present = f"{PREFIX}{self.alias}/{name}", self._queue_prefix + name
        try:
            if hosting.move_jobs(self._location.db, former, present, value_of, expire_record):
                return
        except marram.Error as error:
            # The worker must start all the same, for example to drain a store that is full.
            if not has_failed:
                _logger.warning("the tasks of %s cannot be moved yet: %s", former, error)
            has_failed = True
        hosting.move_later(partial(self._move_former_jobs, name, has_failed))

    def _stored_queues(self) -> list[str]:
        prefix, names = self._queue_prefix, self._location.db.queues()
        return [name.removeprefix(prefix) for name in names if name.startswith(prefix)]

    def _new_result(self, task: Any, args: Sequence[Any], kwargs: Any, now: datetime | None) -> Any:
        return _base.TaskResult(
            task=task,
            id="",
            args=[*args],
            kwargs=kwargs,
            status=_Status.READY,
            backend=self.alias,
            errors=[],
            worker_ids=[],
            **dict.fromkeys(_TIMES) | {"enqueued_at": now},
        )

    def _handle(self, job: marram.Job[bytes]) -> None:
        """Run a job's task, and complete the job with its result."""
        try:
            result = _read(job.id, job.value)
        except Exception as error:
            # Retry later, because a worker with newer code may be able to import the task.
            _logger.error("task %s cannot be loaded: %s", job.id, error)
            job.retry(reason=f"{_UNLOADED}: {error}")
            return
        deaths, pid = min(len(result.worker_ids), job.attempt - job.releases - 1), _pid()
        # A failed import also uses up an attempt. So give the task up only if its last attempt
        # ended because its worker died.
        gives_up = deaths >= self._attempts and not hosting.last_reason(job).startswith(_UNLOADED)
        if not gives_up:
            self._start(job, result)
        try:
            # Do this before sending signals, because their receivers may use the database.
            close_old_connections()
            if gives_up:
                raise RuntimeError("its workers died")
            _signals.task_started.send(type(self), task_result=result)
            _set(result, _return_value=_call(result))
        except BaseException as error:
            # An exception in a child that the task has forked is not the task's result.
            if isinstance(error, KeyboardInterrupt) or _pid() != pid:
                raise
            result.errors.append(_error(error))
            # Finish inside `except`, because receivers of task_finished log the current exception.
            self._finish(job, result, _Status.FAILED)
        else:
            if _pid() == pid:
                self._finish(job, result, _Status.SUCCESSFUL)

    def _start(self, job: marram.Job[bytes], result: Any) -> None:
        now = timezone.now()
        _set(result, status=_Status.RUNNING, last_attempted_at=now)
        _set(result, started_at=result.started_at or now)
        result.worker_ids.append(f"{socket.gethostname()}/{_pid()}")
        hosting.update(job, _written(result))

    def _finish(self, job: marram.Job[bytes], result: Any, status: Any) -> None:
        _set(result, status=status, finished_at=timezone.now())
        hosting.set_result(job, result.task.module_path, _written(result), self._keep_ms)
        if hosting.complete(job) or self._is_stored(result):
            _signals.task_finished.send(type(self), task_result=result)

    def _is_stored(self, result: Any) -> bool:
        """Whether this final result was stored, although the commit's reply may have been lost."""
        with suppress(marram.Error, _errors.TaskResultDoesNotExist):
            stored = self.get_result(result.id)
            return (stored.status, stored.finished_at) == (result.status, result.finished_at)
        return False


def _call(result: Any) -> Any:
    """Call the task's function, and return its value as it will be stored."""
    context = [_base.TaskContext(task_result=result)] if result.task.takes_context else []
    # Pass copies, because the arguments are stored again and the task may modify them.
    args, kwargs = deepcopy((result.args, result.kwargs))
    try:
        value = result.task.call(*context, *args, **kwargs)
        return json.loads(json.dumps(_base.normalize_json(value)))
    finally:
        close_old_connections()


def _pid() -> int:
    return os.getpid()  # noqa: TID251 - an adapter has no Env


def _set(result: Any, **values: Any) -> None:
    """Set fields of a result, which is a frozen dataclass that only its backend may change."""
    for name, value in values.items():
        object.__setattr__(result, name, value)


def _error(error: BaseException) -> Any:
    kind = type(error)
    return _base.TaskError(
        exception_class_path=f"{kind.__module__}.{kind.__qualname__}",
        traceback=hosting.traceback_of(error),
    )


def _written(result: Any) -> bytes:
    """Return a TaskResult in JSON. Its first members are those of a job of Queue.task()."""
    task = result.task
    times = {name: getattr(result, name) for name in _TIMES} | {"run_after": task.run_after}
    record = {
        "task": task.module_path,
        "args": result.args,
        "kwargs": result.kwargs,
        "queue_name": task.queue_name,
        "priority": task.priority,
        "backend": result.backend,
        "status": result.status.value,
        "value": result._return_value,
        "errors": [[error.exception_class_path, error.traceback] for error in result.errors],
        "times": {name: time and time.isoformat() for name, time in times.items()},
        "worker_ids": result.worker_ids,
    }
    return json.dumps(record, separators=(",", ":")).encode()


def _read(id_: str, data: bytes) -> Any:
    record = json.loads(data)
    times = {name: time and datetime.fromisoformat(time) for name, time in record["times"].items()}
    # A job from a schedule has no enqueued_at. Use the timestamp at the start of its id.
    if times["enqueued_at"] is None:
        times["enqueued_at"] = datetime.fromtimestamp(int(id_[:15]) / 1000, timezone.now().tzinfo)
    task = import_string(record.get("task") or record["function"]).using(
        priority=record.get("priority", 0),  # release 0.4 stored no priority
        queue_name=record["queue_name"],
        backend=record["backend"],
        run_after=times.pop("run_after"),
    )
    found = _base.TaskResult(
        task=task,
        id=id_,
        status=_Status(record["status"]),
        errors=[
            _base.TaskError(exception_class_path=kind, traceback=text)
            for kind, text in record["errors"]
        ],
        **times,
        **{name: record[name] for name in ("args", "kwargs", "backend", "worker_ids")},
    )
    _set(found, _return_value=record["value"])
    return found


def main() -> None:
    """Run tasks on the main thread, until SIGTERM or Ctrl-C."""
    import django

    parser = argparse.ArgumentParser(prog="python -m marram.adapters.django_tasks")
    parser.add_argument("--backend", default="default", help="its name in TASKS (%(default)s)")
    parser.add_argument(
        "--queue", action="append", default=[], help="a queue to work on; repeatable (default)"
    )
    arguments = parser.parse_args()
    django.setup()
    backend = import_module(_TASKS).task_backends[arguments.backend]
    hosting.run_as_process(backend.worker(*arguments.queue, grace=_GRACE_S, same_thread=True))


if __name__ == "__main__":
    main()
