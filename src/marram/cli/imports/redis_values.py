"""Converts Redis's replies for hashes, lists, sets, sorted sets and streams to stored values.

Owns the command that reads each type, and the conversion of its reply.
Not here: how a collection is encoded as ops (foundation/coding/collections.py).

Threading: pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from marram.errors import ProtocolError
from marram.foundation.coding.collections import (
    ADD,
    HASH,
    LIST,
    PUSH_TAIL,
    SET,
    SORTED_SET,
    number,
)
from marram.foundation.coding.live import made_by
from marram.foundation.coding.streams import CONSUMER, GROUP, PENDING, SET_LAST, STREAM
from marram.foundation.native.elements import op, score_bytes
from marram.storage.interchange.rdb_reading import value_of as payload_value

READS: Final[dict[str, tuple[int, str]]] = {
    "hash": (HASH, "DUMP %"),  # the only command that returns the fields with their deadlines
    "list": (LIST, "LRANGE % 0 -1"),
    "set": (SET, "SMEMBERS %"),
    "zset": (SORTED_SET, "ZRANGE % 0 -1 WITHSCORES"),
    "stream": (STREAM, "XINFO STREAM % FULL COUNT 0"),
}
"""By TYPE's reply: marram's type, and the command that reads the whole value; % is the key."""

OLD_READS: Final = {"hash": "HGETALL %", "stream": "DUMP %"}
"""Fallbacks for an older Redis, which has no field deadlines, or no XINFO STREAM FULL."""

_ID: Final = re.compile(rb"([0-9]{1,20})-([0-9]{1,20})")


def command_of(words: str, key: bytes) -> list[bytes]:
    """Fill a key into a command from READS or OLD_READS."""
    return [key if word == "%" else word.encode() for word in words.split()]


def value_of(type_: int, reply: Any) -> bytes | None:
    """Convert a reply to a row's value; b"" if the key is missing, None if its type has changed.

    Raises ProtocolError if the reply has the wrong shape.
    """
    try:
        if reply is None:
            return b""
        if isinstance(reply, bytes):  # the payload of a DUMP
            found, value = payload_value(reply)
            return value if found == type_ else None
        if type_ == STREAM:
            return made_by(STREAM, b"".join(_stream(reply)))
        if type_ == SORTED_SET:
            pairs = zip(reply[::2], reply[1::2], strict=True)
            return op(ADD, [half for m, s in pairs for half in (score_bytes(float(s)), m)])
        return op(PUSH_TAIL if type_ == LIST else ADD, reply)
    except (TypeError, ValueError, LookupError, OverflowError) as error:
        raise ProtocolError(
            f"Redis's reply for a collection is malformed: {reply!r:.60}"
        ) from error


def _stream(reply: Any) -> Iterator[bytes]:
    """The ops that make a stream, from XINFO's reply."""
    about = _by_name(reply)
    entries = about[b"entries"]
    for id_, fields in entries:
        yield op(ADD, [_id(id_), *fields])
    added = about.get(b"entries-added", len(entries))  # this field is new in Redis 7
    deleted = _id(about.get(b"max-deleted-entry-id", b"0-0"))
    yield op(SET_LAST, [_id(about[b"last-generated-id"]), number(added), deleted])
    for group in map(_by_name, about[b"groups"]):
        name, read = group[b"name"], group.get(b"entries-read")
        yield op(
            GROUP, [name, _id(group[b"last-delivered-id"]), number(0 if read is None else read + 1)]
        )
        seen_ms = {each[b"name"]: each[b"seen-time"] for each in map(_by_name, group[b"consumers"])}
        pending = group[b"pending"]
        if any(consumer == b"" for _, consumer, _, _ in pending):
            seen_ms.setdefault(b"", 0)  # entries that XNACK released belong to no consumer
        for consumer, time_ms in seen_ms.items():
            yield op(CONSUMER, [name, consumer, number(time_ms)])
        for id_, consumer, time_ms, count in pending:
            yield op(PENDING, [name, consumer, _id(id_), number(time_ms), number(count)])


def _by_name(flat: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _id(text: bytes) -> bytes:
    match = _ID.fullmatch(text)
    if match is None:
        raise ValueError("no id")
    return b"".join(int(part).to_bytes(8, "big") for part in match.groups())
