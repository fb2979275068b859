"""Keeps marram's files and connections off the descriptors 0, 1 and 2.

Rule not-standard-streams: a daemon may have closed its standard streams, and the next files to be
opened get their numbers. The program's print() would then overwrite a log, or reach a server as a
command. Redirecting a stream would replace marram's file, and so would the streams of a child
process.

Threading: any thread.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from socket import socket

STANDARD_MAX: Final = 2


def above_standard(fd: int) -> int:
    """Return the newly opened `fd`, moved to a number above 2 if necessary. Raises OSError."""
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
