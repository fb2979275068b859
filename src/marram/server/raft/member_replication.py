"""MemberReplication: the role of a node of a cluster.

ServerRole (replication/role.py) knows only a primary and its replicas. In a shard, the election has
the newest epoch, names the primary, and decides when a write is committed. So the methods here ask
the Membership instead, or notify it too.

Not here: the election (membership.py); what is reported (figures.py, problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from marram.cluster.replication.acks import AckRules
from marram.errors import InvalidArgument
from marram.server.node.command_table import CommandEntry
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problem
from marram.server.node.session import Session
from marram.server.raft import routing
from marram.server.raft.figures import Figures
from marram.server.raft.membership import Membership
from marram.server.raft.problems import find_problems
from marram.server.raft.sentinel import Sentinel
from marram.server.replication.record import Ballot
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.replication import OTHER_STORE, Replication


class MemberReplication(Replication):
    """Replication for a cluster node, whose role is decided by elections."""

    def __init__(
        self,
        node: Pipeline,
        count_rejected: Callable[[], int],
        ballot: Ballot | None,
        contact: str,
        other_shard: str,
    ) -> None:
        """ballot, contact, other_shard: as for Membership."""
        super().__init__(node, count_rejected)
        self.membership: Membership = Membership(self, self.problems, ballot, contact, other_shard)
        self.figures: Figures = Figures(self.membership)
        self.sentinel: Sentinel = Sentinel(self.membership)
        self.node_id = self.membership.node_id
        node.is_member = True

    def hold_start(self) -> float:
        """See Replication. Only a node that is about to found a shard waits."""
        return self.expected.hold() if self.membership.may_found else 0.0

    def open(self, upstream: str) -> None:
        """Rejoin, join or found the shard. It blocks. Raises Error, OSError."""
        if upstream:
            raise InvalidArgument(
                "a node of a cluster must not have --replica-of: it follows the elected leader"
            )
        membership = self.membership
        self.expected.decide(takes_copy=membership.is_new and not membership.may_found)
        membership.open()

    def _claimed(self) -> None:
        """Another shard expects a member here: stop, if this node has founded a shard of its own.

        A shard that has other nodes, is part of a cluster, or was recovered, is no mistake.
        """
        membership = self.membership
        roster = membership.roster
        is_alone = (
            roster.members.all_nodes == {self.node_id} and not membership.shard.slot_map.groups
        )
        if is_alone and not roster.before and self.is_steady:
            self.expected.begin_stop(has_served=True)
            membership.withdraw(str(self.expected.stop))
            self._stop_changed()

    def stop(self, then: Callable[[], None]) -> None:
        """Stop replication, and close the connections to the other nodes."""
        self._is_stopping = True
        self.membership.close()
        super().stop(then)

    def _tick_role(self, now_ns: int, *, has_checked: bool) -> None:
        self.membership.health.tick(now_ns, has_checked=has_checked)
        self.membership.tick(now_ns)
        self.sentinel.announce(self.primary.get("resp", ""))

    def _find_problems(self) -> Iterator[Problem]:
        return find_problems(self.membership, self.problems.own())

    # -- for commands and the committer ------------------------------------------------------------

    @property
    def redirects_clients(self) -> bool:
        """Whether this node does not lead."""
        return not self.membership.leads

    @property
    def peers_read_names(self) -> bool:
        """See Replication. A member that has not connected since the start may be of 0.10.0."""
        others = self.membership.roster.members.all_nodes - {self.node_id}
        return all(map(self.membership.mesh.reads_names.get, others)) and super().peers_read_names

    def position_text(self, sequence: int) -> str:
        """See Replication."""
        # HOT: this method runs for every reply of HTTP and gRPC.
        text, shard = str(self._store.position_at(sequence)), self.membership.shard
        if shard.is_sharded and self.peers_read_names:
            return f"{text}@{shard.name}"
        return text

    def refusal_of_position(self) -> str:
        """See Replication. A node that does not lead redirects to its leader."""
        if self.membership.leads:
            return "" if self.membership.shard.is_sharded else OTHER_STORE
        address = self.primary.get("resp")
        return routing.redirect(0, address) if address else "CLUSTERDOWN no leader"

    @property
    def cluster_mode(self) -> str:
        """See Replication."""
        return self.membership.shard.mode

    def shows_cluster(self, session: Session) -> bool:
        """Whether a client sees a node of Redis Cluster. marram's own clients always do."""
        return session.lib_name.startswith(OWN_CLIENT) or not self.membership.shard.hides_cluster

    def redirect(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """The error that sends a command to another node of the cluster; "" if it may run here."""
        if entry.command.channels is not None and self._is_stopped:
            return self.read_refusal
        refusal = routing.refusal(self.membership, session, entry, args)
        if refusal and self.redirects_clients and not self.membership.shard.is_divided:
            self.sentinel.refused(session)
        return refusal

    def uses_foreign_key(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command in a script uses a key of another shard."""
        return routing.uses_foreign_key(self.membership, entry, args)

    def send_ahead(self) -> None:
        """The open commit group is about to be written: the leader sends it meanwhile."""
        if self.membership.leads:
            self.pusher.send_ahead()

    # -- for the links -----------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The newest epoch known here: the store's, or the election's if that is higher."""
        return max(self._store.epoch, self.membership.epoch)

    @property
    def primary(self) -> dict[str, str]:
        """Where the leader serves clients, by protocol; empty if that is not known."""
        return self.membership.address_of(self.membership.leader)

    @property
    def is_catching_up(self) -> bool:
        """Whether this node is joining, is taking a full copy, or has no link to a leader."""
        return self.membership.is_joining or not self.is_verified

    @property
    def why_no_data(self) -> str:
        """Why this node has no data to send to a replica, such as its removal; otherwise ""."""
        return self.membership.trouble if self.membership.is_removed else super().why_no_data

    def observe_epoch(self, epoch: int) -> None:
        """Another server knows of an epoch above ours. The election handles that."""
        self.membership.observe_epoch(epoch)

    def set_loading(self, is_loading: bool) -> None:
        """Also stop campaigning while the data is reloaded, because this node could not serve."""
        self.membership.election.is_loading = is_loading
        super().set_loading(is_loading)

    def admit(self, link: ReplicaConnection) -> None:
        """A replica has logged in."""
        self.membership.linked(link)
        super().admit(link)

    def acked(self, link: ReplicaConnection, received: int, durable: int) -> None:
        """A replica has acknowledged new positions."""
        super().acked(link, received, durable)
        self.membership.acked()

    def replica_left(self, link: ReplicaConnection, why: str) -> None:
        """A link ended."""
        super().replica_left(link, why)
        self.membership.unlinked(link)

    def _rules(self) -> AckRules:
        return self.membership.rules(self._store.last)

    def _refusals(self) -> tuple[str, str]:
        if self.membership.is_removed:
            refusal = f"CLUSTERDOWN {self.membership.trouble}"
            return refusal, refusal
        return super()._refusals()
