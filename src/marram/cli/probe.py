"""`marram serve --probe ROUTE`: the health check of the server that the same options would run.

A container's health check has the server's environment and files, so the probe reads the address,
ports and TLS settings from the same options. It sends no password, and so need not verify the
certificate, which rarely names the loopback address.

Not here: what the routes check (server/listeners/http/admin.py).
Threading: the main thread.
"""

from __future__ import annotations

import socket
from typing import Final

from marram.api.client import tls
from marram.errors import InvalidArgument
from marram.server.config import OFF, ServerConfig

_TIMEOUT_S: Final = 4.0
_ANSWER_BYTES: Final = 64 << 10
_LOOPBACK: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def probe(config: ServerConfig, route: str) -> str:
    """Request a route; return "" on success, or else the reason. Raises InvalidArgument."""
    asks_liveness = route == "/livez"
    port, request, success = config.http_port, f"GET {route} HTTP/1.0\r\n\r\n", "HTTP/1.1 200 "
    if port == OFF and asks_liveness:
        port, request, success = config.resp_port, "QUIT\r\n", "+OK"
    if not isinstance(port, int) or not port:
        raise InvalidArgument(f"--probe {route} needs an --http-port that is neither off nor 0")
    host = _LOOPBACK.get(config.host, config.host)
    try:
        with tls.connected(host, port, _client_of(config), _TIMEOUT_S) as sock:
            answer = _exchange(sock, request)
    except OSError as error:
        return f"{host}, port {port}: {tls.reason(error)}"
    if answer:
        body = answer.partition("\r\n\r\n")[2]
        return "" if answer.startswith(success) else body or answer
    if not config.tls_client_ca:
        return f"{host}, port {port}: the connection was closed without an answer"
    # The server has refused the client certificate, but its TLS handshake shows that it is alive.
    if asks_liveness:
        return ""
    return "the server does not accept its own certificate from a client: see its log"


def _client_of(config: ServerConfig) -> tls.Tls | None:
    if config.tls_client_ca:
        return tls.Tls(cert=config.tls_cert, key=config.tls_key, insecure=True)
    return tls.Tls(insecure=True) if config.tls_cert else None


def _exchange(sock: socket.socket, request: str) -> str:
    """Send the request, and return all that arrives until the server ends the connection."""
    answer = b""
    try:
        sock.sendall(request.encode())
        while len(answer) < _ANSWER_BYTES and (more := sock.recv(_ANSWER_BYTES)):
            answer += more
    except TimeoutError:
        raise
    except OSError:  # a reset or a TLS alert also ends the answer
        pass
    return answer.decode(errors="replace")
