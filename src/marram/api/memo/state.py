"""State: the variables, items and attributes that a function changes itself.

A counter, a cache in a dict, or a lazily made client is no input of the function. If its changes
counted, each computation would invalidate all results. This module finds the objects that the
changes in a function's bytecode (uses.py) refer to. It runs none of the program's code.

What a method changes in its object is state if the tracked code can call that method. A setter that
only other code or a constructor calls changes an input.

Not here: which functions are tracked (reach.py, bound.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import inspect
from collections import defaultdict, deque
from collections.abc import Iterator, Set
from types import CellType, FunctionType, ModuleType
from typing import Any, Final, TypeAlias

from marram.api.memo.uses import CHANGING_METHODS, Step, Use, uses_of

Place: TypeAlias = tuple[int, str | None]
"""The id() of an owner, and the name of its attribute or key; None for all that it holds."""

MISSING: Final = object()
"""The value of a variable that is not assigned."""

CONTAINERS: Final = (dict, list, set, deque, bytearray)
"""The built-in containers that can change."""

_CONSTRUCTORS: Final = ("__init__", "__init_subclass__", "__new__", "__post_init__", "__setstate__")
_ITEM_SETTERS: Final = ("__delattr__", "__delitem__", "__setattr__", "__setitem__")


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


def changed_by(function: FunctionType, among: Set[Use] | None = None) -> Iterator[Place]:
    """Yield what a function changes through its globals, its closure and its defaults.

    among: some of its changes; by default all.
    """
    changes = uses_of(function.__code__).changes if among is None else among
    # This method runs when a subclass is defined, so what it registers is an input.
    is_input = function.__name__ == "__init_subclass__"
    for use in () if is_input else changes:
        if use.is_global:
            yield from _places(function.__globals__, ((use.name,), *use.steps))
        elif (cell := cells_of(function).get(use.name)) is None:
            yield from _places(defaults_of(function).get(use.name), use.steps)
        elif use.steps:
            yield from _places(content_of(cell), use.steps)
        else:
            yield id(cell), None


class Methods:
    """Finds the state that methods keep in their objects and classes.

    A method is known by its name alone, because the bytecode does not show an object's class.
    """

    def __init__(self) -> None:
        # For each method's name, this has the attributes that it reads. "" stands for other code.
        self._reads: dict[str, set[str]] = defaultdict(set)
        # These names may be called on an object of the program.
        self._called: set[str] = set()
        self._methods: list[tuple[str, FunctionType, object]] = []

    def note_code(self, function: FunctionType) -> None:
        """Note a function or a method of the tracked code."""
        uses = uses_of(function.__code__)
        outer, _, name = function.__code__.co_qualname.rpartition(".")
        # Neither json.load() nor a local set's add() calls the program's methods of these names.
        others: set[Step] = set() if outer else set(CHANGING_METHODS)
        for use in uses.reads:
            is_module = type(function.__globals__.get(use.name)) is ModuleType
            others.update(use.steps[:is_module])
            self._called |= uses.attributes.intersection(use.steps[is_module:])
        self._called |= uses.attributes - others
        if name in _CONSTRUCTORS:
            # It works on a new object. Others are affected only through a global or a closure.
            self._reads[""].update(
                step for use in uses.reads for step in use.steps if isinstance(step, str)
            )
        else:
            is_by_name = outer and not outer.endswith("<locals>") and not _is_implicit(name)
            self._reads[name if is_by_name else ""] |= uses.attributes

    def note_call(self, name: str) -> None:
        """Note that a method is called without its name, as the memoized function itself is."""
        self._reads[""].add(name)
        self._called.add(name)

    def note_method(self, name: str, method: FunctionType, owner: object) -> None:
        """Note that a method can be called on an object or a class."""
        if name not in _CONSTRUCTORS:
            # Item setters come last, because the other methods decide whether they are called.
            at = len(self._methods) if name in _ITEM_SETTERS else 0
            self._methods.insert(at, (name, method, owner))

    def add_state(self, state: set[Place], read_by_text: Set[int]) -> None:
        """Add what the methods change to `state`.

        read_by_text: the id() of each object of which any attribute may be read.
        """
        read: set[str] = set()
        names = {""}
        while names:
            read |= names
            names = set().union(*(self._reads[name] for name in names)) - read
        for name, method, owner in self._methods:
            has_items_set = name in _ITEM_SETTERS and (id(owner), None) in state
            for steps in _changed_through_self(method, owner):
                if (name in read and name in self._called) or _is_implicit(name) or has_items_set:
                    state.update(_places(owner, steps))
                elif id(owner) not in read_by_text:
                    # Other callers may keep a counter or a log that the tracked code never reads.
                    unread = uses_of(method.__code__).attributes - read
                    state.update((id(owner), each) for each in unread if each == steps[0])


def _is_implicit(name: str) -> bool:
    return name.startswith("__") and name.endswith("__") and name not in _ITEM_SETTERS


def _changed_through_self(method: FunctionType, owner: object) -> Iterator[tuple[Step, ...]]:
    """Yield the steps to what a method changes through its first parameter, which is `owner`."""
    code = method.__code__
    for use in uses_of(code).changes:
        if code.co_argcount and use._replace(steps=()) == Use(False, code.co_varnames[0]):
            # `self.rate = 2` hides the attribute of the class, and does not change it.
            is_hidden = len(use.steps) == 1 and use.name != "cls" and issubclass(type(owner), type)
            yield from () if is_hidden else (use.steps,)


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
            has_items = issubclass(kind, CONTAINERS) or hasattr(kind, "__setitem__")
            if has_items and (is_last or kind is defaultdict):
                yield id(owner), None
            return
