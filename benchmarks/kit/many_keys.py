"""Clients for the calls on many keys, of marram and of etcd: a scan, a batch and a watch.

The clients share the processors with the servers, so they must be cheap, and equally so for all.
Each request is encoded once, and a response is not parsed: a client counts the values in its bytes.
For the same reason, _Grpc writes the few frames of HTTP/2 that a call needs itself.

Not here: calls on one key (load.py).
Threading: a thread for each connection.
"""

from __future__ import annotations

import json
import socket
import struct
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import cycle, islice
from typing import NamedTuple

from benchmarks.kit.rounds import check
from marram.foreign import etcd_pb2 as etcd
from marram.grpc import marram_pb2 as marram
from marram.lab.bench.programs import HOST

CONNECTIONS = 4

_KEYS = [b"many/%04d" % number for number in range(1000)]
_START, _STOP = b"many/", b"many0"
_BATCH_KEYS = 100
_VALUE = b"v" * 100
_REPLY_S = 60
_READ_BYTES = 1 << 20

# HTTP/2 (RFC 9113): a frame's header, the types of frames, and their flags.
_FRAME = struct.Struct(">BHBBI")
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_INITIAL_WINDOW_SIZE = 4
# No connection of a measurement receives this much, so its windows are never opened again.
_WINDOW_BYTES = (1 << 31) - (1 << 16)


class Request(NamedTuple):
    """An encoded request. Over HTTP, one without a body is a GET."""

    path: str
    body: bytes = b""


class _Http:
    """One connection of HTTP/1.1. value: how the value looks in a response."""

    value = b64encode(_VALUE)

    def __init__(self, port: int) -> None:
        self._connection = HTTPConnection(HOST, port, timeout=_REPLY_S)

    def call(self, request: Request) -> Iterator[bytes]:
        """Send a request, and yield the response's body as it arrives. Raises Failed."""
        path, body = request
        headers = {"Content-Type": "application/json"} if body else {}
        self._connection.request("POST" if body else "GET", path, body or None, headers)
        with self._connection.getresponse() as response:
            check(response.status == 200, f"the status {response.status} for {path}")
            while data := response.read1(_READ_BYTES):
                yield data

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


class _Grpc:
    """One connection of gRPC, with the same members as _Http. A request must fit into one frame."""

    value = _VALUE

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port), _REPLY_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb", _READ_BYTES)
        self._stream = -1
        self._socket.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + _frame(_SETTINGS, 0, 0, struct.pack(">HI", _INITIAL_WINDOW_SIZE, _WINDOW_BYTES))
            + _frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", _WINDOW_BYTES))
        )

    def call(self, request: Request) -> Iterator[bytes]:
        """Send a request. Yield b"" at the response's headers, then its bytes. Raises Failed."""
        fields = (
            (b":authority", HOST.encode()),
            (b":path", request.path.encode()),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        )
        # HPACK (RFC 7541): POST and http from the static table, and the other fields as literals.
        headers = b"\x83\x86" + b"".join(
            b"\0%c%b%c%b" % (len(name), name, len(text), text) for name, text in fields
        )
        self._stream += 2
        message = struct.pack(">BI", 0, len(request.body)) + request.body
        self._socket.sendall(
            _frame(_HEADERS, _END_HEADERS, self._stream, headers)
            + _frame(_DATA, _END_STREAM, self._stream, message)
        )
        has_message = False
        while True:
            high, low, kind, flags, _ = _FRAME.unpack(self._input.read(_FRAME.size))
            payload = self._input.read(high << 16 | low)
            if kind == _DATA:
                has_message = True
                yield payload
            elif kind == _RST_STREAM or (kind == _HEADERS and flags & _END_STREAM):
                # A call that has failed ends without a message.
                check(has_message and kind == _HEADERS, f"over gRPC, for {request.path}")
                return
            elif kind == _HEADERS:
                yield b""
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                self._socket.sendall(_frame(kind, _ACK, 0, payload if kind == _PING else b""))

    def close(self) -> None:
        """Close the connection."""
        self._input.close()
        self._socket.close()


class Dialect(NamedTuple):
    """The calls of one contender in one protocol. batch(keys): puts the value under each key."""

    connect: type[_Http | _Grpc]
    scan: Request
    watch: Request
    batch: Callable[[Sequence[bytes]], Request]


class Clients:
    """Each method makes so many requests on new connections, and returns the number of their keys.

    All raise Failed.
    """

    def __init__(self, dialect: Dialect, port: int) -> None:
        self._dialect, self._port = dialect, port
        starts = range(0, len(_KEYS), _BATCH_KEYS)
        self._batches = [dialect.batch(_KEYS[at : at + _BATCH_KEYS]) for at in starts]

    def fill(self) -> None:
        """Put each key once."""
        self.batch(len(self._batches))

    def scan(self, requests: int) -> int:
        """Read all keys."""
        self._send([self._dialect.scan], requests, len(_KEYS))
        return requests * len(_KEYS)

    def batch(self, requests: int) -> int:
        """Put some of the keys."""
        self._send(self._batches, requests, 0)
        return requests * _BATCH_KEYS

    def watch(self, requests: int) -> int:
        """Run batch() beside a watcher, until that has all events."""
        with closing(self._dialect.connect(self._port)) as watcher, ThreadPoolExecutor(1) as pool:
            response = watcher.call(self._dialect.watch)
            # Both servers begin their response once the watch has begun.
            next(response)
            written = pool.submit(self.batch, requests)
            has_all = requests * _BATCH_KEYS in _counts(response, watcher.value)
            keys = written.result()
        check(has_all, "a watch has ended before its last event")
        return keys

    def _send(self, choices: list[Request], requests: int, values: int) -> None:
        """values: how many each response must have."""
        queue = islice(cycle(choices), requests)

        def work(_: int) -> None:
            with closing(self._dialect.connect(self._port)) as connection:
                for request in queue:
                    found = max(_counts(connection.call(request), connection.value))
                    check(found == values, f"{found} values for {request.path}")

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(work, range(CONNECTIONS)))


def _counts(pieces: Iterable[bytes], value: bytes) -> Iterator[int]:
    """After each piece, yield how often the value has occurred so far."""
    count, rest = 0, b""
    for piece in pieces:
        data = rest + piece
        count += data.count(value)
        rest = data.rpartition(value)[2][-len(value) :]
        yield count


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return _FRAME.pack(0, len(payload), kind, flags, stream) + payload


# -- the requests ----------------------------------------------------------------------------------


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _post(path: str, body: object) -> Request:
    return Request(path, json.dumps(body).encode())


def _marram_http_batch(keys: Sequence[bytes]) -> Request:
    ops = [{"op": "put", "key": key.decode(), "value": _base64(_VALUE)} for key in keys]
    return _post("/v1/batch", {"ops": ops})


def _etcd_http_batch(keys: Sequence[bytes]) -> Request:
    ops = [{"requestPut": {"key": _base64(key), "value": _base64(_VALUE)}} for key in keys]
    return _post("/v3/kv/txn", {"success": ops})


def _marram_grpc_batch(keys: Sequence[bytes]) -> Request:
    changes = [marram.Change(put=marram.PutRequest(key=key, value=_VALUE)) for key in keys]
    return Request("/marram.v1.KV/Batch", marram.BatchRequest(changes=changes).SerializeToString())


def _etcd_grpc_batch(keys: Sequence[bytes]) -> Request:
    ops = [etcd.Operation(put=etcd.PutRequest(key=key, value=_VALUE)) for key in keys]
    return Request("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=ops).SerializeToString())


_RANGE = {"key": _base64(_START), "range_end": _base64(_STOP)}
_ETCD_WATCH = etcd.WatchRequest(create_request=etcd.WatchCreate(key=_START, range_end=_STOP))

MARRAM_HTTP = Dialect(
    _Http,
    Request(f"/v1/kv?prefix={_START.decode()}&limit={len(_KEYS)}"),
    Request(f"/v1/watch?prefix={_START.decode()}"),
    _marram_http_batch,
)
ETCD_HTTP = Dialect(
    _Http,
    _post("/v3/kv/range", _RANGE),
    _post("/v3/watch", {"create_request": _RANGE}),
    _etcd_http_batch,
)
MARRAM_GRPC = Dialect(
    _Grpc,
    Request("/marram.v1.KV/Scan", marram.ScanRequest(prefix=_START).SerializeToString()),
    Request("/marram.v1.KV/Watch", marram.WatchRequest(prefix=_START).SerializeToString()),
    _marram_grpc_batch,
)
ETCD_GRPC = Dialect(
    _Grpc,
    Request(
        "/etcdserverpb.KV/Range", etcd.RangeRequest(key=_START, range_end=_STOP).SerializeToString()
    ),
    Request("/etcdserverpb.Watch/Watch", _ETCD_WATCH.SerializeToString()),
    _etcd_grpc_batch,
)
