"""Order-preserving encodings for the keys of a typed view.

    str, bytes    unchanged, text in UTF-8, so redis-cli shows them readably
    int           a byte for sign and length, then big-endian: b"\\x81\\x05" is 5. Up to 100 bytes
    tuple[...]    the items in a row. A str or bytes item ends with 00 01, and a 00 in it becomes
                  00 FF. The last item needs neither: b"ada\\x00\\x01\\x81\\x05" is ("ada", 5)

* Encoded keys sort like the keys themselves, and different keys have different encodings.
* The encoding of a tuple's first items is a prefix of every encoded tuple that starts with them.
* A key must have exactly the view's type: True is refused as an int, although 1 == True.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, get_args, get_origin

from marram.api.recipes.codecs import CODECS, Codec, T, value_codec
from marram.errors import InvalidArgument, InvalidType

_INT_BYTES_MAX: Final = 100
_END: Final = b"\0\x01"
_ESCAPED: Final = b"\0\xff"


@dataclass(frozen=True)
class KeyCodec(Codec[T]):
    """An order-preserving codec.

    begin: encodes the start of a key as the prefix of all keys that start with it.
    kind: the type of the keys. The codec is pickled as this type.
    """

    begin: Callable[[Any], bytes]
    kind: Any

    def __reduce__(self) -> Any:
        return key_codec, (self.kind,)


def key_codec(kind: Any) -> Codec[Any]:
    """Return the codec for a key type. Raises InvalidType."""
    if isinstance(kind, Codec):
        return kind
    kind = _NAMED.get(kind, kind) if isinstance(kind, str) else kind
    if kind in _KINDS:
        return _KINDS[kind]
    items = get_args(kind)
    if get_origin(kind) is tuple and items and all(item in _KINDS for item in items):
        return _tuple_codec(kind)
    if isinstance(kind, str) and kind in CODECS:
        return value_codec(kind)
    raise InvalidType(f"keys are str, bytes, int, a tuple[...] of these, or a Codec; not {kind!r}")


def encode_int(number: int) -> bytes:
    """Encode an int key.

    >>> sorted([5, -1, 0, 300, -300, 2**70], key=encode_int)
    [-300, -1, 0, 5, 300, 1180591620717411303424]
    """
    size = (abs(number).bit_length() + 7) // 8
    if size > _INT_BYTES_MAX:
        raise InvalidArgument(f"an int key has at most {_INT_BYTES_MAX} bytes")
    if number >= 0:
        return bytes((0x80 + size,)) + number.to_bytes(size, "big")
    return bytes((0x80 - size,)) + (number + (1 << 8 * size) - 1).to_bytes(size, "big")


def _int_at(data: bytes, at: int) -> tuple[int, int]:
    """Decode the int at offset `at`; return it and the offset after it. Raises ValueError."""
    size = data[at] - 0x80
    end = at + 1 + abs(size)
    if end > len(data):
        raise ValueError("an int key is cut short")
    number = int.from_bytes(data[at + 1 : end], "big")
    return (number if size >= 0 else number - (1 << -8 * size) + 1), end


def _decode_int(data: bytes) -> int:
    number, end = _int_at(data, 0)
    if end != len(data):
        raise ValueError("an int key has trailing bytes")
    return number


def _strict(kind: type, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    def checked(key: Any) -> bytes:
        if type(key) is not kind:  # not isinstance(): a bool is not an int key
            name = type(key).__name__
            raise InvalidType(f"the key {key!r} is of type {name}; this view has {kind.__name__}")
        return encode(key)

    return checked


def _no_beginning(key: Any) -> bytes:
    raise InvalidArgument("an int key has no prefix; give start= and stop=")


_encode_str = _strict(str, str.encode)
_encode_bytes = _strict(bytes, bytes)

_KINDS: Final[dict[Any, KeyCodec[Any]]] = {
    str: KeyCodec(_encode_str, bytes.decode, _encode_str, str),
    bytes: KeyCodec(_encode_bytes, bytes, _encode_bytes, bytes),
    int: KeyCodec(_strict(int, encode_int), _decode_int, _no_beginning, int),
}
_NAMED: Final = {"str": str, "bytes": bytes}


def _tuple_codec(whole: Any) -> KeyCodec[Any]:
    kinds = get_args(whole)
    last = len(kinds) - 1

    def item(index: int, value: Any) -> bytes:
        data = _KINDS[kinds[index]].encode(value)
        return data if kinds[index] is int else data.replace(b"\0", _ESCAPED) + _END

    def encode(key: Any) -> bytes:
        if type(key) is not tuple or len(key) != len(kinds):
            raise InvalidType(f"the key {key!r} is no tuple of {len(kinds)} items")
        return begin(key[:last]) + _KINDS[kinds[last]].encode(key[last])

    def begin(key: Any) -> bytes:
        if type(key) is not tuple or len(key) > last:
            raise InvalidType(f"{key!r} is no tuple of the first items, {last} at most")
        return b"".join(item(index, value) for index, value in enumerate(key))

    def decode(data: bytes) -> tuple[Any, ...]:
        found: list[Any] = []
        at = 0
        for kind in kinds[:last]:
            if kind is int:
                value, at = _int_at(data, at)
            else:
                end = data.index(_END, at)
                value = _KINDS[kind].decode(data[at:end].replace(_ESCAPED, b"\0"))
                at = end + len(_END)
            found.append(value)
        return (*found, _KINDS[kinds[last]].decode(data[at:]))

    return KeyCodec(encode, decode, begin, whole)
