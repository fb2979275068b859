"""The only way to change a store: write() admits a batch, numbers it, and applies it to the map.

All of a write happens in one step under the store's lock, in this order:

    1. admit    is the store open and writable, and within its memory limit?
    2. prepare  the engine reads what it needs; memory and room in the log are reserved
    3. number   the batch gets the next sequence number, and joins the open commit group
    4. apply    its keys are marked as uncommitted, and the engine changes the map
    5. clean up keys are evicted or expired, by further writes

This is the one place that decides whether a batch is admitted, waits or is refused:

    state of the store              a batch that adds data    one that frees room (freeing.py)
    the write lock is held          waits                     waits
    a flush or compaction is late   waits                     waits
    and the last flush has failed   is refused                is admitted
    it is at its memory limit       evicts, or is refused     is admitted
    the disk is full                is refused                gets reserved space

A caller that reads under the lock and then writes waits before it reads: wait_for_turn(). An event
loop must not block, so it holds its writes back by itself (server/node/maintenance/stalls.py).

Rule refuse-before-apply: only steps 1 and 2 may refuse a batch, and then none of it is applied.
Half a batch cannot be undone, so an error in step 3 or 4 stops the store.

Rule apply-stays-compiled: compiled, the engine calls no interpreted code between the changes of a
batch. A signal handler could raise there, or another thread could read half of the batch.

The batch is not durable when write() returns: the caller waits for its sequence number
(group_commit.py). As a short cut, a batch that needs no sync is stored in the log's mapped memory
before step 4, and is committed at once.

Between begin_unit() and end_unit(), as in MULTI or a script, each batch is applied at once, but all
share one sequence number and are one batch in the log: a crash keeps all of them or none.

Not here: the groups (positions.py), writing to the log (group_commit.py), the map (engines/).
Threading: any thread. The methods take the store's lock themselves, unless they say otherwise.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, Protocol

from marram.compiled import state
from marram.errors import Closed, Corruption, ReadOnly, Reentered, StoreFull
from marram.foundation.arguments import LOCK_WAIT_S
from marram.foundation.coding.batch import (
    PATCH,
    SWAP,
    Batch,
    Put,
    Single,
    clears,
    encoded,
    head_of,
    largest,
)
from marram.foundation.env.api import Env
from marram.foundation.env.key_versions import KeyVersionWriter
from marram.foundation.native.guard import Guard
from marram.storage.engines.contract import SLICE_KEYS, SPACE_ERRORS, Pin
from marram.storage.engines.engine import LARGE_BYTES, Engine
from marram.storage.log.format import FRAME_HEADER_SIZE
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LAST_RESERVE, RESERVE, LogWriter
from marram.storage.store.history.frames import batches_of, check_follows
from marram.storage.store.removal.eviction import Eviction
from marram.storage.store.removal.expiry import PAID_KEYS, Expiry
from marram.storage.store.removal.key_usage import KeyUsage
from marram.storage.store.write.freeing import frees_room
from marram.storage.store.write.group import Unit, check_size
from marram.storage.store.write.group_commit import GroupCommit
from marram.storage.store.write.invalidation import invalidate
from marram.storage.store.write.memory import check_memory
from marram.storage.store.write.positions import LogPositions
from marram.storage.store.write.write_lock import WriteLock

# These are C constants when compiled: no look-up by name.
_RESERVE, _LARGE_BYTES = RESERVE, LARGE_BYTES
_DEADLINES_PER_SWEEP = PAID_KEYS // 2
_IS_COMPILED = state() == "compiled"
_DELETIONS = Batch(None, [])  # stands for any batch that adds no data

# Expiry and eviction need room in the log, and may read tables. If they fail, they are left for
# later: a batch that is written must not seem to fail, and a checkpoint can do without them.
_CLEAN_UP_ERRORS: Final = (StoreFull, Corruption, OSError)

CLOSING: Final = "the store is being closed"
"""The reason for refuse() with which writes raise Closed."""


class Checkpoints(Protocol):
    """What writes need of checkpoints (checkpointer.py), which in turn need writes."""

    def start_if_due(self) -> None:
        """Start a checkpoint if one is due. Called without the lock, after the log has grown."""
        ...

    def make_room(self, error: OSError) -> bool:
        """Try to free disk space after this error; return whether a retry is worth it."""
        ...

    def take_reserved(self, error: OSError, size_bytes: int, is_last: bool) -> bool:
        """Free some reserved disk space for a batch that frees room; return if there was any."""
        ...

    def is_behind(self) -> bool:
        """Whether writers should be held back."""
        ...

    def hold_back(self) -> bool:
        """Block until the engine can take more writes, or cannot flush; return if it waited."""
        ...

    def refusal(self) -> str:
        """Return why the engine can take no more data, however long a writer waits; else ""."""
        ...


class Writer:
    """Writes batches to one open store.

    read_only: why writes are refused; "" if they are not. A primary's frames are still taken.
    may_block: a write waits if the engine is behind. False on an event loop, which must not block.
    usage: the eviction's record of used keys, for readers to update; None if there is none.
    version_writer: invalidates the caches of processes that share the directory; None if none do.
    is_locked: an exclusive transaction holds `write_lock`, which is None before the first one.
    dropped: snapshots that were released while the lock was taken; the next write unpins them.
    """

    __slots__ = (
        "_checkpoints",
        "_env",
        "_has_log_grown",
        "_is_applying",
        "_is_behind",
        "_is_limited",
        "_new_deadlines",
        "_probed_log",
        "_probed_until",
        "_unit",
        "dropped",
        "engine",
        "eviction",
        "expiry",
        "group_commit",
        "is_locked",
        "lock",
        "may_block",
        "positions",
        "read_only",
        "usage",
        "version_writer",
        "write_lock",
    )

    def __init__(
        self,
        env: Env,
        engine: Engine,
        group_commit: GroupCommit,
        expiry: Expiry,
        eviction: Eviction,
        checkpoints: Checkpoints,
    ) -> None:
        self.group_commit: GroupCommit = group_commit
        self.positions: LogPositions = group_commit.positions
        self.lock: Guard = group_commit.lock
        self.may_block: bool = True
        self._checkpoints = checkpoints
        self._env = env
        # Guarded by the lock:
        self.engine: Engine = engine
        self.expiry: Expiry = expiry
        self.eviction: Eviction = eviction
        self.usage: KeyUsage | None = None
        self.version_writer: KeyVersionWriter | None = None
        self.read_only: str = ""
        self.write_lock: WriteLock | None = None
        self.is_locked: bool = False
        self._is_limited = False  # read-only, locked or with a memory limit: writes are admitted
        self._is_applying = False  # steps 2 to 4 are running
        self._unit: Unit | None = None
        self._new_deadlines = 0  # set by batches since expired keys were last deleted
        self._probed_log: LogWriter | None = None  # there was memory for the batches of this log
        self._probed_until = 0  # up to this offset
        # Also used without the lock:
        self.dropped: list[Pin] = []
        self._is_behind = False  # the engine could not keep up when it was last asked
        self._has_log_grown = False  # since look_ahead()

    # -- writing ---------------------------------------------------------------------------------

    def write(self, batch: Batch) -> int:
        """Write one atomic batch; return the sequence number to wait for.

        Raises StoreFull, StoreFailed, ReadOnly, Locked, Closed, Corruption, OSError: nothing was
        changed.
        """
        if self._is_behind and not self.lock.is_mine():
            self.hold_back()
        self.lock.enter()  # not `with`, which costs a tenth of a put
        try:
            self._admit(batch)
            self._begin_change()
            try:
                data = self._prepare(batch)
                if data is None:
                    sequence = self._write_long(batch)
                else:
                    sequence = self._number_and_apply(batch, data)
            finally:
                self._is_applying = False
            self._clean_up(batch)
        finally:
            self.lock.leave()
        if self._has_log_grown:
            self.look_ahead()
        return sequence

    def is_quick(self) -> bool:
        """Whether a write would now be committed without a sync or a wait for another thread."""
        group_commit = self.group_commit
        return group_commit.is_idle() and not (self._is_behind or group_commit.must_sync())

    def _admit(self, batch: Batch) -> None:
        """Step 1."""
        if self._needs_admission():
            self.wait_if_locked()
            self.check_writable(batch)

    def _begin_change(self) -> None:
        """Let no finalizer or signal handler write until `_is_applying` is reset."""
        if self.dropped:
            self.release_dropped()
        if self._is_applying:
            raise Reentered("the store cannot be changed in the middle of another change")
        self._is_applying = True

    def _prepare(self, batch: Batch) -> bytes | None:
        """Step 2. Return the batch's bytes for the log; None if it is one long value."""
        data = batch.data if isinstance(batch, Single) else encoded(batch)
        if type(batch) is not Put:  # which needs nothing of the engine
            self._need_memory(self.engine.prepare(batch), batch)
        if data is not None and not self._is_reserved(len(data)):
            self.reserve(len(data), batch)
        return data

    def _is_reserved(self, size_bytes: int) -> bool:
        """The short cut of reserve(): whether its last call has made room for this, too."""
        end = self.group_commit.log.end + self.positions.open.size_bytes + size_bytes
        return end <= self.group_commit.log.roomy_until and self.positions.in_flight is None

    def _number_and_apply(self, batch: Batch, data: bytes) -> int:
        """Steps 3 and 4, for a batch and its encoding; return its sequence number."""
        try:
            if self.version_writer is not None:
                invalidate(self.version_writer, batch)
            if self._unit is not None:
                sequence = self.positions.append_part(self._unit, data)
            elif self._may_write_through(batch) and self.group_commit.write_through(data):
                self.engine.apply(batch, self.positions.last + 1)
                self.positions.skip_stages(self.group_commit.log)
                return self.positions.last
            else:
                sequence = self.positions.append(data)
            self.positions.mark(batch, False)
            self.engine.apply(batch, sequence)
        except BaseException as error:  # the batch may be half numbered or half applied
            self.group_commit.fail(error)
            raise
        return sequence

    def _may_write_through(self, batch: Batch) -> bool:
        """Whether a batch that needs no sync may skip the commit group.

        An event loop writes all batches of a turn as one frame instead. And no key is marked, so no
        reader may run between two changes of the batch, which only compiled code makes sure of.
        """
        return self.may_block and (_IS_COMPILED or isinstance(batch, Single))

    def _write_long(self, batch: Batch) -> int:
        """Steps 2 to 4 for a long value. An event loop does not copy it: that takes 1 ms a MB."""
        assert type(batch) is Put
        head, value = head_of(batch), batch.value
        self.reserve(len(head) + len(value), batch)
        if self.may_block or self._unit is not None:
            return self._number_and_apply(batch, head + value)
        try:
            sequence = self._number_and_apply(batch, head)
            self.positions.append_rest(value)
        except BaseException as error:  # the group may have half a batch
            self.group_commit.fail(error)
            raise
        return sequence

    def _clean_up(self, batch: Batch) -> None:
        """Step 5."""
        if self._is_limited and self.eviction.planned:
            self.eviction.carry_out(self)
        self._new_deadlines += _deadlines_in(batch)
        if self._new_deadlines >= _DEADLINES_PER_SWEEP and self._unit is None:
            self._sweep()

    def _sweep(self) -> None:
        """Delete two expired keys for each deadline that was set, so that they don't pile up."""
        limit, self._new_deadlines = 2 * self._new_deadlines, 0
        with suppress(*_CLEAN_UP_ERRORS):
            self.expiry.delete_due(self, limit)

    def delete_expired(self) -> None:
        """Delete all keys that have expired by now, a slice at a time; before a checkpoint."""
        if not self.may_block:  # an event loop does that all the time, or must not
            return
        now_ms, found = self.expiry.passed_ms(), 1
        with suppress(*_CLEAN_UP_ERRORS):
            while found:
                with self.lock:
                    found = self.expiry.delete_due(self, SLICE_KEYS, now_ms)
                self._env.pause()

    def write_frame(self, frame: Frame) -> int:
        """Write the batches of a primary's frame; return the sequence number to wait for.

        They keep their epoch and time. If the frame has a history checksum, the caller has checked
        that it continues this log. Raises ValueError if the frame is damaged, is not the next one,
        or is of an epoch that has ended; StoreFull, Corruption, OSError. None of these changes
        anything. Also raises StoreFailed, Closed.
        """
        batches = batches_of(frame, self.version_writer is not None or self.usage is not None)
        self.hold_back()
        with self.lock:
            self.group_commit.check_open()
            check_follows(frame, self.positions.last, self.positions.newest_epoch)
            # A replica has no memory limit of its own, unless the engine cannot flush.
            if self._is_behind:
                self._check_flushes(largest(batches))
            self._begin_change()
            try:
                for batch in batches:
                    self._need_memory(self.engine.prepare(batch), None)
                self.reserve(len(frame.payload) + FRAME_HEADER_SIZE, largest(batches))
                sequence = self._number_and_apply_frame(frame, batches)
            finally:
                self._is_applying = False
        self.look_ahead()
        return sequence

    def _number_and_apply_frame(self, frame: Frame, batches: list[Batch]) -> int:
        """Steps 3 and 4. All batches get the last one's number: no snapshot lies between them."""
        try:
            sequence = self.positions.append_frame(frame)
            for batch in batches:
                if self.version_writer is not None:
                    invalidate(self.version_writer, batch)
                self.positions.mark(batch, len(batches) > 1)
                self.engine.apply(batch, sequence)
                if self.usage is not None:
                    self.eviction.note(batch)
        except BaseException as error:
            self.group_commit.fail(error)
            raise
        return sequence

    def begin_unit(self, size_bytes: int, adds: bool = True, may_exceed: bool = False) -> None:
        """Take the lock, and log what this thread writes until end_unit() as one batch.

        size_bytes: about what the parts take in the log. adds: some part may add data.
        may_exceed: admit the unit even above the memory limit. Raises what write() raises.
        """
        if self._is_behind:
            self.hold_back()
        try:
            self.lock.enter()  # inside `try`: an interrupt may come right after it
            if self._needs_admission():
                self.check_writable(None)
                if adds and self._is_behind:
                    self._check_flushes(None)
                if adds and not may_exceed:
                    self.eviction.admit_unit(self)
            self.reserve(size_bytes, None if adds else _DELETIONS)
            self._unit = Unit()
        except BaseException:
            if self.lock.is_mine():
                self.lock.release()
            raise

    def end_unit(self) -> int:
        """End the unit and release the lock; return the number to wait for, 0 if it is empty."""
        unit, self._unit = self._unit, None
        try:
            sequence = 0 if unit is None else self.positions.end_unit(unit)
            if sequence and self._is_limited:
                try:  # noqa: SIM105 - suppress() is interpreted, and every script gets here
                    self.eviction.shrink(self)
                except _CLEAN_UP_ERRORS:
                    pass
            return sequence
        finally:
            self.lock.leave()

    # -- admitting and preparing: the caller has the lock ----------------------------------------

    def refuse(self, reason: str) -> None:
        """Refuse all writes for this reason; "" takes them again. Also applies new limits."""
        self.read_only = reason
        self.eviction.recount()
        self.usage = self.eviction.usage
        self.set_locked(self.is_locked)

    def get_write_lock(self) -> WriteLock:
        """Return the write lock, which is made on first use."""
        if self.write_lock is None:
            with self.lock:
                if self.write_lock is None:
                    self.write_lock = WriteLock(self._env, self.group_commit, self.set_locked)
        return self.write_lock

    def set_locked(self, is_locked: bool) -> None:
        """Record whether the write lock is held."""
        self.is_locked = is_locked
        limit = self.read_only or self.usage or self.eviction.max_bytes
        self._is_limited = is_locked or bool(limit)

    def wait_for_turn(self, timeout_s: float = LOCK_WAIT_S) -> None:
        """Wait for all that write() waits for, with the store's lock released. Raises Locked.

        A caller that reads under the store's lock and then writes calls this before it reads. If it
        has entered the lock twice, it is part of a longer section that has waited already.
        """
        if self._is_behind or self._has_log_grown:
            try:
                self.lock.release()
                self.keep_pace()
            finally:
                self.lock.acquire()
        self.wait_if_locked(timeout_s)

    def wait_if_locked(self, timeout_s: float = LOCK_WAIT_S) -> None:
        """Wait while the write lock is held, with the store's lock released. Raises Locked."""
        if self.is_locked and self.write_lock is not None:
            self.write_lock.let_through(timeout_s)

    def _needs_admission(self) -> bool:
        if self._is_limited or self._is_behind:
            return True
        return self.group_commit.closed is not None or self.group_commit.failure is not None

    def check_writable(self, batch: Batch | None) -> None:
        """Raise Closed, Forked, StoreFailed, ReadOnly; StoreFull if the batch exceeds a limit."""
        self.group_commit.check_open()
        if self.read_only:
            raise Closed(CLOSING) if self.read_only == CLOSING else ReadOnly(self.read_only)
        if batch is not None:
            if self._is_behind and self._unit is None:  # a unit was judged when it began
                self._check_flushes(batch)
            self.eviction.admit(self, batch, self._unit is not None)

    def _check_flushes(self, batch: Batch | None) -> None:
        """Raise StoreFull if the engine cannot flush. None stands for a batch that adds data."""
        why = self._checkpoints.refusal()
        if why and (batch is None or not frees_room(batch)):
            self._checkpoints.start_if_due()
            raise StoreFull(why)

    def reserve(self, size_bytes: int, batch: Batch | None) -> None:
        """Make sure of memory, and of room in the log, for one more batch of this size.

        A batch that frees room may use reserved space, so that a full disk can be emptied; None
        stands for one that adds data. Raises StoreFull, StoreFailed, InvalidArgument.
        """
        log, unit, in_flight = self.group_commit.log, self._unit, self.positions.in_flight
        pending = self.positions.open.size_bytes + size_bytes
        check_size(size_bytes if unit is None or unit.frame is None else pending)
        if in_flight is not None:
            pending += in_flight.size_bytes
        if log is not self._probed_log or log.end + pending > self._probed_until:
            # For the value, for its frame, and for the small batches until the next probe.
            self._need_memory(2 * size_bytes + _LARGE_BYTES, batch)
            self._probed_log, self._probed_until = log, log.end + pending + _LARGE_BYTES
        spare = _RESERVE
        while True:
            try:
                self._has_log_grown = log.reserve(pending, spare) or self._has_log_grown
                log.roomy_until = min(log.roomy_until, self._probed_until)
                return
            except OSError as error:
                if error.errno not in SPACE_ERRORS:
                    self.group_commit.fail(error)
                    self.group_commit.check_not_failed()
                if self._checkpoints.make_room(error):
                    continue
                self._is_behind = True  # the next write waits for a checkpoint that has begun
                if batch is not None and frees_room(batch):
                    if spare == _RESERVE:
                        spare = LAST_RESERVE
                        continue
                    if self._checkpoints.take_reserved(error, pending, clears(batch)):
                        continue
                    if spare and clears(batch):
                        spare = 0
                        continue
                raise StoreFull(f"no room for {size_bytes} bytes in the log: {error}") from error

    def _need_memory(self, size_bytes: int, batch: Batch | None) -> None:
        """Raise OutOfMemory if a large allocation would fail. reserve() covers the small ones."""
        if size_bytes >= _LARGE_BYTES:
            check_memory(self._env.has_memory, self.engine, batch, size_bytes)

    def release_dropped(self) -> None:
        """Unpin the snapshots that were released while the lock was taken."""
        while self.dropped:
            self.engine.release(self.dropped.pop())

    # -- keeping pace with checkpoints: without the lock -----------------------------------------

    def look_ahead(self) -> None:
        """If the log has grown, start a checkpoint that is due, and see if the engine keeps up.

        A write that is part of a longer section under the lock leaves this to the wait after it.
        """
        if self._has_log_grown and not self.lock.is_mine():
            self._has_log_grown = False
            self._checkpoints.start_if_due()
            self._is_behind = self._checkpoints.is_behind()

    def note_behind(self) -> None:
        """Judge the next writes by the engine's state: an event loop has found it behind."""
        self._is_behind = True

    def keep_pace(self) -> None:
        """look_ahead() and hold_back(), before a section under the lock that will write."""
        self.look_ahead()
        if self._is_behind and not self.lock.is_mine():
            self.hold_back()

    def hold_back(self) -> None:
        """If the engine is behind, slow the caller down, or block it until that is over."""
        if self._is_behind:
            checkpoints = self._checkpoints
            self._is_behind = checkpoints.hold_back() if self.may_block else checkpoints.is_behind()


def _deadlines_in(batch: Batch) -> int:
    """Return how many changes of a batch set a deadline."""
    if isinstance(batch, Single):
        return 1 if batch.deadline_ms > 0 else 0
    count = 0
    if type(batch) is Batch:  # the other kinds have no deadlines
        for kind, _, _, _, deadline_ms, _ in batch.changes:
            count += deadline_ms > 0 and kind not in (PATCH, SWAP)  # theirs is another number
    return count
