"""Checks that a value's encoding has lost no data, so that such a write can be refused.

A value need not come back equal. A tuple may become a list, and a field may be excluded on purpose.
These are losses, and raise ValueError:

* two keys of a dict that become one, such as 7 and "7" in JSON
* bytes that the codec itself cannot read
* a secret of pydantic that was written as stars
* NaN or infinity that was written as null
* a field of a subclass that the declared class does not have
* a key of a dict that its TypedDict, or a class of msgspec, has no field for
* a member of a union that is read as another member, and is then unequal
* an enum's member or a named tuple of another class, whose values would get other names
* a time or the like that stays a string, or a model that stays a dict, because nothing validates it
  (SQLModel's tables)
* a string in a field of bytes, or the reverse, which msgspec takes for base 64
* a time, a number or another value of the standard library that pydantic or msgspec does not read
  back equal, such as a regular expression with flags. The program's own serializers may change it
* a field that is read from another field, whose name is its alias
* a field that its class changes again at each read, in __post_init__(), a setter or a validator

A dataclass's field with init=False is not read back, nor is an attribute that is no field. If one
would change, that is only a warning: it may be a cache or a client, as in programs that work.

Not here: what shapes.py and plain.py check while they encode.
Threading: pure functions.
"""

from __future__ import annotations

import dataclasses
import json
import re
import sys
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from datetime import datetime
from enum import Enum
from itertools import chain
from math import isfinite
from numbers import Number
from types import FunctionType
from typing import Any, Final, NamedTuple

from marram.api.codecs.codec import Codec
from marram.api.codecs.declared import fields_with_setter, is_named_tuple, other_attributes
from marram.api.codecs.expected import Expected
from marram.api.recipes.warning import warn_once

_CONVERTED_NAME: Final = re.compile(r'"(?:[-0-9][-+.e0-9]*|true|false|null)":')
"""Finds the names that the json module makes of keys that are not strings."""
_STARS: Final = "**********"
_SCALARS: Final = frozenset((bool, bytes, float, int, str, type(None)))
_SEQUENCES: Final = (list, tuple, deque, set, frozenset)  # a set in an untyped field becomes a list
_CONTAINERS: Final = (Mapping, *_SEQUENCES)
_GENERATED: Final = ("__create_fn__.", "<lambda>")
"""How the names of the code begin that dataclass() and namedtuple() generate."""
_RUNS_AGAIN: Final = (
    "because each read runs __post_init__(), __init__(), setters and validators again. Move that "
    "code to a function that creates the object"
)


class Changed(ValueError):
    """A part would come back changed. The caller adds which format would keep it."""


class Model(NamedTuple):
    """A type that pydantic or msgspec writes.

    round_trip: writes and reads one part as the given class, without the program's serializers.
    declared: the classes that the type names. Their objects must keep their class.
    """

    kind: object
    codec: Codec[Any]
    round_trip: Callable[[object, type], object]
    declared: Container[type] = ()


def check_json(text: str) -> None:
    """Check what the json module has written."""
    if _CONVERTED_NAME.search(text):  # HOT: for a small dict, a third of the time of a walk
        _check_names(text)


def check_msgpack(
    data: bytes, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]
) -> None:
    """Check MessagePack, in which a key such as a UUID or a date becomes a string."""
    if len(encode(_read_back(data, decode))) < len(data):
        raise ValueError("two keys of a dict would become the same string: use keys of one type")


def check_model(value: Any, data: bytes, model: Model) -> Any:
    """Check the JSON that pydantic or msgspec has written for a value; return what it reads as."""
    found = _read_back(data, model.codec.decode)
    if not are_same(value, found):
        _check_names(data.decode())
        for loss in _losses(value, found, model, Expected([model.kind])):
            raise Changed(loss)
        _check_changes(value, data, found, model.codec)
    return found


def check_unchanged(value: Any, data: bytes, codec: Codec[Any]) -> None:
    """Check that the classes in a value do not change it when `data` is read."""
    try:
        found = codec.decode(data)
    except (ValueError, TypeError, LookupError, AttributeError) as error:
        raise Changed(f"what would be stored could not be read ({error}), {_RUNS_AGAIN}") from error
    if not are_same(value, found):
        _check_changes(value, data, found, codec)


def runs_own_code(kind: type) -> bool:
    """Return whether making an object of a dataclass or named tuple runs code of the program."""
    if issubclass(kind, Enum):  # its members exist already
        return False
    methods = [getattr(kind, name) for name in ("__new__", "__init__", "__setattr__")]
    names = [each.__code__.co_qualname for each in methods if type(each) is FunctionType]
    return _has_hooks(kind) or not all(each.startswith(_GENERATED) for each in names)


def changes(given: Any, found: Any, path: str = "", *, converts: bool = True) -> Iterator[str]:
    """Yield the paths of the parts that have other values in `found`.

    converts: take a part that has another type for one of the format's conversions, unless one is
    None, or a scalar has become a container.
    """
    if are_same(given, found):
        return
    if not converts and type(given) is not type(found):
        yield path or "the value"
    elif _fields_of(given) is not None or isinstance(given, _CONTAINERS):
        if _has_other_items(given, found):
            yield path or "the value"
        skipped = _fields_without_init(given)
        for place, part, found_part in () if isinstance(given, Set) else _parts(given, found):
            if place not in skipped and found_part is not dataclasses.MISSING:
                part_path = f"{path or type(given).__name__}.{place}"
                yield from changes(part, found_part, part_path, converts=converts)
    elif _is_other_value(given, found):
        yield path or "the value"


def nested_parts(value: object) -> dict[int, object]:
    """Return a value and its items and fields at any depth, except scalars, by their id()."""
    found, pending = {id(value): value}, [value]
    for part in pending:
        if isinstance(part, dict):
            items: Iterable[object] = part.values()
        elif isinstance(part, _SEQUENCES):
            items = part
        else:  # the attributes of a class or a function lead to the whole program
            attributes = {} if callable(part) else getattr(part, "__dict__", {})
            items = (_fields_of(part) or attributes).values()
        for item in items:
            if type(item) not in _SCALARS and id(item) not in found:
                found[id(item)] = item
                pending.append(item)
    return found


def changed_by_its_class(path: str) -> str:
    """Return the message for one of changes()."""
    return f"{path} would come back changed, {_RUNS_AGAIN}"


def check_keys(given: Any, found: Any, path: str = "") -> None:
    """Check that no dict has lost a key, as it does if msgspec converts it to a class."""
    if not _are_equal(given, found):
        for place, part, found_part in _parts(given, found):
            if found_part is dataclasses.MISSING:
                raise ValueError(
                    f"{path}{type(found).__name__} has no field {place!r}: add it, or drop the key"
                )
            check_keys(part, found_part, f"{path}{place}: ")


def unread_fields(kind: Any) -> list[str]:
    """Return the fields that are part of a dataclass's value, but that __init__() does not take."""
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    return [field.name for field in fields if field.compare and not field.init]


def check_unread_fields(given: Any, found: Any) -> None:
    """Warn of each of unread_fields() that would change, if `given` comes back as `found`."""
    for name in unread_fields(type(given)):
        if not _are_equal(getattr(given, name, None), getattr(found, name, None)):
            warn_once(
                f"{type(given).__qualname__}.{name} may come back with another value, because a "
                "field with init=False is not read from the store. Let __init__() take it, or "
                "declare it with compare=False if it need not be stored"
            )


def check_attributes(given: object, found: object) -> None:
    """Like check_unread_fields(), for other_attributes(). One without ==, as a lock, is no data."""
    for name in other_attributes(given, _fields_of(given) or ()):
        item = getattr(given, name)
        equals: object = type(item).__eq__
        kept = getattr(found, name, dataclasses.MISSING)
        is_data = equals is not object.__eq__
        if is_data and not _are_equal(item, kept) and _content(item) != _content(kept):
            warn_once(
                f"{type(given).__qualname__}.{name} is not a field, so it is not stored. Declare "
                "it as one, or begin its name with _ if it need not be stored"
            )


def _has_hooks(kind: type) -> bool:
    if not getattr(getattr(kind, "__dataclass_params__", None), "init", True):
        return True  # the __init__() that it inherits may not take its fields
    return hasattr(kind, "__post_init__") or bool(fields_with_setter(kind))


def _read_back(data: bytes, decode: Callable[[bytes], Any]) -> Any:
    try:
        return decode(data)
    except (ValueError, TypeError, LookupError) as error:
        raise ValueError(f"what would be stored could not be read: {error}") from error


def _check_changes(value: Any, data: bytes, found: Any, codec: Codec[Any]) -> None:
    again = found
    with suppress(TypeError, ValueError, LookupError, AttributeError):
        if (rewritten := codec.encode(found)) == data:  # only the format has converted something
            return
        again = codec.decode(rewritten)  # the format converts nothing a second time
    # There may be none: a set may have another order.
    for path in chain(changes(value, found), changes(found, again, converts=False)):
        raise Changed(changed_by_its_class(path))


def _fields_without_init(value: Any) -> list[object]:
    fields = dataclasses.fields(value) if dataclasses.is_dataclass(value) else ()
    return [field.name for field in fields if not field.init]


def _has_other_items(given: Any, found: Any) -> bool:
    """Return whether a container has another size or other keys, or has become None."""
    if not (isinstance(given, _CONTAINERS) and isinstance(found, _CONTAINERS)):
        return found is None
    if isinstance(given, Set) and isinstance(found, Set):
        return sorted(map(_content, given - found)) != sorted(map(_content, found - given))
    if isinstance(given, Mapping) and isinstance(found, Mapping) and given.keys() != found.keys():
        return any(changes([*given], [*found]))
    return len(given) != len(found)


def _is_other_value(given: Any, found: Any) -> bool:
    are_numbers = isinstance(given, Number) and isinstance(found, Number)
    if are_numbers or type(given) is type(found):
        return not _are_equal(given, found) and _content(given) != _content(found)
    is_wrapped = type(given) in _SCALARS and isinstance(found, _CONTAINERS)
    return is_wrapped or given is None or found is None


def _content(value: Any) -> str:
    """Compare what == cannot: arrays, NaN, and a time in the hour that its zone repeats."""
    return str(value.tobytes() if hasattr(value, "tobytes") else value)


def _check_object(members: list[tuple[str, Any]]) -> None:
    if len(dict(members)) < len(members):
        ((name, _),) = Counter(name for name, _ in members).most_common(1)
        raise ValueError(
            f'two keys of a dict would both become "{name}", because the keys of JSON are strings: '
            'use str for keys, or the format "plain"'
        )


_check_names: Final = json.JSONDecoder(object_pairs_hook=_check_object).decode


def _are_equal(one: Any, other: Any) -> bool:
    with suppress(Exception):  # arrays and tensors have no truth value, and each its own error
        return bool(one == other)
    return False


def are_same(one: Any, other: Any) -> bool:
    """Compare field by field, because a class's own == may skip some. False: they may differ."""
    kind = type(one)
    if kind is not type(other):
        return False
    if kind in _SCALARS:
        return bool(one == other)
    if kind is dict:
        return are_same([*one, *one.values()], [*other, *other.values()])
    if kind in (list, tuple, set, frozenset) and _SCALARS.issuperset(map(type, one)):
        return bool(one == other)
    if kind in (list, tuple):
        return len(one) == len(other) and all(map(are_same, one, other))
    if (fields := _fields_of(one)) is not None:
        return are_same(fields, _fields_of(other)) and all(
            # With ==, because an attribute may lead back to the object that contains this one.
            _are_equal(getattr(one, name), getattr(other, name, dataclasses.MISSING))
            for name in other_attributes(one, fields)
        )
    return not isinstance(one, _CONTAINERS) and _are_equal(one, other)


def _losses(given: Any, found: Any, model: Model, expected: Expected) -> Iterator[str]:
    """Describe what `given` has lost, if it comes back as `found`."""
    if are_same(given, found):
        return
    if loss := _loss_of_whole(given, found, model, expected):
        yield loss
    elif isinstance(given, Set) and isinstance(found, Set):
        equals, of_item = {item: item for item in found}, expected.of_part(given, None)
        for item in filter(equals.__contains__, given):
            yield from _losses(item, equals[item], model, of_item)
        changed = found - given or {None}
        for item in given - found:
            if all(any(_losses(item, other, model, of_item)) for other in changed):
                yield from _losses(item, next(iter(changed)), model, of_item)
    else:
        if type(given) is type(found):
            check_unread_fields(given, found)
        if _fields_of(given) is not None or is_named_tuple(type(given)):
            check_attributes(given, found)
        if isinstance(given, Mapping) and isinstance(found, Mapping) and len(given) == len(found):
            for key, found_key in zip(given, found, strict=True):
                if key not in found:
                    yield from _losses(key, found_key, model, expected.of_keys())
        for place, part, found_part in _parts(given, found):
            if _is_read_from_another(given, place) and not _are_equal(part, found_part):
                yield f"{place} has an alias that is another field's name: rename that field"
            elif found_part is not dataclasses.MISSING:
                if not are_same(part, found_part):  # spares most parts the look at their types
                    losses = _losses(part, found_part, model, expected.of_part(given, place))
                    yield from (f"{place}: {loss}" for loss in losses)
            elif lacking := expected.typed_dict_without(place):
                yield f"{lacking.__name__} has no key {place!r}: add it, or drop the key"
            elif not isinstance(given, Mapping):  # a serializer may leave out a key on purpose
                yield (
                    f"{type(given).__name__} would come back as {type(found).__name__}, without "
                    f"{place}: declare the subclass, for example in a union"
                )


def _loss_of_whole(given: Any, found: Any, model: Model, expected: Expected) -> str:
    """Describe a loss that does not lie in one of the parts of `given`; "" if there is none."""
    change = f"{type(given).__name__} would come back as {type(found).__name__}"
    are_declared = type(given) in model.declared and type(found) in model.declared
    if are_declared and type(given) is not type(found):
        return f"{change}: name both in a union, and tell them apart by a Literal field"
    names = zip(_names_in(given), _names_in(found), strict=False)
    if type(given) is not type(found) and any(name != other for name, other in names):
        return f"{given!r:.100} would come back as {found!r:.100}: give the declared class"
    if _are_equal(given, found):
        return ""
    if isinstance(given, float) and found is None and not isfinite(given):
        return f"{given} would come back as None, because JSON has only finite numbers: use None"
    if hasattr(given, "get_secret_value") and _is_masked(given, found):
        return (
            "a secret would be stored as stars: reveal it in a field_serializer, or exclude "
            "the field"
        )
    was, becomes = expected.classes_of(given), expected.classes_of(found)
    if becomes and not was and {type(given), type(found)} == {str, bytes}:
        return f"{change}, through base 64: give the type that the field declares"
    if was and becomes and was != becomes and (found is not None or _is_null(given)):
        return f"{change}, because JSON does not tell these members of a union apart: declare one"
    if was and not becomes and _is_left_as_json(given, found):
        return f"{change}, because its field is not validated: use a model that validates it"
    kind = type(found)
    is_alike = (was & becomes) - {object} or isinstance(given, Number if kind is float else kind)
    is_checked = is_alike and _is_standard(found) and _survives(found, kind, model)
    if is_checked and not _survives(given, kind, model):
        return f"{given!r:.100} would come back as {found!r:.100}: convert it first"
    return ""


def _is_null(value: object) -> bool:
    """Return whether an enum's member or a root model is null in JSON, without any serializer."""
    return getattr(value, "value" if isinstance(value, Enum) else "root", value) is None


def _is_left_as_json(given: object, found: object) -> bool:
    """Return whether `found` is only the JSON of `given`. For an enum, a model may ask for that."""
    if type(found) is dict:
        return _fields_of(given) is not None
    return type(found) is str and _is_standard(given)


def _names_in(value: object) -> Iterable[str]:
    """Return the names that JSON leaves out: of an enum's member, or of a named tuple's fields."""
    if isinstance(value, Enum):
        return [value.name]
    return getattr(value, "_fields", ()) if isinstance(value, tuple) else ()


def _is_standard(value: object) -> bool:
    """Return whether a value is of the standard library, and has no parts."""
    package = type(value).__module__.partition(".")[0]
    has_parts = isinstance(value, _CONTAINERS) or _fields_of(value) is not None
    return package in sys.stdlib_module_names and not has_parts


def _survives(value: object, kind: type, model: Model) -> bool:
    """Return whether the library keeps a value when no code of the program takes part."""
    try:
        return _is_kept(value, model.round_trip(value, kind))
    except (ValueError, TypeError, RuntimeError):  # the last is pydantic's for an unknown class
        return False


def _is_kept(given: Any, found: Any) -> bool:
    """Return whether two values are equal, or the same instant, or numbers with the same digits."""
    if isinstance(given, datetime) and isinstance(found, datetime):  # == fails in a repeated hour
        return (given.utcoffset() is None) == (found.utcoffset() is None) and not given - found
    are_numbers = isinstance(given, Number) and isinstance(found, Number)
    return _are_equal(given, found) or (are_numbers and str(given) == str(found))


def _is_masked(secret: Any, found: Any) -> bool:
    shown = found.get_secret_value() if hasattr(found, "get_secret_value") else found
    masks = [_STARS.encode()] if isinstance(shown, bytes) else [_STARS, str(secret)]
    return isinstance(shown, str | bytes) and shown in masks and shown != secret.get_secret_value()


def _is_read_from_another(model: Any, name: object) -> bool:
    """Return whether a field's alias names another field. Reading prefers the alias."""
    fields = getattr(type(model), "__pydantic_fields__", {})
    alias = fields[name].validation_alias if name in fields else None
    first = getattr(alias, "choices", [alias])[0]
    return isinstance(first, str) and first != name and first in fields


def _parts(given: Any, found: Any) -> Iterator[tuple[object, Any, Any]]:
    """Yield the corresponding parts, after their name or index. A lost field is MISSING."""
    fields, found_fields = _fields_of(given), _fields_of(found)
    if fields is not None and found_fields is not None:
        for name in fields:
            if name in found_fields or type(given) is not type(found):
                yield name, fields[name], found_fields.get(name, dataclasses.MISSING)
    elif isinstance(given, Mapping) and found_fields is not None:
        members = _by_stored_name(found, found_fields)
        for key, item in given.items():
            yield key, item, members.get(key, dataclasses.MISSING)
    elif isinstance(found, Mapping):
        items = given if isinstance(given, Mapping) else fields or {}
        in_order = dict(zip(items, found.values(), strict=True)) if len(items) == len(found) else {}
        for key, item in items.items():
            if key in found:
                yield key, item, found[key]
            elif key in in_order:  # the key has become a string
                yield key, item, in_order[key]
            elif items is given and found.keys() < given.keys():
                yield key, item, dataclasses.MISSING  # a TypedDict
    elif (
        isinstance(given, _SEQUENCES) and isinstance(found, _SEQUENCES) and len(given) == len(found)
    ):
        yield from zip(range(len(given)), given, found, strict=True)


def _by_stored_name(value: Any, fields: dict[str, Any]) -> dict[str, Any]:
    """Return an object's fields under the names that they have in JSON, and a struct's tag."""
    if not hasattr(value, "__struct_config__"):
        return fields
    config = value.__struct_config__
    renamed = zip(value.__struct_encode_fields__, fields.values(), strict=True)
    return {config.tag_field: config.tag, **dict(renamed)}


def _fields_of(value: Any) -> dict[str, Any] | None:
    """Return the fields of a model, struct or dataclass that are to be stored; else None."""
    kind = type(value)
    if hasattr(kind, "__pydantic_fields__"):
        names = [name for name, field in kind.__pydantic_fields__.items() if not field.exclude]
    elif hasattr(kind, "__struct_fields__"):
        names = kind.__struct_fields__
    elif hasattr(kind, "__attrs_attrs__"):  # msgspec writes the classes of attrs, too
        names = [field.name for field in kind.__attrs_attrs__]
    elif dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    else:
        return None
    extras = getattr(value, "__pydantic_extra__", None) or {}
    # An extra may have the name of a field that has an alias. JSON then has that name twice.
    return extras | {name: getattr(value, name, None) for name in names}
