"""The arithmetic of INCRBYFLOAT: x86-64's 80-bit long double, emulated with integers.

Redis computes in that format, and the replies must equal its replies byte for byte. A Python float
has eleven bits too few for that. This module parses what C's strtold accepts, adds, and formats
the result with 17 decimals, without trailing zeros.

A Number is exactly mantissa * 2**exponent, with |mantissa| < 2**64 and exponent >= -16445. Every
operation rounds once, to nearest, ties to even.

The work is bounded for any input: a text has at most 5 KiB, and an exponent far outside the
format's range is rejected before any power is computed.

Not here: parsing integers (spec.integer()).
Threading: pure functions.
"""

from __future__ import annotations

import re
from typing import Final

_MANTISSA_BITS: Final = 64
_MIN_EXPONENT: Final = -16445  # the exponent of a subnormal number's lowest bit
_MAX_BITS: Final = 16384  # 2**16384 is infinite
_MAX_TEXT_BYTES: Final = 5 * 1024 - 1
# Beyond this power of ten, or of two, 5 KiB of digits cannot bring a number back into range.
_FAR: Final = 50_000

_DECIMALS: Final = 17
_SCALE: Final = 10**_DECIMALS
# Python converts between integers and texts only up to a limit, which is at least 640 digits.
_CHUNK_DIGITS: Final = 600
_CHUNK: Final = 10**_CHUNK_DIGITS

# The groups are the sign, the digits before and after the point, and the power.
_DECIMAL: Final = re.compile(rb"([+-]?)(?=\.?[0-9])([0-9]*+)\.?([0-9]*+)(?:[eE]([+-]?[0-9]+))?")
_HEX: Final = re.compile(
    rb"([+-]?)0x(?=\.?[0-9a-f])([0-9a-f]*+)\.?([0-9a-f]*+)(?:p([+-]?[0-9]+))?", re.IGNORECASE
)
_INFINITE: Final = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)

Number = tuple[int, int]
"""(mantissa, exponent)."""

ZERO: Final = 0, 0


class Infinite(ValueError):
    """The text or the sum is valid, but it is infinite in this format."""


def parse(text: bytes) -> Number:
    """Return the Number nearest to a text.

    Raises Infinite for "inf". Raises ValueError for a malformed text, for "nan", and for a number
    that overflows or underflows the format.
    """
    if len(text) > _MAX_TEXT_BYTES:
        raise ValueError("too long")
    match = _DECIMAL.fullmatch(text) or _HEX.fullmatch(text)
    if match is None:
        raise Infinite if _INFINITE.fullmatch(text) else ValueError("not a number")
    sign, before, after, power = match.groups()
    is_hex = match.re is _HEX
    mantissa = int(before + after, 16) if is_hex else _integer(before + after)
    if not mantissa:
        return ZERO
    exponent = 0 if power is None else _power(power)
    if is_hex:
        exponent -= 4 * len(after)
    else:
        mantissa, exponent = _in_binary(mantissa, exponent - len(after))
    try:
        number = _rounded(-mantissa if sign == b"-" else mantissa, exponent)
    except Infinite:
        raise ValueError("out of range") from None
    if not number[0]:
        raise ValueError("out of range")
    return number


def whole(value: float) -> int:
    """Cast a float to a signed 64-bit integer as C does: out of range, the result is -2**63."""
    return int(value) if abs(value) < 2**63 else -(2**63)


def add(one: Number, other: Number) -> Number:
    """Their sum. Raises Infinite."""
    exponent = min(one[1], other[1])
    return _rounded((one[0] << (one[1] - exponent)) + (other[0] << (other[1] - exponent)), exponent)


def to_text(number: Number) -> bytes:
    """Format a number: at most 17 decimals, no trailing zeros, no exponent, no negative zero."""
    mantissa, exponent = number
    scaled = abs(mantissa) * _SCALE
    scaled = scaled << exponent if exponent >= 0 else _shifted(scaled, -exponent)
    digits = _digits(scaled).zfill(_DECIMALS)
    before, after = digits[:-_DECIMALS] or b"0", digits[-_DECIMALS:].rstrip(b"0")
    text = before + b"." + after if after else before
    return b"-" + text if mantissa < 0 and scaled else text


def _integer(digits: bytes) -> int:
    if len(digits) <= _CHUNK_DIGITS:
        return int(digits)
    return _integer(digits[:-_CHUNK_DIGITS]) * _CHUNK + int(digits[-_CHUNK_DIGITS:])


def _digits(number: int) -> bytes:
    if number < _CHUNK:
        return b"%d" % number
    return _digits(number // _CHUNK) + _digits(number % _CHUNK).zfill(_CHUNK_DIGITS)


def _power(text: bytes) -> int:
    """Parse the number after an "e" or a "p". Raises ValueError if it is far out of range."""
    size = _integer(text.lstrip(b"+-"))
    if size >= _FAR:
        raise ValueError("out of range")
    return -size if text.startswith(b"-") else size


def _in_binary(digits: int, power: int) -> Number:
    """Return a mantissa of any size and an exponent that round like digits * 10**power."""
    if power >= 0:
        return digits * 5**power, power
    divisor = 5**-power
    # Compute more bits than are kept, and a last one that says whether anything is left over.
    shift = max(0, _MANTISSA_BITS + 2 + divisor.bit_length() - digits.bit_length())
    quotient, rest = divmod(digits << shift, divisor)
    return quotient << 1 | (1 if rest else 0), power - shift - 1


def _rounded(mantissa: int, exponent: int) -> Number:
    """The nearest Number, for a mantissa of any size. Raises Infinite."""
    excess = max(mantissa.bit_length() - _MANTISSA_BITS, _MIN_EXPONENT - exponent)
    if excess > 0:
        mantissa, exponent = _shifted(mantissa, excess), exponent + excess
    bits = mantissa.bit_length()
    if bits + exponent > _MAX_BITS:
        raise Infinite
    # Rounding up may have given 2**64.
    return (mantissa, exponent) if bits <= _MANTISSA_BITS else (mantissa >> 1, exponent + 1)


def _shifted(number: int, bits: int) -> int:
    """number / 2**bits to the nearest integer, ties to even."""
    return (number + (1 << (bits - 1)) - 1 + (number >> bits & 1)) >> bits
