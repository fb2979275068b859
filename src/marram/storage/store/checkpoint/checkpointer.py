"""When a store makes a checkpoint, and what writers do while checkpoints fall behind or fail.

The engine says when a checkpoint is due, from the size of the log. It then runs in a background
thread. If the engine cannot keep up with the writes, writers are slowed down, and finally blocked.
The engine sizes all of that by the store's limit, if there is one.

A checkpoint that finds no room (contract.SPACE_ERRORS), or that a bug ends, leaves the old
generation in use, and is tried again after a pause that doubles each time, or as soon as the disk
has gained room for it. An interrupt leaves the old generation too, without a pause. Any other error
of the operating system stops the store (P4).

Not here: the steps of a checkpoint (generations.py).
Threading: any thread. One checkpoint runs at a time, with Generations.held().
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from errno import EDQUOT, ENOSPC
from typing import Any, Final

from marram.errors import Closed, Error, ReadOnly, StoreFull
from marram.foundation.env.api import Env, Task
from marram.foundation.env.forks import fork_count
from marram.foundation.options import Options
from marram.storage.engines.contract import SPACE_ERRORS, EngineContext, Progress
from marram.storage.engines.engine import Engine
from marram.storage.store.checkpoint.generations import Generations
from marram.storage.store.checkpoint.log_files import LogFiles
from marram.storage.store.checkpoint.retention import Retention
from marram.storage.store.removal.expiry import Expiry
from marram.storage.store.write.group_commit import GroupCommit

_logger = logging.getLogger("marram.store")

LIMIT_KEY: Final = b"\0marram/limit"
"""The key in keyspace 0 under which a cache that evicts by itself stores its limit, in decimal.

It is a key and not an option because the limit is stored in the cache, and any process changes it.
"""

_NO_SPACE = (ENOSPC, EDQUOT)
_FAR_BEHIND = 4  # times as long a log
_LATE_WAIT_S = 0.001  # the most by which a write is slowed down before it is blocked
_STALL_WAIT_S = 0.05  # how long a blocked writer waits before it checks again
_FIRST_PAUSE_S = 1
_LONGEST_PAUSE_S = 64


class Checkpointer:
    """Starts and runs the checkpoints of one open store. It implements writer.Checkpoints.

    context: what the engine gets of the store.
    is_far_behind: this is a replica with much to catch up with. It lets its log grow longer between
    checkpoints: it catches up sooner so, and a quick restart is of no use to it yet.
    max_bytes: the limit of the store; 0 for none.
    last_ms: when the last checkpoint ended, by the wall clock; 0 if there was none since opening.
    last_took_s: how long it took, in whole seconds; -1 if there was none.
    """

    def __init__(
        self,
        env: Env,
        directory: str,
        options: Options,
        engine: Engine,
        group_commit: GroupCommit,
        expiry: Expiry,
        generations: Generations,
        logs: LogFiles,
        retention: Retention,
    ) -> None:
        self._env = env
        self._forks = fork_count()
        self.engine = engine
        self._group_commit = group_commit
        self._generations = generations
        self._logs = logs
        self._retention = retention
        self.context: EngineContext = EngineContext(
            env,
            directory,
            options,
            group_commit.lock,
            expiry.passed_ms,
            logs.written_bytes,
            self._start_unless_failing,
            self._backlog_bytes,
            logs.disk.lent,
        )
        self.is_far_behind: bool = False
        self.max_bytes: int = 0
        self._delete_expired: Callable[[], None] | None = None  # from open() on
        self._tasks: list[Task] = []
        self._is_started = False  # a background checkpoint was started, and has not ended
        # Changed with Generations.held():
        self.last_ms: int = 0
        self.last_took_s: int = -1
        self._count = 0
        self._failures = 0
        self._tried_bytes = 0  # what the last checkpoint had to write when it began
        # Of the last checkpoint, if that failed:
        self._last_error = ""
        self._pause_s = 0
        self._retry_at_ns = 0
        self._room_bytes = 0  # the least that was free on the disk, at its start or its end
        self._is_retry_hopeful = False  # the next one began with more room, which it is using up

    def open(self, delete_expired: Callable[[], None]) -> None:
        """Allow checkpoints. Each first calls `delete_expired`.

        It is passed here because the Writer, which has it, is built after the Checkpointer.
        """
        self._delete_expired = delete_expired

    # -- starting --------------------------------------------------------------------------------

    def is_due(self) -> bool:
        """Whether a checkpoint should start now.

        After a failure that is so only when the pause is over, the data has shrunk by half, or the
        disk has gained room.
        """
        try:
            return self._is_due()
        except OSError:  # the free space is unknown for now; the caller's write has not failed
            return False
        except Exception:
            # Writers ask after their batch was applied, and without the lock. If the store was
            # closed since, its directory and engine are gone, but the write must not seem to fail.
            if self._group_commit.closed is None:
                raise
            return False

    def _is_due(self) -> bool:
        self.engine.size_for(self.max_bytes or self._stored_limit())
        self._logs.disk.watch(self._group_commit.log)
        log_bytes = self._logs.live_bytes() // (_FAR_BEHIND if self.is_far_behind else 1)
        is_automatic = self.context.options.checkpoint_log_bytes > 0
        if self._is_started or not (
            self.engine.generation_due(log_bytes, self.context)
            or (is_automatic and self._logs.disk.is_checkpoint_due(log_bytes))
        ):
            return False
        return (
            not self._pause_s
            or 2 * self.engine.generation_bytes() < self._tried_bytes
            or self._env.monotonic_ns() >= self._retry_at_ns
            or self._has_gained_room()
        )

    def _has_gained_room(self) -> bool:
        """Whether as much was freed since the last failure as that checkpoint had to write."""
        return self._free_bytes() > self._room_bytes + self._tried_bytes

    def _free_bytes(self) -> int:
        try:
            return self._env.free_bytes(self.context.directory)
        except OSError:
            return 0

    def _stored_limit(self) -> int:
        """Return the limit under LIMIT_KEY; 0 if there is none, or it cannot be read."""
        with contextlib.suppress(Error, OSError, ValueError):
            found = self.engine.spaces[0].get(LIMIT_KEY)
            if isinstance(found, bytes):
                return max(0, int(found))
        return 0

    def _backlog_bytes(self) -> int:
        """See EngineContext. It is 0 after a failure, and if the log is allowed to grow freely."""
        is_automatic = self.context.options.checkpoint_log_bytes > 0
        if not (self._is_started and is_automatic) or self._last_error:
            return 0
        return self._logs.live_bytes()

    def start_if_due(self) -> None:
        """Start a checkpoint if one is due; else let the engine watch for a pause in the writes."""
        if self._is_inherited():
            return
        if self.is_due():
            self.start()
        elif (compactor := self.engine.compactor) is not None:
            compactor.poke_when_idle()

    def start(self) -> bool:
        """Start a checkpoint in the background; return False if one is running, or none can."""
        if self._is_started or self._generations.is_held() or self._generations.closing.is_set():
            return False
        self._is_started = True
        self._tasks = [task for task in self._tasks if not task.join(0)]
        try:
            self._tasks.append(self._env.start("marram-checkpoint", self._run_in_background))
        except BaseException as error:
            self._is_started = False  # the next write that finds one due tries again
            if not isinstance(error, RuntimeError):  # a signal handler raised it
                raise
            _logger.error("background checkpoint could not be started: %s", error)
            return False
        return True

    def _start_unless_failing(self) -> bool:
        """start(), at the engine's request. After a failure only a due checkpoint is tried."""
        return not self._pause_s and self.start()

    # -- running ---------------------------------------------------------------------------------

    def run(
        self, progress: Progress | None = None, check_open: Callable[[], None] | None = None
    ) -> None:
        """Make a checkpoint in this thread, after one that is running.

        check_open: called when that wait is over; raises if the store was closed meanwhile.
        Raises StoreFull, StoreFailed, ReadOnly.
        """
        with self._generations.held():
            if check_open is not None:
                check_open()
            if self._delete_expired is None:
                raise ReadOnly(f"{self.context.directory} was opened for reading")
            started_ns = self._env.monotonic_ns()
            self._delete_expired()
            self._is_retry_hopeful = bool(self._last_error) and self._has_gained_room()
            self._tried_bytes, room_bytes = self.engine.generation_bytes(), self._free_bytes()
            try:
                with self._logs.disk.lent(self._tried_bytes):
                    self._write_making_room(progress)
            except Closed:
                raise
            except Exception as error:
                self._note_failure(error, room_bytes)
                if not isinstance(error, OSError):
                    raise
                if error.errno not in SPACE_ERRORS:
                    self._group_commit.fail(error)
                self._group_commit.check_not_failed()
                raise StoreFull(f"no room for a checkpoint: {error}") from error
            self._last_error = ""
            self._pause_s = 0
            self._count += 1
            self.last_ms = self._env.wall_ms()
            self.last_took_s = (self._env.monotonic_ns() - started_ns) // 10**9

    def _run_in_background(self) -> None:
        try:
            self.run()
        except Closed:
            pass  # the log has everything
        except Exception:  # it would be lost with the thread
            _logger.error(
                "a background checkpoint failed, retrying in %d s: %s",
                self._pause_s,
                self._last_error,
            )
        finally:
            self._is_started = False

    def _write_making_room(self, progress: Progress | None) -> None:
        """Write the next generation; on a full disk try again as long as space can be freed."""
        disk = self._logs.disk
        self._generations.check_going_on()
        try:
            while True:
                disk.is_last_resort = disk.is_low()
                try:
                    self._generations.write_next(self.context, progress)
                    return
                except OSError as error:
                    if error.errno not in SPACE_ERRORS:
                        raise
                    if not (
                        self.make_room(error)
                        or (error.errno in _NO_SPACE and disk.lend())  # a quota shows only now
                        or (disk.is_last_resort and self._retention.trim())
                    ):
                        raise
        finally:
            disk.is_last_resort = False

    def _note_failure(self, error: Exception, room_bytes: int) -> None:
        self._failures += 1
        self._is_retry_hopeful = False
        self._room_bytes = min(room_bytes, self._free_bytes())
        self._last_error = str(error) or type(error).__name__
        self._pause_s = min(2 * self._pause_s or _FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        self._retry_at_ns = self._env.monotonic_ns() + self._pause_s * 10**9

    # -- for writers -----------------------------------------------------------------------------

    def make_room(self, error: OSError) -> bool:
        """On a full disk, remove logs that are kept for replicas; return whether there were any.

        If not, it starts a checkpoint or a compaction, which may free space later. The caller may
        have the store's lock.
        """
        if error.errno not in _NO_SPACE:
            return False
        if self._retention.remove_for_space():
            return True
        self._logs.disk.is_short = True
        self.start_if_due()
        if self.engine.compactor is not None:
            self.engine.compactor.try_again()
        return False

    def take_reserved(self, error: OSError, size_bytes: int, is_last: bool) -> bool:
        """On a full disk, free some of the reserve for a deletion (DiskReserve.take())."""
        return error.errno in _NO_SPACE and self._logs.disk.take(size_bytes, is_last=is_last)

    def is_behind(self) -> bool:
        """Whether hold_back() may have something to wait for."""
        if self._is_inherited():
            return False
        return self.engine.throttle() > 0.0 or self._logs.disk.is_short

    def refusal(self) -> str:
        """Return why the engine can take no more data, however long a writer waits; else ""."""
        error = self._last_error
        if not error or self.engine.throttle() < 1.0:
            return ""
        if self._has_gained_room() or self._is_retry_hopeful:
            return ""
        return f"no room in memory, because the last flush has failed: {error}"

    def hold_back(self) -> bool:
        """Slow a writer down, or block it until the engine can take more; without the store's lock.

        On a full disk it also waits for a checkpoint that is running. It does not wait out the
        pause after a flush that has failed: refusal() then says so. Returns whether it was behind.
        """
        if self._is_inherited():
            return False
        env, engine, group_commit = self._env, self.engine, self._group_commit
        throttle = engine.throttle()
        if self._logs.disk.is_short:
            # The write would be refused, or would take the room that these need to free more.
            while self._wait_for_background(_STALL_WAIT_S):
                pass
            engine.wait(_STALL_WAIT_S)
        if throttle <= 0.0:
            return self._logs.disk.is_short
        started_ns = env.monotonic_ns()
        if throttle < 1.0:
            env.wait(throttle * _LATE_WAIT_S)
        while throttle >= 1.0 and group_commit.closed is None and group_commit.failure is None:
            if self.is_due():
                self.start()
            elif self._pause_s and not self._is_started:
                break
            if not self._wait_for_background(_STALL_WAIT_S):
                engine.wait(_STALL_WAIT_S)
                env.wait(_LATE_WAIT_S)  # another thread may be in run()
            throttle = engine.throttle()
        group_commit.figures.stall_ns += env.monotonic_ns() - started_ns
        group_commit.figures.stalls += 1
        return True

    def _is_inherited(self) -> bool:
        """Whether this is a forked child, whose writes get here before they are refused."""
        return self._forks != fork_count()

    def _wait_for_background(self, timeout_s: float) -> bool:
        """Wait for the background checkpoint; return False if none is running."""
        tasks = self._tasks if self._is_started else []
        for task in tasks[-1:]:
            task.join(timeout_s)
        return bool(tasks)

    # -- closing, and figures --------------------------------------------------------------------

    def join(self) -> None:
        """Wait for the background checkpoint. Once Generations.closing is set, it gives up."""
        for task in self._tasks:
            task.join()

    def stats(self) -> dict[str, Any]:
        """Return the figures about checkpoints, for Store.stats()."""
        return {
            "count": self._count,
            "running": self._generations.is_held(),
            "last_ms": self.last_ms,
            "last_error": self._last_error,
            "failures": self._failures,
            "pause_s": self._pause_s,
        }
