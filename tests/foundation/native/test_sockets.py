"""native/sockets.py, plain or compiled."""

from __future__ import annotations

import random
import select
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress

import pytest

from marram.foundation.native.sockets import (
    BATCH_MAX,
    BATCH_MIN,
    SEND_BYTES,
    SLOT_BYTES,
    Polled,
    SocketBatch,
    pause,
    ready,
    receive,
    send,
)

Pairs = list[tuple[socket.socket, socket.socket]]


def test_sends_and_receives_do_not_block() -> None:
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
def test_the_poller_reports_each_ready_socket_with_its_events() -> None:
    here, there = socket.socketpair()
    with here, there, select.epoll() as watched:
        by_fd = {sock.fileno(): Polled(sock.fileno()) for sock in (here, there)}

        def found() -> set[tuple[int, int]]:
            return {(polled.fd, polled.events) for polled in ready(watched, by_fd)}

        watched.register(here.fileno(), select.EPOLLIN)
        assert not found()
        watched.register(there.fileno(), select.EPOLLIN | select.EPOLLOUT)
        assert found() == {(there.fileno(), select.EPOLLOUT)}
        there.send(b"x")
        assert found() == {(here.fileno(), select.EPOLLIN), (there.fileno(), select.EPOLLOUT)}
        del by_fd[there.fileno()]
        assert found() == {(here.fileno(), select.EPOLLIN)}


def mixed(size: int, piece_bytes: int) -> list[bytes]:
    """Pieces of `size` bytes in total, by turns of `piece_bytes` and of one byte."""
    data, pieces = random.Random(size).randbytes(size), []
    for at in range(0, size, piece_bytes + 1):
        pieces += data[at : at + piece_bytes], data[at + piece_bytes : at + piece_bytes + 1]
    return pieces


def drained(sock: socket.socket) -> bytes:
    """All that a socket has received."""
    parts = []
    with suppress(BlockingIOError):
        while part := sock.recv(1 << 20, socket.MSG_DONTWAIT):
            parts.append(part)
    return b"".join(parts)


SHAPES = [(1, 1), (30_000, 100), (30_000, 10_000), (SEND_BYTES, 4095), (SEND_BYTES, 4096)]


def test_short_and_long_pieces_are_sent_in_their_order() -> None:
    for size, piece_bytes in [*SHAPES, (SEND_BYTES + 1, 4096)]:
        here, there = socket.socketpair()
        with here, there:
            here.setblocking(False)
            pieces = mixed(size, piece_bytes)
            took = send(here.fileno(), pieces)
            assert took > 0 and drained(there) == b"".join(pieces)[:took]


def test_a_pause_lasts_at_least_its_duration() -> None:
    before_ns = time.monotonic_ns()
    pause(300_000)
    assert time.monotonic_ns() - before_ns >= 300_000


class Owner(Polled):
    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock.fileno())
        self.events, self.unsent = 1, b""  # EPOLLIN

    def keep_unsent(self, data: bytes) -> None:
        self.unsent += data


@pytest.fixture
def batch() -> Iterator[SocketBatch]:
    with closing(SocketBatch()) as made:
        made.begin_sends(BATCH_MIN)
        if not made.is_sending:
            pytest.skip("marram runs interpreted, or the kernel offers no io_uring")
        made.end_sends()
        yield made


@pytest.fixture
def pairs() -> Iterator[Pairs]:
    with ExitStack() as stack:
        made = [socket.socketpair() for _ in range(BATCH_MAX + 1)]
        yield [(stack.enter_context(here), stack.enter_context(there)) for here, there in made]


def test_a_batch_reads_what_each_socket_has_and_never_waits(
    batch: SocketBatch, pairs: Pairs
) -> None:
    for turn in range(5):  # the kernel's queues wrap around
        owners = [Owner(here) for here, _ in pairs]
        sent = [b"%d:" % turn * place for place in range(len(pairs))]  # the first is empty
        for (_, there), data in zip(pairs, sent, strict=True):
            there.sendall(data)
        batch.read_ahead(owners)
        assert [owner.read_ahead for owner in owners] == [None, *sent[1:]]
    owners = long, ended, closed, alone, writing = [Owner(here) for here, _ in pairs[:5]]
    for _, there in pairs[:5]:
        there.sendall(b"" if there is pairs[1][1] else bytes(SLOT_BYTES) + b"rest")
    pairs[1][1].close()
    closed.fd, alone.own_reads, writing.events = -1, 1, 5
    batch.read_ahead(owners)
    assert long.read_ahead == bytes(SLOT_BYTES) and pairs[0][0].recv(100) == b"rest"
    assert ended.read_ahead is closed.read_ahead is alone.read_ahead is writing.read_ahead is None


@pytest.mark.parametrize(("size", "piece_bytes"), SHAPES)
def test_a_batch_sends_any_number_of_replies_or_gives_back_the_rest(
    batch: SocketBatch, pairs: Pairs, size: int, piece_bytes: int
) -> None:
    owners, number = [Owner(here) for here, _ in pairs], batch.number
    batch.begin_sends(len(pairs))
    for place, owner in enumerate(owners):
        pieces = mixed(size - place % size, piece_bytes)  # only the batch keeps them alive
        assert batch.add_send(owner, pieces, sum(map(len, pieces))) and not pieces
    batch.end_sends()
    for place, (owner, (_, there)) in enumerate(zip(owners, pairs, strict=True)):
        assert drained(there) + owner.unsent == b"".join(mixed(size - place % size, piece_bytes))
        assert len(owner.unsent) <= size // 2
    assert batch.number != number


def test_a_batch_gives_back_what_a_socket_does_not_accept(batch: SocketBatch, pairs: Pairs) -> None:
    (full, _), (small, small_peer), (broken, broken_peer) = pairs[:3]
    with suppress(BlockingIOError):
        while True:
            full.send(bytes(1 << 16), socket.MSG_DONTWAIT)
    small.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    broken_peer.close()
    data, owners = b"".join(mixed(25_000, 7000)), [Owner(full), Owner(small), Owner(broken)]
    batch.begin_sends(3)
    for owner in owners:
        assert batch.add_send(owner, mixed(25_000, 7000), len(data))
    batch.end_sends()
    assert owners[0].unsent == owners[2].unsent == data
    assert owners[1].unsent and drained(small_peer) + owners[1].unsent == data


def test_a_batch_declines_too_few_sends_large_sends_and_any_send_after_close(pairs: Pairs) -> None:
    batch, owner, pieces = SocketBatch(), Owner(pairs[0][0]), [b"x"]
    batch.begin_sends(BATCH_MIN - 1)
    assert not batch.add_send(owner, pieces, 1)
    batch.begin_sends(BATCH_MIN)
    assert not batch.add_send(owner, [bytes(SEND_BYTES + 1)], SEND_BYTES + 1)
    batch.close()
    batch.begin_sends(BATCH_MIN)
    assert not batch.add_send(owner, pieces, 1) and pieces == [b"x"]
    pairs[0][1].sendall(b"x")
    batch.read_ahead([owner] * BATCH_MIN)
    assert owner.read_ahead is None


class Failing(Owner):
    def keep_unsent(self, data: bytes) -> None:
        raise MemoryError


def test_a_socket_that_cannot_keep_its_rest_is_shut_down_and_the_others_keep_theirs(
    batch: SocketBatch, pairs: Pairs, monkeypatch: pytest.MonkeyPatch
) -> None:
    printed: list[type[BaseException]] = []
    monkeypatch.setattr("sys.unraisablehook", lambda report: printed.append(report.exc_type))
    failing, later = Failing(pairs[0][0]), Owner(pairs[1][0])
    batch.begin_sends(BATCH_MIN)
    for owner in (failing, later):
        with suppress(BlockingIOError):
            while True:
                send(owner.fd, [bytes(1000)])
        assert batch.add_send(owner, [b"reply"], 5)
    batch.end_sends()
    assert (later.unsent, printed) == (b"reply", [MemoryError])
    with pytest.raises(BrokenPipeError):
        send(failing.fd, [b"next reply"])
