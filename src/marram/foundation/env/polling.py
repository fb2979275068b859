"""Waits for descriptors in a way that lets other greenlets run, under gevent and eventlet.

Both replace the functions of `select`, maybe after marram was imported, so these are looked up at
each call. eventlet removes poll(). Elsewhere select() won't do: it stops at descriptor 1023.

Threading: any thread.
"""

from __future__ import annotations

import select
from collections.abc import Collection


def wait_readable(fds: Collection[int], timeout_s: float | None) -> list[int]:
    """Return the descriptors that are readable or have ended; none after the timeout.

    One that another thread has closed may be among them, or raise OSError.
    """
    if not hasattr(select, "poll"):
        return select.select(list(fds), [], [], timeout_s)[0]
    poll = select.poll()
    for fd in fds:
        poll.register(fd, select.POLLIN)
    return [fd for fd, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)]
