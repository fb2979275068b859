"""The HTTP API: a starlette application over the same node that RESP uses.

A request passes the checks in Api._handle(), in this order: Host, login, permission, Origin, query,
and the headers about replicas. Then its route's handler runs. A check or a handler refuses a
request by raising Refused, which becomes a JSON error response.

* A refused request has changed nothing, unless its error is outcome_unknown. GET and HEAD never
  change anything.
* No response reveals uncommitted data. The response to a write names the write's position.
* A body is read up to its limit and no further, whatever the headers claim.

Not here: the routes (route.py says how they are declared), connections (listener.py), and what a
command does (the node).
Threading: the event loop's thread. A request is a coroutine that awaits its body and its commit.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any, Final, TypeVar

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route as StarletteRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from marram.server.commit import Committer
from marram.server.config import ServerConfig
from marram.server.listeners.ack_headers import read_ack_headers
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http import admin, command, console, keys, shards, watch
from marram.server.listeners.http.access import Access
from marram.server.listeners.http.bodies import Limits, read_nothing
from marram.server.listeners.http.json_steps import PIECE, Document, Steps
from marram.server.listeners.http.listener import CONNECTED
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import JSON, POSITION_HEADER, error_response
from marram.server.listeners.http.route import Route
from marram.server.listeners.refused import Refused, bad_request
from marram.server.node.node import Node
from marram.server.recent import Recent
from marram.storage.store.store import Store

T = TypeVar("T")

ROUTES: Final = tuple(
    route for module in (keys, command, shards, watch, admin, console) for route in module.routes
)


class Api:
    """What all handlers share.

    figures: returns the statistics that STATS replies with.
    ready(for_reads): returns why requests fail, or only why reads do; None if they don't.
    """

    metrics: Callable[[], bytes]
    """Returns the text for Prometheus. The server sets it before the first request."""

    def __init__(
        self,
        node: Node,
        store: Store,
        committer: Committer,
        config: ServerConfig,
        *,
        figures: Callable[[], dict[str, Any]],
        ready: Callable[[bool], str | None],
        recent: Recent,
    ) -> None:
        self.store = store
        self.replication = node.replication
        self.routes: tuple[Route, ...] = ROUTES
        self.calls: Calls = Calls("http", node, committer)
        self.limits: Limits = Limits(config.max_key_bytes, config.max_value_bytes)
        self.figures = figures
        self.ready = ready
        self.recent = recent
        self.requests: dict[tuple[str, int], int] = {}  # counts, by (route name, status)
        self._access = Access(config)
        self._max_body_bytes = config.http_max_body_bytes

    def application(self) -> ASGIApp:
        """Return the ASGI application."""
        paths: dict[str, dict[str, Route]] = {}
        for route in self.routes:
            paths.setdefault(route.path, {})[route.method] = route
        # One starlette route for each path, so that a 405 lists all methods of that path.
        routes = [
            StarletteRoute(path, self._endpoint(by_method), methods=list(by_method))
            for path, by_method in paths.items()
        ]
        starlette = Starlette(
            routes=routes, exception_handlers={HTTPException: _no_route, Exception: _internal}
        )

        async def application(scope: Scope, receive: Receive, send: Send) -> None:
            # Route by the path as it was sent. A key may contain any bytes, such as an escaped
            # newline, and these must not affect routing.
            scope["path"] = scope["raw_path"].decode("ascii")
            await starlette(scope, receive, send)

        return application

    # -- for handlers ------------------------------------------------------------------------------

    def open(self, request: Request) -> AbstractContextManager[Call]:
        """Open a session in which the request runs its commands. Raises Refused."""
        scope, state = request.scope, request.state
        peer, local = (
            f"{end[0]}:{end[1]}" if end else "?:0" for end in (request.client, scope["server"])
        )
        return self.calls.open(
            scope["client"], peer, local, state.ack_headers, state.user, scope[CONNECTED]
        )

    async def run(self, request: Request, *args: bytes) -> tuple[Any, int]:
        """Run one command, and wait until what it wrote or read is committed.

        Returns its reply, and the position that it waited for. Raises Refused.
        """
        with self.open(request) as call:
            (reply,) = await call.execute(list(args))
        await self.calls.wait_committed(call, reply)
        return reply, call.position

    def position_header(self, position: int) -> dict[str, str]:
        """Return the response header that says where a write is in the commit order."""
        return {POSITION_HEADER: str(self.store.position_at(position))}

    async def read_body(self, request: Request, reader: Callable[[Document], Steps[T]]) -> T:
        """Return what a reader (bodies.py) makes of a body declared as JSON. Raises Refused."""
        return await Document(await self.read_json_bytes(request)).read(reader)

    async def read_json_bytes(self, request: Request) -> deque[bytes]:
        """Return a body declared as JSON, in chunks and unparsed. Raises Refused."""
        content_type = request.headers.get("content-type")
        kind = (content_type or "").partition(";")[0].strip().lower()
        if kind != JSON:
            # This also keeps a form on another site from writing: forms cannot send JSON.
            given = "no content type" if content_type is None else f"content type '{kind[:60]}'"
            raise Refused(
                415, "unsupported_media_type",
                f"{given}; send the body as JSON, with the header 'Content-Type: application/json'",
            )  # fmt: skip
        return await _read_all(request, self._max_body_bytes)

    async def read_no_body(self, request: Request) -> None:
        """Raise Refused unless the body is missing, or is an empty JSON object."""
        if "content-type" in request.headers:
            await self.read_body(request, read_nothing)
        elif any(await _read_all(request, self._max_body_bytes)):
            raise bad_request("this request takes no body")

    # -- private -----------------------------------------------------------------------------------

    def _endpoint(self, routes: dict[str, Route]) -> Callable[[Request], Awaitable[Response]]:
        async def answer(request: Request) -> Response:
            route = routes["GET" if request.method == "HEAD" else request.method]
            try:
                response = await self._handle(route, request)
            except Refused as error:
                response = error_response(error)
            except ClientDisconnect:
                response = Response(status_code=400)  # no client is there to read it
            key = (route.name, response.status_code)
            self.requests[key] = self.requests.get(key, 0) + 1
            return response

        return answer

    async def _handle(self, route: Route, request: Request) -> Response:
        state = request.state
        self._access.check_host(request)
        if not route.is_public:
            state.user = self.calls.log_in(request.headers.get("authorization"))
            if route.permission:
                self.calls.check_permission(state.user, route.permission)
        if route.writes:
            self._access.check_origin(request)
        state.query_names = route.query_names
        if not state.query_names:
            read_query(request)  # refuses any parameter; other routes' handlers call it themselves
        state.ack_headers = read_ack_headers(request.headers.getlist, writes=route.writes)
        if not route.relays:
            await self.calls.wait_for_position(state.ack_headers)
        return await route.handler(self, request)


async def _read_all(request: Request, max_bytes: int) -> deque[bytes]:
    """Return the body in chunks."""
    length = request.headers.get("content-length", "0")
    too_large = Refused(
        413, "body_too_large", f"a body has at most {max_bytes} bytes; see --http-max-body-bytes",
        headers={"Connection": "close"},
    )  # fmt: skip
    if not length.isdecimal() or len(length) > 18 or int(length) > max_bytes:
        raise too_large
    chunks: deque[bytes] = deque()
    last, size_bytes = bytearray(), 0  # a client may send single bytes, which need joining
    async for chunk in request.stream():
        size_bytes += len(chunk)
        if size_bytes > max_bytes:
            raise too_large
        last += chunk
        if len(last) >= PIECE:
            chunks.append(bytes(last))
            last.clear()
    chunks.append(bytes(last))
    return chunks


async def _no_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    if error.status_code == 405:
        allowed = dict(error.headers or {})
        message = f"{request.method[:20]} is not possible here; try {allowed.get('Allow', 'GET')}"
        return error_response(Refused(405, "method_not_allowed", message, headers=allowed))
    return error_response(Refused(404, "no_such_route", "there is nothing here; see /openapi.json"))


async def _internal(request: Request, error: Exception) -> Response:
    # starlette raises the error again after this response, and uvicorn logs it with its traceback.
    return error_response(Refused(500, "internal", "an internal error; the server's log says more"))
