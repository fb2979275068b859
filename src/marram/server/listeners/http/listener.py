"""The socket side of HTTP: uvicorn on our event loop, with limits that uvicorn lacks.

The parser is llhttp (through httptools). It refuses a request that has both Content-Length and
Transfer-Encoding, a malformed length, or a line that ends without CR. This module adds:

* A connection holds the headers of at most one request, bounded in size and number.
* A request that does not arrive completely in time ends its connection, even if it trickles in.
  So does a response that the client does not read. A feed gets much longer: its consumer works
  between events, and the kernel's buffers can hide that progress for hundreds of events.
* A stop ends an unread feed at once, and any other unread response after a fifth of its timeout.
* A refused client can read why, even while it is still sending. The rest of its request is
  discarded until it closes, or for request_timeout_s. (Closing a socket with unread bytes resets
  the connection, which can destroy the response.)
* Above the limit of connections, a few more may each ask one health check. Otherwise a proxy would
  drop a server that has many clients, and a supervisor would restart it.
* At that limit, a new connection replaces the oldest one whose client has closed its end while its
  request waits. Otherwise clients that time out and retry would use up the limit. Such a connection
  is not closed earlier, because its client may have closed only its sending side, and still read.
* A request that has not begun its response is cancelled when its connection is lost.
* A client that offers an upgrade to another protocol gets its response in HTTP/1.1. Java's client
  offers HTTP/2 with every request.

Not here: handling requests (http/app.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import uvicorn
from httptools import HttpParserUpgrade, HttpRequestParser
from starlette.types import ASGIApp
from uvicorn.protocols.http.httptools_impl import (
    STATUS_LINE,
    HttpToolsProtocol,
    RequestResponseCycle,
)

from marram.foundation.env.host_port import join_address
from marram.foundation.env.tcp import set_options
from marram.server.config import ServerConfig
from marram.server.listeners.wrong_port import refusal_of_link
from marram.server.logs import event
from marram.server.sockets.budget import BUDGET, log_refusal
from marram.server.sockets.socket_info import is_connected
from marram.server.sockets.tls_transport import TlsTransport
from marram.server.tls import Tls

_logger = logging.getLogger("marram.server")

CLIENT_EOF: Final = "marram.client_eof"
"""Key in a request's scope: an asyncio.Event that is set once the client sends no more."""

CONNECTED: Final = "marram.connected"
"""Key in a request's scope: a function that returns whether the client is still connected."""

TASK: Final = "marram.task"
"""Key in a request's scope, which the application adds: the task that handles the request.

The key is removed when that task is cancelled because its connection is lost.
"""

TLS: Final = "marram.tls"
"""Key in a request's scope: the server's Tls, or None."""

IS_FEED: Final = "marram.is_feed"
"""Key in a request's scope, which its handler adds if the response is a change feed."""

ENDS: Final = "marram.ends"
"""Key in a request's scope: the client's address and the local one, as "host:port"."""

RESPOND: Final = "marram.respond"
"""Key in a request's scope: _Connection.respond(), which sends a whole response."""

MAX_HEADERS: Final = 100
MAX_HEADER_BYTES: Final = 32 << 10
# The allowance for the rest of a request's head: its method, version, colons and line ends.
_SYNTAX_BYTES: Final = 1024
_PARSED_URL_BYTES: Final = 65_535  # httptools cannot parse longer URLs
_PACE_BYTES: Final = 16 << 10  # this much progress restarts a request's timeout
_KERNEL_UNSENT_BYTES: Final = 128 << 10  # how much of a response may wait in the kernel
# How long a change feed may go unread. The node keeps an unread initial copy equally long.
_UNREAD_FEED_S: Final = 3600
# Health checks may open this many connections above the limit.
_PROBES_MAX: Final = 32
_PROBE_PATHS: Final = (b"/livez", b"/readyz", b"/v1/health")
_CLOSE: Final = (b"connection", b"close")
_NOT_HTTP: Final = (
    400,
    "bad_request",
    "this is not an HTTP request, or its URL is not percent-encoded, as spaces and all bytes "
    "beyond ASCII must be",
)
_TOO_MANY: Final = (503, "too_many_connections", "too many HTTP connections; retry later")
_TOO_LATE: Final = (408, "timeout", "the request did not arrive in time")
_TOO_LARGE: Final = (
    431,
    "headers_too_large",
    f"a request must have at most {MAX_HEADERS} headers and {MAX_HEADER_BYTES} bytes of them",
)


class HttpListener(uvicorn.Server):
    """uvicorn as a part of our server: our sockets, our signals, our loop."""

    def __init__(
        self, app: ASGIApp, config: ServerConfig, tls: Tls | None, addresses: str, run_id: bytes
    ) -> None:
        """addresses, run_id: as for refusal_of_link()."""
        self._stop_timeout_s = max(1, int(config.shutdown_timeout_s))
        super().__init__(
            uvicorn.Config(
                app,
                # uvicorn expects a protocol class, but only calls it, so a function will do.
                http=_protocol_factory(config, tls, addresses, run_id),  # type: ignore[arg-type]
                ws="none",
                lifespan="off",
                interface="asgi3",
                log_config=None,
                access_log=False,
                proxy_headers=False,
                server_header=False,
                date_header=True,
                timeout_graceful_shutdown=self._stop_timeout_s,
                backlog=config.tcp_backlog,
            )
        )

    async def start(self, sock: socket.socket) -> None:
        """Accept connections on a listening socket."""
        # Like uvicorn's serve(), but without its signal handlers: server/process.py has its own.
        self._sock = sock
        self.config.load()
        self.lifespan: Any = self.config.lifespan_class(self.config)
        await self.startup(sockets=[sock])
        self._running = asyncio.create_task(self.main_loop())

    async def stop(self) -> None:
        """Stop accepting; return once running requests are answered, or have timed out."""
        self.should_exit = True
        await self._running
        # At this timeout uvicorn cancels the handlers, but it leaves their connections open. So a
        # timer cuts the unfinished downloads off.
        timer = asyncio.get_running_loop().call_later(self._stop_timeout_s, self._cut_off_downloads)
        await self.shutdown(sockets=[self._sock])
        timer.cancel()

    def tick(self) -> None:
        """Check all connections for timeouts. Called every second."""
        for connection in self._connections():
            # During a stop, repeat shutdown() at every tick: a TLS handshake may have ended, or a
            # feed's buffer filled up, since the last call.
            if self.should_exit:
                connection.shutdown()
            connection.tick()

    def _cut_off_downloads(self) -> None:
        for connection in self._connections():
            if connection.transport.get_write_buffer_size():
                connection.cut_off("the server is stopping")

    def _connections(self) -> list[_Connection]:
        return [each for each in self.server_state.connections if isinstance(each, _Connection)]


class _Connection(HttpToolsProtocol):
    """uvicorn's connection, with our limits. _protocol_factory() sets them in a subclass."""

    max_connections = 1000
    max_url_bytes = 256 << 10
    request_timeout_s = 30
    keepalive_s = 75
    unread_at_stop_s = 2
    probe_s = 0
    tls: Tls | None = None
    addresses = ""
    run_id = b""
    departed: OrderedDict[_Connection, None]
    """An ordered set of the listener's connections whose clients have closed their end."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Accept a client, or refuse it if there are too many."""
        super().connection_made(transport)
        sock = transport.get_extra_info("socket")
        # give_up_s is needed because a change feed is never idle, so keepalive probes are not sent.
        set_options(sock, probe_s=self.probe_s, give_up_s=2 * self.probe_s)
        # Limit the kernel's unsent bytes. Otherwise the kernel takes megabytes, and tick() sees no
        # progress while the client reads them.
        with suppress(AttributeError, OSError):  # the system may lack this option
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, _KERNEL_UNSENT_BYTES)
        self.parser = _Parser(self)
        self._refusal = _NOT_HTTP
        # This event is set when the client has left, or has only closed its sending side.
        self._eof = asyncio.Event()
        self._is_connected = partial(is_connected, transport)
        self._response_transport = _ResponseTransport(transport, self.end)
        peer, local = self.client or ("?", 0), self.server or ("?", 0)
        self._in_every_scope: dict[str, Any] = {
            CLIENT_EOF: self._eof,
            TLS: self.tls,
            CONNECTED: self._is_connected,
            ENDS: (join_address(*peer), join_address(local[0], local[1] or 0)),
            RESPOND: self.respond,
        }
        self._waited_s = 0
        # Seconds since the last response; None if the client has sent anything since.
        self._idle_s: int | None = None
        # This many bytes of responses were unsent a second ago.
        self._unsent_before = 0
        self._received = 0
        self._is_complete = True  # no request is arriving
        self._is_ending = False
        self._is_stopping = False  # the server stops
        # These requests are not answered yet. Only the first one runs.
        self._unanswered: deque[RequestResponseCycle] = deque()
        self._header_bytes = 0
        # This many bytes were received since the last complete head, or the last piece of a body.
        self._head_bytes = 0
        self._is_surplus = len(self.connections) > self.max_connections and not self._make_room()
        if self._is_surplus:
            self.request_timeout_s = 1
        if not BUDGET.admit(transport):
            transport.abort()
        elif self._is_surplus and len(self.connections) > self.max_connections + _PROBES_MAX:
            log_refusal(transport, "the server is at its --http-max-connections")
            self._refusal = _TOO_MANY
            self.send_400_response("")

    def data_received(self, data: bytes) -> None:
        """Pass bytes to uvicorn's parser, which calls the on_...() methods below."""
        if self.transport.is_closing() or self._is_ending:
            return
        if self.cycle is None and (refusal := refusal_of_link(data, self.addresses, self.run_id)):
            self.transport.write(refusal)
            self.transport.close()
            return
        self._idle_s = None
        self._received += len(data)
        if self._received >= _PACE_BYTES and not self._is_refused():
            self._received = self._waited_s = 0
        self._head_bytes += len(data)
        super().data_received(data)
        # httptools collects a header without a limit, and calls on_header() only at its end.
        is_too_large = self._head_bytes > MAX_HEADER_BYTES + _SYNTAX_BYTES
        if is_too_large and not (self.transport.is_closing() or self._is_ending):
            self._refusal = _TOO_LARGE
            self.send_400_response("")

    def eof_received(self) -> bool:  # type: ignore[override]
        """The client sends no more. Stay open if a response is still due, unless it is a feed."""
        self._eof.set()
        if self.cycle is None or self.cycle.response_complete or self._is_ending or self._is_feed():
            return False
        self.departed[self] = None
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify all unanswered requests; uvicorn itself notifies only the newest one."""
        self._eof.set()
        self.departed.pop(self, None)
        for cycle in self._unanswered:
            cycle.disconnected = True
            cycle.message_event.set()
            if not cycle.response_started and TASK in cycle.scope:
                cycle.scope.pop(TASK).cancel()  # type: ignore[typeddict-item]
        super().connection_lost(exc)
        # Drop what refers back to this object. Otherwise only the garbage collector would free
        # these cycles.
        self.cycle = self.scope = self._response_transport = None  # type: ignore[assignment]
        self._in_every_scope.clear()
        self._unanswered.clear()
        self.pipeline.clear()

    def resume_writing(self) -> None:
        """The client has read some of a response, so it is not stuck; more will be written."""
        self._unsent_before = 0
        super().resume_writing()

    def on_message_begin(self) -> None:
        """A request begins."""
        self._header_bytes = 0
        self._is_complete = False
        super().on_message_begin()
        self.scope |= self._in_every_scope  # type: ignore[typeddict-item]

    def on_url(self, url: bytes) -> None:
        """A piece of the request's target."""
        self.url += url
        # The URL does not count towards the header limit, because it has its own limit.
        self._head_bytes -= len(url)
        if len(self.url) > self.max_url_bytes:
            self._refuse(414, "url_too_long", f"a URL must have at most {self.max_url_bytes} bytes")

    def on_header(self, name: bytes, value: bytes) -> None:
        """A header (or a trailer, which counts as one)."""
        self._header_bytes += len(name) + len(value)
        if len(self.headers) >= MAX_HEADERS or self._header_bytes > MAX_HEADER_BYTES:
            self._refuse(*_TOO_LARGE)
        # HOT: super() would take as long as the rest of this method.
        HttpToolsProtocol.on_header(self, name, value)

    def head(self) -> bytes:
        """Return the request line and the headers again, without the Upgrade header."""
        kept = [b"%b: %b\r\n" % header for header in self.headers if header[0] != b"upgrade"]
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (self.parser.get_method(), self.url, b"".join(kept))

    def on_headers_complete(self) -> None:
        """The request can be answered."""
        self._head_bytes = 0
        if self.parser.should_upgrade():
            if self.parser.get_method() == b"CONNECT":
                self._refuse(400, "bad_request", "this is not a proxy")
            # _Parser feeds this request again, without the Upgrade header.
            return
        url = self.url
        if self._is_surplus and url.partition(b"?")[0] not in _PROBE_PATHS:
            self._refuse(*_TOO_MANY)
        if len(url) > _PARSED_URL_BYTES:
            self.url = b"/"
        super().on_headers_complete()
        if self.url is not url:
            # The URL was too long for httptools, so put it into the scope here. The request's task
            # has not started yet, and will see the change.
            path, _, query = url.partition(b"?")
            self.scope |= {"raw_path": path, "query_string": query}
        # An older uvicorn looks for `Connection: close` only in its send(), which respond() avoids.
        if self._is_surplus or not self.parser.should_keep_alive():
            self.cycle.keep_alive = False
        self.cycle.transport = self._response_transport
        self._unanswered.append(self.cycle)

    def on_body(self, body: bytes) -> None:
        """A piece of the request's body."""
        self._head_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """The request has arrived completely."""
        if self.parser.should_upgrade():
            return
        self._waited_s = self._received = self._head_bytes = 0
        self._is_complete = True
        super().on_message_complete()

    def respond(self, status: int, headers: list[tuple[bytes, bytes]], body: bytes) -> bool:
        """Send the whole response to the running request, in one packet.

        headers: valid ones, with Content-Length. Returns False, and sends nothing, if the client
        has yet to read earlier responses.

        HOT: through ASGI, the head and the body are two messages, and each header is checked and
        searched again. That takes a fifth of a GET's time.
        """
        if not self._unanswered or (cycle := self._unanswered[0]).disconnected:
            return True
        if self.flow.write_paused:
            return False
        lines = [*self.server_state.default_headers, *headers]
        if _CLOSE in headers:
            cycle.keep_alive = False
        elif not cycle.keep_alive:
            lines.append(_CLOSE)
        head = b"\r\n".join(map(b": ".join, lines))
        body = b"" if cycle.scope["method"] == "HEAD" else body
        self.transport.write(b"".join((STATUS_LINE[status], head, b"\r\n\r\n", body)))
        cycle.response_started = cycle.response_complete = True
        if not cycle.keep_alive:
            self.end()
        self.on_response_complete()
        return True

    def on_response_complete(self) -> None:
        """The response is sent; the next request may run."""
        if self._unanswered:
            self._unanswered.popleft()
        if self.pipeline and not self._is_ending:
            super().on_response_complete()
        elif not self.transport.is_closing():
            self.flow.resume_reading()
            # HOT: tick() ends an idle connection. uvicorn would start a timer for each response.
            self._idle_s = 0
            if self._eof.is_set() and not self._is_ending:
                self.transport.close()

    def end(self) -> None:
        """Close, but give a client that is still sending the time to read its response."""
        if self._is_complete:
            self.transport.close()
        elif not self._is_ending:
            self._is_ending = True
            self._waited_s = 0
            self.transport.write_eof()

    def shutdown(self) -> None:
        """The server stops: close now, or after the response that is due."""
        self._is_stopping = True
        super().shutdown()
        # Don't wait for a feed's unsent events: its client can resume after the last event that it
        # got.
        if self._is_feed() and self.transport.get_write_buffer_size():
            self.transport.abort()

    def send_400_response(self, msg: str) -> None:
        """Refuse what the parser could not read, and close."""
        cycle = self.cycle
        answering = cycle is not None and not cycle.response_complete
        if answering and (cycle.response_started or not cycle.more_body):
            # An earlier request is still being answered, and the client would take a refusal for
            # that response. So only close after the response.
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
            # Wake the handler that waits for the rest of the body.
            cycle.disconnected = True
            cycle.message_event.set()
        self.end()

    def tick(self) -> None:
        """Every second: time out a request that does not arrive, or a response that is not read."""
        # The loop reports no end of file while uvicorn has paused reading, so ask the kernel.
        if self not in self.departed and self._is_waiting() and not self._is_connected():
            self.departed[self] = None
        before, self._unsent_before = self._unsent_before, self.transport.get_write_buffer_size()
        is_stuck = 0 < before <= self._unsent_before
        if self._idle_s is not None:
            self._idle_s += 1
            if self._idle_s > self.keepalive_s and not self._is_ending:
                self.transport.close()
        if self._is_ending or is_stuck:
            waits = True
        elif self.cycle is not None and self.cycle.response_complete:
            waits = self._idle_s is None
        else:
            waits = self.cycle is None or self.cycle.more_body
        self._waited_s = self._waited_s + 1 if waits else 0
        if self._waited_s <= (self._unread_limit_s() if is_stuck else self.request_timeout_s):
            return
        if is_stuck:
            self.cut_off("it does not read its response")
        elif self._is_refused() or self.transport.is_closing():
            self.transport.close()
        else:
            self._refusal = _TOO_MANY if self._is_surplus else _TOO_LATE
            self.send_400_response("")
            self.transport.close()

    def cut_off(self, reason: str) -> None:
        """Close at once, dropping the rest of the response, and log the reason."""
        event(_logger, logging.WARNING, "client cut off", reason=reason, client=self.client)
        self.transport.abort()

    def _make_room(self) -> bool:
        """Close the oldest waiting connection whose client has left. Return False if none is."""
        while self.departed:
            oldest, _ = self.departed.popitem(last=False)
            if oldest._is_waiting():
                oldest.transport.abort()
                return True
        return False

    def _is_waiting(self) -> bool:
        """Whether the running request has sent nothing yet, or is a feed."""
        if not self._unanswered or self.transport.is_closing():
            return False
        running = self._unanswered[0]
        return not running.response_started or IS_FEED in running.scope

    def _unread_limit_s(self) -> int:
        if self._is_stopping:
            return min(self.request_timeout_s, self.unread_at_stop_s)
        return max(self.request_timeout_s, _UNREAD_FEED_S if self._is_feed() else 0)

    def _is_feed(self) -> bool:
        return self.cycle is not None and IS_FEED in self.cycle.scope

    def _is_refused(self) -> bool:
        """Whether a request was answered before it had arrived completely."""
        answered = self.cycle is not None and self.cycle.response_complete
        return self._is_ending or (answered and not self._is_complete)

    def _refuse(self, status: int, code: str, message: str) -> None:
        self._refusal = (status, code, message)
        # The exception aborts the parser, and uvicorn then calls send_400_response().
        raise ValueError(message)


class _Parser(HttpRequestParser):
    """httptools's parser, but it ignores offers to upgrade the protocol.

    httptools itself treats the bytes after an Upgrade request as the new protocol, not as the body.
    """

    def __init__(self, connection: _Connection) -> None:
        super().__init__(connection)
        # uvicorn configures its own parser in the same way.
        self.set_dangerous_leniencies(lenient_data_after_close=True)
        self._connection = connection

    def feed_data(self, data: Any) -> None:
        """Parse more bytes, and call the connection's on_...() methods."""
        while True:
            try:
                return super().feed_data(data)
            except HttpParserUpgrade as offer:
                data = self._connection.head() + data[offer.args[0] :]


class _ResponseTransport(asyncio.Transport):
    """The transport of uvicorn's requests. Its close() is _Connection.end()."""

    def __init__(self, inner: asyncio.Transport, end: Callable[[], None]) -> None:
        super().__init__()
        self._inner = inner
        self._end = end

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._inner.write(data)

    def get_extra_info(self, name: str, default: object = None) -> Any:
        return self._inner.get_extra_info(name, default)

    def is_closing(self) -> bool:
        return self._inner.is_closing()

    def close(self) -> None:
        self._end()

    def abort(self) -> None:
        self._inner.abort()


def _protocol_factory(
    config: ServerConfig, tls: Tls | None, addresses: str, run_id: bytes
) -> Callable[..., asyncio.Protocol]:
    limits = {
        "max_connections": config.http_max_connections,
        # An escaped byte of a key takes three in a URL; the rest is for path and query.
        "max_url_bytes": 3 * config.max_key_bytes + (64 << 10),
        "request_timeout_s": config.http_request_timeout_s,
        "keepalive_s": config.http_keepalive_s,
        "unread_at_stop_s": int(config.shutdown_timeout_s / 5),
        "probe_s": config.tcp_keepalive_s,
    }
    plain = type(
        "HttpConnection",
        (_Connection,),
        {**limits, "tls": tls, "addresses": addresses, "run_id": run_id, "departed": OrderedDict()},
    )
    if tls is None:
        return plain
    return lambda **arguments: TlsTransport(tls.listener, plain(**arguments))
