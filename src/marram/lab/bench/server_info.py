"""Asks a running server for its version and durability, for the report of a load.

It uses INFO and CONFIG over RESP, /v1/stats and /openapi.json over HTTP, and Stats over frames. A
server that does not provide them is reported as "unknown", and is measured anyway.

Threading: the caller's; one connection, closed at the end.
"""

from __future__ import annotations

import http.client
import json
import socket
from base64 import b64encode
from typing import Any

from marram.api.client.tls import connected, context_of, reason
from marram.api.client.url import Target
from marram.errors import ConnectionLost, Error
from marram.foundation.protocol.frames import FrameReply, FrameReplyParser, Op, encode_request
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp_client import ReplyParser, encode_command
from marram.lab.bench.protocols import make_wire
from marram.lab.bench.target import Endpoint

_TIMEOUT_S = 10.0
UNKNOWN = "unknown"


def describe(endpoint: Endpoint) -> dict[str, Any]:
    """Return {"versions": {name: version}, "durability": text}. Raises ConnectionLost."""
    if endpoint.protocol == "grpc":  # the gRPC service has no call for this
        return {"versions": {str(endpoint): UNKNOWN}, "durability": UNKNOWN}
    ask = {"resp": _ask_resp, "http": _ask_http, "frame": _ask_frames}[endpoint.protocol]
    try:
        version, durability = ask(endpoint)
    except (OSError, http.client.HTTPException) as error:
        why = reason(error)
        raise ConnectionLost(f"cannot connect to {endpoint.target.address}: {why}") from error
    except (Error, ValueError, KeyError):
        version = durability = UNKNOWN
    return {"versions": {str(endpoint): version}, "durability": durability}


def _ask_resp(endpoint: Endpoint) -> tuple[str, str]:
    greeting, count = make_wire(endpoint).greeting()
    commands = [[b"INFO"], [b"CONFIG", b"GET", b"append*"]]
    request = greeting + b"".join(map(encode_command, commands))
    replies: list[Any] = []
    parser = ReplyParser()
    with _connected(endpoint.target) as sock:
        sock.sendall(request)
        while len(replies) < count + len(commands):
            replies += parser.feed(_receive(sock))
    info, config = replies[-2:]
    if isinstance(info, ErrorReply) or not isinstance(info, bytes):
        return UNKNOWN, UNKNOWN
    lines = (line.partition(":") for line in info.decode("utf-8", "replace").splitlines())
    facts = {name: text for name, _, text in lines}
    for name in ("marram", "valkey", "redis"):
        if f"{name}_version" in facts:
            version = f"{name} {facts[f'{name}_version']}"
            break
    else:
        version = UNKNOWN
    return version, facts.get("durability") or _append_only(config)


def _append_only(config: Any) -> str:
    if not isinstance(config, list):
        return UNKNOWN
    words = [word.decode() for word in config if isinstance(word, bytes)]
    found = dict(zip(words[::2], words[1::2], strict=False))
    if found.get("appendonly") == "no":
        return "appendonly no"
    return f"appendfsync {found['appendfsync']}" if "appendfsync" in found else UNKNOWN


def _ask_http(endpoint: Endpoint) -> tuple[str, str]:
    target = endpoint.target
    headers = {}
    if target.user or target.current_password():
        login = f"{target.user}:{target.current_password()}".encode()
        headers["Authorization"] = f"Basic {b64encode(login).decode()}"
    connection: http.client.HTTPConnection
    if target.tls is None:
        connection = http.client.HTTPConnection(target.host, target.port, timeout=_TIMEOUT_S)
    else:
        connection = http.client.HTTPSConnection(
            target.host, target.port, timeout=_TIMEOUT_S, context=context_of(target.tls)
        )
    try:
        connection.request("GET", "/v1/stats", headers=headers)
        durability = _durability(connection.getresponse().read())
        connection.request("GET", "/openapi.json", headers=headers)
        return (
            f"marram {json.loads(connection.getresponse().read())['info']['version']}",
            durability,
        )
    finally:
        connection.close()


def _ask_frames(endpoint: Endpoint) -> tuple[str, str]:
    greeting, count = make_wire(endpoint).greeting()
    parser = FrameReplyParser()
    replies: list[FrameReply] = []
    with _connected(endpoint.target) as sock:
        sock.sendall(greeting + encode_request(Op.STATS))
        while len(replies) <= count:
            replies += parser.feed(_receive(sock))
    return "marram, version unknown", _durability(replies[-1].payload)


def _durability(stats: bytes) -> str:
    return str(json.loads(stats)["durability"])


def _connected(target: Target) -> socket.socket:
    return connected(target.host, target.port, target.tls, _TIMEOUT_S)


def _receive(sock: socket.socket) -> bytes:
    data = sock.recv(1 << 16)
    if not data:
        raise ConnectionResetError("the server closed the connection")
    return data
