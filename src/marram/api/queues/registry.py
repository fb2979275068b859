"""Registry: the tasks of one queue object, and the handler that runs them.

A job names its task, and a worker looks that name up here. It imports nothing, so a job can only
call a function that the worker's own code has registered. A job for any other name, or whose
arguments don't fit, counts as one that cannot be decoded (claims.py).

Not here: the stored form of a call (calls.py), and enqueueing one (tasks.py).
Threading: any thread.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Awaitable, Callable
from math import ceil
from typing import Any, Final
from weakref import WeakValueDictionary

from marram.api.queues.calls import Call, Function
from marram.api.queues.deliveries import NO_TASK, Delivery, Terms, delay_ms
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.arguments import Duration, to_seconds

_latest: Final[WeakValueDictionary[tuple[object, ...], Registry]] = WeakValueDictionary()
"""The Registry that last got each task in this process, by the store, the queue and the name."""


class Registry:
    """The tasks of a queue, by name. is_async: whether they are coroutine functions."""

    def __init__(self, *, is_async: bool) -> None:
        self._is_async = is_async
        self._functions: dict[str, Function] = {}
        self._terms: dict[str, Terms] = {}

    def add(
        self,
        call: Callable[..., Any],
        name: str | None,
        takes_job: bool,
        keep: Duration,
        terms: Terms,
    ) -> Function:
        """Register a function. terms: has its attempts and backoff. Raises InvalidArgument."""
        if not callable(call):
            raise InvalidType(f"a task must be a function, not {call!r:.60}; name it with name=")
        name = getattr(call, "__qualname__", "<lambda>") if name is None else name
        if not (isinstance(name, str) and name and name.isprintable()) or name.endswith("<lambda>"):
            raise InvalidArgument(f"the task {call!r:.60} needs a name=, in printable text")
        layers = call, inspect.unwrap(call)
        if inspect.isgeneratorfunction(call) or inspect.isasyncgenfunction(call):
            raise InvalidType(f"the task {name} yields, so it would never run")
        if self._is_async and not any(map(inspect.iscoroutinefunction, layers)):
            raise InvalidType(
                f"the task {name} is not an `async def`: use a queue of marram.open()"
            )
        if not self._is_async and inspect.iscoroutinefunction(call):
            raise InvalidType(f"the task {name} is an `async def`: use a queue of open_async()")
        former = self._functions.get(name)
        is_taken = former is not None and former.call != call and not _redefines(call, former.call)
        # Another object for the same queue counts too, because its jobs would call this function.
        key = terms.db._place, terms.name, name
        if is_taken or _latest.get(key, self)._has_from_another_module(name, call):
            raise InvalidArgument(f"the queue already has another task {name}: give one a name=")
        keep_ms = delay_ms(keep, "keep") or ceil(to_seconds(keep, "keep"))
        function = self._functions[name] = Function(call, name, takes_job, keep_ms)
        self._terms[name], _latest[key] = terms, self
        return function

    def decode(self, data: bytes) -> Call:
        """Return the call that a job's value names. Raises one of REFUSALS."""
        stored = json.loads(data)
        name = stored.get("task") if isinstance(stored, dict) else None
        if not isinstance(name, str):
            raise ValueError("the job is not a call of a task")
        if name not in self._functions:
            raise ValueError(f"{NO_TASK} {name!r:.200}")
        return self._functions[name].decode_call(stored)

    def run(self, as_job: Callable[[Delivery[Any]], object], job: Delivery[Any]) -> object:
        """Call a job's task, and give the job its result. as_job: Job or AsyncJob."""
        function, arguments, args, kwargs = job.value
        job.value, job.task, job.keep_ms = arguments, function.name, function.keep_ms
        job.retries = self._terms[function.name]
        first = []
        if function.takes_job:
            first.append(as_job(job))
            if function.returns_none:
                # The result is known in advance. Record it now, so that the task can call done().
                job.record = function.encode_result(None)
        value = function.call(*first, *args, **kwargs)
        if self._is_async:
            return _record_awaited(function, job, value)
        _record(function, job, value)
        return value

    def _has_from_another_module(self, name: str, call: Callable[..., Any]) -> bool:
        """Return whether an open handle has a task of this name from another module and file.

        A script that is also imported has two modules, and a notebook has a file for each cell.
        """
        if name not in self._functions or self._terms[name].db._resource.is_closing:
            return False
        new, old = inspect.unwrap(call), inspect.unwrap(self._functions[name].call)
        return (
            inspect.isfunction(new)
            and inspect.isfunction(old)
            and new.__module__ != old.__module__
            and new.__code__.co_filename != old.__code__.co_filename
        )


def _record(function: Function, job: Delivery[Any], value: object) -> None:
    if job.keep_ms and not job.has_ended:
        try:
            job.record = function.encode_result(value)
        except Exception:
            # Don't retry: the task has done its work, and would return the same unstorable result.
            job.may_retry = False
            raise


async def _record_awaited(
    function: Function, job: Delivery[Any], call: Awaitable[object]
) -> object:
    value = await call
    _record(function, job, value)
    return value


def _redefines(call: Callable[..., Any], former: Callable[..., Any]) -> bool:
    """Return whether `call` is a recompiled `former`, as in a notebook or after a reload.

    Two other cases have the same name, and return False. Closures and methods from one `def` share
    a code object. With two `def`s in one file, the first one's code is a constant of a running
    frame, which is defining the second.
    """
    new, old = inspect.unwrap(call), inspect.unwrap(former)
    if not (inspect.isfunction(new) and inspect.isfunction(old)) or new.__code__ is old.__code__:
        return False
    frame = inspect.currentframe()
    while frame is not None:
        if any(each is old.__code__ for each in frame.f_code.co_consts):
            return False
        frame = frame.f_back
    return (new.__module__, new.__qualname__) == (old.__module__, old.__qualname__)
