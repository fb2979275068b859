"""A worker process of `marram queue work`: it imports the program's worker, and runs it.

A mistake in MODULE:NAME, and an error of marram's, is printed as one line. Any other exception
is the program's own, and keeps its traceback.

Not here: what the parent does with the reports (supervisor.py).
Threading: the main thread; the worker reports its deadlines from the threads of its handlers.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from inspect import isawaitable, signature
from typing import NoReturn

from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.outages import logger
from marram.api.queues.queue import Queue
from marram.api.queues.tasks import AnyTask
from marram.api.queues.workers.aio_worker import AsyncWorker
from marram.api.queues.workers.plan import Plan
from marram.api.queues.workers.worker import Worker
from marram.cli.queues.supervisor import Report
from marram.errors import Error, WorkerStuck
from marram.foundation.env import posix_env
from marram.foundation.env.supervised import Supervision


def main() -> None:
    """Run the worker that the parent has named."""
    parent = Supervision()
    name, until_empty = parent.arguments[0], parent.arguments[1] == "1"
    named = _import(name)
    try:
        made = named() if callable(named) else named
        if isinstance(made, Worker | Queue):
            worker = made if isinstance(made, Worker) else Worker(made)
            with _supervised(worker._plan, parent):
                worker.run(until_empty=until_empty, signals=False)
        elif isinstance(made, AsyncWorker | AsyncQueue) or isawaitable(made):
            asyncio.run(_run_async(made, parent, until_empty))
        else:
            _refuse(f"{name} must return a marram.Worker or a queue of tasks, not {made!r:.60}")
    except Error as error:
        sys.exit(f"Error: {name}: {error}")


async def _run_async(made: object, parent: Supervision, until_empty: bool) -> None:
    made = await made if isawaitable(made) else made
    worker = AsyncWorker(made) if isinstance(made, AsyncQueue) else made
    if not isinstance(worker, AsyncWorker):
        _refuse(f"a coroutine function must return a marram.AsyncWorker, not {worker!r:.60}")
    with _supervised(worker._plan, parent):
        await worker.run(until_empty=until_empty, signals=False)


def _import(name: str) -> object:
    """Import MODULE:NAME, which is a queue, a worker, or a function without arguments."""
    module_name, _, attribute = name.partition(":")
    sys.path.insert(0, os.getcwd())
    try:
        module = import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # the module is there, and imports a missing one
        _refuse(f"there is no module {module_name!r} in {os.getcwd()} or on Python's path")
    named: object = getattr(module, attribute, None)
    advice = "name a queue of tasks, a Worker, or a function that returns one"
    if isinstance(named, Queue | AsyncQueue | Worker | AsyncWorker):
        return named
    if not callable(named) or isinstance(named, AnyTask):
        _refuse(f"{module!r} has no queue or worker {attribute!r}; {advice}")
    try:
        signature(named).bind()
    except (TypeError, ValueError):
        _refuse(f"{name} needs arguments; {advice}")
    return named


@contextmanager
def _supervised(plan: Plan, parent: Supervision) -> Iterator[None]:
    """Wrap a worker's run: report its state and deadlines to the parent, which can stop it."""
    plan.check()
    if not logging.root.handlers:  # otherwise the program has configured logging
        logging.basicConfig(format="%(asctime)s worker %(process)d %(levelname)s %(message)s")
        logger.setLevel(logger.level or logging.INFO)
    plan.owns_process = True
    plan.max_jobs = int(parent.arguments[2]) or None
    plan.on_spent = lambda: parent.report(Report.SPENT, posix_env().monotonic_ns())
    plan.on_empty = lambda: parent.report(Report.EMPTY, 0)
    plan.on_deadline = lambda at_ns: parent.report(Report.DEADLINE, at_ns or 0)
    parent.on_stop(plan.stop)
    parent.report(Report.RUNNING, plan.grace_ns)
    try:
        yield
    except WorkerStuck:
        # The error is already logged. Use os._exit(), because an orderly exit would wait for the
        # stuck handler's task or thread pool.
        logging.shutdown()
        sys.stdout.flush()
        os._exit(1)
    finally:
        parent.report(Report.ENDING, posix_env().monotonic_ns())


def _refuse(message: str) -> NoReturn:
    print(f"Error: {message}", file=sys.stderr)
    sys.exit(2)


if __name__ == "__main__":
    main()
