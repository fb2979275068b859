"""Users: kept, sent to replicas, the same behind every door, and never told in the clear."""

from __future__ import annotations

import asyncio
import base64
import http.client
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.errors import InvalidArgument
from marram.foundation.protocol.frames import FrameReplyParser, Op, Status, encode_request
from marram.foundation.protocol.replies import Simple
from tests.server.serving import Client, Running, serving
from tests.system.e2e.cluster import until

RULES = b"on >secret ~mine:* %R~ours:* +get +set +scanrange +changes".split()


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    with serving(tmp_path, http_port=0, frame_port=0) as running:
        yield running


@pytest.fixture
def client(running: Running) -> Iterator[Client]:
    with running.connect() as client:
        client.ask(b"ACL", b"SETUSER", b"ann", *RULES)
        yield client


def logged_in(running: Running, name: bytes = b"ann", password: bytes = b"secret") -> Client:
    client = running.connect()
    client.ask(b"AUTH", name, password)
    return client


def test_they_survive_a_restart_and_flushall(tmp_path: Path) -> None:
    with serving(tmp_path) as running, running.connect() as client:
        client.ask(b"ACL", b"SETUSER", b"ann", *RULES)
        client.ask(b"FLUSHALL")
        users = client.ask(b"ACL", b"LIST")
        assert client.ask(b"DBSIZE") == 0
    with serving(tmp_path) as running, running.connect() as client:
        assert client.ask(b"ACL", b"LIST") == users
        client.ask(b"ACL", b"DELUSER", b"ann")
    with serving(tmp_path) as running, running.connect() as client:
        assert client.ask(b"ACL", b"USERS") == [b"default"]


def test_a_password_at_the_start_is_defaults_whatever_was_kept(tmp_path: Path) -> None:
    with serving(tmp_path) as running, running.connect() as client:
        client.ask(b"ACL", b"SETUSER", b"default", b">forgotten", b"-flushall")
    with serving(tmp_path, password="new") as running, running.connect() as client:
        assert client.ask(b"AUTH", b"forgotten").code == "WRONGPASS"
        client.ask(b"AUTH", b"new")
        assert client.ask(b"FLUSHALL").code == "NOPERM"


def test_a_replica_has_them_and_follows_their_changes(tmp_path: Path) -> None:
    with serving(tmp_path / "a", frame_port=0) as primary, primary.connect() as first:
        upstream = "{}:{}".format(*primary.address("frame"))
        first.ask(b"ACL", b"SETUSER", b"ann", *RULES)
        with (
            serving(tmp_path / "b", frame_port=0, replica_of=upstream) as replica,
            replica.connect() as second,
        ):
            for change in ((b"SETUSER", b"bob", b"on"), (b"DELUSER", b"ann")):
                users = first.ask(b"ACL", b"LIST")
                until(lambda users=users: second.ask(b"ACL", b"LIST") == users, "the users")
                first.ask(b"ACL", *change)
            assert second.ask(b"ACL", b"SETUSER", b"x").code == "READONLY"


def test_a_replica_keeps_a_password_of_its_own(tmp_path: Path) -> None:
    with serving(tmp_path / "a", frame_port=0, password="one") as primary:
        upstream = "{}:{}".format(*primary.address("frame"))
        passwords = {"password": "two", "primary_password": "one"}
        with (
            serving(tmp_path / "b", frame_port=0, replica_of=upstream, **passwords) as replica,
            primary.connect() as first,
            replica.connect() as second,
        ):
            first.ask(b"AUTH", b"one")
            second.ask(b"AUTH", b"two")
            first.ask(b"ACL", b"SETUSER", b"default", b">more")
            until(lambda: second.ask(b"AUTH", b"more").text == "OK", "the users")
            assert second.ask(b"AUTH", b"two").text == "OK"
            assert second.ask(b"AUTH", b"one").code == "WRONGPASS"


def test_a_range_needs_a_pattern_that_covers_it(running: Running, client: Client) -> None:
    client.ask(b"MSET", b"mine:1", b"a", b"ours:1", b"b", b"theirs:1", b"c")
    with logged_in(running) as ann:
        assert ann.ask(b"SCANRANGE", b"mine:", b"mine;") == [b"mine:1", b"a"]
        assert ann.ask(b"CHANGES", b"0-0", b"PREFIX", b"ours:")[1][2::5] == [b"ours:1"]
        for command in (
            (b"SCANRANGE", b"", b""),
            (b"SCANRANGE", b"mine:", b"n"),
            (b"SCANRANGE", b"mine:", b""),
            (b"CHANGES", b"0-0"),
            (b"CHANGES", b"0-0", b"PREFIX", b"the"),
            (b"SET", b"ours:1", b""),
        ):
            assert ann.ask(*command).code == "NOPERM", command


def test_a_batch_reads_what_it_checks_and_writes_the_rest(running: Running, client: Client) -> None:
    client.ask(b"ACL", b"SETUSER", b"ann", b"%W~out:*", b"+commitif", b"+commitat", b"+snapshot")
    client.ask(b"SET", b"ours:1", b"v")
    write = (b"1", b"PUT", b"out:1", b"w", b"0")
    with logged_in(running) as ann:
        assert ann.ask(b"COMMITIF", b"1", b"ours:1", b"IFEQ", b"v", *write) == 1
        assert ann.ask(b"COMMITIF", b"0", b"1", b"DEL", b"ours:1").code == "NOPERM"
        assert ann.ask(b"COMMITIF", b"1", b"out:1", b"IFEQ", b"w", *write).code == "NOPERM"
        for reads, code in (((), ""), ((b"ours:1",), ""), ((b"out:1",), "NOPERM")):
            opened, _ = ann.ask(b"SNAPSHOT", b"OPEN")
            told = (b"READS", b"%d" % len(reads), *reads) if reads else ()
            reply = ann.ask(b"COMMITAT", b"%d" % opened, *told, b"WRITES", *write)
            assert getattr(reply, "code", "") == code


def test_changes_count_at_once_and_in_a_transaction(running: Running, client: Client) -> None:
    with logged_in(running) as ann:
        client.ask(b"ACL", b"SETUSER", b"ann", b"+multi", b"+exec")
        ann.ask(b"MULTI")
        ann.ask(b"SET", b"mine:1", b"")
        client.ask(b"ACL", b"SETUSER", b"ann", b"-set")
        (reply,) = ann.ask(b"EXEC")
        assert reply.code == "NOPERM"
        client.ask(b"ACL", b"DELUSER", b"ann")
        assert ann.socket.recv(1) == b""
    assert client.ask(b"GET", b"mine:1") is None


def test_who_listens_to_what_is_no_longer_allowed_is_closed(
    running: Running, client: Client
) -> None:
    for words, left in ((b"SUBSCRIBE c", b"&d"), (b"PSUBSCRIBE c*", b"&c"), (b"SSUBSCRIBE c", b"")):
        client.ask(b"ACL", b"SETUSER", b"ann", b"+@pubsub", b"resetchannels", b"&c", b"&c*")
        with logged_in(running) as ann:
            ann.ask(*words.split())
            client.ask(b"ACL", b"SETUSER", b"ann", b"-get")  # which concerns no channel
            assert b"user=ann" in client.ask(b"CLIENT", b"LIST")
            client.ask(b"ACL", b"SETUSER", b"ann", b"resetchannels", *left.split())
            assert ann.socket.recv(1) == b""


def http_status(running: Running, route: str, login: bytes = b"ann:secret") -> int:
    method, path = route.split()
    body = '{"value": ""}' if method == "PUT" else None
    basic = base64.b64encode(login).decode()
    headers = {"Authorization": f"Basic {basic}", "Content-Type": "application/json"}
    with closing(http.client.HTTPConnection(*running.address("http"))) as connection:
        connection.request(method, path, body, headers)
        return connection.getresponse().status


def frame_status(running: Running, op: Op, key: bytes = b"") -> Status:
    with running.connect("frame") as frames:
        frames.send(encode_request(Op.PING, b"ann", b"secret") + encode_request(op, key))
        parser, replies = FrameReplyParser(), []
        while len(replies) < 2:
            replies += parser.feed(frames.socket.recv(4096))
    assert replies[0].status is Status.OK
    return replies[1].status


def test_http_and_frames_know_the_same_users(running: Running, client: Client) -> None:
    client.ask(b"SET", b"mine:1", b"v")
    assert http_status(running, "GET /v1/kv/mine%3A1") == 200
    assert http_status(running, "GET /v1/kv/theirs") == 403
    assert http_status(running, "GET /v1/kv/mine%3A1", b"ann:wrong") == 401
    assert frame_status(running, Op.GET, b"mine:1") is Status.OK
    assert frame_status(running, Op.GET, b"theirs") is Status.ERROR


def test_each_op_and_its_routes_need_exactly_the_rule_of_their_command(
    running: Running, client: Client
) -> None:
    requests = {
        Op.PUT: (b"set", b"k", ["PUT /v1/kv/k"]),
        Op.GET: (b"get", b"k", ["GET /v1/kv/k"]),
        Op.DELETE: (b"del", b"k", ["DELETE /v1/kv/k"]),
        Op.PING: (b"ping", b"", []),
        Op.STATS: (b"info", b"", ["GET /v1/stats", "GET /v1/recent", "GET /metrics"]),
    }
    assert set(Op) - set(requests) == {Op.REPLICATE, Op.MEET}
    for op, (command, key, routes) in requests.items():
        for rules, by_frame, by_http in (
            ([b"+@all", b"-" + command], Status.ERROR, 403),
            ([b"-@all", b"+" + command], Status.OK, 200),
        ):
            client.ask(b"ACL", b"SETUSER", b"ann", b"allkeys", *rules)
            assert frame_status(running, op, key) is by_frame, rules
            assert all(http_status(running, route) == by_http for route in routes), rules


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ((b"ACL", b"DELUSER", b"ann"), b'"ended"'),
        ((b"CLIENT", b"KILL", b"USER", b"ann"), b'"ended"'),
        ((b"ACL", b"SETUSER", b"ann", b"resetkeys"), b'"forbidden"'),
    ],
)
def test_a_feed_over_http_ends_with_what_it_rests_on(
    running: Running, client: Client, change: tuple[bytes, ...], said: bytes
) -> None:
    login = base64.b64encode(b"ann:secret")
    with running.connect("http") as feed:
        feed.send(
            b"GET /v1/watch?prefix=mine: HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n"
            b"Authorization: Basic " + login + b"\r\n\r\n"
        )
        told = b""
        while b"retry:" not in told:
            told += feed.read(1)
        client.ask(*change)
        client.ask(b"SET", b"mine:1", b"a secret")
        told = feed.rest()
        assert said in told
        assert b"mine:1" not in told


def test_rights_to_read_and_write_are_enough_for_marrams_own_client(
    running: Running, client: Client
) -> None:
    client.ask(b"ACL", b"SETUSER", b"bob", b"on", b">pw", b"~*", b"+@read", b"+@write")
    with marram.connect("marram://bob:pw@{}:{}".format(*running.address())) as db:
        db.put(b"k", b"v")
        assert list(db.scan()) == [(b"k", b"v")]
        assert [event.key for event in db.watch(after="0-0", timeout=0)] == [b"k"]


def test_passwords_are_shown_to_nobody(running: Running, client: Client) -> None:
    client.ask(b"CONFIG", b"SET", b"slowlog-log-slower-than", b"0")
    with running.connect() as watcher:
        watcher.ask(b"MONITOR")
        client.ask(b"ACL", b"SETUSER", b"bob", b">hunter2")
        client.ask(b"SLOWLOG", b"GET")
        assert b"hunter2" not in repr(client.ask(b"SLOWLOG", b"GET")).encode()
        client.ask(b"PING", b"over")
        seen = b""
        while b"over" not in seen:
            seen += watcher.socket.recv(4096)
        assert b"hunter2" not in seen


def test_refusals_are_noted(running: Running, client: Client) -> None:
    with logged_in(running) as ann:
        for _ in range(3):
            ann.ask(b"GET", b"theirs")
        ann.ask(b"DEL", b"mine:1")
        ann.ask(b"AUTH", b"ann", b"wrong")
    entries = [dict(zip(e[::2], e[1::2], strict=True)) for e in client.ask(b"ACL", b"LOG")]
    found = [(e[b"reason"], e[b"object"], e[b"username"], e[b"count"]) for e in entries]
    assert found == [
        (b"auth", b"AUTH", b"ann", 1),
        (b"command", b"del", b"ann", 1),
        (b"key", b"theirs", b"ann", 3),
    ]
    client.ask(b"ACL", b"LOG", b"RESET")
    assert client.ask(b"ACL", b"LOG") == []


def test_a_file_of_redis_is_read_and_written(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    path.write_text("user default on nopass ~* &* +@all\n\nuser ann on >p ~a* &* -@all +@hash\n")
    how: dict[str, Any] = {"users_file": str(path)}
    with serving(tmp_path, **how) as running, running.connect() as client:
        assert client.ask(b"ACL", b"USERS") == [b"ann", b"default"]
        client.ask(b"ACL", b"SETUSER", b"bob", b"on", b">q")
        path.write_text("user ann on nonsense\n")
        assert "users.acl:1" in client.ask(b"ACL", b"LOAD").text
        assert client.ask(b"ACL", b"SAVE").text == "OK"
        assert b">" not in path.read_bytes() and path.stat().st_mode & 0o77 == 0
    with serving(tmp_path, **how) as running, running.connect() as client:
        assert client.ask(b"ACL", b"USERS") == [b"ann", b"bob", b"default"]
    with pytest.raises(InvalidArgument, match="users_file"):
        serving(tmp_path, users_file=str(tmp_path / "none")).__enter__()


def test_an_error_in_the_file_names_the_word_and_quotes_no_password(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    path.write_text("")
    with serving(tmp_path, users_file=str(path)) as running, running.connect() as client:
        for line, place in (
            ("user w on >correct hunter2 ~* +@all", "1: word 5: Syntax error; a password"),
            ("user w on hunter2", "1: word 4: Syntax"),
            ("user w (+get ~a) >correct +hunter2", "1: word 6: Unknown command"),
            ("user w >correct (hunter2 x", "1: word 4: Unmatched"),
            ("user w on (~* >hunter2)", "1: word 4: Syntax"),
            ("user w <hunter2", "1: word 3: The password"),
            ("user w #hunter2", "1: word 3: The password hash"),
            ("user >hunter2\nuser >hunter2", "2: a user must be defined only once"),
            ("hunter2", "1: line should"),
        ):
            path.write_text(line)
            said = client.ask(b"ACL", b"LOAD").text
            assert f"users.acl:{place}" in said and "hunter2" not in said, said


def test_marrams_own_client_causes_no_error_replies(running: Running, client: Client) -> None:
    url = "marram://{}:{}".format(*running.address())

    async def use_async() -> None:
        async with await marram.connect_async(url) as db:
            await db.get(b"k")
            assert [event async for event in db.watch(snapshot=True, timeout=0)]

    with marram.connect(url) as db:
        db.put(b"k", b"v")
        with db.transaction() as writing:
            writing.put(b"k", writing[b"k"] * 2)
        with db.lock("lock"):
            assert list(db.scan(b"k")) == [(b"k", b"vv")]
        assert list(db.watch(snapshot=True, timeout=0))
        assert list(db.watch(timeout=0)) == []
        db.stats()
    asyncio.run(use_async())
    assert b"errorstat" not in client.ask(b"INFO", b"errorstats")


def test_a_rule_that_could_not_be_read_again_is_refused(client: Client) -> None:
    # Once: it was kept, and the server did not start any more.
    for rules in ([b"+select|0 1"], [b"(~a) +get)"], [b"+select|x\nuser evil on nopass ~* +@all"]):
        assert client.ask(b"ACL", b"SETUSER", b"bob", *rules).code == "ERR"
    assert client.ask(b"ACL", b"SETUSER", b"bob", b"on", b"(~a +get)", b"+select|0") == Simple("OK")


def test_replicas_without_a_password_are_not_locked_out(tmp_path: Path) -> None:
    with (
        serving(tmp_path / "a", frame_port=0) as primary,
        serving(tmp_path / "b", replica_of=":".join(map(str, primary.address("frame")))) as replica,
        primary.connect() as client,
        replica.connect() as other,
    ):
        until(lambda: other.ask(b"ROLE")[3] == b"connected", "the replica follows")
        refused = client.ask(b"ACL", b"SETUSER", b"default", b"-debug")
        assert "CONFIG SET requirepass" in refused.text
        assert client.ask(b"ACL", b"SETUSER", b"ann", b"-debug") == Simple("OK")
