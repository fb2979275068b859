"""PacedTls: lets all requests run that have arrived before a TLS client closes.

Without TLS, a connection stays half open after the client's close until its requests have run. The
event loops' TLS transports end at once instead, and uvloop's also drops the bytes that it has not
decrypted yet. So when the transport has ended, PacedTls decrypts that rest, and shows its protocol
a half-open connection. Replies are discarded from then on.

Not here: the handshake and the certificates (server/tls.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from marram.server.sockets.paced import Paced

_RECORD_BYTES: Final = 16 << 10  # the most that a TLS record holds


class PacedTls(Paced):
    """Paced, for an accepted TLS connection. It is open until its protocol closes it."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        self._tls: ssl.SSLObject = transport.get_extra_info("ssl_object")
        super().connection_made(transport)

    def eof_received(self) -> bool:
        """Let the transport end. The protocol is notified in connection_lost()."""
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """Give the protocol the rest of its input, unless it has closed the connection itself."""
        if self._is_closing:
            super().connection_lost(exc)
            return
        self._transport = _Ended(self._tls.context, partial(super().connection_lost, exc))
        rest = bytearray()
        with suppress(ssl.SSLError):  # no complete record is left
            while record := self._tls.read(_RECORD_BYTES):
                rest += record
        if rest:
            self.data_received(bytes(rest))
        if super().eof_received():
            self.resume_writing()
        else:
            self.abort()

    def close(self) -> None:
        """See asyncio.Transport."""
        if not self._transport.is_closing():
            super().close()
        self._is_closing = True

    def abort(self) -> None:
        """See asyncio.Transport."""
        self._is_closing = True
        super().abort()

    def is_closing(self) -> bool:
        """See asyncio.Transport."""
        return self._is_closing


class _Ended(asyncio.Transport):
    """Takes the place of a TLS transport that has ended. It calls on_closed() after a close."""

    def __init__(self, context: ssl.SSLContext, on_closed: Callable[[], None]) -> None:
        super().__init__({"sslcontext": context})
        self._on_closed = on_closed

    def _ignore(self, *arguments: object, **options: object) -> None:
        pass

    def _say_no(self) -> bool:
        return False

    write = writelines = pause_reading = resume_reading = _ignore
    get_write_buffer_size = can_write_eof = is_reading = is_closing = _say_no

    def close(self) -> None:
        asyncio.get_running_loop().call_soon(self._on_closed)

    abort = close
