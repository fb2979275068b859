"""The readers of snapshots and transactions over a foreign store.

A transaction records the revision of each key that it reads. It commits only if all of these keys
are unchanged, the missing ones are still missing, and nothing was put into a range that it scanned.

Threading: each object by one task or thread at a time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

from marram.api.client.calls import Slices
from marram.api.handles.aio_readers import AsyncOverlaid, AsyncReader
from marram.api.handles.pending import Overlay
from marram.api.handles.scans import AsyncChunks, Fetched, Pair, Scan
from marram.api.handles.writes import ReadsAndWrites
from marram.errors import Conflict, Forked, LogGone
from marram.foreign.driver import Row
from marram.foreign.keys import Keys, Pages, ReadAt, value_of
from marram.foundation.coding.position import Position
from marram.foundation.env.forks import fork_count


class ForeignReader(AsyncReader):
    """Reads at one position. Once the store has dropped that state, reads raise LogGone."""

    __slots__ = ("_fetched", "_keys", "_position", "_read_at")

    def __init__(self, keys: Keys, position: Position, fetched: Mapping[bytes, Row | None]) -> None:
        """fetched: rows that were read at that position."""
        self._keys = keys
        self._position = position
        self._read_at = ReadAt(position)
        self._fetched = fetched

    @property
    def position(self) -> Position:
        return Position(*self._position)  # the driver may have returned a subclass

    async def get(self, key: bytes) -> bytes | None:
        return value_of(await self._row(key))

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return [value_of(row) for row in (await self._keys.read(keys, self._read_at.at)).rows]

    def chunks(self, wanted: Scan) -> AsyncChunks:
        return Fetched(Pages(self._keys, Slices(*wanted[:6]), self._read_at))

    async def count(self, prefix: bytes, stop: bytes) -> int:
        within = self._keys.within(prefix, stop)
        return (await self._keys.driver.count(within, self._read_at.at)).keys

    async def close(self) -> None:
        self._read_at.is_closed = True  # the driver has nothing to release

    async def _row(self, key: bytes) -> Row | None:
        at = self._read_at.at  # raises once the reader is closed
        return self._fetched[key] if key in self._fetched else await self._keys.row(key, at)


class ForeignTransactionReader(ForeignReader):
    """A reader that records the revision of each key that it returns, for commit() to check."""

    __slots__ = ("_forks", "_shown")

    def __init__(self, keys: Keys, position: Position, fetched: Mapping[bytes, Row | None]) -> None:
        super().__init__(keys, position, fetched)
        self._forks = fork_count()
        # For each key that was read, this has the sequence of its last change, or 0 if it was
        # missing.
        self._shown: dict[bytes, int] = {}

    async def get(self, key: bytes) -> bytes | None:
        return self._show(key, await self._row(key))

    async def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self._show, keys, (await self._keys.read(keys, self._read_at.at)).rows))

    def overlaid_chunks(self, wanted: Scan, overlay: Overlay) -> AsyncChunks:
        # Keep the chunks small, because each row that is read becomes a check in the commit.
        at_once = self._keys.driver.limits.checked_keys
        wanted = wanted._replace(chunk=min(wanted.chunk, at_once))
        stored = Slices(*wanted[:6]).without_limit()
        pages = Pages(self._keys, stored, self._read_at, notes_changes=True)
        return _Noted(pages, AsyncOverlaid(Fetched(pages), overlay, wanted), self._shown, overlay)

    async def commit(self, done: ReadsAndWrites) -> None:
        if not done.writes:
            return
        if self._forks != fork_count():
            raise Forked("this transaction belongs to the parent process; begin a new one")
        # A put that keeps its key's ttl counts as a read, so get these keys' revisions too.
        if kept := [key for key in done.keys if key not in self._shown]:
            try:
                found = await self._keys.read(kept, self._position)
            except LogGone as error:
                raise Conflict(str(error)) from error
            for key, row in zip(kept, found.rows, strict=True):
                self._shown[key] = 0 if row is None else row.changed
        await self._keys.commit(done.writes, self._shown, done.ranges, self._position)

    def _show(self, key: bytes, row: Row | None) -> bytes | None:
        # Keep the first revision. A key that has expired since is missing from a second read.
        self._shown.setdefault(key, 0 if row is None else row.changed)
        return value_of(row)


class _Noted:
    """The chunks of a transaction's scan. It records the revision of each stored row it returns."""

    __slots__ = ("_chunks", "_pages", "_shown", "_written")

    def __init__(
        self, pages: Pages, chunks: AsyncChunks, shown: dict[bytes, int], written: Overlay
    ) -> None:
        self._pages = pages
        self._chunks = chunks
        self._shown = shown
        self._written = written

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Pair]:
        rows = await anext(self._chunks)
        changed = self._pages.changed
        for key, _ in rows:
            if key in changed and key not in self._written:
                self._shown[key] = changed[key]
        return rows
