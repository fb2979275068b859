"""POST /v1/command and GET /v1/recent: what the page in the browser is made of."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha1
from itertools import chain, product
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.server.app import Server
from marram.server.control.table import TABLE
from marram.server.listeners.http.json_slices import Sliced, in_turns
from marram.server.listeners.recent import COLUMNS
from marram.storage.store.keyspace_reader import PASSED_KEYS
from tests.machine import needs_lua
from tests.server.serving import DEADLINE_S, Running, serving
from tests.server.test_http import Answer, Web


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with serving(tmp_path_factory.mktemp("command"), http_port=0, durability="none") as server:
        yield server


@pytest.fixture
def web(running: Running) -> Iterator[Web]:
    with Web(running) as web:
        assert run(web, "FLUSHALL").body == {"reply": "OK"}
        yield web


def run(web: Web, *words: Any) -> Answer:
    return web.ask("POST", "/v1/command", {"command": words})


def test_replies_keep_their_types(web: Web) -> None:
    commands: list[list[Any]] = [
        ["SET", {"base64": "/wA="}, "é", "EX", 100],
        ["GET", {"base64": "/wA="}],
        ["GET", "none"],
        ["KEYS", "*"],
        ["HSET", "h", "f", 1],
        ["HGETALL", "h"],
        ["SADD", "s", "m"],
        ["SMEMBERS", "s"],
        ["ZADD", "z", "1.5", "a", "inf", "b"],
        ["ZRANGE", "z", 0, -1, "WITHSCORES"],
        ["GET", "h"],
        ["MULTI"],
        ["LPUSH", "l", "x"],
        ["EXEC"],
        ["INCRBY", "n", 2**62],
    ]
    wrong = {"code": "wrong_type"}
    wrong["message"] = "Operation against a key holding the wrong kind of value"
    assert web.ask("POST", "/v1/command", {"commands": commands}).body["replies"] == [
        "OK",
        "é",
        None,
        [{"base64": "/wA="}],
        1,
        {"map": [["f", "1"]]},
        1,
        {"set": ["m"]},
        2,
        [["a", 1.5], ["b", {"double": "inf"}]],
        {"error": wrong},
        "OK",
        "QUEUED",
        [1],
        2**62,
    ]


@pytest.mark.parametrize(
    ("body", "status", "says"),
    [
        ({"command": ["GET"]}, 400, "wrong number of arguments"),
        ({"command": ["LPUSH", "text", "x"]}, 409, "wrong kind"),
        ({"command": ["SUBSCRIBE", "c"]}, 400, "GET /v1/watch"),
        ({"command": []}, 400, "a command's name"),
        ({"command": "PING"}, 400, "must be an array"),
        ({"command": ["SET", "k", True]}, 400, "argument 2"),
        ({"command": ["SET", "k", 1.5]}, 400, "argument 2"),
        ({"command": ["PING"], "commands": []}, 400, "give 'command', or 'commands'"),
        ({"command": ["DEL", "text"], "database": 16}, 400, "out of range"),
        ({"command": ["DEL", "text"], "database": "0"}, 400, "integer"),
        (
            {"commands": [["PING"]], "checks": [{"command": ["DEL", "text"], "reply": 1}]},
            400,
            "must be a read-only command",
        ),
        ({"commands": [["PING"]], "checks": [{"command": ["GET", "text"]}]}, 400, "'reply'"),
        (
            {
                "commands": [["DEL", "text"], ["NOPE"]],
                "checks": [{"command": ["GET", "text"], "reply": "x"}],
            },
            400,
            "unknown command",
        ),
        (
            {
                "commands": [["DISCARD"], ["DEL", "text"]],
                "checks": [{"command": ["GET", "text"], "reply": "x"}],
            },
            400,
            "must not end the transaction",
        ),
    ],
)
def test_a_refused_command_gives_the_reason_and_changes_nothing(
    web: Web, body: dict[str, Any], status: int, says: str
) -> None:
    run(web, "SET", "text", "x")
    answer = web.ask("POST", "/v1/command", body)
    assert (answer.status, says in answer.body["error"]["message"]) == (status, True), answer
    assert run(web, "GET", "text").body == {"reply": "x"}


@pytest.mark.slow
def test_a_refused_request_with_checks_has_written_nothing(tmp_path: Path) -> None:
    """Whichever command comes before or after the write, with few arguments or none."""
    checks = [{"command": ["EXISTS", "written"], "reply": 0}]
    write = ["SET", "written", 1]
    # These would end the server, or hold up the following requests.
    names = {command.name for command in TABLE.values()} - {"shutdown", "replicaof", "slaveof"}
    with serving(tmp_path, http_port=0, durability="none") as running, Web(running) as web:
        for name, args in product(sorted(names), ([], ["k"])):
            for commands in ([name, *args], write), (write, [name, *args]):
                answer = web.ask("POST", "/v1/command", {"checks": checks, "commands": commands})
                deleted = run(web, "DEL", "written").body["reply"]
                assert answer.status == 200 or not deleted, (commands, answer)


@pytest.mark.parametrize("members", [1, 100])
def test_a_check_holds_for_a_large_score_that_is_sent_back_as_an_integer(
    web: Web, members: int
) -> None:
    def check(score: int) -> int:
        reply = [[f"{number:03}", score] for number in range(members)]
        checks = [{"command": ["ZRANGE", "z", 0, -1, "WITHSCORES"], "reply": reply}]
        return web.ask("POST", "/v1/command", {"command": ["PING"], "checks": checks}).status

    for number in range(members):
        run(web, "ZADD", "z", 1700000000123456789, f"{number:03}")
    # This is how JavaScript writes that score.
    assert check(1700000000123456800) == 200
    assert check(1700000000123457000) == check(10**400) == 409


@pytest.mark.parametrize("size", [0, 1, 63, 64, 65, 128, 129, 3000])
def test_collections_of_any_size_are_replied_and_checked_alike(web: Web, size: int) -> None:
    names = [f"{number:05}" + "é" * (3000 if number == 64 else 9) for number in range(size)]
    fields = [[name, name] for name in names]
    run(web, "RPUSH", "l", *names)
    run(web, "SADD", "s", *names)
    run(web, "HSET", "h", *chain(*fields))
    commands = [["LRANGE", "l", 0, -1], ["SMEMBERS", "s"], ["HGETALL", "h"]]
    answer = web.ask("POST", "/v1/command", {"commands": commands})
    assert answer.raw == json.dumps(answer.body).encode()
    items, members, pairs = replies = answer.body["replies"]
    assert (items, sorted(members["set"]), sorted(pairs["map"])) == (names, names, fields)
    checks = [{"command": args, "reply": replies[at]} for at, args in enumerate(commands)]
    assert web.ask("POST", "/v1/command", {"command": ["PING"], "checks": checks}).status == 200
    items.append("more")
    assert web.ask("POST", "/v1/command", {"command": ["PING"], "checks": checks}).status == 409


def test_commands_are_about_the_database_that_is_named(web: Web) -> None:
    def ask(**body: Any) -> Any:
        return web.ask("POST", "/v1/command", {**body, "database": 3}).body

    missing = [{"command": ["EXISTS", "only here"], "reply": 0}]
    assert ask(commands=[["SET", "only here", "x"]], checks=missing) == {"replies": ["OK"]}
    assert ask(command=["GET", "only here"]) == {"reply": "x"}
    assert run(web, "GET", "only here").body == {"reply": None}


def test_commands_run_only_if_all_checks_hold(web: Web) -> None:
    def change(seen: Any) -> Answer:
        checks = [{"command": ["HGETALL", "h"], "reply": seen}]
        commands = [["HSET", "h", "f", "new"], ["INCR", "n"]]
        return web.ask("POST", "/v1/command", {"commands": commands, "checks": checks})

    assert change({"map": [["f", "old"]]}).body["error"] == {
        "code": "check_failed",
        "message": "checks[0] does not hold; nothing was changed",
        "op": 0,
    }
    assert change({"map": []}).body == {"replies": [1, 1]}
    assert change({"map": []}).status == 409
    assert run(web, "GET", "n").body == {"reply": "1"}


def test_a_client_that_disconnects_is_unblocked(running: Running, web: Web) -> None:
    with Web(running) as other:
        other._connection.request(
            "POST",
            "/v1/command",
            b'{"command": ["BLPOP", "l", 0]}',
            {"Content-Type": "application/json"},
        )
        _await(running, 1)
    _await(running, 0)
    run(web, "RPUSH", "l", "x")
    assert run(web, "LLEN", "l").body == {"reply": 1}


def test_a_disconnect_ends_a_watch_despite_a_pipelined_request(running: Running) -> None:
    with running.connect("http") as client:
        client.send(b"GET /v1/watch HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" * 2)
        _await(running, 1)
    _await(running, 0)


_SCRIPT = "return(redis.call('get','a1'))"
_LIBRARY = f"""#!lua name=checks
local function a1() {_SCRIPT} end
redis.register_function{{function_name='a1', callback=a1, flags={{'no-writes'}}}}
"""
_READS_OF_A1 = [
    "GET a1",
    "SCANRANGE a b",
    "KEYS a*",
    "SCAN 0 MATCH a*",
    "SORT_RO l GET a*",
    pytest.param(f"EVAL_RO {_SCRIPT} 1 l", marks=needs_lua),
    pytest.param(f"EVALSHA_RO {sha1(_SCRIPT.encode()).hexdigest()} 1 l", marks=needs_lua),
    pytest.param("FCALL_RO a1 1 l", marks=needs_lua),
]


def _check_of(web: Web, read: str) -> dict[str, Any]:
    """Return a check that holds until the key a1 is written."""
    run(web, "RPUSH", "l", 1)
    run(web, "SCRIPT", "LOAD", _SCRIPT)
    run(web, "FUNCTION", "LOAD", "REPLACE", _LIBRARY)
    return {"command": read.split(), "reply": run(web, *read.split()).body["reply"]}


@pytest.mark.parametrize("read", _READS_OF_A1)
def test_a_check_fails_if_its_reply_changes_while_it_is_compared(
    running: Running, web: Web, monkeypatch: pytest.MonkeyPatch, read: str
) -> None:
    checks = [_check_of(web, read)]

    async def after_a_write(slices: Sliced[Any]) -> Any:
        await asyncio.to_thread(other.ask, b"SET", key, b"v")
        return await in_turns(slices)

    monkeypatch.setattr("marram.server.listeners.http.command.in_turns", after_a_write)
    with running.connect() as other:
        for key, status in (b"unrelated", 200), (b"a1", 409):
            answer = web.ask("POST", "/v1/command", {"checks": checks, "command": ["INCR", "n"]})
            assert answer.status == status, key
        assert other.ask(b"GET", b"n") == b"1"


@pytest.mark.parametrize("read", _READS_OF_A1)
def test_a_check_fails_if_its_reply_changes_while_its_commands_wait(
    running: Running, web: Web, read: str
) -> None:
    body = {"checks": [_check_of(web, read)], "command": ["INCR", "n"]}
    with ThreadPoolExecutor() as pool, running.connect() as other:
        held = other.ask(b"SNAPSHOT", b"LOCK")[0]
        answer = pool.submit(web.ask, "POST", "/v1/command", body)
        _await(running, 1)
        other.ask(b"SET", b"a1", b"v")
        other.ask(b"SNAPSHOT", b"CLOSE", b"%d" % held)
        assert answer.result().status == 409
        assert other.ask(b"EXISTS", b"n") == 0


@pytest.mark.slow
def test_a_check_of_a_range_passes_over_many_expired_keys(tmp_path: Path) -> None:
    body = {"checks": [{"command": ["SCANRANGE", "a", "b"], "reply": []}], "command": ["INCR", "n"]}
    with serving(tmp_path, http_port=0, debug_commands=True) as running, Web(running) as web:
        assert run(web, "DEBUG", "SET-ACTIVE-EXPIRE", 0).status == 200
        writes = [["SET", f"a{n}", "v", "PX", 1] for n in range(2 * PASSED_KEYS)]
        web.ask("POST", "/v1/command", {"commands": writes})
        while run(web, "SCANRANGE", "a", "b").body["reply"]:
            pass
        assert web.ask("POST", "/v1/command", body).status == 200


def _await(running: Running, wanted: int) -> None:
    """Return once so many sessions wait."""

    def blocked(server: Server) -> int:
        return sum(session.blocked is not None for session in server.node.clients)

    for _ in range(round(DEADLINE_S * 100)):
        if running.call(blocked) == wanted:
            return
        running.call(lambda server: server.node.tick())
    raise AssertionError(f"never {wanted} sessions wait")


@pytest.mark.slow
def test_recent_samples_have_a_value_for_each_column(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        db.put(b"k", b"v" * 10_000)
        db.checkpoint()
    with serving(tmp_path, http_port=0) as running, Web(running) as web:
        web.put("k", b"v")
        samples: dict[str, list[Any]] = {"time_ms": []}
        while len(samples["time_ms"]) < 1:
            samples = web.ask("GET", "/v1/recent").body["samples"]
        assert list(samples) == list(COLUMNS)
        assert {len(values) for values in samples.values()} == {1}
        assert samples["keys"] == [1]
        assert samples["commands_per_s"][0] > 0
        assert samples["sync_p99_ms"][0] > 0
        assert samples["disk_bytes"][0] > 10_000, "the value is in the checkpoint"
        newest = samples["time_ms"][-1]
        assert web.ask("GET", f"/v1/recent?after={newest + 60_000}").body["samples"]["keys"] == []
        assert web.ask("GET", "/v1/recent?after=x").status == 400


def test_commands_that_wait_do_so_one_after_the_other(running: Running, web: Web) -> None:
    # Once: two waited at once, and what the second one took was lost.
    def wait() -> None:
        with Web(running) as other:
            found.append(
                other.ask("POST", "/v1/command", {"commands": [["BLPOP", "a", 0]] * 2}).body
            )

    found: list[Any] = []
    waiting = threading.Thread(target=wait)
    waiting.start()
    with running.connect() as client:
        for value in (b"1", b"2"):
            while b"blocked_clients:1" not in client.ask(b"INFO", b"clients"):
                pass
            client.ask(b"RPUSH", b"a", value)
    waiting.join(DEADLINE_S)
    assert found == [{"replies": [["a", "1"], ["a", "2"]]}]


def test_checked_commands_do_not_run_if_their_transaction_is_refused(web: Web) -> None:
    body = {"command": ["SET", "k", "v"], "checks": [{"command": ["GET", "k"], "reply": None}]}
    run(web, "ACL", "SETUSER", "default", "-multi")
    answer = web.ask("POST", "/v1/command", body)
    run(web, "ACL", "SETUSER", "default", "+@all")
    assert answer.status == 403 and run(web, "GET", "k").body == {"reply": None}


def test_a_refused_transaction_has_the_status_of_its_cause(web: Web) -> None:
    body = {"checks": [{"command": ["GET", "k"], "reply": None}], "command": ["SET", "k", 1]}
    answer = web.ask("POST", "/v1/command", body, {"X-Marram-Acks": "1"})
    assert (answer.status, answer.code) == (503, "no_replicas")
