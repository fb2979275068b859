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
from typing import Final, NamedTuple

_MANTISSA_BITS: Final = 64
_MIN_EXPONENT: Final = -16445  # the exponent of a subnormal number's lowest bit
_MAX_BITS: Final = 16384  # 2**16384 is infinite
_MAX_TEXT_BYTES: Final = 5 * 1024 - 1
# Beyond this power of ten, or of two, 5 KiB of digits cannot bring a number back into range.
_FAR: Final = 50_000

_DECIMALS: Final = 17
_SCALE: Final = 10**_DECIMALS

_DECIMAL: Final = re.compile(rb"([+-]?)([0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE]([+-]?[0-9]+))?")
_HEX: Final = re.compile(
    rb"([+-]?)0[xX]([0-9a-fA-F]+\.?[0-9a-fA-F]*|\.[0-9a-fA-F]+)(?:[pP]([+-]?[0-9]+))?"
)
_INFINITE: Final = re.compile(rb"[+-]?inf(inity)?", re.IGNORECASE)


class Number(NamedTuple):
    """mantissa * 2**exponent."""

    mantissa: int
    exponent: int


ZERO: Final = Number(0, 0)


class Infinite(ValueError):
    """The text or the sum is valid, but it is infinite in this format."""


def parse(text: bytes) -> Number:
    """Return the Number nearest to a text.

    Raises Infinite for "inf". Raises ValueError for a malformed text, for "nan", and for a number
    that overflows or underflows the format.
    """
    if len(text) > _MAX_TEXT_BYTES:
        raise ValueError("too long")
    if match := _DECIMAL.fullmatch(text):
        from decimal import Decimal

        sign, digits, power = match.groups()
        numerator, denominator = Decimal(digits.decode("ascii")).as_integer_ratio()
        number = _scaled(numerator, denominator, 10, power)
    elif match := _HEX.fullmatch(text):
        sign, digits, power = match.groups()
        whole, _, fraction = digits.partition(b".")
        number = _scaled(int(whole + fraction, 16), 16 ** len(fraction), 2, power)
    elif _INFINITE.fullmatch(text):
        raise Infinite
    else:
        raise ValueError("not a number")
    return Number(-number.mantissa, number.exponent) if sign == b"-" else number


def of_float(value: float) -> Number:
    """Convert a finite float exactly."""
    numerator, denominator = value.as_integer_ratio()  # the denominator is a power of two
    return Number(numerator, 1 - denominator.bit_length())


def whole(value: float) -> int:
    """Cast a float to a signed 64-bit integer as C does: out of range, the result is -2**63."""
    return int(value) if abs(value) < 1 << 63 else -1 << 63


def add(one: Number, other: Number) -> Number:
    """Their sum. Raises Infinite."""
    exponent = min(one.exponent, other.exponent)
    total = (one.mantissa << (one.exponent - exponent)) + (
        other.mantissa << (other.exponent - exponent)
    )
    if exponent >= 0:
        return _rounded(total << exponent, 1)
    return _rounded(total, 1 << -exponent)


def to_text(number: Number) -> bytes:
    """Format a number: at most 17 decimals, no trailing zeros, no exponent, no negative zero."""
    from decimal import Decimal

    mantissa, exponent = number
    scaled = abs(mantissa) * _SCALE
    if exponent >= 0:
        scaled <<= exponent
    else:
        scaled = _divided(scaled, 1 << -exponent)
    # Format through Decimal, because Python refuses to print integers of more than 4300 digits.
    digits = str(Decimal(scaled)).rjust(_DECIMALS + 1, "0")
    text = f"{digits[:-_DECIMALS]}.{digits[-_DECIMALS:]}".rstrip("0").rstrip(".")
    return (f"-{text}" if mantissa < 0 and scaled else text).encode("ascii")


def _scaled(numerator: int, denominator: int, radix: int, power: bytes | None) -> Number:
    """numerator / denominator * radix**power, rounded; ValueError where it is out of range."""
    if numerator == 0:
        return ZERO
    if power is not None:
        digits = power.lstrip(b"+-").lstrip(b"0")
        size = int(digits or b"0") if len(digits) < 6 else _FAR
        if size >= _FAR:
            raise ValueError("out of range")
        if power.startswith(b"-"):
            denominator *= radix**size
        else:
            numerator *= radix**size
    try:
        number = _rounded(numerator, denominator)
    except Infinite:
        raise ValueError("out of range") from None
    if number.mantissa == 0:
        raise ValueError("out of range")
    return number


def _rounded(numerator: int, denominator: int) -> Number:
    """The nearest number to a quotient. Raises Infinite."""
    size = abs(numerator)
    # The difference of the bit lengths is the quotient's bit length, or one less.
    bits = size.bit_length() - denominator.bit_length()
    if _divides(size, denominator, bits):
        bits += 1
    exponent = max(bits - _MANTISSA_BITS, _MIN_EXPONENT)
    if exponent >= 0:
        mantissa = _divided(size, denominator << exponent)
    else:
        mantissa = _divided(size << -exponent, denominator)
    if mantissa >> _MANTISSA_BITS:  # rounded up to 2**64
        mantissa >>= 1
        exponent += 1
    if mantissa.bit_length() + exponent > _MAX_BITS:
        raise Infinite
    return Number(-mantissa if numerator < 0 else mantissa, exponent)


def _divides(size: int, denominator: int, power: int) -> bool:
    """Whether size / denominator >= 2**power."""
    if power >= 0:
        return size >= denominator << power
    return size << -power >= denominator


def _divided(size: int, divisor: int) -> int:
    """size / divisor to the nearest integer, ties to even."""
    quotient, rest = divmod(size, divisor)
    rest *= 2
    return quotient + (rest > divisor or (rest == divisor and quotient & 1))
