"""Replies of commands as JSON that keeps their types (POST /v1/command).

    text            a string, if it is UTF-8, else {"base64": "..."}
    numbers, null, true, false, arrays   themselves; {"double": "inf"} where JSON has no such number
    {"map": [[key, value], ...]}   {"set": [...]}   {"error": {"code": "...", "message": "..."}}

An object therefore has one member, and that says what it is.

Threading: pure functions.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Callable
from typing import Any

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


def json_of(reply: Any, explain: Callable[[ErrorReply], Refused]) -> Any:
    """A reply (protocol/replies.py) as values for json.dumps(). explain: what an error is here."""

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
    """The member "error" of an answer."""
    return {"error": {"code": error.code, "message": error.message, **error.fields}}


def _text(data: bytes) -> Any:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}
