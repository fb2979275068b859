"""Type aliases, as `type State = ...` makes them. An alias works wherever its value does.

An annotation is passed through unaliased() where it is first read, so that other modules see only
what it stands for. They meet an alias only inside itself, or if its value cannot be evaluated.

Threading: pure functions.
"""

from __future__ import annotations

from contextlib import suppress
from types import NoneType, UnionType
from typing import Annotated, Any, TypeVar, Union, get_args, get_origin


def is_alias(annotation: object) -> bool:
    """Return whether this is an alias, with or without arguments; also of typing_extensions."""
    named = get_origin(annotation) or annotation
    # numpy's NDArray is an alias too, but must stay unresolved: arrays.py finds it by name.
    return type(named).__name__ == "TypeAliasType" and not str(named.__module__).startswith("numpy")


def unaliased(annotation: Any, *, keeps_extras: bool = False, outer: tuple[Any, ...] = ()) -> Any:
    """Return an annotation with its aliases resolved; the same object if it has no alias.

    keeps_extras: leave Annotated in those values, as include_extras does for get_type_hints().
    outer: the aliases in whose values the annotation is.
    """
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin is Annotated and outer and not keeps_extras:
        return unaliased(parts[0], outer=outer)
    new_parts = tuple(unaliased(each, keeps_extras=keeps_extras, outer=outer) for each in parts)
    if is_alias(annotation) and (alias := origin or annotation) not in outer:
        with suppress(NameError):  # it may have names that exist only for type checkers
            value = filled(alias.__value__, alias, new_parts or (Any,) * len(alias.__parameters__))
            value = NoneType if value is None else value
            return unaliased(value, keeps_extras=keeps_extras, outer=(*outer, alias))
    return with_parts(annotation, new_parts)


def with_parts(annotation: Any, parts: tuple[Any, ...]) -> Any:
    """Return an annotation such as list[X] with these type arguments; itself if it has them."""
    if parts == get_args(annotation):
        return annotation
    origin: Any = get_origin(annotation)
    return (Union if origin is UnionType else origin)[parts]


def filled(annotation: Any, generic: object, parts: tuple[object, ...]) -> object:
    """Return `annotation` with the type variables of `generic` replaced by `parts`."""
    given = dict(zip(getattr(generic, "__parameters__", ()), parts, strict=False))
    if isinstance(annotation, TypeVar):
        return given.get(annotation, annotation)
    if given and get_origin(annotation) is not None:
        with suppress(TypeError, AttributeError):  # it has no type variables
            return annotation[tuple(given.get(each, each) for each in annotation.__parameters__)]
    return annotation
