"""The program's own classes in the codec "plain": how their objects are taken apart and rebuilt.

    an enum             the member's name; of a Flag, its value
    a named tuple       its fields by name
    a dataclass         its fields, and other attributes except cached properties
    a pydantic model    its fields, which of them were set, its extras and private attributes
    a msgspec struct    its fields by name

As with pickle, decoding does not run validators, setters or __init__(). The exception is msgspec,
which runs __post_init__() again. The stored fields are assigned afterwards, and a struct is refused
if that method changes one in place. A field that the stored object lacks gets its default. A stored
field that the class does not have is ignored.

Not here: the values of the fields (plain.py).
Threading: pure functions.
"""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import deepcopy
from functools import cached_property, lru_cache, partial
from importlib import import_module
from types import FunctionType, MemberDescriptorType
from typing import Any, NamedTuple

from marram.api.codecs.checks import check_unchanged, check_unread
from marram.api.codecs.declared import (
    classes_named,
    fields_with_setter,
    has_built_in_base,
    is_model,
    is_named_tuple,
    lost_fields,
    newest,
    other_attributes,
    stored_fields,
)
from marram.api.codecs.differences import Part, differences
from marram.api.codecs.restoring import assign
from marram.errors import InvalidArgument, InvalidType
from marram.former_names import STORED_AS


class Named(NamedTuple):
    """One of the program's classes in a PlainCodec, with the name under which it is stored.

    state_of() returns the data to store for an object. make() rebuilds the object from that data,
    and raises ValueError, TypeError or LookupError.
    """

    name: str
    kind: type
    state_of: Callable[[Any], Any]
    make: Callable[[Any], Any]


def name_of(kind: type | FunctionType) -> str:
    """Return the name under which objects of a class, or the results of a function, are stored."""
    name = full_name(kind)
    return STORED_AS.get(name, name)


def full_name(kind: type | FunctionType) -> str:
    """Return the module and the name of a class or a function, as a message shows them."""
    # In a child that multiprocessing has spawned, __main__ is called __mp_main__.
    module = "__main__" if kind.__module__ == "__mp_main__" else kind.__module__
    return f"{module}.{kind.__qualname__}"


def can_be_named(kind: Any) -> bool:
    """Return whether `types=` accepts this class."""
    return _functions_of(kind) is not None


def redefinition_of(named: Named) -> type | None:
    """Return a newer definition of the class that has all its fields; None if there is none."""
    found = newest(named.kind)
    return found if found is not named.kind and _can_replace(named.kind, found) else None


@lru_cache(256)
def _can_replace(old: type, new: type) -> bool:
    return can_be_named(new) and not lost_fields(old, new)


def classes_of(types: Iterable[type]) -> dict[type, Named]:
    """Return these classes, and those in the annotations of their fields. Raises InvalidType."""
    if isinstance(types, type | str) or not isinstance(types, Iterable):
        raise InvalidType(f"types must be a list of classes, not {types!r:.60}")
    given = list(types)
    for kind in given:
        if not can_be_named(kind):
            raise InvalidType(
                f"{kind!r:.60} cannot be in types: it is not a dataclass, an enum, a named tuple, "
                "or a class of pydantic or msgspec"
            )
    found = classes_in(given)
    names = [named.name for named in found.values()]
    if len(set(names)) < len(names):
        raise InvalidArgument(f"two classes in types are called {max(names, key=names.count)}")
    return found


def classes_in(annotations: Iterable[Any]) -> dict[type, Named]:
    """Return the program's classes in these annotations, and in those of their fields."""
    return {
        kind: Named(name_of(kind), kind, functions[0], partial(functions[1], kind))
        for kind in classes_named(annotations)
        if (functions := _functions_of(kind)) is not None
    }


def _functions_of(kind: Any) -> tuple[Callable[[Any], Any], Callable[[Any, Any], Any]] | None:
    if not isinstance(kind, type):
        return None
    if issubclass(kind, enum.Enum):
        return _member_state, _member
    if is_named_tuple(kind):
        return _tuple_state, _tuple
    if hasattr(kind, "__struct_fields__"):
        return _struct_state, _struct
    if is_model(kind):
        return _model_state, _model
    if dataclasses.is_dataclass(kind) and not has_built_in_base(kind):
        return _dataclass_state, _dataclass
    return None


def fields_in(state: Any) -> dict[str, Any]:
    """Return the dict of the fields in a result of state_of(); an empty one for an enum."""
    fields = state[0] if type(state) is tuple else state
    return fields if type(fields) is dict else {}


def unknown_fields(made: Any, state: Any) -> dict[str, Any]:
    """Return the fields in `state` that make() has ignored when it created `made`."""
    kind: type = type(made)
    names = getattr(kind, "__dataclass_fields__", None) or stored_fields(kind) or ()
    known = {*names, *getattr(kind, "__pydantic_fields__", ())}
    return {name: item for name, item in fields_in(state).items() if name not in known}


def _fields(state: Any) -> dict[str, Any]:
    if type(state) is not dict or not all(type(name) is str for name in state):
        raise TypeError("an object has no fields")
    return state


def _no_default(kind: type, name: str) -> ValueError:
    return ValueError(f"the stored {kind.__name__} has no {name}: give that field a default")


def _default(kind: type, name: str, field: Any, fields: dict[str, Any]) -> object:
    """Return the default of a pydantic field. Its default factory may use the other `fields`."""
    if field.is_required():
        raise _no_default(kind, name)
    return field.get_default(call_default_factory=True, validated_data=fields)


def _member_state(member: enum.Enum) -> Any:
    if isinstance(member, enum.Flag):
        return member.value
    # An object that the enum's _missing_() has created could not be looked up by its name.
    if type(member).__members__.get(member.name) is not member:
        raise ValueError(f"{member!r:.60} is not a member of its enum: store its value")
    return member.name


def _member(kind: Any, state: Any) -> Any:
    if issubclass(kind, enum.Flag):
        return kind(state)
    if state not in kind.__members__:
        raise ValueError(f"{kind.__name__} has no member {state!r:.60}")
    return kind[state]


def _tuple_state(value: Any) -> dict[str, Any]:
    check_unread(value, ())
    return dict(zip(value._fields, value, strict=True))


def _tuple(kind: Any, state: Any) -> Any:
    given = kind._field_defaults | _fields(state)
    for name in kind._fields:
        if name not in given:
            raise _no_default(kind, name)
    return kind._make(given[name] for name in kind._fields)


def _struct_state(value: Any) -> dict[str, Any]:
    state = {name: getattr(value, name) for name in value.__struct_fields__}
    if hasattr(value, "__post_init__") or other_attributes(value):
        # Work on copies, because __post_init__() may change a field in place.
        copied = deepcopy(state)
        check_unread(value, _struct(type(value), copied))
        check_unchanged(deepcopy(state), copied)
    return state


def _struct(kind: Any, state: Any) -> Any:
    given = {name: item for name, item in _fields(state).items() if name in kind.__struct_fields__}
    made = kind(**given)
    for name in given if hasattr(kind, "__post_init__") else ():
        assign(made, name, given[name])
    return made


def _dataclass_state(value: Any) -> tuple[dict[str, Any], dict[str, Any]]:
    kind = type(value)
    names = (field.name for field in dataclasses.fields(kind))
    fields = {name: getattr(value, name) for name in names if hasattr(value, name)}
    # If the class has slots, the state is a pair of the __dict__ and the slots' values.
    state = object.__getstate__(value)
    slots = state[1] if isinstance(state, tuple) else {}
    others = {
        name: item
        for name, item in (getattr(value, "__dict__", {}) | slots).items()
        if name not in fields and not isinstance(getattr(kind, name, None), cached_property)
    }
    return fields, others


def _dataclass(kind: Any, state: Any) -> Any:
    given, others = map(_fields, state)
    # A stored attribute may since have become a field of the class.
    given = others | given
    made = object.__new__(kind)
    attributes, with_setter = getattr(made, "__dict__", {}), fields_with_setter(kind)
    for name, item in others.items():
        if isinstance(getattr(kind, name, None), MemberDescriptorType):
            object.__setattr__(made, name, item)
        else:
            attributes[name] = item
    for field in dataclasses.fields(kind):
        if field.name in with_setter and field.name in given:
            _restore_behind_setter(made, field.name, given[field.name])
        elif field.name in given:
            object.__setattr__(made, field.name, given[field.name])
        elif type(field.default).__module__ == "pydantic.fields":
            # The default is pydantic's Field(), which holds the real default.
            object.__setattr__(made, field.name, _default(kind, field.name, field.default, given))
        elif field.default is not dataclasses.MISSING:
            object.__setattr__(made, field.name, field.default)
        elif field.default_factory is not dataclasses.MISSING:
            object.__setattr__(made, field.name, field.default_factory())
        elif field.init:
            raise _no_default(kind, field.name)
    return made


def _restore_behind_setter(made: object, name: str, value: object) -> None:
    """Restore a field that has a setter, if possible without applying the setter a second time.

    The stored value has passed through the setter already, which may for example have hashed it.
    """
    with suppress(AttributeError, LookupError):
        # The getter may already return the value, from a restored attribute such as _name.
        if not any(differences(Part(value, getattr(made, name)))):
            return
    object.__setattr__(made, name, value)
    if name in getattr(made, "__dict__", {}) and any(differences(Part(value, getattr(made, name)))):
        vars(made)[name] = value


def _model_state(model: Any) -> tuple[Any, ...]:
    stored, names = vars(model), type(model).model_fields
    for name in names.keys() - stored.keys():
        raise ValueError(f"{type(model).__name__} has no {name}: set it, or refresh the row")
    fields = {name: stored[name] for name in names}
    return fields, model.model_fields_set, model.__pydantic_extra__, model.__pydantic_private__


def _model(kind: Any, state: Any) -> Any:
    given, were_set, extras, private = state
    if type(were_set) is not set:
        raise TypeError("a model does not say which of its fields were set")
    given, fields = _fields(given), {}
    for name, field in kind.model_fields.items():
        if name in given:
            fields[name] = given[name]
        elif extras and name in _fields(extras):
            # A stored extra has since become a field of the class.
            fields[name] = extras.pop(name)
        else:
            fields[name] = _default(kind, name, field, fields)
    if extras is None and kind.model_config.get("extra") == "allow":
        extras = {}
    if kind.__private_attributes__:
        private = _with_defaults(_fields(private or {}), kind.__private_attributes__)
    made = object.__new__(kind)
    object.__setattr__(made, "__dict__", fields)
    object.__setattr__(made, "__pydantic_fields_set__", were_set)
    for name, item in (("__pydantic_extra__", extras), ("__pydantic_private__", private)):
        # A root model has None for both attributes on its class, so don't set None on the object.
        if item is not None or not kind.__pydantic_root_model__:
            object.__setattr__(made, name, None if item is None else _fields(item))
    return made


def _with_defaults(stored: dict[str, Any], attributes: dict[str, Any]) -> dict[str, Any]:
    """Return a model's stored private attributes, plus the defaults of those that are new."""
    undefined = import_module("pydantic_core").PydanticUndefined
    gained = {
        name: each.default_factory() if each.default_factory else deepcopy(each.default)
        for name, each in attributes.items()
        if name not in stored
    }
    return stored | {name: item for name, item in gained.items() if item is not undefined}
