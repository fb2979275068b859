"""An index of the hashes in a keyspace that have fields with deadlines, by earliest deadline.

Both engines create one for a keyspace when a hash in it first has a field with a deadline.

Every such hash is listed with its earliest deadline, until that deadline or the key is removed.
One case leaves a stale entry: a hash that was overwritten by a plain value may stay listed until
its deadline. So a key that is found here is checked against its current value.

Not here: the fields' deadlines themselves, which are in the hash (coding/collections.py), and
removing expired fields (store/expiry.py).
Threading: under the store's lock. It is compiled for rule apply-stays-compiled.
"""

from __future__ import annotations

from typing import Protocol

from marram.errors import Corruption
from marram.foundation.coding.collections import first_due_of
from marram.foundation.coding.entry import Entry, Stored, is_expired
from marram.foundation.native.packed import Packed
from marram.storage.engines.contract import DueFields


class KeyLookup(Protocol):
    """The keyspace in which the hashes are looked up."""

    def get(self, key: bytes) -> Stored | None:
        """Return the key's value, or None."""
        ...


class Hashes:
    """The index for one keyspace."""

    __slots__ = ("_due", "map")

    def __init__(self, map_: KeyLookup) -> None:
        self.map = map_
        self._due = Packed(Entry)  # key -> an empty value with the earliest deadline

    def expect(self, key: bytes, first_ms: int) -> None:
        """Record the earliest deadline of a hash's fields; 0 if it has none, or was deleted."""
        if first_ms:
            self._due.put(key, b"", first_ms)
        else:
            self._due.remove(key)

    def forget(self, start: bytes, stop: bytes | None) -> None:
        """Record that the keys of [start, stop) were deleted."""
        self._due.remove_range(start, stop)

    def retire(self) -> None:
        """See Packed.retire()."""
        self._due.retire()

    def due_fields(self, now_ms: int, limit: int) -> list[DueFields]:
        """Return up to `limit` expired fields, grouped by hash. It does not remove them."""
        found = []
        for key, stored in self._ready(now_ms, limit):
            has_expired = is_expired(stored, now_ms)
            due = DueFields(key, [], 0) if has_expired else DueFields.of(key, stored, now_ms, limit)
            if due is not None:
                found.append(due)
                limit -= due.gone or 1
                if limit <= 0:
                    break
        return found

    def _ready(self, now_ms: int, limit: int) -> list[tuple[bytes, Entry]]:
        """Return up to `limit` (key, hash) with expired fields, and correct stale entries."""
        asked = limit
        while True:
            keys, found = self._due.due(now_ms, asked), list[tuple[bytes, Entry]]()
            for key in keys:
                try:
                    stored = self.map.get(key)
                except Corruption:
                    # Drop the damaged key from the index, or it would keep all other keys from
                    # expiring.
                    self.expect(key, 0)
                    raise
                first_ms = (
                    first_due_of(stored.value, stored.type) if isinstance(stored, Entry) else 0
                )
                if isinstance(stored, Entry) and 0 < first_ms <= now_ms:
                    found.append((key, stored))
                else:
                    self.expect(key, first_ms)
            if len(found) >= limit or len(keys) < asked:
                return found[:limit]
            asked *= 2
