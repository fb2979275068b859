"""Open connections to a server, with TLS if the URL asks for it.

This module decides which authorities the client trusts and which certificate it presents, and it
describes connection errors. A program may run for longer than a certificate is valid, so changed
files are reloaded for each new connection.

Not here: what is sent over a connection.
Threading: frozen values and pure functions.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from errno import EMFILE, ENFILE
from functools import lru_cache
from hashlib import file_digest
from pathlib import Path
from typing import Any, Final

from marram.api.client import tcp
from marram.errors import InvalidArgument
from marram.foundation.env.forks import keep_from_children
from marram.foundation.env.paths import expand_home

FILES: Final = ("ca", "cert", "key")
"""The settings that name files."""


@dataclass(frozen=True, slots=True)
class Tls:
    """The TLS settings of a client. The paths name PEM files, or are None.

    ca: the authorities to trust instead of the system's.
    cert, key: the client's own certificate and private key.
    insecure: don't verify the server's certificate.
    """

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure: bool = False

    def __post_init__(self) -> None:
        for name in FILES:
            if path := getattr(self, name):
                object.__setattr__(self, name, lasting_path(path))

    def options(self) -> dict[str, str]:
        """Return these settings as the options of a URL."""
        paths = {name: path for name in FILES if (path := getattr(self, name))}
        return paths | ({"insecure": "true"} if self.insecure else {})

    def connected(
        self, host: str, port: int, timeout_s: float | None, dial_s: float | None = None
    ) -> socket.socket:
        """Open a blocking connection, as tcp.connected() does. Also raises InvalidArgument."""
        context = context_of(self)
        sock = tcp.connected(host, port, timeout_s, dial_s)
        try:
            sock.settimeout(handshake_s(timeout_s, dial_s))
            return keep_from_children(context.wrap_socket(sock, server_hostname=host))
        except BaseException:
            sock.close()
            raise

    def reason(self, error: BaseException) -> str:
        """Describe an error of such a connection in a few words."""
        return reason(error)


@dataclass(frozen=True, slots=True)
class GivenTls(Tls):
    """TLS with a server's own context, which that server reloads. context: returns the current."""

    context: Callable[[], ssl.SSLContext] = ssl.create_default_context


def lasting_path(path: str) -> str:
    """Return a path that later connections find even if the working directory has changed."""
    path = expand_home(path)
    whole = Path(path).absolute().as_posix()
    # The process may lack the permission to search the folders above its working directory.
    return whole if os.path.exists(whole) else path


def handshake_s(timeout_s: float | None, dial_s: float | None) -> float | None:
    """Return the timeout for TLS's handshake.

    It is longer than that for TCP's, because the server's process must answer, not just its kernel.
    """
    return timeout_s if dial_s is None else 2 * dial_s


def context_of(tls: Tls) -> ssl.SSLContext:
    """Return the SSL context for these settings.

    Raises InvalidArgument if a file is unusable, and OSError if no descriptor is left to read it.
    """
    if isinstance(tls, GivenTls):
        return tls.context()
    return _context(tls, *map(_digest, (tls.ca, tls.cert, tls.key)))


def _digest(path: str | None) -> bytes:
    """Return a digest of a file's content. A renewed file may have the same mtime and size."""
    # Skip a pipe, which can be read only once.
    if not path or not os.path.isfile(path):
        return b""
    try:
        with open(path, "rb") as file:
            return file_digest(file, "sha256").digest()
    except OSError:  # loading the file will report the error
        return b""


@lru_cache(maxsize=64)
def _context(tls: Tls, *digests: bytes) -> ssl.SSLContext:
    """Build an SSL context. The digests serve only as a part of the cache key."""
    try:
        context = ssl.create_default_context(cafile=tls.ca)
        if tls.cert is not None:
            context.load_cert_chain(tls.cert, tls.key)
    except OSError as error:
        # The files are not at fault if no descriptor is left. But the errno of an SSLError is one
        # of OpenSSL's codes, which may equal these by chance.
        if error.errno in (EMFILE, ENFILE) and not isinstance(error, ssl.SSLError):
            raise
        files = ", ".join(name for name in (tls.ca, tls.cert, tls.key) if name)
        raise InvalidArgument(f"{files}: cannot be used for TLS: {reason(error)}") from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if tls.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def connected(host: str, port: int, tls: Tls | None, timeout_s: float | None) -> socket.socket:
    """Open a blocking connection. Raises InvalidArgument, or OSError (see reason())."""
    return (tcp.connected if tls is None else tls.connected)(host, port, timeout_s)


def arguments(host: str, tls: Tls | None) -> dict[str, Any]:
    """Return the TLS arguments for loop.create_connection(). Raises as context_of() does."""
    return {} if tls is None else {"ssl": context_of(tls), "server_hostname": host}


def reason(error: BaseException) -> str:
    """Describe a connection error in a few words."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"no TLS with it, for its certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        what = (error.reason or str(error)).replace("_", " ").lower()
        return f"no TLS with it: {what}"
    return tcp.reason(error)
