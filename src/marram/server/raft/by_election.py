"""ByElection: the source of leadership in a cluster, where the nodes of a shard elect a leader.

It creates the node's Replication and its Membership, and passes the questions and events of the
first on to the second. Membership calls Replication's steps itself, to lead, follow or step down.

Not here: the interface (replication/leadership_source.py); carrying the election out
(membership.py); redirecting clients (router.py); what is reported (figures.py, problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from marram.errors import InvalidArgument
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problem
from marram.server.raft.figures import Figures
from marram.server.raft.membership import Membership
from marram.server.raft.problems import find_problems
from marram.server.raft.router import ClusterRouter
from marram.server.raft.sentinel import Sentinel
from marram.server.replication.record import Ballot
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.replication import Replication


class ByElection:
    """The LeadershipSource of a node of a cluster."""

    def __init__(
        self,
        node: Pipeline,
        count_rejected: Callable[[], int],
        ballot: Ballot | None,
        contact: str,
        other_shard: str,
    ) -> None:
        """count_rejected: as for Replication. ballot, contact, other_shard: as for Membership."""
        self._store = node.store
        self.replication: Replication = Replication(node, self, count_rejected)
        self.membership: Membership = Membership(
            self.replication, self.replication.problems, ballot, contact, other_shard
        )
        self.figures: Figures = Figures(self.membership)
        self.sentinel: Sentinel = Sentinel(self.membership)
        self.router: ClusterRouter = ClusterRouter(self.membership, self.sentinel)
        self.node_id: bytes = self.membership.node_id
        node.is_member = True

    # -- starting and stopping ---------------------------------------------------------------------

    def hold_start(self) -> float:
        """Return how many seconds to wait before open(): 0, unless this node may found a shard."""
        return self.replication.expected.hold() if self.membership.may_found else 0.0

    def open(self, upstream: str) -> None:
        """Rejoin, join or found the shard. It blocks. Raises Error, OSError."""
        if upstream:
            raise InvalidArgument(
                "a node of a cluster must not have --replica-of: it follows the elected leader"
            )
        membership = self.membership
        is_joining = membership.is_new and not membership.may_found
        self.replication.expected.decide(takes_copy=is_joining)
        membership.open()

    def tick(self, now_ns: int, *, has_checked: bool) -> None:
        """Report this node's health, drive the election, and announce a new leader to clients."""
        self.membership.health.tick(now_ns, has_checked=has_checked)
        self.membership.tick(now_ns)
        self.sentinel.announce(self.primary.get("resp", ""))

    def close(self) -> None:
        """Close the connections to the other nodes."""
        self.membership.close()

    # -- questions ---------------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The newest epoch known here: the store's, or the election's if that is higher."""
        return max(self._store.epoch, self.membership.epoch)

    @property
    def primary(self) -> Mapping[str, str]:
        """Where the leader serves clients, by protocol; empty if that is not known."""
        return self.membership.address_of(self.membership.leader)

    @property
    def is_catching_up(self) -> bool:
        """Whether this node is joining, is taking a full copy, or has no link to a leader."""
        return self.membership.is_joining or not self.replication.is_verified

    @property
    def why_removed(self) -> str | None:
        """The explanation for clients, if this node was removed from its shard; otherwise None."""
        return self.membership.trouble if self.membership.is_removed else None

    def find_problems(self) -> Iterator[Problem]:
        """Yield the problems of this node and of its shard."""
        return find_problems(self.membership, self.replication.problems.own())

    # -- events ------------------------------------------------------------------------------------

    def claimed(self) -> None:
        """Another shard expects a member here: stop, if this node has founded a shard of its own.

        The node keeps serving if its shard has other nodes, is part of a cluster, or was recovered.
        Then the operator has meant it to be separate.
        """
        replication, membership = self.replication, self.membership
        roster = membership.roster
        is_alone = (
            roster.members.all_nodes == {self.node_id} and not membership.shard.slot_map.groups
        )
        if is_alone and not roster.before and replication.is_steady:
            replication.expected.begin_stop(has_served=True)
            membership.withdraw(str(replication.expected.stop))
            replication.stop_changed()

    def observe_epoch(self, epoch: int) -> None:
        """Pass a higher epoch to the election, which makes this node step down."""
        self.membership.observe_epoch(epoch)

    def set_loading(self, is_loading: bool) -> None:
        """Stop campaigning while the data is reloaded, because this node could not serve."""
        self.membership.election.is_loading = is_loading

    def linked(self, link: ReplicaConnection) -> None:
        """Check whether a member that has logged in has lost batches that it acknowledged."""
        self.membership.linked(link)

    def acked(self) -> None:
        """Begin to serve clients, if this leader's first batch has just been committed."""
        self.membership.acked()

    def unlinked(self, link: ReplicaConnection) -> None:
        """Remember how far a member got, so that its lag stays known."""
        self.membership.unlinked(link)

    def send_ahead(self) -> None:
        """The open commit group is about to be written: the leader sends it meanwhile."""
        if self.membership.leads:
            self.replication.pusher.send_ahead()
