"""RESP's door: clients' sockets, taken a turn at a time. The server's hot path.

All sockets are in an epoll set of their own, which the event loop sees as one descriptor. When it
is ready, one turn() takes all sockets that are: each is read once and its requests run; then the
log is written, and then the replies are sent. So a turn costs the loop one callback and one sync,
however many clients have asked.

Owns the way from bytes to bytes: receiving, running, sending; not the grammar (protocol/resp.py),
not commands (the node), not what waits, limits or timeouts (connection.py).

W1  what a client sends is run in order, and nothing after it was closed.
W2  replies leave in order, and at the turn's end; more than OUT_HIGH_BYTES of them do not wait for
    it, so a slow reader is known before all its requests have run.
W3  a connection is told of the end once, by connection_lost(), and never in the midst of a turn.
W4  where many clients ask, each soon after another, a turn that finds few waits a moment for more.
    So they share what a turn costs, here and in a program that has many of these clients. Where
    they are few, or time is between them, nobody waits.

A Wire is to its connection what an asyncio.Transport is. Where there is no epoll, and under TLS,
asyncio's transports serve, and replies leave as soon as they may.

Threading: the event loop's.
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
from itertools import islice
from typing import Any, Final, cast

from marram.foundation.native.sockets import pause, ready, receive, send
from marram.foundation.protocol.replies import NO_REPLY, OK, ErrorReply
from marram.foundation.protocol.resp import RequestParser, RespLimits, encode, encode_into
from marram.server.commit import Committer
from marram.server.listeners.connection import (
    CLOSING,
    DEFERRED,
    GATHER_BYTES,
    LOG_FAILED,
    OUT_HIGH_BYTES,
    TURN_REQUESTS,
    WRITES,
    Connection,
    ConnectionRegistry,
)
from marram.server.logs import event
from marram.server.node.deferred import Deferred
from marram.server.node.settings import OutputLimit
from marram.storage.store.clock import ask

_logger = logging.getLogger("marram.server")

HAVE_EPOLL: Final = hasattr(select, "epoll")
"""Whether this system has what Wires need."""
TOO_MANY: Final = encode(ErrorReply("ERR max number of clients reached"), 2)

_READ: Final = 1  # EPOLLIN
_WRITE: Final = 4  # EPOLLOUT
_BROKEN: Final = 8 | 16  # EPOLLERR, EPOLLHUP
_RECEIVE_BYTES: Final = 256 << 10  # by one call
# W4: a turn of fewer than _FEW clients waits for _GATHER_NS if, in the last round, at least _CROWD
# clients came before any of them came again, and on average one in _CLOSE_NS.
_FEW: Final = 8
_CROWD: Final = 12
_CLOSE_NS: Final = 30_000
_GATHER_NS: Final = 40_000
_PIECES: Final = 64  # sent by one call
_HIGH_BYTES: Final = 64 << 10
_RETRY_S: Final = 1.0  # after the system had no room for another client
_NO_ROOM: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

# Again, which compiled code has without a look-up by name.
_CLOSING, _GATHER_BYTES, _OUT_HIGH_BYTES = CLOSING, GATHER_BYTES, OUT_HIGH_BYTES
_TURN_REQUESTS = TURN_REQUESTS
_NO_REPLY, _OK, _OK_WIRE = NO_REPLY, OK, OK.wire


class RespConnection(Connection):
    """One client that speaks RESP."""

    __slots__ = ("_authenticated", "_epoll_transport", "_parser")

    def __init__(self, registry: ConnectionRegistry, limits: RespLimits) -> None:
        super().__init__(registry)
        self._parser = RequestParser(limits)
        self._authenticated = False  # as the parser was told
        self._epoll_transport: EpollTransport | None = None  # the transport, if it has turns

    def connection_made(self, transport: Any) -> None:
        """A client came."""
        self._epoll_transport = transport if type(transport) is EpollTransport else None
        super().connection_made(transport)
        if not self.stalled & CLOSING:
            self._authenticated = self._parser.authenticated = self.session.authenticated

    def swap_transport(self, transport: Any) -> Any:
        """See Connection."""
        self._epoll_transport = transport if type(transport) is EpollTransport else None
        return super().swap_transport(transport)

    def handle_input(self, data: bytes) -> None:
        self._idle_s = 0
        self._traffic.received_bytes += len(data)
        committer = self._committer
        if committer.client is not self:
            committer.client = self
            committer.is_alone = False
        parser = self._parser
        self._run(parser.feed(data))
        if parser.error is not None or self._authenticated != self.session.authenticated:
            self._check_parser()

    def _run(self, requests: list[list[bytes]]) -> None:
        node, session, positions, out = self._node, self.session, self._positions, self._out
        if not out or self._out_since < positions.last:
            self._out_since = positions.last
        node.begin_turn()
        count = len(requests)
        at = 0
        expected = 0 if count > 1 else count  # those up to there are on their way from memory
        while at < count and at < _TURN_REQUESTS and not self.stalled:
            if at == expected:
                expected = session.view.expect(requests, at)
            reply: Any = node.execute(session, requests[at])
            at += 1
            position = node.waits_for
            if type(reply) is Deferred:
                if not reply.done:
                    self._defer(reply)
                    break
                position = reply.waits_for
                reply = reply.reply
            if position > self._out_position:
                if out and not self._out_position:
                    self.flush()  # these wait for nothing, so a failure must not touch them
                self._out_position = position
            if reply is not _NO_REPLY:
                if reply is _OK:  # HOT
                    out.append(_OK_WIRE)
                    self._out_bytes += 5
                else:
                    self._out_bytes += encode_into(out, reply, session.protocol)
                self._out_replies += 1
                if self._out_bytes > _OUT_HIGH_BYTES:
                    self.flush()  # it may stall: the transport has enough
        if at < count and not self.stalled:
            self._end_turn(requests[at:])
        elif at < count and not self.stalled & _CLOSING:
            self._todo += requests[at:]
        transport = self._epoll_transport
        if transport is not None and self._committer.in_turn:
            if out:
                if not self._out_position:
                    self._committer.has_answered = True
                transport.listener.to_answer.append(self)
            return
        self.answer()
        if positions.last != positions.committed:
            self._committer.wake()

    def answer(self) -> None:
        """The turn is over, and what was written in it is in the log: send the replies (W2)."""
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
            or self._out_bytes >= _GATHER_BYTES
        ):
            Connection.flush(self)
        elif out:  # HOT: nearly always there is nothing more to ask
            if not self._out_position:
                self._committer.has_answered = True
            size = self._out_bytes
            self._out_bytes = self._out_replies = self._out_position = 0
            self._traffic.sent_bytes += size
            transport.write_all(out, size)
            out.clear()

    def _check_parser(self) -> None:
        """After a run: a login changes what the parser takes, or it gave up."""
        parser = self._parser
        while self._authenticated != self.session.authenticated and not self.stalled:
            self._authenticated = parser.authenticated = self.session.authenticated
            self._run(parser.feed(b""))
        if parser.error is not None and not self.stalled:
            self._registry.protocol_errors += 1
            event(
                _logger, logging.INFO, "protocol error",
                client=self.session.address, error=parser.error,
            )  # fmt: skip
            self._reply(ErrorReply("ERR " + parser.error), 0)
            self.close_when_sent()

    def _run_rest(self, todo: list[Any]) -> None:
        self._run(todo)
        self._check_parser()
        self._close_if_done()

    def _defer(self, deferred: Deferred) -> None:
        self._defer_to(deferred, lambda reply: self._reply(reply, deferred.waits_for))

    def _reply(self, reply: Any, position: int) -> None:
        """One reply outside of _run()."""
        if reply is not NO_REPLY:
            self._add(encode(reply, self.session.protocol), position, 1)
            self.flush()

    def _push(self, reply: Any, position: int) -> None:
        self._queue_push(encode(reply, self.session.protocol), position)

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        return encode(ErrorReply(f"OUTCOMEUNKNOWN {why}"), 2) * replies

    def _too_many(self) -> bytes:
        return TOO_MANY

    def _limits(self) -> OutputLimit:
        settings = self._node.settings
        subscriber = self.session.subscriptions or self.session.monitoring
        return settings.pubsub_output if subscriber else settings.normal_output

    def _unparsed_bytes(self) -> int:
        return self._parser.buffered_bytes

    def _idle_limit_s(self) -> int:
        # Subscribers and clients that wait for a reply are silent by nature.
        session = self.session
        if session.subscriptions or session.monitoring or self.stalled & (DEFERRED | WRITES):
            return 0
        return Connection._idle_limit_s(self)


class EpollTransport:
    """One client's socket."""

    __slots__ = (
        "_connection",
        "_fd",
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
    )  # fmt: skip

    def __init__(
        self, listener: EpollListener, sock: socket.socket, connection: RespConnection
    ) -> None:
        self.listener: EpollListener = listener
        self._sock = sock
        self._fd = sock.fileno()
        self._connection = connection
        self._watched = 0  # what the set has it for
        self._is_reading = True
        self.last_round: int = 0  # the last one in which it came
        self._is_closing = False
        self._is_lost = False  # nothing more is sent, and the owner is about to be told
        self._is_full = False  # the owner was told to pause
        self._unsent: deque[bytes | memoryview] = deque()  # what the system did not take
        self._unsent_bytes = 0
        self._high = _HIGH_BYTES
        self.watch()

    # -- what a connection asks of a transport -----------------------------------------------------

    def write_all(self, pieces: list[bytes], size: int) -> None:
        """write() of several, which have `size` bytes; they are joined only if that is needed."""
        # HOT: every turn of a client.
        took = 0
        if self._is_lost:
            return
        if not self._unsent_bytes:
            try:
                took = send(self._fd, pieces)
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
        """Send it, or what the system takes of it; the rest follows."""
        self.write_all([data], len(data))

    def writelines(self, pieces: list[bytes]) -> None:
        """Send them, without joining them first."""
        if self._is_lost:
            return
        is_first = not self._unsent_bytes
        self._unsent.extend([piece for piece in pieces if piece])
        self._unsent_bytes += sum(map(len, pieces))
        if is_first:
            self._send_more()
        self._check_unsent()

    def get_write_buffer_size(self) -> int:
        """What was written and not sent, bytes."""
        return self._unsent_bytes

    def set_write_buffer_limits(self, high: int) -> None:
        """The owner pauses above `high` bytes, and goes on below a quarter."""
        self._high = high

    def pause_reading(self) -> None:
        """Let the client's requests wait in the system."""
        self._is_reading = False
        self.watch()

    def resume_reading(self) -> None:
        """Take them again."""
        self._is_reading = True
        self.watch()

    def is_closing(self) -> bool:
        """Whether it was closed, or is lost."""
        return self._is_closing

    def close(self) -> None:
        """Close it once everything is sent."""
        self._is_closing = True
        if self._unsent_bytes:
            self.watch()
        elif not self._is_lost:
            # The end follows the last reply at once: else a client could send another request.
            with suppress(OSError):
                self._sock.shutdown(socket.SHUT_WR)
            self._lose(None)

    def abort(self) -> None:
        """Close it now."""
        self._unsent.clear()
        self._unsent_bytes = 0
        self._lose(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """ "socket", "peername" or "sockname"; `default` where the client is gone already."""
        if name == "socket":
            return self._sock
        try:
            if name == "peername":
                return self._sock.getpeername()
            return self._sock.getsockname() if name == "sockname" else default
        except OSError:
            return default

    # -- what the turn does ------------------------------------------------------------------------

    def handle_events(self, events: int) -> None:
        """The socket is ready for some of what it is watched for."""
        if events & (_WRITE | _BROKEN) and self._unsent_bytes:
            self._send_more()
            self._check_unsent()
            if self._is_full and not self._is_lost and self._unsent_bytes <= self._high >> 2:
                # Only here: a write() must not have the owner run requests in the midst of others.
                self._is_full = False
                self._connection.resume_writing()
        if events & (_READ | _BROKEN) and self._is_reading and not self._is_closing:
            connection = self._connection
            try:
                data = receive(self._fd, _RECEIVE_BYTES)
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                self._lose(error)
                return
            if data:
                # What data_received() does, without a call.
                if connection.stalled:
                    connection.buffer_input(data)
                else:
                    connection.handle_input(data)
            else:
                self._is_reading = False
                self.watch()
                if not connection.eof_received():
                    self.close()

    def watch(self) -> None:
        """Have the set know what the socket is to be watched for."""
        wanted = _READ if self._is_reading and not self._is_closing else 0
        if self._unsent_bytes:
            wanted |= _WRITE
        if wanted != self._watched and self._fd >= 0:
            self.listener.watch(self._fd, self._watched, wanted)
            self._watched = wanted

    def end(self, error: Exception | None) -> None:
        """Close the socket, and tell the owner (W3)."""
        if self._fd < 0:
            return
        self._is_reading = False
        self.watch()
        fd, self._fd = self._fd, -1
        self._sock.close()
        connection, self._connection = (
            self._connection,
            cast(RespConnection, None),
        )  # no cycle is to be collected
        connection.connection_lost(error)
        self.listener.forget(fd)

    # -- private -----------------------------------------------------------------------------------

    def _send_more(self) -> None:
        """Send what the system did not take before."""
        unsent = self._unsent
        try:
            took = self._sock.sendmsg(islice(unsent, _PIECES))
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

    def _check_unsent(self) -> None:
        """Something was sent, or was not."""
        if self._is_lost:
            return
        self.watch()
        if self._unsent_bytes > self._high and not self._is_full:
            self._is_full = True
            self._connection.pause_writing()
        if self._is_closing and not self._unsent_bytes:
            self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        """It is over: the owner is told in the next callback."""
        if not self._is_lost:
            self._is_lost = self._is_closing = True
            self._unsent.clear()
            self._unsent_bytes = 0
            self.watch()
            self.listener.loop.call_soon(self.end, error)


class EpollListener:
    """The clients of one listener."""

    __slots__ = (
        "_backlog",
        "_by_fd",
        "_committer",
        "_epoll",
        "_factory",
        "_is_crowd",
        "_is_open",
        "_round",
        "_round_clients",
        "_round_ns",
        "loop",
        "sockets",
        "to_answer",
    )  # fmt: skip

    def __init__(
        self,
        sock: socket.socket,
        factory: Callable[[], Any],
        backlog: int,
        committer: Committer,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """sock: one that listens; backlog: clients that are accepted at once, at most."""
        self.sockets: tuple[socket.socket] = (sock,)
        self.loop: asyncio.AbstractEventLoop = loop
        self.to_answer: list[RespConnection] = []  # with replies for the turn's end
        self._factory = factory
        self._backlog = backlog
        self._committer = committer
        self._by_fd: dict[int, EpollTransport] = {}
        self._is_open = True
        # A round (W4) ends when one of its clients comes again.
        self._round = 0
        self._round_ns = 0  # when it began
        self._round_clients = 0  # clients, in this round
        self._is_crowd = False  # the last one was quick, and of many clients
        self._epoll = select.epoll()
        loop.add_reader(self._epoll.fileno(), self.turn)
        loop.add_reader(sock.fileno(), self._accept)

    def close(self) -> None:
        """Accept nobody more; who is there goes on."""
        if self._is_open:
            self._is_open = False
            self.loop.remove_reader(self.sockets[0].fileno())
            self.sockets[0].close()
            self._close_if_unused()

    def turn(self) -> None:
        """Take all sockets that are ready: run, write to the log, answer."""
        by_fd, committer = self._by_fd, self._committer
        committer.in_turn = True
        try:
            now_ns = ask(committer.group_commit.monotonic_ns)
            for fd, events in self._gather(now_ns):
                transport = by_fd.get(fd)
                if transport is not None:
                    if transport.last_round == self._round:
                        self._is_crowd = self._round_clients >= _CROWD and self._is_quick(now_ns)
                        self._round, self._round_ns, self._round_clients = (
                            self._round + 1,
                            now_ns,
                            0,
                        )
                    transport.last_round = self._round
                    self._round_clients += 1
                    try:
                        transport.handle_events(events)
                    except Exception as error:
                        self._report(transport, error)
        finally:
            committer.in_turn = False
            to_answer, self.to_answer = self.to_answer, []
            positions = committer.positions
            try:
                if positions.last != positions.durable or committer.is_armed:
                    committer.write()
            finally:
                for connection in to_answer:
                    try:
                        connection.answer()
                    except Exception as error:
                        self._report(connection.transport, error)

    def _gather(self, now_ns: int) -> list[tuple[int, int]]:
        """Who is ready, and for what; it may wait for more (W4)."""
        found = ready(self._epoll)
        if self._is_crowd and len(found) < _FEW and self._is_quick(now_ns):
            pause(_GATHER_NS)
            return ready(self._epoll)
        return found

    def _is_quick(self, now_ns: int) -> bool:
        """Whether the clients of this round come close together, or it has just begun."""
        return now_ns - self._round_ns < max(self._round_clients, _CROWD) * _CLOSE_NS

    def watch(self, fd: int, before: int, wanted: int) -> None:
        """Watch a socket for other events than before; 0 for none."""
        if not before:
            self._epoll.register(fd, wanted)
        elif wanted:
            self._epoll.modify(fd, wanted)
        else:
            # Also of one that is only paused: its end would be an event, over and over again.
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
                return  # nobody more; or somebody who has left
            sock.setblocking(False)
            if sock.family != socket.AF_UNIX:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = self._factory()
            transport = self._by_fd[sock.fileno()] = EpollTransport(self, sock, connection)
            try:
                connection.connection_made(transport)
            except Exception as error:
                self._report(transport, error)

    def _pause_accepting(self, error: OSError) -> None:
        """Too many files are open: whoever waits is taken later."""
        self._log_error("accepting clients pauses: the system has no room", error)
        self.loop.remove_reader(self.sockets[0].fileno())
        self.loop.call_later(_RETRY_S, self._resume_accepting)

    def _resume_accepting(self) -> None:
        if self._is_open:
            self.loop.add_reader(self.sockets[0].fileno(), self._accept)

    def _report(self, transport: Any, error: Exception) -> None:
        """A fault of ours: it ends this client alone."""
        self._log_error("a connection failed in a way it must not", error)
        transport.abort()

    def _log_error(self, message: str, error: Exception) -> None:
        self.loop.call_exception_handler({"message": message, "exception": error})

    def _close_if_unused(self) -> None:
        if not self._is_open and not self._by_fd and not self._epoll.closed:
            self.loop.remove_reader(self._epoll.fileno())
            self._epoll.close()


Wires = EpollListener
