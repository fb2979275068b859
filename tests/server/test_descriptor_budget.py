"""No kind of client takes the file descriptors that the store needs."""

from __future__ import annotations

import os
import resource
import select
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from marram.foundation.protocol.replies import OK
from tests.polling import until
from tests.server.http2_client import PREFACE
from tests.server.serving import DEADLINE_S, Client
from tests.server.test_app import process
from tests.server.test_tls import Office

pytestmark = pytest.mark.slow

LIMIT = 256
CROWD = LIMIT + 20
ON_THEIR_WAY_OUT = 16  # refused, and closed in one of the loop's next turns
BUDGET = LIMIT - 64 - 32  # without the spare descriptors, and those of the tables
# These leave each connection open. With TLS they are not sent, so each handshake stays open.
GREETINGS = {"resp": b"PING\r\n", "frame": b"", "http": b"GET /livez HTTP/1.1\r\n", "grpc": PREFACE}


@pytest.mark.skipif(sys.platform != "linux", reason="it counts descriptors in /proc")
@pytest.mark.parametrize(("loop", "has_tls"), [("uvloop", False), ("asyncio", True)])
def test_a_crowd_on_any_port_leaves_the_store_its_descriptors(
    tmp_path: Path, loop: str, has_tls: bool
) -> None:
    def few() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT, LIMIT))

    def descriptors() -> int:
        return len(os.listdir(f"/proc/{running.child.pid}/fd"))

    def connect() -> Client:
        client = running.connect(fields)
        if has_tls:
            context = ssl.create_default_context(cafile=office.ca)
            client.socket = context.wrap_socket(client.socket, server_hostname="127.0.0.1")
        return client

    def is_served() -> bool:
        with suppress(OSError), connect() as late:
            return bool(late.ask(b"GET", b"k") == b"v")
        return False

    options = ["http_port=0", "frame_port=0", "grpc_port=0", "engine=lsm", f"loop={loop}"]
    office = Office(tmp_path)
    if has_tls:
        options += [f"tls_{kind}={path}" for kind, path in office.issue("server").items()]
    with (
        ThreadPoolExecutor(1) as reader,
        process(tmp_path / "data", *options, preexec_fn=few) as running,
    ):
        fields, log = running.ready(), reader.submit(running.child.stderr.read)
        with connect() as good:
            # From here on, only the budget limits the clients that count towards maxclients.
            assert good.ask(b"CONFIG", b"SET", b"maxclients", b"1000") == OK
            for name, greeting in GREETINGS.items():
                before = descriptors()
                with ExitStack() as stack:
                    closed = select.poll()
                    for _ in range(CROWD):
                        client = stack.enter_context(running.connect(fields, name))
                        closed.register(client.socket, select.POLLRDHUP)
                        with suppress(ConnectionError):
                            client.send(b"" if has_tls else greeting)
                    until(lambda closed=closed: len(closed.poll(0)) >= CROWD - BUDGET, name)
                    assert descriptors() <= before + BUDGET + ON_THEIR_WAY_OUT, name
                    assert good.ask(b"SET", b"k", b"v") == good.ask(b"CHECKPOINT") == OK
                until(lambda before=before: descriptors() <= before + 5, "the crowd to be closed")
                until(is_served, "a new client to be served")
        running.child.terminate()
        text = log.result(DEADLINE_S)
    assert "too few file descriptors are left for the store" in text
    assert "Traceback" not in text


@pytest.mark.skipif(sys.platform != "linux", reason="it changes the limit of another process")
def test_a_limit_that_is_raised_at_run_time_admits_more_clients(tmp_path: Path) -> None:
    def few() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (LIMIT, 2 * LIMIT))

    options = "maxclients=10", "http_max_connections=10"
    with process(tmp_path, *options, preexec_fn=few) as running, ExitStack() as stack:
        fields = running.ready()
        resource.prlimit(running.child.pid, resource.RLIMIT_NOFILE, (2 * LIMIT, 2 * LIMIT))
        for _ in range(CROWD):
            client = stack.enter_context(running.connect(fields))
            assert client.ask(b"CONFIG", b"SET", b"maxclients", b"1000") == OK
