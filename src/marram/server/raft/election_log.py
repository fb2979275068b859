"""The leaders that a node has known, and the log lines that say why one replaced another.

The election (cluster/raft/election.py) only says that there is no leader any more. The cause is
whatever the election was handling then: a tick, a message, or the end of a connection.

Not here: carrying the election out (membership.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from marram.cluster.raft.election import ElectionMessage, RequestVote, TimeoutNow
from marram.server.node.state import NodeState

_logger = logging.getLogger("marram.server.node")

_LEADERSHIPS_MAX: Final = 20

Cause = tuple[bytes, ElectionMessage] | str | None
"""What ended a leadership: (sender, message), the description of an event, or None for a timeout.
"""


class Leadership(NamedTuple):
    """The leader of an epoch, and when this node learned of it."""

    time_ms: int
    epoch: int
    leader: bytes


class ElectionLog:
    """Records and logs changes of leader. leaderships: the most recent leaders, oldest first."""

    def __init__(self, node: NodeState, node_id: bytes, name_of: Callable[[bytes], str]) -> None:
        """name_of: returns a member's name for log messages."""
        self.leaderships: deque[Leadership] = deque(maxlen=_LEADERSHIPS_MAX)
        self._node = node
        self._node_id = node_id
        self._name_of = name_of
        # This is the node id of the last known leader.
        self._leader = b""
        self._why = "this node has started, and has heard from no leader"

    def elected(self, epoch: int, leader: bytes) -> None:
        """Record the leader of an epoch, which may be this node."""
        self._leader = leader
        if not self.leaderships or self.leaderships[-1][1:] != (epoch, leader):
            now_ms = self._node.env.wall_ms()
            self.leaderships.append(Leadership(now_ms, epoch, leader))

    def lost_leader(self, epoch: int, cause: Cause) -> None:
        """Log why this node has lost its leader, or its own leadership."""
        self._why = self._in_words(cause)
        is_own = self._leader == self._node_id
        _logger.warning(
            "%s %s, and is a follower without a leader in epoch %d: %s",
            self._name_of(self._node_id),
            "leads no longer" if is_own else "lost its leader",
            epoch,
            self._why,
        )

    def campaigns(self, epoch: int) -> None:
        """Log that this node has become a candidate."""
        _logger.info(
            "%s is a candidate, and begins an election for epoch %d: %s",
            self._name_of(self._node_id),
            epoch,
            self._why,
        )

    def _in_words(self, cause: Cause) -> str:
        if isinstance(cause, str):
            return cause
        if cause is None:
            timeout_ms = self._node.settings.replication.election_timeout_ms
            if self._leader == self._node_id:
                return f"no majority has answered its heartbeats for {timeout_ms} ms"
            return f"{self._name_of(self._leader)} has sent no heartbeat for {timeout_ms} ms"
        name, message = self._name_of(cause[0]), cause[1]
        if isinstance(message, TimeoutNow):
            return f"{name} hands over to this node"
        if isinstance(message, RequestVote):
            how = "takes over" if message.is_transfer else "campaigns"
            return f"{name} {how} in epoch {message.epoch}"
        return f"{name} is in the newer epoch {message.epoch}"
