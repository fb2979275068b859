"""A commit group: the batches that share a sync, laid out as frames, and the keys they change.

All batches in a frame have the same epoch. Batches received from a primary keep the epoch and the
timestamp that the primary gave them (rule batches-keep-their-time).

Not here: filling a group, and its stages (positions.py).

Threading: filled under the store's lock. `keys` and `everything` are read without it.
"""

from __future__ import annotations

from typing import Final

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import DELETE_RANGE, SWAP, Batch, FramedPuts, Puts
from marram.foundation.knobs import knob
from marram.foundation.native.key_hashes import KeyHashes
from marram.storage.log.format import FRAME_HEADER_SIZE, SPAN_BITS

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled code inlines this function instead of importing it.
if not cython.compiled:
    from marram.foundation.coding.raw import first_of

Point = tuple[int, int, int, int, int]
"""A point in the log: (log number, offset, last batch before it, its epoch, history checksum)."""

OWN_TIME: Final = -1
"""A placeholder for Pending.time_ms: the frame gets its timestamp when it is written to the log."""

SHARED_BYTES: Final = knob("store.group.shared_bytes", 16 * 1024 * 1024)
"""A frame stops accepting more batches at this size, as when a replica merges received frames."""

# Compiled, these aliases are C constants, which need no lookup by name.
_SHARED_BYTES = SHARED_BYTES
_SPAN_BITS = SPAN_BITS

BATCH_BYTES_MAX: Final = 2**32 - 1 - SHARED_BYTES
"""The size limit of a batch. A frame must stay below 4 GiB, and may already hold SHARED_BYTES."""

# Once a group has more keys than this, further rows from a primary are not recorded one by one. The
# group sets `everything` instead.
_MANY_KEYS = knob("store.group.many_keys", 16 * 1024)

# These kinds of change affect many keys.
_WIDE = frozenset((DELETE_RANGE, SWAP))


def check_size(size_bytes: int) -> None:
    """Raise InvalidArgument if a batch of this size is too large for a frame."""
    if size_bytes > BATCH_BYTES_MAX:
        raise InvalidArgument(
            f"a batch of {size_bytes} bytes is too large, the limit is {BATCH_BYTES_MAX}: "
            "split it into smaller batches"
        )


class Pending:
    """A frame that is not written yet: `count` batches of one epoch, from number `first` on.

    time_ms: the timestamp from the primary, or OWN_TIME for batches that originate here.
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
    everything: treat every key as changed. This is set by a range deletion, by a swap of keyspaces,
        and when a primary sends too many rows to track.
    """

    __slots__ = ("everything", "first", "frames", "keys", "last", "size_bytes", "written")

    first: int
    last: int
    frames: list[Pending]
    written: int
    size_bytes: int
    keys: KeyHashes
    everything: bool

    def frame_for(self, first: int, epoch: int, time_ms: int) -> Pending:
        """Return the frame for the next batch, number `first`; start a new one if needed."""
        # Only an unwritten frame can be extended. An interrupted thread may have written all of
        # this group's frames before the group was reopened.
        if len(self.frames) > self.written:
            frame = self.frames[-1]
            if (
                frame.epoch == epoch
                # The times must lie in one span. This test also keeps OWN_TIME, which is negative,
                # apart from real timestamps.
                and frame.time_ms >> _SPAN_BITS == time_ms >> _SPAN_BITS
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
        """Record a batch's keys; return whether a lock-free reader may see the batch half applied.

        is_part: other batches are applied under the same sequence number.
        """
        keys, before = self.keys, len(self.keys)
        if type(batch) is Puts:
            puts: Puts = batch
            # A batch can be seen half applied if it changes a key twice. A key from an earlier
            # batch of the group is counted as such a duplicate too: telling the cases apart would
            # cost more than the few needless retries by readers.
            keys.add_all(puts.keys)
            return len(keys) - before < len(puts.keys) or is_part
        if type(batch) is FramedPuts:
            rows: FramedPuts = batch
            # In a set this large, adding each key would cost a CPU cache miss.
            if before > _MANY_KEYS:
                self.everything = True
                return True
            keys.add_rows(first_of(rows.data), rows.places, rows.count)
            return len(keys) - before < rows.count or is_part
        is_wide = False
        for change in batch.changes:
            keys.add(change[2])
            # Ignore empty ranges, which change no key. log_time() in engines/engine.py deletes such
            # a range to record the time in the log.
            if change[0] in _WIDE and change[2] != change[3]:
                is_wide = True
        count = len(batch.changes)
        if is_wide:
            self.everything = True
        return is_part or (count > 1 and (is_wide or len(keys) - before < count))


class Unit:
    """Several batches that are logged as one batch, such as the writes of a MULTI or a script.

    frame: the frame that will contain the combined batch; None until the first part is written.
    parts: the encoded batches so far.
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
    group.frames, group.keys = [], KeyHashes()
    return group
