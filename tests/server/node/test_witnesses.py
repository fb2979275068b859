"""A primary that one of its replicas contradicts serves nothing until the operator chooses."""

from __future__ import annotations

import random
from functools import partial
from typing import Any

import pytest

from marram.api.client.figures import info_sections
from marram.cli.doctor import examine
from marram.cluster.replication.replica import FollowerOptions
from marram.errors import Corruption
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.replication.record import Ballot, write_ballot
from marram.server.replication.witnesses import HOLD_S
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from tests.depth import SEED, deep
from tests.server.node.harness import PENDING, World
from tests.server.node.replicas import Net, port_of, state
from tests.server.node.test_lost_writes import keys_of, reasons, write
from tests.simulated.disk import MemoryEnv

HOLD_MS = int(HOLD_S * 1000)
# A replica that was refused tries again within this time; see the fixture.
RETRY_MS = 1100
DISKS = ["empty", "snapshot", "snapshot of the empty store"]

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _retries_each_second(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulating the usual ten seconds would take most of these tests' time."""
    options = partial(FollowerOptions, retry_max_ns=10**9)
    monkeypatch.setattr("marram.server.replication.upstream_connection.FollowerOptions", options)


def start(net: Net, name: str, of: str = "", **how: Any) -> World:
    """Start a server as `marram serve` does, at an address that other machines reach."""
    world = net.world(name, of, **how)
    world.node.replication.witnesses.hold(is_exposed=True)
    return world


def lose_disks(net: Net, chain: str, disk: str, **how: Any) -> dict[str, MemoryEnv]:
    """Stop all servers of a chain but the last, which alone keeps `later`. Returns their disks."""
    for name, of in zip(chain, ("", *chain), strict=False):
        net.world(name, of, **how)
    net.advance(1000)

    def snapshots() -> dict[str, MemoryEnv]:
        return {name: net.worlds[name].machine.crash_clone(1.0, ord(name)) for name in chain[:-1]}

    disks = {name: MemoryEnv(seed=n) for n, name in enumerate(chain[:-1])}
    disks = snapshots() if disk == "snapshot of the empty store" else disks
    write(net, net.worlds["a"], "early")
    net.advance(RETRY_MS)
    disks = snapshots() if disk == "snapshot" else disks
    write(net, net.worlds["a"], "later")
    net.advance(1000)
    for name in chain[:-1]:
        net.stop(name)
    return disks


def start_chain(net: Net, chain: str, disks: dict[str, MemoryEnv], **how: Any) -> World:
    for name, of in zip(chain[:-1], ("", *chain), strict=False):
        net.world(name, of, machine=disks[name], **how)
    return net.worlds["a"]


def check_is_stopped(world: World) -> None:
    for command in ("GET later", "SET k v", "DBSIZE", "PUBLISH c m", "SUBSCRIBE c", "CHANGES 1-0"):
        assert "serves nothing" in world.client().error(*command.split()), command
    assert reasons(world) == ["writes_missing"]
    assert world.node.replication.problems.why_not_ready(for_reads=True)
    assert not world.node.replication.is_leading


def run(net: Net, world: World, *command: str | int) -> None:
    client = world.client()
    reply = client(*command)
    net.advance(100)
    if reply is PENDING and client.result() is PENDING:
        # Over a slow link, REPLICAOF takes up to a second to try its new upstream.
        net.advance(1000)
    assert (client.result() if reply is PENDING else reply) == OK


def promote(net: Net, name: str) -> None:
    """Take the way out that the advice names."""
    run(net, net.worlds[name], "REPLICAOF", "NO", "ONE")
    store_id = net.worlds[name].store.store_id
    for other, world in list(net.worlds.items()):
        if world.store.last and world.store.store_id != store_id:
            net.stop(other)
            net.world(other, name, machine=MemoryEnv(seed=net.now_ms))
        elif other != name and world.node.replication.upstream != f"{name}:{port_of(name)}":
            run(net, world, "REPLICAOF", name, port_of(name))
    net.advance(2 * RETRY_MS + 1000)


@pytest.mark.parametrize("chain", ["ab", "abc", "abcd"])
@pytest.mark.parametrize("disk", DISKS)
@pytest.mark.parametrize("has_written", [False, True])
def test_the_primary_stops_and_either_side_can_be_promoted(
    chain: str, disk: str, has_written: bool
) -> None:
    for side in ("a", chain[-1]):
        net = Net()
        primary = start_chain(net, chain, lose_disks(net, chain, disk))
        if has_written:
            write(net, primary, "new1", "new2", "new3")
        net.advance(len(chain) * RETRY_MS)
        check_is_stopped(primary)
        assert keys_of(net.worlds[chain[-1]]) == [b"early", b"later"]
        promote(net, side)
        kept = keys_of(net.worlds[side])
        assert (b"later" in kept, b"new1" in kept) == (side != "a", side == "a" and has_written)
        write(net, net.worlds[side], "next")
        for world in net.worlds.values():
            assert (keys_of(world), reasons(world)) == (sorted([*kept, b"next"]), [])
        assert reasons(net.crash(side, 0.0, 1)) == [], "the choice survives a restart"


@pytest.mark.parametrize("disk", DISKS)
@pytest.mark.parametrize("durability", ["sync", "none"])
def test_the_stop_survives_a_restart_without_the_witness(disk: str, durability: str) -> None:
    net = Net()
    write(net, start_chain(net, "ab", lose_disks(net, "ab", disk)), "new")
    net.advance(2000)
    net.stop("b")
    check_is_stopped(net.crash("a", 0.0, 1, options={"durability": durability}))
    check_is_stopped(net.restart("a", "none"))


def test_a_restart_before_the_witness_returns_does_not_hide_the_loss() -> None:
    net = Net()
    disks = lose_disks(net, "ab", "empty")
    net.stop("b")
    write(net, start_chain(net, "ab", disks), "new")
    primary = net.restart("a")
    net.world("b", machine=net.worlds["b"].machine)
    net.advance(1000)
    check_is_stopped(primary)


def test_the_error_the_log_and_doctor_name_each_way_out(caplog: pytest.LogCaptureFixture) -> None:
    net = Net()
    primary = start_chain(net, "ab", lose_disks(net, "ab", "empty"))
    net.advance(1000)
    findings = examine(info_sections(primary.client()("INFO", "everything").data))
    advice = " ".join(each.advice for each in findings)
    for text in (primary.client().error("GET", "k"), caplog.text, advice):
        assert "`marram promote` the replica" in text and "`marram promote` here" in text
        assert "an empty directory and --replica-of" in text


def test_a_stopped_primary_feeds_no_replica_and_serves_once_all_witnesses_are_emptied() -> None:
    net = Net()
    net.world("c", "a")
    primary = start_chain(net, "ab", lose_disks(net, "ab", "empty"))
    write(net, primary, "new")
    net.advance(2000)
    for name in "bc":
        check_is_stopped(primary)
        net.stop(name)
        replica = net.world(name, "a", machine=MemoryEnv(seed=net.now_ms))
        net.advance(1000)
        assert bool(replica.store.last) == (name == "c")
    assert keys_of(net.crash("a", 0.0, 1)) == [b"new"]


def test_a_damaged_record_stops_the_start() -> None:
    net = Net()
    machine = net.world("a").machine
    net.stop("a")
    machine.put_file("/data/witnesses", b'{"against": 7}')
    with pytest.raises(Corruption, match="witnesses"):
        net.world("a", machine=machine)
    net.worlds["a"].store.close()


# -- healthy installations -------------------------------------------------------------------------


@pytest.mark.parametrize("min_acks", [0, 1])
@pytest.mark.parametrize("other", ["another store", "a copy of the store"])
@pytest.mark.parametrize("mistyped", ["the last replica", "an emptied replica in the middle"])
def test_a_mistyped_upstream_stops_no_server(mistyped: str, other: str, min_acks: int) -> None:
    net = Net()
    copy = lose_disks(net, "abc", "snapshot")["a"]
    net.stop("c")
    innocent = net.world("x", machine=None if other == "another store" else copy, min_acks=min_acks)
    net.world("b", "x", machine=MemoryEnv(seed=7))
    net.advance(1000)
    upstream = "x" if mistyped == "the last replica" else "b"
    replica = net.world("c", upstream, machine=net.worlds["c"].machine)
    net.advance(2 * RETRY_MS)
    run(net, innocent, "SET", "k", "v")
    assert not innocent.node.replication.problems.why_not_ready()
    assert keys_of(replica) == [b"early", b"later"]


@pytest.mark.parametrize("chain", ["abc", "abcd"])
def test_a_replica_that_is_ahead_of_a_lagging_upstream_stops_nothing(chain: str) -> None:
    net = Net()
    disks = lose_disks(net, chain, "snapshot") | {"a": net.worlds["a"].machine}
    primary = start_chain(net, chain, disks)
    link = net.worlds["b"].node.replication.upstream_connection
    # The link works, but its batches are not applied.
    link._must_wait = lambda: link.is_streaming
    net.advance(RETRY_MS)
    assert state(net.worlds[chain[-1]]).startswith("BEHIND")
    assert keys_of(primary) == keys_of(net.worlds[chain[-1]]) == [b"early", b"later"]


@pytest.mark.parametrize("chain", ["ab", "abc", "abcd"])
def test_all_replicas_roll_back_what_a_weaker_durability_has_lost(chain: str) -> None:
    net, options = Net(), {"durability": "none"}
    disks = lose_disks(net, chain, "snapshot", options=options)
    disks |= {name: net.worlds[name].machine for name in chain[1:]}
    start_chain(net, chain, disks, options=options)
    net.advance(5 * RETRY_MS)
    for world in net.worlds.values():
        assert (keys_of(world), reasons(world)) == ([b"early"], [])


@pytest.mark.parametrize("chain", ["abc", "abcd"])
def test_a_replica_that_is_behind_its_upstreams_log_gets_a_full_copy(chain: str) -> None:
    net = Net()
    disks = lose_disks(net, chain, "empty") | {"a": net.worlds["a"].machine}
    write(net, start_chain(net, chain, disks), "new")
    net.advance(5 * RETRY_MS)
    for world in net.worlds.values():
        assert (keys_of(world), reasons(world)) == ([b"early", b"later", b"new"], [])


def test_a_cache_that_has_lost_its_disk_serves_at_once() -> None:
    net = Net()
    lose_disks(net, "ab", "empty")
    primary = start(net, "a", machine=MemoryEnv(seed=1), options={"durability": "none"})
    assert primary.client()("SET", "new", "v") == OK
    net.advance(RETRY_MS)
    assert (keys_of(primary), reasons(primary)) == ([b"new"], [])


def test_a_restore_of_another_store_is_the_operators_choice() -> None:
    net = Net()
    other = net.world("x")
    write(net, other, "restored")
    net.stop("x")
    other.machine.rename("/data", "/backup")
    restore(other.machine, "/backup", "/data")
    lose_disks(net, "ab", "empty")
    primary = start(net, "a", machine=other.machine)
    net.settle()
    assert keys_of(primary) == [b"restored"]
    net.advance(RETRY_MS)
    assert (keys_of(primary), reasons(primary)) == ([b"restored"], [])


@pytest.mark.parametrize("chain", ["ab", "abc"])
def test_a_primary_that_was_converted_serves_beside_its_old_replicas(chain: str) -> None:
    net = Net()
    disks = lose_disks(net, chain, "empty") | {"a": net.worlds["a"].machine}
    disks["a"].rename("/data", "/old")
    convert(disks["a"], "/old", "/data", None, compression="zlib")
    primary = start_chain(net, chain, disks)
    net.advance(3 * RETRY_MS)
    assert state(net.worlds[chain[-1]]).startswith("FOREIGN_STORE")
    assert (keys_of(primary), reasons(primary)) == ([b"early", b"later"], [])


def test_a_replica_on_a_copy_of_a_nodes_directory_restarts_after_its_promotion() -> None:
    net = Net()
    write(net, net.world("a"), "k")
    machine = net.world("b", "a").machine
    net.settle()
    net.stop("b")
    write_ballot(machine, "/data", Ballot(bytes(16), 1, has_joined=True))
    machine.put_file("/data/copy", machine.contents("/data/member"))
    machine.rename("/data/copy", "/data/member")
    run(net, net.world("b", machine=machine), "REPLICAOF", "NO", "ONE")
    assert keys_of(net.restart("b")) == [b"k"]


# -- the hold at the start -------------------------------------------------------------------------


def held_ms(net: Net, world: World) -> tuple[int, object]:
    """Read `later`; return how long that has waited, and its reply."""
    client, began_ms = world.client(), net.now_ms
    reply = client("GET", "later")
    while reply is PENDING:
        assert net.now_ms - began_ms <= HOLD_MS
        assert not world.node.replication.is_leading
        net.advance(10)
        reply = client.result()
    return net.now_ms - began_ms, reply


@pytest.mark.parametrize("disk", DISKS)
@pytest.mark.parametrize("down_ms", [0, 300, 5000])
def test_clients_wait_until_the_witness_has_redialled(disk: str, down_ms: int) -> None:
    net = Net()
    disks = lose_disks(net, "ab", disk)
    net.advance(down_ms)
    assert "serves nothing" in str(held_ms(net, start(net, "a", machine=disks["a"]))[1])


def test_a_subscriber_that_came_during_the_hold_is_disconnected_by_the_stop() -> None:
    net = Net()
    primary = start(net, "a", machine=lose_disks(net, "ab", "empty")["a"])
    subscriber = primary.client()
    subscriber("SUBSCRIBE", "c")
    assert not subscriber.closed
    assert "serves nothing" in str(held_ms(net, primary)[1])
    assert subscriber.closed


def test_a_lagging_replica_does_not_end_the_hold() -> None:
    net = Net()
    net.world("c", "a")
    disks = lose_disks(net, "ab", "snapshot")
    net.advance(5000)
    net.stop("c")
    net.world("c", "a", machine=MemoryEnv(seed=7))
    assert "serves nothing" in str(held_ms(net, start(net, "a", machine=disks["a"]))[1])


def test_a_start_waits_only_for_replicas_that_are_still_there() -> None:
    def restart() -> int:
        net.stop("a")
        return held_ms(net, start(net, "a", machine=primary.machine))[0]

    net = Net()
    primary = net.world("a")
    primary.node.replication.witnesses.hold(is_exposed=False)
    assert held_ms(net, primary) == (0, None), "a first trial on one machine"
    assert restart() == HOLD_MS, "an empty server that other machines reach"
    write(net, net.worlds["a"], "k")
    assert restart() == 0, "a server without replicas"
    net.world("b", "a")
    net.advance(1000)
    assert 0 < restart() < 1000
    net.stop("b")
    assert [restart(), restart()] == [HOLD_MS, 0]


# -- seeded lives ----------------------------------------------------------------------------------


class Life:
    """A primary with replicas, whose power is cut, and whose disk is replaced, under writes."""

    def __init__(self, seed: int) -> None:
        self.rng, self.net = random.Random(seed), Net()
        delay_ms = self.rng.choice((0, 5, 50))
        self.net.delay_ms = lambda: self.rng.randint(0, delay_ms)
        self.primary = "a"
        self.acknowledged: list[str] = []
        self.snapshot = MemoryEnv(seed=seed)
        names = "abcd"[: self.rng.randint(2, 4)]
        upstreams = {name: self.rng.choice(names[:n]) if n else "" for n, name in enumerate(names)}
        for name in self.rng.sample(names, len(names)):
            start(self.net, name, upstreams[name])
        self.net.advance(2 * HOLD_MS)

    def ask(self, *command: str) -> object:
        """Return the primary's reply, when a server would send it."""
        client = self.net.worlds[self.primary].client()
        reply = client(*command)
        deadline_ms = self.net.now_ms + 5000
        while reply is PENDING or client.reply_position > client.world.store.committed:
            assert self.net.now_ms < deadline_ms, f"no reply to {command}"
            self.net.advance(10)
            reply = client.result() if reply is PENDING else reply
        self.net.advance(10)
        return reply

    def write(self) -> None:
        for _ in range(self.rng.randint(1, 4)):
            key = f"{self.net.now_ms}"
            assert self.ask("SET", key, "v") == OK
            self.acknowledged.append(key)

    def check_reads(self) -> bool:
        """Every acknowledged write is there, unless the primary refuses; whether it serves."""
        found = self.ask("EXISTS", "none", *self.acknowledged)
        assert isinstance(found, ErrorReply) or found == len(self.acknowledged)
        return not isinstance(found, ErrorReply)

    def reboot(self, name: str, disk: MemoryEnv | None = None) -> None:
        """Cut a machine's power, and start it again, with this disk in place of its own."""
        world = self.net.worlds[name]
        if disk is not None:
            disk.set_wall_ms(world.machine.wall_ms())
            world.machine = disk
        world = self.net.crash(name, self.rng.random(), self.rng.getrandbits(32))
        world.node.replication.witnesses.hold(is_exposed=True)

    def cut_power(self) -> None:
        self.reboot(self.rng.choice(sorted(self.net.worlds)))
        assert self.check_reads(), "a healthy primary was stopped"
        self.net.advance(RETRY_MS)

    def take_snapshot(self) -> None:
        self.snapshot = self.net.worlds[self.primary].machine.crash_clone(1.0, self.net.now_ms)

    def replace_disk(self) -> None:
        net = self.net
        if not net.worlds[self.primary].node.replication.levels.rules.awaits_any:
            # While no replica keeps up, the default ack level allows the loss of the newest writes.
            net.advance(RETRY_MS)
        empty = MemoryEnv(seed=self.rng.getrandbits(32))
        self.reboot(self.primary, self.rng.choice((empty, self.snapshot)))
        assert not self.check_reads()
        if self.rng.random() < 0.5:
            self.reboot(self.primary)
            assert not self.check_reads()
        self.primary = max(net.worlds, key=lambda name: net.worlds[name].store.history.newest())
        promote(net, self.primary)
        self.take_snapshot()


@pytest.mark.parametrize("seed", range(1000 * SEED, 1000 * SEED + deep(15)))
def test_no_acknowledged_write_is_lost_or_missed_when_the_primarys_disk_is_replaced(
    seed: int,
) -> None:
    life = Life(seed)
    for event in life.rng.choices((life.cut_power, life.take_snapshot, life.replace_disk), k=8):
        life.write()
        event()
        assert life.check_reads()
    life.write()
    life.net.advance(2 * RETRY_MS)
    for world in life.net.worlds.values():
        assert keys_of(world) == sorted(key.encode() for key in life.acknowledged)
        assert reasons(world) == []
