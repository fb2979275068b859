"""Derives the OpenAPI 3.1 document of the HTTP API from the routes' declarations (route.py).

It adds what many routes share: the login, the general error response, and the headers about
replicas. Not here: anything about one route.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from marram.server.listeners.ack_headers import (
    ACK_LEVEL,
    ACKS,
    CONSISTENCY,
    MIN_POSITION,
    WAIT_MS,
    WAIT_MS_MAX,
)
from marram.server.listeners.http.replies import JSON, POSITION_HEADER
from marram.server.listeners.http.route import ERROR, NamedSchema, Route, Schema, header_parameter
from marram.version import __version__

_POSITION_PATTERN: Final = "^[-.~@:,0-9a-f]+$"

_HEADERS: Final = [
    header_parameter(
        MIN_POSITION,
        "Wait until the server has reached this position, from a reply or an event.",
        pattern=_POSITION_PATTERN,
    ),
    header_parameter(
        WAIT_MS,
        "How long to wait for that position, or for replicas, in milliseconds.",
        type="integer",
        minimum=0,
        maximum=WAIT_MS_MAX,
    ),
]
_READ_HEADERS: Final = [
    header_parameter(
        CONSISTENCY,
        "local: a node that is not its shard's leader may answer, with older data.",
        enum=["linearizable", "local"],
        default="linearizable",
    ),
]
_WRITE_HEADERS: Final = [
    header_parameter(
        ACKS,
        "How many replicas must have the write before it is acknowledged or can be read.",
        type="integer",
        minimum=0,
    ),
    header_parameter(
        ACK_LEVEL,
        # Declare no `default`: generated clients would always send it, and this header is refused
        # without X-Marram-Acks.
        "Whether those replicas must have applied the write, or have it on disk, the default.",
        enum=["received", "disk"],
    ),
]


def document(routes: Iterable[Route]) -> dict[str, Any]:
    """Return the whole document, as values for json.dumps()."""
    paths: dict[str, dict[str, Any]] = {}
    schemas: dict[str, Any] = {}
    for route in routes:
        path = route.path.replace("{key:path}", "{key}")
        paths.setdefault(path, {})[route.method.lower()] = _with_refs(_operation(route), schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "marram",
            "version": __version__,
            "summary": "A durable key/value store.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    }


# -- private ---------------------------------------------------------------------------------------


def _operation(route: Route) -> dict[str, Any]:
    operation: dict[str, Any] = {"operationId": route.name, "summary": route.summary}
    parameters = list(route.parameters)
    if route.lists_ack_headers:
        parameters += _HEADERS + (_WRITE_HEADERS if route.writes else _READ_HEADERS)
    if parameters:
        operation["parameters"] = parameters
    if route.body is not None:
        operation["requestBody"] = {
            "required": route.body.is_required,
            "content": {JSON: {"schema": route.body.schema}},
        }
    responses = {
        str(status): _response(meaning, schema, has_position=route.writes and status == 200)
        for status, (meaning, schema) in route.responses.items()
    }
    if not route.is_public:
        responses["401"] = _response("A password is required.", ERROR)
        # The empty requirement says that a server without a password needs no login.
        operation["security"] = [{"basic": []}, {"bearer": []}, {}]
    operation["responses"] = {**responses, "default": _response("The request is refused.", ERROR)}
    return operation


def _response(meaning: str, schema: Schema | str, *, has_position: bool = False) -> dict[str, Any]:
    """Describe a response. schema: the schema of a JSON body, or another body's media type."""
    content: dict[str, Any]
    if isinstance(schema, str):
        content = {schema: {"schema": {"type": "string"}}}
    else:
        content = {JSON: {"schema": schema}}
    response: dict[str, Any] = {"description": meaning, "content": content}
    if has_position:
        response["headers"] = {
            POSITION_HEADER: {
                "description": "Where the write is in the commit order: epoch-sequence.",
                "schema": {"type": "string", "pattern": _POSITION_PATTERN},
            }
        }
    return response


def _with_refs(value: Any, schemas: dict[str, Any]) -> Any:
    """Return a copy of `value` with a $ref for each NamedSchema; add those to `schemas`."""
    if isinstance(value, NamedSchema):
        schema = _with_refs(value.schema, schemas)
        listed = schemas.setdefault(value.name, schema)
        assert listed == schema, f"two schemas are called {value.name}"
        return {"$ref": f"#/components/schemas/{value.name}"}
    if isinstance(value, dict):
        return {name: _with_refs(member, schemas) for name, member in value.items()}
    if isinstance(value, list):
        return [_with_refs(item, schemas) for item in value]
    return value
