"""A server's TLS contexts, for its listeners and for its connections to other servers.

Changed files are reloaded without a restart: within a second, or at once on SIGHUP. They apply to
all new connections. If the new files can't be used, for example because the key does not match the
certificate, an error is logged and the old ones stay in use.

A reload makes new contexts. A new certificate authority is therefore trusted at once, and a removed
one is not trusted any more. A client can't get around that by resuming a TLS session, because only
the context that created a session knows it.

Not here: handshakes and records (sockets/tls_transport.py); whether peers will accept the
certificate, and when it expires (certificate.py); users and their permissions
(node/features/users.py).
Threading: the event loop's thread. Any thread may use `thread_link`.
"""

from __future__ import annotations

import logging
import re
import ssl
from typing import Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.env import posix_env
from marram.server.logs import event

_logger = logging.getLogger("marram.server")

_PEM: Final = re.compile(rb"-----BEGIN [^\r\n]+\r*\n")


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


class Tls:
    """The TLS files of a server, and the contexts made from them."""

    def __init__(self, files: Files) -> None:
        """Load the files. Raises InvalidArgument if one is missing or invalid."""
        self._files = files
        self._content: tuple[bytes, ...] = ()
        self._seen: tuple[bytes, ...] | str = ()
        self.listener: ssl.SSLContext
        """The current context for accepted connections."""
        self.http2: ssl.SSLContext
        """The same, but it offers HTTP/2 by ALPN, as gRPC's clients require."""
        self.link: ssl.SSLContext
        """The current context for connections to other servers."""
        self.thread_link: ssl.SSLContext
        """The same for other threads, because certificate.py changes `link` for an instant."""
        self.failure: str = ""
        """Why the last reload has failed; "" if it has not."""
        self.load()

    def load(self) -> None:
        """Read the files. Raises InvalidArgument, and then the contexts are unchanged."""
        files = self._files
        self._seen = self._look()
        try:
            content = files.read()
            listener, http2 = _listener_context(files), _listener_context(files)
            http2.set_alpn_protocols(["h2"])
            link, thread_link = _link_context(files), _link_context(files)
        except OSError as error:
            raise InvalidArgument(f"TLS: {reason_of(error)}") from error
        self._content, self.listener, self.http2, self.link = content, listener, http2, link
        self.thread_link, self.failure = thread_link, ""

    def reload(self) -> None:
        """Call load(), and log a failure or a change instead of raising."""
        before = self._content
        try:
            self.load()
        except InvalidArgument as error:
            self.failure = str(error)
            event(_logger, logging.ERROR, "TLS files could not be reloaded", reason=self.failure)
        else:
            if self._content != before:
                event(_logger, logging.INFO, "TLS files were reloaded", cert=self._files.cert)

    def check_files(self) -> None:
        """Reload if a file has changed. Called once a second."""
        if self._look() != self._seen:
            self.reload()

    def _look(self) -> tuple[bytes, ...] | str:
        """Return the files' contents, or an error message, for detecting changes.

        Contents are compared because a renewed file may keep its modification time and size.
        """
        try:
            return self._files.read()
        except (OSError, InvalidArgument) as error:
            return str(error)


def _listener_context(files: Files) -> ssl.SSLContext:
    context = _context(files, ssl.PROTOCOL_TLS_SERVER)
    # During a renegotiation, a write would have to wait for the client.
    context.options |= ssl.OP_NO_RENEGOTIATION
    if files.client_ca:
        context.load_verify_locations(files.client_ca)
        context.verify_mode = ssl.CERT_REQUIRED
        # OpenSSL checks no certificate when a session is resumed, and in TLS 1.3 each resumption
        # renews the ticket. TLS 1.2's sessions can't be turned off, so has_expired() checks those.
        context.num_tickets = 0
    return context


def _link_context(files: Files) -> ssl.SSLContext:
    context = _context(files, ssl.PROTOCOL_TLS_CLIENT)
    if files.ca or files.client_ca:
        context.load_verify_locations(files.ca or files.client_ca)
    else:
        context.load_default_certs()
    return context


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
        data = file.read()
    # Check this here, because OpenSSL's own error would only say "PEM lib".
    if not _PEM.search(data):
        raise InvalidArgument(
            f"TLS: {path} is not PEM: it needs a line that starts with -----BEGIN, and must be "
            "saved as ASCII or UTF-8, not as UTF-16"
        )
    return data


def has_expired(connection: ssl.SSLObject) -> bool:
    """Whether a client has resumed a session whose certificate has expired since."""
    certificate = connection.getpeercert() if connection.session_reused else None
    if not certificate:
        return False
    return ssl.cert_time_to_seconds(str(certificate["notAfter"])) * 1000 < posix_env().wall_ms()


def reason_of(error: OSError) -> str:
    """Return why a file or a handshake was refused, in words for the operator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return (error.reason or str(error)).replace("_", " ").lower()
    return f"{error.filename}: {error.strerror}" if error.filename else str(error)
