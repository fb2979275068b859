"""What clients see of a cluster in the mode `disabled` (rule close-instead-of-redirect)."""

from __future__ import annotations

import http.client
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import marram
from marram.api.client.connection import handshake
from marram.api.client.url import Target
from marram.cli.app import run
from marram.cli.cluster.notes import status_with_notes
from marram.foundation.env import posix_env
from marram.foundation.protocol.frames import Op, encode_request
from marram.foundation.protocol.replies import OK, PONG, QUEUED
from marram.lab.bench.protocols import make_wire
from marram.lab.bench.target import Endpoint
from tests.machine import needs_lua
from tests.server.serving import GatedEnv, Running, serving, wire
from tests.server.two_shards import follower_of
from tests.simulated.faulty import Fault, FaultyEnv
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow

NODE = {"frame_port": 0}


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Running, Running]]:
    """A leader and its follower. The follower has no vote, so their roles never change."""
    folder = tmp_path_factory.mktemp("pair")
    with (
        serving(folder / "a", cluster="new", http_port=0, **NODE) as leader,
        follower_of(leader, folder / "b", **NODE) as follower,
    ):
        yield leader, follower


def wires(commands: str) -> bytes:
    return b"".join(wire(*each.encode().split()) for each in commands.split(";"))


def until_closed(node: Running, commands: str) -> bytes:
    """All that a node sends for a pipeline, which must make it close the connection."""
    with node.connect() as client:
        client.send(wires(commands))
        return client.rest()


def await_blocked(node: Running, count: int) -> None:
    def is_reached() -> bool:
        return node.call(lambda at: sum(bool(each.blocked) for each in at.node.clients)) == count

    until(is_reached, "the commands to wait")


def test_a_follower_closes_in_place_of_its_first_refusal(pair: tuple[Running, Running]) -> None:
    for commands, replies in {
        "GET k": b"",
        "FLUSHALL": b"",
        "SCAN 0": b"",
        "WATCH k": b"",
        "BLPOP k 0": b"",
        "EVAL return 0": b"",
        "PING; SET k v; PING": PONG.wire,
        "MULTI; PING; SET k v; EXEC": OK.wire + QUEUED.wire,
        "READONLY; GET absent; SET k v; PING": OK.wire + b"$-1\r\n",
        "SUBSCRIBE c; GET k": b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n",
    }.items():
        assert until_closed(pair[1], commands) == replies, commands


@needs_lua
def test_only_a_script_that_needs_the_leader_ends_its_connection(
    pair: tuple[Running, Running],
) -> None:
    assert until_closed(pair[1], "READONLY; EVAL redis.call('SET','k','v') 0") == OK.wire
    with pair[0].connect() as client:
        assert client.ask(b"EVAL", b"return {err='READONLY mine'}", b"0").text == "READONLY mine"
        assert client.ask(b"EVAL", b"#!lua flags=no-cluster\nreturn 1", b"0") == 1


def test_no_node_shows_a_redis_cluster(pair: tuple[Running, Running]) -> None:
    for node in pair:
        with node.connect() as client:
            for words in b"INFO", b"SLOTS", b"SHARDS", b"NODES", b"REPLICAS id", b"SLAVES id":
                assert "cluster support disabled" in client.ask(b"CLUSTER", *words.split()).text
            assert b"cluster_enabled:0" in client.ask(b"INFO")
            assert client.ask(b"CONFIG", b"GET", b"cluster-enabled")[1] == b"no"
            for name in b"GET-MASTER-ADDR-BY-NAME", b"GET-PRIMARY-ADDR-BY-NAME":
                host, port = client.ask(b"SENTINEL", name, b"mymaster")
                assert (host.decode(), int(port)) == pair[0].address()


def test_marrams_own_clients_still_find_the_leader(pair: tuple[Running, Running]) -> None:
    _, follower = pair
    with marram.connect(f"marram://{follower.server.addresses['resp']}") as db:
        db.put(b"own", b"v")
        assert db.get(b"own") == b"v"
    with closing(http.client.HTTPConnection(*follower.address("http"))) as web:
        web.request("GET", "/v1/kv/own")
        assert web.getresponse().status == 200
    with follower.connect("frame") as client:
        client.send(encode_request(Op.GET, b"own"))
        assert b"MOVED " in client.socket.recv(1000)


def test_a_node_without_a_leader_closes_and_logs_why_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        contact = f"127.0.0.1:{refusing.getsockname()[1]}"
        with serving(tmp_path, cluster=contact, **NODE) as node, node.connect() as handle:
            for command in "GET k", "AUTH app secret", "HELLO 3 AUTH app secret":
                assert until_closed(node, f"PING; {command}; PING") == PONG.wire, command
            handle.send(handshake(Target(*node.address(), user="app", password="secret"))[0])
            assert handle.reply().code == "CLUSTERDOWN"
    (line,) = [each for each in caplog.messages if "--cluster-mode" in each]
    assert "no leader" in line


def test_a_handover_ends_held_and_blocked_commands_without_an_error(tmp_path: Path) -> None:
    with ExitStack() as stack:
        old = stack.enter_context(serving(tmp_path / "a", cluster="new", **NODE))
        for name in "bc":
            stack.enter_context(follower_of(old, tmp_path / name, **NODE))
        operator, blocked, held, queued = (stack.enter_context(old.connect()) for _ in range(4))
        until(lambda: b'"healthy": true' in operator.ask(b"CLUSTER", b"STATUS"), "three voters")
        assert (queued.ask(b"MULTI"), queued.ask(b"FLUSHALL")) == (OK, QUEUED)
        blocked.send(wires("BLPOP jobs 0"))
        await_blocked(old, 1)
        assert operator.ask(b"CLIENT", b"PAUSE", b"60000", b"WRITE") == OK
        held.send(wires("SET k v; PING"))
        queued.send(wires("EXEC"))
        await_blocked(old, 3)

        assert operator.ask(b"CLUSTER", b"HANDOVER") == OK
        old.call(lambda server: server.node.clients.unpause())

        assert [each.rest() for each in (blocked, held, queued)] == [b""] * 3


def test_a_client_that_gives_a_held_command_up_gets_no_error(tmp_path: Path) -> None:
    """At Sentinel's event, ioredis closes its sending side, and resends what has no reply."""
    with serving(tmp_path, cluster="new", **NODE) as node, node.connect() as client:
        assert client.ask(b"CLIENT", b"PAUSE", b"60000", b"WRITE") == OK
        client.send(wires("SET k v"))
        client.socket.shutdown(socket.SHUT_WR)
        assert client.rest() == b""


@needs_lua
def test_a_script_that_a_stop_aborts_gets_no_error(tmp_path: Path) -> None:
    with serving(tmp_path, cluster="new", **NODE) as node, node.connect() as client:
        scripts = node.server.node.scripts
        client.command(b"EVAL", b"while true do end", b"0")
        until(lambda: scripts.running, "the script to run")
        assert scripts.stop()
        assert client.rest() == b""


def test_the_close_waits_for_the_commit_of_an_earlier_write(tmp_path: Path) -> None:
    disks = {name: GatedEnv() for name in "bc"}
    with ExitStack() as stack:
        options = NODE | {"cluster": "new", "ack_timeout_s": 60}
        node = stack.enter_context(serving(tmp_path / "a", **options))
        for name, disk in disks.items():
            stack.enter_context(follower_of(node, tmp_path / name, env=disk, **NODE))
        client = stack.enter_context(node.connect())
        until(lambda: b'"healthy": true' in client.ask(b"CLUSTER", b"STATUS"), "three voters")
        for disk in disks.values():
            disk.close_gate()
        client.send(wires("INCR n; CLIENT PAUSE 60000 WRITE"))
        # The pause counts as blocked too, until the leader has synced the first write.
        until(lambda: node.call(lambda at: at.node.clients.is_in_pause), "the pause")
        await_blocked(node, 0)
        client.send(wires("INCR n; PING"))
        await_blocked(node, 1)
        client.socket.shutdown(socket.SHUT_WR)
        await_blocked(node, 0)

        assert client.nothing_came()
        for disk in disks.values():
            disk.open_gate()
        assert client.rest() == b":1\r\n" + OK.wire


def test_a_failed_store_reports_the_write_in_doubt_and_closes_at_the_next(tmp_path: Path) -> None:
    env = FaultyEnv(posix_env())
    with serving(tmp_path, env, cluster="new", **NODE) as node, node.connect() as client:
        assert client.ask(b"SET", b"k", b"1") == OK
        env.add(Fault("sync_data", "*logfile*", times=None))
        assert client.ask(b"SET", b"k", b"2").code == "OUTCOMEUNKNOWN"
        assert until_closed(node, "SET k 3") == b""


def test_import_and_bench_get_a_followers_redirect(
    pair: tuple[Running, Running], tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    leader, follower = pair
    url = "redis://{}:{}".format(*follower.address())
    assert run(["import", url, "--dir", str(tmp_path)]) == 1
    assert f":{leader.address()[1]}" in capfd.readouterr().err
    bench = make_wire(Endpoint("resp", Target(*follower.address())))
    with follower.connect() as client:
        greeting, count = bench.greeting()
        client.send(greeting + bench.get(b"k"))
        assert [client.reply() for _ in range(count + 1)][-1].code == "MOVED"


def test_nodes_whose_modes_differ_are_a_note(tmp_path: Path) -> None:
    with (
        serving(tmp_path / "a", cluster="new", **NODE) as a,
        follower_of(a, tmp_path / "b", cluster_mode="compatible"),
    ):
        notes = [each["text"] for each in status_with_notes(Target(*a.address()))["notes"]]
    assert any(text.startswith("cluster-mode is disabled on node") for text in notes), notes
