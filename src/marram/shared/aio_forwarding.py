"""The primitives of a shared directory's handle, for asyncio. Each runs wherever the store is.

Every call runs on one of two handles, called *sides*: an embedded handle while this process owns
the store, and a client while a background owner does. If the store has moved, the call is repeated
on the other side (rule moved-changes-nothing). A call never changes sides half-way. A snapshot, a
scan or a transaction stays on the side where it began.

A call that needs a server, such as a wait for replicas, moves the store to a background owner.

Not here: making these two handles (handle.py, aio.py), and where the store is (sharing.py).
Threading: as the subclass.
"""

from __future__ import annotations

import os
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any, TypeVar

from marram.api.aio_handle import AsyncHandle
from marram.api.client.aio_remote import AsyncRemoteDB
from marram.api.embedded.aio_db import AsyncDB
from marram.api.embedded.preloading import load_watches
from marram.api.handles.acks import Acks
from marram.api.handles.aio_readers import AsyncReader
from marram.api.handles.bypasses import check_write
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.scans import AsyncChunks, Pair, Scan, async_fetched
from marram.api.handles.writes import Limits, Write
from marram.commands.call import Call
from marram.errors import Closed, Moved
from marram.foundation.coding.position import Position
from marram.shared.backups import backup_path, expecting_backup, refusing_backup
from marram.shared.preloading import load_client
from marram.shared.sharing import Sharing
from marram.shared.waits import patient_for
from marram.storage.engines.contract import Progress
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.api.client.target import Target
    from marram.foundation.protocol.replies import Reply
    from marram.storage.tools.verify import Report

T = TypeVar("T")


class AsyncForwarding(AsyncRemoteDB):
    """The base of a handle on one keyspace of a shared directory."""

    __slots__ = ()
    _sharing: Sharing
    _number: int

    @property
    def target(self) -> Target:
        from marram.api.client.target import Target

        return Target(self._sharing.name, connector=self._sharing)

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        check_write(self)
        return await self._forward(lambda db: db.delete(key, acks=acks), acks)

    async def checkpoint(self, progress: Progress | None = None) -> None:
        await self._forward(lambda db: db.checkpoint(progress))

    async def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        await self._forward(lambda db: db.compact(start, stop, progress))

    async def verify(self, progress: Progress | None = None) -> Report:
        return await self._forward(lambda db: db.verify(progress))

    async def backup(
        self,
        name: str | os.PathLike[str] | None = None,
        progress: Progress | None = None,
        *,
        target: str | os.PathLike[str] | None = None,
    ) -> Position:
        """Write a consistent copy into a new directory; return its position.

        name: the backup's directory. A plain name creates it next to the shared directory; anything
            else is a path.
        target: the same as `name`. progress: as for checkpoint().
        """
        path = backup_path(self._sharing.path, name, target)
        with refusing_backup(), expecting_backup(self._sharing.name, path):
            return await self._on_either(
                lambda db: db.backup(path, progress), lambda db: db.backup(path)
            )

    async def sync(self) -> None:
        await self._forward(lambda db: db.sync())

    async def stats(self) -> dict[str, Any]:
        async def here(db: AsyncDB) -> dict[str, Any]:
            db._check_open()
            return self._sharing.local_stats(db._store)

        figures = await self._on_either(here, lambda db: db.stats())
        return {**figures, "directory": self._sharing.path}

    async def ping(self) -> None:
        async def here(db: AsyncDB) -> None:
            db._check_open()

        await self._on_either(here, lambda db: db.ping())

    async def promote(self) -> Position:
        return await self._at_owner(lambda db: db.promote())

    async def follow(self, host: str, port: int) -> None:
        await self._at_owner(lambda db: db.follow(host, port))

    def __repr__(self) -> str:
        sharing = self._sharing
        state = "alone" if sharing.is_alone else "with other processes"
        state = "closed" if sharing.is_closing else state
        return f"<marram.AsyncSharedDB {sharing.path!r} keyspace {self._number} {state}>"

    # -- primitives --------------------------------------------------------------------------------

    def _check_open(self) -> None:
        self._sharing.store()

    @property
    def _resource(self) -> Sharing:
        return self._sharing

    @property
    def _limits(self) -> Limits:
        return self._sharing.limits.max_key_bytes, self._sharing.limits.max_value_bytes

    @property
    def _place(self) -> tuple[str, int]:
        return self._sharing.path, self._number

    def _load_for_threads(self) -> None:
        load_client()
        load_watches()

    async def _position(self) -> Position:
        async def here(db: AsyncDB) -> Position:
            position = await db._position()
            # Check after reading the position. If the store has moved meanwhile, the new owner may
            # already be past that position.
            db._check_open()
            return position

        return await self._on_either(here, lambda db: db._position())

    async def _open_reader(self, at_least: Position | None) -> AsyncReader:
        return await self._forward(lambda db: db._open_reader(at_least))

    async def _begin(
        self, acks: Acks | None, lock_s: float | None, reads: Sequence[bytes]
    ) -> AsyncReader:
        with nullcontext() if lock_s is None else patient_for(lock_s):
            return await self._forward(lambda db: db._begin(acks, lock_s, reads), acks)

    async def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        await self._forward(lambda db: db._commit_batch(writes, acks), acks)

    def _chunks(self, wanted: Scan, at_least: Position | None) -> AsyncChunks:
        return async_fetched(_AsyncChunksOfSide(self, wanted, at_least))

    async def _get_many(self, keys: list[bytes], at_least: Position | None) -> list[bytes | None]:
        return await self._forward(lambda db: db._get_many(keys, at_least))

    async def _count(self, start: bytes, stop: bytes | None, type_: str | None) -> int:
        return await self._forward(lambda db: db._count(start, stop, type_))

    async def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int | None
    ) -> list[bytes]:
        return await self._forward(lambda db: db._keys_of(start, stop, type_, limit))

    async def _compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, ttl_ms: int, acks: Acks | None
    ) -> bool:
        return await self._forward(
            lambda db: db._compare_and_set(key, expected, new, ttl_ms, acks), acks
        )

    async def _commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None,
        ttl_ms: int,
        timeout_s: float,
        acks: Acks | None,
    ) -> Outcome:
        with patient_for(timeout_s):
            return await self._forward(
                lambda db: db._commit_if(expected, writes, add, ttl_ms, timeout_s, acks), acks
            )

    async def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        return await self._forward(lambda db: db._increment(key, by, ttl_ms, create))

    async def _pop(self, key: bytes) -> bytes | None:
        return await self._forward(lambda db: db._pop(key))

    async def _setdefault(self, key: bytes, default: bytes) -> bytes:
        return await self._forward(lambda db: db._setdefault(key, default))

    async def _ttl(self, key: bytes) -> float | None:
        return await self._forward(lambda db: db._ttl(key))

    async def _expire(self, key: bytes, ttl_ms: int) -> bool:
        return await self._forward(lambda db: db._expire(key, ttl_ms))

    async def _expire_many(self, keys: list[bytes], ttl_ms: int) -> list[bool]:
        return await self._forward(lambda db: db._expire_many(keys, ttl_ms))

    async def _renew_leases(self, keys: list[bytes], ttl_ms: int, is_urgent: bool) -> list[bool]:
        return await self._forward(lambda db: db._renew_leases(keys, ttl_ms, is_urgent))

    async def _persist(self, key: bytes) -> bool:
        return await self._forward(lambda db: db._persist(key))

    async def _first_key(self) -> bytes | None:
        return await self._forward(lambda db: db._first_key())

    async def _clear(self) -> None:
        await self._forward(lambda db: db._clear())

    async def _run(self, call: Call[T], /) -> T:
        if call.writes:
            check_write(self)
        return await self._forward(lambda db: db._run(call))

    async def _send(self, call: Call[T]) -> T:
        return await self._at_owner(lambda db: db._send(call))

    async def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        return await self._at_owner(lambda db: db._send_read(call, at_least))

    async def _send_each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        return await self._at_owner(lambda db: db._send_each(keys, command))

    async def _send_by_shard(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        await self._at_owner(lambda db: db._send_by_shard(keys, call_of))

    async def _send_everywhere(self, call: Call[T]) -> list[T]:
        return await self._at_owner(lambda db: db._send_everywhere(call))

    # -- choosing the side -------------------------------------------------------------------------

    async def _forward(
        self, work: Callable[[AsyncHandle], Awaitable[T]], acks: int | Acks | None = None
    ) -> T:
        """Run `work` wherever the store is. With `acks`, first move it to a background owner."""
        return await (self._at_owner(work) if acks else self._on_either(work, work))

    async def _on_either(
        self,
        here: Callable[[AsyncDB], Awaitable[T]],
        there: Callable[[AsyncRemoteDB], Awaitable[T]],
    ) -> T:
        """Run `here` if this process owns the store, or else `there`. Retry if the store moves."""
        while True:
            store = self._sharing.store()
            try:
                if store is not None:
                    return await here(self._embedded(store))
                return await there(self._remote())
            except Closed as error:
                self._sharing.check_moved(error, store)

    async def _at_owner(self, work: Callable[[AsyncRemoteDB], Awaitable[T]]) -> T:
        while True:
            self._sharing.store()
            with suppress(Moved):
                return await work(self._remote())
            await self._call_owner()

    @abstractmethod
    def _embedded(self, store: Store) -> AsyncDB:
        """Return the handle on this keyspace of the store, which is in this process."""

    @abstractmethod
    def _remote(self) -> AsyncRemoteDB:
        """Return the client of the background owner, on this keyspace."""

    @abstractmethod
    async def _call_owner(self) -> None:
        """Make the store move to a background owner, and wait until it has."""


class _AsyncChunksOfSide:
    """The chunks of a scan. The first fetch takes a snapshot, locally or at the background owner.

    All later chunks come from that same snapshot.
    """

    __slots__ = ("_at_least", "_db", "_rest", "_wanted")

    def __init__(self, db: AsyncForwarding, wanted: Scan, at_least: Position | None) -> None:
        self._db = db
        self._wanted = wanted
        self._at_least = at_least
        self._rest: AsyncChunks | None = None

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk; None at the end."""
        if self._rest is None:
            return await self._db._forward(self._begin)
        return await anext(self._rest, None)

    async def _begin(self, db: AsyncHandle) -> list[Pair] | None:
        chunks = db._chunks(self._wanted, self._at_least)
        first = await anext(chunks, None)
        self._rest = chunks
        return first
