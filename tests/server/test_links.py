"""A link between servers sends a long write in pieces, and keeps the order of all writes."""

from __future__ import annotations

import asyncio
import socket
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from marram.server.cluster import sockets
from marram.server.cluster.hooks import LONG_WRITE_BYTES


def test_a_long_write_is_not_copied_whole_and_a_closing_link_sends_all_of_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sockets, "CLOSE_GRACE_S", 600)
    written = [b"before", Random(1).randbytes(LONG_WRITE_BYTES + 1), b"after"]

    async def exchange() -> bytes:
        loop, (ours, theirs) = asyncio.get_running_loop(), socket.socketpair()
        hooks: Any = SimpleNamespace(loop=loop, links=set())
        transport, link = await loop.create_connection(lambda: sockets.Link(hooks), sock=ours)
        for data in written:
            link.write(data)
        assert link.unsent_bytes() > LONG_WRITE_BYTES
        link.close()
        link.write(b"too late")
        received = b""
        with theirs:
            theirs.setblocking(False)
            while more := await loop.sock_recv(theirs, 1 << 20):
                assert transport.get_write_buffer_size() < LONG_WRITE_BYTES // 4
                received += more
        return received

    assert asyncio.run(exchange()) == b"".join(written)
