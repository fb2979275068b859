"""Write stalls: commands that write are held back while the storage engine can't keep up.

The node's thread never waits for a flush or a compaction. Instead, each tick asks the store's
Room.must_wait(), and while that holds the commands that write are held. Between two checks the
memtable can grow by one tick's worth of writes.

If the last flush has failed, waiting would not help, and the store refuses writes that add data.
A stall and a CLIENT PAUSE are independent, whichever begins or ends first. Every stall is counted,
with its duration.

Not here: holding the commands (clients.py).
Threading: the node's thread.
"""

from __future__ import annotations

import logging
from typing import Final, Protocol

from marram.foundation.env.api import Env
from marram.server.node.loop import Loop
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server.node")

LOOK_S: Final = 0.01
"""How often a stall checks whether it is over."""
_LONG_MS: Final = 1000  # a stall this long is logged


class Gate(Protocol):
    """The method of Clients (clients.py) that a stall needs."""

    def stall(self, stalled: bool) -> None:
        """Begin or end holding back the commands that write."""
        ...


class Stalls:
    """Begins, ends and counts write stalls."""

    def __init__(self, store: Store, env: Env, loop: Loop, gate: Gate) -> None:
        self.count: int = 0
        self._awaits_replica = False
        self._store = store
        self._env = env
        self._loop = loop
        self._gate = gate
        self._ended_ms = 0
        self._began_ns: int | None = None
        self._is_polling = False

    @property
    def is_on(self) -> bool:
        """Whether there is a stall now."""
        return self._began_ns is not None

    @property
    def total_ms(self) -> int:
        """The total duration of all stalls, including the current one."""
        return self._ended_ms + self._present_ms()

    def figures(self) -> dict[str, int]:
        """Return the count and the total duration, in the format of a store's stats()."""
        return {"count": self.count, "ms": self.total_ms}

    def await_replica(self, is_awaited: bool) -> None:
        """Begin or end waiting for a replica to offer more room (replication/room.py)."""
        self._awaits_replica = is_awaited
        if is_awaited:
            self._begin()

    def look(self) -> None:
        """Check the engine, and begin or end a stall."""
        if self._store.room.must_wait() or self._awaits_replica:
            self._begin()
        else:
            self.end()

    def end(self) -> None:
        """End the stall, if there is one."""
        if self._began_ns is None:
            return
        took_ms = self._present_ms()
        self._began_ns = None
        self._ended_ms += took_ms
        if took_ms >= _LONG_MS:
            _logger.warning("writers waited %d ms for flushes, compactions or replicas", took_ms)
        self._gate.stall(False)

    def reset(self) -> None:
        """Reset the statistics."""
        self.count = int(self.is_on)
        self._ended_ms = 0

    def _begin(self) -> None:
        if self._began_ns is None:
            self._began_ns = self._env.monotonic_ns()
            self.count += 1
            self._gate.stall(True)
        if not self._is_polling:
            self._is_polling = True
            self._loop.call_later(LOOK_S, self._poll)

    def _poll(self) -> None:
        self._is_polling = False
        if self._began_ns is not None:
            self.look()

    def _present_ms(self) -> int:
        if self._began_ns is None:
            return 0
        return (self._env.monotonic_ns() - self._began_ns) // 1_000_000
