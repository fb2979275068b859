"""A forked child keeps none of its parent's connections alive, and so none of its locks."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import os
import signal
import socket
import stat
import subprocess
import sys
from contextlib import contextmanager

import pytest

import marram
from marram.api.client.aio_connection import Stream
from marram.api.recipes.coroutines import done
from tests.api.client.faces import LINGER_S, url_of, visit, wait_ended
from tests.api.embedded.test_aio import run
from tests.server.serving import DEADLINE_S, Running, config_for

pytestmark = [
    pytest.mark.skipif("fork" not in multiprocessing.get_all_start_methods(), reason="no fork()"),
    pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning"),
]


@pytest.fixture(scope="module", params=[pytest.param("owner", marks=pytest.mark.slow), "server"])
def place(request, tmp_path_factory):
    """The arguments of open() for a store that is reached over connections."""
    directory = tmp_path_factory.mktemp("place") / "data"
    if request.param == "server":
        with Running(config_for(directory.parent)) as server:
            yield {"directory": url_of(server)}
        return
    marram.open(directory).close()
    with visit(directory):
        yield {"directory": directory, "shared": True, "linger": LINGER_S}
    wait_ended(directory)


@contextmanager
def idle_child():
    child = multiprocessing.get_context("fork").Process(target=signal.pause)
    child.start()
    try:
        yield
    finally:
        child.kill()
        child.join()
        child.close()


def test_the_lock_of_a_dropped_transaction_ends(place):
    with marram.open(**place) as db:
        t = db.transaction(exclusive=True)
        with idle_child():
            del t
            db.put(b"key", b"value")
        assert db[b"key"] == b"value"


def test_the_lock_of_a_closed_asynchronous_handle_ends(place):
    async def main():
        async with marram.open_async(**place) as other, marram.open_async(**place) as db:
            await (await db.transaction(exclusive=True)).rollback()  # the connection is kept
            with idle_child():
                async with db.transaction(exclusive=True):
                    await db.close()
                await other.put(b"key", b"later")
            assert await other.get(b"key") == b"later"

    run(main)


@pytest.mark.parametrize("shared", [False, True])
def test_a_child_can_close_an_asynchronous_handle_whose_thread_it_lacks(tmp_path, shared):
    async def opened():
        db = await marram.open_async(tmp_path, shared=shared)
        await db.put(b"key", b"before")
        return db

    with asyncio.Runner() as runner:
        db = runner.run(opened())
        child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(db.close()))
        child.start()
        child.join(DEADLINE_S)
        code = child.exitcode
        child.kill()
        child.join()
        child.close()
        runner.run(db.put(b"key", b"after"))
        assert runner.run(db.get(b"key")) == b"after"
        runner.run(db.close())
    assert code == 0


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_lets_go_of_a_loops_connections_and_can_open_its_own(place, loop):
    def in_child():
        streams = [each for each in gc.get_objects() if type(each) is Stream and not each.closed]
        numbers = {each._socket.fileno() for each in streams} - {-1}
        assert {stat.S_ISSOCK(os.fstat(each).st_mode) for each in numbers} == {False}
        with marram.open(**place) as own:
            own.put(b"child", loop.encode())

    async def main():
        async with marram.open_async(**place) as db:
            await db.delete(b"child")
            child = multiprocessing.get_context("fork").Process(target=in_child)
            child.start()
            child.join(DEADLINE_S)
            child.kill()
            child.join()
            child.close()
            assert await db.get(b"child") == loop.encode()

    with asyncio.Runner(loop_factory=pytest.importorskip(loop).new_event_loop) as runner:
        runner.run(main())


def test_a_copy_that_a_child_has_kept_does_not_keep_the_lock(place):
    """After a fork in C, the child has its copies until it first calls marram."""

    async def main():
        async with marram.open_async(**place) as other:
            for opening in (marram.open, marram.open_async):
                db = await done(opening(**place))
                t = await done(db.transaction(exclusive=True))
                with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=sockets()):
                    del t
                    await other.put(b"key", b"value")
                await done(db.close())

    def sockets():
        return [
            each.fileno()
            for each in gc.get_objects()
            if type(each) is socket.socket and each.fileno() >= 0
        ]

    run(main)


@pytest.mark.slow
def test_a_connection_of_asyncio_does_not_get_the_number_of_a_closed_stream(tmp_path):
    program = """if True:
        import asyncio, contextlib, os, sys, marram

        async def main(connect):
            os.close(1)
            async with connect(sys.argv[1]) as db:
                with contextlib.suppress(OSError):
                    os.write(1, b"PING printed\\r\\n")
                assert await db.get(b"missing") is None

        asyncio.run(main(marram.connect_async))
    """
    with Running(config_for(tmp_path)) as server:
        subprocess.run([sys.executable, "-c", program, url_of(server)], check=True)
