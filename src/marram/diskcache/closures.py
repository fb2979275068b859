"""The closure of a memoized function, as a part of its items' keys.

diskcache knows a function by its name alone, so the functions of one factory share their results.
Here the name is followed by a + and a hash of the closure's values (api/memo/bound.py). A function
without such values has diskcache's key.

A value without a form, such as a client, is not refused, because a program that was written for
diskcache must keep running. The first one in a process is left out, and others count by their marks
(api/memo/replaced.py). A decorator's state is left out, such as the time of its last call, which
would give each process keys of its own.

Not here: the rest of the key (memo.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Set
from types import FunctionType

from marram.api.memo.bound import BoundForms, Keyless, bound_into
from marram.api.memo.checks import Checks
from marram.api.memo.forms import NOTHING, Form, digest_of, json_of
from marram.api.memo.layers import is_from_library, is_wrapper, layers_of
from marram.api.memo.replaced import marks_of
from marram.api.memo.state import changed_by, content_of


class Closure:
    """Makes the first part of a function's keys."""

    def __init__(self, function: object, name: object, ignored: Set[str]) -> None:
        """ignored: the names of the variables that don't count."""
        self._function = function
        self._name = name
        self._ignored = ignored
        self._last: tuple[tuple[object], Checks] | None = self._read()

    def base(self) -> tuple[object]:
        """Return the start of a key, for the values that the variables have now."""
        last = self._last
        if last is None or last[1].have_failed():
            last = self._last = self._read()
        return last[0]

    def __getstate__(self) -> dict[str, object]:
        # joblib and Dask pickle a script's functions by value. The copy reads its own values.
        return {**vars(self), "_last": None}

    def _read(self) -> tuple[tuple[object], Checks]:
        layers, checks = layers_of(self._function), Checks()
        own = [each for each in layers if not (is_wrapper(each) and is_from_library(each))]
        decorators = (each for each in own[:-1] if type(each) is FunctionType)
        state = {owner for each in decorators for owner, key in changed_by(each) if key is None}
        variables = [
            each
            for each in bound_into(own, {})
            if each.code is not None
            and state.isdisjoint(map(id, (each.cell, content_of(each.cell))))
        ]
        forms = BoundForms(self._ignored, layers, checks)
        found = forms.of_own([each._replace(keyless=Keyless.QUIET) for each in variables])
        own_paths = forms.spare_state(checks)
        items: list[Form] = [each for each in found if each[-1] != NOTHING]
        formless = [each for each in forms.formless if each[0].partition(".")[0] not in own_paths]
        items += marks_of(str(self._name), digest_of(json_of(items)), formless)
        if not items:
            return (self._name,), checks
        return (f"{self._name}+{digest_of(json_of([items, forms.orders]))}",), checks
