"""Convert dataclasses and the types of their fields to and from JSON, checking both ways.

    bool int float str None          the JSON value; an int is accepted for a float if a float can
                                     represent it
    Any object                       any JSON value
    datetime date time UUID Decimal  a string, as by str(), with a T between date and time
    pandas.Timestamp                 the same, with its nanoseconds
    bytes, numpy arrays              a string in base 64; of an array, its encoding (arrays.py)
    list[X]  set[X]  tuple[X, ...]   an array; for tuple[X, Y], with exactly these items
    Sequence[X]                      an array, from a list or tuple; it is read as a list
    Literal[...]                     the value, if that is a str, int, bool or None
    dict[str, X]                     an object
    X | Y | None                     the first type that fits; reading must choose the same one
    a dataclass, a named tuple       an object with the fields that __init__() takes
    an enum                          its value

numpy's numbers are accepted for int and float, and a Timestamp without nanoseconds for datetime.

A missing field gets its default, and an unknown field is ignored. So a class can gain fields with
defaults, or lose any field, and still read older data. Every other mismatch raises ValueError with
the path to the offending part.

Generic classes, constraints on values and similar features are left out on purpose. Use pydantic or
msgspec for those, or write a Codec.

Threading: pure functions; a Shape does not change once it is built.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import json
import types
import typing
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from numbers import Real
from typing import Any, Final, NamedTuple
from uuid import UUID  # noqa: TID251 - only the type

from marram.api.codecs.arrays import Arrays, is_array
from marram.api.codecs.checks import check_unread_fields, unread_fields
from marram.api.codecs.columns import if_all
from marram.errors import InvalidType
from marram.foundation.native.json_text import loads_many, member_columns


class Shape(NamedTuple):
    """The conversions of one type to JSON values and back. They raise ValueError.

    read_column: a shortcut for read_all(), which returns None where it does not apply.
    load_column: the same for load_all().
    """

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]
    read_column: Callable[[list[Any]], list[Any] | None] = lambda column: None
    load_column: Callable[[list[bytes]], list[Any] | None] = lambda texts: None

    def read_all(self, column: list[Any]) -> list[Any]:
        """Read many values. This may return `column` itself if none needs a conversion."""
        found = self.read_column(column)
        return list(map(self.read, column)) if found is None else found

    def load_all(self, texts: list[bytes]) -> list[Any]:
        """Read many values from their JSON texts."""
        found = self.load_column(texts)
        return self.read_all(loads_many(texts)) if found is None else found


def shape_of(kind: Any) -> Shape:
    """Return the Shape of a type. Raises InvalidType if the type is not supported."""
    return _shape(kind, {})


def _shape(kind: Any, known: dict[Any, Shape]) -> Shape:
    """Build a Shape. known: the dataclasses seen so far, so that recursive types terminate."""
    plain = _PLAIN.get(kind) if isinstance(kind, type | None) else None
    if plain is not None:
        return plain
    if kind is Any or kind is object:
        return _ANY
    if hasattr(kind, "__supertype__"):  # a NewType
        return _shape(kind.__supertype__, known)
    if is_array(kind):
        return _array(Arrays(kind))
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if not parts and (bare := origin or kind) in (list, set, frozenset, dict, tuple, Sequence):
        origin, parts = bare, {dict: (str, Any), tuple: (Any, ...)}.get(bare, (Any,))
    if origin is typing.Literal and {*map(type, parts)} <= {bool, int, str, types.NoneType}:
        return _literal(parts)
    if origin is Sequence:
        return _sequence(_list(_shape(parts[0], known)))
    if origin is list:
        return _list(_shape(parts[0], known))
    if origin in (set, frozenset):
        return _as_list(origin, _shape(parts[0], known))
    if origin is tuple:
        if parts[-1] is Ellipsis:
            return _as_list(tuple, _shape(parts[0], known))
        return _tuple([_shape(part, known) for part in parts])
    if origin is dict and parts[0] is str:
        return _dict(_shape(parts[1], known))
    if origin in (typing.Union, types.UnionType):
        shapes = [_shape(part, known) for part in parts]
        if int in parts:  # an int that no float represents exactly must be read as the int
            shapes = [Shape(_exact, _exact) if shape is _FLOAT else shape for shape in shapes]
        union = _union(shapes)
        return _optional(union, shapes[0]) if parts[1:] == (types.NoneType,) else union
    if isinstance(kind, type) and issubclass(kind, datetime) and hasattr(kind, "nanosecond"):
        return _text(kind, kind.isoformat, kind)
    if isinstance(kind, type) and issubclass(kind, enum.Enum):
        return _enum(kind)
    if isinstance(kind, type) and (dataclasses.is_dataclass(kind) or _is_named_tuple(kind)):
        return known.get(kind) or _record(kind, known)
    raise InvalidType(f"no codec for {kind!r}: give a Codec, or a class of pydantic or msgspec")


def _is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def _same(value: Any) -> Any:
    return value


def _instance(value: Any, kind: type) -> Any:
    if not isinstance(value, kind):
        raise ValueError(f"{value!r:.60} is no {kind.__name__}")
    return value


def _exactly(kind: type) -> Shape:
    def check(value: Any) -> Any:
        if type(value) is not kind:
            raise ValueError(f"{value!r:.60} is no {kind.__name__}")
        return value

    return Shape(check, check, partial(if_all, kind))


def _builtin(value: Any) -> Any:
    """Return one of numpy's numbers as an int or float; anything else as it is."""
    is_number = isinstance(value, Real) and hasattr(value, "dtype") and value.dtype.kind in "iuf"
    return value.item() if is_number else value


def _write_int(value: Any) -> Any:
    return value if type(value) is int else _INT.write(_builtin(value))


def _nearest(value: Any) -> float:
    """Return the float nearest to a JSON number: other programs write 1e20 as an integer."""
    if type(value) not in (float, int):
        raise ValueError(f"{value!r:.60} is no float")
    try:
        return float(value)
    except OverflowError:
        raise ValueError(f"{value!r:.60} is too large for a float") from None


def _exact(value: Any) -> float:
    """Return a number as a float. Raises ValueError if that would change its value."""
    if type(value) is float:
        return value
    value = _builtin(value)
    found = _nearest(value)
    if type(value) is int and found != value:
        raise ValueError(f"no float has the value {value}")
    return found


_ANY: Final = Shape(_same, _same, _same)
_INT: Final = _exactly(int)
_FLOAT: Final = Shape(_exact, _nearest, partial(if_all, float))


def _text(kind: type, write: Callable[[Any], str], read: Callable[[str], Any]) -> Shape:
    """Return the Shape of a type stored as a string. Decimal raises ArithmeticError on bad text."""

    def parse(value: Any) -> Any:
        try:
            return read(_instance(value, str))
        except (ValueError, ArithmeticError) as error:
            raise ValueError(f"{value!r:.60} is no {kind.__name__}") from error

    check = _exactly(kind).write
    return Shape(lambda value: write(check(value)), parse)


def _write_datetime(value: Any) -> str:
    if type(value) is not datetime and getattr(value, "nanosecond", None) != 0:
        raise ValueError(f"{value!r:.60} is no datetime, and no Timestamp in whole microseconds")
    return datetime.isoformat(value)


_PLAIN: Final[dict[Any, Shape]] = {
    **{kind: _exactly(kind) for kind in (bool, str, types.NoneType)},
    int: _INT._replace(write=_write_int),
    None: _exactly(types.NoneType),
    float: _FLOAT,
    **{kind: _text(kind, kind.isoformat, kind.fromisoformat) for kind in (date, time)},
    datetime: _text(datetime, str, datetime.fromisoformat)._replace(write=_write_datetime),
    **{kind: _text(kind, str, kind) for kind in (UUID, Decimal)},
    bytes: _text(
        bytes, lambda value: b64encode(value).decode(), lambda text: b64decode(text, validate=True)
    ),
}


def _at(place: object, work: Callable[[Any], Any], value: Any) -> Any:
    """Return work(value). If it raises ValueError, prefix the message with `place`."""
    try:
        return work(value)
    except ValueError as error:
        raise ValueError(f"{place}: {error}") from None


def _array(arrays: Arrays) -> Shape:
    text = _PLAIN[bytes]
    return Shape(
        lambda value: text.write(arrays.encode(value)),
        lambda value: arrays.decode(text.read(value)),
    )


def _enum(kind: Any) -> Shape:
    def read(value: Any) -> Any:
        try:
            return kind(value)
        except ValueError:
            if not isinstance(value, list):
                raise
            return kind(_tuples(value))

    return Shape(lambda value: _instance(value, kind).value, read)


def _tuples(value: Any) -> Any:
    """Replace lists by tuples, recursively: JSON has no tuples."""
    return tuple(map(_tuples, value)) if isinstance(value, list) else value


def _literal(choices: tuple[Any, ...]) -> Shape:
    def check(value: Any) -> Any:
        if not any(type(value) is type(each) and value == each for each in choices):
            raise ValueError(f"{value!r:.60} is not one of {choices!r:.60}")
        return value

    return Shape(check, check)


def _sequence(as_list: Shape) -> Shape:
    return as_list._replace(
        write=lambda value: as_list.write(list(value) if type(value) is tuple else value)
    )


def _list(item: Shape) -> Shape:
    def each(work: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return lambda value: [
            _at(index, work, part) for index, part in enumerate(_instance(value, list))
        ]

    def read_column(column: list[Any]) -> list[Any] | None:
        if if_all(list, column) is None:
            return None
        parts = list(chain.from_iterable(column))
        found = item.read_all(parts)
        if found is parts:
            return column
        rest = iter(found)
        return [list(islice(rest, len(value))) for value in column]

    return Shape(each(item.write), each(item.read), read_column)


def _as_list(kind: Any, item: Shape) -> Shape:
    """Return the Shape of a set, or of a tuple of any length."""
    as_list = _list(item)

    def read(value: Any) -> Any:
        try:
            return kind(as_list.read(value))
        except TypeError as error:  # the items of a set must be hashable
            raise ValueError(str(error)) from None

    def write(value: Any) -> Any:
        items = list(_instance(value, kind))
        if kind is not tuple and item is _ANY and any(isinstance(each, tuple) for each in items):
            raise ValueError("a tuple in a set would come back as a list: name the items' type")
        return as_list.write(items)

    return Shape(write, read)


def _tuple(items: list[Shape]) -> Shape:
    def each(kind: type, works: list[Callable[[Any], Any]]) -> Callable[[Any], list[Any]]:
        def convert(value: Any) -> list[Any]:
            if len(_instance(value, kind)) != len(works):
                raise ValueError(f"{len(value)} items, not {len(works)}")
            pairs = zip(works, value, strict=True)
            return [_at(index, work, part) for index, (work, part) in enumerate(pairs)]

        return convert

    read = each(list, [item.read for item in items])
    return Shape(each(tuple, [item.write for item in items]), lambda value: tuple(read(value)))


def _dict(item: Shape) -> Shape:
    def each(work: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return lambda value: {
            _instance(key, str): _at(key, work, part)
            for key, part in _instance(value, dict).items()
        }

    return Shape(each(item.write), each(item.read))


def _union(shapes: list[Shape]) -> Shape:
    def first(works: list[Callable[[Any], Any]], value: Any) -> tuple[int, Any]:
        faults = []
        for index, work in enumerate(works):
            try:
                return index, work(value)
            except ValueError as error:
                faults.append(str(error))
        raise ValueError(", and ".join(faults))

    writers, readers = [shape.write for shape in shapes], [shape.read for shape in shapes]

    def write(value: Any) -> Any:
        index, written = first(writers, value)
        if index and first(readers, written)[0] < index:
            raise ValueError(f"{value!r:.60} would come back as another type: name its own first")
        return written

    return Shape(write, lambda value: first(readers, value)[1])


def _optional(union: Shape, item: Shape) -> Shape:
    """Return the Shape of `X | None`, given that of the union and that of X."""

    def read_column(column: list[Any]) -> list[Any]:
        present = [value for value in column if value is not None]
        found = item.read_all(present)
        nothing = union.read(None)  # an enum may have a member whose value is None
        if found is present and nothing is None:
            return column
        rest = iter(found)
        return [nothing if value is None else next(rest) for value in column]

    return union._replace(read_column=read_column)


def _record(kind: Any, known: dict[Any, Shape]) -> Shape:
    """Return the Shape of a dataclass or a named tuple."""
    shapes: dict[str, Shape] = {}
    if _is_named_tuple(kind):
        fields = list(kind._fields)
    else:
        fields = [field.name for field in dataclasses.fields(kind) if field.init]
    unread = unread_fields(kind)

    def write(value: Any) -> dict[str, Any]:
        if type(value) is not kind:
            raise ValueError(f"{value!r:.60} is no {kind.__name__}")
        written = {n: _at(n, shape.write, getattr(value, n)) for n, shape in shapes.items()}
        if unread:
            with suppress(TypeError, ValueError):  # what is not JSON is refused later
                check_unread_fields(value, read(json.loads(json.dumps(written))))
        return written

    def read(value: Any) -> Any:
        found = _instance(value, dict)
        given = {n: _at(n, shape.read, found[n]) for n, shape in shapes.items() if n in found}
        try:
            return kind(**given)
        except TypeError as error:  # a field is missing and has no default
            raise ValueError(str(error)) from None

    def read_column(column: list[Any]) -> list[Any] | None:
        if not column or not is_positional or if_all(dict, column) is None:
            return None
        try:
            given = [[value[name] for value in column] for name in shapes]
        except KeyError:  # read() gives that field its default
            return None
        return create(given)

    def load_column(texts: list[bytes]) -> list[Any] | None:
        given = member_columns(texts, names) if is_positional else None
        return None if given is None else create(given)

    def create(given: list[list[Any]]) -> list[Any]:
        return list(map(kind, *map(Shape.read_all, shapes.values(), given)))

    names = [name.encode() for name in fields]
    parameters = inspect.signature(kind).parameters.values()
    places = [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
    is_positional = bool(fields) and places == fields
    known[kind] = shape = Shape(write, read, read_column, load_column)
    try:
        hints = typing.get_type_hints(kind)
    except NameError as error:
        raise InvalidType(f"{kind.__name__}: {error}; its types have to be global names") from error
    for name, hint in hints.items():
        if isinstance(hint, dataclasses.InitVar) and not hasattr(kind, name):
            raise InvalidType(f"no codec for {kind!r}, which does not keep {name}: give a Codec")
    shapes.update({name: _shape(hints.get(name, Any), known) for name in fields})
    return shape
