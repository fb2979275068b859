"""Deleting what is past its deadline though nobody reads it.

Owns when that is done, and how much at a time; which keys are due is known to the engine
(engine.Space.due). What somebody finds past its deadline is removed by whoever found it.

Y1  a key goes by a deletion in the log, as everywhere: replays and replicas find it gone as well.
Y2  dead keys do not pile up, and no thread looks for them: each deadline that a batch sets pays for
    the deletion of two keys that are due, and each checkpoint for all of them.
Y3  no key goes from under a command that still sees it: a server's run at the time at which their
    turn, or script, began, and read without the lock.
Y4  all that holds for keys holds for the fields of hashes, too; the last one takes its key along.

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from marram.foundation.coding.batch import Batch, Change, edit, expire_delete
from marram.foundation.coding.collections import HASH, REMOVE
from marram.foundation.coding.entry import NEVER_MS, Entry, is_expired
from marram.foundation.native.elements import step
from marram.storage.engines.contract import DueFields, Space

if TYPE_CHECKING:
    from marram.storage.store.writer import Writer

PAID_KEYS: Final = 64
"""How many keys, at least, a batch deletes that writers paid for: one alone costs far more."""


class Expiry:
    """Deletes keys of one store.

    is_active: whether keys that nobody reads are deleted; reads hide them all the same. until_ms:
    keys with later deadlines stay (Store.serve()). count: keys deleted past their deadlines,
    whoever found them; field_count: fields of hashes. began_ms: the time of the commands that run
    without the lock (Y3).
    """

    __slots__ = (
        "_now_ms", "began_ms", "count", "field_count", "is_active", "tell", "tell_fields",
        "until_ms", "watch_clocks",
    )  # fmt: skip

    def __init__(
        self, now_ms: Callable[[], int], watch_clocks: Callable[[], None] | None = None
    ) -> None:
        """now_ms: the store's clock. watch_clocks: called first, for a store without timers."""
        self.count: int = 0
        self.field_count: int = 0
        self.is_active: bool = True
        self.until_ms: int = NEVER_MS
        self.tell: Callable[[list[tuple[int, bytes]]], None] | None = None  # what goes; locked
        self.tell_fields: Callable[[list[Change]], None] | None = None  # likewise, of hashes
        self.watch_clocks: Callable[[], None] | None = watch_clocks
        self.began_ms: Callable[[], int] = now_ms
        self._now_ms = now_ms

    def passed_ms(self) -> int:
        """The deadline up to which keys are gone for everybody (Y3)."""
        return min(self._now_ms(), self.began_ms())

    def delete_due(
        self, writer: Writer, limit: int, now_ms: int = 0, but: Collection[bytes] = ()
    ) -> int:
        """Delete up to `limit` keys and fields whose deadlines passed, in one batch; returns how
        many.

        now_ms: of those that had passed by then; 0: by now. but: keys that stay as they are. Raises
        StoreFull.
        """
        if writer.group_commit.closed is not None or writer.group_commit.failure is not None:
            return 0
        if writer.read_only or not self.is_active:
            return 0
        if self.watch_clocks is not None:
            self.watch_clocks()
        now_ms = min(now_ms or self.passed_ms(), self.until_ms)
        keys, hashes = self._due(writer.engine.spaces, limit, now_ms, but)
        changes = self._told(keys, hashes)
        if not changes:
            return 0
        writer.write(Batch(None, changes))
        return self._count(keys, hashes)

    def expire_deletes(
        self, spaces: Sequence[Space], found: Iterable[tuple[int, bytes]], now_ms: int
    ) -> list[Change]:
        """The changes that remove what a command found: keys past their deadlines, or hashes with
        such fields.

        Not all fields have to go: the time of the batch is in the log, and keeps the others hidden
        over any restart (clock.py T1).
        """
        keys: list[Change] = []
        hashes: list[tuple[int, DueFields]] = []
        for keyspace, key in found:
            held = spaces[keyspace].get(key)
            if type(held) is Entry and held.type == HASH and not is_expired(held, now_ms):
                due = DueFields.of(key, held, now_ms, PAID_KEYS)
                if due is not None:
                    hashes.append((keyspace, due))
            else:
                keys.append(expire_delete(keyspace, key))
        self._count(keys, hashes)
        return self._told(keys, hashes)

    def _due(
        self, spaces: Sequence[Space], limit: int, now_ms: int, but: Collection[bytes]
    ) -> tuple[list[Change], list[tuple[int, DueFields]]]:
        """The deletions of keys that had passed by then; and fields that had, of other keys.

        Up to `limit` in all.
        """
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

    def _told(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> list[Change]:
        """The changes that remove them all; who listens is told."""
        removals = [
            edit(keyspace, key, HASH, step(REMOVE, fields), takes_away=True)
            if fields else expire_delete(keyspace, key)  # Y4
            for keyspace, (key, fields, _) in hashes
        ]  # fmt: skip
        if keys and self.tell is not None:
            self.tell([(keyspace, key) for _, keyspace, key, *_ in keys])
        if removals and self.tell_fields is not None:
            self.tell_fields(removals)
        return keys + removals

    def _count(self, keys: list[Change], hashes: list[tuple[int, DueFields]]) -> int:
        """Note that they are removed; returns how many keys and fields."""
        field_count = sum(it.gone for _, it in hashes)
        self.count += len(keys)
        self.field_count += field_count
        return len(keys) + field_count
