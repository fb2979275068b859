"""One client connection: the order of its replies, back-pressure, and its limits.

Requests and replies pass through these buffers, and never overtake each other:

    socket -> _unread -> _todo -> (run) -> _out -> _held -> transport -> socket
              bytes      parsed            encoded  waiting for a commit

_unread and _todo are used only while the connection is stalled. No reply is sent before its
position is committed; if it already is, and _held is empty, the reply skips _held. *Sure* replies,
which need no commit, wait up to SURE_WAIT_S for the rest of their pipeline, so that one send
carries all of it.

If a commit fails or times out, errors replace the replies that wait for it. No error can stand for
a push, such as a notification or an invalidation. So a push is lost only together with its
connection, as in Redis.

A connection is three small state machines.

1. Running. `stalled` is a set of reasons not to run requests. The connection runs while it is
empty; when the last reason is cleared, _resume() continues with _todo and _unread.

    reason     is set when                                 is cleared when
    DEFERRED   a command will reply later (BLPOP, WAIT)    that reply is there
    WRITES     the transport has over WRITE_HIGH_BYTES     the transport calls resume_writing()
    HELD       _held has over HELD_HIGH_BYTES              it is down to half, or the log fails
               or a bulk load is ahead of the replicas     they have caught up by a stretch
    TURN       TURN_REQUESTS ran in one go, the turn's     the loop's next turn begins
               time is over, or a resume left bytes in
               _unread
    LAST       finish() is called (see 3)                  bytes arrive, and it is the only reason
    CLOSING    the connection is to close (see 3)          never
    DRAINING   with CLOSING, after a protocol error        the server stops
    FAREWELL   with CLOSING, after the last message        never

2. Reading. While stalled, a connection reads only a little ahead, which bounds the memory that a
client can occupy. But many clients send a whole pipeline before they read the first reply. Then
both sides would wait for each other, so the connection reads on, up to a hard limit.

    state           event                                               next state
    reading         _unread has over READ_AHEAD_BYTES                   paused
    paused          the stall has ended, and _unread is empty           reading
    paused          WRITES or DEFERRED is set, and a logged-in client   past limit
                    has read nothing for DEADLOCK_CHECK_S
    past limit      the stall has ended                                 reading
    past limit      _unread has over max_request_bytes                  paused
    paused          it still has, and nothing was read for _CUT_OFF_S   closed

3. Closing. Unless it is aborted, a connection sends the replies that it has before it closes.

    state           event                                               next state
    open            close_when_sent(): QUIT, CLIENT KILL, idle          CLOSING
    open            a held push is dropped                              CLOSING
    open            close_after_error(): a protocol error               DRAINING
    open            finish(): the server stops, or no longer leads      LAST
    open            finish() while DEFERRED; this unblocks the command  _is_finishing
    open            the client closes its sending side                  _eof
    LAST            one more request has run, or LAST_REQUEST_S passed  CLOSING
    LAST            that request is DEFERRED                            _is_finishing
    _is_finishing   the deferred reply is there                         CLOSING
    _eof            all requests have run, and all replies are out      closed
    _eof            a command blocks; it gets no reply, as in Redis     CLOSING
    DRAINING        the client closes, or is silent for DRAIN_IDLE_S    CLOSING
    DRAINING        CLOSE_GRACE_S passed                                closed
    CLOSING         all replies are out, or CLOSE_GRACE_S passed        closed
    any             abort(), or the socket fails                        closed

Not here: a protocol's bytes (resp.py, frames.py), and when a position is committed
(server/commit.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from marram.foundation.env.tcp import set_options
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import Reply
from marram.foundation.protocol.resp import encode, gathered
from marram.server.assembly import Node
from marram.server.commit import STILL_REPLICATING, Committer, PendingReplies
from marram.server.config import ServerConfig
from marram.server.listeners.farewell import CLOSING_MESSAGE, close_with_farewell, expects_farewell
from marram.server.logs import event
from marram.server.node.deferred import Deferred
from marram.server.node.session import Buffers, Session
from marram.server.node.settings import OutputLimit
from marram.server.sockets.budget import AT_MAXCLIENTS, BUDGET, log_refusal
from marram.server.sockets.socket_info import address_of, cork, end_check
from marram.server.sockets.transport import SocketInfo, Transport

_logger = logging.getLogger("marram.server")

# The bits of Connection.stalled: why a connection runs no requests. See the tables above.
DEFERRED: Final = 1  # a reply will come later, and the next request must not overtake it
WRITES: Final = 2  # the socket does not accept more output
HELD: Final = 4  # too many replies wait for commits
TURN: Final = 8  # the connection has used up its share of this turn of the loop
CLOSING: Final = 16  # the connection will close once its replies are sent
LAST: Final = 32  # the connection will close after the next request, if one comes soon
DRAINING: Final = 64  # the rest of a refused request is discarded before closing
FAREWELL: Final = 128  # the close has been announced to marram's own client (farewell.py)

# The limit of replies in the transport's buffer.
WRITE_HIGH_BYTES: Final = knob("listeners.connection.write_high_bytes", 256 << 10)
# The limit of replies that wait for commits.
HELD_HIGH_BYTES: Final = knob("listeners.connection.held_high_bytes", 1 << 20)
# A client's requests are counted in *stretches* of this many bytes. While commits wait for
# replicas, a client may run at most two stretches ahead of the committed position.
STRETCH_BYTES: Final = knob("listeners.connection.stretch_bytes", 2 << 20)
# The limit of replies in _out, beyond which they are flushed early.
OUT_HIGH_BYTES: Final = knob("listeners.connection.out_high_bytes", 256 << 10)
# The most requests that one connection runs before other clients get a turn.
TURN_REQUESTS: Final = knob("listeners.connection.turn_requests", 1024)
# How many bytes of requests a stalled connection buffers before it pauses reading.
READ_AHEAD_BYTES: Final = knob("listeners.connection.read_ahead_bytes", 64 << 10)
LOG_FAILED: Final = (
    "the log failed before this was known to be durable: it may or may not have happened"
)
INTERNAL_ERROR: Final = "internal error in a connection; its client is disconnected"
_UNREAD_OUTPUT: Final = "its unread output exceeded the limit"
_UNREAD_REPLIES: Final = "it did not read its last replies"
_STILL_SENDING: Final = "it went on sending after a protocol error"
# How long a closing connection waits for the client to read its last replies, or finish sending.
CLOSE_GRACE_S: Final = 10
DRAIN_IDLE_S: Final = 2  # a client that is silent for this long has sent all of its request
# How long a stopping server waits for a request that may already be in flight.
LAST_REQUEST_S: Final = 0.02
DEADLOCK_CHECK_S: Final = 0.05  # a client that reads no byte for this long counts as not reading
# Replaces DEADLOCK_CHECK_S when the check would disconnect the client, which a short pause in its
# reading must not cause.
_CUT_OFF_S: Final = 2.0
# How long replies that need no commit may wait, so that they share a send with later replies.
SURE_WAIT_S: Final = 0.002
# How much of _unread is parsed and run in one go.
_READ_BYTES: Final = knob("listeners.connection.read_bytes", 256 << 10)
# A value of `_unsent_before` which means that requests have run since the last measurement.
_RESUMED: Final = -1
# A value of `_out_since` that is higher than any position.
_NOT_KNOWN: Final = 1 << 62
_TICKS_A_SECOND: Final = 10
_ABSTRACT: Final = "every protocol has its own"
# A piece of output this long is not copied to join it with others.
GATHER_BYTES: Final = knob("listeners.connection.gather_bytes", 64 << 10)


class Pushes:
    """The work that connections share when they get pushes, such as the subscribers of a channel.

    A message is encoded once for each version of RESP, and one callback flushes all connections.
    """

    __slots__ = ("_due", "_loop", "_message", "_wire_2", "_wire_3")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # While this list has connections, _flush() is scheduled.
        self._due: list[Connection] = []
        # These are the last message, and its bytes in each version of RESP that was asked for.
        self._message: Reply = None
        self._wire_2 = self._wire_3 = b""

    def encoded(self, message: Reply, protocol: int) -> bytes:
        """Return a message's bytes. The receivers of one message ask for them in a row."""
        if message is not self._message:
            self._message, self._wire_2, self._wire_3 = message, b"", b""
        if protocol == 2:
            self._wire_2 = self._wire_2 or encode(message, 2)
            return self._wire_2
        self._wire_3 = self._wire_3 or encode(message, 3)
        return self._wire_3

    def flush_soon(self, connection: Connection) -> None:
        """Call the connection's flush_pushes() in a later callback."""
        if not self._due:
            self._loop.call_soon(self._flush)
        self._due.append(connection)

    def _flush(self) -> None:
        due, self._due = self._due, []
        # Forget the last message, which may be large.
        self._message, self._wire_2, self._wire_3 = None, b"", b""
        for connection in due:
            try:
                connection.flush_pushes()
            except Exception as error:
                # A fault in one connection must not keep the pushes from all later ones.
                self._loop.call_exception_handler({"message": INTERNAL_ERROR, "exception": error})
                connection.abort_silently()


class ConnectionRegistry:
    """All RESP and frame connections of a server, their counters, and what they share.

    gRPC's connections count towards maxclients too. Their listener sets `count_others`, and
    `evict_other`, which is its evict_unauthenticated().
    """

    def __init__(
        self,
        node: Node,
        committer: Committer,
        config: ServerConfig,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.node = node
        self.committer = committer
        self.config = config
        self.loop = loop
        self.pushes = Pushes(loop)
        self.connections: set[Connection] = set()
        self.unauthenticated: dict[Connection, None] = {}
        """Connections that began without a login, oldest first. Some may have logged in since."""
        self.count_others: Callable[[], int] = lambda: 0
        self.evict_other: Callable[[], bool] = lambda: False
        self.accepted = 0
        self.last_pid = 0  # the process id of the last client on a Unix socket
        self.pid_changes = 0  # how often `last_pid` has changed
        self.timed_out = 0
        self.cut_off = 0  # the number of clients disconnected by output limits
        self.protocol_errors = 0
        self.closing = False  # the server is stopping, and accepts no new connections
        self._round: list[Connection] = []  # the connections not yet ticked in this second
        self._share = 0
        self._ticks = 0
        # The connections whose send_sure() is due. While there are any, _send_sure() is scheduled.
        self._holding_sure: list[Connection] = []

    def excess(self) -> int:
        """Return by how many the connections exceed maxclients; negative while there is room."""
        return len(self.connections) + self.count_others() - self.node.settings.maxclients

    def admit(self, transport: SocketInfo, reserve: int = 0) -> bool:
        """Make room for a new connection, or count and log its refusal. Return whether it may stay.

        reserve: how many connections of its kind are accepted beyond maxclients.
        """
        if BUDGET.admit(transport):
            excess = self.excess()
            if excess < 0 or self.evict_unauthenticated() or self.evict_other() or excess < reserve:
                return True
            log_refusal(transport, AT_MAXCLIENTS)
        self.node.traffic.rejected_connections += 1
        return False

    def evict_unauthenticated(self) -> bool:
        """Close the oldest connection that has not logged in; return False if all have."""
        while self.unauthenticated:
            oldest = next(iter(self.unauthenticated))
            del self.unauthenticated[oldest]
            if not oldest.session.authenticated:
                oldest.abort_silently()
                return True
        return False

    def send_sure_soon(self, connection: Connection) -> None:
        """Call the connection's send_sure() within SURE_WAIT_S. All connections share one timer."""
        if not self._holding_sure:
            self.loop.call_later(SURE_WAIT_S, self._send_sure)
        self._holding_sure.append(connection)

    def _send_sure(self) -> None:
        connections, self._holding_sure = self._holding_sure, []
        for connection in connections:
            connection.send_sure()

    def tick(self) -> None:
        """Check a tenth of the connections for timeouts and slow readers.

        This is called every 100 ms, so each connection is checked once a second.
        """
        if self._ticks % _TICKS_A_SECOND == 0:
            self._round = list(self.connections)
            self._share = -(-len(self._round) // _TICKS_A_SECOND)
        self._ticks += 1
        due, self._round = self._round[: self._share], self._round[self._share :]
        for connection in due:
            connection.tick()


class _Held:
    """Encoded output that waits for its position to be committed, and its heartbeat confirmed.

    replies: how many requests `data` answers.
    earliest: the lowest position whose ack timeout turns these replies into errors.
    may_have_push: whether a push may be among the replies.
    """

    __slots__ = ("data", "earliest", "heartbeat", "may_have_push", "position", "replies")

    data: bytes
    position: int
    heartbeat: int
    replies: int
    earliest: int
    may_have_push: bool


class Connection(PendingReplies):
    """A client's buffers, stalls and limits. Subclasses parse, run and encode.

    It is a Receiver (transport.py), but a compiled class cannot inherit from that.
    """

    __slots__ = (
        "_age_s",
        "_committer",
        "_deadlock_timer",
        "_eof",
        "_flushing",
        "_has_ended",
        "_held",
        "_held_bytes",
        "_idle_s",
        "_is_finishing",
        "_may_have_push",
        "_node",
        "_out",
        "_out_bytes",
        "_out_position",
        "_out_replies",
        "_out_since",
        "_positions",
        "_pushes",
        "_reading",
        "_reads_past_limit",
        "_registry",
        "_resumes_at",
        "_slow_s",
        "_stretch_bytes",
        "_stretch_position",
        "_sure_pieces",
        "_sure_replies",
        "_todo",
        "_traffic",
        "_unread",
        "_unsent_before",
        "session",
        "stalled",
        "transport",
    )

    session: Session
    transport: Transport

    waits_for_position: int
    waits_for_heartbeat: int

    def __init__(self, registry: ConnectionRegistry) -> None:
        super().__init__()
        self._registry = registry
        self._node = registry.node
        self._committer = registry.committer
        self._positions = registry.committer.positions
        self._traffic = registry.node.traffic
        self._pushes = registry.pushes
        self.stalled: int = 0
        self._reading = True
        # True while reading beyond READ_AHEAD_BYTES, to avoid a deadlock with the client.
        self._reads_past_limit = False
        self._deadlock_timer: asyncio.TimerHandle | None = None  # runs while reading is paused
        self._unsent_before = _RESUMED  # bytes in the transport's buffer when the timer was set
        self._eof = False
        self._has_ended: Callable[[], object] | None = None  # the end_check() of `transport`
        self._is_finishing = False  # close after the deferred reply
        self._todo: list[Any] = []  # requests that are parsed and not run, while stalled
        self._unread = bytearray()  # the unparsed bytes that arrived after `_todo`
        # Encoded replies, in pieces, that are not yet sent or held. They share one write.
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._out_replies = 0  # the number of replies in `_out`, not counting pushes
        self._out_position = 0  # the position that `_out` must wait for
        self._out_since = 0  # the store's newest batch when the last run of requests began
        # How many leading pieces and replies of `_out` need no commit, and so survive a failed
        # commit.
        self._sure_pieces = self._sure_replies = 0
        self._flushing = False  # a flush_pushes() is scheduled
        self._may_have_push = False  # `_out` may contain a push
        # `waits_for_position` and `waits_for_heartbeat` describe the first entry of `_held` that
        # actually has to wait.
        self._held: list[_Held] = []
        self._held_bytes = 0
        # The bytes of requests in the current stretch (see STRETCH_BYTES), and the store's newest
        # position when the current stretch and the previous stretch began.
        self._stretch_bytes = 0
        self._stretch_position = 0
        self._resumes_at = 0
        self._age_s = 0
        self._idle_s = 0
        self._slow_s = 0

    # -- what subclasses do ------------------------------------------------------------------------

    def handle_input(self, data: bytes) -> None:
        """Parse bytes of requests, and run the complete ones. Call it only if not stalled."""
        raise AssertionError(_ABSTRACT)

    def _run(self, requests: list[Any]) -> None:
        """Run requests in order, until the end or until stalled; put the rest into _todo."""
        raise AssertionError(_ABSTRACT)

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        """Return that many encoded errors which say that the outcome is unknown."""
        raise AssertionError(_ABSTRACT)

    def _too_many(self) -> bytes:
        """Return the encoded error for a client that exceeds maxclients."""
        raise AssertionError(_ABSTRACT)

    def _reserve(self) -> int:
        """Return how many connections of this kind are accepted beyond maxclients."""
        return 0

    def _push(self, reply: Reply, position: int) -> None:
        """Pass a push, such as a pub/sub message, to _queue_push() if the protocol has pushes."""
        raise AssertionError(_ABSTRACT)

    def _limits(self) -> OutputLimit:
        """Return the limits on unread output, beyond which the client is disconnected."""
        raise AssertionError(_ABSTRACT)

    # -- as a Receiver -----------------------------------------------------------------------------

    def connection_made(self, transport: Transport) -> None:
        """Register a new client and open its session, or refuse it if there are too many."""
        self.transport = transport
        registry = self._registry
        registry.accepted += 1
        if registry.closing or not registry.admit(transport, self._reserve()):
            self.stalled = CLOSING
            if registry.closing:
                self._traffic.rejected_connections += 1
            else:
                self.transport.write(self._too_many())
            self.transport.close()
            return
        registry.connections.add(self)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        set_options(transport.get_extra_info("socket"), probe_s=self._node.settings.tcp_keepalive_s)
        self.session = self._node.open_session(
            address_of(self.transport, "peername"),
            address_of(self.transport, "sockname"),
            self._push,
            self.close_when_sent,
        )
        self.session.buffers = self._buffers
        self.session.is_connected = self._is_connected
        if not self.session.authenticated:
            registry.unauthenticated[self] = None

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up after the connection has ended, whichever side ended it."""
        registry = self._registry
        registry.unauthenticated.pop(self, None)
        if self in registry.connections:
            registry.connections.discard(self)
            self._node.close_session(self.session)
        self._stop_requests()
        self._held.clear()
        self._out.clear()

    def data_received(self, data: bytes) -> None:
        """Run the requests in `data`, or buffer them while stalled."""
        if self.stalled:
            self.buffer_input(data)
        else:
            self.handle_input(data)

    def eof_received(self) -> bool:
        """Handle the client's half-close. Its requests still run, and are answered."""
        self._eof = True
        if not self.stalled & CLOSING:
            self._end_wait()
        self._close_if_done()
        return True

    def pause_writing(self) -> None:
        """The transport's buffer is full: the client reads slower than it sends requests."""
        self.stalled |= WRITES

    def resume_writing(self) -> None:
        """The client caught up."""
        self._resume(WRITES)

    # -- replies -----------------------------------------------------------------------------------

    def release(self, committed: int) -> None:
        """Send the held replies up to `committed`. The committer calls this."""
        held = self._held
        first = held[0] if len(held) == 1 else None
        # HOT: a client that does not pipeline has only one held entry.
        if first is not None and self._may_send(first, committed):
            held.clear()
            self._held_bytes -= len(first.data)
            self._write(first.data)
        else:
            self._write_held(committed)
        if held:
            first = held[0]
            self.waits_for_position, self.waits_for_heartbeat = first.position, first.heartbeat
            self._committer.hold(self)
        if (
            self.stalled & HELD
            and self._held_bytes <= HELD_HIGH_BYTES // 2
            and not self._is_ahead()
        ):
            self._resume(HELD)
        if self._eof or self.stalled & CLOSING:
            self._close_if_done()

    def send_sure(self) -> None:
        """Send the replies that need no commit, if they are still held for a slow commit's sake."""
        if len(self._held) > 1 and self._held[0].position == self._held[0].heartbeat == 0:
            data = self._held.pop(0).data
            self._held_bytes -= len(data)
            self._write(data)

    def _may_send(self, entry: _Held, committed: int) -> bool:
        return entry.position <= committed and entry.heartbeat <= self._committer.confirmed

    def _write_held(self, committed: int) -> None:
        held = self._held
        parts = []
        size = 0
        for entry in held:
            if not self._may_send(entry, committed):
                break
            size += len(entry.data)
            parts.append(entry.data)
        if parts:
            del held[: len(parts)]
            self._held_bytes -= size
            self._write_pieces(parts, size)

    def fail(self) -> None:
        """The log has failed: send the held replies, the uncommitted ones as errors."""
        committed = self._positions.committed
        for entry in self._held:
            if not self._may_send(entry, committed):
                self._replace_by_errors(entry, LOG_FAILED)
        self.release(committed)

    def give_up(self, first: int, last: int) -> None:
        """Replace the held replies for positions [first, last] by errors, in the same order."""
        committed, confirmed = self._positions.committed, self._committer.confirmed
        for entry in self._held:
            is_in_doubt = max(first, committed + 1) <= entry.position or entry.heartbeat > confirmed
            if is_in_doubt and entry.earliest <= last:
                self._replace_by_errors(entry, STILL_REPLICATING)
        self.release(committed)

    def _replace_by_errors(self, entry: _Held, why: str) -> None:
        """Make a held entry say that the outcome is unknown, which needs no commit."""
        errors = self._unknown_outcome(entry.replies, why)
        self._held_bytes += len(errors) - len(entry.data)
        entry.data = errors
        entry.position = entry.heartbeat = 0
        if entry.may_have_push:
            self.close_when_sent()

    def leave(self) -> None:
        """Stop being a client, because a link between servers takes the transport over."""
        self._registry.unauthenticated.pop(self, None)
        self._registry.connections.discard(self)
        self._node.close_session(self.session)
        self._stop_requests()

    def use_transport(self, transport: Transport) -> None:
        """Send replies through `transport` from now on (while_busy.py)."""
        self.transport, self._has_ended = transport, None

    def close_transport(self) -> None:
        """Close gracefully. All replies have been written, unless a command is still deferred."""
        if self._eof or self.stalled & DEFERRED or not expects_farewell(self.session):
            self.transport.close()
        elif not self.stalled & FAREWELL:
            self.stalled |= FAREWELL
            self._registry.loop.call_soon(self._node.close_session, self.session)
            close_with_farewell(self.transport, self._registry.loop)

    def finish(self) -> None:
        """Close after the next reply, because the server is stopping or no longer leads.

        An active client already has its next request in flight. If the connection closed without a
        reply to it, the client could not know whether a write happened. So that request is still
        answered, and the connection closes right after it.
        """
        if self.stalled & DEFERRED:
            self._end_with_reply()
        elif self.stalled & DRAINING:
            self._stop_draining()
        elif not self.stalled & CLOSING:
            self.stalled |= LAST
            cork(self.transport)
            self._registry.loop.call_later(LAST_REQUEST_S, self._end_last_request)

    def _end_last_request(self) -> None:
        # If `_is_finishing` is set, the connection closes after the deferred reply instead.
        if not self._is_finishing:
            self.close_when_sent()

    def close_when_sent(self) -> None:
        """Run no more requests; close once the replies are out."""
        self._stop_requests()
        cork(self.transport)
        # Flush in a later callback, because the running command may still produce a last reply.
        if not self._flushing:
            self._flushing = True
            self._registry.loop.call_soon(self.flush_pushes)

    def close_after_error(self) -> None:
        """Like close_when_sent(), but first read and discard what the client is still sending.

        Closing a socket with unread bytes resets the connection. A client in the middle of a value
        that is too large would see that reset, and never the error reply.
        """
        self.stalled |= DRAINING
        self._idle_s = 0
        self.close_when_sent()
        self._node.close_session(self.session)
        if not self._reading:
            self._start_reading()

    def abort_silently(self) -> None:
        """Close at once, without a log line."""
        self._stop_requests()
        self.transport.abort()

    def abort(self, reason: str) -> None:
        """Close at once, dropping unsent replies, and log the reason."""
        if not self.transport.is_closing():
            event(
                _logger,
                logging.WARNING,
                "client cut off",
                reason=reason,
                client=address_of(self.transport, "peername"),
            )
        self.abort_silently()

    def unsent_bytes(self) -> int:
        """Return the size of all output that has not been sent yet."""
        return self._out_bytes + self._held_bytes + self._buffered_bytes()

    def tick(self) -> None:
        """Check the timeouts and the output limits. Called every second."""
        config = self._registry.config
        self._age_s += 1
        self._idle_s = 0 if self.stalled & DEFERRED else self._idle_s + 1
        timeout_s = self._idle_limit_s()
        if self.stalled & DRAINING and self._idle_s > DRAIN_IDLE_S:
            self._stop_draining()
        elif self.stalled & CLOSING:
            self._slow_s += 1
            if self._slow_s > CLOSE_GRACE_S:
                self.abort(_STILL_SENDING if self.stalled & DRAINING else _UNREAD_REPLIES)
        elif not self.session.authenticated and 0 < config.handshake_timeout_s < self._age_s:
            self._registry.timed_out += 1
            self.abort("it did not authenticate in time")
        elif 0 < timeout_s < self._idle_s:
            self._registry.timed_out += 1
            self.close_when_sent()
        else:
            self._check_output()

    # -- private -----------------------------------------------------------------------------------

    def _buffered_bytes(self) -> int:
        return self.transport.get_write_buffer_size()

    def _is_closing(self) -> bool:
        return self.transport.is_closing()

    def _add(self, data: bytes, position: int, replies: int) -> None:
        """Append output that waits for `position`, and on a leader for a heartbeat as well.

        replies: how many requests it answers.
        """
        self._out.append(data)
        self._out_bytes += len(data)
        self._out_replies += replies
        self._out_position = max(self._out_position, position)
        self._out_since = _NOT_KNOWN

    def flush(self) -> None:
        """Send _out, or hold it until its position is committed and its heartbeat confirmed.

        Replies need no heartbeat if they wait for a batch that is newer than _out_since. Committing
        that batch needs a majority too, which proves that this node still led when they were made.
        """
        out, size, replies = self._out, self._out_bytes, self._out_replies
        position, heartbeat, sure = self._out_position, 0, self._sure_pieces
        if not out:
            return
        self._out_bytes = self._out_replies = self._out_position = self._sure_pieces = 0
        if self._committer.next_heartbeat and not self._out_since < position:
            heartbeat = self._committer.heartbeat_to_wait_for()
        if position > self._positions.committed or heartbeat or self._held:
            is_first = not self._held
            if sure:
                self._hold(0, 0, b"".join(out[:sure]), self._sure_replies)
                del out[:sure]
                replies -= self._sure_replies
            if size >= GATHER_BYTES and out:
                # Hold large pieces separately, to avoid copying them. The last entry carries the
                # count of replies, so a failed commit still yields one error per request.
                out[:] = gathered(out, GATHER_BYTES)
                for piece in out[:-1]:
                    self._hold(position, heartbeat, piece, 0)
                del out[:-1]
            self._hold(position, heartbeat, b"".join(out), replies)
            if position >= self.session.first_with_acks:
                self.session.first_with_acks = 0
            out.clear()
            if is_first:
                self.waits_for_position, self.waits_for_heartbeat = position, heartbeat
                if sure:
                    self._registry.send_sure_soon(self)
                self._committer.hold(self)
            return
        if replies and not position:
            self._committer.has_answered = True
        self._write_pieces(out, size)
        out.clear()

    def _write_pieces(self, pieces: list[bytes], size: int) -> None:
        self._traffic.sent_bytes += size
        if size >= GATHER_BYTES:
            pieces = gathered(pieces, GATHER_BYTES)
            if len(pieces) > 1:
                self.transport.writelines(pieces)
                return
        self.transport.write(b"".join(pieces))

    def _write(self, data: bytes) -> None:
        self._traffic.sent_bytes += len(data)
        self.transport.write(data)

    def _hold(self, position: int, heartbeat: int, data: bytes, replies: int) -> None:
        # HOT: a call of __init__() would turn each of these numbers into a Python object.
        entry = _Held.__new__(_Held)
        entry.data, entry.replies, entry.may_have_push = data, replies, self._may_have_push
        entry.position, entry.heartbeat = position, heartbeat
        entry.earliest = min(position, self.session.first_with_acks or position)
        self._held.append(entry)
        self._held_bytes += len(data)
        if self._held_bytes > HELD_HIGH_BYTES:
            self.stalled |= HELD

    def _keep_pace(self, size_bytes: int) -> None:
        """Count bytes of requests that have run, and stall if they are far ahead of the replicas.

        HELD_HIGH_BYTES alone allows 200,000 SETs of any size. Every other client's write would wait
        behind those, and all of them would fail once that takes longer than the ack timeout.
        """
        self._stretch_bytes += size_bytes
        if self._stretch_bytes >= STRETCH_BYTES:
            self._stretch_bytes = 0
            self._resumes_at, self._stretch_position = self._stretch_position, self._positions.last
            if self._is_ahead():
                self.stalled |= HELD

    def _is_ahead(self) -> bool:
        """Whether replies are held, and the client is over a stretch ahead of the commits."""
        return len(self._held) > 0 and self._positions.committed < self._resumes_at

    def _queue_push(self, message: Reply, position: int) -> None:
        """Queue a push, in order with the replies. It is flushed in a later callback."""
        # HOT: a PUBLISH runs this method once for each subscriber.
        if self._is_closing() or (self.stalled and self.stalled & (DRAINING | FAREWELL)):
            return
        self._add(self._pushes.encoded(message, self.session.protocol), position, 0)
        self._may_have_push = True
        if not self._flushing:
            self._flushing = True
            self._pushes.flush_soon(self)
        hard_bytes = self._limits().hard_bytes
        if 0 < hard_bytes < self.unsent_bytes():
            self._cut_off(_UNREAD_OUTPUT)

    def flush_pushes(self) -> None:
        """Send or hold the output that was added outside of a run; close if that is due."""
        self._flushing = False
        self.flush()
        self._may_have_push = bool(self._out)
        self._close_if_done()

    def _resume(self, reason: int) -> None:
        """Clear one stall reason. If it was the last, continue with the buffered requests."""
        if not self.stalled & reason:
            return
        self.stalled &= ~reason
        if self.stalled:
            return
        self._unsent_before = _RESUMED
        self._reads_past_limit = False
        todo, self._todo = self._todo, []
        # Parse more input only after TURN. That resumes in its own loop callback, so the new
        # commands cannot run nested inside another client's command.
        if reason == TURN and not todo and self._unread:
            piece = bytes(self._unread[:_READ_BYTES])
            del self._unread[:_READ_BYTES]
            self.handle_input(piece)
        else:
            self._run_rest(todo)
        if self.stalled:
            return
        if self._unread:
            self._end_turn([])
        elif not self._reading:
            self._start_reading()

    def _end_with_reply(self) -> None:
        """Unblock the deferred command, and close after its reply."""
        self._is_finishing = True
        self._node.clients.unblock(self.session, with_error=False)

    def _handle_last_request(self, data: bytes) -> None:
        """Run the one request that is still answered after finish(), and then close."""
        self.stalled = 0
        self.handle_input(data)
        if self.stalled & DEFERRED:
            self._end_with_reply()
        elif self._unparsed_bytes():
            # The request is incomplete, so wait for the rest of it.
            self.stalled |= LAST
        else:
            self._stop_requests()
            self._close_if_done()

    def buffer_input(self, data: bytes) -> None:
        """Buffer bytes that arrive while stalled; pause reading if there are too many."""
        if self.stalled == LAST:
            self._handle_last_request(data)
            return
        self._idle_s = 0
        if self.stalled & CLOSING:
            return
        self._unread += data
        limit = self._unread_limit() if self._reads_past_limit else READ_AHEAD_BYTES
        if len(self._unread) > limit and self._reading:
            self._reading = False
            self.transport.pause_reading()
            self._unsent_before = self.transport.get_write_buffer_size()
            self._arm_deadlock_check()

    def _unread_limit(self) -> int:
        return max(self._node.settings.max_request_bytes, READ_AHEAD_BYTES)

    def _arm_deadlock_check(self) -> None:
        wait_s = _CUT_OFF_S if len(self._unread) > self._unread_limit() else DEADLOCK_CHECK_S
        self._deadlock_timer = self._registry.loop.call_later(wait_s, self._check_deadlock)

    def _check_deadlock(self) -> None:
        """While reading is paused: if the client seems blocked in sending, read on or cut off."""
        before, self._unsent_before = self._unsent_before, self.transport.get_write_buffer_size()
        waits_for_client = self.stalled & WRITES or (
            # A deferred command may wait for something that the same client will send on another
            # connection once its send here returns. A write stall ends without the client.
            self.stalled & DEFERRED and not self._node.clients.stalled
        )
        is_stuck = waits_for_client and _RESUMED < before <= self._unsent_before
        if not (is_stuck and self.session.authenticated):
            self._arm_deadlock_check()
        elif len(self._unread) > self._unread_limit():
            self._cut_off("it sent more than max_request_bytes without reading its replies")
        else:
            self._reads_past_limit = True
            self._start_reading()

    def _start_reading(self) -> None:
        self._cancel_deadlock_check()
        if not self.transport.is_closing():
            self._reading = True
            self.transport.resume_reading()

    def _cancel_deadlock_check(self) -> None:
        if self._deadlock_timer is not None:
            self._deadlock_timer.cancel()
            self._deadlock_timer = None

    def _stop_requests(self) -> None:
        """Drop the buffered requests, and all that arrive later."""
        self.stalled |= CLOSING
        self._todo = []
        self._unread.clear()
        self._cancel_deadlock_check()

    def _run_rest(self, todo: list[Any]) -> None:
        """Run the buffered requests, check the parser's state, and close if that is due."""
        raise AssertionError(_ABSTRACT)

    def _defer(self, deferred: Deferred, answer: Callable[[Reply, int], None]) -> None:
        """Stall until a deferred command has its reply; then call answer(reply, position)."""
        self.stalled |= DEFERRED

        def done(reply: Reply) -> None:
            if not (self.transport.is_closing() or (self._eof and self.stalled & CLOSING)):
                answer(reply, deferred.reply_position)
                self._committer.wake()
                # Resume later: the command that ended the wait may be part of a running EXEC.
                self._registry.loop.call_soon(self._deferred_over)

        deferred.on_done(done)
        if self._eof:
            self._end_wait()

    def _end_wait(self) -> None:
        """End the waiting command of a client that has stopped sending, and has probably left."""
        if self._node.clients.give_up(self.session):
            self.close_when_sent()

    def _deferred_over(self) -> None:
        """Resume after a deferred reply, unless it was to be the last one."""
        if self._is_finishing or self._registry.closing:
            self.close_when_sent()
        self._resume(DEFERRED)

    def _is_turn_over(self) -> bool:
        """Whether to call _end_turn() now. While a script blocks the loop, no next turn comes."""
        return self._node.script_caller is None and self._committer.is_turn_over()

    def _end_turn(self, rest: list[Any]) -> None:
        """Let other clients run; continue with `rest` in the loop's next turn."""
        self._todo = rest
        self.stalled |= TURN
        self._registry.loop.call_soon(self._resume, TURN)

    def _close_if_done(self) -> None:
        """Close if all replies are out, and either side has decided to close."""
        if self._held or self._out or self._todo or self._unread or self._is_closing():
            return
        if self.stalled & DRAINING and not self._eof:
            # Announce the close to marram's own client (farewell.py). Its tasks share a connection,
            # so one task's oversized value would otherwise leave the other tasks' writes in doubt.
            if not self.stalled & (DEFERRED | FAREWELL) and expects_farewell(self.session):
                self.stalled |= FAREWELL
                self.transport.write(CLOSING_MESSAGE)
            if self.transport.can_write_eof():
                with suppress(OSError):  # the client has already reset the connection
                    self.transport.write_eof()
        elif self.stalled & CLOSING or (self._eof and not self.stalled):
            self.close_transport()

    def _stop_draining(self) -> None:
        self.stalled &= ~DRAINING
        # Treat the client as gone, so that it gets its pending replies but no farewell push.
        self._eof = True
        self._close_if_done()

    def _idle_limit_s(self) -> int:
        """Return after how many idle seconds to close; 0 for never."""
        return int(self._node.settings.timeout_s)

    def _check_output(self) -> None:
        hard, soft, soft_s = self._limits()
        unsent = self.unsent_bytes()
        self._slow_s = self._slow_s + 1 if 0 < soft < unsent else 0
        if 0 < hard < unsent or (soft > 0 and self._slow_s > soft_s):
            self._cut_off(_UNREAD_OUTPUT)

    def _cut_off(self, reason: str) -> None:
        self._registry.cut_off += 1
        self.abort(reason)

    def _is_connected(self) -> bool:
        """Whether the client can still receive a reply. The loop may not know yet that it left."""
        return not (self.stalled & CLOSING or self._is_closing() or self._is_abandoned())

    def _is_abandoned(self) -> bool:
        """Whether the kernel knows that the client has closed its end. This costs a system call."""
        if self._has_ended is None:
            self._has_ended = end_check(self.transport)
        return bool(self._has_ended())

    def _unparsed_bytes(self) -> int:
        """Return the size of the incomplete request in the parser."""
        raise AssertionError(_ABSTRACT)

    def _buffers(self) -> Buffers:
        return Buffers(self._unparsed_bytes() + len(self._unread), self.unsent_bytes())
