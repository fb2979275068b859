"""A transfer of leadership: for an operator, at a stop, after a removal, or for lack of room.

Rule transfer-when-quiet: the leader holds new commands back, and waits until every earlier one can
be answered and the successor has the whole log. Only then does it ask the successor to campaign. So
no reply is in doubt when it steps down, and the held commands are redirected without having run.
Importing slots and deleting their keys pause too, or the successor would never have the whole log.

The waiting may take one election timeout, and so may the successor's election. Each limit is
extended by Election.slack_ns for slow syncs. When a limit passes, the leader serves again.

Not here: choosing the successor (membership.py); its election (cluster/raft/election.py).
Threading: the thread that owns the node.
Source: Raft thesis, section 3.10.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from marram.cluster.raft.election import Election, Role
from marram.cluster.replication.primary import ReplicaFeed
from marram.server.node.state import NodeState

_POLL_S: Final = 0.002
# After a failed transfer, the leader serves for this multiple of the transfer's time limit.
_PAUSE_LIMITS: Final = 4


class Transfer:
    """One attempt to transfer leadership. callers: called when it ends, whatever the outcome."""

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
        """The last heartbeat that any reply waits for. New reads are held, so need no later one."""
        self._latest_ns = math.inf
        self._has_asked = False
        self._node.loop.call_later(0, self._advance)

    @property
    def pause_ns(self) -> int:
        """How long the leader should serve before another attempt, if this transfer fails."""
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
        # Don't look for the successor again once it has been asked: it closes its link before its
        # RequestVote arrives here.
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
