"""HTTP + JSON: a starlette application over the same node that RESP uses.

Owns routes, status codes and what an answer looks like; not bodies (http_json.py), not who may ask
(http_access.py), not connections (http_wire.py), not what a command does (the node).

U1  a key is one path segment, percent-decoded exactly once to bytes, whatever the bytes.
U2  a request that is refused has changed nothing; nothing is changed by GET or HEAD.
U3  no answer reveals what is not committed yet; a write's answer names its position.
U4  a body is read up to its limit and no further, whatever its headers say.

ROUTES is the one table: starlette's routes and the OpenAPI document are made from it.

Threading: the event loop's; a request is a coroutine that awaits its body and its commit.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route as StarletteRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from marram.foundation.protocol.replies import NULL_ARRAY
from marram.server.commit import Committer
from marram.server.config import ServerConfig
from marram.server.listeners.ack_headers import read_ack_headers
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http.access import Access
from marram.server.listeners.http.bodies import (
    Commands,
    Limits,
    key_members,
    read_batch,
    read_commands,
    read_nothing,
    read_put,
    text_of,
    value_members,
)
from marram.server.listeners.http.console import get_page, get_page_file
from marram.server.listeners.http.listener import CONNECTED, SILENT
from marram.server.listeners.http.query import (
    Range,
    read_after,
    read_encoding,
    read_key,
    read_no_parameters,
    read_range,
)
from marram.server.listeners.http.replies import error_members, json_of
from marram.server.listeners.http.watch import get_watch
from marram.server.listeners.operations import Check, commitif
from marram.server.listeners.refused import Refused, bad_request
from marram.server.node.node import Node
from marram.server.recent import EVERY_S, Recent
from marram.storage.store.store import Store

JSON: Final = "application/json"
POSITION_HEADER: Final = "X-Marram-Position"

_SAFE: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}

Handler = Callable[["Api", Request], Awaitable[Response]]


@dataclass(frozen=True, slots=True)
class Route:
    """One row of the table.

    open: answered without a password, for those who only ask whether the server is alive.
    parameters: its query has any; run() reads them. tells: of a route that runs no command, the one
    that tells the same: who may not run that one may not ask this.
    """

    method: str
    path: str
    run: Handler
    name: str
    summary: str
    writes: bool = False
    open: bool = False
    parameters: bool = False
    tells: bytes = b""


class Api:
    """What the handlers share. figures: STATS; ready: why requests are not taken, or None."""

    metrics: Callable[[], bytes]
    """The Prometheus text; set before the first request."""

    def __init__(
        self,
        node: Node,
        store: Store,
        committer: Committer,
        config: ServerConfig,
        *,
        figures: Callable[[], dict[str, Any]],
        ready: Callable[[], str | None],
        recent: Recent,
    ) -> None:
        self.store = store
        self.calls: Calls = Calls("http", node, committer)
        self.access: Access = Access(config)
        self.limits: Limits = Limits(config.max_key_bytes, config.max_value_bytes)
        self.max_body_bytes: int = config.http_max_body_bytes
        self.figures = figures
        self.ready = ready
        self.recent = recent
        self.requests: dict[tuple[str, int], int] = {}  # answered, by (route's name, status)

    def application(self) -> ASGIApp:
        """The ASGI application."""
        paths: dict[str, dict[str, Route]] = {}
        for route in ROUTES:
            paths.setdefault(route.path, {})[route.method] = route
        # One starlette route a path, so that a 405 names all the methods there are.
        routes = [
            StarletteRoute(path, self._endpoint(by_method), methods=list(by_method))
            for path, by_method in paths.items()
        ]
        starlette = Starlette(
            routes=routes, exception_handlers={HTTPException: _no_route, Exception: _internal}
        )

        async def application(scope: Scope, receive: Receive, send: Send) -> None:
            # Routes see the path as it was sent: what a key's escapes stand for, a line end for
            # instance, must not decide where a request goes (U1).
            scope["path"] = scope["raw_path"].decode("ascii")
            await starlette(scope, receive, send)

        return application

    # -- running commands --------------------------------------------------------------------------

    def open(self, request: Request) -> AbstractContextManager[Call]:
        """A request that has passed the checks."""
        client = request.client
        where, at = (
            f"{end[0]}:{end[1]}" if end else "?:0" for end in (client, request.scope["server"])
        )
        state = request.state
        return self.calls.open(
            request.scope["client"],
            where,
            at,
            state.ack_headers,
            state.user,
            request.scope[CONNECTED],
        )

    async def run(self, request: Request, *args: bytes) -> tuple[Any, int]:
        """Run one command: its reply once it may be told, and the position it waited for.

        Raises Refused.
        """
        with self.open(request) as call:
            (reply,) = await call.execute(list(args))
        await self.calls.wait_committed(call, reply)
        return reply, call.position

    def position_header(self, position: int) -> dict[str, str]:
        """Names where a write is in the commit order."""
        return {POSITION_HEADER: str(self.store.position_at(position))}

    # -- private -----------------------------------------------------------------------------------

    def _endpoint(self, routes: dict[str, Route]) -> Callable[[Request], Awaitable[Response]]:
        async def answer(request: Request) -> Response:
            route = routes["GET" if request.method == "HEAD" else request.method]
            try:
                response = await self._answer(route, request)
            except Refused as error:
                response = _refusal(error)
            except ClientDisconnect:
                response = Response(status_code=400)  # it goes nowhere
            key = (route.name, response.status_code)
            self.requests[key] = self.requests.get(key, 0) + 1
            return response

        return answer

    async def _answer(self, route: Route, request: Request) -> Response:
        self.access.check_host(request)
        if not route.open:
            user = self.calls.log_in(request.headers.get("authorization"))
            request.state.user = user
            if route.tells:
                self.calls.check_permission(user, route.tells)
        if route.writes:
            self.access.check_origin(request)
        if not route.parameters:
            read_no_parameters(request)
        ack_headers = read_ack_headers(request.headers.getlist, writes=route.writes)
        request.state.ack_headers = ack_headers
        await self.calls.wait_for_position(ack_headers)
        return await route.run(self, request)


# -- the handlers ----------------------------------------------------------------------------------


async def get_health(api: Api, request: Request) -> Response:
    """The server answers."""
    return _answer({"ok": True})


async def get_ready(api: Api, request: Request) -> Response:
    """The server takes reads and writes."""
    why_not = api.ready()
    if why_not is not None:
        raise Refused(503, "not_ready", why_not)
    return _answer({"ok": True})


async def get_key(api: Api, request: Request) -> Response:
    """The value of a key."""
    key = read_key(request, api.limits)
    encoding = read_encoding(request)
    value, _ = await api.run(request, b"GET", key)
    if value is None:
        raise Refused(404, "not_found", "the key is not in the store")
    # Put together by hand: a value may be large, and base64 needs no escaping.
    head = json.dumps(key_members(key)).encode()[:-1]
    if encoding == "utf-8":
        text = json.dumps(text_of(value)).encode()
    else:
        text = b'"' + base64.b64encode(value) + b'"'
    body = head + b', "value": ' + text + b', "encoding": "' + encoding.encode() + b'"}'
    return Response(body, media_type=JSON, headers=_SAFE)


async def put_key(api: Api, request: Request) -> Response:
    """Store a value."""
    key = read_key(request, api.limits)
    put = read_put(await read_body(request, api.max_body_bytes), key, api.limits)
    ttl = () if put.ttl_ms is None else (b"PX", b"%d" % put.ttl_ms)
    _, position = await api.run(request, b"SET", key, put.value, *ttl)
    return _answer({"ok": True}, headers=api.position_header(position))


async def delete_key(api: Api, request: Request) -> Response:
    """Remove a key, if it is there."""
    key = read_key(request, api.limits)
    await read_no_body(request, api.max_body_bytes)
    _, position = await api.run(request, b"DEL", key)
    # Where nothing was there to delete the answer depends on what is newest.
    return _answer({"ok": True}, headers=api.position_header(position or api.store.committed))


async def get_range(api: Api, request: Request) -> Response:
    """Keys and values of a range, a page at a time, in the order of keys."""
    wanted = read_range(request)
    if wanted.empty:
        return _answer({"items": [], "cursor": None})
    cursor = None
    with api.open(request) as call:
        (flat,) = await call.execute(_scanrange(wanted, wanted.limit))
        if isinstance(flat, list) and flat:
            # A page may be short and not the last: ask whether there is more, nothing between.
            rest = wanted.after(flat[-2])
            more = [] if rest.empty else await call.execute(_scanrange(rest, 1))
            cursor = rest.cursor() if more and more[0] else None
    await api.calls.wait_committed(call, flat)
    items = [
        {**key_members(key), **value_members(value, wanted.encoding)}
        for key, value in zip(flat[::2], flat[1::2], strict=True)
    ]
    return _answer({"items": items, "cursor": cursor})


async def post_batch(api: Api, request: Request) -> Response:
    """Check and change several keys: all of it, or nothing."""
    ops = read_batch(await read_body(request, api.max_body_bytes), api.limits)
    if not ops:
        return _answer({"ok": True}, headers=api.position_header(api.store.committed))
    failed: int | None = None
    with api.open(request) as call:
        commit = commitif(ops, api.store.clock.wall_ms())
        (reply,) = await call.execute(commit)
        checks = [(at, op) for at, op in enumerate(ops) if isinstance(op, Check)]
        while reply == 0 and failed is None:
            # Ask the checks again one by one to say which one it was. Where they were held back
            # meanwhile, all may hold by now: then the batch has its chance again.
            verdicts = await call.execute(*[commitif([op], 0) for _, op in checks])
            if 0 in verdicts:
                failed = checks[verdicts.index(0)][0]
            else:
                (reply,) = await call.execute(commit)
    await api.calls.wait_committed(call, reply)
    if failed is not None:
        message = f"ops[{failed}] does not hold; nothing was changed"
        raise Refused(409, "check_failed", message, fields={"op": failed})
    return _answer({"ok": True}, headers=api.position_header(call.position or api.store.committed))


async def post_command(api: Api, request: Request) -> Response:
    """Run any command, or several one after the other."""
    asked = read_commands(await read_body(request, api.max_body_bytes), api.limits)
    for args in [*asked.commands, *[check.command for check in asked.checks]]:
        if args[0].lower() in _ENDLESS:
            name = args[0].decode().upper()
            raise bad_request(f"{name} answers on and on: use GET /v1/watch, or Redis's protocol")
    with api.open(request) as call:
        if asked.database:
            (selected,) = await call.execute([b"SELECT", b"%d" % asked.database])
            api.calls.raise_for(selected)
        work = _checked(api, call, asked) if asked.checks else call.execute(*asked.commands)
        replies = await _while_there(request, work)
    await api.calls.wait_committed(call, replies[0] if asked.is_one else None)
    told = [json_of(reply, api.calls.refusal_of) for reply in replies]
    body = {"reply": told[0]} if asked.is_one else {"replies": told}
    return _answer(body, headers=api.position_header(call.position or api.store.committed))


async def post_checkpoint(api: Api, request: Request) -> Response:
    """Write a checkpoint and drop the log before it."""
    await read_no_body(request, api.max_body_bytes)
    await api.run(request, b"CHECKPOINT")
    return _answer({"ok": True})


async def post_compact(api: Api, request: Request) -> Response:
    """Take out of the tables what is of no use any more."""
    await read_no_body(request, api.max_body_bytes)
    reply, _ = await api.run(request, b"COMPACT")
    return _answer({"ok": True, "engine": api.store.engine.name, "message": reply.text})


async def get_stats(api: Api, request: Request) -> Response:
    """Figures about the store and the server."""
    return _answer(api.figures())


async def get_recent(api: Api, request: Request) -> Response:
    """What the server did lately."""
    return _answer({"every_s": EVERY_S, "samples": api.recent.since(read_after(request))})


async def get_metrics(api: Api, request: Request) -> Response:
    """The same for Prometheus."""
    media_type = "text/plain; version=0.0.4; charset=utf-8"
    return Response(api.metrics(), headers=_SAFE, media_type=media_type)


async def get_openapi(api: Api, request: Request) -> Response:
    """This API, described for machines."""
    from marram.server.listeners.http.openapi import document

    return _answer(document(ROUTES, api.limits))


ROUTES: Final[tuple[Route, ...]] = (
    Route("GET", "/v1/health", get_health, "health", "Says that the server answers.", open=True),
    Route(
        "GET", "/v1/kv", get_range, "scan", "Gives keys and values of a range, page by page.",
        parameters=True,
    ),
    Route(
        "GET", "/v1/kv/{key:path}", get_key, "get", "Gives the value of a key.", parameters=True
    ),
    Route("PUT", "/v1/kv/{key:path}", put_key, "put", "Stores a value.", writes=True),
    Route(
        "DELETE", "/v1/kv/{key:path}", delete_key, "delete", "Removes a key, if it is there.",
        writes=True,
    ),
    Route(
        "POST", "/v1/batch", post_batch, "batch",
        "Checks and changes several keys: all of it, or nothing.", writes=True,
    ),
    Route(
        "POST", "/v1/command", post_command, "command",
        "Runs any command of Redis's protocol, or several one after the other.", writes=True,
    ),
    Route(
        "POST", "/v1/checkpoint", post_checkpoint, "checkpoint",
        "Writes a checkpoint and drops the log before it.", writes=True,
    ),
    Route(
        "POST", "/v1/compact", post_compact, "compact",
        "Takes out of the tables what is of no use any more; makes a checkpoint where there are "
        "none.", writes=True,
    ),
    Route(
        "GET", "/v1/watch", get_watch, "watch",
        "Tells of changes as they are committed, as server-sent events.", parameters=True,
    ),
    Route(
        "GET", "/v1/stats", get_stats, "stats", "Gives figures about the store and the server.",
        tells=b"info",
    ),
    Route(
        "GET", "/v1/recent", get_recent, "recent",
        "Gives rates, latencies and sizes of the last half an hour.", parameters=True,
        tells=b"info",
    ),
    Route("GET", "/livez", get_health, "livez", "Says that the process answers.", open=True),
    Route(
        "GET", "/readyz", get_ready, "readyz", "Says whether reads and writes are taken.",
        open=True,
    ),
    Route(
        "GET", "/metrics", get_metrics, "metrics", "Gives figures in Prometheus's text format.",
        tells=b"info",
    ),
    Route("GET", "/openapi.json", get_openapi, "openapi", "Describes this API."),
    Route("GET", "/", get_page, "page", "Gives the page for people with a browser.", open=True),
    Route("GET", "/page/{file}", get_page_file, "page_file", "Gives a file of it.", open=True),
)  # fmt: skip


# -- commands --------------------------------------------------------------------------------------

_ENDLESS: Final = {
    b"subscribe", b"psubscribe", b"ssubscribe", b"monitor", b"sync", b"psync",
}  # fmt: skip
_ENDS: Final = {b"exec", b"discard", b"reset", b"quit"}  # of a transaction


async def _checked(api: Api, call: Call, asked: Commands) -> list[Any]:
    """Run commands as one transaction, if what is checked still holds. Raises Refused."""
    calls = api.calls
    reads = [check.command for check in asked.checks]
    for at, args in enumerate(reads):
        if not calls.is_read_only(args):
            raise bad_request(f"checks[{at}]: a check is a command that only reads")
    for at, args in enumerate(asked.commands):
        if args[0].lower() in _ENDS:
            raise bad_request(f"commands[{at}]: with 'checks' the commands are one transaction")
    keys = list(dict.fromkeys(key for args in reads for key in calls.keys_of(args)))
    watched, *found = await call.execute([b"WATCH", *keys] if keys else [b"PING"], *reads)
    calls.raise_for(watched)
    for at, (check, reply) in enumerate(zip(asked.checks, found, strict=True)):
        calls.raise_for(reply)
        if json_of(reply, calls.refusal_of) != check.reply:
            await calls.wait_committed(call, reply)  # the refusal reveals something of it
            message = f"checks[{at}] does not hold; nothing was changed"
            raise Refused(409, "check_failed", message, fields={"op": at})
    _, *queued, replies = await call.execute([b"MULTI"], *asked.commands, [b"EXEC"])
    for reply in queued:
        calls.raise_for(reply)
    calls.raise_for(replies)
    if replies is NULL_ARRAY:
        raise Refused(409, "check_failed", "a key was changed meanwhile; nothing was changed")
    return list(replies)


async def _while_there(request: Request, work: Coroutine[Any, Any, list[Any]]) -> list[Any]:
    """What `work` gives. Raises ClientDisconnect: it would wait on, and maybe nobody with it.

    Else BLPOP would take an element for a client that left.
    """
    tasks = [asyncio.ensure_future(each) for each in (work, request.scope[SILENT].wait())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not tasks[0].done():
            raise ClientDisconnect
        return await tasks[0]
    finally:
        for task in tasks:
            task.cancel()


# -- bodies ----------------------------------------------------------------------------------------


async def read_body(request: Request, max_bytes: int) -> bytes:
    """The JSON body of a write (U4). Raises Refused."""
    content_type = request.headers.get("content-type")
    kind = (content_type or "").partition(";")[0].strip().lower()
    if kind != JSON:
        # Also what keeps a form on a foreign page from writing: forms cannot send JSON.
        given = "no content type" if content_type is None else f"content type '{kind[:60]}'"
        raise Refused(
            415, "unsupported_media_type",
            f"{given}; send the body as JSON, with the header 'Content-Type: application/json'",
        )  # fmt: skip
    return await _read_all(request, max_bytes)


async def read_no_body(request: Request, max_bytes: int) -> None:
    """The body of a write without arguments: none, or an empty JSON object. Raises Refused."""
    if "content-type" in request.headers:
        read_nothing(await read_body(request, max_bytes))
    elif await _read_all(request, max_bytes):
        raise bad_request("this request takes no body")


async def _read_all(request: Request, max_bytes: int) -> bytes:
    length = request.headers.get("content-length", "0")
    too_large = Refused(
        413, "body_too_large", f"a body has at most {max_bytes} bytes; see --http-max-body-bytes",
        headers={"Connection": "close"},
    )  # fmt: skip
    if not length.isdecimal() or len(length) > 18 or int(length) > max_bytes:
        raise too_large
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > max_bytes:
            raise too_large
    return bytes(body)


# -- answers ---------------------------------------------------------------------------------------


def _answer(
    body: dict[str, Any], status: int = 200, headers: dict[str, str] | None = None
) -> Response:
    return Response(
        json.dumps(body).encode(), status, headers={**_SAFE, **(headers or {})}, media_type=JSON
    )


def _refusal(error: Refused) -> Response:
    return _answer(error_members(error), error.status, error.headers)


async def _no_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    if error.status_code == 405:
        allowed = dict(error.headers or {})
        message = f"{request.method[:20]} is not possible here; try {allowed.get('Allow', 'GET')}"
        return _refusal(Refused(405, "method_not_allowed", message, headers=allowed))
    return _refusal(Refused(404, "no_such_route", "there is nothing here; see /openapi.json"))


async def _internal(request: Request, error: Exception) -> Response:
    # starlette raises the error again after this answer, and uvicorn logs it with its traceback.
    return _refusal(Refused(500, "internal", "an internal error; the server's log says more"))


# -- private ---------------------------------------------------------------------------------------


def _scanrange(wanted: Range, limit: int) -> list[bytes]:
    words = [b"SCANRANGE", wanted.start, wanted.stop or b"", b"LIMIT", b"%d" % limit]
    return [*words, b"REV"] if wanted.reverse else words
