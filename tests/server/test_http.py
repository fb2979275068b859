"""HTTP + JSON over real sockets: every status, keys as bytes, pages, batches, who is let in."""

from __future__ import annotations

import base64
import json
import logging
import random
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from marram.foundation.protocol.replies import OK
from marram.server.listeners.http.replies import JsonResponse
from tests.server.serving import GatedEnv, Running, serving
from tests.system.e2e.cluster import until

JSON = {"Content-Type": "application/json"}


@dataclass
class Answer:
    """One response. body: parsed where it is JSON."""

    status: int
    headers: dict[str, str]
    raw: bytes

    @property
    def body(self) -> Any:
        return json.loads(self.raw)

    @property
    def code(self) -> str:
        return str(self.body["error"]["code"])


class Web:
    """A keep-alive connection to the HTTP listener."""

    def __init__(self, running: Running) -> None:
        self.running = running
        self._connection = running.connect_http(timeout_s=20)

    def __enter__(self) -> Web:
        return self

    def __exit__(self, *about: object) -> None:
        self._connection.close()

    def ask(
        self,
        method: str,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> Answer:
        """One request; body: JSON values, or bytes as they are."""
        given = dict(headers or {})
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
        if body is not None:
            given = {**JSON, **given}
        self._connection.putrequest(method, path, skip_host="Host" in given)
        for name, value in given.items():
            self._connection.putheader(name, value)
        if body is not None and "Content-Length" not in given:
            self._connection.putheader("Content-Length", str(len(body)))
        self._connection.endheaders(body)
        response = self._connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        return Answer(response.status, names, response.read())

    def put(self, key: str, value: bytes, **members: Any) -> Answer:
        """Store a value."""
        text = base64.b64encode(value).decode()
        return self.ask("PUT", f"/v1/kv/{key}", {"value": text, **members})


@pytest.fixture(params=["uvloop", "asyncio"])
def web(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Web]:
    with serving(tmp_path, loop=request.param, http_port=0) as running, Web(running) as one:
        yield one


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with serving(tmp_path_factory.mktemp("shared"), http_port=0) as running:
        yield running


@pytest.fixture
def quick(shared: Running) -> Iterator[Web]:
    """An empty store, on the same server for all."""
    with shared.connect() as resp, Web(shared) as one:
        assert resp.ask(b"FLUSHALL") == OK
        yield one


def raw(running: Running, data: bytes) -> bytes:
    """What the listener answers to bytes, up to its closing the connection."""
    with running.connect("http") as client:
        client.send(data)
        return client.rest()


# -- the documented answers ------------------------------------------------------------------------


def test_a_short_response_is_sent_in_one_write(shared: Running) -> None:
    with Web(shared) as web:
        assert web.put("k", bytes(10_000)).status == 200
        (listener,), port = shared.server._request_listeners, web._connection.sock.getsockname()[1]
        (own,) = [
            each for each in list(listener.server_state.connections) if each.client[1] == port
        ]
        own.transport = Mock(wraps=own.transport)
        for method, path in product(("GET", "HEAD"), ("/v1/kv/k", "/v1/kv/none", "/none")):
            own.transport.reset_mock()
            answer = web.ask(method, path)
            (write,) = own.transport.write.call_args_list
            assert write.args[0].endswith(b"\r\n\r\n" + answer.raw)


def test_a_short_response_waits_until_earlier_ones_are_read(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running, running.connect("http") as client:
        (listener,) = running.server._request_listeners
        (own,) = until(lambda: list(listener.server_state.connections))
        running.call(lambda _: own.pause_writing())
        client.send(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        until(lambda: own.cycle)
        assert not running.call(lambda _: own.cycle.response_started)
        running.call(lambda _: own.resume_writing())
        assert client.read(15) == b"HTTP/1.1 200 OK"


def test_a_connection_is_closed_once_it_has_been_idle_for_too_long(tmp_path: Path) -> None:
    options = {"http_keepalive_s": 1000, "http_request_timeout_s": 100}
    with serving(tmp_path, http_port=0, **options) as running, Web(running) as web:
        (listener,) = running.server._request_listeners
        for _ in range(2):
            assert web.ask("GET", "/livez").status == 200
            running.call(lambda _: [listener.tick() for _ in range(900)])
        running.call(lambda _: [listener.tick() for _ in range(101)])
        assert web._connection.sock.recv(1) == b""


def test_a_header_of_a_response_cannot_begin_another_one() -> None:
    with pytest.raises(ValueError, match="control character"):
        JsonResponse({}, headers={"X-Marram-Primary": "a\r\nSet-Cookie: b"})


def test_a_slash_at_the_end_of_a_path_is_redirected_away(quick: Web) -> None:
    answer = quick.ask("GET", "/v1/stats/?a=b", headers={"Host": "localhost"})
    assert (answer.status, answer.headers["location"]) == (307, "http://localhost/v1/stats?a=b")


def test_a_url_that_is_not_escaped_is_refused_with_that_reason(shared: Running) -> None:
    for target in ("/v1/kv?prefix=café", "/v1/kv/café", "/v1/kv/a b"):
        answer = raw(shared, f"GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert answer.startswith(b"HTTP/1.1 400") and b"percent-encoded" in answer


def test_a_request_without_a_body_may_have_the_type_that_aiohttp_gives_it(quick: Web) -> None:
    octets = {"Content-Type": "application/octet-stream"}
    assert quick.ask("POST", "/v1/checkpoint", b"", octets).status == 200
    assert quick.ask("POST", "/v1/checkpoint", b"{}", octets).status == 400
    assert quick.ask("POST", "/v1/checkpoint", b"", {"Content-Type": "text/plain"}).status == 415


def test_an_empty_pair_in_a_query_is_skipped(quick: Web) -> None:
    for target in "/v1/kv?limit=1&", "/v1/kv?&limit=1&&reverse=true", "/v1/health?&":
        assert quick.ask("GET", target).status == 200
    assert quick.ask("GET", "/v1/kv?limit=1&=").status == 400


def test_the_examples_of_the_contract(web: Web) -> None:
    assert web.ask("GET", "/v1/health").body == {"ok": True}
    stored = web.ask("PUT", "/v1/kv/hello", {"value": "d29ybGQ=", "encoding": "base64"})
    assert (stored.status, stored.body) == (200, {"ok": True})
    assert web.ask("GET", "/v1/kv/hello").body == {
        "key": "hello",
        "value": "d29ybGQ=",
        "encoding": "base64",
    }
    assert web.ask("GET", "/v1/kv/hello?encoding=utf-8").body["value"] == "world"
    assert web.ask("DELETE", "/v1/kv/hello").body == {"ok": True}
    assert web.ask("DELETE", "/v1/kv/hello").body == {"ok": True}
    missing = web.ask("GET", "/v1/kv/hello")
    assert (missing.status, missing.code) == (404, "not_found")
    assert web.ask("POST", "/v1/checkpoint").body == {"ok": True}
    assert web.ask("POST", "/v1/checkpoint", {}).body == {"ok": True}
    assert web.ask("GET", "/livez").body == web.ask("GET", "/readyz").body == {"ok": True}
    assert web.ask("GET", "/v1/stats").body["num_keys"] == 0


def test_writes_name_their_position(web: Web) -> None:
    first = web.put("a", b"1").headers["x-marram-position"]
    second = web.ask("POST", "/v1/batch", {"ops": [{"op": "delete", "key": "a"}]})
    epoch, sequence = first.split("-")
    assert second.headers["x-marram-position"] == f"{epoch}-{int(sequence) + 1}"


def test_a_ttl_ends_a_key(web: Web) -> None:
    assert web.put("k", b"v", ttl=1000).status == 200
    with web.running.connect() as resp:
        assert 0 < resp.ask(b"TTL", b"k") <= 1000
        assert web.put("k", b"v", ttl=0.001).status == 200
        while resp.ask(b"EXISTS", b"k"):
            pass
    assert web.ask("GET", "/v1/kv/k").status == 404


def test_the_other_protocols_see_the_same_keys(web: Web) -> None:
    with web.running.connect() as resp:
        resp.ask(b"SET", b"k", b"\0\xff")
        assert base64.b64decode(web.ask("GET", "/v1/kv/k").body["value"]) == b"\0\xff"


def test_head_is_get_without_a_body(quick: Web) -> None:
    quick.put("k", b"v")
    answer = quick.ask("HEAD", "/v1/kv/k")
    assert (answer.status, answer.raw) == (200, b"")
    assert quick.ask("HEAD", "/v1/kv/missing").status == 404


def test_the_longest_key_passes(quick: Web) -> None:
    key = "%FF" * (64 << 10)
    assert quick.put(key, b"v").status == 200
    assert quick.ask("GET", f"/v1/kv/{key}?encoding=utf-8").body["value"] == "v"


def test_large_values_pass_and_may_be_chunked(quick: Web) -> None:
    value = random.Random(1).randbytes(3 << 20)
    assert quick.put("big", value).status == 200
    assert base64.b64decode(quick.ask("GET", "/v1/kv/big").body["value"]) == value
    chunked = (
        b"PUT /v1/kv/c HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b"Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
        b'6\r\n{"valu\r\n9\r\ne": "eA==\r\n2\r\n"}\r\n0\r\n\r\n'
    )
    assert raw(quick.running, chunked).startswith(b"HTTP/1.1 200 ")
    assert quick.ask("GET", "/v1/kv/c").body["value"] == "eA=="


@pytest.mark.parametrize("size_bytes", [0, 3 << 16, (3 << 16) + 1, 1 << 20])
def test_a_long_value_is_the_same_json_by_every_route(quick: Web, size_bytes: int) -> None:
    # Its characters have 1 to 4 bytes, so that some lie across the ends of pieces.
    text = ('a"\né€😀' * (size_bytes // 12)).ljust(size_bytes // 2 + size_bytes % 12, "\\")
    value = text.encode()
    binary = value + b"\xf0\x9f"  # only its end shows that it is not UTF-8
    assert quick.put("t", value).status == quick.put("u", binary).status == 200
    as_text = {"key": "t", "value": text, "encoding": "utf-8"}
    coded = {"key": "u", "value": base64.b64encode(binary).decode(), "encoding": "base64"}
    check = {"command": ["GET", "t"], "reply": text}
    checks = [check, {"command": ["GET", "u"], "reply": {"base64": coded["value"]}}]
    for path, body, expected in (
        ("kv/t?encoding=utf-8", None, as_text),
        ("kv/u", None, coded),
        ("kv?prefix=u", None, {"items": [coded], "cursor": None}),
        ("command", {"command": ["MGET", "t", "u"]}, {"reply": [text, checks[1]["reply"]]}),
        ("command", {"command": ["STRLEN", "t"], "checks": checks}, {"reply": len(value)}),
    ):
        answer = quick.ask("POST" if body else "GET", f"/v1/{path}", body)
        assert answer.raw == json.dumps(expected).encode(), path
        assert answer.headers["content-length"] == str(len(answer.raw))
    assert quick.ask("HEAD", "/v1/kv/u").headers["content-length"] == str(len(json.dumps(coded)))
    assert quick.ask("GET", "/v1/kv/u?encoding=utf-8").code == "bad_request"
    wrong = {"command": ["PING"], "checks": [check | {"reply": text[:-1] + "?"}]}
    assert quick.ask("POST", "/v1/command", wrong).code == "check_failed"


def most_unsent(server: Any) -> int:
    connections = server._request_listeners[0].server_state.connections
    return max(each.transport.get_write_buffer_size() for each in connections)


@pytest.mark.slow
def test_a_long_response_is_never_handed_to_the_socket_whole(web: Web) -> None:
    assert web.put("big", bytes(24 << 20)).status == 200
    request = b"GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n%b\r\n"
    with web.running.connect("http") as client:
        client.send(request % b"" + request % b"Connection: close\r\n")
        until(lambda: web.running.call(most_unsent), "a full socket")
        assert web.running.call(most_unsent) < 1 << 20
        assert client.rest().count(b'"%b"' % base64.b64encode(bytes(24 << 20))) == 2


# -- statuses --------------------------------------------------------------------------------------

BATCH = "/v1/batch"
NO_OPS = b'{"ops": []}'


@pytest.mark.parametrize(
    ("method", "path", "body", "headers", "status", "code"),
    [
        ("GET", "/page", None, {}, 404, "no_such_route"),
        ("GET", "/v1", None, {}, 404, "no_such_route"),
        ("GET", "/v1/kv/a/b", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv/", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv/%", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv/%zz", None, {}, 400, "bad_request"),
        ("GET", "/v1%2Fhealth", None, {}, 404, "no_such_route"),
        ("GET", "/v1/health%0A", None, {}, 404, "no_such_route"),
        ("GET", "/v1/%6bv/a", None, {}, 404, "no_such_route"),
        ("GET", "/v1/kv/missing", None, {}, 404, "not_found"),
        ("GET", "/v1/kv/k?encoding=hex", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv/k?encoding=base64&encoding=utf-8", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv/k?nonsense=1", None, {}, 400, "bad_request"),
        ("GET", "/v1/health?nonsense=1", None, {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k?encoding=utf-8", b'{"value":""}', {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b"", {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b"{", {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b"[" * 100_000, {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b'{"value": NaN}', {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b'{"value": "!"}', {}, 400, "bad_request"),
        ("PUT", "/v1/kv/" + "k" * 65537, b'{"value": ""}', {}, 400, "bad_request"),
        ("PUT", "/v1/kv/k", b'{"value": ""}', {"Content-Type": "text/plain"}, 415, None),
        (
            "PUT",
            "/v1/kv/k",
            b'{"value": ""}',
            {"Content-Type": "application/x-www-form-urlencoded"},
            415,
            "unsupported_media_type",
        ),
        ("POST", BATCH, b'{"ops": 1}', {}, 400, "bad_request"),
        ("POST", BATCH, NO_OPS, {"Content-Type": "multipart/form-data"}, 415, None),
        ("POST", "/v1/checkpoint", b"x", {"Content-Type": "text/plain"}, 415, None),
        ("POST", "/v1/checkpoint", b'{"a": 1}', {}, 400, "bad_request"),
        ("POST", "/v1/kv/k", NO_OPS, {}, 405, "method_not_allowed"),
        ("GET", "/v1/batch", None, {}, 405, "method_not_allowed"),
        ("GET", "/v1/checkpoint", None, {}, 405, "method_not_allowed"),
        ("PATCH", "/v1/kv", None, {}, 405, "method_not_allowed"),
        ("OPTIONS", "/v1/kv/k", None, {"Origin": "https://evil.example"}, 405, None),
        ("GET", "/v1/health", None, {"Host": "evil.example"}, 421, "wrong_host"),
        ("GET", "/v1/health", None, {"Host": "127.0.0.1.evil.example"}, 421, "wrong_host"),
        ("GET", "/livez", None, {"Host": "evil.example"}, 421, "wrong_host"),
        ("GET", "/v1/health", None, {"Host": "a b"}, 400, "bad_request"),
        ("POST", BATCH, NO_OPS, {"Origin": "https://evil.example"}, 403, "cross_site"),
        ("POST", BATCH, NO_OPS, {"Origin": "null"}, 403, "cross_site"),
        ("POST", BATCH, NO_OPS, {"Sec-Fetch-Site": "cross-site"}, 403, "cross_site"),
        ("POST", BATCH, NO_OPS, {"Sec-Fetch-Site": ""}, 403, "cross_site"),
        ("DELETE", "/v1/kv/k", None, {"Sec-Fetch-Site": "same-site"}, 403, "cross_site"),
        ("POST", BATCH, NO_OPS, {"If-Match": "*"}, 412, "check_failed"),
        ("POST", BATCH, NO_OPS, {"If-Match": '"tag"'}, 412, "check_failed"),
        ("POST", "/v1/command", b'{"command": ["PING"]}', {"If-None-Match": "*"}, 412, None),
        ("POST", BATCH, b"", {"Content-Length": "99999999999"}, 413, "body_too_large"),
        ("GET", "/v1/health", None, {"X-Long": "x" * 40_000}, 431, "headers_too_large"),
        ("GET", "/v1/kv/" + "k" * 300_000, None, {}, 414, "url_too_long"),
        ("GET", "/v1/kv?limit=0", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?limit=1001", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?limit=x", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?reverse=maybe", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?cursor=!", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?cursor=YQ", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?prefix=a&prefix_base64=YQ==", None, {}, 400, "bad_request"),
        ("GET", "/v1/kv?prefix_base64=@", None, {}, 400, "bad_request"),
    ],
)
def test_what_is_refused_has_its_status_and_changes_nothing(
    quick: Web,
    method: str,
    path: str,
    body: bytes | None,
    headers: dict[str, str],
    status: int,
    code: str | None,
) -> None:
    before = quick.ask("GET", "/v1/stats").body["position"]
    answer = quick.ask(method, path, body, headers)
    assert answer.status == status
    assert answer.headers["content-type"] == "application/json"
    assert set(answer.body) == {"error"}
    assert answer.body["error"]["message"]
    if code is not None:
        assert answer.code == code
    assert "access-control-allow-origin" not in answer.headers
    with Web(quick.running) as again:
        assert again.ask("GET", "/v1/stats").body["position"] == before


def test_a_415_says_what_to_send(quick: Web) -> None:
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    answer = quick.ask("PUT", "/v1/kv/k", b'{"value":"eA=="}', form)
    assert "'Content-Type: application/json'" in answer.body["error"]["message"]


def test_a_405_names_the_methods_there_are(quick: Web) -> None:
    allowed = quick.ask("POST", "/v1/kv/k").headers["allow"]
    assert set(allowed.split(", ")) == {"GET", "HEAD", "PUT", "DELETE"}


def test_a_body_is_read_to_its_limit_and_no_further(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0, http_max_body_bytes=1000) as running, Web(running) as web:
        fits = b'{"value": ""}' + b" " * (1000 - 13)
        assert web.ask("PUT", "/v1/kv/k", fits).status == 200
        assert web.ask("PUT", "/v1/kv/k", fits + b" ").status == 413
        # Without a length: the server stops reading, whatever the client intends to send.
        with running.connect("http") as client:
            client.send(
                b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
                b"Transfer-Encoding: chunked\r\n\r\n" + b"100\r\n" + b" " * 256 + b"\r\n"
            )
            client.send((b"100\r\n" + b" " * 256 + b"\r\n") * 4)
            assert client.read(12) == b"HTTP/1.1 413"
            client.rest()


@pytest.mark.parametrize(
    "request_",
    [
        b"NONSENSE\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00",
        b"GET /v1/health HTTP/1.1\r\nHost: a\r\nHost: b\r\nConnection: close\r\n\r\n",
        b"GET /v1/health HTTP/1.1\r\nConnection: close\r\n\r\n",
        b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\nBad Header : x\r\n\r\n",
        b"GET /v1/kv/\xff HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n"
        b"Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n"
        b"Content-Length: 2\r\n\r\nxx",
        b"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: +1\r\n\r\nx",
        b"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b"Transfer-Encoding: chunked\r\n\r\nzz\r\n",
    ],
)
def test_what_is_not_http_gets_a_400_and_the_connection_ends(quick: Web, request_: bytes) -> None:
    answer = raw(quick.running, request_)
    assert answer.startswith(b"HTTP/1.1 400 ")
    assert b'"code": "bad_request"' in answer
    assert quick.ask("GET", "/v1/health").status == 200


def test_too_many_headers_are_refused(quick: Web) -> None:
    headers = b"".join(b"X-%d: 1\r\n" % n for n in range(101))
    answer = raw(quick.running, b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\n" + headers)
    assert answer.startswith(b"HTTP/1.1 431 ")


def test_a_header_that_never_ends_is_refused_at_the_limit(web: Web) -> None:
    start = b"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\n"
    chunked = b"Content-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n"
    for request, size in (
        (start + b"Cookie: ", 34 << 10),
        (start + b"X", 34 << 10),
        (start + chunked + b"0\r\nTrailer: ", 1 << 20),
    ):
        assert raw(web.running, request + b"a" * size).startswith(b"HTTP/1.1 431 "), request
    nearly = {"Cookie": "a" * (31 << 10)}
    assert web.ask("GET", "/v1/kv/" + "k" * 60_000, headers=nearly).code == "not_found"


def test_garbage_ends_only_its_own_connection(quick: Web) -> None:
    draw = random.Random(11)
    for size in (1, 10, 1000, 100_000):
        for _ in range(5):
            with quick.running.connect("http") as bad:
                bad.send(draw.randbytes(size) + b"\r\n\r\n")
            assert quick.ask("GET", "/v1/health").status == 200


@pytest.mark.parametrize(
    "beginning",
    [
        b"",
        b"GET /v1/health HT",
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b'Content-Length: 13\r\n\r\n{"val',
    ],
)
def test_a_request_that_does_not_arrive_ends_its_connection(
    tmp_path: Path, beginning: bytes
) -> None:
    with serving(tmp_path, http_port=0, http_request_timeout_s=30) as running:
        with running.connect("http") as slow, Web(running) as good:
            slow.send(beginning)
            assert good.ask("GET", "/v1/health").status == 200

            def ticks(count: int) -> None:
                for _ in range(count):
                    running.call(lambda server: server._request_listeners[0].tick())

            ticks(30)
            slow.send(b"" if not beginning else b"T" if b"\r\n" not in beginning else b"u")
            assert good.ask("GET", "/v1/health").status == 200
            assert slow.nothing_came()
            ticks(2)
            assert slow.rest()[:12] in (b"", b"HTTP/1.1 408")
        with Web(running) as web:
            assert web.ask("GET", "/v1/kv/k").status == 404


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        ("/v1/kv/k", {}, 413),
        ("/v1/kv/k", {"Connection": "close"}, 413),
        ("/v1/kv/k", {"Connection": "close", "Authorization": "Bearer wrong"}, 401),
        ("/v1/kv/k", {"Content-Type": "text/plain"}, 415),
        ("/v1/kv/" + "k" * 300_000, {}, 414),
    ],
)
def test_who_is_refused_while_sending_can_read_why(
    tmp_path: Path, loop: str, path: str, headers: dict[str, str], status: int
) -> None:
    options = {"password": "right", "http_max_body_bytes": 1000, "loop": loop}
    right = {"Authorization": "Bearer right"}
    with serving(tmp_path, http_port=0, **options) as running, Web(running) as web:
        assert web.ask("PUT", path, bytes(30 << 20), {**right, **headers}).status == status


def test_the_rest_of_a_refused_request_has_its_time(tmp_path: Path) -> None:
    with (
        serving(tmp_path, http_port=0, http_request_timeout_s=5) as running,
        running.connect("http") as client,
    ):
        head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n"
        client.send(head + b"Content-Type: application/json\r\n\r\n")
        assert client.read(12) == b"HTTP/1.1 413"
        for _ in range(6):
            client.send(bytes(100_000))
            running.call(lambda server: server._request_listeners[0].tick())
        client.rest()
        assert (
            running.call(lambda server: len(server._request_listeners[0].server_state.connections))
            == 0
        )


@pytest.mark.slow
def test_an_answer_that_is_not_taken_ends_its_connection(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0, http_request_timeout_s=5) as running, Web(running) as web:
        assert web.put("k", bytes(20 << 20)).status == 200
        with running.connect("http") as idler:
            idler.send(b"GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n" * 3)
            assert idler.read(12) == b"HTTP/1.1 200"
            until(lambda: running.call(is_cut_off), "the end of the connection")
            assert len(idler.rest()) < 20 << 20


def is_cut_off(server: Any) -> bool:
    """Let a second pass; return whether that has ended a connection with unsent output."""
    listener = server._request_listeners[0]
    full = [c for c in listener.server_state.connections if c.transport.get_write_buffer_size()]
    for connection in full:
        connection.tick()
    return any(connection.transport.is_closing() for connection in full)


def test_a_slow_reader_of_a_long_answer_is_not_cut_off(tmp_path: Path) -> None:
    def goes_on(server: Any) -> bool:
        """Let 9 seconds pass, in each of which it reads just as much as is then written."""
        connections = server._request_listeners[0].server_state.connections
        paused = [each for each in connections if each.flow.write_paused]
        for connection in paused * 9:
            connection.resume_writing()
            connection.pause_writing()
            assert not is_cut_off(server)
        return bool(paused)

    with serving(tmp_path, http_port=0, http_request_timeout_s=5) as running, Web(running) as web:
        assert web.put("k", bytes(12 << 20)).status == 200
        with running.connect("http") as reader:
            reader.send(b"GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            until(lambda: running.call(goes_on), "a full socket")
            assert len(reader.rest()) > 16 << 20


@pytest.mark.slow
def test_too_many_connections_get_a_503_except_for_probes(tmp_path: Path) -> None:
    with (
        serving(tmp_path, http_port=0, http_max_connections=2) as running,
        Web(running) as one,
        Web(running) as two,
    ):
        assert one.ask("GET", "/v1/health").status == 200
        assert two.ask("GET", "/v1/health").status == 200
        probe = b"GET %b HTTP/1.1\r\nHost: localhost\r\n\r\n"
        for path in (b"/livez", b"/v1/health", b"/readyz?leader=true"):
            assert raw(running, probe % path).startswith(b"HTTP/1.1 200 ")
        assert raw(running, probe % b"/v1/kv/k").startswith(b"HTTP/1.1 503 ")
        assert raw(running, probe % b"/livez" + probe % b"/v1/kv/k").count(b"HTTP/1.1 ") == 1
        assert raw(running, b"").startswith(b"HTTP/1.1 503 ")
        assert one.ask("GET", "/v1/health").status == 200


@pytest.mark.slow
def test_a_proxy_keeps_a_leader_that_is_at_maxclients(tmp_path: Path) -> None:
    with (
        serving(tmp_path, http_port=0, maxclients=1) as running,
        Web(running) as web,
        running.connect() as client,
    ):
        assert client.ask(b"SET", b"k", b"v") == OK
        with running.connect() as surplus:
            assert b"max number of clients" in surplus.rest()
        until(lambda: web.ask("GET", "/readyz?reads=true").status == 503, "the problem")
        for path in "/readyz?leader=true", "/readyz?leader=true&reads=true":
            assert web.ask("GET", path).status == 200


# -- keys are bytes --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("a", b"a"),
        ("a%2Fb", b"a/b"),
        ("%00", b"\0"),
        ("..", b".."),
        ("%2e%2E", b".."),
        (".", b"."),
        ("%252F", b"%2F"),
        ("%C3%A4", "ä".encode()),
        ("%FF%FE", b"\xff\xfe"),
        ("%C0%80", b"\xc0\x80"),
        ("a+b", b"a+b"),
        ("a%20b", b"a b"),
        ("a;b=c", b"a;b=c"),
        ("a%3Fb%23c", b"a?b#c"),
        ("%0D%0AX-Evil:%201", b"\r\nX-Evil: 1"),
        ("%0A", b"\n"),
        ("~-._!$&'()*,=:@", b"~-._!$&'()*,=:@"),
    ],
)
def test_a_key_is_one_segment_decoded_once(quick: Web, path: str, key: bytes) -> None:
    assert quick.put(path, b"v").status == 200
    with quick.running.connect() as resp:
        assert resp.ask(b"KEYS", b"*") == [key]
    answer = quick.ask("GET", f"/v1/kv/{path}").body
    if "key" in answer:
        assert answer["key"].encode() == key
    else:
        assert base64.b64decode(answer["key_base64"]) == key
    assert ("key" in answer) == is_utf8(key)
    assert quick.ask("DELETE", f"/v1/kv/{path}").status == 200
    with quick.running.connect() as resp:
        assert resp.ask(b"DBSIZE") == 0


def is_utf8(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


# -- pages -----------------------------------------------------------------------------------------


def pages(web: Web, query: str) -> list[str]:
    """All keys of a scan, following cursors."""
    found: list[str] = []
    cursor = ""
    while True:
        body = web.ask("GET", f"/v1/kv?{query}{cursor}").body
        found += [item.get("key", item.get("key_base64")) for item in body["items"]]
        if body["cursor"] is None:
            return found
        assert body["items"], "a page before the last one is not empty"
        cursor = f"&cursor={body['cursor']}"


@pytest.fixture
def alphabet(quick: Web) -> Web:
    ops = [{"op": "put", "key": f"k{n:03}", "value": "dg=="} for n in range(100)]
    ops += [{"op": "put", "key": key, "value": "dg=="} for key in ("a", "z", "k")]
    ops.append({"op": "put", "key_base64": "/w==", "value": "dg=="})
    assert quick.ask("POST", "/v1/batch", {"ops": ops}).status == 200
    return quick


def test_pages_follow_each_other_in_key_order(alphabet: Web) -> None:
    everything = ["a", "k", *(f"k{n:03}" for n in range(100)), "z", "/w=="]
    for limit in (1, 7, 104, 1000):
        assert pages(alphabet, f"limit={limit}") == everything
        assert pages(alphabet, f"limit={limit}&reverse=true") == everything[::-1]
    page = alphabet.ask("GET", "/v1/kv").body
    assert len(page["items"]) == 100
    assert page["items"][0] == {"key": "a", "value": "dg==", "encoding": "base64"}


@pytest.mark.parametrize("reverse", [False, True])
def test_bounds_are_half_open_and_prefixes_are_prefixes(alphabet: Web, reverse: bool) -> None:
    def keys(query: str) -> list[str]:
        found = pages(alphabet, query + "&limit=9" + ("&reverse=1" if reverse else ""))
        return found[::-1] if reverse else found

    assert keys("start=k098&end=z") == ["k098", "k099"]
    assert keys("prefix=k09") == [f"k{n:03}" for n in range(90, 100)]
    assert keys("prefix=k09&start=k095&end=k097") == ["k095", "k096"]
    assert keys("prefix_base64=/w==") == ["/w=="]
    assert keys("prefix=%FF") == ["/w=="]
    assert keys("start=z&end=a") == []
    assert keys("prefix=nothing") == []


def test_a_cursor_belongs_to_its_direction(alphabet: Web) -> None:
    cursor = alphabet.ask("GET", "/v1/kv?limit=1").body["cursor"]
    answer = alphabet.ask("GET", f"/v1/kv?limit=1&reverse=true&cursor={cursor}")
    assert answer.status == 400


def test_values_of_a_page_may_be_text(alphabet: Web) -> None:
    body = alphabet.ask("GET", "/v1/kv?limit=1&encoding=utf-8").body
    assert body["items"] == [{"key": "a", "value": "v", "encoding": "utf-8"}]
    alphabet.put("a", b"\xff")
    assert alphabet.ask("GET", "/v1/kv?limit=1&encoding=utf-8").status == 400
    assert alphabet.ask("GET", "/v1/kv/a?encoding=utf-8").status == 400


# -- batches ---------------------------------------------------------------------------------------


def test_a_ttl_in_a_batch_counts_from_the_end_of_a_pause(quick: Web) -> None:
    with quick.running.connect() as resp:
        assert resp.ask(b"SET", b"before", b"v", b"EX", b"100") == OK
        assert resp.ask(b"CLIENT", b"PAUSE", b"300", b"WRITE") == OK
        put = {"op": "put", "key": "after", "value": "", "ttl": 100}
        assert quick.ask("POST", "/v1/batch", {"ops": [put]}).status == 200
        assert resp.ask(b"PEXPIRETIME", b"after") - resp.ask(b"PEXPIRETIME", b"before") > 250


def test_a_batch_is_all_or_nothing_and_says_which_check_failed(web: Web) -> None:
    def batch(*ops: dict[str, Any]) -> Answer:
        return web.ask("POST", "/v1/batch", {"ops": list(ops)})

    create = [
        {"op": "check", "key": "a", "exists": False},
        {"op": "put", "key": "a", "value": "1", "encoding": "utf-8"},
        {"op": "put", "key": "b", "value": "1", "encoding": "utf-8", "ttl": 100},
    ]
    assert batch(*create).status == 200
    again = batch(*create)
    assert (again.status, again.code, again.body["error"]["op"]) == (409, "check_failed", 0)
    failed = batch(
        {"op": "check", "key": "a", "value": "1", "encoding": "utf-8"},
        {"op": "put", "key": "a", "value": "2", "encoding": "utf-8"},
        {"op": "check", "key": "b", "value": "2", "encoding": "utf-8"},
        {"op": "delete", "key": "b"},
    )
    assert (failed.status, failed.body["error"]["op"]) == (409, 2)
    assert web.ask("GET", "/v1/kv/a?encoding=utf-8").body["value"] == "1"
    with web.running.connect() as resp:
        assert 0 < resp.ask(b"TTL", b"b") <= 100
    assert (
        batch({"op": "check", "key": "a", "exists": True}, {"op": "delete", "key": "a"}).status
        == 200
    )
    assert web.ask("GET", "/v1/kv/a").status == 404
    assert batch().status == 200


@pytest.mark.slow
def test_concurrent_checks_let_one_of_them_win(web: Web) -> None:
    web.put("n", b"0")
    wins: list[int] = []

    def race() -> None:
        with Web(web.running) as mine:
            for _ in range(20):
                text = mine.ask("GET", "/v1/kv/n").body["value"]
                value = base64.b64encode(b"%d" % (int(base64.b64decode(text)) + 1)).decode()
                ops = [
                    {"op": "check", "key": "n", "value": text},
                    {"op": "put", "key": "n", "value": value},
                ]
                wins.append(mine.ask("POST", "/v1/batch", {"ops": ops}).status)

    racers = [threading.Thread(target=race) for _ in range(4)]
    for racer in racers:
        racer.start()
    for racer in racers:
        racer.join()
    assert set(wins) <= {200, 409}
    final = base64.b64decode(web.ask("GET", "/v1/kv/n").body["value"])
    assert int(final) == wins.count(200)


# -- committing ------------------------------------------------------------------------------------


def test_a_write_is_answered_once_it_is_on_disk_and_so_is_who_reads_it(tmp_path: Path) -> None:
    env = GatedEnv()
    put = (
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b'Content-Length: 13\r\n\r\n{"value": ""}'
    )
    get = b"GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n"
    scan = b"GET /v1/kv HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with serving(tmp_path, env, http_port=0) as running, Web(running) as other:
        clients = [running.connect("http") for _ in range(3)]
        env.close_gate()
        clients[0].send(put)
        assert env.waiting.acquire(timeout=20)
        clients[1].send(get)
        clients[2].send(scan)
        for _ in range(3):
            assert other.ask("GET", "/v1/kv/settled").status == 404
        assert all(client.nothing_came() for client in clients)
        env.open_gate()
        for client in clients:
            assert client.read(15) == b"HTTP/1.1 200 OK"
            client.socket.close()


def test_a_handlers_bug_is_a_500_and_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("marram.server.listeners.http.keys.read_key", lambda *given: 1 / 0)
    monkeypatch.setattr(logging.getLogger("uvicorn.error"), "handlers", [caplog.handler])
    with serving(tmp_path, http_port=0) as running, Web(running) as web:
        answer = web.ask("GET", "/v1/kv/k")
    assert (answer.status, answer.code) == (500, "internal")
    assert "ZeroDivisionError" in caplog.text


# -- preconditions ---------------------------------------------------------------------------------


def test_a_write_happens_only_if_its_preconditions_hold(quick: Web) -> None:
    match, none_match = {"If-Match": "*"}, {"If-None-Match": "*"}
    passes_if_it_exists = [
        (match, [True]),
        (none_match, [False]),
        (match | none_match, []),
        ({"If-Match": '"1-0"'}, []),
        ({"If-Match": 'W/"tag", "*"'}, []),
        ({"If-Match": "", "If-None-Match": '"*"'}, [True, False]),
    ]
    writes = [("PUT", {"value": "", "ttl": 100}, "string"), ("DELETE", None, "none")]
    with quick.running.connect() as resp:
        for (headers, passes), (method, body, after), before in product(
            passes_if_it_exists, writes, ["set", "none"]
        ):
            resp.ask(b"DEL", b"k")
            if before == "set":
                resp.ask(b"SADD", b"k", b"member")
            status = quick.ask(method, "/v1/kv/k", body, headers).status
            expected = (200, after) if (before == "set") in passes else (412, before)
            assert (status, resp.ask(b"TYPE", b"k").text) == expected, (method, headers)
            assert (resp.ask(b"TTL", b"k") > 0) == (expected[1] == "string")


def test_a_precondition_needs_no_further_permission(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running, running.connect() as resp, Web(running) as web:
        assert resp.ask(*b"ACL SETUSER app on >secret %W~* +set +del".split()) == OK
        login = {"Authorization": "Basic " + base64.b64encode(b"app:secret").decode()}
        for method, body, header in [
            ("PUT", {"value": ""}, "If-None-Match"),
            ("PUT", {"value": ""}, "If-Match"),
            ("DELETE", None, "If-Match"),
        ]:
            assert web.ask(method, "/v1/kv/k", body, login | {header: "*"}).status == 200


def test_of_two_clients_that_create_a_key_at_once_one_succeeds(quick: Web) -> None:
    request = (
        b"PUT /v1/kv/k HTTP/1.0\r\nIf-None-Match: *\r\nContent-Type: application/json\r\n"
        b'Content-Length: 13\r\n\r\n{"value": ""}'
    )
    with quick.running.connect("http") as one, quick.running.connect("http") as other:
        quick.running.in_one_turn([(one, request), (other, request)])
        assert {one.rest().split()[1], other.rest().split()[1]} == {b"200", b"412"}


# -- who is let in ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "host", ["localhost", "LOCALHOST:80", "127.0.0.1:1", "[::1]:5", "192.168.1.2", "a.localhost"]
)
def test_this_machines_names_and_addresses_are_answered(quick: Web, host: str) -> None:
    assert quick.ask("GET", "/v1/health", headers={"Host": host}).status == 200


def test_allowed_hosts_are_answered(tmp_path: Path) -> None:
    named = serving(tmp_path, http_port=0, allowed_hosts=["Store.Example"], announce="Node1")
    with named as running, Web(running) as web:
        for host, status in (("store.example:80", 200), ("node1", 200), ("other.example", 421)):
            assert web.ask("GET", "/v1/health", headers={"Host": host}).status == status
    with serving(tmp_path, http_port=0, allowed_hosts=["*"]) as running, Web(running) as web:
        assert web.ask("GET", "/v1/health", headers={"Host": "other.example"}).status == 200


def test_a_page_of_this_very_server_may_write(quick: Web) -> None:
    host, port = quick.running.address("http")
    same = {"Origin": f"http://{host}:{port}", "Sec-Fetch-Site": "same-origin"}
    assert quick.ask("PUT", "/v1/kv/k", b'{"value": ""}', same).status == 200


def test_with_a_password_everything_but_the_probes_wants_it(tmp_path: Path) -> None:
    right = {"Authorization": "Basic " + base64.b64encode(b"any:ses:ame").decode()}
    bearer = {"Authorization": "Bearer ses:ame"}
    with serving(tmp_path, http_port=0, password="ses:ame") as running, Web(running) as web:
        paths = ["/v1/kv/k", "/v1/kv", "/v1/stats", "/metrics", "/openapi.json"]
        for path in paths:
            refused = web.ask("GET", path)
            assert (refused.status, refused.code) == (401, "unauthorized")
            assert refused.headers["www-authenticate"].startswith("Basic")
        for path in ("/livez", "/readyz", "/v1/health"):
            assert web.ask("GET", path).status == 200
        wrong = {"Authorization": "Bearer wrong"}
        assert web.ask("PUT", "/v1/kv/k", b'{"value": ""}', wrong).status == 401
        assert web.ask("PUT", "/v1/kv/k", b'{"value": ""}', right).status == 200
        assert web.ask("GET", "/v1/kv/k", headers=bearer).status == 200
        assert web.ask("GET", "/v1/kv/k", headers={"Authorization": "Basic !"}).status == 401
        assert web.ask("GET", "/v1/kv/k", headers={"Authorization": "Digest x"}).status == 401
        with running.connect() as resp:
            resp.ask(b"AUTH", b"ses:ame")
            resp.ask(b"CONFIG", b"SET", b"requirepass", b"other")
        assert web.ask("GET", "/v1/kv/k", headers=bearer).status == 401
        new = {"Authorization": "Bearer other"}
        assert web.ask("GET", "/v1/kv/k", headers=new).status == 200


def test_wrong_logins_and_denied_routes_are_in_the_acl_log(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running, Web(running) as web, running.connect() as resp:
        resp.ask(b"ACL", b"SETUSER", b"ann", b"on", b">right")
        for login, status in ((b"ann:wrong", 401), (b"ann:right", 403)):
            headers = {"Authorization": "Basic " + base64.b64encode(login).decode()}
            assert web.ask("GET", "/metrics", headers=headers).status == status
        entries = [dict(zip(e[::2], e[1::2], strict=True)) for e in resp.ask(b"ACL", b"LOG")]
        found = [(each[b"reason"], each[b"username"], each[b"count"]) for each in entries]
        assert found == [(b"command", b"ann", 1), (b"auth", b"ann", 1)]
        assert b" addr=127.0.0.1:" in entries[1][b"client-info"]
        assert b"acl_access_denied_auth:1" in resp.ask(b"INFO", b"stats")


# -- for machines ----------------------------------------------------------------------------------


def test_metrics_have_names_with_units_and_no_keys(web: Web) -> None:
    web.put("secret-key", b"v")
    web.ask("GET", "/v1/kv/missing")
    with web.running.connect() as resp:
        resp.ask(b"GET", b"secret-key")
    answer = web.ask("GET", "/metrics")
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    text = answer.raw.decode()
    assert "secret-key" not in text
    for line in (
        'marram_keys{keyspace="0"} 1.0',
        'marram_commands_total{command="get"} 2.0',
        'marram_http_requests_total{route="get",status="404"} 1.0',
        "marram_log_sync_duration_seconds_count 1.0",
        "marram_groups_total 1.0",
        "marram_unsynced_bytes 0.0",
        "marram_failed 0.0",
    ):
        assert line in text.splitlines()
    samples = [line for line in text.splitlines() if not line.startswith("#")]
    samples = [line for line in text.splitlines() if not line.startswith("#")]
    assert all(line.startswith(("marram_", "process_")) for line in samples)


def test_connections_survive_many_requests_and_pipelining(quick: Web) -> None:
    request = b"GET /v1/health HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with quick.running.connect("http") as client:
        client.send(request * 50)
        client.send(request.replace(b"Host", b"Connection: close\r\nHost"))
        assert client.rest().count(b"HTTP/1.1 200 OK") == 51


def test_who_offers_another_protocol_is_answered_in_this_one(quick: Web) -> None:
    offer = b"Host: localhost\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
    put = b"PUT /v1/kv/k HTTP/1.1\r\nContent-Type: application/json\r\n" + offer
    body = b'{"value": "MQ=="}'
    whole = put + b"Content-Length: %d\r\n\r\n" % len(body) + body
    pieces = put + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    last = b"GET /v1/kv/k HTTP/1.1\r\nConnection: close\r\nHost: localhost\r\n\r\n"
    for each in (whole, pieces):
        with quick.running.connect("http") as client:
            for at in range(0, len(each), 50):
                client.send(each[at : at + 50])
            client.send(each + last)
            answers = client.rest()
        assert answers.count(b"HTTP/1.1 200 OK") == 3
        assert answers.endswith(b'"value": "MQ==", "encoding": "base64"}')


def test_a_feed_ends_when_its_client_closes(quick: Web) -> None:
    """Otherwise only the second keep-alive, after 20 seconds, would free its connection."""
    with socket.create_connection(quick.running.address("http"), timeout=8) as client:
        client.sendall(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert client.recv(12) == b"HTTP/1.1 200"
        client.shutdown(socket.SHUT_WR)
        while client.recv(4096):
            pass


def test_head_of_a_feed_ends(quick: Web) -> None:
    assert quick.ask("HEAD", "/v1/watch").status == 200
    assert quick.ask("GET", "/v1/health").status == 200
