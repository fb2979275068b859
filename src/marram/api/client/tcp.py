"""Opens TCP connections, and words their errors.

Not here: TLS (tls.py).
Threading: pure functions.
"""

from __future__ import annotations

import socket

from marram.foundation.env.descriptors import socket_above_standard


def connected(host: str, port: int, timeout_s: float | None) -> socket.socket:
    """Open a blocking connection. Raises OSError."""
    sock = socket_above_standard(socket.create_connection((host, port), timeout_s))
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    except BaseException:
        sock.close()
        raise
    return sock


def reason(error: BaseException) -> str:
    """Describe a connection error in a few words."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
