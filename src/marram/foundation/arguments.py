"""Checks of the keys, values and numbers that callers pass, with the error messages for them.

Threading: pure functions.
"""

from __future__ import annotations

from marram.errors import InvalidArgument, InvalidType
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.prefix import prefix_range


def check_key(key: object, max_bytes: int) -> bytes:
    """Return the key as bytes. Raises InvalidType, or InvalidArgument if empty or too long."""
    usable: bytes = key if type(key) is bytes else to_bytes(key, "key")
    if 0 < len(usable) <= max_bytes:
        return usable
    if not usable:
        raise InvalidArgument("the key is empty")
    raise InvalidArgument(f"the key has {len(usable)} bytes; max_key_bytes is {max_bytes}")


def check_value(value: object, max_bytes: int) -> bytes:
    """Return the value as bytes. Raises InvalidType, or InvalidArgument if it is too long."""
    usable: bytes = value if type(value) is bytes else to_bytes(value, "value")
    if len(usable) > max_bytes:
        raise InvalidArgument(f"the value has {len(usable)} bytes; max_value_bytes is {max_bytes}")
    return usable


def to_bytes(given: object, what: str) -> bytes:
    """Convert a bytes-like object to bytes. Raises InvalidType, naming the argument `what`."""
    if type(given) is bytes:
        return given
    if isinstance(given, str):
        raise InvalidType(f"the {what} is a str; marram stores bytes: use {what}.encode()")
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    raise InvalidType(f"the {what} is of type {type(given).__name__}; marram stores bytes")


def check_seconds(seconds: float, what: str) -> int:
    """Convert a positive number of seconds to milliseconds, at least 1. Raises InvalidArgument."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise InvalidType(f"{what} is of type {type(seconds).__name__}; give seconds")
    if not 0 < seconds < 10**11:  # also refuses nan
        raise InvalidArgument(f"{what} must be above 0 and below 10**11 seconds, not {seconds!r}")
    return max(1, round(seconds * 1000))


def scan_bounds(
    prefix: bytes, start: bytes | None, stop: bytes | None
) -> tuple[bytes, bytes | None]:
    """Check the arguments of a scan, and return their prefix_range(). Raises InvalidType."""
    common = to_bytes(prefix, "prefix")
    low = b"" if start is None else to_bytes(start, "start")
    high = None if stop is None else to_bytes(stop, "stop")
    return prefix_range(common, low, high) if common else (low, high)


def checked_count(number: int | None, what: str) -> int | None:
    """Return a count of 0 or more, capped at 2**62, or None. Raises InvalidArgument."""
    if number is None:
        return None
    if isinstance(number, bool) or not isinstance(number, int) or number < 0:
        raise InvalidArgument(f"{what} must be a whole number, 0 or more, not {number!r}")
    return min(number, 2**62)  # compiled code keeps counts in 64 bits


def ended(what: str) -> InvalidArgument:
    """The error for a change after the end of `what`, which would otherwise be silently lost."""
    return InvalidArgument(f"the {what} has ended: begin another one")


def check_keyspace(number: int) -> int:
    """Return the number of a keyspace, if it is in 0 .. 15. Raises InvalidArgument."""
    if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < DATABASES:
        raise InvalidArgument(f"keyspace must be 0 .. {DATABASES - 1}, not {number!r}")
    return number
