"""The class Shape, which converts one type to and from JSON, and the Shapes of the leaf types.

A *leaf* has no nested types: it is a number, a string, a time, an enum or a numpy array.

Not here: containers, unions and classes with fields, and the table of all types (shapes.py).
Threading: pure functions; a Shape does not change once it is built.
"""

from __future__ import annotations

import enum
import json
import re
import types
import typing
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from pathlib import PurePath
from typing import Any, Final, NamedTuple
from uuid import UUID  # noqa: TID251 - only the type

from marram.api.codecs.arrays import Arrays, is_array, python_number
from marram.api.codecs.checks import changed_by_json
from marram.api.codecs.columns import if_all
from marram.api.codecs.declared import newest, real_class
from marram.api.codecs.plain_classes import full_name
from marram.foundation.native.json_text import loads_many

# This module may be imported while freezegun has replaced datetime.
_DATETIME: Final = real_class(datetime)
_DURATION: Final = re.compile(r"(-?)P(\d+)DT(\d+)\.(\d{6})S")


class Shape(NamedTuple):
    """The functions that convert one type to JSON values and back. They raise ValueError.

    write() converts an object to a JSON value, and read() converts it back. read_column() and
    load_column() are fast paths for read_all() and load_all(); they return None if they cannot
    handle their input.

    `is_text` is true if write() always returns a string, so that the type can be a dict's key.
    ignored() returns the names in a JSON value for which the class has no field. Only classes with
    fields, and containers of such classes, have this function.
    """

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]
    read_column: Callable[[list[Any]], list[Any] | None] = lambda column: None
    load_column: Callable[[list[bytes]], list[Any] | None] = lambda texts: None
    is_text: bool = False
    ignored: Callable[[Any], set[str]] | None = None

    def read_all(self, column: list[Any]) -> list[Any]:
        """Read many values. This may return `column` itself if none needs a conversion."""
        found = self.read_column(column)
        return list(map(self.read, column)) if found is None else found

    def load_all(self, texts: list[bytes]) -> list[Any]:
        """Read many values from their JSON texts."""
        found = self.load_column(texts)
        return self.read_all(loads_many(texts)) if found is None else found


def leaf_of(kind: Any) -> Shape | None:
    """Return the Shape of a leaf type; None if the type is not a leaf, or is not supported."""
    kind = real_class(kind) if isinstance(kind, type) else kind
    if isinstance(kind, type | None) and kind in _PLAIN:
        return _PLAIN[kind]
    if is_array(kind):
        return _array(Arrays(kind))
    if typing.get_origin(kind) is typing.Literal:
        choices = typing.get_args(kind)
        return (
            _literal(choices) if {*map(type, choices)} <= {bool, int, str, types.NoneType} else None
        )
    if not isinstance(kind, type):
        return None
    if issubclass(kind, datetime) and hasattr(kind, "nanosecond"):
        return _text(kind, partial(_write_timestamp, kind), kind)
    if issubclass(kind, PurePath):
        return _text(kind, str, kind)._replace(write=partial(_write_path, kind))
    return _enum(kind) if issubclass(kind, enum.Enum) else None


def wrong_type(value: object, kind: type) -> ValueError:
    """Return the error for a value whose type is not `kind`.

    If the type is a subclass of `kind`, the message names it, because repr() may not show that.
    """
    real = f", but a {full_name(type(value))}" if kind in type(value).__mro__ else ""
    return ValueError(f"{value!r:.60} is not of type {kind.__name__}{real}")


def through_json(written: object) -> object:
    """Return a result of write() as read() will receive it. Raises TypeError if it is not JSON."""
    return json.loads(json.dumps(written))


def _same(value: Any) -> Any:
    return value


def instance(value: Any, kind: type) -> Any:
    """Return a value if it is an instance of `kind`. Raises ValueError."""
    if not isinstance(value, kind):
        raise wrong_type(value, kind)
    return value


def _exactly(kind: type) -> Shape:
    def check(value: Any) -> Any:
        if type(value) is not kind and real_class(type(value)) is not kind:
            raise wrong_type(value, kind)
        return value

    return Shape(check, check, partial(if_all, kind))


def _write_int(value: Any) -> Any:
    return value if type(value) is int else INT.read(python_number(value))


def _write_str(value: Any) -> Any:
    return value if type(value) is str else str.__str__(instance(value, str))


def _nearest(value: Any) -> float:
    """Return the float nearest to a JSON number: other programs write 1e20 as an integer."""
    if type(value) not in (float, int):
        raise ValueError(f"{value!r:.60} is not of type float")
    try:
        return float(value)
    except OverflowError:
        raise ValueError(f"{value!r:.60} is too large for a float") from None


def _exact(value: Any) -> float:
    """Return a number as a float. Raises ValueError if that would change its value."""
    if type(value) is float:
        return value
    value = python_number(value)
    found = _nearest(value)
    if type(value) is int and found != value:
        raise ValueError(f"no float has the value {value}")
    return found


def _write_any(value: object) -> object:
    # Raise TypeError, as the json module does for a part that it cannot write at all.
    if (part := changed_by_json(value)) is not None:
        raise TypeError(f"JSON would change {part.given!r:.60} to {part.found!r:.60}")
    return value


ANY: Final = Shape(_write_any, _same, _same)
UNCHECKED: Final = Shape(_same, _same, _same)
INT: Final = _exactly(int)._replace(write=_write_int)
FLOAT: Final = Shape(_exact, _nearest, partial(if_all, float))
ONLY_FLOAT: Final = _exactly(float)._replace(
    write=lambda value: _exact(instance(python_number(value), float))
)


def _text(kind: type, write: Callable[[Any], str], read: Callable[[str], Any]) -> Shape:
    """Return the Shape of a type that is stored as a string."""

    def parse(value: Any) -> Any:
        try:
            return read(instance(value, str))
        except (ValueError, ArithmeticError) as error:  # Decimal raises ArithmeticError
            raise ValueError(f"{value!r:.60} is not a valid {kind.__name__}") from error

    check = _exactly(kind).write
    return Shape(lambda value: write(check(value)), parse, is_text=True)


def _write_datetime(value: Any) -> str:
    if not isinstance(value, datetime) or getattr(value, "nanosecond", 0) != 0:
        raise ValueError(f"{value!r:.60} must be a datetime, or a Timestamp in whole microseconds")
    return datetime.isoformat(value)


def _write_timestamp(kind: type, value: datetime) -> str:
    text = value.isoformat()
    # pandas can write a UTC offset that has seconds, but raises ValueError when it reads one.
    with suppress(ValueError):
        if kind(text) == value:
            return text
    raise ValueError(f"{text} would not be read back: use UTC, and a year up to 9999")


def _write_path(kind: type, value: object) -> str:
    # Accept subclasses, because Path() returns a PosixPath or a WindowsPath.
    text = str(instance(value, kind))
    if kind(text) != value:
        raise ValueError(f"{value!r:.60} is a path of another system: declare its own class")
    return text


def _write_duration(value: timedelta) -> str:
    size, sign = abs(value), "-" if value.days < 0 else ""
    return f"{sign}P{size.days}DT{size.seconds}.{size.microseconds:06}S"


def _read_duration(text: str) -> timedelta:
    if (found := _DURATION.fullmatch(text)) is None:
        raise ValueError(text)
    size = timedelta(*map(int, found.groups()[1:]))
    return -size if found[1] else size


_PLAIN: Final[dict[Any, Shape]] = {
    **{kind: _exactly(kind) for kind in (bool, types.NoneType)},
    Any: ANY,
    object: ANY,
    str: _exactly(str)._replace(write=_write_str, is_text=True),
    int: INT,
    timedelta: _text(timedelta, _write_duration, _read_duration),
    None: _exactly(types.NoneType),
    float: FLOAT,
    **{kind: _text(kind, kind.isoformat, kind.fromisoformat) for kind in (real_class(date), time)},
    _DATETIME: _text(_DATETIME, str, _DATETIME.fromisoformat)._replace(write=_write_datetime),
    **{kind: _text(kind, str, kind) for kind in (UUID, Decimal)},
    bytes: _text(
        bytes, lambda value: b64encode(value).decode(), lambda text: b64decode(text, validate=True)
    ),
}


def _array(arrays: Arrays) -> Shape:
    text = _PLAIN[bytes]
    return Shape(
        lambda value: text.write(arrays.encode(value)),
        lambda value: arrays.decode(text.read(value)),
    )


def _enum(kind: Any) -> Shape:
    # Build our own index by value. kind(value) does not find a member if the class assigns
    # `_value_` after creating it, or overrides `value`.
    members = list(kind)
    by_value = {each.value: each for each in reversed(members) if type(each.value) in (int, str)}

    def read(value: Any) -> Any:
        if type(value) in (int, str) and value in by_value:
            return by_value[value]
        try:
            return kind(value)
        except ValueError:
            if not isinstance(value, list):
                raise
            return kind(_tuples(value))

    def write(value: Any) -> Any:
        if type(value) is not kind and newest(type(value)) is kind:
            older, value = value, read(value.value)
            if value.name != older.name:
                raise ValueError(f"it would come back as {value!r:.60}")
        written = instance(value, kind).value
        if isinstance(written, tuple | list | dict):
            written = through_json(written)
        with suppress(ValueError):
            found = read(written)
            # The enum's _missing_() may create a new object each time, so compare those by value.
            if found is value or (found not in members and found.value == value.value):
                return written
        raise ValueError(f"{value!r:.60} could not be read from JSON: use a PlainCodec")

    return Shape(write, read, is_text=all(type(each.value) is str for each in kind))


def _tuples(value: Any) -> Any:
    """Replace lists by tuples, recursively: JSON has no tuples."""
    return tuple(map(_tuples, value)) if isinstance(value, list) else value


def _literal(choices: tuple[Any, ...]) -> Shape:
    def check(value: Any) -> Any:
        if not any(type(value) is type(each) and value == each for each in choices):
            raise ValueError(f"{value!r:.60} is not one of {choices!r:.60}")
        return value

    return Shape(check, check, is_text=all(type(each) is str for each in choices))
