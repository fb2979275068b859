"""A watch of asyncio that another thread drops or closes gives its connection back on its loop."""

from __future__ import annotations

import asyncio
import gc
import threading

import pytest

import marram
from marram.api.client.aio_connection import Stream
from tests.polling import DEADLINE_S
from tests.server.serving import serving


def drop(watches):
    watches.clear()
    gc.collect()


def close(watches):
    watches[0].close()


@pytest.mark.parametrize("end", [drop, close])
def test_only_the_loops_thread_closes_the_connection(tmp_path, monkeypatch, end):
    # uvloop crashes if another thread closes a transport that it is about to read.
    async def end_a_watch(url):
        def close_and_note(stream, close=Stream.close):
            closers.put_nowait(threading.current_thread())
            close(stream)

        async with await marram.connect_async(url) as db:
            await db.put(b"k", b"v")
            watches, closers = [db.watch(snapshot=True)], asyncio.Queue()
            await anext(watches[0])
            monkeypatch.setattr(Stream, "close", close_and_note)
            await asyncio.to_thread(end, watches)
            return await asyncio.wait_for(closers.get(), DEADLINE_S)

    with serving(tmp_path) as server:
        url = "marram://{}:{}".format(*server.address())
        assert asyncio.run(end_a_watch(url)) is threading.current_thread()
