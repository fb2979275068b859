"""A shard takes writes whenever a majority of its nodes is connected, and says why if it does not.

The limits are those of a busy machine. `python -m benchmarks network` measures the times.
"""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import marram
from tests.system.e2e.process import Replies
from tests.system.network.hosts import within
from tests.system.network.outages import Stories, Writers
from tests.system.network.servers import FRAME_PORT, Server, Shard, exchange, url

HANGS_MS = 10**6


@contextmanager
def writing(net, shard):
    """Write at every node during the block. Afterwards every acknowledged key must be there."""
    with Writers(*(node.write for node in shard.nodes)) as writers:
        writers.next_write_s()
        yield writers
        net.heal()
    keys = [key.encode() for *_, key in writers.acknowledged]
    with marram.connect(shard.url, timeout=30) as db:
        assert all(db.get_many(keys))


@pytest.mark.parametrize(
    "story",
    [
        Stories.no_packets_pass_for_long,
        Stories.the_leader_goes_silent,
        Stories.a_node_returns_at_a_new_address_and_another_stops,
        Stories.a_host_is_off_for_long,
        Stories.a_firewall_forgets_all_connections,
        Stories.the_leaders_port_lets_nothing_in,
        Stories.the_leader_dies_while_names_do_not_resolve,
    ],
)
def test_writes_resume_within_seconds(net, story):
    shard = Shard(net, named=True, tls="names" in story.__name__)
    with writing(net, shard) as writers:
        assert story(Stories(net, shard.by_role(), writers, long_s=30)) < 13


def test_lost_packets_and_a_busy_processor_cause_no_election(net):
    shard = Shard(net, "--election-timeout-ms", "2000")
    epoch = shard.epoch()
    for host in shard.hosts:
        host.spawn("timeout", "5", sys.executable, "-c", "while True: pass")
    with writing(net, shard) as writers:
        Stories(net, shard.by_role(), writers, long_s=20).packets_are_lost(10)
    assert shard.epoch() == epoch


def test_an_isolated_node_says_that_it_reaches_no_other(net):
    shard = Shard(net)
    net.cut(shard.hosts[:1], shard.hosts)
    within(10, lambda: "reaches 1 of 3 voters" in shard.nodes[0].problems())


def test_nodes_that_have_swapped_addresses_are_found_after_their_names_follow(net):
    leader, a, b = (shard := Shard(net, named=True)).by_role()
    net.stop_names()
    for node in (a, b):
        net.power_off(node.host)
    a.host.number, b.host.number = b.host.number, a.host.number
    a.boot()  # the leader finds it at the last address of b's name
    within(20, lambda: a.host.address in leader.host.run("ss", "-Htn", "state", "established"))
    net.heal()
    b.boot()
    shard.await_health(40)
    dialled = ("ss", "-Htn", "state", "established", f"dst {b.host.address}:{FRAME_PORT}")
    within(15, lambda: leader.host.run(*dialled))


def test_a_leader_that_is_cut_off_disconnects_its_clients_so_that_they_ask_the_others(net):
    leader, *_ = (shard := Shard(net)).by_role()
    with leader.connect(15) as client:
        net.cut([leader.host], shard.hosts)
        assert client.recv(1) == b""


def test_a_client_that_knows_one_follower_connects_during_a_failover(net):
    leader, follower, _ = Shard(net).by_role()
    net.power_off(leader.host)
    with marram.connect(url(follower), timeout=20) as db:
        assert db.get(b"key") is None


def test_a_handle_waits_for_a_paused_primary_and_does_not_read_from_its_replica(net):
    primary = Server(net).start()
    replica = Server(net, "--replica-of", primary.frames).start()
    net.cut([primary.host], [replica.host])
    with marram.connect(url(primary, replica)) as db, ThreadPoolExecutor(3) as pool:
        db.put(b"key", b"new")
        primary.process.send_signal(signal.SIGSTOP)
        reads = pool.map(db.get, [b"key"] * 3)
        time.sleep(4)
        primary.process.send_signal(signal.SIGCONT)
        assert [*reads, db.get(b"key")] == [b"new"] * 4


# -- a leader that cannot commit -------------------------------------------------------------------


def test_a_node_that_accepts_no_connection_is_reported_and_not_elected(net):
    leader, closed, other = (shard := Shard(net)).by_role()
    net.drop(shard.hosts, [closed.host], f"tcp dport {FRAME_PORT}")
    within(20, lambda: all("Open its frame port" in each.problems() for each in (leader, other)))
    refusal = leader.ask("CLUSTER", "HANDOVER", closed.status()["node"])
    assert "accepts no connection" in str(refusal)
    leader.kill()
    within(10, lambda: other.write("key"))
    assert "leads in epoch" not in closed.log()


def test_a_leader_whose_large_packets_are_dropped_gives_way(net):
    leader, *_ = (shard := Shard(net)).by_role()
    with writing(net, shard) as writers:
        net.drop([leader.host], shard.hosts, "ip length > 1000")
        leader.ask("SET", "large", bytes(5000), timeout=1)
        assert writers.next_write_s() < 15
    assert "no majority has got its log" in leader.log()


def test_a_leader_whose_disk_hangs_gives_way_and_follows_when_it_is_repaired(net):
    leader, other, _ = (shard := Shard(net, faulty_disk=True)).by_role()
    with writing(net, shard) as writers:
        leader.disk.set_slow(HANGS_MS)
        assert writers.next_write_s() < 15
        within(5, lambda: all("finished no sync" in each.problems() for each in (leader, other)))
        within(5, lambda: str(leader.ask("SET", "key", "1")).startswith("MOVED"))
    leader.disk.set_slow(0)
    shard.await_health()


def test_disks_that_are_all_slow_cause_no_election(net):
    leader, *_ = (shard := Shard(net, faulty_disk=True)).by_role()
    epoch = shard.epoch()
    for node in shard.nodes:
        node.disk.set_slow(6000)
    for _ in range(3):
        assert leader.ask("SET", "key", "1", timeout=30) == b"OK"
    assert shard.epoch() == epoch


def test_nodes_with_slow_disks_elect_a_leader(net):
    leader, *others = Shard(net, faulty_disk=True).by_role()
    for node in others:
        node.disk.set_slow(2000)
    leader.kill()
    within(90, lambda: b"OK" in [node.ask("SET", "key", "1", timeout=10) for node in others])


# -- slow links ------------------------------------------------------------------------------------


def test_a_write_that_takes_long_to_send_is_reported_and_takes_effect(net):
    leader, *followers = Shard(net, "--election-timeout-ms", "2000").by_role()
    for node in followers:
        net.limit(node.host, 2)
    leader.ask("SET", "large", os.urandom(5_000_000), timeout=10)  # it needs 20 s
    within(5, lambda: "on a slow link" in leader.problems())
    within(45, lambda: leader.write("small"))
    assert leader.ask("STRLEN", "large") == 5_000_000


@pytest.mark.parametrize(("engine", "values", "tls"), [("memory", 1, False), ("lsm", 250, True)])
def test_a_full_copy_gets_through_a_slow_link(net, engine, values, tls):
    primary = Server(net, "--engine", engine, tls=tls).start()
    with marram.connect(url(primary)) as db:
        db.put_many({b"%d" % n: os.urandom(5_000_000 // values) for n in range(values)})
    replica = Server(net, "--engine", engine, "--replica-of", primary.frames, tls=tls)
    net.limit(replica.host, 2)
    replica.start()
    within(50, lambda: replica.ask("DBSIZE") == values)
    assert replica.log().count("a full copy of") == 1


# -- several shards --------------------------------------------------------------------------------


def test_slots_move_over_a_slow_link(net):
    source = Shard(net, size=1)
    (target,) = Shard(net, size=1, joins=source).nodes
    with marram.connect(source.url) as db:
        db.put_many({b"%d" % n: os.urandom(100_000) for n in range(50)})
    net.limit(target.host, 2)
    assert target.ask("CLUSTER", "TAKE", "0-16383") == b"OK"
    within(60, lambda: target.ask("DBSIZE") == 50)


def test_a_watch_goes_on_when_a_removed_shard_is_powered_off(net):
    first = Shard(net, size=1)
    (removed,) = Shard(net, size=1, joins=first).nodes
    with marram.connect(first.url, timeout=3) as db, db.watch(timeout=15) as watch:
        assert first.nodes[0].ask("CLUSTER", "REMOVE", removed.status()["groups"][0]["id"]) == b"OK"
        net.power_off(removed.host)
        db.put(b"k", b"v")
        assert [event.key for event in watch] == [b"k"]


def test_what_a_follower_publishes_reaches_a_shard_whose_leader_has_lost_power(net):
    first = Shard(net)
    _, publisher, _ = Shard(net, joins=first).by_role()
    leader, survivor, _ = first.by_role()
    with survivor.connect(20) as subscriber:
        exchange(subscriber, "SUBSCRIBE", "news")
        messages = Replies(subscriber)
        texts = [b"before"]
        with Writers(lambda _: publisher.ask("PUBLISH", "news", texts[-1])):
            assert messages.read() == [b"message", b"news", b"before"]
            net.power_off(leader.host)
            texts.append(b"after")
            within(20, lambda: messages.read()[2] == b"after")


def test_a_former_leader_that_starts_with_its_clock_ahead_takes_the_shards_time(net):
    shard = Shard(net, own_clock=True)
    old, *others = shard.by_role()
    assert old.ask("SET", "session", "1", "EX", "3600") == b"OK"
    old.kill()
    within(30, lambda: any(node.write("meanwhile") for node in others))
    old.set_clock(7200)
    old.start()
    leader = shard.by_role()[0]
    leader.ask("CLUSTER", "HANDOVER", old.status()["node"])
    within(30, lambda: old.write("again"))
    assert 3400 < old.ask("TTL", "session") <= 3600
