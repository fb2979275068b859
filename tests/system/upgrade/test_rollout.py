"""A rollout waits for an upgraded voter that is behind, also under a leader of the last release."""

from __future__ import annotations

import http.client
import socket
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from marram.lab.prove import relay
from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group
from tests.system.e2e.process import ServerProcess
from tests.system.upgrade.releases import NEW, released

pytestmark = pytest.mark.timeout(300)

_PASSED_BYTES = 2 << 20


class _Rationed:
    """A relay's socket, which sends its first _PASSED_BYTES, and the rest once `is_free` is set."""

    def __init__(self, sock: socket.socket, is_free: threading.Event) -> None:
        self._socket = sock
        self._is_free = is_free
        self._sent_bytes = 0

    def sendall(self, data: bytes) -> None:
        self._sent_bytes += len(data)
        if self._sent_bytes > _PASSED_BYTES:
            self._is_free.wait()
        self._socket.sendall(data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)


def why_not_ready(server: ServerProcess, query: str = "") -> str:
    with closing(http.client.HTTPConnection("127.0.0.1", server.ports["http"], timeout=20)) as web:
        web.request("GET", f"/readyz?{query}")
        response = web.getresponse()
        return "" if response.status == 200 else response.read().decode()


def test_a_voter_that_is_behind_is_unready_and_its_old_leader_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    group, is_free, pair = Group(tmp_path, "--http-port", "0"), threading.Event(), relay._Pair
    group.program = released().program
    with group:
        leader = group.leader()
        name = next(each for each in NAMES if each != leader)
        group.servers[name].stop()
        for number in range(60):
            assert group.ask(leader, b"SET", b"%d" % number, bytes(100_000)) == b"OK"
        monkeypatch.setattr(relay, "_Pair", lambda near, far: pair(_Rationed(near, is_free), far))
        group.program = NEW.program
        try:
            group.start(name)
            voter = group.servers[name]
            until(lambda: b"db0" in group.ask(name, b"INFO"), "the first values")
            until(lambda: "catching up" in why_not_ready(voter, "reads=true"), "/readyz to say so")
            until(lambda: "catching up" in str(group.status()), "the leader to say so")
            assert not why_not_ready(group.servers[leader])
        finally:
            is_free.set()
        until(lambda: not why_not_ready(voter) and group.status()["healthy"], "it to catch up")
