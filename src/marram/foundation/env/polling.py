"""Waits for descriptors in a way that lets other greenlets run, under gevent and eventlet.

Both replace the functions of `select`, maybe after marram was imported, so these are looked up at
each call. eventlet removes poll(). Elsewhere select() won't do: it stops at descriptor 1023.

Threading: any thread.
"""

from __future__ import annotations

import select
from collections.abc import Collection
from typing import Final, Protocol

# The values of POLLIN and POLLOUT on Linux and macOS. eventlet removes those names from `select`.
READABLE: Final = 1
WRITABLE: Final = 4


def wait_readable(fds: Collection[int], timeout_s: float | None) -> list[int]:
    """Return the descriptors that are readable or at end of file; [] after the timeout.

    A descriptor that another thread has closed may be in the result, or cause an OSError.
    """
    poll = new_poll()
    for fd in fds:
        poll.register(fd, READABLE)
    return [fd for fd, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)]


class Poll(Protocol):
    """The methods of select.poll() that marram uses."""

    def register(self, fd: int, events: int, /) -> None:
        """Wait for this descriptor, too. events: READABLE, WRITABLE, or their sum."""
        ...

    def poll(self, timeout_ms: float | None = None, /) -> list[tuple[int, int]]:
        """Return the descriptors that are ready, with their events; none after the timeout."""
        ...


def new_poll() -> Poll:
    """Return select.poll(), or an emulation on select() for eventlet and Windows, which lack it."""
    return select.poll() if hasattr(select, "poll") else _SelectPoll()


class _SelectPoll:
    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, fd: int, events: int, /) -> None:
        self._events[fd] = events

    def poll(self, timeout_ms: float | None = None, /) -> list[tuple[int, int]]:
        reads = [fd for fd, events in self._events.items() if events & READABLE]
        writes = [fd for fd, events in self._events.items() if events & WRITABLE]
        timeout_s = None if timeout_ms is None else timeout_ms / 1000
        reads, writes, _ = select.select(reads, writes, [], timeout_s)
        ready = {*reads, *writes}
        return [(fd, READABLE * (fd in reads) + WRITABLE * (fd in writes)) for fd in ready]
