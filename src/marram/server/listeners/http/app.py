"""The HTTP API: an ASGI application over the same node that RESP uses.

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

import asyncio
from typing import Final

from starlette.datastructures import URL
from starlette.requests import ClientDisconnect
from starlette.responses import RedirectResponse, Response
from starlette.routing import compile_path
from starlette.types import ASGIApp, Receive, Scope, Send

from marram.server.config import ServerConfig
from marram.server.listeners.ack_headers import read_ack_headers
from marram.server.listeners.http import admin, command, console, keys, queues, shards, watch
from marram.server.listeners.http.access import Access
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.listener import CONNECTED, TASK
from marram.server.listeners.http.openapi import document
from marram.server.listeners.http.query import read_query
from marram.server.listeners.http.replies import JsonResponse, error_response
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
    return JsonResponse(document(ROUTES))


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
    return _Application(api, Access(config))


class _Application:
    """Finds a request's route, runs it, and sends its response.

    It answers errors itself, so a request needs none of starlette's three layers for exceptions.
    """

    def __init__(self, api: Api, access: Access) -> None:
        self._api = api
        self._access = access
        self._loop = asyncio.get_running_loop()
        paths: dict[str, dict[str, Route]] = {}
        for route in ROUTES:
            paths.setdefault(route.path, {})[route.method] = route
        # Each path's pattern, and its routes by method.
        self._paths = [(compile_path(path)[0], routes) for path, routes in paths.items()]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # Route by the path as it was sent. A key may contain any bytes, such as an escaped
        # newline, and these must not affect routing.
        path, method = scope["raw_path"].decode("ascii"), scope["method"]
        for pattern, routes in self._paths:  # noqa: B007 - the routes are used below
            if found := pattern.match(path):
                break
        else:
            return await self._not_found(scope, path)(scope, receive, send)
        if (route := routes.get("GET" if method == "HEAD" else method)) is None:
            return await error_response(_not_allowed(method, routes))(scope, receive, send)
        # HOT: pass the loop, or Python 3.11 makes a system call, getpid(), to find it.
        scope[TASK] = asyncio.current_task(self._loop)
        request = Request(scope, receive, route.query_names, found)
        try:
            response = await _handle(self._api, self._access, route, request)
        except Refused as error:
            response = error_response(error)
            if error.status == 401 and request.header("x-requested-with"):
                # The web console has its own login form. A Basic challenge would make the browser
                # open its password dialog too.
                response.headers["WWW-Authenticate"] = 'Bearer realm="marram"'
        except ClientDisconnect:
            response = Response(status_code=400)  # no client is there to read it
        except asyncio.CancelledError:
            if TASK in scope:
                # uvicorn cancels requests that outlast a stop's timeout, and would answer in text.
                why = "the server stopped before this request had ended"
                response = error_response(Refused(500, "outcome_unknown", why))
            else:
                response = Response(status_code=400)  # the connection is lost
        except Exception:
            internal = Refused(500, "internal", "an internal error; the server's log says more")
            await error_response(internal)(scope, receive, send)
            raise  # uvicorn logs it with its traceback
        if response.status_code == 421:
            # Nothing has run, and a browser sends the request again after this status.
            self._access.forget_write(request)
        counts, key = self._api.requests, (route.name, response.status_code)
        counts[key] = counts.get(key, 0) + 1
        try:
            await response(scope, receive, send)
        except asyncio.CancelledError:
            # The connection is lost, or a stop's timeout has cancelled this response. Return
            # normally, or uvicorn would log a traceback.
            return None

    def _not_found(self, scope: Scope, path: str) -> Response:
        """Redirect if the path only has a slash too many or too few at its end; else refuse."""
        other = path.rstrip("/") if path.endswith("/") else path + "/"
        if any(pattern.match(other) for pattern, _ in self._paths):
            return RedirectResponse(URL(scope={**scope, "path": other}))
        no_route = Refused(404, "no_such_route", "there is nothing here; see /openapi.json")
        return error_response(no_route)


def _not_allowed(method: str, routes: dict[str, Route]) -> Refused:
    allowed = ", ".join(sorted(routes)).replace("GET", "GET, HEAD")
    message = f"{method[:20]} is not possible here; try {allowed}"
    return Refused(405, "method_not_allowed", message, headers={"Allow": allowed})


async def _handle(api: Api, access: Access, route: Route, request: Request) -> Response:
    access.check_host(request)
    if not route.is_public:
        request.caller = await api.calls.log_in_waiting(
            request.header("authorization"), request.ends
        )
        if route.permission:
            api.calls.check_permission(request.caller, route.permission, request.ends)
    if route.writes:
        access.check_origin(request)
        if PRECONDITIONS[0] not in route.parameters and request.preconditions():
            message = "If-Match and If-None-Match are for one key; put checks in the body instead"
            raise Refused(412, "check_failed", message)
    if not route.query_names:
        # Refuse any query parameter. Routes that declare parameters call read_query() themselves.
        read_query(request)
    request.ack_headers = read_ack_headers(request.header_values, writes=route.writes)
    if request.ack_headers.position is not None and not route.relays:
        is_wanted = request.scope[CONNECTED] if route.writes else None
        request.ack_headers = await api.calls.wait_for_position(
            request.ack_headers, is_wanted, forwards=route.forwards
        )
    return await route.handler(api, request)
