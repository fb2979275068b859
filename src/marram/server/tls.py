"""A server's TLS contexts, for its listeners and for its connections to other servers.

Changed files are reloaded without a restart: within a second, or at once on SIGHUP. They apply to
all new connections. If the new files can't be used, for example because the key does not match the
certificate, an error is logged and the old ones stay in use.

A listener keeps one context for its whole life, so that context is only a proxy: it hands each new
connection to the current real one. A new certificate authority is therefore trusted at once, and a
removed one is not trusted any more. A client can't get around that by resuming a TLS session,
because only the context that created a session knows it.

Every refused handshake is logged, with the reason. A client that does not speak TLS at all gets an
error in its own protocol, in plain text, that says so.

Not here: whether peers will accept the certificate, and when it expires (certificate.py); users and
their permissions (node/features/users.py).
Threading: the event loop's thread; gRPC calls pairs() from its own threads.
"""

from __future__ import annotations

import logging
import re
import ssl
from codecs import BOM_UTF8
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.protocol.frames import encode_error
from marram.foundation.protocol.resp import RequestParser
from marram.server.logs import event

_logger = logging.getLogger("marram.server")

HANDSHAKE_S: Final = 10.0
"""How long a client may take for the TLS handshake."""

GOODBYE_S: Final = 1.0
"""How long to wait for a client to answer close_notify. An idle client never answers."""

_TLS_RECORD: Final = b"\x16\x03"  # how every ClientHello begins
# Only this many bytes of a request without TLS are examined.
_PLAIN_BYTES: Final = 4096
_HTTP_REQUEST: Final = re.compile(rb"[A-Z]+ \S+ HTTP/1")
_RESP_REQUEST: Final = re.compile(rb"\*\d|[A-Za-z]{3}")
_PEM: Final = re.compile(rb"-----BEGIN [^\r\n]+\r*\n")
_NEEDS_TLS: Final = "this port needs TLS: use marrams://, rediss://, https:// or redis-cli --tls"


class Files(NamedTuple):
    """The paths of the PEM files.

    client_ca: the authorities that must have signed a client's certificate; "" to require none.
    ca: the authorities that this server trusts when it connects to another one; "" for those of
    client_ca, or else the system's.
    """

    cert: str
    key: str
    client_ca: str = ""
    ca: str = ""

    def read(self) -> tuple[bytes, ...]:
        """Return the current contents of the files. Raises OSError, InvalidArgument."""
        return tuple(_read(path) for path in self)


class _Handshake(ssl.SSLObject):
    """An SSLObject that logs why a client was refused, and answers one that does not use TLS.

    buffers: the (incoming, outgoing) BIOs; None once the client's first bytes have been checked.
    """

    buffers: tuple[ssl.MemoryBIO, ssl.MemoryBIO] | None = None

    def do_handshake(self) -> None:
        """Continue the handshake, and log a failure."""
        if self.buffers is not None:
            self._check_first_bytes(*self.buffers)
        try:
            super().do_handshake()
        except ssl.SSLWantReadError:
            raise
        except ssl.SSLError as error:
            if self.server_side:
                event(_logger, logging.WARNING, "TLS refused", reason=_reason(error))
            raise

    def _check_first_bytes(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
        if incoming.pending < len(_TLS_RECORD):
            raise ssl.SSLWantReadError
        self.buffers = None
        data = incoming.read()
        incoming.write(data)
        if not data.startswith(_TLS_RECORD):
            event(_logger, logging.WARNING, "TLS refused", reason="the client does not use TLS")
            outgoing.write(_plain_refusal(data[:_PLAIN_BYTES]))
            # Don't fail the handshake yet, because the event loop would then not send the refusal.
            # It fails with the client's next bytes, or after HANDSHAKE_S.
            raise ssl.SSLWantReadError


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


class _Listener(ssl.SSLContext):
    """A listener's permanent context. It passes each new connection on to current()."""

    current: Callable[[], ssl.SSLContext]

    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *args: Any, **kwargs: Any
    ) -> ssl.SSLObject:
        """Wrap a new connection with the current context."""
        wrapped = self.current().wrap_bio(incoming, outgoing, *args, **kwargs)
        assert isinstance(wrapped, _Handshake)
        wrapped.buffers = incoming, outgoing
        return wrapped


class Tls:
    """The TLS files of a server, and the contexts made from them."""

    def __init__(self, files: Files) -> None:
        """Load the files. Raises InvalidArgument if one is missing or invalid."""
        self._files = files
        self._content: tuple[bytes, ...] = ()
        self._seen: tuple[bytes, ...] | str = ()
        self._current: ssl.SSLContext
        self.link: ssl.SSLContext
        """The current context for connections to other servers."""
        self.load()
        self.listener: ssl.SSLContext = _Listener(ssl.PROTOCOL_TLS_SERVER)
        """The context for listeners. It stays valid across reloads."""
        self.listener.current = lambda: self._current

    def load(self) -> None:
        """Read the files. Raises InvalidArgument, and then the contexts are unchanged."""
        files = self._files
        self._seen = self._look()
        try:
            content = files.read()
            current = _context(files, ssl.PROTOCOL_TLS_SERVER)
            current.sslobject_class = _Handshake
            if files.client_ca:
                current.load_verify_locations(files.client_ca)
                current.verify_mode = ssl.CERT_REQUIRED
            link = _context(files, ssl.PROTOCOL_TLS_CLIENT)
            if files.ca or files.client_ca:
                link.load_verify_locations(files.ca or files.client_ca)
            else:
                link.load_default_certs()
        except OSError as error:
            raise InvalidArgument(f"TLS: {_reason(error)}") from error
        self._content, self._current, self.link = content, current, link

    def reload(self) -> None:
        """Call load(), and log a failure or a change instead of raising."""
        before = self._content
        try:
            self.load()
        except InvalidArgument as error:
            event(_logger, logging.ERROR, "TLS files could not be reloaded", reason=str(error))
        else:
            if self._content != before:
                event(_logger, logging.INFO, "TLS files were reloaded", cert=self._files.cert)

    def check_files(self) -> None:
        """Reload if a file has changed. Called once a second."""
        if self._look() != self._seen:
            self.reload()

    def pairs(self) -> tuple[Sequence[tuple[bytes, bytes]], bytes | None]:
        """Return ((key, certificates),) and the authorities for clients, as gRPC takes them."""
        cert, key, client_ca, _ = self._content
        return ((key, cert),), client_ca or None

    def _look(self) -> tuple[bytes, ...] | str:
        """Return the files' contents, or an error message, for detecting changes.

        Contents are compared because a renewed file may keep its modification time and size.
        """
        try:
            return self._files.read()
        except (OSError, InvalidArgument) as error:
            return str(error)


def _context(files: Files, protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(files.cert, files.key, password=_no_password)
    return context


def _no_password() -> str:
    """Refuse an encrypted key. Without this callback, OpenSSL would prompt on the terminal."""
    raise InvalidArgument("TLS: the key is encrypted, but it must be stored without a passphrase")


def _read(path: str) -> bytes:
    if not path:
        return b""
    with open(path, "rb") as file:
        # Remove byte order marks, because OpenSSL skips them but gRPC does not.
        data = file.read().replace(BOM_UTF8, b"")
    # Check this here, because OpenSSL's own error would only say "PEM lib".
    if not _PEM.search(data):
        raise InvalidArgument(
            f"TLS: {path} is not PEM: it needs a line that starts with -----BEGIN, and must be "
            "saved as ASCII or UTF-8, not as UTF-16"
        )
    return data


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return f"{error.filename}: {error.strerror}" if error.filename else str(error)
