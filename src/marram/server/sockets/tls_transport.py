"""TlsTransport: TLS for the accepted connections of every listener.

    protocol  <->  TlsTransport  <->  the event loop's plain transport

The event loops' own TLS transports differ from their plain ones, and from each other. They can't be
half open, they hide unsent bytes, and their close waits for the peer's close_notify under a timeout
that also cuts off unsent replies. This transport encrypts and decrypts at once, so all buffering,
pausing and closing is the plain transport's, and a protocol works the same with and without TLS.

* The protocol gets connection_made() after the handshake, and no call at all if that fails.
* The peer's close_notify counts as its end of file, and so does TCP's. Each of our protocols frames
  its requests, so a truncated request never runs.
* close() and write_eof() send close_notify, and don't wait for the peer's (RFC 8446, section 6.1).
  But a closed socket would answer that with a reset, which destroys the replies that the kernel has
  not delivered yet. So the socket lingers for a while after the protocol's connection_lost().
* Every refused handshake is logged, with the reason. A client that does not speak TLS at all gets
  an error in its own protocol, in plain text, that says so.

Not here: the certificates (server/tls.py); connections to other servers, which use the loop's TLS.
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import logging
import re
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, cast

from marram.foundation.knobs import knob
from marram.foundation.protocol.frames import encode_error
from marram.foundation.protocol.resp import RequestParser
from marram.server.logs import event
from marram.server.sockets.budget import BUDGET
from marram.server.sockets.socket_info import address_of
from marram.server.tls import has_expired, reason_of

_logger = logging.getLogger("marram.server")

HANDSHAKE_S: Final = 10.0
"""How long a client may take for the handshake, or to close after it was refused."""

_LINGER_S: Final = 10.0  # how long a closed connection's socket waits for the peer's close_notify
_RECORD_BYTES: Final = 16 << 10  # the most that a TLS record holds
# A longer write is encrypted in pieces, because OpenSSL's buffer never shrinks again.
_PIECE_BYTES: Final = knob("sockets.tls_transport.piece_bytes", 256 << 10)
_CLIENT_HELLO: Final = b"\x16\x03"  # how every handshake begins
# Only this many bytes of a request without TLS are examined.
_PLAIN_BYTES: Final = 4096
_HTTP_REQUEST: Final = re.compile(rb"[A-Z]+ \S+ HTTP/1")
_RESP_REQUEST: Final = re.compile(rb"\*\d|[A-Za-z]{3}")
_NEEDS_TLS: Final = "this port needs TLS: use marrams://, rediss://, https:// or redis-cli --tls"

# Strong references to the tasks of _linger(), because the event loop keeps only weak ones.
_lingering: Final[set[asyncio.Task[None]]] = set()


class TlsTransport(asyncio.Protocol, asyncio.Transport):
    """It is the protocol of a plain transport, and the transport of `protocol`."""

    # These are set by connection_made().
    _plain: asyncio.Transport
    _handshake_timer: asyncio.TimerHandle

    def __init__(self, context: ssl.SSLContext, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._context = context
        self._protocol = protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._first_bytes = b""  # enough of them to tell whether the client speaks TLS
        self._is_established = False  # the protocol has had connection_made()
        self._has_read_end = False  # input is discarded from now on
        self._has_written_end = False  # output is discarded from now on

    # -- as a protocol -----------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        # This needs a cast, because uvloop's transports do not subclass asyncio.Transport.
        self._plain = cast(asyncio.Transport, transport)
        self._handshake_timer = asyncio.get_running_loop().call_later(HANDSHAKE_S, self.abort)
        # The limits on clients apply only after the handshake, so a storm of new connections could
        # otherwise take the descriptors that the store needs.
        if not BUDGET.admit(self._plain):
            self.abort()

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
        if self._has_read_end:
            return
        self._incoming.write(data)
        if self._is_established:
            self._decrypt()
        else:
            self._shake_hands(data)

    def eof_received(self) -> bool:
        """See asyncio.Protocol."""
        if not self._is_established:
            return False
        self._end_input()
        return True

    def pause_writing(self) -> None:
        """See asyncio.Protocol."""
        if self._is_established:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        if self._is_established:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        self._handshake_timer.cancel()
        if exc is None and self._has_written_end and not self._has_read_end:
            # An OSError means that the peer has left, or that no descriptor is free.
            with suppress(OSError):
                _linger(self._plain.get_extra_info("socket").dup())
        self._has_read_end = self._has_written_end = True
        protocol = self._protocol
        # Free OpenSSL's buffers now, because the protocol may live until the next garbage
        # collection.
        del self._protocol, self._tls, self._incoming, self._outgoing
        if self._is_established:
            protocol.connection_lost(exc)

    # -- as a transport ----------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """See asyncio.Transport."""
        if len(data) > _PIECE_BYTES:
            for start in range(0, len(data), _PIECE_BYTES):
                self.write(memoryview(data)[start : start + _PIECE_BYTES])
        elif not (self._has_written_end or self._plain.is_closing()):
            self._tls.write(data)
            self._plain.write(self._outgoing.read())

    def writelines(self, pieces: Iterable[bytes | bytearray | memoryview]) -> None:
        """See asyncio.Transport."""
        # Short pieces share a record and a system call, but long ones are not worth the copy.
        pieces = list(pieces)
        for data in pieces if sum(map(len, pieces)) > _PIECE_BYTES else [b"".join(pieces)]:
            self.write(data)

    def can_write_eof(self) -> bool:
        """See asyncio.Transport."""
        return True

    def write_eof(self) -> None:
        """See asyncio.Transport."""
        self._send_close_notify()
        if not self._plain.is_closing():
            # If the peer has left, it has answered close_notify with a reset.
            with suppress(OSError):
                self._plain.write_eof()

    def close(self) -> None:
        """See asyncio.Transport."""
        self._send_close_notify()
        self._plain.close()

    def abort(self) -> None:
        """See asyncio.Transport."""
        self._plain.abort()

    def is_closing(self) -> bool:
        """See asyncio.Transport."""
        return self._plain.is_closing()

    def get_extra_info(self, name: str, default: object = None) -> Any:
        """See asyncio.Transport."""
        return self._context if name == "sslcontext" else self._plain.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        """See asyncio.Transport."""
        return self._plain.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See asyncio.Transport."""
        self._plain.set_write_buffer_limits(high, low)

    def pause_reading(self) -> None:
        """See asyncio.Transport."""
        self._plain.pause_reading()

    def resume_reading(self) -> None:
        """See asyncio.Transport."""
        self._plain.resume_reading()

    def is_reading(self) -> bool:
        """See asyncio.Transport."""
        return self._plain.is_reading()

    # -- private -----------------------------------------------------------------------------------

    def _shake_hands(self, data: bytes) -> None:
        """Continue the handshake with `data`, which is in _incoming too."""
        if len(self._first_bytes) < len(_CLIENT_HELLO):
            first = self._first_bytes + data[:_PLAIN_BYTES]
            self._first_bytes = first[: len(_CLIENT_HELLO)]
            if len(first) < len(_CLIENT_HELLO):
                return
            if self._first_bytes != _CLIENT_HELLO:
                self._outgoing.write(_plain_refusal(first))
                self._refuse("the client does not use TLS")
                return
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
        except ssl.SSLError as error:
            self._refuse(reason_of(error))
        else:
            if has_expired(self._tls):
                self._refuse("the client's certificate is not trusted: certificate has expired")
                return
            self._handshake_timer.cancel()
            self._is_established = True
            self._protocol.connection_made(self)
            if not self._plain.is_closing():
                self._decrypt()

    def _refuse(self, reason: str) -> None:
        """Send the error that is in _outgoing, and wait for the client to close.

        Closing first could reset the connection, and so destroy the error.
        """
        self._log_refusal(reason)
        self._flush()
        self._has_read_end = self._has_written_end = True
        self.write_eof()

    def _log_refusal(self, reason: str) -> None:
        client = address_of(self._plain, "peername")
        event(_logger, logging.WARNING, "TLS refused", reason=reason, client=client)

    def _decrypt(self) -> None:
        """Pass all complete records to the protocol, and then the end of the input if it came."""
        records = []
        is_notified = is_broken = False
        try:
            # HOT: stop when no input is left. Reading on until SSLWantReadError would cost more
            # than decrypting a short record.
            while self._incoming.pending and not is_notified:
                record = self._tls.read(_RECORD_BYTES)
                records.append(record)
                is_notified = not record
        except ssl.SSLWantReadError:
            pass  # the last record is incomplete, or had no data for the protocol
        except ssl.SSLZeroReturnError:
            is_notified = True
        except ssl.SSLError:
            is_broken = self._has_read_end = self._has_written_end = True
        if (data := b"".join(records)) and not self._plain.is_closing():
            self._protocol.data_received(data)
        # Send TLS's pending output only after the data is delivered, because sending fails and
        # closes the transport if the client has left.
        if self._outgoing.pending:
            self._flush()
        if is_broken:
            self.abort()
        elif is_notified:
            self._end_input()

    def _end_input(self) -> None:
        """Give the protocol its eof_received(), only once, and close if it does not object."""
        if not (self._has_read_end or self._plain.is_closing()):
            self._has_read_end = True
            if not self._protocol.eof_received():
                self.close()

    def _send_close_notify(self) -> None:
        if not self._has_written_end:
            # unwrap() raises because the peer's close_notify has not arrived.
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
            self._has_written_end = True

    def _flush(self) -> None:
        """Send TLS's own records: those of the handshake, session tickets and alerts."""
        data = self._outgoing.read()
        if data and not (self._has_written_end or self._plain.is_closing()):
            self._plain.write(data)


def _linger(sock: socket.socket) -> None:
    """Close the sending side now, and the rest once the peer has sent anything, or at a timeout."""
    if not BUDGET.take(sock):
        sock.close()
        return

    async def read_once() -> None:
        with suppress(OSError):  # this includes the timeout
            async with asyncio.timeout(_LINGER_S):
                await asyncio.get_running_loop().sock_recv(sock, _RECORD_BYTES)

    task = asyncio.create_task(read_once())
    _lingering.add(task)
    task.add_done_callback(_lingering.discard)
    task.add_done_callback(lambda _: sock.close())
    sock.shutdown(socket.SHUT_WR)


def _plain_refusal(request: bytes) -> bytes:
    """Return the error for a request without TLS, in the protocol that it seems to be of."""
    text = _NEEDS_TLS.encode()
    if _HTTP_REQUEST.match(request):
        head = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
        return head % (len(text) + 1) + text + b"\n"
    if _RESP_REQUEST.match(request):
        # Send one error per request, because a client may wait for all replies to a pipeline.
        return b"-ERR %b\r\n" % text * max(1, len(RequestParser(authenticated=True).feed(request)))
    return encode_error(f"ERR {_NEEDS_TLS}")
