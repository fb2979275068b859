"""Which fields of the pydantic models in a task's arguments or result were not set.

A model's JSON has all its fields, so a model that is read counts them all as set. A task that
applies `model_dump(exclude_unset=True)` would then overwrite data with defaults.

    tree := [the unset fields of a model, {a field's name, a key or an index: tree}]

Threading: pure functions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass

Tree = tuple[list[str], dict[str, "Tree"]]


def unset_in(value: object) -> Tree | None:
    """Return the tree for a value; None if all fields of its models are set."""
    names = [name for name in _fields_of(value) if name not in _set_in(value)]
    inner = {str(at): tree for at, part in _parts_of(value) if (tree := unset_in(part))}
    return (names, inner) if names or inner else None


def mark_unset(value: object, tree: Tree | None) -> None:
    """Apply a tree to a value that has just been decoded, as far as its classes still fit."""
    if tree is not None:
        names, inner = tree
        _set_in(value).difference_update(names)
        for at, part in _parts_of(value):
            mark_unset(part, inner.get(str(at)))


def _fields_of(value: object) -> list[str]:
    """Return the names of a model's stored fields; [] for any other value."""
    if not hasattr(type(value), "__pydantic_fields_set__"):
        return []
    declared = getattr(type(value), "model_fields", {})
    return [name for name, field in declared.items() if not field.exclude]


def _set_in(value: object) -> set[str]:
    return getattr(value, "__pydantic_fields_set__", set())


def _parts_of(value: object) -> Iterable[tuple[object, object]]:
    if isinstance(value, list | tuple | deque):
        return enumerate(value)
    if isinstance(value, Mapping):
        return value.items()
    if is_dataclass(value):
        # A field that the constructor does not take may be a link back to the object's parent.
        return [(each.name, getattr(value, each.name, None)) for each in fields(value) if each.init]
    return [(name, vars(value).get(name)) for name in _fields_of(value)]
