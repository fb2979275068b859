"""The methods of aio.py and api/handles/aio_views.py for threads. Made from them: change those.

tests/repo/test_made.py makes this file, and says when it is stale.

Threading: RemoteMethods by any thread; a batch, snapshot or transaction by one at a time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked
from marram.api.client.calls import MISSING, Call, Pair
from marram.api.client.near_cache import Unknown
from marram.api.client.waiting import block_on, each, rows
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.mapping import Ordered, Writable
from marram.api.handles.opening import CHUNK_ROWS
from marram.api.recipes.counting import added
from marram.errors import NotFound
from marram.foundation.arguments import to_bytes
from marram.foundation.coding.position import Position
from marram.storage.tools.verify import Report

if TYPE_CHECKING:
    from marram.api.client.aio import AsyncRemoteDB
    from marram.api.client.foreign.aio import AsyncForeignDB
    from marram.api.client.pool import Pool

T = TypeVar("T")


class RemoteMethods(ABC):
    """What waits for an asynchronous store. _home: its connections; None: it is another engine."""

    __slots__ = ()

    _db: AsyncRemoteDB | AsyncForeignDB
    _home: Pool | None

    @abstractmethod
    def call(self, call: Call[T]) -> T:
        """Run one call (calls.py), in a group where its leader is."""

    @abstractmethod
    def read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read of a state that holds a position, if one is given. Raises Behind."""

    # -- made from here on --

    @overload
    def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T, *, at_least: Position | None = None) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
        """The value of `key`, or `default` where there is none.

        at_least: read a state that holds this position (a replica waits for it). Raises Behind.
        """
        if self._home is None:
            return block_on(self._db.get(key, default, at_least=at_least))
        near = self._home.near
        if near is None or at_least is not None:
            return self.read(calls.get(key, default), at_least)
        key = to_bytes(key, "key")
        found = near.get(key)
        if isinstance(found, Unknown):
            found = self.call(near.asked(key))
        return default if found is None else found

    def put(
        self, key: bytes, value: bytes, ttl: float | None = None, *, acks: int | Acks = 0
    ) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never.

        acks: replicas that have to have it on disk (Acks for more), 0 for what the server asks.
        Raises NoReplicas: nothing changed; OutcomeUnknown: too few had it in time.
        """
        if self._home is None:
            block_on(self._db.put(key, value, ttl, acks=acks))
        else:
            call = acked(calls.put(key, value, ttl), acks)
            near = self._home.near
            if near is not None and ttl is None:
                call = near.putting(call)
            self.call(call)

    def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Remove `key`; returns whether it was there."""
        if self._home is None:
            return block_on(self._db.delete(key, acks=acks))
        return self.call(acked(calls.delete(key), acks))

    def compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, *, acks: int | Acks = 0
    ) -> bool:
        """Set `key` to `new` if it holds `expected` (None: is missing); whether it did."""
        if self._home is None:
            return block_on(self._db.compare_and_set(key, expected, new, acks=acks))
        return self.call(acked(calls.compare_and_set(key, expected, new), acks))

    def increment(self, key: bytes, by: int = 1, *, create: bool = True) -> int:
        """Add to the integer that `key` holds as text, 0 if it is missing; atomic. The sum.

        create: False to raise NotFound if the key is missing.
        """
        if self._home is None:
            return block_on(self._db.increment(key, by, create=create))
        call = calls.increment(key, by)
        if create:
            return self.call(call)
        while True:
            seen = self.call(calls.get(key, None))
            if seen is None:
                raise NotFound(repr(key))
            total = added(seen, by)
            if self.call(calls.replace(key, seen, b"%d" % total)):
                return total

    def ttl(self, key: bytes) -> float | None:
        """Seconds until `key` stops existing, or None. Raises NotFound."""
        if self._home is None:
            return block_on(self._db.ttl(key))
        return self.call(calls.ttl(key))

    def expire(self, key: bytes, seconds: float) -> bool:
        """Let `key` stop existing in `seconds`; returns whether it was there."""
        if self._home is None:
            return block_on(self._db.expire(key, seconds))
        return self.call(calls.expire(key, seconds))

    def persist(self, key: bytes) -> bool:
        """Drop the deadline of `key`; returns whether it had one."""
        if self._home is None:
            return block_on(self._db.persist(key))
        return self.call(calls.persist(key))

    def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Remove `key` and return its value, atomically; `default`, or NotFound, where missing."""
        if self._home is None:
            return block_on(self._db.pop(key, default))
        return self.call(calls.pop(key, default))

    def popitem(self) -> Pair:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        return block_on(self._db.popitem())

    def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """The value of `key`, which is set to `default` first where it is missing; atomic."""
        if self._home is None:
            return block_on(self._db.setdefault(key, default))
        return self.call(calls.setdefault(key, default))

    def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: float | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch; where several groups share them, in one for each.

        Those of some groups may be set, then, when it raises.
        """
        block_on(self._db.put_many(items, ttl, acks=acks))

    def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """The values of `keys`, in their order, None for those that hold no string.

        They are of one moment, or of one for each group where several share the keys.
        """
        return block_on(self._db.get_many(keys, at_least=at_least))

    def __len__(self) -> int:
        """How many keys there are."""
        return block_on(self._db.count())

    def clear(self) -> None:
        """Remove every key of this keyspace, in one step; or in one for each group."""
        block_on(self._db.clear())

    def batch(self, *, acks: int | Acks = 0) -> RemoteBatch:
        """`with db.batch() as b`: its puts and deletes become one atomic batch."""
        return RemoteBatch(self._db.batch(acks=acks))

    def snapshot(self, *, at_least: Position | None = None) -> RemoteSnapshot:
        """`with db.snapshot() as s`: a read view of the state now."""
        return RemoteSnapshot(block_on(self._db.snapshot(at_least=at_least)))

    def transaction(self, *, acks: int | Acks = 0) -> RemoteTransaction:
        """`with db.transaction() as t`; raises Conflict at its end where it lost a race."""
        return RemoteTransaction(block_on(self._db.transaction(acks=acks)))

    @property
    def position(self) -> Position:
        """The newest committed position: (epoch, sequence).

        Where several groups share the keys, Positions: each has its own.
        """
        return block_on(self._db.position())

    def ping(self) -> None:
        """Return when the server has answered. Raises ConnectionLost."""
        if self._home is None:
            block_on(self._db.ping())
        else:
            self.call(calls.ping())

    def promote(self) -> Position:
        """Have the server take writes, in a new epoch, where it is a replica; its position then."""
        return block_on(self._db.promote())

    def follow(self, host: str, port: int) -> None:
        """Have the server be a read-only replica of the one whose frame port that is."""
        if self._home is None:
            block_on(self._db.follow(host, port))
        else:
            self.call(calls.follow(host, port))

    def checkpoint(self) -> None:
        """Have the server write its state to a new generation; returns when that is done."""
        block_on(self._db.checkpoint())

    def compact(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Have the server take out of its tables what is of no use any more (engine "lsm").

        start, stop: only keys of [start, stop), None for no bound; without either all keyspaces.
        A server with the memory engine makes a checkpoint. Raises ServerError: compactions are
        paused there, or another was asked for and runs.
        """
        block_on(self._db.compact(start, stop))

    def backup(self, name: str) -> Position:
        """Have the server copy its store to a new directory of that name, below its backup_dir.

        Returns the position the copy holds. Raises ServerError: backups are off there.
        """
        return block_on(self._db.backup(name))

    def verify(self) -> Report:
        """Have the server read every byte of its files and check it."""
        return block_on(self._db.verify())

    def sync(self) -> None:
        """Make everything written so far durable, whatever the server's durability."""
        block_on(self._db.sync())

    def stats(self) -> dict[str, Any]:
        """Figures about the server's store, nested, with units in the names."""
        return block_on(self._db.stats())

    def close(self) -> None:
        """Close the connections; idempotent."""
        block_on(self._db.close())

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        at_least: Position | None = None,
    ) -> Iterator[Pair]:
        """The pairs with start <= key < stop and the prefix, in key order, at one position.

        at_least: of a state that holds this position. Raises Behind.
        Where several groups share the keys each shows one of its own, and each key comes once.
        """
        return rows(self._db.scan(prefix, start, stop, reverse, limit, at_least=at_least))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
        *,
        at_least: Position | None = None,
    ) -> Iterator[list[Pair]]:
        """scan(), in lists of at most `chunk` pairs: of a server, what one round trip brings."""
        return each(
            self._db.scan_chunks(prefix, start, stop, reverse, limit, chunk, at_least=at_least)
        )


class RemoteBatch:
    """Collects changes for one atomic commit."""

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncBatch) -> None:
        """Use batch() of a handle."""
        self._waited = waited

    def put(self, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """Set a key when the batch commits."""
        self._waited.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Remove a key when the batch commits; a missing one is fine."""
        self._waited.delete(key)

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Remove every key of [start, stop) when the batch commits; None: to the end."""
        self._waited.delete_range(start, stop)

    def __len__(self) -> int:
        return self._waited.__len__()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block_on(self._waited.__aexit__(kind, *_))


class RemoteSnapshot(Ordered):
    """The state at one position; close it to let old versions go.

    Where several groups share the keys it is of one of them: of the first key that it is asked for.
    After that keys of others raise CrossSlot, and ranges always do whose keys share no {tag}.
    """

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncSnapshot) -> None:
        """Use snapshot() of a handle."""
        self._waited = waited

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """The values of `keys` at the position, None for missing ones. Raises WrongType."""
        return block_on(self._waited.get_many(keys))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
    ) -> Iterator[list[Pair]]:
        """scan(), in lists of at most `chunk` pairs."""
        return each(self._waited.scan_chunks(prefix, start, stop, reverse, limit, chunk))

    def close(self) -> None:
        """Let go of the position; idempotent."""
        block_on(self._waited.close())

    def __exit__(self, *exc: object) -> None:
        block_on(self._waited.__aexit__(*exc))

    @property
    def position(self) -> Position:
        """The position it shows. Raises CrossSlot: several groups have one each, and no key was
        asked for yet.
        """
        return self._waited.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None) -> Any:
        """The value of `key` as it is here, or `default`."""
        return block_on(self._waited.get(key, default))

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        """The pairs with start <= key < stop and the prefix, in key order, as they are here."""
        return rows(self._waited.scan(prefix, start, stop, reverse, limit))

    def __enter__(self) -> Self:
        return self


class RemoteTransaction(Writable):
    """Reads one snapshot and its own writes, commits if nothing it read has changed since.

    Where several groups share the keys all of its keys have to be of one, as a snapshot's.
    """

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncTransaction) -> None:
        """Use transaction() of a handle."""
        self._waited = waited

    def put(self, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """Set a key when the transaction commits."""
        self._waited.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Remove a key when the transaction commits; a missing one is fine."""
        self._waited.delete(key)

    def commit(self) -> None:
        """Commit now; the context does it at its end.

        Raises Conflict, CrossSlot: nothing was written.
        """
        block_on(self._waited.commit())

    def rollback(self) -> None:
        """Forget the writes; the context does it when an exception leaves it."""
        block_on(self._waited.rollback())

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block_on(self._waited.__aexit__(kind, *_))

    @property
    def position(self) -> Position:
        """The position it shows. Raises CrossSlot: several groups have one each, and no key was
        asked for yet.
        """
        return self._waited.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None) -> Any:
        """The value of `key` as it is here, or `default`."""
        return block_on(self._waited.get(key, default))

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        """The pairs with start <= key < stop and the prefix, in key order, as they are here."""
        return rows(self._waited.scan(prefix, start, stop, reverse, limit))

    def __enter__(self) -> Self:
        return self
