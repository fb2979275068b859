"""A story of shards that are added, retired, lost and brought back, while slots move.

Every node is asked directly, because a handle would hide a second owner. At most one shard answers
for a key, and its answer is the model's. Only the keys of a lost shard may go back to an earlier
value, and only once.
"""

from __future__ import annotations

import json
import random
import string
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from marram.errors import InvalidArgument
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, SLOTS, Slots, slot_of, union
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.raft.recover import recover
from tests.server.node.harness import PENDING, World
from tests.server.node.replicas import Net
from tests.simulated.disk import MemoryEnv

KEYS = [f"k{number}" for number in range(30)]
EVENTS = {
    "take": 12,
    "copy": 5,
    "crash": 2,
    "cut": 2,
    "heal": 4,
    "grow": 2,
    "retire": 1,
    "rewind": 4,
    "give_up": 1,
    "stranger": 2,
    "misuse": 1,
}
"""With their weights."""
RETURNS = EVENTS | {"impostor": 3, "haunt": 2, "blackout": 2, "latecomer": 2, "overfill": 1}
"""Also the events in which marram has to refuse a shard or a move."""
_MOVES = {"arriving", "leaving", "swept"}


@dataclass(eq=False)
class Life:
    """A shard through all its recoveries.

    ids: all that it has had. copies: of its disk, each with the number of ids that it had then.
    """

    nodes: list[str]
    ids: list[str]
    copies: list[tuple[MemoryEnv, int]] = field(default_factory=list)


def status_of(world: World) -> dict[str, Any]:
    return json.loads(world.client()("CLUSTER", "STATUS"))


def reasons_of(world: World) -> list[str]:
    return [each["reason"] for each in status_of(world)["details"]]


def served(entry: dict[str, Any]) -> Slots:
    return Slots.of(*(range(first, last + 1) for first, last in entry["slots"]))


def vanish(net: Net, name: str, *, is_silent: bool = False) -> MemoryEnv:
    """A machine is lost; return its disk. is_silent: its connections are not even closed."""
    world = net.worlds.pop(name)
    for wire in net.wires:
        if wire.host is world:
            wire.is_open &= not is_silent
            wire.close()
            wire.inbox.clear()
    disk = world.machine.crash_clone(1.0, len(net.wires))
    world.store.close()
    return disk


class Lives:
    """may: the values that each key may have now. ever: all that it has had."""

    def __init__(self, net: Net, seed: int) -> None:
        self.net, self.rng = net, random.Random(seed)
        self.shards: list[Life] = []
        self.strangers: list[str] = []
        self.freed: list[str] = []  # addresses at which nodes have been
        self.may: dict[str, set[str | None]] = {key: {None} for key in KEYS}
        self.ever: dict[str, set[str | None]] = {key: {None} for key in KEYS}
        self.written = 0
        self.rewritten: set[str] = set()  # the keys that were written since the last restore

    # -- what is there -----------------------------------------------------------------------------

    def leader(self, shard: Life) -> World | None:
        """Its leader, unless another node is in a later epoch."""
        parts = {name: self.net.worlds[name].node.member.membership for name in shard.nodes}
        epoch = max(part.epoch for part in parts.values())
        leading = [name for name, part in parts.items() if part.leads and part.epoch == epoch]
        return self.net.worlds[leading[0]] if leading else None

    def entries(self) -> dict[Life, dict[str, Any]]:
        """What each shard says of itself; {} unless all know each other, and have committed all."""
        found = {}
        for shard in self.shards:
            world = self.leader(shard)
            if world is None or world.store.committed < world.store.last:
                return {}
            found[shard], *others = status_of(world)["groups"]
            if {each["id"] for each in others} != {
                s.ids[-1] for s in self.shards if s is not shard
            }:
                return {}
        return found

    def wait(self, what: str, is_so: Callable[[], object]) -> None:
        self.net.heal()
        for _ in range(300):
            if is_so():
                return
            self.net.advance(200)
        reports = [status_of(self.net.worlds[shard.nodes[0]]) for shard in self.shards]
        raise AssertionError(f"{what} never ends: {reports}")

    def calm(self) -> None:
        """Wait until all moves have ended, and every slot has an owner."""

        def is_calm() -> bool:
            entries = self.entries().values()
            is_moving = any(_MOVES & entry.keys() for entry in entries)
            return not is_moving and union(map(served, entries)) == ALL_SLOTS

        self.wait("a move", is_calm)

    def _disk(self) -> MemoryEnv:
        return MemoryEnv(seed=self.rng.randrange(1 << 30))

    def _address(self) -> str:
        """A free one; rather one that has been used before."""
        free = [name for name in string.ascii_lowercase if name not in self.net.worlds]
        used = [name for name in free if name in self.freed]
        return self.rng.choice(used if used and self.rng.random() < 0.5 else free)

    def _contact(self, but: Life | None = None) -> str:
        others = [name for shard in self.shards if shard is not but for name in shard.nodes]
        return self.rng.choice(others) if others else ""

    # -- reads and writes --------------------------------------------------------------------------

    def read(self, key: str) -> World | None:
        """Ask all nodes for a key; return the one that has answered."""
        answers = []
        for shard in self.shards:
            leader = self.leader(shard)
            for world in (self.net.worlds[name] for name in shard.nodes):
                if world is not leader and world.node.member.membership.leads:
                    continue  # a server would hold its reply until it has heard that it is deposed
                client = world.client()
                reply = client("GET", key)
                if reply is not PENDING and not isinstance(reply, ErrorReply):
                    answers.append((world, reply, client.reply_position))
                client.close()
        answers = [each for each in answers if each[0].node.member.membership.leads]
        assert len(answers) <= 1, f"two shards answer for {key}"
        for world, reply, position in answers:
            value = None if reply is None else reply.decode()
            assert value in self.may[key], f"{key} is {value}, and not in {self.may[key]}"
            if position <= world.store.committed:
                self.may[key] = {value}
            return world
        return None

    def write(self) -> None:
        """Write some keys, let time pass, and note which writes were acknowledged."""
        sent = []
        for key in self.rng.sample(KEYS, 5):
            if (world := self.read(key)) is None:
                continue
            self.written += 1
            value = None if self.rng.random() < 0.3 else str(self.written)
            client = world.client()
            reply = client("DEL", key) if value is None else client("SET", key, value)
            if not isinstance(reply, ErrorReply):
                self.may[key].add(value)
                self.ever[key].add(value)
                self.rewritten.add(key)
            if reply in (OK, 0, 1):
                part = world.node.member.membership
                sent.append((key, value, world.store, client.reply_position, part, part.epoch))
            client.close()
        self.net.advance(self.rng.choice((1, 10, 100, 400, 1500)))
        for key, value, store, position, part, epoch in sent:
            if position <= store.committed and part.epoch == epoch:
                self.may[key] = {value}

    # -- events ------------------------------------------------------------------------------------

    def take(self) -> None:
        if world := self.leader(self.rng.choice(self.shards)):
            first = self.rng.randrange(SLOTS)
            last = min(SLOTS - 1, first + self.rng.randrange(8000))
            world.client()("CLUSTER", "TAKE", f"{first}-{last}")

    def copy(self, shard: Life | None = None) -> None:
        shard = shard or self.rng.choice(self.shards)
        world = self.leader(shard)
        if world is not None and world.store.committed == world.store.last:
            shard.copies.append((world.machine.crash_clone(1.0, 0), len(shard.ids)))

    def crash(self) -> None:
        shard = self.rng.choice(self.shards)
        name, seed = self.rng.choice(shard.nodes), self.rng.randrange(1 << 30)
        self.net.crash(name, self.rng.random(), seed, cluster="new", beside=self._contact(shard))

    def cut(self) -> None:
        self.net.cut(self.net.worlds[self._contact()], self.net.worlds[self._contact()])

    def heal(self) -> None:
        self.net.heal()

    def grow(self) -> None:
        if len(self.shards) < 4:
            self.wait("gossip", lambda: not self.shards or self.entries())
            name = self._address()
            world = self.net.world(
                name, cluster="new", beside=self._contact(), machine=self._disk()
            )
            self.shards.append(shard := Life([name], [status_of(world)["groups"][0]["id"]]))
            self._add_followers(shard)
            self.wait("joining", self.entries)
            self.copy(shard)

    def _add_followers(self, shard: Life) -> None:
        if self.rng.random() < 0.2:
            self.wait("gossip", self.entries)
            for _ in range(2):
                shard.nodes.append(self._address())
                self.net.world(shard.nodes[-1], cluster=shard.nodes[0], machine=self._disk())
            parts = [self.net.worlds[name].node.member.membership for name in shard.nodes]
            self.wait("joining", lambda: all(len(p.roster.members.voters) == 3 for p in parts))

    def retire(self) -> None:
        if len(self.shards) < 2:
            return
        shard, other = self.rng.sample(self.shards, 2)
        self.calm()
        if slots := served(self.entries()[shard]):
            # A recovered shard refuses until it has caught up, even if it has no slots.
            self.wait("catching up", lambda: self._takes(other, slots))
        self.wait("draining", lambda: self.entries() and not self.entries()[shard]["slots"])
        self.calm()
        self.shards.remove(shard)
        self._remove(other, shard.ids[-1])
        self._end(shard)

    def _takes(self, shard: Life, slots: Slots) -> bool:
        world = self.leader(shard)
        return world is not None and world.client()("CLUSTER", "TAKE", str(slots)) == OK

    def _remove(self, by: Life, *words: str) -> None:
        def is_removed() -> bool:
            world = self.leader(by)
            if world and any(each["id"] == words[0] for each in status_of(world)["groups"]):
                reply = world.client()("CLUSTER", "REMOVE", *words)
                assert reply == OK or reply.code == "TRYAGAIN" or "has slots" in reply.text, reply
            return bool(self.entries())

        self.wait("the removal", is_removed)

    def _end(self, shard: Life) -> MemoryEnv:
        """All its machines are lost; return the disk of the first."""
        self.freed += shard.nodes
        is_silent = self.rng.random() < 0.3
        disks = [vanish(self.net, name, is_silent=is_silent) for name in shard.nodes]
        return disks[0]

    def _lose(self, shard: Life, entries: dict[Life, dict[str, Any]]) -> MemoryEnv:
        """_end(), after which the keys that no other shard has may go back."""
        leaving = {each: Slots.read(entry.get("leaving", "")) for each, entry in entries.items()}
        others = [each for each in entries if each is not shard]
        safe = union(leaving[each] for each in others) - served(entries[shard]) - leaving[shard]
        safe |= union(served(entries[each]) for each in others)
        for key in KEYS:
            if slot_of(key.encode()) not in safe:
                self.may[key] = set(self.ever[key])
        return self._end(shard)

    def rewind(self, haunts: float = 0.3) -> None:
        """A shard is lost, and recovered from an earlier copy of a disk, or from a backup."""
        shard, entries = self.rng.choice(self.shards), self.entries()
        if not entries or not shard.copies:
            return
        old = self._lose(shard, entries)
        del shard.copies[self.rng.randrange(len(shard.copies)) + 1 :]
        self._bring_back(shard, self._contact)
        if len(self.shards) == 1:  # it may know of shards that have been removed since
            self._give_up_ghosts(shard)
        self._add_followers(shard)
        if self.rng.random() < haunts:
            self._haunt(old)

    def _bring_back(self, shard: Life, contact: Callable[[Life], str]) -> None:
        """Recover a lost shard from its last copy, and start it."""
        copy, count = shard.copies[-1]
        disk = copy.crash_clone(1.0, self.rng.randrange(1 << 30))
        if self.rng.random() < 0.5:
            disk.remove("/data/member")
        later = [bytes.fromhex(each) for each in shard.ids[count:][-1:]]
        recover(disk, "/data", is_sure=True, **({"replaces": later} if later else {}))
        name = self.rng.choice((shard.nodes[0], self._address()))
        name = self._address() if name in self.net.worlds else name  # another heir has taken it
        world = self.net.world(name, cluster="new", beside=contact(shard), machine=disk)
        shard.nodes = [name]
        shard.ids.append(status_of(world)["groups"][0]["id"])

    def _give_up_ghosts(self, shard: Life) -> None:
        self.wait("an election", lambda: self.leader(shard))
        world = self.leader(shard)
        for ghost in status_of(world)["groups"][1:]:
            assert world.client()("CLUSTER", "REMOVE", ghost["id"], "FORCE") == OK

    def give_up(self) -> None:
        entries = self.entries()
        if len(entries) > 1:
            shard, heir = self.rng.sample(self.shards, 2)
            old = self._lose(shard, entries)
            self.shards.remove(shard)
            self._remove(heir, shard.ids[-1], "FORCE")
            if self.rng.random() < 0.3:
                self._haunt(old)

    def _haunt(self, disk: MemoryEnv) -> None:
        """A node of a lost shard comes back. It serves nothing, and keeps its keys."""
        self.calm()
        name = self._address()
        world = self.net.world(name, machine=disk, cluster="new", beside=self._contact())
        slots, until_ms = served(status_of(world)["groups"][0]), self.net.now_ms + 3000
        space = world.store.engine.spaces[0]
        kept = [key for key in space.keys(b"", None, 100, False) if slot_of(key) in slots]

        def has_ended() -> bool:
            for key in [key for key in KEYS if slot_of(key.encode()) in slots][:1]:
                assert world.client()("SET", key, "ghost") != OK, "a replaced shard takes a write"
            return world.client()("CLUSTER", "SHARE") == b"" and self.net.now_ms > until_ms

        self.wait("a replaced shard", has_ended)
        assert all(space.get(key.encode()) != b"ghost" for key in KEYS), "it takes a held write"
        assert all(space.get(key) is not None for key in kept), "a replaced shard deletes keys"
        vanish(self.net, name)

    def stranger(self) -> None:
        """Another cluster begins at an address that this one has used."""
        free = [name for name in self.freed if name not in self.net.worlds]
        if free and len(self.strangers) < 2:
            self.strangers.append(self.rng.choice(free))
            world = self.net.world(self.strangers[-1], cluster="new", machine=self._disk())
            self.wait("an election", lambda: world.node.member.membership.leads)
            for key in KEYS:
                world.client()("SET", key, "foreign")

    def misuse(self) -> None:
        """A backup of one of several shards is started without `recover`."""
        shard, entries = self.rng.choice(self.shards), self.entries()
        if not entries or not NO_SLOTS != served(entries[shard]) != ALL_SLOTS:
            return
        disk, name = self.leader(shard).machine.crash_clone(1.0, 0), self._address()
        disk.remove("/data/member")
        beside = self.rng.choice(("", self._contact()))
        try:
            self.net.world(name, cluster="new", beside=beside, machine=disk)
        except InvalidArgument:
            self.net.worlds.pop(name).store.close()
        else:
            raise AssertionError("a part has founded a shard")

    # -- returns -----------------------------------------------------------------------------------

    def haunt(self) -> None:
        self.rewind(haunts=1)

    def impostor(self) -> None:
        """A backup, or the disk of an absent node, is recovered although its shard is alive."""
        self.calm()
        shard = self.rng.choice(self.shards)
        if len(self.shards) < 2:
            return
        disk = self.rng.choice(shard.copies)[0].crash_clone(1.0, self.rng.randrange(1 << 30))
        if self.rng.random() < 0.5:
            disk.remove("/data/member")
        recover(disk, "/data", is_sure=True)
        name = self._address()
        world = self.net.world(name, cluster="new", beside=self._contact(), machine=disk)

        def is_refused() -> bool:
            assert world.client()("CLUSTER", "SHARE") == b"", "a copy has replaced a live shard"
            return "shard_ended" in reasons_of(world)

        self.wait("a copy of a live shard", is_refused)
        vanish(self.net, name)

    def blackout(self) -> None:
        """A shard is retired. The others are lost in turn, and return from copies before that."""
        self._copy_all()
        self.retire()
        self.may = {key: set(self.ever[key]) for key in KEYS}
        first, *others = self.rng.sample(self.shards, len(self.shards))
        witnesses, absent = others[:1], others[1:]
        for shard in (first, *absent):
            self._end(shard)
        self._bring_back(first, lambda _: witnesses[0].nodes[0] if witnesses else "")
        self.net.advance(self.rng.choice((0, 3000, 8000)))
        for shard in witnesses:
            self._end(shard)
        self._restore(others, first)

    def latecomer(self) -> None:
        """All shards are lost, and restored without the newest one. Then that one boots."""
        if len(self.shards) > 3:
            return
        self._copy_all()
        self.grow()
        late, slots = self.shards[-1], Slots.read(f"{self.rng.randrange(8000)}-12000")
        self.wait("a move", lambda: self._takes(late, slots))
        self.calm()
        self.may = {key: set(self.ever[key]) for key in KEYS}
        disks = {name: vanish(self.net, name) for name in self.shards.pop().nodes}
        self.freed += disks
        for shard in self.shards:
            self._end(shard)
        self._bring_back(self.shards[0], lambda _: "")
        self._restore(self.shards[1:], self.shards[0])
        for _ in range(self.rng.choice((0, 1, 5))):
            self.write()
        self.calm()
        if len(disks) == 1:  # one of three nodes would have no leader
            late.nodes, (disk,) = [self._address()], disks.values()
            disk = disk.crash_clone(1.0, self.rng.randrange(1 << 30))  # for a run id of its own
            self.net.world(late.nodes[0], cluster="new", beside=self._contact(), machine=disk)
            self._await_verdict(late)

    def _await_verdict(self, late: Life) -> None:
        """A stranger rejoins, or else it is reported, and then given up."""
        world = self.net.worlds[late.nodes[0]]

        def refusers() -> list[Life]:
            leaders = {shard: self.leader(shard) for shard in self.shards}
            return [s for s, at in leaders.items() if at and "unknown_shard" in reasons_of(at)]

        def has_rejoined() -> bool:
            groups = status_of(self.net.worlds[self.shards[0].nodes[0]])["groups"]
            return any(each["id"] == late.ids[-1] for each in groups)

        self.wait("a stranger", lambda: refusers() or has_rejoined())
        if refusers():
            leader = self.leader(refusers()[0])
            assert leader.client()("CLUSTER", "REMOVE", late.ids[-1], "FORCE") == OK
            self.wait("a stranger's end", lambda: "shard_ended" in reasons_of(world))
            self._end(late)
            return
        for key in KEYS:  # a key that was written since the recovery must keep that value
            if key not in self.rewritten:
                self.may[key] = set(self.ever[key])
        self.shards.append(late)
        self.calm()

    def _copy_all(self) -> None:
        self.calm()
        for shard in self.shards:
            self.copy(shard)

    def _restore(self, shards: list[Life], first: Life) -> None:
        """Bring these shards back beside one that runs, and give up those that none remembers."""
        self.rewritten.clear()
        for shard in shards:
            self._bring_back(shard, lambda _: first.nodes[0])
        lives = {each for shard in self.shards for each in shard.ids}

        def has_no_ghosts() -> bool:
            world = self.leader(first)
            for ghost in status_of(world)["groups"] if world else ():
                if ghost["id"] not in lives:
                    world.client()("CLUSTER", "REMOVE", ghost["id"], "FORCE")
            return bool(self.entries())

        self.net.advance(1000)
        self.wait("a restore", has_no_ghosts)
        self.calm()

    def overfill(self) -> None:
        """A cache is asked to take more than it can hold. It stops, and has evicted nothing."""
        self.calm()
        entries = {shard: served(entry) for shard, entry in self.entries().items()}
        source = max(entries, key=lambda shard: len(entries[shard]))
        if not (others := [shard for shard in entries if shard is not source]):
            return
        tag = next(str(n) for n in range(999) if slot_of(b"%d" % n) in entries[source])
        giver, cache = self.leader(source).client(), self.leader(self.rng.choice(others)).client()
        fill = [f"{{{tag}}}{number}" for number in range(40)]
        for key in fill:
            giver("SET", key, self.rng.randbytes(2000))
        self.calm()
        cache("CONFIG", "SET", "maxmemory", "50000", "maxmemory-policy", "allkeys-lru")
        if cache("CLUSTER", "TAKE", str(slot_of(tag.encode()))) == OK:
            self.wait("a stop", lambda: "at most half" in str(status_of(cache.world)["problems"]))
        cache("CONFIG", "SET", "maxmemory", "0")
        self.calm()
        for key in fill:
            assert 1 in [self.leader(shard).client()("DEL", key) for shard in self.shards]

    # -- the end -----------------------------------------------------------------------------------

    def check_at_rest(self) -> None:
        self.net.delay_ms = lambda: 0
        self.calm()
        self.net.advance(5000)
        self.calm()
        assert all(self.read(key) for key in KEYS), "a key has no owner"
        stored = sum(len(self.leader(shard).store.engine.spaces[0]) for shard in self.shards)
        assert stored == sum(self.may[key] != {None} for key in KEYS), "keys were left behind"
        for name in self.strangers:
            client = self.net.worlds[name].client()
            assert [client("GET", key) for key in KEYS] == [b"foreign"] * len(KEYS)
            assert len(status_of(client.world)["groups"]) == 1, "two clusters have merged"


def check_lives(net: Net, seed: int, events: dict[str, int] = EVENTS) -> None:
    """Events and writes from a seed; then what must hold."""
    lives = Lives(net, seed)
    rng = lives.rng
    for _ in range(rng.choice((1, 2, 3, 3))):
        lives.grow()
    net.delay_ms = lambda: int(rng.choice((0, 10, 200)) * rng.random())
    for name in rng.choices(list(events), list(events.values()), k=50):
        print(f"{net.now_ms} ms: {name}")
        getattr(lives, name)()
        lives.write()
    lives.check_at_rest()
