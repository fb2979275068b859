"""Write throttling: starts checkpoints and compactions, and stalls writers while those lag behind.

A checkpoint is due when the engine says so, from the size of the log, or when the disk runs short.
Writers are slowed down, and finally blocked, while the engine cannot keep up with them. They are
also blocked while the disk is short and a checkpoint or a compaction is running (rule refuse-last).
That blocking begins a little before the disk is full, because a writer can no longer wait once it
has read data under the store's lock.

Rule short-store-frees: a store that is short of disk space reclaims the space of deleted data
without being asked, whether it is a primary or a replica. Tombstones are too small to trigger a
flush by their own size. So they trigger a flush at once if they are estimated to cover much data,
and otherwise every few seconds, because the estimate misses a few large values among many small
ones.

A thread calls wait(). An event loop must not block, so it asks must_wait() and holds its writes
back by itself (server/node/maintenance/stalls.py).

Not here: running a checkpoint (checkpoint/checkpointer.py), and the thresholds (disk/shares.py).
Threading: any thread; wait() without the store's lock.
"""

from __future__ import annotations

import sys
from typing import Final

from marram.errors import Error
from marram.foundation.env.alarms import ignoring, is_alarm
from marram.foundation.env.api import Env
from marram.foundation.env.forks import fork_count
from marram.foundation.env.long_work import is_working
from marram.foundation.options import Options
from marram.storage.store.checkpoint.checkpointer import Checkpointer
from marram.storage.store.checkpoint.log_files import LogFiles
from marram.storage.store.checkpoint.retention import Retention
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.disk.reserve import DiskReserve

LIMIT_KEY: Final = b"\0marram/limit"
"""The key in keyspace 0 that holds the size limit of a cache that does its own eviction.

The value is a decimal number. It is not an option, because the limit must persist with the cache,
and any process may change it.
"""

# With `is_far_behind`, the log may grow this many times as long before a checkpoint is due.
_FAR_BEHIND: Final = 4
# When disk space is short, a flush is due once the data that tombstones cover reaches an eighth of
# the disk reserve.
_DELETED_SHARE: Final = 8
_TOMBSTONES_MS: Final = 10_000
# free_memory() does not flush a memtable that is smaller than this.
_MEMTABLE_BYTES: Final = 1 << 20
_LATE_WAIT_S: Final = 0.001  # the longest delay of a throttled write
# A blocked writer waits this long before it checks again.
_STALL_WAIT_S: Final = 0.05


class Pace:
    """Keeps the writers of one open store in step with its checkpoints and compactions.

    max_bytes: the limit of the store, for which the engine sizes its log and files; 0 for none.
    is_far_behind: this store is a replica that lags far behind its primary. Its log may grow longer
        between checkpoints, because catching up matters more than a quick restart.
    """

    def __init__(
        self,
        env: Env,
        options: Options,
        group_commit: GroupCommit,
        checkpointer: Checkpointer,
        logs: LogFiles,
        retention: Retention,
        reserve: DiskReserve,
    ) -> None:
        self.max_bytes: int = 0
        self.is_far_behind: bool = False
        self._env = env
        self._forks = fork_count()
        self._options = options
        self._is_automatic = options.checkpoint_log_bytes > 0
        self._group_commit = group_commit
        self._checkpointer = checkpointer
        self._logs = logs
        self._retention = retention
        self._reserve = reserve
        # This caches Sizes.max_log_bytes. _is_checkpoint_due() refreshes it.
        self._max_log_bytes = 0

    # -- starting steps --------------------------------------------------------------------------

    def is_checkpoint_due(self, is_short: bool = False) -> bool:
        """Return whether a checkpoint should start. Also resize the engine and the disk reserve.

        is_short: a write has just failed for lack of disk space. Such a failure is the only sign of
            an exhausted quota, which the reported free space does not show.
        """
        try:
            return not self._checkpointer.is_resting() and self._is_checkpoint_due(is_short)
        except OSError as error:
            if is_alarm(error):
                raise
            # The free space cannot be read right now. That must not fail the caller's write.
            return False
        except Exception:
            # Writers call this without the lock, after their batch was applied. If the store has
            # been closed since, its directory and engine are gone, but the write must not appear to
            # fail.
            if self._group_commit.closed is None:
                raise
            return False

    def _is_checkpoint_due(self, is_short: bool) -> bool:
        checkpointer, reserve = self._checkpointer, self._reserve
        engine = checkpointer.engine
        engine.size_for(self.max_bytes or self._stored_limit())
        log_bytes = self._logs.uncheckpointed_bytes() // (_FAR_BEHIND if self.is_far_behind else 1)
        is_due = engine.generation_due(log_bytes, self._options)
        # If the free space cannot be read, the engine's answer in `is_due` stands.
        with ignoring(OSError):
            # Take the store's lock before watch() takes the reserve's lock. Otherwise a signal
            # handler or finalizer that writes during watch() would take them in the wrong order.
            with self._group_commit.lock:
                disk = reserve.watch()
            reserve.is_short = is_short = is_short or reserve.is_short
            self._max_log_bytes = disk.sizes.max_log_bytes if self._is_automatic else 0
            if self._is_automatic or disk.sizes.is_incremental:
                is_due = is_due or disk.is_checkpoint_due(log_bytes, is_short)
            if is_short and disk.sizes.has_tombstones:
                is_old = abs(self._env.wall_ms() - checkpointer.last_ms) >= _TOMBSTONES_MS
                hides_much = _DELETED_SHARE * disk.sizes.deleted_bytes >= disk.reserve_bytes()
                is_due = is_due or is_old or hides_much
        return is_due and checkpointer.is_ready()

    def _stored_limit(self) -> int:
        """Return the limit under LIMIT_KEY; 0 if there is none, or it cannot be read."""
        with ignoring(Error, OSError, ValueError):
            found = self._checkpointer.engine.spaces[0].get(LIMIT_KEY)
            if isinstance(found, bytes):
                return max(0, int(found))
        return 0

    def start_due(self, is_short: bool = False) -> None:
        """Start a checkpoint or compaction if one is due. is_short: see is_checkpoint_due()."""
        if self._is_inherited():
            return
        compactor = self._checkpointer.engine.compactor
        if self.is_checkpoint_due(is_short):
            self._checkpointer.start()
        elif compactor is not None and self._reserve.is_short:
            compactor.hurry()
        elif compactor is not None:
            compactor.poke_when_idle()

    def compact_expired(self) -> None:
        """Start the compactions that are due because rows have expired. Called at the size limit.

        Compactions remove more expired rows from the tables than Room._search_expired() finds.
        """
        engine = self._checkpointer.engine
        if engine.compactor is not None and any(space.volatile for space in engine.spaces):
            engine.compactor.poke()

    def free_memory(self) -> None:
        """Start a flush, if the engine has a memtable of at least _MEMTABLE_BYTES."""
        sizes = self._checkpointer.engine.sizes()
        if sizes.is_incremental and sizes.checkpoint_bytes >= _MEMTABLE_BYTES:
            self._checkpointer.context.flush()

    def remove_kept_logs(self) -> bool:
        """On a full disk, remove logs that are kept for replicas; return whether there were any."""
        return self._retention.remove_for_space()

    def is_freeing(self) -> bool:
        """Whether another thread is running a checkpoint or a compaction."""
        compactor = self._checkpointer.engine.compactor
        return self._checkpointer.is_running() or (compactor is not None and compactor.is_running())

    def is_making_room(self) -> bool:
        """Whether disk space is short, and a running checkpoint or compaction may free some."""
        return self._reserve.is_short and self.is_freeing()

    # -- holding writers back --------------------------------------------------------------------

    def throttle(self) -> float:
        """Return how much to slow writers down: from 0.0, not at all, to 1.0, stop them."""
        checkpointer = self._checkpointer
        is_late = checkpointer.is_started and not checkpointer.last_error
        if is_late and 0 < self._max_log_bytes <= self._logs.live_bytes():
            return 1.0
        return 0.0 if checkpointer.is_resting() else checkpointer.engine.throttle(is_late)

    def is_behind(self) -> bool:
        """Whether writers should call wait(), because they are throttled or disk space is short."""
        return not self._is_inherited() and (self._reserve.is_short or self.throttle() > 0.0)

    def flush_error(self) -> str:
        """Return the last flush's error if it blocks writes and waiting cannot help; else ""."""
        checkpointer = self._checkpointer
        is_stuck = checkpointer.last_error and self.throttle() >= 1.0
        return checkpointer.last_error if is_stuck and not checkpointer.has_hope() else ""

    def must_wait(self) -> bool:
        """Whether writes should be held back now, for a stall that background work will end."""
        if not self._is_stalled():
            return False
        self.start_due()
        return self._is_stalled() and not self.flush_error()

    def wait(self) -> None:
        """Slow a writer down, or block it until the engine and the disk can take more.

        This does not wait for the retry of a failed flush. flush_error() reports that case.
        """
        env, throttle = self._env, self.throttle()
        if self._is_inherited() or (throttle <= 0.0 and not self._is_stalled()):
            return
        started_ns = env.monotonic_ns()
        if 0.0 < throttle < 1.0:
            env.wait(throttle * _LATE_WAIT_S)
        elif throttle >= 1.0:
            self.start_due()
        while self._is_stalled():
            if not self._checkpointer.wait(_STALL_WAIT_S):
                self._checkpointer.engine.wait(_STALL_WAIT_S)
                # Avoid spinning: the checkpoint or compaction may be running in an application
                # thread, for which the calls above do not wait.
                env.wait(_LATE_WAIT_S)
            self.start_due()
        self._group_commit.figures.stall_ns += env.monotonic_ns() - started_ns
        self._group_commit.figures.stalls += 1

    def _is_stalled(self) -> bool:
        """Whether writers must wait for a checkpoint or compaction that is running or can start."""
        if self._group_commit.closed is not None or self._group_commit.failure is not None:
            # A closed or failed store refuses writes, so there is nothing to wait for.
            return False
        if sys.is_finalizing() or is_working(self._env):
            # This is a finalizer's write. The exit has stopped the background work, or the
            # finalizer has interrupted it, so the stall would never end.
            return False
        if self.is_making_room():
            return True
        checkpointer = self._checkpointer
        return self.throttle() >= 1.0 and (checkpointer.is_started or not checkpointer.last_error)

    def _is_inherited(self) -> bool:
        """Whether this process is a forked child of the store's owner.

        A child's writes are refused, but only after they have called into this class.
        """
        return self._forks != fork_count()
