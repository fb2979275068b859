"""ClusterRouter: which commands a node of a cluster runs, and how it writes positions.

Not here: the interface (Router, in node/state.py); the rules of the redirects (routing.py); the
router of a server outside a cluster (replication/router.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from marram.server.node.command_table import CommandEntry
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.session import Session
from marram.server.raft import routing
from marram.server.raft.membership import Membership
from marram.server.raft.sentinel import Sentinel
from marram.server.replication.router import OTHER_STORE


class ClusterRouter:
    """The Router of a node of a cluster."""

    def __init__(self, membership: Membership, sentinel: Sentinel) -> None:
        self._membership = membership
        self._sentinel = sentinel
        self._replication = membership.replication
        self._store = membership.replication.node.store

    @property
    def redirects_clients(self) -> bool:
        """Whether this node does not lead."""
        return not self._membership.leads

    @property
    def serves_stale_reads(self) -> bool:
        """Whether READONLY clients may read here."""
        return routing.serves_stale_reads(self._membership)

    @property
    def cluster_mode(self) -> str:
        """The cluster mode that is in force at this node (rule mode-is-stored)."""
        return self._membership.shard.mode

    def shows_cluster(self, session: Session) -> bool:
        """Whether a client sees a node of Redis Cluster. marram's own clients always do."""
        return session.lib_name.startswith(OWN_CLIENT) or not self._membership.shard.hides_cluster

    def redirect(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """The error that sends a command to another node of the cluster; "" if it may run here."""
        if entry.command.channels is not None and self._replication.serves_nothing:
            return self._replication.read_refusal
        refusal = routing.refusal(self._membership, session, entry, args)
        if refusal and self.redirects_clients and not self._membership.shard.is_divided:
            self._sentinel.refused(session)
        return refusal

    def uses_foreign_key(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command in a script uses a key of another shard."""
        return routing.uses_foreign_key(self._membership, entry, args)

    @property
    def peers_read_names(self) -> bool:
        """Whether all members and replicas accept positions with marks and names.

        It is False until each member has connected once, because that member may run 0.10.0.
        """
        membership = self._membership
        others = membership.roster.members.all_nodes - {membership.node_id}
        reads_names = membership.mesh.reads_names.get
        return all(map(reads_names, others)) and self._replication.links_read_names

    def position_text(self, sequence: int) -> str:
        """Return a batch's position for a reply: with its shard's name, if there are several."""
        # HOT: this method runs for every reply of HTTP and gRPC.
        text, shard = str(self._store.position_at(sequence)), self._membership.shard
        if shard.is_sharded and self.peers_read_names:
            return f"{text}@{shard.name}"
        return text

    def refusal_of_position(self) -> str:
        """The error for a position that does not name this shard; "" if reads need no wait.

        A node that does not lead redirects to its leader.
        """
        if self._membership.leads:
            return "" if self._membership.shard.is_sharded else OTHER_STORE
        address = self._membership.address_of(self._membership.leader).get("resp")
        return routing.redirect(0, address) if address else "CLUSTERDOWN no leader"
