"""GET /v1/watch: the change feed as server-sent events, which browsers and curl read.

    id: 1-42
    data: {"kind": "put", "key": "k", "value": "dg==", "encoding": "base64", "deadline_ms": 0}

Owns how an event is written. A client that comes back names the last id it had (Last-Event-ID), and
goes on behind it; an id without data moves it on where nothing was to be told.

Threading: the event loop's.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from marram.foundation.coding.event import Event, read_feed_position
from marram.server.listeners.feed import Changes, read_changes
from marram.server.listeners.http.bodies import key_members, value_members
from marram.server.listeners.http.query import WatchQuery, read_watch_query
from marram.server.listeners.refused import Refused, bad_request

if TYPE_CHECKING:
    from marram.server.listeners.http.app import Api

_HEADERS: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "X-Accel-Buffering": "no",  # of nginx, which would hold events back
}
_RETRY_MS: Final = 1000


async def get_watch(api: Api, request: Request) -> Response:
    """Changes as they are committed."""
    wanted = read_watch_query(request)
    after = request.headers.get("last-event-id") or wanted.after
    if after:
        try:
            read_feed_position(after)
        except ValueError as error:
            raise bad_request(str(error)) from None
    stream = _stream(api, request, wanted, after)
    first = await anext(stream)  # what is refused gets its status
    if request.method == "HEAD":
        await stream.aclose()  # nothing would be sent, and so nobody notice that the client left
    return _Events(first, stream)


class _Events(StreamingResponse):
    """An answer that goes on. Its session ends with it, not when Python finds the stream."""

    def __init__(self, first: str, stream: AsyncGenerator[str, None]) -> None:
        super().__init__(_all(first, stream), media_type="text/event-stream", headers=_HEADERS)
        self._stream = stream

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """starlette's."""
        async with aclosing(self._stream):
            await super().__call__(scope, receive, send)


async def _all(first: str, stream: AsyncIterator[str]) -> AsyncIterator[str]:
    yield first
    async for text in stream:
        yield text


async def _stream(
    api: Api, request: Request, wanted: WatchQuery, after: str
) -> AsyncGenerator[str, None]:
    """The text, a piece for each answer. Raises Refused before the first."""
    has_begun = False
    with api.open(request) as call:
        feed = read_changes(api.calls, call, wanted.prefix, after, snapshot=wanted.snapshot)
        try:
            async for changes in feed:
                text = _text_of(changes, wanted.encoding)
                yield text if has_begun else f"retry: {_RETRY_MS}\n\n{text}"
                has_begun = True
        except Refused as error:
            if not has_begun:
                raise
            body = {"error": {"code": error.code, "message": error.message, **error.fields}}
            yield f"event: error\ndata: {json.dumps(body)}\n\n"


def _text_of(changes: Changes, encoding: str) -> str:
    parts = []
    for event in changes.events:
        id_line = f"id: {event.position}\n" if event.position else ""
        parts.append(f"{id_line}data: {json.dumps(_members(event, encoding))}\n\n")
    if changes.position and (not changes.events or changes.events[-1].position != changes.position):
        parts.append(f"id: {changes.position}\n\n")
    return "".join(parts) or ":\n\n"


def _members(event: Event, encoding: str) -> dict[str, Any]:
    """An event as JSON has it."""
    kind, key, value, number, _, type_ = event
    members: dict[str, Any] = {"kind": kind}
    if kind == "delete_range":
        members |= key_members(key, "start") | key_members(value or b"", "end")
        return members | ({"slots": type_} if type_ else {})
    members |= key_members(key)
    if value is not None:
        members |= value_members(value, encoding, strict=False)
    if kind in ("put", "edit"):
        members["type"] = type_
    if kind in ("put", "expire"):
        members["deadline_ms"] = number
    elif kind == "patch":
        members["offset"] = number
    elif kind == "delete":
        members["expired"] = number == 1
    return members
