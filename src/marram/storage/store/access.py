"""The frequently called methods of an open store: positions, reads, snapshots and writes.

This half of Store is compiled, so no signal handler runs in the middle of its methods. The other
half (store.py) builds the parts, and has the methods that run once or rarely.

Not here: the write path itself (writer.py, group_commit.py).
Threading: any thread; `lock` guards the engine and the write path. write_frame() is called by one
thread at a time, the one that follows the primary.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from marram.errors import Closed, Moved, Reentered, StoreFailed, StoreFull
from marram.foundation.coding.batch import Batch, expire_delete
from marram.foundation.coding.entry import entry_of, is_expired, is_string
from marram.foundation.coding.live import is_gone
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.forks import notice_fork
from marram.foundation.env.uninterrupted import shielded_if_pure
from marram.foundation.native.guard import Guard
from marram.storage.engines.contract import Pin, Progress, Range, rows_of
from marram.storage.engines.engine import Engine
from marram.storage.engines.sstable.block import Row
from marram.storage.log.tail import Frame
from marram.storage.store.clock import StoreClock
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.expiry import Expiry
from marram.storage.store.history import Mark, mark_of
from marram.storage.store.keyspace_reader import KeyspaceReader
from marram.storage.store.room.policy import Rules
from marram.storage.store.room.random_numbers import Random
from marram.storage.store.room.room import PROBE, Room
from marram.storage.store.write.writer import Writer


class StoreAccess:
    """The base class of Store.

    The attributes `write`, `check_open` and `now_ms` are the bound methods Writer.write(),
    GroupCommit.check_open() and StoreClock.now_ms().
    """

    def __init__(self, env: Env, clock: StoreClock, writer: Writer) -> None:
        self.env = self._env = env
        self.clock = clock
        self.writer = writer
        self.group_commit: GroupCommit = writer.group_commit
        self.positions: LogPositions = writer.positions
        self.expiry: Expiry = writer.expiry
        self.room: Room = writer.room
        self.lock: Guard = writer.lock
        # HOT: expose the bound methods directly, which saves a wrapper call.
        self.now_ms: Callable[[], int] = clock.now_ms
        self.write: Callable[[Batch], int] = writer.write
        self.check_open: Callable[[], None] = self.group_commit.check_open
        self._shared_readers: dict[int, KeyspaceReader] = {}  # by keyspace; guarded by the lock

    @property
    def engine(self) -> Engine:
        """The engine, which has the map. After close(), a stand-in that raises Closed."""
        notice_fork()
        return self.writer.engine

    @property
    def closed(self) -> Closed | None:
        """The error that every use of the store raises: Closed, Forked or Moved. None if open."""
        notice_fork()
        return self.group_commit.closed

    @property
    def has_moved(self) -> bool:
        """Whether hand_over() has begun."""
        return type(self.group_commit.closed) is Moved

    @property
    def read_only(self) -> str:
        """Why writes are refused, or "". Frames from a primary are accepted either way."""
        return self.writer.read_only

    # -- positions -------------------------------------------------------------------------------

    @property
    def last(self) -> int:
        """The sequence number of the newest batch applied."""
        return self.positions.last

    @property
    def committed(self) -> int:
        """The sequence number of the newest batch that is committed."""
        return self.positions.committed

    @property
    def epoch(self) -> int:
        """The epoch new batches are written in."""
        return self.positions.epoch

    @property
    def position(self) -> Position:
        """The newest committed position."""
        return self.position_at(self.positions.committed)

    def position_at(self, sequence: int) -> Position:
        """Return the position of a batch of this store.

        Its epoch is the newest batch's. The store's own epoch may be higher: a replica can learn of
        an epoch before any of its batches arrive.
        """
        return Position(self.positions.newest_epoch, sequence)

    @property
    def failure(self) -> BaseException | None:
        """What made the store fail (P4), or None."""
        return self.group_commit.failure

    @property
    def has_uncommitted(self) -> bool:
        """Whether any batch is not committed yet."""
        return self.positions.committed != self.positions.last

    def committed_at(self, key: bytes) -> int:
        """Return the position that commits the key's newest value; 0 if that is committed."""
        return self.positions.committed_at(key)

    @shielded_if_pure
    def wait(self, sequence: int, timeout_s: float | None = None) -> None:
        """Block until `sequence` is committed. Raises OutcomeUnknown, also past the timeout."""
        if self.positions.committed < sequence:
            self.room.look_ahead()
            self.group_commit.wait(sequence, timeout_s)

    def wait_durable(self, sequence: int) -> None:
        """Block until `sequence` is durable locally, ignoring replicas. Raises OutcomeUnknown."""
        self.room.look_ahead()
        self.group_commit.wait(sequence, None, True)

    # -- reading ---------------------------------------------------------------------------------

    def reader(self, keyspace: int) -> KeyspaceReader:
        """Return a reader of a keyspace's newest state. Call its begin() for every command."""
        random = Random(int.from_bytes(self.env.random_bytes(8), "little"))
        return KeyspaceReader(self.engine, self.writer, keyspace, random)

    def shared_reader(self, keyspace: int) -> KeyspaceReader:
        """Return the keyspace's cached reader(). Use it only while holding the store's lock.

        If each handle kept its own reader, that reader would keep the map in memory for as long as
        the handle lives, even after the store has closed.
        """
        reader = self._shared_readers.get(keyspace)
        if reader is None:
            reader = self._shared_readers[keyspace] = self.reader(keyspace)
        return reader

    @shielded_if_pure
    def snapshot(self) -> Pin:
        """Pin the newest state. It may be shown to a client once its position is committed.

        Raises Reentered.
        """
        self.group_commit.check_outermost()
        with self.lock:
            self.check_open()
            self.writer.release_dropped()
            return self.engine.snapshot(self.positions.last)

    def marked_snapshot(self) -> tuple[Pin, Mark]:
        """Return a snapshot() and its Mark, which is its position with the history checksum.

        This waits until that position is durable on this node.

        Raises OutcomeUnknown.
        """
        with self.lock:
            self.check_open()
            self.writer.release_dropped()
            pin = self.engine.snapshot(self.positions.last)
            not_durable = self.positions.not_durable()
        try:
            self.wait_durable(pin.position)
            return pin, mark_of(not_durable, pin.position)
        except BaseException:
            self.release(pin)
            raise

    def rows(
        self, pin: Pin, now_ms: int, progress: Progress | None = None, prefix: bytes = b""
    ) -> Iterator[list[Row]]:
        """Yield a snapshot's rows that are not expired at `now_ms`, in table order, in slices.

        prefix: yield only the rows whose keys begin with it. Raises Closed.
        """
        return rows_of(pin, now_ms, self.lock, self.check_open, progress, self.env.pause, prefix)

    def release(self, snapshot: Pin) -> None:
        """Unpin a snapshot. This never blocks.

        The garbage collector may call it anywhere, even in a section that has the lock or a
        BriefLock. The next write then unpins the snapshot, as it does if the lock is taken.
        """
        if self.closed is not None:
            # Closing the store has already released everything that the snapshot pinned.
            return
        self.writer.dropped.append(snapshot)
        try:  # noqa: SIM105 - HOT: suppress() is interpreted
            self._release_dropped()
        except Reentered:
            pass

    @shielded_if_pure
    def _release_dropped(self) -> None:
        lock = self.lock
        if lock.is_mine():
            return
        try:
            if lock.acquire(blocking=False) and self.closed is None:
                self.writer.release_dropped()
            elif self.has_moved:
                # The store was handed over meanwhile, so no write will empty `dropped`.
                self.writer.dropped.clear()
        finally:
            if lock.is_mine():
                lock.release()

    def changed_since(
        self,
        snapshot: Pin,
        keys: Sequence[tuple[int, bytes]],
        ranges: Sequence[Range],
        *,
        by_value: bool = False,
    ) -> bool:
        """Whether any of the keys, or any key in the ranges, was written after the snapshot.

        The deletion of an expired key does not count, because a reader of the key knew its
        deadline. With `by_value`, a write that leaves a string's value the same does not count
        either, such as one that only sets a deadline.

        Call this under the lock, or on the one thread that writes.
        """
        is_unchanged = partial(self._is_unchanged, snapshot, by_value)
        return self.engine.changed_since(snapshot, keys, ranges, is_unchanged)

    def _is_unchanged(self, snapshot: Pin, by_value: bool, keyspace: int, key: bytes) -> bool:
        """Whether changed_since() may ignore a write to this key.

        It may if the key was deleted after it had expired or, with `by_value`, if the key still has
        the same string value as in the snapshot.
        """
        now_ms = self.now_ms()
        then, value = snapshot.get(keyspace, key), self.engine.spaces[keyspace].get(key)
        if then is None or value is None:
            return then is not None and is_expired(then, now_ms)
        is_comparable = by_value and is_string(then) and is_string(value)
        return is_comparable and entry_of(then).value == entry_of(value).value

    # -- writing ---------------------------------------------------------------------------------

    def limit(self, rules: Rules) -> None:
        """Use this memory limit and these eviction rules from now on."""
        with self.lock:
            self.room.follow(self.engine, rules)
            self.writer.usage = self.room.eviction.usage

    def evict(self) -> bool:
        """Evict some keys if the store is over its limit; return whether to call this again.

        Raises StoreFull, StoreFailed.
        """
        with self.lock:
            self.room.keep_up(self.engine)
            return not self.read_only and self.room.shrink(self.writer)

    def why_full(self, size_bytes: int) -> str:
        """Return why the log has no room for a batch of this size; "" if it has."""
        with self.lock:
            try:
                if self.closed is None and self.failure is None:
                    self.writer.reserve(size_bytes, PROBE)
            except (StoreFull, StoreFailed) as error:
                return str(error)
        return ""

    def expire_due(self, limit: int) -> int:
        """Delete about `limit` expired keys at most; return how many. See Expiry.sweep().

        Raises StoreFull, StoreFailed.
        """
        with self.lock:
            return self.expiry.sweep(self.writer, limit)

    def drop_expired(self, limit: int) -> int:
        """Drop up to `limit` expired keys without logging deletions; return how many.

        This applies only to keys that had expired by a time in the log (rule time-is-in-the-log).
        """
        with self.lock:
            return self.engine.drop_expired(limit, self.last) if self.closed is None else 0

    @shielded_if_pure
    def expire_key(self, keyspace: int, key: bytes) -> int:
        """Delete a key if it has expired; return the position to wait for, or 0.

        Raises Reentered.
        """
        self.group_commit.check_outermost()
        with self.lock:
            value = self.engine.spaces[keyspace].get(key)
            if value is None or not is_gone(value, self.now_ms()) or self.read_only:
                return 0
            sequence = self.write(Batch(None, [expire_delete(keyspace, key)]))
            self.expiry.count += 1
            return sequence

    def write_frame(self, frame: Frame) -> int:
        """Write a primary's frame (Writer.write_frame()), and set the clock to its time."""
        sequence = self.writer.write_frame(frame)
        self.clock.hear_batch(frame.time_ms)
        return sequence
