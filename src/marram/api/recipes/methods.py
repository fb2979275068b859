"""The methods that asynchronous handles get from the shelf; blocking.py has them for threads.

Owns their signatures and types; the work is in the modules beside this one, which are imported when
it is used: opening a store loads none of them.

Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, overload

if TYPE_CHECKING:
    from marram.api.recipes.codecs import Codec
    from marram.api.recipes.lock import AsyncLock
    from marram.api.recipes.memo import Memoize
    from marram.api.recipes.queue import AsyncQueue
    from marram.api.recipes.typed import AsyncTypedDB

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
Tx = TypeVar("Tx")


class AsyncRecipes(Generic[Tx]):
    """For a handle whose methods are awaited."""

    __slots__ = ()

    @overload
    async def run(self, function: Callable[[Tx], Awaitable[T]], attempts: int = 50) -> T: ...
    @overload
    async def run(self, function: Callable[[Tx], T], attempts: int = 50) -> T: ...
    async def run(self, function: Callable[[Tx], Any], attempts: int = 50) -> Any:
        """Call `function`, a coroutine function maybe, with a transaction and commit; as DB.run().

        Again, if another writer came first. Raises Conflict, and what the function raises.
        """
        from marram.api.recipes.running import run

        return await run(self, function, attempts)

    def lock(self, name: str, ttl: float = 30.0) -> AsyncLock:
        """`async with db.lock("nightly") as lock`: one holder at a time, also among machines.

        ttl: how long it stays taken if its holder dies, seconds. lock.token grows with every
        holder: what the lock guards can refuse a smaller one than it has seen.
        """
        from marram.api.recipes.lock import AsyncLock

        return AsyncLock(self, name, ttl)

    @overload
    def queue(
        self, name: str, value: type[V] | Codec[V], *, lease: float = 30.0, attempts: int = 5
    ) -> AsyncQueue[V]: ...
    @overload
    def queue(
        self, name: str, value: Literal["str"], *, lease: float = 30.0, attempts: int = 5
    ) -> AsyncQueue[str]: ...
    @overload
    def queue(
        self, name: str, value: Literal["bytes"], *, lease: float = 30.0, attempts: int = 5
    ) -> AsyncQueue[bytes]: ...
    @overload
    def queue(
        self, name: str, value: Any = "json", *, lease: float = 30.0, attempts: int = 5
    ) -> AsyncQueue[Any]: ...
    def queue(
        self, name: str, value: Any = "json", *, lease: float = 30.0, attempts: int = 5
    ) -> AsyncQueue[Any]:
        """`async for job in db.queue("mails", Mail)`: jobs, each one worker's until it is done.

        value: the type of the jobs, as typed() has them. lease: seconds until another worker gets
        the job of one that died. attempts: how often a job is given before it counts as dead.
        """
        from marram.api.recipes.codecs import value_codec
        from marram.api.recipes.queue import AsyncQueue

        return AsyncQueue(self, name, value_codec(value), lease, attempts)

    def memoize(
        self,
        ttl: float | None = None,
        *,
        ignore: Sequence[str] = (),
        name: str | None = None,
        version: int | str = 0,
        value: Any = None,
        hold: float = 30.0,
    ) -> Memoize:
        """`@db.memoize(ttl=60)`: keep a function's results; one caller computes, the others wait.

        Arguments are numbers, strings, bytes, dates, dataclasses, enums, and lists, tuples, dicts
        and sets of them. The result is read as the return annotation says (typed() has the types).
        ttl: seconds that a result is kept. ignore: arguments that do not matter. name: in place of
        the function's module and name. version: another one drops all results. value: a codec, in
        place of the annotation. hold: seconds until another caller takes over from one that died.
        The function has forget() with the same arguments.
        """
        from marram.api.recipes.memo import Memoize

        return Memoize(self, ttl, ignore, name, version, value, hold)

    @overload
    def typed(
        self, key: type[K] | Codec[K], value: type[V] | Codec[V], prefix: bytes | str = b""
    ) -> AsyncTypedDB[K, V]: ...
    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Literal["str"], prefix: bytes | str = b""
    ) -> AsyncTypedDB[K, str]: ...
    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Literal["bytes"], prefix: bytes | str = b""
    ) -> AsyncTypedDB[K, bytes]: ...
    @overload
    def typed(
        self, key: type[K] | Codec[K], value: Any, prefix: bytes | str = b""
    ) -> AsyncTypedDB[K, Any]: ...
    @overload
    def typed(self, key: str, value: Any, prefix: bytes | str = b"") -> AsyncTypedDB[Any, Any]: ...
    def typed(self, key: Any, value: Any, prefix: bytes | str = b"") -> AsyncTypedDB[Any, Any]:
        """A view of this store with typed keys and values, as a mapping that keeps its order.

        key: str, int, bytes, or a tuple[...] of these. value: "json", "msgpack", "str", "bytes", a
        dataclass, a class of pydantic or msgspec; either may be a marram.Codec, two functions.
        prefix: what the view's keys begin with; it sees no others.
        Raises InvalidType: there is no codec for it; Unsupported: a package is missing.
        """
        from marram.api.recipes.typed import AsyncTypedDB, codecs_of

        return AsyncTypedDB(self, *codecs_of(key, value, prefix))
