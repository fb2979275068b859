"""The OpenAPI 3.1 document of the HTTP API.

Owns the descriptions of parameters, bodies and answers; the routes themselves are http.py's, and
document() fails on one that is not described here.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Protocol

from marram.server.listeners.ack_headers import (
    ACK_LEVEL,
    ACKS,
    CONSISTENCY,
    MIN_POSITION,
    WAIT_MS,
    WAIT_MS_MAX,
)
from marram.server.listeners.http.bodies import ENCODINGS, Limits
from marram.server.listeners.http.query import DEFAULT_LIMIT, MAX_LIMIT
from marram.server.recent import COLUMNS, EVERY_S
from marram.version import __version__

Schema = dict[str, Any]
Answers = dict[str, tuple[str, Schema | str]]
"""By status: what it means, and the schema of its JSON or the name of another media type."""

_JSON: Final = "application/json"


class Described(Protocol):
    """What the document takes from a route of http.py."""

    @property
    def method(self) -> str:
        """GET, PUT, ..."""
        ...

    @property
    def path(self) -> str:
        """With {key:path} for a key."""
        ...

    @property
    def name(self) -> str:
        """Unique; the operationId."""
        ...

    @property
    def summary(self) -> str:
        """One sentence."""
        ...

    @property
    def writes(self) -> bool:
        """Whether its answer names a position."""
        ...

    @property
    def open(self) -> bool:
        """Whether it needs no password."""
        ...


def document(routes: Iterable[Described], limits: Limits) -> dict[str, Any]:
    """The whole document, JSON values."""
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        path = route.path.replace("{key:path}", "{key}")
        paths.setdefault(path, {})[route.method.lower()] = _operation(route)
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
            "schemas": _schemas(limits),
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
    }


# -- private ---------------------------------------------------------------------------------------


def _operation(route: Described) -> dict[str, Any]:
    parameters, body, answers = _DETAILS[route.name]
    if not route.open and route.name not in ("openapi", "metrics", "stats", "recent"):
        more = _WRITE_HEADERS if route.writes else _READ_HEADERS
        parameters = [*parameters, *_HEADERS, *more]
    operation: dict[str, Any] = {"operationId": route.name, "summary": route.summary}
    if parameters:
        operation["parameters"] = parameters
    if body:
        operation["requestBody"] = {
            "required": body["required"],
            "content": {_JSON: {"schema": body["schema"]}},
        }
    responses = {
        status: _response(meaning, schema, route.writes and status == "200")
        for status, (meaning, schema) in answers.items()
    }
    if not route.open:
        responses["401"] = _response("A password is wanted.", _ref("Error"))
        # An empty requirement: a server without a password takes requests without one.
        operation["security"] = [{"basic": []}, {"bearer": []}, {}]
    operation["responses"] = {
        **responses,
        "default": _response("The request is refused.", _ref("Error")),
    }
    return operation


def _response(meaning: str, schema: Schema | str, position: bool = False) -> dict[str, Any]:
    """schema: of JSON, or the name of another media type."""
    if isinstance(schema, str):
        content = {schema: {"schema": {"type": "string"}}}
    else:
        content = {_JSON: {"schema": schema}}
    response: dict[str, Any] = {"description": meaning, "content": content}
    if position:
        response["headers"] = {
            "X-Marram-Position": {
                "description": "Where the write is in the commit order: epoch-sequence.",
                "schema": {"type": "string", "pattern": "^[0-9]+-[0-9]+$"},
            }
        }
    return response


def _ref(name: str) -> Schema:
    return {"$ref": f"#/components/schemas/{name}"}


def _query(name: str, description: str, **schema: Any) -> dict[str, Any]:
    return {
        "name": name,
        "in": "query",
        "description": description,
        "schema": schema or {"type": "string"},
    }


def _header(name: str, description: str, **schema: Any) -> dict[str, Any]:
    return {"name": name, "in": "header", "description": description, "schema": schema}


_HEADERS: Final = [
    _header(
        MIN_POSITION, "Read a state that holds this position, epoch-sequence.", type="string",
        pattern="^[0-9]+-[0-9]+$",
    ),
    _header(
        WAIT_MS, "How long to wait for it, or for replicas, milliseconds.", type="integer",
        minimum=0, maximum=WAIT_MS_MAX,
    ),
]  # fmt: skip
_READ_HEADERS: Final = [
    _header(
        CONSISTENCY, "Whether a member of a group may answer though it does not lead.",
        type="string", enum=["linearizable", "local"], default="linearizable",
    ),
]  # fmt: skip
_WRITE_HEADERS: Final = [
    _header(
        ACKS, "How many replicas have to have the write before it is answered, or read.",
        type="integer", minimum=0,
    ),
    _header(
        ACK_LEVEL, "What they have to have done with it.", type="string",
        enum=["received", "disk"], default="disk",
    ),
]  # fmt: skip
_KEY: Final = {
    "name": "key",
    "in": "path",
    "required": True,
    "description": "The key: one path segment, percent-decoded once to bytes.",
    "schema": {"type": "string", "minLength": 1},
}
_ENCODING: Final = _query(
    "encoding", "How to give values.", type="string", enum=list(ENCODINGS), default="base64"
)
_RANGE: Final = [
    _query("prefix", "Only keys that begin with it."),
    _query("start", "Only keys from it on."),
    _query("end", "Only keys before it."),
    _query("prefix_base64", "As prefix, for any bytes.", contentEncoding="base64", type="string"),
    _query("start_base64", "As start, for any bytes.", contentEncoding="base64", type="string"),
    _query("end_base64", "As end, for any bytes.", contentEncoding="base64", type="string"),
    _query(
        "limit", "How many at most.",
        type="integer", minimum=1, maximum=MAX_LIMIT, default=DEFAULT_LIMIT,
    ),
    _query("reverse", "The last key first.", type="boolean", default=False),
    _query("cursor", "From the page before; all else has to stay the same."),
    _ENCODING,
]  # fmt: skip

_WATCH: Final = [
    _query("prefix", "Only keys that begin with it."),
    _query("prefix_base64", "As prefix, for any bytes.", contentEncoding="base64", type="string"),
    _query("after", "A position to go on after; without it, from now on."),
    _query(
        "snapshot", "Begin with all there is, where there is no position to go on after.",
        type="boolean", default=False,
    ),
    _ENCODING,
    _header("Last-Event-ID", "As after, which it takes the place of.", type="string"),
]  # fmt: skip

_COMMAND: Final = {
    "type": "array",
    "minItems": 1,
    "items": {
        "oneOf": [
            {"type": "string"},
            {"type": "integer"},
            {"type": "object", "properties": {"base64": {"type": "string"}}},
        ]
    },
    "description": "A command's name and its arguments.",
}
_REPLY: Final = {
    "description": "What a command replied: text, a number, null, true, false, an array; or an "
    "object with one member, base64, map, set, double or error, that says what it is."
}
_COMMANDS: Final = {
    "type": "object",
    "properties": {
        "command": _COMMAND,
        "commands": {"type": "array", "items": _COMMAND},
        "checks": {
            "type": "array",
            "description": "What reading commands have to reply, or nothing is done.",
            "items": {
                "type": "object",
                "required": ["command", "reply"],
                "properties": {"command": _COMMAND, "reply": _REPLY},
            },
        },
        "database": {"type": "integer", "minimum": 0, "default": 0},
    },
    "oneOf": [{"required": ["command"]}, {"required": ["commands"]}],
}

_OK: Final[Answers] = {"200": ("Done, and durable.", _ref("Ok"))}
_ALIVE: Final[Answers] = {"200": ("It does.", _ref("Ok"))}
_FIGURES: Final[Answers] = {"200": ("Figures.", {"type": "object"})}

# name: (parameters, request body, answers by status)
_DETAILS: Final[dict[str, tuple[list[Schema], Schema, Answers]]] = {
    "health": ([], {}, _ALIVE),
    "livez": ([], {}, _ALIVE),
    "readyz": ([], {}, {**_ALIVE, "503": ("It does not; the message says why.", _ref("Error"))}),
    "scan": (_RANGE, {}, {"200": ("One page.", _ref("Page"))}),
    "get": (
        [_KEY, _ENCODING],
        {},
        {"200": ("The value.", _ref("Item")), "404": ("There is none.", _ref("Error"))},
    ),
    "put": ([_KEY], {"required": True, "schema": _ref("Put")}, _OK),
    "delete": ([_KEY], {}, _OK),
    "batch": (
        [],
        {"required": True, "schema": _ref("Batch")},
        {**_OK, "409": ("A check does not hold; nothing was changed.", _ref("Error"))},
    ),
    "command": (
        [],
        {"required": True, "schema": _ref("Commands")},
        {
            "200": ("What they replied.", _ref("Replies")),
            "409": ("A check does not hold; nothing was changed.", _ref("Error")),
        },
    ),
    "checkpoint": ([], {"required": False, "schema": {"type": "object", "maxProperties": 0}}, _OK),
    "compact": (
        [],
        {"required": False, "schema": {"type": "object", "maxProperties": 0}},
        {"200": ("Done.", _ref("Compacted"))},
    ),
    "watch": (
        _WATCH,
        {},
        {
            "200": ("Events; their ids are positions.", "text/event-stream"),
            "410": ("The log does not go on from the position.", _ref("Error")),
        },
    ),
    "stats": ([], {}, _FIGURES),
    "metrics": ([], {}, {"200": ("Figures.", "text/plain")}),
    "recent": (
        [_query("after", "Only samples after this time, ms since 1970.", type="integer")],
        {},
        {"200": ("Samples, the oldest first.", _ref("Recent"))},
    ),
    "openapi": ([], {}, {"200": ("This document.", {"type": "object"})}),
    "page": ([], {}, {"200": ("The page.", "text/html")}),
    "page_file": (
        [{"name": "file", "in": "path", "required": True, "schema": {"type": "string"}}],
        {},
        {"200": ("The file.", "text/*"), "404": ("There is none.", _ref("Error"))},
    ),
}


def _schemas(limits: Limits) -> dict[str, Schema]:
    value = {
        "value": {"type": "string", "description": "In the encoding that `encoding` names."},
        "encoding": {"type": "string", "enum": list(ENCODINGS), "default": "base64"},
    }
    key = {
        "key": {"type": "string", "description": "Where the key is UTF-8."},
        "key_base64": {"type": "string", "contentEncoding": "base64"},
    }
    either_key = {"oneOf": [{"required": ["key"]}, {"required": ["key_base64"]}]}
    ttl = {"type": ["number", "null"], "exclusiveMinimum": 0, "description": "Seconds to live."}
    put = {"op": {"const": "put"}, **key, **value, "ttl": ttl}
    check = {"op": {"const": "check"}, **key, **value, "exists": {"type": "boolean"}}
    return {
        "Ok": _closed({"ok": {"const": True}}, "ok"),
        "Compacted": _closed(
            {
                "ok": {"const": True},
                "engine": {"type": "string"},
                "message": {"type": "string", "description": "What was done, for people."},
            },
            "ok",
            "engine",
        ),
        "Error": _closed(
            {
                "error": {
                    "type": "object",
                    "required": ["code", "message"],
                    "properties": {
                        "code": {"type": "string"},
                        "message": {"type": "string"},
                        "op": {"type": "integer", "description": "Index of the failed check."},
                    },
                }
            },
            "error",
        ),
        "Item": {**_closed({**key, **value}, "value", "encoding"), **either_key},
        "Page": _closed(
            {
                "items": {"type": "array", "items": _ref("Item"), "maxItems": MAX_LIMIT},
                "cursor": {"type": ["string", "null"], "description": "null: the last page."},
            },
            "items",
            "cursor",
        ),
        "Put": _closed({**value, "ttl": ttl}, "value"),
        "Batch": _closed(
            {"ops": {"type": "array", "maxItems": limits.max_ops, "items": _ref("Operation")}},
            "ops",
        ),
        **_COMMAND_SCHEMAS,
        "Operation": {
            "oneOf": [
                {**_closed(put, "op", "value"), **either_key},
                {**_closed({"op": {"const": "delete"}, **key}, "op"), **either_key},
                {**_closed(check, "op"), **either_key},
            ]
        },
    }


def _closed(properties: Schema, *required: str) -> Schema:
    """An object with these members and no others."""
    return {
        "type": "object",
        "properties": properties,
        "required": list(required),
        "additionalProperties": False,
    }


_COMMAND_SCHEMAS: Final[dict[str, Schema]] = {
    "Commands": _COMMANDS,
    "Replies": {
        "type": "object",
        "properties": {"reply": _REPLY, "replies": {"type": "array", "items": _REPLY}},
    },
    "Recent": _closed(
        {
            "every_s": {"const": EVERY_S},
            "samples": _closed(
                {
                    name: {
                        "type": "array",
                        "items": {"type": ["number", "null"]},
                        "description": meaning,
                    }
                    for name, meaning in COLUMNS.items()
                },
                *COLUMNS,
            ),
        },
        "every_s",
        "samples",
    ),
}
