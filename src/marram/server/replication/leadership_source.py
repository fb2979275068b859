"""LeadershipSource: what decides whether a node leads or follows.

A node's role is two objects, and neither inherits from the other:

    Replication (replication.py)      has the links, and the steps by which a role changes
    a LeadershipSource                decides when to take those steps

There are two sources, and a node keeps the one that it starts with:

    ByOperator (by_operator.py)       --replica-of, REPLICAOF, and the file `role`
    ByElection (raft/by_election.py)  Raft's election among the nodes of a shard

A source creates its Replication, and passes itself in. It then calls step_down(),
begin_following(), prepare_to_lead() and lead(). All calls in the other direction are declared here.

Not here: which node serves a command (Router, in node/state.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Protocol

from marram.server.node.reports.problems import Problem

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection


class LeadershipSource(Protocol):
    """An operator or an election, as the server and Replication see it."""

    node_id: bytes
    """The id by which other servers know this node."""

    # -- starting and stopping ---------------------------------------------------------------------

    def hold_start(self) -> float:
        """Apply rule expected-server-stops: return how many seconds to wait before open().

        Meanwhile the server must accept connections on its frame port.
        """

    def open(self, upstream: str) -> None:
        """Take the first role. It blocks: call it before serving. Raises Error, OSError.

        upstream: the value of --replica-of; "" if there is none.
        """

    def tick(self, now_ns: int, *, has_checked: bool) -> None:
        """Called every 100 ms. has_checked: the periodic check for problems ran in this tick."""

    def close(self) -> None:
        """The server is stopping, and the links are about to be closed."""

    # -- questions ---------------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The newest epoch known here."""

    @property
    def primary(self) -> Mapping[str, str]:
        """Where the primary or leader serves clients, by protocol; empty if that is not known."""

    @property
    def is_catching_up(self) -> bool:
        """Whether this node does not have its leader's or its primary's history yet."""

    @property
    def why_removed(self) -> str | None:
        """The explanation for clients, if this node was removed from its shard; otherwise None."""

    def find_problems(self) -> Iterator[Problem]:
        """Yield all present problems and notes of this node."""

    # -- events ------------------------------------------------------------------------------------

    def claimed(self) -> None:
        """A shard expects a member at this server's address (expected.py)."""

    def observe_epoch(self, epoch: int) -> None:
        """A link has shown that another server knows of a higher epoch."""

    def set_loading(self, is_loading: bool) -> None:
        """A rollback or a full sync is about to replace the map, or has ended."""

    def linked(self, link: ReplicaConnection) -> None:
        """A replica has logged in. Its earlier links are still open."""

    def acked(self) -> None:
        """A replica has acknowledged new positions, and `committed` may have moved."""

    def unlinked(self, link: ReplicaConnection) -> None:
        """The link to a replica has ended."""

    def send_ahead(self) -> None:
        """The open commit group is about to be written. A shard's leader sends it meanwhile."""
