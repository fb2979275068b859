"""gRPC for the load generator: marram.proto's Get, Put and Scan.

The driver expects a byte stream, but grpcio owns the real connection. So each of the driver's
connections gets a _Channel, a transport that turns the bytes written to it into gRPC calls, and
their results back into bytes. That private format is:

    request  size u32 | method u8 | message        reply  one byte: OK, MISS, or ERROR and its line

Threading: on the loop that connected.
"""

from __future__ import annotations

import asyncio
import struct
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final, cast

import grpc

from marram.api.client.tls import context_of
from marram.api.client.url import Target
from marram.errors import ConnectionLost, InvalidArgument
from marram.grpc import GetRequest, PutRequest, ScanRequest
from marram.lab.bench.wire import Replies

_HEAD: Final = struct.Struct("<IB")
_METHODS: Final = ("Get", "Put", "Scan")
_GET, _PUT, _SCAN = range(3)
_FOUND: Final = b"\x08\x01"  # the first bytes of a GetReply for a key that exists
_OK, _MISS, _ERROR = b".", b"?", b"!"


class GrpcWire:
    """Requests as messages."""

    name = "grpc"
    scans = True

    def greeting(self) -> tuple[bytes, int]:
        """A Get, which fails where the login is wrong."""
        return self.get(b"greeting"), 1

    def get(self, key: bytes) -> bytes:
        """Get."""
        return _framed(_GET, GetRequest(key=key))

    def put(self, key: bytes, value: bytes) -> bytes:
        """Put."""
        return _framed(_PUT, PutRequest(key=key, value=value))

    def scan(self, key: bytes, count: int) -> bytes:
        """Scan."""
        return _framed(_SCAN, ScanRequest(start=key, limit=count))

    def replies(self) -> GrpcReplies:
        """A counter for a new connection."""
        return GrpcReplies()


def _framed(method: int, message: Any) -> bytes:
    body = message.SerializeToString()
    return _HEAD.pack(len(body), method) + cast(bytes, body)


class GrpcReplies(Replies):
    """Counts replies. _Channel never splits one across calls of feed()."""

    __slots__ = ()

    def feed(self, data: bytes) -> int:
        """How many replies `data` completes."""
        if data.startswith(_ERROR):
            self.count_error(data[1:].decode())
            return 1
        self.count_misses(data.count(_MISS))
        return len(data)


class _Channel(asyncio.Transport):
    """A gRPC channel that looks like an asyncio transport to the driver's connection."""

    def __init__(self, target: Target, protocol: asyncio.Protocol) -> None:
        super().__init__()
        options = [("grpc.use_local_subchannel_pool", 1)]  # else all channels share a connection
        if target.tls is None:
            self._channel = grpc.aio.insecure_channel(target.address, options)
        else:
            self._channel = grpc.aio.secure_channel(target.address, _credentials(target), options)
        self._calls = [
            self._channel.unary_unary(f"/marram.v1.KV/{_METHODS[_GET]}"),
            self._channel.unary_unary(f"/marram.v1.KV/{_METHODS[_PUT]}"),
            self._channel.unary_stream(f"/marram.v1.KV/{_METHODS[_SCAN]}"),
        ]
        login = f"{target.user or 'default'}:{target.current_password()}".encode()
        word = f"Basic {b64encode(login).decode()}"
        self._metadata = (
            (("authorization", word),) if target.user or target.current_password() else ()
        )
        self._protocol = protocol
        self._in_flight: asyncio.Queue[tuple[int, Any]] = asyncio.Queue()
        self._pump = asyncio.ensure_future(self._answer())

    async def open(self) -> None:
        """Return when there is a connection. Raises TimeoutError."""
        async with asyncio.timeout(10):
            await self._channel.channel_ready()
        self._protocol.connection_made(self)

    def write(self, data: Any) -> None:
        """Start a call for each request in `data`."""
        at = 0
        while at < len(data):
            size, method = _HEAD.unpack_from(data, at)
            at += _HEAD.size + size
            call = self._calls[method](data[at - size : at], metadata=self._metadata)
            self._in_flight.put_nowait((method, call))

    def abort(self) -> None:
        """Stop delivering replies, and close the channel."""
        if not self._pump.done():
            self._pump.cancel()
            asyncio.ensure_future(self._end())  # noqa: RUF006 - the protocol waits for it

    async def _end(self) -> None:
        await self._channel.close()
        self._protocol.connection_lost(None)

    async def _answer(self) -> None:
        """Pass the replies to the protocol, in the order of the calls."""
        while True:
            method, call = await self._in_flight.get()
            try:
                if method == _SCAN:
                    async for _ in call:
                        pass
                    reply = _OK
                else:
                    found = await call
                    reply = _OK if method == _PUT or found.startswith(_FOUND) else _MISS
            except grpc.aio.AioRpcError as error:
                reply = _ERROR + f"{error.code().name}: {error.details()}".encode()
            self._protocol.data_received(reply)


def _credentials(target: Target) -> Any:
    """grpcio's credentials from the TLS files that the URL names. Raises InvalidArgument."""
    tls = target.tls
    assert tls is not None
    if tls.insecure:
        raise InvalidArgument("gRPC cannot skip certificate verification: name a CA with ca=")
    context_of(tls)  # raises a clear error if a file is unusable
    files = [None if path is None else _read(path) for path in (tls.ca, tls.key, tls.cert)]
    return grpc.ssl_channel_credentials(*files)


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


async def connect(target: Target, make: Callable[[], Any]) -> Any:
    """Create a driver connection on a new channel. Raises ConnectionLost on a timeout."""
    made = make()
    channel = _Channel(target, made)
    try:
        await channel.open()
    except TimeoutError as error:
        raise ConnectionLost(f"cannot connect to {target.address}: no answer in time") from error
    return made
