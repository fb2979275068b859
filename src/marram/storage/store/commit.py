"""The one way into a store: a batch gets its number, its place in the log, and is applied.

Owns what is refused before that, the sequence counter, the open group, which positions are durable
and committed, and which keys are not settled yet; not the log's bytes (log/), nor the map (the
engine), nor who waits (waiting.py).

C1  write() numbers a batch, queues it for the log and applies it, as one step under the lock. What
    it refuses changes nothing. Sequence numbers are consecutive.
C2  `durable` covers a position only after its frame is as durable as the store's durability asks.
    `committed` is durable, or less where a bound says that replicas have not got that far. Neither
    ever decreases, but where another history takes the place of this one (restart()).
C3  one group at most is being written. What arrives meanwhile shares the next one: that is group
    commit. The next one may wait a moment for those who shared this (waiting.py I5).
C4  a key's newest value is unsettled from the moment it is applied until its group is committed.
    Writers mark the key before they change the map and readers ask after they read it, so a
    reader without the lock may wait once too often but never once too little.
C5  after a failed write or sync nothing ever becomes durable again (P4).
C6  a batch that shows a state in between to a reader without the lock, because it changes a key
    more than once, says so before it changes anything: `stepwise` is the newest such batch. Who
    read while it was in flight reads again under the lock.
C7  where syncs come now and then only, what is acknowledged and not synced was written within
    sync_within_ns, first to last: who comes later syncs before it is acknowledged.
C8  a writer that is interrupted before its group is durable leaves the rest of it to the next one.
C9  all batches of a unit are one batch in the log: a crash keeps all of them or none.
C10  a batch gets its number once there is memory for applying it: half of one cannot be undone.
    What takes much is asked for by itself, all else once for each LARGE_BYTES of the log.

Threading: write() and its kin from any thread, under the lock; _write() outside it, by whoever has
the log; committed_at() and the counters are read without it (C4).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import get_ident

from marram.compiled import state
from marram.errors import Closed, OutcomeUnknown, ReadOnly, Reentered, StoreFailed, StoreFull
from marram.foundation.coding.batch import (
    Batch,
    Put,
    Single,
    adds_data,
    clears,
    encoded,
    join,
    largest,
)
from marram.foundation.env.api import Env
from marram.foundation.env.key_versions import KeyVersionWriter
from marram.foundation.native.guard import Guard
from marram.foundation.native.marks import Marks
from marram.storage.engines.contract import SPACE_ERRORS, Engine, Pin
from marram.storage.engines.engine import LARGE_BYTES
from marram.storage.log.figures import Figures
from marram.storage.log.format import FRAME_HEADER_SIZE
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LAST_RESERVE, RESERVE, LogWriter
from marram.storage.store.clock import StoreClock, ask
from marram.storage.store.eviction import Eviction
from marram.storage.store.expiry import PAID_KEYS, Expiry
from marram.storage.store.frames import batches_of, check_follows
from marram.storage.store.group import OWN_TIME, Group, Point, check_size, new_group
from marram.storage.store.invalidation import invalidate
from marram.storage.store.key_usage import KeyUsage
from marram.storage.store.memory import check_memory
from marram.storage.store.uncommitted import HeldKeys
from marram.storage.store.wait_queue import Turn, WaitQueue, told

# Again, which compiled code has without a look-up by name.
_RESERVE, _OWN_TIME, _LARGE = RESERVE, OWN_TIME, LARGE_BYTES
_PAYING = PAID_KEYS // 2
_IS_PLAIN = state() != "compiled"  # other threads run between any two steps of a change
_DELETIONS = Batch(None, [])  # any that add nothing
_WITHIN = "the store cannot be changed in the middle of another change"


class CommitQueue:
    """Writes batches to one open store, and says when they are committed.

    holds_back: whether write() waits where the engine cannot keep up; not with an event loop.
    read_only: why only a primary's frames and an installation change the store; "" if it takes
    writes. closed: the error that every use raises; None while it is open.
    """

    __slots__ = (
        "_bound",
        "_clock",
        "_has_grown",
        "_has_memory",
        "_held",
        "_is_applying",
        "_limited",
        "_memory_until",
        "_open",
        "_past",
        "_pressed",
        "_set_deadlines",
        "_taker",
        "_unit",
        "_writing",
        "closed",
        "committed",
        "dropped",
        "durable",
        "engine",
        "epoch",
        "eviction",
        "expiry",
        "failure",
        "figures",
        "groups",
        "hold_writer",
        "holds_back",
        "last",
        "lock",
        "log",
        "log_has_grown",
        "make_room",
        "monotonic_ns",
        "now_ms",
        "point",
        "read_only",
        "stepwise",
        "sync_each",
        "sync_within_ns",
        "synced_ns",
        "usage",
        "version_writer",
        "wait_queue",
    )  # fmt: skip

    def __init__(
        self,
        env: Env,
        engine: Engine,
        log: LogWriter,
        last: int,
        epoch: int,
        clock: StoreClock,
        *,
        sync_each: bool,
        sync_within_ns: int = 0,
    ) -> None:
        """sync_within_ns: 0 for no limit."""
        self.lock: Guard = Guard()
        self.engine: Engine = engine
        self.log: LogWriter = log
        self.epoch: int = epoch
        self.closed: Closed | None = None
        self.failure: BaseException | None = None
        self.read_only: str = ""
        self.holds_back: bool = True
        self.sync_each: bool = sync_each
        self.sync_within_ns: int = sync_within_ns
        self.monotonic_ns: Callable[[], int] = env.monotonic_ns
        self.synced_ns: int = env.monotonic_ns()  # when the last sync began that ended well
        self.figures: Figures = Figures()
        self.groups: int = 0  # how many were committed
        self.expiry: Expiry = Expiry(clock.now_ms)
        self.eviction: Eviction = Eviction(clock.now_ms)
        self.usage: KeyUsage | None = None  # the eviction's, again: readers look here
        self._clock = clock
        self.now_ms: Callable[[], int] = clock.now_ms  # what frames are given
        # Set by generations.py, which makes checkpoints:
        self.log_has_grown: Callable[[], None] = lambda: None
        self.make_room: Callable[[OSError], bool] = lambda error: False
        self.hold_writer: Callable[[bool], bool] = lambda adds: False
        self.wait_queue: WaitQueue = WaitQueue()
        self.version_writer: KeyVersionWriter | None = None  # where processes share the directory
        self._past = 0  # what was committed of the history whose place this one took
        self._limited = False  # every write is looked at before
        self._pressed = False  # the engine was behind when it was last asked
        self._set_deadlines = 0  # by batches, since keys were deleted for that
        self.dropped: list[Pin] = []  # pins that the next writer is to release
        self._is_applying = False
        self._has_grown = False  # the log, since _look_ahead()
        self._has_memory = env.has_memory
        self._memory_until = 0  # up to there in the log, memory was found (C10)
        self._unit: list[bytes] | None = None  # the unit's batches, encoded
        self._start(log, last)

    def _start(self, log: LogWriter, last: int) -> None:
        """Go on behind batch `last`, which ends the log."""
        self.last: int = last
        self.durable: int = last
        self.committed: int = last
        self.stepwise: int = 0
        self._open = new_group(self.last)
        self._writing: Group | None = None
        self._bound: int | None = None  # what replicas have, where that counts
        self._held: HeldKeys | None = None  # keys of groups between committed and durable
        self._taker: Turn | None = None  # who writes a group, or changes the log
        self._set_point(log, last)

    # -- writing ---------------------------------------------------------------------------------

    def write(self, batch: Batch) -> int:
        """Write one atomic batch; returns the position to wait for (C1).

        Raises StoreFull, StoreFailed, ReadOnly, Closed, Corruption, OSError: nothing was changed.
        """
        if self._pressed and not self.lock.is_mine():
            self.hold_back(adds=adds_data(batch))
        lock = self.lock  # not as a context, which costs a tenth of a plain put
        lock.enter()
        try:
            if self._limited or self._pressed or self.closed or self.failure:
                self.check_writable(batch)
            if self.dropped:
                self.release_dropped()
            if self._is_applying:
                raise Reentered(_WITHIN)
            self._is_applying = True
            try:
                data = batch.data if isinstance(batch, Single) else encoded(batch)
                if type(batch) is not Put:
                    self._need_memory(self.engine.prepare(batch), batch)
                size = self._open.size_bytes + len(data)
                if self._writing is not None or self.log.end + size > self.log.roomy_until:
                    self._reserve(len(data), batch)
                position = self._enter(batch, data)
            finally:
                self._is_applying = False
            if self._limited and self.eviction.planned:
                self.eviction.carry_out(self)
            if isinstance(batch, Single):
                self._set_deadlines += batch.deadline_ms > 0
            elif type(batch) is Batch:
                for change in batch.changes:
                    self._set_deadlines += change[4] > 0
            if self._set_deadlines >= _PAYING and self._unit is None:  # expiry.py Y2
                limit, self._set_deadlines = 2 * self._set_deadlines, 0
                with suppress(StoreFull):  # the batch is in the log, and that is what counts
                    self.expiry.delete_due(self, limit)
        finally:
            lock.leave()
        if self._has_grown and not self.lock.is_mine():  # wait() does it then
            self._look_ahead()
        return position

    def _enter(self, batch: Batch, data: bytes) -> int:
        """Number a batch, queue its bytes `data` for the log, and apply it."""
        try:
            if self.version_writer is not None:
                invalidate(self.version_writer, batch)
            group, unit = self._open, self._unit
            sequence = self.last if unit else self.last + 1
            is_first = self.holds_back and unit is None and group.last < group.first
            if is_first and self._write_at_once(batch, data, sequence):
                return sequence  # not beside an event loop, which writes a turn as one frame
            if not unit:
                frame = group.frame_for(sequence, self.epoch, _OWN_TIME)
                frame.count += 1
                if unit is None:
                    frame.pieces.append(data)
                group.last = self.last = sequence
            group.frames[-1].size_bytes += len(data)
            if unit is not None:
                unit.append(data)
                self.stepwise = sequence
            group.size_bytes += len(data)
            if isinstance(batch, Single):
                group.keys.add(batch.key)
            elif group.mark(batch, False):
                self.stepwise = sequence
            self.engine.apply(batch, sequence)
        except BaseException as error:  # a batch may be half numbered or half applied
            self.fail(error)
            raise
        return sequence

    def _write_at_once(self, batch: Batch, data: bytes, sequence: int) -> bool:
        """Apply a batch and store its frame in memory, if that needs no wait: no key is marked."""
        group, log = self._open, self.log
        if _IS_PLAIN and not isinstance(batch, Single):
            return False  # C6
        if self._taker is not None or self._bound is not None or self._writing is not None:
            return False
        now_ms = self._clock.now_ms()
        if self.wait_queue.listeners or self.must_sync() or not log.fits(len(data), now_ms):
            return False
        try:
            log.write(data, 1, sequence, self.epoch, now_ms)
        except OSError as error:
            self.fail(error)  # who waits for the batch is told
            return False
        self.engine.apply(batch, sequence)
        group.first = sequence + 1
        group.last = self.last = sequence
        self._set_point(log, sequence)
        self.committed = sequence
        self.groups += 1
        return True

    def write_frame(self, frame: Frame) -> int:
        """Write batches as a primary wrote them; returns the position to wait for.

        They keep their epoch and time. A frame's chain is believed: who has set it has seen that it
        goes on from what is here. Raises ValueError: it is not whole, not the next one, or of an
        epoch that ended; StoreFull, Corruption, OSError; all of these change nothing. StoreFailed,
        Closed.
        """
        batches = batches_of(frame, self.version_writer is not None or self.usage is not None)
        self.hold_back()
        with self.lock:
            self.check_open()
            self.release_dropped()
            check_follows(frame, self.last, self.newest_epoch)
            # What the primary took has to be taken; not so where memory cannot be flushed.
            if self._pressed and self.engine.is_full():
                raise StoreFull("the data in memory exceeds its limit, and cannot be flushed")
            if self._is_applying:
                raise Reentered(_WITHIN)
            self._is_applying = True
            try:
                for batch in batches:
                    self._need_memory(self.engine.prepare(batch), None)
                self._reserve(len(frame.payload) + FRAME_HEADER_SIZE, largest(batches))
                try:
                    self._write_received(frame, batches)
                except BaseException as error:  # as in write()
                    self.fail(error)
                    raise
            finally:
                self._is_applying = False
            position = self.last
        if self._has_grown:
            self._look_ahead()
        return position

    def _write_received(self, frame: Frame, batches: list[Batch]) -> None:
        """write_frame(), once nothing is to be refused any more."""
        group = self._open
        pending = group.frame_for(self.last + 1, frame.epoch, frame.time_ms)
        pending.pieces.append(frame.payload)
        pending.count += frame.count
        pending.size_bytes += len(frame.payload)
        pending.time_ms = frame.time_ms
        pending.chain = -1 if frame.chain is None else frame.chain
        group.size_bytes += len(frame.payload)
        self.last += frame.count
        self.epoch = max(self.epoch, frame.epoch)
        group.last = self.last
        # As one batch: nobody can take a snapshot in between.
        for batch in batches:
            if self.version_writer is not None:
                invalidate(self.version_writer, batch)
            if group.mark(batch, len(batches) > 1):
                self.stepwise = self.last
            self.engine.apply(batch, self.last)
            if self.usage is not None:
                self.eviction.note(batch)

    # -- units -----------------------------------------------------------------------------------

    def begin_unit(self, size_bytes: int, adds: bool = True, may_exceed: bool = False) -> None:
        """Have what this thread writes up to end_unit() logged as one batch (C9).

        Each part is applied at once. Holds the lock until the end. size_bytes: about what they take
        in the log; adds: if any may add data; may_exceed: beyond the limit. Raises as write().
        """
        if self._pressed:
            self.hold_back(adds=adds)
        try:
            self.lock.enter()  # within: an interrupt may come right after it
            if self._limited or self._pressed or self.closed or self.failure:
                self.check_writable(None)
                if adds and not may_exceed:
                    self.eviction.admit_unit(self)
            self._reserve(size_bytes, None if adds else _DELETIONS)
            self._unit = []
        except BaseException:
            if self.lock.is_mine():
                self.lock.release()
            raise

    def end_unit(self) -> int:
        """End it; returns the position to wait for, 0 where nothing was written."""
        unit, self._unit = self._unit, None
        try:
            if not unit:
                return 0
            frame = self._open.frames[-1]
            frame.pieces.append(join(unit))
            last = self.last
            if self._limited:
                self.eviction.shrink(self)
            return last
        finally:
            self.lock.leave()

    # -- what is refused: under the lock, but hold_back() ------------------------------------------

    def check_open(self) -> None:
        """Raises Closed, Forked, StoreFailed."""
        if self.closed is not None:
            raise type(self.closed)(str(self.closed))
        self.check()

    def check_outermost(self) -> None:
        """Raises Reentered: this thread is in the middle of a call of the store's.

        For calls of a user's: a finalizer or a signal handler may make them anywhere.
        """
        taker = self._taker
        if self.lock.is_mine() or (
            taker is not None and taker.thread == get_ident() and self._is_in_use()
        ):
            raise Reentered("the store cannot be called within one of its own calls")

    def check(self) -> None:
        """Raises StoreFailed where the log failed earlier."""
        if self.failure is not None:
            why = f"the store failed and must be reopened: {told(self.failure)}"
            raise StoreFailed(why) from self.failure

    def check_writable(self, batch: Batch | None) -> None:
        """Raises Closed, Forked, StoreFailed, ReadOnly; StoreFull: it holds as much as it may."""
        self.check_open()
        if self.read_only:
            raise ReadOnly(self.read_only)
        if batch is not None:
            self.eviction.admit(self, batch, self._unit is not None)

    def refuse(self, reason: str) -> None:
        """Refuse all writes for this reason, or take them again: ""."""
        self.read_only = reason
        self.eviction.recount()
        self.usage = self.eviction.usage
        self._limited = bool(reason or self.usage or self.eviction.max_bytes)

    def hold_back(self, *, adds: bool = True) -> None:
        """Wait until the engine can take more; a little where it is only getting late.

        Without the lock. Raises StoreFull: it cannot flush what it has, and the write adds data.
        """
        if self._pressed:
            self._pressed = self.hold_writer(adds)

    # -- positions -------------------------------------------------------------------------------

    @property
    def newest_epoch(self) -> int:
        """The epoch of the newest batch written."""
        for group in (self._open, self._writing):
            if group is not None and group.frames:
                return group.frames[-1].epoch
        return self.log.batch_epoch

    def unwritten(self) -> tuple[Point, list[bytes], int]:
        """(what is durable, the bytes of all batches after it, the epoch of the last of them)."""
        groups = [group for group in (self._writing, self._open) if group is not None]
        frames = [frame for group in groups if group.last > self.durable for frame in group.frames]
        return self.point, [data for frame in frames for data in frame.pieces], self.newest_epoch

    @property
    def last_written(self) -> int:
        """The last sequence number in the log; with the log taken, it stays."""
        return self._open.first - 1

    @property
    def pending_bytes(self) -> int:
        """Batches written to the queue and not yet to the log, bytes."""
        return self._open.size_bytes

    def committed_at(self, key: bytes) -> int:
        """The position that settles the key's newest value, or 0 where it is settled (C4)."""
        group = self._open  # before _writing: _take() fills _writing first, then empties _open
        if group.everything or group.keys.has(key):
            return max(group.last, self.last)
        writing = self._writing
        if writing is not None and (writing.everything or writing.keys.has(key)):
            return writing.last
        if self._open is not group:  # _abandon() may have moved _writing there, past this reader
            return self.committed_at(key)
        held = self._held  # after _writing: _complete() fills it before it empties that
        return 0 if held is None else held.committed_at(key)

    def note_sync(self, began_ns: int) -> None:
        """The log was synced, beginning then."""
        self.synced_ns = max(self.synced_ns, began_ns)

    # -- committing ------------------------------------------------------------------------------

    def flush(self, turn: Turn | None = None, may_sync: bool = True) -> bool:
        """Have what was written so far durable; False: wait() for it, another has the log (C3), or
        it needs a sync, which blocks, without may_sync. Never raises: a failure latches.

        turn: one of this thread, for the log itself, that is not in use.
        """
        if not may_sync and self.must_sync():
            return False
        turn = turn or Turn(0, True)
        try:
            with self.lock:
                if self._taker is not None or self._unit is not None or self._is_applying:
                    return False  # of a unit or a batch only half may be there
                group = self._take(turn)
            if group is not None:
                self._write(group)
                self._complete(group)
        except BaseException as error:
            self._abandon(turn, error)
            if not isinstance(error, Exception):
                raise
            return self.failure is not None
        return True

    def set_bound(self, sequence: int | None) -> bool:
        """Commit nothing after this position though it is durable here; None: everything that is.

        Returns whether `committed` moved, so that what waits for it may go. Without the lock held.
        """
        with self.lock:
            self._bound = sequence
            if moved := self._advance():
                self._wake()
            return moved

    def wait(self, sequence: int, timeout_s: float | None = None, locally: bool = False) -> None:
        """Block until `sequence` is committed, writing groups where nobody else does.

        A lone writer pays no thread hop: it takes its own group. Without the lock held.
        timeout_s: wait for replicas no longer than that; locally: until it is durable here.
        Raises OutcomeUnknown: the log failed first, the time passed first, or another history took
        the place of this one; Reentered: this very thread is what would be waited for.
        """
        if self._has_grown and not self.lock.is_mine():
            self._look_ahead()
        reached = self.durable if locally else self.committed
        if reached >= sequence or self.last < sequence <= self._past:
            return
        self.check_outermost()
        deadline_ns = 0 if timeout_s is None else self.monotonic_ns() + int(timeout_s * 1e9)
        turn = Turn(sequence, locally, deadline_ns)
        while self._taker is turn or not self._is_reached(turn):
            try:
                group = self._begin(turn)
                if group is not None:
                    self._write(group)
                    self._complete(group)
                elif turn.gate is not None:
                    self._sleep(turn)
            except BaseException as error:
                self._abandon(turn, error)
                if not isinstance(error, OSError):
                    raise

    def take_log(self) -> LogWriter:
        """Keep groups out of the log, until give_log(); for rotation. Without the lock held.

        Raises StoreFailed, Reentered.
        """
        self.check_outermost()
        turn = Turn(0, True)
        while True:
            try:
                with self.lock:
                    self.check()
                    group = None
                    if self._is_taken(turn):
                        self.wait_queue.add(turn)
                    elif self._open.written:  # somebody was interrupted: its rest comes first
                        group = self._take(turn)
                    else:
                        self._taker = turn
                        return self.log
                if group is None:
                    self._sleep(turn)
                else:
                    self._write(group)
                    self._complete(group)
            except BaseException as error:
                self._abandon(turn, error)
                raise

    def give_log(
        self,
        log: LogWriter | None = None,
        error: BaseException | None = None,
        switched: Callable[[], None] | None = None,
    ) -> None:
        """End take_log(): go on in `log`, or in the old one, or latch for `error`.

        switched: called under the lock, when it is the new log. Raises OSError where `log` has no
        room for what was written meanwhile; the log stays taken.
        """
        with self.lock:
            if error is not None:
                self.fail(error)
            elif log is not None:
                # What was written meanwhile was reserved in the old log; it goes into the new.
                log.reserve(self._open.size_bytes, 0)
                self.log, self._memory_until = log, 0
                if switched is not None:
                    switched()
            self._taker = None
            self._wake()

    def restart(
        self, log: LogWriter, sequence: int, epoch: int, *, is_committed: bool = True
    ) -> None:
        """End take_log(): go on in a log of another history, whose last batch is `sequence`.

        Nothing may be in the open group. What waits for positions beyond it gets OutcomeUnknown.
        is_committed: False where set_bound() will say when all of it is.
        Under the lock, with the engine's map changed in the same step.
        """
        assert not self.pending_bytes, "written, and neither in the log nor refused"
        self.log, self._memory_until = log, 0
        self.epoch = epoch
        self._past = self.committed
        self._start(log, sequence)
        if not is_committed and sequence:
            self.committed = self._bound = sequence - 1
            self._held = HeldKeys()
            self._held.add(sequence, Marks(), True)
        self.wait_queue.lose_after(sequence)
        self._wake()

    def fail(self, error: BaseException) -> None:
        """Latch (C5)."""
        if not str(error):
            error.args = (told(error),)  # many show it
        with self.lock:
            self.failure = self.failure or error
            self._wake()

    def after_fork(self, error: Closed) -> None:
        """In a forked child, where no thread is that had the lock or the log: refuse everything."""
        self.lock.reset()
        self._taker = None
        self.closed = self.failure = error  # so that nothing is written to the parent's log

    # -- private, under the lock -----------------------------------------------------------------

    def _reserve(self, size_bytes: int, batch: Batch | None) -> None:
        """Make room in the log for one more batch. Raises StoreFull, StoreFailed, InvalidArgument.

        batch: None for one that adds data; others have the log's reserve (log/writer.py W7).
        """
        pending = self._open.size_bytes + size_bytes
        check_size(pending if self._unit else size_bytes)  # a unit is one batch (C9)
        if self._writing is not None:
            pending += self._writing.size_bytes
        if self.log.end + pending > self._memory_until:
            # The value, and the frame that it is written in; and what comes before the next look.
            self._need_memory(2 * size_bytes + _LARGE, batch)
            self._memory_until = self.log.end + pending + _LARGE
        spare = _RESERVE
        while True:
            try:
                self._has_grown = self.log.reserve(pending, spare) or self._has_grown
                self.log.roomy_until = min(self.log.roomy_until, self._memory_until)
                return
            except OSError as error:
                if error.errno not in SPACE_ERRORS:
                    self.fail(error)
                    self.check()
                if self.make_room(error):
                    continue
                if spare < _RESERVE or batch is None or adds_data(batch):
                    why = f"no room for {size_bytes} bytes in the log: {error}"
                    raise StoreFull(why) from error
                spare = 0 if clears(batch) else LAST_RESERVE

    def _need_memory(self, size_bytes: int, batch: Batch | None) -> None:
        """Raises OutOfMemory: there is not so much for a batch (C10)."""
        if size_bytes >= _LARGE:
            check_memory(self._has_memory, self.engine, batch, size_bytes)

    def _look_ahead(self) -> None:
        """The log has grown: see if a new generation is due, and if the engine is late."""
        self._has_grown = False
        self.log_has_grown()
        self._pressed = self.engine.throttle() > 0.0

    def must_sync(self) -> bool:
        """Whether what is written next has to be synced before it is acknowledged (C7)."""
        if self.sync_each or self.sync_within_ns <= 0:
            return self.sync_each
        return ask(self.monotonic_ns) - self.synced_ns > self.sync_within_ns

    def _set_point(self, log: LogWriter, last: int) -> None:
        """The log is durable up to its end, which is behind batch `last`."""
        # Replaced in one step, as readers have no lock. Compiled, it is a struct.
        self.point: Point = (log.number, log.end, last, log.batch_epoch, log.chain)
        self.durable = last

    def _take(self, taker: Turn) -> Group | None:
        """Give a turn the log, and the open group to write; None where that is empty."""
        group = self._open
        if group.last < group.first or self.failure is not None:
            return None
        following = new_group(self.last)
        # No calls from here on: an interrupt comes before all of it, or after.
        self._taker = taker
        self._writing = group  # before _open is emptied (C4)
        self._open = following
        return group

    def _begin(self, turn: Turn) -> Group | None:
        """The group that the turn is to write; None where it is to sleep, or to look again.

        Takes the lock. Raises OutcomeUnknown.
        """
        wait_queue = self.wait_queue
        with self.lock:
            if turn.gate is not None:
                wait_queue.remove(turn)  # it woke by itself
            is_reached = self._is_reached(turn)
            if not is_reached:
                turn.check_hope(self.failure, self.last)
            if is_reached or self.durable >= turn.sequence:  # the log is of no use to it
                if self._taker is not None and not self._is_taken(turn):
                    self._taker = None
                    self._wake()
                if not is_reached:
                    wait_queue.add(turn)
                return None
            shares = self.sync_each  # waiting for others pays if they share a sync
            lacks_some = shares and wait_queue.lacks_some(
                self._writing is not None, self.monotonic_ns
            )
            if self._is_taken(turn):
                if shares and not lacks_some and not self._is_in_use():
                    return self._take(turn)  # from one that waited for this one (waiting.py I5)
            elif lacks_some and wait_queue.is_to_wait(turn, self.figures, self.monotonic_ns):
                self._taker = turn
            else:
                return self._take(turn)
            wait_queue.add(turn)
            return None

    def _is_taken(self, turn: Turn) -> bool:
        """Whether another turn has the log.

        One of the same thread, which this call interrupts, lets go of it if it was only handed it.
        Raises Reentered: it uses it.
        """
        taker = self._taker
        if taker is None or taker is turn:
            return False
        if taker.thread == turn.thread and self._is_in_use():
            raise Reentered("the store cannot wait for a call that this one interrupts")
        return taker.thread != turn.thread

    def _is_in_use(self) -> bool:
        """Whether who has the log writes a group, or took it for itself."""
        taker = self._taker
        return self._writing is not None or (taker is not None and not taker.sequence)

    def _is_reached(self, turn: Turn) -> bool:
        """Whether what it waits for has come; with no lock it may say so late."""
        if turn.is_lost:
            return False
        return (self.durable if turn.is_local else self.committed) >= turn.sequence

    def _advance(self) -> bool:
        """Commit what is durable and within the bound; returns whether anything was."""
        bound = self._bound
        reached = self.durable if bound is None else min(self.durable, bound)
        if reached <= self.committed:
            return False
        self.committed = reached
        if self._held is not None and self._held.settle(reached):
            self._held = None
        return True

    def _wake(self) -> None:
        """Wake whoever got what it waits for, and hand the log on (waiting.py I1)."""
        wait_queue = self.wait_queue
        if wait_queue.turns or wait_queue.listeners:
            is_free, is_over = self._taker is None, self.failure is not None
            heir = wait_queue.wake(self.durable, self.committed, is_free, is_over)
            self._taker = heir or self._taker

    def _sleep(self, turn: Turn) -> None:
        """Sleep until woken; without the lock. Raises OutcomeUnknown: past the deadline."""
        if not turn.rest(self.monotonic_ns) and not self._is_reached(turn):
            why = f"position {turn.sequence} is still replicating: too few replicas had it in time"
            raise OutcomeUnknown(why)

    def _abandon(self, turn: Turn, error: BaseException) -> None:
        """End a turn that an error ended, wherever it was, so that nobody waits for it (C8)."""
        with self.lock:
            if self._taker is turn:
                if self._writing is not None:
                    if isinstance(error, OSError):
                        self.fail(error)  # final: what is on the disk is not known (C5)
                    else:
                        self._writing.join(self._open)
                        self._open = self._writing  # with all keys: a reader looks there first (C4)
                        self._writing = None
                self._taker = None
                self._advance()  # its group may have become durable just before
            self.wait_queue.remove(turn)
            self._wake()

    def release_dropped(self) -> None:
        """Unpin what was dropped while the lock was taken."""
        while self.dropped:
            self.engine.release(self.dropped.pop())

    # -- private, with the log taken and without the lock ------------------------------------------

    def _write(self, group: Group) -> None:
        """Write a group's frames and, as the durability asks, sync them. Raises OSError."""
        log = self.log
        for frame in group.frames[group.written :]:
            pieces = frame.pieces
            payload = pieces[0] if len(pieces) == 1 else b"".join(pieces)
            time_ms = self._clock.now_ms() if frame.time_ms < 0 else frame.time_ms
            log.write(payload, frame.count, frame.first, frame.epoch, time_ms, frame.chain)
            group.written += 1
        if self.sync_each or self.must_sync():
            self.note_sync(log.sync_counted(self.figures, self.monotonic_ns))

    def _complete(self, group: Group) -> None:
        """The group is durable. Takes the lock."""
        with self.lock:
            if self.failure is None:
                if self._bound is not None and self._bound < group.last:
                    # Its keys are held until the bound is past it. Not so where replicas have it
                    # already, as on one that catches up.
                    if self._held is None:
                        self._held = HeldKeys()
                    self._held.add(group.last, group.keys, group.everything)
                self._set_point(self.log, group.last)
                self.groups += 1
                self._writing = None  # after it is held: a reader looks for the key here first (C4)
                self._advance()
            if self.sync_each and self._taker is not None and self._taker.sequence:
                self.wait_queue.note_served(self.monotonic_ns)  # an event loop waits for nobody
            self._taker = None
            self._wake()
