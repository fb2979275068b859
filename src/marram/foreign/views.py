"""Batches, snapshots and transactions over a foreign engine.

A transaction records the revision of each key that it reads. It commits only if all of these keys
are unchanged, the missing ones are still missing, and nothing was put into a range that it scanned.

Threading: each object by one task or thread at a time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from marram.api.client.calls import Pair, Slices
from marram.api.client.reads import ReadsAndWrites
from marram.api.client.views import Overlaid
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import ScanArguments
from marram.api.handles.pending import Overlay
from marram.foreign.engine import Row
from marram.foreign.keys import Changes, Keys, Pages, View, value_of
from marram.foundation.arguments import ended, to_bytes
from marram.foundation.coding.position import Position


class AsyncForeignBatch(AsyncBatch):
    """A batch for a foreign engine."""

    __slots__ = ("_collected", "_has_ended", "_keys")

    def __init__(self, keys: Keys) -> None:
        """Use AsyncForeignDB.batch()."""
        self._keys = keys
        self._collected = Changes()
        self._has_ended = False

    @property
    def _changes(self) -> Changes:
        if self._has_ended:
            raise ended("batch")
        return self._collected

    async def _end(self, *, commits: bool) -> None:
        changes, self._collected = self._collected, Changes()
        self._has_ended = True
        if commits and changes:
            await self._keys.commit(changes)


class AsyncForeignSnapshot(AsyncSnapshot):
    """A snapshot that lasts as long as the engine keeps its state. Then reads raise LogGone."""

    __slots__ = ("_keys", "view")

    def __init__(self, keys: Keys, position: Position) -> None:
        """Use AsyncForeignDB.snapshot()."""
        self._keys = keys
        self.view: View = View(position)

    @property
    def position(self) -> Position:
        """The position that the snapshot shows."""
        assert self.view.position is not None
        return self.view.position

    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones."""
        found = await self._keys.read([to_bytes(key, "key") for key in keys], self.view.at)
        return [value_of(row) for row in found.rows]

    async def close(self) -> None:
        """Refuse further reads; idempotent. The engine has nothing to release."""
        self.view.is_closed = True

    async def _value(self, key: bytes) -> bytes | None:
        return value_of(await self._keys.row(to_bytes(key, "key"), self.view.at))

    def _chunks(self, wanted: ScanArguments) -> Pages:
        return Pages(self._keys, Slices(*wanted), self.view)


class _Noted:
    """The chunks of a transaction's scan. It records the revision of each stored row it returns."""

    __slots__ = ("_chunks", "_pages", "_shown", "_written")

    def __init__(
        self, pages: Pages, chunks: Overlaid, shown: dict[bytes, int], written: Overlay
    ) -> None:
        self._pages = pages
        self._chunks = chunks
        self._shown = shown
        self._written = written

    async def fetch(self) -> list[Pair] | None:
        """The next chunk; None at the end."""
        rows = await self._chunks.fetch()
        changed = self._pages.changed
        for key, _ in rows or ():
            if key in changed and key not in self._written:
                self._shown[key] = changed[key]
        return rows


class AsyncForeignTransaction(AsyncTransaction):
    """A transaction that records the revisions of what it reads, and checks them in its commit."""

    __slots__ = ("_fetched", "_has_ended", "_keys", "_log", "_shown", "_snapshot")

    def __init__(self, keys: Keys, position: Position, fetched: Mapping[bytes, Row | None]) -> None:
        """Use AsyncForeignDB.transaction(). fetched: rows that were read at that position."""
        self._fetched = fetched
        self._keys = keys
        self._snapshot = AsyncForeignSnapshot(keys, position)
        self._log = ReadsAndWrites(Changes())
        self._has_ended = False
        self._shown: dict[bytes, int] = {}  # key: the sequence of its last change, 0 if missing

    @property
    def position(self) -> Position:
        """The position the reads see."""
        return self._snapshot.position

    async def commit(self) -> None:
        """Commit now. Raises Conflict; nothing is written then."""
        log, self._log = self._log, ReadsAndWrites(Changes())
        self._has_ended = True
        at = self._snapshot.view.at if log.writes else None
        await self._snapshot.close()
        if log.writes:
            await self._keys.commit(log.writes, self._shown, log.ranges, at)

    async def rollback(self) -> None:
        """Discard the writes."""
        self._log = ReadsAndWrites(Changes())
        self._has_ended = True
        await self._snapshot.close()

    @property
    def _writes(self) -> ReadsAndWrites[Changes]:
        if self._has_ended:
            raise ended("transaction")
        return self._log

    async def _value(self, key: bytes) -> bytes | None:
        key = to_bytes(key, "key")
        if not self._log.read_key(key):
            return self._log.written.newest[key]
        at = self._snapshot.view.at  # raises once the transaction has ended
        row = self._fetched[key] if key in self._fetched else await self._keys.row(key, at)
        self._shown[key] = 0 if row is None else row.changed
        return value_of(row)

    def _chunks(self, wanted: ScanArguments) -> _Noted:
        at_once = self._keys.engine.limits.checked_keys  # each row becomes a check in the commit
        rest = Slices(*wanted._replace(chunk=min(wanted.chunk, at_once)))
        pages = Pages(self._keys, rest.without_limit(), self._snapshot.view, notes_changes=True)
        overlay = self._log.read_range(rest.low, rest.high)
        return _Noted(pages, Overlaid(pages, overlay, rest), self._shown, overlay)
