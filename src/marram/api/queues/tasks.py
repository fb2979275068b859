"""Task and AsyncTask: what `@queue.task` makes of a function.

A call that is enqueued is an ordinary job, so all that holds for jobs holds for tasks.

Not here: running a task (registry.py), and its result (results.py).
Threading: any thread or task; the objects don't change.
"""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from functools import partial, update_wrapper
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Generic,
    NamedTuple,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    overload,
)

from marram.api.queues.deliveries import Terms
from marram.api.queues.ids import checked_attempts
from marram.api.queues.results import AsyncTaskResult, TaskResult
from marram.api.recipes.coroutines import Writer, finished
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.arguments import Duration

if TYPE_CHECKING:
    from marram.api.queues.aio_jobs import AsyncJob
    from marram.api.queues.calls import Function

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class Options(NamedTuple):
    """The options of put()."""

    delay: Duration = 0
    on: Writer | None = None
    attempts: int | None = None
    unique: str | None = None
    ahead: Duration = 0


_DEFAULTS: Final = Options()


class _Queue(Protocol):
    """What a task needs of the AsyncQueue that has made it."""

    _terms: Terms

    async def put(
        self,
        value: bytes,
        delay: Duration,
        on: Writer | None,
        *,
        attempts: int | None,
        unique: str | None,
        ahead: Duration,
    ) -> str: ...


class _Job(Protocol):
    """A Job, as type checkers tell it from an AsyncJob and from a task's other arguments."""

    def renew(self) -> None: ...

    @property
    def should_stop(self) -> bool: ...


class AnyTask:
    """What both kinds of task share."""

    def __init__(self, queue: _Queue, function: Function, options: Options = _DEFAULTS) -> None:
        """Use task() of a queue."""
        self._queue = queue
        self._function = function
        self._options = options
        # In a copy that using() has made, this is the task without options.
        self._original: AnyTask | None = None
        update_wrapper(self, function.call, updated=())

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._function.call(*args, **kwargs)

    @property
    def name(self) -> str:
        """The name by which its jobs call it."""
        return self._function.name

    def using(
        self,
        *,
        delay: Duration | None = None,
        on: Writer | None = None,
        attempts: int | None = None,
        unique: str | None = None,
        ahead: Duration | None = None,
    ) -> Self:
        """Return this task with options for enqueue(), which are those of the queue's put().

        unique: each task has its own unique keys. If a call with this key is already waiting,
        enqueue() adds no job, and returns the result of that call.
        """
        given = zip((delay, on, attempts, unique, ahead), self._options, strict=True)
        options = Options._make(former if new is None else new for new, former in given)
        copy = type(self)(self._queue, self._function, options)
        copy._original = self._original or self
        return copy

    def __repr__(self) -> str:
        queue = self._queue._terms.name
        return f"<marram.{type(self).__name__} {self.name} of the queue {queue!r}>"

    def __reduce__(self) -> str | tuple[object, ...]:
        """Pickle it by its name in its module, as the function would be, and its options."""
        # A copy of the transaction or batch would never be committed, and its jobs would be lost.
        if self._options.on is not None:
            raise InvalidType(f"the task {self.name} cannot be pickled or copied with on=")
        if self._original is not None:
            return partial(self._original.using, **self._options._asdict()), ()
        return getattr(self, "__qualname__", self.name)

    def _scheduled(self, kwargs: object) -> tuple[Terms, bytes]:
        """Return the queue and the value of a schedule's jobs. Raises InvalidArgument."""
        if self._options._replace(attempts=None) != _DEFAULTS:
            raise InvalidArgument("of the options of using(), a schedule takes only attempts=")
        if not isinstance(kwargs, Mapping):
            raise InvalidType(f"give the arguments of {self.name}() as a dict, not {kwargs!r:.60}")
        terms = self._queue._terms
        attempts = checked_attempts(self._options.attempts) or terms.attempts
        return terms._replace(attempts=attempts), self._function.encode_call((), kwargs)

    async def _put(self, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
        delay, on, attempts, unique, ahead = self._options
        if isinstance(unique, str):
            unique = f"{self.name}\0{unique}"
        data = self._function.encode_call(args, kwargs)
        return await self._queue.put(data, delay, on, attempts=attempts, unique=unique, ahead=ahead)


class Task(AnyTask, Generic[P, R_co]):
    """A function that workers can run. Calling it still runs the function, here and now."""

    @overload
    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    @overload
    def __call__(self, job: _Job, /, *args: P.args, **kwargs: P.kwargs) -> R_co: ...
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return super().__call__(*args, **kwargs)

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskResult[R_co]:
        """Add a job that calls the function with these arguments.

        Raises InvalidType if they don't fit its signature or its annotations.
        """
        return TaskResult(self._queue._terms, self._function, finished(self._put(args, kwargs)))

    def get_result(self, result_id: str) -> TaskResult[R_co]:
        """Return the result with this id, with its present status.

        Raises NotFound if the job was dropped, its result has expired, or it is another task's.
        """
        result: TaskResult[R_co] = TaskResult(self._queue._terms, self._function, result_id)
        result.refresh()
        return result


class AsyncTask(AnyTask, Generic[P, R_co]):
    """A coroutine function that an AsyncWorker can run. See Task."""

    @overload
    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]: ...
    @overload
    def __call__(
        self, job: AsyncJob[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R_co]: ...
    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return super().__call__(*args, **kwargs)

    async def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncTaskResult[R_co]:
        """Add a job that calls the function with these arguments; see Task.enqueue()."""
        return AsyncTaskResult(self._queue._terms, self._function, await self._put(args, kwargs))

    async def get_result(self, result_id: str) -> AsyncTaskResult[R_co]:
        """Return the result with this id, with its present status; see Task.get_result()."""
        result: AsyncTaskResult[R_co]
        result = AsyncTaskResult(self._queue._terms, self._function, result_id)
        await result.refresh()
        return result
