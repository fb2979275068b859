"""The promotions of a store, which order its backups in place of their dates.

Rule successor-wins: from the time of a promotion on, the successor's writes are the store's. A
primary that was replaced may not know that, and goes on dating its backups. So the successor
records when it was promoted, and a restore takes no later time from an earlier epoch.

Not here: how an archive records a promotion (bucket/uploader.py).
Threading: any thread.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import NamedTuple

from marram.errors import Corruption, InvalidArgument, LogGone
from marram.storage.log.tail import Frame
from marram.storage.store import epochs
from marram.storage.store.store import Store


class Promotion(NamedTuple):
    """The start of an epoch.

    time_ms: the time of the epoch's first batch, by the store's clock.
    """

    time_ms: int
    store_id: bytes
    epoch: int

    def replaces(self, store_id: bytes, epoch: int) -> bool:
        """Whether this promotion ends the writer of `epoch`. The epoch of a restore ends none."""
        is_same = history_of(store_id, epoch) == history_of(self.store_id, self.epoch)
        return is_same and epoch < self.epoch


def history_of(store_id: bytes, epoch: int) -> tuple[bytes, int]:
    """Identify a store. A restored copy has the same store id, but another history."""
    return store_id, epochs.history(epoch)


def frame_after(store: Store, sequence: int) -> Frame | None:
    """Return the frame with the batch after `sequence`, if the log has it. Raises OSError."""
    with (
        suppress(LogGone, InvalidArgument, Corruption),
        closing(store.history.tail(sequence)) as tail,
    ):
        return next(iter(tail.read(1)), None)
    return None


def promotions_of(store: Store) -> list[Promotion]:
    """Return the committed promotions that the store's log still has, the oldest first."""
    with store.lock:
        ends = [end for end in epochs.ends(store.engine).values() if end < store.committed]
    return [
        Promotion(frame.time_ms, store.store_id, frame.epoch)
        for end in ends
        if (frame := frame_after(store, end)) is not None
    ]
