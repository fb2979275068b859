"""State: the variables, items and attributes that a function changes itself.

A counter, a cache in a dict, or a lazily made client is no input of the function. If its changes
counted, each computation would invalidate all results. This module finds the objects that the
changes in a function's bytecode (uses.py) refer to. It runs none of the program's code.

Not here: which functions' changes count (reach.py, bound.py).
Threading: pure functions.
"""

from __future__ import annotations

import inspect
from collections import defaultdict, deque
from collections.abc import Iterator
from types import CellType, FunctionType, ModuleType
from typing import Any, Final, TypeAlias

from marram.api.memo.uses import Step, Use, uses_of

Place: TypeAlias = tuple[int, str | None]
"""The id() of an owner, and the name of its attribute or key; None for all that it holds."""

MISSING: Final = object()
"""The value of a variable that is not assigned."""

CONTAINERS: Final = (dict, list, set, deque, bytearray)
"""The built-in containers that can change."""


def cells_of(function: FunctionType) -> dict[str, CellType]:
    """Return a function's closure variables by name."""
    return dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))


def content_of(cell: CellType) -> object:
    """Return the value of a closure variable, or MISSING."""
    try:
        return cell.cell_contents
    except ValueError:
        return MISSING


def defaults_of(function: FunctionType) -> dict[str, object]:
    """Return a function's defaults by name."""
    code = function.__code__
    names, given = reversed(code.co_varnames[: code.co_argcount]), function.__defaults__ or ()
    return dict(zip(names, reversed(given), strict=False)) | (function.__kwdefaults__ or {})


def changed_by(function: FunctionType) -> Iterator[Place]:
    """Yield what a function changes through its globals, its closure and its defaults."""
    for use in uses_of(function.__code__).changes:
        if use.is_global:
            yield from _places(function.__globals__, ((use.name,), *use.steps))
        elif (cell := cells_of(function).get(use.name)) is None:
            yield from _places(defaults_of(function).get(use.name), use.steps)
        elif use.steps:
            yield from _places(content_of(cell), use.steps)
        else:
            yield id(cell), None


def changed_through_self(method: FunctionType, owner: object) -> Iterator[Place]:
    """Yield what a method changes through its first parameter, if that is `owner`."""
    code = method.__code__
    for use in uses_of(code).changes:
        if code.co_argcount and use._replace(steps=()) == Use(False, code.co_varnames[0]):
            # `self.rate = 2` hides the attribute of the class, and does not change it.
            is_hidden = len(use.steps) == 1 and use.name != "cls" and issubclass(type(owner), type)
            yield from () if is_hidden else _places(owner, use.steps)


def _places(owner: Any, steps: tuple[Step, ...]) -> Iterator[Place]:
    for number, step in enumerate(steps, 1):
        kind, is_last = type(owner), number == len(steps)
        if isinstance(step, str):
            if is_last:
                yield id(vars(owner) if kind is ModuleType else owner), step
            owner = inspect.getattr_static(owner, step, MISSING)
        elif step and issubclass(kind, dict):
            if is_last or kind is defaultdict:
                yield id(owner), step[0]
            owner = dict.get(owner, step[0], MISSING)
        else:
            # `PRICES[name]["used"] = True` leaves the rest of PRICES an input. A defaultdict
            # changes with `GROUPS[name].append(item)`, too.
            if issubclass(kind, CONTAINERS) and (is_last or kind is defaultdict):
                yield id(owner), None
            return
