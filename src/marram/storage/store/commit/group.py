"""A commit group: the batches that share a sync, laid out as frames, and the keys they change.

A frame holds batches of one epoch. The batches of a primary keep its epoch, and its time (rule
batches-keep-their-time).

Not here: filling a group, and its stages (positions.py).

Threading: filled under the store's lock. `keys` and `everything` are read without it.
"""

from __future__ import annotations

from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DELETE_RANGE, SWAP, Batch, FramedPuts, Puts
from marram.foundation.knobs import knob
from marram.foundation.native.marks import Marks
from marram.storage.log.format import FRAME_HEADER_SIZE, SPAN_BITS

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # compiled, it is inlined
    from marram.foundation.coding.raw import first_of

Point = tuple[int, int, int, int, int]
"""A point in the log: (log number, offset, last batch before it, its epoch, history checksum)."""

OWN_TIME: Final = -1
"""As a frame's time: the time at which it is written."""

SHARED_BYTES: Final = knob("store.group.shared_bytes", 16 * 1024 * 1024)
"""A replica joins its primary's frames into one until that has this size."""

_SHARED_BYTES = SHARED_BYTES  # C constants when compiled: no look-up by name
_SPAN_BITS = SPAN_BITS

BATCH_BYTES_MAX: Final = 2**32 - 1 - SHARED_BYTES
"""The largest batch: its frame, with the batches before it, must stay below 4 GiB."""

# Beyond this many, a group of a primary's frames marks all keys at once.
_MANY_KEYS = knob("store.group.many_keys", 16 * 1024)

_WIDE = frozenset((DELETE_RANGE, SWAP))  # changes of more than one key


def check_size(size_bytes: int) -> None:
    """Raise InvalidArgument if a batch of this size fits no frame."""
    if size_bytes > BATCH_BYTES_MAX:
        raise InvalidArgument(
            f"a batch of {size_bytes} bytes is too large, the limit is {BATCH_BYTES_MAX}: "
            "write it in several"
        )


class Pending:
    """A frame that is not written yet: `count` batches of one epoch, from number `first` on.

    time_ms: OWN_TIME, or a primary's time.
    chain: the history checksum after the batches; -1 if it is still to be computed.
    """

    __slots__ = ("chain", "count", "epoch", "first", "pieces", "size_bytes", "time_ms")

    first: int
    epoch: int
    time_ms: int
    chain: int
    count: int
    size_bytes: int
    pieces: list[bytes]


class Group:
    """The batches [first, last], which share a sync. It is empty while last < first.

    written: how many of its frames are in the log.
    keys: the keys that it changes, in any keyspace.
    everything: any key may be changed: by a range deletion, a swap of keyspaces, or one of very
    many rows from a primary.
    """

    __slots__ = ("everything", "first", "frames", "keys", "last", "size_bytes", "written")

    first: int
    last: int
    frames: list[Pending]
    written: int
    size_bytes: int
    keys: Marks
    everything: bool

    def frame_for(self, first: int, epoch: int, time_ms: int) -> Pending:
        """Return the frame for the next batch, number `first`; start a new one if needed."""
        if len(self.frames) > self.written:  # an interrupted writer may have written them all
            frame = self.frames[-1]
            if (
                frame.epoch == epoch
                and frame.time_ms >> _SPAN_BITS == time_ms >> _SPAN_BITS  # OWN_TIME is apart, too
                and frame.size_bytes < _SHARED_BYTES
            ):
                return frame
            self.size_bytes += FRAME_HEADER_SIZE
        frame = Pending.__new__(Pending)
        frame.first, frame.epoch, frame.time_ms = first, epoch, time_ms
        frame.count, frame.size_bytes, frame.chain, frame.pieces = 0, 0, -1, []
        self.frames.append(frame)
        return frame

    def join(self, later: Group) -> None:
        """Append the batches and the keys of the following group."""
        self.frames += later.frames
        self.keys.join(later.keys)
        self.everything = self.everything or later.everything
        self.size_bytes += later.size_bytes
        self.last = later.last

    def mark(self, batch: Batch, is_part: bool) -> bool:
        """Add a batch's keys; return whether a lock-free reader may see it half applied.

        is_part: other batches are applied under the same sequence number.
        """
        keys, before = self.keys, len(self.keys)
        if type(batch) is Puts:
            puts: Puts = batch
            # A key that the group had already counts as changed twice by this batch. Finding out
            # would cost more than the few readers that needlessly read again.
            keys.add_all(puts.keys)
            return len(keys) - before < len(puts.keys) or is_part
        if type(batch) is FramedPuts:
            rows: FramedPuts = batch
            if before > _MANY_KEYS:  # marking each would be a cache miss
                self.everything = True
                return True
            keys.add_rows(first_of(rows.data), rows.places, rows.count)
            return len(keys) - before < rows.count or is_part
        is_wide = False
        for change in batch.changes:
            keys.add(change[2])
            if change[0] in _WIDE and change[2] != change[3]:  # a logged time is an empty range
                is_wide = True
        count = len(batch.changes)
        if is_wide:
            self.everything = True
        return is_part or (count > 1 and (is_wide or len(keys) - before < count))


class Unit:
    """Batches that will be one batch in the log, as those of a MULTI or a script.

    frame: the frame that has its sequence number; None until its first part is written.
    parts: its batches, encoded.
    """

    __slots__ = ("frame", "parts")

    def __init__(self) -> None:
        self.frame: Pending | None = None
        self.parts: list[bytes] = []


def new_group(last: int) -> Group:
    """Return an empty group for the batches after `last`."""
    group = Group.__new__(Group)
    group.first, group.last = last + 1, last
    group.written, group.size_bytes, group.everything = 0, 0, False
    group.frames, group.keys = [], Marks()
    return group
