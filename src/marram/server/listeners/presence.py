"""Asks the kernel whether a client is still connected.

The event loop reports a disconnect only in a later callback, or after other sockets that became
ready in the same turn. Until then, a client that has left looks like one that waits for its reply.

Threading: the event loop's thread.
"""

from __future__ import annotations

import select
from typing import Any, Final

_HALF_CLOSED: Final = getattr(select, "POLLRDHUP", 0)  # macOS reports POLLHUP for that, too
_ENDED: Final = _HALF_CLOSED | select.POLLHUP | select.POLLERR | select.POLLNVAL


def is_connected(transport: Any) -> bool:
    """Whether the peer may still send: it has not closed its end, nor was the connection reset.

    transport: an asyncio.Transport, or an object that works like one. Costs a system call.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or transport.is_closing():
        return False
    poll = select.poll()
    poll.register(sock, select.POLLIN | _HALF_CLOSED)
    return not any(events & _ENDED for _, events in poll.poll(0))
