"""Duplicates: two processes that run under one node id, as after a machine was cloned.

Rule one-id-one-process: a node refuses a second process with a member's id while the first still
answers. Both would vote and acknowledge as that member, each from its own disk, so two majorities
need not share a disk.

Nothing is stored, and the refused process keeps trying. It may be the same node after a reboot or a
move, whose old connections have not ended yet. So a refusal is not reported at first. If the first
process still answers a second later, both must be running, and each is sent the other's address.

A member that restarts may meet the second process first, and could make a majority with it. So a
process neither gives nor counts votes from its first refusal on. Once it has the other's address,
it also stops leading and following, and drops its other connections.

Not here: the handshake, which has the run ids (peers.py); the advice (problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.cluster.raft.member_messages import Duplicate
from marram.server.raft.member import SILENT_NS, MemberState
from marram.server.raft.mesh import Mesh
from marram.server.raft.peers import Peer

# The first process counts as alive only if it is heard this long after the refusal. Bytes that
# arrive sooner may have been sent before it exited.
_PROOF_NS: Final = 10**9


class Sighting(NamedTuple):
    """A report of another process that uses a node's id. address: that process's frame port."""

    address: str
    at_ns: int


class Duplicates:
    """Applies rule one-id-one-process to the connections of a node."""

    def __init__(self, state: MemberState, mesh: Mesh) -> None:
        self._state = state
        self._mesh = mesh
        self._now = state.replication.node.env.monotonic_ns
        # For each refused process, by run id: the connection of the first process with that node
        # id, and the time of the first refusal.
        self._refused: dict[bytes, tuple[Peer, int]] = {}
        self._sightings: dict[bytes, Sighting] = {}  # by node id
        # If this process is the duplicate, the process that had the node id first.
        self._first: Sighting | None = None
        self._abstains_until_ns = self._now()

    def second_of(self, member: bytes) -> str:
        """Where a second process runs with a member's id; "" if none does."""
        return self._if_fresh(self._sightings.get(member))

    @property
    def first(self) -> str:
        """If this process is refused, where the first one with its id runs; otherwise ""."""
        return self._if_fresh(self._first)

    @property
    def abstains(self) -> bool:
        """Whether this process must not vote, because a member has just refused it."""
        return self._now() < self._abstains_until_ns

    def admits(self, peer: Peer) -> bool:
        """After a handshake: whether the other process may use its id. If not, it is closed."""
        now_ns = self._now()
        if self._mesh.is_foreign(peer):
            return True
        if peer.node_id == self._state.node_id:
            # Just close the connection. The other members decide which process was first.
            peer.close("it has the id of this node")
            return False
        rivals = [
            each
            for each in self._mesh.peers
            if each.node_id == peer.node_id and each.run_id != peer.run_id
        ]
        silent_ns = max(SILENT_NS, 3 * self._state.election_timeout_ns)
        heard_ns = max((each.heard_ns for each in rivals), default=now_ns - silent_ns)
        if now_ns - heard_ns < silent_ns:
            self._refuse(peer, rivals[0], heard_ns)
            return False
        self._refused.pop(peer.run_id, None)
        for each in rivals:
            each.close("it is silent, and another process has its id")
        return True

    def heard(self, message: Duplicate) -> None:
        """A member reports another process with this node's id."""
        sighting = Sighting(message.address, self._now())
        if not message.address:
            self._abstains_until_ns = self._now() + _PROOF_NS
        elif message.is_refused:
            self._first = sighting
        else:
            self._sightings[self._state.node_id] = sighting

    def _refuse(self, second: Peer, first: Peer, heard_ns: int) -> None:
        """Refuse `second`, and report the duplicate if `first` has proved to be alive.

        heard_ns: when the first process last sent anything.
        """
        second.send(Duplicate(True, ""))
        before, since_ns = self._refused.get(second.run_id, (None, 0))
        if before is not first:
            self._refused[second.run_id] = first, self._now()
        elif heard_ns - since_ns > _PROOF_NS:
            self._sightings[second.node_id] = Sighting(second.place, self._now())
            first.send(Duplicate(False, second.place))
            second.send(Duplicate(True, first.place))
        second.close("another process has its node id")

    def _if_fresh(self, sighting: Sighting | None) -> str:
        if sighting is None or self._now() - sighting.at_ns > SILENT_NS:
            return ""
        return sighting.address
