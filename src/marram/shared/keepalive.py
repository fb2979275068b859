"""Keeps an owner running, for programs that have only a URL and so cannot start one.

A keeper is a thread with an idle connection, so the owner neither exits nor hands the store back.
When that connection ends, the keeper connects again, which starts the next owner.

Many programs give up at the first refused connection. So a keeper that starts an owner keeps a copy
of the owner's listening socket. If that owner is killed, clients wait in the socket's backlog, and
the next owner inherits the socket. The keeper detects the owner's exit by EOF on a pipe that only
the owner has open. If the keeper does not start the next owner on that socket, it closes its copy
before it reconnects. Otherwise it would connect to its own copy, and never get an answer.

* A forked child has keepers of its own, because its parent may exit first.
* If the URL leads through a symbolic link in /tmp (links.py), the keeper recreates a removed link.
* A keeper ends with its process, or when the directory is removed.

`marram run` replaces itself with the program, so its keeper has a process of its own: keep_for().

Not here: how an owner is found and started (connect.py).
Threading: keep() from any thread. Once it is started, only its own thread uses a Keeper.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import socket
import threading
from contextlib import ExitStack, closing, suppress
from typing import Any, Final

from marram.errors import Error
from marram.foundation.env import posix_env
from marram.foundation.env.forks import in_child, notice_fork
from marram.foundation.env.layout import OWNER_LOCK, OWNER_LOG, OWNER_SOCKET
from marram.foundation.env.links import plain_path
from marram.foundation.env.polling import wait_readable
from marram.foundation.env.processes import Descriptor, pipe, start_detached
from marram.shared.connect import (
    READY,
    OwnerConnector,
    encode_error,
    launch_owner,
    wait_until_ready,
)
from marram.shared.terms import ANY_TERMS

_logger = logging.getLogger("marram.store")

# A killed owner is assumed to have closed all its file descriptors within this time.
_ENDING_S: Final = 1.0
_LINK_S: Final = 1.0
_LINK_AFTER_ERROR_S: Final = 30.0
_PAUSE_S: Final = 0.5
_PAUSE_MAX_S: Final = 8.0
# The process of keep_for() checks this often that the program still runs.
_CHECK_S: Final = 0.25

_lock = threading.RLock()
_keepers: dict[str, Keeper] = {}  # by absolute path; guarded by _lock


def keep(path: str, options: dict[str, Any], linger_s: float, least_terms: dict[str, Any]) -> None:
    """Return once the directory has an owner, and keep one running while this process runs.

    least_terms: see OwnerConnector. Raises what marram.open() does.
    """
    notice_fork()
    keeper = Keeper(path, options, linger_s)
    keeper.least_terms = least_terms
    with _lock, ExitStack() as unless_started:
        unless_started.callback(keeper.release)
        connection = unless_started.enter_context(keeper.connect())
        keeper.adopt_options()
        if path not in _keepers:
            keeper.start(_IdleConnection(connection))
            _keepers[path] = keeper
            unless_started.pop_all()


class _IdleConnection:
    """A connection on which nothing is sent, so that `fd` becomes readable only at EOF."""

    def __init__(self, sock: socket.socket) -> None:
        self.fd = sock.detach()
        self._status = os.fstat(self.fd)

    def close(self) -> None:
        """Close `fd`, if it still refers to this connection.

        A process that daemonizes closes all its descriptors, so the number may have been reused.
        """
        with suppress(OSError):
            if os.path.samestat(os.fstat(self.fd), self._status):
                os.close(self.fd)


class Keeper(OwnerConnector):
    """Keeps a background owner running for one directory, and restarts it if it exits."""

    def __init__(self, path: str, options: dict[str, Any], linger_s: float) -> None:
        super().__init__(path, options, linger_s, 0)
        self.connection: _IdleConnection | None = None
        self._pipe = ExitStack()  # closes _owner_ended
        # If this keeper started the owner, `_listener` is a copy of the owner's listening socket,
        # and `_owner_ended` is a pipe that reaches EOF when the owner exits.
        self._listener: Descriptor | None = None
        self._owner_ended: Descriptor | None = None
        # owner.sock had this inode when `_listener` was created.
        self._inode = 0

    def start(self, connection: _IdleConnection | None) -> None:
        """Start the thread, which takes over this connection to the owner."""
        self.connection = connection
        posix_env().start("marram-keeper", self._run)

    def release(self) -> None:
        """Close this keeper's copy of the listening socket and its pipe, if it has them."""
        if self._listener is not None:
            self._listener.close()
        self._pipe.close()
        self._listener = self._owner_ended = None

    def _run(self) -> None:
        pause_s = _PAUSE_S
        while True:
            if self.connection is not None:
                while not self._wait_for_end(self.connection.fd, timeout_s=self._renew_link()):
                    pass
                connection, self.connection = self.connection, None
                connection.close()
            try:
                self._prepare_successor()
                self.connection, pause_s = _IdleConnection(self.connect()), _PAUSE_S
            except (Error, OSError) as error:
                self.release()
                with _lock:
                    if not os.path.isdir(self.name):
                        del _keepers[self.name]
                        return
                _logger.warning("%s has no owner; will try again: %s", self.name, error)
                posix_env().wait(pause_s)
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)

    def _renew_link(self) -> float | None:
        """Recreate the symbolic link in the URL's path, if needed.

        Returns the seconds until the next check; None if the URL uses no link.
        """
        try:
            is_direct = plain_path(self.name, OWNER_SOCKET) == f"{self.name}/{OWNER_SOCKET}"
        except OSError as error:
            _logger.warning(
                "the link in the Redis URL of %s could not be renewed: %s", self.name, error
            )
            return _LINK_AFTER_ERROR_S
        return None if is_direct else _LINK_S

    def _prepare_successor(self) -> None:
        """Start a new owner on `_listener` if the old one has died; otherwise close `_listener`.

        Called when the idle connection has ended.
        """
        listener = self._listener
        if listener is not None and self._wait_for_end(timeout_s=_ENDING_S) and self._has_files():
            with closing(self._open_lock()) as lock:
                # Do not wait for owner.lock: any process that holds it is about to replace the
                # socket.
                if lock.take() and self._socket_inode() == self._inode:
                    self._start_on(listener, self._next_options())
                    return
        self.release()
        # Pause if files are missing. An `rm -r` may be in progress, and would fail if a new owner
        # created files now.
        if not self._has_files():
            posix_env().wait(_PAUSE_S)

    def _wait_for_end(self, *fds: int, timeout_s: float | None = None) -> bool:
        """Wait for EOF on the owner's pipe or on one of `fds`; return False on timeout."""
        ends = fds if self._owner_ended is None else (*fds, self._owner_ended.fd)
        return bool(wait_readable(ends, timeout_s))

    def _has_files(self) -> bool:
        return all(os.path.exists(f"{self.name}/{name}") for name in (OWNER_SOCKET, OWNER_LOCK))

    def _socket_inode(self) -> int:
        return os.stat(f"{self.name}/{OWNER_SOCKET}").st_ino

    # -- as a connector --------------------------------------------------------------------------

    def _is_answered(self, sock: socket.socket) -> bool:
        # Skip the PING if this keeper started the owner, which has then reported READY. If that
        # owner has died since, `_listener` keeps the socket open and a PING would hang.
        return self._listener is not None or super()._is_answered(sock)

    def _start(self, options: dict[str, Any]) -> None:
        self.release()
        self._listener = self._listen()
        self._inode = self._socket_inode()
        self._start_on(self._listener, options)

    def _start_on(self, listener: Descriptor, options: dict[str, Any]) -> None:
        """Start an owner on `listener`, which is closed on failure. The caller holds owner.lock."""
        try:
            self._pipe.close()
            self._owner_ended, alive = self._pipe.enter_context(pipe())
            with alive, pipe() as (status, tells):
                launch_owner(self.name, listener, tells, self.linger_s, options, {}, alive)
                tells.close()
                wait_until_ready(self.name, status)
        except BaseException:
            self.release()
            raise


def _restart_in_child() -> None:
    """Start new keepers in a forked child.

    The child has neither the keepers' threads nor their listening sockets (env/processes.py).
    """
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = threading.RLock()
    for path, old in list(_keepers.items()):
        _keepers[path] = Keeper(path, old.options, old.linger_s)
        # The child can share the parent's idle connection, because both processes see its EOF.
        _keepers[path].start(old.connection)


in_child(_restart_in_child)


# -- in a process of its own -----------------------------------------------------------------------


def keep_for(pid: int, path: str, options: dict[str, Any], linger_s: float) -> None:
    """Like keep() with any terms, from a detached process that ends with process `pid`."""
    with pipe() as (status, tells):
        argument = json.dumps([pid, tells.fd, path, options, linger_s])
        start_detached(__name__, argument, [tells.fd], f"{path}/{OWNER_LOG}")
        tells.close()
        wait_until_ready(path, status)


def main(text: str) -> None:
    """Run keep_for()'s process. text: its arguments as JSON."""
    pid, status_fd, path, options, linger_s = json.loads(text)
    # Ignore SIGTERM. A service manager sends it to all processes at once, and the program still
    # needs an owner while it shuts down.
    signal.signal(signal.SIGTERM, lambda *_: None)
    with open(status_fd, "wb") as status:
        try:
            keep(path, options, linger_s, ANY_TERMS)
        except Exception as error:
            status.write(encode_error(error))
            return
        status.write(READY)
    with suppress(ProcessLookupError, PermissionError):
        while True:
            os.kill(pid, 0)
            posix_env().wait(_CHECK_S)
