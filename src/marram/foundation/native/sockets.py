"""Non-blocking reads and writes on sockets.

    ready(watched, by_fd)  the ready sockets of an epoll set
    receive(fd, size)      the available bytes, up to `size`; b"" at the end of the stream
    send(fd, pieces)       writes the pieces; returns how many leading bytes the kernel accepted
    pause(ns)              a very short sleep
    SocketBatch            reads or writes many sockets in one system call

Compiled, a send of up to SEND_BYTES copies only its short pieces. The kernel reads the long ones,
such as large values, where they are.

Any other outcome raises OSError; BlockingIOError if the call would have to wait.
The fallback uses the interpreter's own calls, and relies on it to ignore SIGPIPE.

Threading: the functions from any thread; a SocketBatch from one.
"""

from __future__ import annotations

import select
from os import read as receive
from os import write
from typing import Final, TypeVar

__all__ = [
    "BATCH_MAX",
    "BATCH_MIN",
    "SEND_BYTES",
    "SLOT_BYTES",
    "Polled",
    "SocketBatch",
    "pause",
    "ready",
    "receive",
    "send",
]

BATCH_MIN: Final = 3
"""The fewest sockets for which a batch is faster than separate system calls."""
BATCH_MAX: Final = 64
"""The most sockets that one system call serves."""
SLOT_BYTES: Final = 4096
"""The most that a batch receives from one socket."""
SEND_BYTES: Final = 256 << 10
"""The most that a batch sends to one socket."""


class Polled:
    """A socket in an epoll set.

    events: what ready() last found it ready for.
    read_ahead: the bytes that a batch has read, until the socket's owner takes them.
    own_reads: while it is not 0, no batch reads the socket.
    """

    __slots__ = ("events", "fd", "own_reads", "read_ahead")

    def __init__(self, fd: int) -> None:
        self.fd: int = fd
        self.events: int = 0
        self.read_ahead: bytes | None = None
        self.own_reads: int = 0

    def keep_unsent(self, data: bytes) -> None:
        """Take back bytes that a full or broken socket did not accept. Must not use the batch."""
        raise AssertionError("every socket that a batch sends to has its own")


_Socket = TypeVar("_Socket", bound=Polled)


def ready(watched: select.epoll, by_fd: dict[int, _Socket]) -> list[_Socket]:
    """Return the ready sockets, with their `events` set; if there are many, only some of them."""
    found = []
    for fd, events in watched.poll(0):
        socket = by_fd.get(fd)
        if socket is not None:
            socket.events = events
            found.append(socket)
    return found


def pause(ns: int) -> None:
    """Sleep for `ns` nanoseconds, less than 1 ms.

    Compiled, this also turns off the thread's timer slack: from then on its waits end on time, and
    not up to 50 us late.
    """
    select.select((), (), (), ns / 1e9)


def send(fd: int, pieces: list[bytes]) -> int:
    """Write the pieces; return how many of their leading bytes the kernel accepted."""
    return write(fd, b"".join(pieces))


class SocketBatch:
    """Collects receives, or sends, and makes them in one system call, by io_uring.

    Hot: this saves 2.4 of the 7 us that a recv() and a send() take on loopback. With 50 clients, a
    server takes 4 to 14 % less processor time for GET and durable SET, with and without pipelines.

    The batch may decline any call, which the caller then makes itself. It declines all if the
    kernel has no io_uring or forbids it, as Docker's default profile does. So does the fallback.
    Receives and sends are never collected at the same time.

    is_sending: between begin_sends() and end_sends(), if sends are collected.
    number: changes whenever the collected sends are made.
    """

    __slots__ = ("is_sending", "number")

    def __init__(self) -> None:
        self.is_sending: bool = False
        self.number: int = 0

    def read_ahead(self, sockets: list[_Socket]) -> None:
        """Read up to SLOT_BYTES from each socket whose only event is "readable", if worthwhile.

        A socket that is at the end of its stream, or has an error, gets no bytes. The next
        receive() reports the reason.
        """

    def begin_sends(self, count: int) -> None:
        """Start collecting sends, if batching is worthwhile for about `count` of them."""

    def add_send(self, socket: Polled, pieces: list[bytes], size: int) -> bool:
        """Queue a send of `pieces`, `size` bytes in all, and empty that list; False to decline.

        The socket must stay open until send_all(), and nothing else may be sent on it.
        """
        return False

    def send_all(self) -> None:
        """Make the collected sends, and call keep_unsent() with what was not accepted.

        A socket for which that raises is shut down, because its stream would have a gap.
        """

    def end_sends(self) -> None:
        """send_all(), and decline further sends."""

    def close(self) -> None:
        """end_sends(), release the kernel's resources, and decline everything from now on."""
