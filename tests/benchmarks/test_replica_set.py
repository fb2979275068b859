"""A primary and its replicas are ready when they say so, and are stopped."""

from __future__ import annotations

import os
import socket

import pytest

from benchmarks.kit import replica_set
from marram.errors import Error
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow


def servers_in(directory, replicas):
    return replica_set.replica_set(str(directory), "memory", "none", replicas, replica_set.Level())


def test_a_set_is_ready_when_its_replica_has_what_the_primary_has(tmp_path):
    with servers_in(tmp_path, 1) as servers:
        (replica,) = servers.replicas
        assert replica.ask(b"GET", b"ready") == b"1"
        servers.primary.ask(b"SET", b"more", b"2")
        servers.wait_caught_up()
        assert replica.info()["slave_repl_offset"] == servers.primary.info()["master_repl_offset"]
    for member in (servers.primary, replica):
        with pytest.raises(ProcessLookupError):
            os.kill(member.running.pid, 0)


def test_a_replica_that_does_not_catch_up_is_an_error(tmp_path, monkeypatch):
    with servers_in(tmp_path, 1) as servers, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        servers.replicas[0].ask(b"REPLICAOF", b"127.0.0.1", b"%d" % closed.getsockname()[1])
        until(lambda: not servers.primary.info()["min_acks_good_replicas"], "the link's end")
        servers.primary.ask(b"SET", b"more", b"2")
        monkeypatch.setattr(replica_set, "CATCH_UP_S", 0.05)
        with pytest.raises(Error, match="0 of 1 replicas"):
            servers.wait_admitted(1)
        with pytest.raises(Error, match=r"a replica is at \d+ of \d+, its link is"):
            servers.wait_caught_up()
