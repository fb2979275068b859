"""The options of all of marram's TCP sockets.

A host that loses power, or that a firewall cuts off, closes no connection. By default the kernel
then waits for a quarter of an hour if it has bytes to deliver, and for ever if it has none.
set_options() limits both waits, as far as the system can: only Linux has TCP_USER_TIMEOUT.

Threading: any thread.
"""

from __future__ import annotations

import socket
from contextlib import suppress


def set_options(sock: socket.socket | None, *, probe_s: int = 0, give_up_s: float = 0) -> None:
    """Send small messages without delay, and notice a peer that has vanished.

    sock: anything but a TCP socket is left as it is.
    probe_s: probe the peer when the connection has been idle for so long; 0 for never. If three
    probes get no answer, which takes as long again or at least three seconds, the connection ends.
    give_up_s: end it instead when a probe or data has not been acknowledged for so long; 0 for no
    such limit. That also ends a connection whose peer lives, but leaves its full buffer unread.
    """
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    options = {"TCP_NODELAY": 1, "TCP_USER_TIMEOUT": min(round(1000 * give_up_s), 2**31 - 1)}
    if probe_s:
        options |= {
            "SO_KEEPALIVE": 1,
            "TCP_KEEPIDLE": probe_s,
            "TCP_KEEPALIVE": probe_s,  # macOS's name for it
            "TCP_KEEPINTVL": max(1, probe_s // 3),
            "TCP_KEEPCNT": 3,
        }
    for name, value in options.items():
        level = socket.SOL_SOCKET if name.startswith("SO_") else socket.IPPROTO_TCP
        # The system may lack the option. macOS refuses all for a connection that was reset.
        with suppress(AttributeError, OSError):
            sock.setsockopt(level, getattr(socket, name), value)
