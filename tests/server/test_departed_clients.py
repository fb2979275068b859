"""An HTTP request ends if its client closes its end while the request waits."""

from __future__ import annotations

import json
import socket
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.e2e.cluster import until
from tests.server.serving import Running, serving


def send_and_half_close(running: Running, method: str, path: str, body: object) -> HTTPConnection:
    client = HTTPConnection(*running.address("http"), timeout=10)
    client.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
    until(lambda: running.call(lambda server: len(server.node.clients) == 2), "its session")
    client.sock.shutdown(socket.SHUT_WR)
    return client


@pytest.mark.parametrize("size", [4, 100_000])  # a long body can make uvicorn pause reading
def test_a_held_write_of_a_client_that_has_left_ends_unrun(tmp_path: Path, size: int) -> None:
    with serving(tmp_path, http_port=0) as running, running.connect() as admin:
        admin.ask(b"CLIENT", b"PAUSE", b"100000", b"WRITE")
        body = {"value": "A" * size}
        with closing(send_and_half_close(running, "PUT", "/v1/kv/k", body)) as client:
            admin.ask(b"CLIENT", b"UNPAUSE")
            assert json.load(client.getresponse())["error"]["code"] == "ended"
            assert client.sock.recv(1) == b""
        assert admin.ask(b"EXISTS", b"k") == 0


def test_commands_that_are_cut_short_are_not_reported_as_refused(tmp_path: Path) -> None:
    body = {"commands": [["INCR", "n"], ["BLPOP", "list", 0]]}
    with serving(tmp_path, http_port=0) as running, running.connect() as admin:
        admin.ask(b"PING")
        with closing(send_and_half_close(running, "POST", "/v1/command", body)) as client:
            assert b"outcome_unknown" in client.getresponse().read()
        assert admin.ask(b"GET", b"n") == b"1"
