"""Order-preserving encodings for the keys of a typed view.

    str, bytes    unchanged, text in UTF-8, so redis-cli shows them readably
    int           a byte for sign and length, then big-endian: b"\\x81\\x05" is 5. Up to 100 bytes
    float         the 8 bytes of IEEE 754, with the sign bit flipped, or all bits if it is negative
    datetime      2**63 plus the microseconds since 1970 in 8 bytes; then in 2 bytes twice the
                  nanoseconds, plus 1 if it has a time zone. Such a time is stored and read in UTC
    date          its ordinal in 3 bytes
    UUID          its 16 bytes
    tuple[...]    the items, concatenated. A str or bytes item ends with 00 01, and a 00 in it is
                  escaped as 00 FF, unless it is the last item: b"ada\\x00\\x01\\x81\\x05" is
                  ("ada", 5)

NewTypes, subclasses of str, integer-like types (IntEnum, numpy's) and pandas' Timestamp are stored
like the types that they stand for.

* Encoded keys sort like the keys themselves, and different keys have different encodings.
* The encoding of a tuple's first items is a prefix of every encoded tuple that starts with them.
* A key that would not be read back equal is refused. So is True as a number, although 1 == True.

Not here: splitting encoded keys into their fields (columns.py).
Threading: pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from functools import partial
from itertools import islice
from numbers import Real
from operator import index
from typing import Any, Final, NamedTuple, get_args, get_origin
from uuid import UUID  # noqa: TID251 - only the type

from marram.api.codecs.aliases import unaliased
from marram.api.codecs.columns import BYTES, END, ESCAPED, INT, TEXT, datetimes, read_fields
from marram.api.codecs.declared import real_class
from marram.api.codecs.values import CODECS, Codec, T, value_codec
from marram.errors import InvalidArgument, InvalidType

_INT_BYTES_MAX: Final = 100
_SIGN: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1
_DOUBLE: Final = struct.Struct(">d")
_TIME: Final = struct.Struct(">QH")
_TIME_LAYOUT: Final = bytes((8, 2))
_EPOCHS: Final = (datetime(1970, 1, 1), datetime(1970, 1, 1, tzinfo=UTC))
_MICROSECOND: Final = timedelta(microseconds=1)
_EARLIEST: Final = datetime.min - _EPOCHS[0]
_LATEST: Final = datetime.max - _EPOCHS[0]


@dataclass(frozen=True)
class KeyCodec(Codec[T]):
    """An order-preserving codec.

    decode_all(keys, start) decodes a list of keys, and skips the first `start` bytes of each.
    begin(start) encodes the start of a text, or the first items of a tuple. The result is a prefix
    of all encoded keys that start that way. `kind` is the type of the keys, and is all that is
    stored when the codec is pickled.
    """

    decode_all: Callable[[list[bytes], int], list[T]]
    begin: Callable[[Any], bytes]
    kind: Any

    def is_beginning(self, key: Any) -> bool:
        """Return whether `key` is a tuple with fewer items than the keys have, and so a prefix."""
        return isinstance(key, tuple) and len(key) < len(get_args(self.kind))

    def __reduce__(self) -> Any:
        return key_codec, (self.kind,)


def key_codec(kind: Any) -> Codec[Any]:
    """Return the codec for a key type. Raises InvalidType."""
    if isinstance(kind, Codec):
        return kind
    if isinstance(kind, str) and kind in CODECS:
        if kind not in ("str", "bytes"):
            return value_codec(kind)
        kind = str if kind == "str" else bytes
    kind = unaliased(kind)
    if get_origin(kind) is tuple and get_args(kind):
        item, begin = _tuple(list(map(_item, get_args(kind))))
    else:
        item = _item(kind)
        begin = item.encode if item.is_text else _no_beginning

    def decode_all(keys: list[bytes], start: int) -> list[Any]:
        return item.convert(*read_fields(keys, start, item.layout))

    return KeyCodec(item.encode, lambda data: decode_all([data], 0)[0], decode_all, begin, kind)


def _no_beginning(key: Any) -> bytes:
    raise InvalidArgument("only str, bytes and tuple keys have a prefix; give start= and stop=")


class _Item(NamedTuple):
    """The encoding of a key, or of one item of a tuple.

    `layout` describes the fields of the encoding, as columns.py explains. convert() takes one list
    of values for each of these fields, and returns the list of keys.
    """

    encode: Callable[[Any], bytes]
    layout: bytes
    convert: Callable[..., list[Any]] = lambda column: column

    @property
    def is_text(self) -> bool:
        """Whether the type is str or bytes, which need a terminator inside a tuple."""
        return self.layout[0] in (TEXT, BYTES)


def _item(kind: Any) -> _Item:
    """Return the encoding of a type. Raises InvalidType."""
    if hasattr(kind, "__supertype__"):  # a NewType
        return _item(unaliased(kind.__supertype__))
    if isinstance(kind, type) and kind is not bool:
        if real_class(kind) in _ITEMS:
            return _ITEMS[real_class(kind)]
        if issubclass(kind, datetime) and hasattr(kind, "nanosecond"):
            return _Item(_encode_timestamp, _TIME_LAYOUT, partial(_timestamps, kind))
        if issubclass(kind, str):
            return _derived(kind, _ITEMS[str])
        if issubclass(kind, Real):
            return _derived(kind, _ITEMS[int if hasattr(kind, "__index__") else float])
    raise InvalidType(
        "keys must be str, bytes, int, float, datetime, date, UUID, a tuple[...] of these, "
        f"or a Codec; not {kind!r}"
    )


def _derived(kind: Any, base: _Item) -> _Item:
    """Return the encoding of a type, such as an IntEnum, whose values are stored like `base`."""

    def encode(key: Any) -> bytes:
        data = base.encode(key)
        with suppress(ValueError, OverflowError):
            if base.encode(kind(key)) == data:
                return data
        raise InvalidType(f"the key {key!r} is not a value of {kind.__name__}")

    return _Item(encode, base.layout, lambda column: list(map(kind, base.convert(column))))


def _not_of(kind: type, key: Any) -> InvalidType:
    name = type(key).__name__
    return InvalidType(f"the key {key!r} is of type {name}; this view has {kind.__name__}")


def _tuple(items: list[_Item]) -> tuple[_Item, Callable[[Any], bytes]]:
    """Return the encoding of tuples of these items, and a function that encodes a prefix."""
    *firsts, last = items

    def encode(key: Any) -> bytes:
        if not isinstance(key, tuple) or len(key) != len(items):
            raise InvalidType(f"the key {key!r} is not a tuple of {len(items)} items")
        return begin(key[:-1]) + last.encode(key[-1])

    def begin(key: Any) -> bytes:
        if not isinstance(key, tuple) or len(key) > len(firsts):
            raise InvalidType(
                f"a prefix must be a tuple of at most {len(firsts)} items, not {key!r}"
            )
        found = b""
        for item, value in zip(firsts, key, strict=False):
            data = item.encode(value)
            found += data.replace(b"\0", ESCAPED) + END if item.is_text else data
        return found

    def convert(*columns: list[Any]) -> list[tuple[Any, ...]]:
        rest = iter(columns)
        converted = [item.convert(*islice(rest, len(item.layout))) for item in items]
        return list(zip(*converted, strict=True))

    return _Item(encode, b"".join(item.layout for item in items), convert), begin


# -- text ------------------------------------------------------------------------------------------


def _encode_str(key: Any) -> bytes:
    if not isinstance(key, str):
        raise _not_of(str, key)
    return key.encode()


def _encode_bytes(key: Any) -> bytes:
    if not isinstance(key, bytes):
        raise _not_of(bytes, key)
    return bytes(key)


# -- numbers ---------------------------------------------------------------------------------------


def encode_int(number: int) -> bytes:
    """Encode an int key.

    >>> sorted([5, -1, 0, 300, -300, 2**70], key=encode_int)
    [-300, -1, 0, 5, 300, 1180591620717411303424]
    """
    if type(number) is not int:
        if isinstance(number, bool) or not hasattr(number, "__index__"):
            raise _not_of(int, number)
        number = index(number)
    size = (abs(number).bit_length() + 7) // 8
    if size > _INT_BYTES_MAX:
        raise InvalidArgument(f"an int key must have at most {_INT_BYTES_MAX} bytes")
    if number >= 0:
        return bytes((0x80 + size,)) + number.to_bytes(size)
    return bytes((0x80 - size,)) + (number + (1 << 8 * size) - 1).to_bytes(size)


def _encode_float(key: Any) -> bytes:
    if isinstance(key, bool) or not isinstance(key, float | Real):
        raise _not_of(float, key)
    # Adding 0.0 turns -0.0 into 0.0. The two are equal, so they must be the same key.
    number = float(key) + 0.0
    if number != (index(key) if hasattr(key, "__index__") else key):
        raise InvalidArgument(f"{key!r} cannot be a float key: no float is equal to it")
    bits = int.from_bytes(_DOUBLE.pack(number))
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(8)


def _floats(stored: list[int]) -> list[float]:
    plain = [bits ^ (_SIGN if bits & _SIGN else _ALL_BITS) for bits in stored]
    return list(struct.unpack(f">{len(plain)}d", struct.pack(f">{len(plain)}Q", *plain)))


# -- times and UUIDs -------------------------------------------------------------------------------


def _encode_timestamp(key: Any) -> bytes:
    # Checking the year refuses pandas' NaT, and Timestamps outside the range of datetime.
    if not isinstance(key, datetime) or not 1 <= key.year <= 9999:
        raise _not_of(datetime, key)
    is_aware = key.utcoffset() is not None
    # Use datetime's own subtraction, because that of a subclass may overflow sooner.
    since = datetime.__sub__(key, _EPOCHS[is_aware])
    if not _EARLIEST <= since <= _LATEST:
        raise InvalidArgument(f"{key!r} cannot be a key: in UTC it is outside the years 1 to 9999")
    return _TIME.pack(_SIGN + since // _MICROSECOND, 2 * getattr(key, "nanosecond", 0) + is_aware)


def _encode_datetime(key: Any) -> bytes:
    data = _encode_timestamp(key)
    if getattr(key, "nanosecond", 0):
        raise InvalidArgument(
            f"{key!r} has nanoseconds, which a datetime would lose: round it, or make the view's "
            "keys pandas.Timestamp"
        )
    return data


def _timestamps(kind: Any, times: list[int], rests: list[int]) -> list[Any]:
    coarse = datetimes(times, [rest & 1 for rest in rests])
    pairs = zip(coarse, rests, strict=True)
    return [kind(time, nanosecond=rest >> 1 or None) for time, rest in pairs]


def _encode_date(key: Any) -> bytes:
    if not isinstance(key, date) or isinstance(key, datetime):
        raise _not_of(date, key)
    return key.toordinal().to_bytes(3)


def _encode_uuid(key: Any) -> bytes:
    if not isinstance(key, UUID):
        raise _not_of(UUID, key)
    return key.bytes


_ITEMS: Final[dict[type, _Item]] = {
    str: _Item(_encode_str, bytes((TEXT,))),
    bytes: _Item(_encode_bytes, bytes((BYTES,))),
    int: _Item(encode_int, bytes((INT,))),
    float: _Item(_encode_float, bytes((8,)), _floats),
    real_class(datetime): _Item(_encode_datetime, _TIME_LAYOUT, datetimes),
    real_class(date): _Item(
        _encode_date, bytes((3,)), lambda column: list(map(date.fromordinal, column))
    ),
    UUID: _Item(_encode_uuid, bytes((16,)), lambda column: [UUID(int=each) for each in column]),
}
