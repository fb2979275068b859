"""After a failover the former primary refuses writes, and a detached replica leaves it alone."""

from __future__ import annotations

import json
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.replication.figures import fields
from marram.server.replication.record import read_fields
from tests.server.node.harness import PENDING, World
from tests.server.node.replicas import Net, port_of, state
from tests.server.node.test_lost_writes import keys_of, reasons, write
from tests.server.node.test_witnesses import HOLD_MS, check_is_stopped, run, start
from tests.simulated.disk import MemoryEnv

FILE = "/data/predecessor"


@pytest.fixture
def net() -> Net:
    """The primary `a` and its replica `b`, which both have the key `early`."""
    net = Net()
    net.world("a")
    net.world("b", "a")
    net.advance(500)
    write(net, net.worlds["a"], "early")
    net.advance(500)
    return net


def promote(net: Net, name: str, how: str = "command") -> World:
    if how == "option":
        net.restart(name, "none")
    else:
        run(net, net.worlds[name], "REPLICAOF", "NO", "ONE")
    net.advance(200)
    return net.worlds[name]


def check_is_untouched(net: Net) -> None:
    """Restart `a`, as production does some day. It must go on as the primary."""
    net.heal()
    net.advance(1000)
    if net.worlds["a"].store.closed is None:
        net.stop("a")
    net.advance(1000)
    primary = net.world("a", machine=net.worlds["a"].machine)
    net.advance(1000)
    assert primary.client()("SET", "k", "v") == OK


@pytest.mark.parametrize("how", ["command", "option"])
def test_a_primary_that_was_cut_off_is_deposed(net: Net, how: str) -> None:
    old = net.worlds["a"]
    net.cut(old, net.worlds["b"])
    if how == "option":
        net.stop("b")
        net.cut(old, net.world("b", "none", machine=net.worlds["b"].machine))
        net.advance(200)
    else:
        promote(net, "b")
    write(net, old, "doomed")
    net.heal()
    net.advance(600)
    assert "deposed" in old.client().error("SET", "k", "v")
    assert keys_of(old) == [b"doomed", b"early"], "it only refuses"


@pytest.mark.parametrize("silent_ms", [0, 3500])
def test_a_primary_that_hangs_is_deposed(net: Net, silent_ms: int) -> None:
    old, step = net.worlds["a"], net.step

    def without_old() -> bool:
        for wire in net.wires:
            wire.is_paused = wire.host is old
        return step()

    del net.worlds["a"]
    net.step, net.at = without_old, lambda port: old  # type: ignore[method-assign]
    net.advance(silent_ms)
    promote(net, "b")
    net.advance(3500 - silent_ms)
    del net.step, net.at
    net.worlds["a"] = old
    for wire in net.wires:
        wire.resume()
    net.advance(600)
    assert "deposed" in old.client().error("SET", "k", "v")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_restarted_primary_acknowledges_no_write(net: Net, restarts: bool) -> None:
    net.stop("a")
    promote(net, "b")
    if restarts:
        net.crash("b", 0.0, 1).node.leadership_source.node_id = b"another hostname"
    client = start(net, "a", machine=net.worlds["a"].machine).client()
    assert client("SET", "k", "v") is PENDING
    net.advance(HOLD_MS + 100)
    assert "deposed" in client.result().text


@pytest.mark.parametrize("was_deposed", [False, True])
def test_a_wiped_primary_serves_nothing(net: Net, was_deposed: bool) -> None:
    net.stop("a")
    promote(net, "b")
    if was_deposed:
        net.world("a", machine=net.worlds["a"].machine)
        net.advance(1000)
        net.stop("a")
    wiped = start(net, "a", machine=MemoryEnv(seed=7))
    net.advance(HOLD_MS - 100)
    check_is_stopped(wiped)
    run(net, wiped, "REPLICAOF", "b", port_of("b"))
    net.advance(6000)
    assert keys_of(wiped) == [b"early"] and not wiped.node.replication.has_replicas


@pytest.mark.parametrize("restarts", ["", "a", "b"])
@pytest.mark.parametrize("how", ["switchover", "failover"])
def test_a_former_primary_that_is_wiped_after_it_has_followed_serves_nothing(
    net: Net, how: str, restarts: str
) -> None:
    if how == "failover":
        net.stop("a")
        promote(net, "b")
        net.world("a", machine=net.worlds["a"].machine)
    run(net, net.worlds["a"], "REPLICAOF", "b", port_of("b"))
    promote(net, "b")
    net.advance(12_000)
    if restarts:
        net.restart(restarts)
        net.advance(7000)
    links = net.worlds["a"].node.replication.link_numbers
    before = next(links)
    net.advance(6000)
    assert next(links) == before + 1, "a connected replica is not dialled"
    net.stop("a")
    wiped = start(net, "a", machine=MemoryEnv(seed=7))
    net.advance(HOLD_MS - 100)
    check_is_stopped(wiped)


@pytest.mark.parametrize("delay_ms", [0, 150])
def test_a_switchover_is_recorded_whichever_server_dials_first(net: Net, delay_ms: int) -> None:
    old, new = net.worlds["a"], net.worlds["b"]
    new.client()("REPLICAOF", "NO", "ONE")
    net.advance(delay_ms)
    old.client()("REPLICAOF", "b", port_of("b"))
    net.advance(3000)
    assert (read_fields(new.env, FILE)[0] or {})["is_failover"]


@pytest.mark.parametrize("age", ["new", "old", "restarted"])
def test_a_store_at_a_reused_address_is_spared_once_it_has_data_of_its_own(
    net: Net, age: str
) -> None:
    net.stop("a")
    promote(net, "b")
    net.stop("b")
    other = net.world("a", machine=MemoryEnv(seed=7))
    write(net, other, "own")
    net.advance(6000 if age == "old" else 100)
    if age == "restarted":
        other = net.restart("a")
    new = net.world("b", machine=net.worlds["b"].machine)
    net.advance(7000)
    if age == "new":
        assert "unrelated server, run `marram promote` here" in other.client().error("GET", "own")
        assert new.env.exists(FILE)
        run(net, other, "REPLICAOF", "NO", "ONE")
        net.advance(1000)
    assert keys_of(other) == [b"own"] and reasons(other) == [] and not new.env.exists(FILE)


def test_the_dialling_ends_once_the_former_primary_follows_another_server(net: Net) -> None:
    net.stop("a")
    new = promote(net, "b")
    net.world("c", "b")
    net.world("a", "c", machine=net.worlds["a"].machine)
    net.advance(12_000)
    assert not new.env.exists(FILE)


@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize("disk", ["empty", "snapshot"])
def test_a_primary_that_lacks_writes_is_stopped_in_time_at_each_start(
    net: Net, disk: str, is_promoted: bool
) -> None:
    machine = net.worlds["a"].machine
    disks = [MemoryEnv(seed=n) if disk == "empty" else machine.crash_clone(1.0, n) for n in (7, 8)]
    write(net, net.worlds["a"], "later")
    net.advance(200)
    net.stop("a")
    if is_promoted:
        promote(net, "b")
    for each in disks:
        client = start(net, "a", machine=each).client()
        assert client("SET", "k", "v") is PENDING
        net.advance(HOLD_MS + 100)
        assert client.result() != OK
        net.advance(5000 * (disk == "snapshot"))
        net.stop("a")


def test_a_replica_of_a_wiped_primary_goes_on_stopping_it_after_its_promotion(net: Net) -> None:
    for seed in (7, 8):
        net.stop("a")
        wiped = net.world("a", machine=MemoryEnv(seed=seed))
        net.advance(6000)
        check_is_stopped(wiped)
        promote(net, "b")


@pytest.mark.parametrize("choice", ["follow", "promote", "promote another store"])
def test_the_dialling_ends_once_the_operator_has_chosen(net: Net, choice: str) -> None:
    net.stop("a")
    new = promote(net, "b")
    write(net, new, "later")
    is_wiped = choice == "promote another store"
    old = net.world("a", machine=MemoryEnv(seed=7) if is_wiped else net.worlds["a"].machine)
    net.advance(1000)
    run(net, old, "REPLICAOF", *(("b", port_of("b")) if choice == "follow" else ("NO", "ONE")))
    net.advance(6000)
    assert new.env.exists(FILE) == (choice == "follow") and reasons(old) == reasons(new) == []
    assert keys_of(new) == [b"early", b"later"]
    assert (b"later" in keys_of(old)) == (choice == "follow")


@pytest.mark.parametrize("how", ["command", "option"])
def test_a_replica_that_is_detached_leaves_its_primary_alone(net: Net, how: str) -> None:
    staging = promote(net, "b", how)
    write(net, staging, "test")
    assert not staging.env.exists(FILE)
    check_is_untouched(net)


@pytest.mark.parametrize("change", [{"file": -1}, {"node": "00"}, {"what": 1}])
def test_a_copy_of_a_replica_leaves_the_primary_alone(net: Net, change: dict[str, Any]) -> None:
    net.stop("a")
    env = net.worlds["b"].env
    known = read_fields(env, FILE)[0] or {}
    file = env.open(FILE, write=True)
    file.write(json.dumps(known | change).encode().ljust(200), 0)
    file.close()
    promote(net, "b", "option")
    check_is_untouched(net)


def test_the_end_of_a_chain_leaves_a_primary_alone_that_it_has_never_reached(net: Net) -> None:
    net.cut(net.world("c", "b"), net.worlds["a"])
    net.advance(1000)
    promote(net, "c")
    check_is_untouched(net)


def test_a_replica_that_was_pointed_at_its_sibling_deposes_the_primary(net: Net) -> None:
    net.world("c", "a")
    net.advance(1000)
    net.stop("a")
    run(net, net.worlds["b"], "REPLICAOF", "c", port_of("c"))
    net.advance(1000)
    promote(net, "b")
    old = net.world("a", machine=net.worlds["a"].machine)
    net.advance(600)
    assert reasons(old) == ["deposed"]


def test_a_replica_of_a_shard_has_no_predecessor() -> None:
    net = Net()
    net.world("a", cluster="new")
    net.advance(2000)
    replica = net.world("b", "a")
    net.advance(2000)
    assert state(replica) == "STREAMING" and not replica.env.exists(FILE)


def test_the_replicas_of_a_deposed_primary_follow_its_address_to_the_new_one(net: Net) -> None:
    old, sibling = net.worlds["a"], net.world("c", "a")
    net.advance(1000)
    net.cut(old, net.worlds["b"])
    new = promote(net, "b")
    write(net, new, "later")
    net.heal()
    net.advance(1000)
    assert "deposed" in state(sibling) and reasons(sibling) == ["upstream_down"]
    net.at = lambda port: new  # type: ignore[method-assign]
    net.advance(2000)
    assert keys_of(sibling) == [b"early", b"later"]


def test_a_write_that_waits_for_a_replica_is_in_doubt_once_the_primary_is_deposed(net: Net) -> None:
    old = net.worlds["a"]
    net.cut(old, net.worlds["b"])
    write(net, old, "waiting")
    old.node.replication.observe_epoch(7)
    assert old.node.replication.hooks.given_up == [(0, old.store.last)]


@pytest.mark.parametrize("trouble", ["refused", "silent"])
def test_follow_with_the_same_address_dials_again_at_once(net: Net, trouble: str) -> None:
    primary, replica = net.worlds["a"], net.worlds["b"]
    if trouble == "refused":
        stranger = net.world("c")
        net.at = lambda port: stranger  # type: ignore[method-assign]
        primary.node.replication.epoch_changed()
    else:
        net.cut(primary, replica)
    net.advance(3500)
    net.at = lambda port: primary  # type: ignore[method-assign]
    write(net, primary, "later")
    net.heal()
    replica.client()("REPLICAOF", "a", port_of("a"))
    net.settle()
    assert keys_of(replica) == [b"early", b"later"]


def why_behind(world: World) -> str:
    return str(fields(world.node.replication)["may_lack_writes"])


@pytest.mark.parametrize("end", ["crash", "stop", "probation"])
def test_a_replica_knows_that_its_primary_has_stopped_waiting_for_it(net: Net, end: str) -> None:
    primary, replica = net.worlds["a"], net.worlds["b"]
    net.unsynced.add(replica)
    write(net, primary, "alone")
    net.advance(1500)
    net.unsynced.clear()
    net.advance(6000 if end == "probation" else 100)
    if end == "stop":
        net.stop("a")
    else:
        net.cut(primary, replica)
    net.advance(500)
    assert bool(why_behind(replica)) == (end == "crash")


@pytest.mark.parametrize("options", [{"min_acks": 0}, {"ack_on_disk": False}])
def test_the_end_of_a_clients_wait_is_no_sign_of_lost_writes(
    net: Net, options: dict[str, Any]
) -> None:
    primary, replica = net.restart("a", **options), net.worlds["b"]
    net.advance(2000)
    net.unsynced.add(replica)
    client = primary.client()
    client("SET", "k", "v")
    net.advance(100)
    assert client("WAITAOF", "0", "1", "0") is PENDING
    net.advance(200)
    net.unsynced.clear()
    net.advance(500)
    assert client.result()[1] == 1 and why_behind(replica) == ""


def test_a_replica_that_is_awaited_lacks_no_acknowledged_write(net: Net) -> None:
    write(net, net.worlds["a"], "later")
    net.cut(net.worlds["a"], net.worlds["b"])
    net.advance(16_000)
    assert why_behind(net.worlds["b"]) == ""


def test_a_replica_knows_that_it_is_refused_or_has_not_caught_up(net: Net) -> None:
    net.stop("b")
    primary = net.restart("a", max_replicas=0)
    write(net, primary, "alone")
    replica = net.world("b", machine=net.worlds["b"].machine)
    net.advance(200)
    net.stop("a")
    net.advance(1000)
    assert why_behind(replica).startswith("BUSY")
    net.world("a", machine=primary.machine)
    net.delay_ms = lambda: 100
    while why_behind(replica).startswith("BUSY"):
        net.advance(50)
    assert "writes behind" in why_behind(replica)
    net.advance(1000)
    assert why_behind(replica) == ""
