"""Health reports: a leader that cannot write hands over to a member that can.

Once a second each member sends the others why it cannot write, if it cannot: a problem of its own
store (node/reports/problems.py), or at a leader the lack of a majority. A node whose store has
failed withdraws at once (membership.py). A node with any other problem stays a member, and recovers
when that problem is over.

A member without such a problem reports whether it is *behind*: it has not caught up with a leader
since its start, or in the last three seconds. So every node knows which followers to offer for
reads. A change of leader takes less time, and must not count: clients fetch their slot maps just
then, and would drop their connections to the followers.

A leader that has no room, or soon will have none, hands over only if a majority can accept writes
without it, and to one of those members. They need far more free space than the leader's threshold,
so that leadership does not bounce between members that are nearly full. A leader with a damaged
file hands over in the same way, and so does one whose TLS certificate has expired, because no new
client can connect to it. A new leader needs new links, so a member whose certificate has expired,
or is about to, does not offer to lead.

Rule stalled-leader-gives-way: heartbeats need neither the disk nor the links for the log, so they
do not show that a leader can commit. It steps down when batches wait, and for four election
timeouts its own disk has synced no batch, or no majority has received any byte of its log. One and
a half timeouts are enough if the kernel reports that the voters' hosts don't answer on the links
for the log: a host answers even while its node is busy, or waits for its disk. The leader cannot
hand over, because no member can get the rest of that log, but it asks a follower to campaign at
once. It stays if no majority could do better without it: so disks that are all slow cause no
election.

Not here: the transfer of leadership (transfer.py); how a store refuses writes (store/), also for
its followers' sake (replication/room.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.cluster.quorum import reached
from marram.cluster.raft.member_messages import Health
from marram.server.node.reports.problems import AMPLE_BYTES, Problems
from marram.server.raft.leadership import Leadership
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Mesh

NO_MAJORITY: Final = "cannot commit writes: no majority of the voters is able to store them"
NOT_FOLLOWING: Final = "does not follow the leader, or is still catching up"
AWAIT_FOLLOWER: Final = "Stop no other node yet. If that lasts, run `marram doctor` on that node"

_BEHIND: Final = f"{NOT_FOLLOWING}. {AWAIT_FOLLOWER}"
"""The `trouble` text of a member that is behind."""
_BEHIND_NS: Final = 3 * 10**9
# Reports older than this are ignored, because their sender may be frozen.
_FRESH_NS: Final = 3 * 10**9
_STALL_TIMEOUTS: Final = 4
# This limit gives TCP more attempts than rule check-quorum does, so it is the more patient one on a
# lossy link. It is short enough for the last reports to be fresh, which may be cut off too.
_UNANSWERED_TIMEOUTS: Final = 1.5
# A leader with less spare disk space than this tries to hand over.
_SHORT_BYTES: Final = 8 << 20
# A member offers to lead only if its certificate lasts this long. Certificates that were issued
# together expire within seconds of each other, and a handover then could leave no working link.
_CERTIFICATE_LEFT_S: Final = 60


class HealthReports:
    """This member's health, and the last report of each other member."""

    def __init__(
        self,
        state: MemberState,
        mesh: Mesh,
        problems: Problems,
        resign: Callable[[str], None],
    ) -> None:
        """resign: starts a transfer of leadership (Membership.resign_soon())."""
        self.own: Health = Health(False, "")
        self._state = state
        self._mesh = mesh
        self._problems = problems
        self._resign = resign
        self._why_resign = ""  # as of the last report
        self._reports: dict[bytes, tuple[int, Health]] = {}  # by member: (when received, report)
        self._now = state.replication.node.env.monotonic_ns
        self._is_behind = False  # as of the last tick
        self._behind_from_ns = self._now()
        self._members = state.roster.members  # as of the last tick

    def heard(self, member: bytes, report: Health) -> None:
        """Record a member's report."""
        self._reports[member] = self._now(), report

    def left(self, member: bytes) -> None:
        """Forget the report of a member that has disconnected."""
        self._reports.pop(member, None)

    def trouble_of(self, member: bytes) -> str:
        """Why another member cannot write, and what to do about it; "" if no trouble is known."""
        return "" if self.is_behind(member) else self._reported(member)

    def is_behind(self, member: bytes) -> bool:
        """Whether another member has reported that it is behind."""
        return self._reported(member).startswith(NOT_FOLLOWING)

    def is_sound(self, member: bytes) -> bool:
        """Whether a member is connected, keeps reporting, and is neither behind nor in trouble."""
        if member == self._state.node_id:
            return not self.own.trouble
        is_silent = member in self._reports and self._now() - self._reports[member][0] >= _FRESH_NS
        return self._mesh.has(member) and not is_silent and not self._reported(member)

    def has_room(self, member: bytes) -> bool:
        """Whether a member has recently reported that it could lead."""
        if member not in self._reports:
            return False
        at_ns, report = self._reports[member]
        return report.has_room and self._now() - at_ns < _FRESH_NS

    def tick(self, now_ns: int, *, has_checked: bool) -> None:
        """Send a health report if the check for problems has just run (`has_checked`).

        A node that is behind reports at every tick, so that a newly connected member finds out at
        once. Every node reports when the members have changed.
        """
        if self._state.has_caught_up:
            self._behind_from_ns = now_ns + _BEHIND_NS
        was_behind, self._is_behind = self._is_behind, now_ns >= self._behind_from_ns
        before, self._members = self._members, self._state.roster.members
        if has_checked or was_behind or self._is_behind or self._members != before:
            self.report()

    def report(self) -> None:
        """Send the report, and hand over if necessary."""
        had_reason = bool(self._why_resign)
        self.own, is_short = self._check()
        if is_short:
            trouble = self.own.trouble or "is short of disk space"
            self._why_resign = f"to a node that can store writes: this one {trouble}"
        elif any(each.reason == "certificate_expired" for each in self._problems.of_certificate()):
            self._why_resign = "to a node that clients trust: its TLS certificate has expired"
        else:
            self._why_resign = ""
        for peer in self._mesh.reached():
            peer.send(self.own)
        # Hand over only after two checks in a row, so that the other members' reports are up to
        # date.
        if had_reason and self._why_resign and self._can_others_write():
            self._resign(self._why_resign)

    def why_give_way(self, leadership: Leadership, now_ns: int) -> str:
        """Return why this leader must step down, or "" (rule stalled-leader-gives-way).

        Call this at each of the leader's ticks.
        """
        state, node = self._state, self._state.replication.node
        before, leadership.committed = leadership.committed, node.store.committed
        if leadership.committed != before or leadership.committed == node.store.last:
            leadership.progress_ns = now_ns
            return ""
        # A follower sends on its link only while it is receiving bytes, so `heard_ns` shows that
        # the log is reaching it.
        links = state.replication.replica_connections
        heard = {link.feed.node_id: link.feed.heard_ns for link in links} | {state.node_id: now_ns}
        heard_ns = reached(heard, *state.roster.members.sets)
        leadership.progress_ns = max(leadership.progress_ns, heard_ns)
        # At least four seconds, because a follower may send only one message a second.
        timeout_ms = max(1000, node.settings.replication.election_timeout_ms)
        limit_ms, short_ms = _STALL_TIMEOUTS * timeout_ms, int(_UNANSWERED_TIMEOUTS * timeout_ms)
        limit_ns = limit_ms * 10**6 + (0 if state.leads else state.election.slack_ns)
        stalled_ns = now_ns - leadership.progress_ns
        if self._problems.syncs.waited_ns > limit_ns:
            why = f"its disk has finished no sync for {limit_ms} ms"
        elif stalled_ns > limit_ns:
            why = f"no majority has got its log for {limit_ms} ms"
        elif stalled_ns > short_ms * 10**6 and self._is_unanswered(short_ms / 1000):
            why = f"no majority has got its log, or its answers were lost, for {short_ms} ms"
        else:
            return ""
        return why if self._can_others_write() else ""

    def _is_unanswered(self, limit_s: float) -> bool:
        """Whether so many hosts have ignored their links for that long that no majority is left."""
        members, links = self._state.roster.members, self._state.replication.replica_connections
        silent = {link.feed.node_id for link in links if link.unanswered_s() > limit_s}
        return reached(dict.fromkeys(members.voting - silent, 1), *members.sets) == 0

    def _reported(self, member: bytes) -> str:
        return self._reports[member][1].trouble if member in self._reports else ""

    def _can_others_write(self) -> bool:
        """Whether a majority could accept writes without this node."""
        fit = {peer.node_id: 1 for peer in self._mesh.reached() if self.has_room(peer.node_id)}
        return reached(fit, *self._state.roster.members.sets) == 1

    def _check(self) -> tuple[Health, bool]:
        """Return this node's report, and whether it is too short of space to lead."""
        problems = self._problems
        problem = problems.of_store()
        # Handing over does not cure `memory_limit`, because the other members have reached it too.
        if problem is not None and problem.reason != "memory_limit":
            return Health(False, str(problem)), problem.reason != "disk_hangs"
        if (damage := problems.of_damage()) is not None:
            return Health(False, str(damage)), True
        trouble = _BEHIND if self._is_behind else str(problem or "")
        for each in problems.logged():
            if each.reason == "no_majority":
                trouble = trouble or f"{NO_MAJORITY}. {each.advice}"
        spare_bytes = problems.spare_bytes
        memory = self._state.replication.room.memory
        has_memory = memory.spare_bytes >= min(AMPLE_BYTES, memory.limit_bytes // 20)
        could_lead = spare_bytes >= AMPLE_BYTES and has_memory and not problems.syncs.is_slow
        return Health(could_lead and self._will_be_trusted(), trouble), spare_bytes < _SHORT_BYTES

    def _will_be_trusted(self) -> bool:
        """Whether this node has no TLS certificate, or one that outlasts a handover."""
        expires_s = self._problems.certificate_expires_s()
        now_s = self._state.replication.node.env.wall_ms() // 1000
        return not expires_s or expires_s - now_s > _CERTIFICATE_LEFT_S
