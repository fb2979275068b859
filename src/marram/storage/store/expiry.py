"""Deletes expired keys that no client reads. (A command that finds one deletes it by itself.)

An expired key is removed by a deletion in the log, so recovery and replicas see that too. No thread
searches for expired keys, yet they don't pile up: each deadline that a batch sets pays for deleting
two, and each checkpoint first deletes all. (An event loop deletes them between its turns instead.)

A server's commands read without the lock, at the time at which their turn or script began. A key
that such a command can still see is not deleted.

Rule time-is-in-the-log: a time has passed for good only when a batch says so. Any other clock may
hide keys, and must be able to take that back. So an engine drops an expired row without a deletion
only if a flushed batch has logged a time after its deadline. No later batch can renew that row, and
a flush is neither replayed nor rolled back. A store that leads logs its time before each flush that
finds expired rows, and its followers drop theirs by the same batch. The memory engine drops them
in slices after that batch, because its rollback loads all data again.

Rule only-leader-sweeps: reads and checkpoints delete nothing in a store that may follow another,
such as a stopped replica's. That batch would pass for a write which its primary has lost.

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
"""How many deletions writers pay for before a batch makes them: one by one they cost far more."""


class Deleter(Protocol):
    """What deleting keys needs of the store's Writer."""

    engine: Engine
    group_commit: GroupCommit
    may_block: bool
    read_only: str

    def write(self, batch: Batch) -> int:
        """Write one batch."""
        ...


class Expiry:
    """Deletes the expired keys of one store.

    is_active: whether keys that no client reads are deleted. Reads hide them either way.
    is_paused: likewise, none are deleted while the store has another shard's keys (Store.serve()).
    is_leading: the store is known to be no follower, so its own clock counts.
    kept_since_ms: no later time is logged (Store.serve()).
    may_write: returns whether a server that leads may write on its own initiative now.
    count, field_count: how many expired keys and hash fields were deleted, here or by commands.
    on_expire, on_expire_fields: called under the lock with what is about to be deleted.
    began_ms: returns the time of the commands that are running without the lock.
    """

    __slots__ = (
        "_now_ms",
        "began_ms",
        "count",
        "field_count",
        "is_active",
        "is_leading",
        "is_paused",
        "kept_since_ms",
        "may_write",
        "on_expire",
        "on_expire_fields",
        "watch_clocks",
    )

    def __init__(
        self, now_ms: Callable[[], int], watch_clocks: Callable[[], None] | None = None
    ) -> None:
        """now_ms: the store's clock. watch_clocks: called first, for a store without timers."""
        self.count: int = 0
        self.field_count: int = 0
        self.is_active: bool = True
        self.is_paused: bool = False
        self.is_leading: bool = False
        self.kept_since_ms: int = NEVER_MS
        self.may_write: Callable[[], bool] = lambda: True
        self.on_expire: Callable[[list[tuple[int, bytes]]], None] | None = None
        self.on_expire_fields: Callable[[list[Change]], None] | None = None
        self.watch_clocks: Callable[[], None] | None = watch_clocks
        self.began_ms: Callable[[], int] = now_ms
        self._now_ms = now_ms

    def passed_ms(self) -> int:
        """Return the time up to which deadlines have passed for every running command."""
        return min(self._now_ms(), self.began_ms())

    def time_to_log(self) -> int:
        """Return the time that the store may declare to have passed for good; 0 for none."""
        is_allowed = self.is_leading and self.may_write()
        return min(self.passed_ms(), self.kept_since_ms) if is_allowed else 0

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

        now_ms: only those that had expired by then; 0 for now. but: keys to leave alone.
        searches: if none is known, search the disk a while; that may find some more than `limit`.
        Raises StoreFull, Corruption, OSError.
        """
        if writer.group_commit.closed is not None or writer.group_commit.failure is not None:
            return 0
        if writer.read_only or self.is_paused or not self.is_active:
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

        Not all of a hash's expired fields need be deleted. The batch's time is in the log, and
        keeps the others hidden after a restart (rule own-clock-never-goes-back).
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

    def _due(
        self, spaces: Sequence[Space], limit: int, now_ms: int, but: Collection[bytes]
    ) -> tuple[list[Change], list[tuple[int, DueFields]]]:
        """Return deletions of expired keys, and the expired fields of others, up to `limit`."""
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
                if not found.gone:  # the lsm engine's due() knows nothing of keys in tables
                    keys[expire_delete(keyspace, found.key)] = None
                elif found.key not in but:
                    hashes.append((keyspace, found))
        return [change for change in keys if change[2] not in but], hashes

    def _announced(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> list[Change]:
        """Return the changes that delete these keys and fields, after calling the callbacks."""
        removals = [
            edit(keyspace, key, HASH, op(REMOVE, fields), takes_away=True)
            if fields
            else expire_delete(keyspace, key)  # no field is left
            for keyspace, (key, fields, _) in hashes
        ]
        if keys and self.on_expire is not None:
            self.on_expire([(keyspace, key) for _, keyspace, key, *_ in keys])
        if removals and self.on_expire_fields is not None:
            self.on_expire_fields(removals)
        return keys + removals

    def _count(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> int:
        """Add these deletions to the figures; return how many keys and fields they are."""
        field_count = sum(it.gone for _, it in hashes)
        self.count += len(keys)
        self.field_count += field_count
        return len(keys) + field_count
