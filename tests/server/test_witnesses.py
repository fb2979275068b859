"""A primary restarts with an empty disk: what its clients, its proxy and its operator see."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from shutil import copytree, ignore_patterns
from unittest.mock import patch

import pytest

import marram
from marram.foundation.protocol.frames import Op, Status
from marram.foundation.protocol.replies import OK
from tests.polling import until
from tests.server import http2_client as h2
from tests.server.serving import DEADLINE_S, Running
from tests.server.test_bucket import ask
from tests.server.test_frames import Frames
from tests.server.test_http import Web
from tests.server.test_replication import Servers, caught_up

pytestmark = pytest.mark.slow

UNAVAILABLE = 14


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with closing(Servers(tmp_path)) as made:
        yield made


def url_of(*servers: Running) -> str:
    return "marram://" + ",".join("{}:{}".format(*each.address()) for each in servers)


def test_it_serves_by_no_protocol_and_handles_find_the_promoted_replica(servers: Servers) -> None:
    old = servers.start("old")
    replica = servers.start("replica", old)
    assert ask(old, b"SET", b"k", b"v") == OK
    caught_up(old, replica)
    port = old.address("frame")[1]
    old.stop()
    primary = servers.start("new", frame_port=port, http_port=0, grpc_port=0)
    # Don't poll as a client: the primary closes its connections when it stops serving.
    until(lambda: primary.call(lambda it: it.node.replication.witnesses.stop))
    assert "serves nothing" in ask(primary, b"GET", b"k").text

    assert ask(primary, b"SET", b"k", b"lost").code == "MASTERDOWN"
    with Web(primary) as web:
        for path in ("/v1/kv/k", "/readyz", "/readyz?reads=true", "/readyz?leader=true&reads=true"):
            assert web.ask("GET", path).status == 503, path
        assert web.ask("PUT", "/v1/kv/k", {"value": "lost"}).status == 503
        assert web.ask("GET", "/livez").status == 200, "a supervisor must not restart it"
    with Frames(primary) as frames:
        for op in (Op.GET, Op.PUT):
            frames.send(op, b"k")
            assert frames.reply().status is Status.ERROR
    grpc = h2.Client(primary.address("grpc"))
    with closing(grpc.socket):
        for path in (h2.GET, h2.PUT):
            assert grpc.call(path, h2.message(b"\x0a\x01k")).status == UNAVAILABLE

    with marram.connect(url_of(primary, replica)) as db:
        assert db.get(b"k") == b"v"
        assert ask(replica, b"REPLICAOF", b"NO", b"ONE") == OK
        db.put(b"next", b"v")
    host, port = replica.address("frame")
    assert ask(primary, b"REPLICAOF", host.encode(), b"%d" % port) == OK
    until(lambda: ask(primary, b"MGET", b"k", b"next") == [b"v", b"v"])


def test_a_primary_on_a_snapshot_answers_no_client_before_its_replica(
    servers: Servers, tmp_path: Path
) -> None:
    old = servers.start("old")
    replica = servers.start("replica", old)
    caught_up(old, replica)
    port, directory = old.address("frame")[1], Path(old.server.directory)
    until((directory / "witnesses").exists)
    old.stop()
    copytree(directory, tmp_path / "snapshot" / directory.name, ignore=ignore_patterns("*.sock"))
    old = servers.start("old", frame_port=port)
    assert ask(old, b"SET", b"k", b"v") == OK
    caught_up(old, replica)
    old.stop()
    with patch("marram.server.replication.witnesses.HOLD_S", DEADLINE_S):
        primary = servers.start("snapshot", frame_port=port)
    assert ask(primary, b"GET", b"k").code == "MASTERDOWN"
