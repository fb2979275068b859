"""The current log file of an open store: syncing it, switching to the next one, and ending it.

Writers go on during a switch. Their batches gather in the open commit group, and only their wait
for durability is longer. The steps:

    1. sync the old log, while writers continue
    2. take the log (group_commit.py); write a sync point that ends it, and sync the rest
    3. create the new log, whose header names the old one's end
    4. give the new log to the writers

If there is no room for the sync point or for the new log, the old log goes on. Any other error, and
any failed write or sync of the old log, stops the store (P4).

Not here: writing batches (group_commit.py), and logs that have ended (retention.py).
Threading: any thread. Switches are serialized by the caller, with Generations.held().
"""

from __future__ import annotations

import contextlib
import threading

from marram.errors import InvalidArgument, StoreFull
from marram.foundation.env import layout
from marram.foundation.env.api import Env, FileBusy, Task
from marram.foundation.env.lock import DirectoryLock, SyncedEnd
from marram.foundation.env.long_work import working
from marram.foundation.options import Options
from marram.storage.engines.contract import TRANSIENT_ERRORS
from marram.storage.log.format import FRAME_HEADER_SIZE, LogHeader
from marram.storage.log.writer import LAST_RESERVE, LogWriter
from marram.storage.store.clock import StoreClock
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.history import History
from marram.storage.store.recovery import Recovered

_EPOCH_LIMIT = 2**63
_WRITING_WAIT_S = 0.001

DELETIONS_BYTES = 2 * LAST_RESERVE
"""The log space that stays reserved while a checkpoint uses the rest of a nearly full disk.

Ordinary deletions may use half of this space. The other half is LAST_RESERVE.
"""


class LogFiles:
    """The logs that one open store writes, one after the other.

    earlier_bytes: the size of the logs before the current one that a recovery would replay.
    """

    def __init__(
        self,
        env: Env,
        directory: str,
        options: Options,
        group_commit: GroupCommit,
        clock: StoreClock,
        history: History,
        recovered: Recovered,
        lock: DirectoryLock,
    ) -> None:
        self._env = env
        self._directory = directory
        self._options = options
        self._group_commit = group_commit
        self._positions = group_commit.positions
        self._clock = clock
        self._history = history
        self._directory_lock = lock
        self.earlier_bytes: int = recovered.live_log_bytes
        # This is the total size of the logs that have ended since the store was opened.
        self._ended_bytes = 0
        # raise_epoch() has its own lock, so that an election never waits for a checkpoint.
        self._epoch_lock = threading.Lock()
        # This lock keeps a log from being closed while it is being synced.
        self._sync_lock = threading.Lock()
        self._syncer: Task | None = None
        self._stop_syncer = threading.Event()

    def open(self) -> None:
        """Configure the current log; with durability "interval", start the thread that syncs it."""
        self.configure(self._group_commit.log)
        if self._options.durability == "interval":
            self._syncer = self._env.start("marram-sync", self._sync_periodically)

    def configure(self, log: LogWriter) -> None:
        """Set whether a log is written through mapped memory, and have its syncs noted."""
        log.on_synced = self._directory_lock.noting(log.number)
        # With a sync after each group, mapping gains nothing: every page would fault again.
        log.is_mapped = self._options.mapped_log and self._options.durability != "sync"

    def live_bytes(self) -> int:
        """Return how many bytes of log a recovery would replay."""
        return self.earlier_bytes + self._group_commit.log.end

    def uncheckpointed_bytes(self) -> int:
        """Return live_bytes() plus the logs that close() has flushed (rule close-keeps-the-log)."""
        return self.live_bytes() + self._history.flushed_bytes

    def written_bytes(self) -> int:
        """Return a running count of the bytes logged.

        Only differences between calls are meaningful.
        """
        return self._ended_bytes + self._group_commit.log.end

    # -- syncing ---------------------------------------------------------------------------------

    def sync(self) -> None:
        """Sync the current log. If that fails, stop the store and raise the OSError."""
        log = self._group_commit.log
        if log.synced < log.end:
            self._sync_file(log)

    def _sync_file(self, log: LogWriter) -> None:
        with working(self._sync_lock, self._env):
            if log is not self._group_commit.log:
                # Another thread has switched to a new log, and has synced `log` in doing so.
                return
            began_ns = self._env.monotonic_ns()
            try:
                if log.synced < log.end:
                    log.sync()
            except OSError as error:
                self._group_commit.fail(error)
                raise
            self._group_commit.note_sync(began_ns)

    def _sync_periodically(self) -> None:
        # Sync twice per interval, because a writer has to do the sync itself if the last sync is a
        # whole interval old.
        while not self._stop_syncer.wait(self._options.interval_ms / 2000):
            if self._group_commit.failure is not None:
                return
            # On an error, sync() has already stopped the store, and later calls report that.
            with contextlib.suppress(OSError):
                self.sync()

    def raise_epoch(self, epoch: int) -> None:
        """Raise the epoch of all future batches. The new epoch is durable when this returns.

        Raises InvalidArgument if the epoch is not higher, StoreFull if the log has no room to
        record it: neither changes anything. Raises StoreFailed.
        """
        group_commit, positions = self._group_commit, self._positions
        with self._epoch_lock:
            if not positions.epoch < epoch < _EPOCH_LIMIT:
                raise InvalidArgument(
                    f"the new epoch must be above {positions.epoch} and below 2**63, not {epoch}"
                )
            try:
                log = group_commit.take_log()
                try:
                    with group_commit.lock:
                        log.reserve(positions.open_bytes + FRAME_HEADER_SIZE, 0)
                        positions.epoch = epoch
                except BaseException:
                    group_commit.give_log()
                    raise
            except OSError as error:
                if error.errno not in TRANSIENT_ERRORS:
                    group_commit.fail(error)
                    group_commit.check_not_failed()
                raise StoreFull(f"no room to save an epoch: {error}") from error
            try:
                log.write_sync_point(positions.last_written, epoch, self._clock.now_ms())
                self._sync_file(log)
            except OSError as error:
                group_commit.give_log(error=error)
                group_commit.check_not_failed()
            group_commit.give_log()

    # -- switching -------------------------------------------------------------------------------

    def switch(self, store_id: bytes, kept_bytes: int | None) -> None:
        """Switch to a new log file.

        kept_bytes: if disk space is low, the most that the logs may preallocate; otherwise None.
        Raises OSError. The old log then stays in use, unless the error has stopped the store.
        """
        group_commit, positions = self._group_commit, self._positions
        group_commit.check_not_failed()
        self.sync()
        old = group_commit.take_log()
        try:
            with group_commit.lock:
                # Reserve space for the sync point that ends the old log.
                old.reserve(positions.open_bytes, 0)
        except BaseException:
            group_commit.give_log()
            raise
        try:
            # The old log must be completely on disk before anything is written to the new log, or
            # recovery could find a gap.
            old.write_sync_point(positions.last_written, positions.epoch, self._clock.now_ms())
            self._sync_file(old)
        except BaseException as error:
            group_commit.give_log(error=error)
            raise
        header = LogHeader(
            store_id,
            old.number + 1,
            old.end,
            positions.last_written,
            positions.epoch,
            old.batch_epoch,
            self._clock.now_ms(),
            old.chain,
        )
        new: LogWriter | None = None
        try:
            new = self._create(header, old, kept_bytes)
            self.configure(new)
            group_commit.give_log(new, switched=lambda: self._history.switched(header))
        except BaseException as error:
            self.abandon(header.number, new, error)
            raise
        self.earlier_bytes += old.end
        self._ended_bytes += old.end
        self.close_ended(old)

    def _create(self, header: LogHeader, old: LogWriter, kept_bytes: int | None) -> LogWriter:
        """Create the log that follows `old`. After an OSError, abandon() must remove the file."""
        open_bytes = self._positions.open_bytes
        if kept_bytes is None:
            return LogWriter.create(self._env, self._directory, header, open_bytes)
        self._shrink(old, 0)
        return LogWriter.create(self._env, self._directory, header, open_bytes + kept_bytes, 0)

    def abandon(self, number: int, new: LogWriter | None, error: BaseException) -> None:
        """Undo a switch that failed with `error`: remove the new log, and resume in the old log.

        Stops the store if the switch cannot be undone, or if `error` is a permanent I/O error.
        """
        path = layout.log_path(self._directory, number)
        # An interrupt may arrive after the writers got the new log. Then it is too late to undo.
        is_final = new is not None and new is self._group_commit.log
        try:
            if not is_final:
                if new is not None:
                    new.close()
                if self._env.exists(path):
                    self._env.remove(path)
                    self._env.sync_dir(self._directory)
        except OSError as second:
            # Stop the store. The new log may reappear after a crash, and its header records where
            # the old log ends, so the old log must not grow.
            is_final, error = True, second
        if isinstance(error, OSError) and error.errno not in TRANSIENT_ERRORS:
            is_final = True
        self._group_commit.give_log(error=error if is_final else None)

    def close_ended(self, log: LogWriter) -> None:
        """Close a log that the store no longer writes. Raises OSError."""
        with working(self._sync_lock, self._env):
            log.close()

    def shrink(self, kept_bytes: int) -> None:
        """Free the current log's preallocated space, except for `kept_bytes`. Raises OSError."""
        log = self._group_commit.take_log()
        try:
            self._shrink(log, kept_bytes)
        except BaseException as error:
            self._group_commit.give_log(error=error)
            raise
        self._group_commit.give_log()

    def _shrink(self, log: LogWriter, kept_bytes: int) -> None:
        """Free a log's preallocated space, except for the open group's size plus `kept_bytes`.

        The caller must hold the log (take_log()).
        """
        with self._group_commit.lock, contextlib.suppress(FileBusy):
            log.give_back(self._positions.open_bytes + kept_bytes)

    # -- closing ---------------------------------------------------------------------------------

    def stop_syncing(self) -> None:
        """End the thread that syncs, if there is one."""
        self._stop_syncer.set()
        if self._syncer is not None:
            self._syncer.join()

    def is_in_place(self) -> bool:
        """Whether the current log is still in the directory. Returns False if the check fails."""
        try:
            return self._group_commit.log.file.is_in_place()
        except OSError:
            return False

    def close(self) -> None:
        """Close the current log, once no other thread writes or syncs it. Raises OSError."""
        # Another thread can still be writing here only if the store has failed.
        while self._group_commit.is_writing():
            self._env.wait(_WRITING_WAIT_S)
        self.close_ended(self._group_commit.log)

    def finish(self, time_ms: int | None) -> SyncedEnd:
        """Write and sync all batches for a clean close; return where the log ends.

        time_ms: the timestamp of the final sync point; None to write no sync point.
        Raises StoreFailed.
        """
        group_commit, positions = self._group_commit, self._positions
        group_commit.wait(positions.last, None, True)
        log = group_commit.log
        try:
            log.sync()
            if time_ms is not None:
                self._write_final_sync_point(log, time_ms)
            # If the file is busy, its unused space is cut off when the store is next opened.
            with contextlib.suppress(FileBusy):
                log.trim()
        except OSError as error:
            group_commit.fail(error)
            group_commit.check_not_failed()
        return SyncedEnd(log.number, log.end)

    def _write_final_sync_point(self, log: LogWriter, time_ms: int) -> None:
        try:
            # Preallocate nothing extra, because the sync point is the log's last frame.
            log.max_growth = 0
            log.reserve(0, 0)
        except OSError as error:
            # A full disk is not an error here. The log then only lacks its last, empty frame, which
            # records how far it was synced.
            if error.errno not in TRANSIENT_ERRORS:
                raise
        else:
            log.write_sync_point(self._positions.last, self._positions.epoch, time_ms)
            log.sync()
