"""What differs if the processes of a shared directory are in several PID namespaces.

A background owner shares the fate of the container whose program has started it.

* It is killed when that container's first process exits, and the writes in flight would be in
  doubt. So the container's last program ends it in order, and another container starts the next.
* It is paused with that container, which other containers cannot see. So a thread of each client
  there asks it for a sign of life, and ends that process's connections after a long silence.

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

_LOOKS: Final = 30  # within the limit; counted, because this process may be paused as well


def is_left_behind(directory: str) -> bool:
    """Whether the store is open in this PID namespace, which has none of its clients."""
    log = f"{directory}/{OWNER_LOG}"
    return (
        sys.platform == "linux"
        and is_locked_in_this_namespace(directory)
        and not is_locked_in_this_namespace(log)
    )


class _Guards:
    """The connections to owners in other containers. A directory has a thread while it has any."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget them all, as a forked child must."""
        self._lock = threading.RLock()
        self._sockets: dict[str, WeakSet[socket.socket]] = {}  # guarded by _lock

    def add(self, directory: str, sock: socket.socket, limit_s: float) -> None:
        """End this connection if its owner is silent for limit_s."""
        with self._lock, suppress(RuntimeError):  # without a thread, it works but has no limit
            if directory not in self._sockets:
                posix_env().start("marram-guard", partial(self._run, directory, limit_s / _LOOKS))
            self._sockets.setdefault(directory, WeakSet()).add(sock)

    def _run(self, directory: str, look_s: float) -> None:
        while self._has_connections(directory):
            if _is_silent(directory, look_s):
                with self._lock:
                    for sock in self._sockets.pop(directory):
                        with suppress(OSError):  # it is closed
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
    """Whether both ends are open. After its owner, a probe would make a lone program start one."""
    with suppress(OSError):
        return sock.send(b"", socket.MSG_NOSIGNAL) == 0
    return False


def _is_silent(directory: str, look_s: float) -> bool:
    with suppress(OSError):  # an owner that has ended has closed its connections itself
        if (probe := reach(directory, OWNER_SOCKET)) is not None:
            with probe:
                probe.sendall(PING)
                return not any(wait_readable([probe.fileno()], look_s) for _ in range(_LOOKS))
    return False


guards: Final = _Guards()
in_child(guards.reset)
