"""The recipes for threads, generated from methods.py, lock.py, queue.py and jobs.py.

Edit those files, then run `python tools/generate.py`. Only the part above the marked line is
written by hand. The other modules of this folder are imported on first use, so opening a store does
not load them.

Threading: Recipes as its handle; a queue from any thread; a lock or a job by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Generic, Literal, Self, TypeVar, overload

from marram.api.recipes import steps
from marram.foundation.arguments import NOT_GIVEN, Duration

if TYPE_CHECKING:
    from marram.api.recipes.codecs import Codec
    from marram.api.recipes.jobs import AsyncJob
    from marram.api.recipes.lock import AsyncLock
    from marram.api.recipes.memo import Memoize
    from marram.api.recipes.queue import AsyncQueue, Counts, Entry
    from marram.api.recipes.typed import TypedDB

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
Tx = TypeVar("Tx")


class Recipes(Generic[Tx]):
    """The recipe methods of a blocking handle. Tx: the type of its transactions."""

    __slots__ = ()

    def run(self, function: Callable[[Tx], T], attempts: int = 50) -> T:
        """Call `function` with a transaction, commit it, and return the function's result.

        After a conflict the function is called again, with a growing pause between attempts, so its
        other side effects must be safe to repeat. Raises Conflict if all `attempts` conflict. If
        the function raises, nothing is written and the exception is passed on.
        """
        from marram.api.recipes.retry import run

        result: T = steps.finished(run(self, function, attempts))
        return result

    # -- generated from here on --

    def lock(
        self, name: str, ttl: Duration = 30.0, *, wait: bool = True, timeout: Duration | None = None
    ) -> Lock:
        """`with db.lock("nightly") as lock`: a lock with one holder, also across machines.

        ttl: how long the lock stays taken after its holder has died, in seconds.
        wait, timeout: entering the block raises Locked if the lock is not free at once
        (wait=False), or within `timeout` seconds. By default it waits without a limit.

        lock.token is a fencing token: it grows with every holder, so the protected resource can
        refuse a smaller token than it has already seen.
        """
        from marram.api.recipes.lock import AsyncLock, timeout_of

        return Lock(AsyncLock(self, name, ttl, timeout_of(wait, timeout)))

    @overload
    def queue(
        self,
        name: str,
        value: type[V] | Codec[V],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
    ) -> Queue[V]: ...

    @overload
    def queue(
        self,
        name: str,
        value: Literal["str"],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
    ) -> Queue[str]: ...

    @overload
    def queue(
        self,
        name: str,
        value: Literal["bytes"],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
    ) -> Queue[bytes]: ...

    @overload
    def queue(
        self, name: str, value: Any = "json", *, lease: Duration = 30.0, attempts: int | None = None
    ) -> Queue[Any]: ...

    def queue(
        self, name: str, value: Any = "json", *, lease: Duration = 30.0, attempts: int | None = None
    ) -> Queue[Any]:
        """`for job in db.queue("mails", Mail)`: a work queue; each job goes to one worker.

        value: the type of the jobs, as for typed().
        lease: the seconds after which the job of a worker that died goes to another worker.
        attempts: how often a job is handed out before it becomes a dead letter. It is stored
        with the jobs that this object puts. Jobs that have none get the worker's, by default 5.
        """
        from marram.api.recipes.codecs import value_codec
        from marram.api.recipes.queue import AsyncQueue

        return Queue(AsyncQueue(self, name, value_codec(value), lease, attempts))

    def memoize(
        self,
        ttl: Duration | None = None,
        *,
        ignore: Sequence[str] = (),
        name: str | None = None,
        version: int | str = 0,
        value: Any = None,
        hold: Duration = 30.0,
    ) -> Memoize:
        """`@db.memoize(ttl=60)`: cache a function's results in the store.

        If several callers need the same result, one computes it and the others wait. Arguments may
        be numbers, strings, bytes, dates, dataclasses, enums, and lists, tuples, dicts and sets of
        these. The result is decoded according to the return annotation; typed() lists the supported
        types. The decorated function gets a forget() with the same arguments.

        ttl: how long a result is kept, in seconds.
        ignore: the names of arguments that don't affect the result.
        name: identifies the function, in place of its module and name.
        version: changing it invalidates all results.
        value: a codec to use in place of the return annotation.
        hold: the seconds after which another caller takes over from one that died while computing.
        """
        from marram.api.recipes.memo import Memoize

        return Memoize(self, ttl, ignore, name, version, value, hold)

    @overload
    def typed(
        self, key: type[K] | Codec[K], value: type[V] | Codec[V], prefix: bytes | str = b""
    ) -> TypedDB[K, V]: ...

    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Literal["str"], prefix: bytes | str = b""
    ) -> TypedDB[K, str]: ...

    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Literal["bytes"], prefix: bytes | str = b""
    ) -> TypedDB[K, bytes]: ...

    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Any, prefix: bytes | str = b""
    ) -> TypedDB[K, Any]: ...

    @overload
    def typed(self, key: str, value: Any, prefix: bytes | str = b"") -> TypedDB[Any, Any]: ...

    def typed(self, key: Any, value: Any, prefix: bytes | str = b"") -> TypedDB[Any, Any]:
        """Return a view of this store with typed keys and values, as an ordered mapping.

        key: str, bytes, int, float, datetime, date, UUID, or a tuple[...] of these.
        value: "json", "msgpack", "str", "bytes", "numpy", or a type: int, list[str],
        NDArray[float32], a dataclass, a class of pydantic or msgspec, and the like.
        prefix: what all keys of the view start with; it sees no other keys.

        `key` and `value` may also be a marram.Codec, which is a pair of functions. Raises
        InvalidType if there is no codec for a type, and Unsupported if a package is missing.
        """
        from marram.api.recipes.coded import codecs_of
        from marram.api.recipes.typed import TypedDB

        return TypedDB(self, *codecs_of(key, value, prefix))


class Lock:
    """A fair lock; `with` acquires and releases it. It is not reentrant."""

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncLock) -> None:
        """Use lock() of a handle."""
        self._waited = waited

    @property
    def key(self) -> bytes:
        """The holder's key, which exists for as long as the lock is held; b"" after release."""
        return self._waited.key

    @property
    def name(self) -> str:
        """The lock's name."""
        return self._waited.name

    @property
    def token(self) -> int:
        """The fencing token: higher than that of every earlier holder; 0 while not held."""
        return self._waited.token

    def acquire(
        self, timeout_s: Duration | None = NOT_GIVEN, *, timeout: Duration | None = NOT_GIVEN
    ) -> bool:
        """Wait for the lock; return True once it is held, or False after `timeout` seconds.

        timeout: 0 does not wait, and None waits without a limit. The default is what lock() was
        given. timeout_s: its former name.

        Raises InvalidArgument if this object already has the lock.
        """
        return steps.finished(self._waited.acquire(timeout_s, timeout=timeout))

    def renew(self) -> None:
        """Extend the lock to a full TTL from now. Raises LockLost if it is no longer held."""
        steps.finished(self._waited.renew())

    def release(self) -> None:
        """Release the lock. Raises LockLost if it had expired, or was not held."""
        steps.finished(self._waited.release())

    def __enter__(self) -> Self:
        steps.finished(self._waited.__aenter__())
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        steps.finished(self._waited.__aexit__(kind, *_))


class Queue(Generic[V]):
    """A durable queue of jobs of one type; `for job in queue` takes them one by one."""

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncQueue[V]) -> None:
        """Use queue() of a handle."""
        self._waited = waited

    @property
    def name(self) -> str:
        """The queue's name."""
        return self._waited.name

    def put(
        self, value: V, delay: Duration = 0, on: Any = None, *, attempts: int | None = None
    ) -> str:
        """Add a job, and return its id.

        delay: the seconds until the job can be taken.
        on: a transaction or batch; the job is added if and only if that commits.
        attempts: for this job, in place of the queue's.

        Raises InvalidType if `value` is not of the queue's type.
        """
        return steps.finished(self._waited.put(value, delay, on, attempts=attempts))

    @overload
    def take(self) -> Job[V]: ...

    @overload
    def take(self, timeout_s: Duration | None) -> Job[V] | None: ...

    @overload
    def take(
        self, timeout_s: Duration | None = ..., *, timeout: Duration | None
    ) -> Job[V] | None: ...

    def take(
        self, timeout_s: Duration | None = NOT_GIVEN, *, timeout: Duration | None = None
    ) -> Job[V] | None:
        """Wait for the next job and return it, or return None after `timeout` seconds.

        timeout: 0 does not wait, and None waits without a limit. timeout_s: its former name.

        While the server is away, this keeps trying. It raises the last error, such as
        ConnectionLost, only if the server is still away at the timeout.

        Raises WrongType if the job's value is not of the queue's type. That counts as a failed
        attempt, and the job is returned to the queue as by retry().
        """
        found = steps.finished(self._waited.take(timeout_s, timeout=timeout))
        return None if found is None else Job(found)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Job[V]:
        return Job(steps.finished(self._waited.__anext__()))

    def counts(self) -> Counts:
        """Return the number of jobs in each state."""
        return steps.finished(self._waited.counts())

    def entries(self, state: str | None = None, limit: int = 100) -> list[Entry[V]]:
        """List up to `limit` jobs without taking them: by state, and in each the oldest first.

        state: list only the "ready", "delayed", "taken" or "dead" jobs. Delayed jobs are in the
        order in which they are due. Raises WrongType if a value is not of the queue's type.
        """
        return steps.finished(self._waited.entries(state, limit))

    def revive(self, job_id: str) -> bool:
        """Give a dead job one more attempt. Return False if no dead job has this id."""
        return steps.finished(self._waited.revive(job_id))

    def drop(self, job_id: str) -> bool:
        """Delete a job in any state. Return False if no job has this id.

        A worker that has the job gets JobLost when it tries to complete it.
        """
        return steps.finished(self._waited.drop(job_id))

    def __repr__(self) -> str:
        return repr(self._waited).replace("Async", "", 1)


class Job(Generic[V]):
    """A taken job. `with job` calls done() at the end, or retry() after an exception."""

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncJob[V]) -> None:
        """Use take() of a queue."""
        self._waited = waited

    @property
    def value(self) -> V:
        """The value that was passed to put()."""
        return self._waited.value

    @property
    def attempt(self) -> int:
        """1 for the first delivery, and higher for each later one; usable as a fencing token."""
        return self._waited.attempt

    @property
    def id(self) -> str:
        """The id that put() returned."""
        return self._waited.id

    def done(self, on: Any = None) -> None:
        """Complete the job, which deletes it from the queue.

        on: a transaction; the job is completed if and only if that commits. A batch won't do.

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        steps.finished(self._waited.done(on))

    def retry(self, delay: Duration | None = None, reason: str = "") -> None:
        """Return the job to the queue. If its attempts are used up, it becomes a dead letter.

        delay: the seconds until it can be taken again. None doubles the delay with each attempt:
            1, 2, 4, ... seconds, up to an hour.
        reason: why it failed, as shown by the queue's entries().

        Raises JobLost if the job has been requeued, dropped or ended meanwhile.
        """
        steps.finished(self._waited.retry(delay, reason))

    def renew(self) -> None:
        """Extend the lease to its full length from now. Raises JobLost if it has been lost."""
        steps.finished(self._waited.renew())

    def __enter__(self) -> Self:
        steps.finished(self._waited.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, *_: object
    ) -> None:
        steps.finished(self._waited.__aexit__(kind, error, *_))

    def __repr__(self) -> str:
        return repr(self._waited).replace("Async", "", 1)
