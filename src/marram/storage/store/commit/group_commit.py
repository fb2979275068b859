"""Group commit: many batches share one write to the log, and one sync.

There is no thread that writes the log. A thread that waits for its batch (wait()) and finds the log
free becomes the log holder: it takes the open group, writes and syncs it without the lock, and
wakes the threads whose batches were in it. Batches that arrive meanwhile gather in the next group,
and their threads sleep (wait_queue.py). So at most one group is in flight, and a single writer pays
for no switch between threads. If the holder is interrupted, its group is reopened, and the next
holder writes the rest.

A checkpoint holds the log, too, while it switches to a new file: take_log() and give_log().

Rule no-ack-before-sync: a group counts as durable only after it was written and, if the store's
durability asks for it, synced. With periodic syncs, a write is synced before it is acknowledged if
the last sync began more than `sync_within_ns` ago.

After a failed write or sync it is unknown what the disk has, so nothing becomes durable again (P4).

Not here: what may be written (write/), the groups (positions.py), the log's bytes (log/).
Threading: any thread. The methods take the store's lock themselves, unless they say otherwise.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import get_ident

from marram.errors import Closed, OutcomeUnknown, Reentered, StoreFailed
from marram.foundation.env.api import Env
from marram.foundation.knobs import knob
from marram.foundation.native.guard import Guard
from marram.foundation.native.stack import check_stack
from marram.storage.log.figures import Figures
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import StoreClock, ask
from marram.storage.store.commit.group import Group
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.commit.wait_queue import Waiter, WaitQueue, describe

# If a frame's batches are larger than this on average, they are written without being concatenated.
_PIECE_BYTES = knob("store.group_commit.piece_bytes", 4096)


class GroupCommit:
    """Decides which thread holds the log of one open store, and makes its groups durable.

    lock: the store's lock, which also guards the Writer, the LogPositions and the engine.
    closed: the error that every use raises; None while the store is open.
    failure: the error that stopped the log; None while it works.
    sync_each: every group is synced.
    sync_within_ns: without `sync_each`, a group is synced if the last sync is older than this. 0
        means never.
    synced_ns: when the last successful sync began.
    """

    __slots__ = (
        "_clock",
        "_holder",
        "closed",
        "failure",
        "figures",
        "lock",
        "log",
        "monotonic_ns",
        "positions",
        "sync_each",
        "sync_within_ns",
        "synced_ns",
        "wait_queue",
    )

    def __init__(
        self,
        env: Env,
        log: LogWriter,
        positions: LogPositions,
        clock: StoreClock,
        *,
        sync_each: bool,
        sync_within_ns: int = 0,
    ) -> None:
        self.lock: Guard = Guard()
        self.sync_each: bool = sync_each
        self.sync_within_ns: int = sync_within_ns
        self.monotonic_ns: Callable[[], int] = env.monotonic_ns
        self._clock = clock
        # Guarded by the lock:
        self.positions: LogPositions = positions
        self.wait_queue: WaitQueue = WaitQueue()
        self.closed: Closed | None = None
        self.failure: BaseException | None = None
        self._holder: Waiter | None = None
        # Only the thread that holds the log changes these fields.
        self.log: LogWriter = log
        self.synced_ns: int = env.monotonic_ns()
        self.figures: Figures = Figures()

    # -- whether the store can be used: with or without the lock ---------------------------------

    def check_open(self) -> None:
        """Raise Closed, Forked or StoreFailed if the store cannot be used."""
        if self.closed is not None:
            self.check_not_closed()
        self.check_not_failed()

    def check_not_closed(self) -> None:
        """Raise Closed or Forked if the store is closed. A failed store passes this check."""
        if self.closed is not None:
            raise type(self.closed)(str(self.closed))

    def check_not_failed(self) -> None:
        """Raise StoreFailed if the log failed earlier."""
        if self.failure is not None:
            why = f"the store failed and must be reopened: {describe(self.failure)}"
            raise StoreFailed(why) from self.failure

    def check_outermost(self) -> None:
        """Check that a public call may begin: enough stack is left, and the call is not reentrant.

        Raises RecursionError (rule stack-first), Reentered.
        """
        check_stack()
        self.check_not_reentered()

    def check_not_reentered(self) -> None:
        """Raise Reentered in a finalizer or signal handler that interrupts a call of the store."""
        # Read `_holder` only once. The caller may not hold the lock, so the field can change.
        holder = self._holder
        if self.lock.is_mine() or (
            holder is not None and holder.thread == get_ident() and self._is_log_in_use()
        ):
            raise Reentered("the store cannot be called within one of its own calls")

    def fail(self, error: BaseException) -> None:
        """Stop the log for good, and wake all waiting threads."""
        if not str(error):
            # Give the error a text, because many later error messages include str(error).
            error.args = (describe(error),)
        with self.lock:
            self.failure = self.failure or error
            self._wake()

    def after_fork(self, error: Closed | None) -> None:
        """Release the lock and the log in a forked child, where their holders no longer exist.

        error: if not None, every later use of the store raises this error.
        """
        self.lock.reset()
        self._holder = None
        if error is not None:
            # Setting `failure` keeps the child from writing to the parent's log.
            self.closed = self.failure = error

    # -- making batches durable ------------------------------------------------------------------

    def wait(self, sequence: int, timeout_s: float | None = None, locally: bool = False) -> None:
        """Block until batch `sequence` is committed, writing groups while the log is free.

        timeout_s: the longest wait for replicas. locally: wait only until it is durable here.
        Raises OutcomeUnknown if the log failed, the time ran out, or the store took over another
        server's history; Reentered if this thread would have to wait for itself.
        """
        positions = self.positions
        reached = positions.durable if locally else positions.committed
        if reached >= sequence or positions.last < sequence <= positions.former_committed:
            return
        self.check_not_reentered()
        deadline_ns = 0 if timeout_s is None else self.monotonic_ns() + int(timeout_s * 1e9)
        waiter = Waiter(sequence, locally, deadline_ns)
        while self._holder is waiter or not self._is_reached(waiter):
            try:
                group = self._next_step(waiter)
                if group is not None:
                    self._write(group)
                    self._finish_flight()
                elif waiter.is_asleep():
                    self._sleep(waiter)
            except BaseException as error:
                self._abandon(waiter, error)
                if not isinstance(error, OSError) or self.failure is None:
                    # Propagate every error that has not stopped the log. That includes a signal
                    # handler's TimeoutError, although it is an OSError.
                    raise

    def flush(self, waiter: Waiter | None = None, may_sync: bool = True) -> bool:
        """Make the open group durable, unless that means waiting for another thread.

        This is for event loops. Returns False if the caller must use wait() instead: another thread
        holds the log, this thread holds the store's lock, or a sync is needed and `may_sync` is
        False. An OSError stops the log, and any other Exception reopens the group. Only interrupts,
        such as KeyboardInterrupt, are raised.
        waiter: an idle Waiter(0, True) of this thread, to be reused.
        """
        if self.lock.is_mine() or (not may_sync and self.must_sync()):
            return False
        waiter = waiter or Waiter(0, True)
        try:
            with self.lock:
                if self._holder is not None:
                    return False
                group = self._take_group(waiter)
            if group is not None:
                self._write(group)
                self._finish_flight()
        except BaseException as error:
            self._abandon(waiter, error)
            if not isinstance(error, Exception):
                raise
            return self.failure is not None
        return True

    def write_through(self, data: bytes) -> bool:
        """Store the next batch in the log's mapped memory, if it can be committed at once.

        That requires that no earlier batch is waiting, and that no sync, replica or listener is
        involved. Returns False if the batch must join the open group instead. The caller holds the
        lock.
        """
        if self._holder is not None or self.positions.in_flight is not None:
            return False
        if self.positions.open.last >= self.positions.open.first:
            return False
        if self.positions.bound is not None or self.wait_queue.listeners:
            return False
        now_ms = self._clock.now_ms()
        if self.must_sync() or not self.log.fits(len(data), now_ms):
            return False
        try:
            self.log.write(data, 1, self.positions.last + 1, self.positions.epoch, now_ms)
        except OSError as error:
            # The caller gets the error later, when it waits for the batch.
            self.fail(error)
            return False
        return True

    def must_sync(self) -> bool:
        """Whether the next write has to be synced before it is acknowledged."""
        if self.sync_each or self.sync_within_ns <= 0:
            return self.sync_each
        return ask(self.monotonic_ns) - self.synced_ns > self.sync_within_ns

    def is_idle(self) -> bool:
        """Whether no other thread has the lock or the log, and no batch waits to be committed."""
        positions, lock = self.positions, self.lock
        is_free = self._holder is None and positions.bound is None
        if is_free and positions.committed == positions.last and lock.acquire(False):
            lock.release()
            return True
        return False

    def is_writing(self) -> bool:
        """Whether another thread is writing or syncing a group."""
        with self.lock:
            if self._holder is None or self._holder.thread == get_ident():
                return False
            return self.positions.in_flight is not None

    def note_sync(self, began_ns: int) -> None:
        """Record a successful sync that began at this time."""
        self.synced_ns = max(self.synced_ns, began_ns)

    def set_bound(self, sequence: int | None) -> bool:
        """Commit nothing after this batch, even if it is durable here; None lifts the bound.

        Returns whether `committed` moved, so that replies which waited for it can be sent.
        """
        with self.lock:
            self.positions.bound = sequence
            if moved := self.positions.advance():
                self._wake()
            return moved

    # -- holding the log in order to change it ---------------------------------------------------

    def take_log(self) -> LogWriter:
        """Wait until the log is free, and hold it until give_log() or restart().

        Meanwhile, other threads can still add batches to the open group.

        Raises StoreFailed, Reentered.
        """
        self.check_not_reentered()
        waiter = Waiter(0, True)
        while True:
            try:
                with self.lock:
                    self.check_not_failed()
                    group = None
                    if self._is_held_by_other(waiter):
                        self.wait_queue.add(waiter)
                    elif self.positions.open.written:
                        # An interrupted holder wrote only a part of the open group. Finish that
                        # group first.
                        group = self._take_group(waiter)
                    else:
                        self._holder = waiter
                        return self.log
                if group is None:
                    self._sleep(waiter)
                else:
                    self._write(group)
                    self._finish_flight()
            except BaseException as error:
                self._abandon(waiter, error)
                raise

    def give_log(
        self,
        log: LogWriter | None = None,
        error: BaseException | None = None,
        switched: Callable[[], None] | None = None,
    ) -> None:
        """Release the log that take_log() returned.

        log: if given, the store continues in this new log.
        error: if given, the store stops with this error instead.
        switched: called under the lock, once `log` has become the current log.
        Raises OSError if `log` has no space for the open group. The caller then still holds the old
        log.
        """
        with self.lock:
            if error is not None:
                self.fail(error)
            elif log is not None:
                # The open group's space was reserved in the old log, so reserve it again.
                log.reserve(self.positions.open.size_bytes, 0)
                self.log = log
                if switched is not None:
                    switched()
            self._holder = None
            self._wake()

    def restart(
        self, log: LogWriter, sequence: int, epoch: int, *, is_committed: bool = True
    ) -> None:
        """Release the log after take_log(), and continue in a log with a different history.

        This follows a rollback or the installation of a full copy. The open group must be empty.
        The caller holds the lock, and must replace the engine's map before releasing the lock.

        sequence: the last batch of the new history. Threads that wait for later batches get
            OutcomeUnknown.
        is_committed: if False, batch `sequence` is not committed until set_bound() allows it.
        """
        assert not self.positions.open.size_bytes, "written, and neither in the log nor refused"
        self.log = log
        self.positions.restart(log, sequence, epoch, is_committed)
        self._holder = None
        self.wait_queue.lose_after(sequence)
        self._wake()

    # -- a waiter's steps ------------------------------------------------------------------------

    def _next_step(self, waiter: Waiter) -> Group | None:
        """Return the group that the waiter must now write as the log holder, or None.

        After None, the waiter must sleep if it was added to the wait queue, and otherwise check its
        batch again.
        Raises OutcomeUnknown.
        """
        queue, positions = self.wait_queue, self.positions
        with self.lock:
            if waiter.is_asleep():
                # The waiter woke up by itself, at the end of its commit delay.
                queue.remove(waiter)
            is_reached = self._is_reached(waiter)
            if not is_reached:
                waiter.check_reachable(self.failure, positions.last)
            if is_reached or positions.durable >= waiter.sequence:
                # The waiter's batch is already durable. If the log was handed to this waiter, pass
                # the log on.
                if self._holder is not None and not self._is_held_by_other(waiter):
                    self._holder = None
                    self._wake()
                if not is_reached:
                    # Sleep until enough replicas have the batch.
                    queue.add(waiter)
                return None
            # A commit delay (wait_queue.py) saves syncs, so it is used only if every group is
            # synced.
            expects_more = self.sync_each and queue.expects_more(
                positions.in_flight is not None, self.monotonic_ns
            )
            if self._is_held_by_other(waiter):
                if self.sync_each and not expects_more and not self._is_log_in_use():
                    # The holder is delaying its write until more threads arrive, and this thread is
                    # the last one expected. Take the log over and write now.
                    return self._take_group(waiter)
            elif expects_more and queue.begin_delay(waiter, self.figures, self.monotonic_ns):
                self._holder = waiter
            else:
                return self._take_group(waiter)
            queue.add(waiter)
            return None

    def _write(self, group: Group) -> None:
        """Write the group in flight and sync it if needed, without the lock. Raises OSError."""
        log = self.log
        for frame in group.frames[group.written :]:
            pieces = frame.pieces
            time_ms = self._clock.now_ms() if frame.time_ms < 0 else frame.time_ms
            if len(pieces) > 1 and frame.size_bytes > len(pieces) * _PIECE_BYTES:
                log.write_pieces(
                    pieces, frame.count, frame.first, frame.epoch, time_ms, frame.chain
                )
            else:
                payload = pieces[0] if len(pieces) == 1 else b"".join(pieces)
                log.write(payload, frame.count, frame.first, frame.epoch, time_ms, frame.chain)
            group.written += 1
        if self.sync_each or self.must_sync():
            self.note_sync(log.sync_counted(self.figures, self.monotonic_ns))

    def _finish_flight(self) -> None:
        """Record that the group in flight is durable, and pass the log on."""
        with self.lock:
            if self.failure is None:
                self.positions.end_flight(self.log)
            if self.sync_each and self._holder is not None and not self._holder.wants_log():
                # Only threads that wait for a batch count toward the commit delay. An event loop
                # calls flush(), which never delays.
                self.wait_queue.note_served(self.monotonic_ns)
            self._holder = None
            self._wake()

    def _sleep(self, waiter: Waiter) -> None:
        """Sleep until woken, without the lock. Raises OutcomeUnknown if the wait timed out."""
        if not waiter.sleep(self.monotonic_ns) and not self._is_reached(waiter):
            raise OutcomeUnknown(
                f"position {waiter.sequence} is still replicating: too few replicas had it in time"
            )

    def _abandon(self, waiter: Waiter, error: BaseException) -> None:
        """Clean up after an error in the waiter's thread, so that no other thread stays blocked."""
        with self.lock:
            if self._holder is waiter:
                if self.positions.in_flight is not None and isinstance(error, OSError):
                    self.fail(error)
                else:
                    self.positions.cancel_flight()
                self._holder = None
                # The error may have interrupted end_flight() after the group became durable, but
                # before `committed` was updated.
                self.positions.advance()
            self.wait_queue.remove(waiter)
            self._wake()

    def _is_reached(self, waiter: Waiter) -> bool:
        """Whether the waiter's batch is committed, or durable if the waiter asks for no more.

        Without the lock, a result of False may be out of date.
        """
        if waiter.is_lost:
            return False
        reached = self.positions.durable if waiter.is_local else self.positions.committed
        return reached >= waiter.sequence

    # -- who holds the log: the caller has the lock ----------------------------------------------

    def _take_group(self, waiter: Waiter) -> Group | None:
        """Make the waiter the log holder, and return the group to write; None if there is none."""
        if self.positions.open.last < self.positions.open.first or self.failure is not None:
            return None
        # Set the holder before the flight begins. After an interrupt, _abandon() cancels the flight
        # only if the waiter is the holder.
        self._holder = waiter
        return self.positions.begin_flight()

    def _is_held_by_other(self, waiter: Waiter) -> bool:
        """Whether another thread holds the log.

        The holder may be an outer call in this same thread, interrupted by a signal handler or a
        finalizer. Returns False if that call has not begun to use the log, and raises Reentered if
        it has.
        """
        holder = self._holder
        if holder is None or holder is waiter:
            return False
        if holder.thread == waiter.thread and self._is_log_in_use():
            raise Reentered(
                "a signal handler or finalizer cannot wait for the store call that it interrupts"
            )
        return holder.thread != waiter.thread

    def _is_log_in_use(self) -> bool:
        """Whether the holder is writing a group or changing the log file.

        Returns False if the holder has merely been woken, or is in its commit delay.
        """
        holder = self._holder
        return self.positions.in_flight is not None or (holder is not None and holder.wants_log())

    def _wake(self) -> None:
        """Wake the threads whose batches are done, and hand the log to a waiter if it is free."""
        queue = self.wait_queue
        if queue.waiters or queue.listeners:
            is_free, is_over = self._holder is None, self.failure is not None
            durable, committed = self.positions.durable, self.positions.committed
            self._holder = queue.wake(durable, committed, is_free, is_over) or self._holder
