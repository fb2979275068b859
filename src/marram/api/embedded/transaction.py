"""WriteBatch and Transaction: many changes in one atomic commit.

Both collect changes in memory. They commit all of them when their `with` block ends normally, and
none after an exception. Once ended they refuse further changes, which would otherwise be lost
silently.

A transaction is optimistic. It reads from a snapshot, and records the keys and ranges that it
reads. It commits only if none of them was written since the snapshot, and no value that it read has
expired. So the result is as if it had run alone at the time of its commit.

An exclusive transaction holds the store's write lock instead (store/write_lock.py), so it has
nothing to check.

After the store was handed over to another process, a transaction goes on reading its snapshot. It
cannot see what the new owner writes, so its commit raises Conflict, unless it has no writes. An
exclusive one commits at the new owner, which has taken its lock over.

Not here: the check for conflicts (Store.changed_since()).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeVar, overload

from marram.api.embedded.conditional import changes_for
from marram.api.embedded.key_methods import Wait, signal_safe
from marram.api.embedded.snapshot import Snapshot
from marram.api.handles.conditional import Values
from marram.api.handles.mapping import Writable
from marram.api.handles.pending import PendingWrites
from marram.errors import Conflict
from marram.foundation.arguments import (
    Duration,
    check_key,
    check_no_ttl,
    check_seconds,
    check_value,
    checked_count,
    ended,
    scan_bounds,
    to_bytes,
)
from marram.foundation.coding.batch import Batch, Change, delete, delete_range, put
from marram.foundation.coding.entry import Stored, deadline_of, is_string, lasts_until, string_of
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.uninterrupted import shielded_if_plain
from marram.storage.engines.contract import Pin
from marram.storage.store.store import Store
from marram.storage.store.write_lock import Ticket, write_lock_of

if TYPE_CHECKING:
    from marram.api.embedded.db import DB

T = TypeVar("T")

_MISSING: Any = object()


class WriteBatch:
    """Collects changes for one atomic commit."""

    __slots__ = ("_changes", "_commit", "_has_ended", "_keyspace", "_store")

    def __init__(self, store: Store, keyspace: int, commit: Callable[[list[Change]], None]) -> None:
        """Use DB.batch()."""
        self._store = store
        self._keyspace = keyspace
        self._commit = commit
        self._changes: list[Change] = []
        self._has_ended = False

    def put(self, key: bytes, value: bytes, ttl: Duration | None = None) -> None:
        """Set a key when the batch commits."""
        store = self._store
        deadline_ms = 0 if ttl is None else store.now_ms() + check_seconds(ttl, "ttl")
        key = check_key(key, store.options.max_key_bytes)
        value = check_value(value, store.options.max_value_bytes)
        self._add(put(self._keyspace, key, value, deadline_ms))

    def delete(self, key: bytes) -> None:
        """Delete a key when the batch commits. The key need not exist."""
        key = check_key(key, self._store.options.max_key_bytes)
        self._add(delete(self._keyspace, key))

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Delete the keys in [start, stop) when the batch commits. stop=None: no upper bound."""
        start = to_bytes(start, "start")
        if stop is not None:
            stop = to_bytes(stop, "stop")
        self._add(delete_range(self._keyspace, start, stop))

    def __len__(self) -> int:
        return len(self._changes)

    def __enter__(self) -> Self:
        self._store.check_open()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.end(commits=kind is None)

    def end(self, *, commits: bool) -> None:
        """Commit the collected changes, or discard them."""
        changes, self._changes = self._changes, []
        self._has_ended = True
        if commits:
            self._commit(changes)

    def _add(self, change: Change) -> None:
        if self._has_ended:
            raise ended("batch")
        self._changes.append(change)


class DBBatch(WriteBatch):
    """A WriteBatch on a handle. `marram.Batch(db)` is the same as `db.batch()`."""

    __slots__ = ()

    def __init__(self, db: DB) -> None:
        """Start a batch on the handle's keyspace."""
        super().__init__(db.store, db.number, db.commit)


class _Readable(Protocol):
    """What a transaction needs of a Snapshot."""

    is_closed: bool

    @property
    def position(self) -> Position: ...
    @property
    def pin(self) -> Pin: ...
    def held(self, key: bytes) -> Stored | None: ...
    def entries(
        self, prefix: bytes, start: bytes | None, stop: bytes | None, reverse: bool,
        wanted: int | None,
    ) -> Iterator[list[tuple[bytes, Stored]]]: ...  # fmt: skip
    def close(self) -> None: ...


class Transaction(Writable):
    """An optimistic transaction: it commits only if nothing that it read has changed since.

    Reads see one snapshot, and the transaction's own writes. A scanned range counts as read: if
    another writer adds a key to it, that is a conflict.
    """

    __slots__ = (
        "_changes", "_deadlines", "_keeps", "_keys", "_keyspace", "_ranges", "_snapshot",
        "_store", "_until_ms", "_wait", "_written",
    )  # fmt: skip

    def __init__(self, store: Store, keyspace: int, snapshot: _Readable, wait: Wait) -> None:
        """Use DB.transaction()."""
        self._store = store
        self._keyspace = keyspace
        self._snapshot = snapshot
        self._wait = wait
        self._keys: list[tuple[int, bytes]] = []
        self._ranges: list[tuple[int, bytes, bytes | None]] = []
        self._changes: list[Change] = []
        self._written = PendingWrites()
        self._deadlines: dict[bytes, int] = {}  # of the written keys
        self._keeps: object = None  # a shared handle, which is to live as long
        self._until_ms = 0  # the earliest deadline of the values that it read, or 0

    @property
    def _env(self) -> Env:
        return self._store.env

    @property
    def position(self) -> Position:
        """The position that reads see."""
        return self._snapshot.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...
    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...
    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the value of `key` as this transaction sees it, or `default` if it is missing."""
        key = to_bytes(key, "key")
        written = self._written.newest
        if key in written:
            value = written[key]
            return default if value is None else value
        self._keys.append((self._keyspace, key))
        entry = self._snapshot.held(key)
        return default if entry is None else self._string_seen(entry)

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like DB.scan(), including this transaction's own writes."""
        low, high = scan_bounds(prefix, start, stop)
        self._ranges.append((self._keyspace, low, high))
        left = checked_count(limit, "limit")
        found = self._snapshot.entries(prefix, start, stop, reverse, left)
        stored = (
            (key, self._string_seen(entry))
            for rows in found
            for key, entry in rows
            if is_string(entry)
        )
        for pair in self._written.overlay().over(stored, low, high, reverse):
            if left is not None:
                if left == 0:
                    return
                left -= 1
            yield pair

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None = None, *, keep_ttl: bool = False
    ) -> None:
        """Set a key when the transaction commits.

        keep_ttl: keep the time to live that the key has. That counts as reading the key.
        """
        self._check_open()
        store = self._store
        key = check_key(key, store.options.max_key_bytes)
        value = check_value(value, store.options.max_value_bytes)
        deadline_ms = 0 if ttl is None else store.now_ms() + check_seconds(ttl, "ttl")
        if keep_ttl:
            check_no_ttl(ttl)
            deadline_ms = self._deadline_seen(key)
        self._changes.append(put(self._keyspace, key, value, deadline_ms))
        self._written.set(key, value)
        self._deadlines[key] = deadline_ms

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits. The key need not exist."""
        self._check_open()
        key = check_key(key, self._store.options.max_key_bytes)
        self._changes.append(delete(self._keyspace, key))
        self._written.set(key, None)
        self._deadlines[key] = 0

    @signal_safe
    def commit(self) -> None:
        """Commit now. A `with` block does this when it ends normally.

        Raises Conflict; nothing is written then.
        """
        store = self._store
        changes, self._changes = self._changes, []
        try:
            if not changes:
                return
            store.group_commit.check_outermost()
            with store.lock:
                store.writer.wait_for_turn()
                self._check_here()
                if 0 < self._until_ms <= store.now_ms() or store.changed_since(
                    self._snapshot.pin, self._keys, self._ranges
                ):
                    raise Conflict("something this transaction read has changed or expired since")
                sequence = store.write(Batch(None, changes))
        finally:
            self._snapshot.close()
        self._wait(sequence)

    def _check_here(self) -> None:
        if self._store.has_moved:
            raise Conflict("the store has moved to another process; run it again")
        self._store.group_commit.check_open()

    def _check_open(self) -> None:
        if self._store.closed is not None and not self._store.has_moved:
            self._store.check_open()
        if self._snapshot.is_closed:
            raise ended("transaction")

    def _string_seen(self, entry: Stored) -> bytes:
        """Return the string in an entry, and record its deadline for the check in commit()."""
        self._until_ms = lasts_until(self._until_ms, entry)
        return string_of(entry)

    def _deadline_seen(self, key: bytes) -> int:
        """Read a key's deadline as this transaction sees it; 0 for none."""
        if key in self._deadlines:
            return self._deadlines[key]
        self._keys.append((self._keyspace, key))
        entry = self._snapshot.held(key)
        if entry is None:
            return 0
        self._until_ms = lasts_until(self._until_ms, entry)
        return deadline_of(entry)

    def rollback(self) -> None:
        """Discard the writes. A `with` block does this when it ends with an exception."""
        self._changes = []
        self._snapshot.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.commit()
        else:
            self.rollback()


class _LazySnapshot:
    """A snapshot that is taken at the first read. Under the write lock, that shows the same."""

    __slots__ = ("_db", "_taken", "is_closed")

    def __init__(self, db: DB) -> None:
        self._db = db
        self._taken: Snapshot | None = None
        self.is_closed = False

    @property
    def position(self) -> Position:
        return self._snapshot().position

    @property
    def pin(self) -> Pin:
        return self._snapshot().pin

    def held(self, key: bytes) -> Stored | None:
        return self._snapshot().held(key)

    def entries(
        self, prefix: bytes, start: bytes | None, stop: bytes | None, reverse: bool,
        wanted: int | None,
    ) -> Iterator[list[tuple[bytes, Stored]]]:  # fmt: skip
        return self._snapshot().entries(prefix, start, stop, reverse, wanted)

    def close(self) -> None:
        self.is_closed = True
        if self._taken is not None:
            self._taken.close()

    def _snapshot(self) -> Snapshot:
        if self._taken is None:
            if self.is_closed:
                raise ended("transaction")
            self._taken = self._db.snapshot()
        return self._taken


class ExclusiveTransaction(Transaction):
    """A transaction that keeps all other writers out until it ends, or is garbage collected."""

    __slots__ = ("_db", "lock", "ticket")

    def __init__(self, db: DB) -> None:
        """Use DB.transaction(). Nothing is locked yet."""
        self._db = db
        self.ticket = Ticket(True)
        self.lock = write_lock_of(db._store.env, db._store.writer)
        Transaction.__init__(self, db._store, db._keyspace, _LazySnapshot(db), db._wait)

    def begin(self, timeout_s: float) -> Self:
        """Wait for the write lock, unless the ticket has it. Raises Locked."""
        store = self._store
        store.group_commit.check_outermost()
        try:
            store.writer.keep_pace()  # not in commit(), where all other writers would wait, too
            if not self.ticket.is_granted:
                self.lock.acquire(self.ticket, timeout_s)
            last = self._newest()
            if store.positions.committed < last:
                self._wait(last)
        except BaseException:
            self.lock.give_back(self.ticket)
            raise
        return self

    @shielded_if_plain
    def _newest(self) -> int:
        """Return the newest sequence number, once the writes that were let through have one."""
        with self._store.lock:
            self._store.group_commit.check_open()
            last: int = self._store.positions.last
            return last

    def commit(self) -> None:
        """Commit now. A `with` block does this when it ends normally."""
        if not self._commit_here(None, {}):
            wall_ms = self._store.env.wall_ms() - self._store.now_ms()
            until_ms = {key: at + wall_ms for key, at in self._deadlines.items() if at}
            self._commit_there(self._written.newest, {}, until_ms)

    def commit_with(self, writes: Values, add: Mapping[bytes, int], _cached: object) -> None:
        """Commit these arguments of commit_if(), for a caller that collects the writes itself."""
        if not self._commit_here(writes if writes or add else None, add):
            self._commit_there(writes, add, {})

    @shielded_if_plain
    def _commit_here(self, writes: Values | None, add: Mapping[bytes, int]) -> bool:
        """Commit `writes` and `add`, or its own changes. Return False if the lock has moved."""
        store, changes, sequence = self._store, self._changes, 0
        store.group_commit.check_outermost()
        with store.lock:  # so that the next writer comes after this batch
            if (changes or writes is not None) and store.has_moved and self.lock.successor:
                return False
            if writes is not None:
                self._check_here()
                changes = changes_for(self._db, writes, add)
            self.rollback()
            if changes:
                self._check_here()
                sequence = store.writer.write(Batch(None, changes))
        if store.positions.committed < sequence:
            self._wait(sequence)
        return True

    def _commit_there(
        self, writes: Values, add: Mapping[bytes, int], until_ms: Mapping[bytes, int]
    ) -> None:
        assert self.lock.successor is not None
        try:
            self.lock.successor.commit(self._keyspace, writes, add, until_ms)
        finally:
            self.rollback()

    def rollback(self) -> None:
        """Discard the writes. A `with` block does this when it ends with an exception."""
        try:
            Transaction.rollback(self)
        finally:
            self.lock.give_back(self.ticket)

    def __del__(self) -> None:
        if hasattr(self, "lock"):  # else a signal handler raised in __init__()
            self.lock.give_back(self.ticket)
