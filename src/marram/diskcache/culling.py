"""Culling: deleting expired items, and evicting items while a cache is above its size_limit.

An item's rank is its place in the order of eviction. The order is updated lazily, so that replacing
or reading an item moves no index row. A rank only grows, and an index row records an earlier rank:
at first the item's ORDER row, later a RANKS row. Two cursors, called hands as in the CLOCK
algorithm, scan these two kinds of row, lowest rank first. An item that still has the recorded rank
is evicted. Any other item gets a RANKS row with its present rank. For example, with LRU:

    a, b and c are stored at the times 1, 2 and 3, and a is read at 4.
    The hand passes a, which gets a RANKS row at 4, and evicts b. Next come c, and then a.

A rank can still end up behind a hand: a slow writer commits an older number, or a replaced item's
use count is reset. So the hands restart after as many evictions as the cache has items.

Each step is one conditional batch, and is given up if it meets another writer. The next write tries
again. Scans begin where the last one ended, because deleted rows slow a scan until a compaction.

Threading: any thread. The expiry times in Rows are only hints, so a race on them is harmless.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from heapq import merge
from typing import Final

from marram.diskcache.items import (
    COUNT,
    KEY_AT,
    ORDER,
    USES,
    Change,
    Item,
    after,
    expiry_key,
    from_row,
    item_of,
    to_row,
)
from marram.diskcache.names import BY_FREQUENCY, BY_STORE, BY_USE, NO_EVICTION, now
from marram.diskcache.rows import Rows

HANDS: Final = b"#hands"
EXPIRED: Final = b"#expired"
EVICTED: Final = b"#evicted"

_RANKS: Final = b"r"
# A rank, by which items are evicted, begins with a number of uses and a time, of 8 bytes each.
_RANK_BYTES: Final = 16
_NO_USES: Final = bytes(8)
# The most items that one step examines without evicting them. This bounds the delay of a write.
_MAX_PASSED: Final = 200
# Look for expired items at least this often, because other processes may have added some.
_LOOK_AGAIN_S: Final = 1.0


class Culler:
    """Culls one cache."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows

    def step(self, limit: int, policy: str, max_bytes: float) -> None:
        """Delete up to `limit` items, expired ones first. Does not wait for another transaction."""
        rows, now_s = self._rows, now()
        if limit and now_s > rows.next_expiry_s:
            limit -= self._expire(now_s, limit)
        is_full = rows.size >= max_bytes and policy != NO_EVICTION
        if limit and is_full and rows.read_size() >= max_bytes:
            self.evict(policy, limit)

    def evict(self, policy: str, limit: int) -> int:
        """Take one step, which evicts up to `limit` items; return how many."""
        rows, change = self._rows, Change()
        hands = change.expected[HANDS] = rows.get(HANDS)
        order_hand, rank_hand, evicted = (ORDER, _RANKS, 0) if hands is None else from_row(hands)
        moved: dict[bytes, tuple[bytes, bytes]] = {}  # by rank: the item's key and row
        victims: dict[bytes, bytes] = {}
        candidates = self._candidates(order_hand, rank_hand, limit, policy)
        for passed, (listed, source, key, row, rank) in enumerate(candidates):
            while moved and min(moved) < listed and len(victims) < limit:
                victims.update([moved.pop(min(moved))])
            if len(victims) == limit or passed == limit + _MAX_PASSED:
                break
            if source.startswith(ORDER):
                order_hand = source + b"\0"
            else:
                rank_hand, change.writes[source] = source + b"\0", None
            if row is not None and rank <= listed:
                victims[key] = row
            elif row is not None:
                moved[rank] = key, row
        else:
            while moved and len(victims) < limit:
                victims.update([moved.pop(min(moved))])
            if not victims:
                evicted = math.inf
        for rank in moved:
            change.writes[_RANKS + rank] = b""
            rank_hand = min(rank_hand, _RANKS + rank)
        for key, row in victims.items():
            change.delete(key, row)
        change.count(EVICTED, len(victims))
        evicted += len(victims)
        starts_again = evicted > rows.number(COUNT)
        change.writes[HANDS] = None if starts_again else to_row((order_hand, rank_hand, evicted))
        return len(victims) if rows.offer(change) else 0

    def _candidates(
        self, order_hand: bytes, rank_hand: bytes, page: int, policy: str
    ) -> Iterator[tuple[bytes, bytes, bytes, bytes | None, bytes]]:
        """Yield (recorded rank, index row's key, item's key, item's row, present rank), by rank.

        The item's row is None if the item is deleted, or is a held lock, which is never evicted.
        """
        rows, page = self._rows, min(page, _MAX_PASSED) + 1
        by_order = ((_NO_USES + at[1:], at) for at, _ in rows.walk(order_hand, after(ORDER), page))
        by_rank = ((at[1:], at) for at, _ in rows.walk(rank_hand, after(_RANKS), page))
        merged = merge(by_order, by_rank)
        while listed := [entry for _, entry in zip(range(page), merged, strict=False)]:
            keys = [rank[_RANK_BYTES:] for rank, _ in listed]
            uses = [] if policy == BY_STORE else [USES + key for key in keys]
            found = rows.get_many(keys + uses)
            for index, (rank, source) in enumerate(listed):
                key, row = keys[index], found[index]
                used = int(found[len(keys) + index] or 0) if uses else 0
                if row is None or (item := item_of(row)).holders:
                    yield rank, source, key, None, rank
                else:
                    yield rank, source, key, row, _rank(item, used, policy) + key

    def _expire(self, now_s: float, limit: int) -> int:
        rows, change = self._rows, Change()
        until_s = now_s + _LOOK_AGAIN_S
        start = expiry_key(min(rows.expired_until_s, now_s))
        listed = [at for at, _ in rows.scan(start, expiry_key(until_s), limit + 1)]
        keys, count = [at[KEY_AT:] for at in listed], 0
        for at, key, row in zip(listed, keys, rows.get_many(keys), strict=True):
            expires_s = None if row is None else item_of(row).expires_s
            if row is None or expires_s is None or at != expiry_key(expires_s) + key:
                return 0  # another writer has just changed the item
            if expires_s >= now_s or count == limit:
                until_s = min(until_s, expires_s)
                break
            change.delete(key, row)
            count += 1
        change.count(EXPIRED, count)
        if count and not rows.offer(change):
            return 0
        rows.next_expiry_s = until_s
        # Don't move the start of the next scan past deletions that may still be rolled back.
        if not rows.has_own_writes():
            rows.expired_until_s = min(until_s, now_s)
        return count


def _rank(item: Item, used: int, policy: str) -> bytes:
    """Return an item's place in the order of eviction. used: the number in its USES row."""
    if policy == BY_FREQUENCY:
        return used.to_bytes(8) + item.number
    return _NO_USES + max(item.stamp, used.to_bytes(8) if policy == BY_USE else b"")
