"""Hosts a shared directory's store in this process, until another process needs it too.

This process listens on owner.sock, as a background owner does, but serves no requests. The watcher
thread (watcher.py) waits on that socket. When another process (a *visitor*) connects, a job on its
own thread hands the store over:

    1. it starts a background owner, which inherits the socket and loads its modules. Meanwhile
       this process goes on, and makes a checkpoint if its log is long. The visitor waits in the
       socket's queue
    2. the owner reports LOADED
    3. the store refuses new calls with Moved, syncs its log, and unlocks the directory. If an
       exclusive transaction does not end at once, its lock moves along (moved_lock.py)
    4. the job closes a pipe, on which the owner opens the store and answers the visitor

If this process is killed after step 1, the pipe closes too, and the owner goes on. If no owner can
be started, the visitors get the reason, and this process keeps the store.

A job also releases the store, without starting an owner, if the store has failed, its handles were
garbage collected, or new processes could no longer find this process (owner.py says when). The next
call then opens the directory again. Another job syncs the log for durability="interval", so that an
idle store needs no thread of its own.

Not here: when a process opens the store itself (sharing.py), and the handles (handle.py).
Threading: any thread. `_lock` serializes closing and handing over; `store` is read without it.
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
from marram.storage.engines.choice import MEMORY
from marram.storage.store.store import Store
from marram.storage.store.write.write_lock import Ticket

_logger = logging.getLogger("marram.store")

# A waiting job checks this often whether the store was closed.
_LOOK_S: Final = 0.05
# Before the store moves, an exclusive transaction gets this long to end.
_TRANSACTION_S: Final = 0.1
_JOIN_S: Final = 5.0
_STARTING: Final = "it is starting a background owner"
# A log up to this size is replayed in about 3 ms, so it needs no checkpoint before a move.
_SHORT_LOG_BYTES: Final = knob("shared.local_host.short_log_bytes", 256 << 10)
# A log of 1/32 of the data's size makes opening only 10 % slower, so it needs no checkpoint either.
_DATA_PER_LOG: Final = 32
# No checkpoint above this size is made before a move: the connecting process would wait too long.
_CHECKPOINT_MAX_BYTES: Final = knob("shared.local_host.checkpoint_max_bytes", 1 << 30)


def needs_checkpoint(store: Store) -> bool:
    """Whether to make a checkpoint before a move, to shorten the pause for replaying the log."""
    stats = store.stats()
    rewritten_bytes = stats["data_bytes"] if stats["engine"] == MEMORY else 0
    return bool(
        stats["log"]["bytes"] > max(_SHORT_LOG_BYTES, rewritten_bytes // _DATA_PER_LOG)
        and rewritten_bytes <= _CHECKPOINT_MAX_BYTES
        and not store.checkpointer.is_resting()
        # A checkpoint could remove logs that a change feed needs after the move. Only watches
        # with a file of their own keep their logs at the next owner.
        and all(name.startswith(OWNER_WATCH) for name in stats["history"]["followers"])
    )


class Users(Protocol):
    """The handles of this process on the directory."""

    presence: Presence

    def is_used(self) -> bool:
        """Whether any of the handles is still open."""
        ...

    def hand_back_s(self) -> float:
        """Record a hand-over; return how long the new owner must wait before handing back."""
        ...


class _Job:
    """A restartable background job. Each run gets a new thread."""

    def __init__(self, name: str) -> None:
        self.is_running = False
        self._name = name
        self._task: Task | None = None
        self._thread_id = 0

    def start(self, work: Callable[[], None], then: Callable[[], None] = lambda: None) -> None:
        """Run work() on a new thread, unless the job is still running.

        then: called after work(), when the job can already be started again.
        """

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
            except RuntimeError:
                # No thread can be started, so do the work on the watcher's thread. That delays the
                # other directories.
                run()

    def join(self) -> None:
        """Wait up to _JOIN_S for the job to end.

        The timeout prevents a deadlock if a finalizer on the job's thread needs the caller's lock.
        """
        if self._task is not None and self._thread_id != threading.get_ident():
            self._task.join(_JOIN_S)


class LocalHost:
    """Keeps a shared directory's store in this process. Implements watcher.Watched.

    store: the open store; None once it is handed over, given up or closed.
    """

    def __init__(
        self, store: Store, listener: Descriptor | None, linger_s: float, users: Users
    ) -> None:
        """Take over the open store, and the socket that listens at owner.sock. Raises OSError.

        listener: None if sockets are not available. No other process can connect then.
        linger_s: passed to the background owner at a hand-over (owner.py).
        """
        self.store: Store | None = store
        # Keep our own reference to the write lock: a transaction may still hold it after the store
        # has been handed over.
        self.write_lock = store.writer.get_write_lock()
        self.options = {**asdict(store.options), "engine": store.engine.name}
        self._directory = store.directory
        # Resolve the path now, because a symbolic link in it may change while the store is open.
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
        # Sync twice per interval, because a writer has to do the sync itself if the last sync is a
        # whole interval old.
        self._sync_every_ns, self._sync_at_ns = store.options.sync_within_ns // 2, 0
        store.logs.stop_syncing()
        store.set_address(f"resp=unix:{store.directory}/{OWNER_SOCKET}")
        self._write_info({})
        # Hold the lock, so that a job that starts at once waits until `_watcher` is set.
        with self._lock:
            self._watcher = watch(self, f"{self._real_path}/{OWNER_LOCK}")

    def close(self) -> None:
        """Close the store, if it is still here. Raises as Store.close()."""
        try:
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
                self.give_up()

    def give_up(self) -> None:
        """Close the store and unlock the directory, while the handles stay open.

        Their next calls get Moved internally, and then locate or reopen the store.
        """
        # Do nothing in a forked child, which gets here when an inherited greenlet is killed.
        if self._forks != fork_count():
            return
        # Signal that this process still has handles, so that the next owner keeps the options (rule
        # options-hold). If that fails, check_options() detects a change later.
        with self._lock, suppress(OSError):
            if self.store is not None and self._users.is_used() and self._is_info_as_written():
                self._users.presence.show()
        try:
            self._end(Store.hand_over)
        except (Error, OSError) as error:
            # hand_over() unlocks the directory even if it fails, so only log the error.
            _logger.error("%s could not be closed cleanly: %s", self._directory, error)

    def at_exit(self) -> None:
        """Sync the store and remove owner.sock, if the process exits with the store still open."""
        with self._lock, suppress(Error):
            if self.store is not None:
                self._remove_socket()
                self.store.sync()

    def _has_to_go(self) -> bool:
        store = self.store
        return store is not None and not (
            store.failure is None and self._users.is_used() and self._is_info_as_written()
        )

    def _end(self, end: Callable[[Store], None]) -> None:
        with self._lock:
            store, self.store = self.store, None
            if store is None:
                return
            try:
                end(store)
            finally:
                # Remove the socket only after the store is closed, so that a process that finds no
                # socket also finds the directory unlocked.
                self._remove_socket()
                if self._listener is not None:
                    self._listener.close()
                self._watcher.remove(self)

    def _remove_socket(self) -> None:
        # Leave owner.sock alone if a background owner has inherited it, or another process has
        # taken the directory over.
        if not self._has_successor and self._is_info_as_written():
            remove_socket(self._real_path)

    # -- owner.lock, which is not kept open, to save a descriptor ----------------------------------

    def _write_info(self, more: dict[str, object]) -> None:
        with closing(LockFile(f"{self._real_path}/{OWNER_LOCK}")) as file:
            file.write(encode_info({**self.options, ALONE: posix_env().pid(), **more}))
        # Read the file's status after closing it, because Windows may update the mtime on close.
        self._written = self._info_state()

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
        """Write to owner.lock what connecting processes are waiting for. "" clears that status."""
        with self._lock, suppress(OSError):
            if self.store is not None and self._is_info_as_written():
                self._write_info({STEP: step})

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
        # On an OSError, sync() has already stopped the store, and later calls report that.
        with self._lock, suppress(OSError):
            if self.store is not None and self.store.failure is None:
                self.store.logs.sync()

    def _wake_watcher(self) -> None:
        # This method defers the lookup of `_watcher`, which may not be set yet at the first look().
        self._watcher.wake()

    def _attend(self) -> None:
        try:
            with self._lock:
                self.check()
                # Check again for a pending connection. The watcher may have seen an earlier socket
                # that had the same descriptor number.
                listener = None if self.store is None else self._listener
                if listener is None or not wait_readable([listener.fd], 0):
                    return
            self._let_visitors_in(listener)
        except BaseException:
            # After an unexpected error, release the store, or other processes could never get in.
            self.give_up()
            raise

    def _let_visitors_in(self, listener: Descriptor) -> None:
        """Hand the store over to a background owner. If none starts, refuse the connections."""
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
            # Close our copies of the owner's ends, so that we get EOF if the owner dies.
            tells.close()
            owners_end.close()
            self._shorten_log()
            while not wait_readable([status.fd], _LOOK_S):
                if self.store is None:
                    return
            if status.read(len(LOADED)) != LOADED:
                raise ConnectionLost(f"the owner ended while it started; see {OWNER_LOG}")
            if not self._hand_over_if_unlocked() and self._hand_over_with_lock(own_end):
                unless_moved.pop_all()
                lets_go.write(LOCKED)

    def _hand_over_if_unlocked(self) -> bool:
        """Give the store up, unless an exclusive transaction is still open after _TRANSACTION_S.

        Returns True if this process no longer owns the store.
        """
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
        """Hand the store over, even during an exclusive transaction.

        Returns True if a transaction still holds the write lock. Its MovedLock then owns `own_end`.
        """
        store = self.store
        if store is None:
            return False
        self.write_lock.successor = MovedLock(self._directory, own_end)
        self.give_up()
        return store.has_moved and store.writer.is_locked

    def _shorten_log(self) -> None:
        store = self.store
        # If the checkpoint fails, as on a full disk, the move only takes longer.
        with suppress(Error):
            if store is not None and needs_checkpoint(store):
                self._tell_visitors("it is writing a checkpoint, which shortens the move")
                store.checkpoint()
                self._tell_visitors(_STARTING)

    def _refuse_visitors(self, listener: Descriptor, reason: str) -> None:
        """Send an error reply to every connection in the socket's queue, and close it."""
        _logger.warning("%s cannot be shared with another process: %s", self._directory, reason)
        reply = b"-%s %s\r\n" % (CANNOT_SHARE, " ".join(reason.split()).encode(errors="replace"))
        # Accept all pending connections before refusing any, so that a process that reconnects at
        # once triggers a new attempt to start an owner.
        visitors = []
        with listener.socket() as queue:
            queue.setblocking(False)
            # accept() raises when the backlog is empty, or when no file descriptors are left.
            with suppress(OSError):
                while True:
                    visitors.append(queue.accept()[0])
        refuse(listener, visitors, reply)
