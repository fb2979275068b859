"""RemoteDB's methods, and its batch, snapshot and transaction: the blocking forms.

Generated from aio.py, key_methods.py and handles/aio_views.py. Edit those files, then run
`python tools/generate.py`. Only the part above the marked line is written by hand.

A method either waits for its asynchronous form with block_on(), or is a copy of that form without
the `await`s, which is faster. The copies send marram's commands, so they begin by sending a handle
on etcd (`_home is None`) down the first path.

Threading: RemoteMethods from any thread; a batch, snapshot or transaction by one thread at a time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked
from marram.api.client.calls import (
    MISSING,
    Call,
    Pair,
    checked_key,
    checked_value,
    read_bool,
    read_int,
    read_value,
)
from marram.api.client.near_cache import Unknown
from marram.api.client.waiting import block_on, each, rows
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.mapping import Ordered, Writable
from marram.api.handles.opening import CHUNK_ROWS
from marram.api.recipes.counting import added, check_step
from marram.errors import InvalidArgument, NotFound, ServerError
from marram.foundation.arguments import check_seconds, to_bytes
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply
from marram.storage.tools.verify import Report

if TYPE_CHECKING:
    from marram.api.client.aio import AsyncRemoteDB
    from marram.api.client.foreign.aio import AsyncForeignDB
    from marram.api.client.pool import Pool

T = TypeVar("T")


class RemoteMethods(ABC):
    """The blocking methods of a RemoteDB.

    _db: the asynchronous handle. _home: its connection pool; None for a foreign engine.
    """

    __slots__ = ()

    _db: AsyncRemoteDB | AsyncForeignDB
    _home: Pool | None

    @abstractmethod
    def call(self, call: Call[T]) -> T:
        """Run one call (calls.py) at the leader of the shard that owns its key."""

    @abstractmethod
    def read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read once the server has reached `at_least`, if that is given. Raises Behind."""

    # -- generated from here on --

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

    def popitem(self) -> Pair:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        return block_on(self._db.popitem())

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

    def compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, *, acks: int | Acks = 0
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing.
        new: None deletes the key. A new value has no time to live.
        acks: as for put().
        """
        if self._home is None:
            return block_on(self._db.compare_and_set(key, expected, new, acks=acks))
        key = checked_key(key)
        command = [b"COMMITIF", b"1", key]
        if expected is None:
            command.append(b"IFNX")
        else:
            command += (b"IFEQ", to_bytes(expected, "expected value"))
        if new is not None:
            command += (b"1", b"PUT", key, checked_value(new), b"0")
        elif expected is None:
            command.append(b"0")
        else:
            command += (b"1", b"DEL", key)
        return self.call(acked(Call([command], read_bool, writes=True, key=key), acks))

    def increment(self, key: bytes, by: int = 1, *, create: bool = True) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        A missing key counts as 0, or raises NotFound with create=False. The time to live is kept.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        if self._home is None:
            return block_on(self._db.increment(key, by, create=create))
        name = checked_key(key)

        def read_sum(replies: list[Reply]) -> int:
            try:
                return read_int(replies)
            except ServerError as error:
                if error.code != "ERR":
                    raise
                raise InvalidArgument(f"{name!r}: {str(error).partition(' ')[2]}") from None

        incrby = (b"INCRBY", name, b"%d" % check_step(by))
        if create:
            return self.call(Call([incrby], read_sum, writes=True, key=name))
        while True:
            seen = self.call(calls.get(name, None))
            if seen is None:
                raise NotFound(repr(key))
            total = added(seen, by)
            cas = (b"CAS", name, seen, b"%d" % total, b"KEEPTTL")
            if self.call(Call([cas], read_bool, writes=True, key=name)):
                return total

    def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        if self._home is None:
            return block_on(self._db.ttl(key))
        key = checked_key(key)
        left_ms = self.call(Call([(b"PTTL", key)], read_int, key=key))
        if left_ms == -2:
            raise NotFound(repr(key))
        return None if left_ms == -1 else left_ms / 1000

    def expire(self, key: bytes, seconds: float) -> bool:
        """Make `key` expire in `seconds`; return whether the key exists."""
        if self._home is None:
            return block_on(self._db.expire(key, seconds))
        left_ms = check_seconds(seconds, "seconds")
        key = checked_key(key)
        command = (b"PEXPIRE", key, b"%d" % left_ms)
        return self.call(Call([command], read_bool, writes=True, key=key))

    def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        if self._home is None:
            return block_on(self._db.persist(key))
        key = checked_key(key)
        return self.call(Call([(b"PERSIST", key)], read_bool, writes=True, key=key))

    def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        if self._home is None:
            return block_on(self._db.pop(key, default))
        key = checked_key(key)
        value = self.call(Call([(b"GETDEL", key)], read_value, writes=True, key=key))
        if value is not None:
            return value
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        if self._home is None:
            return block_on(self._db.setdefault(key, default))
        key, default = (checked_key(key), checked_value(default))
        command = (b"SET", key, default, b"NX", b"GET")
        value = self.call(Call([command], read_value, writes=True, key=key))
        return default if value is None else value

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
