"""A follower forwards what a leader of the last release can answer, and redirects the rest."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

from marram.api.client.url import Target
from marram.cli.cluster.status import reply_of
from tests.system.e2e.cluster import until
from tests.system.e2e.nodes import Nodes
from tests.system.upgrade.releases import NEW, released


def test_a_new_follower_redirects_keys_to_an_old_leader_and_forwards_ranges(tmp_path: Path) -> None:
    def request(method: str, path: str, body: str | None = None) -> HTTPResponse:
        web.request(method, path, body, {"Content-Type": "application/json"})
        return web.getresponse()

    with Nodes(tmp_path) as nodes:
        nodes.serve("a", "--cluster", "new", "--http-port", "0", **released().program)
        nodes.serve("b", "--cluster", nodes.contact("a"), "--http-port", "0", **NEW.program)
        leader, port = Target(*nodes.address("a")), nodes.servers["b"].ports["http"]
        reply_of(leader, b"SET", b"k", b"v")
        with closing(HTTPConnection(leader.host, port, timeout=20)) as web:
            until(lambda: json.load(request("GET", "/v1/kv")).get("items"), "a forwarded scan")
            for method, body in ("PUT", '{"value": ""}'), ("DELETE", None), ("GET", None):
                assert json.load(request(method, "/v1/kv/k", body))["error"]["code"] == "not_leader"
            assert reply_of(leader, b"GET", b"k") == b"v"
            with request("GET", "/v1/watch") as feed:
                reply_of(leader, b"SET", b"later", b"v")
                while b"later" not in (line := next(feed)):
                    # The last release refuses a position with a mark.
                    assert b"~" not in line
