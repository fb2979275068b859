"""FollowingSource: the events of a watch on a shared directory, across its moves.

Not here: the handles themselves (handle.py, aio.py).
Threading: by one thread or task at a time; close() from any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from marram.api.handles.watch import Closable
from marram.errors import Closed
from marram.foundation.coding.position import Position
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store

After = str | Position | None
S = TypeVar("S", bound=Closable)


class FollowingSource(Generic[S]):
    """Base of the sources of a watch that continues on the other side after a move.

    open_source: takes the position to continue after; returns a source, and the store that it
    reads, which is None for a background owner's.
    """

    __slots__ = ("_after", "_is_open", "_open_source", "_sharing", "_source", "_store")

    def __init__(
        self,
        sharing: Sharing,
        open_source: Callable[[After], tuple[S, Store | None]],
        after: After,
    ) -> None:
        self._sharing = sharing
        self._open_source = open_source
        self._after = after
        self._is_open = True
        self._source, self._store = open_source(after)

    @property
    def position(self) -> str:
        """The position after the events that were delivered."""
        return self._source.position

    def close(self) -> None:
        """Release everything, and wake a waiting reader; idempotent, from any thread."""
        self._is_open = False
        self._source.close()

    def _follow(self, error: Closed) -> None:
        """Continue after the delivered events if the store has moved; else raise the error."""
        self._sharing.check_moved(error, self._store)
        self._after = self._source.position or self._after  # an initial copy begins again
        self._source.close()
        self._source, self._store = self._open_source(self._after)
        if not self._is_open:  # close() came meanwhile, and has closed the old source
            self._source.close()
