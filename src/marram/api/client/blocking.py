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
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self, TypeVar, overload

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked
from marram.api.client.calls import (
    Call,
    Pair,
    checked_key,
    checked_value,
    read_bool,
    read_int,
    read_value,
)
from marram.api.client.conditional import commit_if_call
from marram.api.client.elements import in_one_step
from marram.api.client.near_cache import Unknown
from marram.api.client.run_sync import block_on, each, rows
from marram.api.handles.aio_views import AsyncBatch, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import CHUNK_ROWS
from marram.api.handles.conditional import Outcome
from marram.api.handles.counting import added, check_step
from marram.api.handles.mapping import Ordered, Writable
from marram.errors import InvalidArgument, NotFound, ServerError
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    MISSING,
    NOT_GIVEN,
    Duration,
    expiry_ms,
    to_bytes,
)
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply
from marram.storage.tools.verify import Report

if TYPE_CHECKING:
    from marram.api.client.aio import AsyncRemoteDB
    from marram.api.client.thread_transport import Pool
    from marram.foreign.handle import AsyncForeignDB

T = TypeVar("T")


class RemoteMethods(ABC):
    """The blocking methods of a RemoteDB.

    _db: the asynchronous handle. _home: its connection pool; None for a foreign engine.
    """

    __slots__ = ()

    _db: AsyncRemoteDB | AsyncForeignDB
    _home: Pool | None

    @abstractmethod
    def _send(self, call: Call[T]) -> T:
        """Run one call (calls.py) at the leader of the shard that owns its key."""

    @abstractmethod
    def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read once the server has reached `at_least`, if that is given. Raises Behind."""

    # -- generated from here on --

    @overload
    def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T, *, at_least: Position | None = None) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
        """Return the value of `key`, or `default` if the key is missing.

        at_least: read only once the server has reached this position; a replica waits for it.
        Raises Behind if it does not get there in time.
        """
        if self._home is None:
            return block_on(self._db.get(key, default, at_least=at_least))
        near = self._home.near
        if near is None or at_least is not None:
            return self._send_read(calls.get(key, default), at_least)
        key = to_bytes(key, "key")
        found = near.get(key)
        if isinstance(found, Unknown):
            found = self._send(near.asked(key))
        return default if found is None else found

    def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        """Set `key` to `value`.

        ttl: the time to live in seconds; None for no expiry.
        keep_ttl: keep the time to live that the key has; a missing key gets none.
        acks: how many replicas must have the write on disk before this returns; 0 for the server's
        setting. Pass an Acks object for more options.

        Raises NoReplicas if too few replicas are connected: nothing has changed then. Raises
        OutcomeUnknown if too few acknowledged the write in time.
        """
        if self._home is None:
            block_on(self._db.put(key, value, ttl, keep_ttl=keep_ttl, acks=acks))
        else:
            call = acked(calls.put(key, value, ttl, keep_ttl), acks)
            near = self._home.near
            if near is not None and ttl is None and (not keep_ttl):
                call = near.writing(call, [(call.commands[-1][1], call.commands[-1][2])])
            self._send(call)

    def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Delete `key`; return whether it existed."""
        if self._home is None:
            return block_on(self._db.delete(key, acks=acks))
        return self._send(acked(calls.delete(key), acks))

    def popitem(self) -> Pair:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if the keyspace is empty.
        """
        return block_on(self._db.popitem())

    def commit_if(
        self,
        expected: Mapping[bytes, bytes | None],
        writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None,
        *,
        timeout: Duration | None = LOCK_WAIT_S,
        acks: int | Acks = 0,
    ) -> Outcome:
        """Write one atomic batch if keys have the expected values; the result is true if so.

        expected: the value of each key; None means that it must be missing.
        writes: the new value of each key, without a time to live; None deletes it.
        add: what to add to each of these other keys, as increment() does.
        timeout: how long to wait for an exclusive transaction before raising Locked.

        The result's `values` are the sums, or after a mismatch the present values of `expected`.
        """
        if self._home is None:
            return block_on(self._db.commit_if(expected, writes, add, timeout=timeout, acks=acks))
        wait = calls.lock_wait(timeout, self._home.timeout_s)
        call = commit_if_call(expected, writes, add, wait, self._home.near)
        return self._send(acked(call, acks))

    def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: Duration | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch; in a cluster, in one batch for each shard.

        So if this raises in a cluster, the keys of some shards may have been set.
        """
        block_on(self._db.put_many(items, ttl, acks=acks))

    def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists.

        It is not atomic: if this raises, some keys may have the new time to live.
        """
        return block_on(self._db.expire_many(keys, ttl))

    def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` in order; None for a key that is missing or not a string.

        The values are from one point in time; in a cluster, from one for each shard.
        """
        return block_on(self._db.get_many(keys, at_least=at_least))

    def count(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        type: str | None = None,
    ) -> int:
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        return block_on(self._db.count(prefix, start, stop, type=type))

    def keys_of(
        self,
        type: str | None = None,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        limit: int | None = None,
    ) -> list[bytes]:
        """Return the keys of a type with start <= key < stop and the prefix, in order.

        type: "string", "hash", "list", "set", "zset" or "stream"; None for all but strings, which
        are the keys that scan() leaves out.
        limit: the most keys to return. Finding them may take a scan of the whole range.
        """
        return block_on(self._db.keys_of(type, prefix, start, stop, limit))

    def clear(self) -> None:
        """Delete every key of this keyspace, atomically; in a cluster, shard by shard."""
        block_on(self._db.clear())

    def batch(self, *, acks: int | Acks = 0) -> RemoteBatch:
        """`with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        return RemoteBatch(self._db.batch(acks=acks))

    def snapshot(self, *, at_least: Position | None = None) -> RemoteSnapshot:
        """`with db.snapshot() as s`: a read-only view of the current state."""
        return RemoteSnapshot(block_on(self._db.snapshot(at_least=at_least)))

    def transaction(
        self,
        *,
        acks: int | Acks = 0,
        exclusive: bool = False,
        timeout: Duration | None = LOCK_WAIT_S,
    ) -> RemoteTransaction:
        """`with db.transaction() as t`: read from a snapshot, and commit at the end.

        The commit raises Conflict if something that the transaction read has changed since.
        exclusive, timeout: as for DB.transaction(). If its connection breaks, the lock ends, and
        it can no longer commit. Several shards, etcd and PostgreSQL raise Unsupported.
        """
        return RemoteTransaction(
            block_on(self._db.transaction(acks=acks, exclusive=exclusive, timeout=timeout))
        )

    @property
    def position(self) -> Position:
        """The newest committed position: (epoch, sequence).

        With several shards the result is a Positions object, which has a position for each.
        """
        return block_on(self._db.position())

    def ping(self) -> None:
        """Wait for an answer from the server. Raises ConnectionLost."""
        if self._home is None:
            block_on(self._db.ping())
        else:
            self._send(calls.ping())

    def promote(self) -> Position:
        """Make a replica a primary, in a new epoch; return the server's position afterwards."""
        return block_on(self._db.promote())

    def follow(self, host: str, port: int) -> None:
        """Make the server a read-only replica of the server at `host` and frame port `port`."""
        if self._home is None:
            block_on(self._db.follow(host, port))
        else:
            self._send(calls.follow(host, port))

    def checkpoint(self) -> None:
        """Have the server write its state to a new generation, and wait until it has."""
        block_on(self._db.checkpoint())

    def compact(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Compact the server's store: drop deleted and overwritten data (engine "lsm").

        start, stop: compact only the keys in [start, stop); None for no bound. Without either, all
        keyspaces are compacted.

        A server with the memory engine makes a checkpoint instead. Raises ServerError if
        compactions are paused there, or if another requested compaction is running.
        """
        block_on(self._db.compact(start, stop))

    def backup(self, name: str) -> Position:
        """Have the server copy its store to the new directory `name` below its backup_dir.

        Returns the position of the copy. Raises ServerError if backups are turned off on the
        server.
        """
        return block_on(self._db.backup(name))

    def verify(self) -> Report:
        """Have the server read and check every byte of its files; return the report."""
        return block_on(self._db.verify())

    def sync(self) -> None:
        """Make all writes so far durable, whatever the server's durability setting."""
        block_on(self._db.sync())

    def stats(self) -> dict[str, Any]:
        """Return statistics of the server's store, as nested dicts; the names include units."""
        return block_on(self._db.stats())

    def compare_and_set(
        self,
        key: bytes,
        expected: bytes | None,
        new: bytes | None,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing.
        new: None deletes the key.
        ttl, keep_ttl: as for put(). Without either, the new value has no time to live.
        acks: as for put().
        """
        if self._home is None:
            return block_on(
                self._db.compare_and_set(key, expected, new, ttl=ttl, keep_ttl=keep_ttl, acks=acks)
            )
        call = calls.compare_and_set(key, expected, new, calls.expiry_words(ttl, keep_ttl))
        return self._send(acked(call, acks))

    def increment(
        self, key: bytes, by: int = 1, *, ttl: Duration | None = None, create: bool = True
    ) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        ttl: the time to live of a key that this call creates. An existing key keeps its own.

        A missing key counts as 0, or raises NotFound with create=False.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        if self._home is None:
            return block_on(self._db.increment(key, by, ttl=ttl, create=create))
        name = checked_key(key)

        def read_sum(replies: list[Reply]) -> int:
            try:
                return read_int(replies[-1:])
            except ServerError as error:
                if error.code != "ERR":
                    raise
                raise InvalidArgument(f"{name!r}: {str(error).partition(' ')[2]}") from None

        incrby = (b"INCRBY", name, b"%d" % check_step(by))
        expiry = calls.expiry_words(ttl)
        if create:
            call = Call([incrby], read_sum, writes=True, key=name)
            if expiry:
                call = in_one_step(
                    call._replace(commands=[(b"SET", name, b"0", b"NX", *expiry), incrby])
                )
            return self._send(call)
        while True:
            seen = self._send(calls.get(name, None))
            if seen is None:
                raise NotFound(repr(key))
            total = added(seen, by)
            if self._send(calls.compare_and_set(name, seen, b"%d" % total, [b"KEEPTTL"])):
                return total

    def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        if self._home is None:
            return block_on(self._db.ttl(key))
        key = checked_key(key)
        left_ms = self._send(Call([(b"PTTL", key)], read_int, key=key))
        if left_ms == -2:
            raise NotFound(repr(key))
        return None if left_ms == -1 else left_ms / 1000

    def expire(
        self, key: bytes, seconds: Duration = NOT_GIVEN, *, ttl: Duration = NOT_GIVEN
    ) -> bool:
        """Make `key` expire in `ttl` seconds, or now for 0; return whether the key exists.

        seconds: another name of `ttl`.
        """
        if self._home is None:
            return block_on(self._db.expire(key, seconds, ttl=ttl))
        left_ms = expiry_ms(ttl, seconds)
        key = checked_key(key)
        command = (b"PEXPIRE", key, b"%d" % left_ms)
        return self._send(Call([command], read_bool, writes=True, key=key))

    def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        if self._home is None:
            return block_on(self._db.persist(key))
        key = checked_key(key)
        return self._send(Call([(b"PERSIST", key)], read_bool, writes=True, key=key))

    def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        if self._home is None:
            return block_on(self._db.pop(key, default))
        key = checked_key(key)
        value = self._send(Call([(b"GETDEL", key)], read_value, writes=True, key=key))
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
        value = self._send(Call([command], read_value, writes=True, key=key))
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
        """Iterate over the pairs with start <= key < stop and the prefix, in key order.

        The scan is point-in-time consistent. In a cluster each shard is read at its own point in
        time, and each key appears once.

        reverse: descending order. limit: the most pairs to return.
        at_least: read only once the store has reached this position. Raises Behind otherwise.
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
        """Like scan(), but yield lists of at most `chunk` pairs.

        Over a network, each is a round trip.
        """
        return each(
            self._db.scan_chunks(prefix, start, stop, reverse, limit, chunk, at_least=at_least)
        )


class RemoteBatch:
    """Collects changes for one atomic commit."""

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncBatch) -> None:
        """Use batch() of a handle."""
        self._waited = waited

    def put(self, key: bytes, value: bytes, ttl: Duration | None = None) -> None:
        """Set a key when the batch commits."""
        self._waited.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the batch commits. The key need not exist."""
        self._waited.delete(key)

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Delete the keys in [start, stop) when the batch commits. stop=None: no upper bound."""
        self._waited.delete_range(start, stop)

    def __len__(self) -> int:
        return self._waited.__len__()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block_on(self._waited.__aexit__(kind, *_))


class RemoteSnapshot(Ordered):
    """A read-only view of the store at one position. Close it, so that old versions can be dropped.

    In a cluster of several shards it shows one shard: that of the first key that is read. Keys of
    other shards then raise CrossSlot. So does every range whose keys don't share a {tag}.
    """

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncSnapshot) -> None:
        """Use snapshot() of a handle."""
        self._waited = waited

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""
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
        """Like scan(), but yield lists of at most `chunk` pairs."""
        return each(self._waited.scan_chunks(prefix, start, stop, reverse, limit, chunk))

    def close(self) -> None:
        """Release the snapshot; idempotent."""
        block_on(self._waited.close())

    def __exit__(self, *exc: object) -> None:
        block_on(self._waited.__aexit__(*exc))

    @property
    def position(self) -> Position:
        """The position that reads see.

        Raises CrossSlot in a cluster of several shards, until a key has selected one of them.
        """
        return self._waited.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the value of `key` in this view, or `default` if the key is missing."""
        return block_on(self._waited.get(key, default))

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        """Iterate over this view's pairs with start <= key < stop and the prefix, in key order."""
        return rows(self._waited.scan(prefix, start, stop, reverse, limit))

    def __enter__(self) -> Self:
        return self


class RemoteTransaction(Writable):
    """An optimistic transaction: it commits only if nothing that it read has changed since.

    Reads see one snapshot, and the transaction's own writes. In a cluster of several shards all its
    keys must be in one shard, as for a snapshot.
    """

    __slots__ = ("_waited",)

    def __init__(self, waited: AsyncTransaction) -> None:
        """Use transaction() of a handle."""
        self._waited = waited

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None = None, *, keep_ttl: bool = False
    ) -> None:
        """Set a key when the transaction commits.

        keep_ttl: keep the time to live that the key has. That counts as reading the key.
        """
        self._waited.put(key, value, ttl, keep_ttl=keep_ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits. The key need not exist."""
        self._waited.delete(key)

    def commit(self) -> None:
        """Commit now. A `with` block does this when it ends normally.

        Raises Conflict or CrossSlot; nothing is written then.
        """
        block_on(self._waited.commit())

    def rollback(self) -> None:
        """Discard the writes. A `with` block does this when it ends with an exception."""
        block_on(self._waited.rollback())

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        block_on(self._waited.__aexit__(kind, *_))

    @property
    def position(self) -> Position:
        """The position that reads see.

        Raises CrossSlot in a cluster of several shards, until a key has selected one of them.
        """
        return self._waited.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...

    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the value of `key` in this view, or `default` if the key is missing."""
        return block_on(self._waited.get(key, default))

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Pair]:
        """Iterate over this view's pairs with start <= key < stop and the prefix, in key order."""
        return rows(self._waited.scan(prefix, start, stop, reverse, limit))

    def __enter__(self) -> Self:
        return self
