"""Which members can take writes: what each finds out about itself, and tells the others.

Owns the look at the own store, what the others said, and that a leader which can take no writes
hands over; not how it hands over (membership.py), nor how a store refuses (store/commit.py).

F1  whatever refuses writes on one member alone counts: a disk or a quota without room, data in
    memory that cannot be flushed, a store that failed. A store that failed ends its node's part at
    once (membership.py); all else is healed by making room, so the node stays a member.
F2  a leader that has no room, or soon will have none, hands over only if a majority can take writes
    without it, and to one of those. For that a member needs far more room than the leader lacks: so
    leadership does not go back and forth between members that are nearly full.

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

_LOOK_NS: Final = 10**9
_FRESH_NS: Final = 3 * 10**9  # a member that said nothing for longer may stand still
_AGAIN_NS: Final = 5 * 10**9  # after a handover that failed
_WRITE_BYTES: Final = 64 << 10  # a batch for which there should be room
# Free on the disk, beside what the next checkpoint needs (F2):
_SHORT_BYTES: Final = 8 << 20  # with less a leader looks for another one
_ROOMY_BYTES: Final = 32 << 20  # with less a member is not handed the writes
_RESTART: Final = "See to the disk, then restart it: what was acknowledged is on disk"
_MAKE_ROOM: Final = "Make room on the disk: it goes on by itself"


class HealthReports:
    """A member's part."""

    def __init__(self, membership: Membership) -> None:
        self.own: Health = Health(False, "")
        self._membership = membership
        self._is_short = False
        self._told: dict[bytes, tuple[int, Health]] = {}  # (when, what)
        self._now = membership.part.node.env.monotonic_ns
        self._looked_ns = -_LOOK_NS
        self._handed_over_ns = -_AGAIN_NS

    def heard(self, member: bytes, word: Health) -> None:
        """What a member says of itself."""
        self._told[member] = self._now(), word

    def left(self, member: bytes) -> None:
        """There is no connection to it any more."""
        self._told.pop(member, None)

    def trouble_of(self, member: bytes) -> str:
        """Why a member takes no writes, and what to do about it; "" if it does, as far as known."""
        if member == self._membership.node_id:
            return self.own.trouble
        return self._told[member][1].trouble if member in self._told else ""

    def has_room(self, member: bytes) -> bool:
        """Whether a member said just now that it could lead."""
        if member not in self._told:
            return False
        at_ns, word = self._told[member]
        return word.has_room and self._now() - at_ns < _FRESH_NS

    def tick(self, now_ns: int) -> None:
        """Look, tell the others, and hand over if it has to be."""
        if now_ns - self._looked_ns < _LOOK_NS:
            return
        self._looked_ns = now_ns
        was_short = self._is_short
        self.own, self._is_short = self._look()
        for peer in self._membership.reached():
            if peer.version >= MEMBERS_VERSION:
                peer.tell(self.own)
        may_hand_over = self._membership.leads and now_ns > self._handed_over_ns + _AGAIN_NS
        if was_short and self._is_short and may_hand_over:  # what others said is newer than that
            self._hand_over(now_ns)

    def _look(self) -> tuple[Health, bool]:
        """How this member is, and whether it should not lead (F2)."""
        node = self._membership.part.node
        store = node.store
        if store.failure is not None:
            return Health(False, f"cannot write: {store.failure}. {_RESTART}"), True
        try:
            spare_bytes = node.env.free_bytes(store.directory) - store.engine.reserve_bytes()
        except OSError:  # no directory: the next write finds out
            spare_bytes = 0
        why = node.upkeep.stalls.refusal or store.why_full(_WRITE_BYTES)
        if not why and spare_bytes < _WRITE_BYTES:
            why = "the disk is full, but for what the next checkpoint needs"
        if why:
            return Health(False, f"has no room for writes: {why}. {_MAKE_ROOM}"), True
        return Health(spare_bytes >= _ROOMY_BYTES, ""), spare_bytes < _SHORT_BYTES

    def _hand_over(self, now_ns: int) -> None:
        """F2."""
        membership = self._membership
        sets = membership.roster.members.sets
        fit = {peer.node_id: 1 for peer in membership.reached() if self.has_room(peer.node_id)}
        if reached(fit, *sets) == 1:
            self._handed_over_ns = now_ns
            why = self.own.trouble or "its disk is nearly full"
            _logger.warning("hands over to a member that has room for writes: %s", why)
            membership.resign(lambda: None)
