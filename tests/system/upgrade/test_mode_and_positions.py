"""An upgrade keeps the cluster mode, and gives the last release no position with a mark."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from marram.api.client.url import Target
from marram.cli.cluster.status import reply_of
from tests.system.e2e.cluster import until
from tests.system.e2e.nodes import Nodes
from tests.system.upgrade.releases import NEW, Release, released


def test_the_mode_is_stored_and_marks_begin_after_the_last_upgrade(tmp_path: Path) -> None:
    def start(name: str, release: Release, *options: str) -> None:
        if name in nodes.servers:
            assert nodes.servers[name].stop()[0] == 0
        joins = "new" if name == "a" else nodes.contact("a")
        nodes.serve(name, "--cluster", joins, "--http-port", "0", *options, **release.program)

    def write_to_both() -> None:
        # A node is ready before it is elected, and refuses WAIT until then.
        until(lambda: reply_of(leader, b"ROLE")[0] == b"master", "the election")
        until(lambda: reply_of(leader, b"WAIT", b"1", b"100") == 1, "the follower")
        reply_of(leader, b"SET", b"k", b"v")

    def event_id() -> bytes:
        with closing(
            HTTPConnection(leader.host, nodes.servers["a"].ports["http"], timeout=20)
        ) as web:
            web.request("GET", "/v1/watch")
            return next(line for line in web.getresponse() if line.startswith(b"id: "))

    with Nodes(tmp_path) as nodes:
        for name in "ab":
            start(name, released(), "--cluster-mode", "disabled")
        leader = Target(*nodes.address("a"))
        write_to_both()
        start("a", NEW, "--cluster-mode", "disabled")
        write_to_both()
        assert b"~" not in event_id()
        start("b", NEW)
        until(lambda: b"~" in event_id(), "marks")
        follower = Target(*nodes.address("b"))

        def mode() -> object:
            return reply_of(follower, b"CONFIG", b"GET", b"cluster-mode")

        until(lambda: mode() == {b"cluster-mode": b"disabled"}, "the stored mode")
