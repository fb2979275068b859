"""A server's memory does not grow with the connections and the peers that it has had.

A lightly used server collects its older cycles once in hours, so these tests run without that.
"""

import platform
import re
import ssl
import subprocess
import sys
import weakref
from pathlib import Path

import pytest

from marram.server.node.deferred import Deferred
from tests.server.serving import Client, Running, config_for, serving, wire
from tests.server.test_tls import Office
from tests.server.test_tls_closes import connect, get
from tests.system.e2e.cluster import until
from tests.system.e2e.process import ServerProcess
from tests.system.wear.measures import MB, rounds
from tests.system.wear.test_memory import traced_without_collector

__all__ = ["traced_without_collector"]


@pytest.fixture
def tls_states(monkeypatch):
    """A weak reference to each SSLObject that an event loop makes. It owns the buffers."""
    made, wrap = [], ssl.SSLContext.wrap_bio

    def wrap_and_note(*arguments, **options):
        state = wrap(*arguments, **options)
        made.append(weakref.ref(state))
        return state

    monkeypatch.setattr(ssl.SSLContext, "wrap_bio", wrap_and_note)
    return made


def ask(running, _):
    with connect(running) as client:
        client.ask(b"PING")


def quit_(running, _):
    with connect(running) as client:
        client.ask(b"QUIT")
        client.rest()


def leave_while_blocked(running, _):
    with connect(running) as client:
        client.send(wire(b"PING") + wire(b"BLPOP", b"empty", b"0"))
        client.reply()


def leave_subscribed(running, _):
    with connect(running) as client:
        client.ask(b"SUBSCRIBE", b"channel")


def get_by_http(running, _):
    with connect(running, "http") as client, get(client, b"/v1/kv/key") as response:
        response.read()


def leave_a_watch_by_http(running, _):
    with connect(running, "http") as client:
        get(client, b"/v1/watch").close()


def leave_a_pipeline_by_http(running, _):
    with connect(running, "http") as client:
        client.send(b"GET /v1/watch HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" * 2)
        client.read(1)


def follow(running, peer):
    with Running(peer(replica_of=running.server.addresses["frame"])) as replica:
        until(lambda: replica.call(lambda server: server.why_not_ready()) is None, "the link")


BY_RESP = ask, quit_, leave_while_blocked, leave_subscribed
BY_HTTP = get_by_http, leave_a_watch_by_http, leave_a_pipeline_by_http


@pytest.mark.parametrize("loop", ["asyncio", "auto"])
@pytest.mark.parametrize("visit", [*BY_RESP, *BY_HTTP, follow])
def test_a_closed_connection_keeps_no_tls_buffers(tmp_path, tls_states, loop, visit):
    office = Office(tmp_path)
    options = {f"tls_{name}": path for name, path in office.issue("server").items()}
    options |= {"tls_ca": office.ca, "frame_port": 0, "loop": loop}
    with serving(tmp_path, http_port=0, **options) as running:
        visit(running, lambda **role: config_for(tmp_path / "peer", **role, **options))
        assert tls_states
        until(lambda: not any(state() for state in tls_states), "the end of the TLS states")


def test_a_reply_that_could_be_cancelled_is_freed_once_it_is_sent():
    deferred, reply = Deferred(), {b"a long reply"}
    deferred.on_cancel = deferred.resolve
    deferred.resolve(reply)
    watched = weakref.ref(reply)
    del deferred, reply
    assert watched() is None


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_replica_keeps_no_memory_from_its_logins_at_other_servers(tmp_path):
    """Each start of a primary has a new salt, and the secret for it takes 16 MiB to derive."""

    def server(name):
        return ServerProcess(tmp_path / name, variables={"MARRAM_PASSWORD": "secret"})

    def anonymous_bytes():
        status = Path(f"/proc/{replica.pid}/status").read_text()
        return 1024 * int(re.search(r"RssAnon:\s+(\d+)", status)[1])

    with server("replica") as replica, Client(("127.0.0.1", replica.ports["resp"])) as client:
        client.ask(b"AUTH", b"secret")
        before = anonymous_bytes()
        for _ in range(rounds(3)):
            with server("primary") as primary:
                client.ask(b"REPLICAOF", b"127.0.0.1", b"%d" % primary.ports["frame"])
                until(lambda: "link_status:up" in str(client.ask(b"INFO")), "the link")
        assert anonymous_bytes() < before + 8 * MB


JOBS = """
import resource, threading
from marram.foundation.env.heap import tune_heap

def job():
    with turn:
        b"x" * 10_000_000
    all_have_run.wait()

tune_heap()
turn, all_have_run = threading.Lock(), threading.Barrier(5)
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(4):
    threading.Thread(target=job).start()
all_have_run.wait()
print((resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before) * resource.getpagesize())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has such arenas")
def test_a_thread_reuses_the_memory_that_another_has_freed():
    assert int(subprocess.check_output([sys.executable, "-c", JOBS])) < 15 * MB
