"""All nodes of a new shard have the same list, and found one shard, whichever disk is lost."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest

from marram.errors import InvalidArgument
from marram.foundation.protocol.replies import OK
from marram.server.raft.recover import recover
from tests.depth import SEED, deep
from tests.server.node.simulation.events import isolate
from tests.server.node.simulation.hosts import Host
from tests.server.node.simulation.rules import Rules
from tests.server.node.simulation.shard import Shard
from tests.server.node.simulation.test_disks import found_at, id_of, is_well, remove_as_advised


@pytest.fixture
def shard() -> Iterator[Shard]:
    with Shard(1, election_timeout_ms=1000) as made:
        yield made


@pytest.fixture
def no_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raft's rules are about one shard, with one history from an empty store on."""
    for name in ("check", "watch_member", "watch_follower"):
        monkeypatch.setattr(Rules, name, lambda *_: None)


def listed(shard: Shard, count: int = 3) -> list[Host]:
    """So many new hosts, each with a list of them all, in an order of its own."""
    hosts = [shard.add_host() for _ in range(count)]
    for host in hosts:
        host.cluster = ",".join(each.name for each in shard.rng.sample(hosts, count))
    return hosts


def start(hosts: list[Host]) -> None:
    for host in hosts:
        host.start()


def leaders(hosts: list[Host]) -> list[Host]:
    return [host for host in hosts if host.server and host.server.membership.leads]


def await_leader(hosts: list[Host]) -> Host:
    shard = hosts[0].shard
    assert shard.time.until(lambda: leaders(hosts), 20_000), shard.describe()
    return leaders(hosts)[0]


def serve_alone(host: Host, *keys: str) -> None:
    """Give a host's directory a store with these keys, outside any cluster."""
    cluster, host.cluster = host.cluster, ""
    host.start()
    for key in keys:
        assert host.shard.ask(host, "SET", key, "alone") == OK
    host.kill()
    host.cluster = cluster


def check_waits(hosts: list[Host], why: str) -> None:
    hosts[0].shard.time.advance(3000)
    for host in hosts:
        assert why in found_at(host)["not_joined"]
        assert not host.files("member")


@pytest.mark.parametrize(("count", "voters"), [(3, 3), (4, 3), (5, 5)])
def test_the_listed_nodes_vote_from_the_first_write_on(
    shard: Shard, count: int, voters: int
) -> None:
    start(hosts := listed(shard, count))
    assert shard.time.until(lambda: shard.leader, 4000, step_ms=1), shard.describe()
    assert (len(shard.roster.all_nodes), len(shard.roster.voters)) == (count, voters)
    assert shard.ask(hosts[0], "SET", "k", "v") == OK
    assert shard.time.until(lambda: shard.is_settled() and is_well(shard), 3000), shard.describe()


def test_a_node_says_what_it_waits_for(shard: Shard, caplog: pytest.LogCaptureFixture) -> None:
    a, b, c = hosts = listed(shard)
    with caplog.at_level(logging.INFO):
        start([a, b])
        check_waits([a, b], "it waits for c:7381 (cannot connect: Connection refused)")
    assert caplog.text.count("has no shard yet: it waits for c:7381 (cannot connect") == 2
    assert shard.ask(a, "SET", "k", "v").code == "CLUSTERDOWN"
    c.start()
    assert await_leader(hosts) is a


@pytest.mark.parametrize(
    ("lists", "why"),
    [
        (["a,b,c", "a,b,c,d", "a,b,c", "a,b,c,d"], "has another list"),
        (["b,c", "a,c", "a,b"], "has another list"),
        (["a,b", "a,b"], "at least three nodes"),
        (["a"], "own address"),
    ],
)
def test_other_lists_found_nothing(shard: Shard, lists: list[str], why: str) -> None:
    hosts = listed(shard, len(lists))
    for host, cluster in zip(hosts, lists, strict=True):
        host.cluster = cluster
    start(hosts)
    check_waits(hosts, why)


def test_a_node_with_a_single_address_does_not_count_as_waiting(shard: Shard) -> None:
    a, b, c = hosts = listed(shard)
    c.cluster = "a"
    start(hosts)
    check_waits([a, b], "c:7381 (it has not reported a list)")


@pytest.mark.parametrize("name", ["a", "b"], ids=["founder", "other"])
@pytest.mark.parametrize("are_down", [True, False], ids=["down", "cut off"])
def test_a_wiped_node_waits_for_its_peers_and_joins_them(
    shard: Shard, name: str, are_down: bool
) -> None:
    start(hosts := listed(shard))
    assert shard.ask(await_leader(hosts), "SET", "k", "v") == OK
    shard.time.advance(500)
    wiped = shard.hosts[name]
    old, others = id_of(wiped), [host for host in hosts if host is not wiped]
    wiped.wipe()
    if are_down:
        for host in others:
            host.kill()
    else:
        isolate(shard, [wiped])
    wiped.start()
    shard.time.advance(4000)
    check_waits([wiped], "it waits for")
    shard.network.heal()
    start(others)
    assert shard.time.until(lambda: len(shard.roster.all_nodes) == 4, 8000), shard.describe()
    remove_as_advised(shard, old)


@pytest.mark.slow
@pytest.mark.usefixtures("no_rules")
@pytest.mark.parametrize("seed", range(SEED, SEED + deep(40)))
def test_no_write_is_lost_with_one_disk_at_any_moment_of_the_founding(seed: int) -> None:
    """Nodes start, crash and are cut off at random, while a client writes wherever it can."""
    with Shard(seed, election_timeout_ms=300) as shard:
        rng, hosts = shard.rng, listed(shard, shard.rng.choice((3, 3, 4, 5)))
        delay_ms, sync_ms = rng.choice((2, 30)), rng.choice((2, 40))
        shard.network.delay_ms = lambda: rng.randrange(1, delay_ms)
        shard.sync_ms = lambda: rng.randrange(1, sync_ms)
        writes: list[list[object]] = []

        def run(ms: int, until: object = lambda: False) -> None:
            for _ in range(ms // 20):
                for host in leaders(hosts):
                    writes.append(shard.tell(host, "SET", str(len(writes)), "v"))
                if shard.time.until(until, 20, step_ms=1):
                    return

        def have_shard() -> list[Host]:
            return [host for host in hosts if host.server and host.server.store.last]

        for host in rng.sample(hosts, len(hosts)):
            host.start()
            run(rng.choice((0, 0, 300, 1000)))
        # The disk is lost before the founding, just after it, or just after the first write.
        is_due = rng.choice((have_shard, lambda: [OK] in writes))
        run(rng.choice((rng.randrange(1500), 20_000, 20_000)), is_due)
        rng.choice([*have_shard()[:1], *have_shard()[:1], rng.choice(hosts)]).wipe()
        for _ in range(3):
            host = rng.choice(hosts)
            rng.choice((host.power_off, host.kill, lambda host=host: isolate(shard, [host])))()
            start(rng.sample(hosts, len(hosts) - 1))
            run(rng.randrange(1000))
        shard.network.heal()
        start(hosts)

        def have_joined() -> bool:
            ids = {host.server.membership.shard_id for host in hosts if host.server}
            return len(ids) == len(leaders(hosts)) == 1

        assert shard.time.until(have_joined, 30_000), shard.describe()
        shard.time.advance(2000)
        kept = [str(number) for number, replies in enumerate(writes) if replies == [OK]]
        assert shard.ask(await_leader(hosts), "EXISTS", "none", *kept) == len(kept)


@pytest.mark.slow
@pytest.mark.usefixtures("no_rules")
def test_a_power_cut_at_any_call_of_the_founder_only_delays_the_shard() -> None:
    for calls in range(1, 16):
        with Shard(calls, election_timeout_ms=300) as shard:
            start(hosts := listed(shard))
            hosts[0].power_off_at(calls)
            assert shard.time.until(lambda hosts=hosts: not hosts[0].server, 5000)
            start(hosts)
            assert shard.ask(await_leader(hosts), "SET", "k", "v") == OK


@pytest.mark.usefixtures("no_rules")
def test_the_node_with_the_newest_data_founds(shard: Shard) -> None:
    a, b, c = hosts = listed(shard)
    serve_alone(a, "old")
    c.put_back(a.snapshot())
    serve_alone(c, "new")
    start(hosts)
    assert await_leader(hosts) is c
    assert shard.ask(c, "EXISTS", "old", "new") == 2
    assert shard.time.until(lambda: not found_at(a) and not found_at(b), 3000), shard.describe()


def test_different_stores_found_nothing(shard: Shard) -> None:
    hosts = listed(shard)
    for host in hosts[1:]:
        serve_alone(host, "k")
    start(hosts)
    check_waits(hosts, "b:7381 and c:7381 have different stores")


@pytest.mark.usefixtures("no_rules")
def test_moved_directories_found_nothing_until_one_is_recovered(shard: Shard) -> None:
    a, b, c = hosts = listed(shard)
    start(hosts)
    assert shard.ask(await_leader(hosts), "SET", "k", "v") == OK
    shard.time.advance(500)
    a.wipe()
    b.move()
    c.move()
    start(hosts)
    shard.time.advance(3000)
    assert all("marram cluster recover" in found_at(host)["not_joined"] for host in hosts)
    c.kill()
    recover(c.machine, "/data", is_sure=True)
    c.start()
    assert shard.time.until(lambda: is_well(shard), 8000), shard.describe()
    assert shard.ask(c, "GET", "k") == b"v"


@pytest.mark.usefixtures("no_rules")
def test_a_member_that_is_not_listed_keeps_the_list_from_founding(shard: Shard) -> None:
    start(hosts := listed(shard))
    later = shard.add_host()
    later.cluster = hosts[0].cluster
    later.start()
    assert shard.time.until(lambda: not found_at(later), 6000), shard.describe()
    for host in hosts:
        host.wipe()
    start(hosts)
    shard.time.advance(5000)
    for host in hosts:
        assert "the node at d:7381 expects a member of its shard" in found_at(host)["not_joined"]


@pytest.mark.usefixtures("no_rules")
def test_a_further_shard_is_founded_by_its_list_and_only_once(shard: Shard) -> None:
    first, second = listed(shard), listed(shard)
    for host in second:
        host.beside = first[0].cluster
    start([*second, *first[1:]])
    shard.time.advance(2000)
    first[0].start()
    assert shard.time.until(lambda: is_well(shard), 10_000), shard.describe()
    second[0].wipe()
    second[0].start()
    shard.time.advance(6000)
    assert len({host.server.membership.shard_id for host in second}) == 1
    assert len(await_leader(first).server.membership.shard.slot_map.present) == 1

    confused = shard.add_host()
    confused.cluster = "b,e"
    confused.start()
    shard.time.advance(3000)
    assert "its list has nodes of several shards" in found_at(confused)["not_joined"]
    assert len(await_leader(first).server.membership.roster.members.all_nodes) == 3


def test_a_further_shard_must_begin_empty(shard: Shard) -> None:
    host, *_ = listed(shard)
    serve_alone(host, "k")
    host.beside = "z"
    with pytest.raises(InvalidArgument, match="must begin empty"):
        host.start()


# -- a refused join leaves nothing behind ----------------------------------------------------------


@pytest.mark.parametrize("cluster", ["a", "a,b,c"])
def test_a_store_that_another_cluster_cannot_take_serves_again(shard: Shard, cluster: str) -> None:
    shard.found(3)
    host = shard.add_host()
    host.cluster, host.is_apart = cluster, True
    serve_alone(host, "k")
    host.start()
    check_waits([host], "its directory has another store than the shard at")
    assert len(shard.roster.all_nodes) == 3
    host.kill()
    host.cluster = ""
    host.start()
    assert shard.ask(host, "APPEND", "k", "!") == len("alone!")


def test_a_contact_that_never_answers_leaves_nothing_behind(shard: Shard) -> None:
    _, host = shard.add_host(), shard.add_host()
    host.cluster = "a"
    host.start()
    check_waits([host], "Connection refused")
