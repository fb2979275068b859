"""A process that is alone in a shared directory: it has the store itself, until another one comes.

It listens on owner.sock, as a background owner does, but never answers. The process's watcher
(watcher.py) sleeps on that socket. When a visitor connects, a job hands the store over:

    1. it starts a background owner, which inherits the socket and loads its modules. Meanwhile
       this process goes on, and makes a checkpoint if its log is long. The visitor waits in the
       socket's queue
    2. the owner reports LOADED
    3. the store refuses new calls with Moved, syncs its log, and unlocks the directory. If an
       exclusive transaction does not end at once, its lock moves along (moved_lock.py)
    4. the job closes a pipe, on which the owner opens the store and answers the visitor

If this process is killed after step 1, the pipe closes too, and the owner goes on. If no owner can
be started, the visitors get the reason, and this process keeps the store.

A job also gives the store up, without a successor, if the store has failed, its handles were
garbage collected, or new processes could no longer find this one (owner.py says when). The next
call then opens what is there. Another job syncs the log for durability="interval", so that an idle
store has no thread of its own.

Not here: when a process opens the store itself (sharing.py), and the handles (handle.py).
Threading: any thread. `_lock` serializes the ways in which it ends; `store` is read without it.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from typing import Final, Protocol

from marram.errors import ConnectionLost, Error, Locked
from marram.foundation.env import posix_env
from marram.foundation.env.api import Task
from marram.foundation.env.file import NO_FD
from marram.foundation.env.forks import fork_count
from marram.foundation.env.layout import OWNER_LOCK, OWNER_LOG, OWNER_SOCKET, OWNER_WATCH
from marram.foundation.env.paths import resolved
from marram.foundation.env.polling import wait_readable
from marram.foundation.env.presence import Presence
from marram.foundation.env.processes import Descriptor, LockFile, pipe, refuse, socket_pair
from marram.foundation.knobs import knob
from marram.shared.backup_plans import NEXT_BACKUP, entry
from marram.shared.connect import (
    ALONE,
    CANNOT_SHARE,
    LOADED,
    OWNER_ENDED,
    START_TRIES,
    STEP,
    encode_info,
    launch_owner,
    remove_socket,
)
from marram.shared.moved_lock import LOCKED, MovedLock
from marram.shared.watcher import watch
from marram.storage.bucket.plan import BackupPlan, lack_text
from marram.storage.engines.choice import MEMORY
from marram.storage.store.store import Store
from marram.storage.store.write.write_lock import Ticket

_logger = logging.getLogger("marram.store")

_LOOK_S: Final = 0.05  # how often a job that waits checks whether the store was closed
_TRANSACTION_S: Final = 0.1  # how long an exclusive transaction gets to end before a move
_JOIN_S: Final = 5.0
_STARTING: Final = "it is starting a background owner"
_UPLOADING: Final = "it is closing the store, and waits for its bucket"
# Such a log is replayed in about 3 ms.
_SHORT_LOG_BYTES: Final = knob("shared.local_host.short_log_bytes", 256 << 10)
_DATA_PER_LOG: Final = 32  # a log this much smaller than the data adds a tenth to the opening
# A larger checkpoint would keep the visitor waiting for too long.
_CHECKPOINT_MAX_BYTES: Final = knob("shared.local_host.checkpoint_max_bytes", 1 << 30)


def needs_checkpoint(store: Store) -> bool:
    """Whether a checkpoint before a move is worth it: calls pause while the log is replayed."""
    stats = store.stats()
    rewritten_bytes = stats["data_bytes"] if stats["engine"] == MEMORY else 0
    return bool(
        stats["log"]["bytes"] > max(_SHORT_LOG_BYTES, rewritten_bytes // _DATA_PER_LOG)
        and rewritten_bytes <= _CHECKPOINT_MAX_BYTES
        and not store.checkpointer.is_resting()
        # A feed may still need the log on the other side. These hold it there by themselves.
        and all(
            name.startswith(("backup to ", OWNER_WATCH)) for name in stats["history"]["followers"]
        )
    )


class Users(Protocol):
    """The handles of this process on the directory."""

    presence: Presence

    def is_used(self) -> bool:
        """Whether there is one left."""
        ...

    def hand_back_s(self) -> float:
        """Record a hand-over; return how long its owner is to wait before it hands back."""
        ...


class _Job:
    """Work that runs on a thread of its own each time that it is started."""

    def __init__(self, name: str) -> None:
        self.is_running = False
        self._name = name
        self._task: Task | None = None
        self._thread_id = 0

    def start(self, work: Callable[[], None], then: Callable[[], None] = lambda: None) -> None:
        """Call work(), unless it is still running; and then(), once it can be started again."""

        def run() -> None:
            self._thread_id = threading.get_ident()
            try:
                work()
            finally:
                self.is_running, self._thread_id = False, 0
                then()

        if not self.is_running:
            self.is_running = True
            try:
                self._task = posix_env().start(self._name, run)
            except RuntimeError:  # no more threads: the other directories have to wait
                run()

    def join(self) -> None:
        """Wait for its end. The limit is for a finalizer in it that needs the caller's lock."""
        if self._task is not None and self._thread_id != threading.get_ident():
            self._task.join(_JOIN_S)


class LocalHost:
    """Keeps a shared directory's store in this process. It is Watched (watcher.py).

    store: None from the moment at which it is handed over, given up or closed.
    """

    def __init__(
        self,
        store: Store,
        listener: Descriptor | None,
        linger_s: float,
        users: Users,
        backup: BackupPlan | None,
    ) -> None:
        """Take over the open store, and the socket that listens at owner.sock. Raises OSError.

        listener: None where sockets are not available. No visitor can come then.
        linger_s: for the background owner (owner.py).
        backup: the plan that the store's backup follows, and that owner's will.
        """
        self.backup = backup
        self.store: Store | None = store
        self.write_lock = store.writer.get_write_lock()  # it may be held after a hand-over, too
        self.options = {**asdict(store.options), "engine": store.engine.name}
        self._directory = store.directory
        # Resolved now, because a symbolic link in the path may point elsewhere by the end.
        self._real_path = resolved(store.directory)
        self._listener = listener
        if listener is not None:
            listener.is_polled = True
        self._linger_s = linger_s
        self._users = users
        self._forks = fork_count()
        self._lock = threading.RLock()
        self._has_successor = False  # a background owner has inherited the socket
        self._moving, self._syncing = _Job("marram-move"), _Job("marram-sync")
        # Twice an interval: a writer that finds the last sync a whole interval old syncs by itself.
        self._sync_every_ns, self._sync_at_ns = store.options.sync_within_ns // 2, 0
        store.logs.stop_syncing()
        store.set_address(f"resp=unix:{store.directory}/{OWNER_SOCKET}")
        self._write_info({})
        with self._lock:  # a job that starts at once needs _watcher
            self._watcher = watch(self, f"{self._real_path}/{OWNER_LOCK}")

    def close(self) -> None:
        """Close the store, if it is still here. Raises as Store.close()."""
        try:
            if self.backup is not None:
                self._tell_visitors(_UPLOADING)
            self._end(Store.close)
        finally:
            self._moving.join()
            self._syncing.join()

    def check(self) -> None:
        """Give the store up if it has failed, is unused, or new processes might not find it.

        Once this returns, `store` is either usable, or None with the directory unlocked.
        """
        with self._lock:
            if self._has_to_go():
                self._upload_if_unused()
                self.give_up()

    def give_up(self) -> None:
        """Unlock the directory. Calls of the handles raise Moved, and find the store again."""
        if self._forks != fork_count():  # a greenlet of the parent is being ended in its child
            return
        with self._lock, suppress(OSError):  # rule options-hold; check_options() is the fallback
            if self.store is not None and self._users.is_used() and self._is_info_as_written():
                self._users.presence.show()
        try:
            self._end(Store.hand_over)
        except (Error, OSError) as error:  # the directory is unlocked all the same
            _logger.error("%s could not be closed cleanly: %s", self._directory, error)

    def at_exit(self) -> None:
        """The process is ending with the store open: sync it, and leave no socket behind."""
        with self._lock, suppress(Error):
            if self.store is not None:
                self._remove_socket()
                self.store.sync()

    def _has_to_go(self) -> bool:
        store = self.store
        return store is not None and not (
            store.failure is None and self._users.is_used() and self._is_info_as_written()
        )

    def _upload_if_unused(self) -> None:
        """Upload the rest if the handles were garbage collected: no next call will do that."""
        backup = None if self.store is None or self._users.is_used() else self.store.backup
        if backup is not None and (why := backup.upload_now()):
            _logger.error("%s", lack_text(backup.figures()["url"], why))

    def _end(self, end: Callable[[Store], None]) -> None:
        with self._lock:
            store, self.store = self.store, None
            if store is None:
                return
            try:
                end(store)
            finally:
                # Only now, so that a process which finds no socket finds the directory unlocked.
                self._remove_socket()
                if self._listener is not None:
                    self._listener.close()
                self._watcher.remove(self)

    def _remove_socket(self) -> None:
        if not self._has_successor and self._is_info_as_written():  # else it is another's
            remove_socket(self._real_path)

    # -- owner.lock, which is not kept open, to save a descriptor ----------------------------------

    def _write_info(self, more: dict[str, object]) -> None:
        more = {**entry(self.backup), **more}
        with closing(LockFile(f"{self._real_path}/{OWNER_LOCK}")) as file:
            file.write(encode_info({**self.options, ALONE: posix_env().pid(), **more}))
        self._written = self._info_state()  # only now: Windows may set the time at the close

    def _is_info_as_written(self) -> bool:
        """Whether owner.lock is where it was, and no other process has written to it."""
        try:
            return self._info_state() == self._written
        except OSError:
            return False

    def _info_state(self) -> tuple[int, int, int, int]:
        status = os.stat(f"{self._real_path}/{OWNER_LOCK}")
        return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns

    def _tell_visitors(self, step: str) -> None:
        """Note in owner.lock why they are waiting; "" once they are not."""
        with self._lock, suppress(OSError):
            if self.store is not None and self._is_info_as_written():
                self._write_info({STEP: step, **entry(self.backup if step else None, NEXT_BACKUP)})

    # -- on the watcher's thread -------------------------------------------------------------------

    @property
    def listener_fd(self) -> int:
        """See Watched."""
        listener = None if self._moving.is_running or self.store is None else self._listener
        return NO_FD if listener is None else listener.fd

    def look(self, *, is_visited: bool) -> None:
        """See Watched."""
        if is_visited or self._has_to_go():
            self._moving.start(self._attend, self._wake_watcher)

    def sync_if_due(self, now_ns: int) -> int | None:
        """See Watched. Stores with the same interval are due together, which saves wake-ups."""
        store, every_ns = self.store, self._sync_every_ns
        if store is None or not every_ns:
            return None
        if now_ns >= self._sync_at_ns:
            self._sync_at_ns = (now_ns // every_ns + 1) * every_ns
            log = store.group_commit.log
            if log.synced < log.end:
                self._syncing.start(self._sync)
        return self._sync_at_ns

    # -- the jobs ----------------------------------------------------------------------------------

    def _sync(self) -> None:
        with self._lock, suppress(OSError):  # it has stopped the store
            if self.store is not None and self.store.failure is None:
                self.store.logs.sync()

    def _wake_watcher(self) -> None:
        self._watcher.wake()  # not looked up earlier: the first look() may come during __init__()

    def _attend(self) -> None:
        try:
            with self._lock:
                self.check()
                # Asked again: the watcher may have seen an earlier socket with the same number.
                listener = None if self.store is None else self._listener
                if listener is None or not wait_readable([listener.fd], 0):
                    return
            self._let_visitors_in(listener)
        except BaseException:  # a bug here: no visitor would be let in any more
            self.give_up()
            raise

    def _let_visitors_in(self, listener: Descriptor) -> None:
        """Hand the store over to a background owner; if none starts, send the visitors away."""
        hand_back_s = self._users.hand_back_s()
        for tries_left in reversed(range(START_TRIES)):
            try:
                self._start_successor(listener, hand_back_s)
            except (Error, OSError) as error:
                with self._lock:
                    self._has_successor = False
                    if self.store is not None:
                        if tries_left and isinstance(error, OWNER_ENDED):
                            continue
                        self._tell_visitors("")
                        self._refuse_visitors(listener, str(error))
            return

    def _start_successor(self, listener: Descriptor, hand_back_s: float) -> None:
        self._tell_visitors(_STARTING)
        with ExitStack() as opened:
            status, tells = opened.enter_context(pipe())
            waits_for, lets_go = opened.enter_context(pipe())
            unless_moved = opened.enter_context(ExitStack())
            own_end, owners_end = map(unless_moved.enter_context, socket_pair())
            lets_go.write(b"%d" % owners_end.fd)
            with self._lock:
                if self.store is None:
                    return
                arguments = {"waits_for": waits_for.fd, "hand_back_s": hand_back_s}
                launch_owner(
                    self._real_path,
                    listener,
                    tells,
                    self._linger_s,
                    self.options,
                    arguments,
                    waits_for,
                    owners_end,
                )
                self._has_successor = True
            tells.close()  # so that the pipe and the socket are closed if the owner dies
            owners_end.close()
            self._shorten_log()
            while not wait_readable([status.fd], _LOOK_S):
                if self.store is None:
                    return
            report = status.read(len(LOADED + LOCKED))
            if not report.startswith(LOADED):
                raise ConnectionLost(f"the owner ended while it started; see {OWNER_LOG}")
            while not self._hand_over_if_unlocked():
                if report.endswith(LOCKED) and self._hand_over_with_lock(own_end):
                    unless_moved.pop_all()
                    lets_go.write(LOCKED)
                    return
                self._tell_visitors("it is in an exclusive transaction")  # the owner is of 0.3
                self.check()

    def _hand_over_if_unlocked(self) -> bool:
        """Return False if an exclusive transaction goes on; else the store is here no longer."""
        if self.store is None:
            return True
        lock, ticket = self.write_lock, Ticket(True)
        try:
            lock.acquire(ticket, _TRANSACTION_S)
            self.give_up()
        except Locked:
            return False
        finally:
            lock.give_back(ticket)
        return True

    def _hand_over_with_lock(self, own_end: Descriptor) -> bool:
        """Hand the store over; return whether a transaction has the lock, and now owns own_end."""
        store = self.store
        if store is None:
            return False
        self.write_lock.successor = MovedLock(self._directory, own_end)
        self.give_up()
        return store.has_moved and store.writer.is_locked

    def _shorten_log(self) -> None:
        store = self.store
        with suppress(Error):  # closed, or the disk is full: the move just takes longer
            if store is not None and needs_checkpoint(store):
                self._tell_visitors("it is writing a checkpoint, which shortens the move")
                store.checkpoint()
                self._tell_visitors(_STARTING)

    def _refuse_visitors(self, listener: Descriptor, reason: str) -> None:
        """Send an error reply to every connection in the socket's queue, and close it."""
        _logger.warning("%s cannot be shared with another process: %s", self._directory, reason)
        reply = b"-%s %s\r\n" % (CANNOT_SHARE, " ".join(reason.split()).encode(errors="replace"))
        visitors = []  # all are taken first, so that one which comes back gets a new attempt
        with listener.socket() as queue:
            queue.setblocking(False)
            with suppress(OSError):  # the queue is empty, or there are no descriptors left
                while True:
                    visitors.append(queue.accept()[0])
        refuse(listener, visitors, reply)
