"""Which hashes of a keyspace have fields whose deadlines have come.

Owns when to look at which hash; the fields' deadlines themselves are in the hash
(coding/collections.py F1), and store/expiry.py removes what is due. Both engines have one for each
keyspace in which any hash ever had a deadline; there is none for the others.

D1  a hash that a map was given with a deadline of a field, or that got one, is here with its first
    deadline until that goes, or the key. Only what a string replaced may stay until its time:
    whoever finds a key looks at what it holds.

Threading: under the store's lock.
"""

from __future__ import annotations

from typing import Protocol

from marram.foundation.coding.collections import first_due_of
from marram.foundation.coding.entry import Entry, Stored, is_expired
from marram.foundation.native.packed import Packed
from marram.storage.engines.contract import DueFields


class Holder(Protocol):
    """What has the hashes."""

    def get(self, key: bytes) -> Stored | None:
        """What a key holds."""
        ...


class Hashes:
    """The hashes of one keyspace."""

    __slots__ = ("_due", "_map")

    def __init__(self, map_: Holder) -> None:
        self._map = map_
        self._due = Packed(Entry)  # they hold nothing there but that deadline

    def expect(self, key: bytes, first_ms: int) -> None:
        """The first deadline of a field is this one from now on; 0: there is none, or no hash."""
        if first_ms:
            self._due.put(key, b"", first_ms)
        else:
            self._due.remove(key)

    def due_fields(self, now_ms: int, limit: int) -> list[DueFields]:
        """Up to `limit` fields that are due, by hash; takes nothing out."""
        found = []
        for key, held in self._ready(now_ms, limit):
            is_over = is_expired(held, now_ms)
            due = DueFields(key, [], 0) if is_over else DueFields.of(key, held, now_ms, limit)
            if due is not None:
                found.append(due)
                limit -= due.gone or 1
                if limit <= 0:
                    break
        return found

    def _ready(self, now_ms: int, limit: int) -> list[tuple[bytes, Entry]]:
        """Up to `limit` keys whose hashes have fields that are due, and what they hold."""
        asked = limit
        while True:
            keys, found = self._due.due(now_ms, asked), list[tuple[bytes, Entry]]()
            for key in keys:
                held = self._map.get(key)
                first_ms = first_due_of(held.value, held.type) if isinstance(held, Entry) else 0
                if isinstance(held, Entry) and 0 < first_ms <= now_ms:
                    found.append((key, held))
                else:
                    self.expect(key, first_ms)
            if len(found) >= limit or len(keys) < asked:
                return found[:limit]
            asked *= 2
