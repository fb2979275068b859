"""Routes: from the queues, handlers and tasks that a worker is given, to what a run needs of them.

Only this module looks inside a queue or a task.

Threading: pure functions, except that route_of() marks a queue that gets a handler.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from inspect import isasyncgenfunction, isfunction, isgeneratorfunction, ismethod, signature
from typing import Any, NamedTuple, TypeVar

from marram.api.codecs.values import Codec, encoded
from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.claims import Claims
from marram.api.queues.deliveries import Delivery, Terms
from marram.api.queues.queue import Queue
from marram.api.queues.tasks import AnyTask
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.arguments import NOT_GIVEN

J = TypeVar("J")


class Route(NamedTuple):
    """A queue as a run sees it. values: decodes its jobs. run: calls the program's function."""

    claims: Claims
    values: Codec[object]
    run: Callable[[Delivery[object]], object]


def handlers_of(given: object) -> Mapping[Any, Any]:
    """Return the first argument of a worker as a mapping. It has None for a queue of tasks."""
    if isinstance(given, Mapping):
        return given
    if isinstance(given, Queue | AsyncQueue | str) or not isinstance(given, Iterable):
        return {given: None}
    return dict.fromkeys(given)


def route_of(
    queue: AsyncQueue[Any],
    handler: Callable[[J], object] | None,
    as_job: Callable[[Delivery[Any]], J],
) -> Route:
    """Return the Route for a queue. as_job: Job or AsyncJob. Raises InvalidArgument."""
    if (tasks := queue._tasks) is not None:
        if handler is not None:
            raise InvalidArgument(f"the queue {queue.name!r} has tasks, so it takes no handler")
        return Route(
            queue._claims, Codec(queue._values.encode, tasks.decode), partial(tasks.run, as_job)
        )
    if not callable(handler):
        raise InvalidType(
            f"the queue {queue.name!r} has no tasks, and its handler is not a function: import "
            "the module that defines its tasks, or give a handler for each queue, as in "
            f"{{mails: send}}, not {handler!r:.60}"
        )
    if isgeneratorfunction(handler) or isasyncgenfunction(handler):
        raise InvalidType(f"the handler for {queue.name!r} yields, so it would never run")
    if not _takes_a_job(handler):
        raise InvalidType(f"the handler for {queue.name!r} must take one argument, the job")
    queue._has_handler = True
    return Route(queue._claims, queue._values, lambda job: handler(as_job(job)))


def check_distinct(queues: Iterable[AsyncQueue[Any]]) -> None:
    """Refuse a second object for a queue of tasks: each would take, and fail, the other's jobs."""
    seen: dict[tuple[int, str], AsyncQueue[Any]] = {}
    for queue in queues:
        first = seen.setdefault((id(queue._db), queue.name), queue)
        if first is not queue and (first._tasks or queue._tasks):
            raise InvalidArgument(
                f"this worker has two objects for the queue {queue.name!r}, and each knows only "
                "its own tasks: call db.queue() once, and import that queue where it is needed"
            )


def job_of(target: AsyncQueue[Any] | AnyTask, value: object) -> tuple[Terms, bytes]:
    """Return the queue and the value of a schedule's jobs. Raises InvalidArgument."""
    if isinstance(target, AnyTask):
        return target._scheduled({} if value is NOT_GIVEN else value)
    if target._tasks is not None:
        raise InvalidArgument(
            f"the queue {target.name!r} has tasks: schedule one of the tasks instead of the queue"
        )
    if value is NOT_GIVEN:
        raise InvalidType(f"a schedule for the queue {target.name!r} needs the value of its jobs")
    return target._terms, encoded(target._values, value, "job")


def _takes_a_job(handler: Callable[..., object]) -> bool:
    # Only a plain function is checked: a decorator may supply the arguments that seem missing.
    if not (isfunction(handler) or ismethod(handler)) or hasattr(handler, "__wrapped__"):
        return True
    try:
        signature(handler).bind(None)
    except (TypeError, ValueError):
        return False
    return True
