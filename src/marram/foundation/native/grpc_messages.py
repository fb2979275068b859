"""Encodes many small protobuf messages at once, each with gRPC's prefix, for a streamed response.

Protobuf's library needs an object and several calls for each message, which takes much longer than
reading the message's key from the store. The bytes are the same as the library's.

Not here: which message has which fields (server/listeners/grpc/key_values.py), and all parsing.
Threading: pure functions. The list of fields must not change during a call.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

Field: TypeAlias = bytes | str | int | None
"""The value of a field of type bytes, string, or uint64, bool or enum. None stands for unset."""

# These are protobuf's wire types.
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2


def encode_messages(
    fields: Sequence[Field], width: int, at: int, piece_bytes: int
) -> tuple[bytes, int]:
    r"""Encode fields[at:] until there are piece_bytes; return those bytes and the next index.

    Each `width` items of the list are the fields of one message, which has the numbers from 1 to
    `width`, at most 15. As in proto3, a field that is empty or 0 is left out.

    >>> encode_messages([b"k", b"", 1, b"next", b"", 0], 3, 0, 1)
    (b'\x00\x00\x00\x00\x05\n\x01k\x18\x01', 3)
    """
    parts: list[bytes] = []
    size_bytes = 0
    while at + width <= len(fields) and size_bytes < piece_bytes:
        message: list[bytes] = []
        for number, field in enumerate(fields[at : at + width], 1):
            if not field:
                continue
            if isinstance(field, int):
                message.append(_tagged(number << 3 | _VARINT, field))
            else:
                data = field.encode() if isinstance(field, str) else field
                message += _tagged(number << 3 | _LENGTH_DELIMITED, len(data)), data
        message_bytes = sum(map(len, message))
        parts += message_bytes.to_bytes(5), *message
        size_bytes += 5 + message_bytes
        at += width
    return b"".join(parts), at


def _tagged(tag: int, number: int) -> bytes:
    """Return a field's tag, followed by a number as a varint."""
    found = [tag]
    while number > 0x7F:
        found.append(number & 0x7F | 0x80)
        number >>= 7
    found.append(number)
    return bytes(found)
