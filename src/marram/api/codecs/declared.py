"""Inspects the classes in a declared type, and finds out whether the program has redefined them.

Running a notebook's cell again, or reloading a module, creates a new class with the same name.
Stored values record at most that name, so the new class replaces the old class, provided that it
has all the old fields. This condition is needed because a loop may create unrelated classes with
one name, and reading a value as the wrong class would drop a field.

Not here: how the objects of these classes are stored (shapes.py, plain_classes.py).
Threading: pure functions.
"""

from __future__ import annotations

import dataclasses
import dis
import enum
import inspect
import sys
import typing
from collections.abc import Iterable
from datetime import date
from functools import lru_cache
from types import FunctionType, MemberDescriptorType
from typing import Any, Final, NamedTuple, TypeVar

from marram.api.codecs.aliases import unaliased, with_parts
from marram.foundation.env.alarms import is_alarm

T = TypeVar("T")

_GENERATED: Final = ("__create_fn__.", "<lambda>")
"""The prefixes of the names of the methods that dataclass() and namedtuple() generate."""
_INITIALIZERS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
CLOCKS: Final = frozenset(("now", "today", "utcnow"))
_STATEMENT_ENDS: Final = ("STORE_", "POP_TOP", "RAISE_", "RETURN_")


class Binding(NamedTuple):
    """A module's globals, a class's name, and the object that was bound to that name."""

    variables: dict[str, object]
    name: str
    value: object


def real_class(kind: type[T]) -> type[T]:
    """Return the real class for freezegun's fake date or datetime, and any other class as it is."""
    return kind.__mro__[1] if kind.__module__ == "freezegun.api" else kind


def is_named_tuple(kind: type) -> bool:
    """Return whether a class was made by namedtuple() or NamedTuple."""
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def is_typed_dict(kind: type) -> bool:
    """Return whether a class is a TypedDict of typing or of typing_extensions."""
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def is_model(kind: type) -> bool:
    """Return whether a class is a pydantic model."""
    return hasattr(kind, "model_fields") and hasattr(kind, "__pydantic_core_schema__")


def has_built_in_base(kind: type) -> bool:
    """Return whether a dataclass may have state besides its attributes, as a dict subclass has."""
    return dataclasses.is_dataclass(kind) and kind.__new__ is not object.__new__


def has_fields(kind: type) -> bool:
    """Return whether a class declares its fields, as a dataclass does, or is an enum."""
    return (
        dataclasses.is_dataclass(kind)
        or issubclass(kind, enum.Enum)
        or hasattr(kind, "__struct_fields__")
        or is_named_tuple(kind)
        or is_typed_dict(kind)
        or is_model(kind)
    )


def field_types(kind: Any, *, include_extras: bool = False) -> dict[str, Any]:
    """Return the types of a class's fields; the raw annotations if one cannot be resolved."""
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        return typing.get_type_hints(kind, include_extras=include_extras)
    except Exception as error:
        # An annotation may be any text, so evaluating it may raise any exception.
        if is_alarm(error):
            raise
        if sys.version_info >= (3, 14):
            # Ask for strings, because reading __annotations__ would evaluate them again.
            from annotationlib import Format, get_annotations

            return get_annotations(kind, format=Format.STRING)
        return dict(getattr(kind, "__annotations__", {}))


@lru_cache(256)
def stored_fields(kind: Any) -> tuple[str, ...] | None:
    """Return the names of the fields that are stored; None if the class declares no fields."""
    infos = getattr(kind, "__pydantic_fields__", {})
    excluded = {name for name, info in infos.items() if info.exclude}
    if dataclasses.is_dataclass(kind):
        return tuple(f.name for f in dataclasses.fields(kind) if f.init and f.name not in excluded)
    if is_model(kind):
        return tuple(name for name in infos if name not in excluded)
    if hasattr(kind, "__attrs_attrs__"):  # msgspec also encodes attrs classes
        return tuple(field.name for field in kind.__attrs_attrs__)
    return kind._fields if is_named_tuple(kind) else getattr(kind, "__struct_fields__", None)


@lru_cache(256)
def unread_fields(kind: type) -> tuple[str, ...]:
    """Return a dataclass's fields that == compares, but that __init__() does not take.

    They are called unread, because decoding cannot pass their values to __init__().
    """
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    return tuple(field.name for field in fields if field.compare and not field.init)


@lru_cache(256)
def state_fields(kind: Any) -> tuple[str, ...]:
    """Return the unread fields that are stored, and assigned after __init__().

    The others are *derived*: the class computes them at each read, so they follow a change of its
    formula. A date that __post_init__() may take from the clock cannot be computed again.
    """
    if not (unread := unread_fields(kind)) or not runs_own_code(kind):
        return unread
    functions = _with_helpers(kind, [initializer_of(kind), kind.__init__])
    types = field_types(kind)
    named, from_clock = set().union(*map(_names_in, functions)), _from_clock(functions, unread)

    def is_state(field: dataclasses.Field[object]) -> bool:
        if field.name in from_clock:
            return any(issubclass(each, date) for each in classes_named([types.get(field.name)]))
        has_default = {id(field.default), id(field.default_factory)} != {id(dataclasses.MISSING)}
        return has_default and field.name not in named

    fields = kind.__dataclass_fields__
    return tuple(n for n in unread if n not in fields_with_setter(kind) and is_state(fields[n]))


def names_clock(kind: type, methods: Iterable[object]) -> bool:
    """Return whether these methods of a class, or their helpers, name now(), today() or similar."""
    functions = [getattr(each, "__func__", each) for each in methods]
    functions += _with_helpers(kind, functions)
    return any(CLOCKS & _names_in(each) for each in functions if isinstance(each, FunctionType))


def _with_helpers(kind: type, methods: Iterable[object]) -> list[FunctionType]:
    """Return a class's handwritten `methods`, and the methods and module's functions they name."""
    found: list[FunctionType] = []
    pending = list(methods)
    for each in pending:
        if not isinstance(each, FunctionType) or each in found:
            continue
        if not each.__code__.co_qualname.startswith(_GENERATED):
            found.append(each)
            names, variables = each.__code__.co_names, each.__globals__
            pending += [vars(base).get(name) for base in kind.__mro__ for name in names]
            # Stay in this module, or the code of a library would decide what is stored.
            functions = [one for one in map(variables.get, names) if type(one) is FunctionType]
            pending += [one for one in functions if one.__globals__ is variables]
    return found


def _names_in(function: FunctionType) -> set[object]:
    # A frozen class names its field in a string, for object.__setattr__().
    return {*function.__code__.co_names, *function.__code__.co_consts}


def _from_clock(functions: list[FunctionType], fields: Iterable[str]) -> set[object]:
    """Return the names that get their value from the clock: `fields`, variables and functions.

    No declaration tells `created = today()` from `end = start + length`, so this follows the
    statements. A field that is missed counts as derived, and so never keeps a stale value.
    """
    clocks: set[object] = set(CLOCKS)
    # A function comes after its caller in the list, but its result has to be known first.
    for function in reversed(functions):
        names: set[object] = set()
        for step in dis.get_instructions(function):
            names.update(step.argval if type(step.argval) is tuple else [step.argval])
            if step.opname.startswith(_STATEMENT_ENDS):
                if names & clocks:
                    clocks |= _targets(step, function, names.intersection(fields))
                names.clear()
    return clocks


def _targets(end: dis.Instruction, function: FunctionType, fields: set[object]) -> set[object]:
    """Return the names to which a statement gives a value. It names `fields`."""
    if end.opname == "RETURN_VALUE":
        return {function.__name__}
    if end.opname.startswith("STORE_FAST"):
        return {end.argval[0] if type(end.argval) is tuple else end.argval}
    return fields & {end.argval} if end.opname == "STORE_ATTR" else fields


def initializer_of(kind: type) -> object:
    """Return a class's __post_init__() or similar method, if the program has defined one."""
    methods = (getattr(kind, name) for name in _INITIALIZERS if hasattr(kind, name))
    return next(
        (m for m in methods if not getattr(m, "__module__", "").startswith("pydantic.")), None
    )


def runs_own_code(kind: type) -> bool:
    """Return whether creating an instance runs the program's own code, such as __post_init__()."""
    # Reading an enum creates no object, because its members exist already.
    if issubclass(kind, enum.Enum):
        return False
    methods = [getattr(kind, name) for name in ("__new__", "__init__", "__setattr__")]
    names = [each.__code__.co_qualname for each in methods if type(each) is FunctionType]
    return _has_hooks(kind) or not all(each.startswith(_GENERATED) for each in names)


def _has_hooks(kind: type) -> bool:
    if not getattr(getattr(kind, "__dataclass_params__", None), "init", True):
        # With init=False, the inherited __init__() may not take the class's fields.
        return True
    return hasattr(kind, "__post_init__") or bool(fields_with_setter(kind))


@lru_cache(256)
def fields_with_setter(kind: type) -> frozenset[str]:
    """Return the fields of a dataclass that are properties, or other custom data descriptors."""
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    members = {field.name: inspect.getattr_static(kind, field.name, None) for field in fields}
    return frozenset(
        name
        for name, member in members.items()
        if inspect.isdatadescriptor(member) and not isinstance(member, MemberDescriptorType)
    )


def other_attributes(value: object, fields: Iterable[str] = ()) -> list[str]:
    """Return an object's public attributes that are neither fields nor cached properties."""
    kind: type = type(value)
    attributes = getattr(value, "__dict__", {})
    in_slots = [name for name in _other_slots(kind) if hasattr(value, name)]
    return in_slots + [
        name
        for name in attributes.keys() - fields
        if not name.startswith("_")
        # pydantic's excluded fields are not in `fields`, but are left out on purpose.
        and name not in getattr(kind, "__pydantic_fields__", ())
        and getattr(getattr(kind, "__dataclass_fields__", {}).get(name), "init", True)
        and not hasattr(getattr(kind, name, None), "__get__")
    ]


@lru_cache(256)
def _other_slots(kind: type) -> frozenset[str]:
    """Return the public slots of a dataclass that are not fields."""
    if not dataclasses.is_dataclass(kind):
        return frozenset()
    return frozenset(
        name
        for base in kind.__mro__
        for name, member in vars(base).items()
        if isinstance(member, MemberDescriptorType) and not name.startswith("_")
    ).difference(field.name for field in dataclasses.fields(kind))


def lost_fields(old: type, new: type) -> set[str]:
    """Return the fields of `old` that `new` lacks. An enum's members count as its fields."""

    def names(kind: type) -> set[str]:
        return {*field_types(kind), *getattr(kind, "_fields", getattr(kind, "__members__", ()))}

    return set() if old is new else names(old) - names(new)


def classes_named(annotations: Iterable[Any], *, are_newest: bool = False) -> list[type]:
    """Return the classes in these annotations and, recursively, in the annotations of their fields.

    If `are_newest` is true, a field's class is replaced by its newest definition.
    """
    pending = list(map(unaliased, annotations))
    found: dict[type, None] = {}
    for kind in pending:
        if (origin := typing.get_origin(kind)) is not None:
            pending += (origin, *typing.get_args(kind))
        elif isinstance(kind, typing.NewType):
            pending.append(unaliased(kind.__supertype__))
        elif isinstance(kind, type) and kind not in found:
            found[kind] = None
            hints = map(unaliased, field_types(kind).values() if has_fields(kind) else ())
            pending += map(with_newest, hints) if are_newest else hints
    return list(found)


def has_alias(annotation: Any) -> bool:
    """Return whether an annotation uses a type alias, directly or in a field of one of its classes.

    The fields of pydantic's and msgspec's classes don't count, because those packages encode them.
    """
    classes = filter(has_fields, classes_named([annotation]))
    own = [kind for kind in classes if not (is_model(kind) or hasattr(kind, "__struct_fields__"))]
    hints = [annotation, *(hint for kind in own for hint in field_types(kind).values())]
    return any(unaliased(hint) is not hint for hint in hints)


def binding_of(kind: type) -> Binding:
    """Return the object to which a class's name is now bound in its module, as a Binding."""
    variables = getattr(sys.modules.get(kind.__module__), "__dict__", {})
    return Binding(variables, kind.__qualname__, variables.get(kind.__qualname__))


def newest(kind: type) -> type:
    """Return the newest definition of a class in its module, which may be the class itself."""
    found = binding_of(kind).value
    if not isinstance(found, type) or found.__module__ != kind.__module__:
        return kind
    return found if found.__qualname__ == kind.__qualname__ else kind


def with_newest(annotation: Any) -> Any:
    """Replace each class in an annotation by its newest definition, unless that lacks a field."""
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is None:
        found = newest(annotation) if isinstance(annotation, type) else annotation
        return annotation if lost_fields(annotation, found) else found
    return with_parts(annotation, tuple(map(with_newest, parts)))
