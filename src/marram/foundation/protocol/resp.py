"""RESP2 and RESP3, the server's side: bytes in, commands out; replies in, bytes out.

A request is an array of bulk strings, or an inline line. There are two ways to parse one. The fast
path (native/requests.pyx) takes whole, ordinary requests from a read. The walker reads line by
line, can resume anywhere, and knows every error. The fast path accepts a subset of what the walker
accepts, with equal results. Every argument is exactly the bytes that were sent, CR and LF included.
The parser also keeps the four guarantees that this package's docstring lists.

Error texts are those of Redis 7.0. This parser is stricter in four ways, because in Redis a wrong
length silently truncates a value and runs its rest as commands, or the connection waits for ever:

* The two bytes after a bulk string must be CRLF.
* A header line must end in CRLF, not in CR and any byte, or in LF alone.
* A zero byte is an ordinary byte of its line.
* The limit on a line's length also applies if the line's end arrives in the same read.

Not here: the client's side (resp_client.py), and what a command means.
Threading: a parser belongs to one connection and has no lock; the encoders are pure functions.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, Final

from marram import compiled
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.knobs import knob
from marram.foundation.native.bulks import ARRAY, SET, Bulks, read_bulks, write_bulks
from marram.foundation.native.digits import decimal, integer_line
from marram.foundation.native.requests import MOST, take_requests
from marram.foundation.protocol.partial import PartialBytes
from marram.foundation.protocol.replies import (
    ByKey,
    DoubleText,
    ErrorReply,
    NoReply,
    NullArray,
    Pairs,
    Push,
    Reply,
    SetReply,
    Simple,
    Unframed,
    Verbatim,
    text_to_wire,
    wire_to_text,
)

MAX_DEPTH: Final = 32
"""How deep the aggregates of a reply may nest, the outermost included."""

_COMPILED: Final = compiled.state() == "compiled"

_CRLF: Final = b"\r\n"
_ASTERISK: Final = 0x2A
_DOLLAR: Final = 0x24

# Small headers are looked up rather than parsed or formatted: that halves the cost of an argument.
_TABLE_SIZE: Final = 1024
_BULK_LINES: Final = tuple(b"$%d\r\n" % n for n in range(_TABLE_SIZE))
_BULK_SIZES: Final = {line: size for size, line in enumerate(_BULK_LINES)}
_ARRAY_LINES: Final = tuple(b"*%d\r\n" % n for n in range(_TABLE_SIZE))
_ARRAY_COUNTS: Final = {line: count for count, line in enumerate(_ARRAY_LINES)}
_NULL_2: Final = b"$-1\r\n"
_NULL_3: Final = b"_\r\n"

# A read of this size or more skips the fast path, because slicing is faster for large bulk strings.
_FAST_BYTES: Final = knob("protocol.resp.fast_bytes", 1 << 20)

# read_bulks() is used when a request still lacks more than this many arguments.
_MANY_ARGS: Final = 16

# This matches the numbers that Redis's string2ll() accepts: no "+", no leading zero, no "-0", and
# no blank.
_LENGTH_LINE: Final = re.compile(rb"[*$](0|-?[1-9][0-9]{0,18})\r\n")
# format_double() writes a whole number below this bound as an integer, which has fewer than 17
# digits.
_WHOLE: Final = 1e15
_INT64_MIN: Final = -(1 << 63)
_INT64_MAX: Final = (1 << 63) - 1
_SIZE_MAX: Final = 1 << 62


@dataclass(frozen=True, slots=True)
class RespLimits:
    """Limits on what one connection may send.

    max_buffer_bytes bounds one whole request, headers included, while it arrives. The before_auth
    limits apply until the connection is authenticated. A request that exceeds them is held back,
    and max_buffer_bytes_before_auth bounds that request together with the bytes that follow it.
    Raises InvalidArgument if a limit is below its minimum.
    """

    max_bulk_bytes: int = 512 << 20
    max_args: int = 1 << 20
    max_inline_bytes: int = 64 << 10
    max_buffer_bytes: int = 1 << 30
    max_bulk_bytes_before_auth: int = 16 << 10
    max_args_before_auth: int = 10
    max_buffer_bytes_before_auth: int = 1 << 20

    def __post_init__(self) -> None:
        for name in self.__slots__:
            # max_inline_bytes also limits a header line, which needs up to 23 bytes.
            least = 32 if name == "max_inline_bytes" else 1
            if getattr(self, name) < least:
                raise InvalidArgument(f"{name} must be at least {least}")


DEFAULT_LIMITS: Final = RespLimits()


class RequestParser:
    """Turns a connection's bytes into commands, each a non-empty list of bytes.

        for command in parser.feed(data):
            run(command)
        if parser.error is not None:
            send(ErrorReply("ERR " + parser.error)) and close

    AUTH and a large request may arrive in one read, so the parser may refuse the request before the
    server has run AUTH. Therefore, after a command that authenticates the connection, set
    `authenticated` and call feed(b"") to parse what was held back. Only then look at `error`.
    """

    __slots__ = (
        "_args",
        "_authenticated",
        "_bulk",
        "_fast_below",
        "_held",
        "_limits",
        "_max_args",
        "_max_bulk",
        "_max_line",
        "_missing_args",
        "_request_bytes",
        "_tail",
        "error",
    )

    error: str | None
    """What is wrong with the bytes ("Protocol error: ..."), without a code; None while all is well.

    Once set, feed() returns []: reply with it and close.
    """

    def __init__(self, limits: RespLimits = DEFAULT_LIMITS, *, authenticated: bool = False) -> None:
        self.error = None
        self._limits = limits
        # _max_line includes the LF. Limits are capped, because they are C integers when compiled.
        self._max_line = min(limits.max_inline_bytes, _SIZE_MAX) + 1
        self._args: list[bytes] = []  # the arguments of the request being read
        self._missing_args = 0  # arguments the open request still lacks; 0: between requests
        self._request_bytes = 0  # the open request's size, including the current bulk string
        self._bulk: PartialBytes | None = None  # a partly received bulk string, with its CRLF
        self._tail = bytearray()  # a line cut by the end of a read
        self._held = False  # _tail starts with a request that needs authentication
        self.authenticated = authenticated

    @property
    def authenticated(self) -> bool:
        """While False, the before_auth limits apply. Setting it True clears their error."""
        return self._authenticated

    @authenticated.setter
    def authenticated(self, authenticated: bool) -> None:
        limits = self._limits
        self._authenticated = authenticated
        if authenticated:
            self._max_args = min(limits.max_args, _SIZE_MAX)
            self._max_bulk = min(limits.max_bulk_bytes, _SIZE_MAX)
        else:
            self._max_args = min(limits.max_args, limits.max_args_before_auth)
            self._max_bulk = min(limits.max_bulk_bytes, limits.max_bulk_bytes_before_auth)
        if authenticated and self._held:
            self._held = False
            self.error = None
        self._choose_path()

    @property
    def buffered_bytes(self) -> int:
        """Bytes received and kept because their request is incomplete."""
        kept = len(self._tail)
        if self._missing_args:
            kept += self._request_bytes
        if self._bulk is not None:
            kept -= self._bulk.missing
        return kept

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the commands that `data` completes, in order. Invalid bytes only set `error`.

        data: what was read, of any size. It must be bytes, because arguments are slices of it.
        """
        if len(data) >= self._fast_below:
            return self._feed_slowly(data)
        commands: list[list[bytes]] = []
        # HOT: every command passes here. take_requests() parses the usual requests in C, and
        # _walk() parses what it leaves.
        at = take_requests(data, commands) if _COMPILED else 0
        if at < len(data):
            self._walk(data, at, commands)
        return commands

    def _choose_path(self) -> None:
        """Set the size below which a read may take the fast path; 0 while something is pending."""
        limits = self._limits
        if (
            self._missing_args
            or self._tail
            or self.error is not None
            or not self._authenticated
            or limits.max_args < MOST
        ):
            self._fast_below = 0
        else:
            # No request that lies wholly within so small a read can exceed the other limits.
            self._fast_below = min(_FAST_BYTES, limits.max_bulk_bytes, limits.max_buffer_bytes)

    def _feed_slowly(self, data: bytes) -> list[list[bytes]]:
        """Do feed()'s work if the fast path cannot start, or would be no faster."""
        commands: list[list[bytes]] = []
        if self.error is not None:
            self._hold(data)
            return commands
        if self._tail:
            data = b"".join((self._tail, data))
            self._tail = bytearray()
        at = 0
        if self._missing_args:
            at = self._read_args(data, 0)
            if self._args and not self._missing_args:
                commands.append(self._args)
                self._args = []
            self._choose_path()
        if len(data) - at < self._fast_below:
            commands.extend(self.feed(data[at:]))
        elif at < len(data):
            self._walk(data, at, commands)
        return commands

    # _walk() is the general parser. Its helpers take an index into `data` and return the next one.
    # They return len(data) if they have failed, or have kept the rest for the next read.

    def _walk(self, data: bytes, at: int, commands: list[list[bytes]]) -> None:
        """Parse data[at:], which starts with a request, to its end or to the first error."""
        while at < len(data):
            if data[at] == _ASTERISK:
                at = self._read_count(data, at)
                if self._missing_args:
                    at = self._read_args(data, at)
            else:
                at = self._read_inline(data, at)
            if self._args and not self._missing_args:
                commands.append(self._args)
                self._args = []
        self._choose_path()

    def _read_count(self, data: bytes, at: int) -> int:
        """Read *COUNT, which opens an array. A count of 0 or less is skipped, as in Redis."""
        stop = data.find(b"\n", at, at + self._max_line) + 1
        if not stop:
            return self._keep_line(data, at, "too big mbulk count string")
        line = data[at:stop]
        count = _ARRAY_COUNTS.get(line)
        if count is None:
            count = _length(line)
        if count is None or count > self._limits.max_args:
            return self._fail(data, "invalid multibulk length")
        if count > self._max_args:
            return self._refuse(data, at, "unauthenticated multibulk length")
        self._args = []
        self._missing_args = max(count, 0)
        self._request_bytes = stop - at
        return stop

    def _read_args(self, data: bytes, at: int) -> int:
        """Read the open request's bulk strings: $SIZE, the bytes, CRLF."""
        if self._bulk is not None:
            at = self._fill_bulk(self._bulk, data, at)
        end = len(data)
        args = self._args
        max_line = self._max_line
        if self._missing_args > _MANY_ARGS and (
            self._request_bytes + end - at <= self._limits.max_buffer_bytes
        ):
            # HOT: read a bulk load's many arguments in one call. The loop below reads or refuses
            # any remaining arguments.
            count, start = len(args), at
            at = read_bulks(args, data, start, self._missing_args, self._max_bulk)
            self._missing_args -= len(args) - count
            self._request_bytes += at - start
        while self._missing_args and at < end:
            start = data.find(b"\n", at, at + max_line) + 1
            if not start:
                return self._keep_line(data, at, "too big bulk count string")
            line = data[at:start]
            size = _BULK_SIZES.get(line)
            if size is None:
                if line[0] != _DOLLAR:
                    return self._fail(data, f"expected '$', got '{wire_to_text(line[:1])}'")
                size = _length(line)
            if size is None or not 0 <= size <= self._limits.max_bulk_bytes:
                return self._fail(data, "invalid bulk length")
            if size > self._max_bulk:
                return self._refuse(data, at, "unauthenticated bulk length")
            stop = start + size
            self._request_bytes += stop + 2 - at
            if self._request_bytes > self._limits.max_buffer_bytes:
                return self._fail(data, "too big request")
            if stop + 2 > end:
                self._bulk = PartialBytes(size + 2)
                return self._bulk.fill(data, start)
            if data[stop : stop + 2] != _CRLF:
                return self._fail(data, "bulk string not followed by CRLF")
            args.append(data[start:stop])
            self._missing_args -= 1
            at = stop + 2
        return at

    def _fill_bulk(self, bulk: PartialBytes, data: bytes, at: int) -> int:
        """Continue the bulk string that earlier reads left incomplete."""
        at = bulk.fill(data, at)
        if not bulk.missing:
            arg = bulk.take_line()
            if arg is None:
                return self._fail(data, "bulk string not followed by CRLF")
            self._bulk = None
            self._args.append(arg)
            self._missing_args -= 1
        return at

    def _read_inline(self, data: bytes, at: int) -> int:
        """Read an inline command, as typed into netcat: words, quoted if they contain blanks."""
        stop = data.find(b"\n", at, at + self._max_line) + 1
        if not stop:
            return self._keep_line(data, at, "too big inline request")
        args = split_inline(data[at:stop])
        if args is None:
            return self._fail(data, "unbalanced quotes in request")
        self._args = args
        return stop

    def _keep_line(self, data: bytes, at: int, too_big: str) -> int:
        """Keep an unfinished line for the next read, or fail if it is already too long."""
        if len(data) - at >= self._max_line:
            return self._fail(data, too_big)
        self._tail = bytearray(memoryview(data)[at:])
        return len(data)

    def _refuse(self, data: bytes, at: int, message: str) -> int:
        """Set an error that authentication clears, and keep data[at:] to parse it again then."""
        self.error = "Protocol error: " + message
        self._held = True
        self._hold(memoryview(data)[at:])
        return len(data)

    def _hold(self, data: bytes | memoryview) -> None:
        """Keep bytes that follow a refused request. Too many of them make the error final."""
        if not self._held:
            return
        if len(self._tail) + len(data) > self._limits.max_buffer_bytes_before_auth:
            self._drop()
        else:
            self._tail += data

    def _fail(self, data: bytes, message: str) -> int:
        self.error = "Protocol error: " + message
        self._drop()
        return len(data)

    def _drop(self) -> None:
        """Free all buffers: the connection is about to be closed."""
        self._held = False
        self._args = []
        self._missing_args = 0
        self._request_bytes = 0
        self._bulk = None
        self._tail = bytearray()


def _length(line: bytes) -> int | None:
    """Return the number in a header line ("*3\\r\\n"), or None if Redis would reject it."""
    match = _LENGTH_LINE.fullmatch(line)
    if match is None:
        return None
    number = int(match[1])
    return number if _INT64_MIN <= number <= _INT64_MAX else None


# Inline lines, as Redis's sdssplitargs reads them. Words end at a blank, but not at VT or FF, which
# are skipped only before a word. Quantifiers are possessive: hostile lines cost linear time.
_WORDS: Final = re.compile(rb"[^ \n\r\t\v\f][^ \n\r\t]*+")
_BLANKS: Final = re.compile(rb"[ \n\r\t\v\f]*+")
_WORD: Final = re.compile(
    rb"""([^ \n\r\t"']*+)(?:"((?:[^"\\]++|\\.)*+)"|'((?:[^'\\]++|\\'|\\)*+)')?""", re.DOTALL
)
_ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_CONTROL: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_inline(line: bytes) -> list[bytes] | None:
    r"""Split an inline command into words; return None if its quotes are unbalanced.

    "Double quotes" allow \n \r \t \b \a \xHH, and \ before any other byte; 'single quotes' allow
    \'. A closing quote must end its word. marram's shell splits its lines with this, too.
    """
    if b'"' not in line and b"'" not in line:
        return _WORDS.findall(line)
    words = []
    at = _end(_BLANKS, line, 0)
    while at < len(line):
        word = _WORD.match(line, at)
        assert word is not None  # _WORD also matches the empty string
        plain, double, single = word.groups()
        at = word.end()
        after = line[at : at + 1]
        if double is not None:
            plain += _ESCAPE.sub(_unescape, double)
        elif single is not None:
            plain += single.replace(rb"\'", b"'")
        if after and not after.isspace():
            return None  # a quote is not closed, or a byte follows the closing quote
        words.append(plain)
        at = _end(_BLANKS, line, at)
    return words


def _end(pattern: re.Pattern[bytes], line: bytes, at: int) -> int:
    match = pattern.match(line, at)
    assert match is not None
    return match.end()


def _unescape(match: re.Match[bytes]) -> bytes:
    escaped = match[1]
    if len(escaped) == 3:
        return bytes.fromhex(escaped[1:].decode("ascii"))
    return _CONTROL.get(escaped, escaped)


def encode(reply: Reply, protocol: int) -> bytes:
    """Encode a reply. protocol: 2 or 3.

    Raises InvalidType if it is not a reply; InvalidArgument if it nests deeper than MAX_DEPTH, or
    has an integer beyond 64 bits.
    """
    out: list[bytes] = []
    encode_into(out, reply, protocol)
    return out[0] if len(out) == 1 else b"".join(out)


def gathered(pieces: list[bytes], long_bytes: int) -> list[bytes]:
    """Join adjacent pieces that are shorter than `long_bytes`. Longer pieces are not copied."""
    parts = []
    start = 0
    for at, piece in enumerate(pieces):
        if len(piece) >= long_bytes:
            if start < at:
                parts.append(b"".join(pieces[start:at]))
            parts.append(piece)
            start = at + 1
    if start < len(pieces):
        parts.append(b"".join(pieces[start:] if start else pieces))
    return parts


def encode_into(out: list[bytes], reply: Reply, protocol: int) -> int:
    """Append a reply's bytes to `out`, in pieces; return their total size.

    A large bulk string is a piece of its own, and is not copied. Raises the same as encode(); `out`
    may then contain a part of the reply.
    """
    # HOT: for a bulk string, compiled code is fastest with three pieces that are joined later, and
    # interpreted code with one concatenation.
    value: Any = reply
    kind = type(value)
    if kind is bytes:
        size = len(value)
        if size < _TABLE_SIZE:
            head: bytes = _BULK_LINES[size]
            if not _COMPILED:
                head += value + _CRLF
                out.append(head)
                return len(head)
        else:
            head = decimal(b"$", size, _CRLF)
        out.append(head)
        out.append(value)
        out.append(_CRLF)
        return len(head) + size + 2
    if kind is Simple:
        head = value.wire
    elif kind is int:
        head = _integer(value)
    elif value is None:
        head = _NULL_2 if protocol == 2 else _NULL_3
    else:
        start = len(out)
        if protocol == 2 and kind is SetReply:
            value = value.items
        _write(out, value, protocol, 0)
        size = 0
        while start < len(out):
            size += len(out[start])
            start += 1
        return size
    out.append(head)
    return len(head)


def format_double(number: float) -> bytes:
    """Format a double as Redis 7.0 does: with 17 digits, so that it reads back the same."""
    # HOT: most doubles are whole numbers, such as counts or times.
    if -_WHOLE < number < _WHOLE and number:
        whole = int(number)
        if whole == number:
            return decimal(b"", whole, b"")
    return b"%.17g" % number


def _write(out: list[bytes], reply: Any, protocol: int, depth: int) -> None:
    kind = type(reply)
    # HOT: the most frequent types are handled without the lookup in _WRITERS.
    if kind is Bulks:
        _write_packed(out, reply, protocol)
    elif kind is list:
        _write_array(out, reply, protocol, depth)
    elif kind is int:
        out.append(_integer(reply))
    elif kind is float:
        _write_float(out, reply, protocol, depth)
    else:
        (_WRITERS.get(kind) or _inherited_writer(kind))(out, reply, protocol, depth)


def _inherited_writer(kind: type) -> Any:
    """The writer for a subclass, such as IntEnum, OrderedDict or a named tuple."""
    for parent in kind.__mro__:
        if parent in _WRITERS:
            return _WRITERS[parent]
    raise InvalidType(f"{kind.__name__} is not a reply")


def _head(mark: bytes, count: int, protocol: int) -> bytes:
    """The line that opens an aggregate. mark: its type in RESP3; RESP2 has only arrays."""
    if protocol != 2 and mark != b"*":
        return decimal(mark, count, _CRLF)
    return _ARRAY_LINES[count] if count < _TABLE_SIZE else decimal(b"*", count, _CRLF)


def _write_bytes(out: list[bytes], reply: bytes, protocol: int, depth: int) -> None:
    size = len(reply)
    # Concatenating is faster in interpreted code, and separate pieces in compiled code.
    if size < _TABLE_SIZE and not _COMPILED:
        out.append(_BULK_LINES[size] + reply + _CRLF)
        return
    out.append(_BULK_LINES[size] if size < _TABLE_SIZE else decimal(b"$", size, _CRLF))
    out.append(reply)
    out.append(_CRLF)


def _write_int(out: list[bytes], reply: int, protocol: int, depth: int) -> None:
    out.append(_integer(reply))


def _integer(reply: int) -> bytes:
    line = integer_line(reply)
    if line is None:
        raise InvalidArgument("an integer reply must fit in 64 bits")
    return line


def _write_null(out: list[bytes], reply: None, protocol: int, depth: int) -> None:
    out.append(_NULL_2 if protocol == 2 else _NULL_3)


def _write_null_array(out: list[bytes], reply: NullArray, protocol: int, depth: int) -> None:
    out.append(b"*-1\r\n" if protocol == 2 else _NULL_3)


def _write_bool(out: list[bytes], reply: bool, protocol: int, depth: int) -> None:
    if protocol == 2:
        out.append(b":1\r\n" if reply else b":0\r\n")
    else:
        out.append(b"#t\r\n" if reply else b"#f\r\n")


def _write_float(out: list[bytes], reply: float, protocol: int, depth: int) -> None:
    digits = format_double(reply)
    if protocol == 2:
        _write_bytes(out, digits, protocol, depth)
    else:
        out.append(b",%b\r\n" % digits)


def _write_simple(out: list[bytes], reply: Simple, protocol: int, depth: int) -> None:
    out.append(reply.wire)


def _write_error(out: list[bytes], reply: ErrorReply, protocol: int, depth: int) -> None:
    # A CR or LF that a client smuggled into an error text would forge the next reply.
    text = reply.text.strip("\r\n").replace("\r", " ").replace("\n", " ")
    out.append(b"-%b\r\n" % text_to_wire(text))


def _write_verbatim(out: list[bytes], reply: Verbatim, protocol: int, depth: int) -> None:
    if protocol == 2:
        _write_bytes(out, reply.data, protocol, depth)
    else:
        head = b"=%d\r\n%b:" % (len(reply.data) + 4, reply.format.encode("ascii"))
        out += (head, reply.data, _CRLF)


def _write_double_text(out: list[bytes], reply: DoubleText, protocol: int, depth: int) -> None:
    if protocol == 2:
        _write_bytes(out, reply.digits, protocol, depth)
    else:
        out.append(b",%b\r\n" % reply.digits)


def _write_unframed(out: list[bytes], reply: Unframed, protocol: int, depth: int) -> None:
    out.append(reply.data)


def _write_array(out: list[bytes], reply: Any, protocol: int, depth: int) -> None:
    _write_items(out, _head(b"*", len(reply), 2), reply, protocol, depth)


def _write_set(out: list[bytes], reply: SetReply, protocol: int, depth: int) -> None:
    _write_items(out, _head(b"~", len(reply.items), protocol), reply.items, protocol, depth)


def _write_pairs(out: list[bytes], reply: Pairs, protocol: int, depth: int) -> None:
    items: Any = reply.items
    if protocol == 2:
        items = [half for pair in items for half in pair]
    _write_array(out, items, protocol, depth)


def _write_packed(out: list[bytes], reply: Bulks, protocol: int) -> None:
    """Write bulk strings that are already encoded. They don't nest, so depth is not checked."""
    count = reply.count
    if protocol == 2 or reply.kind == ARRAY:
        out.append(_head(b"*", count, 2))
    else:
        out.append(_head(b"~", count, 3) if reply.kind == SET else _head(b"%", count // 2, 3))
    out.append(reply.wire)


def _write_by_key(out: list[bytes], reply: ByKey, protocol: int, depth: int) -> None:
    if protocol == 2:
        _write(out, [[key, found] for key, found in reply.items], protocol, depth)
    else:
        items = [part for pair in reply.items for part in pair]
        _write_items(out, _head(b"%", len(reply.items), 3), items, protocol, depth)


def _write_push(out: list[bytes], reply: Push, protocol: int, depth: int) -> None:
    _write_items(out, _head(b">", len(reply.items), protocol), reply.items, protocol, depth)


def _write_map(out: list[bytes], reply: dict[Any, Any], protocol: int, depth: int) -> None:
    items = []
    for key, value in reply.items():
        items.append(key)
        items.append(value)
    head = _head(b"%", len(items) if protocol == 2 else len(reply), protocol)
    _write_items(out, head, items, protocol, depth)


def _write_items(out: list[bytes], head: bytes, items: Any, protocol: int, depth: int) -> None:
    """Write an aggregate: the line with its count, then its items."""
    if depth >= MAX_DEPTH:
        raise InvalidArgument(f"a reply must nest at most {MAX_DEPTH} deep")
    out.append(head)
    found = items if type(items) is list else list(items)
    at, count = 0, len(found)
    while at < count:
        # HOT: small bulk strings are what MGET, LRANGE and HGETALL answer.
        at = write_bulks(out, found, at)
        if at < count and protocol == 2 and type(found[at]) is float:
            # HOT: format all scores first, so that write_bulks() can take the rest in one call.
            found = [format_double(item) if type(item) is float else item for item in found]
        elif at < count:
            _write(out, found[at], protocol, depth + 1)
            at += 1


def _write_nothing(out: list[bytes], reply: NoReply, protocol: int, depth: int) -> None:
    # Write nothing, because the client has asked for no reply. Inside an aggregate, such as an
    # array, that would leave an announced element out.
    if depth:
        raise InvalidArgument("NO_REPLY must not be inside a reply")


_WRITERS: Final[dict[type, Any]] = {
    bytes: _write_bytes,
    int: _write_int,
    type(None): _write_null,
    bool: _write_bool,
    float: _write_float,
    list: _write_array,
    tuple: _write_array,
    dict: _write_map,
    Simple: _write_simple,
    ErrorReply: _write_error,
    SetReply: _write_set,
    Pairs: _write_pairs,
    ByKey: _write_by_key,
    Push: _write_push,
    Verbatim: _write_verbatim,
    DoubleText: _write_double_text,
    Unframed: _write_unframed,
    NullArray: _write_null_array,
    NoReply: _write_nothing,
}
