"""Health reports: which members could accept writes. A leader without disk space hands over.

Once a second each member sends the others why it cannot write, if it cannot: a problem of its own
store (node/reports/problems.py), or at a leader the lack of a majority. A node whose store has
failed withdraws at once (membership.py). Any other stays a member, and recovers when its problem is
over.

A leader that has no room, or soon will have none, hands over only if a majority can accept writes
without it, and to one of those members. They need far more free space than the leader's threshold,
so that leadership does not bounce between members that are nearly full.

Not here: the transfer of leadership (membership.py); how a store refuses writes (store/).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from marram.cluster.replication.member_messages import MEMBERS_VERSION, Health
from marram.cluster.replication.quorum import reached
from marram.server.node.reports.problems import AMPLE_BYTES, Problems
from marram.server.shard.member import MemberState
from marram.server.shard.mesh import Mesh

_logger = logging.getLogger("marram.server.node")

NO_MAJORITY: Final = "cannot commit writes: no majority of the voters is able to store them"
FIX_VOTERS: Final = "Fix the other voters: `marram cluster status` says what is wrong with each"

_FRESH_NS: Final = 3 * 10**9  # an older report does not count: its sender may be frozen
_AGAIN_NS: Final = 5 * 10**9  # after a handover that failed
_SHORT_BYTES: Final = 8 << 20  # with less spare disk space, a leader tries to hand over


class HealthReports:
    """This member's health, and the last report of each other member."""

    def __init__(
        self,
        state: MemberState,
        mesh: Mesh,
        problems: Problems,
        resign: Callable[[Callable[[], None]], None],
    ) -> None:
        """resign: as Membership.resign()."""
        self.own: Health = Health(False, "")
        self._state = state
        self._mesh = mesh
        self._problems = problems
        self._resign = resign
        self._is_short = False
        self._reports: dict[bytes, tuple[int, Health]] = {}  # by member: (when received, report)
        self._now = state.replication.node.env.monotonic_ns
        self._handed_over_ns = -_AGAIN_NS

    def heard(self, member: bytes, report: Health) -> None:
        """Record a member's report."""
        self._reports[member] = self._now(), report

    def left(self, member: bytes) -> None:
        """Forget the report of a member that has disconnected."""
        self._reports.pop(member, None)

    def trouble_of(self, member: bytes) -> str:
        """Why another member cannot write, and what to do about it; "" if no trouble is known."""
        return self._reports[member][1].trouble if member in self._reports else ""

    def has_room(self, member: bytes) -> bool:
        """Whether a member has recently reported that it could lead."""
        if member not in self._reports:
            return False
        at_ns, report = self._reports[member]
        return report.has_room and self._now() - at_ns < _FRESH_NS

    def report(self, now_ns: int) -> None:
        """After each check for problems: send the report, and hand over if necessary."""
        was_short = self._is_short
        self.own, self._is_short = self._check()
        for peer in self._mesh.reached():
            if peer.version >= MEMBERS_VERSION:
                peer.send(self.own)
        may_hand_over = self._state.leads and now_ns > self._handed_over_ns + _AGAIN_NS
        if was_short and self._is_short and may_hand_over:  # twice, so the reports are up to date
            self._hand_over(now_ns)

    def _check(self) -> tuple[Health, bool]:
        """Return this node's report, and whether it is too short of space to lead."""
        problems = self._problems
        problem = problems.of_store()
        if problem is not None and problem.reason != "memory_limit":  # the others have that too
            return Health(False, str(problem)), True
        trouble = "" if problem is None else str(problem)
        if any(each.reason == "no_majority" for each in problems.lasting()):
            trouble = trouble or f"{NO_MAJORITY}. {FIX_VOTERS}"
        spare_bytes = problems.spare_bytes
        return Health(spare_bytes >= AMPLE_BYTES, trouble), spare_bytes < _SHORT_BYTES

    def _hand_over(self, now_ns: int) -> None:
        """Resign, if a majority has room without this node."""
        sets = self._state.roster.members.sets
        fit = {peer.node_id: 1 for peer in self._mesh.reached() if self.has_room(peer.node_id)}
        if reached(fit, *sets) == 1:
            self._handed_over_ns = now_ns
            why = self.own.trouble or "is short of disk space"
            _logger.warning("hands over to a node that has room for writes: this one %s", why)
            self._resign(lambda: None)
