"""GET /v1/shards, and commands that are relayed to a shard."""

from __future__ import annotations

import asyncio
import json
import socket
import ssl
from base64 import b64encode
from collections import deque
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from marram.foundation.coding.slots import NO_SLOTS
from marram.foundation.protocol.replies import OK
from marram.server.config import OFF
from marram.server.listeners.http.shards import _relay
from marram.server.listeners.refused import Refused
from marram.server.node.features.definitions import Versioning
from marram.server.raft.descriptions import GroupMember, ShardMembers
from marram.server.sharding.exchange import Exchange
from tests.server.serving import DEADLINE_S, Client, Running, serving
from tests.server.test_tls import Office
from tests.server.two_shards import two_shards
from tests.system.e2e.cluster import until

EVE = {"Authorization": f"Basic {b64encode(b'eve:secret').decode()}"}


def send(
    to: Running,
    path: str,
    command: str = "",
    headers: dict[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
) -> tuple[int, Any]:
    """POST a command, or GET without one. Return the response's status and JSON."""
    host, port = to.address("http")
    connection = (
        HTTPSConnection(host, port, timeout=DEADLINE_S, context=tls)
        if tls
        else HTTPConnection(host, port, timeout=DEADLINE_S)
    )
    with closing(connection):
        body = json.dumps({"command": command.split()}) if command else None
        headers = {"Content-Type": "application/json", **(headers or {})}
        connection.request("POST" if command else "GET", path, body, headers)
        response = connection.getresponse()
        return response.status, json.load(response)


def set_a_key(client: Client) -> str:
    """Set a key of the client's shard to "v", and return it. A shard's slots differ in each run."""
    return next(str(n) for n in range(1000) if client.ask(b"SET", b"%d" % n, b"v") == OK)


def test_a_single_server_has_no_shards_and_relays_nothing(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running:
        assert send(running, "/v1/shards") == (200, {"shards": []})
        at = running.server.addresses["http"]
        assert send(running, f"/v1/shards/{at}/command", "PING")[0] == 404
        assert send(running, f"/v1/nodes/{at}/stats")[0] == 404


@pytest.mark.slow
def test_a_shard_runs_relayed_commands_with_its_own_permissions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with two_shards(tmp_path) as (first, second), first.connect() as one, second.connect() as other:
        at, there = first.server.addresses["http"], second.server.addresses["http"]
        assert one.ask(*b"ACL SETUSER eve on >secret ~* +@all".split()) == OK
        # From here on the shards differ, as they do while a change is on its way.
        monkeypatch.setattr(Exchange, "sync", lambda *_: None)
        second.call(lambda it: it.node.users.change("eve", ["-@all", "+@read"], Versioning()))
        key = set_a_key(other)
        own, far = send(first, "/v1/shards")[1]["shards"]
        assert (own["is_own"], own["http"]) == (True, [at])
        assert (far["is_own"], far["http"]) == (False, [there])
        path, get, put = f"/v1/shards/{far['id']}/command", f"GET {key}", f"SET {key} new"
        assert send(first, path, put, EVE)[0] == 403
        assert send(first, path, put, {"Origin": "null"})[0] == 403
        assert send(first, path, put, {"Content-Type": "text/plain"})[0] == 415
        assert send(first, path, get, EVE) == (200, {"reply": "v"})
        assert send(first, path, put) == (200, {"reply": "OK"})
        assert other.ask(b"GET", key.encode()) == b"new"
        stats = f"/v1/nodes/{json.loads(other.ask(b'CLUSTER', b'STATUS'))['node']}/stats"
        assert send(first, stats)[1]["server"]["announced"]["http"] == there
        assert send(first, stats, headers=EVE)[0] == 403
        second.call(lambda it: it.node.users.change("eve", ["off"], Versioning()))
        status, refused = send(first, path, get, EVE)
        assert status == 403
        assert far["id"][:8] in refused["error"]["message"]


@pytest.mark.slow
def test_a_minimum_position_is_that_of_the_other_shard(tmp_path: Path) -> None:
    with two_shards(tmp_path) as (first, second), second.connect() as other:
        key = set_a_key(other)
        while second.server.store.committed <= first.server.store.committed + 10:
            other.ask(b"SET", key.encode(), b"v")
        store = second.server.store
        shard = send(first, "/v1/shards")[1]["shards"][1]["id"]
        path = f"/v1/shards/{shard}/command"
        for ahead, status in ((0, 200), (1000, 504)):
            position = f"{store.epoch}-{store.committed + ahead}@{shard[:12]}"
            headers = {"X-Marram-Min-Position": position, "X-Marram-Wait-Ms": "1"}
            assert send(first, path, f"GET {key}", headers)[0] == status


def test_a_request_goes_to_the_first_node_that_accepts_and_to_no_other() -> None:
    reached: list[int] = []

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        reached.append(writer.get_extra_info("sockname")[1])
        await reader.readuntil(b"{}")
        writer.close()

    async def relay(deaf_port: int) -> None:
        async with (
            await asyncio.start_server(hang_up, "127.0.0.1", 0) as second,
            await asyncio.start_server(hang_up, "127.0.0.1", 0) as third,
        ):
            ports = [deaf_port, *(each.sockets[0].getsockname()[1] for each in (second, third))]
            members = [
                GroupMember("", "", 0, f"http=127.0.0.1:{port}", "voter", False, True)
                for port in ports
            ]
            with pytest.raises(Refused, match="may or may not have run"):
                await _relay(ShardMembers(b"shard", NO_SLOTS, members), [], deque([b"{}"]), None)
            assert reached == [ports[1]]

    with socket.socket() as deaf:  # it has a port, and does not listen
        deaf.bind(("127.0.0.1", 0))
        asyncio.run(relay(deaf.getsockname()[1]))


def test_the_relay_gives_asyncio_no_empty_chunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """From Python 3.12 on, that would keep a core busy until the answer came."""
    reader, writer = Mock(readuntil=AsyncMock(side_effect=EOFError)), Mock()
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(return_value=(reader, writer)))
    members = [GroupMember("", "", 0, "http=127.0.0.1:1", "voter", False, True)]
    with pytest.raises(Refused, match="may or may not have run"):
        asyncio.run(_relay(ShardMembers(b"s", NO_SLOTS, members), [], deque([b"{}", b""]), None))
    assert writer.writelines.call_args.args[0][1:] == [b"{}"]


@pytest.mark.slow
def test_a_redirect_to_a_shard_without_http_says_so(tmp_path: Path) -> None:
    with two_shards(tmp_path, second_http_port=OFF) as (first, second), second.connect() as other:
        key = set_a_key(other)
        message = send(first, "/v1/command", f"GET {key}")[1]["error"]["message"]
        assert message.endswith("no http address is known of the server that does")


@pytest.mark.slow
def test_commands_are_relayed_with_tls(tmp_path: Path) -> None:
    office = Office(tmp_path)
    own = office.issue("server")
    files = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_client_ca": office.ca}
    context = ssl.create_default_context(cafile=office.ca)
    context.load_cert_chain(own["cert"], own["key"])
    with serving(tmp_path, http_port=0, frame_port=0, cluster="new", **files) as running:

        def listed() -> Any:
            return send(running, "/v1/shards", tls=context)[1]["shards"]

        (shard,) = until(listed, "the shard to have its slots")
        relayed = send(running, f"/v1/shards/{shard['id']}/command", "PING", tls=context)
        assert relayed == (200, {"reply": "PONG"})
