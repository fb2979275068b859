"""Access to bytes in place: the pure-Python fallback of the pointer functions in raw.pxd.

Compiled modules read keys, values and arrays of numbers directly in a block's payload, and move
bytes without Python calls. The functions for that are C, in raw.pxd. They are inlined into each
module that uses them, so this module is not compiled itself.

The functions here take the same arguments, and return objects that are read in the same way. They
return copies where C returns pointers, because one copying call is fastest in the interpreter.

The caller must have checked the bounds: the C versions do not.

Threading: pure functions.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Sequence
from typing import Any


def first_of(data: bytes | memoryview) -> bytes | memoryview:
    """`data` itself. Compiled: a pointer to its first byte, valid while `data` is alive."""
    return data


def view(data: bytes | memoryview, start: int, stop: int) -> bytes:
    """The bytes [start, stop). Compiled: a pointer, valid while `data` is alive."""
    return bytes(data[start:stop])


def u32s(data: bytes | memoryview, at: int, count: int) -> array[int]:
    """`count` little-endian 4-byte numbers from offset `at`. Compiled: a pointer, as in view()."""
    return _numbers("I", data, at, count)


def u64s(data: bytes | memoryview, at: int, count: int) -> array[int]:
    """`count` little-endian 8-byte numbers from offset `at`. Compiled: a pointer, as in view()."""
    return _numbers("Q", data, at, count)


def place(memory: memoryview, at: int) -> memoryview:
    """The memory from offset `at` on. Compiled: a pointer, valid while `memory` is alive."""
    return memory[at:]


def put_u32(data: Any, at: int, number: int) -> None:
    """Write a little-endian 4-byte number at offset `at`."""
    data[at : at + 4] = number.to_bytes(4, "little")


def put_u64(data: Any, at: int, number: int) -> None:
    """Write a little-endian 8-byte number at offset `at`."""
    data[at : at + 8] = number.to_bytes(8, "little")


def put_bytes(data: Any, at: int, given: bytes) -> None:
    """Write `given` at offset `at`."""
    data[at : at + len(given)] = given


def joined(first: int, rest: bytes) -> bytes:
    """The byte `first`, followed by `rest`."""
    return bytes((first,)) + rest


def headed(head: bytes | bytearray, head_size: int, key: bytes, value: bytes) -> bytes:
    """head[:head_size] + key + value."""
    return b"".join((head[:head_size], key, value))


def blank(size: int) -> Any:
    """A buffer to fill with put_u32() and the like before it is shared. Compiled: bytes."""
    return bytearray(size)


def triple(kind: type[Any], first: Any, second: Any, third: Any) -> Any:
    """Build a NamedTuple of three fields, bypassing its constructor, which is interpreted."""
    return tuple.__new__(kind, (first, second, third))


def head(data: bytes, size: int, skip: int) -> int:
    """The 8 bytes after the first `skip`, padded with zeros, as a number that sorts as they do.

    size: the length of `data`; skip <= size.
    """
    return int.from_bytes(data[skip : skip + 8].ljust(8, b"\0"), "big")


def resized(numbers: array[int] | None, count: int) -> array[int]:
    """An array of `count` 8-byte numbers that begins with as many of the old ones as fit.

    Compiled: a pointer, valid until free_numbers().
    """
    kept = array("Q") if numbers is None else numbers
    return array("Q", (*kept, *bytes(count))[:count])


def zeros(count: int) -> array[int]:
    """An array of `count` 8-byte zeros. Compiled: a pointer, valid until free_numbers()."""
    return array("Q", bytes(8 * count))


def doubled(numbers: array[int], count: int) -> array[int]:
    """An array of twice the size, with the `count` old numbers in both halves.

    Compiled: a pointer, which replaces the old one.
    """
    return numbers + numbers[:count]


def free_numbers(numbers: array[int] | None) -> None:
    """Free what resized(), zeros() or doubled() made."""


def u32_list(numbers: array[int], start: int, stop: int) -> Sequence[int]:
    """Return the items [start, stop) of a result of u32s(). The C version returns a list."""
    return numbers[start:stop]


def u64_list(numbers: array[int], start: int, stop: int) -> Sequence[int]:
    """Return the items [start, stop) of a result of u64s(). The C version returns a list."""
    return numbers[start:stop]


def order(left: bytes, left_size: int, right: bytes, right_size: int) -> int:
    """Compare two views of the given sizes like memcmp(): the result is < 0, 0 or > 0."""
    return (left > right) - (left < right)


def address(item: Any) -> Any:
    """An object's address as an 8-byte number. Interpreted: the object itself."""
    return item


def text_at(place: Any) -> bytes:
    """The bytes at an address() or copy_at(), as a bytes object."""
    return bytes(place)


def copy_at(copies: list[tuple[bytes, int]], at: int) -> Any:
    """Like address(), for the copied string at offset `at`.

    The first copy is at 0, and each further copy is room_of(size) after the one before.

    Compiled, copy_out() has put the copies into one piece of memory. Each has its size in front,
    laid out as in a bytes object, so that bytes_at() and size_at() work on both. Where a bytes
    object has its hash, a copy has a number (number_at()).
    """
    return copies[at][0]


def copied(room: bytearray, at: int, data: bytes, size: int) -> Any:
    """Copy a view into the buffer `room` at `at`, and return its copy_at(). The copy must fit."""
    return data[:size]


def number_at(copies: list[tuple[bytes, int]], at: int) -> int:
    """The number stored with the copy at `at`."""
    return copies[at][1]


def room_of(size: int) -> int:
    """The distance from a copy of `size` bytes to the next copy."""
    return 1


def bytes_at(place: Any) -> bytes:
    """A view() of all bytes of the object at an address()."""
    return bytes(place)


def size_at(place: Any) -> int:
    """The length of bytes_at()."""
    return len(place)


def put_view(buffer: bytearray, at: int, data: bytes, size: int) -> None:
    """Write `size` bytes of a view at offset `at`. There must be room for them."""
    buffer[at : at + size] = data[:size]


def _numbers(code: str, data: bytes | memoryview, at: int, count: int) -> array[int]:
    numbers = array(code)
    numbers.frombytes(data[at : at + numbers.itemsize * count])
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers
