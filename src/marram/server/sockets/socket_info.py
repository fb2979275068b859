"""The socket behind a transport: its addresses, and whether its peer is still there.

The event loop reports a disconnect only in a later callback, or after other sockets that became
ready in the same turn. Until then, a client that has left looks like one that waits for its reply.
So is_connected() asks the kernel.

Threading: the event loop's thread.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from marram.foundation.env.host_port import join_address
from marram.server.sockets.transport import SocketInfo

# macOS has no POLLRDHUP, but reports a half-close as POLLHUP.
_HALF_CLOSED: Final = getattr(select, "POLLRDHUP", 0)


def is_connected(transport: SocketInfo) -> bool:
    """Whether the peer may still send: it has not closed its end, nor was the connection reset.

    This costs a system call.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or transport.is_closing():
        return False
    if not hasattr(select, "poll"):
        return _shows_no_end(sock)
    poll = select.poll()
    poll.register(sock, select.POLLIN | _HALF_CLOSED)
    return not any(events & ~select.POLLIN for _, events in poll.poll(0))


def end_check(transport: SocketInfo) -> Callable[[], object]:
    """Return a cheap function whose result is true once the peer has closed the connection."""
    sock = transport.get_extra_info("socket")
    if sock is None or not _HALF_CLOSED:
        return lambda: not is_connected(transport)
    poll = select.poll()
    poll.register(sock, _HALF_CLOSED)
    return partial(poll.poll, 0)


def _shows_no_end(sock: socket.socket) -> bool:
    """is_connected() for systems without poll(). It misses an EOF behind unread requests."""
    try:
        if not select.select([sock], [], [], 0)[0]:
            return True
        with sock.dup() as copy:  # a transport's socket has no recv()
            return bool(copy.recv(1, socket.MSG_PEEK))
    except OSError:
        return False


def cork(transport: SocketInfo, *, is_on: bool = True) -> None:
    """Set TCP_CORK, so that the last reply and the FIN leave in one packet if they fit.

    A client that got the reply earlier might send another request before it sees the FIN.
    """
    if transport.is_closing():
        return
    sock = transport.get_extra_info("socket")
    is_tcp = sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6)
    if sock is not None and is_tcp and hasattr(socket, "TCP_CORK"):
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, int(is_on))


def address_of(transport: SocketInfo, which: str) -> str:
    """Return "127.0.0.1:7379" or "[::1]:7379"; "?:0" if the peer has already disconnected."""
    name = transport.get_extra_info(which)
    if not isinstance(name, tuple):
        return "?:0"
    return join_address(*name[:2])
