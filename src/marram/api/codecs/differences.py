"""Finds every difference between a value and the result of encoding and decoding it.

A *part* is the value itself, or one of its fields, items or keys, at any depth. The two values are
compared part by part, because a class's own == may skip some fields. Two scalars count as the same
if they are equal, are times of the same instant, or are numbers with the same digits. Private
attributes, and fields that are excluded on purpose, are not compared.

Not here: which differences are acceptable (checks.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import MISSING
from datetime import date, datetime, time, timedelta
from enum import Enum
from numbers import Number
from typing import Any, Final, NamedTuple

from marram.api.codecs.declared import other_attributes, stored_fields, unread_fields
from marram.foundation.env.alarms import ignoring, is_alarm

SEQUENCES: Final = (list, tuple, deque, set, frozenset)
CONTAINERS: Final = (Mapping, *SEQUENCES)
KEY: Final = object()
"""The Part.place of a part that is a key of a mapping."""

SCALARS: Final = frozenset((bool, bytes, float, int, str, type(None)))
# Values of these classes have no parts, so they are unchanged if they are equal and of one class.
_TIMES: Final = frozenset((date, datetime, time, timedelta))


class Part(NamedTuple):
    """One part of a value, before and after the round trip.

    `given` is the part that was written. `found` is the part that was read back, or MISSING if it
    was lost. `whole` is the Part that contains this one, or None for the value itself, and `place`
    is the field's name, the key or the index in that container. `is_unread` is true for an
    attribute that __init__() does not take.
    """

    given: Any
    found: Any
    place: object = None
    whole: Part | None = None
    is_unread: bool = False

    @property
    def path(self) -> str:
        """The part's name in a message, such as Order.lines.0."""
        if self.whole is None:
            return type(self.given).__name__
        return f"{self.whole.path}.{'keys()' if self.place is KEY else self.place}"


def differences(part: Part) -> Iterator[Part]:
    """Yield the parts whose value, class or size has changed in the round trip."""
    given, found, kind = part.given, part.found, type(part.given)
    if _is_flat_and_equal(given, found):
        return
    fields = fields_of(given)
    if (pairs := _pairs(given, fields, found)) is None:
        if not _is_kept(given, found):
            yield part
        return
    if kind is not type(found) and ((fields and fields_of(found)) or not are_equal(given, found)):
        yield part
    for place, item, other in pairs:
        # HOT: most fields are decided here, without a Part or a generator.
        if type(item) in SCALARS and type(item) is type(other) and item == other:
            continue
        if not _is_flat_and_equal(item, other):
            yield from differences(Part(item, other, place, part))
    if fields is not None:
        yield from unread_differences(part)
    if kind is type(found) and isinstance(given, CONTAINERS) and len(given) != len(found):
        yield part


def _is_flat_and_equal(given: Any, found: Any) -> bool:
    """Return whether a time, or a sequence of scalars, is unchanged; False for other values."""
    kind = type(given)
    if kind in _TIMES:
        return kind is type(found) and are_equal(given, found)
    return kind in SEQUENCES and SCALARS.issuperset(map(type, given)) and are_equal(given, found)


def unread_differences(part: Part) -> Iterator[Part]:
    """Yield the attributes that have changed, among those that __init__() does not take.

    An attribute without its own ==, such as a lock, is not data, so it only has to exist.
    Attributes are not compared part by part, because they may refer back to the object that
    contains them.
    """
    kind: type = type(part.given)
    unread = unread_fields(kind) if isinstance(part.found, kind) else ()
    for name in (*unread, *other_attributes(part.given, stored_fields(kind) or ())):
        given, found = getattr(part.given, name, MISSING), getattr(part.found, name, MISSING)
        equals: object = type(given).__eq__
        is_data = name in unread or found is MISSING or equals is not object.__eq__
        if is_data and not are_equal(given, found) and _content(given) != _content(found):
            yield Part(given, found, name, part, is_unread=True)


def fields_of(value: object) -> dict[str, Any] | None:
    """Return the stored fields of a model, struct, dataclass or named tuple; else None."""
    kind: type = type(value)
    if (names := stored_fields(kind)) is None:
        return None
    extras = getattr(value, "__pydantic_extra__", None) or {}
    # An extra attribute of pydantic may have the same name as a field that has an alias. The JSON
    # then has that name twice, and the field's value must win here.
    return extras | {name: getattr(value, name, None) for name in names}


def nested_parts(value: object) -> dict[int, object]:
    """Return a value and all its nested items and fields, except scalars, keyed by their id()."""
    found, pending = {id(value): value}, [value]
    for part in pending:
        if isinstance(part, dict):
            items: Iterable[object] = part.values()
        elif isinstance(part, SEQUENCES):
            items = part
        else:
            # Don't follow the attributes of a class or a function: they reach the whole program.
            attributes = {} if callable(part) else getattr(part, "__dict__", {})
            items = {**attributes, **(fields_of(part) or {})}.values()
        for item in items:
            if type(item) not in SCALARS and id(item) not in found:
                found[id(item)] = item
                pending.append(item)
    return found


_Pairs = Iterable[tuple[object, object, object]]


def _pairs(given: Any, fields: dict[str, Any] | None, found: Any) -> _Pairs | None:
    """Return (place, given part, found part) for each part; None to compare the whole values."""
    found_fields = fields_of(found)
    if found_fields is not None and fields is not None:
        return _by_name(fields, found_fields)
    # A root model is written as the JSON of its root alone.
    if fields and getattr(given, "__pydantic_root_model__", False):
        return [("root", given.root, found)]
    if found_fields is not None and isinstance(given, Mapping):
        return _by_name(given, _by_stored_name(found, found_fields))
    if isinstance(given, SEQUENCES) and isinstance(found, SEQUENCES):
        return _of_sets(given, found) if isinstance(found, Set) else _by_index(given, found)
    if not isinstance(found, Mapping) or not (fields or isinstance(given, Mapping)):
        return None
    items = fields or given
    # If the sizes are equal but the keys differ, JSON has converted the keys, as from 1 to "1".
    if len(items) == len(found) and items.keys() != found.keys():
        keys = [pair for pair in zip(items, found, strict=True) if pair[0] not in found]
        renamed = {**found, **{key: found[other] for key, other in keys}}
        return [*((KEY, *pair) for pair in keys if not fields), *_by_name(items, renamed)]
    # A class may leave fields out of its JSON, so compare only the fields that were written.
    return [pair for pair in _by_name(items, found) if not fields or pair[0] in found]


def _by_name(given: Mapping[Any, object], found: Mapping[Any, object]) -> _Pairs:
    return [(name, item, found.get(name, MISSING)) for name, item in given.items()]


def _by_index(given: Iterable[object], found: Iterable[object]) -> _Pairs:
    others = iter(found)
    return ((index, item, next(others, MISSING)) for index, item in enumerate(given))


def _of_sets(given: Collection[object], found: Set[object]) -> _Pairs:
    """Pair the equal items of two sets. Pair the remaining items after sorting them by str()."""
    equals, items = {item: item for item in found}, set()
    # The given items may be unhashable, as in a list of lists for a set of tuples.
    with suppress(TypeError):
        items = set(given)
    same = [(0, item, equals.pop(item)) for item in items if item in equals]
    return [*same, *_by_index(sorted(items - found, key=str), sorted(equals, key=str))]


def _by_stored_name(value: Any, fields: dict[str, Any]) -> dict[str, Any]:
    """Return an object's fields under the names that they have in JSON, and a struct's tag."""
    if not hasattr(value, "__struct_config__"):
        return fields
    config = value.__struct_config__
    renamed = zip(value.__struct_encode_fields__, fields.values(), strict=True)
    return {config.tag_field: config.tag, **dict(renamed)}


def are_equal(one: object, other: object) -> bool:
    """Return one == other; False if that raises."""
    # == on arrays and tensors has no truth value, and each library raises its own exception.
    # HOT: ignoring() would take ten times as long as most comparisons.
    try:
        return bool(one == other)
    except Exception as error:
        if is_alarm(error):
            raise
        return False


def _content(value: Any) -> object:
    """Return bytes to compare in place of a value for which == fails, such as an array or NaN."""
    return value.tobytes() if hasattr(value, "tobytes") else ascii(str(value)).encode()


def _is_kept(given: Any, found: Any) -> bool:
    """Return whether a value that is not compared part by part has survived the round trip.

    It has if the values are equal, are times of the same instant, are numbers with the same digits,
    or have the same state for pickle.
    """
    if are_equal(given, found):
        return type(given) is type(found) or not all(isinstance(e, Enum) for e in (given, found))
    # Values whose comparison raises an exception count as different.
    with ignoring(Exception):
        # Subtract times, because == fails in the hour that repeats when summer time ends.
        if isinstance(given, datetime):
            return not given - found
        if isinstance(given, Number):
            return isinstance(found, Number) and str(given) == str(found)
        # Compare arrays by their bytes, because their state for pickle includes the memory layout.
        if hasattr(given, "tobytes"):
            return _content(given) == _content(found)
        if type(given) is type(found) and type(given) not in SCALARS:
            return not any(differences(Part(given.__reduce_ex__(4), found.__reduce_ex__(4))))
    return False
