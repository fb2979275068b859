"""A queue's worker, and a lock's waiter, outlive a restart of its server."""

from __future__ import annotations

import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

import marram
from tests.foreign.postgres_server import postgres
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, serving
from tests.system.e2e.cluster import until


@pytest.fixture(params=["marram", "postgres"])
def server(request, tmp_path):
    """A server's URL, and the context in which that server is away."""
    if request.param == "postgres":
        with postgres("fsync=off") as running:
            yield running.url("app"), lambda: _between(running.kill, running.start)
        return
    port = free_port()
    with ExitStack() as stack:

        def start():
            stack.enter_context(serving(tmp_path, resp_port=port))

        start()
        yield f"marram://127.0.0.1:{port}", lambda: _between(stack.close, start)


@contextmanager
def _between(stop, start):
    stop()
    yield
    start()


@pytest.fixture
def warned():
    event, handler = threading.Event(), logging.Handler()
    handler.emit = lambda _: event.set()
    logging.getLogger("marram.queue").addHandler(handler)
    yield event
    logging.getLogger("marram.queue").removeHandler(handler)


@pytest.mark.slow
def test_a_workers_loop_waits_for_its_server(server, warned):
    url, away = server
    with ThreadPoolExecutor(1) as thread, marram.connect(url, timeout=2) as db:
        jobs = db.queue("mail", int)
        jobs.put(7)
        with away():
            with pytest.raises(marram.ConnectionLost):
                jobs.take(timeout=0)
            taken = thread.submit(next, jobs)
            assert warned.wait(DEADLINE_S)
        with taken.result(DEADLINE_S) as job:
            assert (job.value, job.attempt) == (7, 1)


@pytest.mark.slow
def test_closing_the_handle_ends_the_wait_for_the_server(server, warned):
    url, away = server
    with ThreadPoolExecutor(1) as thread, marram.connect(url, timeout=2) as db, away():
        taken = thread.submit(db.queue("mail", int).take)
        assert warned.wait(DEADLINE_S)
        db.close()
        assert isinstance(taken.exception(DEADLINE_S), marram.Closed)


@pytest.mark.slow
@pytest.mark.parametrize("server", ["marram"], indirect=True)
def test_a_locks_waiter_waits_for_its_server_while_its_place_lasts(server):
    url, away = server
    with ThreadPoolExecutor(2) as threads, marram.connect(url, timeout=2) as db:
        with db.lock("x"):
            patient = threads.submit(db.lock("x").acquire)
            hasty = threads.submit(db.lock("x", ttl=1).acquire)
            until(lambda: len(list(db.scan(b"marram-locks/{x}/"))) == 3, "both to wait")
            with away():
                assert isinstance(hasty.exception(DEADLINE_S), marram.ConnectionLost)
        assert patient.result(DEADLINE_S)
