"""No test here can reach a host, even if a redirect fails: no socket connects."""

from __future__ import annotations

import socket

import pytest

from tests.machine import IS_WINDOWS


@pytest.fixture(autouse=True)
def no_network(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*args: object, **_: object) -> None:
        pytest.fail(f"the network was used: {args}")

    def pair(*args: int) -> tuple[socket.socket, socket.socket]:
        """On Windows an event loop connects to itself, for its wake-ups."""
        with monkeypatch.context() as patched:
            patched.setattr(socket.socket, "connect", connect)
            return socketpair(*args)

    connect, socketpair = socket.socket.connect, socket.socketpair
    if IS_WINDOWS:
        monkeypatch.setattr(socket, "socketpair", pair)
    for name in ("connect", "connect_ex"):
        monkeypatch.setattr(socket.socket, name, refuse)
    for name in ("getaddrinfo", "gethostbyname"):
        monkeypatch.setattr(socket, name, refuse)
