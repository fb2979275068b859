"""Lists a cluster's shards, and relays requests to one of them or to one node.

The web console may connect only to the server that it came from, so it reaches the keys of other
shards, and the figures of other nodes, through these routes.

* A request is relayed only to a node of the slot map, never to an address that the client names,
  and only to its POST /v1/command, GET /v1/queues or GET /v1/stats, which relay nothing.
* It carries the client's own credentials: the other shard decides what that user may do.
* It is sent once. The next node is tried only if no connection could be made.

Not here: running the commands (command.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections import deque
from typing import Final
from urllib.parse import urlencode

from starlette.responses import Response

from marram.foundation.env.host_port import split_address
from marram.server.listeners.http import queues
from marram.server.listeners.http.api import ONE_SHARD, Api, Request
from marram.server.listeners.http.command import BODY, RESPONSES, until_disconnect
from marram.server.listeners.http.json_pieces import JsonText, Piece
from marram.server.listeners.http.listener import TLS
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import JSON, POSITION_HEADER, JsonResponse
from marram.server.listeners.http.route import ERROR, NamedSchema, Routes, closed_object
from marram.server.listeners.refused import Refused
from marram.server.raft.descriptions import ShardMembers
from marram.server.replication.address import read_addresses

routes: Final = Routes()

_COMMAND_LINE: Final = "POST /v1/command"
_READ_BYTES: Final = 64 << 10  # a response is read in pieces of this size
_CONNECT_S: Final = 3.0
_ANSWER_S: Final = 30.0
_RELAYED_HEADERS: Final = (b"authorization", b"x-marram-")  # prefixes of header names
_RETURNED_HEADERS: Final = (POSITION_HEADER.lower(), "x-marram-primary")
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3}) ")

_SHARD: Final = {
    "id": {"type": "string"},
    "is_own": {"type": "boolean", "description": "This server is one of its nodes."},
    "http": {
        "type": "array",
        "items": {"type": "string"},
        "description": "Where its nodes serve HTTP, the leader first.",
    },
}
_SHARDS: Final = closed_object(
    {"shards": {"type": "array", "items": closed_object(_SHARD, *_SHARD)}}, "shards"
)
_SHARD_PARAMETER: Final = {
    "name": "shard",
    "in": "path",
    "required": True,
    "schema": {"type": "string"},
}
_NO_SUCH_SHARD: Final = ("There is no such shard.", ERROR)


@routes.add(
    "GET",
    "/v1/shards",
    name="shards",
    lists_ack_headers=False,
    summary="Lists the shards that have slots; none outside a cluster.",
    responses={200: ("The shards.", NamedSchema("Shards", _SHARDS))},
)
async def _get_shards(api: Api, request: Request) -> Response:
    found = [
        {"id": shard.group.hex(), "is_own": at == 0, "http": _addresses(shard)}
        for at, shard in enumerate(_shards(api))
        if len(shard.slots)
    ]
    return JsonResponse({"shards": found})


@routes.add(
    "POST",
    "/v1/shards/{shard}/command",
    name="shard_command",
    summary="Relays POST /v1/command to a shard.",
    writes=True,
    relays=True,
    body=BODY,
    parameters=[_SHARD_PARAMETER],
    responses={**RESPONSES, 404: _NO_SUCH_SHARD},
)
async def _post_command(api: Api, request: Request) -> Response:
    shard = _named_shard(api, request)
    body = await api.read_json_bytes(request)
    return await _relay_for(request, shard, _COMMAND_LINE, body)


@routes.add(
    "GET",
    "/v1/shards/{shard}/queues",
    name="shard_queues",
    summary="Relays GET /v1/queues to a shard.",
    relays=True,
    parameters=[_SHARD_PARAMETER, *queues.PARAMETERS],
    responses={**queues.RESPONSES, 404: _NO_SUCH_SHARD},
)
async def _get_queues(api: Api, request: Request) -> Response:
    line = f"GET /v1/queues?{urlencode(read_query(request))}"
    return await _relay_for(request, _named_shard(api, request), line, deque())


@routes.add(
    "GET",
    "/v1/nodes/{node}/stats",
    name="node_stats",
    summary="Relays GET /v1/stats to a node of the cluster.",
    relays=True,
    permission=b"info",
    lists_ack_headers=False,
    parameters=[{**_SHARD_PARAMETER, "name": "node"}],
    responses={200: ("Statistics.", {"type": "object"}), 404: ("There is no such node.", ERROR)},
)
async def _get_node_stats(api: Api, request: Request) -> Response:
    for shard in _shards(api):
        if named := [each for each in shard.members if each.node == request.path_params["node"]]:
            return await _relay_for(
                request, shard._replace(members=named), "GET /v1/stats", deque()
            )
    raise Refused(404, "not_found", "there is no such node; CLUSTER STATUS lists their ids")


def _named_shard(api: Api, request: Request) -> ShardMembers:
    shard_id = request.path_params["shard"]
    shard = next((each for each in _shards(api) if each.group.hex() == shard_id), None)
    if shard is None:
        raise Refused(404, "not_found", "there is no such shard; see GET /v1/shards")
    return shard


def _shards(api: Api) -> list[ShardMembers]:
    return [] if api.member is None else api.member.figures.shards()


def _addresses(shard: ShardMembers) -> list[str]:
    found = [read_addresses(member.address).get("http") for member in shard.members]
    return [address for address in found if address]


async def _relay_for(
    request: Request, shard: ShardMembers, line: str, body: deque[bytes]
) -> Response:
    """Relay a request with the client's credentials, for as long as the client waits."""
    headers = [pair for pair in request.headers.raw if pair[0].startswith(_RELAYED_HEADERS)]
    tls = request.scope[TLS]
    relay = _relay(shard, headers, body, None if tls is None else tls.link, line)
    return await until_disconnect(request, relay)


async def _relay(
    shard: ShardMembers,
    headers: list[tuple[bytes, bytes]],
    body: deque[bytes],
    tls: ssl.SSLContext | None,
    line: str = _COMMAND_LINE,
) -> Response:
    """Return the response of the shard's first node that accepts a connection. Raises Refused.

    body: its chunks. They are removed once the transport has them.
    line: the method and the target of the request.
    """
    name, why = f"shard {shard.group.hex()[:8]}", "none of its nodes serves HTTP; see --http-port"
    for address in _addresses(shard):
        try:
            async with asyncio.timeout(_CONNECT_S):
                reader, writer = await asyncio.open_connection(*split_address(address), ssl=tls)
        except OSError as error:
            why = f"{address}: {str(error) or 'timed out'}"
            continue
        try:
            head = _head(line, address, headers, sum(map(len, body)))
            # Leave out empty chunks. From Python 3.12 on, an empty last chunk would keep the loop
            # busy until the response arrives.
            writer.writelines([head, *filter(None, body)])
            body.clear()
            async with asyncio.timeout(_ANSWER_S):
                response = await _read_response(reader)
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError):
            message = f"{name} did not answer at {address}"
            if line != _COMMAND_LINE:
                raise Refused(503, "not_ready", message) from None
            message += "; the commands may or may not have run"
            raise Refused(500, "outcome_unknown", message) from None
        finally:
            writer.transport.abort()
        # Don't pass a 401 on: the client would conclude that its login to this server has failed.
        if response.status_code == 401:
            message = f"{name} does not accept this login; see `marram cluster status`"
            raise Refused(403, "forbidden", message)
        return response
    raise Refused(503, "not_ready", f"{name} cannot be reached: {why}")


def _head(line: str, address: str, headers: list[tuple[bytes, bytes]], size_bytes: int) -> bytes:
    start = (
        f"{line} HTTP/1.1\r\nHost: {address}\r\n{ONE_SHARD}: 1\r\n"
        f"Content-Type: {JSON}\r\nContent-Length: {size_bytes}\r\n"
    )
    return start.encode() + b"".join(b"%b: %b\r\n" % pair for pair in headers) + b"\r\n"


async def _read_response(reader: asyncio.StreamReader) -> Response:
    """Read a response of marram, which always states its length. Raises ValueError, EOFError."""
    head = await reader.readuntil(b"\r\n\r\n")
    status = _STATUS_LINE.match(head)
    if status is None:
        raise ValueError("the other node's response is not HTTP")
    lines = [line.partition(": ") for line in head.decode("latin-1").split("\r\n")]
    headers = {name.lower(): value for name, _, value in lines}
    size_bytes = int(headers.get("content-length", ""))
    pieces: list[Piece] = [
        await reader.readexactly(min(_READ_BYTES, size_bytes - start))
        for start in range(0, size_bytes, _READ_BYTES)
    ]
    returned = {name: headers[name] for name in _RETURNED_HEADERS if name in headers}
    return JsonResponse(JsonText(pieces), int(status[1]), returned)
