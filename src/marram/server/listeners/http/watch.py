"""GET /v1/watch: the change feed as server-sent events, which browsers and curl read.

    id: 1-42
    data: {"kind": "put", "key": "k", "value": "dg==", "encoding": "base64", "deadline_ms": 0}

A client that reconnects sends the last id that it received (Last-Event-ID), and resumes after it.
An id without data advances the client's position when there was no event for it.

An event without an id leaves the last one in force. So a copy that starts over begins with an id
from which no log continues. Otherwise a client that loses its connection during that copy could
resume at a server with a longer log, and would never get the rest of the keys.

Not here: reading the changes (listeners/feed.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Final

from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from marram.server.listeners.feed import Changes, read_changes
from marram.server.listeners.http.api import Api, Request
from marram.server.listeners.http.bodies import key_member, value_pieces
from marram.server.listeners.http.json_pieces import Piece, joined, runs_of
from marram.server.listeners.http.json_slices import Sliced, in_turns
from marram.server.listeners.http.listener import IS_FEED
from marram.server.listeners.http.query import ENCODING_PARAMETER, WatchQuery, read_watch_query
from marram.server.listeners.http.replies import SAFE_HEADERS, error_members, parts_of
from marram.server.listeners.http.route import ERROR, Routes, header_parameter, query_parameter
from marram.server.listeners.refused import Refused

routes: Final = Routes()

_HEADERS: Final = {**SAFE_HEADERS, "X-Accel-Buffering": "no"}  # nginx would buffer the events
_RETRY_MS: Final = 1000
# An event id from which no log continues, because no batch has epoch 0. An empty id would not work,
# because the client's `after` parameter would then apply again.
_NO_POSITION: Final = "0-1"


@routes.add(
    "GET",
    "/v1/watch",
    name="watch",
    forwards=True,
    summary="Streams changes as they are committed, as server-sent events.",
    parameters=[
        query_parameter("prefix", "Only keys that begin with this."),
        query_parameter("prefix_base64", "Like prefix, for any bytes.", contentEncoding="base64"),
        query_parameter("after", "The position to resume after; without it, from now on."),
        query_parameter(
            "snapshot",
            "Begin with all existing keys, if there is no position to resume after.",
            type="boolean",
            default=False,
        ),
        ENCODING_PARAMETER,
        header_parameter("Last-Event-ID", "Like after, which it overrides."),
    ],
    responses={
        200: ("Events; their ids are positions.", "text/event-stream"),
        410: ("The log does not continue from that position.", ERROR),
    },
)
async def _get_watch(api: Api, request: Request) -> Response:
    query = read_watch_query(request)
    after = request.header("last-event-id") or query.after
    stream = _stream(api, request, query, after)
    # Fetch the first piece before sending headers, so that an error can still set the status code.
    first = await anext(stream)
    if request.method == "HEAD":
        # Close the feed now. A HEAD response sends no body, so a disconnect would never be noticed.
        await stream.aclose()
    request.scope[IS_FEED] = True
    return _Events(first, stream)


class _Events(StreamingResponse):
    """A streaming response that closes its session when it ends, not at garbage collection."""

    def __init__(self, first: bytes, stream: AsyncGenerator[bytes, None]) -> None:
        super().__init__(_all(first, stream), media_type="text/event-stream", headers=_HEADERS)
        self._stream = stream

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response (ASGI), until it ends or the client leaves."""
        # Use asyncio's TaskGroup, because starlette's own would leave a reference cycle that keeps
        # the connection's buffers.
        async with aclosing(self._stream), asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(self.stream_response(send))
            # uvicorn also reports a disconnect when the response is complete.
            await self.listen_for_disconnect(receive)
            sending.cancel()


async def _all(first: bytes, stream: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield first
    async for text in stream:
        yield text


async def _stream(
    api: Api, request: Request, query: WatchQuery, after: str
) -> AsyncGenerator[bytes, None]:
    """Yield the response's text, piece by piece. Raises Refused before the first."""
    has_begun = False
    with api.open(request) as call:
        feed = read_changes(api.calls, call, query.prefix, after, snapshot=query.snapshot)
        try:
            async for changes in feed:
                pieces = await in_turns(_text_of(changes, query.encoding, after))
                # An empty reply without a position only means that the copy has not begun yet.
                if changes.events or changes.position:
                    after = changes.position
                if not has_begun:
                    pieces.insert(0, b"retry: %d\n\n" % _RETRY_MS)
                    has_begun = True
                async for text in parts_of(pieces):
                    yield text
        except Refused as error:
            if not has_begun:
                raise
            yield f"event: error\ndata: {json.dumps(error_members(error))}\n\n".encode()


def _text_of(changes: Changes, encoding: str, after: str) -> Sliced[list[Piece]]:
    """Format changes as server-sent events.

    after: the position before these changes; "" if there is none, as during a copy.
    HOT: benchmarks/parts/protocols.py.
    """
    pieces: list[Piece] = []
    for run in runs_of(changes.events):
        text: list[Piece] = []
        for kind, key, value, number, position, type_ in run:
            id_line = f"id: {position or _NO_POSITION}\n" if position or after else ""
            after = position
            text.append(f'{id_line}data: {{"kind": "{kind}", '.encode())
            if kind == "delete_range":
                text += key_member(key, "start"), b", ", key_member(value or b"", "end")
            else:
                text.append(key_member(key))
                if value is not None:
                    text += yield from value_pieces(value, encoding, strict=False)
            text.append(_end_of(kind, number, type_).encode())
        pieces += joined(text)
        del text
        yield
    if changes.position and (not changes.events or changes.events[-1].position != changes.position):
        pieces.append(f"id: {changes.position}\n\n".encode())
    return pieces or [b":\n\n"]


def _end_of(kind: str, number: int, type_: str) -> str:
    """Return an event's text after its key and value. No type or list of slots needs an escape."""
    if kind == "put":
        return f', "type": "{type_}", "deadline_ms": {number}}}\n\n'
    if kind == "delete":
        return ', "expired": true}\n\n' if number == 1 else ', "expired": false}\n\n'
    if kind == "edit":
        return f', "type": "{type_}"}}\n\n'
    if kind == "expire":
        return f', "deadline_ms": {number}}}\n\n'
    if kind == "patch":
        return f', "offset": {number}}}\n\n'
    return f', "slots": "{type_}"}}\n\n' if kind == "delete_range" and type_ else "}\n\n"
