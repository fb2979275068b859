# Generated from aio_scans.py by tools/generate.py. Don't edit.
"""The scans of typed views for threads, which leave out marram's own keys.

A scan passes over these keys, and does not jump: a second scan that began after them would show a
later point in time.

Not here: which keys a view hides, and the decoding of rows (coding.py).
Threading: each iterator by one thread or task at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Self

from marram.api.handles.scans import CHUNK_ROWS, Chunks
from marram.api.typed.coding import Bounds, K, Pair, TypedBase, V, without_own_keys
from marram.foundation.arguments import checked_count

_Scan = Callable[[bytes, bytes | None, bytes | None, bool, int | None], Chunks]


def chunks_of(
    view: TypedBase[K, V],
    scan: _Scan,
    bounds: Bounds,
    reverse: bool = False,
    limit: int | None = None,
) -> Chunks:
    """Return the rows of a view. scan: scan_chunks() or _key_chunks() of its handle or part."""
    if not view._hidden_in(bounds):
        return scan(*bounds, reverse, limit)
    return _WithoutOwnKeys(partial(scan, *bounds, reverse), checked_count(limit, "limit"))


def chunks_between(
    view: TypedBase[K, V],
    scan: _Scan,
    given: tuple[Any, Any, Any],
    reverse: bool = False,
    limit: int | None = None,
    after: Any = None,
) -> Chunks:
    """Like chunks_of(), for the prefix, start and stop that a program has `given`."""
    bounds = view._range(*given)
    if after is not None:
        bounds = view._rest(bounds, after, reverse=reverse)
    chunks = chunks_of(view, scan, bounds, reverse, limit)
    if not (places := view._naive_places(*given[1:], after)):
        return chunks
    probe = partial(check_zones, view, scan, *given[1:], after)
    return _WithZonesChecked(chunks, partial(view._check_zones, places), probe)


def check_zones(view: TypedBase[K, V], scan: _Scan, *bounds: Any) -> None:
    """Raise InvalidType if a bound is a time without a zone, and the view's first key has one."""
    if places := view._naive_places(*bounds):
        for rows in chunks_of(view, scan, view._range(None, None, None), limit=1):
            view._check_zones(places, rows)


class _WithZonesChecked:
    """The chunks of a scan with a bound that has no zone, which would count as UTC.

    The first row shows whether the keys have a zone. Only a scan without rows needs another read.
    """

    __slots__ = ("_check", "_chunks", "_is_checked", "_probe")

    def __init__(
        self,
        chunks: Chunks,
        check: Callable[[list[Pair]], None],
        probe: Callable[[], None],
    ) -> None:
        self._chunks, self._check, self._probe = chunks, check, probe
        self._is_checked = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Pair]:
        if self._is_checked:
            return next(self._chunks)
        rows: list[Pair] | None = next(self._chunks, None)
        if rows is None:
            self._probe()
            raise StopIteration
        self._check(rows)
        self._is_checked = True
        return rows


class _WithoutOwnKeys:
    """The chunks of a scan whose range spans marram's own keys, without those keys.

    Hidden keys must not count towards the limit, so the store cannot apply the limit. But a short
    scan is much cheaper with a limit, and seldom meets a hidden key. So the first try passes the
    limit to the store.
    """

    __slots__ = ("_chunks", "_is_trial", "_left", "_scan")

    def __init__(self, scan: Callable[[int | None], Chunks], limit: int | None) -> None:
        self._scan = scan
        self._left = limit
        self._is_trial = limit is not None and limit <= CHUNK_ROWS
        self._chunks: Chunks | None = scan(limit if self._is_trial else None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Pair]:
        while self._chunks is not None:
            if self._is_trial:
                self._is_trial = False
                rows = [row for chunk in self._chunks for row in chunk]
                if len(without_own_keys(rows)) < len(rows):
                    self._chunks = self._scan(None)
                    continue
                self._chunks = None
            else:
                rows = self._within_limit(without_own_keys(next(self._chunks)))
            if rows:
                return rows
        raise StopIteration

    def _within_limit(self, rows: list[Pair]) -> list[Pair]:
        if self._left is not None:
            rows = rows[: self._left]
            self._left -= len(rows)
            if not self._left:
                self._chunks = None  # releases the snapshot
        return rows
