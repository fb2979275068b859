"""A connection that speaks the framed protocol: the same node, reply order and limits as RESP.

Each op becomes a command, and the command's reply becomes a frame. If a connection's first request
is Replicate or Meet, the peer is another server, and accepted_links.py takes it over.

A Ping with a key logs in: the key is the password. The protocol has no op of its own for that, and
without one a server with a password could not be used through it (docs/protocols/frames.md).

Not here: the framing (protocol/frames.py), and when replies are sent (connection.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from marram.foundation.protocol.frames import (
    FrameParser,
    FrameRequest,
    Op,
    encode_error,
    encode_not_found,
    encode_ok,
)
from marram.foundation.protocol.replies import ErrorReply, Reply, Simple
from marram.server.listeners.accepted_links import take_over
from marram.server.listeners.connection import (
    CLOSING,
    LOG_FAILED,
    OUT_HIGH_BYTES,
    TURN_REQUESTS,
    Connection,
    ConnectionRegistry,
)
from marram.server.node.deferred import Deferred
from marram.server.sockets.paced import Paced

TOO_MANY: Final = encode_error("ERR max number of clients reached")
NOT_FIRST: Final = encode_error(
    "ERR this must be the first request of its connection, and nothing may follow it before it "
    "is answered"
)
_NO_PROOF: Final = encode_error(
    "NOAUTH this server has users and no password: replicas and nodes prove theirs by one "
    "(--password)"
)
_BEFORE_LOGIN_BYTES: Final = 16 << 10
_OK: Final = encode_ok()
_LINKS: Final = (Op.REPLICATE, Op.MEET)
"""The ops that turn a connection into a link between servers."""


class FrameConnection(Connection):
    """One client of the framed protocol. stats: returns the values for the reply to op Stats."""

    __slots__ = ("_has_requests", "_is_logged_in", "_max_frame_bytes", "_parser", "_stats")

    def __init__(
        self,
        registry: ConnectionRegistry,
        max_frame_bytes: int,
        stats: Callable[[], dict[str, Any]],
    ) -> None:
        super().__init__(registry)
        self._parser = FrameParser(min(max_frame_bytes, _BEFORE_LOGIN_BYTES))
        self._max_frame_bytes = max_frame_bytes
        self._is_logged_in = False  # True once the parser's pre-login size limit has been lifted
        self._has_requests = False
        self._stats = stats

    def handle_input(self, data: bytes) -> None:
        """See Connection."""
        self._idle_s = 0
        self._traffic.received_bytes += len(data)
        requests = self._parser.feed(data)
        if not self._becomes_link(requests):
            self._committer.note_client(self)
            self._run_rest(requests)
            if self._held and self._positions.bound is not None:
                self._keep_pace(len(data))

    def _run(self, requests: list[FrameRequest]) -> None:
        since = self._positions.last
        self._node.begin_turn()
        for index, request in enumerate(requests):
            # Unlike resp.py, read the clock for every request: a request is far slower here anyway.
            if index == TURN_REQUESTS or (index and self._is_turn_over()):
                self._end_turn(requests[index:])
                break
            answer = self._answer(request)
            if answer is not None:
                data, position = answer
                if position and not self._out_position:
                    # Flush the earlier replies, which need no commit and must not fail with this
                    # one.
                    self.flush()
                self._add(data, position, 1)
                self._out_since = since
                if self._out_bytes > OUT_HIGH_BYTES:
                    self.flush()  # this stalls the connection if the transport is full
            if self.stalled:
                if not self.stalled & CLOSING:
                    self._todo += requests[index + 1 :]
                break
        self.flush()
        self._committer.wake()

    def _becomes_link(self, requests: list[FrameRequest]) -> bool:
        """Turn the connection into a link between servers, if its only request so far asks to."""
        if not (
            len(requests) == 1
            and requests[0].op in _LINKS
            and self._is_trusted
            and not (self._has_requests or self._unread or self._parser.buffered_bytes)
            and self._parser.error is None
        ):
            return False
        transport = self.transport
        if isinstance(transport, Paced):
            self.leave()
            take_over(self._node, transport, requests[0], self.session.address)
        else:
            # A script is running (while_busy.py). Retry in a later turn, because a replica must not
            # see half of the script's writes.
            self._end_turn(requests)
        return True

    @property
    def _is_trusted(self) -> bool:
        """Whether links are allowed: the peer must prove the password, or access is open to all."""
        return self._node.settings.password is not None or self._node.users.is_open_to_all()

    def _answer(self, request: FrameRequest) -> tuple[bytes, int] | None:
        """Run one request; return its reply and the position it waits for, or None if deferred."""
        op, key, value = request
        if op in _LINKS:
            return NOT_FIRST if self._is_trusted else _NO_PROOF, 0
        if op is Op.STATS:
            # Run a PING, so that Stats requires a login like the other ops.
            args = [b"PING"]
        elif op is Op.GET:
            args = [b"GET", key]
        elif op is Op.PUT:
            args = [b"SET", key, value]
        elif op is Op.DELETE:
            args = [b"DEL", key]
        else:
            login = [key, value] if value else [key]
            args = [b"AUTH", *login] if key else [b"PING"]
        reply = self._node.execute(self.session, args)
        if isinstance(reply, Deferred):
            self._defer(reply, partial(self._reply, op))
            return None
        return self._encode(op, reply), self._node.reply_position

    def _encode(self, op: Op, reply: Reply) -> bytes:
        if isinstance(reply, ErrorReply):
            return encode_error(reply.text)
        if op is Op.GET:
            assert reply is None or isinstance(reply, bytes)
            return encode_not_found() if reply is None else encode_ok(reply)
        if op is Op.STATS:
            return encode_ok(json.dumps(self._stats()).encode())
        assert isinstance(reply, Simple | int), f"{op.name} answered {reply!r}"
        return _OK

    def _reply(self, op: Op, reply: Reply, position: int) -> None:
        """Send or hold one reply outside of _run()."""
        self._add(self._encode(op, reply), position, 1)
        self.flush()

    def _run_rest(self, todo: list[FrameRequest]) -> None:
        if self._becomes_link(todo):
            return
        self._has_requests = self._has_requests or bool(todo)
        self._run(todo)
        if not self._is_logged_in and self.session.authenticated and not self.stalled:
            self._is_logged_in = True
            self._parser.allow(self._max_frame_bytes)
            self._run(self._parser.feed(b""))
        if self._parser.error is not None and not self.stalled:
            self._registry.protocol_errors += 1
            data = encode_error(f"ERR Protocol error: {self._parser.error}")
            self._add(data, 0, 1)
            self.flush()
            self.close_after_error()
        self._close_if_done()

    def _push(self, reply: Reply, position: int) -> None:
        """Nothing is ever pushed: no op subscribes."""

    def _unparsed_bytes(self) -> int:
        return self._parser.buffered_bytes

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        return encode_error(f"OUTCOMEUNKNOWN {why}") * replies

    def _too_many(self) -> bytes:
        return TOO_MANY
