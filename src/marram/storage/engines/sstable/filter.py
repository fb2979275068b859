"""A table's Bloom filter, which rules out keys that the table does not have.

A filter (docs/formats/sstable.md) consists of lines of 64 bytes. A key's hash picks one line, and
one bit in each of the line's eight words; the key passes if all eight bits are set. So a lookup
touches one cache line, and in interpreted Python it is two operations on one integer.

* A key that was added always passes. Of other keys, about 1 % pass at 10 bits a key.
* The hash depends only on the keyspace and the key, in every process and release. So a lookup
  computes one *probe* from it, and uses that for every table.

The hash is CRC-32, spread to 64 bits by a multiplication. It still has only 2^32 values, so in a
table of n keys another n / 2^32 of the absent keys pass: 0.02 % for a million. For three hashes,
here are the time for 16 bytes, interpreted, and how many of 40000 absent keys of several kinds
pass a filter of 60000 keys at 10 bits:

    hash                          ns   counters  big-endian  random   UUIDs   paths
    CRC-32, multiplied            89     1.03 %      1.11 %  1.03 %  1.08 %  1.04 %
    CRC-32 of key and reverse    168     1.04 %      1.17 %  1.05 %  1.06 %  1.07 %
    BLAKE2b of 8 bytes           353     1.05 %      1.06 %  1.05 %  1.05 %  1.06 %

Two CRCs with different seeds are no better than one: they differ by a constant that depends on the
length. Multiplying the key as an integer takes twice as long for 16 bytes, and more for longer
keys. An attacker can choose keys that pass. Each costs a block read, as an existing key does, and
changes no answer.

Not here: when a table's filter is consulted (table.py).
Threading: pure functions. A Filter is immutable; a FilterBuilder belongs to one thread.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Sequence
from itertools import groupby, repeat
from typing import Any

from marram.foundation.coding.checksum import crc32

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.raw import u32s, u64s, view

Probe = Any
"""A key, prepared once by probe_of() to be tested against many filters.

In compiled code it is the key's hash. In interpreted code it is a pair: the 32 bits that pick the
line, and an integer with the eight bits that must be set in that line.
"""

LINE_BYTES = 64
DEFAULT_BITS_PER_KEY = 10
MAX_BITS_PER_KEY = 64

_LINE_BITS = 8 * LINE_BYTES
_MULTIPLIER = 0x9E3779B97F4A7C15  # 2^64 over the golden ratio
_HASH_MASK = 2**64 - 1

# For interpreted code: the bits that 12 bits of the hash pick in two words, at [low + 64 * high].
# The table is twice as fast as one shift per word, and four times as fast as testing bit by bit.
_LOW_BITS = [1 << bit for bit in range(64)]
_HIGH_BITS = [] if cython.compiled else [low << 64 for low in _LOW_BITS]
_PAIR_BITS = tuple([high | low for high in _HIGH_BITS for low in _LOW_BITS])


# For compiled code: the lookup table of a bytewise CRC-32.
_STEPS = b"".join(
    [(crc32(bytes((n ^ 255,))) ^ 0xFF000000).to_bytes(4, "little") for n in range(256)]
)
_STEP = u32s(_STEPS, 0, 256)
_ONES = 0xFFFFFFFF
_FEW_BYTES = 64


def key_hash(keyspace: int, key: bytes) -> int:
    """Return the 64-bit hash of a key. It is part of the file format."""
    number: int = _checksum(keyspace, key) * _MULTIPLIER & _HASH_MASK
    return number


def _checksum(keyspace: int, key: bytes) -> int:
    """The key's CRC-32, seeded with its keyspace. Hot: compiled, a short key avoids the call."""
    if not cython.compiled or len(key) > _FEW_BYTES:
        found: int = crc32(key, keyspace)
        return found
    checksum = keyspace ^ _ONES
    data = view(key, 0, len(key))
    for at in range(len(key)):
        checksum = _STEP[(checksum ^ data[at]) & 255] ^ checksum >> 8
    return checksum ^ _ONES


def probe_of(keyspace: int, key: bytes) -> Probe:
    """Return the probe that tests a key against any filter. Hot: called once per lookup."""
    if cython.compiled:
        number = _checksum(keyspace, key)
        return number * _MULTIPLIER
    # This is key_hash(), inlined to save a call.
    number = crc32(key, keyspace) * _MULTIPLIER & _HASH_MASK
    pairs = _PAIR_BITS
    return number >> 32, (
        pairs[number & 4095]
        | pairs[number >> 12 & 4095] << 128
        | pairs[number >> 24 & 4095] << 256
        | pairs[number >> 36 & 4095] << 384
    )


class Filter:
    """A decoded filter. Raises ValueError if the payload is not a whole number of lines.

    lines: when interpreted, the lines as integers, for callers that inline may_contain().
    memory_bytes: an estimate. When interpreted it is 1.6 times the payload, the price of keeping
    whole lines as integers, which answer twice as fast as single words.
    """

    __slots__ = ("_count", "_payload", "_words", "lines", "memory_bytes")

    def __init__(self, payload: bytes | memoryview) -> None:
        if not payload or len(payload) % LINE_BYTES:
            raise ValueError(
                f"a filter's size must be a positive multiple of {LINE_BYTES}, not {len(payload)}"
            )
        data = bytes(payload)
        self._count = len(data) // LINE_BYTES
        if cython.compiled:
            self._payload = data
            self._words = u64s(data, 0, len(data) // 8)
            self.lines: list[int] = []
            self.memory_bytes: int = len(data)
        else:
            from_bytes = int.from_bytes
            self.lines = [
                from_bytes(data[at : at + LINE_BYTES], "little")
                for at in range(0, len(data), LINE_BYTES)
            ]
            # Each line is an int object of 96 bytes, plus 8 bytes for its slot in the list.
            self.memory_bytes = 104 * self._count

    def may_contain(self, probe: Probe) -> bool:
        """Whether the key may be in the table; False is certain."""
        if not cython.compiled:
            line_hash, bits = probe
            found: bool = self.lines[line_hash * self._count >> 32] & bits == bits
            return found
        number = probe
        at = ((number >> 32) * self._count >> 32) * 8
        for word in range(8):  # noqa: SIM110 (a generator is no loop in C)
            if not self._words[at + word] >> (number >> 6 * word & 63) & 1:
                return False
        return True

    def check(self, keyspace: int, keys: Sequence[bytes]) -> None:
        """Check that every one of `keys` passes. Raises ValueError."""
        if not all(map(self.may_contain, map(probe_of, repeat(keyspace), keys))):
            raise ValueError("the filter rejects a key that is in its table")


class FilterBuilder:
    """Collects a table's keys in order, at 4 bytes of memory each, and builds its filter."""

    __slots__ = ("_checksums",)

    def __init__(self) -> None:
        self._checksums = array("I")

    def add(self, keyspace: int, keys: Sequence[bytes], *, distinct: bool) -> None:
        """Add keys, in order. A repeated key takes no more room.

        distinct: no two of `keys` are equal.
        """
        if cython.compiled:
            checksums = _checksums(keyspace, keys)
        else:
            checksums = array("I", map(crc32, keys, repeat(keyspace)))
        # The versions of a key are adjacent and have the same checksum, so keep only one.
        if not distinct:
            checksums = array("I", (checksum for checksum, _ in groupby(checksums)))
        if self._checksums and checksums and checksums[0] == self._checksums[-1]:
            # The first key is another version of the key that the previous call added last.
            del checksums[0]
        self._checksums.extend(checksums)

    def add_checksums(self, checksums: memoryview) -> None:
        """Add one or more distinct keys, in order, given as their _checksum(), u32."""
        if self._checksums and checksums[0] == self._checksums[-1]:
            checksums = checksums[1:]  # another version of the last key, as in add()
        self._checksums.frombytes(checksums.cast("B"))

    def encode(self, bits_per_key: int, max_bytes: int) -> bytes:
        """The payload: `bits_per_key` for each key, but max_bytes at most; b"" without keys."""
        count = min(-(-len(self._checksums) * bits_per_key // _LINE_BITS), max_bytes // LINE_BYTES)
        if cython.compiled:
            return words_of(self._checksums, count)
        return lines_of(self._checksums, count)


def _checksums(keyspace: int, keys: Sequence[bytes]) -> array[int]:
    """Return _checksum() of each key; this variant is the fast one in compiled code."""
    made = array("I", bytes(4 * len(keys)))
    if keys:
        found = made
        for at, key in enumerate(keys):
            found[at] = _checksum(keyspace, key)
    return made


def lines_of(checksums: array[int], count: int) -> bytes:
    """Return a filter of `count` lines for the keys with these checksums.

    Hot: this variant is the fast one in interpreted code.
    """
    lines = [0] * count
    pairs = _PAIR_BITS
    for checksum in checksums:
        number = checksum * _MULTIPLIER & _HASH_MASK
        lines[(number >> 32) * count >> 32] |= (
            pairs[number & 4095]
            | pairs[number >> 12 & 4095] << 128
            | pairs[number >> 24 & 4095] << 256
            | pairs[number >> 36 & 4095] << 384
        )
    return b"".join([line.to_bytes(LINE_BYTES, "little") for line in lines])


def words_of(checksums: array[int], count: int) -> bytes:
    """Return a filter for these checksums. Compiled, it sets whole words, without the GIL."""
    made = array("Q", bytes(LINE_BYTES * count))
    if not checksums or not count:
        return made.tobytes()
    words, hashed, keys, lines, one = made, checksums, len(checksums), count, 1
    with cython.nogil:
        for key in range(keys):
            number = hashed[key] * _MULTIPLIER & _HASH_MASK
            at = ((number >> 32) * lines >> 32) * 8
            for word in range(8):
                words[at + word] |= one << (number >> 6 * word & 63)
    if sys.byteorder == "big":
        made.byteswap()
    return made.tobytes()
