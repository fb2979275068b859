"""How far the batches of a store have got on their way to being committed.

A batch passes through up to four stages, together with the other batches of its commit group:

    open         numbered and applied to the map, but only in memory; the group still grows
    in flight    one thread is writing the group to the log, and syncing it
    replicating  durable here, but not yet on as many replicas as were asked for
    committed    as safe as the store's durability and the ack level promise

Three sequence numbers mark the borders: committed <= durable <= last. They only grow, until the
store takes over another server's history (restart()).

Rule read-committed: a value is shown to a client only once it is committed. So that a read need not
wait for unrelated writes, each stage records the keys that it changes, and committed_at() returns
the position that a reader of one key must wait for. Readers take no lock, which is safe for two
reasons:

* A writer marks a key before changing the map, and a reader calls committed_at() after reading the
  map.
* A group is added to its next stage before it is removed from the previous stage.

So a reader may wait needlessly, but never skips a necessary wait.

Lock-free readers can also see a half-applied batch, if that changes a key more than once.
`stepwise` is the newest such batch, and is set before the map changes; a reader that overlapped it
reads again under the lock.

Not here: what may be written (write/), and writing to the log (group_commit.py).
Threading: changed under the store's lock. The numbers and committed_at() are read without it.
"""

from __future__ import annotations

from marram.foundation.coding.batch import Batch, Single, join
from marram.foundation.native.key_hashes import KeyHashes
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LogWriter
from marram.storage.store.commit.group import OWN_TIME, Group, Point, Unit, new_group
from marram.storage.store.commit.stuck import StuckWrites
from marram.storage.store.commit.uncommitted import ReplicatingKeys

# Compiled, this alias is a C constant, which needs no lookup by name.
_OWN_TIME = OWN_TIME


class LogPositions:
    """The commit groups of one open store, and the sequence numbers that they have reached.

    last: the newest batch that was applied.
    durable: the newest batch in this node's log that is synced as the store's durability requires.
    committed: the newest batch that is durable, and not beyond `bound`.
    bound: the newest batch that enough replicas have; None if no replicas are waited for.
    point: the end of the durable part of the log. It is replaced atomically, for lock-free readers.
    epoch: the epoch that new batches are written in.
    stepwise: the newest batch that lock-free readers may have seen half applied.
    former_committed: the value of `committed` just before the last restart().
    group_count: how many groups have become durable.
    open, in_flight: the groups in these stages.
    """

    __slots__ = (
        "_replicating",
        "bound",
        "committed",
        "durable",
        "epoch",
        "former_committed",
        "group_count",
        "in_flight",
        "last",
        "open",
        "point",
        "stepwise",
    )

    def __init__(self, log: LogWriter, last: int, epoch: int) -> None:
        """Start after batch `last`, which is the last batch in `log`."""
        self.group_count: int = 0
        self.committed: int = 0
        self.restart(log, last, epoch, True)

    def restart(self, log: LogWriter, last: int, epoch: int, is_committed: bool) -> None:
        """Continue after batch `last`, which ends `log`, and forget all groups.

        is_committed: False if that batch is committed only once `bound` has reached it. Until then
        every read waits.
        """
        self.former_committed: int = self.committed
        self.epoch: int = epoch
        self.last: int = last
        self._set_durable(log, last)
        self.committed = last
        self.stepwise: int = 0
        self.open: Group = new_group(last)
        self.in_flight: Group | None = None
        self.bound: int | None = None
        self._replicating: ReplicatingKeys | None = None
        if not is_committed and last:
            self.committed = self.bound = last - 1
            self._replicating = ReplicatingKeys()
            self._replicating.add(last, KeyHashes(), True)

    # -- into the open group ---------------------------------------------------------------------

    def append(self, data: bytes) -> int:
        """Add an encoded batch; return its sequence number."""
        group, sequence = self.open, self.last + 1
        frame = group.frame_for(sequence, self.epoch, _OWN_TIME)
        frame.count += 1
        frame.pieces.append(data)
        frame.size_bytes += len(data)
        group.size_bytes += len(data)
        group.last = self.last = sequence
        return sequence

    def append_rest(self, data: bytes) -> None:
        """Add the remaining bytes of the batch whose beginning was just passed to append()."""
        frame = self.open.frames[-1]
        frame.pieces.append(data)
        frame.size_bytes += len(data)
        self.open.size_bytes += len(data)

    def append_part(self, unit: Unit, data: bytes) -> int:
        """Add an encoded batch to a Unit; return the sequence number that all its parts share."""
        group, frame = self.open, unit.frame
        if frame is None:
            frame = unit.frame = group.frame_for(self.last + 1, self.epoch, _OWN_TIME)
            frame.count += 1
            group.last = self.last = self.last + 1
        unit.parts.append(data)
        frame.size_bytes += len(data)
        group.size_bytes += len(data)
        self.stepwise = self.last
        return self.last

    def end_unit(self, unit: Unit) -> int:
        """Join a unit's parts into one batch; return its sequence number, 0 if it has no parts."""
        frame = unit.frame
        if frame is None:
            return 0
        frame.pieces.append(join(unit.parts))
        return self.last

    def append_frame(self, received: Frame) -> int:
        """Add a primary's batches, with their epoch and time; return the last one's number."""
        group = self.open
        frame = group.frame_for(self.last + 1, received.epoch, received.time_ms)
        frame.pieces.append(received.payload)
        frame.count += received.count
        frame.size_bytes += len(received.payload)
        frame.time_ms = received.time_ms
        frame.chain = -1 if received.chain is None else received.chain
        group.size_bytes += len(received.payload)
        self.last += received.count
        self.epoch = max(self.epoch, received.epoch)
        group.last = self.last
        return self.last

    def mark(self, batch: Batch, is_part: bool) -> None:
        """Mark the keys of the newest batch as uncommitted. Call this before the map changes.

        is_part: other batches are applied under the same sequence number.
        """
        if isinstance(batch, Single) and not is_part:
            single: Single = batch
            self.open.keys.add(single.key)
        elif self.open.mark(batch, is_part):
            self.stepwise = self.last

    # -- from one stage to the next --------------------------------------------------------------

    def begin_flight(self) -> Group:
        """Close the open group and return it, to be written. No other group may be in flight."""
        group, following = self.open, new_group(self.last)
        # No call may stand between these two assignments, so that no signal handler can run there.
        self.in_flight = group
        self.open = following
        return group

    def cancel_flight(self) -> None:
        """Reopen the group in flight, if there is one: its writer was interrupted."""
        group = self.in_flight
        if group is not None:
            group.join(self.open)
            self.open = group
            self.in_flight = None

    def end_flight(self, log: LogWriter) -> None:
        """Record that the group in flight is durable, and is now the last group in `log`."""
        group = self.in_flight
        assert group is not None
        # Keep tracking the group's keys if it has to wait for replicas. On a replica that is
        # catching up, `bound` is already past the group.
        if self.bound is not None and self.bound < group.last:
            if self._replicating is None:
                self._replicating = ReplicatingKeys()
            self._replicating.add(group.last, group.keys, group.everything)
            self._replicating.keep(group.frames)
        self._set_durable(log, group.last)
        self.group_count += 1
        self.in_flight = None
        self.advance()

    def skip_stages(self, log: LogWriter) -> None:
        """Advance all positions past a batch that bypassed the commit groups.

        The batch has already been written to `log` by GroupCommit.write_through(), and applied.
        """
        sequence = self.last + 1
        self.open.first = sequence + 1
        self.open.last = self.last = sequence
        self._set_durable(log, sequence)
        self.committed = sequence
        self.group_count += 1

    def advance(self) -> bool:
        """Move `committed` up to `durable`, but not past `bound`; return whether it moved."""
        bound = self.bound
        reached = self.durable if bound is None else min(self.durable, bound)
        if reached <= self.committed:
            return False
        self.committed = reached
        if self._replicating is not None and self._replicating.forget(reached):
            self._replicating = None
        return True

    def note_stuck(self) -> None:
        """Record that a write has timed out. Until `committed` moves, stuck_writes() has it."""
        replicating = self._replicating
        if replicating is not None and replicating.stuck is None:
            replicating.stuck = StuckWrites(self.committed, self.committed)

    def _set_durable(self, log: LogWriter, last: int) -> None:
        self.point: Point = (log.number, log.end, last, log.batch_epoch, log.chain)
        self.durable: int = last

    # -- questions -------------------------------------------------------------------------------

    def committed_at(self, key: bytes) -> int:
        """Return the sequence number that a reader of `key` must wait for; 0 for no wait."""
        # The stages are read in the order in which a group passes through them.
        group = self.open
        if group.everything or group.keys.has(key):
            return max(group.last, self.last)
        in_flight = self.in_flight
        if in_flight is not None and (in_flight.everything or in_flight.keys.has(key)):
            return in_flight.last
        # Check again if the open group has changed. cancel_flight() may have moved a group back to
        # the open stage after this reader checked that stage.
        if self.open is not group:
            return self.committed_at(key)
        replicating = self._replicating
        return 0 if replicating is None else replicating.committed_at(key)

    def stuck_writes(self) -> StuckWrites | None:
        """Return what all uncommitted batches have changed; None if a range's reader must wait.

        Call it on the one thread that writes.
        """
        replicating = self._replicating
        stuck = None if replicating is None else replicating.stuck
        if replicating is None or stuck is None:
            return None
        if stuck.last != self.last:
            # The stages are read in the order in which a group passes through them.
            frames = list(self.open.frames)
            in_flight = self.in_flight
            if in_flight is not None:
                frames += in_flight.frames
            stuck = stuck.up_to(self.last, [*frames, *replicating.frames])
            if stuck is not None:
                replicating.stuck = stuck
        return stuck

    @property
    def newest_epoch(self) -> int:
        """The epoch of the newest batch."""
        for group in (self.open, self.in_flight):
            if group is not None and group.frames:
                return group.frames[-1].epoch
        return self.point[3]

    @property
    def last_written(self) -> int:
        """The last batch before the open group. After take_log(), this is the log's last batch."""
        return self.open.first - 1

    @property
    def open_bytes(self) -> int:
        """The size of the open group: bytes that are still to be written to the log."""
        return self.open.size_bytes

    def not_durable(self) -> tuple[Point, list[bytes], int]:
        """Return `point`, the encoded batches that are not durable yet, and `newest_epoch`."""
        groups = [group for group in (self.in_flight, self.open) if group is not None]
        frames = [frame for group in groups if group.last > self.durable for frame in group.frames]
        return self.point, [data for frame in frames for data in frame.pieces], self.newest_epoch
