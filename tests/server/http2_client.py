"""A bare client of HTTP/2, for the requests that gRPC's own clients refuse to send."""

from __future__ import annotations

import socket
import struct
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

import ngh2

from tests.server.serving import DEADLINE_S

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"  # with empty SETTINGS
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, CONTINUATION = 0, 1, 3, 4, 7, 9
END_STREAM, END_HEADERS = 1, 4

GET, PUT, SCAN, WATCH = (f"/marram.v1.KV/{name}" for name in ("Get", "Put", "Scan", "Watch"))
HEALTH_CHECK, HEALTH_WATCH = (f"/grpc.health.v1.Health/{name}" for name in ("Check", "Watch"))
REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"


def message(data: bytes, flag: int = 0) -> bytes:
    """A message with gRPC's prefix."""
    return struct.pack(">BI", flag, len(data)) + data


def headers_for(path: str, more: dict[str, str] | None = None) -> list[tuple[bytes, bytes]]:
    """The headers of a valid request, with those of `more` added or replaced."""
    fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
    fields |= {"te": "trailers", "content-type": "application/grpc", **(more or {})}
    return [(name.encode(), value.encode("latin-1")) for name, value in fields.items()]


def frame(kind: int, flags: int, number: int, payload: bytes = b"") -> bytes:
    """A frame of the stream `number`."""
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, number) + payload


def block_of(headers: list[tuple[bytes, bytes]]) -> bytes:
    """Short headers as HPACK's literals, which need no state."""
    return b"".join(b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in headers)


@dataclass
class Response:
    """What has arrived on a stream. headers: also the trailers. reset: RST_STREAM's code."""

    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytes = b""
    reset: int | None = None
    is_closed: bool = False

    @property
    def status(self) -> int | None:
        """gRPC's status, once it has arrived."""
        return int(self.headers[b"grpc-status"]) if b"grpc-status" in self.headers else None


class Client:
    """One connection. window_bytes: how much the server may send on each stream."""

    def __init__(self, address: tuple[str, int], window_bytes: int = 65_535) -> None:
        self.socket = socket.create_connection(address, DEADLINE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.h2 = ngh2.Connection(ngh2.Role.CLIENT)
        self.h2.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: window_bytes})
        self.responses: dict[int, Response] = defaultdict(Response)
        self.goaway: ngh2.GoAwayReceived | None = None
        self.pings = self._pongs = 0
        self.is_closed = False
        self.fence()
        self.flush()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *about: object) -> None:
        self.socket.close()

    def start(
        self, path: str, body: bytes, more: dict[str, str] | None = None, *, ends: bool = True
    ) -> Response:
        """Send a request, and return the response that wait() fills."""
        number = self.h2.send_request(headers_for(path, more))
        self.h2.send_data(number, body, end_stream=ends)
        self.flush()
        return self.responses[number]

    def call(
        self, path: str, body: bytes, more: dict[str, str] | None = None, *, ends: bool = True
    ) -> Response:
        """Send a request, and wait until its stream is closed."""
        response = self.start(path, body, more, ends=ends)
        self.wait(lambda: response.is_closed)
        return response

    def fence(self) -> None:
        """Wait until the server has parsed all that was sent."""
        before = self._pongs
        self.h2.ping()
        self.wait(lambda: self._pongs > before)

    def flush(self) -> None:
        """Send the queued frames."""
        if data := self.h2.data_to_send():
            self.socket.sendall(data)

    def wait(self, is_done: Callable[[], object]) -> None:
        """Receive until is_done()."""
        while not is_done():
            assert not self.is_closed, "the server has closed the connection"
            self.flush()
            if data := self.socket.recv(1 << 16):
                self.h2.receive_data(data)
            self.is_closed = not data
            for event in self.h2.events():
                self._note(event)

    def _note(self, event: ngh2.Event) -> None:
        match event:
            case ngh2.ResponseReceived(number, headers) | ngh2.TrailersReceived(number, headers):
                self.responses[number].headers.update(headers)
            case ngh2.DataReceived(number, data):
                self.responses[number].body += data
            case ngh2.StreamReset(number, code):
                self.responses[number].reset = code
            case ngh2.StreamClosed(number):
                self.responses[number].is_closed = True
            case ngh2.GoAwayReceived():
                self.goaway = event
            case ngh2.PingReceived():
                self.pings += 1
            case ngh2.PingAcknowledged():
                self._pongs += 1
