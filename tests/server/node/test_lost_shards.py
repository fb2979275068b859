"""Shards that are lost, recovered or given up, and strangers at their addresses."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import marram
from marram.cluster.sharding.slot_map import SlotMap
from marram.errors import InvalidArgument, LogGone
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import OK
from marram.server.raft.recover import recover
from marram.server.sharding.catch_up import CatchUp
from marram.server.sharding.own_slots import OwnSlots
from marram.server.sharding.slot_migration import SlotImporter
from marram.server.sharding.vetting import Vetting
from tests.depth import SEED, deep
from tests.server.node.harness import PENDING, Client
from tests.server.node.lives import EVENTS, RETURNS, check_lives, reasons_of, status_of, vanish
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move, shard, shard_leader
from tests.server.node.watching import Watcher
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

LOW, HIGH = "b", "k1"  # keys in the lower and the upper half of the slots
assert slot_of(LOW.encode()) < 8192 <= slot_of(HIGH.encode())
VOTE_MS = 7000  # in which up to three shards find a lost one silent, and admit its heir


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def halves(net: Net, names: str = "ab") -> list[Client]:
    """Shard b has the key LOW, and shard a has HIGH."""
    clients = begin(net, names)
    for key in (LOW, HIGH):
        clients["a"]("SET", key, "old")
    move(net, clients["b"], "0-8191")
    net.advance(3000)
    return list(clients.values())


def backup_of(net: Net, name: str) -> MemoryEnv:
    net.settle()
    disk = net.worlds[name].machine.crash_clone(1.0, net.now_ms)
    disk.remove("/data/member")
    return disk


def bring_back(net: Net, backup: MemoryEnv, at: str, *replaces: bytes, beside: str = "") -> Client:
    disk = backup.crash_clone(1.0, 1000 * net.now_ms + ord(at))  # its seed gives the new id
    recover(disk, "/data", is_sure=True, replaces=replaces)
    return net.world(at, machine=disk, cluster="new", beside=beside).client()


def stored(net: Net, name: str) -> list[str]:
    return [
        key.decode() for key in net.worlds[name].store.engine.spaces[0].keys(b"", None, 9, False)
    ]


def problems(net: Net, name: str) -> str:
    return " ".join(status_of(net.worlds[name])["problems"])


def size_of(net: Net, name: str) -> int:
    return len(status_of(net.worlds[name])["groups"][0]["members"])


def give_up(net: Net, by: Client, lost: bytes) -> None:
    net.advance(5000)
    assert by("CLUSTER", "REMOVE", lost.hex(), "FORCE") == OK


def until_given(net: Net, giver: str, target: Client, slots: str) -> None:
    """Begin a move, and return when its slots are given away and not yet taken."""
    net.delay_ms = lambda: 5
    target("CLUSTER", "TAKE", slots)
    while not shard(net, giver).moves.leaving:
        net.advance(1)
    net.delay_ms = lambda: 0


# -- other clusters --------------------------------------------------------------------------------


def test_a_cluster_at_the_address_of_a_retired_contact_stays_another_cluster(net: Net) -> None:
    _, b = halves(net)
    move(net, b, "8192-16383")
    net.advance(2000)
    assert b("CLUSTER", "REMOVE", shard(net, "a").shard_id.hex()) == OK
    vanish(net, "a")
    stranger = net.world("a", cluster="new", machine=MemoryEnv(seed=7)).client()
    net.advance(1000)
    stranger("SET", LOW, "foreign")
    net.advance(5000)
    assert (stranger("GET", LOW), b("GET", LOW)) == (b"foreign", b"old")
    assert not shard(net, "a").slot_map.groups
    assert not shard(net, "b").slot_map.present
    replies: list[Any] = []
    gossip = [b"CLUSTER", b"HEAR", b"00", shard(net, "b").slot_map.encode()]  # as 0.4 sends it
    shard(net, "b").connections.ask(shard(net, "a").shard_id, gossip, replies.append)
    net.settle()
    assert [reply.text for reply in replies] == ["ERR this shard belongs to another cluster"]


def test_a_new_shard_of_another_cluster_is_not_drawn_into_this_one(net: Net) -> None:
    halves(net)
    vanish(net, "b")
    net.world("b", cluster="new", beside="x", machine=MemoryEnv(seed=7))
    net.advance(5000)
    assert shard(net, "b").slot_map == SlotMap()


@pytest.mark.parametrize("contact", "abx")
def test_a_node_with_old_data_joins_only_the_shard_that_it_names(net: Net, contact: str) -> None:
    """Its data names the nodes of shard b, and those of shard a."""
    halves(net)
    net.world("x", cluster="new")
    net.world("n", cluster=contact, machine=backup_of(net, "b"))
    net.advance(10_000)
    # Only its own shard can take its data, and no other may count it as a learner.
    assert [name for name in "abx" if size_of(net, name) > 1] == ["b"] * (contact == "b")
    if contact == "b":
        assert shard(net, "n").shard_id == shard(net, "b").shard_id
    else:
        assert "needs an empty directory" in problems(net, "n")


def test_a_node_asks_again_if_the_leader_that_admitted_it_falls_silent(net: Net) -> None:
    """The admission has reached no other node, so the next leader does not know this one."""
    leader = net.world("a", cluster="new")
    others = [net.world(name, cluster="a") for name in "bc"]
    net.advance(2500)
    net.delay_ms = lambda: 5
    joining = net.world("n", cluster="b").node.member.membership
    while joining.node_id not in leader.node.member.membership.roster.members.all_nodes:
        net.advance(1)
    for wire in net.wires:
        if wire.peer.host is leader and wire.host in others:
            wire.inbox.clear()
    for other in others:
        net.cut(leader, other)
    while not joining.leader:
        net.advance(1)
    vanish(net, "a", is_silent=True)
    net.heal()
    net.advance(15_000)
    assert not joining.is_joining
    assert size_of(net, "b") == 4


def test_a_new_shard_says_why_it_has_not_joined(net: Net) -> None:
    net.world("b", cluster="new", beside="a")
    net.advance(1000)
    assert "has not joined its cluster at a:1000 yet: cannot connect" in problems(net, "b")
    begin(net, "a")
    assert problems(net, "b") == ""


def test_a_cluster_that_is_founded_from_a_backup_replaces_no_shard(net: Net) -> None:
    a = begin(net, "ab")["a"]
    net.world("c", cluster="new", machine=backup_of(net, "a"))
    vanish(net, "a")
    net.stop("c")
    net.world("a", machine=net.worlds.pop("c").machine)
    net.advance(5000)
    assert list(shard(net, "b").slot_map.present) == [a.world.node.member.membership.shard_id]
    assert not shard(net, "a").slot_map.groups


# -- a part never passes for the whole -------------------------------------------------------------


@pytest.mark.parametrize(
    ("beside", "why"), [("", "only one of several shards, with 8192"), ("a", "data of a shard")]
)
def test_a_part_founds_no_shard(net: Net, beside: str, why: str) -> None:
    halves(net)
    with pytest.raises(InvalidArgument, match=f"{why}.*marram cluster recover"):
        net.world("c", cluster="new", beside=beside, machine=backup_of(net, "b"))


def test_a_part_that_is_served_outside_its_cluster_refuses_other_keys(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    halves(net)
    warning, replica = "only one of several shards, with 8192", net.world("r", of="b").client()
    net.advance(1000)
    assert warning not in caplog.text
    restored = net.world("c", machine=backup_of(net, "b")).client()
    replica("REPLICAOF", "NO", "ONE")
    net.settle()
    assert caplog.text.count(warning) == 2
    for client in (restored, replica):
        assert client("GET", LOW) == b"old"
        assert warning in client.error("GET", HIGH)
        assert warning in client.error("SET", HIGH, "new")
        client("CLIENT", "SETINFO", "LIB-NAME", "marram")
        assert "marram cluster recover" in client.error("DBSIZE")


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize("file", ["backup", "role", "member"])
def test_no_program_opens_a_part(net: Net, read_only: bool, file: str) -> None:
    halves(net)
    disk = backup_of(net, "b")
    if file != "backup":
        disk.open(f"/data/{file}", write=True, create=True).close()
    with pytest.raises(InvalidArgument, match=r"only one of several shards.*marram dump"):
        marram.open("/data", env=disk, read_only=read_only)


def test_a_program_opens_the_backup_of_a_shard_that_has_all_slots(net: Net) -> None:
    begin(net, "ab")
    with marram.open("/data", env=backup_of(net, "a")) as db:
        db[b"k"] = b"v"


def test_a_founding_that_was_interrupted_is_repeated(net: Net) -> None:
    begin(net, "a")
    net.world("b", cluster="new", beside="a")
    disk = vanish(net, "b")
    disk.remove("/data/member")  # which is written last
    net.world("b", cluster="new", beside="a", machine=disk)
    net.advance(3000)
    assert list(shard(net, "a").slot_map.present) == [shard(net, "b").shard_id]


def test_a_replica_of_one_shard_refuses_the_keys_of_others(net: Net) -> None:
    halves(net)
    replica = net.world("r", of="b").client()
    net.advance(1000)
    assert replica("GET", LOW) == b"old"
    assert "only one of several shards" in replica.error("GET", HIGH)
    assert "only one of several shards" in replica.error("MGET", LOW, HIGH)
    assert replica("DBSIZE") == 1
    replica("CLIENT", "SETINFO", "LIB-NAME", "marram")
    assert "only one of several shards" in replica.error("DBSIZE")


# -- recover ---------------------------------------------------------------------------------------


def test_a_recovered_shard_serves_nothing_until_all_others_have_answered(net: Net) -> None:
    halves(net, "abc")
    backup, silent = backup_of(net, "b"), shard(net, "c").shard_id.hex()[:8]
    vanish(net, "b")
    disk = vanish(net, "c")
    b = bring_back(net, backup, "d")
    net.advance(VOTE_MS)
    keyless = ("FLUSHALL",), ("DBSIZE",), ("SCAN", "0"), ("CHANGES", "", "SNAPSHOT")
    for words in (("GET", LOW), ("SET", LOW, "new"), *keyless):
        assert b.error(*words).startswith("CLUSTERDOWN this shard serves nothing")
    assert f"waits for {silent}" in problems(net, "d")
    net.world("c", machine=disk)
    net.advance(VOTE_MS)
    assert (b("GET", LOW), problems(net, "d")) == (b"old", "")


def test_a_recovered_shard_is_ready_once_it_serves_and_one_without_slots_always(net: Net) -> None:
    def ready() -> str:
        found = {name: world.node.replication.problems for name, world in net.worlds.items()}
        return "".join(name for name in sorted(found) if not found[name].why_not_ready())

    halves(net, "abcf")
    backup = backup_of(net, "b")
    vanish(net, "b")
    disk = vanish(net, "c")
    bring_back(net, backup, "d")
    net.world("e", cluster="d")
    net.advance(VOTE_MS)
    assert size_of(net, "d") == 2 and ready() == "af"
    net.world("c", machine=disk)
    net.advance(VOTE_MS)
    assert ready() == "acdef"


def test_a_shard_that_waits_for_the_slots_of_a_lost_one_stays_ready(net: Net) -> None:
    a, _, _ = halves(net, "abc")
    lost = shard(net, "b").shard_id
    for name in "bc":
        vanish(net, name)
    give_up(net, a, lost)
    net.advance(1000)
    assert reasons_of(a.world) == ["catching_up"] and a("GET", HIGH) == b"old"
    assert not a.world.node.replication.problems.why_not_ready()


@pytest.mark.parametrize("comes_back", [False, True])
def test_a_key_that_was_deleted_in_another_shard_does_not_return(
    net: Net, comes_back: bool
) -> None:
    a, b = halves(net)
    backup = backup_of(net, "b")
    move(net, a, "0-8191")
    a("DEL", LOW)
    net.advance(2000)
    if comes_back:
        move(net, b, "0-8191")
        net.advance(2000)
    vanish(net, "b")
    b = bring_back(net, backup, "b")
    net.advance(VOTE_MS)
    assert (b if comes_back else a)("SET", LOW, "new", "NX") == OK
    assert stored(net, "b") == [LOW] * comes_back


def test_a_recovered_shard_imports_the_slots_that_were_on_their_way_to_it(net: Net) -> None:
    _, b = halves(net)
    backup = backup_of(net, "b")
    until_given(net, "a", b, "8192-16383")
    vanish(net, "b")
    b = bring_back(net, backup, "c")
    net.advance(VOTE_MS)
    assert (b("GET", HIGH), stored(net, "a")) == (b"old", [])


@pytest.mark.parametrize("had_them", [False, True])
def test_an_import_ends_although_its_giver_was_recovered(net: Net, had_them: bool) -> None:
    a, b, c = halves(net, "abc")
    backup = backup_of(net, "b")
    key, slots = (LOW, "0-8191") if had_them else (HIGH, "8192-16383")
    move(net, b, slots)
    net.advance(3000)
    until_given(net, "b", c, slots)
    net.cut(b.world, c.world)
    for wire in net.wires:
        if wire.host is c.world:
            wire.inbox.clear()
    net.advance(3000)
    assert Slots.read(slots) <= shard(net, "a").slots_of(shard(net, "c").shard_id)
    vanish(net, "b", is_silent=True)
    bring_back(net, backup, "b")
    net.advance(VOTE_MS)
    assert c("GET", key) == (b"old" if had_them else None)
    assert a("GET", key).code == "MOVED"


@pytest.mark.parametrize("beside", ["b", ""])
def test_a_backup_from_before_the_second_shard_yields_its_slots(net: Net, beside: str) -> None:
    begin(net, "a")["a"]("MSET", LOW, "old")
    backup = backup_of(net, "a")
    b = net.world("b", cluster="new", beside="a").client()
    net.advance(2000)
    move(net, b, "0-8191")
    vanish(net, "a")
    a = bring_back(net, backup, "a", beside=beside)
    if beside:
        assert shard(net, "a").own != ALL_SLOTS
    net.advance(VOTE_MS)
    assert (a("GET", LOW).code, b("GET", LOW), stored(net, "a")) == ("MOVED", b"old", [])


def test_a_backup_older_than_a_recovery_must_name_the_shard_that_it_replaces(net: Net) -> None:
    halves(net)
    backup = backup_of(net, "b")
    vanish(net, "b")
    first = bring_back(net, backup, "b")
    net.advance(VOTE_MS)
    first("SET", LOW, "new")
    heir = shard(net, "b").shard_id
    second = bring_back(net, backup, "c")
    net.advance(VOTE_MS)
    assert (first("GET", LOW), second("GET", LOW).code) == (b"new", "CLUSTERDOWN")
    assert f"recover --replaces {heir.hex()}" in problems(net, "c")
    vanish(net, "b")
    third = bring_back(net, vanish(net, "c"), "c", heir)
    net.advance(VOTE_MS)
    assert third("GET", LOW) == b"old"


def test_a_recovery_replaces_no_shard_that_ran_beside_it(net: Net) -> None:
    halves(net)
    with pytest.raises(InvalidArgument, match="ran beside it"):
        bring_back(net, backup_of(net, "b"), "c", shard(net, "a").shard_id)


def test_a_watch_ends_at_a_position_that_a_recovery_has_lost(net: Net) -> None:
    _, b = halves(net)
    backup = backup_of(net, "b")
    for _ in range(30):
        b("INCR", "{b}n")
    net.settle()
    watcher = Watcher(net, "a")
    watcher.read()
    vanish(net, "b")
    bring_back(net, backup, "b")
    net.advance(VOTE_MS)
    with pytest.raises(LogGone):
        Watcher(net, "a", watcher.position).read()


# -- a shard is replaced only if it is silent ------------------------------------------------------


@pytest.mark.parametrize("beside", ["a", "b", ""])
def test_a_recovered_copy_does_not_replace_a_shard_that_is_alive(net: Net, beside: str) -> None:
    a, b = halves(net)
    alive = shard(net, "b").shard_id
    copy = bring_back(net, backup_of(net, "b"), "n", beside=beside)
    b("SET", LOW, "new")
    net.advance(VOTE_MS)
    assert (b("GET", LOW), copy("GET", LOW).code) == (b"new", "CLUSTERDOWN")
    assert f"shard {alive.hex()[:8]} is not lost" in problems(net, "n")
    disk = vanish(net, "b")
    net.advance(3 * VOTE_MS)  # nor does it wait for its chance
    b = net.world("b", machine=disk).client()
    net.advance(1000)
    assert (b("GET", LOW), a("GET", HIGH), problems(net, "b")) == (b"new", b"old", "")


def test_one_shard_that_hears_the_old_one_is_enough_to_refuse_a_copy(net: Net) -> None:
    a, b, _ = halves(net, "abc")
    backup = backup_of(net, "b")
    net.cut(a.world, b.world)
    net.advance(15_000)
    copy = bring_back(net, backup, "n", beside="a")
    net.cut(copy.world, b.world)
    net.advance(15_000)
    assert reasons_of(copy.world) == ["shard_ended"]
    assert b("GET", LOW) == b"old"
    assert a.error("GET", LOW).endswith(" b:7379")


@pytest.mark.parametrize("lost", ["bc", "bcd"])
def test_shards_that_are_lost_together_find_each_other_at_new_addresses(
    net: Net, lost: str
) -> None:
    halves(net, "a" + lost)
    backups = {at: backup_of(net, name) for name, at in zip(lost, "nop", strict=False)}
    for name in lost:
        vanish(net, name)
    heirs = [bring_back(net, backup, at, beside="a") for at, backup in backups.items()]
    net.advance(3 * VOTE_MS)
    assert heirs[0]("GET", LOW) == b"old"
    assert not any(problems(net, name) for name in ("a", *backups))


def test_a_recovered_node_does_not_remove_the_live_nodes_that_dial_it(net: Net) -> None:
    _, b = halves(net)
    for name in "cd":
        net.world(name, cluster="b")
    net.advance(5000)
    absent = vanish(net, "d")
    b("SET", LOW, "new")
    bring_back(net, absent, "d")
    net.advance(VOTE_MS)
    assert (b("GET", LOW), reasons_of(net.worlds["d"])) == (b"new", ["shard_ended"])
    assert reasons_of(net.worlds["c"]) in ([], ["node_down"])


def test_the_other_survivors_are_removed_once_the_cluster_has_agreed(net: Net) -> None:
    halves(net)
    for name in "cdef":
        net.world(name, cluster="b")
    net.advance(8000)
    disks = [vanish(net, name) for name in "bcde"]
    survivor = bring_back(net, disks[0], "b")
    net.advance(VOTE_MS)
    assert (survivor("GET", LOW), reasons_of(net.worlds["f"])) == (b"old", ["removed"])


# -- a shard that starts asks before it serves -----------------------------------------------------


def test_a_shard_that_was_replaced_acknowledges_nothing_after_a_restart(net: Net) -> None:
    halves(net)
    backup, old = backup_of(net, "b"), vanish(net, "b")
    bring_back(net, backup, "n", beside="a")
    net.advance(VOTE_MS)
    net.delay_ms = lambda: 100
    world, clients = net.world("b", machine=old), []
    for _ in range(100):
        clients.append(client := world.client())
        client("SET", LOW, "lost")
        net.advance(50)
    assert world.store.engine.spaces[0].get(LOW.encode()) == b"old"
    assert {each.result().code for each in clients if each.deferred} == {"CLUSTERDOWN"}


@pytest.mark.parametrize(("is_alone", "waits_ms"), [(False, 0), (True, 2500)])
def test_a_shard_that_starts_serves_once_the_others_have_answered_or_after_three_seconds(
    net: Net, is_alone: bool, waits_ms: int
) -> None:
    halves(net)
    if is_alone:
        vanish(net, "a")
    b = net.world("b", machine=vanish(net, "b")).client()
    assert b("GET", LOW) is PENDING
    net.advance(waits_ms)
    assert b.result() is PENDING
    net.advance(700)
    assert b.result() == b"old"


def three_nodes_of_b(net: Net) -> None:
    halves(net)
    for name in "cd":
        net.world(name, cluster="b")
    net.advance(8000)


def leader_among(net: Net, names: str) -> Client:
    """Return as soon as one of these nodes leads."""
    for _ in range(1000):
        for world in map(net.worlds.get, names):
            if world.node.member.membership.leads:
                return world.client()
        net.advance(10)
    raise AssertionError("no node leads")


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_failover_does_not_wait_for_a_shard_that_is_down(net: Net, is_silent: bool) -> None:
    three_nodes_of_b(net)
    vanish(net, "a")
    vanish(net, "b", is_silent=is_silent)
    assert leader_among(net, "cd")("GET", LOW) == b"old"


def test_a_node_that_kept_running_asks_if_its_shard_was_without_a_leader_for_long(net: Net) -> None:
    three_nodes_of_b(net)
    backup, behind = backup_of(net, "b"), vanish(net, "c")
    net.worlds["b"].client()("SET", LOW, "old")  # so only node d can be elected
    net.advance(100)
    vanish(net, "b")
    bring_back(net, backup, "n", beside="a")
    for name in "an":
        net.cut(net.worlds[name], net.worlds["d"])
    net.advance(VOTE_MS)
    net.world("c", machine=behind)
    old = leader_among(net, "d")
    assert old("GET", LOW) is PENDING


# -- slots of a removed shard ----------------------------------------------------------------------


def test_slots_that_all_backups_give_to_a_removed_shard_get_one_owner(net: Net) -> None:
    a, _, _, d = halves(net, "abcd")
    move(net, d, "8192-16383")
    net.advance(5000)
    backups = {name: backup_of(net, name) for name in "abc"}
    move(net, a, "8192-16383")
    net.advance(5000)
    assert a("CLUSTER", "REMOVE", shard(net, "d").shard_id.hex()) == OK
    net.advance(1000)
    for name in "dac":
        vanish(net, name)
    bring_back(net, backups["a"], "a", beside="b")
    net.advance(VOTE_MS)  # it learns of the removal, and waits for shard c
    vanish(net, "b")
    for name in "bc":
        bring_back(net, backups[name], name, beside="a")
    net.advance(2 * VOTE_MS)
    assert sum(len(shard(net, name).own) for name in "abc") == len(ALL_SLOTS)
    assert [net.worlds[name].client()("GET", HIGH) for name in "abc"].count(None) == 1
    assert net.worlds["b"].client()("GET", LOW) == b"old"


# -- a shard that the backups do not know ----------------------------------------------------------


def restored_without_c(net: Net) -> tuple[Client, Client, MemoryEnv]:
    """Shard c had taken LOW and HIGH from the others, after their backups. Returns its disk too."""
    halves(net)
    backups = {name: backup_of(net, name) for name in "ab"}
    c = net.world("c", cluster="new", beside="a").client()
    net.advance(3000)
    move(net, c, f"{slot_of(LOW.encode())},{slot_of(HIGH.encode())}")
    c("SET", LOW, "of c")
    net.advance(3000)
    *_, late = [vanish(net, name) for name in "abc"]
    a, b = bring_back(net, backups["a"], "a"), bring_back(net, backups["b"], "b", beside="a")
    net.advance(VOTE_MS)
    assert problems(net, "a") == problems(net, "b") == ""
    return a, b, late


@pytest.mark.parametrize("how", ["as it was", "recovered", "after a restart of the other"])
def test_a_shard_that_a_restored_cluster_has_never_known_deletes_nothing(
    net: Net, how: str
) -> None:
    a, b, late = restored_without_c(net)
    assert b("SET", LOW, "new") == OK  # shard a has no new writes, and yet keeps its slots
    net.settle()
    if how.startswith("after"):
        b = net.world("b", machine=vanish(net, "b")).client()
    c = bring_back(net, late, "c") if how == "recovered" else net.world("c", machine=late).client()
    net.advance(3 * VOTE_MS)
    stranger = shard(net, "c").shard_id.hex()
    assert (b("GET", LOW), a("GET", HIGH), c("GET", LOW).code) == (b"new", b"old", "CLUSTERDOWN")
    assert reasons_of(b.world) == ["unknown_shard"]
    assert all(f"remove --force {stranger[:8]}" in problems(net, name) for name in "bc")
    assert b("CLUSTER", "REMOVE", stranger[:8], "FORCE") == OK
    net.advance(VOTE_MS)
    assert (b("GET", LOW), a("GET", HIGH), stored(net, "c")) == (b"new", b"old", [LOW, HIGH])
    assert (problems(net, "b"), reasons_of(c.world)) == ("", ["shard_ended"])


@pytest.mark.parametrize("how", ["nothing was written", "the writer is recovered again"])
def test_such_a_shard_rejoins_if_no_write_is_at_stake(net: Net, how: str) -> None:
    _, b, late = restored_without_c(net)
    if how != "nothing was written":
        b("SET", LOW, "new")
    c = net.world("c", machine=late).client()
    net.advance(VOTE_MS)
    if how != "nothing was written":
        b = bring_back(net, vanish(net, "b"), "b", beside="a")
    net.advance(2 * VOTE_MS)
    assert (c("GET", LOW), b("GET", LOW).code, stored(net, "b")) == (b"of c", "MOVED", [])
    assert [problems(net, name) for name in "abc"] == [""] * 3


def test_a_write_between_the_vote_and_the_merge_stays(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Shard a accepts the stranger. Once that is given up, all slots get an owner again."""
    a, b, late = restored_without_c(net)
    c = net.world("c", machine=late).client()
    b("SET", LOW, "new")
    monkeypatch.setattr(shard_leader(net, "b").vetting, "vote", lambda *_: "")
    net.advance(2 * VOTE_MS)
    stranger = shard(net, "c").shard_id
    assert stranger in shard(net, "a").slot_map.present
    assert (b("GET", LOW), c("GET", LOW).code) == (b"new", "CLUSTERDOWN")
    assert b("CLUSTER", "REMOVE", stranger.hex(), "FORCE") == OK
    net.advance(2 * VOTE_MS)
    assert b("GET", LOW) == b"new"
    assert len(shard(net, "a").own) + len(shard(net, "b").own) == len(ALL_SLOTS)
    assert a.error("GET", LOW).endswith(" b:7379")


def test_a_backup_from_before_the_second_shard_keeps_what_it_has_acknowledged(net: Net) -> None:
    begin(net, "a")
    backup = backup_of(net, "a")
    b = net.world("b", cluster="new", beside="a").client()
    net.advance(2000)
    move(net, b, "0-8191")
    vanish(net, "a")
    a = bring_back(net, backup, "a")
    assert a("SET", LOW, "new") == OK
    net.advance(2 * VOTE_MS)
    assert (a("GET", LOW), b("GET", LOW).code) == (b"new", "CLUSTERDOWN")
    assert reasons_of(a.world) == ["unknown_shard"]


# -- remove --force --------------------------------------------------------------------------------


def test_the_slots_of_a_shard_that_is_given_up_are_served_empty_and_watches_end(net: Net) -> None:
    a, _, c = halves(net, "abc")
    lost, watcher = shard(net, "b").shard_id, Watcher(net, "a")
    watcher.read()
    assert a.error("CLUSTER", "REMOVE", lost.hex(), "FORCE").startswith("TRYAGAIN")
    vanish(net, "b")
    give_up(net, c, lost)
    net.advance(3000)
    assert (c("GET", LOW), a("GET", HIGH)) == (None, b"old")
    assert a.error("GET", LOW).endswith(" c:7379")
    with pytest.raises(LogGone):
        Watcher(net, "a", watcher.position).read()


@pytest.mark.parametrize("heir", "ac")
def test_slots_on_their_way_to_a_shard_that_is_given_up_keep_their_keys(
    net: Net, heir: str
) -> None:
    _, b, _ = halves(net, "abc")
    lost, client = shard(net, "b").shard_id, net.worlds[heir].client()
    until_given(net, "a", b, "8192-16383")
    vanish(net, "b")
    give_up(net, client, lost)
    net.advance(3000)
    assert client("GET", HIGH) == b"old"


@pytest.mark.parametrize("how", ["as it was", "recovered"])
@pytest.mark.parametrize("is_forced", [False, True])
def test_a_shard_that_was_removed_serves_nothing_and_deletes_nothing(
    net: Net, how: str, is_forced: bool
) -> None:
    a, _ = halves(net)
    lost, disk = shard(net, "b").shard_id, net.worlds["b"].machine.crash_clone(1.0, 1)
    if not is_forced:
        move(net, a, "0-8191")
        net.advance(2000)
        assert a("CLUSTER", "REMOVE", lost.hex()) == OK
    vanish(net, "b")
    if is_forced:
        give_up(net, a, lost)
    net.advance(1000)
    assert a("SET", LOW, "new") == OK
    b = bring_back(net, disk, "b") if how == "recovered" else net.world("b", machine=disk).client()
    net.advance(VOTE_MS)
    assert (a("GET", LOW), b("GET", LOW).code, stored(net, "b")) == (b"new", "CLUSTERDOWN", [LOW])
    assert "keeps its data" in problems(net, "b")
    assert not shard(net, "a").slot_map.present


# -- stories ---------------------------------------------------------------------------------------


OF_FAULTS = (
    1070,  # the story drained a shard into a recovered one that had not caught up
    9914,  # the last shard's map gave all slots to a removed one, which cannot be given up
)


@pytest.mark.parametrize("seed", sorted({*OF_FAULTS, *range(1000 * SEED, 1000 * SEED + deep(20))}))
def test_one_shard_answers_for_a_key_while_shards_come_and_go(net: Net, seed: int) -> None:
    check_lives(net, seed)


OF_RETURNS = (
    1012,  # a recovered copy waited for ever if its contact had its place already
    1111,  # the story took a passing redirect for the reason of a stopped move
)


@pytest.mark.parametrize("seed", sorted({*OF_RETURNS, *range(1000 * SEED, 1000 * SEED + deep(10))}))
def test_no_write_is_lost_when_shards_return(net: Net, seed: int) -> None:
    check_lives(net, seed, RETURNS)


PLANTS = {
    "serves at once": (
        "impostor",
        OwnSlots,
        "is_idle",
        property(lambda shard: bool(shard.moves.ended_by)),
    ),
    "trusts any map": ("", SlotMap, "ids", property(lambda known: {b"any"})),
    "asks no shard": ("", CatchUp, "advance", lambda catch_up: None),
    "agrees to any heir": ("impostor", Vetting, "vote", lambda *_: ""),
    "starts without asking": ("haunt", Vetting, "is_asking", False),
    "leaves slots abandoned": ("blackout", OwnSlots, "abandoned", NO_SLOTS),
    "yields to strangers": ("latecomer", Vetting, "finds_strangers", lambda *_: False),
    "evicts for any import": ("overfill", SlotImporter, "_measure", lambda *_: None),
}
"""Each with the event that finds it soonest, if there is one."""
FIRST_SEEDS = {"leaves slots abandoned": 5}


@pytest.mark.parametrize("plant", PLANTS)
def test_the_story_finds_a_planted_mistake(monkeypatch: pytest.MonkeyPatch, plant: str) -> None:
    event, *patch = PLANTS[plant]
    monkeypatch.setattr(*patch)
    for seed in range(FIRST_SEEDS.get(plant, 1), 100):
        net = Net()
        try:
            check_lives(net, seed, {"take": 4, "grow": 2, event: 2} if event else EVENTS)
        except AssertionError:
            return
        finally:
            for world in net.worlds.values():
                world.store.close()
    raise AssertionError("a hundred stories did not find it")
