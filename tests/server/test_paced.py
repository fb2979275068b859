"""Paced sends a long write in pieces, keeps the order of all writes, and pauses its protocol."""

from __future__ import annotations

import asyncio
import socket
from random import Random
from types import SimpleNamespace

import pytest

from marram.server.listeners import links
from marram.server.sockets.paced import LONG_WRITE_BYTES, Paced

LONG = Random(1).randbytes(LONG_WRITE_BYTES + 1)


class Writer(asyncio.Protocol):
    def __init__(self):
        self.heard = []
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def pause_writing(self):
        self.heard.append("pause")

    def resume_writing(self):
        self.heard.append("resume")

    def connection_lost(self, exc):
        self.lost.set()


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    """Runs a coroutine function with a Writer, asyncio's transport, and the socket's other end."""

    async def connected(work):
        ours, theirs = socket.socketpair()
        writer = Writer()
        with theirs:
            theirs.setblocking(False)
            loop = asyncio.get_running_loop()
            inner, _ = await loop.create_connection(lambda: Paced(writer), sock=ours)
            await work(writer, inner, theirs)
        inner.abort()
        await writer.lost.wait()

    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        yield lambda work: runner.run(connected(work))


@pytest.mark.parametrize("end", ["close", "write_eof"])
def test_a_long_write_is_not_copied_whole_and_the_end_comes_after_it(run, end):
    async def work(writer, inner, theirs):
        writer.transport.write(b"before")
        writer.transport.writelines([b"<", LONG, b">"])
        writer.transport.write(b"after")
        assert writer.transport.get_write_buffer_size() > LONG_WRITE_BYTES
        getattr(writer.transport, end)()
        assert writer.transport.is_closing() == (end == "close")
        received = bytearray()
        while more := await asyncio.get_running_loop().sock_recv(theirs, 1 << 20):
            assert inner.get_write_buffer_size() < LONG_WRITE_BYTES // 4
            received += more
        assert received == b"before<" + LONG + b">after"

    run(work)


def test_the_protocol_is_paused_once_until_all_is_sent(run):
    async def work(writer, _, theirs):
        writer.transport.write(LONG)
        assert writer.heard == ["pause"]
        left = len(LONG)
        while left:
            left -= len(await asyncio.get_running_loop().sock_recv(theirs, 1 << 20))
        while len(writer.heard) < 2:
            await asyncio.sleep(0)
        assert writer.heard == ["pause", "resume"]
        assert writer.transport.get_write_buffer_size() == 0

    run(work)


@pytest.mark.parametrize("is_closed", [False, True])
def test_the_backlog_is_dropped_when_the_peer_leaves(run, is_closed):
    async def work(writer, _, theirs):
        writer.transport.write(LONG)
        if is_closed:
            writer.transport.close()
        await asyncio.get_running_loop().sock_recv(theirs, 1)
        theirs.close()
        await writer.lost.wait()
        assert writer.transport.is_closing()
        assert writer.transport.get_write_buffer_size() < LONG_WRITE_BYTES // 4

    run(work)


def test_a_closing_link_sends_all_of_a_long_write_and_nothing_later(run, monkeypatch):
    monkeypatch.setattr(links, "CLOSE_GRACE_S", 600)

    async def work(writer, _, theirs):
        loop = asyncio.get_running_loop()
        link = links.Link(SimpleNamespace(loop=loop, links=set()))
        link.connection_made(writer.transport)
        for data in (b"before", LONG, b"after"):
            link.write(data)
        assert link.unsent_bytes() > LONG_WRITE_BYTES
        link.close()
        link.write(b"too late")
        received = bytearray()
        while more := await loop.sock_recv(theirs, 1 << 20):
            received += more
        assert received == b"before" + LONG + b"after"

    run(work)
