"""Maintenance of the store: expiry, eviction, checkpoints, syncs and backups, and waiting for them.

Nothing here blocks the node's thread. Checkpoints, syncs, backups and checks run in background
threads, and the commands that ask for them get a Deferred. The reply of checkpoint() or
wait_synced() always comes from a run that began after the request.

Expired keys are deleted on the node's thread, in slices of EXPIRY_SLICE_MS, or of one batch if that
takes longer. If more are due, the next slice follows after a pause twice as long, so expiry takes
about a third of the time at most. In addition, each write that sets a deadline deletes two expired
keys (storage/store/expiry.py), so no write rate can outrun expiry.

Not here: the work itself (storage/store/), and holding writes back (stalls.py).
Threading: the node's thread; the jobs in the threads of its Works.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from marram.commands.spec import CommandError
from marram.errors import Corruption, Error, StoreFailed, StoreFull
from marram.foundation.coding.position import Position
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.deferred import UNBLOCKED, Answer, Deferred
from marram.server.node.maintenance.backups import Backups
from marram.server.node.maintenance.compaction import Compaction
from marram.server.node.maintenance.stalls import Stalls
from marram.server.node.reports.rates import Rates
from marram.server.node.state import NodeState
from marram.server.node.work import Work
from marram.storage.bucket.objects import PROBE
from marram.storage.engines.contract import Range
from marram.storage.store.read.counting import Counted, count

if TYPE_CHECKING:
    from marram.storage.tools.verify import Report

_logger = logging.getLogger("marram.server.node")

EXPIRY_KEYS: Final = knob("node.upkeep.expiry_keys", 200)  # keys deleted in one batch
EXPIRY_SLICE_MS: Final = 2
LOGS_EVERY_NS: Final = 60 * 10**9
# A wait polls its condition. The interval doubles each time, from the first value to the second.
_POLL_MIN_S: Final = 0.0005
_POLL_MAX_S: Final = 0.01


class Upkeep:
    """Starts the store's maintenance, and completes the replies that wait for it."""

    def __init__(self, node: NodeState, stalls: Stalls) -> None:
        store, settings, env, loop = node.store, node.settings, node.env, node.loop
        self.stalls: Stalls = stalls
        self.compaction: Compaction = Compaction(store)
        self.backups: Backups = Backups(store, settings, env)
        self.rates: Rates = Rates()
        self._settings = settings
        self._store = store
        self._env = env
        self._loop = loop
        self._node = node
        store.expiry.may_write = node.allows_own_writes
        self._started_s = env.wall_ms() // 1000
        self._checkpoints = Work(env, loop, "marram-checkpoint")
        self._syncs = Work(env, loop, "marram-sync")
        self._uploads = Work(env, loop, "marram-upload")
        self._is_expiry_failing = False
        # Whether the next slice of expiry, or of eviction, is scheduled.
        self._expiring = False
        self._evicting = False
        self._logs_looked_at_ns = env.monotonic_ns()
        self._counts = Work(self._env, self._loop, "marram-count")
        self._removals = Work(self._env, self._loop, "marram-logs")
        self._requested = {
            name: Work(env, loop, f"marram-{name}") for name in ("backup", "verify", "compact")
        }

    @property
    def active_expiry(self) -> bool:
        """Whether expired keys are deleted in the background. Reads hide them either way."""
        return self._store.expiry.is_active

    @active_expiry.setter
    def active_expiry(self, active: bool) -> None:
        self._store.expiry.is_active = active

    @property
    def last_save_s(self) -> int:
        """When a checkpoint last ended, or the node started; seconds since 1970."""
        return max(self._started_s, self._store.checkpointer.last_ms // 1000)

    @property
    def is_checkpoint_awaited(self) -> bool:
        """Whether a checkpoint that checkpoint() asked for has not ended yet."""
        return self._checkpoints.is_busy

    @property
    def all_synced(self) -> bool:
        """Whether all that was written is known to be on disk."""
        return self._store.options.durability == "sync" and not self._store.has_uncommitted

    # -- ticks -------------------------------------------------------------------------------------

    def tick(self) -> float:
        """Expire and evict keys, start what is due, check for a stall. Return the ms it took."""
        started_ns = self._env.monotonic_ns()
        if not self._expiring:
            self._expire()
        if not self._evicting:
            self._evict()
        if self._store.failure is None and self._store.checkpoint_due():
            self._store.start_checkpoint()
        elif self._store.failure is None and self._store.reserve.is_short:
            self._store.room.pace.start_due()
        if started_ns - self._logs_looked_at_ns >= LOGS_EVERY_NS:
            self._logs_looked_at_ns = started_ns
            self._release_logs()
            # Wake the compactor, because whole tables may have expired since the last check.
            if self._store.engine.compactor is not None:
                self._store.engine.compactor.poke()
        self.backups.tick()
        self.stalls.look()
        return (self._env.monotonic_ns() - started_ns) / 1e6

    def _release_logs(self) -> None:
        """Delete, in the background, the logs that no replica needs. Checkpoints do that too."""
        store = self._store
        if store.failure is None and store.history.has_excess(store.now_ms()):

            def released(failure: object) -> None:
                # Only log the error: the store has already marked itself as failed.
                if isinstance(failure, Exception):
                    _logger.error("old logs could not be removed: %s", failure)

            self._removals.do(store.generations.release_logs, released)

    def _expire(self) -> None:
        """Delete expired keys for one slice, and schedule the next slice if more are due."""
        self._expiring = False
        store = self._store
        may_write = self._node.allows_own_writes()
        expire = store.expire_due if may_write else store.drop_expired
        until_ns = self._env.monotonic_ns() + EXPIRY_SLICE_MS * 1_000_000
        try:
            while expire(EXPIRY_KEYS) >= EXPIRY_KEYS or (may_write and store.expiry.is_searching):
                if self._env.monotonic_ns() >= until_ns:
                    self._expiring = True
                    self._loop.call_later(2 * EXPIRY_SLICE_MS / 1000, self._expire)
                    break
        except (Error, OSError) as error:
            # The disk may be full, for example. The next tick tries again.
            self._store.damage.note(error)
            if not self._is_expiry_failing:
                _logger.warning("expired keys cannot be deleted now: %s", error)
            self._is_expiry_failing = True
        else:
            self._is_expiry_failing = False

    def _evict(self) -> None:
        """Evict for one slice, after the limit was lowered or EXEC or a script exceeded it."""
        self._evicting = False
        if not self._node.allows_own_writes():
            return
        until_ns = self._env.monotonic_ns() + EXPIRY_SLICE_MS * 1_000_000
        try:
            while self._store.evict():
                if self._env.monotonic_ns() >= until_ns:
                    self._evicting = True
                    self._loop.call_later(2 * EXPIRY_SLICE_MS / 1000, self._evict)
                    break
        except (Error, OSError) as error:
            # A debug line is enough: writes are refused meanwhile, with an error that says why.
            self._store.damage.note(error)
            _logger.debug("nothing can be evicted now: %s", error)

    # -- checkpoints and syncs ---------------------------------------------------------------------

    def start_checkpoint(self) -> bool:
        """Start a checkpoint in the background. Return False if one is running already."""
        return not self._checkpoints.is_busy and self._store.start_checkpoint()

    def checkpoint(self, reply: Reply) -> Deferred:
        """Make a checkpoint. The Deferred then resolves to `reply`, or to an error."""
        deferred = Deferred()

        def answer(failure: Exception | None) -> None:
            self._node.settle(deferred, reply if failure is None else self._refusal(failure))

        self._checkpoints.share(self._store.checkpoint, answer)
        return deferred

    # -- backups and checks ------------------------------------------------------------------------

    def backup(self, name: str, answer: Callable[[Position], Reply]) -> Deferred:
        """Back up the store to a new directory; the reply is answer(the backup's position).

        name: the name of the new directory, inside --backup-dir.
        Raises CommandError: backups are off, one is running, or the server has no data yet.
        """
        root = self._settings.backup_dir
        if not root:
            raise CommandError("ERR backups are off: start the server with --backup-dir")
        return self.backup_to(f"{root}/{name}", answer)

    def backup_to(self, path: str, answer: Callable[[Position], Reply]) -> Deferred:
        """Like backup(), to any path. The caller must have checked that the client may name it."""
        from marram.storage.tools.backup import backup

        # A store without batches and without a covered time has never heard from its leader or its
        # primary.
        if not (self._store.last or self._store.covered_ms()):
            raise CommandError(
                "ERR this server has not joined its cluster or reached its primary yet, so its "
                "backup would be empty: back up another server, or wait until this one is ready"
            )

        def run() -> Reply:
            self._check_not_in_bucket(os.path.dirname(path))
            self.backups.check_disk(os.path.dirname(path))
            return answer(backup(self._store, path))

        return self._run("backup", run)

    def upload(self) -> Deferred:
        """Reply with Backups.upload_and_report(). Requests that wait share one upload."""
        deferred = Deferred()

        def finish(outcome: bytes | Exception) -> None:
            reply = self.backups.report(str(outcome)) if isinstance(outcome, Exception) else outcome
            self._node.settle(deferred, reply)

        self._uploads.share(self.backups.upload_and_report, finish)
        return deferred

    def verify(self, answer: Callable[[Report], Reply]) -> Deferred:
        """Check every byte of the store's files; the reply is answer(the report)."""
        from marram.storage.tools.verify import verify_store

        return self._run("verify", lambda: answer(verify_store(self._store)))

    def digest(self, at: str = "", time_ms: int = 0) -> Deferred:
        """Checksum all data; the reply is [the digest, the newest batch's mark, the time].

        at, time_ms: the mark and time from another server's reply, to compare with. The request
            fails unless this server is at that mark.
        """
        from marram.storage.tools.digest import digest_of

        def run() -> Reply:
            pin, mark = self._store.marked_snapshot()
            try:
                if at not in ("", str(mark)):
                    raise CommandError(f"ERR this server is at position {mark}, not at {at}")
                as_of_ms = time_ms or self._store.now_ms()
                digest = digest_of(self._store, pin, as_of_ms)
                return [str(each).encode() for each in (digest, mark, as_of_ms)]
            finally:
                self._store.release(pin)

        return self._run("verify", run)

    def compact(self, where: Range | None, answer: Callable[[str], Reply]) -> Deferred:
        """Compact the store; the reply is answer(a status line).

        where: a key range, or None for everything.
        Raises CommandError: compactions are paused, or a requested one is still running.
        """
        self.compaction.check()
        return self._run("compact", lambda: answer(self.compaction.run(where)))

    def count(self, counted: Counted) -> Deferred:
        """Count keys in the background; the reply is their number. Requests take turns."""
        deferred = Deferred()

        def finish(found: tuple[int, int] | Exception) -> None:
            if isinstance(found, Exception):
                self._node.settle(deferred, self._refusal(found))
                return
            # See rule reads-pass-stuck-writes.
            stuck = self._store.positions.stuck_writes()
            must_wait = stuck is None or stuck.touch(*counted.where)
            self._node.settle(deferred, found[0], found[1] if must_wait else 0)

        self._counts.do(lambda: count(self._store, counted), finish)
        return deferred

    @property
    def is_working(self) -> bool:
        """Whether a checkpoint, a backup, a verification or a requested compaction is running."""
        is_busy = any(work.is_busy for work in (self._uploads, *self._requested.values()))
        return is_busy or self.backups.figures()["running"] or self._store.generations.is_held()

    def _check_not_in_bucket(self, folder: str) -> None:
        """Raise InvalidArgument if the folder is the bucket of --backup-to, through a link.

        With a store in it, that bucket would be refused at the next start. The start cannot check
        this, because it must not wait for a mount that hangs.
        """
        # Look for the probe first, so that the bucket's mount cannot delay a backup to elsewhere.
        if self._settings.backup_to and self._store.env.exists(f"{folder}/{PROBE}"):
            # Only a server with a bucket has loaded this module (rule one-release-per-process).
            from marram.storage.bucket.objects import check_apart

            check_apart(self._settings.backup_to, folder, "backup_dir")

    def _run(self, name: str, job: Callable[[], Reply]) -> Deferred:
        """Reply with a background job's result. Raises CommandError if such a job is running."""
        if self._requested[name].is_busy:
            raise CommandError(f"ERR a {name} is already running")
        deferred = Deferred()

        def finish(outcome: Reply | Exception) -> None:
            reply = self._refusal(outcome) if isinstance(outcome, Exception) else outcome
            self._node.settle(deferred, reply)

        self._requested[name].do(job, finish)
        return deferred

    # -- waiting -----------------------------------------------------------------------------------

    def wait_committed(
        self, position: int, timeout_ms: int, answer: Callable[[bool], Reply]
    ) -> Answer:
        """Reply answer(True) once `position` is committed, or answer(False) on timeout.

        timeout_ms: 0 for no limit.
        """
        if not timeout_ms or self._store.committed >= position:
            # The listener then holds the reply until the position is committed.
            self._node.depend_on(position)
            return answer(True)
        store = self._store
        return self.wait_until(lambda: store.committed >= position, timeout_ms, answer)

    def wait_until(
        self, is_met: Callable[[], bool], timeout_ms: int, answer: Callable[[bool], Answer]
    ) -> Deferred:
        """Reply answer(True) once is_met(), or answer(False) on timeout.

        timeout_ms: 0 for no limit. answer(True) may itself return a Deferred.
        """
        deferred = self._waiting(timeout_ms, answer)
        store = self._store

        def look(again_s: float) -> None:
            if deferred.done:
                return
            if is_met():
                deferred.on_cancel = None
                self.settle_with(deferred, answer(True))
            elif store.failure is not None:
                self._node.settle(deferred, self._refusal(store.failure))
            else:
                later_s = min(2 * again_s, _POLL_MAX_S)
                self._loop.call_later(again_s, lambda: look(later_s))

        look(_POLL_MIN_S)
        return deferred

    def settle_with(self, deferred: Deferred, reply: Answer) -> None:
        """Resolve a deferred with a reply, or with that of another deferred once it is there."""
        if isinstance(reply, Deferred):
            reply.on_done(lambda value: self._node.settle(deferred, value))
        else:
            self._node.settle(deferred, reply)

    def wait_synced(self, timeout_ms: int, answer: Callable[[bool], Reply]) -> Answer:
        """Reply answer(True) once all earlier writes are on disk, whatever the durability."""
        if self._store.options.durability == "sync":
            return self.wait_committed(self._store.last, timeout_ms, answer)
        deferred = self._waiting(timeout_ms, answer)

        def synced(failure: Exception | None) -> None:
            self._node.settle(deferred, answer(True) if failure is None else self._refusal(failure))

        self._syncs.share(self._store.sync, synced)
        return deferred

    def sleep(self, duration_ms: int, answer: Callable[[bool], Reply]) -> Deferred:
        """Reply answer(False) after a delay. With 0, wait until CLIENT UNBLOCK."""
        return self._waiting(duration_ms, answer)

    def _waiting(self, timeout_ms: int, answer: Callable[[bool], Answer]) -> Deferred:
        """A deferred that ends by timeout, or by CLIENT UNBLOCK."""
        deferred = Deferred()

        def cancel(with_error: bool) -> None:
            self.settle_with(deferred, ErrorReply(UNBLOCKED) if with_error else answer(False))

        deferred.on_cancel = cancel
        if timeout_ms:
            ends_ns = self._env.monotonic_ns() + timeout_ms * 1_000_000

            def look() -> None:
                left_ns = ends_ns - self._env.monotonic_ns()
                if left_ns > 0 and not deferred.done:  # an event loop's timer may fire early
                    self._loop.call_later(left_ns / 1e9, look)
                else:
                    cancel(False)

            timer = self._loop.call_later(timeout_ms / 1000, look)
            deferred.on_done(lambda _: timer.cancel())
        return deferred

    def _refusal(self, failure: BaseException) -> ErrorReply:
        if isinstance(failure, StoreFull | StoreFailed):
            return ErrorReply(f"MISCONF {failure}")
        if isinstance(failure, CommandError):
            return ErrorReply(str(failure))
        self._store.damage.note(failure)
        if isinstance(failure, Corruption):
            return ErrorReply(f"CORRUPTION {failure}")
        _logger.error("background work failed: %s", failure)
        code = "IOERR" if isinstance(failure, OSError) else "ERR"
        return ErrorReply(f"{code} {failure}")
