"""A watch on a server gets its events or an error, however its connections are made or broken."""

from __future__ import annotations

import asyncio

import pytest

import marram
from marram.api.client.aio_connection import Stream
from marram.api.client.thread_transport import DedicatedSocket, ThreadTransport
from marram.server.control import changes
from tests.api.client.faces import url_of
from tests.server.serving import DEADLINE_S, serving


@pytest.fixture
def url(tmp_path):
    with serving(tmp_path) as running:
        yield url_of(running)


def test_waits_that_are_shorter_than_a_connect_get_the_event(url, monkeypatch):
    connect, attempts = Stream.connect, []

    async def main() -> None:
        may_connect = asyncio.Event()

        async def slow(*arguments, **options):
            attempts.append(None)
            await may_connect.wait()
            return await connect(*arguments, **options)

        async with marram.connect_async(url) as db:
            watch = db.watch(after=await db.position())
            await db.put(b"k", b"v")
            monkeypatch.setattr(Stream, "connect", slow)
            for _ in range(3):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.01)
            may_connect.set()
            assert (await anext(watch)).key == b"k"

    asyncio.run(main())
    assert len(attempts) == 1


@pytest.mark.parametrize("closed", ["watch", "handle"])
def test_closing_ends_a_task_s_connect(url, closed, monkeypatch):
    async def main() -> None:
        has_begun, has_ended = asyncio.Event(), asyncio.Event()

        async def never(*_, **__):
            has_begun.set()
            try:
                await asyncio.Event().wait()
            finally:
                has_ended.set()

        async with asyncio.timeout(DEADLINE_S), marram.connect_async(url) as db:
            monkeypatch.setattr(Stream, "connect", never)
            watch = db.watch()
            reading = asyncio.ensure_future(anext(watch))
            await has_begun.wait()
            await (watch if closed == "watch" else db).close()
            with pytest.raises(StopAsyncIteration if closed == "watch" else marram.Closed):
                await reading
            await has_ended.wait()

    asyncio.run(main())


def test_a_watch_that_is_closed_while_a_thread_connects_frees_the_socket(url, monkeypatch):
    dedicated, made = ThreadTransport.dedicated, []

    async def closed_meanwhile(pool):
        watch.close()
        made.append(await dedicated(pool))
        return made[0]

    with marram.connect(url) as db:
        watch = db.watch(snapshot=True)
        monkeypatch.setattr(ThreadTransport, "dedicated", closed_meanwhile)
        assert list(watch) == []
        assert made[0].guard.connection.fileno() == -1


@pytest.mark.parametrize("part", [0, 1])
def test_a_copy_that_always_breaks_off_raises(url, part, monkeypatch):
    receive, breaks = DedicatedSocket.receive, []

    async def broken(connection):
        request = connection._call.commands[0]
        if b"SNAPSHOT" in request and request[1].startswith(b"copy") == part:
            breaks.append(None)
            assert len(breaks) < 10, "it starts over for ever"
            raise marram.ConnectionLost("no answer in time")
        return await receive(connection)

    monkeypatch.setattr(changes, "DEFAULT_COUNT", 2)
    with marram.connect(url) as db:
        db.put_many({b"a": b"", b"b": b"", b"c": b""})
        watch = db.watch(snapshot=True, timeout=0)
        with monkeypatch.context() as patch, pytest.raises(marram.ConnectionLost, match="copy"):
            patch.setattr(DedicatedSocket, "receive", broken)
            list(watch)
        assert [event.key for event in watch] == [b"", b"a", b"b", b"c"]
