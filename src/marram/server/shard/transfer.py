"""A transfer of leadership: for an operator, at a stop, after a removal, or for lack of room.

Rule transfer-when-quiet: the leader holds new commands back, and waits until every earlier one can
be answered and the successor has the whole log. Only then does it ask the successor to campaign. So
no reply is in doubt when it steps down, and the held commands are redirected without having run.
Importing slots and deleting their keys pause too, or the successor would never have the whole log.

The waiting may take one election timeout, and so may the successor's election. Slow syncs add their
slack to each. After that the leader serves again.

Not here: choosing the successor (membership.py); its election (replication/election.py).
Threading: the thread that owns the node.
Source: Raft thesis, section 3.10.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from marram.cluster.replication.election import Election, Role
from marram.cluster.replication.primary import ReplicaFeed
from marram.server.node.state import NodeState

_POLL_S: Final = 0.002
_PAUSE_LIMITS: Final = 4  # after a failure, the leader serves for so many times the limit


class Transfer:
    """One attempt. callers: called when it ends, whether this node still leads or not."""

    def __init__(
        self,
        node: NodeState,
        election: Election,
        to: bytes,
        choose: Callable[[bytes], ReplicaFeed | None],
        ask: Callable[[bytes], None],
    ) -> None:
        """to: the only voter that may take over; b"" for any.

        choose(to): returns the best successor's link. ask(node id): has that node campaign.
        """
        self.to = to
        self.callers: list[Callable[[], None]] = []
        self._node = node
        self._election = election
        self._epoch = election.epoch
        self._choose = choose
        self._ask = ask
        self._limit_ns = node.settings.replication.election_timeout_ms * 10**6 + election.slack_ns
        self._until_ns = self._node.env.monotonic_ns() + self._limit_ns
        self.heartbeat: int = election.last_heartbeat + 1
        """The last that any reply waits for. No read begins after it, because reads are held."""
        self._latest_ns = math.inf
        self._has_asked = False
        self._node.loop.call_later(0, self._advance)

    @property
    def pause_ns(self) -> int:
        """For how long the leader should serve before it tries again, if this one fails."""
        return _PAUSE_LIMITS * self._limit_ns

    def end_within(self, limit_s: float) -> None:
        """Give up after so long at the latest, however long the election timeout is."""
        self._latest_ns = min(self._latest_ns, self._node.env.monotonic_ns() + limit_s * 1e9)

    def _advance(self) -> None:
        now_ns = self._node.env.monotonic_ns()
        is_late = now_ns >= min(self._until_ns, self._latest_ns)
        if is_late or (self._election.role, self._election.epoch) != (Role.LEADER, self._epoch):
            self._end()
            return
        # A successor that was asked closes its link before its request for votes arrives here.
        if not self._has_asked:
            successor = self._choose(self.to)
            if successor is None:
                self._end()
                return
            if self._is_quiet and successor.durable >= self._node.store.last:
                self._has_asked, self._until_ns = True, now_ns + self._limit_ns
                self._ask(successor.node_id)
        self._node.loop.call_later(_POLL_S, self._advance)

    @property
    def _is_quiet(self) -> bool:
        """Whether all commands that have run can be answered."""
        store = self._node.store
        return store.committed == store.last and self._election.confirmed >= self.heartbeat

    def _end(self) -> None:
        for then in self.callers:
            then()
