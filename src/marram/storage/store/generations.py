"""Generations: starting a new one from the present state, while writers go on.

Owns which generation is active, which logs are live, and background work on them; not the switch
of the version file (layout.py) nor what a checkpoint holds (the engine's).

G1  a checkpoint never blocks writers for longer than the switch of the log file.
G2  nothing is removed before the version that no longer needs it is durable.
G3  a checkpoint that finds no room (engine.SPACE_ERRORS) leaves the old generation going on, and so
    does one that an interrupt or a bug ends; any other error of the operating system is final.
G4  who removes files holds _running: so do verify and backup, which read them. Only logs that are
    kept for replicas may go at any time: on a full disk, before a write is refused.

A switch, in order: the old log is marked and synced; the next log is made and writers go on in it;
the engine pins its state and writes it (engine.NewGeneration); `version` is switched; old files
are removed. A crash anywhere leaves the old generation with both logs, or the new one. So does a
checkpoint that fails; and the next one goes on from the log that it began, while that is short.

Threading: any thread; _running serializes checkpoints, the commit queue hands out the log.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator
from errno import EDQUOT, ENOSPC
from typing import Any

from marram.errors import Closed, Corruption, InvalidArgument, ReadOnly, StoreFull
from marram.foundation.env import layout
from marram.foundation.env.api import Env, Task
from marram.foundation.env.lock import CloseNote
from marram.foundation.options import Options
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import (
    SLICE_KEYS,
    SPACE_ERRORS,
    Engine,
    EngineContext,
    Origin,
    Progress,
    Replacement,
)
from marram.storage.log.format import FRAME_HEADER_SIZE, LogHeader
from marram.storage.log.reader import end_of
from marram.storage.log.tail import Frame
from marram.storage.log.writer import GROW_MAX, GROW_MIN, LAST_RESERVE, RESERVE, LogWriter
from marram.storage.store.clock import StoreClock
from marram.storage.store.commit import CommitQueue
from marram.storage.store.history import History, mark_of
from marram.storage.store.invalidation import invalidating_all
from marram.storage.store.recovery import (
    Recovered,
    continue_log,
    header_at,
    log_headers,
    replay_logs,
    uncollected,
)

_logger = logging.getLogger("marram.store")

_EPOCH_LIMIT = 2**63
_FAR_BEHIND = 4  # times as long a log
_LATE_WAIT_S = 0.001  # what a write is slowed by where compactions are all but too late
_STALL_WAIT_S = 0.05  # how long a writer waits before it looks again
# The pause after a checkpoint failed: it doubles with each that fails in a row.
_PAUSE_S = 1
_LONGEST_PAUSE_S = 64
# A log up to this size, bytes, may begin with what the checkpoint before it holds: a recovery reads
# over that.
_SHORT_LOG = 1024 * 1024
# With less left on the disk, a checkpoint gets all there is but so much of the log, for deletions,
# which have to leave half of that (log/writer.py W7).
_SHORT_BYTES = 2 * GROW_MAX
_DELETIONS_BYTES = 2 * LAST_RESERVE


class Generations:
    """The generations of one open store."""

    def __init__(
        self,
        env: Env,
        directory: str,
        options: Options,
        engine: Engine,
        commit: CommitQueue,
        clock: StoreClock,
        history: History,
        recovered: Recovered,
    ) -> None:
        self.number: int = recovered.generation
        self._named = recovered.generation  # the newest that `version` may name
        self._env = env
        self._directory = directory
        self._options = options
        self._engine = engine
        self._commit = commit
        self._clock = clock
        self._history = history
        self.context: EngineContext = EngineContext(
            env, directory, options, commit.lock, commit.expiry.passed_ms, self._written_bytes,
            self._flush,
        )  # fmt: skip
        self._store_id = recovered.store_id
        self.position: int = recovered.position  # of the state that the generation begins with
        self._earlier_log_bytes = recovered.live_log_bytes
        self._former_log_bytes = 0  # of all logs that ended since the store was opened
        self._running = threading.Lock()
        self._raising = threading.Lock()  # an epoch: apart, for an election waits for no checkpoint
        self._clearing = threading.Lock()  # held while kept logs are changed; nothing waits within
        self._sync_lock = threading.Lock()  # a log is not closed while it is being synced
        self._stop = threading.Event()
        self._tasks: list[Task] = []  # checkpoints
        self._syncing: Task | None = None  # apart: it ends with the store, so nobody waits for it
        self._queued = False  # a background checkpoint was started and has not ended
        self._count = 0
        self.last_ms: int = 0  # wall clock, ms; 0 for none since opening
        self._last_error = ""
        self._failures = 0
        self._pause_s = 0  # after the last one; 0 where that did not fail
        self._retry_at_ns = 0
        self._is_short = False  # a checkpoint is under way that needs the last of the disk
        self._lacked_bytes = 0  # what the checkpoint that failed would have written
        self.is_far_behind: bool = False
        """Whether this is a replica with much to catch up with: see due()."""
        commit.log_has_grown = self._start_if_due
        commit.make_room = self.make_room
        commit.hold_writer = self.hold_back

    # -- in the order of a life ------------------------------------------------------------------

    def open(self) -> None:
        """Start what runs all the time."""
        self._set_up(self._commit.log)
        try:
            self._release_logs()
        except OSError as error:  # nobody was promised anything; the next switch tries again
            _logger.warning("logs kept for replicas could not be removed: %s", error)
        if self._options.durability == "interval":
            self._syncing = self._env.start("marram-sync", self._sync_now_and_then)

    def log_bytes(self) -> int:
        """Bytes in the live logs: what a recovery would replay."""
        return self._earlier_log_bytes + self._commit.log.end

    def _written_bytes(self) -> int:
        """See EngineContext."""
        return self._former_log_bytes + self._commit.log.end

    def due(self) -> bool:
        """Whether a checkpoint should be made now, by the engine's measure.

        After one that failed: later, or once half of what it would have written is gone. A replica
        that is far behind lets its log grow longer: it comes to its end sooner, and nobody counts
        on its being ready soon after a crash.
        """
        self._watch_disk(self._commit.log)
        log_bytes = self.log_bytes() // (_FAR_BEHIND if self.is_far_behind else 1)
        if self._queued or not self._engine.generation_due(log_bytes, self.context):
            return False
        return (
            not self._pause_s
            or 2 * self._engine.generation_bytes() < self._lacked_bytes
            or self._env.monotonic_ns() >= self._retry_at_ns
        )

    def _flush(self) -> bool:
        """See EngineContext. After a checkpoint that failed, only one that is due is tried."""
        return not self._pause_s and self.start()

    def _start_if_due(self) -> None:
        if self.due():
            self.start()
        elif self._engine.compactor is not None:
            self._engine.compactor.await_rest()

    def start(self) -> bool:
        """Checkpoint in the background; False where one is under way already."""
        if self._queued or self._running.locked() or self._stop.is_set():
            return False
        self._queued = True
        self._tasks = [task for task in self._tasks if not task.join(0)]
        try:
            self._tasks.append(self._env.start("marram-checkpoint", self._in_background))
        except BaseException as error:
            self._queued = False  # whatever it was: the next write that finds one due tries again
            if not isinstance(error, RuntimeError):  # a signal handler's
                raise
            _logger.error("background checkpoint could not be started: %s", error)
            return False
        return True

    def hold_back(self, adds: bool) -> bool:
        """Slow a writer down, or have it wait until the engine can take more.

        Returns whether the engine was behind. Without the commit lock. Raises StoreFull: the engine
        cannot flush, and the write adds data. (Others make room.)
        """
        env, engine, commit = self._env, self._engine, self._commit
        throttle = engine.throttle()
        if not commit.holds_back or throttle <= 0.0:
            return throttle > 0.0
        started_ns = env.monotonic_ns()
        if throttle < 1.0:
            env.wait(throttle * _LATE_WAIT_S)
        while throttle >= 1.0 and commit.closed is None and commit.failure is None:
            try:
                helped = self._help(_STALL_WAIT_S)
            except StoreFull:
                if adds:
                    raise
                break
            if not helped:
                engine.wait(_STALL_WAIT_S)
                env.wait(_LATE_WAIT_S)  # another thread's checkpoint may be what to wait for
            throttle = engine.throttle()
        commit.figures.stall_ns += env.monotonic_ns() - started_ns
        commit.figures.stalls += 1
        return True

    def _help(self, timeout_s: float) -> bool:
        """Wait for the background checkpoint, starting one that is due; False where none runs.

        Raises StoreFull: the last one failed, and the next one has to wait.
        """
        if self.due():
            self.start()
        elif self._pause_s and not self._queued:
            raise StoreFull(f"no checkpoint could be made: {self._last_error}")
        tasks = self._tasks if self._queued else []
        for task in tasks[-1:]:
            task.join(timeout_s)
        return bool(tasks)

    def checkpoint(
        self, progress: Progress | None = None, check_open: Callable[[], None] | None = None
    ) -> None:
        """Start a new generation from the present state (G1).

        check_open: called once it is this checkpoint's turn; raises where the store was closed.
        Raises StoreFull, StoreFailed, ReadOnly.
        """
        with self._running:
            if check_open is not None:
                check_open()
            if self._options.read_only:
                raise ReadOnly(f"{self._directory} was opened for reading")
            if self._commit.holds_back:  # an event loop does that all the time, or must not
                self._expire_all()
            try:
                self._write_next(progress)
            except Closed:
                raise
            except Exception as error:
                self._note_failure(error)
                if not isinstance(error, OSError):
                    raise
                if error.errno not in SPACE_ERRORS:
                    self._commit.fail(error)
                self._commit.check()
                raise StoreFull(f"no room for a checkpoint: {error}") from error
            self._last_error = ""
            self._pause_s = 0
            self._count += 1
            self.last_ms = self._env.wall_ms()

    def _expire_all(self) -> None:
        """Delete every key whose deadline has passed by now, some at a time (expiry.py Y2)."""
        commit = self._commit
        now_ms, found = commit.expiry.passed_ms(), 1
        with contextlib.suppress(StoreFull):
            while found:
                with commit.lock:
                    found = commit.expiry.delete_due(commit, SLICE_KEYS, now_ms)
                self._env.pause()

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Keep generations from switching for a while; waits for one that is under way."""
        with self._running:
            yield

    def make_room(self, error: OSError) -> bool:
        """Where the disk is full, remove logs kept for replicas; returns whether there were any.

        Where there were none, a checkpoint or a compaction may make some, later. Any thread, also
        with the commit lock.
        """
        if error.errno not in (ENOSPC, EDQUOT):
            return False
        with self._clearing:
            numbers = self._history.give_way()
            for number in numbers:
                with contextlib.suppress(OSError):  # then the next opening removes it
                    self._env.remove(layout.log_path(self._directory, number))
            self._history.let_go(numbers)
        if numbers:
            _logger.warning("the disk is full: %d logs kept for replicas are removed", len(numbers))
            return True
        self._start_if_due()
        if self._engine.compactor is not None:
            self._engine.compactor.try_again()
        return False

    def release_logs(self) -> None:
        """Remove logs that need not be kept any more; nothing where something else is under way.

        Raises StoreFailed: the store latches where a file cannot be removed.
        """
        if not self._running.acquire(blocking=False):
            return
        try:
            if not self._stop.is_set():
                self._release_logs()
        except OSError as error:
            self._commit.fail(error)
            self._commit.check()
        finally:
            self._running.release()

    def raise_epoch(self, epoch: int) -> None:
        """Write batches from here on in a higher epoch: durably so when this returns.

        Raises InvalidArgument: it is not higher; StoreFull: no room to note it; both change
        nothing. StoreFailed.
        """
        with self._raising:
            commit = self._commit
            if not commit.epoch < epoch < _EPOCH_LIMIT:
                raise InvalidArgument(f"epoch {epoch} is not above {commit.epoch}")
            try:
                log = commit.take_log()
                try:
                    with commit.lock:
                        log.reserve(commit.pending_bytes + FRAME_HEADER_SIZE, 0)
                        commit.epoch = epoch
                except BaseException:
                    commit.give_log()
                    raise
            except OSError as error:
                if error.errno not in SPACE_ERRORS:
                    commit.fail(error)
                    commit.check()
                raise StoreFull(f"no room to note an epoch: {error}") from error
            try:
                log.mark(commit.last_written, epoch, commit.now_ms())
                self._sync_file(log)
            except OSError as error:
                commit.give_log(error=error)
                commit.check()
            commit.give_log()

    def replace(
        self, origin: Origin, number: int, epoch: int, work: Replacement, *, is_committed: bool
    ) -> None:
        """Go on in generation `number`, which begins with another store's state. With held().

        No batch can be written meanwhile. is_committed: as CommitQueue.restart() has it.
        Raises OSError: the old generation goes on; StoreFailed.
        """
        commit = self._commit
        commit.wait(commit.last, None, True)
        old = commit.take_log()
        header = header_at(origin, number, max(epoch, origin.epoch, commit.epoch))
        new: LogWriter | None = None
        try:
            new = LogWriter.create(self._env, self._directory, header, 0)
            self._set_up(new)
            layout.write_version(self._env, self._directory, number)
            with work.switching() as take_over:
                self._switch_version(number)
                with (
                    commit.lock, invalidating_all(commit.version_writer),
                    self._history.restarting(header) as old_logs,
                ):  # fmt: skip
                    take_over()
                    commit.restart(new, origin.sequence, header.epoch, is_committed=is_committed)
            old_number, self.number = self.number, number
            self._store_id = origin.store_id
            self.position = origin.sequence
            self._earlier_log_bytes = 0
            self._remove_replaced(old, old_number, old_logs)
        except BaseException as error:
            if self._named == number or commit.failure is not None:
                # The new generation may be the one that counts: nothing of it may go.
                commit.give_log(error=error)
                commit.check()
            self._abandon_log(number, new, error)
            raise

    def cut(self, after: int, *, is_committed: bool) -> None:
        """Take back the batches after a position, which is not before the generation's (cut.py).

        With held(), all of them durable, and nobody writing. is_committed: as replace() has it.
        Raises StoreFull, Corruption, OSError: nothing was changed; StoreFailed.
        """
        commit, env, directory = self._commit, self._env, self._directory
        found, place, frame = self._history.place_of(after)
        old = commit.take_log()
        header = LogHeader(
            self._store_id, found.number + 1, place.offset, place.sequence, commit.epoch,
            place.epoch, commit.now_ms(), place.chain,
        )  # fmt: skip
        is_begun = False
        try:
            self._write_rest(header, frame, after)
            is_begun = True
            for number in range(old.number, found.number, -1):
                env.remove(layout.log_path(directory, number))
                env.sync_dir(directory)  # in that order: recovery knows no gaps
            layout.put_in_place(env, directory, layout.NEW_LOG, f"logfile.{header.number}")
            self._go_back(header, after, is_committed)
        except BaseException as error:
            commit.give_log(error=error if is_begun else None)
            commit.check()
            if isinstance(error, OSError) and error.errno in SPACE_ERRORS:
                raise StoreFull(f"no room to take batches back: {error}") from error
            raise
        with self._sync_lock:
            old.close()

    def _write_rest(self, header: LogHeader, frame: Frame | None, after: int) -> None:
        """Make a new log, not in its place yet, with a frame's batches up to one. Durable."""
        path = f"{self._directory}/{layout.NEW_LOG}"
        if self._env.exists(path):  # of an earlier try
            self._env.remove(path)
        log = LogWriter.create_at(self._env, self._directory, path, header, 0)
        try:
            if frame is not None:
                count = after - frame.first_sequence + 1
                payload = frame.payload[: end_of(frame.payload, count)]
                log.reserve(len(payload), 0)
                log.write(payload, count, frame.first_sequence, frame.epoch, frame.time_ms)
            log.trim()
        finally:
            log.close()

    def _go_back(self, header: LogHeader, after: int, is_committed: bool) -> None:
        """Load the state that the files come to, and go on with it. Raises OSError, Corruption."""
        env, directory, commit, engine = self._env, self._directory, self._commit, self._engine
        with engine.held():
            earlier, origin = engines.load(
                env, directory, self.number, self._store_id, self._options
            )
            numbers = layout.numbered(env.list_dir(directory))["logfile"]
            headers, _ = log_headers(env, directory, [n for n in numbers if n >= self.number])
            with uncollected():
                state = replay_logs(env, directory, earlier, origin, headers, None)
            if state.sequence != after:
                raise Corruption(f"the logs end at batch {state.sequence}, not {after}", directory)
            new = continue_log(env, directory, header, state)
            self._set_up(new)
            with commit.lock, invalidating_all(commit.version_writer):
                engine.go_back(earlier)
                self._history.cut(header)
                commit.restart(new, after, header.epoch, is_committed=is_committed)
            self._earlier_log_bytes = state.earlier_log_bytes
            earlier.close()

    def _remove_replaced(self, old: LogWriter, number: int, logs: list[int]) -> None:
        """Remove a generation of another history, and all its logs. Raises OSError."""
        with self._sync_lock:
            old.close()
        self._env.remove(layout.checkpoint_path(self._directory, number))
        for log_number in logs:
            self._env.remove(layout.log_path(self._directory, log_number))
        self._history.let_go(logs)

    def sync_log(self) -> None:
        """Make the log durable as it is now. Raises OSError, having latched."""
        log = self._commit.log
        if log.synced < log.end:
            self._sync_file(log)

    def close(self) -> CloseNote | None:
        """End background work and the log; returns how far it is synced, None after a failure.

        Raises StoreFailed: it could not be made durable.
        """
        self._stop.set()
        for task in self._tasks:
            task.join()
        if self._syncing is not None:
            self._syncing.join()
        commit = self._commit
        try:
            # A checkpoint in another thread sees _stop and gives up; wait for that.
            with self._running:
                if commit.failure is not None or self._options.read_only:
                    return None
                commit.wait(commit.last, None, True)
                return self._finish_log()
        finally:
            with contextlib.suppress(OSError):  # after a failure: the lock must go all the same
                commit.log.close()

    def stats(self) -> dict[str, Any]:
        """Figures about checkpoints."""
        return {
            "count": self._count,
            "running": self._running.locked(),
            "last_ms": self.last_ms,
            "last_error": self._last_error,
            "failures": self._failures,
            "pause_s": self._pause_s,
        }

    # -- private: the switch ---------------------------------------------------------------------

    def _in_background(self) -> None:
        try:
            self.checkpoint()
        except Closed:
            pass  # the log has everything
        except Exception:  # the thread's last line of defence: told, not lost
            _logger.error(
                "a background checkpoint failed, the next try is in %d s: %s",
                self._pause_s, self._last_error,
            )  # fmt: skip
        finally:
            self._queued = False

    def _note_failure(self, error: Exception) -> None:
        """A checkpoint failed: the next one in the background comes after a pause."""
        self._failures += 1
        self._last_error = str(error) or type(error).__name__
        self._lacked_bytes = self._engine.generation_bytes()
        self._pause_s = min(2 * self._pause_s or _PAUSE_S, _LONGEST_PAUSE_S)
        self._retry_at_ns = self._env.monotonic_ns() + self._pause_s * 10**9

    def _write_next(self, progress: Progress | None) -> None:
        """Make the next generation. Raises OSError; for want of room when nothing gives way."""
        self._check_going_on()
        try:
            while True:
                self._is_short = self._env.free_bytes(self._directory) < _SHORT_BYTES
                try:
                    self._write(self._next_log(), progress)
                    return
                except OSError as error:
                    if error.errno not in SPACE_ERRORS:
                        raise
                    if not self.make_room(error) and not (self._is_short and self._trim_logs()):
                        raise
        finally:
            self._is_short = False

    def _next_log(self) -> int:
        """Begin the log of the next generation; returns its number. Raises as _switch_log().

        The present one will do where a checkpoint that failed began it, unless it is long by now.
        """
        log = self._commit.log
        if log.number <= self._named or log.end > _SHORT_LOG:
            self._switch_log(log.number + 1)
        elif self._is_short:
            self._give_back_now()
        return self._commit.log.number

    def _switch_log(self, number: int) -> None:
        """Go on in a new log. Raises OSError: the old one goes on, or the store has failed."""
        commit = self._commit
        commit.check()
        self.sync_log()  # most of it beside writers: they wait for the rest below
        old = commit.take_log()
        try:
            with commit.lock:
                old.reserve(commit.pending_bytes, 0)  # for the mark
        except BaseException:
            commit.give_log()
            raise
        try:
            # The old log must be whole on disk before the new one can hold anything: recovery
            # would else see a hole.
            old.mark(commit.last_written, commit.epoch, commit.now_ms())
            self._sync_file(old)
        except BaseException as error:
            commit.give_log(error=error)
            raise
        header = LogHeader(
            self._store_id, number, old.end, commit.last_written, commit.epoch, old.batch_epoch,
            commit.now_ms(), old.chain,
        )  # fmt: skip
        new: LogWriter | None = None
        try:
            new = self._create_log(header, old)
            self._set_up(new)
            commit.give_log(new, switched=lambda: self._history.switched(header))
        except BaseException as error:
            self._abandon_log(number, new, error)
            raise
        self._earlier_log_bytes += old.end
        self._former_log_bytes += old.end
        with self._sync_lock:
            old.close()

    def _create_log(self, header: LogHeader, old: LogWriter) -> LogWriter:
        """The log after `old`, which is taken. Raises OSError; leaves a stray then."""
        pending = self._commit.pending_bytes
        if not self._is_short:
            return LogWriter.create(self._env, self._directory, header, pending)
        self._give_back(old, 0)
        return LogWriter.create(self._env, self._directory, header, pending + _DELETIONS_BYTES, 0)

    def _give_back_now(self) -> None:
        """_give_back(), of the present log."""
        log = self._commit.take_log()
        try:
            self._give_back(log, _DELETIONS_BYTES)
        except BaseException as error:
            self._commit.give_log(error=error)
            raise
        self._commit.give_log()

    def _give_back(self, log: LogWriter, more_bytes: int) -> None:
        """Have a log, which is taken, reserve only what it needs now, and more. Raises OSError."""
        with self._commit.lock:
            log.give_back(self._commit.pending_bytes + more_bytes)

    def _set_up(self, log: LogWriter) -> None:
        """Let a log grow as the engine likes, and write it through memory where that is a gain.

        With a sync after each group there is none: every page would fault again.
        """
        log.max_step = self._engine.log_step_bytes
        self._watch_disk(log)
        log.is_mapped = self._options.mapped_log and self._options.durability != "sync"

    def _watch_disk(self, log: LogWriter) -> None:
        """Have a log ask before it grows where the disk is nearly full.

        Not always: it grows in the middle of a write, where a signal handler finds the store busy.
        """
        free_bytes = self._env.free_bytes(self._directory)
        is_near = free_bytes < 2 * self._engine.reserve_bytes() + 2 * _SHORT_BYTES
        log.check_growth = self._check_growth if is_near else None

    def _check_growth(self, size_bytes: int, spare: int) -> None:
        """Keep the room that a checkpoint needs: the next one by the engine's measure, half of that
        from deletions, or the present one. Raises OSError.
        """
        kept = self._engine.reserve_bytes()
        if spare < RESERVE:
            kept //= 2
        elif self._is_short:
            kept = max(kept, self._engine.generation_bytes() + GROW_MIN)
        if kept and self._env.free_bytes(self._directory) < size_bytes + kept:
            raise OSError(ENOSPC, "No space left on device, but for the next checkpoint")

    def _abandon_log(self, number: int, new: LogWriter | None, error: BaseException) -> None:
        """Remove a log that could not be made, and go on in the old one (or fail)."""
        path = layout.log_path(self._directory, number)
        # An interrupt may come when writers have gone on in the new one already.
        is_final = new is not None and new is self._commit.log
        try:
            if not is_final:
                if new is not None:
                    new.close()
                if self._env.exists(path):
                    self._env.remove(path)
                    self._env.sync_dir(self._directory)
        except OSError as second:
            # It may come back after a crash, and promise an end that the old log passed.
            is_final, error = True, second
        if isinstance(error, OSError) and error.errno not in SPACE_ERRORS:
            is_final = True
        self._commit.give_log(error=error if is_final else None)

    def _write(self, generation: int, progress: Progress | None) -> None:
        """Have the engine write its present state and switch to it. Raises OSError."""
        directory, commit = self._directory, self._commit
        with commit.lock:
            work = self._engine.begin_generation(self.context, generation, commit.last)
            unwritten = commit.unwritten()
            # Of the same moment: once reopened, the store's clock is no earlier than this state.
            now_ms = self._clock.now_ms()
        try:
            commit.wait(work.position, None, True)
            mark = mark_of(unwritten, work.position)
            del unwritten
            origin = Origin(self._store_id, mark.epoch, mark.sequence, now_ms, mark.chain)
            work.write(origin, self._check_going_on, progress)
            # The log may be behind the state that was just written: it would go on with a hole.
            self.sync_log()
            self._check_going_on()
            # Before all that is final: a full disk ends here.
            layout.write_version(self._env, directory, generation)
            with work.switching():
                self._switch_version(generation)
        except BaseException as error:
            if self._named == generation:  # and the engine may not have got there
                commit.fail(error)
            raise
        finally:
            work.end()
        old_number, self.number = self.number, generation
        self.position = work.position
        self._earlier_log_bytes = 0
        self._release_logs(layout.checkpoint_path(directory, old_number))

    def _release_logs(self, *others: str) -> None:
        """Remove the logs that neither recovery nor a replica needs (history.py, Q3), and others.

        What is kept gives back the space that was reserved behind its end. Raises OSError.
        """
        env, directory = self._env, self._directory
        try:
            for path in others:
                env.remove(path)
            free_bytes = env.free_bytes(directory)
            with self._clearing:
                numbers = self._history.release(self.number, self._clock.now_ms(), free_bytes)
                for number in numbers:
                    env.remove(layout.log_path(directory, number))
                self._history.let_go(numbers)
            self._trim_logs()
        except OSError as error:
            if error.errno not in SPACE_ERRORS:
                raise
            _logger.warning("what is of no use stays on disk until the next opening: %s", error)

    def _trim_logs(self) -> bool:
        """Have logs that ended give back what was reserved behind their ends; whether any had it.

        Raises OSError.
        """
        found = False
        with self._clearing:
            for number, end in self._history.untrimmed():
                path = layout.log_path(self._directory, number)
                file = self._env.open(path, write=True)
                try:
                    if file.size() > end:
                        file.truncate(end)
                        found = True
                finally:
                    file.close()
        return found

    def _switch_version(self, generation: int) -> None:
        """Make the generation that was written down the active one. Raises StoreFailed."""
        self._named = generation
        try:
            layout.switch_version(self._env, self._directory)
        except OSError as error:
            # Which generation a crash would find is unknown now.
            self._commit.fail(error)
            self._commit.check()

    def _check_going_on(self) -> None:
        if self._stop.is_set():
            raise Closed("the store is closing")
        self._commit.check()

    # -- private: syncing ------------------------------------------------------------------------

    def _sync_now_and_then(self) -> None:
        # Twice an interval: what is not synced is younger than one, or writers wait (commit.py C7).
        while not self._stop.wait(self._options.interval_ms / 2000):
            if self._commit.failure is not None:
                return
            with contextlib.suppress(OSError):  # latched by _sync_file
                self.sync_log()

    def _sync_file(self, log: LogWriter) -> None:
        """Sync a log beside its writers. A failure is final (P4). Raises OSError."""
        with self._sync_lock:
            if log is not self._commit.log:
                return  # switched meanwhile, which synced it
            began_ns = self._env.monotonic_ns()
            try:
                if log.synced < log.end:
                    log.sync()
            except OSError as error:
                self._commit.fail(error)
                raise
            self._commit.note_sync(began_ns)

    def _finish_log(self) -> CloseNote:
        """End the log for a clean close. Raises StoreFailed."""
        commit, log = self._commit, self._commit.log
        try:
            log.sync()
            try:
                log.max_step = 0  # the mark alone is to come
                log.reserve(0, 0)
            except OSError as error:
                if error.errno not in SPACE_ERRORS:
                    raise  # a full disk is no reason to fail: it goes without the mark
            else:
                log.mark(commit.last, commit.epoch, commit.now_ms())
                log.sync()
            log.trim()
        except OSError as error:
            commit.fail(error)
            commit.check()
        return CloseNote(log.number, log.end)
