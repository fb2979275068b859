"""A commit group: batches that share a sync, as the frames they will be, and the keys they change.

Owns what is in a group; commit.py fills it, and says when it is written.

U1  a frame holds batches of one epoch. Those of a primary keep its epoch and time.

Threading: filled under the store's lock. `keys` and `everything` are read without it.
"""

from __future__ import annotations

from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DELETE_RANGE, SWAP, Batch, FramedPuts, Puts
from marram.foundation.native.marks import Marks
from marram.storage.log.format import FRAME_HEADER_SIZE

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else it is inlined
    from marram.foundation.coding.raw import first_of

Point = tuple[int, int, int, int, int]
"""(number of a log, offset in it, last batch before that, its epoch, history checksum there)."""

OWN_TIME: Final = -1
"""Of a frame: the time when it is written."""

SHARED_BYTES: Final = 16 * 1024 * 1024
"""How much of a primary's frames shares one of a replica."""

_SHARED_BYTES = SHARED_BYTES  # again, which compiled code has without a look-up by name

BATCH_BYTES_MAX: Final = 2**32 - 1 - SHARED_BYTES
"""Of a batch in the log: a frame is less than 4 GiB, with what else is in it."""

_MANY_KEYS = 16 * 1024  # of a group: who reads beside it waits, whatever the key

_WIDE = frozenset((DELETE_RANGE, SWAP))  # changes of more than one key


def check_size(size_bytes: int) -> None:
    """Raises InvalidArgument: no frame has room for a batch of that size."""
    if size_bytes > BATCH_BYTES_MAX:
        raise InvalidArgument(
            f"a batch of {size_bytes} bytes is too large, the limit is {BATCH_BYTES_MAX}: "
            "write it in several"
        )


class Pending:
    """What will be one frame: `count` batches of one epoch, from number `first` on (U1).

    time_ms: OWN_TIME, or a primary's. chain: the history checksum behind the batches, -1 where
    nobody has it yet.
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
    """Batches [first, last] that share a sync. written: how many of its frames are in the log.

    keys: that it changes, whichever keyspace; everything: a range, a whole keyspace, or very many
    keys of a primary's frames.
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
        """The frame that batch `first`, the next one, goes to (U1). time_ms: as Pending's."""
        if len(self.frames) > self.written:  # else an interrupted writer wrote them
            frame = self.frames[-1]
            if (
                frame.epoch == epoch
                and (frame.time_ms < 0) == (time_ms < 0)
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
        """Have what the next group has, too."""
        self.frames += later.frames
        self.keys.join(later.keys)
        self.everything = self.everything or later.everything
        self.size_bytes += later.size_bytes
        self.last = later.last

    def mark(self, batch: Batch, is_part: bool) -> bool:
        """Note which keys a batch unsettles, before the map changes; whether it does so in steps.

        is_part: other changes of the same step come before or after it.
        """
        keys, before = self.keys, len(self.keys)
        if type(batch) is Puts:
            puts: Puts = batch
            # A key that the group had already counts as changed more than once: to find out which
            # of the two it is would cost more than those who then read again.
            keys.add_all(puts.keys)
            return len(keys) - before < len(puts.keys) or is_part
        if type(batch) is FramedPuts:
            rows: FramedPuts = batch
            if (
                before > _MANY_KEYS
            ):  # each would be a place in memory that nobody has touched lately
                self.everything = True
                return True
            keys.add_rows(first_of(rows.data), rows.places, rows.count)
            return len(keys) - before < rows.count or is_part
        is_wide = False
        for change in batch.changes:
            keys.add(change[2])
            if change[0] in _WIDE:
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
    """An empty one, for what comes after batch `last`."""
    group = Group.__new__(Group)
    group.first, group.last = last + 1, last
    group.written, group.size_bytes, group.everything = 0, 0, False
    group.frames, group.keys = [], Marks()
    return group
