"""Epochs: the number that a new one gets, and where the recent ones have ended.

Rule one-writer-per-epoch: only one primary writes in an epoch, so no position names two writes. A
shard ensures that by its election, which adds 1. A server that is promoted or restored may be cut
off from another one that does the same. So it takes its epoch from the clock, in about microseconds
since 1970. That fits JavaScript's integers until the year 2255.

An epoch's number also tells how it began, because backups and buckets record nothing else:

    epoch // 1000 % 997   the history. A promotion keeps it, and a restore changes it
    epoch % 1000          0 after an operator's restore; 0 to 249 after a promotion; 250 if a server
                          has restored itself at its start. Elections count on from there

The first batch of each epoch adds the previous epoch's last sequence number to an internal row,
which outlives that epoch's log. Any batch beyond that end was discarded by a failover. A returning
server must save such batches as diverged, and a read must not treat their positions as reached. An
end may be missing: releases before 0.8 record none, and neither does a store whose disk reserve is
used up.

Not here: comparing two logs (cluster/replication/agreement.py).
Threading: ends() and add_end() on the thread that may read the engine; the others are pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final

from marram.errors import Corruption
from marram.foundation.coding.batch import OWN_KEYSPACE, Change, put
from marram.foundation.coding.entry import entry_of
from marram.storage.engines.engine import Engine

ROW: Final = (OWN_KEYSPACE, b"epochs")
_END: Final = Struct("<QQ")
_KEPT: Final = 32
# Each millisecond has this many epochs.
_PER_MS: Final = 1000
# This is a prime, so that restores at round times begin different histories.
_HISTORIES: Final = 997
# A promotion reads the clock in steps of this length.
_TICK_MS: Final = 4
_SELF_RESTORED: Final = _HISTORIES // _TICK_MS + 1
# Lower epochs were counted, by elections or by earlier releases.
_FROM_CLOCK: Final = 10**12


def of_promotion(now_ms: int, epoch: int, known: int = 0) -> int:
    """Return the epoch in which a store of `epoch` goes on if it is promoted now.

    known: the highest epoch of another server. The result is above both. If the clocks are right,
    it is also above the epoch of any earlier promotion in this history.
    """
    late_ms = (now_ms - epoch // _PER_MS) % _HISTORIES
    new = (now_ms - late_ms) * _PER_MS + late_ms // _TICK_MS
    # If the clock is behind, add whole rounds, which keep the history and the last digits.
    round_ = _HISTORIES * _PER_MS
    return new + max(0, (max(epoch, known) - new) // round_ + 1) * round_


def of_successor(now_ms: int, epoch: int, known: int) -> int:
    """Like of_promotion(), but is_promoted() holds for the result."""
    new = of_promotion(now_ms, epoch, known)
    return new if new % _PER_MS else new + 1


def of_restore(now_ms: int, epoch: int, *, is_chosen: bool = True) -> int:
    """Return the epoch of a store that is restored now, from a backup that ends in `epoch`.

    is_chosen: False if a server restores itself, so that no operator has given up any writes.
    """
    new = max(epoch // _PER_MS + 2, now_ms) * _PER_MS
    if history(new) == history(epoch):
        new += _PER_MS
    return new if is_chosen else new + _SELF_RESTORED


def history(epoch: int) -> int:
    """Return a number that a store shares with its promoted replicas, but not its restores."""
    return epoch // _PER_MS % _HISTORIES


def is_elected(epoch: int, earlier: int) -> bool:
    """Whether only elections have led from the epoch `earlier` to `epoch`."""
    return epoch - earlier < _PER_MS


def is_promoted(epoch: int) -> bool:
    """Whether an epoch's number shows a promotion, or elections after a restore."""
    return epoch >= _FROM_CLOCK and 0 < epoch % _PER_MS < _SELF_RESTORED


def is_newly_restored(epoch: int, newest_epoch: int) -> bool:
    """Whether a store was restored, and has written no batch since.

    newest_epoch: the epoch of its newest batch.
    """
    return epoch - newest_epoch >= _PER_MS and history(epoch) != history(newest_epoch)


def last_chosen(known: Iterable[int]) -> int:
    """Return the newest of a store's epochs that no server began by restoring itself, or 0."""
    return max((epoch for epoch in known if epoch % _PER_MS != _SELF_RESTORED), default=0)


def ends(engine: Engine) -> dict[int, int]:
    """Return {epoch: sequence number of its last batch}; empty if the row cannot be read."""
    keyspace, key = ROW
    try:
        stored = engine.spaces[keyspace].get(key)
        return {} if stored is None else dict(_END.iter_unpack(entry_of(stored).value))
    except (Corruption, OSError):
        return {}


def add_end(engine: Engine, epoch: int, sequence: int) -> Change:
    """Return the change that records batch `sequence` as the last batch of `epoch`."""
    kept = [*ends(engine).items(), (epoch, sequence)][-_KEPT:]
    return put(*ROW, b"".join(_END.pack(*end) for end in kept))
