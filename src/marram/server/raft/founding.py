"""Founding: how a shard begins, on one node (`new`) or on a list of nodes.

All nodes of a list may have the same command line, also after one of them has lost its disk. A node
joins the shard of any listed node that has one (joining.py). Until then it dials all of them again
and again, and each answers with Waiting. If nothing in those answers objects, the node writes its
id to disk, and reports that too. The founder is the node with the newest data, and among equals the
one with the lowest address.

Rule found-together: a list founds a shard only when every listed node has answered that it waits
with the same list, and has never had a shard's data. The listed nodes are the voters from the first
membership row on, so the first write needs a majority of their disks. If one disk is lost after
that write, another listed node has the shard, and never answers that it waits. If it is lost
before, no write is lost. A founder that acts on outdated answers does no harm either: two
majorities of one list share a node, and that node takes part in only one shard.

A single address never founds a shard, and neither does a list of two, or one without this node.

Not here: the wait before `new` founds (replication/expected.py); the first slot rows
(sharding/shard.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from marram.cluster.raft.member_messages import NO_SHARD, Waiting
from marram.cluster.raft.members import VOTERS_MAX, Members, Roster
from marram.cluster.replication.messages import NO_STORE
from marram.errors import Error, InvalidArgument
from marram.server.raft.joining import Joining, Obstacle
from marram.server.raft.member import SILENT_NS, MemberState
from marram.server.raft.mesh import Mesh
from marram.server.raft.peers import Peer
from marram.server.replication.record import copied_from
from marram.server.sharding.shard import Shard

_logger = logging.getLogger("marram.server.node")

JOIN_OR_RECOVER: Final = (
    "start it with --cluster HOST:PORT of a node, to join as a new node. If most nodes were moved, "
    "or are lost, run `marram cluster recover` on the one with the newest writes: see its --help"
)
# With two voters, neither could fail. With one, a lost disk could lose writes unnoticed.
_NODES_MIN: Final = 3
_START_ALL: Final = (
    "A new shard begins once all listed nodes run with the same list, and reach each other's frame "
    "ports. If the shard exists, one of its listed nodes must run"
)
_RESTORE: Final = (
    "Stop this node and empty its directory first. After a restore, start it with `--cluster new`"
)
_RECOVER: Final = (
    "Start a node that is a member of that shard. If all are lost or were moved, run `marram "
    "cluster recover` on the directory with the newest writes. For a new shard, empty the directory"
)


class _Answer(NamedTuple):
    """What a listed node has last reported. run_id: that of its process."""

    node_id: bytes
    run_id: bytes
    report: Waiting


class Founding:
    """Writes the first rows of a shard, at once or by rule found-together."""

    def __init__(
        self,
        state: MemberState,
        mesh: Mesh,
        shard: Shard,
        joining: Joining,
        is_following: Callable[[], bool],
    ) -> None:
        """is_following: whether a leader's data may be arriving, or is still being stored."""
        self.obstacle: Obstacle | None = None
        """What the list waits for; None if this node has no list, or has found its shard."""
        self.why_lost: Callable[[], str] = lambda: ""
        """Returns why this node must not found a shard (rule backups-witness); "" if it may.

        It raises OSError as long as it cannot tell.
        """
        self._state = state
        self._mesh = mesh
        self._shard = shard
        self._joining = joining
        self._is_following = is_following
        self._store = state.replication.node.store
        self._nodes = ",".join(sorted(each.lower() for each in state.contacts))
        self._answers: dict[str, _Answer] = {}  # by listed address
        # The address of a shard's member that has missed a node here, and when it last said so.
        self._expected: tuple[str, int] | None = None

    # -- on one node -------------------------------------------------------------------------------

    def found_alone(self) -> None:
        """Found a shard of this node alone, with its data. It blocks. Raises Error, OSError."""
        state, store = self._state, self._store
        original = copied_from(store.env, store.directory)
        if original and state.roster.members.all_nodes - {original}:
            # The first node's command line usually still has `--cluster new` after its directory
            # was moved. That must not silently found a second cluster.
            raise InvalidArgument(
                f"{store.directory} is a copy of a node's directory, whose cluster has other "
                f"nodes: {JOIN_OR_RECOVER}. To begin a separate cluster, without the writes "
                "that only those nodes have, delete the file `member` in it"
            )
        self._shard.check_may_found()
        self._found({state.node_id: state.replication.address})
        store.wait_durable(store.last)

    def _found(self, addresses: Mapping[bytes, str]) -> None:
        """Write the first rows. addresses: those of the members; the earlier ones vote."""
        before, nodes = self._state.roster, list(addresses)
        # An even number of voters would need one more of them for a majority, and survive no more.
        voters = min(VOTERS_MAX, len(nodes) - 1 + len(nodes) % 2)
        members = Members(frozenset(nodes[:voters]), learners=frozenset(nodes[voters:]))
        ids = (*before.before, before.shard_id) if before.shard_id != NO_SHARD else ()
        shard_id = self._state.replication.node.env.random_bytes(16)
        self._store.lead()
        self._shard.found(Roster(shard_id, members, dict(addresses), ids))
        _logger.info("this node has founded shard %s", shard_id.hex())

    # -- on a list of nodes ------------------------------------------------------------------------

    @property
    def is_listed(self) -> bool:
        """Whether this node has a list of nodes, and is not a member yet."""
        return len(self._state.contacts) > 1 and self._state.is_joining

    def greeted(self, peer: Peer) -> None:
        """Another node has connected. If it has no shard either, report this node's state."""
        if self.is_listed and peer.shard_id == NO_SHARD and peer.knows_lists:
            peer.send(self._report())

    def met(self, peer: Peer) -> None:
        """A node has answered a connection: forget what another process reported at its address."""
        answer = self._answers.get(peer.address)
        if answer is not None and (answer.run_id != peer.run_id or peer.shard_id != NO_SHARD):
            del self._answers[peer.address]

    def heard(self, peer: Peer, report: Waiting) -> None:
        """A node that this one has dialled has no shard."""
        if peer.address in self._state.contacts:
            self._answers[peer.address] = _Answer(peer.node_id, peer.run_id, report)

    def expected_by(self, peer: Peer, now_ns: int) -> None:
        """A shard has a member at this address, though the list may name none of its others."""
        self._expected = peer.place, now_ns

    def advance(self, now_ns: int) -> bool:
        """Take the next step that is due; return whether this node has just founded the shard."""
        if not self.is_listed or self._joining.shards or self._is_following():
            self.obstacle = None
            return False
        answers = self._present_answers()
        obstacle = next(self._obstacles(answers, now_ns), None)
        if obstacle is None:
            self._joining.keep_id()
            obstacle = self._joining.obstacle or self._found_together(answers)
        if obstacle is not None and obstacle != self.obstacle:
            _logger.info("this node has no shard yet: %s", obstacle.why)
        self.obstacle = obstacle
        return obstacle is None

    def _report(self) -> Waiting:
        state, store = self._state, self._store
        return Waiting(
            state.roster.shard_id != NO_SHARD,
            self._joining.has_id and not self._is_following(),
            store.store_id if store.last else NO_STORE,
            (store.positions.newest_epoch, store.last) if store.last else (0, 0),
            self._nodes.encode(),
            state.replication.address,
        )

    def _present_answers(self) -> dict[str, _Answer]:
        """By address, the answers of the listed nodes that still answer, and this node's own."""
        state, failures = self._state, self._mesh.failures
        own = _Answer(state.node_id, state.replication.run_id, self._report())
        found = {at: each for at, each in self._answers.items() if at not in failures}
        return found | {at: own for at in state.contacts if at in failures and failures[at].is_own}

    def _obstacles(self, answers: Mapping[str, _Answer], now_ns: int) -> Iterator[Obstacle]:
        """Yield what keeps the list from founding a shard; only the first one is meaningful."""
        state = self._state
        if self._report().has_shard:
            yield Obstacle("it has a shard's data, and no listed node is a member", _RECOVER)
        if self._expected is not None and now_ns - self._expected[1] < SILENT_NS:
            yield Obstacle(
                f"the node at {self._expected[0]} expects a member of its shard at this address",
                "Add that node to the list",
            )
        if missing := [self._why_silent(at) for at in state.contacts if at not in answers]:
            yield Obstacle(f"it waits for {'; for '.join(missing)}", _START_ALL)
        for at, answer in answers.items():
            if answer.report.has_shard:
                yield Obstacle(f"{at} has a shard's data, and no listed node is a member", _RECOVER)
            if (nodes := answer.report.nodes.decode(errors="replace")) != self._nodes:
                yield Obstacle(f"{at} has another list: {nodes}", _START_ALL)
        ids = {each.node_id for each in answers.values()}
        if len(ids) < len(answers):
            yield Obstacle("two addresses of its list lead to one node", _START_ALL)
        if state.node_id not in ids or len(ids) < _NODES_MIN:
            yield Obstacle(
                "no listed node is in a shard",
                "To found one, the list must have at least three nodes, including this one. For "
                "fewer, start the first node with `new` in place of the list",
            )
        with_data = {each.report.store_id: at for at, each in answers.items()}
        if len(places := [at for store, at in with_data.items() if store != NO_STORE]) > 1:
            yield Obstacle(
                f"{' and '.join(sorted(places))} have different stores",
                "A shard begins with the data of one store: give the other nodes empty directories",
            )

    def _why_silent(self, address: str) -> str:
        if (failure := self._mesh.failures.get(address)) is not None:
            return f"{address} ({failure.why})"
        has_answered = address in self._mesh.shards_met
        return f"{address} (it has not reported a list)" if has_answered else address

    def _found_together(self, answers: Mapping[str, _Answer]) -> Obstacle | None:
        """Found the shard if that is this node's turn; otherwise return what it waits for."""
        # The sort is stable, so among nodes with the same data the lowest address comes first.
        by_address = sorted(answers, key=str.lower)
        ranked = sorted(by_address, key=lambda at: answers[at].report.tip, reverse=True)
        if answers[ranked[0]].node_id != self._state.node_id:
            return Obstacle(f"it waits for {ranked[0]} to found one", "See the log of that node")
        try:
            if why := self.why_lost():
                return Obstacle(why, _RESTORE)
        except OSError as error:
            return Obstacle(str(error), "It keeps trying")
        if unready := [at for at in ranked if not answers[at].report.is_ready]:
            why = f"it waits for {' and '.join(unready)} to agree"
            return Obstacle(why, "See the logs of those nodes")
        try:
            self._found({answers[at].node_id: answers[at].report.address for at in ranked})
        except Error as error:
            self._store.follow()
            return Obstacle(f"it cannot found one: {error}", "It keeps trying")
        return None
