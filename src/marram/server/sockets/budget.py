"""The file descriptors that the connections of all listeners may take together.

Rule one-descriptor-budget: each listener asks BUDGET about every socket that it accepts, and closes
the socket at once if it is refused. So no client can take the descriptors that the store needs.

The limits on clients normally fit into the budget (server/process.py). It is for the sockets that
those limits miss: TLS handshakes, refused HTTP clients that are given time to read why, and the
clients of a maxclients that was raised at run time.

A socket changes hands and is closed in many places, so nothing reports its end. The budget keeps
the latest socket of each descriptor, and looks for closed ones only when it seems to be used up.

Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from typing import Final

from marram.foundation.env.current import system
from marram.foundation.env.limits import max_descriptors
from marram.server.logs import event
from marram.server.sockets.socket_info import address_of
from marram.server.sockets.transport import SocketInfo

_logger = logging.getLogger("marram.server")

AT_MAXCLIENTS: Final = "the server is at its --maxclients; close connections, or raise it"

_LAST_DESCRIPTORS: Final = 32
_FORWARDED_LEAST: Final = 16
# A count of 10,000 sockets takes a millisecond, so a storm of refused clients shares one.
_RECOUNT_S: Final = 0.05
_NO_DESCRIPTORS: Final = (
    "too few file descriptors are left for the store; close connections, or raise the process's "
    "limit of open files"
)


class DescriptorBudget:
    """Counts the accepted sockets that are open.

    kept: how many descriptors they must leave; None to refuse only those that take the last ones.
    """

    def __init__(self) -> None:
        self.kept: int | None = None
        self._sockets: dict[int, socket.socket] = {}
        self._recount_at_s = 0.0

    def admit(self, transport: SocketInfo) -> bool:
        """Count a new connection, or log its refusal. Returns whether it may stay."""
        sock = transport.get_extra_info("socket")
        if sock is None or self.take(sock):
            return True
        log_refusal(transport, _NO_DESCRIPTORS)
        return False

    def take(self, sock: socket.socket) -> bool:
        """Count a socket until it is closed, if there is room. Asking twice counts it once."""
        if system.SOCKETS_MAX is not None:
            # On such a system, sockets don't count as open files.
            return True
        # Ask for the limit each time, because an operator may raise it while the server runs.
        number, limit = sock.fileno(), max_descriptors()
        if _is_among_the_last(number, limit):
            return False
        if self.kept is None:
            return True
        self._sockets.pop(number, None)
        if len(self._sockets) + self.kept >= limit:
            self._forget_closed()
            if len(self._sockets) + self.kept >= limit:
                return False
        self._sockets[number] = sock
        return True

    def _forget_closed(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._recount_at_s:
            self._recount_at_s = now_s + _RECOUNT_S
            self._sockets = {n: sock for n, sock in self._sockets.items() if sock.fileno() == n}


BUDGET: Final = DescriptorBudget()
"""There is one budget, because the limit of open files is the process's."""


def forwarded_max(maxclients: int) -> int:
    """Return how many connections a cluster's node may open to forward requests to the leaders.

    It is a part of maxclients, so that the followers together leave a leader room for its clients.
    """
    return max(_FORWARDED_LEAST, maxclients // 4)


def log_refusal(transport: SocketInfo, reason: str) -> None:
    """Log that a new connection is closed because the server has too many."""
    client = address_of(transport, "peername")
    event(_logger, logging.WARNING, "connection refused", client=client, reason=reason)


def _is_among_the_last(number: int, limit: int) -> bool:
    """Whether the process was nearly out of descriptors when it got this one.

    The number shows that, because POSIX gives a new socket the lowest free one.
    """
    # A very low limit has fewer descriptors to spare.
    return number >= limit - min(_LAST_DESCRIPTORS, limit // _LAST_DESCRIPTORS)
