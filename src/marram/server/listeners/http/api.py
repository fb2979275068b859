"""Api and Request: what every handler is given, to read a body and to run commands.

* No response reveals uncommitted data. The response to a write names the write's position.
* A body is read up to its limit and no further, whatever the headers claim.

Not here: the routes (route.py says how they are declared), the checks before a handler (app.py),
and what a command does (the node).
Threading: the event loop's thread. A request is a coroutine that awaits its body and its commit.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope

from marram.foundation.knobs import knob
from marram.server.assembly import Node
from marram.server.commit import Committer
from marram.server.config import ServerConfig
from marram.server.listeners.ack_headers import AckHeaders, HeaderValues
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.http.bodies import Limits, read_nothing
from marram.server.listeners.http.json_slices import PIECE, Document, Sliced
from marram.server.listeners.http.listener import CONNECTED, ENDS
from marram.server.listeners.http.replies import JSON, POSITION_HEADER
from marram.server.listeners.recent import Recent
from marram.server.listeners.refused import Refused, bad_request
from marram.server.node.access.rights import User
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.server.listeners.forward import Forwarder

T = TypeVar("T")

ONE_SHARD: Final = "X-One-Shard"
"""The relay and the web console send this header: they want only this shard's keys."""

# Larger bodies are parsed one at a time, because each needs twice its size meanwhile.
_LARGE_BODY_BYTES: Final = knob("http.api.large_body_bytes", 1 << 20)


class Request:
    """A request, with what the checks in app.py have found out.

    scope, receive: ASGI's. query_names: the parameters that its route accepts.
    path_params: the variable parts of its path, by their names.

    HOT: benchmarks/hot_paths.py --http. A request is asked for about ten headers, most of which it
    lacks. starlette's `headers` searches all of them each time, and raises for a missing one.
    """

    caller: User
    """The logged-in user. This attribute is not set for a public route."""
    ack_headers: AckHeaders

    def __init__(
        self, scope: Scope, receive: Receive, query_names: list[str], path_params: re.Match[str]
    ) -> None:
        self.scope = scope
        self.receive = receive
        self.query_names = query_names
        self.path_params = path_params
        values: HeaderValues = {}
        for name, value in scope["headers"]:
            values.setdefault(name.decode(), []).append(value.decode("latin-1"))
        self.header_values = values

    @property
    def method(self) -> str:
        """The method, in upper case."""
        return str(self.scope["method"])

    @property
    def headers(self) -> Headers:
        """All headers, in their order."""
        return Headers(scope=self.scope)

    def header(self, name: str) -> str | None:
        """The first value of a header, by its name in lower case."""
        return self.header_values[name][0].rstrip(" \t") if name in self.header_values else None

    def ends(self) -> tuple[str, str]:
        """The client's address and the local one, as "host:port"."""
        ends: tuple[str, str] = self.scope[ENDS]
        return ends

    def preconditions(self) -> list[bool]:
        """Return a list with True for `If-Match: *`, and False for `If-None-Match: *`.

        Each value says whether the key must exist. Raises Refused if If-Match names an ETag.

        Keys have no ETags, so a tag never matches: If-Match fails, and If-None-Match holds.
        """
        if "if-match" not in self.header_values and "if-none-match" not in self.header_values:
            return []
        for tags in self.header_values.get("if-match", ()):
            if tags.strip() not in ("", "*"):
                message = "If-Match must be *, because keys have no ETags; nothing was changed"
                raise Refused(412, "check_failed", f"{message}. To compare a value, use a batch")
        names = ("if-match", True), ("if-none-match", False)
        return [exists for name, exists in names if self.header(name) == "*"]


class Api:
    """What all handlers share.

    figures: returns the statistics that STATS replies with.
    ready(for_reads, as_leader): returns why requests fail, as Server.why_not_ready() does.
    """

    metrics: Callable[[], bytes]
    """Returns the text for Prometheus. The server sets it before the first request."""

    def __init__(
        self,
        node: Node,
        store: Store,
        committer: Committer,
        config: ServerConfig,
        *,
        figures: Callable[[], dict[str, Any]],
        ready: Callable[[bool, bool], str | None],
        recent: Recent,
        forwarder: Forwarder | None,
    ) -> None:
        self.store = store
        self.member = node.member
        self.replication = node.replication
        self.calls: Calls = Calls("http", node, committer, forwarder)
        self.limits: Limits = Limits(config.max_key_bytes, config.max_value_bytes)
        self.figures = figures
        self.ready = ready
        self.recent = recent
        self.requests: dict[tuple[str, int], int] = {}  # counts, by (route name, status)
        self._max_body_bytes = config.http_max_body_bytes
        self._parses_large_body = asyncio.Lock()

    def open(self, request: Request) -> Call:
        """Open a session in which the request runs its commands. Raises Refused."""
        scope = request.scope
        peer, local = scope[ENDS]
        return self.calls.open(
            scope["client"],
            peer,
            local,
            request.ack_headers,
            request.caller,
            request.header_values,
            scope[CONNECTED],
        )

    async def run(self, request: Request, *args: bytes, key: bytes = b"") -> tuple[Any, Call]:
        """Run one command, and wait until what it wrote or read is committed.

        key: its key, if it may be forwarded. Returns its reply, and its Call. Raises Refused.
        """
        with self.open(request) as call:
            (reply,) = await call.execute(list(args), key=key)
        await self.calls.wait_committed(call, reply)
        return reply, call

    def lacks_keys(self, request: Request, slot: int | None) -> bool:
        """Whether other shards have keys that a request needs. slot: theirs, if they share one."""
        return not self.calls.has_range(slot) and request.header(ONE_SHARD.lower()) is None

    def position_header(self, call: Call) -> dict[str, str]:
        """Return the response header that says where a write is in the commit order."""
        return {POSITION_HEADER: call.position_text()}

    async def read_body(self, request: Request, convert: Callable[[Document], Sliced[T]]) -> T:
        """Parse the request's JSON body with `convert`, from bodies.py. Raises Refused."""
        body = Document(await self.read_json_bytes(request))
        if body.size_bytes <= _LARGE_BODY_BYTES:
            return await body.read(convert)
        async with self._parses_large_body:
            return await body.read(convert)

    async def read_json_bytes(self, request: Request) -> deque[bytes]:
        """Return a body declared as JSON, in chunks and unparsed. Raises Refused."""
        content_type = request.header("content-type")
        if content_type != JSON and (kind := _media_type(content_type or "")) != JSON:
            # This also keeps a form on another site from writing: forms cannot send JSON.
            given = "no content type" if content_type is None else f"content type '{kind[:60]}'"
            raise Refused(
                415,
                "unsupported_media_type",
                f"{given}; send the body as JSON, with the header 'Content-Type: application/json'",
            )
        return await _read_all(request, self._max_body_bytes)

    async def read_no_body(self, request: Request) -> None:
        """Raise Refused unless the body is missing, or is an empty JSON object."""
        # Accept application/octet-stream too, which aiohttp sends for a request without a body. A
        # form on another site cannot send that type.
        if request.header("content-type") not in (None, "application/octet-stream"):
            await self.read_body(request, read_nothing)
        elif any(await _read_all(request, self._max_body_bytes)):
            raise bad_request("this request takes no body")


def _media_type(content_type: str) -> str:
    return content_type.partition(";")[0].strip().lower()


async def _read_all(request: Request, max_bytes: int) -> deque[bytes]:
    """Return the body in chunks."""
    length = request.header("content-length") or "0"
    if not length.isdecimal() or len(length) > 18 or int(length) > max_bytes:
        raise _too_large(max_bytes)
    chunks: deque[bytes] = deque()
    # Join small chunks in `last`, because a client may send the body a byte at a time.
    last, size_bytes, has_more = bytearray(), 0, True
    while has_more:
        message = await request.receive()
        if message["type"] != "http.request":
            raise ClientDisconnect
        chunk, has_more = message["body"], message["more_body"]
        size_bytes += len(chunk)
        if size_bytes > max_bytes:
            raise _too_large(max_bytes)
        last += chunk
        if len(last) >= PIECE:
            chunks.append(bytes(last))
            last.clear()
    chunks.append(bytes(last))
    return chunks


def _too_large(max_bytes: int) -> Refused:
    message = f"a body must have at most {max_bytes} bytes; see --http-max-body-bytes"
    return Refused(413, "body_too_large", message, headers={"Connection": "close"})
