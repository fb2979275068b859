"""Batches, snapshots, transactions and scans over servers.

In a cluster, a snapshot or transaction starts with a snapshot of every shard, and keeps the one
that owns the first key it is asked for. A scan on the handle reads all shards and merges them. A
transaction sends its writes as one command, which the server runs completely or not at all.

A snapshot is lost when its server fails or stops being the leader. Reading it then raises
ConnectionLost. A scan that has not returned a row yet starts again. A transaction raises Conflict
instead, because it could no longer commit.

The snapshot of an exclusive transaction holds the server's write lock. So the newest values are
those of the snapshot, and it reads them through the client-side cache.

Not here: the public methods (handles/aio_views.py), and their forms for threads (blocking.py).
Threading: each object by one task or thread at a time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, TypeVar

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked, checked_acks
from marram.api.client.calls import Call, Opened, Pair, Slices, Writes
from marram.api.client.leader import LOST
from marram.api.client.near_cache import NearCache, Unknown
from marram.api.client.reads import ReadsAndWrites
from marram.api.client.refusals import Redirected
from marram.api.client.router import Router, SnapshotConnection, Transport
from marram.api.client.shards import (
    Merge,
    owner_of,
    per_shard_error,
    slot_of_range,
)
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Chunks, ScanArguments
from marram.api.handles.pending import Overlay
from marram.errors import Conflict, ConnectionLost
from marram.foundation.arguments import ended, to_bytes
from marram.foundation.coding.position import PartPosition, Position
from marram.foundation.coding.slots import ALL_SLOTS, slot_of
from marram.foundation.knobs import knob

T = TypeVar("T")

# The smallest chunk of a transaction's scan with a limit: its deletions hide some rows.
_STORED_ROWS_MIN: Final = knob("client.views.stored_rows_min", 32)

_TRIES: Final = 5
"""How often a scan may start, each time at the current leaders."""


async def snapshot_of(transport: Transport) -> SnapshotConnection:
    """Open a snapshot of a transport's shard."""
    return await transport.open_snapshot()


async def walk_range(
    open_: Callable[[], Awaitable[list[SnapshotConnection]]],
    start: bytes,
    call_at: Callable[[Opened, bytes], Call[tuple[bytes | None, T]]],
    is_enough: Callable[[list[T]], bool] = lambda _: False,
) -> list[T]:
    """Follow a cursor through a range in all shards; start again if a server is lost.

    open_: opens a snapshot of each shard.
    call_at: makes the call for a cursor. That returns the next cursor, and a part of the result.
    is_enough: whether one shard's parts so far make its others unnecessary.
    """

    async def attempt() -> list[T]:
        snapshots = await open_()
        found: list[T] = []
        try:
            for snapshot in snapshots:
                at: bytes | None = start
                parts: list[T] = []
                while at is not None and not is_enough(parts):
                    at, part = await _of_snapshot(snapshot.run(call_at(snapshot.opened, at)))
                    parts.append(part)
                found += parts
        finally:
            await _close_all(snapshots)
        return found

    for _ in range(_TRIES - 1):
        with suppress(*LOST):
            return await attempt()
    return await attempt()


async def _close_all(snapshots: list[SnapshotConnection]) -> None:
    for snapshot in snapshots:
        with suppress(*LOST):
            await snapshot.close()


class ScannedChunks:
    """The chunks of a scan over all shards, at snapshots that last as long as the scan."""

    __slots__ = ("_merge", "_open", "_ready", "_snapshots", "_wanted")

    def __init__(
        self, wanted: Slices, open_: Callable[[], Awaitable[list[SnapshotConnection]]]
    ) -> None:
        """open_: opens a snapshot of each shard."""
        self._wanted = wanted
        self._open = open_
        self._snapshots: list[SnapshotConnection] = []
        self._merge: Merge | None = None
        self._ready: deque[list[Pair]] = deque()

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk, after at most one round trip to each shard; None at the end."""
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
        """Open the snapshots and fetch the first rows of each; start again if a server is lost."""
        for left in reversed(range(_TRIES)):
            self._snapshots = await self._open()
            merge = Merge(self._wanted, [snapshot.slots for snapshot in self._snapshots])
            try:
                await self._add(merge)
            except LOST:
                await _close_all(self._snapshots)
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
            if slices.done:  # don't keep it open while the caller works on the last rows
                with suppress(*LOST):
                    await snapshot.close()


class RemoteChunks:
    """The chunks of a scan at a snapshot."""

    __slots__ = ("_slices", "_slot", "_snapshot")

    def __init__(self, slices: Slices, snapshot: AsyncRemoteSnapshot, slot: int | None) -> None:
        """slot: the slot of all keys in the range, or None if they may have several."""
        self._slices = slices
        self._snapshot = snapshot
        self._slot = slot

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk, after one round trip; None at the end."""
        slices = self._slices
        if slices.done:
            return None
        snapshot = await self._snapshot.connection_for([self._slot])
        return slices.taken(await _of_snapshot(snapshot.run(slices.call(snapshot.opened))))


class Overlaid:
    """Chunks of a scan as a transaction sees them."""

    __slots__ = ("_chunks", "_merged", "_overlay", "_rest")

    def __init__(self, chunks: Chunks, overlay: Overlay, wanted: Slices) -> None:
        """chunks: the stored rows of the range in `wanted`, without its limit."""
        self._chunks = chunks
        self._overlay = overlay
        self._rest = wanted  # what comes after `_merged`
        self._merged: Iterator[Pair] = iter(())

    async def fetch(self) -> list[Pair] | None:
        """The next chunk with the transaction's own writes in place."""
        rest = self._rest
        while not (rows := list(islice(self._merged, rest.wanted))):
            if rest.done or rest.left == 0:
                return None
            self._merge(await _of_transaction(self._chunks.fetch()))
        return rest.cut(rows)

    def _merge(self, stored: list[Pair] | None) -> None:
        """Lay the writes over the range up to a chunk's last key; for None, over all the rest."""
        rest = self._rest
        low, high = rest.low, rest.high
        if stored is None:
            rest.done = True
        elif not stored:
            return
        elif rest.reverse:
            low = rest.high = stored[-1][0]
        else:
            high = rest.low = stored[-1][0] + b"\0"
        self._merged = self._overlay.over(stored or (), low, high, rest.reverse)


async def _of_snapshot(reading: Awaitable[T]) -> T:
    """Await a snapshot's read. Raises ConnectionLost, also if its server no longer leads."""
    try:
        return await reading
    except Redirected as error:
        raise ConnectionLost(f"the snapshot's server is no longer the leader: {error}") from error


async def _of_transaction(reading: Awaitable[T]) -> T:
    """Await a transaction's read. Raises Conflict if its snapshot is lost."""
    try:
        return await reading
    except LOST as error:
        raise Conflict(f"the transaction's snapshot was lost: {error}") from error


class AsyncRemoteBatch(AsyncBatch):
    """A batch that is sent to the shard that owns its keys."""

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
        call, near = acked(writes.commit_if(now_ms), self._acks), self._home.near
        call = call if near is None else near.writing(call, writes.lasting)
        await self._router.run(call, self._home)


class AsyncRemoteSnapshot(AsyncSnapshot):
    """A snapshot that is kept on the servers."""

    __slots__ = ("_snapshots",)

    def __init__(self, snapshots: list[SnapshotConnection]) -> None:
        """Use AsyncRemoteDB.snapshot(). snapshots: one for each shard."""
        self._snapshots = snapshots

    @property
    def position(self) -> Position:
        """The position that the snapshot shows."""
        if len(self._snapshots) > 1:
            raise per_shard_error("positions")
        position = self._snapshots[0].opened.position
        return position if self._snapshots[0].slots == ALL_SLOTS else PartPosition(*position)

    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""
        wanted = [to_bytes(key, "key") for key in keys]
        snapshot = await self.connection_for(map(slot_of, wanted))
        return await _of_snapshot(snapshot.run(calls.snapshot_get(snapshot.opened, wanted)))

    async def connection_for(self, slots: Iterable[int | None]) -> SnapshotConnection:
        """Return the snapshot of the shard that owns these slots, and close those of other shards.

        None among the slots stands for a range that may have keys in any slot. Raises CrossSlot if
        no remaining shard owns them all, and InvalidArgument if the snapshot is closed.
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
        """Close the snapshot, so that the servers can drop old versions; idempotent."""
        for snapshot in self._snapshots:
            await snapshot.close()

    async def _value(self, key: bytes) -> bytes | None:
        (value,) = await self.get_many([key])
        return value

    def _chunks(self, wanted: ScanArguments) -> RemoteChunks:
        return RemoteChunks(Slices(*wanted), self, slot_of_range(*wanted[:3]))


class AsyncRemoteTransaction(AsyncTransaction):
    """A transaction whose snapshot is kept on the servers."""

    __slots__ = ("_acks", "_has_ended", "_is_exclusive", "_log", "_near", "_snapshot")

    def __init__(
        self, snapshots: list[SnapshotConnection], acks: int | Acks = 0,
        near: NearCache | None = None, *, is_exclusive: bool = False,
    ) -> None:  # fmt: skip
        """Use AsyncRemoteDB.transaction(). snapshots: one for each shard."""
        self._acks = checked_acks(acks)
        self._near = near
        self._is_exclusive = is_exclusive
        self._snapshot = AsyncRemoteSnapshot(snapshots)
        self._log = ReadsAndWrites(Writes())
        self._has_ended = False

    @property
    def position(self) -> Position:
        """The position the reads see."""
        return self._snapshot.position

    async def commit(self) -> None:
        """Commit now. Raises Conflict or CrossSlot; nothing is written then."""
        log, self._log = self._log, ReadsAndWrites(Writes())
        self._has_ended = True
        await self.commit_writes(log.writes, list(log.keys), log.ranges)

    async def commit_writes(
        self,
        writes: Writes,
        keys: Sequence[bytes] = (),
        ranges: Sequence[tuple[bytes, bytes | None]] = (),
    ) -> None:
        """Commit if none of these keys and ranges has changed. Raises as commit()."""
        async with self._snapshot as snapshot:
            if not writes:
                if self._is_exclusive and keys:  # the cache has served them: was the lock kept?
                    connection = await snapshot.connection_for(())
                    await _of_transaction(connection.end(calls.close_snapshot(connection.opened)))
                return
            deleted = [slot_of_range(b"", start, stop) for start, stop in writes.ranges]
            connection = await snapshot.connection_for([*deleted, slot_of(writes.first_key)])
            now_ms = await connection.run(calls.time_ms()) if writes.needs_time else 0
            call = acked(writes.commit_at(connection.opened, keys, ranges, now_ms), self._acks)
            if self._near is not None:
                call = self._near.writing(call, writes.lasting)
            try:
                await connection.end(call)
            except Redirected as error:
                raise Conflict(
                    f"another node serves the transaction's keys now: {error}"
                ) from error
            except ConnectionLost as error:  # before the commit was sent
                raise Conflict(f"the transaction's snapshot was lost: {error}") from error

    async def rollback(self) -> None:
        """Discard the writes."""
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
            return self._log.written.newest[key]
        if self._near is None or not self._is_exclusive:
            return await _of_transaction(self._snapshot.get(key))
        connection = await self._snapshot.connection_for(())
        found = self._near.get(key)
        if isinstance(found, Unknown):
            return await _of_transaction(connection.run(self._near.asked(key)))
        return found

    def _chunks(self, wanted: ScanArguments) -> Overlaid:
        rest = Slices(*wanted)
        overlay = self._log.read_range(rest.low, rest.high)
        stored = rest.without_limit()
        stored.chunk = min(rest.chunk, max(rest.wanted, _STORED_ROWS_MIN))
        chunks = RemoteChunks(stored, self._snapshot, slot_of_range(*wanted[:3]))
        return Overlaid(chunks, overlay, rest)
