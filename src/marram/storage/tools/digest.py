"""A digest of a store's data, by which two servers at one position can be compared.

It covers the keys, values, types and deadlines of all keyspaces. It does not depend on the engine,
nor on the order in which a hash or a set keeps its elements. Servers of two releases compare their
digests, so the formula must never change.

Stores at one position may differ in the expired rows that they have dropped. So both digests leave
out the rows that have expired by an agreed time. That time must not be before the time of the
newest batch (rule time-is-in-the-log).

Not here: the checks of the files (verify.py).
Threading: a background thread, concurrently with writers.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from marram.foundation.coding.collections import HASH, SET, SORTED_SET
from marram.foundation.coding.entry import Pause
from marram.foundation.coding.live import read_slices
from marram.foundation.native.elements import op
from marram.storage.engines.contract import Pin
from marram.storage.store.store import Store

_ELEMENT_ITEMS: Final = {SET: 1, HASH: 2, SORTED_SET: 2}
"""For each type whose stored order is arbitrary: the number of items in one element."""


def digest_of(store: Store, pin: Pin, time_ms: int) -> str:
    """Return the digest of a snapshot, as of this time. Raises Closed, Corruption, OSError."""
    total, pause = sha256(), store.env.pause
    for rows in store.rows(pin, time_ms):
        for keyspace, key, value, deadline_ms, type_ in rows:
            content = _sum_of_elements(type_, value, pause) if type_ in _ELEMENT_ITEMS else value
            total.update(
                b"%d %d %d %d %d %b" % (keyspace, type_, deadline_ms, len(key), len(content), key)
            )
            total.update(content)
        pause()
    return total.hexdigest()


def _sum_of_elements(type_: int, value: bytes, pause: Pause) -> bytes:
    total, step = 0, _ELEMENT_ITEMS[type_]
    for number, ops in enumerate(read_slices(type_, value)):
        if number:
            pause()
        total += sum(
            int.from_bytes(sha256(op(kind, items[at : at + step])).digest())
            for kind, items in ops
            for at in range(0, len(items), step)
        )
    return b"%x" % total
