"""BlockingDB: a handle for threads that runs the primitives of an asynchronous one.

The coroutines run on the calling thread, without an event loop (run_sync.py). A handle on etcd or
PostgreSQL makes all its calls like this. A handle on marram's servers has a faster path for the
calls on single keys (pooled.py).

Threading: a handle from any thread; a reader by one thread at a time.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn, Self, TypeVar

from marram.api.client.aio_remote import AsyncRemoteDB
from marram.api.client.remote import Located, RemoteDB
from marram.api.client.run_sync import block_on, each
from marram.api.handles.acks import Acks
from marram.api.handles.aio_readers import AsyncReader
from marram.api.handles.aio_watch import AsyncSource
from marram.api.handles.bypasses import OPEN, note_read
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.job_steps import JobKeys, JobSteps
from marram.api.handles.loading import Portion
from marram.api.handles.pending import Overlay
from marram.api.handles.readers import Reader
from marram.api.handles.scans import Chunks, Scan
from marram.api.handles.watch import Closable, OnQuiet, ignore_quiet
from marram.api.handles.writes import ReadsAndWrites, Write
from marram.commands.call import Call
from marram.foundation.arguments import Columns, Duration
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.env.resource import Resource
from marram.foundation.protocol.replies import Reply
from marram.storage.engines.contract import Progress
from marram.storage.tools.verify import Report

T = TypeVar("T")


class BlockingDB(RemoteDB):
    """Forwards each primitive to the asynchronous handle `_db`.

    Primitives for which `_db` uses the base class's default are not forwarded.
    """

    __slots__ = ("_db", "_max_connections")

    def __init__(self, db: AsyncRemoteDB, max_connections: int) -> None:
        """Use marram.connect()."""
        self._db = db
        self._max_connections = max_connections

    @property
    def target(self) -> Located:
        return self._db.target

    @property
    def timeout_s(self) -> float | None:
        return self._db.timeout_s

    @property
    def max_connections(self) -> int:
        return self._max_connections

    def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
        if OPEN:
            note_read(self, key)
        return block_on(self._db.get(key, default, at_least=at_least))

    def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        block_on(self._db.put(key, value, ttl, keep_ttl=keep_ttl, acks=acks))

    def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        return block_on(self._db.delete(key, acks=acks))

    def ping(self) -> None:
        block_on(self._db.ping())

    def promote(self) -> Position:
        return block_on(self._db.promote())

    def checkpoint(self, progress: Progress | None = None) -> None:
        block_on(self._db.checkpoint())

    def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        block_on(self._db.compact(start, stop))

    def verify(self, progress: Progress | None = None) -> Report:
        return block_on(self._db.verify())

    def backup(self, name: str | os.PathLike[str]) -> Position:
        return block_on(self._db.backup(name))

    def sync(self) -> None:
        block_on(self._db.sync())

    def stats(self) -> dict[str, Any]:
        return block_on(self._db.stats())

    def __repr__(self) -> str:
        return f"<marram.RemoteDB {self._db.target}>"

    # -- primitives --------------------------------------------------------------------------------

    def _check_open(self) -> None:
        self._db._check_open()

    def _position(self) -> Position:
        return block_on(self._db._position())

    def _open_reader(self, at_least: Position | None) -> Reader:
        return BlockingReader(block_on(self._db._open_reader(at_least)))

    def _begin(self, acks: Acks | None, lock_s: float | None, reads: Sequence[bytes]) -> Reader:
        return BlockingReader(block_on(self._db._begin(acks, lock_s, reads)))

    def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        block_on(self._db._commit_batch(writes, acks))

    def _chunks(self, wanted: Scan, at_least: Position | None) -> Chunks:
        return each(self._db._chunks(wanted, at_least))

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> _BlockingSource:
        return _BlockingSource(self._db._watch_source(prefix, after, copies=copies))

    def _get_many(self, keys: list[bytes], at_least: Position | None) -> list[bytes | None]:
        return block_on(self._db._get_many(keys, at_least))

    def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None:
        block_on(self._db._put_many(pairs, ttl_ms, acks))

    def _count(self, start: bytes, stop: bytes | None, type_: str | None) -> int:
        return block_on(self._db._count(start, stop, type_))

    def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int | None
    ) -> list[bytes]:
        return block_on(self._db._keys_of(start, stop, type_, limit))

    def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        return block_on(self._db._increment(key, by, ttl_ms, create))

    def _ttl(self, key: bytes) -> float | None:
        return block_on(self._db._ttl(key))

    def _expire_many(self, keys: list[bytes], ttl_ms: int) -> list[bool]:
        return block_on(self._db._expire_many(keys, ttl_ms))

    def _renew_leases(self, keys: list[bytes], ttl_ms: int, is_urgent: bool) -> list[bool]:
        return block_on(self._db._renew_leases(keys, ttl_ms, is_urgent))

    def _persist(self, key: bytes) -> bool:
        return block_on(self._db._persist(key))

    def _in_transaction(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int],
        ttl_ms: int,
        acks: Acks | None,
    ) -> Outcome:
        return block_on(self._db._in_transaction(expected, writes, add, ttl_ms, acks))

    def _setdefault(self, key: bytes, default: bytes) -> bytes:
        return block_on(self._db._setdefault(key, default))

    def _first_key(self) -> bytes | None:
        return block_on(self._db._first_key())

    def _clear(self) -> None:
        block_on(self._db._clear())

    def _check_owns_all_keys(self) -> None:
        self._db._check_owns_all_keys()

    def _in_keyspace(self, number: int) -> Self:
        return type(self)(self._db._in_keyspace(number), self._max_connections)

    def _collection_key(self, key: bytes) -> bytes:
        return self._db._collection_key(key)

    def _ack_level(self, acks: int | Acks) -> Acks | None:
        return self._db._ack_level(acks)

    def _refuse(self, feature: str) -> NoReturn:
        self._db._refuse(feature)

    @property
    def _place(self) -> tuple[str, int]:
        return self._db._place

    def _settle(self, key: bytes) -> None:
        block_on(self._db._settle(key))

    def _shard_of(self, key: bytes) -> object:
        return self._db._shard_of(key)

    @property
    def _resource(self) -> Resource:
        return self._db._resource

    @property
    def _portion(self) -> Portion:
        return self._db._portion

    @property
    def _job_steps(self) -> JobSteps | None:
        steps = self._db._job_steps
        return None if steps is None else _BlockingJobSteps(steps)

    def _send_each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        return block_on(self._db._send_each(keys, command))

    def _send_by_shard(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        block_on(self._db._send_by_shard(keys, call_of))

    def _send_everywhere(self, call: Call[T]) -> list[T]:
        return block_on(self._db._send_everywhere(call))


class BlockingReader(Reader):
    """An asynchronous reader, for a thread."""

    __slots__ = ("_reader",)

    def __init__(self, reader: AsyncReader) -> None:
        self._reader = reader

    @property
    def position(self) -> Position:
        return self._reader.position

    @property
    def has_begun(self) -> bool:
        return self._reader.has_begun

    def get(self, key: bytes) -> bytes | None:
        return block_on(self._reader.get(key))

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return block_on(self._reader.get_many(keys))

    def chunks(self, wanted: Scan) -> Chunks:
        return each(self._reader.chunks(wanted))

    def count(self, prefix: bytes, stop: bytes) -> int:
        return block_on(self._reader.count(prefix, stop))

    def keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int
    ) -> list[bytes]:
        return block_on(self._reader.keys_of(start, stop, type_, limit))

    def overlaid_chunks(self, wanted: Scan, overlay: Overlay) -> Chunks:
        return each(self._reader.overlaid_chunks(wanted, overlay))

    def commit(self, done: ReadsAndWrites) -> None:
        block_on(self._reader.commit(done))

    def close(self) -> None:
        block_on(self._reader.close())


class _BlockingSource(Closable):
    """An asynchronous source of events, for a thread; see Source in handles/watch.py."""

    def __init__(self, source: AsyncSource) -> None:
        self._source = source
        try:
            block_on(source.begin())
        except BaseException:
            source.close()
            raise

    @property
    def position(self) -> str:
        return self._source.position

    def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        return block_on(self._source.more(wait_s, on_quiet))

    def close(self) -> None:
        self._source.close()


class _BlockingJobSteps:
    """JobSteps for a blocking handle. They block the thread, and never suspend."""

    __slots__ = ("_steps",)

    def __init__(self, steps: JobSteps) -> None:
        self._steps = steps

    async def add(self, job: bytes, data: bytes, state: bytes, row: bytes) -> None:
        block_on(self._steps.add(job, data, state, row))

    async def claim(
        self, keys: JobKeys, start: bytes, holder: bytes, lease_ms: int
    ) -> tuple[bytes, bytes] | None:
        return block_on(self._steps.claim(keys, start, holder, lease_ms))

    async def join_lock(self, root: bytes, owner: bytes, ttl_ms: int, now_ms: int) -> list[bytes]:
        return block_on(self._steps.join_lock(root, owner, ttl_ms, now_ms))
