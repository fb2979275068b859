"""As much of S3 as obstore needs, on loopback. It fails as real networks and buckets do."""

from __future__ import annotations

import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from select import select
from urllib.parse import parse_qsl, urlsplit

import pytest

Fault = Callable[[str], str | None]
"""Called with the method of each request. It returns one of:

    None             the request goes through
    "503 SlowDown"   it gets this status and this code, and has no effect
    "reset"          its connection is reset, and it has no effect
    "silence"        it gets no answer, and has no effect
    "lost"           it has its effect, and then its connection is reset
    "cut"            it has its effect, and the answer ends in the middle of its body
"""
_LISTED = (
    "<Contents><Key>{}</Key><Size>{}</Size>"
    "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
)


class Endpoint(ThreadingHTTPServer):
    """One bucket. missing: the code of a 404. headers: of the last request."""

    request_queue_size = 64
    missing = "NoSuchKey"
    headers: Message

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        self.fault: Fault = lambda method: None

    def delay_s(self, size_bytes: int) -> float:
        """How long the answer to a request with such a body takes."""
        return 0


class _Handler(BaseHTTPRequestHandler):
    server: Endpoint

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.headers, fault = self.headers, self.server.fault(self.command) or ""
        delay_s = None if fault == "silence" else self.server.delay_s(len(body))
        has_hung_up, _, _ = select([self.connection], [], [], delay_s)
        if has_hung_up or fault == "reset":
            return self._reset()
        status, answer = _error(*fault.split()) if " " in fault else self._carry_out(body)
        if fault == "lost":
            return self._reset()
        self.send_response(status)
        self.send_header("Content-Length", str(len(answer)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(answer[: len(answer) // 2] if fault == "cut" else answer)
        return None

    def do_PUT(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        self.do_GET()

    def _carry_out(self, body: bytes) -> tuple[int, bytes]:
        objects, url = self.server.objects, urlsplit(self.path)
        key, query = url.path[1:].partition("/")[2], dict(parse_qsl(url.query))
        if self.command == "PUT":
            if key in objects:
                return _error("412", "PreconditionFailed")
            objects[key] = body
            return 200, b""
        if self.command == "POST":
            keys = re.findall("<Key>(.*?)</Key>", body.decode())
            for each in keys:
                objects.pop(each, None)
            rows = "".join(f"<Deleted><Key>{each}</Key></Deleted>" for each in keys)
            return 200, f"<DeleteResult>{rows}</DeleteResult>".encode()
        if key:
            return (200, objects[key]) if key in objects else _error("404", self.server.missing)
        rows = "".join(
            _LISTED.format(name, len(data))
            for name, data in sorted(objects.copy().items())
            if name.startswith(query["prefix"]) and name > query.get("start-after", "")
        )
        return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode()

    def _reset(self) -> None:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        socket.close(self.connection.detach())

    def log_message(self, *arguments: object) -> None:
        pass


def _error(status: str, code: str) -> tuple[int, bytes]:
    return int(status), f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode()


@contextmanager
def serving_bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[Endpoint]:
    """The endpoint of S3 and of Azure. Both get keys, so that no metadata service is asked."""
    with Endpoint() as server:
        for name in list(os.environ):
            if name.startswith(("AZURE_", "AWS_ENDPOINT")) or name.lower().endswith("_proxy"):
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
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
