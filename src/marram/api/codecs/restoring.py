"""Restores the stored fields that pydantic or msgspec has let a class replace while decoding.

Rule stored-fields-win: an object has the fields that were stored, whatever its __post_init__()
assigns to them. Otherwise a date of creation would become the date of each read. pydantic also
ignores a dataclass's stored fields with init=False.

Validators are how a model reads its data, so a class that has some is left as it was decoded. The
exception is a day that the class may take from the clock. The check of a write refuses a time that
changes at each read, but a day changes only after that check.

Not here: the same rule for marram's own decoders (shapes.py, plain_classes.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Set
from dataclasses import MISSING, fields, is_dataclass
from datetime import date
from functools import lru_cache, partial
from importlib import import_module
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin

from marram.api.codecs.declared import (
    classes_named,
    field_types,
    fields_with_setter,
    initializer_of,
    is_model,
    names_clock,
    state_fields,
    stored_fields,
)
from marram.api.codecs.places import has_place, parts_of, places_of
from marram.foundation.env.alarms import ignoring
from marram.foundation.native.json_text import loads

_DECORATORS: Final = (
    "field_validators",
    "field_serializers",
    "model_validators",
    "model_serializers",
)


class Library(NamedTuple):
    """How pydantic or msgspec reads and writes the JSON of one type, without any checks."""

    load: Callable[[bytes], Any]
    dump: Callable[..., bytes]


def restoring(kind: object, library_of: Callable[[Any], Library]) -> Library:
    """Return library_of(kind), with a load() that restores the stored fields if that is needed."""

    def decode(library: Library, data: bytes) -> Any:
        value = library.load(data)
        written = b"null"
        # The library refuses to write an object that has an unset field.
        with ignoring(Exception):
            written = written if is_mixed else library.dump(value)
        # HOT: if the value is written as it was stored, nothing has been replaced.
        if written != data:
            restore(value, loads(written), loads(data))
        return value

    def restore(value: object, written: Any, stored: Any) -> None:
        # The JSON of a root model is that of its only field.
        if getattr(type(value), "__pydantic_root_model__", False):
            written, stored = {"root": written}, {"root": stored}
        # The items of a set must not change, because their hashes would.
        if isinstance(value, Set):
            return
        value_kind: type = type(value)
        parts, types = parts_of(value), _replaceable_fields(value_kind)
        for name, place in places_of(value, parts, stored).items():
            is_written = type(written) is type(stored) and has_place(written, place)
            now = written[place] if is_written else MISSING
            if not has_place(stored, place):
                _replace_field_object(value, name, parts)
                continue
            if now == stored[place]:
                continue
            if name not in types:
                restore(parts[name], now, stored[place])
                continue
            # A field that cannot be decoded alone stays as it is. A write then sees the change.
            with ignoring(Exception):
                library = library_of_field(value_kind, name)
                field = decode(library, json.dumps(stored[place]).encode())
                if loads(library.dump(field)) != now:
                    assign(value, name, field)

    library_of_field = lru_cache(256)(lambda cls, name: library_of(_replaceable_fields(cls)[name]))
    whole = library_of(kind)
    classes = classes_named([kind])
    # In a struct, a class of pydantic may have wrong defaults, which its JSON does not show.
    attributes = "__struct_fields__", "__pydantic_fields__"
    is_mixed = all(any(hasattr(each, attribute) for each in classes) for attribute in attributes)
    is_needed = is_mixed or any(map(_replaceable_fields, classes))
    return whole._replace(load=partial(decode, whole)) if is_needed else whole


def unstored_by_pydantic(kind: object) -> list[str]:
    """Return the dates in a type that each read would change, because pydantic omits them."""
    return [
        f"{each.__name__}.{field.name}"
        for each in classes_named([kind])
        for field in (fields(each) if is_dataclass(each) and initializer_of(each) else ())
        if field.name in state_fields(each) and field.default is field.default_factory is MISSING
    ]


def _replace_field_object(value: object, name: str, parts: dict[str, Any]) -> None:
    """Give a missing field its real default, if msgspec has given it pydantic's Field()."""
    if type(field := parts[name]).__module__ == "pydantic.fields":
        if field.is_required():
            raise ValueError(f"the stored {type(value).__name__} has no {name}: give it a default")
        assign(value, name, field.get_default(call_default_factory=True, validated_data=parts))


@lru_cache(256)
def _replaceable_fields(kind: Any) -> dict[str, object]:
    """Return the type of each field that may differ from the stored one after decoding."""
    if (stored := stored_fields(kind)) is None:
        return {}
    days = _days_from_clock(kind, stored)
    # The annotations of a generic class do not say which types its other fields have here.
    if _decorated(kind) or vars(kind).get("__parameters__"):
        return days
    names = {*state_fields(kind), *(stored if initializer_of(kind) else ())}
    if is_model(kind):
        types = {name: field.rebuild_annotation() for name, field in kind.model_fields.items()}
    else:
        types = field_types(kind, include_extras=True) if names else {}
    return days | {name: types[name] for name in (names & types.keys()) - fields_with_setter(kind)}


def _days_from_clock(kind: type, stored: tuple[str, ...]) -> dict[str, object]:
    """Return a class's fields of the type date, if its code may set them from the clock."""
    infos = getattr(kind, "__pydantic_fields__", {}).values()
    validators = [*_decorated(kind), *(each for info in infos for each in info.metadata)]
    # pydantic leaves the metadata of `Annotated[date, ...] | None` in the annotation.
    members = (each for info in infos for each in get_args(info.annotation))
    validators += (each for member in members for each in get_args(member))
    functions = [getattr(each, "func", None) for each in validators]
    if not (initializer_of(kind) or names_clock(kind, functions)):
        return {}
    types, names = field_types(kind), set(stored) - fields_with_setter(kind)
    # Only a stored day decodes as `date`, so a validator still replaces a null or another format.
    return {name: date for name in names if _is_day(types.get(name))}


def _is_day(annotation: object) -> bool:
    """Return whether a type is `date`, apart from None and Annotated."""
    origin, args = get_origin(annotation), [a for a in get_args(annotation) if a is not NoneType]
    is_wrapper = origin is Annotated or (origin in (Union, UnionType) and len(args) == 1)
    return _is_day(args[0]) if is_wrapper else annotation is date


def _decorated(kind: type) -> list[object]:
    """Return pydantic's records of the methods that are validators or serializers of a class."""
    decorators = getattr(kind, "__pydantic_decorators__", None)
    return [each for name in _DECORATORS for each in getattr(decorators, name, {}).values()]


def assign(value: object, name: str, field: object) -> None:
    """Set an object's field, even if it is frozen, and without running its class's code."""
    if hasattr(value, "__struct_fields__"):
        import_module("msgspec").structs.force_setattr(value, name, field)
    else:
        object.__setattr__(value, name, field)
