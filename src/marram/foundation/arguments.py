"""Keys and values as callers hand them in: bytes, within the store's limits, or a clear refusal.

Owns the messages. Threading: pure functions.
"""

from __future__ import annotations

from marram.errors import InvalidArgument, InvalidType
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.prefix import prefix_range


def check_key(key: object, max_bytes: int) -> bytes:
    """A usable key: bytes, not empty, not too long. Raises InvalidType, InvalidArgument."""
    usable: bytes = key if type(key) is bytes else to_bytes(key, "key")
    if 0 < len(usable) <= max_bytes:
        return usable
    if not usable:
        raise InvalidArgument("the key is empty")
    raise InvalidArgument(f"the key has {len(usable)} bytes; max_key_bytes is {max_bytes}")


def check_value(value: object, max_bytes: int) -> bytes:
    """A usable value: bytes, not too long. Raises InvalidType, InvalidArgument."""
    usable: bytes = value if type(value) is bytes else to_bytes(value, "value")
    if len(usable) > max_bytes:
        raise InvalidArgument(f"the value has {len(usable)} bytes; max_value_bytes is {max_bytes}")
    return usable


def to_bytes(given: object, what: str) -> bytes:
    """bytes from any bytes-like object. Raises InvalidType with a message that helps."""
    if type(given) is bytes:
        return given
    if isinstance(given, str):
        raise InvalidType(f"the {what} is a str; marram stores bytes: use {what}.encode()")
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    raise InvalidType(f"the {what} is of type {type(given).__name__}; marram stores bytes")


def check_seconds(seconds: float, what: str) -> int:
    """A positive duration in milliseconds. Raises InvalidArgument."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise InvalidType(f"{what} is of type {type(seconds).__name__}; give seconds")
    if not 0 < seconds < 10**11:  # also refuses nan
        raise InvalidArgument(f"{what} must be above 0 and below 10**11 seconds, not {seconds!r}")
    return max(1, round(seconds * 1000))


def scan_bounds(
    prefix: bytes, start: bytes | None, stop: bytes | None
) -> tuple[bytes, bytes | None]:
    """prefix_range() of arguments as callers hand them in. Raises InvalidType."""
    common = to_bytes(prefix, "prefix")
    low = b"" if start is None else to_bytes(start, "start")
    high = None if stop is None else to_bytes(stop, "stop")
    return prefix_range(common, low, high) if common else (low, high)


def checked_count(number: int | None, what: str) -> int | None:
    """A count of 0 or more, or None; 2**62 for all above. Raises InvalidArgument."""
    if number is None:
        return None
    if isinstance(number, bool) or not isinstance(number, int) or number < 0:
        raise InvalidArgument(f"{what} must be a whole number, 0 or more, not {number!r}")
    return min(number, 2**62)  # compiled code has no room for more


def ended(what: str) -> InvalidArgument:
    """The error for a change that comes too late: it would be lost without a word."""
    return InvalidArgument(f"the {what} has ended: begin another one")


def check_keyspace(number: int) -> int:
    """The number of a keyspace, 0 .. 15. Raises InvalidArgument."""
    if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < DATABASES:
        raise InvalidArgument(f"keyspace must be 0 .. {DATABASES - 1}, not {number!r}")
    return number
