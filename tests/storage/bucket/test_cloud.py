"""What obstore is asked to send, and what becomes of its errors; against a server on loopback."""

from __future__ import annotations

import base64
import hashlib
import os
import threading
from collections.abc import Iterator
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from select import select

import pytest

from marram.errors import Forked, InvalidArgument
from marram.foundation.env import posix_env
from marram.storage.bucket.cloud import CloudObjects


class Endpoint(ThreadingHTTPServer):
    """Takes every PUT, and answers every GET with 404. headers: of the last request."""

    missing = "NoSuchKey"
    headers: Message

    def delay_s(self, size_bytes: int) -> float:
        """How long the answer to a PUT takes."""
        return 0


class _Handler(BaseHTTPRequestHandler):
    server: Endpoint

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        has_hung_up, _, _ = select([self.connection], [], [], self.server.delay_s(len(body)))
        if not has_hung_up:
            self._answer(200, "")

    def do_GET(self) -> None:
        self._answer(404, f"<Error><Code>{self.server.missing}</Code><Message>no</Message></Error>")

    def _answer(self, code: int, body: str) -> None:
        self.server.headers = self.headers
        self.send_response(code)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *arguments: object) -> None:
        pass


@pytest.fixture
def endpoint(monkeypatch: pytest.MonkeyPatch) -> Iterator[Endpoint]:
    """The endpoint of S3 and of Azure. Both get keys, so that no metadata service is asked."""
    with Endpoint(("127.0.0.1", 0), _Handler) as server:
        for name in list(os.environ):
            if name.startswith("AZURE_") or name.lower().endswith("_proxy"):
                monkeypatch.delenv(name)
        url = f"http://127.0.0.1:{server.server_port}"
        for name, value in {
            "AWS_ENDPOINT_URL": url,
            "AWS_ACCESS_KEY_ID": "id",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AZURE_STORAGE_ENDPOINT": url,
            "AZURE_STORAGE_ACCOUNT_NAME": "account",
            "AZURE_STORAGE_ACCOUNT_KEY": "a2V5",
            "AZURE_ALLOW_HTTP": "true",
        }.items():
            monkeypatch.setenv(name, value)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_a_put_has_a_checksum_unless_the_environment_says_no(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert CloudObjects(posix_env(), "s3://bucket/app").create("a", b"body")
    checksum = base64.b64decode(endpoint.headers["x-amz-checksum-sha256"])
    assert checksum == hashlib.sha256(b"body").digest()
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")
    assert CloudObjects(posix_env(), "s3://bucket/app").create("a", b"body")
    assert "x-amz-checksum-sha256" not in endpoint.headers


@pytest.mark.parametrize(
    ("url", "prefix", "no_object", "no_bucket"),
    [
        ("s3://bucket/app", "AWS", "NoSuchKey", "NoSuchBucket"),
        ("az://container/app", "AZURE", "BlobNotFound", "ContainerNotFound"),
    ],
)
def test_client_settings_apply_and_a_missing_bucket_does_not_look_empty(
    endpoint: Endpoint,
    monkeypatch: pytest.MonkeyPatch,
    url: str,
    prefix: str,
    no_object: str,
    no_bucket: str,
) -> None:
    monkeypatch.setenv(f"{prefix}_USER_AGENT", "mine")
    objects, endpoint.missing = CloudObjects(posix_env(), url), no_object
    assert objects.read("a") is None and endpoint.headers["User-Agent"] == "mine"
    endpoint.missing = no_bucket
    with pytest.raises(OSError, match=no_bucket):
        objects.read("a")


@pytest.mark.usefixtures("endpoint")
def test_a_line_break_in_a_setting_is_refused_without_showing_the_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_REGION"):
        with monkeypatch.context() as patch, pytest.raises(InvalidArgument, match=name) as raised:
            patch.setenv(name, "hidden\n")
            CloudObjects(posix_env(), "s3://bucket/app")
        assert "hidden" not in str(raised.value)


@pytest.mark.usefixtures("endpoint")
def test_a_panic_of_obstore_is_a_failed_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RUST_BACKTRACE", "0")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id\n")
    monkeypatch.setattr("marram.storage.bucket.cloud._PREFIXES", {"s3": "UNCHECKED_"})
    with pytest.raises(OSError, match=r"a request to .* failed: .*InvalidHeaderValue"):
        CloudObjects(posix_env(), "s3://bucket/app").read("a")


@pytest.mark.usefixtures("endpoint")
def test_a_forked_child_is_refused_if_its_parent_has_made_a_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    env = posix_env()
    inherited, child = CloudObjects(env, "s3://bucket/app"), env.pid() + 1
    inherited.read("a")
    monkeypatch.setattr(type(env), "pid", lambda env: child)
    for use in (lambda: inherited.read("a"), lambda: CloudObjects(env, "s3://bucket/other")):
        with pytest.raises(Forked, match="spawn"):
            use()


@pytest.mark.slow
def test_an_upload_waits_longer_only_while_the_bucket_answers(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.storage.bucket.cloud._WAITS_S", (1, 60))
    monkeypatch.setattr("marram.storage.bucket.cloud._RETRIES", {"max_retries": 0})
    monkeypatch.setattr("marram.storage.bucket.cloud._LARGE_BYTES", 10)
    objects, sizes = CloudObjects(posix_env(), "s3://bucket/app"), []

    endpoint.delay_s = lambda size: sizes.append(size) or 100  # it is silent
    with pytest.raises(OSError, match="TimedOut"):
        objects.create("a", bytes(100))
    assert sizes == [100, 2]

    sizes.clear()
    endpoint.delay_s = lambda size: sizes.append(size) or size * 0.015  # the link is slow
    assert objects.create("a", bytes(100)) and objects.create("b", bytes(101))
    assert sizes == [100, 2, 100, 101]
