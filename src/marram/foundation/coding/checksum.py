# cython: boundscheck=False, wraparound=False, cdivision=True
"""The checksums of everything on disk.

The algorithm is CRC-32 (IEEE). A file or frame stores a kind byte next to its checksum, so that the
algorithm can change. There are three implementations, which all give the same values
(tests/foundation/coding/test_checksum.py):

* zlib, or isal if it is installed. With isal an interpreted put() is 1.15 times as fast for a value
  of 4 KiB, and 1.45 times for 1 MB.
* Compiled, a table-driven loop for short inputs, where a call of zlib costs more than the work.
* Compiled, and if the processor has an instruction for it (folding.pxd), that loop with folding for
  inputs of any length. This is as fast as isal, which is then not loaded.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram import compiled
from marram.foundation.knobs import knob

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.folding import can_fold, folded
    from marram.foundation.coding.raw import first_of

__all__ = [
    "KIND_CRC32",
    "crc32",
    "crc32_short",
    "crc64",
    "number_seed",
    "place_seed",
    "place_start",
]

KIND_CRC32 = 1
"""The only kind there is so far. Never reuse a number."""

# These are named constants because Cython would treat such large literals as Python integers.
_POLYNOMIAL = 0xEDB88320
_POLYNOMIAL_64 = 0x95AC9329AC4BC9B5  # the Jones polynomial, reflected
_ONES = 0xFFFFFFFF

# _SHORT is the length in bytes up to which crc32_run() beats a call of zlib, whose fixed cost
# is high. The interpreted loop is never faster, and the compiled loop with folding always is.
_FOLDS = can_fold()
_SHORT = 0 if compiled.state() != "compiled" else 2**62 if _FOLDS else 256

# Folding takes at least _FOLDED_MIN bytes, and a multiple of _PART.
_FOLDED_MIN = 64
_PART = 16


def _fill_tables() -> None:
    """Fill _TABLE_64, and the eight joined tables of 256 entries in _TABLES.

    _TABLES[256 * n + b] is the effect of byte b on the checksum n bytes later. A CRC is linear: the
    effect of a byte is the XOR of the effects of its bits.
    """
    narrow, wide, bit = _POLYNOMIAL, _POLYNOMIAL_64, 128
    while bit:
        for at in range(0, 256, 2 * bit):
            _TABLES[at + bit] = _TABLES[at] ^ narrow
            _TABLE_64[at + bit] = _TABLE_64[at] ^ wide
        narrow = narrow >> 1 ^ (_POLYNOMIAL if narrow & 1 else 0)
        wide = wide >> 1 ^ (_POLYNOMIAL_64 if wide & 1 else 0)
        bit >>= 1
    for at in range(7 * 256):
        _TABLES[at + 256] = _TABLES[at] >> 8 ^ _TABLES[_TABLES[at] & 0xFF]


# In the compiled build, the tables are C arrays.
if not cython.compiled:
    _TABLES, _TABLE_64 = [0] * 2048, [0] * 256
_fill_tables()

_LONG = knob("coding.checksum.long", 1024 * 1024)  # from this many bytes on, the GIL is released


def _crc32_here(data: bytes | bytearray | memoryview, seed: int = 0) -> int:
    """crc32() computed by crc32_run(). Only used compiled: see _SHORT."""
    seen = data if type(data) is bytes else memoryview(data).cast("B")
    size, first = len(seen), first_of(seen)
    if size < _LONG:
        return crc32_run(first, 0, size, seed)
    with cython.nogil:
        return crc32_run(first, 0, size, seed)


def _quickest() -> Callable[..., int]:
    if _FOLDS:
        return _crc32_here
    try:
        from isal.isal_zlib import crc32  # type: ignore[import-not-found,unused-ignore]
    except ImportError:
        from zlib import crc32
    return crc32  # type: ignore[no-any-return,unused-ignore]


crc32: Final = _quickest()
"""crc32(data, seed=0): the checksum of `data`; `seed` is the checksum of the bytes before it."""


def crc64(data: bytes, seed: int = 0) -> int:
    """The CRC-64 that Redis uses in DUMP payloads. Interpreted, it takes 0.1 s per MiB.

    seed: the checksum of the bytes before `data`.
    """
    value = seed
    for at in range(len(data)):
        value = value >> 8 ^ _TABLE_64[(value ^ data[at]) & 0xFF]
    return value


def crc32_short(data: bytes | bytearray, start: int, stop: int, seed: int) -> int:
    """crc32(data[start:stop], seed), fast for short ranges; 0 <= start <= stop <= len(data)."""
    if stop - start > _SHORT:
        whole = start == 0 and stop == len(data)
        long: int = crc32(data if whole else memoryview(data)[start:stop], seed)
        return long
    assert 0 <= start <= stop <= len(data)
    return crc32_run(data, start, stop, seed)


def crc32_run(data: bytes | bytearray | memoryview, at: int, stop: int, seed: int) -> int:
    """crc32_short() without bounds checks. Only used compiled: see _SHORT."""
    value = seed ^ _ONES
    if _FOLDS and stop - at >= _FOLDED_MIN:
        size = (stop - at) // _PART * _PART
        value = folded(data, at, size, value)
        at += size
    # Eight bytes a step ("slicing by 8").
    while stop - at >= 8:
        value ^= data[at] | data[at + 1] << 8 | data[at + 2] << 16 | data[at + 3] << 24
        value = (
            _TABLES[1792 + (value & 0xFF)]
            ^ _TABLES[1536 + (value >> 8 & 0xFF)]
            ^ _TABLES[1280 + (value >> 16 & 0xFF)]
            ^ _TABLES[1024 + (value >> 24)]
            ^ _TABLES[768 + data[at + 4]]
            ^ _TABLES[512 + data[at + 5]]
            ^ _TABLES[256 + data[at + 6]]
            ^ _TABLES[data[at + 7]]
        )
        at += 8
    while at < stop:
        value = value >> 8 ^ _TABLES[(value ^ data[at]) & 0xFF]
        at += 1
    return value ^ _ONES


def place_seed(file_number: int, offset: int, store_id: bytes) -> int:
    """A CRC seed that binds a checksum to its location.

    A block that is read from another offset, file or store then fails its check, even though its
    bytes are intact.

    file_number: the file's number.
    offset: where the checked bytes start in the file.
    store_id: 16 bytes.
    """
    return number_seed(offset, place_start(file_number, store_id))


def place_start(file_number: int, store_id: bytes) -> int:
    """The part of place_seed() that is the same for a whole file; pass it to number_seed()."""
    start: int = crc32(b"%d:" % file_number, crc32(store_id))
    return start


def number_seed(offset: int, start: int) -> int:
    """place_seed() at `offset`, given the file's place_start()."""
    if not _SHORT:
        seed: int = crc32(offset.to_bytes(8, "little"), start)
        return seed
    return number_run(offset, start)


def number_run(number: int, start: int) -> int:
    """Compute number_seed() with _TABLES. Only the compiled build uses this: see _SHORT."""
    # One step of crc32_run(), over the number's eight bytes.
    low = start ^ _ONES ^ (number & _ONES)
    high = number >> 32
    return _ONES ^ (
        _TABLES[1792 + (low & 0xFF)]
        ^ _TABLES[1536 + (low >> 8 & 0xFF)]
        ^ _TABLES[1280 + (low >> 16 & 0xFF)]
        ^ _TABLES[1024 + (low >> 24)]
        ^ _TABLES[768 + (high & 0xFF)]
        ^ _TABLES[512 + (high >> 8 & 0xFF)]
        ^ _TABLES[256 + (high >> 16 & 0xFF)]
        ^ _TABLES[high >> 24]
    )
