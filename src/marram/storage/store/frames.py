"""Frames from a primary: what they hold, checked before anything is changed.

Owns the checks of what comes from another machine; writing it is commit.py's.

Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.batch import (
    EDIT,
    EXPIRE,
    PATCH,
    Batch,
    FramedPuts,
    Puts,
    by_column,
    changes_of,
    gathered,
)
from marram.storage.log.tail import Frame

# No value is longer: what is patched beyond would take as much memory, for a few bytes.
_VALUE_LIMIT: Final = 2**32
_NUMBER_LIMIT: Final = 2**63


def check_follows(frame: Frame, last: int, epoch: int) -> None:
    """Raises ValueError: a frame does not go on from batch `last`, the newest, of that epoch."""
    if frame.first_sequence != last + 1:
        raise ValueError(f"batch {frame.first_sequence} does not follow {last}")
    if frame.epoch < epoch:
        raise ValueError(f"epoch {frame.epoch} after {epoch}")


def batches_of(frame: Frame, as_objects: bool = False) -> list[Batch]:
    """What a frame does, in few batches. Raises ValueError: it is no frame, or not whole.

    as_objects: no FramedPuts, but keys and values.
    Changes that build on what a key held are in one batch with all others: an engine prepares for
    one batch at a time.
    """
    first, count, epoch, time_ms, payload, _ = frame
    if first < 1 or count < 1 or not 0 <= epoch < _NUMBER_LIMIT or not 0 <= time_ms < _NUMBER_LIMIT:
        raise ValueError(f"no frame: {count} batches from {first}, epoch {epoch}, time {time_ms}")
    batches, builds_on = gathered(payload, count), False
    for batch in batches:
        if type(batch) is Puts or type(batch) is FramedPuts:
            continue
        for kind, _, key, value, number, _ in batch.changes:
            if kind == PATCH and number + len(value or b"") >= _VALUE_LIMIT:
                raise ValueError(f"a patch of {key!r} at {number}")
            builds_on = builds_on or kind in (EXPIRE, PATCH, EDIT)
    if builds_on:
        return [Batch(None, [change for batch in batches for change in changes_of(batch)])]
    return by_column(batches) if as_objects else batches
