"""Connections to an owner that end in the middle of a request, a reply, or connecting."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import marram
from marram.api.client.aio_connection import Stream
from marram.api.client.connection import Connection, Unsent
from marram.api.client.target import Target
from marram.foundation.env.current import system
from marram.foundation.env.polling import wait_readable
from marram.foundation.protocol.resp_client import encode_command
from marram.server.listeners.connection import LAST_REQUEST_S
from tests.foundation.env.test_macos import owner
from tests.system.e2e.cluster import until


@pytest.mark.skipif(not system.DRAINS_AFTER_SHUTDOWN, reason="there the owner says that it closes")
def test_a_long_write_that_the_owner_cuts_off_is_not_in_doubt(tmp_path):
    async def cut_off():
        async with owner(tmp_path) as (server, target):
            client = await asyncio.to_thread(Connection, target, None)
            (served,) = server.clients.connections
            request = encode_command([b"SET", b"k", bytes(8 << 20)])
            reply = asyncio.get_running_loop().run_in_executor(None, client.exchange, request, 1)
            # This blocks the owner's loop, so the request's rest stays with the client.
            assert wait_readable([served._socket.fileno()], 10)
            served._socket.shutdown(socket.SHUT_WR)
            served.finish()
            with pytest.raises(Unsent):
                await reply
            assert server.store.last == 0
            await server.stop()

    asyncio.run(cut_off())


def test_no_reply_is_read_after_hanging_up(tmp_path):
    """The owner answers a hang-up with UNBLOCKED, which a call must not raise instead of Closed."""

    async def hang_up():
        async with owner(tmp_path) as (server, target):
            client = await asyncio.to_thread(Connection, target, None)
            client.send(encode_command([b"PING"]))
            assert await asyncio.to_thread(wait_readable, [client.fileno()], 10)
            client.hang_up()
            with pytest.raises(marram.ConnectionLost):
                client.exchange(b"", 1)
            await server.stop()

    asyncio.run(hang_up())


def test_a_socket_that_connects_after_its_loop_has_ended_is_closed():
    has_begun, may_end = threading.Event(), threading.Event()

    def connect():
        has_begun.set()
        may_end.wait(10)
        return sock

    async def leave_early():
        target = Target("data", connector=SimpleNamespace(name="s", connect=connect))
        connecting = asyncio.create_task(Stream.connect(target, None))
        assert await asyncio.to_thread(has_begun.wait, 10)
        connecting.cancel()

    with socket.socket() as sock:
        asyncio.run(leave_early())
        may_end.set()
        until(lambda: sock.fileno() == -1, "the socket to be closed")


@pytest.mark.skipif(not system.DRAINS_AFTER_SHUTDOWN, reason="there the owner says that it closes")
def test_a_request_that_is_cut_off_after_its_first_command_is_in_doubt(tmp_path):
    """As a transaction's commit is, which the release of its lock follows."""

    async def cut_off():
        async with owner(tmp_path) as (server, target):
            client = await asyncio.to_thread(Connection, target, None)
            (served,) = server.clients.connections
            request = encode_command([b"SET", b"k", b"v"])
            request += encode_command([b"ECHO", bytes(8 << 20)])
            reply = asyncio.get_running_loop().run_in_executor(None, client.exchange, request, 2)
            assert wait_readable([served._socket.fileno()], 10)
            served.finish()
            with pytest.raises(marram.ConnectionLost) as lost:
                await reply
            await server.stop()
            assert server.store.last == 1
            assert not isinstance(lost.value, Unsent)

    asyncio.run(cut_off())


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_write_that_follows_a_wait_at_a_stopping_owner_is_not_in_doubt(tmp_path, is_answered):
    async def stop_after_wait():
        async with owner(tmp_path) as (server, target):
            client = await Stream.connect(target, None)
            wait = client._send(encode_command([b"BLPOP", b"list", b"0"]), 1)
            while not server.node.waiting.by_key:
                await asyncio.sleep(0)
            if is_answered:  # in the turn of the loop in which the stop begins
                server.node.waiting.end_all()
            write = client._send(encode_command([b"SET", b"k", b"v"]), 1)
            client._flush()
            await server.stop()
            assert await wait == [None]
            with pytest.raises(Unsent):
                await write
            assert server.store.last == 0

    asyncio.run(stop_after_wait())


def test_a_last_request_that_has_to_wait_is_answered(tmp_path, monkeypatch):
    """This is how a server closes on TCP, and an owner on macOS and Windows."""
    monkeypatch.setattr(system, "DRAINS_AFTER_SHUTDOWN", False)

    async def wait_past_the_limit():
        async with owner(tmp_path) as (server, target):
            client = await Stream.connect(target, None)
            (served,) = server.clients.connections
            server.node.clients.pause(60_000, writes_only=True)
            write = client._send(b"", 1)
            served.finish()
            served.data_received(encode_command([b"INCR", b"k"]))
            await asyncio.sleep(2 * LAST_REQUEST_S)  # a later timer of the same loop
            server.node.clients.unpause()
            await server.stop()
            assert await write == [1]

    asyncio.run(wait_past_the_limit())


@pytest.mark.slow
@pytest.mark.skipif(not system.DRAINS_AFTER_SHUTDOWN, reason="there the owner runs held writes")
@pytest.mark.parametrize("call", ["put", "done", "retry", "release"])
def test_a_step_that_a_stopping_owner_has_not_run_is_sent_again(data, call):
    """A pause holds the step here, as a write stall does."""
    with (
        marram.open(data, shared=True) as db,
        marram.redis(data) as operator,
        ThreadPoolExecutor() as threads,
    ):
        queue = db.queue("jobs", "bytes")
        queue.put(b"first")
        job = queue.take(timeout=0)
        calls = {
            "put": (lambda: queue.put(b"second", unique="one"), (1, 0, 1, 0)),
            "done": (job.done, (0, 0, 0, 0)),
            "retry": (lambda: job.retry(delay=0), (1, 0, 0, 0)),
            "release": (job.release, (1, 0, 0, 0)),
        }
        function, counts = calls[call]
        operator.client_pause(60_000, all=False)
        held = threads.submit(function)
        until(lambda: operator.info("clients")["blocked_clients"], "the step to be held")
        os.kill(operator.info("server")["process_id"], signal.SIGTERM)
        held.result(60)
        assert queue.counts() == counts
