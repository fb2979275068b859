"""The scans of typed views for asyncio, which leave out marram's own keys.

A scan passes over these keys, and does not jump: a second scan that began after them would show a
later point in time.

Not here: which keys a view hides, and the decoding of rows (coding.py).
Threading: each iterator by one thread or task at a time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Self

from marram.api.handles.scans import CHUNK_ROWS, AsyncChunks
from marram.api.typed.coding import Bounds, K, Pair, TypedBase, V, without_own_keys
from marram.foundation.arguments import checked_count

_Scan = Callable[[bytes, bytes | None, bytes | None, bool, int | None], AsyncChunks]


def async_chunks_of(
    view: TypedBase[K, V],
    scan: _Scan,
    bounds: Bounds,
    reverse: bool = False,
    limit: int | None = None,
) -> AsyncChunks:
    """Return the rows of a view. scan: scan_chunks() or _key_chunks() of its handle or part."""
    if not view._hidden_in(bounds):
        return scan(*bounds, reverse, limit)
    return _AsyncWithoutOwnKeys(partial(scan, *bounds, reverse), checked_count(limit, "limit"))


def async_chunks_between(
    view: TypedBase[K, V],
    scan: _Scan,
    given: tuple[Any, Any, Any],
    reverse: bool = False,
    limit: int | None = None,
    after: Any = None,
) -> AsyncChunks:
    """Like async_chunks_of(), for the prefix, start and stop that a program has `given`."""
    bounds = view._range(*given)
    if after is not None:
        bounds = view._rest(bounds, after, reverse=reverse)
    chunks = async_chunks_of(view, scan, bounds, reverse, limit)
    if not (places := view._naive_places(*given[1:], after)):
        return chunks
    probe = partial(async_check_zones, view, scan, *given[1:], after)
    return _AsyncWithZonesChecked(chunks, partial(view._check_zones, places), probe)


async def async_check_zones(view: TypedBase[K, V], scan: _Scan, *bounds: Any) -> None:
    """Raise InvalidType if a bound is a time without a zone, and the view's first key has one."""
    if places := view._naive_places(*bounds):
        async for rows in async_chunks_of(view, scan, view._range(None, None, None), limit=1):
            view._check_zones(places, rows)


class _AsyncWithZonesChecked:
    """The chunks of a scan with a bound that has no zone, which would count as UTC.

    The first row shows whether the keys have a zone. Only a scan without rows needs another read.
    """

    __slots__ = ("_check", "_chunks", "_is_checked", "_probe")

    def __init__(
        self,
        chunks: AsyncChunks,
        check: Callable[[list[Pair]], None],
        probe: Callable[[], Awaitable[None]],
    ) -> None:
        self._chunks, self._check, self._probe = chunks, check, probe
        self._is_checked = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Pair]:
        if self._is_checked:
            return await anext(self._chunks)
        rows: list[Pair] | None = await anext(self._chunks, None)
        if rows is None:
            await self._probe()
            raise StopAsyncIteration
        self._check(rows)
        self._is_checked = True
        return rows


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
