"""The HTTP API: a starlette application over the same node that RESP uses.

A request passes the checks in _handle(), in this order: Host, login, permission, Origin,
preconditions, query, and the headers about replicas. Then its route's handler runs. A check or a
handler refuses a request by raising Refused, which becomes a JSON error response.

A refused request has changed nothing, unless its error is outcome_unknown. GET and HEAD never
change anything.

Not here: the routes (route.py says how they are declared), what their handlers share (api.py), and
connections (listener.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route as StarletteRoute
from starlette.types import ASGIApp, Receive, Scope, Send

from marram.server.config import ServerConfig
from marram.server.listeners.ack_headers import read_ack_headers
from marram.server.listeners.http import admin, command, console, keys, queues, shards, watch
from marram.server.listeners.http.access import Access
from marram.server.listeners.http.api import Api, ends_of, preconditions_of
from marram.server.listeners.http.openapi import document
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import error_response, json_response
from marram.server.listeners.http.route import PRECONDITIONS, Route, Routes
from marram.server.listeners.refused import Refused

_description: Final = Routes()


@_description.add(
    "GET",
    "/openapi.json",
    name="openapi",
    summary="Describes this API.",
    lists_ack_headers=False,
    responses={200: ("This document.", {"type": "object"})},
)
async def _get_openapi(api: Api, request: Request) -> Response:
    return json_response(document(ROUTES))


ROUTES: Final[tuple[Route, ...]] = (
    *keys.routes,
    *command.routes,
    *shards.routes,
    *watch.routes,
    *queues.routes,
    *admin.routes,
    *_description,
    *console.routes,
)


def application(api: Api, config: ServerConfig) -> ASGIApp:
    """Return the ASGI application that serves ROUTES."""
    access = Access(config)
    paths: dict[str, dict[str, Route]] = {}
    for route in ROUTES:
        paths.setdefault(route.path, {})[route.method] = route
    # One starlette route for each path, so that a 405 lists all methods of that path.
    routes = [
        StarletteRoute(path, _endpoint(api, access, by_method), methods=list(by_method))
        for path, by_method in paths.items()
    ]
    starlette = Starlette(
        routes=routes, exception_handlers={HTTPException: _no_route, Exception: _internal}
    )

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        # Route by the path as it was sent. A key may contain any bytes, such as an escaped
        # newline, and these must not affect routing.
        scope["path"] = scope["raw_path"].decode("ascii")
        await starlette(scope, receive, send)

    return serve


def _endpoint(
    api: Api, access: Access, routes: dict[str, Route]
) -> Callable[[Request], Awaitable[Response]]:
    """Return the function that answers the requests for one path. routes: by method."""

    async def answer(request: Request) -> Response:
        route = routes["GET" if request.method == "HEAD" else request.method]
        try:
            response = await _handle(api, access, route, request)
        except Refused as error:
            response = error_response(error)
            if error.status == 401 and "x-requested-with" in request.headers:
                # The console asks for the password itself. For Basic, the browser would ask, too.
                response.headers["WWW-Authenticate"] = 'Bearer realm="marram"'
        except ClientDisconnect:
            response = Response(status_code=400)  # no client is there to read it
        key = (route.name, response.status_code)
        api.requests[key] = api.requests.get(key, 0) + 1
        return response

    return answer


async def _handle(api: Api, access: Access, route: Route, request: Request) -> Response:
    state = request.state
    access.check_host(request)
    if not route.is_public:
        ends = partial(ends_of, request)
        state.user = api.calls.log_in(request.headers.get("authorization"), ends)
        if route.permission:
            api.calls.check_permission(state.user, route.permission, ends)
    if route.writes:
        access.check_origin(request)
        if preconditions_of(request) and PRECONDITIONS[0] not in route.parameters:
            message = "If-Match and If-None-Match are for one key; put checks in the body instead"
            raise Refused(412, "check_failed", message)
    state.query_names = route.query_names
    if not state.query_names:
        read_query(request)  # refuses any parameter; other routes' handlers call it themselves
    state.ack_headers = read_ack_headers(request.headers.getlist, writes=route.writes)
    if not route.relays:
        await api.calls.wait_for_position(state.ack_headers)
    return await route.handler(api, request)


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
