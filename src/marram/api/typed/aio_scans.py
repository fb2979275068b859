"""The scans of typed views for asyncio, which leave out marram's own keys.

A scan passes over these keys, and does not jump: a second scan that began after them would show a
later point in time.

Not here: which keys a view hides, and the decoding of rows (coding.py).
Threading: each iterator by one thread or task at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Self

from marram.api.handles.scans import CHUNK_ROWS, AsyncChunks
from marram.api.typed.coding import Bounds, K, Pair, TypedBase, V, without_own_keys
from marram.foundation.arguments import checked_count


def async_chunks_of(
    view: TypedBase[K, V],
    scan: Callable[[bytes, bytes | None, bytes | None, bool, int | None], AsyncChunks],
    bounds: Bounds,
    reverse: bool = False,
    limit: int | None = None,
) -> AsyncChunks:
    """Return the rows of a view. scan: scan_chunks() or _key_chunks() of its handle or part."""
    if not view._hidden_in(bounds):
        return scan(*bounds, reverse, limit)
    return _AsyncWithoutOwnKeys(partial(scan, *bounds, reverse), checked_count(limit, "limit"))


class _AsyncWithoutOwnKeys:
    """The chunks of a scan whose range spans marram's own keys, without those keys.

    Hidden keys must not count towards the limit, so the store cannot apply the limit. But a short
    scan is much cheaper with a limit, and seldom meets a hidden key. So the first try passes the
    limit to the store.
    """

    __slots__ = ("_chunks", "_is_trial", "_left", "_scan")

    def __init__(self, scan: Callable[[int | None], AsyncChunks], limit: int | None) -> None:
        self._scan = scan
        self._left = limit
        self._is_trial = limit is not None and limit <= CHUNK_ROWS
        self._chunks: AsyncChunks | None = scan(limit if self._is_trial else None)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Pair]:
        while self._chunks is not None:
            if self._is_trial:
                self._is_trial = False
                rows = [row async for chunk in self._chunks for row in chunk]
                if len(without_own_keys(rows)) < len(rows):
                    self._chunks = self._scan(None)
                    continue
                self._chunks = None
            else:
                rows = self._within_limit(without_own_keys(await anext(self._chunks)))
            if rows:
                return rows
        raise StopAsyncIteration

    def _within_limit(self, rows: list[Pair]) -> list[Pair]:
        if self._left is not None:
            rows = rows[: self._left]
            self._left -= len(rows)
            if not self._left:
                self._chunks = None  # releases the snapshot
        return rows
