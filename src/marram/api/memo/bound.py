"""The values that are bound into a function, and their forms.

Bound are the closure of each layer (layers.py), the attributes of functions that its code reads,
the arguments of a partial, the `self` or `cls` of a method, a callable object, and a decorator's
defaults or attributes. Such a value has one of the forms in forms.py, or one of these:

    a function                  its name, defaults and bound values; if local, also its code
    a class, list[Page] ...     its name and fields (classes.py); if it is from a factory, also its
                                methods and attributes
    a module                    its name
    a view, collection, queue   its prefix, key or name
    a context decorator         its attributes, or the arguments of its generator
    a pattern, a deque ...      what the tables below say
    a handle, logger or lock    does not count; nor does a list or set that is only added to
    any other object            is refused

Rule no-silent-omission: a value that the program has bound counts, or is refused, or is named in
ignore=. The exception is a library's own object in a library's decorator, such as a retry policy,
which the program never sees. An object or a function of the program's is no exception there.

An object without a form is not taken apart: its sockets and timestamps would give each process keys
of its own.

Not here: when the values are read (identity.py), which can be arguments (arguments.py), and the
code behind a function or a class (reach.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import dis
import enum
import inspect
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import AsyncContextDecorator, ContextDecorator, suppress
from functools import cached_property, lru_cache, partial
from itertools import chain, pairwise, repeat
from types import (
    CellType,
    CodeType,
    FunctionType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Final, NamedTuple, get_args, get_origin

from marram.api.codecs.aliases import is_alias, unaliased
from marram.api.codecs.declared import has_fields
from marram.api.codecs.plain_classes import full_name, name_of
from marram.api.codecs.signatures import signature_of
from marram.api.memo.arrays import is_array
from marram.api.memo.checks import Checks
from marram.api.memo.classes import annotation_form, attributes_of, fields_form
from marram.api.memo.forms import (
    NOTHING,
    Form,
    Forms,
    digest_of,
    has_only_fields,
    is_from_factory,
    json_of,
    members_of,
    package_of,
    state_of,
)
from marram.api.memo.layers import (
    call_method_of,
    is_foreign,
    is_from_library,
    is_wrapper,
    layers_of,
    wrapt_function_of,
)
from marram.api.memo.program import Program
from marram.api.memo.state import CONTAINERS, Place, cells_of, changed_by, defaults_of
from marram.api.memo.uses import uses_of
from marram.errors import InvalidType
from marram.foundation.env.alarms import is_alarm
from marram.foundation.native.stack import check_stack

# These tables name a class by its package and its own name, so that none has to be imported.
_LOCKS: Final = ("Barrier", "Condition", "Event", "Lock", "RLock", "Semaphore")
_NOT_COUNTED: Final = {
    "_thread": ("lock", "RLock"),
    "asyncio": _LOCKS,
    "logging": ("Logger", "LoggerAdapter"),
    "marram": ("AsyncCache", "AsyncHandle", "AsyncLock", "Cache", "FanoutCache", "Handle", "Lock"),
    "multiprocessing": _LOCKS,
    "threading": _LOCKS,
}
_BY_ATTRIBUTES: Final = {
    ("builtins", "code"): ("co_code", "co_names", "co_consts"),
    ("builtins", "complex"): ("real", "imag"),
    ("builtins", "ellipsis"): (),
    ("builtins", "module"): ("__name__",),
    ("builtins", "range"): ("start", "stop", "step"),
    ("builtins", "slice"): ("start", "stop", "step"),
    ("contextlib", "_GeneratorContextManagerBase"): ("func", "args", "kwds"),
    ("marram", "AsyncQueue"): ("name",),
    ("marram", "Keyed"): ("key",),
    ("marram", "Queue"): ("name",),
    ("marram", "TypedBase"): ("_prefix",),
    ("numpy", "dtype"): ("descr",),
    ("numpy", "ufunc"): ("__name__",),
    ("pandas", "Timedelta"): ("asm8",),
    ("pandas", "Timestamp"): ("asm8", "tzinfo"),
    ("re", "Pattern"): ("pattern", "flags"),
    ("string", "Template"): ("template", "delimiter"),
    ("zoneinfo", "ZoneInfo"): ("key",),
}
_BY_ITEMS: Final[dict[type, type]] = {
    Counter: dict,
    MappingProxyType: dict,
    OrderedDict: dict,
    bytearray: bytes,
    defaultdict: dict,
    deque: list,
}
_CONTEXTS: Final = (AsyncContextDecorator, ContextDecorator)
# If more parts of one value lack a form than this, the error names the whole value.
_PATHS_MAX: Final = 3

SETTINGS: Final[dict[type, str]] = {defaultdict: "default_factory", deque: "maxlen"}
"""The attribute of a container that counts beside its items."""


class Keyless(enum.IntEnum):
    """What becomes of a bound value, or a part of it, that has no form."""

    # The value is refused. Where it is let through, as sys.stdout is, its class counts.
    BY_CLASS = 0
    # The value is refused. Where it is let through, nothing counts.
    LEFT_OUT = 1
    # The value is refused if the program has defined its class, and otherwise left out.
    IN_LIBRARY = 2
    # The value is left out.
    QUIET = 3


class Bound(NamedTuple):
    """A bound value, in a cell that is empty until the variable is assigned.

    is_self: whether the value is a method's `self`, or a callable object.
    code: for a closure variable, the code of the function that has the closure.
    holder: for an attribute of a function, the name of the variable that refers to the function.
    owner: for an attribute of a decorator's object, that object.
    """

    name: str
    cell: CellType
    keyless: Keyless = Keyless.BY_CLASS
    is_self: bool = False
    code: CodeType | None = None
    holder: str = ""
    owner: object = None

    @property
    def is_assigned(self) -> bool:
        """Whether the cell has a value."""
        return self.cell != CellType()


class Memo(NamedTuple):
    """The attribute `_memo` of a memoized function, which identifies it in another's closure.

    prefix: the function's name, version and own code, in the form of a key's prefix.
    key: its key= function, which may identify the ignored values instead.
    ignore: all paths in its ignore=.
    ignored: those of them that name no parameter.
    ignored_globals: those that name no bound value either.
    """

    function: Callable[..., object]
    prefix: bytes
    key: Callable[..., object] | None
    ignore: Set[str]
    ignored: Set[str]
    ignored_globals: Set[str]
    program: Program


def memo_of(layer: object) -> Memo | None:
    """Return the Memo of a layer that memoize() has made; None for any other."""
    attributes = vars(layer) if type(layer) is FunctionType else {}
    memo = attributes.get("_memo")
    # functools.wraps() copies _memo to outer decorators, so check that it is this layer's.
    return memo if isinstance(memo, Memo) and memo.function is attributes["__wrapped__"] else None


def bound_into(layers: Iterable[Any], defaults: Mapping[str, Any]) -> list[Bound]:
    """Return the values that are bound into these layers, outermost layer first.

    defaults: the signature's defaults. They are left out, because they are already hashed as
    arguments. A partial's keywords are often among them.
    """
    # The values are collected by the id() of their cells, because two layers may share a cell.
    found: dict[int, Bound] = {}
    for layer in layers:
        own_defaults = _defaults_of(layer, defaults) if is_wrapper(layer) else ()
        for each in chain(_bound_into(layer, defaults), own_defaults):
            found.setdefault(id(each.cell), each)
    return list(found.values())


def bound_into_key(key: object) -> list[Bound]:
    """Return the closure values and the defaults of a key= function."""
    return [
        each._replace(name=f"key.{each.name}")
        for layer in layers_of(key)
        for each in chain(_bound_into(layer, {}), _defaults_of(layer, {}))
    ]


def bound_default(name: str, value: object, keyless: Keyless) -> Bound:
    """Return a parameter's default. An object() stands for "not given", and is left out."""
    return Bound(name, CellType(value), Keyless.QUIET if type(value) is object else keyless)


def _keyless_in(layer: object) -> Keyless:
    return _keyless_in_decorator(layer) if is_wrapper(layer) else Keyless.BY_CLASS


def _keyless_in_decorator(code: object) -> Keyless:
    return Keyless.IN_LIBRARY if is_foreign(code) else Keyless.LEFT_OUT


def _bound_into(layer: Any, defaults: Mapping[str, Any]) -> Iterator[Bound]:
    kind = type(layer)
    if kind is FunctionType:
        for name, cell in zip(layer.__code__.co_freevars, layer.__closure__ or (), strict=True):
            if _is_only_added_to(layer.__code__, name, cell):
                # Yield a placeholder, so that ignore= still accepts the variable's name.
                yield Bound(name, CellType(object()), Keyless.QUIET)
            elif name != "__class__":
                # The cell __class__ is skipped: only super() uses it, and the function's qualified
                # name already has the class.
                yield Bound(name, cell, _keyless_in(layer), code=layer.__code__)
            if cell != CellType() and type(cell.cell_contents) is FunctionType:
                for each in _attributes_read(layer, cell.cell_contents):
                    yield each._replace(holder=name)
    elif issubclass(kind, partial):
        for name, value in zip(_positional_names(layer.func), layer.args, strict=False):
            yield Bound(name, CellType(value))
        for name, value in layer.keywords.items():
            if name not in defaults or defaults[name] is not value:
                yield Bound(name, CellType(value))
        yield from _bound_into_object(layer)
    elif is_wrapper(layer):
        yield from _bound_into_object(layer)
    elif not issubclass(kind, type):
        owner = getattr(layer, "__self__", None) if _is_routine(layer) else layer
        # A built-in function has its module as its `self`.
        if owner is not None and (kind is MethodType or type(owner) is not ModuleType):
            name = "cls" if issubclass(type(owner), type) else "self"
            yield Bound(name, CellType(owner), is_self=True)


def _bound_into_object(layer: Any) -> Iterator[Bound]:
    """Yield the attributes of a layer that is an object, and the values bound into its methods.

    Attributes that update_wrapper() has copied from the wrapped function are left out.
    """
    kind, functions = type(layer), []
    if call_method_of(layer) is not None:
        attributes = state_of(layer)
        if is_from_factory(kind) and not is_from_library(layer):
            attributes += attributes_of(kind).items()
            functions = [each for each in vars(kind).values() if type(each) is FunctionType]
        copied = getattr(getattr(layer, "__wrapped__", None), "__dict__", {})
        for name, value in attributes:
            if not (name.startswith("__") or (name in copied and copied[name] is value)):
                yield Bound(name, CellType(value), _keyless_in_decorator(layer), owner=layer)
    else:
        functions = layers_of(wrapt_function_of(layer))
    for function in functions:
        for each in chain(_bound_into(function, {}), _defaults_of(function, {})):
            is_own_class = each.is_assigned and each.cell.cell_contents is kind
            if not is_own_class:
                yield each._replace(keyless=max(each.keyless, _keyless_in_decorator(function)))


def _attributes_read(reader: FunctionType, function: FunctionType) -> Iterator[Bound]:
    """Yield the attributes of `function` that the code of `reader` reads and never assigns."""
    for name, value in sorted(vars(function).items()):
        # Skip the methods that libraries attach to a function, such as forget() or cache_clear().
        is_api = callable(value) and is_from_library(value)
        if not (name.startswith("__") or is_api) and _uses_of(reader.__code__, name) == {"LOAD"}:
            yield Bound(name, CellType(value), _keyless_in(reader))


def _uses_of(code: CodeType, name: str) -> set[str]:
    """Return what some code does with an attribute of this name: LOAD, STORE or DELETE."""
    steps = (step for step in dis.get_instructions(code) if step.opcode in dis.hasname)
    uses = {step.opname.partition("_")[0] for step in steps if step.argval == name}
    if "getattr" in code.co_names and name in code.co_consts:
        uses.add("LOAD")
    return uses.union(*(_uses_of(each, name) for each in code.co_consts if type(each) is CodeType))


def _is_only_added_to(code: CodeType, name: str, cell: CellType) -> bool:
    """Return whether a variable is a list or set that the code never reads, such as a log."""
    if cell == CellType() or type(cell.cell_contents) not in (list, set):
        return False
    return all(
        step.opname == "LOAD_DEREF"
        and after.opname in ("LOAD_METHOD", "LOAD_ATTR")
        and after.argval in ("append", "extend", "add")
        for step, after in pairwise(dis.get_instructions(code))
        if step.argval == name or (type(step.argval) is tuple and name in step.argval)
    )


def _hides_its_content(value: Any, class_name: str) -> bool:
    """Return whether the attributes in _BY_ATTRIBUTES fail to identify this value."""
    return (
        # All ufuncs that numpy.frompyfunc() makes from lambdas have the same name.
        (class_name == "ufunc" and value.__name__.endswith("(vectorized)"))
        or (class_name == "dtype" and value.subdtype is not None)
        # ZoneInfo.from_file() makes a zone without a key.
        or (class_name == "ZoneInfo" and value.key is None)
    )


def _positional_names(function: Any) -> Iterator[str]:
    names: list[str] = []
    with suppress(ValueError):  # some built-in functions have no signature
        parameters = signature_of(function).parameters.values()
        names = [each.name for each in parameters if each.kind < each.VAR_POSITIONAL]
    return chain(names, repeat("args"))


def _is_routine(value: Any) -> bool:
    """Return whether a value is a function or a method, and no object that only poses as one."""
    return type(value) is MethodType or (
        inspect.isroutine(value) and hasattr(value, "__qualname__") and not call_method_of(value)
    )


class BoundForms(Forms):
    """Makes the forms of one function's bound values.

    code: the functions, classes and modules that were met, under keys that identify their code.
    places: the store and the keyspace of each handle, view and queue that was met.
    formless: the path of each value without a form, and that value (replaced.py).
    """

    def __init__(
        self, ignored: Set[str], own_layers: Sequence[Any] = (), checks: Checks | None = None
    ) -> None:
        """own_layers: the memoized function's layers, which are skipped as bound values.

        checks: gets a check for each value that is read.
        """
        super().__init__(ignored)
        self.code: dict[object, object] = {}
        self.places: list[tuple[str, int]] = []
        self.formless: list[tuple[str, object]] = []
        self._own_layers = own_layers
        self._checks = checks
        self._own_cells: list[CellType] = []
        self._found: list[tuple[Bound, str]] = []  # each closure variable so far, and its path
        # These functions and classes have been visited. Their closures can form cycles.
        self._functions: list[Any] = []
        self._layers: list[Any] = [*own_layers]
        self._keyless = Keyless.BY_CLASS
        # This maps each path whose form does not identify its value to the reason.
        self._doubts: dict[str, str] = {}

    def of_own(self, bound: list[Bound]) -> list[list[Form]]:
        """Return ["", name, form] for each of the function's own bound values."""
        self._own_cells += [each.cell for each in bound]
        return [self._variable(each, each.name) for each in bound]

    def spare_state(self, checks: Checks) -> set[str]:
        """Remove the checks of what the functions change themselves, or only print or log.

        Returns the paths of the variables that they change.
        """
        state: set[Place] = set()
        unread: set[Place] = {(id(each.cell), None) for each, _ in self._found}
        for layer in self._layers:
            if type(layer) is FunctionType:
                state.update(changed_by(layer))
                cells, reads = cells_of(layer), uses_of(layer.__code__).reads
                unread -= {(id(cells[use.name]), None) for use in reads if not use.is_global}
        checks.remove(state | unread)
        owners = {owner for owner, _ in state}
        return {
            path
            for each, path in self._found
            if id(each.cell) in owners or id(each.cell.cell_contents) in owners
        }

    def check(self, function_name: str, ignored: Set[str]) -> None:
        """Raise InvalidType if a part has no form, unless it is at or below a path in `ignored`."""
        doubts = [
            path
            for path in self._doubts
            if not any(f"{path}.".startswith(f"{each}.") for each in ignored)
        ]
        if not doubts:
            return
        variables: dict[str, list[str]] = defaultdict(list)
        for path in doubts:
            variables[path.partition(".")[0]].append(path)
        names = tuple(
            each
            for name, paths in variables.items()
            for each in (paths if len(paths) <= _PATHS_MAX else [name])
        )
        raise InvalidType(
            f"memoize() cannot tell the results of {function_name} apart by {doubts[0]}, because "
            f"{self._doubts[doubts[0]]}. If it does not affect the results, pass ignore={names!r}. "
            "If it does, also put what identifies it into version= or key="
        )

    def _variable(self, bound: Bound, path: str) -> list[Form]:
        is_checked = path not in self._ignored and bound.keyless is not Keyless.IN_LIBRARY
        if self._checks is not None and is_checked:
            self._add_check(self._checks, bound, path)
        return ["", bound.name, self._read(bound, path) if bound.is_assigned else NOTHING]

    def _add_check(self, checks: Checks, bound: Bound, path: str) -> None:
        if bound.owner is not None:
            checks.field(bound.owner, bound.name, bound.cell.cell_contents)
        elif bound.code is not None:
            value = checks.cell(bound.cell)
            self._found += [(bound, path)] if bound.is_assigned else []
            if type(value) is FunctionType:
                for name in uses_of(bound.code).attributes:
                    checks.variable(vars(value), name, value)

    def _meet(self, value: Any, path: str) -> None:
        kind = type(value)
        # HOT: most arguments are built-in data.
        if kind.__module__ != "builtins" or kind in (type, ModuleType):
            found = value if issubclass(kind, type | ModuleType) else kind
            self.code[id(found)] = found
        if self._checks is None or self._keyless is Keyless.IN_LIBRARY:
            return
        if issubclass(kind, CONTAINERS) or (is_array(kind) and not value.dtype.hasobject):
            self._checks.content(value, path)
        elif not issubclass(kind, type | enum.Enum | tuple) and has_fields(kind):
            for name in (*getattr(kind, "__struct_fields__", ()), *dict(state_of(value))):
                self._checks.field(value, name, getattr(value, name))

    def _read(self, bound: Bound, path: str) -> Form:
        value, outer = bound.cell.cell_contents, self._keyless
        self._keyless = bound.keyless
        try:
            form = self.of(value, path)
            # Encode the form now, because that raises for an int with too many digits for str().
            json_of(form)
        except InvalidType:
            # ArgumentForms has refused the value, and the caller must see that error.
            raise
        except Exception as error:
            # The value contains itself, or is a proxy that is not bound yet.
            if is_alarm(error):
                raise
            # Raise RecursionError if the caller's own recursion has used up the stack.
            check_stack()
            form = self._unknown(value, path)
        finally:
            self._keyless = outer
        return form

    def _other(self, value: Any, path: str) -> Form:
        kind = type(value)
        if issubclass(kind, type):
            has_more = is_from_factory(value) and not has_only_fields(value)
            members = self._from_factory(value, path) if has_more else []
            return ["class", name_of(value), *self._fields_of(value), *members]
        is_annotation = package_of(kind) in ("types", "typing", "typing_extensions")
        if is_annotation and is_alias(value):
            meant = unaliased(value, keeps_extras=True)
            return self._unknown(value, path) if meant is value else self.of(meant, path)
        if package_of(kind) in ("types", "typing") and (origin := get_origin(value)) is not None:
            name = self.of(origin, path) if isinstance(origin, type) else annotation_form(origin)
            tag = "*alias" if getattr(value, "__unpacked__", False) is True else "alias"
            return [tag, name, *(self.of(part, path) for part in get_args(value))]
        if package_of(kind) == "marram":
            self.places += _place_of(value)
        if kind in _BY_ITEMS:
            form = [name_of(kind), self.of(_BY_ITEMS[kind](value), path)]
            setting = getattr(value, SETTINGS[kind]) if kind in SETTINGS else None
            return form if setting is None else [*form, self.of(setting, path)]
        for base in kind.__mro__:
            package = package_of(base)
            if base.__name__ in _NOT_COUNTED.get(package, ()):
                return NOTHING
            if (names := _BY_ATTRIBUTES.get((package, base.__name__))) is not None:
                if _hides_its_content(value, base.__name__):
                    return self._unknown(value, path)
                return [
                    f"{package}.{base.__name__}",
                    *(self.of(getattr(value, name), path) for name in names),
                ]
        if issubclass(kind, _CONTEXTS) and not is_from_library(value):
            settings = self._fields(state_of(value), path)
            return [name_of(kind), settings] if settings else NOTHING
        if callable(value) and (
            issubclass(kind, partial) or is_wrapper(value) or _is_routine(value)
        ):
            return self._function(value, path)
        return self._unknown(value, path)

    def _fields_of(self, kind: type) -> tuple[Form, ...]:
        return _hash_of_fields(kind)

    def _if_it_has_a_key(self, value: object, path: str) -> list[Form]:
        # HOT: most enums have int or str values, which go into the key's JSON unchanged.
        if type(value) is int or type(value) is str:
            return [value]
        forms = _SettingForms(self._ignored)
        forms._functions = self._functions
        forms.code = self.code
        form = forms._read(Bound(path, CellType(value)), path)
        return [] if forms._doubts else [form, *forms.orders]

    def _from_factory(self, kind: type, path: str) -> list[Form]:
        if _index(kind, self._functions) is not None:
            return []
        self._functions.append(kind)
        forms: list[Form] = []
        for base in kind.__mro__[:-1]:
            forms.append(name_of(base))
            for name, value in members_of(kind, base) if is_from_factory(base) else ():
                for part in _parts_of_member(name, value):
                    forms.append([name, self.of(part, f"{path}.{name}")])
        return forms

    def _unknown(self, value: Any, path: str) -> Form:
        is_hidden = self._keyless is Keyless.IN_LIBRARY and is_foreign(value)
        is_output = value is sys.stdout or value is sys.stderr
        self.formless += [] if is_output else [(path, value)]
        if not (is_hidden or is_output or self._keyless is Keyless.QUIET):
            self._doubts[path] = f"{full_name(type(value))} has no key"
        return ["object", name_of(type(value))] if self._keyless is Keyless.BY_CLASS else NOTHING

    def _function(self, function: Any, path: str) -> Form:
        if _index(function, self._own_layers) is not None:
            return NOTHING
        if (number := _index(function, self._functions)) is not None:
            return ["again", number]
        self._functions.append(function)
        layers, ignored = layers_of(function), self._ignored
        # If the function is memoized itself, _parts() adds its ignored paths to self._ignored.
        names, bound = self._parts(layers, path)
        keyless = self._keyless
        if keyless is Keyless.IN_LIBRARY and not is_foreign(layers[-1]):
            # The program has given its own function, such as a callback, to a library's decorator.
            # Its values without a form are refused.
            keyless = Keyless.LEFT_OUT
        variables = [
            self._variable(each._replace(keyless=max(each.keyless, keyless)), f"{path}.{each.name}")
            for each in bound
            if _index(each.cell, self._own_cells) is None
        ]
        # Restore the ignored paths, or they would apply to the other functions in the same list,
        # which have the same path.
        self._ignored = ignored
        if self._is_own_code(layers[-1]) and all(each[-1] is NOTHING for each in variables):
            # This is the memoized function itself: a recursive function has itself in its closure,
            # wrapped in its decorators.
            return NOTHING
        return ["function", names, [*variables]]

    def _parts(self, layers: list[Any], path: str) -> tuple[list[Form], list[Bound]]:
        """Return the names of another function's layers, and what is bound into them."""
        names: list[Form] = []
        bound: list[Bound] = []
        # A memoized function refuses its own bound values if it must.
        is_memoized = False
        for layer in layers:
            if _index(layer, self._own_layers) is not None:
                continue
            if (memo := memo_of(layer)) is not None:
                is_memoized = True
                names.append(memo.prefix.decode())
                bound += bound_into_key(memo.key)
                self._ignored = self._ignored | {f"{path}.{name}" for name in memo.ignored}
                continue
            names.append(self._name(layer, path))
            self._meet_layer(layer)
            for each in chain(_bound_into(layer, {}), _defaults_of(layer, {})):
                is_layer = each.is_assigned and _index(each.cell.cell_contents, layers) is not None
                if each.is_self or not is_layer:
                    bound.append(each._replace(keyless=Keyless.QUIET) if is_memoized else each)
        return names, bound

    def _meet_layer(self, layer: Any) -> None:
        self._layers.append(layer)
        for each in layers_of(wrapt_function_of(layer)):
            self._meet_layer(each)
        if type(layer) is not FunctionType:
            self._meet(layer, "")
            return
        # The functions of one factory have the same code, and so the same key.
        self.code[id(layer.__code__), id(layer.__globals__)] = layer

    def _name(self, layer: Any, path: str) -> Form:
        if type(layer) is FunctionType:
            code = layer.__code__
            # Lambdas share their name, and so may the functions in two branches of a factory.
            is_ambiguous = "<" in code.co_qualname and not is_wrapper(layer)
            return [name_of(layer), self.of(code, path) if is_ambiguous else code.co_qualname]
        if hasattr(layer, "__qualname__") and hasattr(layer, "__module__"):
            return name_of(layer)
        return str(layer.__qualname__) if _is_routine(layer) else name_of(type(layer))

    def _is_own_code(self, layer: Any) -> bool:
        own = self._own_layers[-1] if self._own_layers else None
        return layer is own or (
            type(layer) is type(own) is FunctionType and layer.__code__ is own.__code__
        )


class _SettingForms(BoundForms):
    """Makes the forms of an enum's values and a field's default, which may refer to their class."""

    def _fields_of(self, kind: type) -> tuple[Form, ...]:
        return ()


@lru_cache(maxsize=256)
def _hash_of_fields(kind: type) -> tuple[Form, ...]:
    """Return the hash of a class's fields; nothing if it has none."""
    forms = _SettingForms(frozenset())
    fields = fields_form(kind, lambda value: forms._if_it_has_a_key(value, ""))
    return (digest_of(json_of(fields)),) if fields else ()


def _defaults_of(layer: Any, counted: Mapping[str, Any]) -> Iterator[Bound]:
    """Yield a function's defaults, except those in `counted`.

    A default can bind a value, as in `lambda x, n=n: ...`.
    """
    if type(layer) is FunctionType:
        for name, value in defaults_of(layer).items():
            if name not in counted or counted[name] is not value:
                yield bound_default(name, value, _keyless_in(layer))


def _parts_of_member(name: str, member: Any) -> Sequence[object]:
    """Return the values that identify a method or an attribute of a class."""
    kind = type(member)
    if issubclass(kind, classmethod | staticmethod):
        parts = [member.__func__]
    elif issubclass(kind, property):
        parts = [member.fget, member.fset, member.fdel]
    elif kind is cached_property:
        parts = [member.func]
    else:
        parts = [member]
    # An enum keeps its records under names such as _member_map_. Its members count as its fields.
    is_record = name.startswith("_") and name.endswith("_") and not name.startswith("__")
    is_generated = kind is MemberDescriptorType or package_of(kind) == "enum"
    return () if is_record or is_generated else parts


def _place_of(value: object) -> list[tuple[str, int]]:
    """Return the store and the keyspace of a handle, a view or a queue; nothing for others."""
    for each in (value, getattr(value, "_db", None)):
        if isinstance(place := getattr(each, "_place", None), tuple):
            return [place]
    return []


def _index(wanted: object, among: Sequence[object]) -> int | None:
    """Like list.index(), but by identity: == may be anything for a user's object."""
    return next((at for at, each in enumerate(among) if each is wanted), None)
