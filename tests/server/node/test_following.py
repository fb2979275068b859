"""A follower counts for rollouts, and is offered for reads, only once it has caught up."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from marram.errors import StoreFailed
from marram.foundation.protocol.replies import OK
from marram.server.replication.upstream_connection import UpstreamConnection
from tests.server.node.replicas import Net
from tests.server.node.test_health import fill, membership
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault

pytestmark = pytest.mark.slow

VALUE_BYTES = 100_000
VALUES = 20


@pytest.fixture
def net(request: pytest.FixtureRequest) -> Iterator[Net]:
    """The voters a, b and c. The founder a leads. Its parameter is the host that all listen on."""
    made = Net()
    made.listens_on = getattr(request, "param", "")
    for name in "abc":
        made.world(name, cluster="new" if name == "a" else "a", options={"replica_log_bytes": 1})
    made.advance(4000)
    yield made
    for world in made.worlds.values():
        with suppress(StoreFailed):
            world.store.close()


class SlowLink:
    """From now on, the leader's log reaches c only as far as the test lets it."""

    def __init__(self, net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
        self._net = net
        self._received = UpstreamConnection.received
        self._held = b""

        def hold(connection: UpstreamConnection, link: int, data: bytes) -> None:
            if connection is self._connection and (self._held or len(data) > VALUE_BYTES):
                self._held += data
            else:
                self._received(connection, link, data)

        monkeypatch.setattr(UpstreamConnection, "received", hold)

    @property
    def _connection(self) -> Any:
        return self._net.worlds["c"].node.replication.upstream_connection

    def deliver(self, values: int) -> None:
        """Deliver the bytes of so many values, one in each tick."""
        for _ in range(values):
            data, self._held = self._held[:VALUE_BYTES], self._held[VALUE_BYTES:]
            self._received(self._connection, self._connection.link, data)
            self._net.advance(100)


def write_values(net: Net) -> None:
    for number in range(VALUES):
        assert net.worlds["a"].client()("SET", number, bytes(VALUE_BYTES)) == OK
        net.advance(50)


def return_behind(net: Net, *, needs_copy: bool = False) -> None:
    """Start c again, after it has missed VALUES writes."""
    net.stop("c")
    write_values(net)
    if needs_copy:
        assert net.worlds["a"].client()("SAVE") == OK
    net.world("c", machine=net.worlds["c"].machine)
    net.advance(500)


def reasons(net: Net, name: str) -> set[str]:
    return {each.reason for each in membership(net, name).problems.present()}


def unready(net: Net) -> str:
    return "".join(n for n in "abc" if membership(net, n).problems.why_not_ready(for_reads=True))


@pytest.mark.parametrize("needs_copy", [False, True])
def test_a_voter_is_ready_once_it_has_the_writes_made_since_its_login_too(
    net: Net, monkeypatch: pytest.MonkeyPatch, needs_copy: bool
) -> None:
    link = SlowLink(net, monkeypatch)
    return_behind(net, needs_copy=needs_copy)
    write_values(net)
    for _ in range(VALUES + 5):
        link.deliver(1)
        assert reasons(net, "a") == {"node_not_following"} <= reasons(net, "c")
        assert unready(net) == "c" and not membership(net, "a").problems.why_not_ready()
    link.deliver(VALUES)
    monkeypatch.undo()
    net.advance(1200)
    assert net.worlds["a"].node.replication.full_syncs == 2 + needs_copy
    assert not any(reasons(net, name) for name in "abc")


@pytest.mark.parametrize("net", ["", "0.0.0.0"], indirect=True)
def test_a_wiped_node_is_ready_once_it_has_its_vote_again(net: Net) -> None:
    """Otherwise a rollout would go on to wipe the next node, and lose the majority."""
    net.stop("c")
    net.world("c", cluster="a", machine=MemoryEnv(seed=1))
    for _ in range(30):
        net.advance(500)
        own = membership(net, "c")
        assert unready(net) == "c" or own.node_id in own.roster.members.voting
    assert not unready(net)


def test_a_leader_needs_no_report_to_see_that_a_voter_catches_up(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A voter of release 0.8 does not report it."""
    SlowLink(net, monkeypatch)
    monkeypatch.setattr(membership(net, "a").health, "heard", lambda *_: None)
    return_behind(net)
    assert reasons(net, "a") == {"node_not_following"}


def test_a_follower_that_lags_under_load_is_no_problem(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = SlowLink(net, monkeypatch)
    for _ in range(4):
        write_values(net)
        link.deliver(2)
        assert not any(reasons(net, name) for name in "abc")
    assert net.worlds["a"].store.last - net.worlds["c"].store.last > 3 * VALUES


def test_a_full_follower_does_not_block_the_rollout_that_gives_it_room(net: Net) -> None:
    fill(net, "c")
    write_values(net)
    net.advance(4000)
    assert {"disk_full", "upstream_down"} <= reasons(net, "c")
    assert not unready(net)


# -- slot maps -------------------------------------------------------------------------------------


def check_offered(net: Net, expected: str, at: str) -> None:
    """At these nodes, each kind of slot map offers exactly those of a, b and c for reads."""
    for name in at:
        client = net.worlds[name].client()
        ((_, _, *in_slots),) = client("CLUSTER", "SLOTS")
        in_shards = [node for shard in client("CLUSTER", "SHARDS") for node in shard[b"nodes"]]
        lines = client("CLUSTER", "NODES").splitlines()
        for hosts in (
            {host for host, *_ in in_slots},
            {node[b"ip"] for node in in_shards if node[b"health"] == b"online"},
            {line.split()[1][:1] for line in lines if b"fail" not in line},
        ):
            assert b"".join(sorted(hosts - {b"d"})).decode() == expected, name


def add_shard(net: Net) -> None:
    net.world("d", cluster="new", beside="a")
    net.advance(3000)


def stop(net: Net) -> None:
    net.stop("c")


def cut_off(net: Net) -> None:
    for name in "ab":
        net.cut(net.worlds[name], net.worlds["c"])


def fail_store(net: Net) -> None:
    net.worlds["c"].env.add(Fault("sync_data"))
    net.unsynced.add(net.worlds["c"])
    assert net.worlds["a"].client()("SET", "k", "v") == OK
    net.advance(100)
    net.worlds["c"].store.group_commit.flush()
    assert net.worlds["c"].store.failure is not None


@pytest.mark.parametrize("fault", [stop, cut_off, fail_store, return_behind])
def test_no_slot_map_offers_a_node_that_does_not_follow(
    net: Net, monkeypatch: pytest.MonkeyPatch, fault: Callable[[Net], None]
) -> None:
    add_shard(net)
    SlowLink(net, monkeypatch)
    fault(net)
    net.advance(4500)
    check_offered(net, "ab", at="abcd" if fault is return_behind else "abd")
    monkeypatch.undo()
    net.heal()
    net.crash("c", survival=1, seed=1)
    net.advance(3000)
    check_offered(net, "abc", at="abcd")


def test_a_handover_takes_no_follower_out_of_a_slot_map(net: Net) -> None:
    """Clients fetch their maps just then, and drop the connections to nodes that are missing."""
    add_shard(net)
    net.delay_ms = lambda: 30
    net.worlds["a"].client()("CLUSTER", "HANDOVER")
    for _ in range(100):
        net.advance(20)
        check_offered(net, "abc", at="".join(n for n in "abcd" if membership(net, n).leader))
    assert not membership(net, "a").leads


def test_a_node_whose_store_has_failed_serves_no_stale_read(net: Net) -> None:
    client = net.worlds["c"].client()
    assert (client("READONLY"), client("GET", "k")) == (OK, None)
    fail_store(net)
    net.advance(2000)
    for words in (("GET", "k"), ("SCAN", 0), ("DBSIZE",)):
        assert client.error(*words).startswith("MOVED")


def test_a_follower_routes_all_commands_but_the_reads_of_readonly_clients(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, routed = net.worlds["c"], []
    reader, other, redirect = world.client(), world.client(), world.node.router.redirect
    reader("READONLY")
    monkeypatch.setattr(
        world.node.router, "redirect", lambda *args: routed.append(args[2][0]) or redirect(*args)
    )
    assert (reader("GET", "k"), reader("MGET", "k", "l"), routed) == (None, [None, None], [])
    assert reader.error("SET", "k", "v").startswith("MOVED")
    assert other.error("GET", "k").startswith("MOVED")
    assert routed == [b"SET", b"GET"]


@pytest.mark.parametrize("cause", ["its store fails", "its admission is undone"])
def test_a_follower_ends_stale_reads_without_waiting_for_the_nodes_tick(
    net: Net, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    client, member = net.worlds["c"].client(), membership(net, "c")
    assert (client("READONLY"), client("GET", "other")) == (OK, None)
    if cause == "its store fails":
        fail_store(net)
    else:
        member._ballot = replace(member._ballot, has_joined=False)
        monkeypatch.setattr("marram.server.raft.membership.read_row", lambda *_: None)
        member.tick(net.worlds["c"].env.monotonic_ns())
        assert member.is_joining
    assert client.error("GET", "other").startswith(("MOVED", "CLUSTERDOWN"))


# -- the log ---------------------------------------------------------------------------------------


def errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.ERROR]


def advice(net: Net, name: str) -> str:
    return " ".join(each.advice for each in net.worlds[name].node.replication.problems.present())


def test_a_slow_rolling_restart_logs_no_error(net: Net, caplog: pytest.LogCaptureFixture) -> None:
    net.delay_ms = lambda: 350
    for name in "abc":
        if membership(net, name).leads:
            net.worlds[name].client()("CLUSTER", "HANDOVER")
            net.advance(8000)
        net.restart(name)
        net.advance(12_000)
        assert not any(reasons(net, each) for each in "abc")
    assert "MASTERDOWN" in caplog.text and "cannot commit writes" in caplog.text
    assert not errors(caplog) and "cluster recover" not in caplog.text


def test_a_long_full_copy_logs_no_error(
    net: Net, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    link = SlowLink(net, monkeypatch)
    return_behind(net, needs_copy=True)
    for _ in range(12):
        link.deliver(1)
        net.advance(1000)
    assert "commit_unknown" in reasons(net, "c") and not errors(caplog)


def test_a_lost_majority_is_an_error_with_its_last_resort_after_ten_checks(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    for name in "ba":
        net.stop(name)
    net.advance(8900)
    assert not errors(caplog) and "recover" not in advice(net, "c")
    net.advance(5000)
    (error,) = errors(caplog)
    assert error.count("cluster recover") == advice(net, "c").count("cluster recover") == 1


def test_a_replica_advises_its_promotion_only_while_its_primary_stays_away(net: Net) -> None:
    primary, replica = net.world("p"), net.world("r", of="p")
    primary.client()("SET", "k", "v")
    net.advance(2000)
    net.stop("p")
    net.advance(8900)
    assert advice(net, "r") == "If that lasts, check the primary"
    net.advance(2000)
    assert "marram promote" in advice(net, "r")
    net.delay_ms = lambda: 500
    net.world("p", machine=primary.machine)
    follower = replica.node.replication.upstream_connection.follower
    while follower.state.name != "LOGIN":
        net.advance(100)
    assert advice(net, "r") == "If that lasts, check the primary"
