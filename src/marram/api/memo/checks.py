"""The checks that tell, at each call, whether the values in a function's keys are still the same.

Hashing those values at each call would cost too much. So a variable is checked by the identity of
its value, a container against a shallow copy, and an array by its checksum (arrays.py).

Rule own-changes-are-state: a change in place while the function computes a result is taken for the
function's own, and invalidates nothing. The bytecode (state.py) does not show a change that is made
through another name, as by a helper that is given a dict of counters. Later changes count again.
Only data that two computations in a row have changed is not checked, until one leaves it alone.

Not here: which values count (bound.py, reach.py).
Threading: one thread adds the checks. After that, any thread may run them.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Set, Sized
from operator import call
from types import CellType, CodeType, FunctionType
from typing import Any, Final, Literal, NamedTuple

from marram.api.memo.arrays import TableCopy, is_array, is_frozen, stamp_of_array
from marram.api.memo.state import CONTAINERS, MISSING, Place, content_of
from marram.foundation.env.alarms import ignoring, is_alarm

_logger = logging.getLogger("marram.memo")

# Checking this many items takes a few milliseconds. An array has an item for each 32 bytes.
_MANY_ITEMS: Final = 50_000
# From this size on, a dict is compared faster as two lists, because that needs no lookups.
_LARGE_DICT: Final = 200
# A program may keep assigning new state to a variable, so the old state is dropped at some point.
_STATE_MAX: Final = 1000


class _Check(NamedTuple):
    """A part of `subject`, and what it is expected to be.

    how: says which part that is, and how _Run compares it.
    name: the part's name; for a stamp, the function that computes it from the subject.
    owner: the object whose id() is in the check's place.
    """

    how: Literal["item", "absent", "code", "cell", "attribute", "content", "stamp"]
    subject: Any
    name: Any
    expected: Any
    owner: object
    is_data: bool = False


class State:
    """The data that a function's computations have changed. All its checks share this.

    Each dict keeps the owners of its places alive, or other objects could get their id().

    changed: the data that the last computation has changed.
    unchecked: the data that the computation before has changed, too.
    has_warned: whether the cost of the checks has been logged.
    """

    def __init__(self) -> None:
        self.changed: dict[Place, object] = {}
        self.unchecked: dict[Place, object] = {}
        self.has_warned = False


class _Run:
    """Some checks, sorted by their kinds.

    HOT: each kind has a loop without calls. A function for each check takes three times as long.
    """

    __slots__ = ("_absent", "_attributes", "_cells", "_codes", "_contents", "_items", "_stamps")

    def __init__(self, checks: Iterable[_Check]) -> None:
        rows: dict[str, list[tuple[Any, Any, Any]]] = defaultdict(list)
        for check in checks:
            rows[check.how].append((check.subject, check.name, check.expected))
        self._items, self._absent, self._codes = rows["item"], rows["absent"], rows["code"]
        self._cells, self._attributes = rows["cell"], rows["attribute"]
        self._contents, self._stamps = rows["content"], rows["stamp"]

    def passes(self) -> bool:
        """Return whether all values are as expected."""
        try:
            for function, _, code in self._codes:
                if function.__code__ is not code:
                    return False
            if self._items:
                for space, name, value in self._items:
                    if space[name] is not value:
                        return False
            if self._absent:
                for space, name, _ in self._absent:
                    if name in space:
                        return False
            if self._cells:
                for cell, _, value in self._cells:
                    if cell.cell_contents is not value:
                        return False
            if self._contents:
                for container, _, copy in self._contents:
                    if copy != container:
                        return False
            if self._attributes:
                for owner, name, value in self._attributes:
                    if getattr(owner, name) is not value:
                        return False
            if self._stamps:
                for subject, stamp_of, stamp in self._stamps:
                    if (now := stamp_of(subject)) is not stamp and now != stamp:
                        return False
        except Exception as error:
            # A variable was deleted, or a container has a new item whose == raises, as an array's.
            if is_alarm(error):
                raise
            return False
        return True


class Checks:
    """The checks of the values that were hashed at one time.

    pass_quickly(): returns True only if no value has changed. Otherwise ask have_failed().
    """

    def __init__(self, state: State | None = None, first: Checks | None = None) -> None:
        """state: with None, only variables are checked, and no change in place is noticed.

        first: checks to begin with.
        """
        self.pass_quickly: Callable[[], bool] = bool
        self._has_data = state is not None
        self._state = state or State()
        self._checks: dict[Place, _Check] = {} if first is None else dict(first._checks)
        self._getters: dict[Callable[[], object], None] = {}
        self._sizes: dict[str, int] = defaultdict(int)  # the number of items, by variable

    def variable(self, space: Mapping[str, object], name: str, owner: object = None) -> object:
        """Check a global, or another entry that is read by its name. Return it, or MISSING.

        owner: the object whose attributes `space` has.
        """
        value, owner = space.get(name, MISSING), space if owner is None else owner
        self._add(_Check("absent" if value is MISSING else "item", space, name, value, owner))
        return value

    def cell(self, cell: CellType) -> object:
        """Check a closure variable. Return its value, or MISSING."""
        if (value := content_of(cell)) is MISSING:
            check = _Check("stamp", cell, content_of, MISSING, cell)
        else:
            check = _Check("cell", cell, "", value, cell)
        self._checks.setdefault((id(cell), None), check)
        return value

    def code(self, function: FunctionType) -> CodeType:
        """Check a function's code, which IPython's %autoreload replaces. Return the code."""
        self._add(_Check("code", function, "__code__", code := function.__code__, function))
        return code

    def attribute(self, owner: object, name: str, value: object) -> None:
        """Check that an attribute keeps this value."""
        self._add(_Check("attribute", owner, name, value, owner))

    def field(self, owner: object, name: str, value: object) -> None:
        """Like attribute(), for an object that is data."""
        self._add_data(_Check("attribute", owner, name, value, owner, is_data=True))

    def item(self, owner: Mapping[str, object], key: str, value: object) -> None:
        """Check that a dict keeps this value under a key."""
        self._add_data(_Check("item", owner, key, value, owner, is_data=True))

    def content(self, data: Any, path: str) -> None:
        """Check the items of a container, an array or a table."""
        kind, place = type(data), (id(data), None)
        if not self._has_data or place in self._checks:
            return
        if is_array(kind):
            check = _Check("stamp", data, stamp_of_array, stamp_of_array(data), data, True)
            size = 0 if is_frozen(data) else data.nbytes // 32
        elif kind is dict and len(data) > _LARGE_DICT:
            check, size = _Check("stamp", data, _as_lists, _as_lists(data), data, True), len(data)
        else:
            copy: Any = next((each for each in CONTAINERS if issubclass(kind, each)), TableCopy)
            check, size = _Check("content", data, "", copy(data), data, True), len(data)
            # A subclass may compare in a way of its own. Its check would never pass.
            if copy not in (kind, TableCopy) and not _passes(check):
                return
        self._checks[place] = check
        self._count(path.partition(".")[0], size)

    def length(self, container: Sized) -> None:
        """Check the length of a container."""
        self._add(_Check("stamp", container, len, len(container), container, is_data=True))

    def context(self, getter: Callable[[], object]) -> object:
        """Check a value that differs between requests, such as the language. Return it."""
        check = _Check("stamp", getter, call, getter(), getter)
        self._getters[getter] = None
        return self._checks.setdefault((id(getter), None), check).expected

    def contexts(self) -> tuple[object, ...]:
        """Return the present values of what context() has been given."""
        return tuple(map(call, self._getters))

    def remove(self, places: Set[Place]) -> None:
        """Remove the checks that a change of these places would fail."""
        for owner, name in places:
            self._checks.pop((owner, name), None)
            self._checks.pop((owner, None), None)

    def have_failed(self) -> bool:
        """Return whether a value has changed."""
        if self.pass_quickly():
            return False
        # This is the first run, or a check has failed whose data may have become state meanwhile.
        # Skipping a check is right only for as long as the data stays unchecked.
        unchecked = self._state.unchecked
        checks = (
            _Check("item", unchecked, place, each.owner, None) if place in unchecked else each
            for place, each in self._checks.items()
        )
        self.pass_quickly = passes = _Run(checks).passes
        return not passes()

    def before_computing(self) -> dict[Place, _Check] | None:
        """Return the argument for hold_after_computing(); None if a value has changed already."""
        if self.have_failed():
            return None
        found = ((place, self._checks.get(place)) for place in self._state.changed.copy())
        return {place: each if _passes(each) else _renewed(each) for place, each in found if each}

    def hold_after_computing(self, before: dict[Place, _Check] | None) -> bool:
        """Apply rule own-changes-are-state. Return whether all other values are unchanged."""
        if before is None:
            return False
        state, have_passed = self._state, self.pass_quickly()
        if have_passed and not before:
            return True
        if len(state.changed) > _STATE_MAX + len(self._checks):
            state.changed.clear()
            state.unchecked.clear()
        for place, each in (before if have_passed else self._checks | before).items():
            if each.is_data and not _passes(each):
                self._take_as_own(place, each, is_repeated=place in state.changed)
            elif place in before:
                state.changed.pop(place, None)
                state.unchecked.pop(place, None)
        return not self.have_failed()

    def _take_as_own(self, place: Place, check: _Check, *, is_repeated: bool) -> None:
        self._state.changed[place] = check.owner
        if is_repeated:
            self._state.unchecked[place] = check.owner
        # If other code has changed the data too, the old check stays, and fails once it runs again.
        if self._checks[place] is check:
            self._checks[place] = _renewed(check)

    def _count(self, variable: str, size: int) -> None:
        self._sizes[variable] += size
        if self._sizes[variable] > _MANY_ITEMS and not self._state.has_warned:
            self._state.has_warned = True
            _logger.warning(
                "memoize() compares all of %s at each call, to notice a change in place. To save "
                "that time, make it a tuple or a read-only array, or pass ignore=%r and a version=",
                variable,
                (variable,),
            )

    def _add_data(self, check: _Check) -> None:
        # A descriptor may return a new object each time. Its check would never pass.
        if self._has_data and _passes(check):
            self._add(check)

    def _add(self, check: _Check) -> None:
        self._checks.setdefault((id(check.owner), check.name or None), check)


def _as_lists(items: dict[object, object]) -> object:
    return [*items], [*items.values()]


def _passes(check: _Check) -> bool:
    return _Run([check]).passes()


def _renewed(check: _Check) -> _Check:
    """Return a check of data that expects the present value."""
    how, subject, name = check.how, check.subject, check.name
    # If an item or an attribute has been deleted, the old check stays, and fails.
    with ignoring(Exception):
        if how == "item":
            return check._replace(expected=subject[name])
        if how == "attribute":
            return check._replace(expected=getattr(subject, name))
        copy = type(check.expected) if how == "content" else name
        return check._replace(expected=copy(subject))
    return check
