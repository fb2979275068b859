"""Keeps marram's files and connections off the descriptors 0, 1 and 2.

Rule not-standard-streams: a daemon may have closed its standard streams, and what is opened next
gets their numbers. What the program prints would then overwrite a log, or reach a server as a
command. Redirecting a stream would replace the file, and a new process gets its own there.

Threading: any thread.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from socket import socket

STANDARD_MAX: Final = 2


def above_standard(fd: int) -> int:
    """Return a new descriptor, moved to a higher number if necessary. Raises OSError."""
    if fd > STANDARD_MAX:
        return fd
    try:
        return above_standard(os.dup(fd))
    finally:
        os.close(fd)


def socket_above_standard(sock: socket) -> socket:
    """Like above_standard(), for a new socket without TLS."""
    if sock.fileno() > STANDARD_MAX:
        return sock
    with sock:
        return socket_above_standard(sock.dup())
