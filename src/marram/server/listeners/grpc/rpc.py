"""One call from its headers to its status (Rpc), and the limits on all of them (RunningRpcs).

A method's handler is a coroutine. It gets its Rpc, and reads the request from it. It returns its
one reply, or sends a stream of them. If it returns, the status is OK; Refused and Failure become
their status. It is started when the first message is complete, and cancelled at the deadline, by
the client, or with the connection.

A handler runs without an asyncio task, which would cost a short call a twentieth of its time. It
may await any future, but asyncio.timeout() and TaskGroup need a task of their own.

The login is checked at the headers, so a client without one can make the server keep little:

    a method that needs a login   is refused at once
    health                        its message is not read, so the reply is for the whole server
    reflection                    short messages, and in few streams

A call without a login gives way to a newer one if the limit is reached, so that idle calls can't
lock other clients out. It also gives way when its connection's time for a login is over.

A long request arrives only once its connection has room for it, and a handler takes room before it
keeps a long reply (room.py). A handler that gets none drops what it has read, waits, and reads
again.

Not here: which method a path names (listener.py), and the limits of a connection (http2.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Mapping
from enum import Enum, auto
from typing import Any, Final, NamedTuple, Protocol, TypeVar
from weakref import WeakKeyDictionary

from google.protobuf.message import DecodeError

from marram.foundation.knobs import knob
from marram.server.config import ServerConfig
from marram.server.listeners.calls import Calls
from marram.server.listeners.grpc import wire
from marram.server.listeners.grpc.http2 import SHORT_REQUEST_BYTES, Connection, Headers, Stream
from marram.server.listeners.grpc.wire import Failure, Status
from marram.server.listeners.refused import Refused
from marram.server.node.access.rights import User

_logger = logging.getLogger("marram.server")

T = TypeVar("T")

ANONYMOUS_REFLECTIONS: Final = 128
"""How many reflection streams may be open without a login."""
# The size limit of a reflection request. A reply repeats its request, so this limits replies too.
_REFLECTION_BYTES: Final = 16 << 10
# At most this many handlers begin in one turn of the loop (rule turns-end-in-time).
_STARTS_A_TURN: Final = knob("listeners.grpc.starts_a_turn", 128)
# Decompression gives way to the loop after about this many bytes.
_INFLATE_BYTES_A_TURN: Final = 512 << 10

_STATUS: Final = {
    "bad_request": Status.INVALID_ARGUMENT,
    "unauthorized": Status.UNAUTHENTICATED,
    "forbidden": Status.PERMISSION_DENIED,
    "wrong_type": Status.FAILED_PRECONDITION,
    "position_lost": Status.FAILED_PRECONDITION,
    "log_gone": Status.OUT_OF_RANGE,
    "behind": Status.DEADLINE_EXCEEDED,
    "store_full": Status.RESOURCE_EXHAUSTED,
    "outcome_unknown": Status.UNKNOWN,  # no client retries this status by itself
    "corruption": Status.DATA_LOSS,
    "io_error": Status.INTERNAL,
}
"""The gRPC status for each Refused.code.

Any other code is UNAVAILABLE: nothing was changed, and the client may retry.
"""


class Message(Protocol):
    """A protobuf message."""

    def SerializeToString(self) -> bytes:
        """Return its bytes."""


class Access(Enum):
    """What a client without a login may do with a method."""

    LOGIN = auto()
    HEALTH = auto()
    REFLECTION = auto()


class Method(NamedTuple):
    """A method of a service. name: "package.Service/Method"."""

    name: str
    handle: Callable[[Rpc], Coroutine[Any, None, Message | None]]
    access: Access


class _NoMessage(Failure):
    """The request has ended, and all its messages have been read."""


class Rpc(Stream):
    """One call.

    user: None without a login. metadata: as in wire.Request; empty without a login.
    """

    method: Method  # set once the call is admitted

    def __init__(self, connection: Connection, number: int, running: RunningRpcs) -> None:
        Stream.__init__(self, connection, number)
        self.user: User | None = None
        self.metadata: dict[str, list[str]] = {}
        self._running = running
        self._decoder: wire.MessageDecoder | None = None  # None if the request's bytes are ignored
        self._is_started = False
        self._is_long = False  # the request needs room
        self._handler: Coroutine[Any, None, Message | None] | None = None  # while it runs
        self._awaited: asyncio.Future[object] | None = None  # what the handler waits for
        # If this is set, the handler's next step raises CancelledError.
        self._must_cancel = False
        self._timer: asyncio.TimerHandle | None = None
        self._more: asyncio.Future[None] | None = None  # what receive() waits for

    # -- for handlers ------------------------------------------------------------------------------

    async def receive(self, parse: Callable[[bytes], T], *, is_last: bool = True) -> T:
        """Return the request's next message, which it must have. Raises Failure.

        is_last: ignore all that follows this message.
        """
        decoder = self._decoder
        assert decoder is not None
        while (taken := decoder.take()) is None:
            if self.has_request_ended:
                if decoder.is_empty:
                    raise _NoMessage(Status.UNIMPLEMENTED, "the request must have a message")
                raise Failure(Status.INTERNAL, "the request ends within a message")
            self._more = self.connection.loop.create_future()
            await self._more
        data, is_compressed = taken
        if is_last:
            self._decoder = None
        try:
            return parse(await self._inflate(decoder, data) if is_compressed else data)
        except DecodeError as error:
            raise Failure(Status.INTERNAL, f"the message is malformed: {error}") from None

    async def receive_next(self, parse: Callable[[bytes], T]) -> T | None:
        """Return the next of a stream of messages; None after the last. Raises Failure."""
        try:
            return await self.receive(parse, is_last=False)
        except _NoMessage:
            return None

    @property
    def short_bytes(self) -> int:
        """See feed.ReplyRoom."""
        return self.connection.replies.short_bytes

    @property
    def spare_bytes(self) -> int:
        """See feed.ReplyRoom."""
        return self.connection.replies.spare_bytes

    def keep(self, size_bytes: int) -> bool:
        """See feed.ReplyRoom."""
        return self.connection.replies.take(self.number, size_bytes)

    async def wait_for_room(self, size_bytes: int) -> None:
        """See feed.ReplyRoom."""
        await self.connection.replies.wait(self.number, size_bytes)

    def send_metadata(self, metadata: Mapping[str, str]) -> None:
        """Send the initial metadata, before the first reply."""
        self.send_head(wire.HEAD + wire.encode_metadata(metadata))

    def send(self, reply: Message) -> None:
        """Queue a reply of a stream. The handler awaits drain() after each."""
        if not self.has_head:
            self.send_head(wire.HEAD)
        data = reply.SerializeToString()
        self.send_data(wire.prefix_of(data), data)

    # -- for the connection ------------------------------------------------------------------------

    def opened(self, headers: Headers) -> None:
        """Admit the call or refuse it."""
        try:
            request = wire.read_request(headers)
            self._running.admit(self, request)
        except Exception as error:
            if isinstance(error, wire.MetadataTooLarge):
                self.connection.count_offence()
            self._fail(error)
            return
        if self.method.access is Access.REFLECTION:
            self._decoder = wire.MessageDecoder(_REFLECTION_BYTES, request.encoding)
        elif self.user is not None:
            self.metadata = request.metadata
            max_bytes = self._running.config.http_max_body_bytes
            self._decoder = wire.MessageDecoder(max_bytes, request.encoding)
        else:
            self._start()
        if request.timeout_s is not None:
            self._timer = self.connection.loop.call_later(request.timeout_s, self._expire)

    def received(self, data: bytes) -> None:
        """Keep bytes of the request, and let the handler go on if it has something to read."""
        if self._decoder is None:
            return
        try:
            has_message = self._decoder.feed(data)
        except Failure as failure:
            self.abort(failure)
            return
        if has_message or self.has_request_ended:
            if not self._is_started:
                self._start()
            elif self._more is not None and not self._more.done():
                self._more.set_result(None)
        elif not self._is_long and self._decoder.announced_bytes > SHORT_REQUEST_BYTES:
            self._is_long = True
            self.expect(self._decoder.announced_bytes)

    def closed(self) -> None:
        """Cancel the handler if it still runs, and free the call's place."""
        self._decoder = None
        if self._timer is not None:
            self._timer.cancel()
        # A future that is done can't be cancelled, but it has scheduled the next step.
        if self._handler is not None and (self._awaited is None or not self._awaited.cancel()):
            self._must_cancel = True
        self._running.remove(self)

    # -- for RunningRpcs ---------------------------------------------------------------------------

    def begin(self) -> None:
        """Run the handler, until it ends or has to wait."""
        self._handler = self.method.handle(self)
        self._step()

    def abort(self, failure: Failure) -> None:
        """End the call now. If its client is not taking the replies, it gets a reset instead."""
        if self.is_blocked():
            self.reset()
        else:
            self.finish(failure.head, failure.trailers)
        self.closed()

    def give_way(self) -> None:
        """End a call without a login, for which there is no more time or room."""
        text = "this call has no login, so it can't stay open any longer; log in, or call again"
        self.abort(Failure(Status.UNAVAILABLE, text))

    # -- private -----------------------------------------------------------------------------------

    def _start(self) -> None:
        self._is_started = True
        self._running.start(self)

    def _step(self, _: object = None) -> None:
        """Run the handler up to its next wait, as a task would. At its end, send the status."""
        handler, self._awaited = self._handler, None
        assert handler is not None
        try:
            if self._must_cancel:
                self._must_cancel = False
                awaited = handler.throw(asyncio.CancelledError())
            else:
                awaited = handler.send(None)
        except StopIteration as end:
            try:
                self._succeed(end.value)
            except Exception as error:
                self._fail(error)
        except asyncio.CancelledError:
            pass
        except Exception as error:
            self._fail(error)
        else:
            if awaited is None:
                # This is asyncio.sleep(0).
                self.connection.loop.call_soon(self._step)
                return
            # A future sets this flag when it is awaited, and expects its task to clear it.
            awaited._asyncio_future_blocking = False
            awaited.add_done_callback(self._step)
            self._awaited = awaited
            # The handler's own step may have closed the call.
            if self._must_cancel and awaited.cancel():
                self._must_cancel = False
            return
        self._handler = self._decoder = None

    def _succeed(self, reply: Message | None) -> None:
        if self.is_finished:
            return
        if reply is not None:
            data = reply.SerializeToString()
            self.send_whole(wire.HEAD, wire.prefix_of(data), data, wire.SUCCESS)
            return
        # Send the headers separately from the trailers, or the client would see no initial
        # metadata.
        if not self.has_head:
            self.send_head(wire.HEAD)
        self.finish(wire.HEAD, wire.SUCCESS)

    def _expire(self) -> None:
        self.abort(Failure(Status.DEADLINE_EXCEEDED, "Deadline Exceeded"))

    def _fail(self, error: Exception) -> None:
        failure = failure_of(error)
        self.finish(failure.head, failure.trailers)

    async def _inflate(self, decoder: wire.MessageDecoder, data: bytes) -> bytes:
        room = self.connection.inflated
        while (message := await self._inflate_in_room(decoder, data)) is None:
            await room.wait(self.number)
        room.take(self.number, len(message))
        return message

    async def _inflate_in_room(self, decoder: wire.MessageDecoder, data: bytes) -> bytes | None:
        """Return the decompressed message; None if it is long, and the connection has no room."""
        room, size_bytes = self.connection.inflated, 0
        # A few bytes can expand to the largest allowed message, so each connection decompresses
        # only one message at a time.
        async with self._running.inflating.setdefault(self.connection, asyncio.Lock()):
            pieces, turn_bytes = [], 0
            for piece in decoder.inflate(data):
                pieces.append(piece)
                size_bytes += len(piece)
                if size_bytes > room.short_bytes and not room.reserve(self.number):
                    return None
                # Input that expands to nothing takes time too, so each step counts.
                turn_bytes += max(len(piece), _INFLATE_BYTES_A_TURN // 256)
                if turn_bytes > _INFLATE_BYTES_A_TURN:
                    turn_bytes = 0
                    await asyncio.sleep(0)
            return b"".join(pieces)


class RunningRpcs:
    """All calls of a listener that were admitted and are not closed yet.

    requests: the number of requests so far, by the method's name.
    """

    def __init__(self, methods: list[Method], calls: Calls, config: ServerConfig) -> None:
        self.config = config
        self.requests: dict[str, int] = {}
        self.inflating: WeakKeyDictionary[Connection, asyncio.Lock] = WeakKeyDictionary()
        self._methods = {f"/{method.name}".encode(): method for method in methods}
        self._calls = calls
        self._all: set[Rpc] = set()
        # These two ordered sets hold the calls without a login, the oldest first.
        self._anonymous: OrderedDict[Rpc, None] = OrderedDict()
        self._anonymous_reflections: OrderedDict[Rpc, None] = OrderedDict()
        # These calls are ready, and have not begun.
        self._waiting: deque[Rpc] = deque()
        self._will_begin = False  # _begin_some() is scheduled

    def admit(self, rpc: Rpc, request: wire.Request) -> None:
        """Find the call's method and user, and count it. Raises Failure or Refused."""
        if (method := self._methods.get(request.path)) is None:
            path = request.path.decode(errors="replace")
            raise Failure(Status.UNIMPLEMENTED, f"this server has no method {path}")
        self.requests[method.name] = self.requests.get(method.name, 0) + 1
        connection, logins = rpc.connection, request.metadata.get("authorization")
        login = logins[0] if logins else None
        if method.access is Access.LOGIN:
            rpc.user = self._calls.log_in(login, connection.addresses)
        else:
            rpc.user = self._calls.user_of(login, connection.addresses)
        rpc.method = method
        connection.has_login |= rpc.user is not None
        if len(self._all) >= self.config.maxclients:
            self._make_room()
        self._all.add(rpc)
        if rpc.user is None:
            self._anonymous[rpc] = None
            if method.access is Access.REFLECTION:
                if len(self._anonymous_reflections) >= ANONYMOUS_REFLECTIONS:
                    next(iter(self._anonymous_reflections)).give_way()
                self._anonymous_reflections[rpc] = None

    def remove(self, rpc: Rpc) -> None:
        """Free a call's place, if it has one."""
        self._all.discard(rpc)
        if rpc.user is None:
            self._anonymous.pop(rpc, None)
            self._anonymous_reflections.pop(rpc, None)

    def start(self, rpc: Rpc) -> None:
        """Have the call's handler run: in the next turn, or later if that turn is full."""
        self._waiting.append(rpc)
        if not self._will_begin:
            self._will_begin = True
            rpc.connection.loop.call_soon(self._begin_some)

    def end_standard_calls(self, error: Exception) -> None:
        """End all calls of health and reflection, which clients may keep open for ever."""
        failure = failure_of(error)
        for rpc in [each for each in self._all if each.method.access is not Access.LOGIN]:
            rpc.abort(failure)

    def _begin_some(self) -> None:
        """Begin this turn's share of the waiting calls, but none that has ended meanwhile."""
        waiting, left = self._waiting, _STARTS_A_TURN
        try:
            while waiting and left:
                rpc = waiting.popleft()
                if not rpc.is_finished:
                    left -= 1
                    rpc.begin()
        finally:
            self._will_begin = bool(waiting)
            if waiting:
                waiting[0].connection.loop.call_soon(self._begin_some)

    def _make_room(self) -> None:
        """End the oldest call of a connection without a login. Raises Failure if there is none."""
        while self._anonymous:
            oldest, _ = self._anonymous.popitem(last=False)
            # Spare the calls of a connection that has logged in. A gRPC channel's own health watch
            # has no credentials, even if all its other calls do.
            if not oldest.connection.has_login:
                oldest.give_way()
                return
        text = f"the server has {self.config.maxclients} calls, which is its --maxclients"
        raise Failure(Status.RESOURCE_EXHAUSTED, text)


def failure_of(error: Exception) -> Failure:
    """Return the status for an exception. Any but Failure and Refused is a fault, and is logged."""
    if isinstance(error, Failure):
        return error
    if isinstance(error, Refused):
        status = _STATUS.get(error.code, Status.UNAVAILABLE)
        return Failure(status, error.message, {"x-marram-error": error.code, **error.headers})
    _logger.error("a gRPC call has failed", exc_info=error)
    return Failure(Status.UNKNOWN, "the server has failed to answer; its log has the reason")
