"""The bytes of all messages between servers: one table of their layouts, and the frame around them.

docs/internals/replication.md and docs/internals/members.md specify them.

    frame   := size u32 (of what follows) | kind u8 | checksum u32 | body

* Decoding an encoded message gives an equal message.
* Decoder.feed() returns the same messages, and ends in the same error, however the bytes are split
  into reads. Messages before bad bytes are returned, and nothing after them.
* Memory grows with the bytes received, never with a declared length. Every length is checked before
  it is used, and a message above the limit is refused by its first bytes.
* The checksum covers size, kind and body, but not the payload of Batches and Rows. The chain and
  the checksum in SnapshotEnd cover those, so a payload is summed only once.
* No decoded number is above NUMBER_MAX.

Not here: what a message means (replication/messages.py, raft/member_messages.py, raft/election.py);
the bytes of a field (fields.py); the request frame that carries the first message
(docs/protocols/frames.md).
Threading: one decoder for each link, without a lock. The encoders are pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final

from marram.cluster.fields import (
    FLAG,
    I64,
    ID,
    INDEX,
    LONG_BYTES,
    MARK,
    MARKS,
    NONCE,
    OPTIONAL,
    PROOF,
    REST,
    ROUTE,
    SHORT_BYTES,
    TEXT,
    TIP,
    U16,
    U32,
    U64,
    Field,
    FieldDecoder,
    one_of,
)
from marram.cluster.raft import election, member_messages
from marram.cluster.replication import messages
from marram.cluster.replication.messages import (
    GREETING_FRAME_BYTES,
    ID_BYTES,
    MAX_FRAME_BYTES,
    NONCE_BYTES,
    NUMBER_MAX,
    Code,
    Hello,
    Refusal,
)
from marram.errors import InvalidArgument, ProtocolError
from marram.foundation.coding.checksum import crc32

_MAGIC: Final = b"marramRP"
_HELLO: Final = struct.Struct(f"<8sHH{NONCE_BYTES}s{ID_BYTES}s")
_FRAME: Final = struct.Struct("<IBI")
_START: Final = struct.Struct("<IB")
_FIXED: Final = _FRAME.size - 4
_U32_MAX: Final = (1 << 32) - 1
_SMALL: Final = 16 << 10
"""The size limit of messages whose last field is not REST."""


class _Layout:
    """A message's kind, its class, and its fields in their order on the wire.

    A last field called `payload` is not copied to be sent, and the frame's checksum leaves it out.
    """

    def __init__(self, kind: int, make: type, /, **fields: Field) -> None:
        self.kind, self.make = kind, make
        self.is_large = REST in fields.values()
        self.has_payload = fields.pop("payload", None) is not None
        self.fields = tuple(fields.items())
        # HOT: the messages of every write and read have only numbers and flags before any payload.
        # These are packed and unpacked in one call. Their order on the wire must be the order of
        # the message class's fields.
        codes = [field.code for field in fields.values()]
        self.is_plain = bool(codes) and all(codes)
        assert self.is_plain or not self.has_payload, "only numbers may precede a payload"
        self.has_flags = FLAG.code in codes
        self.head = struct.Struct("<" + "".join(codes))
        # With a single name, attrgetter() would return no tuple.
        self._numbers = attrgetter(*fields) if self.is_plain and len(fields) > 1 else None

    def write(self, message: object) -> bytes:
        """Return the bytes of a message's fields, without its payload."""
        if self._numbers is not None:
            return self.head.pack(*self._numbers(message))
        return b"".join([field.write(getattr(message, name)) for name, field in self.fields])


# Never reuse a kind.
_LAYOUTS: Final = (
    # From a replica.
    _Layout(
        1,
        messages.Login,
        proof=PROOF,
        store_id=ID,
        node_id=ID,
        epoch=U64,
        newest=MARK,
        oldest=U64,
        floor=U64,
        window_bytes=U64,
        address=TEXT,
    ),
    _Layout(2, messages.Agreed, index=INDEX),
    _Layout(3, messages.Ready),
    _Layout(4, messages.Ack, received=U64, durable=U64, consumed=U64),
    _Layout(5, messages.Preparing),
    _Layout(6, messages.Offer, received=U64, size_bytes=U64, is_memory=FLAG, is_freeing=FLAG),
    _Layout(7, messages.Keep, last=U64, was_refused=FLAG),
    _Layout(8, messages.Followed, is_successor=FLAG, primary=TEXT),
    _Layout(
        9, messages.Testimony, node_id=ID, store_id=ID, newest=MARK, has_followed=FLAG, address=TEXT
    ),
    _Layout(10, messages.Delivered, size_bytes=U64),
    # From an upstream.
    _Layout(16, messages.Challenge, version=U16, nonce=NONCE, run_id=ID, parameters=SHORT_BYTES),
    _Layout(17, messages.Compare, marks=MARKS),
    _Layout(
        18,
        messages.Welcome,
        proof=PROOF,
        store_id=ID,
        epoch=U64,
        newest=MARK,
        plan=one_of(messages.Plan),
        diverged_after=OPTIONAL,
        heartbeat_ms=U32,
        route=ROUTE,
        primary=TEXT,
    ),
    _Layout(
        19,
        messages.Batches,
        first=U64,
        count=U32,
        epoch=U64,
        time_ms=U64,
        committed=U64,
        chain=U32,
        payload=REST,
    ),
    _Layout(
        20,
        messages.Heartbeat,
        newest=U64,
        committed=U64,
        time_ms=U64,
        stream=U64,
        behind_bytes=U64,
        behind_ms=U64,
        ahead_ms=I64,
    ),
    _Layout(21, messages.SnapshotBegin, mark=MARK, time_ms=U64, rows=U64),
    _Layout(22, messages.Rows, number=U32, payload=REST),
    _Layout(23, messages.SnapshotEnd, lists=U32, checksum=U32),
    _Layout(24, messages.Demand, is_needed=FLAG, data_bytes=U64),
    _Layout(25, messages.Syncs, are_awaited=FLAG),
    _Layout(26, messages.Source, is_guarded=FLAG, is_auto=FLAG, min_acks=U16, primary=TEXT),
    _Layout(27, messages.Verdict, newest=MARK, is_lost=FLAG),
    # From either end.
    _Layout(32, Refusal, code=one_of(Code), epoch=U64, text=TEXT),
    # Between the members of a cluster.
    _Layout(
        64,
        member_messages.Introduction,
        proof=PROOF,
        shard_id=ID,
        node_id=ID,
        is_joining=FLAG,
        address=TEXT,
    ),
    _Layout(
        65,
        member_messages.Reception,
        proof=PROOF,
        shard_id=ID,
        node_id=ID,
        is_removed=FLAG,
        leader=TEXT,
    ),
    _Layout(66, election.RequestVote, epoch=U64, tip=TIP, is_pre_vote=FLAG, is_transfer=FLAG),
    _Layout(67, election.VoteReply, epoch=U64, is_granted=FLAG, is_pre_vote=FLAG),
    _Layout(68, election.LeaderHeartbeat, epoch=U64, number=U64),
    _Layout(69, election.HeartbeatReply, epoch=U64, number=U64, has_lease=FLAG),
    _Layout(70, election.TimeoutNow, epoch=U64),
    _Layout(
        71,
        member_messages.Published,
        is_for_all=FLAG,
        is_sharded=FLAG,
        channel=LONG_BYTES,
        message=REST,
    ),
    _Layout(72, member_messages.Request, number=U64, command=REST),
    _Layout(73, member_messages.Response, number=U64, reply=REST),
    _Layout(74, member_messages.Located, node_id=ID, address=TEXT),
    _Layout(75, member_messages.Removed),
    _Layout(76, member_messages.Health, has_room=FLAG, trouble=TEXT),  # since version 2
    _Layout(77, member_messages.Duplicate, is_refused=FLAG, address=TEXT),
    _Layout(78, member_messages.Expected, node_id=ID),
    _Layout(
        79,
        member_messages.Waiting,
        has_shard=FLAG,
        is_ready=FLAG,
        store_id=ID,
        tip=TIP,
        nodes=LONG_BYTES,
        address=TEXT,
    ),
    _Layout(80, member_messages.Missed, is_for_all=FLAG),
)
_BY_CLASS: Final = {layout.make: layout for layout in _LAYOUTS}
_BY_KIND: Final = {layout.kind: layout for layout in _LAYOUTS}
_LARGE: Final = {layout.kind for layout in _LAYOUTS if layout.is_large}
_WITH_PAYLOAD: Final = {layout.kind for layout in _LAYOUTS if layout.has_payload}
_HEAD_MAX: Final = _FRAME.size + max(_BY_KIND[kind].head.size for kind in _WITH_PAYLOAD)
"""The maximum size of the frame header and fields that precede a payload."""


# -- the first message and its answer --------------------------------------------------------------


def encode_hello(hello: Hello) -> bytes:
    """The value of the Replicate request."""
    return _HELLO.pack(_MAGIC, hello.oldest, hello.newest, hello.nonce, hello.run_id)


def decode_hello(value: bytes) -> Hello:
    """The inverse of encode_hello(). Raises ProtocolError if the sender is no marram replica.

    Bytes after the known fields belong to a newer version, and are skipped.
    """
    if len(value) < _HELLO.size or not value.startswith(_MAGIC):
        raise ProtocolError("the sender of this greeting is not a marram server")
    _, oldest, newest, nonce, run_id = _HELLO.unpack_from(value)
    return Hello(oldest, newest, nonce, run_id)


def refusal_line(refusal: Refusal) -> str:
    """A refusal as the text of an Error response, which answers the request: "SELF 3 text"."""
    return f"{refusal.code.name.replace('_', '')} {refusal.epoch} {refusal.text}"


def refusal_of(line: str) -> Refusal | None:
    """The inverse of refusal_line(); None if the line is some other error of the server."""
    name, _, rest = line.partition(" ")
    epoch, _, text = rest.partition(" ")
    code = _CODES.get(name)
    if code is None or not (epoch.isascii() and epoch.isdecimal() and len(epoch) <= 20):
        return None
    return Refusal(code, min(int(epoch), NUMBER_MAX), text)


_CODES: Final = {code.name.replace("_", ""): code for code in Code}


# -- all other messages ----------------------------------------------------------------------------


def encode(message: Any) -> list[bytes]:
    """A message's bytes, in one or two pieces: a payload is not copied.

    Raises InvalidArgument if the message exceeds the frame limit of 4 GiB.
    """
    layout = _BY_CLASS[message.__class__]
    head = layout.write(message)
    payload = message.payload if layout.has_payload else b""
    size = _FIXED + len(head) + len(payload)
    if size > _U32_MAX:
        raise InvalidArgument(f"a frame cannot hold {size} bytes")
    first = _FRAME.pack(size, layout.kind, crc32(head, crc32(_START.pack(size, layout.kind))))
    return [first + head, payload] if payload else [first + head]


def encode_message(message: Any) -> bytes:
    """A message's bytes, in one piece."""
    return b"".join(encode(message))


def _message(
    data: bytes | memoryview,
    start: int,
    stop: int,
    rest: Sequence[bytes | memoryview | bytearray],
) -> Any:
    """The message of the frame at data[start:stop]. Raises ValueError if it is malformed.

    rest: further pieces of its payload.
    """
    _, kind, checksum = _FRAME.unpack_from(data, start)
    if (layout := _BY_KIND.get(kind)) is None:
        raise ValueError("this kind of message is unknown")
    at = start + _FRAME.size
    payload_at = at + layout.head.size if layout.has_payload else stop
    if layout.has_payload and payload_at >= stop and not rest:
        raise ValueError("the payload must not be empty")
    head = bytes(data[at:payload_at])
    if crc32(head, crc32(data[start : start + _START.size])) != checksum:
        raise ValueError("the checksum does not match")
    if layout.is_plain and len(head) == layout.head.size:
        numbers = layout.head.unpack(head)
        if max(numbers) > NUMBER_MAX:
            raise ValueError(f"the number {max(numbers)} must be below 2**63")
        if layout.has_flags and layout.head.pack(*numbers) != head:
            raise ValueError("a flag must be 0 or 1")
        if not layout.has_payload:
            return layout.make(*numbers)
        piece = data[payload_at:stop]
        return layout.make(*numbers, b"".join((piece, *rest)) if rest else bytes(piece))
    decoder = FieldDecoder(head)
    values = {name: field.read(decoder) for name, field in layout.fields}
    if decoder.left:
        raise ValueError(f"the message has {decoder.left} bytes too many")
    return layout.make(**values)


class Decoder:
    """Turns a link's bytes into messages.

    max_frame_bytes: the largest frame that is accepted. It may be raised between calls, once the
    other end is authenticated. Once `error` is set, nothing is decoded.
    """

    __slots__ = ("_head", "_missing", "_pieces", "error", "max_frame_bytes", "too_large")

    def __init__(self, max_frame_bytes: int = MAX_FRAME_BYTES) -> None:
        if max_frame_bytes < GREETING_FRAME_BYTES:
            raise InvalidArgument(f"max_frame_bytes must be at least {GREETING_FRAME_BYTES}")
        self.max_frame_bytes: int = max_frame_bytes
        self.error: str | None = None
        self.too_large: bool = False
        """Whether the error is a frame above the limit."""
        # If a read has ended inside a frame's header, this is the start of that header.
        self._head = b""
        # The pieces of an incomplete frame, header included. Keeping memoryviews means that a
        # payload is copied only once, when the pieces are joined.
        self._pieces: list[memoryview | bytearray] = []
        self._missing = 0

    def feed(self, data: bytes) -> list[Any]:
        """Return the messages that `data` completes. Bad data sets `error` and never raises."""
        found: list[Any] = []
        at = 0
        while self.error is None and at < len(data):
            if self._pieces:
                taken = memoryview(data)[at : at + self._missing]
                self._keep(taken)
                at += len(taken)
                if self._missing:
                    break
                self._take_pieces(found)
                continue
            if self._head:
                data = self._head + data[at:]
                self._head = b""
                at = 0
            left, size = len(data) - at, int.from_bytes(data[at : at + 4], "little")
            if left >= 4 and not self._is_sane(size, data, at):
                break
            if left < _FRAME.size:
                self._head = data[at:]
                break
            stop = at + 4 + size
            if stop > len(data):
                self._missing = stop - at
                self._keep(memoryview(data)[at:])
                break
            self._take(data, at, stop, found)
            at = stop
        return found

    def _is_sane(self, size: int, data: bytes, at: int) -> bool:
        """Check a frame's declared size, as soon as it has arrived; set `error` if it is wrong."""
        if size < _FIXED:
            self.error = f"a frame of {size} bytes is too short"
        elif size > self.max_frame_bytes:
            self.too_large = True
            self.error = f"a frame of {size} bytes is larger than the limit {self.max_frame_bytes}"
        elif size > _SMALL and len(data) - at > 4 and data[at + 4] not in _LARGE:
            self.error = f"a frame of {size} bytes is too large for its kind {data[at + 4]}"
        return self.error is None

    def _keep(self, taken: memoryview) -> None:
        """Keep a piece of a frame. Small pieces share a buffer, as every object has an overhead."""
        self._missing -= len(taken)
        if len(taken) >= _SMALL:
            self._pieces.append(taken)
            return
        last = self._pieces[-1] if self._pieces else None
        if isinstance(last, bytearray):
            last += taken
        else:
            self._pieces.append(bytearray(taken))

    def _take_pieces(self, found: list[Any]) -> None:
        """Take the frame that has arrived in pieces."""
        pieces, self._pieces = self._pieces, []
        first = memoryview(pieces[0])
        if len(first) < _HEAD_MAX or first[4] not in _WITH_PAYLOAD:
            first = memoryview(b"".join(pieces))
            del pieces[1:]
        self._take(first, 0, len(first), found, pieces[1:])

    def _take(
        self,
        data: bytes | memoryview,
        at: int,
        stop: int,
        found: list[Any],
        rest: Sequence[bytes | memoryview | bytearray] = (),
    ) -> None:
        try:
            found.append(_message(data, at, stop, rest))
        except ValueError as error:
            self.error = f"a frame of kind {data[at + 4]}: {error}"
