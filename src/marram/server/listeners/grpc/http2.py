"""The server's side of HTTP/2: a Connection and its Streams, over ngh2's binding of libnghttp2.

libnghttp2 parses and checks all frames, and does HPACK and flow control. It does no I/O: bytes go
in, and events and bytes come out. This module moves those bytes, and limits what they may cost.

* Input is parsed in slices, and each slice's events are handled before the next. HPACK can expand
  30 bytes to 64 KiB, so the events of a whole read could take hundreds of megabytes.
* A connection with a login is parsed until the turn's time is over (rule turns-end-in-time), and
  then waits in the Backlog. One without always waits there, and gets one slice at a time.
* Output is sent once a turn, so responses that are ready together share one write.
* Responses take turns, so a long one holds up no other.
* Long requests and replies need room (room.py). If calls wait for room, and for _STUCK_S none that
  has room makes progress, those that have it are reset.
* A request that waits for room gets no more window. From the first such wait on, the connection's
  streams also begin with a *narrow* window, or each could still send megabytes. That costs a long
  request a round trip, so other connections keep the wide one.
* Every Stream gets closed() in the end, and must send nothing afterwards.

A connection *has a login* from its first call with a valid one, or, if the server needs none, from
its first SETTINGS. Until then it is closed if it does not read its responses, or floods the server
with useless streams. It also gets GOAWAY after handshake_timeout_s, whatever it does, so that its
client moves to a new connection. The streams that are still open _GRACE_S later must give way.

Not here: what the headers and bytes mean (wire.py, rpc.py). No other module imports ngh2.
HOT: benchmarks/parts/protocols.py. Compiled with their types, this module, rpc.py, wire.py and
calls.py save a fifth of a short call's time.
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol, cast

import ngh2

from marram.foundation.env.tcp import delivery
from marram.foundation.knobs import knob
from marram.server import logs
from marram.server.config import ServerConfig
from marram.server.listeners.grpc.room import Room
from marram.server.listeners.grpc.wire import METADATA_BYTES
from marram.server.sockets.socket_info import address_of
from marram.server.sockets.transport import SocketInfo

_logger = logging.getLogger("marram.server")

Headers = Sequence[tuple[bytes, bytes]]

_SLICE_BYTES: Final = knob("listeners.grpc.slice_bytes", 16 << 10)
_ANONYMOUS_SLICE_BYTES: Final = 4096
# A connection writes at most this much in one turn.
_WRITE_BYTES: Final = knob("listeners.grpc.write_bytes", 256 << 10)
# Stream.drain() waits while more than this is unsent.
_QUEUE_BYTES: Final = knob("listeners.grpc.queue_bytes", 64 << 10)
# The receive window of a connection, and the wide one of a stream.
_WINDOW_BYTES: Final = 4 << 20
SHORT_REQUEST_BYTES: Final = 128 << 10
"""A request up to this length needs no room. It is also the narrow window of a stream."""
# A client must acknowledge the narrow window before it has sent this much more.
_UNACKNOWLEDGED_BYTES: Final = 4 * _WINDOW_BYTES
# A reply up to this length needs no room.
_SHORT_REPLY_BYTES: Final = knob("listeners.grpc.short_reply_bytes", 32 << 10)
_REPLIES_BYTES: Final = knob("listeners.grpc.replies_bytes", 32 << 20)
# Requests have more room, because their wait is not always harmless: once one stream has no window,
# HAProxy 2.6 stops reading its client, and so also holds up the requests that have room.
_REQUESTS_BYTES: Final = knob("listeners.grpc.requests_bytes", 256 << 20)
_STUCK_S: Final = 10
# While a client does not read its responses, up to this many more of its bytes are read. That must
# cover its window and its headers: Node's gRPC client reads only when its write is complete, so
# both sides would otherwise wait for ever.
_UNANSWERED_BYTES: Final = 2 * _WINDOW_BYTES
# A connection without a login is closed after this many offences within a second. An offence is a
# request that costs work for nothing, such as a malformed or a reset one.
_OFFENCES: Final = 1000
_PING_S: Final = 30
_GRACE_S: Final = 5
# A closing connection waits this long for its client to close.
_LINGER_S: Final = 2
# A younger connection may still be starting up at its client. The first tick can come at once.
_NEW_S: Final = 2

_LIMITS: Final = ngh2.Configuration(
    # A client resets a stream whenever its deadline expires. With libnghttp2's default limit of
    # 1,000 resets, and then 33 a second, one stall of the server would make all its busy clients
    # look like a flood.
    stream_reset_rate_limit=(50_000, 10_000),
    # ngh2 fails the whole connection at these two limits. So they are above METADATA_BYTES, the
    # limit at which only the one request is refused.
    max_inbound_header_list_size=64 << 10,
    max_inbound_header_count=2048,
)
# Every client takes a frame of this length, so a shorter response is sent in one turn anyway.
_FRAME_BYTES: Final = 16 << 10
# By default libnghttp2 sends all of the oldest response first (RFC 9218).
_IN_TURNS: Final = ngh2.Priority(incremental=True)
# libnghttp2 refuses these requests itself, and can't tell their clients why. So the log does.
_MALFORMED: Final = (
    "HTTP/2 forbids its metadata: look for a value that begins or ends with a space, "
    "or a name such as connection, keep-alive or upgrade"
)
_UNREADABLE: Final = "its metadata exceed 64 KiB, or its client breaks a rule of HTTP/2"
_OLD_CLIENT: Final = "its client has cancelled a call that it had not sent; use gRPC 1.72 or newer"
_STUCK: Final = (
    f"its client has neither read nor sent on it for {_STUCK_S} s, while other calls of its "
    "connection waited for the memory that it kept; read or cancel every call"
)


class Owner(Protocol):
    """What a Connection needs of its listener."""

    def connection_made(self, connection: Connection, transport: SocketInfo) -> None:
        """A client has connected. The owner aborts the connection if there are too many."""

    def connection_lost(self, connection: Connection) -> None:
        """The socket is closed, and so are all streams."""

    def new_stream(self, connection: Connection, number: int) -> Stream:
        """Return the object for a new request."""

    def needs_login(self) -> bool:
        """Whether a request without credentials would be refused."""


class Backlog:
    """The connections that have unparsed input. They take turns, within each turn's time."""

    def __init__(self, is_turn_over: Callable[[], bool]) -> None:
        self.is_turn_over = is_turn_over
        self._waiting: deque[Callable[[], None]] = deque()
        self._will_run = False

    def add(self, parse: Callable[[], None]) -> None:
        """Call parse() in a later turn of the loop, after those that were added before."""
        self._waiting.append(parse)
        self._run_soon()

    def _run_soon(self) -> None:
        if self._waiting and not self._will_run:
            self._will_run = True
            asyncio.get_running_loop().call_soon(self._run)

    def _run(self) -> None:
        try:
            for _ in range(len(self._waiting)):
                self._waiting.popleft()()
                if self.is_turn_over():
                    break
        finally:
            self._will_run = False
            self._run_soon()


class Stream:
    """One request and its response. A subclass gets the request, in the first four methods."""

    def __init__(self, connection: Connection, number: int) -> None:
        self.connection = connection
        self.has_request_ended = False
        self.has_head = False
        self.is_finished = False  # nothing more may be sent
        self.number = number
        self._h2 = connection.h2

    def opened(self, headers: Headers) -> None:
        """The request's headers have arrived."""

    def received(self, data: bytes) -> None:
        """Bytes of the request have arrived, or its end (has_request_ended)."""

    def closed(self) -> None:
        """The response is sent, or one side has reset the stream, or the connection is lost."""

    def give_way(self) -> None:
        """The stream must end now, because its connection has had no login for too long."""

    def expect(self, size_bytes: int) -> None:
        """Let the client send a long request, as soon as the connection has room for it."""
        connection = self.connection
        if not connection.requests.reserve(self.number, size_bytes):
            self._set_window(0)
            connection.narrow()
            connection.requests.queue(self.number, size_bytes, self._open_window)
        elif connection.is_narrow:
            self._open_window()

    def _open_window(self) -> None:
        self._set_window(_WINDOW_BYTES)
        self.connection.flush_soon()

    def _set_window(self, size_bytes: int) -> None:
        # The stream or its connection may be closed, while the event is still to be handled.
        with suppress(ngh2.NGH2Error):
            self._h2.set_local_window_size(size_bytes, stream_id=self.number)

    def waits_for_client(self) -> bool:
        """Whether the client has yet to send the rest of the request, or to read this stream."""
        if not self.has_request_ended:
            return True
        h2, number = self._h2, self.number
        try:
            return h2.queued_body_size(number) > 0 >= h2.stream_remote_window_size(number)
        except ngh2.NGH2Error:
            # The stream is closed already, and the event for that is still to be handled.
            return False

    def send_whole(self, head: Headers, prefix: bytes, body: bytes, trailers: Headers) -> None:
        """Send a whole response, whose bytes are `prefix` and `body`."""
        h2, number = self._h2, self.number
        self.has_head = True
        if len(prefix) + len(body) > _FRAME_BYTES:
            h2.set_stream_priority(number, _IN_TURNS, ignore_client_signal=True)
        h2.send_response(number, head)
        h2.send_data(number, prefix)
        h2.send_data(number, body)
        self.finish(head, trailers)

    def send_head(self, headers: Headers) -> None:
        """Begin the response."""
        self.has_head = True
        self._h2.set_stream_priority(self.number, _IN_TURNS, ignore_client_signal=True)
        self._h2.send_response(self.number, headers)
        self.connection.flush_soon()

    def send_data(self, *pieces: bytes) -> None:
        """Queue bytes of the response, after send_head()."""
        for piece in pieces:
            self._h2.send_data(self.number, piece)
        self.connection.flush_soon()

    async def drain(self) -> None:
        """Wait until the client has taken most of the queued bytes."""
        if self._h2.queued_body_size(self.number) > _QUEUE_BYTES:
            future = self.connection.draining[self.number] = self.connection.loop.create_future()
            await future

    def finish(self, head: Headers, trailers: Headers) -> None:
        """End the response after its queued bytes. head: used only if none was sent yet."""
        if self.is_finished:
            return
        self.is_finished = True
        try:
            if self.has_head:
                self._h2.send_trailers(self.number, trailers)
            else:
                self._h2.send_response(self.number, [*head, *trailers], end_stream=True)
        except ngh2.NGH2Error:
            # A later frame in the input that was just parsed has closed the stream. The event for
            # that is still to be handled.
            return
        if not self.has_request_ended:
            self.connection.answered_early.add(self)
        self.connection.flush_soon()

    def is_blocked(self) -> bool:
        """Whether the client's windows are too small for the queued bytes, and so for trailers."""
        if not self.has_head:
            return False
        h2, number = self._h2, self.number
        try:
            return (
                h2.queued_body_size(number) >= h2.stream_remote_window_size(number)
                or h2.queued_body_size() >= h2.remote_window_size
            )
        except ngh2.NGH2Error:
            # The stream is closed already, and the event for that is still to be handled.
            return False

    def reset(self, code: int = ngh2.ErrorCode.CANCEL) -> None:
        """End the stream now, and drop all that is unsent."""
        self.is_finished = True
        # The stream may be closed already, while the event for that is still to be handled.
        with suppress(ngh2.NGH2Error):
            self._h2.reset_stream(self.number, code)
        self.connection.answered_early.discard(self)
        self.connection.flush_soon()


class Connection:
    """One client's connection. It is an asyncio.Protocol, which a compiled class can't subclass.

    ends: the client's address and the local one.
    requests, inflated, replies: the room for long requests as they arrive, for those that were
    decompressed, and for long replies. A stream's shares end when it is closed.
    h2, draining, answered_early, is_narrow, narrow(), flush_soon(): for Stream only.
    """

    # These are set by connection_made().
    _transport: asyncio.Transport
    ends: tuple[str, str]

    def __init__(self, owner: Owner, backlog: Backlog, config: ServerConfig) -> None:
        self.loop = asyncio.get_running_loop()
        self.has_login = False
        self.h2 = ngh2.Connection(ngh2.Role.SERVER, _LIMITS)
        self.requests = Room(_REQUESTS_BYTES, SHORT_REQUEST_BYTES)
        self.inflated = Room(_REQUESTS_BYTES // 8 or 1, SHORT_REQUEST_BYTES)
        self.replies = Room(_REPLIES_BYTES, _SHORT_REPLY_BYTES)
        self._rooms = self.requests, self.inflated, self.replies
        self.draining: dict[int, asyncio.Future[None]] = {}
        self.answered_early: set[Stream] = set()  # finished before their request had ended
        self.is_narrow = False
        # These bytes were parsed after narrow(), and before the client obeyed it.
        self._unacknowledged_bytes = 0
        self._owner = owner
        self._backlog = backlog
        self._config = config
        self._streams: dict[int, Stream] = {}
        self._input: deque[memoryview] = deque()  # received, but not parsed yet
        self._will_flush = False
        self._is_reading = True
        self._is_full = False  # the transport has asked for a pause
        self._unanswered_bytes = 0  # received during that pause
        self._age_s = 0
        self._has_had_stream = False
        self._quiet_s = 0  # seconds since the client's last sign of life
        self._offences = 0  # counted in the current second; see _OFFENCES
        self._is_going_away = False  # GOAWAY is queued or sent
        # If this is True, _close() waits for the client to close first, because the client may
        # still be receiving.
        self._lingers = False
        self._is_over = False  # `h2` is not used any more

    # -- for the listener --------------------------------------------------------------------------

    def tick(self) -> None:
        """Ping a quiet client, and enforce the timeouts. Called every second."""
        self._offences = 0
        self._quiet_s += 1
        self._age_s += 1
        answer_s, login_s = self._config.tcp_keepalive_s, self._config.handshake_timeout_s
        ping_s = min(answer_s, _PING_S)
        overdue_s = self._age_s - login_s if login_s and not self.has_login else 0
        if overdue_s > _GRACE_S + _LINGER_S or (answer_s and self._quiet_s > ping_s + answer_s):
            self.abort()
        elif self._is_over:
            if self._quiet_s > _LINGER_S and not (self.has_login and self._is_sending()):
                self.abort()
        elif overdue_s == 1:
            self.go_away()
            # Wait for the client to close first. A closed socket would answer a call in flight with
            # a TCP reset, and the client would lose the GOAWAY.
            self._lingers = True
        elif overdue_s > _GRACE_S:
            for stream in list(self._streams.values()):
                stream.give_way()
        elif self._quiet_s == ping_s:
            # Ping a quiet client, so that a Watch outlasts a firewall's idle timeout, and ends if
            # its client has vanished.
            self.h2.ping()
            self.flush_soon()
        for room in self._rooms:
            room.stuck_s = room.stuck_s + 1 if room.is_wanted and self._can_send() else 0
            if room.stuck_s > _STUCK_S:
                self._end_stuck_streams(room)

    def addresses(self) -> tuple[str, str]:
        """Return `ends`, for the checks of a login."""
        return self.ends

    def count_offence(self) -> None:
        """Count a request that has cost work for nothing, unless the connection has a login."""
        if not self.has_login:
            self._offences += 1

    def go_away(self) -> None:
        """Tell the client which streams will still be answered, and close after the last one."""
        if self._is_going_away or self._is_over or self._transport.is_closing():
            return
        if self._age_s < _NEW_S and not self._has_had_stream:
            # A GOAWAY right behind the first SETTINGS can make grpcio's client repeat its call in a
            # loop, until its deadline has passed or its memory is full.
            self._close()
            return
        self._is_going_away = True
        # The end of a long response may still be in a buffer, although its stream is closed.
        self._lingers = self._lingers or bool(self._streams) or self._is_sending()
        self.h2.send_goaway()
        self.flush_soon()

    def abort(self) -> None:
        """Close now."""
        self._end()
        self._transport.abort()

    # -- for the transport -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        # This needs a cast, because uvloop's transports do not subclass asyncio.Transport.
        self._transport = cast(asyncio.Transport, transport)
        self.ends = address_of(transport, "peername"), address_of(transport, "sockname")
        self.h2.initiate_connection(
            {
                ngh2.Setting.MAX_CONCURRENT_STREAMS: self._config.http_max_connections,
                ngh2.Setting.INITIAL_WINDOW_SIZE: _WINDOW_BYTES,
                ngh2.Setting.MAX_HEADER_LIST_SIZE: METADATA_BYTES,
                ngh2.Setting.NO_RFC7540_PRIORITIES: 1,  # for set_stream_priority()
            }
        )
        self.h2.set_local_window_size(_WINDOW_BYTES)
        self.flush_soon()
        self._owner.connection_made(self, transport)

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
        self._quiet_s = 0
        if self._is_over:
            return
        if self._is_full:
            self._unanswered_bytes += len(data)
        self._input.append(memoryview(data))
        if len(self._input) > 1:
            # Earlier input is still waiting, so its parsing is already scheduled.
            return
        if self.has_login:
            self._parse()
        else:
            self._backlog.add(self._parse)
            self._pace_reading()

    def eof_received(self) -> None:
        """See asyncio.Protocol."""

    def pause_writing(self) -> None:
        """See asyncio.Protocol."""
        self._is_full = True
        if not self.has_login:
            self.loop.call_soon(self.abort)

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self._is_full = False
        self._quiet_s = self._unanswered_bytes = 0
        self._pace_reading()
        self.flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        self._end()
        self._owner.connection_lost(self)

    # -- input -------------------------------------------------------------------------------------

    def _parse(self) -> None:
        """Parse this turn's share of the input, and schedule the rest."""
        while self._input:
            data = self._input.popleft()
            size = _SLICE_BYTES if self.has_login else _ANONYMOUS_SLICE_BYTES
            if len(data) > size:
                self._input.appendleft(data[size:])
            self._parse_slice(data[:size])
            if self._input and (not self.has_login or self._backlog.is_turn_over()):
                self._backlog.add(self._parse)
                break
        self._pace_reading()

    def _parse_slice(self, data: memoryview) -> None:
        try:
            self.h2.receive_data(data)
        except (ngh2.NGH2Error, ValueError):
            # ngh2 has freed its session, so there can be no GOAWAY.
            self._log("gRPC connection dropped", _UNREADABLE)
            self._close()
            return
        self._handle_events()
        if self._is_over:
            return
        login_s = self._config.handshake_timeout_s
        if self._offences > _OFFENCES or (self.is_narrow and self._ignores_narrowing(len(data))):
            self.h2.terminate_connection(ngh2.ErrorCode.ENHANCE_YOUR_CALM)
            self._flush()
            self._close()
            return
        if not self.has_login and self._streams and 0 < login_s <= self._age_s:
            # Send GOAWAY during a call. Between two calls it could cross a new request in flight,
            # which nginx would answer with a 502.
            self.go_away()
        if self.h2.want_write:
            self.flush_soon()

    def narrow(self) -> None:
        """Give all streams the narrow window from now on."""
        if not self.is_narrow:
            self.is_narrow = True
            # A later frame in the input that was just parsed may have closed the connection.
            with suppress(ngh2.NGH2Error):
                self.h2.update_settings({ngh2.Setting.INITIAL_WINDOW_SIZE: SHORT_REQUEST_BYTES})

    def _ignores_narrowing(self, parsed_bytes: int) -> bool:
        if self.h2.local_settings[ngh2.Setting.INITIAL_WINDOW_SIZE] != SHORT_REQUEST_BYTES:
            self._unacknowledged_bytes += parsed_bytes
        return self._unacknowledged_bytes > _UNACKNOWLEDGED_BYTES

    def _handle_events(self) -> None:
        for event in self.h2.events():
            if isinstance(event, ngh2.RequestReceived):
                # Ignore a new stream once GOAWAY is queued. libnghttp2 accepts streams until GOAWAY
                # is sent, and only then refuses them. The client may retry them by itself, so they
                # must not run here.
                if self._is_going_away:
                    continue
                self._has_had_stream = True
                stream = self._owner.new_stream(self, event.stream_id)
                self._streams[event.stream_id] = stream
                stream.has_request_ended = event.end_stream
                stream.opened(event.headers)
                if event.end_stream:
                    self._deliver(event.stream_id, b"", is_last=True)
            elif isinstance(event, ngh2.DataReceived):
                self._deliver(event.stream_id, event.data, is_last=event.end_stream)
            elif isinstance(event, ngh2.StreamClosed):
                is_malformed = event.error_code == ngh2.ErrorCode.PROTOCOL_ERROR
                if is_malformed and event.stream_id not in self._streams:
                    self._log("gRPC call refused", _MALFORMED)
                    self.count_offence()
                self._close_stream(event.stream_id)
            elif isinstance(event, ngh2.TrailersReceived):
                self._deliver(event.stream_id, b"", is_last=True)
            else:
                self._handle_control(event)

    def _handle_control(self, event: ngh2.Event) -> None:
        if isinstance(event, ngh2.WindowUpdated):
            self.replies.note_progress(event.stream_id)
        elif isinstance(event, ngh2.StreamReset):
            self.count_offence()
        elif isinstance(event, ngh2.SettingsReceived):
            self.has_login = self.has_login or not self._owner.needs_login()
        elif isinstance(event, ngh2.GoAwayReceived):
            # The client closes gracefully, so it still waits for the replies on their way.
            self._lingers = True
        elif isinstance(event, ngh2.ConnectionClosed):
            if event.error_code == ngh2.ErrorCode.COMPRESSION_ERROR:
                self._log("gRPC connection dropped", _UNREADABLE)
            elif event.debug_data == b"RST_STREAM: stream in idle":
                self._log("gRPC connection dropped", _OLD_CLIENT)
            self._close()

    def _log(self, name: str, reason: str) -> None:
        logs.event(_logger, logging.WARNING, name, client=self.ends[0], reason=reason)

    def _deliver(self, number: int, data: bytes, is_last: bool) -> None:
        stream = self._streams.get(number)
        if stream is not None:
            stream.has_request_ended = is_last
            if self.requests.shares:
                self.requests.note_progress(number)
            if not stream.is_finished:
                stream.received(data)

    def _pace_reading(self) -> None:
        """Read only while the input is parsed in time, and the client reads its responses."""
        may_read = not self._input and self._unanswered_bytes <= _UNANSWERED_BYTES
        if may_read != self._is_reading and not self._transport.is_closing():
            self._is_reading = may_read
            if may_read:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    # -- output ------------------------------------------------------------------------------------

    def flush_soon(self) -> None:
        """Send the queued frames after the tasks that are ready to run now."""
        if not self._will_flush:
            self._will_flush = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        if self._is_over or self._is_full or self._transport.is_closing():
            return
        data = self.h2.data_to_send(_WRITE_BYTES)
        if len(data) == _WRITE_BYTES:
            self.flush_soon()
        elif self.answered_early:
            # Reset the streams that were answered before their request ended, in the same write as
            # their trailers. An earlier reset would drop the trailers. A later one could reach
            # nginx after it has reused the connection, which causes a 502.
            for stream in list(self.answered_early):
                if not (stream.has_request_ended or stream.is_blocked()):
                    stream.reset(ngh2.ErrorCode.NO_ERROR)
            data += self.h2.data_to_send(_WRITE_BYTES)
        if data:
            self._transport.write(data)
        self._handle_events()
        for number in list(self.draining):
            if self.h2.queued_body_size(number) <= _QUEUE_BYTES:
                future = self.draining.pop(number)
                if not future.done():
                    future.set_result(None)

    def _can_send(self) -> bool:
        """Whether the client reads the connection. If not, it may just have paused as a whole."""
        return not (self._is_over or self._is_full) and self.h2.remote_window_size > 0

    def _is_sending(self) -> bool:
        """Whether bytes are still on their way, in the transport's buffer or in the kernel's."""
        transport = self._transport
        if transport.get_write_buffer_size():
            return True
        return (
            not transport.is_closing() and delivery(transport.get_extra_info("socket")).is_flowing
        )

    # -- the end -----------------------------------------------------------------------------------

    def _end_stuck_streams(self, room: Room) -> None:
        """Reset the streams that keep room and wait for their client, until no call needs room."""
        for number in list(room.shares):
            stream = self._streams[number]
            if room.is_wanted and stream.waits_for_client():
                self._log("gRPC call ended", _STUCK)
                # gRPC's clients report this code as RESOURCE_EXHAUSTED.
                stream.reset(ngh2.ErrorCode.ENHANCE_YOUR_CALM)
                self._close_stream(number)

    def _close_stream(self, number: int) -> None:
        # libnghttp2 also reports the streams whose headers it has refused itself.
        stream = self._streams.pop(number, None)
        if stream is not None:
            stream.is_finished = True
            self.draining.pop(number, None)
            self.answered_early.discard(stream)
            stream.closed()
            if self.requests.shares or self.inflated.shares or self.replies.shares:
                for room in self._rooms:
                    room.release(number)

    def _close(self) -> None:
        self._end()
        if self._lingers and not self._transport.is_closing():
            # Wait for the client to close. A closed socket would answer its next WINDOW_UPDATE with
            # a reset, which destroys the responses that are still on their way.
            self._quiet_s = 0
            with suppress(OSError):
                self._transport.write_eof()
        else:
            self._transport.close()

    def _end(self) -> None:
        self._is_over = True
        self._input.clear()
        for number in list(self._streams):
            self._close_stream(number)
