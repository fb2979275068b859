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
from contextlib import suppress
from functools import partial
from typing import Final

from marram.server.sockets.paced import Ended, Paced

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
        tls = self._tls
        del self._tls
        if self._is_closing:
            super().connection_lost(exc)
            return
        self._transport = Ended({"sslcontext": tls.context}, partial(super().connection_lost, exc))
        rest = bytearray()
        with suppress(ssl.SSLError):  # no complete record is left
            while record := tls.read(_RECORD_BYTES):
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
