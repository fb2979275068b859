"""The changes of clear() and FLUSHDB: they empty a keyspace, but free no lock and lower no token.

One batch deletes all keys, which takes constant time. It then puts back what the locks need:

* A lock that has a holder keeps its entries and its counter, which has the last fencing token.
* Without a counter, the next token would be the time. So a counter that is well ahead of the clock
  stays too.
* No other key may stay. But clients' clocks differ, so the other recent counters move to the
  internal keyspace, from where the lock's next step restores them.

Not here: restoring a counter (commands/steps.py), and the keys of locks (api/locks/keys.py).
Threading: as the KeyspaceReader.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from marram.foundation.coding.batch import (
    LOCK_KEYS,
    OWN_KEYSPACE,
    Change,
    delete,
    delete_range,
    put,
    saved_counter,
)
from marram.foundation.coding.entry import TYPE_STRING, Entry
from marram.foundation.coding.prefix import after_prefix
from marram.storage.store.keyspace_reader import KeyspaceReader
from marram.storage.store.room.freeing import FREES_ROOM

_COUNTER_ENDS: Final = (b"}", LOCK_KEYS + b"floor")
_ENTRY: Final = re.compile(rb"(marram-locks/\{[^{}/]+\})/[0-9]{20}")
_TOKEN_DIGITS: Final = 19
# A counter is recent until the clock has passed it by this much.
_RECENT_MS: Final = 60_000
# A burst of acquisitions, or a client's clock, often takes a counter ahead by up to this much.
_AHEAD_MS: Final = 1000


def clearing(reader: KeyspaceReader, wall_ms: int) -> list[Change]:
    """Return the changes that empty the reader's keyspace, except for what its locks need.

    They also delete the counters that were saved earlier, and are no longer recent.
    """
    keyspace, own, oldest = reader.keyspace, reader.at(OWN_KEYSPACE), wall_ms - _RECENT_MS
    # The internal keyspace has no slots.
    own.served = None
    changes = [delete_range(keyspace, b"", None)]
    for row, entry in _strings(own, saved_counter(keyspace, b"")):
        if _token(row, entry) < oldest:
            changes.append(delete(OWN_KEYSPACE, row))
    found = dict(_strings(reader, LOCK_KEYS))
    held = {key for match in map(_ENTRY.fullmatch, found) if match for key in match.group(0, 1)}
    kept: list[Change] = []
    for key, entry in found.items():
        token = _token(key, entry)
        if key in held or token > wall_ms + _AHEAD_MS:
            kept.append(put(keyspace, key, bytes(entry.value), entry.deadline_ms))
        elif token >= oldest:
            changes.append(put(OWN_KEYSPACE, saved_counter(keyspace, key), b"%d" % token))
    # Without the marker, a replica of 0.10.0 with a full disk would refuse a batch that has puts.
    return [delete(*FREES_ROOM), *changes, *kept] if kept else changes


def _strings(reader: KeyspaceReader, prefix: bytes) -> Iterator[tuple[bytes, Entry]]:
    """Yield each key with a prefix that has a string, and its entry."""
    start: bytes | None = prefix
    while start is not None:
        keys, start = reader.keys(start, after_prefix(prefix))
        for key in keys:
            entry = reader.peek(key)
            if entry and entry.type == TYPE_STRING:
                yield key, entry


def _token(key: bytes, entry: Entry) -> float:
    """Return the token of a counter. For any other key the result is lower than every time."""
    digits = entry.value if key.endswith(_COUNTER_ENDS) else b""
    return int(digits) if digits.isdigit() and len(digits) <= _TOKEN_DIGITS else float("-inf")
