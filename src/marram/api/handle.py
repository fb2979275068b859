# Generated from aio_handle.py by tools/generate.py. Don't edit.
"""Handle: the type of all handles for threads, with their collections and recipes.

The methods on keys are in handles/operations.py. Those here build on them, and are the
same for every back end. Collections and recipes are imported on first use, so opening a store does
not load them.

Threading: as the back end.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, overload

from marram.api.recipes import leases
from marram.api.recipes.coroutines import timeout_of
from marram.api.recipes.retry import Retrying
from marram.commands.call import Call
from marram.errors import InvalidType
from marram.foundation.arguments import A_VIEW, Duration, check_key
from marram.foundation.native.stack import check_stack

if TYPE_CHECKING:
    from marram.api.codecs.values import Codec
    from marram.api.handles.elements import Hash, List, Set, SortedSet
    from marram.api.locks.lock import Lock
    from marram.api.memo.memoize import Memoize
    from marram.api.queues.queue import Queue
    from marram.api.typed.view import TypedDB

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
Upgrade = Callable[[Any], Any]


class Handle(Retrying):
    """A handle on one keyspace of a store, for threads: a directory, a server, etcd or PostgreSQL.

    Annotate with this class where any of them will do.
    """

    __slots__ = ()

    def close(self) -> None:
        check_stack()
        try:
            self._close(self._resource)
        finally:
            leases.forget(self)

    # -- collections -------------------------------------------------------------------------------

    def hash(self, key: bytes) -> Hash:
        """Return the hash at `key`; it is empty if the key is missing."""
        from marram.api.handles.elements import Hash

        return Hash(self._run, self._collection_key(key))

    def list(self, key: bytes) -> List:
        """Return the list at `key`; it is empty if the key is missing."""
        from marram.api.handles.elements import List

        return List(self._run, self._collection_key(key))

    def set(self, key: bytes, *value: Never) -> Set:
        """Return the set at `key`; it is empty if the key is missing. put() stores a value."""
        if value:
            raise InvalidType(
                f"set(key) returns a set: to store a value, call put() here or on {A_VIEW}"
            )
        from marram.api.handles.elements import Set

        return Set(self._run, self._collection_key(key))

    def sorted_set(self, key: bytes) -> SortedSet:
        """Return the sorted set at `key`; it is empty if the key is missing."""
        from marram.api.handles.elements import SortedSet

        return SortedSet(self._run, self._collection_key(key))

    def _collection_key(self, key: bytes) -> bytes:
        """Return the checked key. Raises Unsupported if the back end has no collections."""
        return check_key(key, self._limits[0])

    def _run(self, call: Call[T], /) -> T:
        """The primitive of collections: run a call of element_calls.py. Pickles name it."""
        self._refuse("collections")

    # -- recipes -----------------------------------------------------------------------------------

    def lock(
        self, name: str, ttl: Duration = 30.0, *, wait: bool = True, timeout: Duration | None = None
    ) -> Lock:
        """Return the lock with this name. It has one holder at a time, also across machines.

            with marram.open("example") as db:
                with db.lock("nightly"):
                    print(db.lock("nightly").acquire(timeout=0))  # False

        ttl: how long the lock stays taken after its holder has died, in seconds.
        wait, timeout: entering the block raises Locked if the lock is not free at once
        (wait=False), or within `timeout` seconds. By default it waits without a limit.

        lock.token is a fencing token: it grows with every holder, so the protected resource can
        refuse a smaller token than it has already seen.
        """
        from marram.api.locks.lock import Lock

        return Lock(self, name, ttl, timeout_of(wait, timeout))

    @overload
    def queue(
        self,
        name: str,
        value: type[V] | Codec[V],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> Queue[V]: ...
    @overload
    def queue(
        self,
        name: str,
        value: Literal["str"],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> Queue[str]: ...
    @overload
    def queue(
        self,
        name: str,
        value: Literal["bytes"],
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> Queue[bytes]: ...
    @overload
    def queue(
        self,
        name: str,
        value: Any = Any,
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> Queue[Any]: ...
    def queue(
        self,
        name: str,
        value: Any = Any,
        *,
        lease: Duration = 30.0,
        attempts: int | None = None,
        time_limit: Duration | None = None,
        backoff: Duration = 1.0,
    ) -> Queue[Any]:
        """Return the job queue with this name. Each job goes to one worker at a time.

            with marram.open("example") as db:
                mails = db.queue("mails", str)
                mails.put("ada@example.com")
                while job := mails.take(timeout=0):
                    with job:
                        print(job.value)  # ada@example.com

        `with job:` completes the job, or retries it after an exception. A job that is not
        completed is delivered again. To keep waiting for jobs, loop with `for job in mails`.

        value: the type of the jobs, as for typed(). By default a job is any of Python's plain data,
        and is stored as JSON if it comes back equal from that.
        lease: the seconds after which the job of a worker that died goes to another worker.
        attempts: how often a job is handed out before it becomes a dead letter. It is stored
        with the jobs that this object puts. Jobs that have none get the worker's, by default 5.
        time_limit: the seconds that a job taken through this object may run. Its lease is not
        renewed after that, and a Worker fails the attempt.
        backoff: the seconds before a job's first retry. They double with each further one.
        """
        from marram.api.codecs.values import value_codec
        from marram.api.queues.queue import Queue

        return Queue(self, name, value_codec(value), lease, attempts, time_limit, backoff)

    def queues(self) -> builtins.list[str]:
        """Return the sorted names of the queues that have jobs, results or schedules."""
        from marram.foundation.coding.queue_keys import QUEUES, name_of, root_of

        names, start = [], QUEUES
        while found := [key for key, _ in self.scan(QUEUES, start, limit=1)]:
            name = name_of(found[0])
            names += [] if name is None else [name]
            start = found[0] + b"\0" if name is None else root_of(name) + b"\xff"
        return sorted(names)

    def memoize(
        self,
        ttl: Duration | None = None,
        *,
        key: Callable[..., object] | None = None,
        ignore: Sequence[str] = (),
        name: str | None = None,
        version: int | str = 0,
        value: Any = None,
        hold: Duration = 30.0,
        track_code: bool = True,
        allow_pickle: bool = False,
    ) -> Memoize:
        """Return a decorator that caches a function's results in the store.

            with marram.open("example") as db:
                @db.memoize(ttl=60)
                def square(n: int) -> int:
                    print("computing", n)  # computing 12
                    return n * n

                print(square(12), square(12))  # 144 144

        If several callers need the same result, one computes it and the others wait. The arguments
        count by their content, and so does what is bound into the function, such as its closure.
        The return annotation sets the format of the results; without one it is "auto". The
        manual's page "Types" has the types of both. A bound value that cannot count, such as a
        client, raises InvalidType unless `ignore` names it.
        The decorated function gets a forget() with the same arguments, and forget_all().

        ttl: how long a result is kept, in seconds.
        key: is called with the function's arguments. Its result replaces them in the cache key.
        ignore: the names of arguments, bound values and globals that don't affect the result.
        name: identifies the function, in place of its module and name.
        version: changing it invalidates all results.
        value: a codec to use in place of the return annotation.
        hold: the seconds after which another caller takes over from one that died while computing.
        track_code: a result is served only to the code that has computed it, which includes the
        program's own functions, classes and constants that this function uses. With False, results
        outlast every edit, until `version` changes.
        allow_pickle: pickle the results, and hash the pickles of the arguments, that would be
        refused. A program that can write to the store can then run code in this one.
        """
        from marram.api.memo.memoize import Memoize

        return Memoize(self, ttl, ignore, name, version, value, hold, key, track_code, allow_pickle)

    @overload
    def dict(
        self, name: str, value: type[V] | Codec[V], *, upgrade: Upgrade | None = None
    ) -> TypedDB[str, V]: ...
    @overload
    def dict(
        self, name: str, value: Literal["str"], *, upgrade: Upgrade | None = None
    ) -> TypedDB[str, str]: ...
    @overload
    def dict(
        self, name: str, value: Literal["bytes"], *, upgrade: Upgrade | None = None
    ) -> TypedDB[str, bytes]: ...
    @overload
    def dict(
        self, name: str, value: Any = "auto", *, upgrade: Upgrade | None = None
    ) -> TypedDB[str, Any]: ...
    def dict(
        self, name: str, value: Any = "auto", *, upgrade: Upgrade | None = None
    ) -> TypedDB[str, Any]:
        """Return the durable dict with this name, which maps `str` keys to Python's data.

            with marram.open("example") as db:
                users = db.dict("users")
                users.put("ada", {"born": 1815})
                print(users.get("ada"))  # {'born': 1815}

        dict("users", value) is short for typed(str, value, prefix="users/").

        value: the type or format of the values, as for typed(). By default they may be numbers,
        strings, tuples, sets, dates and other plain data, and come back exactly.
        upgrade: converts the stored data of an older class at each read, as for typed().

        Raises InvalidArgument if the name is empty, has a "/", or is one of marram's own.
        """
        from marram.api.typed.coding import prefix_of

        return self.typed(str, value, prefix_of(name), upgrade=upgrade)

    @overload
    def typed(
        self,
        key: type[K] | Codec[K],
        value: type[V] | Codec[V],
        prefix: bytes | str = b"",
        *,
        upgrade: Upgrade | None = None,
    ) -> TypedDB[K, V]: ...
    @overload
    def typed(
        self,
        key: type[K] | Codec[K],
        value: Literal["str"],
        prefix: bytes | str = b"",
        *,
        upgrade: Upgrade | None = None,
    ) -> TypedDB[K, str]: ...
    @overload
    def typed(
        self,
        key: type[K] | Codec[K],
        value: Literal["bytes"],
        prefix: bytes | str = b"",
        *,
        upgrade: Upgrade | None = None,
    ) -> TypedDB[K, bytes]: ...
    @overload
    def typed(
        self,
        key: type[K] | Codec[K],
        value: Any,
        prefix: bytes | str = b"",
        *,
        upgrade: Upgrade | None = None,
    ) -> TypedDB[K, Any]: ...
    @overload
    def typed(
        self, key: str, value: Any, prefix: bytes | str = b"", *, upgrade: Upgrade | None = None
    ) -> TypedDB[Any, Any]: ...
    def typed(
        self, key: Any, value: Any, prefix: bytes | str = b"", *, upgrade: Upgrade | None = None
    ) -> TypedDB[Any, Any]:
        """Return a view of this store with typed keys and values, as an ordered mapping.

            with marram.open("example") as db:
                prices = db.typed(tuple[str, int], float, prefix="prices/")
                prices.put(("tea", 2026), 3.5)
                print([row for row in prices.scan()])  # [(('tea', 2026), 3.5)]

        key: the type of the keys, such as str, int or tuple[str, date].
        value: a format, such as "auto" or "json", or a type, such as list[str] or a dataclass.
        The manual's page "Types" has all that work as keys and as values.
        prefix: what all keys of the view start with; it sees no other keys. End it with a "/",
        because the view "user" also has the keys of the view "users". The keys of locks, queues
        and memoized results belong to no view, unless its prefix begins like them.
        upgrade: gets the stored data of each value that is read, before it is checked: for a class,
        a dict of all stored fields. It returns the data for today's class, or changes it in place.
        It must leave today's data as it is, or writes raise InvalidType.

        `key` and `value` may also be a marram.Codec, which is a pair of functions. Raises
        InvalidType if there is no codec for a type, and Unsupported if a package is missing.
        A write that would lose data, such as a masked secret, raises InvalidType.
        """
        from marram.api.typed.coding import codecs_of
        from marram.api.typed.view import TypedDB

        return TypedDB(self, *codecs_of(key, value, prefix, upgrade))
