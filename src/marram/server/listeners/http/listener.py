"""The socket side of HTTP: uvicorn inside our event loop, with limits it does not have.

Owns connections, header limits and timeouts; not requests (http.py). The parser is llhttp (by
httptools), which refuses a request with both framings, odd lengths and bare line ends.

L1  a connection holds at most one request's headers, of bounded size and number.
L2  a request that does not arrive whole in time ends its connection, whatever its pace; so does an
    answer that the client does not take.
L3  whoever is refused can read why, also while sending: what still comes of the request is dropped
    until the client closes, or request_timeout_s are over. (Closing a socket with bytes unread
    makes the system take back what was sent.)
L4  a client that would rather speak another protocol (Java's offers HTTP/2 with each request) is
    answered in this one.

Threading: the event loop's.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from functools import partial
from typing import Any, Final

import uvicorn
from httptools import HttpParserUpgrade, HttpRequestParser
from uvicorn.protocols.http.httptools_impl import (
    STATUS_LINE,
    HttpToolsProtocol,
    RequestResponseCycle,
)

from marram.server.config import ServerConfig
from marram.server.listeners.presence import is_connected
from marram.server.logs import event
from marram.server.tls import Tls

_logger = logging.getLogger("marram.server")

CLIENT_EOF: Final = "marram.client_eof"
"""In a request's scope: an event, set once the client sends no more."""

CONNECTED: Final = "marram.connected"
"""In a request's scope: is_connected() of its client."""

MAX_HEADERS: Final = 100
MAX_HEADER_BYTES: Final = 32 << 10
_PARSED_URL_BYTES: Final = 65_535  # httptools takes no longer ones apart
_PACE_BYTES: Final = 16 << 10  # this much progress earns a request its time anew


class HttpListener(uvicorn.Server):
    """uvicorn as a part of our server: our sockets, our signals, our loop."""

    def __init__(self, app: Any, config: ServerConfig, tls: Tls | None = None) -> None:
        self._tls = tls
        super().__init__(
            uvicorn.Config(
                app,
                http=_protocol_class(config),
                ws="none",
                lifespan="off",
                interface="asgi3",
                log_config=None,
                access_log=False,
                proxy_headers=False,
                server_header=False,
                date_header=True,
                timeout_keep_alive=config.http_keepalive_s,
                timeout_graceful_shutdown=max(1, int(config.shutdown_timeout_s)),
                backlog=config.tcp_backlog,
            )
        )

    async def start(self, sock: socket.socket) -> None:
        """Accept connections on a listening socket."""
        # What uvicorn's serve() does, without its hold on signals: those are app.py's.
        self._sock = sock
        self.config.load()
        self.config.ssl = None if self._tls is None else self._tls.listener
        self.lifespan: Any = self.config.lifespan_class(self.config)
        await self.startup(sockets=[sock])
        self._running = asyncio.create_task(self.main_loop())

    async def stop(self) -> None:
        """Accept no more; return once running requests are answered, or took too long."""
        self.should_exit = True
        await self._running
        await self.shutdown(sockets=[self._sock])

    def tick(self) -> None:
        """Every second: the requests that do not arrive."""
        for connection in list(self.server_state.connections):
            if isinstance(connection, _Connection):
                connection.tick()


class _Connection(HttpToolsProtocol):
    """uvicorn's connection, with L1 and L2. Subclassed with the limits of a configuration."""

    max_connections = 1000
    max_url_bytes = 256 << 10
    request_timeout_s = 30

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """A client came; it may be one too many."""
        super().connection_made(transport)
        self.parser = _Parser(self)
        self._refusal = (400, "bad_request", "this is not an HTTP request")
        self._eof = asyncio.Event()  # the client sends no more: it left, or only waits
        self._is_connected = partial(is_connected, transport)
        self._waited_s = 0
        self._untaken = 0  # bytes of answers that the client had not taken a second ago
        self._received = 0
        self._is_whole = True  # no request is arriving
        self._is_ending = False
        self._answers = _Answers(self)
        self._asked: list[RequestResponseCycle] = []  # requests that are not answered yet
        self._headers_seen = 0
        self._header_bytes = 0
        if len(self.connections) > self.max_connections:
            self._refusal = (503, "too_many_connections", "too many HTTP connections; retry later")
            self.send_400_response("")

    def data_received(self, data: bytes) -> None:
        """Bytes, parsed by uvicorn, which calls the methods below."""
        if self.transport.is_closing() or self._is_ending:
            return
        self._received += len(data)
        if self._received >= _PACE_BYTES and not self._is_refused():
            self._received = self._waited_s = 0
        super().data_received(data)

    def eof_received(self) -> bool:  # type: ignore[override]
        """The client sends no more. One that waits for its answer still gets it."""
        self._eof.set()
        return self.cycle is not None and not (self.cycle.response_complete or self._is_ending)

    def connection_lost(self, exc: Exception | None) -> None:
        """It is over, for all requests that are not answered: uvicorn tells the newest one only."""
        self._eof.set()
        for cycle in self._asked:
            cycle.disconnected = not cycle.response_complete
            cycle.message_event.set()
        super().connection_lost(exc)
        self._unset_keepalive_if_required()  # uvicorn may leave it, and it keeps all this

    def on_message_begin(self) -> None:
        """A request begins."""
        self._headers_seen = self._header_bytes = 0
        self._is_whole = False
        super().on_message_begin()
        self.scope[CLIENT_EOF] = self._eof  # type: ignore[typeddict-unknown-key]
        self.scope[CONNECTED] = self._is_connected  # type: ignore[typeddict-unknown-key]

    def on_url(self, url: bytes) -> None:
        """A piece of the request's target."""
        super().on_url(url)
        if len(self.url) > self.max_url_bytes:
            self._refuse(414, "url_too_long", f"a URL has at most {self.max_url_bytes} bytes")

    def on_header(self, name: bytes, value: bytes) -> None:
        """A header (or a trailer, which counts as one)."""
        self._headers_seen += 1
        self._header_bytes += len(name) + len(value)
        if self._headers_seen > MAX_HEADERS or self._header_bytes > MAX_HEADER_BYTES:
            limits = f"{MAX_HEADERS} headers and {MAX_HEADER_BYTES} bytes of them"
            self._refuse(431, "headers_too_large", f"a request has at most {limits}")
        super().on_header(name, value)

    def head(self) -> bytes:
        """The request's head, without the offer of another protocol (L4)."""
        kept = [b"%b: %b\r\n" % header for header in self.headers if header[0] != b"upgrade"]
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (self.parser.get_method(), self.url, b"".join(kept))

    def on_headers_complete(self) -> None:
        """The request can be answered."""
        if self.parser.should_upgrade():
            if self.parser.get_method() == b"CONNECT":
                self._refuse(400, "bad_request", "this server is no proxy")
            return  # it comes again (_Parser)
        url = self.url
        if len(url) > _PARSED_URL_BYTES:
            self.url = b"/"
        super().on_headers_complete()
        if self.url is not url:  # the request's task has not begun: it sees what is put here
            path, _, query = url.partition(b"?")
            self.scope |= {"raw_path": path, "query_string": query}
        self.cycle.transport = self._answers  # type: ignore[assignment]
        self._asked = [each for each in self._asked if not each.response_complete]
        self._asked.append(self.cycle)

    def on_message_complete(self) -> None:
        """The request is here, whole."""
        if self.parser.should_upgrade():
            return
        self._waited_s = self._received = 0
        self._is_whole = True
        super().on_message_complete()

    def on_response_complete(self) -> None:
        """It was answered; the next may run."""
        if self._is_ending:
            self.flow.resume_reading()
        else:
            super().on_response_complete()
            is_answered = self.cycle is None or self.cycle.response_complete
            if self._eof.is_set() and is_answered and not self.transport.is_closing():
                self.transport.close()

    def end(self) -> None:
        """Close, with time for a client that still sends to read its answer (L3)."""
        if self._is_whole or not self.transport.can_write_eof():
            self.transport.close()
        elif not self._is_ending:
            self._is_ending = True
            self._waited_s = 0
            self.transport.write_eof()

    def send_400_response(self, msg: str) -> None:
        """Refuse what the parser could not read, and close."""
        cycle = self.cycle
        answering = cycle is not None and not cycle.response_complete
        if answering and (cycle.response_started or not cycle.more_body):
            # A whole request is being answered; bytes of ours would pass for its answer.
            cycle.keep_alive = False
            self.transport.pause_reading()
            return
        status, code, message = self._refusal
        body = json.dumps({"error": {"code": code, "message": message}}).encode()
        head = (
            b"content-type: application/json\r\ncontent-length: %d\r\nconnection: close\r\n\r\n"
            % len(body)
        )
        self.transport.write(STATUS_LINE[status] + head + body)
        if answering:
            cycle.disconnected = True  # whoever waits for the rest of it
            cycle.message_event.set()
        self.end()

    def tick(self) -> None:
        """Every second: does a request not get here, or an answer not get taken? (L2)"""
        before, self._untaken = self._untaken, self.transport.get_write_buffer_size()
        is_stuck = 0 < before <= self._untaken
        if self._is_ending or is_stuck:
            waits = True
        elif self.cycle is not None and self.cycle.response_complete:
            waits = self.timeout_keep_alive_task is None  # else uvicorn's own timer runs
        else:
            waits = self.cycle is None or self.cycle.more_body
        self._waited_s = self._waited_s + 1 if waits else 0
        if self._waited_s <= self.request_timeout_s:
            return
        if is_stuck:
            event(
                _logger, logging.WARNING, "client cut off",
                reason="it does not take its answer", client=self.client,
            )  # fmt: skip
            self.transport.abort()
        elif self._is_refused():
            self.transport.close()
        else:
            self._refusal = (408, "timeout", "the request did not arrive in time")
            self.send_400_response("")
            self.transport.close()

    def _is_refused(self) -> bool:
        """Whether a request was answered before it was here."""
        answered = self.cycle is not None and self.cycle.response_complete
        return self._is_ending or (answered and not self._is_whole)

    def _refuse(self, status: int, code: str, message: str) -> None:
        self._refusal = (status, code, message)
        raise ValueError(message)  # through the parser, back to data_received()


class _Parser(HttpRequestParser):
    """httptools's parser, which takes what follows an offer of another protocol for that one's, and
    not for the request's body (L4)."""

    def __init__(self, connection: _Connection) -> None:
        super().__init__(connection)
        self.set_dangerous_leniencies(lenient_data_after_close=True)  # as uvicorn's
        self._connection = connection

    def feed_data(self, data: Any) -> None:
        """Parse on; the connection's methods are called."""
        while True:
            try:
                return super().feed_data(data)
            except HttpParserUpgrade as offer:
                data = self._connection.head() + data[offer.args[0] :]


class _Answers:
    """What uvicorn's requests take for the transport; they close it by _Connection.end()."""

    __slots__ = ("close", "is_closing", "write")

    def __init__(self, connection: _Connection) -> None:
        self.write = connection.transport.write
        self.is_closing = connection.transport.is_closing
        self.close = connection.end


def _protocol_class(config: ServerConfig) -> type[_Connection]:
    limits = {
        "max_connections": config.http_max_connections,
        # A key's byte takes three in a URL; the rest is path and query.
        "max_url_bytes": 3 * config.max_key_bytes + (64 << 10),
        "request_timeout_s": config.http_request_timeout_s,
    }
    return type("HttpConnection", (_Connection,), limits)
