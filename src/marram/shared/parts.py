"""The parts of shared handles that outlast a move: a batch's changes, and a watch's position.

Both are kept apart from the store, and are given to whichever side has it when they are needed.

Not here: the handles themselves (handle.py, aio.py).
Threading: each object by one thread or task at a time; a watch's close() from any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import methodcaller
from typing import Any

from marram.errors import Closed
from marram.foundation.arguments import (
    Duration,
    check_key,
    check_seconds,
    check_value,
    ended,
    to_bytes,
)
from marram.foundation.coding.position import Position
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store

After = str | Position | None


class Changes:
    """Collects changes for one atomic commit. A time to live counts from the commit."""

    __slots__ = ("_limits", "_steps")

    def __init__(self, sharing: Sharing) -> None:
        self._limits = sharing.limits
        self._steps: list[Callable[[Any], None]] | None = []  # None once the batch has ended

    def put(self, key: bytes, value: bytes, ttl: Duration | None = None) -> None:
        """Set a key when the batch commits."""
        key = check_key(key, self._limits.max_key_bytes)
        value = check_value(value, self._limits.max_value_bytes)
        if ttl is not None:
            check_seconds(ttl, "ttl")
        self._add("put", key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the batch commits. The key need not exist."""
        self._add("delete", check_key(key, self._limits.max_key_bytes))

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Delete the keys in [start, stop) when the batch commits. stop=None: no upper bound."""
        start = to_bytes(start, "start")
        self._add("delete_range", start, None if stop is None else to_bytes(stop, "stop"))

    def __len__(self) -> int:
        return len(self._steps or ())

    def _add(self, method: str, *args: Any) -> None:
        if self._steps is None:
            raise ended("batch")
        self._steps.append(methodcaller(method, *args))

    def _take(self) -> list[Callable[[Any], None]]:
        """End the batch; return functions that add its changes to the batch of either side."""
        steps, self._steps = self._steps, None
        return steps or []


class FollowingSource:
    """Base of the sources of a watch that continues on the other side after a move.

    open_source: takes the position to continue after; returns a source, and the store that it
    reads, which is None for a background owner's.
    """

    __slots__ = ("_after", "_is_open", "_open_source", "_sharing", "_source", "_store")

    def __init__(
        self,
        sharing: Sharing,
        open_source: Callable[[After], tuple[Any, Store | None]],
        after: After,
    ) -> None:
        self._sharing = sharing
        self._open_source = open_source
        self._after = after
        self._is_open = True
        self._source, self._store = open_source(after)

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
