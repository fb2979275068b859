"""JSON responses, and command replies as JSON that keeps their types (for POST /v1/command).

    bytes                          a string if they are UTF-8, else {"base64": "..."}
    null, true, false, an array    itself
    a number                       itself, or {"double": "inf"} if JSON has no such number
    a map                          {"map": [[key, value], ...]}
    a set                          {"set": [...]}
    an error                       {"error": {"code": "...", "message": "..."}}

So every object has exactly one member, whose name is the reply's type.

Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, Final

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from marram.foundation.knobs import knob
from marram.foundation.native.bulks import BULK_BYTES, MAP, SET, Bulks, read_bulks
from marram.foundation.protocol.replies import (
    ByKey,
    DoubleText,
    ErrorReply,
    NoReply,
    NullArray,
    Pairs,
    Push,
    Reply,
    SetReply,
    Simple,
    Verbatim,
)
from marram.foundation.protocol.resp_client import ReplyLimits, ReplyParser
from marram.server.listeners.http.json_pieces import (
    Double,
    JsonText,
    Piece,
    as_array,
    as_base64,
    as_text,
    bytes_of,
    pieces_of,
)
from marram.server.listeners.http.json_slices import Sliced
from marram.server.listeners.http.listener import RESPOND
from marram.server.listeners.refused import Refused

JSON: Final = "application/json"
PROMETHEUS: Final = "text/plain; version=0.0.4; charset=utf-8"
POSITION_HEADER: Final = "X-Marram-Position"
SAFE_HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
"""Keep a response out of caches, and browsers from guessing its type."""

_JSON_HEADERS: Final = Headers({**SAFE_HEADERS, "Content-Type": JSON}).raw
# How much of a response is sent in one turn of the loop.
_SEND_BYTES: Final = knob("http.replies.send_bytes", 256 << 10)
# How much of a reply in RESP is decoded at once.
_DECODE_BYTES: Final = knob("http.replies.decode_bytes", 64 << 10)
_DECODE_ITEMS: Final = max(1, _DECODE_BYTES // BULK_BYTES)
_NO_LIMITS: Final = ReplyLimits(max_bulk_bytes=1 << 40, max_reply_bytes=1 << 40)


class JsonResponse(Response):
    """A response with `body` as JSON. A LongString in it is encoded while it is sent.

    A long body is sent in parts. StreamingResponse is not used, because it would read further
    requests from the connection meanwhile.
    """

    def __init__(
        self,
        body: dict[str, Any] | JsonText,
        status: int = 200,
        headers: dict[str, str] | None = None,
    ) -> None:
        self.status_code = status
        self._pieces = pieces_of(body)
        self._size_bytes = sum(map(len, self._pieces))
        self.raw_headers = [*_JSON_HEADERS, (b"content-length", b"%d" % self._size_bytes)]
        for name, value in headers.items() if headers else ():
            if not value.isprintable():
                raise ValueError(f"the header {name} must not contain a control character")
            self.raw_headers.append((name.lower().encode(), value.encode("latin-1")))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response (ASGI)."""
        if self._size_bytes <= _SEND_BYTES:
            body = self._pieces[0]
            if len(self._pieces) > 1 or not isinstance(body, bytes):
                body = b"".join(bytes_of(self._pieces))
            if scope[RESPOND](self.status_code, self.raw_headers, body):
                return
        await send(
            {"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers}
        )
        async for part in parts_of(self._pieces):
            await send({"type": "http.response.body", "body": part, "more_body": True})
        await send({"type": "http.response.body"})


async def parts_of(pieces: list[Piece]) -> AsyncIterator[bytes]:
    """Yield the bytes of the pieces in parts, with a turn of the loop between them."""
    part = bytearray()
    for data in bytes_of(pieces):
        rest = memoryview(data)
        while len(part) + len(rest) > _SEND_BYTES:
            room = _SEND_BYTES - len(part)
            yield b"".join((part, rest[:room]))
            part, rest = bytearray(), rest[room:]
            await asyncio.sleep(0)
        part += rest
    yield bytes(part)


def error_response(error: Refused) -> Response:
    """Return the response to a refused request."""
    return JsonResponse(error_members(error), error.status, error.headers)


def json_of(reply: Reply, explain: Callable[[ErrorReply], Refused]) -> Sliced[Any]:
    """Return a reply (protocol/replies.py) as values for JsonResponse.

    explain: translates a command's error into HTTP's code and message.
    """
    match reply:
        case bytes():
            try:
                return (yield from as_text(reply))
            except UnicodeDecodeError:
                return {"base64": as_base64(reply)}
        case None | bool() | int():
            return reply
        case float():
            return Double(reply) if math.isfinite(reply) else {"double": str(reply)}
        case DoubleText():
            return (yield from json_of(float(reply.digits), explain))
        case Simple():
            return reply.text
        case Verbatim():
            return (yield from json_of(reply.data, explain))
        case list() | tuple():
            return (yield from _all_of(reply, explain))
        case Pairs() | Push():
            return (yield from _all_of(reply.items, explain))
        case SetReply():
            return {"set": (yield from _all_of(reply.items, explain))}
        case dict():
            return {"map": (yield from _all_of(reply.items(), explain))}
        case Bulks():
            items = _items_of(reply)
            if reply.kind == MAP:
                return {"map": (yield from _all_of(zip(items, items, strict=True), explain))}
            array = yield from _all_of(items, explain)
            return {"set": array} if reply.kind == SET else array
        case ByKey():
            return {"map": (yield from _all_of(reply.items, explain))}
        case ErrorReply():
            return error_members(explain(reply))
        case _:
            assert isinstance(reply, NullArray | NoReply), reply
            return None


def error_members(error: Refused) -> dict[str, Any]:
    """Return the JSON object that describes an error."""
    return {"error": {"code": error.code, "message": error.message, **error.fields}}


def _items_of(reply: Bulks) -> Iterator[Reply]:
    """Yield the items, a few at a time: as objects, all of them are several times as large."""
    items: list[Reply] = []
    start = 0
    # HOT: the parser takes several times as long for short strings that are in no array.
    while (stop := read_bulks(items, reply.wire, start, _DECODE_ITEMS, BULK_BYTES)) > start:
        yield from items
        items.clear()
        start = stop
    parser = ReplyParser(_NO_LIMITS)
    for at in range(start, len(reply.wire), _DECODE_BYTES):
        yield from parser.feed(reply.wire[at : at + _DECODE_BYTES])


def _all_of(
    replies: Iterable[Reply], explain: Callable[[ErrorReply], Refused]
) -> Sliced[list[Any] | JsonText]:
    return as_array(replies, lambda reply: json_of(reply, explain))
