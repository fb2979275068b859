"""One client connection: the order of its replies, back-pressure, and its limits.

Owns what leaves a connection and when; not the bytes of a protocol (resp.py, frames.py), and not
when a position is committed (commit.py).

N1  replies leave in the order of their requests, and none before its position is committed.
N2  what a client can make the server hold is bounded: while its output waits, for the socket or for
    a commit, its requests are not run, and READ_AHEAD_BYTES more of them are read.
N3  a connection that closes by our decision first sends the replies it has.
N4  client and server never wait for each other: many clients send a whole pipeline before they
    read the first reply. So if a client has more to send and takes nothing, its requests are read
    on, up to max_request_bytes; past that limit it is cut off.

Threading: the event loop's.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from marram.server.commit import STILL_REPLICATING, Committer, PendingReplies
from marram.server.config import ServerConfig
from marram.server.listeners.presence import is_connected
from marram.server.logs import event
from marram.server.node.deferred import Deferred
from marram.server.node.node import Node
from marram.server.node.session import Buffers, Session
from marram.server.node.settings import OutputLimit

_logger = logging.getLogger("marram.server")

# Why a connection runs no requests.
DEFERRED: Final = 1  # a reply will come later, and the next request must not overtake it
WRITES: Final = 2  # the socket does not take what we have
HELD: Final = 4  # enough replies wait for commits
TURN: Final = 8  # it had its share of this turn of the loop
CLOSING: Final = 16  # it will close once its replies are out
LAST: Final = 32  # it will close with the reply to the next request, if one comes soon

WRITE_HIGH_BYTES: Final = 256 << 10  # in the transport's buffer
HELD_HIGH_BYTES: Final = 1 << 20  # waiting for commits
OUT_HIGH_BYTES: Final = 256 << 10  # produced in one go
TURN_REQUESTS: Final = 1024  # run in one go
READ_AHEAD_BYTES: Final = 64 << 10  # of requests, while none are run
LOG_FAILED: Final = (
    "the log failed before this was known to be durable: it may or may not have happened"
)
_UNREAD_OUTPUT: Final = "its unread output passed the limit"
CLOSE_GRACE_S: Final = 10  # for taking the last replies
LAST_REQUEST_S: Final = 0.02  # for one that was on its way when the server began to stop
DEADLOCK_CHECK_S: Final = 0.05  # a client that takes no byte for so long does not read (N4)
_READ_BYTES: Final = 256 << 10  # of the requests that were kept, run in one go
_RESUMED: Final = -1
_NOT_KNOWN: Final = 1 << 62  # later than every batch
_TICKS_A_SECOND: Final = 10
_ABSTRACT: Final = "every protocol has its own"
# What is sent without being joined first: so much in so few pieces that copying costs more.
GATHER_BYTES: Final = 64 << 10
_GATHER_PIECES: Final = 8


class ConnectionRegistry:
    """What the connections of all listeners share: who is there, and the counters."""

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
        self.connections: set[Connection] = set()
        self.unauthenticated: dict[Connection, None] = {}
        """Those that had not logged in when they came, oldest first; they may have since."""
        self.accepted = 0
        self.timed_out = 0
        self.cut_off = 0  # by output limits
        self.protocol_errors = 0
        self.closing = False  # the server is: nothing new is accepted
        self._round: list[Connection] = []  # who has not been looked at this second
        self._share = 0
        self._ticks = 0

    def evict_unauthenticated(self) -> bool:
        """End the oldest connection that has not logged in; False where all have."""
        while self.unauthenticated:
            oldest = next(iter(self.unauthenticated))
            del self.unauthenticated[oldest]
            if not oldest.session.authenticated:
                oldest.abort_silently()
                return True
        return False

    def tick(self) -> None:
        """Every 100 ms: look at a tenth of the connections, for timeouts and slow readers."""
        if self._ticks % _TICKS_A_SECOND == 0:
            self._round = list(self.connections)
            self._share = -(-len(self._round) // _TICKS_A_SECOND)
        self._ticks += 1
        due, self._round = self._round[: self._share], self._round[self._share :]
        for connection in due:
            connection.tick()  # a second after the last time


class Connection(PendingReplies):
    """What RESP and the framed protocol have in common. Subclasses parse, run and encode.

    An asyncio.Protocol by its methods; a compiled class cannot inherit from that one.
    """

    __slots__ = (
        "_age_s",
        "_committer",
        "_deadlock_timer",
        "_eof",
        "_flushing",
        "_held",
        "_held_bytes",
        "_idle_s",
        "_is_encrypted",
        "_is_finishing",
        "_node",
        "_out",
        "_out_bytes",
        "_out_position",
        "_out_replies",
        "_out_since",
        "_positions",
        "_reading",
        "_reads_past_limit",
        "_registry",
        "_slow_s",
        "_todo",
        "_traffic",
        "_unread",
        "_unsent_before",
        "session",
        "stalled",
        "transport",
    )

    session: Session

    waits_for_position: int
    waits_for_heartbeat: int

    def __init__(self, registry: ConnectionRegistry) -> None:
        super().__init__()
        self._registry = registry
        self._node = registry.node
        self._committer = registry.committer
        self._positions = registry.committer.positions
        self._traffic = registry.node.traffic
        self.transport: asyncio.Transport = cast(asyncio.Transport, None)
        self.stalled = 0
        self._reading = True
        self._reads_past_limit = False  # beyond READ_AHEAD_BYTES (N4)
        self._deadlock_timer: asyncio.TimerHandle | None = None  # runs while reading is paused
        self._unsent_before = _RESUMED  # output that the client had not taken when it was set
        self._eof = False
        self._is_finishing = False  # it ends with the reply that is to come
        self._is_encrypted = False
        self._todo: list[Any] = []  # requests parsed and not run, while stalled
        self._unread = bytearray()  # what came behind them
        # Replies encoded, in pieces, and not yet sent or held: they share one write.
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._out_replies = 0  # how many; what answers no request does not count
        self._out_position = 0  # that they wait for
        self._out_since = 0  # the newest batch before any of them was found out
        self._flushing = False  # a _flush_pushes() is scheduled
        # (position, moment, bytes, replies in them), in order; `waits_for_position` and `waits_for_heartbeat` are the
        # first one's.
        self._held: list[tuple[int, int, bytes, int]] = []
        self._held_bytes = 0
        self._age_s = 0
        self._idle_s = 0
        self._slow_s = 0

    # -- what subclasses do ------------------------------------------------------------------------

    def handle_input(self, data: bytes) -> None:
        """Parse bytes of requests and run those that are whole."""
        raise AssertionError(_ABSTRACT)

    def _run(self, requests: list[Any]) -> None:
        """Run requests in order, until the end or until stalled; the rest goes to _todo."""
        raise AssertionError(_ABSTRACT)

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        """The bytes of that many errors saying that a write's outcome is unknown."""
        raise AssertionError(_ABSTRACT)

    def _too_many(self) -> bytes:
        """The bytes of the refusal by maxclients."""
        raise AssertionError(_ABSTRACT)

    def _push(self, reply: Any, position: int) -> None:
        """Encode a reply nobody asked for now, and _queue_push() it."""
        raise AssertionError(_ABSTRACT)

    def _limits(self) -> OutputLimit:
        """When unread output cuts the client off."""
        return self._node.settings.normal_output

    # -- asyncio.Protocol ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A client came; it may be one too many."""
        self.transport = cast(asyncio.Transport, transport)
        self._is_encrypted = transport.get_extra_info("sslcontext") is not None
        registry = self._registry
        registry.accepted += 1
        is_full = len(registry.connections) >= self._node.settings.maxclients
        if registry.closing or (is_full and not registry.evict_unauthenticated()):
            self._traffic.rejected_connections += 1
            self.stalled = CLOSING
            self.transport.write(self._too_many())
            self.transport.close()
            return
        registry.connections.add(self)
        self.transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        _keep_alive(self.transport, self._node.settings.tcp_keepalive_s)
        self.session = self._node.open_session(
            _address(self.transport, "peername"),
            _address(self.transport, "sockname"),
            self._push,
            self.close_when_sent,
        )
        self.session.buffers = self._buffers
        self.session.is_connected = self._is_connected
        if not self.session.authenticated:
            registry.unauthenticated[self] = None

    def connection_lost(self, exc: Exception | None) -> None:
        """It is over, whoever ended it."""
        registry = self._registry
        registry.unauthenticated.pop(self, None)
        if self in registry.connections:
            registry.connections.discard(self)
            self._node.close_session(self.session)
        self._stop_requests()
        self._held.clear()
        self._out.clear()

    def data_received(self, data: bytes) -> None:
        """Bytes of requests; while none are run, they are kept."""
        if self.stalled:
            self.buffer_input(data)
        else:
            self.handle_input(data)

    def eof_received(self) -> bool:
        """The client sends no more; it still gets its replies."""
        self._eof = True
        if not self.stalled & CLOSING:
            self._node.clients.give_up(self.session)
        self._close_if_done()
        return not self._is_encrypted  # TLS knows no half that stays open

    def pause_writing(self) -> None:
        """The transport's buffer is full: the client reads slower than it asks."""
        self.stalled |= WRITES

    def resume_writing(self) -> None:
        """The client caught up."""
        self._resume(WRITES)

    # -- replies -----------------------------------------------------------------------------------

    def release(self, committed: int) -> None:
        """Send what was held up to `committed` (the committer calls this)."""
        held = self._held
        first = held[0] if len(held) == 1 else None
        # HOT: as where nothing is pipelined
        if first is not None and first[0] <= committed and first[1] <= self._committer.confirmed:
            data = first[2]
            held.clear()
            self._held_bytes -= len(data)
            self._write(data)
        else:
            self._write_held(committed)
        if held:
            self.waits_for_position, self.waits_for_heartbeat = held[0][0], held[0][1]
            self._committer.hold(self)
        if self.stalled & HELD and self._held_bytes <= HELD_HIGH_BYTES // 2:
            self._resume(HELD)
        if self._eof or self.stalled & CLOSING:
            self._close_if_done()

    def _write_held(self, committed: int) -> None:
        held = self._held
        parts = []
        confirmed = self._committer.confirmed
        for position, heartbeat, data, _ in held:
            if position > committed or heartbeat > confirmed:
                break
            self._held_bytes -= len(data)
            parts.append(data)
        if parts:
            del held[: len(parts)]
            self._write(parts[0] if len(parts) == 1 else b"".join(parts))

    def fail(self) -> None:
        """Nothing held will ever be committed: the outcome of each is unknown."""
        committed, confirmed = self._positions.committed, self._committer.confirmed
        parts = [
            data
            if position <= committed and heartbeat <= confirmed
            else self._unknown_outcome(replies)
            for position, heartbeat, data, replies in self._held
        ]
        self._held.clear()
        self._held_bytes = 0
        self._write(b"".join(parts))
        self._resume(HELD)
        self._close_if_done()

    def give_up(self, first: int, last: int) -> None:
        """What was held for a position of [first, last] is in doubt; it keeps its place."""
        committed, confirmed = self._positions.committed, self._committer.confirmed
        for at, (position, heartbeat, data, replies) in enumerate(self._held):
            if (
                max(first, committed + 1) <= position or heartbeat > confirmed
            ) and position <= last:
                doubt = self._unknown_outcome(replies, STILL_REPLICATING)
                self._held[at] = (0, 0, doubt, replies)
                self._held_bytes += len(doubt) - len(data)
        self.release(committed)

    def take_over(self) -> tuple[asyncio.Transport, str]:
        """Give the connection away, with its peer's address: it is no client's any more."""
        self._registry.unauthenticated.pop(self, None)
        self._registry.connections.discard(self)
        self._node.close_session(self.session)
        self._stop_requests()
        return self.transport, self.session.address

    def swap_transport(self, transport: Any) -> Any:
        """Have replies leave another way; gives the one they took (bystanders.py)."""
        before, self.transport = self.transport, transport
        return before

    def finish(self) -> None:
        """End once what was asked is answered: the server is closing, or leads no longer.

        A client that is at work has its next request on its way. Closed without an answer to that,
        it could not know whether a write was made. So the connection ends right behind this answer.
        """
        if self.stalled & DEFERRED:
            self._end_with_reply()
        elif not self.stalled & CLOSING:
            self.stalled |= LAST
            _cork(self.transport)
            self._registry.loop.call_later(LAST_REQUEST_S, self.close_when_sent)

    def close_when_sent(self) -> None:
        """Take no more requests; close once the replies are out (N3)."""
        self._stop_requests()
        if not self._flushing:  # what runs now may still produce the last reply
            self._flushing = True
            self._registry.loop.call_soon(self._flush_pushes)

    def abort_silently(self) -> None:
        """Close at once and say nothing."""
        self._stop_requests()
        self.transport.abort()

    def abort(self, reason: str) -> None:
        """Close at once, dropping what was not sent."""
        if not self.transport.is_closing():
            event(
                _logger, logging.WARNING, "client cut off",
                reason=reason, client=_address(self.transport, "peername"),
            )  # fmt: skip
        self.abort_silently()

    def unsent_bytes(self) -> int:
        """Output the client has not been sent, bytes."""
        return self._out_bytes + self._held_bytes + self.transport.get_write_buffer_size()

    def tick(self) -> None:
        """Every second: the timeouts, and the soft output limit."""
        config = self._registry.config
        self._age_s += 1
        self._idle_s += 1
        timeout_s = self._idle_limit_s()
        if self.stalled & CLOSING:
            self._slow_s += 1
            if self._slow_s > CLOSE_GRACE_S:
                self.abort("it did not take its last replies")
        elif not self.session.authenticated and 0 < config.handshake_timeout_s < self._age_s:
            self._registry.timed_out += 1
            self.abort("it did not authenticate in time")
        elif 0 < timeout_s < self._idle_s:
            self._registry.timed_out += 1
            self.close_when_sent()
        else:
            self._check_output()

    # -- private -----------------------------------------------------------------------------------

    def _add(self, data: bytes, position: int, replies: int) -> None:
        """Have data leave behind what there is, once `position` is committed, and what was read up
        to now may be told. replies: how many requests it answers.
        """
        self._out.append(data)
        self._out_bytes += len(data)
        self._out_replies += replies
        self._out_position = max(self._out_position, position)
        self._out_since = _NOT_KNOWN

    def flush(self) -> None:
        """Send what was produced, or hold it until all that it waits for has come (N1).

        If it waits for a batch that is newer than what was there before, no other server led when
        it was found out, or it could not be committed: no moment has to be confirmed.
        """
        out, size, replies = self._out, self._out_bytes, self._out_replies
        position, heartbeat = self._out_position, 0
        if not out:
            return
        self._out_bytes = self._out_replies = self._out_position = 0
        if self._committer.next_heartbeat and not self._out_since < position:
            heartbeat = self._committer.heartbeat_to_wait_for()
        if position > self._positions.committed or heartbeat or self._held:
            data = b"".join(out)
            out.clear()
            self._hold(position, heartbeat, data, replies)
            return
        if replies and not position:
            self._committer.has_answered = True
        self._traffic.sent_bytes += size
        if size >= GATHER_BYTES and len(out) <= _GATHER_PIECES:
            self.transport.writelines(out)  # a large value is not copied
        else:
            self.transport.write(b"".join(out))
        out.clear()

    def _write(self, data: bytes) -> None:
        self._traffic.sent_bytes += len(data)
        self.transport.write(data)

    def _hold(self, position: int, heartbeat: int, data: bytes, replies: int) -> None:
        held = self._held
        held.append((position, heartbeat, data, replies))
        self._held_bytes += len(data)
        if len(held) == 1:
            self.waits_for_position, self.waits_for_heartbeat = position, heartbeat
            self._committer.hold(self)
        if self._held_bytes > HELD_HIGH_BYTES:
            self.stalled |= HELD

    def _queue_push(self, data: bytes, position: int) -> None:
        """Something that no request of this client asked for now; in order with its replies."""
        if self.transport.is_closing():
            return
        self._add(data, position, 0)
        if not self._flushing:
            self._flushing = True
            self._registry.loop.call_soon(self._flush_pushes)
        if 0 < self._limits().hard_bytes < self.unsent_bytes():
            self._cut_off(_UNREAD_OUTPUT)

    def _flush_pushes(self) -> None:
        self._flushing = False
        self.flush()
        self._close_if_done()

    def _resume(self, reason: int) -> None:
        """End one reason; with the last, go on where the requests were left."""
        if not self.stalled & reason:
            return
        self.stalled &= ~reason
        if self.stalled:
            return
        self._unsent_before = _RESUMED
        self._reads_past_limit = False
        todo, self._todo = self._todo, []
        if reason == TURN and not todo and self._unread:  # not in the midst of other requests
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
        """End when the reply comes that is late, without waiting for what it waits for."""
        self._is_finishing = True
        self._node.clients.unblock(self.session, with_error=False)

    def _handle_last_request(self, data: bytes) -> None:
        """See finish()."""
        self.stalled = 0
        self.handle_input(data)
        if self.stalled & DEFERRED:
            self._end_with_reply()
        elif self._unparsed_bytes():
            self.stalled |= LAST  # the rest of the request is to come
        else:
            self._stop_requests()
            self._close_if_done()

    def buffer_input(self, data: bytes) -> None:
        """Bytes that come while no requests are run (N2, N4)."""
        if self.stalled == LAST:
            self._handle_last_request(data)
            return
        if self.stalled & CLOSING:
            return
        self._idle_s = 0
        self._unread += data
        size = len(self._unread)
        if self._reads_past_limit:
            if size > max(self._node.settings.max_request_bytes, READ_AHEAD_BYTES):
                self._cut_off("its requests behind unread replies passed the limit")
        elif size > READ_AHEAD_BYTES and self._reading:
            self._reading = False
            self.transport.pause_reading()
            self._unsent_before = self.transport.get_write_buffer_size()
            self._deadlock_timer = self._registry.loop.call_later(
                DEADLOCK_CHECK_S, self._check_deadlock
            )

    def _check_deadlock(self) -> None:
        """Reading has been paused for a while: does the client wait for us to go on? (N4)"""
        before, self._unsent_before = self._unsent_before, self.transport.get_write_buffer_size()
        waits_for_client = self.stalled & WRITES or (
            # It may end by what the client does on another connection; not while the store stalls.
            self.stalled & DEFERRED and not self._node.clients.stalled
        )
        is_stuck = waits_for_client and _RESUMED < before <= self._unsent_before
        if is_stuck and self.session.authenticated:
            self._reads_past_limit = True
            self._start_reading()
        else:
            self._deadlock_timer = self._registry.loop.call_later(
                DEADLOCK_CHECK_S, self._check_deadlock
            )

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
        """Drop the requests that are left, and all that come."""
        self.stalled |= CLOSING
        self._todo = []
        self._unread.clear()
        self._cancel_deadlock_check()

    def _run_rest(self, todo: list[Any]) -> None:
        """Run what was left; subclasses look at their parser's state as well."""
        self._run(todo)
        self._close_if_done()

    def _defer_to(self, deferred: Deferred, answer: Callable[[Any], None]) -> None:
        """answer(reply) once it is there; nothing more of this client runs until then."""
        self.stalled |= DEFERRED

        def done(reply: Any) -> None:
            if not self.transport.is_closing():
                answer(reply)
                self._committer.wake()
                # Later: the command that ended the wait may be one of an EXEC, which goes on.
                self._registry.loop.call_soon(self._deferred_over)

        deferred.on_done(done)
        if self._eof:
            self._node.clients.give_up(self.session)

    def _deferred_over(self) -> None:
        """The reply that was late is there: go on, unless it was the last one."""
        if self._is_finishing or self._registry.closing:
            self.close_when_sent()
        self._resume(DEFERRED)

    def _end_turn(self, rest: list[Any]) -> None:
        """It had its share: the rest in the next turn of the loop."""
        self._todo = rest
        self.stalled |= TURN
        self._registry.loop.call_soon(self._resume, TURN)

    def _close_if_done(self) -> None:
        """Close where that was decided, or the client has left, and all replies are out."""
        if self._held or self._out or self._todo or self._unread or self.transport.is_closing():
            return
        if self.stalled & CLOSING or (self._eof and not self.stalled):
            self.transport.close()

    def _idle_limit_s(self) -> int:
        """Seconds of silence after which to close; 0 for never."""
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
        """Whether the client can still take a reply; it may have ended unnoticed."""
        return not self.stalled & CLOSING and is_connected(self.transport)

    def _unparsed_bytes(self) -> int:
        """Bytes of an incomplete request."""
        raise AssertionError(_ABSTRACT)

    def _buffers(self) -> Buffers:
        return Buffers(self._unparsed_bytes() + len(self._unread), self.unsent_bytes())


def _keep_alive(transport: asyncio.Transport, seconds: int) -> None:
    """Have the system probe a silent peer, so that one that vanished is noticed."""
    sock = transport.get_extra_info("socket")
    if seconds and sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, seconds // 3))
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def _cork(transport: asyncio.Transport) -> None:
    """Have what is sent from now on leave together with the connection's end, where it fits.

    A client that gets the last reply earlier may send another request before it sees the end.
    """
    sock = transport.get_extra_info("socket")
    is_tcp = sock is not None and sock.family in (socket.AF_INET, socket.AF_INET6)
    if is_tcp and hasattr(socket, "TCP_CORK"):
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)


def _address(transport: asyncio.BaseTransport, which: str) -> str:
    """ "127.0.0.1:7379" or "[::1]:7379"; "?:0" where the peer is gone already."""
    name = transport.get_extra_info(which)
    if not isinstance(name, tuple):
        return "?:0"
    host, port = name[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


Factory = Callable[[], Connection]
"""What a listener makes its connections with."""

Clients = ConnectionRegistry
