"""The checks that tell, at each call, whether the values in a function's keys are still the same.

Hashing those values at each call would cost too much. So a variable is checked by the identity of
its value, and a container against a shallow copy. Past the first 200 items only lengths are
checked, which bounds what data adds to a call.

Rule own-changes-are-state: data that changes in place while the function computes a result is taken
for the function's own state, and is no longer checked. The bytecode (state.py) does not show a
change that is made through another name, as by a helper that is given a dict of counters.

Not here: which values count (bound.py, reach.py).
Threading: one thread adds the checks. After that, any thread may run them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Set, Sized
from types import CellType, CodeType, FunctionType
from typing import Any, Final, Literal, NamedTuple

from marram.api.memo.state import CONTAINERS, MISSING, Place, content_of
from marram.foundation.env.alarms import is_alarm

_ITEMS_MAX: Final = 200
_LENGTHS_MAX: Final = 20
# A program may keep assigning new state to a variable, so the old state is dropped at some point.
_STATE_MAX: Final = 1000


class _Check(NamedTuple):
    """A part of `subject`, and what it is expected to be.

    how: says which part that is, and how _Run compares it.
    owner: the object whose id() is in the check's place.
    """

    how: Literal["item", "absent", "code", "cell", "attribute", "content", "length"]
    subject: Any
    name: str
    expected: Any
    owner: object
    is_data: bool = False


class _Run:
    """Some checks, sorted by their kinds.

    HOT: each kind has a loop without calls. A function for each check takes three times as long.
    """

    __slots__ = ("_absent", "_attributes", "_cells", "_codes", "_contents", "_items", "_lengths")

    def __init__(self, checks: Iterable[_Check]) -> None:
        rows: dict[str, list[tuple[Any, str, Any]]] = defaultdict(list)
        for check in checks:
            rows[check.how].append((check.subject, check.name, check.expected))
        self._items, self._absent, self._codes = rows["item"], rows["absent"], rows["code"]
        self._cells, self._attributes = rows["cell"], rows["attribute"]
        self._contents, self._lengths = rows["content"], rows["length"]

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
            if self._lengths:
                for container, _, length in self._lengths:
                    if len(container) != length:
                        return False
        except Exception as error:
            # A variable was deleted, or a container has a new item whose == raises, as an array's.
            if is_alarm(error):
                raise
            return False
        return True


class _Unassigned(NamedTuple):
    """Lets a check of an attribute notice that a closure variable is assigned."""

    cell: CellType

    @property
    def content(self) -> object:
        """The variable's value, or MISSING."""
        return content_of(self.cell)


class Checks:
    """The checks of the values that were hashed at one time.

    pass_quickly(): returns True only if no value has changed. Otherwise ask have_failed().
    """

    def __init__(
        self, state: dict[Place, object], first: Checks | None = None, *, has_data: bool = True
    ) -> None:
        """state: the data that is no longer checked. All checks of one function share it.

        first: checks to begin with.
        has_data: with False, only variables are checked, and no change in place is noticed.
        """
        self.pass_quickly: Callable[[], bool] = bool
        self._state = state
        self._checks: dict[Place, _Check] = {} if first is None else dict(first._checks)
        self._items_left, self._lengths_left = (_ITEMS_MAX, _LENGTHS_MAX) if has_data else (0, 0)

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
            check = _Check("attribute", _Unassigned(cell), "content", MISSING, cell)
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

    def content(self, container: Any) -> None:
        """Check the items of a container, or its length if too many items are checked already."""
        base: Any = next(each for each in CONTAINERS if issubclass(type(container), each))
        if len(container) < self._items_left:
            self._items_left -= len(container)
            self._add_data(_Check("content", container, "", base(container), container, True))
        elif self._lengths_left:
            self._lengths_left -= 1
            self.length(container)

    def length(self, container: Sized) -> None:
        """Check the length of a container."""
        self._add(_Check("length", container, "", len(container), container, is_data=True))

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
        checks = (each for place, each in self._checks.items() if place not in self._state)
        self.pass_quickly = passes = _Run(checks).passes
        return not passes()

    def hold_after_computing(self) -> bool:
        """Apply rule own-changes-are-state. Return whether all other values are unchanged."""
        if self.pass_quickly():
            return True
        if len(self._state) > _STATE_MAX:
            self._state.clear()
        for place, each in self._checks.items():
            if each.is_data and not _Run([each]).passes():
                # Keep the owner alive, or another object could get its id().
                self._state[place] = each.owner
        return not self.have_failed()

    def _add_data(self, check: _Check) -> None:
        # A descriptor may return a new object each time. Its check would never pass.
        if self._items_left and _Run([check]).passes():
            self._items_left -= 1
            self._add(check)

    def _add(self, check: _Check) -> None:
        self._checks.setdefault((id(check.owner), check.name or None), check)
