"""The forms of types: an annotation by the names in it, and a class by its fields.

A class that is passed as a schema decides a result by its fields' names, types and settings,
and by those of the classes in them. Its methods and its docstring do not count.

Not here: the forms of the defaults themselves (bound.py).
Threading: pure functions.
"""

from __future__ import annotations

import dataclasses
import enum
import re
import typing
from collections import ChainMap
from collections.abc import Callable
from types import FunctionType, UnionType
from typing import Any

from marram.api.codecs.aliases import unaliased
from marram.api.codecs.declared import (
    classes_named,
    field_types,
    has_fields,
    is_model,
    is_named_tuple,
)
from marram.api.codecs.plain_classes import name_of
from marram.api.memo.forms import Form, state_of


def annotation_form(annotation: object, named: Callable[[Any], Form] = name_of) -> Form:
    """Return the form of an annotation, which is the same for Optional[int] and `int | None`.

    named: returns the form of a class or a function.
    """
    origin = typing.get_origin(annotation)
    if origin is not None:
        name = "|" if origin in (typing.Union, UnionType) else annotation_form(origin, named)
        return [name, *(annotation_form(each, named) for each in typing.get_args(annotation))]
    if isinstance(annotation, str | int | None):
        return annotation
    if isinstance(annotation, type | FunctionType):
        return named(annotation)
    if isinstance(annotation, enum.Enum):
        # An enum's member appears as an argument of Literal.
        return [named(type(annotation)), annotation.name]
    if not callable(annotation):
        # This is metadata of Annotated, such as a constraint or a description.
        description = getattr(annotation, "description", None)
        # Remove memory addresses, which differ between processes.
        text = re.sub(r" at 0x\w+", "", repr(annotation))
        return [text, description if isinstance(description, str) else None]
    return str(getattr(annotation, "__qualname__", name_of(type(annotation))))


def fields_form(outer: type, form_of: Callable[[object], Form]) -> list[Form]:
    """Return the forms of a class's fields, and of the fields of the classes in their types.

    form_of: returns the form of a field's setting, such as its default.
    """
    return [
        [
            name_of(kind),
            [
                [name, annotation_form(unaliased(hint, keeps_extras=True))]
                for name, hint in field_types(kind, include_extras=True).items()
            ],
            [[name, *map(form_of, values)] for name, values in settings_of(kind).items()],
        ]
        for kind in filter(has_fields, classes_named([outer]))
    ]


def attributes_of(kind: type) -> dict[str, Any]:
    """Return the public attributes that a class has or inherits, less methods and properties."""
    found = ChainMap(*(dict(vars(base)) for base in kind.__mro__))
    public = sorted(name for name in found if not name.startswith("_"))
    return {name: found[name] for name in public if not hasattr(type(found[name]), "__get__")}


def settings_of(kind: Any) -> dict[str, list[object]]:
    """Return each field's settings, such as its default. For an enum, return its values."""
    if issubclass(kind, enum.Enum):
        return {name: [member.value] for name, member in kind.__members__.items()}
    if is_model(kind) or hasattr(kind, "__pydantic_fields__"):  # also pydantic's dataclasses
        fields = kind.model_fields if is_model(kind) else kind.__pydantic_fields__
        config = getattr(kind, "model_config" if is_model(kind) else "__pydantic_config__", {})
        return {"": sorted(config.items())} | {
            name: _settings_of_pydantic(each) for name, each in fields.items()
        }
    if dataclasses.is_dataclass(kind):
        return {
            each.name: [each.default, each.default_factory, *each.metadata.items()]
            for each in dataclasses.fields(kind)
        }
    if hasattr(kind, "__struct_fields__"):
        defaults = [getattr(each, "factory", each) for each in kind.__struct_defaults__]
        config = kind.__struct_config__
        return {"": [kind.__struct_encode_fields__, config.tag_field, config.tag, *defaults]}
    if is_named_tuple(kind):
        return {"": [kind._fields, *getattr(kind, "_field_defaults", {}).values()]}
    return {"": [kind.__required_keys__]}


def _settings_of_pydantic(field: Any) -> list[object]:
    """Return the arguments of a Field().

    pydantic keeps some, such as pattern=, in metadata objects that have no form, so the attributes
    of those objects are listed too.
    """
    given = [
        (name, value)
        for holder in (field, *field.metadata)
        for name, value in state_of(holder, ("annotation", "metadata"))
        if value is not None and not name.startswith("_")
    ]
    return [*given, *field.metadata]
