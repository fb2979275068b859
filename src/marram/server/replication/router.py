"""ServerRouter: which commands a server outside a cluster runs, and how it writes positions.

Such a server has all keys and redirects nothing, unless its store is a copy of one of several
shards (shard_copy.py).

Not here: the interface (Router, in node/state.py); a cluster node's router (raft/router.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.errors import Corruption
from marram.server.node.clients import reads_keys
from marram.server.node.command_table import CommandEntry
from marram.server.node.session import Session
from marram.server.replication.replication import Replication
from marram.server.replication.shard_copy import part_held, refusal_at_part

OTHER_STORE: Final = "NOPOSITION the position is of another store"


class ServerRouter:
    """The Router of a server outside a cluster."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._node = replication.node
        self._store = replication.node.store

    @property
    def redirects_clients(self) -> bool:
        """Whether this server has only one of several shards, or cannot read whether it has."""
        try:
            return part_held(self._store) is not None
        except (Corruption, OSError):
            return True

    @property
    def serves_stale_reads(self) -> bool:
        """Return False: READONLY has no effect here."""
        return False

    @property
    def cluster_mode(self) -> str:
        """The value of --cluster-mode, which has no effect here."""
        return self._node.settings.replication.cluster_mode

    def shows_cluster(self, session: Session) -> bool:
        """Return False: no client sees a node of Redis Cluster."""
        return False

    def redirect(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """The error that sends a command to another server; "" if it may run here."""
        replication = self._replication
        if entry.command.channels is not None and replication.serves_nothing:
            return replication.read_refusal
        try:
            part = part_held(self._store)
        except (Corruption, OSError) as error:
            return self._node.refusal(error) if reads_keys(entry, session.queue or ()) else ""
        if part is None:
            return ""
        return refusal_at_part(part, session, entry, args, replication.is_replica)

    def uses_foreign_key(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Return False: the keys that a script uses are not checked here."""
        return False

    @property
    def peers_read_names(self) -> bool:
        """Whether the replicas and the upstream accept positions with marks and names."""
        return self._replication.links_read_names

    def position_text(self, sequence: int) -> str:
        """Return a batch's position for a reply, without a shard's name."""
        return str(self._store.position_at(sequence))

    def refusal_of_position(self) -> str:
        """The error for a position that does not name this store's shard."""
        if not self._replication.is_replica:
            return OTHER_STORE
        return (
            "READONLY this replica cannot wait for a position that does not name its shard: read "
            "at the leader, or take the position from POSITION NAMED at this shard"
        )
