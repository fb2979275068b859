"""How an HTTP route is declared: once, above its handler.

    @routes.add(
        "GET", "/v1/size", name="size", summary="Counts the keys.",
        responses={200: ("The number of keys.", closed_object({"keys": {"type": "integer"}}))},
    )
    async def get_size(api: Api, request: Request) -> Response:
        keys, _ = await api.run(request, b"DBSIZE")
        return JsonResponse({"keys": keys})

Everything else follows from the declaration: the routing and the checks before the handler
(app.py), the query parameters that are accepted (query.py), and the OpenAPI document (openapi.py).

The schemas only describe bodies. Requests are validated by the parsers in bodies.py and query.py.

Threading: routes are added at import time, and only read afterwards.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeAlias

from starlette.responses import Response

from marram.server.listeners.http.api import Api, Request

Handler = Callable[[Api, Request], Awaitable[Response]]

Parameter = dict[str, Any]
"""An OpenAPI parameter object; query_parameter() and header_parameter() make them."""


@dataclass(frozen=True, slots=True)
class NamedSchema:
    """A schema that the OpenAPI document lists once, under its name, and refers to with $ref.

    It can stand wherever a schema can, also inside another one.
    """

    name: str
    schema: dict[str, Any]


Schema: TypeAlias = dict[str, Any] | NamedSchema
"""A JSON Schema."""

Responses = Mapping[int, tuple[str, Schema | str]]
"""By status code: what it means, and the schema of its JSON body, or else its media type."""


class Body(NamedTuple):
    """The JSON body of a request."""

    schema: Schema
    is_required: bool = True


@dataclass(frozen=True, slots=True)
class Route:
    """All facts about one method on one path. Routes.add() explains the fields."""

    method: str
    path: str
    handler: Handler
    name: str
    summary: str
    responses: Responses
    parameters: Sequence[Parameter]
    body: Body | None
    writes: bool
    relays: bool
    forwards: bool
    is_public: bool
    permission: bytes
    lists_ack_headers: bool
    query_names: list[str]
    """The names of its query parameters. A request with any other one is refused."""


class Routes:
    """The routes of one module, in the order of their declaration."""

    def __init__(self) -> None:
        self._routes: list[Route] = []

    def __iter__(self) -> Iterator[Route]:
        return iter(self._routes)

    def add(
        self,
        method: str,
        path: str,
        *,
        name: str,
        summary: str,
        responses: Responses,
        parameters: Sequence[Parameter] = (),
        body: Body | None = None,
        writes: bool = False,
        relays: bool = False,
        forwards: bool = False,
        is_public: bool = False,
        permission: bytes = b"",
        lists_ack_headers: bool = True,
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that makes a function the handler of `method` on `path`.

        path: in starlette's syntax; {key:path} stands for a key.
        name: unique; OpenAPI's operationId, and the route's label in the metrics.
        summary: one sentence.
        responses: 401 and the general error response are added to these.
        writes: it may change data. Cross-site requests are refused, X-Marram-Acks is accepted,
            and the document lists X-Marram-Position for status 200.
        relays: the request is passed to another server, which waits for X-Marram-Min-Position.
        forwards: a node of a cluster runs its commands at their leaders (listeners/forward.py).
        is_public: it needs no login, as for health checks.
        permission: for a route that runs no command, a command that reveals the same data. The
            user's ACL must allow that command.
        lists_ack_headers: the document lists the headers of ack_headers.py. It never does for a
            public route.
        """

        def declare(handler: Handler) -> Handler:
            route = Route(
                method,
                path,
                handler,
                name,
                summary,
                responses,
                parameters,
                body,
                writes,
                relays,
                forwards,
                is_public,
                permission,
                lists_ack_headers and not is_public,
                [each["name"] for each in parameters if each["in"] == "query"],
            )
            self._routes.append(route)
            return handler

        return declare


# -- parts of declarations -------------------------------------------------------------------------


def query_parameter(name: str, description: str, **schema: Any) -> Parameter:
    """Describe a query parameter. It is a string, unless `schema` says otherwise."""
    schema = {"type": "string", **schema}
    return {"name": name, "in": "query", "description": description, "schema": schema}


def header_parameter(name: str, description: str, **schema: Any) -> Parameter:
    """Describe a request header. It is a string, unless `schema` says otherwise."""
    return {**query_parameter(name, description, **schema), "in": "header"}


def closed_object(properties: Mapping[str, Any], *required: str) -> dict[str, Any]:
    """Return the schema of an object that has these members and no others."""
    return {
        "type": "object",
        "properties": dict(properties),
        "required": list(required),
        "additionalProperties": False,
    }


PRECONDITIONS: Final = (
    header_parameter("If-Match", "*: write only if the key exists."),
    header_parameter("If-None-Match", "*: write only if the key does not exist."),
)
"""The conditional headers. A writing route that does not declare them refuses the value *."""

OK: Final = NamedSchema("Ok", closed_object({"ok": {"const": True}}, "ok"))

_ERROR_FIELDS: Final = {
    "type": "object",
    "required": ["code", "message"],
    "properties": {
        "code": {"type": "string"},
        "message": {"type": "string"},
        "op": {"type": "integer", "description": "Index of the failed check."},
    },
}
ERROR: Final = NamedSchema("Error", closed_object({"error": _ERROR_FIELDS}, "error"))

DONE: Final = ("Done, and durable.", OK)
CHECK_FAILED: Final = ("A check failed; nothing was changed.", ERROR)
