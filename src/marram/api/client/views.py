"""Batch, snapshot and transaction of a remote store, and its scans.

Owns which group's snapshot they read, where several groups share the keys; sync.py has them for
threads.

V2  a transaction's writes are one command that the server runs whole or not at all.
V3  a snapshot goes with the server that holds it: reading it raises ConnectionLost, also where that
    server only leads no longer. A scan that has shown nothing yet begins again; a transaction that
    reads on raises Conflict, for it could not commit any more.

Threading: one task, or thread, at a time each.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked, checked_acks
from marram.api.client.calls import Pair, Slices, Writes
from marram.api.client.reads import Overlay, ReadsAndWrites
from marram.api.client.route import LOST, Redirected
from marram.api.client.router import Router, SnapshotConnection, Transport
from marram.api.client.shards import (
    Merge,
    owner_of,
    per_shard_error,
    slot_of_range,
)
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.opening import Chunks, Wanted
from marram.errors import Conflict, ConnectionLost
from marram.foundation.arguments import checked_count, ended, scan_bounds, to_bytes
from marram.foundation.coding.position import PartPosition, Position
from marram.foundation.coding.slots import ALL_SLOTS, slot_of

T = TypeVar("T")

_TRIES: Final = 5
"""How often a scan begins, each time at whoever leads then."""


async def snapshot_of(transport: Transport) -> SnapshotConnection:
    """A snapshot of a link's group."""
    return await transport.open_snapshot()


class ScannedChunks:
    """The chunks of a scan over all groups, at snapshots that last as long as the scan."""

    __slots__ = ("_merge", "_open", "_ready", "_snapshots", "_wanted")

    def __init__(
        self, wanted: Slices, open_: Callable[[], Awaitable[list[SnapshotConnection]]]
    ) -> None:
        """open_: a snapshot of each group."""
        self._wanted = wanted
        self._open = open_
        self._snapshots: list[SnapshotConnection] = []
        self._merge: Merge | None = None
        self._ready: deque[list[Pair]] = deque()

    async def fetch(self) -> list[Pair] | None:
        """One round trip to each group whose rows are needed."""
        if self._ready:
            return self._ready.popleft()
        merge = self._merge
        if merge is None:
            if self._wanted.done:
                return None
            merge = await self._begin()
        elif merge.is_done:
            return None
        else:
            await self._add(merge)
        self._ready.extend(merge.take())
        return self._ready.popleft() if self._ready else []

    async def _begin(self) -> Merge:
        """Open the snapshots, and take the first rows of each (V3)."""
        for left in reversed(range(_TRIES)):
            self._snapshots = await self._open()
            merge = Merge(self._wanted, [snapshot.slots for snapshot in self._snapshots])
            try:
                await self._add(merge)
            except LOST:
                await self._close()
                if not left:
                    raise
            else:
                break
        self._merge = merge
        return merge

    async def _add(self, merge: Merge) -> None:
        for part in merge.lacking:
            slices, snapshot = merge.slices[part], self._snapshots[part]
            merge.add(part, await snapshot.run(slices.call(snapshot.opened)))
            if slices.done:  # nothing stays open while the caller works on the last rows
                with suppress(*LOST):
                    await snapshot.close()

    async def _close(self) -> None:
        for snapshot in self._snapshots:
            with suppress(*LOST):
                await snapshot.close()


class RemoteChunks:
    """The chunks of a scan at a snapshot."""

    __slots__ = ("_slices", "_slot", "_snapshot")

    def __init__(self, slices: Slices, snapshot: AsyncRemoteSnapshot, slot: int | None) -> None:
        """slot: of all keys of the range, or None."""
        self._slices = slices
        self._snapshot = snapshot
        self._slot = slot

    async def fetch(self) -> list[Pair] | None:
        """One round trip."""
        slices = self._slices
        if slices.done:
            return None
        snapshot = await self._snapshot.connection_for([self._slot])
        return slices.taken(await _of_snapshot(snapshot.run(slices.call(snapshot.opened))))


class Overlaid:
    """Chunks of a scan as a transaction sees them."""

    __slots__ = ("_chunks", "_left", "_overlay")

    def __init__(self, chunks: Chunks, overlay: Overlay, limit: int | None) -> None:
        self._chunks: Chunks | None = chunks
        self._overlay = overlay
        self._left = limit

    async def fetch(self) -> list[Pair] | None:
        """The next chunk with the transaction's own writes in place."""
        if self._chunks is None or self._left == 0:
            return None
        found = await _of_transaction(self._chunks.fetch())
        if found is None:
            self._chunks = None
            rows = self._overlay.rest()
        else:
            rows = self._overlay.merge(found)
        if self._left is not None:
            rows = rows[: self._left]
            self._left -= len(rows)
        return rows


async def _of_snapshot(reading: Awaitable[T]) -> T:
    """What a snapshot shows. Raises ConnectionLost, also where its server leads no longer (V3)."""
    try:
        return await reading
    except Redirected as error:
        raise ConnectionLost(f"the snapshot's server leads no longer: {error}") from error


async def _of_transaction(reading: Awaitable[T]) -> T:
    """What a transaction reads. Raises Conflict: its snapshot is gone (V3)."""
    try:
        return await reading
    except LOST as error:
        raise Conflict(f"the snapshot of the transaction is gone: {error}") from error


class AsyncRemoteBatch(AsyncBatch):
    """A batch that goes to the group that has its keys."""

    __slots__ = ("_acks", "_has_ended", "_home", "_router", "_writes")

    def __init__(self, router: Router, home: Transport, acks: int | Acks = 0) -> None:
        """Use AsyncRemoteDB.batch()."""
        self._router = router
        self._home = home
        self._acks = checked_acks(acks)
        self._writes = Writes()
        self._has_ended = False

    @property
    def _changes(self) -> Writes:
        if self._has_ended:
            raise ended("batch")
        return self._writes

    async def _end(self, *, commits: bool) -> None:
        writes, self._writes = self._writes, Writes()
        self._has_ended = True
        if not commits or not writes:
            return
        if writes.ranges:
            snapshots = await self._router.ask_all_shards(self._home, snapshot_of)
            await AsyncRemoteTransaction(snapshots, self._acks).commit_writes(writes)
            return
        now_ms = (
            await self._router.run(calls.time_ms(writes.first_key), self._home)
            if writes.needs_time
            else 0
        )
        await self._router.run(acked(writes.commit_if(now_ms), self._acks), self._home)


class AsyncRemoteSnapshot(AsyncSnapshot):
    """A snapshot that servers hold."""

    __slots__ = ("_snapshots",)

    def __init__(self, snapshots: list[SnapshotConnection]) -> None:
        """Use AsyncRemoteDB.snapshot(). held: of each group."""
        self._snapshots = snapshots

    @property
    def position(self) -> Position:
        """The position it shows."""
        if len(self._snapshots) > 1:
            raise per_shard_error("positions")
        position = self._snapshots[0].opened.position
        return position if self._snapshots[0].slots == ALL_SLOTS else PartPosition(*position)

    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """The values of `keys` at the position, None for missing ones. Raises WrongType."""
        wanted = [to_bytes(key, "key") for key in keys]
        snapshot = await self.connection_for(map(slot_of, wanted))
        return await _of_snapshot(snapshot.run(calls.snapshot_get(snapshot.opened, wanted)))

    async def connection_for(self, slots: Iterable[int | None]) -> SnapshotConnection:
        """What reads these slots; None among them: of a range that may have many.

        Raises CrossSlot: they are not of the snapshot's group; InvalidArgument: it is closed.
        """
        self._snapshots[0].check()
        if self._snapshots[0].slots != ALL_SLOTS:
            chosen = owner_of(self._snapshots, slots)
            others = [snapshot for snapshot in self._snapshots if snapshot is not chosen]
            self._snapshots = [chosen]
            for snapshot in others:
                await snapshot.close()
        return self._snapshots[0]

    async def close(self) -> None:
        """Let the servers forget old versions; idempotent."""
        for snapshot in self._snapshots:
            await snapshot.close()

    async def _value(self, key: bytes) -> bytes | None:
        (value,) = await self.get_many([key])
        return value

    def _chunks(self, wanted: Wanted) -> RemoteChunks:
        return RemoteChunks(Slices(*wanted), self, slot_of_range(*wanted[:3]))


class AsyncRemoteTransaction(AsyncTransaction):
    """A transaction at a snapshot that servers hold."""

    __slots__ = ("_acks", "_has_ended", "_log", "_snapshot")

    def __init__(self, snapshots: list[SnapshotConnection], acks: int | Acks = 0) -> None:
        """Use AsyncRemoteDB.transaction(). held: as AsyncRemoteSnapshot's."""
        self._acks = checked_acks(acks)
        self._snapshot = AsyncRemoteSnapshot(snapshots)
        self._log = ReadsAndWrites(Writes())
        self._has_ended = False

    @property
    def position(self) -> Position:
        """The position the reads see."""
        return self._snapshot.position

    async def commit(self) -> None:
        """Commit now. Raises Conflict, CrossSlot: nothing was written."""
        log, self._log = self._log, ReadsAndWrites(Writes())
        self._has_ended = True
        await self.commit_writes(log.writes, list(log.keys), log.ranges)

    async def commit_writes(
        self,
        writes: Writes,
        keys: Sequence[bytes] = (),
        ranges: Sequence[tuple[bytes, bytes | None]] = (),
    ) -> None:
        """Commit if nothing of these keys and ranges has changed. Raises as commit()."""
        async with self._snapshot as snapshot:
            if not writes:
                return
            deleted = [slot_of_range(b"", start, stop) for start, stop in writes.ranges]
            connection = await snapshot.connection_for([*deleted, slot_of(writes.first_key)])
            now_ms = await connection.run(calls.time_ms()) if writes.needs_time else 0
            call = writes.commit_at(connection.opened, keys, ranges, now_ms)
            try:
                await connection.end(acked(call, self._acks))
            except Redirected as error:
                raise Conflict(f"its keys are served elsewhere by now: {error}") from error

    async def rollback(self) -> None:
        """Forget the writes."""
        self._log = ReadsAndWrites(Writes())
        self._has_ended = True
        await self._snapshot.close()

    @property
    def _writes(self) -> ReadsAndWrites[Writes]:
        if self._has_ended:
            raise ended("transaction")
        return self._log

    async def _value(self, key: bytes) -> bytes | None:
        key = to_bytes(key, "key")
        if not self._log.read_key(key):
            return self._log.written[key]
        return await _of_transaction(self._snapshot.get(key))

    def _chunks(self, wanted: Wanted) -> Overlaid:
        prefix, start, stop, reverse, limit, chunk = wanted
        left = checked_count(limit, "limit")
        low, high = scan_bounds(prefix, start, stop)
        overlay = self._log.read_range(low, high, reverse=reverse)
        slices = Slices(prefix, start, stop, reverse, None, chunk)
        chunks = RemoteChunks(slices, self._snapshot, slot_of_range(prefix, start, stop))
        return Overlaid(chunks, overlay, left)
