"""The pace of writes: starts the steps that free room, and makes writers wait while those are late.

A checkpoint is due when the engine says so, from the size of the log, or when the disk runs short.
Writers are slowed down, and finally blocked, while the engine cannot keep up with them. They are
also blocked while the disk is short and a checkpoint or a compaction is running (rule refuse-last).
That begins a margin before the disk is full, because a writer that has read under the store's lock
cannot wait any more.

Rule short-store-frees: a store that is short of disk frees what was deleted by itself, in any role.
Tombstones are too small to make a flush due by their size. They make it due if they hide much, and
otherwise every few seconds, because the estimate misses a few large values among many small ones.

A thread calls wait(). An event loop must not block, so it asks must_wait() and holds its writes
back by itself (server/node/maintenance/stalls.py).

Not here: running a checkpoint (checkpoint/checkpointer.py), and the thresholds (disk/shares.py).
Threading: any thread; wait() without the store's lock.
"""

from __future__ import annotations

from typing import Final

from marram.errors import Error
from marram.foundation.env.alarms import ignoring, is_alarm
from marram.foundation.env.api import Env
from marram.foundation.env.forks import fork_count
from marram.foundation.options import Options
from marram.storage.store.checkpoint.checkpointer import Checkpointer
from marram.storage.store.checkpoint.log_files import LogFiles
from marram.storage.store.checkpoint.retention import Retention
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.disk.reserve import DiskReserve

LIMIT_KEY: Final = b"\0marram/limit"
"""The key in keyspace 0 under which a cache that evicts by itself stores its limit, in decimal.

It is a key and not an option because the limit is stored in the cache, and any process changes it.
"""

_FAR_BEHIND: Final = 4  # times as long a log
_DELETED_SHARE: Final = 8  # tombstones hide much if that is this share of the reserve
_TOMBSTONES_MS: Final = 10_000
_MEMTABLE_BYTES: Final = 1 << 20  # a smaller one is not flushed to free memory
_LATE_WAIT_S: Final = 0.001  # the most by which a write is slowed down before it is blocked
_STALL_WAIT_S: Final = 0.05  # how long a blocked writer waits before it checks again


class Pace:
    """Keeps the writers of one open store in step with its checkpoints and compactions.

    max_bytes: the limit of the store, for which the engine sizes its log and files; 0 for none.
    is_far_behind: this is a replica with much to catch up with. It lets its log grow longer between
    checkpoints: it catches up sooner so, and a quick restart is of no use to it yet.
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
        self._max_log_bytes = 0  # Sizes.max_log_bytes, as of the last look at the disk

    # -- starting steps --------------------------------------------------------------------------

    def is_checkpoint_due(self, is_short: bool = False) -> bool:
        """Size the engine and the reserve for the present, and say if a checkpoint should start.

        is_short: a write has found no room, whatever the free space says; a quota shows only so.
        """
        try:
            return not self._checkpointer.is_resting() and self._is_checkpoint_due(is_short)
        except OSError as error:
            if is_alarm(error):
                raise
            return False  # the free space is unknown for now; the caller's write has not failed
        except Exception:
            # Writers ask after their batch was applied, and without the lock. If the store was
            # closed since, its directory and engine are gone, but the write must not seem to fail.
            if self._group_commit.closed is None:
                raise
            return False

    def _is_checkpoint_due(self, is_short: bool) -> bool:
        checkpointer, reserve = self._checkpointer, self._reserve
        engine = checkpointer.engine
        engine.size_for(self.max_bytes or self._stored_limit())
        log_bytes = self._logs.live_bytes() // (_FAR_BEHIND if self.is_far_behind else 1)
        is_due = engine.generation_due(log_bytes, self._options)
        with ignoring(OSError):  # while the free space is unknown, the engine decides
            # A signal handler or finalizer that writes would take the two locks in the other order.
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
        """Start the steps that are due. is_short: as for is_checkpoint_due()."""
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
        """At the store's limit, start the compactions that deadlines have made due.

        They remove more expired rows from the tables than the search of a refused write finds.
        """
        engine = self._checkpointer.engine
        if engine.compactor is not None and any(space.volatile for space in engine.spaces):
            engine.compactor.poke()

    def free_memory(self) -> None:
        """Start a flush, if the engine has a memtable that is worth it."""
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
        """Whether the disk is short, and a step is running that may free some of it."""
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
        """Whether wait() may have something to wait for."""
        return not self._is_inherited() and (self._reserve.is_short or self.throttle() > 0.0)

    def flush_error(self) -> str:
        """Return why the engine can take no more data, however long a writer waits; else ""."""
        checkpointer = self._checkpointer
        is_stuck = checkpointer.last_error and self.throttle() >= 1.0
        return checkpointer.last_error if is_stuck and not checkpointer.has_hope() else ""

    def must_wait(self) -> bool:
        """Whether writes should be held back now, and that will end without them."""
        if not self._is_stalled():
            return False
        self.start_due()
        return self._is_stalled() and not self.flush_error()

    def wait(self) -> None:
        """Slow a writer down, or block it until the engine and the disk can take more.

        It does not wait out the pause after a flush that has failed: flush_error() then says so.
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
                env.wait(_LATE_WAIT_S)  # a caller's own thread may be running the step
            self.start_due()
        self._group_commit.figures.stall_ns += env.monotonic_ns() - started_ns
        self._group_commit.figures.stalls += 1

    def _is_stalled(self) -> bool:
        """Whether writers have to stop for a step that is running, or may start."""
        if self._group_commit.closed is not None or self._group_commit.failure is not None:
            return False  # they are refused
        if self.is_making_room():
            return True
        checkpointer = self._checkpointer
        return self.throttle() >= 1.0 and (checkpointer.is_started or not checkpointer.last_error)

    def _is_inherited(self) -> bool:
        """Whether this is a forked child, whose writes get here before they are refused."""
        return self._forks != fork_count()
