"""The iterators that watch() of a typed view returns: a handle's watch, with its events decoded.

An event that does not fit the view raises WrongType once. The position stays before it, so a watch
that resumes there gets it again. Iterating on skips it.

Not here: what an event becomes (coding.py).
Threading: as the watch inside.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from marram.api.typed.coding import K, TypedEvent, V
from marram.foundation.coding.event import Event

if TYPE_CHECKING:
    from marram.api.handles.aio_watch import AsyncWatch
    from marram.api.handles.watch import Watch

W = TypeVar("W", bound="Watch | AsyncWatch")


class _Decoding(Generic[W, K, V]):
    """Base of both iterators."""

    __slots__ = ("_read", "_refused", "_watch")

    def __init__(self, watch: W, read: Callable[[Event, bool], TypedEvent[K, V] | None]) -> None:
        """Use watch() of a view."""
        self._watch = watch
        self._read = read
        self._refused: Event | None = None  # the last event that did not fit

    @property
    def position(self) -> str:
        """Where watch(after=...) resumes; see Watch.position."""
        return self._watch.position

    def _hand_out(self, event: Event) -> TypedEvent[K, V] | None:
        """Decode the next event, and then advance the watch. Return None for an event to skip."""
        decoded = None
        if event is not self._refused:
            try:
                decoded = self._read(event, not self.position)
            except Exception:
                self._refused = None if self._fits(event) else event
                raise
        self._watch._hand_out()
        return decoded

    def _fits(self, event: Event) -> bool:
        """Return whether an event can be decoded.

        This second try tells a codec's exception, which recurs, from a signal handler's.
        """
        try:
            self._read(event, not self.position)
        except Exception:
            return False
        return True


class TypedWatch(_Decoding["Watch", K, V]):
    """An iterator over a view's changes as they are committed. close() or `with` ends it."""

    __slots__ = ()

    def close(self) -> None:
        """End the iteration, also for a consumer that waits for the next event; idempotent."""
        self._watch.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> TypedEvent[K, V]:
        while (event := self._hand_out(self._watch._peek())) is None:
            pass
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


class AsyncTypedWatch(_Decoding["AsyncWatch", K, V]):
    """Like TypedWatch, for `async for`. `await` and `async with` start it, and raise LogGone."""

    __slots__ = ()

    def close(self) -> Awaitable[None]:
        """End the iteration at once; idempotent. Awaiting the result is optional."""
        return self._watch.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> TypedEvent[K, V]:
        while (event := self._hand_out(await self._watch._peek())) is None:
            pass
        return event

    def __await__(self) -> Generator[Any, Any, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await self._watch
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()
