"""The options of all of marram's TCP sockets, and what the kernel knows of their peers.

A host that loses power, or that a firewall cuts off, closes no connection. By default the kernel
then waits for a quarter of an hour if it has bytes to deliver, and for ever if it has none.
set_options() limits both waits, as far as the system can: only Linux has TCP_USER_TIMEOUT.

Threading: any thread.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from typing import Final, NamedTuple

from marram.foundation.env.alarms import ignoring

_LINGER_0: Final = struct.pack("HH" if sys.platform == "win32" else "ii", 1, 0)
# Five fields of Linux's struct tcp_info: retransmits, probes, last_data_sent, last_ack_recv and
# notsent_bytes.
_INFO: Final = struct.Struct("=2xBB40xI8xI84xI")
_LATELY_MS: Final = 1000


class Delivery(NamedTuple):
    """The state of a connection's outgoing data. Systems other than Linux give the defaults.

    is_flowing: the send buffer has unsent data, and the peer has recently acknowledged some.
    unanswered_s: for how long the peer's host has ignored data or probes; 0 if it answers.
    """

    is_flowing: bool = False
    unanswered_s: float = 0


def set_options(sock: socket.socket | None, *, probe_s: int = 0, give_up_s: float = 0) -> None:
    """Send small messages without delay, and notice a peer that has vanished.

    sock: anything but a TCP socket is left as it is.
    probe_s: send keepalive probes after this much idle time; 0 for never. The connection ends after
        three unanswered probes, which takes another `probe_s`, but at least three seconds.
    give_up_s: end the connection instead when a probe or data stays unacknowledged for this long; 0
        for no such limit. This also ends a connection whose peer is alive, but leaves its full
        buffer unread.
    """
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    options = {"TCP_NODELAY": 1, "TCP_USER_TIMEOUT": min(round(1000 * give_up_s), 2**31 - 1)}
    options["SO_KEEPALIVE"] = int(probe_s > 0)
    if probe_s:
        options |= {
            "TCP_KEEPIDLE": probe_s,
            "TCP_KEEPALIVE": probe_s,  # macOS's name for TCP_KEEPIDLE
            "TCP_KEEPINTVL": max(1, probe_s // 3),
            "TCP_KEEPCNT": 3,
        }
    for name, value in options.items():
        level = socket.SOL_SOCKET if name.startswith("SO_") else socket.IPPROTO_TCP
        # The system may lack the option. macOS refuses every option once a connection was reset.
        with suppress(AttributeError, OSError):
            sock.setsockopt(level, getattr(socket, name), value)


def abandon(sock: socket.socket) -> None:
    """Make close() reset the connection. Otherwise the kernel goes on sending what was written."""
    # Also set a tiny timeout, because close() resets nothing while a forked child has a copy.
    set_options(sock, give_up_s=0.001)
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_0)


def delivery(sock: socket.socket) -> Delivery:
    """Return the connection's Delivery, from the kernel's TCP_INFO.

    Unlike give_up_s, this distinguishes a vanished peer from a peer that does not read.
    """
    if sys.platform == "linux":
        with ignoring(OSError, struct.error):
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
            retransmits, probes, sent_ms, acked_ms, unsent = _INFO.unpack(info)
            # A single retransmission or probe proves nothing, because its answer may be in flight.
            is_ignored = max(retransmits, probes) > 1
            is_flowing = unsent > 0 and max(sent_ms, acked_ms) < _LATELY_MS
            return Delivery(is_flowing, acked_ms / 1000 if is_ignored else 0)
    return Delivery()
