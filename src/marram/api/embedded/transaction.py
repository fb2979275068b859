"""How a store in this process commits batches and transactions; see Reader in handles/readers.py.

A transaction is optimistic. It commits only if none of the keys and ranges that it read was written
since its snapshot, and no value that it read has expired. So the result is as if it had run alone
at the time of its commit.

An exclusive transaction holds the store's write lock instead (store/write/write_lock.py), so it has
nothing to check.

After the store was handed over to another process, a transaction goes on reading its snapshot. It
cannot see what the new owner writes, so its commit raises Conflict, unless it has no writes. An
exclusive one commits at the new owner, which has taken its lock over.

Not here: the check for conflicts (Store.changed_since()).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Self

from marram.api.embedded.conditional import changes_for
from marram.api.embedded.key_methods import KeyMethods
from marram.api.embedded.shields import shielded_read
from marram.api.embedded.snapshot import SnapshotReader
from marram.api.handles.acks import Acks
from marram.api.handles.conditional import Values
from marram.api.handles.readers import Batch as AnyBatch
from marram.api.handles.readers import BatchTarget
from marram.api.handles.scans import Pair
from marram.api.handles.writes import KEEP_TTL, Limits, ReadsAndWrites, Write
from marram.errors import Conflict, Reentered
from marram.foundation.coding.batch import DELETE, PUT, Batch, Change, delete, delete_range, put
from marram.foundation.coding.entry import Stored, deadline_of, is_string, lasts_until, string_of
from marram.foundation.env.api import Env
from marram.foundation.env.uninterrupted import shielded_if_pure
from marram.foundation.native.stack import check_stack
from marram.storage.engines.contract import Rows
from marram.storage.store.store import Store
from marram.storage.store.write.write_lock import Ticket


def changes_of(
    store: Store, keyspace: int, writes: list[Write], kept_ms: Mapping[bytes, int]
) -> list[Change]:
    """Return the changes that commit these writes now. kept_ms: the deadlines for KEEP_TTL."""
    changes: list[Change] = []
    now_ms = 0
    for kind, key, value, ttl_ms in writes:
        if kind == DELETE:
            changes.append(delete(keyspace, key))
        elif kind != PUT or value is None:
            changes.append(delete_range(keyspace, key, value))
        elif ttl_ms > 0:
            now_ms = now_ms or store.now_ms()
            changes.append(put(keyspace, key, value, now_ms + ttl_ms))
        else:
            changes.append(put(keyspace, key, value, ttl_ms and kept_ms[key]))
    return changes


class WriteBatch(AnyBatch):
    """A batch that passes its changes to a function."""

    __slots__ = ()

    def __init__(self, store: Store, keyspace: int, commit: Callable[[list[Change]], None]) -> None:
        """Use DB.batch()."""
        AnyBatch.__init__(self, _OnStore(store, keyspace, commit))


class DBBatch(WriteBatch):
    """What DB.batch() returns."""

    __slots__ = ()

    def __init__(self, db: BatchTarget) -> None:
        AnyBatch.__init__(self, db)


class _OnStore:
    """The BatchTarget of a WriteBatch."""

    __slots__ = ("_commit", "_keyspace", "_limits", "_place", "_resource", "_store")
    _is_async = False

    def __init__(self, store: Store, keyspace: int, commit: Callable[[list[Change]], None]) -> None:
        self._resource = self._store = store
        self._keyspace = keyspace
        self._place = store.directory, keyspace
        self._commit = commit
        self._limits: Limits = store.options.max_key_bytes, store.options.max_value_bytes

    def _check_open(self) -> None:
        self._store.check_open()

    def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        self._commit(changes_of(self._store, self._keyspace, writes, {}))


class TransactionReader(SnapshotReader):
    """The reader of an optimistic transaction."""

    __slots__ = ("_until_ms", "_wait")

    def __init__(self, db: KeyMethods) -> None:
        self._wait = db._wait
        # This is the earliest deadline of the values that the transaction has read, or 0.
        self._until_ms = 0
        # Wait for a write stall before taking the snapshot, which would pin the files that
        # compactions must free.
        db._store.writer.keep_pace()
        SnapshotReader.__init__(self, db)

    def get(self, key: bytes) -> bytes | None:
        entry = self._seen(key)
        return entry if entry is None or isinstance(entry, bytes) else string_of(entry)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    @shielded_read
    def commit(self, done: ReadsAndWrites) -> None:
        if not done.writes:
            return
        store, keyspace, kept_ms = self._store, self._keyspace, self._kept_ms(done)
        keys = [(keyspace, key) for key in done.keys]
        ranges = [(keyspace, start, stop) for start, stop in done.ranges]
        store.group_commit.check_outermost()
        with store.lock:
            store.writer.wait_for_turn()
            self._resource.check_not_closing()
            _check_here(store)
            if 0 < self._until_ms <= store.now_ms() or store.changed_since(self._pin, keys, ranges):
                raise Conflict("something this transaction read has changed or expired since")
            # Times to live become deadlines only now, after the wait above (rule ttl-from-turn).
            changes = changes_of(store, keyspace, done.writes, kept_ms)
            sequence = store.write(Batch(None, changes))
        self.close()
        self._wait(sequence)

    def _kept_ms(self, done: ReadsAndWrites) -> dict[bytes, int]:
        """Return the present deadline of each key that is written with keep_ttl."""
        kept_ms = {}
        for _, key, _, ttl_ms in done.writes:
            if ttl_ms == KEEP_TTL:
                entry = self._seen(key)
                kept_ms[key] = 0 if entry is None else deadline_of(entry)
        return kept_ms

    def _seen(self, key: bytes) -> Stored | None:
        """Return a key's entry, and record its deadline for the check in commit()."""
        entry = self.held(key)
        if entry is not None and type(entry) is not bytes:
            self._until_ms = lasts_until(self._until_ms, entry)
        return entry

    def _pairs(self, rows: Rows, limit: int | None) -> list[Pair]:
        pairs = SnapshotReader._pairs(self, rows, limit)
        # If _pairs() has returned `rows` itself, all values are bare bytes, without a deadline.
        if pairs is not rows:
            strings = [entry for _, entry in rows if is_string(entry)]
            for entry in strings[: len(pairs)]:
                self._until_ms = lasts_until(self._until_ms, entry)
        return pairs


class ExclusiveReader(TransactionReader):
    """The reader of a transaction that has the write lock."""

    __slots__ = ("_held",)

    def __init__(self, db: KeyMethods, held: HeldLock) -> None:
        self._held = held
        try:
            TransactionReader.__init__(self, db)
        except BaseException:
            held.rollback()
            raise

    def commit(self, done: ReadsAndWrites) -> None:
        if not done.writes:
            return
        store = self._store
        changes = changes_of(store, self._keyspace, done.writes, self._kept_ms(done))
        SnapshotReader.close(self)
        if not self._held.commit_here(changes, {}, {}):
            wall_ms = store.env.wall_ms() - store.now_ms()
            until_ms = {key: at and at + wall_ms for _, _, key, _, at, _ in changes}
            self._held.commit_there(done.written.newest, {}, until_ms)

    def close(self) -> None:
        try:
            SnapshotReader.close(self)
        finally:
            self._held.rollback()


class HeldLock:
    """Keeps all other writers out until it commits, rolls back, is collected, or is revoked."""

    __slots__ = ("_db", "_store", "lock", "ticket")

    def __init__(self, db: KeyMethods) -> None:
        """Nothing is locked yet."""
        # Make sure now that the stack has room for rollback(), which must not fail later.
        check_stack()
        self._db = db
        self._store = db._store
        self.ticket = Ticket(True, db._resource)
        self.lock = db._store.writer.get_write_lock()

    @property
    def _env(self) -> Env:
        return self._store.env

    def acquire(self, timeout_s: float) -> Self:
        """Wait for the write lock, unless the ticket has it. Raises Locked."""
        store = self._store
        store.group_commit.check_outermost()
        try:
            # Wait for a write stall before taking the lock, or all other writers would wait too.
            store.writer.keep_pace()
            if not self.ticket.is_granted:
                self.lock.acquire(self.ticket, timeout_s)
            last = self._newest()
            if store.positions.committed < last:
                self._db._wait(last)
        except BaseException:
            self.rollback()
            raise
        return self

    def commit_with(self, writes: Values, add: Mapping[bytes, int], _cached: object) -> None:
        """Commit these arguments of commit_if(), for a caller that collects the writes itself."""
        if not (writes or add):
            self.rollback()
        elif not self.commit_here([], writes, add):
            self.commit_there(writes, add, {})

    @shielded_if_pure
    def commit_here(self, changes: list[Change], writes: Values, add: Mapping[bytes, int]) -> bool:
        """Commit `changes`, or else `writes` and `add`. Return False if the lock has moved."""
        store = self._store
        store.group_commit.check_outermost()
        # Hold the store's lock across rollback(), so that the next writer comes after this batch.
        with store.lock:
            # If the handle is closing, close() has already revoked the ticket.
            self._db._resource.check_not_closing()
            if store.has_moved and self.lock.successor:
                return False
            _check_here(store)
            changes = changes or changes_for(self._db, writes, add)
            self.rollback()
            sequence = store.writer.write(Batch(None, changes))
        if store.positions.committed < sequence:
            self._db._wait(sequence)
        return True

    def commit_there(
        self, writes: Values, add: Mapping[bytes, int], until_ms: Mapping[bytes, int]
    ) -> None:
        """Commit at the store's new owner. until_ms: the deadlines of keys, in ms since 1970."""
        assert self.lock.successor is not None
        try:
            self.lock.successor.commit(self._db._keyspace, writes, add, until_ms)
        finally:
            self.rollback()

    def rollback(self) -> None:
        """Release the lock; idempotent."""
        self.lock.give_back(self.ticket)

    def __del__(self) -> None:
        try:
            self.rollback()
        except AttributeError:  # a signal handler has raised in __init__()
            pass
        except Reentered:
            # The collector has interrupted a store's own work, so this thread must not wait.
            with suppress(RuntimeError):  # no thread can start, as at Python's exit
                self._env.start("marram-rollback", self.rollback)

    @shielded_if_pure
    def _newest(self) -> int:
        """Return the newest sequence number, including writes admitted before the write lock."""
        with self._store.lock:
            self._store.group_commit.check_open()
            self._db._resource.check_not_closing()
            last: int = self._store.positions.last
            return last


def _check_here(store: Store) -> None:
    if store.has_moved:
        raise Conflict("the store has moved to another process; run the transaction again")
    store.group_commit.check_open()
