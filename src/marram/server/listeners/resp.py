"""The RESP listener, which serves its clients in turns. This is the server's hot path.

All client sockets are in an epoll set of their own, which the event loop sees as one descriptor.
When that is ready, turn() reads each ready socket once and runs its requests. Then it has the log
written, and then it sends the replies. So a turn costs the loop one callback and one sync, however
many clients take part.

    RespConnection   parses a client's bytes, runs the commands, and encodes the replies
    EpollTransport   a client's socket; to its connection it is what an asyncio.Transport is
    EpollListener    accepts clients, owns the epoll set, and runs the turns

Without epoll, and under TLS, a RespConnection has one of asyncio's transports instead. There are no
turns then, and replies are sent as soon as they may be. The framed protocol runs on the same code:
its connection is a subclass with another parser and encoder (frames.py).

* A client's requests run in order, and none runs after its connection was closed.
* Nor does one run that a handle of marram's has given up (rule abandoned-means-reset). It may have
  waited in a buffer while the server was paused. Other clients may write and close without reading.
* Replies are sent in order, at the end of the turn. Once they exceed OUT_HIGH_BYTES they are sent
  earlier, so that a slow reader is noticed before all of its requests have run.
* A pipeline continues in the next turn once this one's time is over (rule turns-end-in-time). Every
  ready client still runs at least one request.
* connection_lost() is called exactly once, and never during a turn.
* If many clients send in quick succession, a turn that finds only a few of them ready waits briefly
  for more. Larger turns cost less per request, here and in a client program that has many
  connections. With few clients, or with pauses between their requests, a turn never waits.
* Commit delay: if several clients write and none reads, a turn goes on until it has served nearly
  as many clients as were active before. So they share one sync, instead of forming two groups that
  alternate. The turn waits at most as long as a sync takes, and backs off if the clients don't
  come. With 50 clients of SET, that saves 30 % of the syncs and 18 % of the processor time for a
  write; with 8 clients, 21 % and 9 %.

Not here: RESP's grammar (protocol/resp.py), commands (the node), and held replies, limits and
timeouts (connection.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import select
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from marram.foundation.knobs import knob
from marram.foundation.native.sockets import SEND_BYTES, Polled, pause, ready, receive, send
from marram.foundation.protocol.replies import NO_REPLY, OK, ErrorReply, Reply
from marram.foundation.protocol.resp import RequestParser, RespLimits, encode, encode_into
from marram.server.commit import Committer
from marram.server.listeners.connection import (
    CLOSING,
    DEFERRED,
    GATHER_BYTES,
    INTERNAL_ERROR,
    LOG_FAILED,
    OUT_HIGH_BYTES,
    TURN_REQUESTS,
    WRITES,
    Connection,
    ConnectionRegistry,
)
from marram.server.listeners.wrong_port import refusal_of_link
from marram.server.logs import event
from marram.server.node.deferred import Deferred
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.settings import OutputLimit
from marram.server.sockets.transport import Transport
from marram.storage.store.clock import ask

_logger = logging.getLogger("marram.server")

HAVE_EPOLL: Final = hasattr(select, "epoll")
"""Whether EpollListener works on this system."""
TOO_MANY: Final = encode(ErrorReply("ERR max number of clients reached"), 2)

_SET_OWN_NAME: Final = [b"CLIENT", b"SETINFO", b"LIB-NAME", OWN_CLIENT]
_READ: Final = 1  # EPOLLIN
_WRITE: Final = 4  # EPOLLOUT
_BROKEN: Final = 8 | 16  # EPOLLERR, EPOLLHUP
_RECEIVE_BYTES: Final = 256 << 10  # the most bytes read in one system call
# A *round* is a stretch of time in which each client is ready at most once; it ends when one is
# ready a second time. A turn that finds fewer than _FEW ready clients waits for _GATHER_NS if the
# last round had at least _CROWD clients, on average less than _CLOSE_NS apart.
_FEW: Final = 8
_CROWD: Final = 12
_CLOSE_NS: Final = 30_000
_GATHER_NS: Final = 40_000
# A commit delay waits for at most this many clients, because the loop has other work too.
_SHARERS_MAX: Final = 256
# After repeated unsuccessful commit delays, up to this many delays are skipped.
_BACKOFF_MAX: Final = 255
# A bit mask: in a run of constant-time commands, the clock is read after every 16th command.
_UNTIMED: Final = 15
# Limits of one send. Otherwise a send to a fast reader on loopback can block the loop for 10 ms.
_PIECES: Final = knob("listeners.resp.pieces", 64)
_LONG_SEND_BYTES: Final = knob("listeners.resp.long_send_bytes", 1280 << 10)
_HIGH_BYTES: Final = knob("listeners.resp.high_bytes", 64 << 10)
# How long to pause accepting, after running out of descriptors or memory.
_RETRY_S: Final = 1.0
_NO_ROOM: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

# Copies that are C variables when compiled (resp.pxd), so that using them needs no lookup by name.
_CLOSING, _GATHER_BYTES, _OUT_HIGH_BYTES = CLOSING, GATHER_BYTES, OUT_HIGH_BYTES
_OWN_CLIENT, _SEND_BYTES, _TURN_REQUESTS = OWN_CLIENT, SEND_BYTES, TURN_REQUESTS
_NO_REPLY, _OK, _OK_WIRE = NO_REPLY, OK, OK.wire


class RespConnection(Connection):
    """One client that speaks RESP."""

    __slots__ = ("_authenticated", "_epoll_transport", "_is_new", "_parser")

    def __init__(self, registry: ConnectionRegistry, limits: RespLimits) -> None:
        super().__init__(registry)
        self._parser = RequestParser(limits)
        self._is_new = True  # no bytes have arrived
        self._authenticated = False  # the login state that the parser's limits were last set for
        self._epoll_transport: EpollTransport | None = None  # `transport`, if it is of this type

    def connection_made(self, transport: Transport) -> None:
        """See Connection."""
        self._epoll_transport = transport if type(transport) is EpollTransport else None
        super().connection_made(transport)
        if not self.stalled & CLOSING:
            self._authenticated = self._parser.authenticated = self.session.authenticated

    def use_transport(self, transport: Transport) -> None:
        """See Connection."""
        self._epoll_transport = transport if type(transport) is EpollTransport else None
        super().use_transport(transport)

    def handle_input(self, data: bytes) -> None:
        """See Connection."""
        self._idle_s = 0
        self._traffic.received_bytes += len(data)
        if self._is_new:
            self._is_new = False
            replication = self._node.replication
            if refusal := refusal_of_link(data, replication.address, replication.run_id):
                self.transport.write(refusal)
                self.close_after_error()
                return
        committer = self._committer
        if committer.client is not self:
            committer.client = self
            committer.is_alone = False
        parser = self._parser
        self._run(parser.feed(data))
        if parser.error is not None or self._authenticated != self.session.authenticated:
            self._check_parser()
        if self._held and self._positions.bound is not None:
            self._keep_pace(len(data))

    def _run(self, requests: list[list[bytes]]) -> None:
        node, session, positions, out = self._node, self.session, self._positions, self._out
        if requests and session.lib_name == _OWN_CLIENT and self._is_abandoned():
            self.abort_silently()
        if not out or self._out_since < positions.last:
            self._out_since = positions.last
        node.begin_turn()
        count = len(requests)
        at = 0
        queued = 0  # replies to MULTI, and to what it has queued
        # The keys of the requests before index `expected` have been prefetched.
        expected = 0 if count > 1 else count
        while at < count and at < _TURN_REQUESTS and not self.stalled:
            if at == expected:
                expected = session.reader.expect(requests, at)
            request = requests[at]
            reply: Any = node.execute(session, request)
            at += 1
            position = node.reply_position
            if type(reply) is Deferred:
                self._defer(reply, partial(self._reply, request))
                break
            if position > self._out_position:
                if out and not self._out_position:
                    self._end_sure_replies(len(out) == queued == at - 1)
                self._out_position = position
            if reply is not _NO_REPLY:
                if type(reply) is ErrorReply and self._closes_instead(reply):
                    break
                self._out_bytes += self._encode(out, request, reply)
                self._out_replies += 1
                queued += session.queue is not None
                if self._out_bytes > _OUT_HIGH_BYTES:
                    # This stalls the connection if the transport is full.
                    self.flush()
            # HOT: the clock is read after each command that may be slow, but rarely after others.
            may_be_slow = session.last_command is None or not session.last_command.fast
            if (may_be_slow or not at & _UNTIMED) and at < count and self._is_turn_over():
                break
        if at < count and not self.stalled:
            self._end_turn(requests[at:])
        elif at < count and not self.stalled & _CLOSING:
            self._todo += requests[at:]
        transport = self._epoll_transport
        if transport is not None and transport.listener.in_turn:
            if out:
                if not self._out_position:
                    self._committer.has_answered = True
                transport.listener.to_answer.append(self)
            return
        self.answer()
        if positions.last != positions.committed:
            self._committer.wake()

    def _encode(self, pieces: list[bytes], request: list[bytes], reply: Reply) -> int:
        """Append the bytes of a request's reply to `pieces`, and return their size."""
        # HOT: OK is a frequent reply, so its bytes are encoded in advance.
        if reply is _OK:
            pieces.append(_OK_WIRE)
            return 5
        return encode_into(pieces, reply, self.session.protocol)

    def _closes_instead(self, error: ErrorReply) -> bool:
        """Close and return True if rule close-instead-of-redirect replaces this error."""
        member = self._node.member
        # marram's own client pipelines its library name after its login. If the login is refused,
        # the name is still in `_todo`.
        is_handle = self._todo[:1] == [_SET_OWN_NAME]
        if member is None or is_handle or not member.sentinel.withholds(self.session, error):
            return False
        self.close_when_sent()
        return True

    # HOT: the next two methods run for each subscriber of a message. Compiled, they call an
    # EpollTransport directly, which saves a seventh of a PUBLISH to 100.

    def _buffered_bytes(self) -> int:
        if self._epoll_transport is None:
            return Connection._buffered_bytes(self)
        return self._epoll_transport.get_write_buffer_size()

    def _is_closing(self) -> bool:
        if self._epoll_transport is None:
            return Connection._is_closing(self)
        return self._epoll_transport.is_closing()

    def _end_sure_replies(self, only_queued: bool) -> None:
        """Set the replies so far apart: they need no commit, so a failed commit must spare them.

        only_queued: they all come from inside a MULTI. They reveal no data, so need no heartbeat.
        """
        needs_heartbeat = self._committer.next_heartbeat and not only_queued
        if needs_heartbeat or self._out_bytes >= _GATHER_BYTES:
            # Flush them now: they wait for a heartbeat, or are large enough for their own send.
            self.flush()
        else:
            self._sure_pieces, self._sure_replies = len(self._out), self._out_replies

    def answer(self) -> None:
        """Send or hold the replies of a turn that has ended; close if that is due."""
        self.flush()
        if self._eof or self.stalled & _CLOSING:
            self._close_if_done()

    def flush(self) -> None:
        """See Connection."""
        transport, out = self._epoll_transport, self._out
        if (
            transport is None
            or self._out_position > self._positions.committed
            or self._held
            or self._committer.next_heartbeat
            or self._out_bytes > _SEND_BYTES
        ):
            Connection.flush(self)
        elif out:  # HOT: nearly always the replies can be sent at once
            if not self._out_position:
                self._committer.has_answered = True
            size = self._out_bytes
            self._out_bytes = self._out_replies = self._out_position = self._sure_pieces = 0
            self._traffic.sent_bytes += size
            transport.write_all(out, size)
            out.clear()

    def _check_parser(self) -> None:
        """After a run: adapt the parser's limits to a login, and report a protocol error."""
        parser = self._parser
        while self._authenticated != self.session.authenticated and not self.stalled:
            self._authenticated = parser.authenticated = self.session.authenticated
            self._run(parser.feed(b""))
        if parser.error is not None and not self.stalled:
            self._registry.protocol_errors += 1
            event(
                _logger,
                logging.INFO,
                "protocol error",
                client=self.session.address,
                error=parser.error,
            )
            self._reply([], ErrorReply("ERR " + parser.error), 0)
            self.close_after_error()

    def _run_rest(self, todo: list[list[bytes]]) -> None:
        self._run(todo)
        self._check_parser()
        self._close_if_done()

    def _reply(self, request: list[bytes], reply: Reply, position: int) -> None:
        """Send or hold one reply outside of _run()."""
        if type(reply) is ErrorReply and self._closes_instead(reply):
            return
        if reply is not NO_REPLY:
            # The pieces are not joined, because that could copy a large value.
            pieces: list[bytes] = []
            self._encode(pieces, request, reply)
            for at, piece in enumerate(pieces):
                self._add(piece, position, int(at == 0))
            self.flush()

    def _push(self, reply: Reply, position: int) -> None:
        self._queue_push(reply, position)

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        return encode(ErrorReply(f"OUTCOMEUNKNOWN {why}"), 2) * replies

    def _too_many(self) -> bytes:
        return TOO_MANY

    def _limits(self) -> OutputLimit:
        settings, session = self._node.settings, self.session
        # HOT: the count of subscriptions is a property, which compiled code would look up by name.
        if session.channels or session.patterns or session.shard_channels or session.monitoring:
            return settings.pubsub_output
        return settings.normal_output

    def _unparsed_bytes(self) -> int:
        return self._parser.buffered_bytes

    def _idle_limit_s(self) -> int:
        # Subscribers and clients that wait for a reply are silent by nature.
        session = self.session
        if session.subscriptions or session.monitoring or self.stalled & (DEFERRED | WRITES):
            return 0
        limit_s = Connection._idle_limit_s(self)
        # Don't time out a change feed during its initial copy, which would have to start over.
        return 0 if limit_s and self._node.feeds.is_copying(session) else limit_s


class EpollTransport(Polled):
    """One client's socket, as a Transport (transport.py)."""

    __slots__ = (
        "_connection",
        "_high",
        "_is_closing",
        "_is_full",
        "_is_lost",
        "_is_reading",
        "_sock",
        "_unsent",
        "_unsent_bytes",
        "_watched",
        "last_round",
        "listener",
    )

    def __init__(
        self, listener: EpollListener, sock: socket.socket, connection: RespConnection
    ) -> None:
        super().__init__(sock.fileno())
        self.listener: EpollListener = listener
        self._sock = sock
        self._connection: RespConnection | None = connection  # None after end()
        self._watched = 0  # the events for which this socket is registered with epoll
        self._is_reading = True
        self.last_round: int = 0  # the listener's last round in which this socket was ready
        self._is_closing = False
        self._is_lost = False  # nothing more is sent, and connection_lost() is scheduled
        self._is_full = False  # pause_writing() was called
        self._unsent: deque[bytes | memoryview] = deque()  # what the socket did not accept
        self._unsent_bytes = 0
        self._high = _HIGH_BYTES
        self.watch()

    # -- called by the connection ------------------------------------------------------------------

    def write_all(self, pieces: list[bytes], size: int) -> None:
        """Send pieces of `size` bytes in total. They are joined only after a partial send."""
        # HOT: this method runs in every turn in which a client gets replies.
        if self._is_lost:
            return
        took = 0
        if not self._unsent_bytes:
            try:
                took = send(self.fd, pieces)
            except (BlockingIOError, InterruptedError):
                pass
            except OSError as error:
                self._lose(error)
                return
        if took != size:
            data = b"".join(pieces)
            self._unsent.append(memoryview(data)[took:] if took else data)
            self._unsent_bytes += size - took
            self._check_unsent()

    def write(self, data: bytes) -> None:
        """Send as much as the socket accepts now, and the rest later."""
        if len(data) > _LONG_SEND_BYTES:
            self.writelines([data])
        else:
            self.write_all([data], len(data))

    def writelines(self, pieces: list[bytes]) -> None:
        """Send pieces without ever joining them."""
        if self._is_lost:
            return
        is_first = not self._unsent_bytes
        self._unsent.extend([piece for piece in pieces if piece])
        self._unsent_bytes += sum(map(len, pieces))
        if is_first:
            self._send_more()
        self._check_unsent()

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that were written and not sent yet."""
        return self._unsent_bytes

    def set_write_buffer_limits(self, high: int) -> None:
        """Pause the connection above `high` unsent bytes, and resume it at a quarter of that."""
        self._high = high

    def pause_reading(self) -> None:
        """Leave the client's requests in the kernel's buffer."""
        self._is_reading = False
        self.watch()

    def resume_reading(self) -> None:
        """Read the client's requests again."""
        self._is_reading = True
        self.watch()

    def is_closing(self) -> bool:
        """Whether the transport was closed, or the connection is lost."""
        return self._is_closing

    def can_write_eof(self) -> bool:
        """Whether write_eof() may be called, which is once everything is sent."""
        return not self._unsent_bytes

    def write_eof(self) -> None:
        """Close the sending side."""
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the socket once everything is sent."""
        self._is_closing = True
        if self._unsent_bytes:
            self.watch()
        elif not self._is_lost:
            # Send the FIN right after the last reply, before the client sends another request.
            self.write_eof()
            self._lose(None)

    def abort(self) -> None:
        """Close the socket now, and drop the unsent bytes."""
        self._unsent.clear()
        self._unsent_bytes = 0
        self._lose(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return "socket", "peername" or "sockname"; `default` if the client has disconnected."""
        if name == "socket":
            return self._sock
        try:
            if name == "peername":
                return self._sock.getpeername()
            return self._sock.getsockname() if name == "sockname" else default
        except OSError:
            return default

    # -- called by the listener --------------------------------------------------------------------

    def expect_input(self) -> bool:
        """Mark the socket as readable without asking epoll.

        Returns whether that is valid, which it is if the socket is registered only for reading.
        """
        self.events = _READ
        return self._watched == _READ

    def handle_events(self) -> None:
        """Send and receive, as far as `events` say that the socket is ready."""
        events, connection = self.events, self._connection
        assert connection is not None, "end() has taken the socket out of the epoll set"
        if events & (_WRITE | _BROKEN) and self._unsent_bytes:
            self._send_more()
            self._check_unsent()
            if self._is_full and not self._is_lost and self._unsent_bytes <= self._high >> 2:
                # Resume here and not in write(), because resuming runs requests, and these must not
                # run nested inside another command.
                self._is_full = False
                connection.resume_writing()
        if self._is_closing or not self._is_reading or not events & (_READ | _BROKEN):
            return
        try:
            data = receive(self.fd, _RECEIVE_BYTES)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._lose(error)
            return
        if not data:
            self._is_reading = False
            self.watch()
            if not connection.eof_received():
                self.close()
        elif connection.stalled:
            # HOT: these two branches inline Connection.data_received().
            connection.buffer_input(data)
        else:
            connection.handle_input(data)

    def watch(self) -> None:
        """Update the events for which the socket is in the epoll set."""
        wanted = _READ if self._is_reading and not self._is_closing else 0
        if self._unsent_bytes:
            wanted |= _WRITE
        if wanted != self._watched and self.fd >= 0:
            self.listener.watch(self.fd, self._watched, wanted)
            self._watched = wanted

    def end(self, error: Exception | None) -> None:
        """Close the socket, and call connection_lost(). It runs as a callback of its own."""
        # Break the reference cycle with the connection, so that no garbage collection is needed.
        connection, self._connection = self._connection, None
        if connection is None:
            return
        self._is_reading = False
        self.watch()
        fd, self.fd = self.fd, -1
        self._sock.close()
        connection.connection_lost(error)
        self.listener.forget(fd)

    # -- private -----------------------------------------------------------------------------------

    def _send_more(self) -> None:
        """Send what the socket did not accept before."""
        unsent = self._unsent
        try:
            took = self._sock.sendmsg(self._next_pieces())
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._lose(error)
            return
        self._unsent_bytes -= took
        while took:
            first = unsent.popleft()
            if took < len(first):
                unsent.appendleft(memoryview(first)[took:])
                return
            took -= len(first)

    def _next_pieces(self) -> list[bytes | memoryview]:
        """Return as much of the unsent bytes as one system call may send."""
        pieces, room = list(islice(self._unsent, _PIECES)), _LONG_SEND_BYTES
        for at, piece in enumerate(pieces):
            if len(piece) >= room:
                return [*pieces[:at], memoryview(piece)[:room]]
            room -= len(piece)
        return pieces

    def _check_unsent(self) -> None:
        """After a send: update the epoll set, pause the connection if full, or complete a close."""
        if self._is_lost or self._connection is None:
            return
        self.watch()
        if self._unsent_bytes > self._high and not self._is_full:
            self._is_full = True
            self._connection.pause_writing()
        if self._is_closing and not self._unsent_bytes:
            self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        """Stop all I/O, and schedule end()."""
        if not self._is_lost:
            self._is_lost = self._is_closing = True
            self._unsent.clear()
            self._unsent_bytes = 0
            self.watch()
            self.listener.loop.call_soon(self.end, error)


class EpollListener:
    """Accepts the clients of one listening socket, and serves them in turns."""

    __slots__ = (
        "_active",
        "_backlog",
        "_backoff",
        "_by_fd",
        "_committer",
        "_epoll",
        "_factory",
        "_is_crowd",
        "_is_open",
        "_round",
        "_round_clients",
        "_round_ns",
        "_skips",
        "in_turn",
        "loop",
        "sockets",
        "to_answer",
    )

    def __init__(
        self,
        sock: socket.socket,
        factory: Callable[[], RespConnection],
        backlog: int,
        committer: Committer,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """sock: a listening socket. backlog: the most clients that are accepted in one go."""
        self.sockets: tuple[socket.socket] = (sock,)
        self.loop: asyncio.AbstractEventLoop = loop
        self.to_answer: list[RespConnection] = []  # connections to answer at the end of the turn
        self._factory = factory
        self._backlog = backlog
        self._committer = committer
        self._by_fd: dict[int, EpollTransport] = {}
        self._is_open = True
        # A command can resume another listener's connection, which this turn would not answer.
        # So Committer.in_turn, which all listeners share, cannot stand in for this flag.
        self.in_turn = False
        # A round ends when one of its clients sends again; see _FEW.
        self._round = 0
        self._round_ns = 0  # when the current round began
        self._round_clients = 0
        self._active = 0  # how many clients the last round had
        self._is_crowd = False  # the last round had many clients in quick succession
        self._skips = 0  # commit delays that are still to be skipped
        self._backoff = 0  # the value for `_skips` after the next unsuccessful commit delay
        self._epoll = select.epoll()
        loop.add_reader(self._epoll.fileno(), self.turn)
        loop.add_reader(sock.fileno(), self._accept)

    def close(self) -> None:
        """Stop accepting clients. Those that are connected are still served."""
        if self._is_open:
            self._is_open = False
            self.loop.remove_reader(self.sockets[0].fileno())
            self.sockets[0].close()
            self._close_if_unused()

    def turn(self) -> None:
        """Run the requests of all ready sockets, have the log written, and send the replies."""
        committer = self._committer
        committer.in_turn, committer.turn_ends_ns = True, 0
        self.in_turn = True
        try:
            if not self._serve_only_client():
                self._serve_all()
        finally:
            committer.in_turn, committer.turn_ends_ns = False, 0
            self.in_turn = False
            to_answer, self.to_answer = self.to_answer, []
            positions = committer.positions
            try:
                if positions.last != positions.durable or committer.is_armed:
                    committer.write()
            finally:
                self._answer(to_answer)

    def _serve_only_client(self) -> bool:
        """If there is only one client, serve it without polling, and return True.

        The event loop has just reported the epoll set as ready, so that client must be ready.
        """
        if len(self._by_fd) == 1:
            for transport in self._by_fd.values():
                if transport.expect_input():
                    self._serve([transport])
                    return True
        return False

    def _serve_all(self) -> None:
        """Serve the ready sockets. Under load, first wait briefly if they are few."""
        transports = ready(self._epoll, self._by_fd)
        if self._is_crowd and len(transports) < _FEW and self._is_quick():
            pause(_GATHER_NS)
            transports = ready(self._epoll, self._by_fd)
        self._count(transports)
        self._serve(transports)
        # Expect only seven eighths of the active clients, because the last few may be slow.
        expected = min(self._active - self._active // 8, _SHARERS_MAX)
        missing = expected - len(transports)
        if missing > 0 and self._committer.may_delay():
            self._delay_commit(missing)

    def _delay_commit(self, missing: int) -> None:
        """Serve up to `missing` more clients before the sync, waiting briefly for them."""
        committer = self._committer
        # Don't wait while commits are waiting for replicas: those clients cannot send yet, and the
        # replicas' acks would be delayed.
        may_wait = not self._skips and committer.positions.committed == committer.positions.durable
        left_ns = limit_ns = committer.delay_limit_ns() if may_wait else 0
        while missing > 0 and committer.may_delay():
            transports = ready(self._epoll, self._by_fd)
            if left_ns > 0 and len(transports) < min(missing, _FEW):
                step_ns = min(left_ns, _GATHER_NS * (1 + min(missing, _CROWD) // 4))
                began_ns = self._now_ns()
                pause(step_ns)
                left_ns -= max(step_ns, self._now_ns() - began_ns)
                transports = ready(self._epoll, self._by_fd)
            if not transports and left_ns <= 0:
                break
            self._count(transports)
            self._serve(transports)
            missing -= len(transports)
        if not limit_ns:
            self._skips = max(0, self._skips - 1)
        elif missing > 0:
            self._skips, self._backoff = self._backoff, min(2 * self._backoff + 1, _BACKOFF_MAX)
        else:
            self._backoff //= 2

    def _count(self, transports: list[EpollTransport]) -> None:
        """Count ready clients in the current round. A client that repeats begins a new round."""
        for transport in transports:
            if transport.last_round == self._round:
                self._is_crowd = self._round_clients >= _CROWD and self._is_quick()
                self._active, self._round_clients = self._round_clients, 0
                self._round += 1
                self._round_ns = self._now_ns()
            transport.last_round = self._round
            self._round_clients += 1

    def _serve(self, transports: list[EpollTransport]) -> None:
        """Read these sockets, and run their requests."""
        for transport in transports:
            try:
                transport.handle_events()
            except Exception as error:
                self._report(transport, error)

    def _answer(self, connections: list[RespConnection]) -> None:
        """Send or hold the replies of the turn."""
        for connection in connections:
            try:
                connection.answer()
            except Exception as error:
                self._report(connection.transport, error)

    def _is_quick(self) -> bool:
        """Whether this round has just begun, or its clients average less than _CLOSE_NS apart."""
        return self._now_ns() - self._round_ns < max(self._round_clients, _CROWD) * _CLOSE_NS

    def _now_ns(self) -> int:
        return ask(self._committer.group_commit.monotonic_ns)

    def watch(self, fd: int, before: int, wanted: int) -> None:
        """Change a socket's epoll events from `before` to `wanted`; 0 means not in the set."""
        if not before:
            self._epoll.register(fd, wanted)
        elif wanted:
            self._epoll.modify(fd, wanted)
        else:
            # A paused socket is removed too: epoll would report its hangup over and over.
            self._epoll.unregister(fd)

    def forget(self, fd: int) -> None:
        """A client's socket was closed."""
        del self._by_fd[fd]
        self._close_if_unused()

    # -- private -----------------------------------------------------------------------------------

    def _accept(self) -> None:
        for _ in range(self._backlog):
            try:
                sock, _ = self.sockets[0].accept()
            except OSError as error:
                if error.errno in _NO_ROOM:
                    self._pause_accepting(error)
                return  # no client is waiting, or it has already disconnected
            sock.setblocking(False)
            connection = self._factory()
            transport = self._by_fd[sock.fileno()] = EpollTransport(self, sock, connection)
            try:
                connection.connection_made(transport)
            except Exception as error:
                self._report(transport, error)
            if transport.is_closing():
                # A refused client keeps its descriptor until the next turn, so accept no more now.
                return

    def _pause_accepting(self, error: OSError) -> None:
        """Stop accepting for _RETRY_S, because the process is out of descriptors or memory."""
        self._log_error("cannot accept clients: out of descriptors or memory; will retry", error)
        self.loop.remove_reader(self.sockets[0].fileno())
        self.loop.call_later(_RETRY_S, self._resume_accepting)

    def _resume_accepting(self) -> None:
        if self._is_open:
            self.loop.add_reader(self.sockets[0].fileno(), self._accept)

    def _report(self, transport: Transport, error: Exception) -> None:
        """Log a bug of ours, and disconnect only the client that hit it."""
        self._log_error(INTERNAL_ERROR, error)
        transport.abort()

    def _log_error(self, message: str, error: Exception) -> None:
        self.loop.call_exception_handler({"message": message, "exception": error})

    def _close_if_unused(self) -> None:
        if not self._is_open and not self._by_fd and not self._epoll.closed:
            self.loop.remove_reader(self._epoll.fileno())
            self._epoll.close()
