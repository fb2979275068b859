"""Checks of the keys, values and numbers that callers pass, with the error messages for them.

Rule durations: an argument that is a length of time is named for what it limits, without a unit
(ttl, timeout, delay, lease, hold, linger), and takes seconds or a timedelta.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import index
from typing import TYPE_CHECKING, Any

from marram.errors import InvalidArgument, InvalidType
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.prefix import prefix_range

if TYPE_CHECKING:
    from datetime import timedelta

    Duration = float | timedelta
else:
    # Only annotations use Duration. This stand-in saves importing datetime when a store is opened.
    Duration = float

MISSING: Any = object()
"""The sentinel for an omitted `default` argument, in calls that then raise for a missing key."""
NOT_GIVEN: Any = ...
"""The default of an argument for which None has a meaning of its own."""

A_VIEW = 'a typed view, such as db.dict("users")'
"""What errors recommend for keys and values that are not bytes."""
_GIVE_PAIRS = "give a mapping or (key, value) pairs"

FOR_EVER_S = 10**9
"""A timeout of at least this many seconds means no timeout.

The system's wait calls overflow at slightly larger values.
"""

LOCK_WAIT_S = 5.0
"""How long a write waits for an exclusive transaction, unless it has a timeout of its own."""
LOCK_WAIT_MAX_MS = 2**31 - 1
WRITE_LOCKED = (
    "an exclusive transaction has kept this write waiting for too long, and nothing was written: "
    "try again. Inside such a transaction, write through it and not through the handle"
)


class Columns:
    """A batch of pairs for load(), as parallel lists of keys and values.

    A list of pairs would keep thousands of tuples alive, which triggers many garbage collections.
    """

    __slots__ = ("keys", "values")

    def __init__(self, keys: list[bytes], values: list[bytes]) -> None:
        self.keys = keys
        self.values = values

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return zip(self.keys, self.values, strict=True)

    def __len__(self) -> int:
        return len(self.keys)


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


def checked_columns(
    items: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]],
    max_key_bytes: int,
    max_value_bytes: int,
) -> tuple[list[bytes], list[bytes]]:
    """Split a mapping or pairs into keys and values, with check_key() and check_value() on each."""
    # HOT: load() passes Columns, whose lists are checked in place instead of being copied.
    if type(items) is Columns:
        for key in items.keys:
            check_key(key, max_key_bytes)
        for value in items.values:
            check_value(value, max_value_bytes)
        return items.keys, items.values
    keys: list[bytes] = []
    values: list[bytes] = []
    for item in items_of(items):
        try:
            key, value = item
        except (TypeError, ValueError):
            raise not_a_pair(item, len(keys) + 1) from None
        keys.append(check_key(key, max_key_bytes))
        values.append(check_value(value, max_value_bytes))
    return keys, values


def items_of(items: Any) -> Iterator[Any]:
    """Iterate over the items of a mapping, or over any other iterable. Raises InvalidType."""
    if isinstance(items, Mapping):
        return iter(items.items())
    if not isinstance(items, Iterable) and not hasattr(items, "__getitem__"):
        raise InvalidType(f"the items are of type {type(items).__name__}; {_GIVE_PAIRS}")
    return iter(items)  # type: ignore[no-any-return]


def not_a_pair(item: object, number: int) -> InvalidType:
    """The error for an item that can't be unpacked into a key and a value. number: from 1."""
    return InvalidType(f"item {number} is not a pair: {item!r:.60}; {_GIVE_PAIRS}")


def to_bytes(given: object, what: str) -> bytes:
    """Convert a bytes-like object to bytes. Raises InvalidType, naming the argument `what`."""
    if type(given) is bytes:
        return given
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    kind, ways = f"of type {type(given).__name__}", []
    if isinstance(given, str):
        kind, ways = "a str", [f"{what}.encode()"]
    # Don't recommend a typed view for the elements of a collection, which has no such view.
    if what not in ("field", "member"):
        ways.append(A_VIEW)
    advice = f": use {', or '.join(ways)}" if ways else ""
    raise InvalidType(f"the {what} is {kind}; marram stores bytes{advice}")


def to_seconds(given: Any, what: str) -> float:
    """Return a Duration in seconds. Raises InvalidType, naming the argument `what`."""
    kind = type(given)
    if kind is not bool:
        if isinstance(given, int | float):
            return given
        if hasattr(kind, "total_seconds"):
            return float(given.total_seconds())
        if hasattr(kind, "__index__"):  # such as numpy's integers
            return index(given)
        if hasattr(kind, "as_integer_ratio"):  # such as Fraction and numpy's float32
            return float(given)
    raise InvalidType(f"{what} is of type {kind.__name__}; give seconds or a timedelta")


def check_seconds(given: Duration, what: str) -> int:
    """Convert a positive Duration to milliseconds, at least 1. Raises InvalidArgument."""
    seconds = given if type(given) is int or type(given) is float else to_seconds(given, what)
    if not 0 < seconds < 10**11:  # also refuses nan
        # A ttl of 0 means "for ever" in some stores and "not at all" in others.
        is_unclear = seconds == 0 and what == "ttl"
        advice = "; None never expires, and expire(key, 0) deletes" if is_unclear else ""
        raise InvalidArgument(
            f"{what} must be above 0 and below 10**11 seconds, not {given!r}{advice}"
        )
    return max(1, round(seconds * 1000))


def expiry_ms(ttl: Duration | None) -> int:
    """Convert the ttl of expire() to ms; 0 means expire now. Raises InvalidArgument."""
    if ttl is None:
        raise InvalidType("expire() needs a ttl; persist() removes one")
    return 0 if to_seconds(ttl, "ttl") == 0 else check_seconds(ttl, "ttl")


def lock_wait_ms(timeout: Duration | None) -> int:
    """Convert the timeout of a wait for the write lock; 0 is allowed. Raises InvalidArgument."""
    if timeout is None:
        return LOCK_WAIT_MAX_MS
    seconds = timeout if type(timeout) is float else to_seconds(timeout, "timeout")
    if not seconds >= 0:  # also refuses nan
        raise InvalidArgument(f"timeout must be 0 or more seconds, or None; not {timeout!r}")
    return int(min(seconds * 1000, LOCK_WAIT_MAX_MS))


def check_no_ttl(ttl: Duration | None) -> None:
    """Raise InvalidArgument if a ttl is given together with keep_ttl=True."""
    if ttl is not None:
        raise InvalidArgument("ttl replaces the time to live, and keep_ttl keeps it: give only one")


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
    if isinstance(number, bool) or not hasattr(number, "__index__") or index(number) < 0:
        raise InvalidArgument(f"{what} must be a whole number, 0 or more, not {number!r}")
    return min(index(number), 2**62)  # compiled code keeps counts in 64 bits


def ended(what: str) -> InvalidArgument:
    """Return the error for a write to a `what` that has ended. Such a write would be lost."""
    return InvalidArgument(f"the {what} has ended: begin another one")


def other_loop() -> InvalidArgument:
    """The error for an asynchronous handle that is used on an event loop other than its own."""
    return InvalidArgument(
        "this handle belongs to another event loop, and the call has changed nothing: open a "
        "handle on each loop, such as inside each asyncio.run()"
    )


def check_keyspace(number: int) -> int:
    """Return the number of a keyspace, if it is in 0 .. 15. Raises InvalidArgument."""
    if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < DATABASES:
        raise InvalidArgument(f"keyspace must be 0 .. {DATABASES - 1}, not {number!r}")
    return number
