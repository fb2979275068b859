"""A connection that speaks the framed protocol: the same turns, reply order and limits as RESP.

Each op becomes a command, RespConnection runs it, and its reply becomes a frame. If a connection's
first request is Replicate or Meet, the peer is another server, and accepted_links.py takes it over.

A Ping with a key logs in: the key is the password. The protocol has no op of its own for that, and
without one a server with a password could not be used through it (docs/protocols/frames.md).

Not here: the framing (protocol/frames.py), the turns (resp.py), and when replies are sent
(connection.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from typing import Any, Final

from marram.foundation.protocol.frames import (
    FrameParser,
    FrameRequest,
    Op,
    encode_error,
    encode_not_found,
    encode_ok,
)
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.foundation.protocol.resp import RespLimits
from marram.server.listeners.accepted_links import take_over
from marram.server.listeners.connection import LOG_FAILED, ConnectionRegistry
from marram.server.listeners.resp import RespConnection
from marram.server.sockets.budget import AT_MAXCLIENTS, log_refusal
from marram.server.sockets.paced import Paced, adopt
from marram.server.sockets.socket_info import cork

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
_COMMANDS: Final = {Op.GET: (b"GET", 2), Op.PUT: (b"SET", 3), Op.DELETE: (b"DEL", 2)}
"""The command of each op on data, and its number of words."""

# The ops without a command of their own run as one that does no work, and _encode() recognizes
# these two lists by their identity. So Stats needs the permission for INFO, as over HTTP (P14).
_STATS: Final = [b"INFO", b"no-section"]
_LINK: Final = [b"PING"]


class FrameConnection(RespConnection):
    """One client of the framed protocol. stats: returns the values for the reply to op Stats."""

    __slots__ = (
        "_frames",
        "_has_requests",
        "_is_logged_in",
        "_link_request",
        "_max_frame_bytes",
        "_stats",
    )

    # The newest request for which _parse() has returned _LINK.
    _link_request: FrameRequest

    def __init__(
        self,
        registry: ConnectionRegistry,
        max_frame_bytes: int,
        stats: Callable[[], dict[str, Any]],
    ) -> None:
        super().__init__(registry, RespLimits())
        self._frames = FrameParser(min(max_frame_bytes, _BEFORE_LOGIN_BYTES))
        self._max_frame_bytes = max_frame_bytes
        # True once the parser's size limit for clients without a login has been lifted.
        self._is_logged_in = False
        self._has_requests = False
        self._stats = stats

    def handle_input(self, data: bytes) -> None:
        """See Connection."""
        self._idle_s = 0
        self._traffic.received_bytes += len(data)
        self._committer.note_client(self)
        self._run_rest(self._parse(data))
        if self._held and self._positions.bound is not None:
            self._keep_pace(len(data))

    def _parse(self, data: bytes) -> list[list[bytes]]:
        """Return the commands for the frames that `data` completes."""
        commands = []
        for request in self._frames.feed(data):
            op, key, value = request
            if op in _COMMANDS:
                name, count = _COMMANDS[op]
                commands.append([name, key, value][:count])
            elif op is Op.PING:
                login = [key, value] if value else [key]
                commands.append([b"AUTH", *login] if key else [b"PING"])
            elif op is Op.STATS:
                commands.append(_STATS)
            else:
                self._link_request = request
                commands.append(_LINK)
        return commands

    def _encode(self, pieces: list[bytes], request: list[bytes], reply: Reply) -> int:
        if request is _LINK:
            data = NOT_FIRST if self._is_trusted else _NO_PROOF
        elif type(reply) is ErrorReply:
            data = encode_error(reply.text)
        elif request is _STATS:
            data = encode_ok(json.dumps(self._stats()).encode())
        elif type(reply) is bytes:
            data = encode_ok(reply)
        else:
            data = encode_not_found() if reply is None else _OK
        pieces.append(data)
        return len(data)

    def _run_rest(self, todo: list[list[bytes]]) -> None:
        if self._becomes_link(todo):
            return
        if todo and not self._has_requests:
            self._has_requests = True
            if self._registry.excess() > 0:
                log_refusal(self.transport, AT_MAXCLIENTS)
                self._traffic.rejected_connections += 1
                self.transport.write(TOO_MANY)
                self.close_after_error()
                return
        RespConnection._run_rest(self, todo)

    def _check_parser(self) -> None:
        if not self._is_logged_in and self.session.authenticated and not self.stalled:
            self._is_logged_in = True
            self._frames.allow(self._max_frame_bytes)
            self._run(self._parse(b""))
        if self._frames.error is not None and not self.stalled:
            self._registry.protocol_errors += 1
            self._reply([], ErrorReply(f"ERR Protocol error: {self._frames.error}"), 0)
            self.close_after_error()

    def _closes_instead(self, error: ErrorReply) -> bool:
        """Return False: rule close-instead-of-redirect is only for the clients of Redis."""
        return False

    def _push(self, reply: Reply, position: int) -> None:
        """Nothing is ever pushed: no op subscribes."""

    def _unparsed_bytes(self) -> int:
        return self._frames.buffered_bytes

    def _unknown_outcome(self, replies: int, why: str = LOG_FAILED) -> bytes:
        return encode_error(f"OUTCOMEUNKNOWN {why}") * replies

    def _too_many(self) -> bytes:
        return TOO_MANY

    def _reserve(self) -> int:
        """Clients must not keep other servers out. A client in the reserve gets TOO_MANY later."""
        return 32

    # -- links between servers ---------------------------------------------------------------------

    @property
    def _is_trusted(self) -> bool:
        """Whether links are allowed: the peer must prove the password, or access is open to all."""
        return self._node.settings.password is not None or self._node.users.is_open_to_all()

    def _becomes_link(self, requests: list[list[bytes]]) -> bool:
        """Turn the connection into a link between servers, if its only request so far asks to."""
        if not (
            len(requests) == 1
            and requests[0] is _LINK
            and self._is_trusted
            and not (self._has_requests or self._unread or self._frames.buffered_bytes)
            and self._frames.error is None
        ):
            return False
        transport = self.transport
        if isinstance(transport, Paced):
            self.leave()
            take_over(self._node, transport, self._link_request, self.session.address)
        elif self._epoll_transport is not None:
            # A link needs an asyncio transport, so move the socket to one. abort() takes the socket
            # out of the epoll set; its later close has no effect on the detached descriptor.
            self.leave()
            transport.abort()
            sock = socket.socket(fileno=transport.get_extra_info("socket").detach())
            adopt(sock, self, self._begin_link)
        else:
            # A script is running (while_busy.py). Retry in a later turn, because a replica must not
            # see half of the script's writes.
            self._end_turn(requests)
        return True

    def _begin_link(self, transport: Paced) -> None:
        """Begin the link on the transport that the loop has made, unless the server is stopping."""
        if self._registry.closing:
            transport.close()
        else:
            # finish() may have corked the socket, which would delay each message of the link.
            cork(transport, is_on=False)
            take_over(self._node, transport, self._link_request, self.session.address)
