"""Connections to a server, with TLS where the URL says so.

Owns whom this side trusts, how it proves itself, and the words for what went wrong; what goes over
a connection is others'.

A program may run for longer than a certificate is good for: files that change count for all
connections to come.

Threading: frozen values and pure functions.
"""

from __future__ import annotations

import os
import socket
import ssl
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from marram.errors import InvalidArgument


@dataclass(frozen=True, slots=True)
class Tls:
    """How a server proves itself, and this side to it. Paths of PEM files, or None.

    ca: who is trusted, instead of the system's authorities; insecure: anybody is.
    """

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    insecure: bool = False


def context_of(tls: Tls) -> ssl.SSLContext:
    """What connections are made with. Raises InvalidArgument: a file is not what it should be."""
    return _context(tls, *map(_stamp, (tls.ca, tls.cert, tls.key)))


def _stamp(path: str | None) -> tuple[int, ...]:
    """What is different once a file has changed."""
    try:
        about = os.stat(path or "")
    except OSError:  # whoever reads it says so
        return ()
    return about.st_mtime_ns, about.st_ino, about.st_size


@lru_cache(maxsize=64)
def _context(tls: Tls, *stamps: tuple[int, ...]) -> ssl.SSLContext:
    """context_of(), of files that have not changed since they had these stamps."""
    try:
        context = ssl.create_default_context(cafile=tls.ca)
        if tls.cert is not None:
            context.load_cert_chain(tls.cert, tls.key)
    except OSError as error:
        files = ", ".join(name for name in (tls.ca, tls.cert, tls.key) if name)
        raise InvalidArgument(f"{files}: of no use for TLS: {reason(error)}") from error
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if tls.insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def connected(host: str, port: int, tls: Tls | None, timeout_s: float | None) -> socket.socket:
    """A blocking connection. Raises OSError; reason() has the words. InvalidArgument."""
    context = None if tls is None else context_of(tls)
    sock = socket.create_connection((host, port), timeout_s)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        return sock if context is None else context.wrap_socket(sock, server_hostname=host)
    except BaseException:
        sock.close()
        raise


def arguments(host: str, tls: Tls | None) -> dict[str, Any]:
    """What loop.create_connection() takes besides host and port. Raises InvalidArgument."""
    return {} if tls is None else {"ssl": context_of(tls), "server_hostname": host}


def reason(error: BaseException) -> str:
    """What went wrong with a connection, in a few words."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"no TLS with it, for its certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        what = (error.reason or str(error)).replace("_", " ").lower()
        return f"no TLS with it: {what}"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
