"""One asyncio connection that all tasks of a client share.

Owns the order of requests and replies, time limits and back-pressure; not what is asked (calls.py)
nor whether a broken call may be run again (links.py).

S1  replies belong to requests in their order; a request that was cancelled still takes its replies.
S2  requests of one turn of the loop leave in one piece; each request's bytes stay together.
S3  a connection in which anything went wrong is closed, and every request on it fails.
S4  while the server takes nothing, requests wait instead of piling up.

Threading: on the loop that made them.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from contextlib import suppress
from typing import cast

from marram.api.client.connection import Unsent, handshake, read_handshake
from marram.api.client.route import ClusterView
from marram.api.client.tls import arguments, reason
from marram.api.client.url import Connector, Target
from marram.errors import ConnectionLost, ProtocolError
from marram.foundation.protocol.replies import Push, Reply
from marram.foundation.protocol.resp_client import ReplyParser


class _PendingReply:
    """A request whose replies are not all here."""

    __slots__ = ("future", "missing", "replies")

    def __init__(self, future: asyncio.Future[list[Reply]], missing: int) -> None:
        self.future = future
        self.missing = missing
        self.replies: list[Reply] = []


class Stream(asyncio.Protocol):
    """A connection. Made by connect()."""

    def __init__(self, address: str, timeout_s: float | None) -> None:
        self.closed: bool = False
        self.was_used: bool = False
        self.snapshots = 0  # that live on it; lines.py counts them
        self.address = address
        self.view: ClusterView | None = None  # of the groups, when it was greeted
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._parser = ReplyParser()
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[_PendingReply] = deque()
        self._unsent: list[bytes] = []  # the requests of the last ones that wait
        self._flush_due = False
        self._writable: asyncio.Future[None] | None = None  # while the server takes nothing
        self._heard_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._gone: asyncio.Future[None] = self._loop.create_future()

    @classmethod
    async def connect(
        cls, target: Target, timeout_s: float | None, *, leads: bool = True
    ) -> Stream:
        """A connection whose server has been greeted. Raises ConnectionLost, ServerError.

        leads: a member of a group will do only if it leads; Elsewhere if not.
        """
        loop = asyncio.get_running_loop()

        def made() -> Stream:
            return cls(target.address, timeout_s)

        sock = None if target.way is None else await _connected(target.way)
        try:
            async with asyncio.timeout(timeout_s):
                if sock is not None:
                    _, stream = await loop.create_unix_connection(made, sock=sock)
                else:
                    _, stream = await loop.create_connection(
                        made, target.host, target.port, **arguments(target.host, target.tls)
                    )
        except TimeoutError as error:
            raise ConnectionLost(
                f"cannot connect to {target.address}: no answer in time"
            ) from error
        except OSError as error:
            raise ConnectionLost(f"cannot connect to {target.address}: {reason(error)}") from error
        try:
            greeting, count = handshake(target)
            stream.view = read_handshake(await stream.exchange(greeting, count), leads=leads)
        except BaseException:
            stream.close()
            await stream.wait_closed()
            raise
        stream.was_used = False
        return stream

    async def exchange(self, request: bytes, count: int) -> list[Reply]:
        """Send a request of `count` commands and return their replies.

        Raises ConnectionLost; its cause is a TimeoutError where the server was silent too long.
        """
        while self._writable is not None and not self.closed:
            await asyncio.shield(self._writable)
        if self.closed:
            raise Unsent(f"the connection to {self.address} was closed")
        self.was_used = True
        return await self._send(request, count)

    def post(self, request: bytes, count: int) -> None:
        """Send a request whose replies nobody wants."""
        if not self.closed:
            self._send(request, count)

    def post_soon(self, request: bytes, count: int) -> None:
        """post() from any thread, or after the loop's end, when there is nothing left to do."""
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self.post, request, count)

    def close(self) -> None:
        """Close the connection; what waits fails. Idempotent."""
        self._fail(ConnectionLost(f"the connection to {self.address} was closed"))

    async def wait_closed(self) -> None:
        """Return when the socket is closed, after close()."""
        if self._transport is not None:
            await asyncio.shield(self._gone)

    # -- asyncio.Protocol --------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """asyncio's."""
        # A cast, as uvloop's transports are no subclass.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """asyncio's."""
        self._heard_at = self._loop.time()
        try:
            replies = self._parser.feed(data)
        except ProtocolError as error:
            self._fail(error)
            return
        for reply in replies:
            if isinstance(reply, Push):
                continue
            if not self._waiting:
                self._fail(ProtocolError(f"{self.address} sent a reply to no command"))
                return
            waiting = self._waiting[0]
            waiting.replies.append(reply)
            waiting.missing -= 1
            if not waiting.missing:
                self._waiting.popleft()
                if not waiting.future.done():
                    waiting.future.set_result(waiting.replies)
        if self._parser.error is not None:
            self._fail(self._parser.error)

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio's."""
        reason = "the server closed it" if exc is None else str(exc)
        self._fail(ConnectionLost(f"the connection to {self.address} broke: {reason}"))
        self._gone.set_result(None)

    def pause_writing(self) -> None:
        """asyncio's (S4)."""
        self._writable = self._loop.create_future()

    def resume_writing(self) -> None:
        """asyncio's (S4)."""
        writable, self._writable = self._writable, None
        if writable is not None and not writable.done():
            writable.set_result(None)

    # -- private -----------------------------------------------------------------------------------

    def _send(self, request: bytes, count: int) -> asyncio.Future[list[Reply]]:
        if not self._waiting:
            self._heard_at = self._loop.time()
            self._start_timer()
        waiting = _PendingReply(self._loop.create_future(), count)
        self._waiting.append(waiting)
        self._unsent.append(request)
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush)
        return waiting.future

    def _flush(self) -> None:
        self._flush_due = False
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        transport.write(b"".join(self._unsent))
        if not transport.is_closing():  # else the socket took nothing
            self._unsent = []

    def _start_timer(self) -> None:
        if self._timeout_s is not None and self._timer is None:
            self._timer = self._loop.call_later(self._timeout_s, self._check_timeout)

    def _check_timeout(self) -> None:
        """The time limit of the longest wait may be over."""
        self._timer = None
        if not self._waiting or self._timeout_s is None:
            return
        left_s = self._heard_at + self._timeout_s - self._loop.time()
        if left_s > 0:
            self._timer = self._loop.call_later(left_s, self._check_timeout)
        else:
            error = ConnectionLost(f"the connection to {self.address} broke: no answer in time")
            error.__cause__ = TimeoutError()
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        """Keeps S3."""
        if self.closed:
            return
        self.closed = True
        if self._transport is not None:
            self._transport.abort()
        if self._timer is not None:
            self._timer.cancel()
        self.resume_writing()
        waiting, self._waiting = self._waiting, deque()
        sent = len(waiting) - len(self._unsent)
        self._unsent = []
        for number, each in enumerate(waiting):
            if not each.future.done():
                if number < sent:
                    each.future.set_exception(error)
                else:
                    unsent = Unsent(str(error))
                    unsent.__cause__ = error.__cause__
                    each.future.set_exception(unsent)
                # A post()'s future is awaited by nobody, which is no reason for a complaint.
                each.future.exception()


async def _connected(way: Connector) -> socket.socket:
    """What way.connect() gives, which may take long; raises as it does."""
    connecting = asyncio.get_running_loop().run_in_executor(None, way.connect)
    try:
        sock = await asyncio.shield(connecting)
    except asyncio.CancelledError:
        connecting.add_done_callback(_close)
        raise
    sock.setblocking(False)
    return sock


def _close(connecting: asyncio.Future[socket.socket]) -> None:
    """Close the connection that nobody waits for any more, if there is one."""
    if not connecting.cancelled() and connecting.exception() is None:
        connecting.result().close()
