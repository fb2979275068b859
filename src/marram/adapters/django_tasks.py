"""Django's tasks: "marram.adapters.django_tasks.MarramBackend" is the BACKEND for TASKS.

Tasks are part of Django 6; earlier versions need the package django-tasks. Start a worker with

    DJANGO_SETTINGS_MODULE=site.settings python -m marram.adapters.django_tasks [--queue NAME]

OPTIONS, besides those of marram.open():

    location   a directory, or marram://host:port
    keep       seconds that a result is kept (a week)
    attempts   how many workers may die while running a task before it counts as failed (3)
    lease      seconds until another worker gets the task of one that died (30)

* A task is enqueued together with its result record, atomically. It is also finished together with
  storing its outcome.
* A task runs again if its worker dies before it has recorded the outcome. A task that raises has
  failed, and does not run again.
* Each step of priority orders a task as if it had been enqueued an hour earlier.

Threading: any thread. main() and work() run tasks on the caller's, and worker() on its own.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Final

from django.db import close_old_connections
from django.utils import timezone
from django.utils.module_loading import import_string

import marram
from marram.adapters.location import Location

_TASKS: Final = "django.tasks" if find_spec("django.tasks") else "django_tasks"
_base: Any = import_module(f"{_TASKS}.base")
_errors: Any = import_module(f"{_TASKS}.exceptions")
_signals: Any = import_module(f"{_TASKS}.signals")
if TYPE_CHECKING:
    from django_tasks.backends.base import BaseTaskBackend
else:
    BaseTaskBackend = import_module(f"{_TASKS}.backends.base").BaseTaskBackend
_Missing: Any = _errors.TaskResultDoesNotExist
_Status: Any = _base.TaskResultStatus

_logger = logging.getLogger("marram.adapters")

PREFIX = "django-tasks/"
_TIMES = ("enqueued_at", "started_at", "finished_at", "last_attempted_at")
_PLAIN = ("args", "kwargs", "worker_ids")
_WEEK_S = 7 * 86400.0
_PRIORITY_STEP_S = 3600
_GRACE_S = 25.0
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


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
        self._attempts = options.pop("attempts", 3)
        self._lease_s = options.pop("lease", 30.0)
        self._location = Location(options.pop("location"), PREFIX, **options)

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        now = timezone.now()
        delay = 0.0 if task.run_after is None else (task.run_after - now).total_seconds()
        ahead_s = task.priority * _PRIORITY_STEP_S
        queue, view = self.queue(task.queue_name), self._location.view

        def put(transaction: marram.Transaction) -> Any:
            found = _base.TaskResult(
                task=task,
                id=queue.put(None, max(0.0, delay), on=transaction, ahead=ahead_s),
                args=[*args],
                kwargs=kwargs,
                status=_Status.READY,
                enqueued_at=now,
                started_at=None,
                finished_at=None,
                last_attempted_at=None,
                backend=self.alias,
                errors=[],
                worker_ids=[],
            )
            view.on(transaction).put(found.id, _written(found))
            return found

        result = self._location.db.run(put)
        _signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        data = self._location.view.get(result_id)
        if data is None:
            raise _Missing(result_id)
        return _read(result_id, data)

    def queue(self, name: str) -> marram.Queue[None]:
        """Return the db.queue() behind a task queue. A job's id is the key of its task's record."""
        # _handle() counts the attempts itself, so that a task that kills its workers gets a result.
        return self._location.db.queue(
            f"{PREFIX}{self.alias}/{name}", "json", lease=self._lease_s, attempts=10**6
        )

    def work(self, name: str, timeout: Any = None, *, timeout_s: Any = None) -> bool:
        """Run the next task of a queue; False if there was none within `timeout` (timeout_s)."""
        job = self.queue(name).take(timeout_s if timeout is None else timeout)
        if job is None:
            return False
        with job:
            self._handle(job)
        return True

    def worker(self, *names: str, concurrency: int = 1, grace: float = _GRACE_S) -> marram.Worker:
        """Return a Worker for these task queues, or for "default"; see marram.Worker."""
        queues = [self.queue(name) for name in dict.fromkeys(names or ["default"])]
        handlers = dict.fromkeys(queues, self._handle)
        return marram.Worker(handlers, concurrency=concurrency, grace=grace)

    def _handle(self, job: marram.Job[None]) -> None:
        """Run a job's task, and complete the job."""
        data = self._location.view.get(job.id)
        try:
            if data is None:
                raise _Missing(job.id)
            result = _read(job.id, data)
        except Exception as error:  # its record is missing, or its function was renamed
            self._fail(job, error)
            return
        has_attempts = job.attempt - job.releases <= self._attempts
        if has_attempts:
            self._start(result)
        pid = _pid()
        try:
            if not has_attempts:
                raise RuntimeError("its workers died")
            value = _call(result)
        except (Exception, SystemExit) as error:
            if _pid() != pid:  # a child that the task has forked
                raise
            result.errors.append(_error(error))
            # In this block, because receivers of task_finished log the exception being handled.
            self._finish(job, result, _Status.FAILED)
        else:
            _set(result, _return_value=value)
            self._finish(job, result, _Status.SUCCESSFUL)

    def _start(self, result: Any) -> None:
        now = timezone.now()
        _set(result, status=_Status.RUNNING, last_attempted_at=now)
        _set(result, started_at=result.started_at or now)
        result.worker_ids.append(f"{socket.gethostname()}/{_pid()}")
        self._location.view[result.id] = _written(result)
        _signals.task_started.send(type(self), task_result=result)

    def _finish(self, job: marram.Job[None], result: Any, status: Any) -> None:
        _set(result, status=status, finished_at=timezone.now())

        def end(transaction: marram.Transaction) -> None:
            self._location.view.on(transaction).put(job.id, _written(result), self._keep_s)
            job.done(on=transaction)

        self._location.db.run(end)
        _signals.task_finished.send(type(self), task_result=result)

    def _fail(self, job: marram.Job[None], error: Exception) -> None:
        """Mark a task that cannot be loaded as failed, so that no other worker takes it."""
        _logger.error("task %s cannot be run: %s", job.id, error)

        def end(transaction: marram.Transaction) -> None:
            view = self._location.view.on(transaction)
            data = view.get(job.id)
            if data is not None:
                record = json.loads(data)
                record["status"] = _Status.FAILED.value
                record["errors"].append(
                    [
                        f"{type(error).__module__}.{type(error).__qualname__}",
                        "".join(traceback.format_exception(error)),
                    ]
                )
                record["times"]["finished_at"] = timezone.now().isoformat()
                view.put(job.id, json.dumps(record).encode(), self._keep_s)
            job.done(on=transaction)

        self._location.db.run(end)


def _call(result: Any) -> Any:
    """Call the task's function, and return its value as it will be stored."""
    context = [_base.TaskContext(task_result=result)] if result.task.takes_context else []
    close_old_connections()
    try:
        return json.loads(json.dumps(result.task.call(*context, *result.args, **result.kwargs)))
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
        traceback="".join(traceback.format_exception(error)),
    )


def _written(result: Any) -> bytes:
    task = result.task
    times = {name: getattr(result, name) for name in _TIMES} | {"run_after": task.run_after}
    record = {
        "function": f"{task.func.__module__}.{task.func.__qualname__}",
        "queue_name": task.queue_name,
        "priority": task.priority,
        "backend": result.backend,
        "status": result.status.value,
        "value": result._return_value,
        "errors": [[error.exception_class_path, error.traceback] for error in result.errors],
        "times": {name: time and time.isoformat() for name, time in times.items()},
        **{name: getattr(result, name) for name in _PLAIN},
    }
    return json.dumps(record).encode()


def _read(id_: str, data: bytes) -> Any:
    record = json.loads(data)
    times = {name: time and datetime.fromisoformat(time) for name, time in record["times"].items()}
    task = import_string(record["function"]).using(
        priority=record.get("priority", 0),  # 0.4 stored none
        queue_name=record["queue_name"],
        backend=record["backend"],
        run_after=times.pop("run_after"),
    )
    found = _base.TaskResult(
        task=task,
        id=id_,
        status=_Status(record["status"]),
        backend=record["backend"],
        errors=[
            _base.TaskError(exception_class_path=kind, traceback=text)
            for kind, text in record["errors"]
        ],
        **times,
        **{name: record[name] for name in _PLAIN},
    )
    _set(found, _return_value=record["value"])
    return found


class _MainThread:
    """A Worker on a thread, which hands each task to the main thread.

    Only there can a task use signal.alarm() and asyncio.get_event_loop(), and only there does it
    see the thread-local state that the site has set up, such as the context of `decimal`.
    """

    def __init__(self, backend: MarramBackend, names: Sequence[str]) -> None:
        self._backend = backend
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()
        self._busy = threading.Lock()
        self._pid = _pid()
        handlers = {backend.queue(name): self._hand_over for name in dict.fromkeys(names)}
        self._worker = marram.Worker(handlers, grace=_GRACE_S)

    def run(self) -> None:
        """Run tasks until the process is to end."""
        for number in _STOP_SIGNALS:
            signal.signal(number, self._stop)
        threading.Thread(target=self._work, daemon=True).start()  # noqa: TID251 - as in _pid()
        with suppress(KeyboardInterrupt):
            while True:
                self._calls.get()()

    def _stop(self, number: int, _: object) -> None:
        """Begin the grace period. The next signal interrupts the task, which releases it."""
        if _pid() == self._pid:
            self._worker.stop()
            for each in _STOP_SIGNALS:
                signal.signal(each, signal.default_int_handler)
        else:  # a pool of forked processes is being terminated
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def _work(self) -> None:
        code = 0
        try:
            self._worker.run()
        except Exception:
            _logger.exception("the worker has failed")
            code = 1
        if self._busy.locked():  # the task has outlasted the grace period, and has been released
            with suppress(OSError):
                sys.stdout.flush()
            os._exit(code)
        self._calls.put(partial(sys.exit, code))

    def _hand_over(self, job: marram.Job[None]) -> None:
        ended: Future[None] = Future()
        with self._busy:
            self._calls.put(partial(self._handle, job, ended))
            ended.result()

    def _handle(self, job: marram.Job[None], ended: Future[None]) -> None:
        try:
            with job:
                self._backend._handle(job)
        except Exception as error:
            if _pid() != self._pid:
                raise
            ended.set_exception(error)
        else:
            ended.set_result(None)


def main() -> None:
    """Run tasks until SIGTERM or Ctrl-C."""
    import django

    parser = argparse.ArgumentParser(prog="python -m marram.adapters.django_tasks")
    parser.add_argument("--backend", default="default", help="its name in TASKS (%(default)s)")
    parser.add_argument(
        "--queue", action="append", default=[], help="a queue to work on; repeatable (default)"
    )
    arguments = parser.parse_args()
    django.setup()
    backend = import_module(_TASKS).task_backends[arguments.backend]
    _MainThread(backend, arguments.queue or ["default"]).run()


if __name__ == "__main__":
    main()
