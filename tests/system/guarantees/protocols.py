"""The interfaces of RESP, the framed protocol, HTTP and gRPC."""

from __future__ import annotations

import base64
import json
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from http.client import HTTPResponse
from importlib import import_module
from itertools import chain, islice
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from marram.api.embedded.db import open_to_inspect
from marram.cli.transfer import all_rows
from marram.foundation.protocol.frames import Op, Status
from marram.foundation.protocol.replies import ErrorReply
from tests.server.serving import DEADLINE_S, Running, wire
from tests.server.test_frames import Frames
from tests.server.test_http import Web
from tests.system.guarantees.cells import (
    A_USER,
    AFTER,
    ANY_NODE,
    BEFORE,
    CHECKS,
    COPIES,
    EARLY,
    ELEMENT,
    FENCE,
    FIRST,
    FOLLOWS,
    FREES,
    KEY,
    KEYLESS,
    LATE,
    LEVEL,
    LIBRARY,
    LOCAL,
    NEW,
    NO_KEY,
    NO_USER,
    NOTIFIES,
    ONE_SHARD,
    PAIR,
    PASSWORD,
    POSITION,
    QUEUE,
    READS,
    RELAYS,
    SCANS,
    SECOND,
    SHARED,
    TENDS,
    USER,
    WRITES,
    Failed,
    Interface,
    Subject,
    Trait,
    state_of_queue,
    values_in,
)
from tests.system.guarantees.trial import PATIENCE_S, Caller

grpc = pytest.importorskip("grpc", reason="grpcio is not installed: pip install marram[grpc]")
messages = import_module("marram.grpc")

Words = tuple[str | bytes | int, ...]
_END = SHARED + b"y"
_WRITE = WRITES | LEVEL
_READ = READS | POSITION
_COPYING_FEED = READS | SCANS | FOLLOWS | ONE_SHARD
_FEED = _COPYING_FEED | POSITION
_FIGURES = TENDS | KEYLESS


def values_of_backup(path: Any) -> list[bytes]:
    """Of several shards each has made a backup, whose name begins with that of `path`.

    The manual says to merge those with `marram dump`, so they are read as that command reads them.
    """
    found = []
    for each in path.parent.glob(f"{path.name}*"):
        with open_to_inspect(each) as db:
            rows = chain.from_iterable(all_rows(db, 0, None))
            found += [row[2] for row in rows if row[1] in (FIRST, SECOND)]
    return values_in(found)


# -- RESP ------------------------------------------------------------------------------------------


class Resp(Caller):
    def connect(self) -> None:
        self.client = self.keep(self.trial.server.connect())
        self.ask("HELLO", 3, "AUTH", USER, PASSWORD)

    def send(self, *commands: Words) -> None:
        as_bytes = [[it if type(it) is bytes else str(it).encode() for it in c] for c in commands]
        self.client.send(b"".join(wire(*words) for words in as_bytes))

    def pipeline(self, *commands: Words) -> list[Any]:
        self.send(*commands)
        return self.client.replies(len(commands))

    def ask(self, *words: str | bytes | int) -> Any:
        return _checked(self.pipeline(words)[0])

    def level(self) -> list[Words]:
        """What asks for the ack level of the next write."""
        return [("ACKS", 1, "TIMEOUT", self.trial.level_ms)] if self.trial.level_ms else []

    def write(self, *commands: Words, before: tuple[Words, ...] = ()) -> Any:
        """The reply to the last command. An error within that of EXEC counts as a failure too."""
        reply = _checked(self.pipeline(*before, *self.level(), *commands)[-1])
        return list(map(_checked, reply)) if isinstance(reply, list) else reply

    def read(self, *commands: Words, count: int = 2) -> list[bytes]:
        """The values in the reply to the last command."""
        position, wait_ms = self.trial.position, int(1000 * PATIENCE_S)
        if position and not self.ask("WAITPOS", position, wait_ms):
            raise Failed("the position was not reached")
        return values_in(_checked(self.pipeline(*commands)[-1]), count)


def _checked(reply: Any) -> Any:
    if isinstance(reply, ErrorReply):
        raise Failed(reply.text)
    return reply


def _in_multi(*commands: Words) -> list[Words]:
    return [("MULTI",), *commands, ("EXEC",)]


_SET_BOTH = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('SET', KEYS[2], ARGV[1])"
_GET_BOTH = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"
_LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() end)"


def _write_amid_others(it: Resp) -> None:
    before = [("GET", FIRST), *it.level()]
    replies = it.pipeline(*before, ("SET", it.key, NEW), ("INCR", it.key + b"n"), ("PING",))
    _checked(replies[len(before)])


def _read_amid_others(it: Resp) -> list[bytes]:
    replies = it.pipeline(("PING",), ("MGET", FIRST, SECOND), ("INCR", it.key), ("PING",))
    return values_in(_checked(replies[1]))


def _write_if_unchanged(it: Resp) -> Iterator[None]:
    it.ask("WATCH", FIRST)
    assert it.ask("GET", FIRST) == BEFORE
    yield
    if it.write(*_in_multi(("SET", it.key, NEW))) is None:
        raise Failed("the watched key has changed")


def _write_in_second_script(it: Resp) -> Iterator[None]:
    """It does not declare its key, so only the script's own commands are checked."""
    it.ask("EVAL_RO", "return redis.call('PING')", 0)
    yield
    it.write(("EVAL", "return redis.call('SET', unpack(ARGV))", 0, it.key, NEW))


def _move_when_pushed(it: Resp) -> Iterator[None]:
    """BLMOVE waits. In the situation another connection pushes the element that it moves."""
    pusher = it.keep(it.trial.server.connect())
    pusher.ask(b"PING")
    waiting = [*it.level(), ("BLMOVE", it.other, it.key, "LEFT", "LEFT", 0)]
    it.pipeline(("PING",))
    it.send(*waiting)
    yield
    pushed = pusher.ask(b"RPUSH", it.other, NEW)
    if isinstance(pushed, ErrorReply):
        raise Failed(pushed.text)
    _checked(it.client.replies(len(waiting))[-1])


def _read_snapshot(it: Resp) -> Iterator[None]:
    snapshot = it.ask("SNAPSHOT", "OPEN")[0]
    yield
    return values_in(it.ask("SNAPSHOT", "GET", snapshot, FIRST, SECOND))


def _use_session_later(it: Resp) -> list[bytes]:
    """The client goes on with its session, even if its snapshot got an error for a reply."""
    it.pipeline(("SNAPSHOT", "OPEN"))
    it.trial.is_over.wait(3 * DEADLINE_S)
    it.ask("POSITION")
    return values_in(it.ask("SNAPSHOT", "GET", 1, FIRST, SECOND))


def _changes(it: Resp, *, copies: bool = False) -> Iterator[tuple[bytes, bytes]]:
    position, options = ("", ["SNAPSHOT"]) if copies else (it.trial.start, [])
    for _ in range(int(DEADLINE_S)):
        position, fields = it.ask("CHANGES", position, "PREFIX", SHARED, "BLOCK", 1000, *options)
        yield from zip(fields[2::6], fields[3::6], strict=True)
    raise TimeoutError


def _cache(it: Resp) -> Iterator[None]:
    """A client-side cache, which keeps its value until that is invalidated."""
    it.ask("CLIENT", "TRACKING", "ON")
    cached = it.ask("MGET", FIRST, FENCE)
    yield
    while (keys := _checked(it.client.reply()).items[1]) and FENCE not in keys:
        cached = None if FIRST in keys else cached
    it.ask("CLIENT", "TRACKING", "OFF")
    # A rollback invalidates all keys, before the replica has the writes of its new primary.
    while not keys and it.ask("GET", FENCE) is None:
        pass
    return values_in(cached if cached and keys and FIRST not in keys else it.ask("GET", FIRST), 1)


def _subscribe(it: Resp) -> Iterator[None]:
    it.ask("PSUBSCRIBE", b"__keyspace@0__:" + SHARED + b"*")
    yield
    keys = []
    while not (channel := it.client.reply().items[2]).endswith(FENCE):
        keys.append(channel.partition(b"__:")[2])
    return [AFTER if key in keys else BEFORE for key in (FIRST, SECOND)]


def _back_up(it: Resp) -> list[bytes]:
    it.ask("BACKUP", it.name)
    return values_of_backup(it.path)


def _resp(name: str, traits: Trait, call: Any, subject: Subject | None = None) -> Interface:
    return Interface(f"RESP {name}", traits, Resp, call, subject)


RESP = [
    _resp("alone, SET", _WRITE, lambda it: it.write(("SET", it.key, NEW)), KEY),
    _resp("alone, MSET", _WRITE, lambda it: it.write(("MSET", it.key, NEW, it.other, NEW)), PAIR),
    _resp("alone, DEL", _WRITE | FREES, lambda it: it.write(("DEL", it.key)), NO_KEY),
    _resp("alone, LPUSH", _WRITE, lambda it: it.write(("LPUSH", it.key, NEW)), ELEMENT),
    _resp(
        "alone, ACL SETUSER",
        _WRITE | KEYLESS | FREES,
        lambda it: it.write(("ACL", "SETUSER", it.name)),
        A_USER,
    ),
    _resp(
        "alone, ACL DELUSER",
        _WRITE | KEYLESS | FREES,
        lambda it: it.write(("ACL", "DELUSER", it.name)),
        NO_USER,
    ),
    _resp(
        "alone, FUNCTION LOAD",
        _WRITE | KEYLESS,
        lambda it: it.write(("FUNCTION", "LOAD", "REPLACE", _LIBRARY.format(it.name))),
        LIBRARY,
    ),
    _resp("alone, GET", _READ, lambda it: it.read(("GET", FIRST), count=1)),
    _resp("alone, MGET", _READ, lambda it: it.read(("MGET", FIRST, SECOND))),
    _resp(
        "alone, SCANRANGE",
        _READ | SCANS | ONE_SHARD,
        lambda it: it.read(("SCANRANGE", SHARED, _END)),
    ),
    _resp("alone, SNAPSHOT", READS | EARLY, _read_snapshot),
    _resp("alone, SNAPSHOT and later", READS | SCANS | LATE | ONE_SHARD, _use_session_later),
    _resp("alone, BACKUP", READS | SCANS | COPIES | KEYLESS | LOCAL | ONE_SHARD, _back_up),
    _resp(
        "alone, READONLY",
        _READ | LOCAL,
        lambda it: it.read(("READONLY",), ("MGET", FIRST, SECOND)),
    ),
    _resp("pipelined, a write", _WRITE, _write_amid_others, KEY),
    _resp("pipelined, a read", READS, _read_amid_others),
    _resp(
        "MULTI, writes",
        _WRITE,
        lambda it: it.write(*_in_multi(("SET", it.key, NEW), ("SET", it.other, NEW))),
        PAIR,
    ),
    _resp(
        "MULTI, ACL DELUSER",
        _WRITE | KEYLESS | FREES,
        lambda it: it.write(*_in_multi(("ACL", "DELUSER", it.name))),
        NO_USER,
    ),
    _resp("MULTI, WATCH", _WRITE | CHECKS, _write_if_unchanged, KEY),
    _resp("MULTI, reads", _READ, lambda it: it.read(*_in_multi(("GET", FIRST), ("GET", SECOND)))),
    _resp(
        "script, writes",
        _WRITE,
        lambda it: it.write(("EVAL", _SET_BOTH, 2, it.key, it.other, NEW)),
        PAIR,
    ),
    _resp("script, after another", _WRITE | ONE_SHARD, _write_in_second_script, KEY),
    _resp("script, reads", _READ, lambda it: it.read(("EVAL_RO", _GET_BOTH, 2, FIRST, SECOND))),
    _resp("blocked, BLMOVE", _WRITE, _move_when_pushed, ELEMENT),
    _resp("blocked, CHANGES", _FEED, lambda it: it.copy_from(_changes(it))),
    _resp(
        "blocked, CHANGES SNAPSHOT",
        _COPYING_FEED,
        lambda it: it.copy_from(_changes(it, copies=True)),
    ),
    _resp("pushes, invalidations", READS | FOLLOWS | ONE_SHARD, _cache),
    _resp("pushes, notifications", READS | FOLLOWS | NOTIFIES | KEYLESS | ONE_SHARD, _subscribe),
]


# -- the framed protocol ---------------------------------------------------------------------------


class Framed(Caller):
    def connect(self) -> None:
        self._frames = self.keep(Frames(self.trial.server))
        self.ask(Op.PING, USER.encode(), PASSWORD.encode())

    def ask(self, op: Op, key: bytes = b"", value: bytes = b"") -> Any:
        reply = self._frames.ask(op, key, value)
        if reply.status is Status.ERROR:
            raise Failed(reply.message)
        return reply


FRAMED = [
    Interface("frame PUT", WRITES, Framed, lambda it: it.ask(Op.PUT, it.key, NEW), KEY),
    Interface("frame DELETE", WRITES | FREES, Framed, lambda it: it.ask(Op.DELETE, it.key), NO_KEY),
    Interface("frame GET", READS, Framed, lambda it: values_in(it.ask(Op.GET, FIRST), 1)),
    Interface("frame STATS", _FIGURES, Framed, lambda it: it.ask(Op.STATS)),
]


# -- HTTP ------------------------------------------------------------------------------------------


class WithHeaders(Caller):
    def headers(self, *, writes: bool) -> dict[str, str]:
        trial = self.trial
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        headers = {"authorization": f"Basic {login}"}
        if writes and trial.level_ms:
            headers |= {"x-marram-acks": "1", "x-marram-wait-ms": str(trial.level_ms)}
        elif trial.position:
            wait_ms = str(int(1000 * PATIENCE_S))
            headers |= {"x-marram-min-position": trial.position, "x-marram-wait-ms": wait_ms}
        return headers


class Http(WithHeaders):
    last_id = ""

    def connect(self) -> None:
        if RELAYS in self.cell.interface.traits:
            own = self.trial.server.call(lambda server: server.node.member.figures.shards()[0])
            self.shard = f"/v1/shards/{own.group.hex()}"

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> bytes:
        headers = {name.replace("_", "-"): text for name, text in headers.items()}
        with Web(self.trial.server) as web:
            answer = web.ask(method, path, body, self.headers(writes=method != "GET") | headers)
        if answer.status != 200:
            assert b'"code"' in answer.raw and answer.code != "internal", answer
            raise Failed(answer.raw.decode())
        return answer.raw

    def get(self, path: str, **headers: str) -> bytes:
        return self.ask("GET", path, **headers)

    def commands(self, *commands: Words, path: str = "/v1/command", **more: Any) -> Any:
        """The reply to the first command."""
        body = {"commands": [_texts(words) for words in commands], **more}
        reply = json.loads(self.ask("POST", path, body))["replies"][0]
        if isinstance(reply, dict) and "error" in reply:
            raise Failed(reply)
        return reply

    def batch(self, *ops: dict[str, str]) -> None:
        self.ask("POST", "/v1/batch", {"ops": ops})


def _texts(words: Words) -> list[str | int]:
    return [word.decode() if isinstance(word, bytes) else word for word in words]


def _kv(key: bytes) -> str:
    return f"/v1/kv/{quote(key)}"


def _op(name: str, key: bytes, value: bytes) -> dict[str, str]:
    return {"op": name, "key": key.decode(), "value": value.decode(), "encoding": "utf-8"}


def _write_if(it: Http, check: Words, reply: object) -> None:
    it.commands(("SET", it.key, NEW), checks=[{"command": _texts(check), "reply": reply}])


def _put_slowly(it: Http) -> Iterator[None]:
    """The server gets the headers before the situation, and the body in it."""
    body = json.dumps(_VALUE).encode()
    headers = {"content-type": "application/json", "content-length": str(len(body))}
    with closing(it.trial.server.connect_http(2 * DEADLINE_S)) as connection:
        headers |= it.headers(writes=True) | {"expect": "100-continue"}
        connection.request("PUT", _kv(it.key), None, headers)
        with HTTPResponse(connection.sock) as response:
            response.fp.peek()
            yield
            connection.send(body)
            response.begin()
            if response.status != 200:
                raise Failed(response.read().decode())


def _ready(answer: bytes) -> list[bytes]:
    return state_of_queue(sum(each["jobs"]["ready"] for each in json.loads(answer)["queues"]))


def _gauge(answer: bytes | str) -> list[bytes]:
    found = re.search(rf'queue="{QUEUE}",state="ready"\}} (\d+)', str(answer))
    return state_of_queue(int(found[1]) if found else 0)


def _events(it: Http, query: str, server: Running | None = None) -> Iterator[tuple[bytes, bytes]]:
    """As EventSource does, this keeps the last id, and sends it with its next request."""
    headers = {"authorization": it.headers(writes=False)["authorization"]}
    headers |= {"last-event-id": it.last_id} if it.last_id else {}
    deadline = time.monotonic() + 2 * DEADLINE_S
    with closing((server or it.trial.server).connect_http(DEADLINE_S)) as connection:
        connection.request(
            "GET", f"/v1/watch?prefix={quote(SHARED)}&{query}&{_TEXT}", None, headers
        )
        with connection.getresponse() as response:
            if response.status != 200:
                raise Failed(response.read().decode())
            for line in response:
                name, _, text = line.decode().strip().partition(": ")
                if time.monotonic() > deadline:
                    raise TimeoutError
                if name == "id":
                    it.last_id = text
                elif name == "data" and "kind" not in (event := json.loads(text)):
                    raise Failed(event)
                elif name == "data":
                    yield (
                        event.get("key", SHARED.decode()).encode(),
                        event.get("value", "").encode(),
                    )


def _interrupted_events(it: Http) -> Iterator[tuple[bytes, bytes]]:
    query = f"after={it.trial.start}&snapshot=true"
    with closing(_events(it, query)) as events:
        yield from islice(events, 1)
    yield from _events(it, query, it.trial.spare)


def _node_stats(it: Http) -> None:
    it.get(f"/v1/nodes/{it.trial.server.server.node.replication.node_id.hex()}/stats")


def _at_any_node(interface: Interface) -> Interface:
    return replace(interface, traits=interface.traits & ~ONE_SHARD | ANY_NODE)


def _http(name: str, traits: Trait, call: Any, subject: Subject | None = None) -> Interface:
    interface = Interface(f"HTTP {name}", traits, Http, call, subject)
    is_of_keys = name.partition(",")[0] in ("put", "delete", "get", "scan", "batch", "watch")
    return _at_any_node(interface) if is_of_keys else interface


_VALUE = {"value": NEW.decode(), "encoding": "utf-8"}
_TEXT = "encoding=utf-8"
_BEFORE = BEFORE.decode()

HTTP = [
    _http("put", _WRITE, lambda it: it.ask("PUT", _kv(it.key), _VALUE), KEY),
    _http(
        "put, If-Match", _WRITE, lambda it: it.ask("PUT", _kv(it.key), _VALUE, If_Match="*"), KEY
    ),
    _http("put, with a late body", _WRITE, _put_slowly, KEY),
    _http("delete", _WRITE | FREES, lambda it: it.ask("DELETE", _kv(it.key)), NO_KEY),
    _http("get", _READ, lambda it: values_in(it.get(f"{_kv(FIRST)}?{_TEXT}"), 1)),
    _http(
        "get, local",
        _READ | LOCAL,
        lambda it: values_in(it.get(f"{_kv(FIRST)}?{_TEXT}", X_Marram_Consistency="local"), 1),
    ),
    _http(
        "scan",
        _READ | SCANS,
        lambda it: values_in(it.get(f"/v1/kv?prefix={quote(SHARED)}&{_TEXT}")),
    ),
    _http(
        "batch",
        _WRITE,
        lambda it: it.batch(_op("put", it.key, NEW), _op("put", it.other, NEW)),
        PAIR,
    ),
    _http(
        "batch, with a check",
        _WRITE | CHECKS,
        lambda it: it.batch(_op("check", FIRST, BEFORE), _op("put", it.key, NEW)),
        KEY,
    ),
    _http("command, a write", _WRITE, lambda it: it.commands(("SET", it.key, NEW)), KEY),
    _http(
        "command, a write and then a wait",
        _WRITE,
        lambda it: it.commands(("SET", it.key, NEW), ("BLPOP", it.key + b"l", "0.1")),
        KEY,
    ),
    _http(
        "command, with a check of a key",
        _WRITE | CHECKS,
        lambda it: _write_if(it, ("GET", FIRST), _BEFORE),
        KEY,
    ),
    _http(
        "command, with a check of a range",
        _WRITE | CHECKS | SCANS,
        lambda it: _write_if(it, ("SCANRANGE", FIRST, SECOND), [FIRST.decode(), _BEFORE]),
        KEY,
    ),
    _http("command, a read", _READ, lambda it: values_in(it.commands(("MGET", FIRST, SECOND)))),
    _http("watch", _FEED, lambda it: it.copy_from(_events(it, f"after={it.trial.start}"))),
    _http(
        "watch, with a copy", _COPYING_FEED, lambda it: it.copy_from(_events(it, "snapshot=true"))
    ),
    _http("watch, interrupted", _COPYING_FEED, lambda it: it.copy_from(_interrupted_events(it))),
    _http(
        "queues", _READ | SCANS | ONE_SHARD, lambda it: _ready(it.get(f"/v1/queues?name={QUEUE}"))
    ),
    _http(
        "queue_metrics",
        READS | SCANS | LOCAL | ONE_SHARD,
        lambda it: _gauge(it.get("/metrics/queues")),
    ),
    _http(
        "shard_command",
        _WRITE | RELAYS,
        lambda it: it.commands(("SET", it.key, NEW), path=f"{it.shard}/command"),
        KEY,
    ),
    _http(
        "shard_queues",
        _READ | SCANS | RELAYS | ONE_SHARD,
        lambda it: _ready(it.get(f"{it.shard}/queues?name={QUEUE}")),
    ),
    _http("node_stats", _FIGURES | RELAYS, _node_stats),
    _http("stats", _FIGURES, lambda it: it.get("/v1/stats")),
    _http("recent", _FIGURES, lambda it: it.get("/v1/recent")),
    _http("metrics", _FIGURES, lambda it: it.get("/metrics")),
    _http("checkpoint", _FIGURES, lambda it: it.ask("POST", "/v1/checkpoint")),
    _http("compact", _FIGURES, lambda it: it.ask("POST", "/v1/compact")),
]


# -- gRPC ------------------------------------------------------------------------------------------


def _channel_to(running: Running) -> Any:
    address = running.server.addresses["grpc"]
    if running.ca:
        credentials = grpc.ssl_channel_credentials(Path(running.ca).read_bytes())
        return grpc.secure_channel(address, credentials)
    return grpc.insecure_channel(address)


class Grpc(WithHeaders):
    @contextmanager
    def calling(self, method: str, *, writes: bool = False, **fields: Any) -> Iterator[Any]:
        """The reply, or the stream of replies."""
        request = getattr(messages, f"{method}Request")(**fields)
        metadata = list(self.headers(writes=writes).items())
        with _channel_to(self.trial.server) as channel:
            try:
                call = getattr(messages.KVStub(channel), method)
                yield call(request, metadata=metadata, timeout=DEADLINE_S)
            except grpc.RpcError as error:
                if code := dict(error.trailing_metadata() or ()).get("x-marram-error"):
                    raise Failed(f"{code}: {error.details()}") from None
                is_late = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                raise (TimeoutError if is_late else ConnectionError)(error.details()) from None

    def write(self, method: str, **fields: Any) -> None:
        with self.calling(method, writes=True, **fields) as reply:
            if not getattr(reply, "committed", True):
                raise Failed("a check does not hold")

    def batch(self, *keys: bytes, **fields: Any) -> None:
        puts = [messages.Change(put=messages.PutRequest(key=key, value=NEW)) for key in keys]
        self.write("Batch", changes=puts, **fields)


def _get(it: Grpc) -> list[bytes]:
    with it.calling("Get", key=FIRST) as reply:
        return values_in(reply.value, 1)


def _scan(it: Grpc) -> list[bytes]:
    with it.calling("Scan", prefix=SHARED) as entries:
        return values_in([entry.value for entry in entries])


def _watch(it: Grpc, **start: Any) -> list[bytes]:
    with it.calling("Watch", prefix=SHARED, **start) as events:
        return it.copy_from((event.key, event.value) for event in events)


GRPC = [
    Interface("gRPC Put", _WRITE, Grpc, lambda it: it.write("Put", key=it.key, value=NEW), KEY),
    Interface(
        "gRPC Delete", _WRITE | FREES, Grpc, lambda it: it.write("Delete", key=it.key), NO_KEY
    ),
    Interface("gRPC Batch", _WRITE, Grpc, lambda it: it.batch(it.key, it.other), PAIR),
    Interface(
        "gRPC Batch, with a check",
        _WRITE | CHECKS,
        Grpc,
        lambda it: it.batch(it.key, checks=[messages.Check(key=FIRST, value=BEFORE)]),
        KEY,
    ),
    Interface("gRPC Get", _READ, Grpc, _get),
    Interface("gRPC Scan", _READ | SCANS, Grpc, _scan),
    Interface("gRPC Watch", _FEED, Grpc, lambda it: _watch(it, after=it.trial.start)),
    Interface("gRPC Watch, with a copy", _COPYING_FEED, Grpc, lambda it: _watch(it, snapshot=True)),
]

INTERFACES = [*RESP, *FRAMED, *HTTP, *map(_at_any_node, GRPC)]

WITHOUT_A_CALL = {
    "frame PING": "it is the login, with which each framed call begins",
    "frame REPLICATE": "only servers send it, in the situations with a replica",
    "frame MEET": "only servers send it, in the situations with a cluster",
    **dict.fromkeys(
        ("HTTP livez", "HTTP health", "HTTP readyz", "HTTP page", "HTTP page_file"),
        "it is public, and has nothing of the store",
    ),
    **dict.fromkeys(("HTTP openapi", "HTTP shards"), "it has nothing of the store"),
}
