"""Non-blocking reads and writes on sockets.

    ready(watched)     (descriptor, events) pairs for the ready sockets of an epoll set; if there
                       are many, only some of them
    receive(fd, size)  the available bytes, up to `size`; b"" at the end of the stream
    send(fd, pieces)   writes the pieces; returns how many leading bytes the kernel accepted
    pause(ns)          a very short sleep

Any other outcome raises OSError; BlockingIOError if the call would have to wait.
The fallback uses the interpreter's own calls, and relies on it to ignore SIGPIPE.

Threading: any thread.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from operator import methodcaller
from os import read as receive
from os import write

__all__ = ["pause", "ready", "receive", "send"]

ready: Callable[[select.epoll], list[tuple[int, int]]] = methodcaller("poll", 0)


def pause(ns: int) -> None:
    """Sleep for `ns` nanoseconds, less than 1 ms.

    Compiled, this also turns off the thread's timer slack: from then on its waits end on time, and
    not up to 50 us late.
    """
    select.select((), (), (), ns / 1e9)


def send(fd: int, pieces: list[bytes]) -> int:
    """Write the pieces; return how many of their leading bytes the kernel accepted."""
    return write(fd, b"".join(pieces))
