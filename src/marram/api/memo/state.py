"""State: the variables, items and attributes that a function changes itself.

A counter, a cache in a dict, or a lazily made client is no input of the function. If its changes
counted, each computation would invalidate all results. This module finds the objects that the
changes in a function's bytecode (uses.py) refer to. It runs none of the program's code.

What a method changes, in its object or in a global, is state if the tracked code can call it.
A setter that only other code or a constructor calls changes an input.

Not here: which functions are tracked (reach.py, bound.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import inspect
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Set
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
    """Finds the state that methods keep in their objects, their classes and globals.

    A method is known by its name alone, because the bytecode does not show an object's class.
    """

    def __init__(self) -> None:
        # For each method's name, these have what it uses. "" stands for other code.
        self._reads: dict[str, set[str]] = defaultdict(set)  # attributes
        self._calls: dict[str, set[str]] = defaultdict(set)  # those that may be the program's
        self._variables: dict[str, set[str]] = defaultdict(set)  # globals and closure variables
        self._methods: list[tuple[str, FunctionType, object]] = []
        # These methods change something beside their object, and no code so far calls them.
        self._setters: list[tuple[str, FunctionType]] = []

    def note_code(self, function: FunctionType) -> Set[Place]:
        """Note a function or a method of the tracked code; return the state that it surely has."""
        uses = uses_of(function.__code__)
        outer, _, name = function.__code__.co_qualname.rpartition(".")
        is_by_name = outer and not outer.endswith("<locals>") and not _is_implicit(name)
        caller = name if is_by_name else ""
        # Neither json.load() nor a local set's add() calls the program's methods of these names.
        others: set[Step] = set() if outer and uses.changes else set(CHANGING_METHODS)
        own: set[Step] = set()
        for use in uses.reads:
            is_module = type(function.__globals__.get(use.name)) is ModuleType
            others.update(use.steps[:is_module])
            own.update(use.steps[is_module:])
            self._variables[caller].add(use.name)
        read = uses.attributes
        if name in _CONSTRUCTORS:
            # It works on a new object. Others are affected only through a global or a closure.
            read = read.intersection(step for use in uses.reads for step in use.steps)
            read = read.difference(_ITEM_SETTERS)
        self._reads[caller] |= read
        self._calls[caller] |= read - (others - own)
        changed = {*changed_by(function)}
        if changed and caller not in _reached(self._calls):
            self._setters.append((name, function))
            return set()
        return changed

    def note_call(self, name: str) -> None:
        """Note that a method is called without its name, as the memoized function itself is."""
        self._reads[""].add(name)
        self._calls[""].add(name)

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
        read, called = _reached(self._reads), _reached(self._calls)
        variables = set().union(*(self._variables[name] for name in called))
        for name, method in self._setters:
            for use in uses_of(method.__code__).changes:
                attributes = [step for step in use.steps if isinstance(step, str)]
                is_read = attributes[-1] in read if attributes else use.name in variables
                if name in called or not is_read:
                    state.update(changed_by(method, {use}))
        for name, method, owner in self._methods:
            has_items_set = name in _ITEM_SETTERS and (id(owner), None) in state
            for steps in _changed_through_self(method, owner):
                if name in called or _is_implicit(name) or has_items_set:
                    state.update(_places(owner, steps))
                elif id(owner) not in read_by_text:
                    # Other callers may keep a counter or a log that the tracked code never reads.
                    unread = uses_of(method.__code__).attributes - read
                    state.update((id(owner), each) for each in unread if each == steps[0])


def _reached(uses: Mapping[str, Set[str]]) -> set[str]:
    """Return the names that "" uses, those that the methods among them use, and so on."""
    found: set[str] = set()
    names = {""}
    while names:
        found |= names
        names = {each for name in names for each in uses.get(name, ())} - found
    return found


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
