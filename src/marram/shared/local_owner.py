"""A process that is alone in a shared directory: it has the store itself, until another one comes.

It listens on owner.sock, as a background owner does, but never answers. One thread sleeps on that
socket. When a visitor connects, the thread hands the store over:

    1. it starts a background owner, which inherits the socket and loads its modules. Meanwhile
       this process goes on, and makes a checkpoint if its log is long. The visitor waits in the
       socket's queue
    2. the owner reports LOADED
    3. once no exclusive transaction is open, the store refuses new calls with Moved, syncs its log,
       and unlocks the directory
    4. the thread closes a pipe, on which the owner opens the store and answers the visitor

If this process is killed after step 1, the pipe closes too, and the owner goes on. If no owner can
be started, the visitors get the reason, and this process keeps the store.

The thread also gives the store up, without a successor, if the store has failed, its handles were
garbage collected, or new processes could no longer find this one (owner.py says when). The next
call then opens what is there.

Not here: when a process opens the store itself (sharing.py), and the handles (handle.py).
Threading: any thread. `_lock` serializes the ways in which it ends; `store` is read without it.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict
from importlib import import_module
from typing import Final, Protocol

from marram.errors import ConnectionLost, Error, Locked
from marram.foundation.env import posix_env
from marram.foundation.env.file import NO_FD
from marram.foundation.env.kernel import FileWatch
from marram.foundation.env.layout import OWNER_LOCK, OWNER_LOG, OWNER_SOCKET
from marram.foundation.env.presence import Presence
from marram.foundation.env.processes import Descriptor, LockFile, pipe
from marram.shared.place import (
    ALONE,
    CANNOT_SHARE,
    LOADED,
    OWNER_ENDED,
    START_TRIES,
    encode_info,
    launch_owner,
)
from marram.storage.engines.choice import MEMORY
from marram.storage.store.store import Store
from marram.storage.store.write_lock import Ticket, write_lock_of

_logger = logging.getLogger("marram.store")

_CHECK_MS: Final = 1000  # how often the thread checks the store, and without inotify the files
_SHORT_LOG_BYTES: Final = 256 << 10  # replayed in about 3 ms
_DATA_PER_LOG: Final = 32  # a log this much smaller than the data adds a tenth to the opening
_CHECKPOINT_MAX_BYTES: Final = 1 << 30  # a larger one would keep the visitor waiting for too long


def needs_checkpoint(store: Store) -> bool:
    """Whether a checkpoint before a move is worth it: calls pause while the log is replayed."""
    stats = store.stats()
    rewritten_bytes = stats["data_bytes"] if stats["engine"] == MEMORY else 0
    return bool(
        stats["log"]["bytes"] > max(_SHORT_LOG_BYTES, rewritten_bytes // _DATA_PER_LOG)
        and rewritten_bytes <= _CHECKPOINT_MAX_BYTES
        and not stats["history"]["followers"]  # a watch may still need the log on the other side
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


class LocalOwner:
    """Keeps a shared directory's store in this process.

    store: None from the moment at which it is handed over, given up or closed.
    """

    def __init__(self, store: Store, listener: Descriptor, linger_s: float, users: Users) -> None:
        """Take over the open store, and the socket that listens at owner.sock. Raises OSError.

        linger_s: for the background owner (owner.py).
        """
        self.store: Store | None = store
        self._directory = store.directory
        # Resolved now, because a symbolic link in the path may point elsewhere by the end.
        self._socket_path = f"{os.path.realpath(store.directory)}/{OWNER_SOCKET}"
        self.options = {**asdict(store.options), "engine": store.engine.name}
        self._listener = listener
        self._linger_s = linger_s
        self._users = users
        self._lock = threading.RLock()
        self._has_successor = False  # a background owner has inherited the socket
        store.set_address(f"resp=unix:{store.directory}/{OWNER_SOCKET}")
        with ExitStack() as opened:
            self._info = opened.enter_context(closing(LockFile(f"{store.directory}/{OWNER_LOCK}")))
            self._info.write(encode_info({**self.options, ALONE: posix_env().pid()}))
            self._ended, self._end_pipe = opened.enter_context(pipe())
            posix_env().start("marram-share", self._watch)
            self._opened = opened.pop_all()

    def close(self) -> None:
        """Close the store, unless it was handed over. Raises what Store.close() raises."""
        self._end(Store.close)

    def check(self) -> None:
        """Give the store up if it has failed, is unused, or new processes might not find it.

        Once this returns, `store` is either usable, or None with the directory unlocked.
        """
        with self._lock:
            store = self.store
            if store is None:
                return
            if store.failure is not None or not (
                self._users.is_used() and self._info.is_as_written()
            ):
                self.give_up()

    def at_exit(self) -> None:
        """The process is ending with the store open: sync it, and leave no socket behind."""
        with self._lock, suppress(Error):
            if self.store is not None:
                self._remove_socket()
                self.store.sync()

    def give_up(self) -> None:
        """Unlock the directory. Calls of the handles raise Moved, and find the store again."""
        with self._lock, suppress(OSError):  # rule options-hold; check_options() is the fallback
            if self.store is not None and self._users.is_used() and self._info.is_as_written():
                self._users.presence.show()
        try:
            self._end(Store.hand_over)
        except (Error, OSError) as error:  # the directory is unlocked all the same
            _logger.error("%s could not be closed cleanly: %s", self._directory, error)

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
                self._listener.close()
                self._end_pipe.close()  # wakes the thread

    def _remove_socket(self) -> None:
        if not self._has_successor and self._info.is_as_written():  # else it is another's
            with suppress(FileNotFoundError):
                posix_env().remove(self._socket_path)

    # -- the thread ------------------------------------------------------------------------------

    def _watch(self) -> None:
        """Sleep until a visitor comes, owner.lock changes, or the store is closed."""
        poll, listener_fd = select.poll(), self._listener.fd
        try:
            with closing(FileWatch(f"{self._directory}/{OWNER_LOCK}")) as watch:
                for fd in {listener_fd, self._ended.fd, watch.fd} - {NO_FD}:
                    poll.register(fd, select.POLLIN)
                ready: dict[int, int] = {}
                while True:
                    if watch.fd in ready:
                        watch.clear()
                    self.check()
                    if self.store is not None and listener_fd in ready:
                        self._let_visitors_in()
                    if self.store is None:
                        return
                    ready = dict(poll.poll(_CHECK_MS))
        finally:
            self.give_up()  # after a bug here: no visitor would be let in any more
            self._opened.close()

    def _let_visitors_in(self) -> None:
        """Hand the store over to a background owner; if none starts, send the visitors away."""
        hand_back_s = self._users.hand_back_s()
        for tries_left in reversed(range(START_TRIES)):
            try:
                self._start_successor(hand_back_s)
            except (Error, OSError) as error:
                with self._lock:
                    self._has_successor = False
                    if self.store is not None:
                        if tries_left and isinstance(error, OWNER_ENDED):
                            continue
                        self._refuse_visitors(str(error))
            return

    def _start_successor(self, hand_back_s: float) -> None:
        with pipe() as (status, tells), pipe() as (waits_for, _):
            with self._lock:
                if self.store is None:
                    return
                arguments = {"waits_for": waits_for.fd, "hand_back_s": hand_back_s}
                launch_owner(
                    self._directory, self._listener, tells, self._linger_s, self.options,
                    arguments, waits_for,
                )  # fmt: skip
                self._has_successor = True
            tells.close()  # so that the pipe is closed if the owner dies
            import_module("marram.api.client.sync")  # now, and not while calls are waiting
            self._shorten_log()
            if os.read(status.fd, len(LOADED)) != LOADED:
                raise ConnectionLost(f"the owner ended while it started; see {OWNER_LOG}")
            self._hand_over_when_unlocked()

    def _hand_over_when_unlocked(self) -> None:
        """Hold the write lock for the move, because an exclusive transaction must not conflict."""
        while (store := self.store) is not None:
            lock, ticket = write_lock_of(store.env, store.writer), Ticket(True)
            try:
                with suppress(Locked):
                    lock.acquire(ticket, _CHECK_MS / 1000)
                    self.give_up()
            finally:
                lock.give_back(ticket)
            self.check()

    def _shorten_log(self) -> None:
        store = self.store
        with suppress(Error):  # closed, or the disk is full: the move just takes longer
            if store is not None and needs_checkpoint(store):
                store.checkpoint()

    def _refuse_visitors(self, reason: str) -> None:
        """Send an error reply to every connection in the socket's queue, and close it."""
        _logger.warning("%s cannot be shared with another process: %s", self._directory, reason)
        reply = b"-%s %s\r\n" % (CANNOT_SHARE, " ".join(reason.split()).encode(errors="replace"))
        visitors = []  # all are taken first, so that one which comes back gets a new attempt
        with socket.socket(fileno=os.dup(self._listener.fd)) as listener:
            listener.setblocking(False)
            with suppress(OSError):  # the queue is empty, or there are no descriptors left
                while True:
                    visitors.append(listener.accept()[0])
        for visitor in visitors:
            with visitor, suppress(OSError):
                visitor.sendall(reply)
