"""Stuck writes: the uncommitted batches of a store whose replicas have not answered in time.

A read of a range, or of a snapshot, usually waits for all writes so far. That wait is short, and
cheaper than finding out which keys the writes have changed. But once a write has timed out, the
wait may last as long as an outage. The uncommitted batches are then decoded.

Rule reads-pass-stuck-writes: outside the keys that stuck writes have changed, the newest state is
the committed state, so a read of other keys does not wait. The deletion of an expired key is no
such change, because reads hide that key anyway.

Not here: when writes count as stuck (server/replication/replication.py), and the frames
(uncommitted.py).
Threading: immutable values.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass

from marram.foundation.coding.batch import (
    DELETE_RANGE,
    OWN_KEYSPACE,
    SWAP,
    Change,
    batch_end,
    decode,
    expire_delete,
)
from marram.storage.engines.contract import Range
from marram.storage.engines.engine import only_logs_time
from marram.storage.store.commit.group import Pending


@dataclass(frozen=True, slots=True)
class StuckWrites:
    """What the batches (committed, last] have changed.

    keys: sorted pairs of a keyspace and a key.
    ranges: the deleted ranges, and the swapped keyspaces.
    """

    committed: int
    last: int
    keys: tuple[tuple[int, bytes], ...] = ()
    ranges: tuple[Range, ...] = ()

    def touch(self, keyspace: int, start: bytes, stop: bytes | None) -> bool:
        """Whether these writes may have changed what a read of [start, stop) shows."""
        # The store's own rows say which slots are served, and so which keys a range shows.
        return self._overlap(keyspace, start, stop) or self._overlap(OWN_KEYSPACE, b"", None)

    def up_to(self, last: int, frames: Iterable[Pending]) -> StuckWrites | None:
        """Return these writes and the later ones up to batch `last`; None if a batch is missing."""
        first = self.last + 1
        later = {frame for frame in frames if frame.first + frame.count > first}
        # Count before decoding, or each read would decode in vain if a frame was not kept.
        if sum(each.first + each.count - max(each.first, first) for each in later) <= last - first:
            return None
        batches: dict[int, list[Change]] = {}
        for frame in later:
            batches.update(enumerate(_batches_of(frame), frame.first))
        keys, ranges = list(self.keys), list(self.ranges)
        for sequence in range(first, last + 1):
            if sequence not in batches:
                return None
            for change in batches[sequence]:
                kind, keyspace, key, value, number, _ = change
                if only_logs_time(change) or change == expire_delete(keyspace, key):
                    continue
                if kind == SWAP:
                    ranges += (keyspace, b"", None), (number, b"", None)
                elif kind == DELETE_RANGE:
                    ranges.append((keyspace, key, value))
                else:
                    keys.append((keyspace, key))
        return StuckWrites(self.committed, last, tuple(sorted(keys)), tuple(ranges))

    def _overlap(self, keyspace: int, start: bytes, stop: bytes | None) -> bool:
        at = bisect_left(self.keys, (keyspace, start))
        end = (keyspace + 1, b"") if stop is None else (keyspace, stop)
        if at < len(self.keys) and self.keys[at] < end:
            return True
        return any(
            number == keyspace and (stop is None or low < stop) and (high is None or start < high)
            for number, low, high in self.ranges
        )


def _batches_of(frame: Pending) -> Iterable[list[Change]]:
    """Yield the changes of each batch of a frame. A unit that has not ended is not among them."""
    payload, at = b"".join(frame.pieces), 0
    while at < len(payload):
        end = batch_end(payload, at, len(payload))
        yield decode(payload, at, end)
        at = end
