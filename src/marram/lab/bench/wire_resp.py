"""RESP for the load generator: marram, Redis, Valkey and whatever else speaks it.

Owns a reply counter that skips the values; the full parser is foundation/protocol/resp_client.py.
Only RESP2 is handled, because no HELLO is sent.

Threading: a counter belongs to its connection.
"""

from __future__ import annotations

import re
from functools import lru_cache

from marram.api.client.url import Target
from marram.errors import ProtocolError
from marram.foundation.protocol.replies import wire_to_text
from marram.foundation.protocol.resp_client import encode_command
from marram.lab.bench.wire import Replies

_OK_BYTES = 5
_OKS = b"+OK\r\n" * 4096
_LINE_MAX = 64 << 10
_DIGITS_MAX = 12
# With fewer bytes left than this, matching a run of values with a regex is no faster.
_RUN_LEAST_BYTES = 512
_VALUE, _ARRAY, _ERROR, _MINUS = b"$*--"
_NULLS = b"$*"  # the first bytes of the null replies $-1 and *-1
_SCALARS = b"+:"


class RespWire:
    """Requests as arrays of bulk strings."""

    name = "resp"
    scans = True  # SCANRANGE, which is marram's own: others answer with an error

    def __init__(self, target: Target) -> None:
        self._target = target

    def greeting(self) -> tuple[bytes, int]:
        """AUTH where there is a password, the name by which a cluster knows marram, and SELECT."""
        target = self._target
        commands = [
            [b"CLIENT", b"SETINFO", b"LIB-NAME", b"marram-bench"],
            [b"SELECT", b"%d" % target.keyspace],
        ]
        if target.user or target.current_password():
            user = [target.user.encode()] if target.user else []
            commands.insert(0, [b"AUTH", *user, target.current_password().encode()])
        return b"".join(map(encode_command, commands)), len(commands)

    def get(self, key: bytes) -> bytes:
        """GET."""
        return b"*2\r\n$3\r\nGET\r\n$%d\r\n%b\r\n" % (len(key), key)

    def put(self, key: bytes, value: bytes) -> bytes:
        """SET."""
        return b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)

    def scan(self, key: bytes, count: int) -> bytes:
        """SCANRANGE."""
        return encode_command([b"SCANRANGE", key, b"", b"LIMIT", b"%d" % count])

    def replies(self) -> RespReplies:
        """A counter for a new connection."""
        return RespReplies()


class RespReplies(Replies):
    """Counts replies.

    Hot: at pipeline depth 16, this and the socket are the whole cost of a run. So a read of only
    +OK replies takes one comparison, and runs of equally long values take one regex match.
    """

    __slots__ = ("_open",)

    def __init__(self) -> None:
        super().__init__()
        self._open = 0  # the values still missing from the current array; 0 outside an array

    def feed(self, data: bytes) -> int:
        """How many replies `data` completes. Raises ProtocolError."""
        if not self._skip and not self._tail and not self._open and _OKS.startswith(data):
            size = len(data)
            if size % _OK_BYTES == 0:
                return size // _OK_BYTES
        return self._count(data)

    def _count(self, data: bytes) -> int:
        done = at = 0
        if self._skip:
            at = min(self._skip, len(data))
            self._skip -= at
            if not self._skip:
                done += self._delivered()
        elif self._tail:
            data, self._tail = self._tail + data, b""
        end, before = len(data), b""
        while at < end:
            start, stop = at, data.find(b"\r\n", at, at + _LINE_MAX)
            if stop < 0:
                if end - at >= _LINE_MAX:
                    raise ProtocolError("a reply's line is too long")
                self._tail = data[at:]
                return done
            at = stop + 2
            if data[start] != _VALUE or data[start + 1] == _MINUS:
                done += self._line(data[start], data[start + 1 : stop])
                continue
            line = data[start:at]
            at += _size(line[1:-2]) + 2
            if at > end:
                self._skip = at - end
                return done
            done += self._delivered()
            if line == before and not self._open and end - at >= _RUN_LEAST_BYTES:
                found = _run(line).match(data, at)
                assert found is not None  # the pattern also matches zero values
                done += (found.end() - at) // (at - start)
                at = found.end()
            before = line
        return done

    def _line(self, kind: int, text: bytes) -> int:
        """Handle a one-line value or an array's header; return 1 if a reply is complete, else 0."""
        if kind == _ARRAY and text != b"-1":
            size = _size(text)
            # A nested array replaces one missing value of the outer array with `size` values.
            if size:
                self._open += size - (self._open > 0)
                return 0
        elif kind == _ERROR:
            # Redis before 7.2 refuses the greeting's name, and so may a user's rules.
            if b"setinfo" not in text.lower():
                self.count_error(wire_to_text(text))
        elif kind in _NULLS:
            self.count_misses(not self._open)
        elif kind not in _SCALARS:
            raise ProtocolError(f"a reply cannot start with {bytes((kind,))!r}")
        return self._delivered()

    def _delivered(self) -> int:
        """Count one complete value; return 1 if that completes a reply, else 0."""
        if self._open:
            self._open -= 1
        return not self._open


def _size(text: bytes) -> int:
    if not text.isdigit() or len(text) > _DIGITS_MAX:
        raise ProtocolError(f"{text[:32]!r} is not a length")
    return int(text)


@lru_cache(maxsize=64)
def _run(line: bytes) -> re.Pattern[bytes]:
    """Return a pattern that matches any number of bulk strings with the header `line`."""
    return re.compile(b"(?:%b.{%d}\r\n)*" % (re.escape(line), int(line[1:-2])), re.DOTALL)
