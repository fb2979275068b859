"""What orders backups in place of their dates: the runs of a folder, and the promotions of a store.

Rule runs-order-backups: each run lists the folder's other backups in the file `.order`, with their
ends. A backup that still has that end is older than the run's own backup, whatever its date.

Rule successor-wins: from the time of a promotion on, the successor's writes are the store's. A
primary that was replaced may not know that, and goes on dating its backups. So the successor
records when it was promoted, and a restore takes no later time from an earlier epoch.

The file is only a hint. Without it, a restore refuses where dates and positions disagree.

Not here: choosing a folder's backup (series.py); the promotions in a bucket (bucket/uploader.py).
Threading: any thread. If two servers replace the file at once, the next run repairs it.
"""

from __future__ import annotations

import json
import logging
from contextlib import closing, suppress
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, LogGone
from marram.foundation.coding.checksum import crc32
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.log.tail import Frame
from marram.storage.store import epochs
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.backup")

_NAME: Final = ".order"
_NEW_NAME: Final = ".order.new"
_KEPT_PROMOTIONS: Final = 100


class Promotion(NamedTuple):
    """The start of an epoch.

    time_ms: the time of the epoch's first batch, by the store's clock.
    after: the sequence number of the last batch that the epoch took over from earlier epochs.
    """

    time_ms: int
    store_id: bytes
    epoch: int
    after: int

    def replaces(self, store_id: bytes, epoch: int) -> bool:
        """Whether this promotion ends the writer of `epoch`. The epoch of a restore ends none."""
        is_same = history_of(store_id, epoch) == history_of(self.store_id, self.epoch)
        return is_same and epoch < self.epoch


class Order(NamedTuple):
    """The contents of a folder's file `.order`.

    older: by name, the backups that the last run has not written, and their ends by the store's
        clock.
    promotions: the oldest first.
    """

    older: dict[str, int]
    promotions: list[Promotion]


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
        Promotion(frame.time_ms, store.store_id, frame.epoch, end)
        for end in ends
        if (frame := frame_after(store, end)) is not None
    ]


def read_order(env: Env, root: str) -> Order:
    """Return a folder's order; an empty one if the file is missing or cannot be read."""
    try:
        with closing(env.open(f"{root}/{_NAME}")) as file:
            checksum, _, text = file.read(file.size(), 0).partition(b" ")
        if checksum != b"%08x" % crc32(text, 0):
            raise Corruption("the checksum does not match", f"{root}/{_NAME}")
    except FileNotFoundError:
        return Order({}, [])
    except (Corruption, OSError) as error:
        _logger.warning("only dates and positions order the backups in %s: %s", root, error)
        return Order({}, [])
    fields = json.loads(text)
    promotions = [
        Promotion(time_ms, bytes.fromhex(store_id), epoch, after)
        for time_ms, store_id, epoch, after in fields["promotions"]
    ]
    return Order(fields["older"], promotions)


def record_run(store: Store, root: str, older: dict[str, int], *, is_replaced: bool) -> None:
    """Record a run of `store`, and the promotions in its log.

    older: as in Order. is_replaced: the folder has a backup of a later epoch than the store's.
    A failure is only logged, because the run's backup is complete.
    """
    env = store.env
    try:
        before = read_order(env, root)
        known = before.promotions
        if not is_replaced:
            # An operator who goes back to an earlier epoch moves the successor's backups away.
            # Forget the successor's promotion too, or it would be taken for this store's next
            # promotion.
            known = [each for each in known if not each.replaces(store.store_id, store.epoch)]
        promotions = sorted({*known, *promotions_of(store)})[-_KEPT_PROMOTIONS:]
        if before == Order(older, promotions):
            return
        rows = [(it.time_ms, it.store_id.hex(), it.epoch, it.after) for it in promotions]
        text = json.dumps({"older": older, "promotions": rows}).encode() + b"\n"
        layout.write_new(env, f"{root}/{_NEW_NAME}", lambda _: b"%08x %b" % (crc32(text, 0), text))
        layout.put_in_place(env, root, _NEW_NAME, _NAME)
    except OSError as error:
        _logger.warning("the order of the backups in %s could not be recorded: %s", root, error)
