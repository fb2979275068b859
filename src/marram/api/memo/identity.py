"""Identity: what all keys of a memoized function have in common.

That is the values that are bound into the function (bound.py), and with track_code its reach
(reach.py). Both are hashed once, into a *reading*. Each call runs the reading's checks (checks.py),
and makes a new reading if a value has changed.

The bound values are first read when the function is decorated, so a value without a form is refused
then. The reach is first read at the first call, because helpers may be defined further down.

A bound variable that the function changes itself, such as a counter, counts by its value at the
reading. Its changes cause no new reading, or each computation would invalidate all results.

Not here: the arguments of a call (keys.py).
Threading: any thread. Threads may make a reading at the same time, and each of those is valid.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass
from hashlib import blake2b
from inspect import Parameter
from types import FunctionType, ModuleType
from typing import Final, NamedTuple

from marram.api.codecs.signatures import signature_of
from marram.api.memo.bound import (
    Bound,
    BoundForms,
    Keyless,
    Memo,
    bound_default,
    bound_into,
    bound_into_key,
)
from marram.api.memo.checks import Checks, State
from marram.api.memo.contexts import varies
from marram.api.memo.forms import NOTHING, Form, digest_of, json_of
from marram.api.memo.layers import layers_of
from marram.api.memo.program import Program
from marram.api.memo.reach import ENVIRONMENT, reach_of
from marram.api.memo.replaced import marks_of
from marram.api.memo.uses import uses_of
from marram.errors import InvalidArgument

# A function keeps this many readings, one for each set of classes and functions in its arguments.
_READINGS_MAX: Final = 64


class Terms(NamedTuple):
    """What decides a function's keys, beside the function. Most are arguments of memoize().

    code_hash: the hash of its own code (code.py); None with track_code=False.
    code_of_format: the classes and functions that encode its results.
    place: the store and the keyspace that have its results.
    """

    name: str | None
    version: int | str
    ignore: Set[str]
    key: Callable[..., object] | None
    allow_pickle: bool
    code_hash: str | None
    code_of_format: Sequence[object]
    program: Program
    place: tuple[str, int]


@dataclass(frozen=True, slots=True)
class Reading:
    """The hash of the start of a JSON array. A call copies it, and adds its arguments.

    before_arguments: the same with a comma, if an item precedes the arguments.
    closing: the part of a key after the digest: a brace, and with track_code /cCODE (keys.py).
    locales: as in Reach. Each call adds their present values, so one reading serves all languages.
    """

    begun: blake2b
    before_arguments: blake2b
    closing: bytes
    checks: Checks
    locales: Sequence[Callable[[], object]]


class _BoundValues(NamedTuple):
    """The bound values as items of a JSON array, and the code among them.

    tracked: the items that count only with track_code.
    """

    items: list[bytes]
    tracked: list[bytes]
    code: list[object]
    checks: Checks


class Identity:
    """Makes the readings of one function.

    These have the last readings for calls without code in their arguments, and may be outdated:

    usual: the reading for calls without a hidden class.
    readings: the reading for each hidden class, under its id().
    """

    def __init__(
        self, name: str, function: Callable[..., object], prefix: bytes, terms: Terms
    ) -> None:
        """Raises InvalidType for a bound value without a form.

        Raises InvalidArgument if ignore= has an unknown name, or one that key= replaces.
        """
        self._name = name
        self._terms = terms
        ignore, parameters = terms.ignore, signature_of(function).parameters
        defaults = _defaults(parameters)
        bound = defaults.keys() | {each.name for each in bound_into(layers_of(function), defaults)}
        others = {path for path in ignore if path.partition(".")[0] not in bound}
        arguments = {path for path in others if path.partition(".")[0] in parameters}
        globals_ = others - arguments
        if unknown := sorted(each for each in globals_ if not _is_global(each, function, terms)):
            raise InvalidArgument(
                f"{name} has no argument, bound value or global {', '.join(unknown)} to ignore. "
                "Give a tuple of names; with one name it needs a comma, as in ignore=('log',)"
            )
        if terms.key is not None and arguments:
            raise InvalidArgument(
                f"key= replaces all arguments of {name}: take {', '.join(sorted(arguments))} out "
                "of ignore="
            )
        # Ignoring a parameter must not also hide a decorator's variable of the same name.
        ignored = ignore - parameters.keys()
        self.memo = Memo(function, prefix, terms.key, ignore, ignored, globals_, terms.program)
        self._state = State()
        self.usual: Reading | None = None
        self.readings: dict[object, Reading] = {}
        self._bound: _BoundValues | None = self._read_bound(is_first=True)

    def reading(self, code: Mapping[object, object] | None, hidden: type | None) -> Reading:
        """Return a reading that is up to date. Raises InvalidType.

        code: the functions, classes and modules in a call's arguments (BoundForms.code).
        hidden: the class of a method's object, if key= hides that object.
        """
        which = (id(hidden), *code) if code and self._terms.code_hash else id(hidden)
        reading = self.readings.get(which)
        if reading is not None:
            if not reading.checks.have_failed():
                return reading
            # The requests of several apps take turns, so each app keeps its reading.
            reading = self.readings.get((which, reading.checks.contexts()))
        if reading is None or reading.checks.have_failed():
            roots = [*(code or {}).values(), *([] if hidden is None else [hidden])]
            reading = self._read(roots)
            # Reading the reach may import a module, which may assign what was read before.
            if reading.checks.have_failed():
                reading = self._read(roots)
            if len(self.readings) >= _READINGS_MAX:
                self.readings.clear()
            if contexts := reading.checks.contexts():
                self.readings[which, contexts] = reading
        self.readings[which] = reading
        self.usual = self.readings.get(id(None))
        return reading

    def other_stores(self, places: list[tuple[str, int]]) -> list[bytes]:
        """Return an item for the stores of some handles, unless all are the results' own store.

        Two tenants' functions may differ only in the store that they read.
        """
        others: list[Form] = [None if each == self._terms.place else [*each] for each in places]
        return [json_of(others)] if self._terms.code_hash and any(others) else []

    def __getstate__(self) -> dict[str, object]:
        # joblib and Dask pickle a script's functions by value. The copy reads its own values.
        return {**vars(self), "_state": State(), "usual": None, "readings": {}, "_bound": None}

    def _read(self, roots: list[object]) -> Reading:
        bound = self._bound
        if bound is None or bound.checks.have_failed():
            bound = self._bound = self._read_bound(is_first=False)
        items, tracked, code, checks = bound
        closing = b"}"
        locales: Sequence[Callable[[], object]] = ()
        if self._terms.code_hash:
            roots = [*code, *self._terms.code_of_format, *roots]
            reach = reach_of(
                self._name, self.memo, roots, lambda: Checks(self._state, bound.checks)
            )
            tracked = [*tracked, json_of(reach.digest), *self.other_stores(reach.places)]
            rest = digest_of(b",".join([self.memo.prefix, *items, *tracked]))
            marks = marks_of(self._name, rest, reach.formless)
            closing += b"/c" + digest_of(json_of([rest, marks])).encode()
            checks, locales = reach.checks, reach.locales
        begun = blake2b(b"[" + b",".join(items), digest_size=16)
        before_arguments = begun.copy()
        before_arguments.update(b"," if items else b"")
        return Reading(begun, before_arguments, closing, checks, locales)

    def _read_bound(self, *, is_first: bool) -> _BoundValues:
        terms, memo, checks = self._terms, self.memo, Checks(self._state)
        layers = layers_of(memo.function)
        defaults = _defaults(signature_of(memo.function).parameters)
        bound = bound_into(layers, defaults)
        bound = bound if terms.key is None else _beside_key(bound, terms.key)
        bound = [each for each in bound if each.holder not in memo.ignored]
        untracked = len(bound) if terms.key is None else None
        # With key=, a call's arguments are not hashed, so hash the defaults here. A partial's
        # keywords count as defaults.
        if terms.key is not None or terms.code_hash:
            # Without key=, each call refuses the defaults that it uses, if it must.
            keyless = Keyless.QUIET if terms.key is None else Keyless.LEFT_OUT
            counted = (name for name in defaults if name not in terms.ignore)
            bound += [bound_default(name, defaults[name], keyless) for name in counted]
        forms = BoundForms(memo.ignored, layers, checks)
        own = forms.of_own(bound[:untracked])
        items: list[Form] = [each for each in own if each[-1] != NOTHING]
        if forms.orders:
            items.append(["", [*forms.orders]])
        own += forms.of_own(bound[len(own) :])
        state = forms.spare_state(checks)
        # By now the function may have put a client into its state, which must not be refused.
        forms.check(self._name, terms.ignore if is_first else terms.ignore | state)
        tracked = [json_of([*own, forms.orders]), *self.other_stores(forms.places)]
        return _BoundValues([*map(json_of, items)], tracked, [*forms.code.values()], checks)


def _defaults(parameters: Mapping[str, Parameter]) -> dict[str, object]:
    return {
        name: each.default for name, each in parameters.items() if each.default is not each.empty
    }


def _is_global(path: str, function: object, terms: Terms) -> bool:
    """Return whether a path may begin with a global that the function's reach includes."""
    if ENVIRONMENT in (path, path.rpartition(".")[0]):
        return True
    name = path.partition(".")[0]
    for layer in layers_of(function):
        if type(layer) is FunctionType and (name in layer.__globals__ or name in _names_in(layer)):
            return True
    modules = (each for each in sys.modules.copy().values() if type(each) is ModuleType)
    return any(_has_name(vars(each), name, is_own=terms.program.has(each)) for each in modules)


def _has_name(space: Mapping[str, object], name: str, *, is_own: bool) -> bool:
    """Return whether tracked code may find a name in a module, or in its functions' closures."""
    if not is_own:
        # A function may import Flask's `request` itself.
        return name in space and varies(space[name])
    functions = (each for each in [*space.values()] if type(each) is FunctionType)
    return name in space or any(name in each.__code__.co_freevars for each in functions)


def _names_in(function: FunctionType) -> set[str]:
    return {use.name for use in uses_of(function.__code__).reads}


def _beside_key(bound: list[Bound], key: object) -> list[Bound]:
    """Leave out a `self` that is also bound into key=, because key= then identifies it."""
    seen = {id(each.cell.cell_contents) for each in bound_into_key(key) if each.is_assigned}
    return [
        each._replace(keyless=Keyless.LEFT_OUT) if each.is_self else each
        for each in bound
        if not (each.is_self and id(each.cell.cell_contents) in seen)
    ]
