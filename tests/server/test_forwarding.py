"""Every node of a cluster answers HTTP's key routes and gRPC's service, for the whole cluster."""

from __future__ import annotations

import asyncio
import base64
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import islice, product
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

import marram
from marram.api.client.aio_connection import Stream
from marram.api.client.router import Router
from marram.foundation.coding.event import without_marks
from marram.foundation.coding.slots import SLOTS
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server import process
from marram.server.listeners import forward
from marram.server.node import command_table
from marram.server.sockets.budget import forwarded_max
from tests.api.client.spread import await_groups, await_rest, await_voters, take
from tests.polling import DEADLINE_S, until
from tests.server.serving import GatedEnv, Running, config_for, serving
from tests.server.test_grpc import (
    BatchRequest,
    DeleteRequest,
    GetRequest,
    KVStub,
    PutRequest,
    ScanRequest,
    WatchRequest,
    channel,
    put,
    refusal,
)
from tests.server.test_http import Web
from tests.server.test_tls import Office
from tests.server.two_shards import follower_of, name_on, two_shards

pytestmark = pytest.mark.slow

PORTS = {"http_port": 0, "grpc_port": 0, "frame_port": 0}
PROTOCOLS = ("http", "grpc")
TEXT = {"value": "v", "encoding": "utf-8"}

Nodes = tuple[Running, ...]


def ask(node: Running, words: str) -> Any:
    with node.connect() as client:
        return client.ask(*words.encode().split())


def handle(node: Running) -> Any:
    return marram.connect(f"marram://{node.server.addresses['resp']}")


@contextmanager
def stub(node: Running, *options: tuple[str, object]) -> Iterator[KVStub]:
    with channel(node, options) as to_it:
        yield KVStub(to_it)


def login(name: str, password: str) -> dict[str, str]:
    return {"authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()}


def connections(node: Running) -> int:
    return node.call(lambda at: at._forwarder.count_connections())


def count_snapshots(server: Any) -> int:
    return sum(len(session.snapshots) for session in server.node.clients)


def await_held(node: Running, count: int) -> None:
    """Wait until a pause holds back so many commands."""
    until(lambda: node.call(lambda at: len(at.node.clients._held)) == count, f"{count} held")


@contextmanager
def paused(leader: Running) -> Iterator[None]:
    assert ask(leader, "CLIENT PAUSE 100000 WRITE") == OK
    try:
        yield
    finally:
        assert ask(leader, "CLIENT UNPAUSE") == OK


def scan(node: Running, protocol: str, *, reverse: bool = False, **bounds: str) -> list[str]:
    """Return the keys of a range."""
    if protocol == "grpc":
        request = ScanRequest(reverse=reverse, **{n: text.encode() for n, text in bounds.items()})
        with stub(node) as kv:
            return [entry.key.decode() for entry in kv.Scan(request)]
    query = {name.replace("stop", "end"): text for name, text in bounds.items()}
    query |= {"reverse": str(reverse).lower(), "limit": "300", "cursor": ""}
    keys = []
    with Web(node) as web:
        while query["cursor"] is not None:
            page = web.ask("GET", f"/v1/kv?{urlencode(query)}").body
            assert page["cursor"] is None or len(page["items"]) == 300
            keys += [item["key"] for item in page["items"]]
            query["cursor"] = page["cursor"]
    return keys


@contextmanager
def watch(
    node: Running, protocol: str, prefix: str, after: str = "", *, snapshot: bool = False
) -> Iterator[Iterator[tuple[str, str, str]]]:
    """Begin a watch. It yields the key, the value and the position of each event."""
    if protocol == "grpc":
        request = WatchRequest(prefix=prefix.encode(), after=after, snapshot=snapshot)
        with stub(node) as kv:
            stream = kv.Watch(request, timeout=3 * DEADLINE_S)
            stream.initial_metadata()
            yield ((it.key.decode(), it.value.decode(), it.position) for it in stream)
        return

    def events() -> Iterator[tuple[str, str, str]]:
        position = ""
        for line in response:
            name, _, text = line.decode().strip().partition(": ")
            assert (name, text) != ("event", "error"), next(response)
            if name == "id":
                position = text
            elif name == "data":
                data = json.loads(text)
                yield data.get("key", prefix), data.get("value", ""), position

    query = {"prefix": prefix, "after": after, "snapshot": str(snapshot).lower()}
    with closing(node.connect_http(DEADLINE_S)) as connection:
        connection.request("GET", f"/v1/watch?encoding=utf-8&{urlencode(query)}")
        with connection.getresponse() as response:
            assert response.status == 200, response.read()
            yield events()


# -- a follower ------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def gate() -> GatedEnv:
    return GatedEnv()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory, gate: GatedEnv) -> Iterator[Nodes]:
    """A leader, and a follower without a vote, which may open 100 connections."""
    folder = tmp_path_factory.mktemp("pair")
    with (
        serving(folder / "a", gate, cluster="new", **PORTS) as leader,
        follower_of(leader, folder / "b", grpc_port=0, maxclients=400) as follower,
    ):
        yield leader, follower


def test_a_follower_answers_the_key_routes(pair: Nodes) -> None:
    leader, follower = pair
    with Web(follower) as web:
        position = web.ask("PUT", "/v1/kv/a", TEXT).headers["x-marram-position"]
        assert position == str(leader.server.store.position)
        assert web.ask("GET", "/v1/kv/a?encoding=utf-8").body["value"] == "v"
        assert web.ask("PUT", "/v1/kv/a", TEXT, {"If-None-Match": "*"}).status == 412
        assert web.ask("DELETE", "/v1/kv/a", None, {"If-None-Match": "*"}).status == 412
        assert web.ask("PUT", "/v1/kv/a", TEXT, {"X-Marram-Acks": "5"}).code == "no_replicas"
        assert web.ask("PUT", "/v1/kv/a", TEXT, {"X-Marram-Acks": "1"}).status == 200
        checks = [{"op": "check", "key": key, "exists": True} for key in "ab"]
        delete = {"op": "delete", "key": "a"}
        assert web.ask("POST", "/v1/batch", {"ops": [*checks, delete]}).body["error"]["op"] == 1
        assert web.ask("POST", "/v1/batch", {"ops": [checks[0], delete]}).status == 200
        assert web.ask("GET", "/v1/kv/a").status == 404
        ask(leader, "SADD set member")
        assert web.ask("GET", "/v1/kv/set").code == "wrong_type"
        assert b"errorstat_MOVED" not in ask(follower, "INFO errorstats")
        counted = f"marram_forwarded_requests_total {follower.server._forwarder.requests}.0"
        assert counted.encode() in web.ask("GET", "/metrics").raw
        assert web.ask("POST", "/v1/command", {"command": ["GET", "a"]}).code == "not_leader"


def test_a_follower_redirects_a_pipeline_of_which_nothing_has_run(pair: Nodes) -> None:
    leader, follower = pair
    pipeline = [["SET", "piped", 1], ["GET", "piped"]]
    with Web(follower) as web:
        for commands in pipeline, [["MULTI"], *pipeline, ["exec"]]:
            answer = web.ask("POST", "/v1/command", {"commands": commands})
            assert answer.status == 421
            assert answer.headers["x-marram-primary"] == leader.server.addresses["http"]
        answer = web.ask("POST", "/v1/command", {"commands": [["ECHO", "ran"], *pipeline]})
        assert answer.body["replies"][0] == "ran"


def test_a_follower_answers_grpc_and_a_gets_position_is_exact(pair: Nodes) -> None:
    with stub(pair[1]) as kv:
        written = kv.Put(PutRequest(key=b"g1", value=b"1", ttl_ms=600_000))
        found = kv.Get(GetRequest(key=b"g1", at_least=written.position))
        assert (found.value, found.position) == (b"1", written.position)
        batch = kv.Batch(BatchRequest(changes=[put(b"g2", bytes(100_000))]))
        assert kv.Get(GetRequest(key=b"g2")).value == bytes(100_000)
        entries = [(each.key, each.deadline_ms) for each in kv.Scan(ScanRequest(prefix=b"g"))]
        assert entries == [(b"g1", found.deadline_ms), (b"g2", 0)] and found.deadline_ms
        assert kv.Delete(DeleteRequest(key=b"g2")).existed
    for protocol in PROTOCOLS:
        with watch(pair[1], protocol, "g", found.position) as events:
            key, value, position = next(events)
            assert (key, len(value), without_marks(position)) == ("g2", 100_000, batch.position)
        with watch(pair[1], protocol, "g", snapshot=True) as events:
            assert [each[0] for each in islice(events, 2)] == ["g", "g1"]


def test_a_long_value_is_fetched_once_while_other_keys_are_written(pair: Nodes) -> None:
    leader, follower = pair
    value = bytes(24 << 20)
    with handle(leader) as db, stub(follower, ("grpc.max_receive_message_length", -1)) as kv:
        db.put(b"beside", value, ttl=600)
        before = leader.server.node.traffic.sent_bytes
        reply = kv.Get.future(GetRequest(key=b"beside"), timeout=DEADLINE_S)
        while not reply.done():
            db.increment(b"writes")
        assert reply.result().value == value and reply.result().deadline_ms
        assert leader.server.node.traffic.sent_bytes - before < 2 * len(value)
        db.delete(b"beside")


def test_a_leader_and_a_local_read_forward_nothing(pair: Nodes) -> None:
    before = [node.server._forwarder.requests for node in pair]
    with Web(pair[0]) as at_leader, Web(pair[1]) as at_follower:
        position = at_leader.put("local", b"v").headers["x-marram-position"]
        local = {"X-Marram-Consistency": "local", "X-Marram-Min-Position": position}
        for path in "/v1/kv/local", "/v1/kv?prefix=local":
            assert at_leader.ask("GET", path).status == 200
            assert at_follower.ask("GET", path, None, local).status == 200
    with watch(pair[0], "grpc", "local", snapshot=True) as events:
        next(events)
    assert [node.server._forwarder.requests for node in pair] == before


def test_the_leader_drops_a_held_write_whose_caller_has_left(pair: Nodes) -> None:
    leader, follower = pair
    with paused(leader), stub(follower) as kv:
        call = kv.Put.future(PutRequest(key=b"late"))
        with closing(follower.connect_http(DEADLINE_S)) as web:
            web.request(
                "PUT", "/v1/kv/late", json.dumps(TEXT), {"Content-Type": "application/json"}
            )
            await_held(leader, 2)
            # Other requests pass the held writes.
            assert not kv.Get(GetRequest(key=b"late")).found
        call.cancel()
        await_held(leader, 0)
    assert ask(leader, "EXISTS late") == 0


def test_a_write_whose_connection_breaks_is_not_repeated(pair: Nodes, gate: GatedEnv) -> None:
    leader, follower = pair

    def break_connections(server: Any) -> None:
        for connection in list(server.clients.connections):
            if connection.session.lib_name == b"marram":
                connection.abort_silently()

    before = leader.server.store.last
    with stub(follower) as kv:
        gate.close_gate()
        try:
            call = kv.Put.future(PutRequest(key=b"once"))
            until(lambda: leader.server.store.last > before, "the write to run")
            leader.call(break_connections)
        finally:
            gate.open_gate()
        assert refusal(call.result)[2]["x-marram-error"] == "outcome_unknown"
        assert kv.Get(GetRequest(key=b"once")).found
    assert leader.server.store.last == before + 1


def test_a_restricted_user_has_its_own_rights_and_no_others(pair: Nodes) -> None:
    leader, follower = pair
    ask(leader, "ACL SETUSER open on nopass ~own* +get +set +scanrange")
    until(lambda: follower.server.node.users.get("open"), "the user to be copied")
    mine = login("open", "any")
    with Web(follower) as web, stub(follower) as kv:
        assert web.ask("PUT", "/v1/kv/own1", TEXT, mine).status == 200
        assert len(web.ask("GET", "/v1/kv?prefix=own", None, mine).body["items"]) == 1
        for method, path in ("GET", "/v1/kv/a"), ("DELETE", "/v1/kv/own1"), ("GET", "/v1/kv"):
            assert web.ask(method, path, None, mine).code == "forbidden"
        # Only the leader checks the second command of a Get.
        get = refusal(lambda: kv.Get(GetRequest(key=b"own1"), metadata=mine.items()))
        assert get[2]["x-marram-error"] == "forbidden"


def test_the_leader_checks_the_password_of_every_request(pair: Nodes) -> None:
    leader, follower = pair
    ask(leader, "ACL SETUSER app on >old ~* +@read +set")
    until(lambda: follower.server.node.users.get("app"), "the user to be copied")
    users, old = leader.server.node.users, login("app", "old")
    known = users.get("app")
    with Web(follower) as web, stub(follower) as kv:

        def by_grpc(stream: Any) -> str:
            return refusal(lambda: next(stream))[2]["x-marram-error"]

        for request in (
            lambda: web.ask("PUT", "/v1/kv/k", TEXT, old).code,
            lambda: web.ask("GET", "/v1/kv/k", None, old).code,
            lambda: web.ask("GET", "/v1/kv", None, old).code,
            lambda: by_grpc(kv.Scan(ScanRequest(), metadata=old.items())),
            lambda: by_grpc(kv.Watch(WatchRequest(), metadata=old.items())),
        ):
            leader.call(lambda _: users._adopt({**users._by_name, "app": known}))
            assert web.ask("PUT", "/v1/kv/k", TEXT, old).status == 200
            assert next(kv.Scan(ScanRequest(prefix=b"k"), metadata=old.items())).key == b"k"
            # Change the password at the leader alone, as if the follower were behind.
            changed = known.set(["resetpass", ">new"], leader.server.node.commands.lookup)
            leader.call(lambda _, new=changed: users._adopt({**users._by_name, "app": new}))
            assert request() == "forbidden"


def test_forwarded_gives_no_rights_and_no_second_guess(pair: Nodes) -> None:
    ask(pair[0], "ACL SETUSER reader on >secret ~r* +get")
    with pair[0].connect() as client:

        def run(words: str) -> Any:
            return client.ask(*words.encode().split())

        assert run("AUTH reader secret") == OK
        assert run("forWarded secret 0 0 0 0 GET r")[0] is None
        for command in "GET k", "SET r v":
            assert run(f"FORWARDED secret 0 0 0 0 {command}").code == "NOPERM"
        for words in "0 0 0 0 FLUSHALL SYNC", "-1 0 0 0 GET r", "0 0 0 0 GET", "0 0 0 0 GET r r":
            assert run(f"FORWARDED secret {words}").code == "ERR"
        assert run("CLUSTER MYID").code == "NOPERM"
        assert run("FORWARDED guess 0 0 0 0 GET r").code == "WRONGPASS"
        assert run("FORWARDED secret 0 0 0 0 GET r").code == "NOAUTH"


def test_a_leader_that_lacks_the_command_leaves_the_redirect(
    pair: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower = pair
    entry = leader.server.node.commands.find(b"forwarded")
    monkeypatch.setattr(
        entry, "run", lambda _, args: ErrorReply(command_table.unknown_command(args))
    )
    with Web(follower) as web, stub(follower) as kv:
        answer = web.put("older", b"v")
        assert answer.headers["x-marram-primary"] == leader.server.addresses["http"]
        assert refusal(lambda: kv.Get(GetRequest(key=b"k")))[2]["x-marram-error"] == "not_leader"
        assert web.ask("GET", "/v1/kv?prefix=older").body["items"] == []
        # A node holds a Get back, as during an election, and redirects it afterwards.
        with monkeypatch.context() as patch:
            patch.setattr(type(follower.server.node.router), "redirect", lambda *_: "")
            follower.call(lambda at: at.node.clients.pause(100_000, writes_only=False))
            held = kv.Get.future(GetRequest(key=b"k"), timeout=DEADLINE_S)
            await_held(follower, 1)
        follower.call(lambda at: at.node.clients.unpause())
        assert refusal(held.result)[2]["x-marram-error"] == "not_leader"


def test_a_node_forwards_with_its_own_tls_context_and_any_password(tmp_path: Path) -> None:
    office = Office(tmp_path)
    own = office.issue("node")
    files = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_ca": office.ca}
    with (
        serving(tmp_path / "a", cluster="new", **PORTS, **files) as leader,
        follower_of(leader, tmp_path / "b", **files) as follower,
    ):
        leader.ca = follower.ca = office.ca
        with leader.connect() as client:
            assert client.ask(b"ACL", b"SETUSER", b"app", b"on", b">\xff", b"~*", b"+set") == OK
        until(lambda: follower.server.node.users.get("app"), "the user to be copied")
        # A renewal has gone wrong, so the server keeps the context that it has.
        Path(own["key"]).write_text("")
        with Web(follower) as web:
            header = "Basic " + base64.b64encode(b"app:\xff").decode()
            assert web.ask("PUT", "/v1/kv/k", TEXT, {"Authorization": header}).status == 200


# -- bounds ----------------------------------------------------------------------------------------


@pytest.mark.skipif(sys.platform == "win32", reason="it has no limit of open files")
def test_forwarded_connections_fit_into_the_limit_of_open_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (2048, 2048))
    monkeypatch.setattr("resource.setrlimit", lambda *_: None)
    alone = process._raise_file_limit(config_for(tmp_path, **PORTS))
    node = process._raise_file_limit(config_for(tmp_path, cluster="new", **PORTS))
    forwarded = forwarded_max(node.maxclients)
    assert alone.maxclients - 2 <= node.maxclients + forwarded <= alone.maxclients
    assert process._descriptors_for_store(node) == process._descriptors_for_store(alone) + forwarded


def test_watches_reconnect_in_separate_turns_of_the_loop(
    pair: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower = pair
    connect, in_turn, counts = Stream.connect, [], []

    def counting(target: Any, *args: Any, **options: Any) -> Any:
        in_turn.append(target)
        counts.append(len(in_turn))
        asyncio.get_running_loop().call_soon(in_turn.clear)
        return connect(target, *args, **options)

    with ExitStack() as stack:
        feeds = [stack.enter_context(watch(follower, "http", "herd")) for _ in range(10)]
        monkeypatch.setattr(Stream, "connect", counting)
        follower.call(lambda at: [stream.close() for stream in at._forwarder._streams])
        assert ask(leader, "SET herd v") == OK
        assert [next(feed)[:2] for feed in feeds] == [("herd", "v")] * 10
    assert (len(counts) >= 10, max(counts)) == (True, 1)


def test_watches_beyond_the_limit_are_refused_and_writes_wait(pair: Nodes) -> None:
    leader, follower = pair
    with stub(follower) as kv:
        until(lambda: not follower.server._forwarder._feeds, "the earlier watches to end")
        streams = [kv.Watch(WatchRequest(prefix=b"bound")) for _ in range(75)]
        assert all(dict(each.initial_metadata())["x-marram-position"] for each in streams)
        assert refusal(lambda: next(kv.Watch(WatchRequest())))[2]["x-marram-error"] == "busy"
        with paused(leader):
            calls = [kv.Put.future(PutRequest(key=b"bound%d" % n)) for n in range(80)]
            until(lambda: leader.call(lambda at: len(at.node.clients._held)) >= 20, "writes")
            until(lambda: connections(follower) == 100, "the limit")
            assert leader.call(lambda at: len(at.node.clients._held)) <= 25
        assert len({call.result().position for call in calls}) == 80
        assert connections(follower) <= 100
        assert len({each.key for each in islice(streams[0], 80)}) == 80

    def has_none() -> bool:
        follower.call(lambda at: [at._forwarder.tick() for _ in range(forward._IDLE_S + 1)])
        return not connections(follower)

    until(has_none, "the idle connections to be closed")


@pytest.mark.parametrize("method", ["Get", "Scan", "Watch"])
def test_long_replies_are_fetched_only_as_far_as_there_is_room(pair: Nodes, method: str) -> None:
    leader, follower = pair
    key, value, count = b"long" + method.encode(), bytes(8 << 20), 10
    with handle(leader) as db:
        after = str(db.position)
        db.put(key, value)
    request = {
        "Get": GetRequest(key=key),
        "Scan": ScanRequest(prefix=key),
        "Watch": WatchRequest(prefix=key, after=after),
    }[method]
    before = leader.server.node.traffic.sent_bytes

    def waiting(server: Any) -> int:
        rooms = [each.replies for each in server._request_listeners[-1]._connections]
        return sum(len(room._waiting) for room in rooms)

    options = ("grpc.max_receive_message_length", -1), ("grpc.http2.bdp_probe", 0)
    with channel(follower, options) as to_it:
        # Call each method as a stream, whose replies the client takes only when it is asked to.
        call = to_it.unary_stream(f"/marram.v1.KV/{method}", type(request).SerializeToString)
        streams = [call(request) for _ in range(count)]
        until(lambda: follower.call(waiting) == count - 4, "the room to be used up")
        assert leader.server.node.traffic.sent_bytes - before < 5 * len(value)
        with ThreadPoolExecutor(count) as pool:
            assert all(len(reply) > len(value) for reply in pool.map(next, streams))


# -- a failover ------------------------------------------------------------------------------------


def test_writes_and_watches_go_on_at_every_node_when_the_leader_changes(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(serving(tmp_path / "a", cluster="new", **PORTS))
        others = [stack.enter_context(follower_of(first, tmp_path / n, grpc_port=0)) for n in "bc"]
        await_voters(first, 3)
        nodes = [first, *others]
        feeds = {
            node: [stack.enter_context(watch(node, protocol, "k")) for protocol in PROTOCOLS]
            for node in nodes
        }

        def check_round(name: str) -> None:
            written = []
            for at, node in enumerate(nodes):
                with Web(node) as web:
                    position = web.ask("PUT", f"/v1/kv/k{name}{at}", TEXT).headers
                written.append((f"k{name}{at}", position["x-marram-position"]))
            for events in (each for node in nodes for each in feeds[node]):
                found = [(key, without_marks(at)) for key, _, at in islice(events, len(nodes))]
                assert found == written

        check_round("a")
        heir = others[0].server.node.replication.node_id.hex()
        assert ask(first, f"CLUSTER HANDOVER {heir}") == OK
        check_round("b")
        nodes.pop(1).stop()
        check_round("c")


# -- several shards --------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def spread(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """The leaders of two shards, and a follower of the second."""
    folder = tmp_path_factory.mktemp("shards")
    with (
        two_shards(folder, grpc_port=0) as both,
        follower_of(both[1], folder / "c", grpc_port=0) as follower,
    ):
        yield *both, follower


def test_every_node_scans_all_shards_in_order(spread: Nodes) -> None:
    keys = [f"s{n:04}" for n in range(1200)]
    tags = [f"{{{name_on(leader)}}}" for leader in spread[:2]]
    with handle(spread[0]) as db:
        db.put_many({key.encode(): b"" for key in [*keys, *tags]})
    for node, protocol in product(spread, PROTOCOLS):
        assert scan(node, protocol, prefix="s") == keys
        assert scan(node, protocol, start="s0007", stop="s1", reverse=True) == keys[999:6:-1]
        assert scan(node, protocol, prefix="absent") == []
        for tag in tags:
            assert scan(node, protocol, prefix=tag) == [tag]
    with stub(spread[2]) as kv:
        for limit in 1, 3, 1001:
            found = kv.Scan(ScanRequest(prefix=b"s", limit=limit))
            assert [entry.key.decode() for entry in found] == keys[:limit]
    for leader in spread[:2]:
        until(lambda at=leader: not at.call(count_snapshots), "the snapshots to be closed")


def test_every_node_takes_any_key_and_any_position(spread: Nodes) -> None:
    keys = [name_on(leader).encode() for leader in spread[:2]]
    local = [("x-marram-consistency", "local")]
    with ExitStack() as stack:
        stubs = [stack.enter_context(stub(node)) for node in spread]
        for at, (writer, reader, key) in enumerate(product(stubs, stubs, keys)):
            position = writer.Put(PutRequest(key=key, value=b"%d" % at)).position
            found = reader.Get(GetRequest(key=key, at_least=position), metadata=local)
            assert found.value == b"%d" % at
        both = BatchRequest(changes=[put(key) for key in keys])
        for kv in stubs:
            assert refusal(lambda kv=kv: kv.Batch(both))[2]["x-marram-error"] == "bad_request"


def test_a_position_of_one_shard_resumes_no_watch(spread: Nodes) -> None:
    with stub(spread[2]) as kv:
        position = kv.Put(PutRequest(key=b"part")).position
        for after in position, position.partition("@")[0]:
            stream = kv.Watch(WatchRequest(after=after))
            assert refusal(lambda it=stream: next(it))[2]["x-marram-error"] == "log_gone"
            with watch(spread[2], "http", "part", after, snapshot=True) as events:
                assert [each[0] for each in islice(events, 2)] == ["part", "part"]


def test_an_event_from_before_the_first_move_resumes_at_every_node(spread: Nodes) -> None:
    mark = spread[0].server.store.history.mark(1)
    after = f"{mark.epoch}-1~{str(mark)[-8:]}"
    with Web(spread[0]) as web:
        assert web.put("early", b"v").status == 200
    for node, protocol in product(spread, PROTOCOLS):
        with watch(node, protocol, "early", after) as events:
            assert next(events)[:2] == ("early", "v")


def test_a_forbidden_watch_is_refused_before_it_begins(pair: Nodes, spread: Nodes) -> None:
    for leader in pair[0], spread[0]:
        assert ask(leader, "ACL SETUSER narrow on >pw ~own:* +@read") == OK
    for node, query in product((*pair, *spread), ("", "?snapshot=true")):
        until(lambda at=node: at.server.node.users.get("narrow"), "the user")
        with closing(node.connect_http(DEADLINE_S)) as connection:
            connection.request("GET", f"/v1/watch{query}", headers=login("narrow", "pw"))
            assert connection.getresponse().status == 403


def test_one_shard_does_not_answer_for_all_keys(spread: Nodes) -> None:
    name = name_on(spread[1])
    with Web(spread[0]) as web:
        assert web.put(name, b"v").status == 200
        shards = [each["id"] for each in web.ask("GET", "/v1/shards").body["shards"]]
        is_empty = {"command": ["SCANRANGE", name, f"{name}\0"], "reply": []}
        for body in (
            {"command": ["dbsize"]},
            {"commands": [["PING"], ["FLUSHALL"]]},
            {"checks": [is_empty], "commands": [["PING"]]},
        ):
            assert web.ask("POST", "/v1/command", body).code == "bad_request"
        keys = {"command": ["KEYS", name]}
        found = [web.ask("POST", f"/v1/shards/{each}/command", keys).body for each in shards]
        assert found == [{"reply": []}, {"reply": [name]}]
        tag = f"{{{name_on(spread[0])}}}"
        tagged = {"command": ["SCANRANGE", f"{tag}a", f"{tag}b"]}
        assert web.ask("POST", "/v1/command", tagged).body == {"reply": []}
        assert web.ask("GET", f"/v1/queues?name={name}").code == "not_leader"
        assert web.ask("GET", f"/v1/queues?name={tag[1:-1]}").status == 200
        assert web.ask("GET", f"/v1/shards/{shards[0]}/queues?name={name}").status == 200


def test_a_shard_that_is_down_fails_its_own_keys_and_whole_ranges(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forward, "Router", lambda target, _, make: Router(target, 0.2, make))
    with two_shards(tmp_path) as (first, second), Web(first) as web:
        here, there = name_on(first), name_on(second)
        second.stop()
        assert web.put(there, b"v").code == "no_leader"
        for path in f"/v1/kv/{there}", "/v1/kv", "/v1/watch":
            assert web.ask("GET", path).code == "no_leader"
        assert web.ask("GET", f"/v1/kv/{here}").code == "not_found"


def test_a_watch_has_every_change_once_while_slots_move(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(serving(tmp_path / "a", cluster="new", **PORTS))
        feeds = [stack.enter_context(watch(first, protocol, "m")) for protocol in PROTOCOLS]
        contact = first.server.addresses["frame"]
        second = stack.enter_context(serving(tmp_path / "b", cluster=contact, shard="new", **PORTS))
        await_groups(first, 2)
        feeds += [stack.enter_context(watch(second, protocol, "m")) for protocol in PROTOCOLS]
        stubs, written = [stack.enter_context(stub(node)) for node in (first, second)], []

        def write_round() -> None:
            for number in range(8):
                written.append((f"m{number}", f"{len(written):05}"))
                key, value = map(str.encode, written[-1])
                stubs[number % 2].Put(PutRequest(key=key, value=value))

        write_round()
        with ThreadPoolExecutor(1) as pool:
            move = pool.submit(take, second, range(SLOTS // 2))
            while not move.done():
                write_round()
            move.result()
        await_rest(first, second)
        write_round()

        def by_key(events: list[Any]) -> list[Any]:
            return sorted((each[:2] for each in events), key=lambda each: each[0])

        for events in feeds:
            found = list(islice(events, len(written)))
            assert by_key(found) == by_key(written)
        # The watches that began at the first node have left no feed of their own behind.
        assert first.call(
            lambda at: all(each.lib_version for each in at.node.feeds._consumers if each.lib_name)
        )
        with watch(first, "http", "m", found[-12][2]) as events:
            assert by_key([*found[:-11], *islice(events, 11)]) == by_key(written)
