"""Deletes expired keys that no client reads. (A command that finds one deletes it by itself.)

An expired key is removed by a deletion in the log, so recovery and replicas see the removal too. No
thread searches for expired keys, yet they don't pile up: a writer deletes up to two expired keys
for each deadline that it sets, and each checkpoint first deletes all of them. (An event loop
deletes them between its turns instead.)

A server's commands read without the lock, as of the time at which their turn or script began. A key
that such a command can still see is not deleted.

Rule time-is-in-the-log: expiry is final only once a batch in the log says so. A clock alone may
only hide keys, because it may be set back. So an engine drops an expired row without a logged
deletion only if a flushed batch has logged a time after the row's deadline. That is safe because no
later batch can renew the row, and a flush is neither replayed nor rolled back. A leader logs its
time before each flush that finds expired rows, and the same batch lets its followers drop their
rows. The memory engine needs no flush, because its rollback reloads all data: it drops the rows in
slices after that batch.

A row that is dropped in that way has no event in the change feed. So while a watch is open or may
resume (watches.py), sweep() also searches the tables for expired keys, and no time is logged that
this search has not reached. Any other store does no such search.

Rule only-leader-sweeps: reads and checkpoints delete nothing in a store that may be a follower,
such as the store of a stopped replica. Such a deletion would later be mistaken for a write that the
primary has lost.

The fields of hashes are deleted like keys. The key is deleted with its last field.

Not here: which keys are due (the engine's contract.Space.due()).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, Protocol

from marram.foundation.coding.batch import Batch, Change, edit, expire_delete
from marram.foundation.coding.collections import HASH, REMOVE
from marram.foundation.coding.entry import NEVER_MS, Entry, is_expired
from marram.foundation.knobs import knob
from marram.foundation.native.elements import op
from marram.storage.engines.contract import DueFields, Space
from marram.storage.engines.engine import Engine
from marram.storage.store.commit.group_commit import GroupCommit

PAID_KEYS: Final = knob("store.expiry.paid_keys", 64)
"""How many expired keys a writer deletes in one batch. Deleting them singly costs far more."""


class Deleter(Protocol):
    """The part of the store's Writer that expiry and eviction use to delete keys."""

    engine: Engine
    group_commit: GroupCommit
    may_block: bool
    read_only: str

    def write(self, batch: Batch) -> int:
        """Write one batch."""
        ...


class Watchers(Protocol):
    """The change feeds that want the events of expired keys: a set, or Watches (watches.py)."""

    def add(self, watch: object, /) -> None:
        """Note that a feed has begun."""
        ...

    def discard(self, watch: object, /) -> None:
        """Note that a feed has ended."""
        ...


class Expiry:
    """Deletes the expired keys of one store.

    is_active: whether keys that no client reads are deleted. Reads hide them either way.
    is_paused: suspends those deletions while the store has another shard's keys (Store.serve()).
    is_leading: the store is known not to be a follower, so its own clock decides about expiry.
    kept_since_ms: an upper bound for time_to_log(), which keeps rows that expire later from being
        dropped (Store.serve()).
    hidden_ms: at a replica, reads hide what expires by this time, even if the clock is behind it
        (rule estimate-only-hides); 0 at any other store.
    may_write: returns whether a server that leads may write on its own initiative now.
    count, field_count: how many expired keys and hash fields were deleted, here or by commands.
    on_expire, on_expire_fields: called under the lock with what is about to be deleted.
    began_ms: returns the start time of the commands that are running without the lock.
    watches: true while a change feed wants the events of expired keys.
    sweeps_first: returns whether each checkpoint begins with a complete sweep().
    is_searching: the last sweep() has not reached the end of its search.
    """

    __slots__ = (
        "_now_ms",
        "_swept_ms",
        "began_ms",
        "count",
        "field_count",
        "hidden_ms",
        "is_active",
        "is_leading",
        "is_paused",
        "is_searching",
        "kept_since_ms",
        "may_write",
        "on_expire",
        "on_expire_fields",
        "sweeps_first",
        "watch_clocks",
        "watches",
    )

    def __init__(
        self, now_ms: Callable[[], int], watch_clocks: Callable[[], None] | None = None
    ) -> None:
        """Set up expiry by the store's clock, `now_ms`.

        watch_clocks: checks whether the wall clock was set. delete_due() calls it, because an
            embedded store has no timer for that.
        """
        self.count: int = 0
        self.field_count: int = 0
        self.is_active: bool = True
        self.is_paused: bool = False
        self.is_leading: bool = False
        self.kept_since_ms: int = NEVER_MS
        self.hidden_ms: int = 0
        self.may_write: Callable[[], bool] = lambda: True
        self.on_expire: Callable[[list[tuple[int, bytes]]], None] | None = None
        self.on_expire_fields: Callable[[list[Change]], None] | None = None
        self.watch_clocks: Callable[[], None] | None = watch_clocks
        self.began_ms: Callable[[], int] = now_ms
        self.watches: Watchers = set()
        self.sweeps_first: Callable[[], bool] = lambda: False
        self.is_searching: bool = False
        self._now_ms = now_ms
        # All keys that had expired by this time have their deletions in the log.
        self._swept_ms = 0

    def passed_ms(self) -> int:
        """Return the time up to which deadlines have passed for every running command."""
        return min(self._now_ms(), self.began_ms())

    def time_to_log(self) -> int:
        """Return the time that may be logged to make expiry final; 0 if no time may be logged."""
        return self._time_up_to(self._swept_ms if self.watches else NEVER_MS)

    def time_at_flush(self) -> int:
        """Return what time_to_log() would return in a checkpoint that began now."""
        return self._time_up_to(NEVER_MS) if self.sweeps_first() else self.time_to_log()

    def sweep(self, writer: Deleter, limit: int, now_ms: int = 0) -> int:
        """Like delete_due(), for a timer. If the store is watched, it searches the tables too."""
        self.is_searching = False
        if not (self.is_leading and self._may_delete(writer)):
            return 0
        count = self.delete_due(writer, limit, now_ms)
        if count < limit and self.watches:
            now_ms, engine = now_ms or self.passed_ms(), writer.engine
            count += (more := self.delete_due(writer, limit, now_ms, searches=True))
            self.is_searching = engine.has_unsearched(now_ms)
            if not (more or self.is_searching or engine.hides_expired(now_ms)):
                self._swept_ms = max(self._swept_ms, now_ms)
        return count

    def delete_due(
        self,
        writer: Deleter,
        limit: int,
        now_ms: int = 0,
        but: Collection[bytes] = (),
        *,
        searches: bool = False,
    ) -> int:
        """Delete up to `limit` expired keys and fields in one batch; return how many.

        now_ms: delete only what had expired by this time; 0 means now.
        but: keys to leave alone.
        searches: if no expired key is known, search a part of the tables on disk. The search may
            find somewhat more than `limit` keys.
        Raises StoreFull, Corruption, OSError.
        """
        if not self._may_delete(writer):
            return 0
        if self.watch_clocks is not None:
            self.watch_clocks()
        now_ms = now_ms or self.passed_ms()
        keys, hashes = self._due(writer.engine.spaces, limit, now_ms, but)
        if searches and not (keys or hashes):
            found = dict.fromkeys(writer.engine.find_expired(now_ms, limit))
            keys = [expire_delete(keyspace, key) for keyspace, key in found if key not in but]
        changes = self._announced(keys, hashes)
        if not changes:
            return 0
        writer.write(Batch(None, changes))
        return self._count(keys, hashes)

    def expire_deletes(
        self, spaces: Sequence[Space], found: Iterable[tuple[int, bytes]], now_ms: int
    ) -> list[Change]:
        """Return the changes that delete the expired keys and hash fields which a command found.

        Some expired fields of a hash may be left undeleted. They stay hidden even after a restart,
        because the clock resumes from this batch's time (rule own-clock-never-goes-back).
        """
        keys: list[Change] = []
        hashes: list[tuple[int, DueFields]] = []
        for keyspace, key in found:
            value = spaces[keyspace].get(key)
            if type(value) is Entry and value.type == HASH and not is_expired(value, now_ms):
                due = DueFields.of(key, value, now_ms, PAID_KEYS)
                if due is not None:
                    hashes.append((keyspace, due))
            else:
                keys.append(expire_delete(keyspace, key))
        self._count(keys, hashes)
        return self._announced(keys, hashes)

    def _time_up_to(self, most_ms: int) -> int:
        is_allowed = self.is_leading and self.may_write()
        return min(self.passed_ms(), self.kept_since_ms, most_ms) if is_allowed else 0

    def _may_delete(self, writer: Deleter) -> bool:
        if writer.group_commit.closed is not None or writer.group_commit.failure is not None:
            return False
        return self.is_active and not (writer.read_only or self.is_paused)

    def _due(
        self, spaces: Sequence[Space], limit: int, now_ms: int, but: Collection[bytes]
    ) -> tuple[list[Change], list[tuple[int, DueFields]]]:
        """Return deletions for expired keys, and the expired hash fields; up to `limit` in all."""
        keys: dict[Change, None] = {}
        for keyspace, space in enumerate(spaces):
            if len(keys) < limit:
                for key in space.due(now_ms, limit - len(keys)):
                    keys[expire_delete(keyspace, key)] = None
        limit -= len(keys)
        hashes: list[tuple[int, DueFields]] = []
        for keyspace, space in enumerate(spaces):
            for found in space.due_fields(now_ms, limit) if limit > 0 else ():
                limit -= found.gone or 1
                # `gone` is 0 if the hash itself has expired. due() may have missed that key,
                # because in the lsm engine due() does not see keys in tables.
                if not found.gone:
                    keys[expire_delete(keyspace, found.key)] = None
                elif found.key not in but:
                    hashes.append((keyspace, found))
        return [change for change in keys if change[2] not in but], hashes

    def _announced(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> list[Change]:
        """Return the changes that delete these keys and fields, after calling the callbacks."""
        removals = [
            edit(keyspace, key, HASH, op(REMOVE, fields), takes_away=True)
            if fields
            # If no field would remain, delete the whole key.
            else expire_delete(keyspace, key)
            for keyspace, (key, fields, _) in hashes
        ]
        if keys and self.on_expire is not None:
            self.on_expire([(keyspace, key) for _, keyspace, key, *_ in keys])
        if removals and self.on_expire_fields is not None:
            self.on_expire_fields(removals)
        return keys + removals

    def _count(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> int:
        """Add these deletions to the statistics; return the number of keys plus fields."""
        field_count = sum(it.gone for _, it in hashes)
        self.count += len(keys)
        self.field_count += field_count
        return len(keys) + field_count
