"""JSON responses, and command replies as JSON that keeps their types (for POST /v1/command).

    bytes                          a string if they are UTF-8, else {"base64": "..."}
    null, true, false, an array    itself
    a number                       itself, or {"double": "inf"} if JSON has no such number
    a map                          {"map": [[key, value], ...]}
    a set                          {"set": [...]}
    an error                       {"error": {"code": "...", "message": "..."}}

So every object has exactly one member, whose name is the reply's type.

Threading: pure functions.
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Callable
from typing import Any, Final

from starlette.responses import Response

from marram.foundation.native.bulks import Bulks
from marram.foundation.protocol.replies import (
    ByKey,
    DoubleText,
    ErrorReply,
    NoReply,
    NullArray,
    Pairs,
    Push,
    SetReply,
    Simple,
    Verbatim,
    loose,
)
from marram.server.listeners.refused import Refused

JSON: Final = "application/json"
POSITION_HEADER: Final = "X-Marram-Position"
SAFE_HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
"""Keep a response out of caches, and browsers from guessing its type."""


def json_response(
    body: dict[str, Any], status: int = 200, headers: dict[str, str] | None = None
) -> Response:
    """Return a response with `body` as JSON."""
    headers = {**SAFE_HEADERS, **(headers or {})}
    return Response(json.dumps(body).encode(), status, headers=headers, media_type=JSON)


def error_response(error: Refused) -> Response:
    """Return the response to a refused request."""
    return json_response(error_members(error), error.status, error.headers)


def json_of(reply: Any, explain: Callable[[ErrorReply], Refused]) -> Any:
    """Return a reply (protocol/replies.py) as values for json.dumps().

    explain: translates a command's error into HTTP's code and message.
    """

    def all_of(items: Any) -> list[Any]:
        return [json_of(item, explain) for item in items]

    match reply:
        case bytes():
            return _text(reply)
        case None | bool() | int():
            return reply
        case float():
            return reply if math.isfinite(reply) else {"double": str(reply)}
        case DoubleText():
            return json_of(float(reply.digits), explain)
        case Simple():
            return reply.text
        case Verbatim():
            return _text(reply.data)
        case list() | tuple():
            return all_of(reply)
        case Pairs() | Push():
            return all_of(reply.items)
        case SetReply():
            return {"set": all_of(reply.items)}
        case dict():
            return {"map": [all_of(pair) for pair in reply.items()]}
        case Bulks():
            return json_of(loose(reply), explain)
        case ByKey():
            return {"map": [all_of(pair) for pair in reply.items]}
        case ErrorReply():
            return error_members(explain(reply))
        case _:
            assert isinstance(reply, NullArray | NoReply), reply
            return None


def error_members(error: Refused) -> dict[str, Any]:
    """Return the JSON object that describes an error."""
    return {"error": {"code": error.code, "message": error.message, **error.fields}}


def _text(data: bytes) -> Any:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}
