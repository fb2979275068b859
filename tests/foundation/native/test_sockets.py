"""native/sockets.py, plain or compiled."""

from __future__ import annotations

import select
import socket
import time

import pytest

from marram.foundation.native.sockets import pause, ready, receive, send


def test_bytes_come_and_go_without_waiting() -> None:
    here, there = socket.socketpair()
    with here, there:
        here.setblocking(False)
        with pytest.raises(BlockingIOError):
            receive(here.fileno(), 100)
        assert send(here.fileno(), [b"\0hel", b"", b"lo"]) == 6
        assert there.recv(100) == b"\0hello"
        there.sendall(b"a\r\n\0")
        assert receive(here.fileno(), 3) == b"a\r\n"
        assert receive(here.fileno(), 100) == b"\0"
        sent = 0
        with pytest.raises(BlockingIOError):
            while True:
                sent += send(here.fileno(), [b"x", bytes(1 << 20)])
        received = 0
        while received < sent:
            received += len(there.recv(1 << 20))
        there.close()
        assert receive(here.fileno(), 100) == b""
        with pytest.raises(BrokenPipeError):
            send(here.fileno(), [b"x"])
    for call in (lambda: receive(here.fileno(), 1), lambda: send(here.fileno(), [b"x"])):
        with pytest.raises(OSError, match="Bad file descriptor"):
            call()


@pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")
def test_who_is_ready_is_told_with_what_for() -> None:
    here, there = socket.socketpair()
    with here, there, select.epoll() as watched:
        watched.register(here.fileno(), select.EPOLLIN)
        assert ready(watched) == []
        watched.register(there.fileno(), select.EPOLLIN | select.EPOLLOUT)
        assert ready(watched) == [(there.fileno(), select.EPOLLOUT)]
        there.send(b"x")
        both = [(here.fileno(), select.EPOLLIN), (there.fileno(), select.EPOLLOUT)]
        assert sorted(ready(watched)) == sorted(both)


def test_a_pause_takes_its_time() -> None:
    before_ns = time.monotonic_ns()
    pause(300_000)
    assert time.monotonic_ns() - before_ns >= 300_000
