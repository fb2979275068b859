"""Convert dataclasses and the types of their fields to and from JSON, checking both ways.

    bool int float str None          the JSON value; an int is accepted for a float if a float can
                                     represent it
    Any object                       any value that comes back equal from JSON
    datetime date time UUID Decimal  a string, as by str(), with a T between date and time. Of a
                                     time's zone, only the offset is kept
    pandas.Timestamp                 the same, with its nanoseconds
    Path, PurePath ...               a string, as by str()
    timedelta                        a string of ISO 8601: "-P1DT30.000000S"
    bytes, numpy arrays              a string in base 64; of an array, its encoding (arrays.py)
    list[X]  set[X]  tuple[X, ...]   an array; for tuple[X, Y], with exactly these items
    Sequence[X]                      an array, from a list or tuple; it is read as a list
    Literal[...]                     the value, if that is a str, int, bool or None
    dict[K, X]  Mapping[K, X]        an object; K is int, or a type that is stored as a string
    a TypedDict                      an object
    X | Y | None                     the first type that fits; reading must choose the same type. A
                                     string that would be read as another type is wrapped in a tag:
                                     {"$bytes": "aGk="}
    a dataclass, a named tuple       an object with the fields, except derived ones (declared.py)
    an enum                          its value

numpy's numbers are accepted for int and float. A subclass of str or datetime is accepted, too, and
comes back as that type; a Timestamp must have no nanoseconds.

An object has the fields that were stored, whatever its __post_init__() assigns to them.

A missing field gets its default, and an unknown field is ignored. So a class can gain fields with
defaults, or lose any field, and still read older data. Every other mismatch raises ValueError with
the path to the offending part.

Generic classes, constraints on values and similar features are left out on purpose. Use pydantic or
msgspec for those, or write a Codec.

Not here: the class Shape, and scalar types such as numbers and times (leaves.py).
Threading: pure functions; a Shape does not change once it is built.
"""

from __future__ import annotations

import dataclasses
import json
import types
import typing
from collections.abc import Callable, Mapping, MutableMapping, Sequence, Sized
from contextlib import suppress
from copy import copy
from dataclasses import MISSING
from itertools import chain, cycle, islice
from numbers import Number
from typing import Any, Final

from marram.api.codecs.aliases import is_alias, unaliased
from marram.api.codecs.checks import check_unread
from marram.api.codecs.columns import if_all
from marram.api.codecs.declared import (
    fields_with_setter,
    has_built_in_base,
    is_named_tuple,
    is_typed_dict,
    lost_fields,
    newest,
    other_attributes,
    runs_own_code,
    state_fields,
    with_newest,
)
from marram.api.codecs.leaves import (
    ANY,
    FLOAT,
    INT,
    ONLY_FLOAT,
    UNCHECKED,
    Shape,
    instance,
    leaf_of,
    through_json,
    wrong_type,
)
from marram.api.codecs.signatures import signature_of
from marram.errors import InvalidType
from marram.foundation.native.json_text import member_columns

_BARE: Final[dict[object, tuple[object, ...]]] = {
    **dict.fromkeys((list, set, frozenset, Sequence), (Any,)),
    **dict.fromkeys((dict, Mapping, MutableMapping), (str, Any)),
    tuple: (Any, ...),
}
"""The type arguments of a container that is declared without any."""


class NoShape(InvalidType):
    """This module cannot convert a type to JSON. Another format may be able to store it."""


class _Known(dict[Any, Shape]):
    """The Shapes begun so far, which a recursive type refers to."""

    is_read_back = False
    takes_any_keys = False


def shape_of(kind: Any, *, is_read_back: bool = False, takes_any_keys: bool = False) -> Shape:
    """Return the Shape of a type. Raises InvalidType if the type is not supported.

    is_read_back: the caller compares the whole value after decoding it. Then write() accepts the
    attributes and the parts of any type that JSON loses, because a class's code may restore them.
    takes_any_keys: write() passes a bare dict through, for a caller that only checks a value.
    """
    known = _Known()
    known.is_read_back, known.takes_any_keys = is_read_back, takes_any_keys
    return _shape(kind, known)


def _shape(kind: Any, known: _Known) -> Shape:
    if hasattr(kind, "__supertype__"):  # a NewType
        return _shape(kind.__supertype__, known)
    if is_alias(kind) and (value := unaliased(kind)) is not kind:
        return known.get(kind) or _recursive(kind, value, known)
    shape = leaf_of(kind) or _container(kind, known)
    if shape is not None:
        return UNCHECKED if shape is ANY and known.is_read_back else shape
    if isinstance(kind, type) and is_typed_dict(kind):
        return known.get(kind) or _typed_dict(kind, known)
    if isinstance(kind, type) and (dataclasses.is_dataclass(kind) or is_named_tuple(kind)):
        return known.get(kind) or _record(kind, known)
    raise NoShape(f"no codec for {kind!r}")


def _recursive(alias: Any, value: Any, known: _Known) -> Shape:
    """Return the Shape of a type alias, which may refer to itself."""
    known[alias] = Shape(lambda part: shape.write(part), lambda part: shape.read(part))  # noqa: PLW0108 - it is built next
    shape = _shape(value, known)
    return shape


def _container(kind: Any, known: _Known) -> Shape | None:
    """Return the Shape of a container or a union; None for any other type."""
    origin = typing.get_origin(kind) or kind
    if origin not in (*_BARE, typing.Union, types.UnionType):
        return None
    if known.takes_any_keys and _BARE.get(origin) == (str, Any) and not typing.get_args(kind):
        return Shape(lambda value: instance(value, dict), lambda value: instance(value, dict))
    parts = typing.get_args(kind) or _BARE.get(origin, ())
    shapes = [_shape(part, known) for part in parts if part is not Ellipsis]
    if origin is Sequence:
        return _sequence(_list(shapes[0]))
    if origin is list:
        return _list(shapes[0])
    if origin in (set, frozenset) or Ellipsis in parts:
        return _as_list(origin, shapes[0])
    if origin is tuple:
        return _tuple(shapes)
    if origin in (dict, Mapping, MutableMapping):
        return _dict(origin, *shapes)
    # In `float | int`, the float's shape must refuse an int, so that it comes back as an int.
    if int in parts:
        shapes = [ONLY_FLOAT if shape is FLOAT else shape for shape in shapes]
    union = _union(parts, shapes)
    return _optional(union, shapes[0]) if parts[1:] == (types.NoneType,) else union


def _at(place: object, work: Callable[[Any], Any], value: Any) -> Any:
    """Return work(value). If it raises ValueError, prefix the message with `place`."""
    try:
        return work(value)
    except ValueError as error:
        raise ValueError(f"{place}: {error}") from None


def _sequence(as_list: Shape) -> Shape:
    return as_list._replace(
        write=lambda value: as_list.write(list(value) if type(value) is tuple else value)
    )


def _list(item: Shape) -> Shape:
    def each(work: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return lambda value: [
            _at(index, work, part) for index, part in enumerate(instance(value, list))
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

    return Shape(each(item.write), each(item.read), read_column, ignored=_ignored_in([item]))


def _as_list(kind: Any, item: Shape) -> Shape:
    """Return the Shape of a set, or of a tuple of any length."""
    as_list = _list(item)

    def read(value: Any) -> Any:
        try:
            return kind(as_list.read(value))
        except TypeError as error:  # the items of a set must be hashable
            raise ValueError(str(error)) from None

    def write(value: Any) -> Any:
        written = as_list.write(list(instance(value, kind)))
        if kind is not tuple and any(isinstance(each, tuple | list | dict) for each in written):
            items = as_list.read(through_json(written))
            try:
                kind(items)
            except TypeError:
                raise ValueError(
                    "a tuple in a set would come back as a list: name the items' type"
                ) from None
        return written

    return Shape(write, read, ignored=as_list.ignored)


def _tuple(items: list[Shape]) -> Shape:
    def each(kind: type, works: list[Callable[[Any], Any]]) -> Callable[[Any], list[Any]]:
        def convert(value: Any) -> list[Any]:
            if len(instance(value, kind)) != len(works):
                raise ValueError(f"the tuple must have {len(works)} items, not {len(value)}")
            pairs = zip(works, value, strict=True)
            return [_at(index, work, part) for index, (work, part) in enumerate(pairs)]

        return convert

    read = each(list, [item.read for item in items])
    write = each(tuple, [item.write for item in items])
    return Shape(write, lambda value: tuple(read(value)), ignored=_ignored_in(items))


def _dict(kind: type, key: Shape, item: Shape) -> Shape | None:
    """Return the Shape of a mapping; None if its keys cannot be the names in a JSON object."""
    if not key.is_text and key is not INT:
        return None
    name_of, key_of = (key.write, key.read) if key.is_text else (_digits, int)

    def each(
        given: type, convert: Callable[[Any], Any], work: Callable[[Any], Any]
    ) -> Callable[[Any], Any]:
        def converted(value: Any) -> dict[object, object]:
            pairs = instance(value, given).items()
            found = {convert(name): _at(name, work, part) for name, part in pairs}
            if convert is name_of and len(set(map(key_of, found))) < len(pairs):
                raise ValueError('two keys would come back as one: use the format "auto"')
            return found

        return converted

    return Shape(
        each(kind, name_of, item.write), each(dict, key_of, item.read), ignored=_ignored_in([item])
    )


def _ignored_in(items: list[Shape]) -> Callable[[Any], set[str]] | None:
    """Return the function Shape.ignored for a container. `items` is repeated to cover all items."""

    def ignored(value: Any) -> set[str]:
        pairs = zip(cycle(items), value.values() if type(value) is dict else value)
        return set().union(*(item.ignored(part) for item, part in pairs if item.ignored and part))

    return ignored if any(item.ignored for item in items) else None


def _digits(key: Any) -> str:
    return str(INT.write(key))


def _typed_dict(kind: Any, known: _Known) -> Shape:
    shapes: dict[str, Shape] = {}
    required, tags = set(kind.__required_keys__), _tags_of(kind)

    def checked(value: Any) -> Any:
        if missing := required - instance(value, dict).keys():
            raise ValueError(f"{kind.__name__} needs the key {min(missing)!r}")
        return value

    def write(value: Any) -> dict[str, Any]:
        for name in checked(value).keys() - shapes.keys():
            raise ValueError(f"{kind.__name__} has no key {name!r}: add it, or drop the key")
        for name in tags & value.keys():
            _at(name, shapes[name].write, value[name])
        return {n: _at(n, shapes[n].write, part) for n, part in value.items()}

    def read(value: Any) -> dict[str, Any]:
        for name in tags & checked(value).keys():
            _at(name, shapes[name].read, value[name])
        return {n: _at(n, shapes[n].read, part) for n, part in value.items() if n in shapes}

    known[kind] = Shape(write, read, ignored=lambda value: value.keys() - shapes)
    shapes.update({name: _shape(hint, known) for name, hint in _hints(kind).items()})
    # The class itself cannot see NotRequired in an annotation that is still a string.
    for name, hint in typing.get_type_hints(kind, include_extras=True).items():
        if typing.get_origin(hint) is typing.NotRequired:
            required.discard(name)
    return known[kind]


def _tags_of(kind: type) -> set[str]:
    """Return a class's Literal fields.

    They are checked first. Otherwise each member of a union would convert all of a tree's branches
    before it finds that it does not fit, which takes exponential time.
    """
    return {n for n, hint in _hints(kind).items() if typing.get_origin(hint) is typing.Literal}


def _union(parts: Sequence[Any], shapes: list[Shape]) -> Shape:
    def first(works: list[Callable[[Any], Any]], value: Any) -> tuple[int, Any]:
        faults = []
        for index, work in enumerate(works):
            try:
                return index, work(value)
            except ValueError as error:
                faults.append(str(error))
        if works is decoders and type(value) is dict and len(value) == 1:
            for index, tag in enumerate(tags):
                if tag in value:
                    return index, decoders[index](value[tag])
        raise ValueError(", and ".join(faults))

    encoders, decoders = [shape.write for shape in shapes], [shape.read for shape in shapes]
    tags = [f"${getattr(part, '__name__', '')}" for part in parts]

    def write(value: Any) -> Any:
        index, written = first(encoders, value)
        if isinstance(value, str) and type(value) in parts[index + 1 :]:
            # An earlier member, str, has accepted an enum's member. Use the enum's own shape.
            index = parts.index(type(value))
            written = encoders[index](value)
        if not index or first(decoders, written)[0] == index:
            return written
        if type(written) is str and first(decoders, tagged := {tags[index]: written})[0] == index:
            return tagged
        raise ValueError(
            f"{value!r:.60} would come back as another type: tell classes apart by a Literal "
            "field, or put its type first in the union, with a new name or version if values "
            "are already stored"
        )

    def read(value: Any) -> Any:
        index, found = first(decoders, value)
        ignored = shapes[index].ignored
        if ignored is None or not (lost := ignored(value)):
            return found
        # The first class that fits has ignored some names. It may have lost a field since, and now
        # fit a value that a later member of the union wrote. So look for a better fit.
        rival = None
        for tag, shape in zip(tags[index + 1 :], shapes[index + 1 :], strict=True):
            if shape.ignored is not None:
                # An exception means that the value does not fit this member.
                with suppress(ValueError, TypeError, AttributeError):
                    if (rest := shape.ignored(value)) < lost:
                        other, rival = shape.read(value), tag
                        if not rest:
                            return other
        if rival is not None:
            raise ValueError(
                f"it fits both {tags[index][1:]} and {rival[1:]}, and has a field that neither "
                "class declares: add that field to its class again"
            )
        return found

    return Shape(write, read)


def _optional(union: Shape, item: Shape) -> Shape:
    """Return the Shape of `X | None`, given that of the union and that of X."""

    def read_column(column: list[Any]) -> list[Any]:
        present = [value for value in column if value is not None]
        found = item.read_all(present)
        # JSON's null may stand for an enum's member whose value is None.
        nothing = union.read(None)
        if found is present and nothing is None:
            return column
        rest = iter(found)
        return [nothing if value is None else next(rest) for value in column]

    return union._replace(read_column=read_column, ignored=item.ignored)


def _record(kind: Any, known: _Known) -> Shape:
    """Return the Shape of a dataclass or a named tuple."""
    shapes: dict[str, Shape] = {}
    if is_named_tuple(kind):
        fields = list(kind._fields)
    else:
        fields = [field.name for field in dataclasses.fields(kind) if field.init]
    state: dict[str, Shape] = {}
    replaceable = [] if is_named_tuple(kind) or not runs_own_code(kind) else fields
    restored = [n for n in (*replaceable, *state_fields(kind)) if n not in fields_with_setter(kind)]
    is_container = issubclass(kind, Sized) and has_built_in_base(kind)
    is_number = issubclass(kind, Number) and has_built_in_base(kind)

    def write(value: Any) -> dict[str, Any]:
        if type(value) is not kind:
            _check_redefined(value, kind, fields)
        written = {n: _at(n, shape.write, getattr(value, n)) for n, shape in shapes.items()}
        for name, shape in state.items():
            # Leave out a field that is unset or cannot be written. __init__() may create it, and
            # otherwise the caller's comparison refuses the value.
            with suppress(AttributeError, TypeError, ValueError):
                json.dumps(item := shape.write(getattr(value, name)), allow_nan=False)
                written[name] = item
        if not known.is_read_back and other_attributes(value, fields):
            # No code runs at a read, so the new object has only the attributes of its class.
            check_unread(value, kind)
        if is_container and len(value) > len(read(through_json(written))):
            raise ValueError(f"{kind.__name__}'s items would be lost: keep them in a field")
        if is_number and complex(value) != complex(read(through_json(written))):
            raise ValueError(
                f"the value of {kind.__name__} as a number would be lost: keep it in a field"
            )
        return written

    def read(value: Any) -> Any:
        found = instance(value, dict)
        later = state and {n: _at(n, state[n].read, found[n]) for n in state if n in found}
        given = {n: _at(n, shapes[n].read, found[n]) for n in tags_first if n in found}
        try:
            made = kind(**given)
        except TypeError as error:  # a field is missing and has no default
            raise ValueError(str(error)) from None
        for name in restored:
            stored = given.get(name, later.get(name, MISSING))
            if stored is not MISSING and getattr(made, name, MISSING) is not stored:
                _restore(made, name, stored, shapes.get(name) or state[name])
        return made

    def read_column(column: list[Any]) -> list[Any] | None:
        if not column or not is_positional or if_all(dict, column) is None:
            return None
        try:
            given = [[value[name] for value in column] for name in shapes]
        except KeyError:
            # A field is missing. Fall back to read(), which gives the field its default.
            return None
        return create(given)

    def load_column(texts: list[bytes]) -> list[Any] | None:
        given = member_columns(texts, names) if is_positional else None
        return None if given is None else create(given)

    def create(given: list[list[Any]]) -> list[Any]:
        return list(map(kind, *map(Shape.read_all, shapes.values(), given)))

    tags_first = sorted(fields, key=_tags_of(kind).__contains__, reverse=True)
    names = [name.encode() for name in fields]
    # The fast paths pass the fields by position, and restore none.
    is_positional = not restored and _takes_by_position(kind, fields)
    known[kind] = shape = Shape(
        write,
        read,
        read_column,
        load_column,
        ignored=lambda value: value.keys() - fields - {*state},
    )
    hints = _record_hints(kind)
    shapes.update({name: _shape(hints.get(name, Any), known) for name in fields})
    for name in state_fields(kind):
        # Build on a copy, because a failure leaves incomplete Shapes behind.
        with suppress(InvalidType):
            state[name] = _shape(hints[name], copy(known))
    return shape


def _restore(made: object, name: str, stored: object, shape: Shape) -> None:
    """Assign a stored field, unless the class has only converted it, as from a list to a tuple."""
    with suppress(AttributeError, TypeError, ValueError):
        if through_json(shape.write(getattr(made, name))) == through_json(shape.write(stored)):
            return
    object.__setattr__(made, name, stored)


def _takes_by_position(kind: type, fields: list[str]) -> bool:
    parameters = signature_of(kind).parameters.values()
    places = [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
    return bool(fields) and places == fields and not has_built_in_base(kind)


def _record_hints(kind: type) -> dict[str, Any]:
    hints = _hints(kind)
    for name, hint in hints.items():
        if isinstance(hint, dataclasses.InitVar) and not hasattr(kind, name):
            raise NoShape(
                f"no codec for {kind!r}: its InitVar {name} must have a default, because it is "
                "not stored"
            )
    return hints


def _hints(kind: type) -> dict[str, Any]:
    try:
        hints = typing.get_type_hints(kind)
    except NameError as error:
        raise InvalidType(
            f"{kind.__name__}: {error}; its field types must be global names"
        ) from error
    return {name: with_newest(unaliased(hint)) for name, hint in hints.items()}


def _check_redefined(value: object, kind: type, fields: list[str]) -> None:
    """Raise ValueError unless the value's class is another version of `kind`, with its fields."""
    if newest(type(value)) is not newest(kind):
        raise wrong_type(value, kind)
    for name in fields:
        if not hasattr(value, name):
            raise ValueError(f"it has no {name}")
    if lost := lost_fields(type(value), kind):
        raise ValueError(f"its {min(lost)} would be lost")
