"""The iterators that watch() of a typed view returns: a handle's watch, with its events decoded.

Not here: what an event becomes (coding.py).
Threading: as the watch inside.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, Generic, Self

from marram.api.typed.coding import K, TypedEvent, V
from marram.foundation.coding.event import Event

if TYPE_CHECKING:
    from marram.api.handles.aio_watch import AsyncWatch
    from marram.api.handles.watch import Watch


class TypedWatch(Generic[K, V]):
    """An iterator over a view's changes as they are committed. close() or `with` ends it."""

    __slots__ = ("_read", "_watch")

    def __init__(self, watch: Watch, read: Callable[[Event], TypedEvent[K, V] | None]) -> None:
        """Use watch() of a view."""
        self._watch = watch
        self._read = read

    @property
    def position(self) -> str:
        """Where watch(after=...) resumes; see Watch.position."""
        return self._watch.position

    def close(self) -> None:
        """End the iteration, also for a reader that waits for the next event; idempotent."""
        self._watch.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> TypedEvent[K, V]:
        while (event := self._read(next(self._watch))) is None:
            pass
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


class AsyncTypedWatch(Generic[K, V]):
    """Like TypedWatch, for `async for`. `await` and `async with` start it, and raise LogGone."""

    __slots__ = ("_read", "_watch")

    def __init__(self, watch: AsyncWatch, read: Callable[[Event], TypedEvent[K, V] | None]) -> None:
        """Use watch() of a view."""
        self._watch = watch
        self._read = read

    @property
    def position(self) -> str:
        """Where watch(after=...) resumes; see Watch.position."""
        return self._watch.position

    def close(self) -> Awaitable[None]:
        """End the iteration at once; idempotent. Awaiting the result is optional."""
        return self._watch.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TypedEvent[K, V]:
        while (event := self._read(await anext(self._watch))) is None:
            pass
        return event

    def __await__(self) -> Generator[Any, Any, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._watch
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()
