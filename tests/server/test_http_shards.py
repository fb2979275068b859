"""GET /v1/shards, and commands that are relayed to a shard."""

from __future__ import annotations

import json
import ssl
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK
from tests.e2e.cluster import until
from tests.server.serving import DEADLINE_S, Running, serving
from tests.server.test_tls import Office
from tests.server.two_shards import two_shards

EVE = {"Authorization": f"Basic {b64encode(b'eve:secret').decode()}"}


def send(
    to: Running, path: str, command: str = "", headers: dict[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
) -> tuple[int, Any]:  # fmt: skip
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


def test_a_single_server_has_no_shards_and_relays_nothing(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running:
        assert send(running, "/v1/shards") == (200, {"shards": []})
        at = running.server.addresses["http"]
        assert send(running, f"/v1/shards/{at}/command", "PING")[0] == 404


@pytest.mark.slow
def test_a_shard_runs_relayed_commands_with_its_own_permissions(tmp_path: Path) -> None:
    with two_shards(tmp_path) as (first, second), first.connect() as one, second.connect() as other:
        at, there = first.server.addresses["http"], second.server.addresses["http"]
        assert one.ask(*b"ACL SETUSER eve on >secret ~* +@all".split()) == OK
        assert other.ask(*b"ACL SETUSER eve on >secret ~* +@read".split()) == OK
        key = next(key for key in "abcdefgh" if other.ask(b"SET", key.encode(), b"v") == OK)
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
        other.ask(b"ACL", b"SETUSER", b"eve", b"off")
        status, refused = send(first, path, get, EVE)
        assert status == 403
        assert far["id"][:8] in refused["error"]["message"]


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
