"""Health reports: which members could accept writes. A leader without disk space hands over.

Once a second each member checks its own store, and sends the result to the others. Everything
counts that makes this member alone refuse writes: a full disk or quota, data in memory that cannot
be flushed, a failed store. A node whose store has failed withdraws at once (membership.py). All
else is cured by making room, so the node stays a member.

A leader that has no room, or soon will have none, hands over only if a majority can accept writes
without it, and to one of those members. They need far more free space than the leader's threshold,
so that leadership does not bounce between members that are nearly full.

Not here: the transfer of leadership (membership.py); how a store refuses writes (store/).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.member_messages import MEMBERS_VERSION, Health
from marram.cluster.replication.quorum import reached

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership

_logger = logging.getLogger("marram.server.node")

_CHECK_NS: Final = 10**9
_FRESH_NS: Final = 3 * 10**9  # an older report does not count: its sender may be frozen
_AGAIN_NS: Final = 5 * 10**9  # after a handover that failed
_WRITE_BYTES: Final = 64 << 10  # a batch for which there should be room
# Free disk space, besides what the next checkpoint needs:
_SHORT_BYTES: Final = 8 << 20  # with less, a leader tries to hand over
_ROOMY_BYTES: Final = 32 << 20  # with less, a member reports that it has no room to lead
_RESTART: Final = "See to the disk, then restart it: what was acknowledged is on disk"
_MAKE_ROOM: Final = "Make room on the disk: it goes on by itself"


class HealthReports:
    """This member's health, and the last report of each other member."""

    def __init__(self, membership: Membership) -> None:
        self.own: Health = Health(False, "")
        self._membership = membership
        self._is_short = False
        self._reports: dict[bytes, tuple[int, Health]] = {}  # by member: (when received, report)
        self._now = membership.replication.node.env.monotonic_ns
        self._checked_ns = -_CHECK_NS
        self._handed_over_ns = -_AGAIN_NS

    def heard(self, member: bytes, report: Health) -> None:
        """Record a member's report."""
        self._reports[member] = self._now(), report

    def left(self, member: bytes) -> None:
        """Forget the report of a member that has disconnected."""
        self._reports.pop(member, None)

    def trouble_of(self, member: bytes) -> str:
        """Why a member cannot write, and what to do about it; "" if no trouble is known."""
        if member == self._membership.node_id:
            return self.own.trouble
        return self._reports[member][1].trouble if member in self._reports else ""

    def has_room(self, member: bytes) -> bool:
        """Whether a member has recently reported that it could lead."""
        if member not in self._reports:
            return False
        at_ns, report = self._reports[member]
        return report.has_room and self._now() - at_ns < _FRESH_NS

    def tick(self, now_ns: int) -> None:
        """Once a second: check this node, send the report, and hand over if necessary."""
        if now_ns - self._checked_ns < _CHECK_NS:
            return
        self._checked_ns = now_ns
        was_short = self._is_short
        self.own, self._is_short = self._check()
        for peer in self._membership.mesh.reached():
            if peer.version >= MEMBERS_VERSION:
                peer.send(self.own)
        may_hand_over = self._membership.leads and now_ns > self._handed_over_ns + _AGAIN_NS
        if was_short and self._is_short and may_hand_over:  # twice, so the reports are up to date
            self._hand_over(now_ns)

    def _check(self) -> tuple[Health, bool]:
        """Return this node's report, and whether it is too short of space to lead."""
        node = self._membership.replication.node
        store = node.store
        if store.failure is not None:
            return Health(False, f"cannot write: {store.failure}. {_RESTART}"), True
        try:
            spare_bytes = node.env.free_bytes(store.directory) - store.engine.reserve_bytes()
        except OSError:  # the directory is missing: the next write will report that
            spare_bytes = 0
        why = node.upkeep.stalls.refusal or store.why_full(_WRITE_BYTES)
        if not why and spare_bytes < _WRITE_BYTES:
            why = "the disk is full, but for what the next checkpoint needs"
        if why:
            return Health(False, f"has no room for writes: {why}. {_MAKE_ROOM}"), True
        return Health(spare_bytes >= _ROOMY_BYTES, ""), spare_bytes < _SHORT_BYTES

    def _hand_over(self, now_ns: int) -> None:
        """Resign, if a majority has room without this node."""
        membership = self._membership
        sets = membership.roster.members.sets
        fit = {peer.node_id: 1 for peer in membership.mesh.reached() if self.has_room(peer.node_id)}
        if reached(fit, *sets) == 1:
            self._handed_over_ns = now_ns
            why = self.own.trouble or "its disk is nearly full"
            _logger.warning("hands over to a member that has room for writes: %s", why)
            membership.resign(lambda: None)
