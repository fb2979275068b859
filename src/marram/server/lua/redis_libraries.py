"""Redis's Lua libraries `bit` and `struct`, and the float encoding for `cmsgpack`.

Lua 5.1 has neither bit operations nor binary packing, so they are written in Python. sandbox.lua
calls them by their names in FUNCTIONS. Each takes plain values and returns a tuple of results, or
raises ArgumentError, which the script gets as an error with its line number.

Threading: pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from math import isfinite
from typing import Any, Final, NamedTuple

from marram.errors import Error

_WORD: Final = 1 << 32
_MAX_INTEGER_BYTES: Final = 32
_MAX_ALIGNMENT: Final = 8
# lupa accepts integers only below this magnitude. Larger numbers are passed as floats.
_EXACT: Final = 1 << 63


class ArgumentError(Error):
    """A script passed a function an invalid argument."""


def _number(value: Any, function: str, at: int) -> float | int:
    """Return an argument as a number. As everywhere in Lua, a numeric string is accepted."""
    if type(value) in (int, float):
        return value  # type: ignore[no-any-return]
    if isinstance(value, bytes):
        text = value.strip()
        is_hex = text.lstrip(b"+-")[:2].lower() == b"0x"
        with suppress(ValueError, OverflowError):
            if b"_" not in text:  # Python accepts 1_000, Lua does not
                return float(int(text, 16)) if is_hex else float(text)
    raise _wrong(function, at, f"number expected, got {_kind(value)}")


def _text(value: Any, function: str, at: int) -> bytes:
    if isinstance(value, bytes):
        return value
    if type(value) in (int, float):
        return b"%.14g" % value
    raise _wrong(function, at, f"string expected, got {_kind(value)}")


def _kind(value: Any) -> str:
    names = {bytes: "string", bool: "boolean", type(None): "nil"}
    return names.get(type(value), "table")


def _wrong(function: str, at: int, why: str) -> ArgumentError:
    return ArgumentError(f"bad argument #{at} to '{function}' ({why})")


# -- bit -------------------------------------------------------------------------------------------


def _bits(value: Any, function: str, at: int = 1) -> int:
    """Return an argument as an unsigned 32-bit integer."""
    number = _number(value, function, at)
    if isinstance(number, float):
        number = round(number) if abs(number) < _EXACT else 0
    return number % _WORD


def _signed(bits: int) -> int:
    bits %= _WORD
    return bits - _WORD if bits >= _WORD >> 1 else bits


def _folded(name: str, join: Callable[[int, int], int]) -> Callable[..., tuple[int]]:
    def fold(*args: Any) -> tuple[int]:
        if not args:
            raise _wrong(name, 1, "number expected, got no value")
        found = _bits(args[0], name)
        for at, value in enumerate(args[1:], 2):
            found = join(found, _bits(value, name, at))
        return (_signed(found),)

    return fold


def _shifted(name: str, shift: Callable[[int, int], int]) -> Callable[..., tuple[int]]:
    def move(value: Any = None, by: Any = None, *_: Any) -> tuple[int]:
        return (_signed(shift(_bits(value, name), _bits(by, name, 2) & 31)),)

    return move


def _swapped(value: Any = None, *_: Any) -> tuple[int]:
    return (_signed(int.from_bytes(_bits(value, "bswap").to_bytes(4, "little"), "big")),)


def _hex(value: Any = None, digits: Any = 8, *_: Any) -> tuple[bytes]:
    wanted = _signed(_bits(digits, "tohex", 2))
    count = min(abs(wanted), 8)
    text = b"%08x" % _bits(value, "tohex")
    text = text[8 - count :]
    return (text.upper() if wanted < 0 else text,)


# -- struct ----------------------------------------------------------------------------------------


class _Item(NamedTuple):
    """One item of a format. It is padded to start at a multiple of `alignment` bytes."""

    letter: str
    size: int
    alignment: int
    order: str


_SIZES: Final = {
    "b": 1,
    "B": 1,
    "h": 2,
    "H": 2,
    "i": 4,
    "I": 4,
    "l": 8,
    "L": 8,
    "T": 8,
    "f": 4,
    "d": 8,
    "x": 1,
    "c": 1,
    "s": 0,
}


def _items(layout: bytes, function: str) -> Iterator[_Item]:
    """Parse a format: letters, some with a size. "<", ">" and "!" apply to the items after them."""
    text = layout.decode("latin-1")
    order, most_aligned, at = "little", 1, 0
    while at < len(text):
        letter = text[at]
        at += 1
        digits = at
        while letter in "iIc!" and at < len(text) and text[at].isdigit():
            at += 1
        number = int(text[digits:at][:9]) if at > digits else None
        if letter in "<>":
            order = "little" if letter == "<" else "big"
        elif letter == "!":
            most_aligned = _MAX_ALIGNMENT if number is None else number
            if most_aligned & (most_aligned - 1) or not most_aligned:
                raise ArgumentError(f"alignment {most_aligned} is not a power of 2")
        elif letter in _SIZES:
            size = _SIZES[letter] if number is None else number
            if letter in "iI" and size > _MAX_INTEGER_BYTES:
                why = f"integral size {size} is larger than limit of {_MAX_INTEGER_BYTES}"
                raise ArgumentError(why)
            yield _Item(letter, size, 1 if letter in "cs" else min(size, most_aligned), order)
        elif letter != " ":
            raise _wrong(function, 1, f"invalid format option '{letter}'")


def _padding(at: int, item: _Item) -> int:
    return -at % item.alignment if item.alignment > 1 else 0


def _float_code(item: _Item) -> str:
    return ("<" if item.order == "little" else ">") + item.letter


def _packed_text(item: _Item, value: bytes, at: int) -> bytes:
    if item.letter == "s":
        return value + b"\0"
    if len(value) < item.size:
        raise _wrong("pack", at + 1, "string too short")
    return value[: item.size] if item.size else value


def _pack(layout: Any = None, *values: Any) -> tuple[bytes]:
    out = bytearray()
    rest = iter(enumerate(values, 2))
    for item in _items(_text(layout, "pack", 1), "pack"):
        out += bytes(_padding(len(out), item))
        if item.letter == "x":
            out += b"\0"
            continue
        at, value = next(rest, (len(values) + 2, None))
        if item.letter in "cs":
            out += _packed_text(item, _text(value, "pack", at), at)
        elif item.letter in "fd":
            number = float(_number(value, "pack", at))
            try:
                out += struct.pack(_float_code(item), number)
            except OverflowError:
                out += struct.pack(_float_code(item), float("inf") if number > 0 else float("-inf"))
        else:
            number = _number(value, "pack", at)
            whole = int(number) if abs(number) < _EXACT * 2 else 0
            bits = whole % (1 << 8 * item.size)
            out += bits.to_bytes(item.size, "little" if item.order == "little" else "big")
    return (bytes(out),)


def _unpack(layout: Any = None, data: Any = None, start: Any = 1, *_: Any) -> tuple[Any, ...]:
    text = _text(data, "unpack", 2)
    at = int(_number(start, "unpack", 3)) - 1
    if at < 0:
        raise _wrong("unpack", 3, "offset must be 1 or greater")
    found: list[Any] = []
    for item in _items(_text(layout, "unpack", 1), "unpack"):
        at += _padding(at, item)
        size = item.size
        if item.letter == "c" and not size:
            if not found or not isinstance(found[-1], int | float):
                raise ArgumentError("format 'c0' needs a previous size")
            before = found.pop()
            size = int(before) if isfinite(before) else -1
        elif item.letter == "s":
            end = text.find(b"\0", at)
            if end < 0:
                raise ArgumentError("unfinished string in data")
            size = end - at
        if size < 0 or at + size > len(text):
            raise _wrong("unpack", 2, "data string too short")
        piece = text[at : at + size]
        at += size + (item.letter == "s")
        if item.letter in "cs":
            found.append(piece)
        elif item.letter in "fd":
            found.append(struct.unpack(_float_code(item), piece)[0])
        elif item.letter != "x":
            order: Any = item.order
            found.append(_for_lua(int.from_bytes(piece, order, signed=item.letter in "bhil")))
    return *found, at + 1


def _for_lua(number: int) -> int | float:
    return number if -_EXACT <= number < _EXACT else float(number)


def _size(layout: Any = None, *_: Any) -> tuple[int]:
    at = 0
    for item in _items(_text(layout, "size", 1), "size"):
        if item.letter == "s" or (item.letter == "c" and not item.size):
            what = "s" if item.letter == "s" else "c0"
            raise _wrong("size", 1, f"option '{what}' has no fixed size")
        at += _padding(at, item) + item.size
    return (at,)


# -- floats, for cmsgpack --------------------------------------------------------------------------


def _float_written(number: float) -> tuple[bytes]:
    """Encode a float as MessagePack: as float 32 if that is exact, otherwise as float 64."""
    try:
        short = struct.pack(">f", number)
    except OverflowError:
        short = b""
    if short and struct.unpack(">f", short)[0] == number:
        return (b"\xca" + short,)
    return (b"\xcb" + struct.pack(">d", number),)


def _float_read(data: bytes) -> tuple[float]:
    return struct.unpack(">f" if len(data) == 4 else ">d", data)


FUNCTIONS: Final[dict[bytes, Callable[..., tuple[Any, ...]]]] = {
    b"bit.tobit": lambda value=None, *_: (_signed(_bits(value, "tobit")),),
    b"bit.bnot": lambda value=None, *_: (_signed(~_bits(value, "bnot")),),
    b"bit.band": _folded("band", lambda a, b: a & b),
    b"bit.bor": _folded("bor", lambda a, b: a | b),
    b"bit.bxor": _folded("bxor", lambda a, b: a ^ b),
    b"bit.lshift": _shifted("lshift", lambda bits, by: bits << by),
    b"bit.rshift": _shifted("rshift", lambda bits, by: bits >> by),
    b"bit.arshift": _shifted("arshift", lambda bits, by: _signed(bits) >> by),
    b"bit.rol": _shifted("rol", lambda bits, by: bits << by | bits >> 32 - by),
    b"bit.ror": _shifted("ror", lambda bits, by: bits >> by | bits << 32 - by),
    b"bit.bswap": _swapped,
    b"bit.tohex": _hex,
    b"struct.pack": _pack,
    b"struct.unpack": _unpack,
    b"struct.size": _size,
    b"msgpack.float": _float_written,
    b"msgpack.number": _float_read,
}
"""Every function by its name."""
