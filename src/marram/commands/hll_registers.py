"""HyperLogLogs: 16,384 registers in a string, and the estimate that they give.

The format is Redis's:

    "HYLL"  encoding u8 (0 dense, 1 sparse)  3 zeros  cached estimate u64, little-endian  registers

    dense    6 bits a register, the first one in the lowest bits of the first byte
    sparse   runs of registers: 00nnnnnn       n + 1 zeros
                                01nnnnnn n...  n + 1 zeros, 14 bits
                                1vvvvvnn       n + 1 times the value v + 1

The highest bit of the estimate marks it as stale.

After the same commands, the bytes are the same as in Redis. So runs must be split and joined, and
the sparse form converted to the dense one, exactly when Redis does it.

Clients can store any string. One that does not hold exactly 16,384 registers raises Damaged, and
takes no more work than a valid one.

Sources: Flajolet et al. 2007 (the idea); Ertl 2017, arXiv:1702.01284 (the estimator, sections 4.2
and 4.4); MurmurHash64A by Austin Appleby (the hash).

Not here: the commands (hyperloglog.py).
Threading: a Sketch is for one thread; the rest are pure functions.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from math import inf, sqrt
from typing import Final

from marram.errors import Error
from marram.foundation.native.bytewise import histogram, skip
from marram.foundation.thresholds import DEFAULT_THRESHOLDS

if False:  # only Cython takes this branch; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

REGISTERS: Final = 1 << 14
_REGISTERS = REGISTERS  # like the other names in hll_registers.pxd, a C variable when compiled
_HASH_BITS = 50  # the bits of a hash that remain after 14 have chosen the register
_HEADER_BYTES = 16
_DENSE_BYTES: Final = _HEADER_BYTES + REGISTERS * 6 // 8
_MAGIC: Final = b"HYLL"
_DENSE, _SPARSE = 0, 1

ESTIMATE_AT: Final = 8
_STALE_AT: Final = 15
_STALE: Final = 0x80

EMPTY: Final = _MAGIC + bytes((_SPARSE, 0, 0, 0)) + bytes(8) + b"\x7f\xff"

_LONG_ZEROS, _VALUE = 0x40, 0x80  # the lowest opcode of each of these two kinds of run
_SPARSE_VALUE_MAX = 32
_RUN_MAX = 4  # the longest run of a value other than zero
_ZEROS_MAX = 64  # the longest run of zeros that fits in one byte
_JOINED_OPCODES = 5  # how many opcodes are examined for runs to join

_SEED = 0xADC83B19
_FACTOR = 0xC6A4A7935BD1E995
_WORD = (1 << 64) - 1
_ALPHA: Final = 0.721347520444481703680  # 1 / (2 ln 2)


class Damaged(Error):
    """A string has a HyperLogLog's header, but not the right number of registers."""


def is_sketch(value: bytes) -> bool:
    """Whether a string has a HyperLogLog's header and a possible length."""
    if len(value) < _HEADER_BYTES or not value.startswith(_MAGIC) or value[4] > _SPARSE:
        return False
    return value[4] == _SPARSE or len(value) == _DENSE_BYTES


def is_dense(value: bytes | bytearray) -> bool:
    """Whether a HyperLogLog has the dense encoding."""
    return value[4] == _DENSE


def _hash(data: bytes) -> int:
    """MurmurHash64A, as on little-endian machines."""
    size = len(data)
    found = _SEED ^ (size * _FACTOR & _WORD)
    whole = size & ~7
    for at in range(0, whole, 8):
        word = _word(data, at, at + 8) * _FACTOR & _WORD
        word = (word ^ word >> 47) * _FACTOR & _WORD
        found = (found ^ word) * _FACTOR & _WORD
    if whole < size:
        found = (found ^ _word(data, whole, size)) * _FACTOR & _WORD
    found = (found ^ found >> 47) * _FACTOR & _WORD
    return found ^ found >> 47


def _word(data: bytes, start: int, stop: int) -> int:
    """Up to eight bytes as a little-endian number."""
    if not cython.compiled:
        return int.from_bytes(data[start:stop], "little")
    word = 0
    for place in range(stop - 1, start - 1, -1):
        word = word << 8 | data[place]
    return word


# -- reading ---------------------------------------------------------------------------------------

# Base64 splits three bytes into four groups of 6 bits, the highest first. Applied to the reversed
# bytes, it unpacks the dense form, a hundred times faster than a loop over the registers.
_DIGITS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_VALUES_OF_DIGITS: Final = bytes.maketrans(_DIGITS, bytes(range(64)))
_DIGITS_OF_VALUES: Final = bytes.maketrans(bytes(range(64)), _DIGITS)


def registers_of(value: bytes) -> bytes:
    """The registers of a HyperLogLog, a byte each. Raises Damaged."""
    if is_dense(value):
        return b64encode(value[: _HEADER_BYTES - 1 : -1])[::-1].translate(_VALUES_OF_DIGITS)
    found = bytearray(_REGISTERS)
    merge(found, value)
    return bytes(found)


def merge(registers: bytearray, value: bytes) -> None:
    """Raise each of the registers to at least that of a HyperLogLog. Raises Damaged."""
    if is_dense(value):
        _merge_dense(registers, value)
        return
    at, end, first = _HEADER_BYTES, len(value), 0
    while at < end and first < _REGISTERS:
        opcode = value[at]
        at += 1
        if opcode >= _VALUE:
            span = (opcode & 3) + 1
            for index in range(first, min(first + span, _REGISTERS)):
                registers[index] = max(registers[index], (opcode >> 2 & 31) + 1)
        elif opcode < _LONG_ZEROS:
            span = opcode + 1
        elif at < end:
            span = ((opcode & 0x3F) << 8 | value[at]) + 1
            at += 1
        else:
            raise Damaged("a run is cut short")
        first += span
    if at != end or first != _REGISTERS:
        raise Damaged("the runs must add up to 16384 registers")


_HIGH_BITS: Final = int.from_bytes(b"\x80" * REGISTERS, "little")


def _merge_dense(registers: bytearray, value: bytes) -> None:
    assert len(registers) == _REGISTERS and len(value) == _DENSE_BYTES
    if cython.compiled:
        ours, theirs = registers, value
        for index in range(0, _REGISTERS, 4):
            at = _HEADER_BYTES + (index >> 2) * 3
            four = theirs[at] | theirs[at + 1] << 8 | theirs[at + 2] << 16
            for place in range(4):
                ours[index + place] = max(ours[index + place], four >> 6 * place & 63)
        return
    # Compare all registers at once, as two integers of 16 KiB. Interpreted, the loop above would
    # take a hundred times longer.
    left, right = int.from_bytes(registers, "little"), int.from_bytes(registers_of(value), "little")
    no_less = (left | _HIGH_BITS) - right & _HIGH_BITS
    chosen = no_less - (no_less >> 7)
    registers[:] = (right ^ (left ^ right) & chosen).to_bytes(REGISTERS, "little")


def cached(value: bytes) -> int | None:
    """The estimate that is cached in a HyperLogLog, or None if it is stale."""
    if value[_STALE_AT] & _STALE:
        return None
    return int.from_bytes(value[ESTIMATE_AT:_HEADER_BYTES], "little")


def estimate(registers: bytes) -> int:
    """Estimate the number of distinct elements from the registers; in [0, 2**63]."""
    counts = histogram(registers, _HASH_BITS + 2)
    total = REGISTERS * _tau((REGISTERS - counts[_HASH_BITS + 1]) / REGISTERS)
    for value in range(_HASH_BITS, 0, -1):
        total = (total + float(counts[value])) * 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    if not total:
        # All registers are saturated. Return what C's cast of infinity gives in Redis.
        return 1 << 63
    found = _ALPHA * REGISTERS * REGISTERS / total
    return int(found) + (found % 1 >= 0.5)


def _sigma(share: float) -> float:
    """Ertl's correction for registers that are still zero."""
    if share == 1:
        return inf
    factor, found, before = 1.0, share, -1.0
    while found != before:
        share *= share
        before = found
        found += share * factor
        factor += factor
    return found


def _tau(share: float) -> float:
    """Ertl's correction for saturated registers."""
    if share in (0, 1):
        return 0.0
    factor, found, before = 1.0, 1 - share, -1.0
    while found != before:
        share = sqrt(share)
        before = found
        factor *= 0.5
        found -= (1 - share) ** 2 * factor
    return found / 3


# -- changing --------------------------------------------------------------------------------------


class Sketch:
    """A HyperLogLog that is being changed.

    data: its string. touched: the byte offsets of the changed registers, if it was dense from the
    start.
    """

    __slots__ = ("_at", "_before_at", "_before_first", "_first", "_sparse_bytes", "data", "touched")

    def __init__(
        self, value: bytes, sparse_bytes: int = DEFAULT_THRESHOLDS.sparse_sketch_bytes
    ) -> None:
        """sparse_bytes: the length beyond which the sparse form is converted to the dense one."""
        self.data: bytearray = bytearray(value)
        self.touched: set[int] = set()
        self._sparse_bytes = sparse_bytes
        # _at and _first are the byte offset and the first register of the run that _find() found
        # last. _before_at and _before_first describe the run before it.
        self._at = self._before_at = _HEADER_BYTES
        self._first = self._before_first = 0

    def add(self, elements: Iterable[bytes]) -> bool:
        """Add elements; return whether a register changed. Raises Damaged."""
        has_changed = False
        for element in elements:
            # The low 14 bits of the hash choose the register. Its new value is the position of the
            # lowest set bit among the other bits.
            hashed = _hash(element)
            rest, value = hashed >> 14, 1
            while not rest & 1 and value <= _HASH_BITS:
                rest, value = rest >> 1, value + 1
            has_changed |= self.raise_to(hashed & _REGISTERS - 1, value)
        return has_changed

    def make_dense(self) -> None:
        """Convert to the dense encoding. Raises Damaged."""
        if not is_dense(self.data):
            self._fill(registers_of(bytes(self.data)))

    def note_change(self) -> None:
        """Mark the cached estimate as stale."""
        self.data[_STALE_AT] |= _STALE

    def raise_all(self, registers: bytes) -> None:
        """Set the registers to these values, none of which may be lower. Raises Damaged."""
        index = skip(registers, 0, 0, _REGISTERS)
        while index < _REGISTERS:
            if is_dense(self.data):
                self._fill(registers)
                return
            self.raise_to(index, registers[index])
            index = skip(registers, 0, index + 1, _REGISTERS)

    def raise_to(self, index: int, value: int) -> bool:
        """Raise a register to at least `value`; return whether it changed. Raises Damaged."""
        data = self.data
        # Byte 4 of the header is the encoding, which is nonzero for the sparse form.
        if data[4]:
            found = self._raise_in_run(index, value) if value <= _SPARSE_VALUE_MAX else -1
            if found >= 0:
                return found > 0
            self.make_dense()
        at, shift = _HEADER_BYTES + index * 6 // 8, index * 6 % 8
        pair = data[at] | data[at + 1] << 8 if shift > 2 else data[at]
        before = pair >> shift & 63
        if before >= value:
            return False
        pair ^= (before ^ value) << shift
        data[at] = pair & 0xFF
        if shift > 2:
            data[at + 1] = pair >> 8
        self.touched.add(at)
        return True

    def _fill(self, registers: bytes) -> None:
        packed = b64decode(registers[::-1].translate(_DIGITS_OF_VALUES))
        self.data[4] = _DENSE
        self.data[_HEADER_BYTES:] = packed[::-1]

    def _raise_in_run(self, index: int, value: int) -> int:
        """raise_to() for the sparse form: 1 or 0, or -1 if the string would become too long."""
        span = self._find(index)
        data, at, first = self.data, self._at, self._first
        opcode = data[at]
        if opcode >= _VALUE and (opcode >> 2 & 31) + 1 >= value:
            return 0
        size = 2 if _LONG_ZEROS <= opcode < _VALUE else 1
        runs = bytearray()
        _add_run(runs, opcode, index - first)
        runs.append(_VALUE | value - 1 << 2)
        _add_run(runs, opcode, first + span - 1 - index)
        if len(runs) > size and len(data) + len(runs) - size > self._sparse_bytes:
            return -1
        data[at : at + size] = runs
        self._join(self._before_at)
        return 1

    def _find(self, index: int) -> int:
        """Find the run that contains a register, and return its span. Raises Damaged.

        The first run counts as its own predecessor.
        """
        # HOT: there may be 3000 runs. A change never moves the start of the preceding run, so the
        # next search can begin at _before_at. Start from the beginning only for a register in that
        # run or before it.
        data = self.data
        end = len(self.data)
        at, first = self._before_at, self._before_first
        if index < self._first or (
            at < end and data[at] >= _VALUE and index <= first + (data[at] & 3)
        ):
            at, first = _HEADER_BYTES, 0
        before_at, before_first = at, first
        while at < end:
            opcode, size = data[at], 1
            if opcode >= _VALUE:
                span = (opcode & 3) + 1
            elif opcode < _LONG_ZEROS:
                span = opcode + 1
            elif at + 1 < end:
                span, size = ((opcode & 0x3F) << 8 | data[at + 1]) + 1, 2
            else:
                break
            if index < first + span:
                self._at, self._first = at, first
                self._before_at, self._before_first = before_at, before_first
                return span
            before_at, before_first = at, first
            at, first = at + size, first + span
        raise Damaged("a register is in no run")

    def _join(self, at: int) -> None:
        """Join adjacent runs of the same value, but no more of them than Redis does."""
        data = self.data
        for _ in range(_JOINED_OPCODES):
            if at >= len(data):
                return
            opcode = data[at]
            if opcode >= _VALUE and at + 1 < len(data) and data[at + 1] >> 2 == opcode >> 2:
                count = (opcode & 3) + (data[at + 1] & 3) + 2
                if count <= _RUN_MAX:
                    data[at] = opcode & ~3 | count - 1
                    del data[at + 1]
                    continue
            at += 2 if _LONG_ZEROS <= opcode < _VALUE else 1


def _add_run(runs: bytearray, opcode: int, count: int) -> None:
    """Append a run of `count` registers with the same value as the run of `opcode`."""
    if count == 0:
        return
    if opcode >= _VALUE:
        runs.append(opcode & ~3 | count - 1)
    elif count <= _ZEROS_MAX:
        runs.append(count - 1)
    else:
        runs.append(_LONG_ZEROS | count - 1 >> 8)
        runs.append(count - 1 & 0xFF)
