"""Short histories of a group, which begin with members that have one batch in common.

In a steered one nothing happens by itself: nobody hears another member, no disk syncs and nobody
stands, unless a test has it do so.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import permutations
from typing import Any

from marram.cluster.raft.election import (
    ElectionMessage,
    LeaderHeartbeat,
    RequestVote,
    Role,
    VoteReply,
)
from tests.cluster.raft.elected import ElectedWorld, Member
from tests.cluster.replication.network import MS, Weather

Standing = tuple[int, tuple[int, ...], int, bool]
"""Of a member: its epoch, those of its batches, how many are synced, and if it leads. Epochs count
from that of the common batch.
"""

State = tuple[Standing, ...]
"""That of all members, the same if they are exchanged."""


class ShortWorld(ElectedWorld):
    """names: of the members, all of them voters."""

    def __init__(self, seed: int = 1, names: tuple[str, ...] = ("a", "b", "c")) -> None:
        super().__init__(seed, names=names)
        self.is_skewed, self.lease_ns, self.has_changes, self.is_founded = False, 0, False, True
        self.network.weather = Weather(1)
        begun, self.base = founded(names)
        self.parent = dict(begun.parent)
        for node in self.nodes.values():
            assert isinstance(node, Member)
            node.disk = begun.nodes["a"].store.disk.copy()
            node.ballot = (self.base[0], b"?")
            node.start()

    def member(self, name: str) -> Any:
        return self.nodes[name]

    def state(self) -> State:
        return tuple(sorted(map(self.standing, self.nodes)))

    def standing(self, name: str) -> Standing:
        """What a member has now."""
        node = self.member(name)
        epoch, sequence = self.base
        marks = [node.marks[at].epoch - epoch for at in range(sequence + 1, node.tip.sequence + 1)]
        synced = node.store.durable - sequence + 1
        leads = node.is_primary and node.election.role is Role.LEADER
        return node.election.epoch - epoch, (0, *marks), synced, leads


@cache
def founded(names: tuple[str, ...]) -> tuple[ElectedWorld, tuple[int, int]]:
    """A group that has just begun, and epoch and sequence of its newest batch."""
    world = ElectedWorld(1, names=names)
    world.has_changes = False
    for node in world.nodes.values():
        node.start()
    world.found()
    world.loop.run_until(world.loop.now_ns + 100 * MS)
    node = world.nodes["a"]
    node.flush()
    return world, (node.store.epoch, node.tip.sequence)


# -- steered ---------------------------------------------------------------------------------------


class SteeredMember(Member):
    """Its disk syncs in a step only, or where the member itself has to wait for it."""

    world: SteeredWorld
    is_syncing = False

    def start(self) -> None:
        self.heard_of: dict[str, int] = {}  # what it knows to be durable elsewhere
        super().start()

    def kick(self) -> None:
        if self.is_syncing:
            super().kick()

    def tick(self) -> None:
        self.send_ahead()
        super().tick()

    def flush(self) -> None:
        self.is_syncing = True
        self.kick()
        super().flush()
        self.is_syncing = False

    def acked(self, replica: bytes, received: int, durable: int) -> None:
        self.heard_of[self.world.name_of(replica)] = durable
        super().acked(replica, received, durable)

    def tell(self, member: bytes, word: ElectionMessage) -> None:
        said = self.world.said.setdefault(self.world.name_of(member), [])
        said.append((self.node_id, word))


class SteeredWorld(ShortWorld):
    """Each method is a step, and lets pass what follows from it."""

    node_class = SteeredMember
    timeout_ns = 1_000_000 * MS

    def __init__(self, seed: int = 1, names: tuple[str, ...] = ("a", "b", "c")) -> None:
        self.said: dict[
            str, list[tuple[bytes, ElectionMessage]]
        ] = {}  # not delivered yet, by recipient
        super().__init__(seed, names)
        self.network.cut = set(permutations(names, 2))

    def change_members(self, leader: Member) -> None:
        """Not by itself."""

    def stand(self, name: str, epoch: int = 0) -> None:
        """As if all had said that they would vote for it. epoch: 0: the one after its own."""
        node = self.member(name)
        if epoch:
            node.elect(node.election.observe_epoch(self.base[0] + epoch - 1, node.clock))
        node.elect(node.election._become_candidate(node.log_tip, node.clock))
        self.wait_for(lambda: node.ballot == (node.election.epoch, node.node_id))

    def vote(self, name: str, candidate: str) -> None:
        """It hears a candidate, which does not hear the answer yet."""
        asks = self.member(candidate)
        ask = RequestVote(asks.election.epoch, asks.log_tip, is_pre_vote=False, is_transfer=True)
        self.member(name).heard(asks.node_id, ask)
        self.wait_for(lambda: self.member(name).ballot[0] == ask.epoch)

    def hear_answers(self, name: str) -> None:
        """A candidate may win."""
        for speaker, word in self.said.pop(name, []):
            if isinstance(word, VoteReply):
                self.member(name).heard(speaker, word)

    def rest(self, name: str) -> None:
        """It leads no longer."""
        node = self.member(name)
        node.elect(node.election._become_follower(node.clock))

    def follow(self, name: str, leader: str, until: Callable[[], bool]) -> None:
        """They hear each other until it has what it shall have."""
        node, leads = self.member(name), self.member(leader)
        if node.election.leader != leads.node_id:
            node.flush()
            node.heard(leads.node_id, LeaderHeartbeat(leads.election.epoch, 0))
        with self.joined(name, leader):
            self.wait_for(until)

    def sync(self, name: str) -> None:
        """Its leader hears of it, if it has a link."""
        node = self.member(name)
        node.flush()
        leads = self.name_of(node.election.leader)
        if leads not in ("", name):
            self.network.mend({(name, leads)})
            self.wait_for(lambda: self.member(leads).heard_of.get(name) == node.store.durable, 20)
            self.network.cut.add((name, leads))

    def give(self, leader: str, names: str) -> None:
        """These members take all that the leader has, and sync it."""
        tip = self.member(leader).tip
        for name in names:
            self.follow(name, leader, lambda name=name: self.member(name).tip == tip)
            self.sync(name)

    def crash(self, name: str) -> None:
        node = self.member(name)
        node.crash(0.0)
        node.start()

    # -- what steps are made of --------------------------------------------------------------------

    @contextmanager
    def joined(self, one: str, other: str) -> Iterator[None]:
        """The two hear each other, for that long."""
        both = {(one, other), (other, one)}
        self.network.mend(both)
        yield
        self.network.cut |= both

    def wait_for(self, done: Callable[[], bool], at_most_ms: int = 2000) -> bool:
        """Let pass what follows from a step."""
        until = self.loop.now_ns + at_most_ms * MS
        while not done():
            if not self.loop.run_one(until):
                return False
            self.passed()
        return True

    def passed(self) -> None:
        """After each event."""
