"""Opens TCP connections, and words their errors.

Not here: TLS (tls.py).
Threading: pure functions.
"""

from __future__ import annotations

import socket
from typing import Final

from marram.foundation.env.descriptors import socket_above_standard
from marram.foundation.env.tcp import set_options

_PROBE_S: Final = 15


def connected(host: str, port: int, timeout_s: float | None) -> socket.socket:
    """Open a blocking connection. Raises OSError."""
    sock = socket_above_standard(socket.create_connection((host, port), timeout_s))
    try:
        set_options(sock, probe_s=_PROBE_S)
    except BaseException:
        sock.close()
        raise
    return sock


def reason(error: BaseException) -> str:
    """Describe a connection error in a few words."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
