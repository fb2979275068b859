"""The world of world.py, led by elections instead of an operator: what must hold besides.

* An epoch has one leader at most.
* A read that begins after a write was acknowledged, or read, sees that write or a later one
  of its key. The log is the order, so comparing positions is enough.
* What is committed is in the log of every later leader.
* A member that knows a batch to be committed never takes it back.
* When all is well again there is a leader soon, and all members come to the same history.

Any one of three members, or two of five, may be down, cut off or lost for ever; members come and
go.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from marram.cluster.quorum import reached
from marram.cluster.raft.election import (
    UNKNOWN_VOTE,
    Effect,
    Election,
    ElectionMessage,
    ElectionOptions,
    Follow,
    Lead,
    PersistVote,
    Role,
    SendMessage,
    StepDown,
)
from marram.cluster.raft.members import (
    Change,
    Kind,
    Members,
    Roster,
    decode,
)
from marram.cluster.replication.acks import AckRules
from marram.cluster.replication.replica import StoreState
from marram.foundation.coding.batch import OWN_KEYSPACE, put
from marram.server.replication.shard_copy import MEMBERS_KEY
from marram.storage.store.history import Mark
from tests.cluster.replication.model_store import START
from tests.cluster.replication.network import MS, Weather
from tests.cluster.replication.shell import Node
from tests.cluster.replication.world import Op, World
from tests.slow_disks import slow_sync_ms

PATIENCE_NS = 60 * MS
GROUP_ID = b"g" * 16


def id_of(name: str) -> bytes:
    return name.encode().ljust(16, b".")


class Member(Node):
    """A node that asks nobody who leads."""

    world: ElectedWorld
    is_member = True

    def __init__(self, world: Any, name: str) -> None:
        super().__init__(world, name)
        self.ballot = (0, b"")  # on its disk
        self.election: Election = None  # type: ignore[assignment]
        self.row: bytes | None = None
        self.members: Members | None = None
        self.waiting: list[tuple[int, Callable[[], None]]] = []  # readers, by the pulse they need
        self.kept_ns = 0
        self.rate = 1.0  # of its clock
        self.known = 0  # up to where it knows its history to be committed

    # -- life --------------------------------------------------------------------------------------

    def start(self) -> None:
        self.is_primary, self.upstream = False, None
        self.waiting = []
        self.known = 0
        self.members = None
        super().start()
        epoch, vote = self.ballot
        if self.store.epoch > epoch:
            epoch, vote = self.store.epoch, UNKNOWN_VOTE
        rng = random.Random(self.world.rng.random())
        self.rate = rng.choice((1.0, 1.0, 0.3, 3.0)) if self.world.is_skewed else 1.0
        options = ElectionOptions(self.world.timeout_ns, self.world.lease_ns)
        self.election = self.world.election(
            self.node_id, epoch, vote, options, rng.random, self.clock
        )
        self.look_at_members()

    def crash(self, survival: float) -> None:
        super().crash(survival)
        self.election = None  # type: ignore[assignment]

    def tick(self) -> None:
        super().tick()
        if self.election is not None:
            self.look_at_members()
            self.elect(self.election.tick(self.log_tip, self.clock))
            self.world.change_members(self)

    @property
    def clock(self) -> int:
        return int(self.now * self.rate)

    @property
    def log_tip(self) -> tuple[int, int]:
        return self.tip.epoch, self.tip.sequence

    def look_at_members(self) -> None:
        """The newest row in the log counts, committed or not."""
        value = self.store.get_at(OWN_KEYSPACE, MEMBERS_KEY)
        if value == self.row and self.members is not None:
            return
        self.row = value
        self.members = Members() if value is None else decode(value).members
        self.election.set_members(self.members)
        if self.is_primary:
            committed = 0 if self.rules.is_bounded else self.store.committed
            self.rules.set_voters(self.members.sets, committed)
            self.verdicts([])

    # -- what the election asks for ----------------------------------------------------------------

    def elect(self, todo: list[Effect]) -> None:
        for effect in todo:
            match effect:
                case SendMessage(member, word):
                    self.tell(member, word)
                case PersistVote():
                    self.later(self.in_order(), lambda keep=effect: self.persisted(keep))
                case Lead(epoch):
                    self.lead(epoch)
                case Follow(leader, epoch):
                    assert epoch <= max(self.ballot[0], self.store.epoch), "epoch is not durable"
                    self.follow(self.world.name_of(leader))
                case StepDown():
                    self.rest()

    def in_order(self) -> int:
        """When what is kept now is durable."""
        self.kept_ns = max(self.kept_ns + 1, self.now + self.world.sync_ns())
        return self.kept_ns

    def persisted(self, keep: PersistVote) -> None:
        self.ballot = (keep.epoch, keep.vote)
        self.elect(self.election.persisted(keep, self.clock))

    def rest(self) -> None:
        """Neither follow nor lead from here on (rule step-down-first)."""
        self.known_committed()
        self.waiting = []
        self.is_primary, self.upstream = False, None
        self.settle_role(waits=False)

    def known_committed(self) -> int:
        """What a leader said since the start."""
        if self.uplink is not None:
            self.known = self.uplink.follower.committed
        elif self.is_primary and self.rules.is_known:
            self.known = self.standing().committed
        return self.known

    def lead(self, epoch: int) -> None:
        self.world.check_leader(self, epoch)
        known = self.known
        self.promote(epoch)
        self.known = known  # what the store calls committed is not known to be so for the group
        self.opened_at = self.store.last

    def rules_of_reign(self) -> AckRules:
        sets = () if self.members is None else self.members.sets
        return AckRules(since=self.store.last, me=self.node_id, voters=sets)

    def serves(self) -> bool:
        if self.is_primary:
            return self.rules.is_known
        return self.uplink is not None and self.uplink.follower.committed >= self.opened_at

    def own(self) -> StoreState:
        return replace(super().own(), epoch=max(self.store.epoch, self.election.epoch))

    def hears_epoch(self, epoch: int) -> None:
        self.elect(self.election.observe_epoch(epoch, self.clock))

    # -- sending ahead -----------------------------------------------------------------------------

    def kick(self) -> None:
        if self.group is None:
            self.send_ahead()
        super().kick()

    def send_ahead(self) -> None:
        """Rule send-ahead."""
        frame = self.store.open_frame() if self.is_primary and self.rules.is_known else None
        if frame is not None:
            for link in list(self.downlinks):
                link.do(link.feed.ahead(frame, self.standing(), self.now))

    # -- talking -----------------------------------------------------------------------------------

    def tell(self, member: bytes, word: ElectionMessage) -> None:
        network, weather = self.world.network, self.world.network.weather
        other = self.world.nodes[self.world.name_of(member)]
        if (self.name, other.name) in network.cut or network.rng.random() < weather.drop:
            return
        for _ in range(2 if network.rng.random() < weather.twice else 1):
            late = 3 * network.delay_ns() if network.rng.random() < weather.overtake else 0
            at = self.now + network.delay_ns() + late
            other.later(at, lambda: other.heard(self.node_id, word))

    def heard(self, sender: bytes, word: ElectionMessage) -> None:
        self.look_at_members()
        self.elect(self.election.receive(sender, word, self.log_tip, self.clock))
        ready = [done for number, done in self.waiting if number <= self.election.confirmed]
        self.waiting = [each for each in self.waiting if each[0] > self.election.confirmed]
        for done in ready:
            done()

    # -- clients -----------------------------------------------------------------------------------

    def read(self, key: bytes, done: Callable[[bytes | None], None]) -> None:
        """Of a leader: linearizable; the answer waits until a later pulse was answered."""
        if not self.is_primary:
            super().read(key, done)
            return
        floor = self.world.floor.get(key, 0)
        at_once = self.clock < self.election.leased_until_ns
        number = self.election.last_heartbeat + 1

        def told(value: bytes | None) -> None:
            self.world.check_fresh(key, value, floor)
            done(value)

        def settled(value: bytes | None) -> None:
            if at_once or number <= self.election.confirmed or not self.world.confirms_reads:
                told(value)
            else:
                self.waiting.append((number, lambda: told(value)))

        super().read(key, settled)
        self.elect(self.election.send_heartbeat(self.clock))


class ElectedWorld(World):
    """One history. election: a class to plant bugs in; names: of all nodes there will ever be."""

    node_class = Member
    timeout_ns = PATIENCE_NS

    def __init__(
        self,
        seed: int,
        *,
        names: tuple[str, ...] = ("a", "b", "c"),
        election: type[Election] = Election,
        confirms_reads: bool = True,
        **options: Any,
    ) -> None:
        self.is_founded = False
        self.leaders: dict[int, str] = {}
        self.floor: dict[bytes, int] = {}  # by key, the newest position that somebody was told of
        self.keys: dict[int, bytes] = {}  # by write
        self.told_in: dict[int, int] = {}  # by write, the first epoch in which it was told of
        self.election = election
        self.confirms_reads = confirms_reads
        super().__init__(seed, names=names, **options)
        self.is_chain = self.holds = False
        self.need = 0  # by the group's own rule
        self.careful = True
        self.is_skewed = self.rng.random() < 0.5
        self.lease_ns = 0 if self.is_skewed else self.rng.choice((0, 0, PATIENCE_NS // 2))
        self.has_changes = self.rng.random() < 0.4

    def name_of(self, member: bytes) -> str:
        return member.rstrip(b".").decode()

    # -- the beginning -----------------------------------------------------------------------------

    def draw_weather(self) -> None:
        """First one member founds the group, and the others join it."""
        if not self.is_founded:
            self.network.weather = Weather(1)
            self.found()
        super().draw_weather()

    def found(self) -> None:
        first, *others = self.nodes.values()
        assert isinstance(first, Member)
        first.promote(1)
        learners = frozenset(node.node_id for node in others)
        self.write_members(first, Members(frozenset([first.node_id]), learners=learners))
        first.flush()
        first.rest()
        is_begun = self.loop.run_until(self.loop.now_ns + 6000 * MS, lambda: self.is_founded)
        assert is_begun, f"they do not begin: {self.describe()}"

    def write_members(self, node: Member, members: Members) -> None:
        """The group's row, as a batch like any other."""
        node.append([put(OWN_KEYSPACE, MEMBERS_KEY, Roster(GROUP_ID, members).encode())])
        if node.election is not None:
            node.look_at_members()

    # -- members come and go -----------------------------------------------------------------------

    def change_members(self, leader: Member) -> None:
        """As a leader: end a change that is committed, and begin one now and then."""
        members = leader.members
        if not leader.is_primary or members is None or not leader.rules.is_known:
            return
        if leader.election.role is not Role.LEADER or leader.store.committed < leader.store.last:
            return
        if members.old:
            self.write_members(leader, members.leave())
            self.counts["members changed"] += 1
        elif not self.is_founded:
            self.is_founded = len(members.voters) == len(self.nodes)
            if not self.is_founded and all(node.store.last for node in self.live()):
                all_nodes = [(Kind.VOTER, node.node_id) for node in self.nodes.values()]
                self.write_members(leader, members.enter(all_nodes))
        elif self.has_changes and self.rng.random() < 0.05:
            self.write_members(leader, members.enter(self.draw_changes()))
        leader.look_at_members()
        if leader.node_id not in leader.members.voting:
            self.hand_over(leader)

    def draw_changes(self) -> list[Change]:
        """Another set of voters, of which one may always be missing."""
        all_nodes = [node.node_id for node in self.nodes.values()]
        chosen = set(self.rng.sample(all_nodes, self.rng.randrange(3, len(all_nodes) + 1)))
        return [(Kind.VOTER if each in chosen else Kind.LEARNER, each) for each in all_nodes]

    def hand_over(self, leader: Member) -> None:
        others = sorted(leader.members.voting - {leader.node_id}) if leader.members else []
        if others:
            self.counts["handed over"] += 1
            leader.elect(leader.election.transfer_leadership(self.rng.choice(others)))

    def do_operate(self) -> None:
        """Now and then a leader hands over, to whoever it is."""
        for node in self.live():
            if node.is_primary and not node.paused and self.rng.random() < 0.3:
                self.hand_over(node)

    def do_reads(self) -> None:
        for _ in range(3):
            super().do_reads()

    # -- the checks --------------------------------------------------------------------------------

    def check_leader(self, node: Member, epoch: int) -> None:
        """An epoch has one leader, and that has all committed batches."""
        other = self.leaders.setdefault(epoch, node.name)
        assert other == node.name, f"two leaders: {other} and {node.name} lead in epoch {epoch}"
        self.counts["elected"] += 1
        self.current = node.name
        self.check_kept(node)

    def check_prefix(self, node: Node, tip: Mark) -> None:
        """A leader wrote it. It may have sent it ahead, so that no disk has it."""
        assert tip == START or tip in self.parent, f"{node.name} has {tip}, which no leader wrote"
        self.counts["sent ahead"] += tip != START and not self.holders[tip]

    def check_kept(self, primary: Node) -> None:
        """A majority is the level of every write.

        Of what was told in earlier epochs: who hears late that it was elected leads nobody.
        """
        assert isinstance(primary, Member)
        lineage, epoch = primary.lineage(), primary.election.epoch
        for op in self.ops:
            if self.told_in.get(op.number, epoch) < epoch:
                assert op.mark in lineage, (
                    f"a commit is lost: {primary.name} lacks write {op.number}"
                )
                self.counts["kept"] += 1

    def check_level(self, op: Op, what: str, *, own: bool = True) -> None:
        """A majority of the members' disks has it. What was read is checked by who leads."""
        leader = self.nodes[op.origin]
        assert isinstance(leader, Member)
        if what == "was acknowledged" and leader.members is not None:
            disks = {id_of(name): 1 for name in self.holders[op.mark]}
            assert reached(disks, *leader.members.sets) == 1, f"write {op.number}: {disks}"

    def appended(self, node: Node, changes: list[Any]) -> Any:
        mark = super().appended(node, changes)
        if changes and changes[0][1] == 0:
            self.keys[len(self.ops) - 1] = changes[0][2]
        return mark

    def replied(self, op: Op, known: bool) -> None:
        super().replied(op, known)
        if known:
            self.note_told(op.number, self.nodes[op.origin])
            self.raise_floor(op)

    def was_read(self, node: Node, value: bytes | None) -> None:
        super().was_read(node, value)
        if value is not None:
            self.note_told(int(value.split(b":")[0]), node)

    def note_told(self, number: int, node: Node) -> None:
        """Somebody was told of a write, in the epoch of that node."""
        assert isinstance(node, Member)
        self.told_in[number] = min(node.election.epoch, self.told_in.get(number, 1 << 60))

    def raise_floor(self, op: Op) -> None:
        key = self.keys[op.number]
        self.floor[key] = max(self.floor.get(key, 0), op.mark.sequence)

    def check_fresh(self, key: bytes, value: bytes | None, floor: int) -> None:
        """A read sees what was acknowledged or read before it began."""
        if value is None:  # deleted, by a write that may be later than any that was told
            return
        op = self.ops[int(value.split(b":")[0])]
        assert op.mark.sequence >= floor, f"stale read: {key!r} at {op.mark.sequence}, not {floor}"
        self.counts["read, linearizable"] += 1
        self.raise_floor(op)

    # -- the end -----------------------------------------------------------------------------------

    def calm(self) -> None:
        """All is well again, but for the node that is lost: they elect, and come to agree."""
        self.network.cut.clear()
        self.network.weather = Weather(2)
        self.has_changes = False
        for node in self.nodes.values():
            self.start(node)
            node.full_until_ns = 0
            if node.paused:
                node.resume()
        for _ in range(60):
            self.loop.run_until(self.loop.now_ns + 100 * MS)
            leaders = [node for node in self.live() if node.is_primary]
            if not leaders:
                continue
            current = max(leaders, key=lambda node: node.store.epoch)
            final = self.write(current)
            until = self.loop.now_ns + 1000 * MS
            if final and self.loop.run_until(until, lambda final=final: self.is_settled(final)):
                self.check_end(current, final)
                return
        raise AssertionError(f"no leader, or it takes no writes: {self.describe()}")

    def is_settled(self, final: Op | None) -> bool:
        tips = {node.tip for node in self.live()}
        is_durable = all(node.store.durable == node.store.last for node in self.live())
        return len(tips) == 1 and is_durable and final is not None and final.outcome == "acked"

    def describe(self) -> dict[str, Any]:
        return {
            node.name: (
                node.tip,
                node.is_primary,
                node.election.role.name,
                node.election.epoch,
                node.uplink and node.uplink.follower.trouble,
            )
            for node in self.live()
            if isinstance(node, Member)
        }


def names_of(seed: int) -> tuple[str, ...]:
    """Three members mostly, else five."""
    return ("a", "b", "c") if seed % 3 else ("a", "b", "c", "d", "e")


def check_history(seed: int, engine: str | None = None, **options: Any) -> Counter[str]:
    """One history, named where it fails."""
    world = ElectedWorld(
        seed, names=names_of(seed), engine=engine, slow_sync_ms=slow_sync_ms(seed), **options
    )
    try:
        world.run()
    except Exception as error:
        raise AssertionError(f"check_history({seed}, {engine!r}): {error!r}") from error
    return world.counts
