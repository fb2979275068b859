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
from math import inf, sqrt
from typing import Final

from marram.errors import Error

REGISTERS: Final = 1 << 14
_HASH_BITS: Final = 50  # the bits of a hash that remain after 14 have chosen the register
_HEADER_BYTES: Final = 16
_DENSE_BYTES: Final = _HEADER_BYTES + REGISTERS * 6 // 8
_MAGIC: Final = b"HYLL"
_DENSE, _SPARSE = 0, 1

ESTIMATE_AT: Final = 8
_STALE_AT: Final = 15
_STALE: Final = 0x80

EMPTY: Final = _MAGIC + bytes((_SPARSE, 0, 0, 0)) + bytes(8) + b"\x7f\xff"

_LONG_ZEROS, _VALUE = 0x40, 0x80  # the first opcodes of their kinds
_SPARSE_VALUE_MAX: Final = 32
_SPARSE_BYTES_MAX: Final = 3000  # Redis's default for hll-sparse-max-bytes
_RUN_MAX: Final = 4  # the longest run of a value other than zero
_ZEROS_MAX: Final = 64  # the longest run of zeros that fits in one byte
_JOINED_OPCODES: Final = 5  # how many opcodes are examined for runs to join

_SEED: Final = 0xADC83B19
_FACTOR: Final = 0xC6A4A7935BD1E995
_WORD: Final = (1 << 64) - 1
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


def register_of(element: bytes) -> tuple[int, int]:
    """Hash an element; return its register, and the value that the register must at least have."""
    hashed = _hash(element)
    rest = hashed >> 14 | 1 << _HASH_BITS
    return hashed % REGISTERS, (rest & -rest).bit_length()


def _hash(data: bytes) -> int:
    """MurmurHash64A, as on little-endian machines."""
    size = len(data)
    found = _SEED ^ (size * _FACTOR & _WORD)
    whole = size & ~7
    for at in range(0, whole, 8):
        word = int.from_bytes(data[at : at + 8], "little") * _FACTOR & _WORD
        word = (word ^ word >> 47) * _FACTOR & _WORD
        found = (found ^ word) * _FACTOR & _WORD
    if whole < size:
        found = (found ^ int.from_bytes(data[whole:], "little")) * _FACTOR & _WORD
    found = (found ^ found >> 47) * _FACTOR & _WORD
    return found ^ found >> 47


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
    found = bytearray()
    at, end = _HEADER_BYTES, len(value)
    while at < end and len(found) <= REGISTERS:
        run, size = _RUNS[value[at]], 1
        if not run:
            span, size = _run_at(value, at)
            run = bytes(span)
        found += run
        at += size
    if at != end or len(found) != REGISTERS:
        raise Damaged("the runs are not of 16384 registers")
    return bytes(found)


_HIGH_BITS: Final = int.from_bytes(b"\x80" * REGISTERS, "little")


def highest(first: bytes, second: bytes) -> bytes:
    """The maximum of each pair of registers."""
    # All at once, as integers of 16 KiB: a loop over the registers takes a hundred times longer.
    ours, theirs = int.from_bytes(first, "little"), int.from_bytes(second, "little")
    no_less = (ours | _HIGH_BITS) - theirs & _HIGH_BITS
    chosen = no_less - (no_less >> 7)
    return (theirs ^ (ours ^ theirs) & chosen).to_bytes(REGISTERS, "little")


def _run_at(data: bytes | bytearray, at: int) -> tuple[int, int]:
    """Return (number of registers, size in bytes) of the run at `at`. Raises Damaged."""
    opcode = data[at]
    if opcode >= _VALUE:
        return (opcode & 3) + 1, 1
    if opcode < _LONG_ZEROS:
        return opcode + 1, 1
    if at + 1 == len(data):
        raise Damaged("a run is cut short")
    return ((opcode & 0x3F) << 8 | data[at + 1]) + 1, 2


def _content(opcode: int) -> bytes:
    """The value of a run's registers, as one byte."""
    return bytes(((opcode >> 2 & 31) + 1 if opcode >= _VALUE else 0,))


_RUNS: Final = [
    b"" if _LONG_ZEROS <= opcode < _VALUE else _content(opcode) * _run_at(bytes((opcode,)), 0)[0]
    for opcode in range(256)
]
"""The registers of a run, by its opcode; empty for the opcodes that have a second byte."""
_SPANS: Final = list(map(len, _RUNS))


def cached(value: bytes) -> int | None:
    """The estimate that is cached in a HyperLogLog, or None if it is stale."""
    if value[_STALE_AT] & _STALE:
        return None
    return int.from_bytes(value[ESTIMATE_AT:_HEADER_BYTES], "little")


def estimate(registers: bytes) -> int:
    """Estimate the number of distinct elements from the registers; in [0, 2**63]."""
    counts = [registers.count(value) for value in range(_HASH_BITS + 2)]
    total = REGISTERS * _tau((REGISTERS - counts[_HASH_BITS + 1]) / REGISTERS)
    for value in range(_HASH_BITS, 0, -1):
        total = (total + counts[value]) * 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    if not total:
        return 1 << 63  # all registers are saturated; this is infinity as C casts it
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

    __slots__ = ("_near", "data", "touched")

    def __init__(self, value: bytes) -> None:
        self.data: bytearray = bytearray(value)
        self.touched: set[int] = set()
        self._near = (_HEADER_BYTES, 0)  # where _find() may begin: a run's offset, first register

    def make_dense(self) -> None:
        """Convert to the dense encoding. Raises Damaged."""
        if not is_dense(self.data):
            self._fill(registers_of(bytes(self.data)))

    def note_change(self) -> None:
        """Mark the cached estimate as stale."""
        self.data[_STALE_AT] |= _STALE

    def raise_all(self, registers: bytes) -> None:
        """Set the registers to these values, none of which may be lower. Raises Damaged."""
        for index, value in enumerate(registers):
            if is_dense(self.data):
                self._fill(registers)
                return
            if value:
                self.raise_to(index, value)

    def raise_to(self, index: int, value: int) -> bool:
        """Raise a register to at least `value`; return whether it changed. Raises Damaged."""
        if not is_dense(self.data):
            if value <= _SPARSE_VALUE_MAX:
                found = self._raise_in_run(index, value)
                if found is not None:
                    return found
            self.make_dense()
        at, shift = _HEADER_BYTES + index * 6 // 8, index * 6 % 8
        pair = int.from_bytes(self.data[at : at + 2], "little")  # one byte for the last register
        before = pair >> shift & 63
        if before >= value:
            return False
        pair ^= (before ^ value) << shift
        self.data[at : at + 2] = pair.to_bytes(len(self.data[at : at + 2]), "little")
        self.touched.add(at)
        return True

    def _fill(self, registers: bytes) -> None:
        packed = b64decode(registers[::-1].translate(_DIGITS_OF_VALUES))
        self.data[4] = _DENSE
        self.data[_HEADER_BYTES:] = packed[::-1]

    def _raise_in_run(self, index: int, value: int) -> bool | None:
        """raise_to() for the sparse form. Return None if the string would become too long."""
        data = self.data
        at, first, before = self._find(index)
        self._near = before
        opcode = data[at]
        span, size = _run_at(data, at)
        if _content(opcode)[0] >= value:
            return False
        runs = _run(opcode, index - first) + bytes((_VALUE | value - 1 << 2,))
        runs += _run(opcode, first + span - 1 - index)
        if len(runs) > size and len(data) + len(runs) - size > _SPARSE_BYTES_MAX:
            return None
        data[at : at + size] = runs
        self._join(before[0])
        return True

    def _find(self, index: int) -> tuple[int, int, tuple[int, int]]:
        """Find the run that contains a register. Raises Damaged.

        Return its offset, its first register, and these two for the previous run. The first run
        counts as its own predecessor.
        """
        # HOT: there may be 3000 runs.
        data, spans = self.data, _SPANS
        end = len(data)
        at, first = before, before_first = self._near
        if at < end and index < first + _run_at(data, at)[0]:
            at, first = before, before_first = _HEADER_BYTES, 0  # the previous run is needed too
        while at < end:
            span, size = spans[data[at]], 1
            if not span:
                span, size = _run_at(data, at)
            if index < first + span:
                return at, first, (before, before_first)
            before, before_first = at, first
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


def _run(opcode: int, count: int) -> bytes:
    """Encode a run of `count` registers with the same value as the run of `opcode`."""
    if count == 0:
        return b""
    if opcode >= _VALUE:
        return bytes((opcode & ~3 | count - 1,))
    if count <= _ZEROS_MAX:
        return bytes((count - 1,))
    return bytes((_LONG_ZEROS | count - 1 >> 8, count - 1 & 0xFF))
