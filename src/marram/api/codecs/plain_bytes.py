"""The bytes of the codec "plain": Python's built-in types, and records for all others.

An encoded value is a tag byte, followed by data that depends on the tag (docs/formats/plain.md). A
*record* is a tuple of fields with a tag of its own. The caller's split() converts an object of any
other type to a record, and its join() converts the record back. So this module itself creates only
objects of built-in types.

* Values that are equal, and have the same types and the same order in dicts, have the same bytes.
* unpack() allocates in proportion to its input, whatever sizes and counts the input claims.

Not here: which records there are (plain.py).
HOT: benchmarks/plain_codec.py.
Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Any

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

MAX_DEPTH = 200
"""How deeply containers and records may be nested."""

Split = Callable[[Any], tuple[int, tuple[Any, ...]]]
"""Returns the tag and the fields of the record for an object that is not of a built-in type."""
Join = Callable[[int, tuple[Any, ...]], Any]
"""Returns the object for the tag and the fields of a record."""

# These tags become C constants when the module is compiled. An integer from 0 to _SHORT_STR - 1 is
# its own tag. A string of fewer than _SHORT bytes has the tag _SHORT_STR plus its length, and a
# longer string has the tag _STR.
_SHORT_STR, _SHORT = 0x40, 0x40
_NONE, _FALSE, _TRUE, _INT, _BIG_INT, _FLOAT = 0x80, 0x81, 0x82, 0x83, 0x84, 0x85
_STR, _BYTES, _BYTEARRAY = 0x86, 0x87, 0x88
_TUPLE, _LIST, _DICT, _SET, _FROZENSET = 0x89, 0x8A, 0x8B, 0x8C, 0x8D
_FIRST_RECORD = 0xA0
_MAX_DEPTH = MAX_DEPTH

_INT_LIMIT, _NEGATIVE_INT_LIMIT = 2**62, -(2**62)
_DOUBLE = Struct("<d")


class PastLimit(ValueError):
    """The value is nested too deeply, contains itself, or has too many bytes."""


def pack(value: Any, split: Split, max_bytes: int) -> bytes:
    """Return the bytes of a value. Raises PastLimit, and what `split` raises."""
    writer = _Writer(split, max_bytes)
    writer.write(value, 0)
    return bytes(writer.out)


def unpack(data: bytes, join: Join) -> Any:
    """Return the value in these bytes. Raises ValueError, and what `join` raises.

    Raises TypeError if a set or the keys of a dict have an item that is not hashable.
    """
    decoder = _Decoder(data, join)
    value = decoder.read(0)
    if decoder.at != len(data):
        raise ValueError(f"the value ends at byte {decoder.at} of {len(data)}")
    return value


class _Writer:
    """Appends values to `out`."""

    __slots__ = ("max_bytes", "out", "split")

    def __init__(self, split: Split, max_bytes: int) -> None:
        self.out = bytearray()
        self.split = split
        self.max_bytes = max_bytes

    def write(self, value: Any, depth: int) -> None:
        kind = type(value)
        if kind is str:
            text: str = value
            self._write_bytes(_STR, text.encode("utf-8", "surrogatepass"))
        elif kind is int:
            self._write_int(value)
        elif kind is float:
            self._write_float(value)
        elif value is None:
            self.out.append(_NONE)
        elif kind is bool:
            self.out.append(_TRUE if value else _FALSE)
        elif kind is bytes:
            self._write_bytes(_BYTES, value)
        elif kind is bytearray:
            self._write_bytes(_BYTEARRAY, bytes(value))
        elif depth >= _MAX_DEPTH:
            raise PastLimit(f"it contains itself, or is nested more than {_MAX_DEPTH} deep")
        elif kind is dict:
            self._write_dict(value, depth + 1)
        elif kind is list:
            # Copy the list, so that its length cannot change while its items are written.
            self._write_items(_LIST, tuple(value), depth + 1)
        elif kind is tuple:
            self._write_items(_TUPLE, value, depth + 1)
        elif kind is set or kind is frozenset:
            self._write_set(_SET if kind is set else _FROZENSET, value, depth + 1)
        else:
            tag, fields = self.split(value)
            self._write_items(tag, fields, depth + 1)
        self._check_room(0)

    def _write_int(self, value: Any) -> None:
        if _NEGATIVE_INT_LIMIT <= value < _INT_LIMIT:
            small = value
            if 0 <= small < _SHORT_STR:
                self.out.append(small)
            else:
                self._write_head(_INT, 2 * small if small >= 0 else -2 * small - 1)
        else:
            size = value.bit_length() // 8 + 1
            self._write_bytes(_BIG_INT, value.to_bytes(size, "little", signed=True))

    def _write_float(self, value: float) -> None:
        self.out.append(_FLOAT)
        if cython.compiled:
            for offset in range(8):
                self.out.append(cython.cast(cython.p_uchar, cython.address(value))[offset])
        else:
            self.out += _DOUBLE.pack(value)

    def _write_bytes(self, tag: int, data: bytes) -> None:
        if tag == _STR and len(data) < _SHORT:
            self.out.append(_SHORT_STR + len(data))
        else:
            self._check_room(len(data))
            self._write_head(tag, len(data))
        self.out += data

    def _write_items(self, tag: int, items: tuple[Any, ...], depth: int) -> None:
        self._write_head(tag, len(items))
        for item in items:
            self.write(item, depth)

    def _write_dict(self, items: dict[Any, Any], depth: int) -> None:
        self._write_head(_DICT, len(items))
        for key, item in items.items():
            self.write(key, depth)
            self.write(item, depth)

    def _write_set(self, tag: int, items: Any, depth: int) -> None:
        """Write the items sorted by their encodings, because a set's order varies by process."""
        self._write_head(tag, len(items))
        start, encoded = len(self.out), []
        for item in items:
            at = len(self.out)
            self.write(item, depth)
            encoded.append(self.out[at:])
        encoded.sort()
        self.out[start:] = b"".join(encoded)

    def _write_head(self, tag: int, number: int) -> None:
        self.out.append(tag)
        while number >= 0x80:
            self.out.append(number & 0x7F | 0x80)
            number >>= 7
        self.out.append(number)

    def _check_room(self, size: int) -> None:
        if len(self.out) + size > self.max_bytes:
            raise PastLimit(f"it takes more than {self.max_bytes} bytes")


class _Decoder:
    """Reads values from `data`, starting at offset `at`."""

    __slots__ = ("at", "data", "join")

    def __init__(self, data: bytes, join: Join) -> None:
        self.data = data
        self.at = 0
        self.join = join

    def read(self, depth: int) -> Any:
        tag = self.data[self._skip(1)]
        if tag < _SHORT_STR:
            return tag
        if tag < _NONE or tag == _STR:
            start = self._skip(self._read_number() if tag == _STR else tag - _SHORT_STR)
            return self.data[start : self.at].decode("utf-8", "surrogatepass")
        if tag < _TUPLE:
            return self._read_scalar(tag)
        if _FROZENSET < tag < _FIRST_RECORD:
            raise ValueError(f"byte {self.at - 1} has the unknown tag {tag:#x}")
        if depth >= _MAX_DEPTH:
            raise ValueError(f"the value is nested more than {_MAX_DEPTH} deep")
        return self._read_container(tag, depth + 1)

    def _read_scalar(self, tag: int) -> Any:
        if tag <= _TRUE:
            return None if tag == _NONE else tag == _TRUE
        if tag == _FLOAT:
            return self._read_float()
        number = self._read_number()
        if tag == _INT:
            return ~(number >> 1) if number & 1 else number >> 1
        start = self._skip(number)
        data = self.data[start : self.at]
        if tag == _BIG_INT:
            return int.from_bytes(data, "little", signed=True)
        return data if tag == _BYTES else bytearray(data)

    def _read_float(self) -> Any:
        start, value = self._skip(8), 0.0
        if cython.compiled:
            place = cython.cast(cython.p_uchar, cython.address(value))
            for offset in range(8):
                place[offset] = self.data[start + offset]
        else:
            (value,) = _DOUBLE.unpack_from(self.data, start)
        return value

    def _read_container(self, tag: int, depth: int) -> Any:
        count = self._read_number()
        if tag == _DICT:
            found = {}
            for _ in range(count):
                key = self.read(depth)
                found[key] = self.read(depth)
            return found
        items = []
        for _ in range(count):
            # Don't use a comprehension, which would need one more stack frame for each level.
            items.append(self.read(depth))
        if tag == _LIST:
            return items
        if tag == _TUPLE:
            return tuple(items)
        if tag >= _FIRST_RECORD:
            return self.join(tag, tuple(items))
        return set(items) if tag == _SET else frozenset(items)

    def _read_number(self) -> int:
        number = 0
        for shift in range(0, 63, 7):
            part = self.data[self._skip(1)]
            number |= (part & 0x7F) << shift
            if part < 0x80:
                return number
        raise ValueError(f"the number before byte {self.at} has more than 63 bits")

    def _skip(self, size: int) -> int:
        """Move past `size` bytes; return the offset of the first."""
        start = self.at
        if size > len(self.data) - start:
            raise ValueError(f"the value is cut short: it has only {len(self.data)} bytes")
        self.at = start + size
        return start
