"""Logins and requests that must fail, on each port of a real server."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import marram
from marram.cluster.encoding import encode_hello
from marram.cluster.replication.credentials import Handshake
from marram.errors import ServerError
from marram.foundation.protocol.frames import Op, encode_request
from marram.foundation.protocol.replies import OK
from marram.server.app import Server
from marram.server.node.features.guesses import FREE_GUESSES
from tests.polling import DEADLINE_S, until
from tests.server.serving import Running, serving


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    with serving(tmp_path, http_port=0) as running:
        yield running


def basic(login: str) -> str:
    return f"Basic {b64encode(login.encode()).decode()}"


def status_of_put(running: Running, headers: dict[str, str]) -> int:
    with closing(running.connect_http(DEADLINE_S)) as connection:
        headers = {"Content-Type": "application/json", **headers}
        connection.request("PUT", "/v1/kv/k", '{"value": ""}', headers)
        return connection.getresponse().status


def test_a_login_that_fails_does_not_become_default(running: Running) -> None:
    with running.connect() as admin, running.connect() as client:
        admin.ask(b"ACL", b"SETUSER", b"worker", b"on", b">secret", b"+@all")
        for header in (basic("deleted:secret"), basic("worker:"), "Basic ?", "worker:secret"):
            assert status_of_put(running, {"Authorization": header}) == 401, header
        url = "marram://worker:@{}:{}".format(*running.address())
        with pytest.raises(ServerError, match="WRONGPASS"), marram.connect(url) as db:
            db.put(b"k", b"")
        client.send(b"AUTH worker wrong\r\nSET k v\r\n")
        assert [reply.code for reply in client.replies(2)] == ["WRONGPASS", "NOAUTH"]
        assert admin.ask(b"DBSIZE") == 0
        admin.ask(b"ACL", b"SETUSER", b"worker", b"nopass")
        with pytest.raises(ServerError, match="NOPERM"), marram.connect(url) as db:
            db.put(b"k", b"")


def test_a_proxys_login_is_refused_with_the_way_out(running: Running) -> None:
    for header in (basic("ada:secret"), "Negotiate abc"):
        with closing(running.connect_http(DEADLINE_S)) as connection:
            connection.request("GET", "/v1/kv/k", headers={"Authorization": header})
            assert b"let the proxy remove Authorization" in connection.getresponse().read()


def test_an_unknown_header_of_marrams_is_refused(running: Running) -> None:
    assert status_of_put(running, {"X-Marram-Ack": "1"}) == 400
    with running.connect() as client:
        assert client.ask(b"DBSIZE") == 0


def test_no_write_runs_behind_a_refused_multi(running: Running) -> None:
    with running.connect() as admin, running.connect() as client:
        admin.ask(b"ACL", b"SETUSER", b"ann", b"on", b">pw", b"~*", b"+@all", b"-multi")
        client.ask(b"AUTH", b"ann", b"pw")
        client.send(b"MULTI\r\nSET k v\r\nEXEC\r\n")
        assert [reply.code for reply in client.replies(3)] == ["NOPERM", "NOPERM", "EXECABORT"]
        assert admin.ask(b"DBSIZE") == 0


def test_failed_logins_hold_up_new_credentials_on_every_port(tmp_path: Path) -> None:
    grpc = pytest.importorskip("grpc")
    from marram.grpc import KVStub, marram_pb2

    now_ns = [0]

    def waiting(server: Server) -> int:
        return len(server.node.logins.guesses._debts["127.0.0.1"].waiting)

    ports = {"http_port": 0, "grpc_port": 0, "frame_port": 0}
    with (
        serving(tmp_path, password="known", **ports) as running,
        running.connect() as admin,
        running.connect() as client,
        running.connect("frame") as link,
        closing(running.connect_http(DEADLINE_S)) as http,
        grpc.insecure_channel("{}:{}".format(*running.address("grpc"))) as channel,
    ):
        running.server.node.logins.guesses._monotonic_ns = lambda: now_ns[0]
        admin.ask(b"AUTH", b"known")
        admin.ask(b"ACL", b"SETUSER", b"ann", b"on", b">new", b"~*", b"+@all")
        for n in range(FREE_GUESSES):
            assert status_of_put(running, {"Authorization": f"Bearer guess{n}"}) == 401
        client.command(b"AUTH", b"ann", b"new")
        http.request("GET", "/v1/kv/k", headers={"Authorization": basic("ann:new")})
        until(lambda: running.call(waiting) == 2, "both logins to wait")
        request, login = marram_pb2.PutRequest(key=b"k"), [("authorization", basic("ann:new"))]
        with pytest.raises(grpc.RpcError) as refused:
            KVStub(channel).Put(request, metadata=login)
        assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
        hello = encode_hello(Handshake(bytes(20)).hello(bytes(16)))
        link.send(encode_request(Op.REPLICATE, b"", hello))
        assert link.socket.recv(1) == b""
        assert status_of_put(running, {"Authorization": "Bearer known"}) == 200
        now_ns[0] += 100_000_000
        assert (client.reply(), http.getresponse().status) == (OK, 200)
        KVStub(channel).Put(request, metadata=login)


def test_a_host_whose_replica_has_logged_in_is_not_held_up(tmp_path: Path) -> None:
    with serving(tmp_path / "a", password="pw", frame_port=0) as primary:
        upstream = "{}:{}".format(*primary.address("frame"))
        with serving(tmp_path / "b", password="pw", replica_of=upstream):
            accepted = primary.server.node.logins.guesses._accepted
            until(lambda: ("127.0.0.1", b"link") in accepted, "the replica's proof")
