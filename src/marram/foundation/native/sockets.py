"""Bytes from sockets, and to them, without waiting.

K1  ready(watched) gives who is ready in an epoll set, some of them where they are many: pairs of a
    descriptor and what for.
K2  receive(fd, size) gives what is there, up to `size` bytes; b"" at the end.
K3  send(fd, pieces) says how many bytes the system took, the first ones.
K4  whatever else the system says is an OSError: BlockingIOError, if it would have to wait.
K5  pause(ns) lets so much time pass, less than 1 ms. From then on the system ends this thread's
    waits when they are over, and not up to 50 us later.

Plain, they are the interpreter's own, which ignores SIGPIPE.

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
    """K5."""
    select.select((), (), (), ns / 1e9)


def send(fd: int, pieces: list[bytes]) -> int:
    """K3."""
    return write(fd, b"".join(pieces))
