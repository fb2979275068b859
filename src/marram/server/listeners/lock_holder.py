"""Watches the client that holds the write lock, because all other writers wait for it.

The lock ends with its connection, but a host that vanishes closes none. So the holder's host is
probed often, and is disconnected if it does not answer. Its transaction then cannot commit. A
holder whose host answers keeps the lock, even if its process is paused; the log names it.

Not here: the lock itself (server/node/clients.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import logging
from typing import Final

from marram.foundation.arguments import LOCK_WAIT_S
from marram.foundation.env.tcp import abandon, delivery, set_options
from marram.server.listeners.connection import Connection, ConnectionRegistry
from marram.server.logs import event

_logger = logging.getLogger("marram.server")

# A lock is watched only once it is this old, so that ordinary short locks cost no system call.
_BRIEF_S: Final = 1
# The TCP keepalive interval. The kernel drops an unresponsive connection after twice this time.
_PROBE_S: Final = 6
_VANISHED_S: Final = 10


class LockHolderWatch:
    """Disconnects the write lock's holder if its host stops answering TCP probes."""

    def __init__(self, registry: ConnectionRegistry) -> None:
        self._registry = registry
        self._watched: Connection | None = None
        self._is_logged = False

    def tick(self) -> None:
        """Start or stop watching the lock's holder, and check it. Called every 100 ms."""
        node = self._registry.node
        held_s = node.clients.lock_held_s()
        holder = node.clients.lock_holder if held_s > _BRIEF_S else None
        if self._watched is not None and self._watched.session is not holder:
            self._probe(node.settings.tcp_keepalive_s)
            self._watched, self._is_logged = None, False
        if holder is not None and self._watched is None:
            found = (each for each in self._registry.connections if each.session is holder)
            self._watched = next(found, None)
            self._probe(_PROBE_S)
        if self._watched is not None:
            self._check(self._watched, held_s)

    def _probe(self, every_s: int) -> None:
        if self._watched is not None and not self._watched.transport.is_closing():
            set_options(self._watched.transport.get_extra_info("socket"), probe_s=every_s)

    def _check(self, holder: Connection, held_s: float) -> None:
        if held_s > LOCK_WAIT_S and not self._is_logged:
            self._is_logged = True
            event(
                _logger,
                logging.WARNING,
                "an exclusive transaction keeps all writers out",
                client=holder.session.address,
                id=holder.session.id,
            )
        sock = holder.transport.get_extra_info("socket")
        if sock is not None and delivery(sock).unanswered_s > _VANISHED_S:
            abandon(sock)
            holder.abort("it holds the write lock, and its host does not answer")
