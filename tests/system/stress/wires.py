"""The operations in each protocol of a server; see operations.py. A face may lack some.

Errors are raised as marram's own, so that writers treat all faces alike.
"""

from __future__ import annotations

import base64
import json
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import marram
from marram.foundation.arguments import WRITE_LOCKED
from tests.system.e2e.process import Replies, command
from tests.system.stress.handles import LONG_TTL_S
from tests.system.stress.operations import TIMED_FIELD
from tests.system.stress.processes import until

PORTS = ("resp", "http", "frame", "grpc")
"""The order of a server's consecutive ports."""

_ERRORS = {
    "OUTCOMEUNKNOWN": marram.OutcomeUnknown,
    "outcome_unknown": marram.OutcomeUnknown,
    "OOM": marram.StoreFull,
    "MISCONF": marram.StoreFull,
    "store_full": marram.StoreFull,
    "NOREPLICAS": marram.NoReplicas,
    "no_replicas": marram.NoReplicas,
    **dict.fromkeys(
        (
            "READONLY",
            "CLUSTERDOWN",
            "TRYAGAIN",
            "MOVED",
            "MASTERDOWN",
            "LOADING",
            "UNBLOCKED",
            "read_only",
            "no_leader",
            "not_ready",
            "loading",
            "stopping",
            "ended",
        ),
        marram.NotLeader,
    ),
}


class Address(NamedTuple):
    """A server. port: its first. certificate: a PEM file with a key, its owner and its signer."""

    host: str
    port: int
    password: str
    certificate: str

    def port_of(self, protocol: str) -> int:
        return self.port + PORTS.index(protocol)

    def tls(self) -> Any:
        import ssl

        context = ssl.create_default_context(cafile=self.certificate)
        context.load_cert_chain(self.certificate)
        return context

    def connect(self, protocol: str) -> socket.socket:
        connection = socket.create_connection((self.host, self.port_of(protocol)))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.certificate:
            return self.tls().wrap_socket(connection, server_hostname=self.host)
        return connection


def _error(code: str, message: object) -> Exception:
    if WRITE_LOCKED in str(message):  # its code is LOCKED, EXECABORT or busy
        return marram.Locked(str(message))
    if str(message).startswith("ERR the server is stopping"):  # a script that had not written yet
        return marram.NotLeader(str(message))
    if code.upper() == "BUSY":
        return marram.ServerError(f"BUSY {message}")
    return _ERRORS.get(code, AssertionError)(f"{code}: {message}")


def _checked(reply: Any) -> Any:
    if isinstance(reply, Exception):
        raise _error(str(reply).split()[0], reply)
    return reply


def _flat(pairs: Iterable[tuple[Any, Any]]) -> list[Any]:
    return list(chain.from_iterable(pairs))


class Resp:
    """Redis's commands. It follows a cluster's redirections."""

    def __init__(self, address: Address, keyspace: int = 0) -> None:
        self._address, self._keyspace = address, keyspace
        self._connect()

    def _connect(self) -> None:
        self.socket = self._address.connect("resp")
        self._replies = Replies(self.socket)
        if self._address.password:
            _checked(self._exchange([b"AUTH", self._address.password.encode()])[0])
        if self._keyspace:
            _checked(self._exchange([b"SELECT", b"%d" % self._keyspace])[0])

    def close(self) -> None:
        self.socket.close()

    def ask(self, *words: bytes | float | str) -> Any:
        """Run a command, whose second word is its key if it has one."""
        encoded = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        for _ in range(20):
            (reply,) = until("the slot to arrive", lambda: self._unless_moving(encoded))
            if not (isinstance(reply, Exception) and str(reply).startswith("MOVED")):
                break
            self.close()
            self._address = self._address._replace(port=int(str(reply).rpartition(":")[2]))
            self._connect()
        return _checked(reply)

    def _unless_moving(self, words: list[bytes]) -> list[Any]:
        """[the reply], or [] while its slot is between two shards (docs/shards.md)."""
        reply = self._run(words)
        is_moving = isinstance(reply, Exception) and str(reply).startswith("TRYAGAIN the slot")
        return [] if is_moving else [reply]

    def _run(self, words: list[bytes]) -> Any:
        return self._exchange(words)[0]

    def _exchange(self, *commands: list[bytes]) -> list[Any]:
        self.socket.sendall(b"".join(command(*words) for words in commands))
        return [self._replies.read() for _ in commands]

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        self.ask("SET", key, value, *(("EX", LONG_TTL_S) if expires else ()))

    def get(self, key: bytes) -> bytes | None:
        return self.ask("GET", key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return self.ask("MGET", *keys)

    def delete(self, key: bytes) -> None:
        self.ask("DEL", key)

    def pop(self, key: bytes) -> bytes | None:
        return self.ask("GETDEL", key)

    def put_many(self, items: dict[bytes, bytes]) -> None:
        self.ask("MSET", *_flat(items.items()))

    def increment(self, key: bytes, by: int) -> int:
        return self.ask("INCRBY", key, by)

    def append(self, key: bytes, more: bytes) -> int:
        return self.ask("APPEND", key, more)

    def set_range(self, key: bytes, offset: int, part: bytes) -> int:
        return self.ask("SETRANGE", key, offset, part)

    def expire(self, key: bytes) -> bool:
        return self.ask("EXPIRE", key, LONG_TTL_S) == 1

    def persist(self, key: bytes) -> bool:
        return self.ask("PERSIST", key) == 1

    def rename(self, source: bytes, target: bytes) -> bool:
        return self.ask("EXISTS", source) == 1 and self.ask("RENAME", source, target) == b"OK"

    def copy(self, source: bytes, target: bytes) -> bool:
        dumped = self.ask("DUMP", source)
        return dumped is not None and self.ask("RESTORE", target, 0, dumped, "REPLACE") == b"OK"

    def read(self, key: bytes, kind: str) -> Any:
        if kind == "list":
            return self.ask("LRANGE", key, 0, -1) or None
        if kind == "set":
            return set(self.ask("SMEMBERS", key)) or None
        if kind == "hash":
            flat = self.ask("HGETALL", key)
            return dict(zip(flat[::2], flat[1::2], strict=True)) or None
        flat = self.ask("ZRANGE", key, 0, -1, "WITHSCORES")
        return dict(zip(flat[::2], map(float, flat[1::2]), strict=True)) or None

    def hash_update(self, key: bytes, items: dict[bytes, bytes]) -> None:
        self.ask("HSET", key, *_flat(items.items()))

    def hash_delete(self, key: bytes, names: list[bytes]) -> int:
        return self.ask("HDEL", key, *names)

    def hash_expire(self, key: bytes) -> bool:
        return self.ask("HEXPIRE", key, LONG_TTL_S, "FIELDS", 1, TIMED_FIELD) == [1]

    def list_extend(self, key: bytes, values: list[bytes], at_head: bool) -> None:
        self.ask("LPUSH" if at_head else "RPUSH", key, *values)

    def list_pop(self, key: bytes, at_head: bool) -> bytes | None:
        return self.ask("LPOP" if at_head else "RPOP", key)

    def list_trim(self, key: bytes, start: int, stop: int) -> None:
        self.ask("LTRIM", key, start, stop - 1)

    def set_update(self, key: bytes, names: list[bytes]) -> int:
        return self.ask("SADD", key, *names)

    def set_delete(self, key: bytes, names: list[bytes]) -> int:
        return self.ask("SREM", key, *names)

    def zset_update(self, key: bytes, scores: dict[bytes, float]) -> None:
        self.ask("ZADD", key, *_flat((score, name) for name, score in scores.items()))

    def zset_pop(self, key: bytes) -> bytes | None:
        return (self.ask("ZPOPMIN", key) or [None])[0]

    def stream_add(self, key: bytes, number: int, value: bytes) -> None:
        self.ask("XADD", key, f"{number}-0", "field", value)

    def stream_read(self, key: bytes) -> list[tuple[int, bytes]]:
        return [(int(id_[:-2]), value) for id_, (_, value) in self.ask("XRANGE", key, "-", "+")]


class Multi(Resp):
    """Each command in a transaction, sent as one pipeline."""

    def _run(self, words: list[bytes]) -> Any:
        _, queued, replies = self._exchange([b"MULTI"], words, [b"EXEC"])
        if isinstance(queued, Exception) and not str(replies).startswith("OUTCOMEUNKNOWN"):
            return queued
        if not isinstance(replies, Exception):
            return replies[0]
        # As in Redis, this comes before the reason if the store has filled since it was queued.
        return Exception(str(replies).removeprefix("EXECABORT Transaction discarded because of: "))


class Lua(Resp):
    """Each command in a script, unless it has more words than Lua can unpack."""

    def _run(self, words: list[bytes]) -> Any:
        script = [b"EVAL", b"return redis.pcall(unpack(ARGV))", b"1", words[1]]
        return super()._run(script + words if len(words) < 5000 else words)


class Frames:
    """The framed protocol, which has only keyspace 0."""

    def __init__(self, address: Address) -> None:
        self._socket = address.connect("frame")
        self._replies = self._socket.makefile("rb")
        if address.password:
            self._ask(5, address.password.encode())

    def close(self) -> None:
        self._socket.close()

    def get(self, key: bytes) -> bytes | None:
        return self._ask(1, key)

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        if expires:
            raise NotImplementedError
        self._ask(2, key, value)

    def delete(self, key: bytes) -> None:
        self._ask(4, key)

    def _ask(self, op: int, key: bytes, value: bytes = b"") -> bytes | None:
        head = struct.pack("<IBII", 9 + len(key) + len(value), op, len(key), len(value))
        self._socket.sendall(head + key + value)
        size = int.from_bytes(self._replies.read(4), "little")
        reply = self._replies.read(size)
        if len(reply) < max(size, 5):
            raise EOFError
        if reply[0] == 2:
            _checked(Exception(reply[9:].decode()))
        return None if reply[0] == 1 else reply[5:]


class _Batches:
    """What HTTP and gRPC do by a batch with checks. They have only keyspace 0."""

    def commit(self, checks: dict[bytes, Any], writes: dict[bytes, Any]) -> bool:
        raise NotImplementedError

    def batch(self, writes: dict[bytes, Any]) -> None:
        self.commit({}, writes)

    put_many = batch

    def compare_and_set(self, key: bytes, expected: bytes | None, new: bytes) -> bool:
        return self.commit({key: expected}, {key: new})

    def commit_if(self, key: bytes, expected: bytes | None, writes: dict[bytes, Any]) -> bool:
        return self.commit({key: expected}, writes)


def _text(data: bytes | None) -> str | None:
    return None if data is None else base64.b64encode(data).decode()


class Http(_Batches):
    """HTTP and JSON."""

    def __init__(self, address: Address) -> None:
        import http.client

        self._connection = http.client.HTTPConnection(address.host, address.port_of("http"))
        self._connection.sock = address.connect("http")
        self._connection.auto_open = False
        self._cut_short = http.client.HTTPException
        self._headers = {"Content-Type": "application/json"}
        if address.password:
            self._headers["Authorization"] = f"Bearer {address.password}"

    def close(self) -> None:
        self._connection.close()

    def get(self, key: bytes) -> bytes | None:
        found = self._ask("GET", f"/v1/kv/{quote(key, '')}")
        return found and base64.b64decode(found["value"])

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        body = {"value": _text(value)} | ({"ttl": LONG_TTL_S} if expires else {})
        self._ask("PUT", f"/v1/kv/{quote(key, '')}", body)

    def delete(self, key: bytes) -> None:
        self._ask("DELETE", f"/v1/kv/{quote(key, '')}")

    def commit(self, checks: dict[bytes, Any], writes: dict[bytes, Any]) -> bool:
        ops = [
            {"op": "check", "key_base64": _text(k), "value": _text(v)} for k, v in checks.items()
        ]
        for key, value in writes.items():
            change = {"op": "delete"} if value is None else {"op": "put", "value": _text(value)}
            ops.append(change | {"key_base64": _text(key)})
        return self._ask("POST", "/v1/batch", {"ops": ops}) is not None

    def scan(self, start: bytes, stop: bytes, reverse: bool, limit: int) -> list[Any]:
        query = {"start": start, "end": stop, "reverse": str(reverse).lower(), "limit": limit}
        rows: list[tuple[bytes, bytes]] = []
        while len(rows) < limit and query.get("cursor", "") is not None:
            page = self._ask("GET", f"/v1/kv?{urlencode(query, quote_via=quote)}")
            for item in page["items"]:
                key = (
                    item["key"].encode() if "key" in item else base64.b64decode(item["key_base64"])
                )
                rows.append((key, base64.b64decode(item["value"])))
            query["cursor"] = page["cursor"]
        return rows[:limit]

    def watch(self, prefix: bytes, after: str) -> Iterator[tuple[str, bytes, bytes]]:
        """The position, key and value of each put."""
        query, position = {"prefix": prefix, "after": after}, ""
        try:
            self._connection.request("GET", f"/v1/watch?{urlencode(query)}", None, self._headers)
            with self._connection.getresponse() as response:
                if response.status != 200:
                    raise _error((answer := json.load(response))["error"]["code"], answer)
                for line in response:
                    name, _, text = line.decode().strip().partition(": ")
                    if name == "id":
                        position = text
                    elif name == "data" and "error" in (event := json.loads(text)):
                        raise _error(event["error"]["code"], event)
                    elif name == "data" and event["kind"] == "put":
                        yield position, event["key"].encode(), base64.b64decode(event["value"])
        except self._cut_short as error:
            raise EOFError from error

    def _ask(self, method: str, path: str, body: object = None) -> Any:
        """The answer; None for a missing key or a failed check."""
        try:
            self._connection.request(method, path, body and json.dumps(body), self._headers)
            answer = json.loads(self._connection.getresponse().read())
        except self._cut_short as error:
            raise EOFError from error
        code = answer.get("error", {}).get("code")
        if code not in (None, "not_found", "check_failed"):
            raise _error(code, answer)
        return None if code else answer


class Grpc(_Batches):
    """gRPC."""

    def __init__(self, address: Address) -> None:
        import grpc

        from marram.grpc import marram_pb2, marram_pb2_grpc

        where = f"{address.host}:{address.port_of('grpc')}"
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
        options.append(("grpc.use_local_subchannel_pool", 1))  # no back-off from an earlier channel
        if address.certificate:
            pem = Path(address.certificate).read_bytes()
            own = pem[: pem.rindex(b"-----BEGIN CERTIFICATE")]
            credentials = grpc.ssl_channel_credentials(pem, own, own)
            self._channel = grpc.secure_channel(where, credentials, options)
        else:
            self._channel = grpc.insecure_channel(where, options)
        self._stub, self._messages = marram_pb2_grpc.KVStub(self._channel), marram_pb2
        self._login = [("authorization", f"Bearer {address.password}")] if address.password else []
        self._failed = grpc.RpcError

    def close(self) -> None:
        self._channel.close()

    def get(self, key: bytes) -> bytes | None:
        reply = self._ask("Get", key=key)
        return reply.value if reply.found else None

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        self._ask("Put", key=key, value=value, ttl_ms=expires * LONG_TTL_S * 1000)

    def delete(self, key: bytes) -> None:
        self._ask("Delete", key=key)

    def commit(self, checks: dict[bytes, Any], writes: dict[bytes, Any]) -> bool:
        expected = [
            {"key": key} | ({"exists": False} if value is None else {"value": value})
            for key, value in checks.items()
        ]
        changes = [
            {"delete": {"key": key}} if value is None else {"put": {"key": key, "value": value}}
            for key, value in writes.items()
        ]
        return self._ask("Batch", checks=expected, changes=changes).committed

    def scan(self, start: bytes, stop: bytes, reverse: bool, limit: int) -> list[Any]:
        entries = self._ask("Scan", start=start, stop=stop, reverse=reverse, limit=limit)
        return [(entry.key, entry.value) for entry in entries]

    def watch(self, prefix: bytes, after: str) -> Iterator[tuple[str, bytes, bytes]]:
        """As for HTTP."""
        with self._calling("Watch", prefix=prefix, after=after) as events:
            yield from ((it.position, it.key, it.value) for it in events if it.kind == it.PUT)

    def _ask(self, method: str, **fields: Any) -> Any:
        with self._calling(method, **fields) as reply:
            return list(reply) if method == "Scan" else reply

    @contextmanager
    def _calling(self, method: str, **fields: Any) -> Iterator[Any]:
        request = getattr(self._messages, f"{method}Request")(**fields)
        try:
            yield getattr(self._stub, method)(request, metadata=self._login)
        except self._failed as error:
            code = dict(error.trailing_metadata() or ()).get("x-marram-error")
            raise _error(code or "outcome_unknown", error) from None


FACES: dict[str, type[Any]] = {
    "resp": Resp,
    "multi": Multi,
    "lua": Lua,
    "frames": Frames,
    "http": Http,
    "grpc": Grpc,
}
