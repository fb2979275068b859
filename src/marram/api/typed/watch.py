"""The iterators that watch() of a typed view returns: a handle's watch, with its events decoded.

An event that does not fit the view raises WrongType once. The position stays before it, so a watch
that resumes there gets it again. Iterating on skips it.

With several shards, db.clear() is one deletion in each shard, and covers only that shard's slots.
A consumer that emptied its copy at such an event would lose the newer keys of the other shards. So
the watch starts over with an initial copy if snapshot=True allows that, and else raises LogGone.

Not here: what an event becomes (coding.py).
Threading: as the watch inside.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from marram.api.handles.callers import like_async_def
from marram.api.typed.coding import K, TypedEvent, V
from marram.errors import LogGone
from marram.foundation.coding.event import Event
from marram.foundation.coding.slots import Slots, slot_of_range

if TYPE_CHECKING:
    from marram.api.handles.aio_watch import AsyncWatch
    from marram.api.handles.watch import Watch

W = TypeVar("W", bound="Watch | AsyncWatch")


class _Decoding(Generic[W, K, V]):
    """Base of both iterators."""

    __slots__ = ("_read", "_refused", "_restart", "_watch")

    def __init__(
        self,
        watch: W,
        read: Callable[[Event, bool], TypedEvent[K, V] | None],
        restart: Callable[[], W] | None,
    ) -> None:
        """Use watch() of a view. restart: opens a watch that begins with an initial copy."""
        self._restart = restart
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
        if decoded is not None and event.kind == "delete_range" and event.type:
            slot = slot_of_range(b"", event.key, event.value)
            if slot is None:
                self._start_over(event)
                return None
            # All keys of the range have one {tag}, so only the event of their shard counts.
            if slot not in Slots.read(event.type):
                decoded = None
        self._watch._hand_out()
        return decoded

    def _start_over(self, event: Event) -> None:
        """Replace the watch after a deletion in only one of several shards. Raises LogGone."""
        if self._restart is None:
            self._refused = event
            raise LogGone(
                "a clear() has deleted the view's keys in one of several shards, and no event of "
                "a view can say which. To keep a copy, watch with snapshot=True. Otherwise go on "
                "iterating"
            )
        old, self._watch = self._watch, self._restart()
        # Another thread's close() may have closed only the old watch.
        if not old._is_open:
            self._watch.close()
        old.close()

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

    @like_async_def
    def __anext__(self) -> Coroutine[Any, Any, TypedEvent[K, V]]:
        self._watch._check_in_time()
        return self._next()

    def __await__(self) -> Generator[Any, Any, Self]:
        yield from self._watch.__await__()
        return self

    async def __aenter__(self) -> Self:
        await self._watch.__aenter__()
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()

    async def _next(self) -> TypedEvent[K, V]:
        while (event := self._hand_out(await self._watch._peek())) is None:
            pass
        return event
