"""Support for sharing a directory between containers, which have separate PID namespaces.

A background owner runs in the container of the program that started it. That has two consequences:

* The owner is killed when that container's first process exits, which would leave writes in flight
  with an unknown outcome. So the container's last program shuts the owner down cleanly, and another
  container starts the next owner.
* The owner is paused with that container, which other containers cannot see. So each client process
  in another container pings the owner from a thread, and shuts its own connections down if the
  owner stays silent for too long.

Not here: ending an owner, and the waits of a new connection (connect.py).
Threading: any thread.
"""

from __future__ import annotations

import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakSet

from marram.foundation.env import posix_env
from marram.foundation.env.forks import in_child
from marram.foundation.env.layout import OWNER_LOG, OWNER_SOCKET
from marram.foundation.env.polling import wait_readable
from marram.foundation.env.presence import is_locked_in_this_namespace
from marram.foundation.env.processes import reach

PING: Final = b"*1\r\n$4\r\nPING\r\n"

# The timeout is split into this many short waits. They are counted instead of timed, so that a
# pause of this process itself is not blamed on the owner.
_LOOKS: Final = 30


def is_left_behind(directory: str) -> bool:
    """Whether the store's owner is in this PID namespace, but none of its clients are."""
    log = f"{directory}/{OWNER_LOG}"
    return (
        sys.platform == "linux"
        and is_locked_in_this_namespace(directory)
        and not is_locked_in_this_namespace(log)
    )


class _Guards:
    """Monitors the connections to owners in other containers, with one thread per directory."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all connections. A forked child calls this, because it has none of the threads."""
        self._lock = threading.RLock()
        self._sockets: dict[str, WeakSet[socket.socket]] = {}  # guarded by _lock

    def add(self, directory: str, sock: socket.socket, limit_s: float) -> None:
        """Monitor `sock`, and shut it down if the owner answers no ping for `limit_s` seconds."""
        # If no thread can be started, the connection still works, but is not monitored.
        with self._lock, suppress(RuntimeError):
            if directory not in self._sockets:
                posix_env().start("marram-guard", partial(self._run, directory, limit_s / _LOOKS))
            self._sockets.setdefault(directory, WeakSet()).add(sock)

    def _run(self, directory: str, look_s: float) -> None:
        while self._has_connections(directory):
            if _is_silent(directory, look_s):
                with self._lock:
                    for sock in self._sockets.pop(directory):
                        # The socket may have been closed already.
                        with suppress(OSError):
                            sock.shutdown(socket.SHUT_RDWR)
                return
            posix_env().wait(look_s)

    def _has_connections(self, directory: str) -> bool:
        """Return whether a connection is left. If not, the next add() starts another thread."""
        with self._lock:
            if not any(map(_is_connected, self._sockets[directory])):
                del self._sockets[directory]
            return directory in self._sockets


def _is_connected(sock: socket.socket) -> bool:
    """Whether both ends of the connection are open.

    Pinging must stop once the owner has exited. A program may own the store by then, and a ping
    would make that program start a new background owner.
    """
    with suppress(OSError):
        return sock.send(b"", socket.MSG_NOSIGNAL) == 0
    return False


def _is_silent(directory: str, look_s: float) -> bool:
    # An OSError means that the owner has exited, which has already closed its connections.
    with suppress(OSError):
        if (probe := reach(directory, OWNER_SOCKET)) is not None:
            with probe:
                probe.sendall(PING)
                return not any(wait_readable([probe.fileno()], look_s) for _ in range(_LOOKS))
    return False


guards: Final = _Guards()
in_child(guards.reset)
