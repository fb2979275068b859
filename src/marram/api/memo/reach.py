"""The reach of a function: the program's code and constants that it can use, at any depth.

With track_code, its hash is a part of the function's keys. The walk begins at the function, and at
the functions and classes among its bound values and arguments. It follows the globals that their
code reads (uses.py), and the imports in that code:

    a function of the program   its code, defaults and closure, and all that its code reads
    a class of the program      its bases, fields, attributes and methods
    an object of such a class   its class, its fields, and the attributes that some code reads
    a module of the program     the names that some code reads
    data                        its content; only the part that is read, as in RATES["de"]
    a subclass of data          its content, also if the class is a library's
    a library's code            its name, and the program's functions that it wraps
    a handle, a view, a queue   its store, unless that has the results; and its prefix or name
    an environment variable     its value
    a logger, a lock            nothing
    a global of each request    is refused (contexts.py)
    a model, a template         its content (contents.py)
    any other object            its class, and a mark if it has replaced another (replaced.py)

State (state.py) does not count, nor does a global that is only printed or logged.

Rule same-reach-everywhere: the hash has no name of the program's modules or files, no line number,
no address, and no order of a set. So all processes that run the same code share their results.

Each function, class, module and object is a *node*, and is numbered when it is first found. A form
refers to a node by that number, so cycles need no recursion. A later node may show that an earlier
value is state, or that an attribute is read. The walk is then repeated with that knowledge.

Not here: the bound values of the memoized function (bound.py), and later changes (checks.py).
Threading: any thread. The walk takes no lock, because it may import the program's modules.
"""

from __future__ import annotations

import gc
import logging
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from inspect import getattr_static
from types import FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from marram.api.codecs.declared import field_types, has_fields, is_model
from marram.api.codecs.differences import SCALARS
from marram.api.codecs.plain_classes import name_of
from marram.api.memo.arrays import is_array, is_table
from marram.api.memo.bound import SETTINGS, BoundForms, Memo, memo_of
from marram.api.memo.checks import Checks
from marram.api.memo.classes import annotation_form, settings_of
from marram.api.memo.code import code_hash
from marram.api.memo.contents import content_hash
from marram.api.memo.contexts import (
    LOCALES,
    Read,
    current_app,
    is_called_by_library,
    is_current_app,
    is_per_context,
    is_thread_local,
    varies,
)
from marram.api.memo.forms import BY_REPR, NOTHING, Form, digest_of, json_of, package_of, state_of
from marram.api.memo.layers import layers_of, wrapt_function_of
from marram.api.memo.program import Program, imported
from marram.api.memo.state import (
    CONTAINERS,
    MISSING,
    Methods,
    Place,
    cells_of,
    changed_by,
    content_of,
    defaults_of,
)
from marram.api.memo.uses import ANY_VARIABLE, Import, Step, Use, uses_of
from marram.foundation.env.alarms import ignoring, is_alarm
from marram.foundation.native.stack import check_stack

_logger = logging.getLogger("marram.memo")

ENVIRONMENT: Final = "os.environ"
"""The path of the environment in ignore=. A variable's name may follow it, after a dot."""

_COLLECTIONS: Final = (*CONTAINERS, tuple, frozenset)
_BUILT_IN_ROUTINES: Final = (type(abs), type(str.upper), type(str.__len__), type("".__len__))
_NAMESPACES: Final = ("argparse.Namespace", "types.SimpleNamespace")
_DJANGOS_SETTINGS: Final = "django.conf.LazySettings"
_OF_PYDANTIC: Final = ("__pydantic_extra__", "__pydantic_private__")
_CAPTURING: Final = "redirect_stdout"
_TEMPLATES: Final = frozenset(("format", "format_map", "render"))
# This stands among the attributes if some code may call a method of any name.
_ANY_METHOD: Final = "*"
_GLOBALS: Final = Use(True, "globals")
# The walk knows all that an object inherits from the classes of these packages.
_KNOWN_BASES: Final = ("abc", "builtins", "collections", "contextlib", "enum", "typing", *BY_REPR)
# An object of one of these classes, or of a subclass, has its content in these attributes.
_PARTS: Final = {
    "builtins.classmethod": ("__func__",),
    "builtins.method": ("__func__", "__self__"),
    "builtins.property": ("fget", "fset", "fdel"),
    "builtins.staticmethod": ("__func__",),
    "collections.ChainMap": ("maps",),
    "collections.UserDict": ("data",),
    "collections.UserList": ("data",),
    "configparser.RawConfigParser": ("_defaults", "_sections"),
    "configparser.SectionProxy": ("name", "parser"),
    "django.utils.functional.lazy.<locals>.__proxy__": ("_args",),
    "flask_babel.speaklater.LazyString": ("_args", "_kwargs"),
    "functools.partial": ("func", "args", "keywords"),
    "functools.partialmethod": ("func", "args", "keywords"),
    "sqlalchemy.sql.elements.TextClause": ("text", "_bindparams"),
}
# A form with more items than this is replaced by its hash, so that large data takes little memory.
_LONG: Final = 100


class _Body(NamedTuple):
    """A function without its closure and defaults, which count as bound values or arguments."""

    function: FunctionType


@dataclass
class _Known:
    """What the walks have found out so far. It only grows.

    only_called: whether to leave out the methods that no code calls.
    handed: the state that some code sets for other code (Uses.handed).
    attributes: the names of the attributes that some code reads.
    read_by_text: the id() of each object or module of which any attribute may be read.
    """

    ignored: set[str]
    only_called: bool = False
    state: set[Place] = field(default_factory=set)
    handed: set[Place] = field(default_factory=set)
    attributes: set[str] = field(default_factory=set)
    read_by_text: set[int] = field(default_factory=set)


class Reach(NamedTuple):
    """The hash of a function's reach, in hex, and the checks of all that it has read.

    places, formless: as in BoundForms. They are not in the hash.
    locales: the functions that return the locales which the code may read (contexts.py).
    """

    digest: str
    checks: Checks
    places: list[tuple[str, int]]
    formless: list[tuple[str, object]]
    locales: list[Callable[[], object]]


def reach_of(
    name: str, memo: Memo, roots: Sequence[object], new_checks: Callable[[], Checks]
) -> Reach:
    """Return a function's reach. Raises InvalidType if the function reads a global of each request.

    roots: further functions, classes and modules that the function is given.
    """
    walk, form, checks = _final_walk(memo, roots, _Known({*memo.ignored_globals}), new_checks)
    if walk.reads and (reads := _context_reads(memo, roots)):
        of_key = memo._replace(function=memo.key or bool, ignored_globals=set())
        in_key = {id(read.holder) for read in _context_reads(of_key, ())}
        for read in reads:
            if id(read.holder) not in in_key:
                raise read.refusal(name)
    names = ", ".join(sorted(walk.globals)) or "none"
    _logger.debug("the globals in the keys of %s: %s", memo.prefix.decode(), names)
    objects = {id(value): value for _, value in walk.formless}.values()
    contents: Form = [content_hash(value, checks) for value in objects]
    locales = [locale for package, locale in LOCALES.items() if package in walk.packages]
    digest = digest_of(json_of([form, contents]))
    return Reach(digest, checks, walk.places, walk.formless, locales)


def _context_reads(memo: Memo, roots: Sequence[object]) -> list[Read]:
    """Return what a call can read of a request or a thread, unless it has put that there itself."""
    known = _Known({*memo.ignored_globals}, only_called=True)
    reads = _final_walk(memo, roots, known, Checks)[0].reads
    return [r for r in reads if not r.is_filled(known.state - known.handed, known.attributes)]


def _final_walk(
    memo: Memo, roots: Sequence[object], known: _Known, new_checks: Callable[[], Checks]
) -> tuple[_Walk, Form, Checks]:
    while True:
        walk = _Walk(memo.program, known, checks := new_checks())
        form = walk.of_all(memo, sorted(roots, key=_label))
        if walk.is_final():
            return walk, form, checks


class _Walk(BoundForms):
    """Makes the forms of all nodes once.

    globals: the names of the globals that have counted.
    packages: the top-level packages of the values and imports that were met.
    reads: the reads of a global of each request.
    """

    def __init__(self, program: Program, known: _Known, checks: Checks) -> None:
        super().__init__(frozenset())
        self.globals: set[str] = set()
        self.packages: set[str] = set()
        self.reads: list[Read] = []
        self._program = program
        self._known = known
        self._check = checks
        self._nodes: list[tuple[Any, str]] = []
        self._numbers: dict[tuple[int, bool], int] = {}
        self._own_classes: dict[int, bool] = {}
        self._environment: set[str] = set()  # as in Uses, of all code
        self._texts: set[str] = set()
        self._open: set[int] = set()  # the containers whose forms are being made
        # These record the decisions that later knowledge can overturn.
        self._state_before, self._ignored_before = {*known.state}, {*known.ignored}
        self._counted: set[Place] = set()
        self._unread: set[Place] = set()
        self._methods = Methods()
        self._changing_methods: dict[int, list[tuple[str, FunctionType]]] = {}
        self._with_state = {owner for owner, _ in known.state}

    def of_all(self, memo: Memo, roots: Iterable[object]) -> Form:
        """Return the forms of the function, of further roots, and of all nodes behind them."""
        self._take_ignored(memo)
        layers = layers_of(memo.function)
        forms: list[Form] = [[_label(each), *self._dispatched(each, "")] for each in layers[:-1]]
        decorators = (each for layer in layers for each in layers_of(wrapt_function_of(layer)))
        for each in (*layers, *decorators, *_owner_of(layers[-1]), *roots):
            root = each if _is_code(each) else type(each)
            self._methods.note_call(_label(root).rpartition(".")[2])
            if self._program.has(root):
                forms.append(self._node(_Body(root) if type(root) is FunctionType else root, ""))
        # The list grows while it is walked.
        for node, path in self._nodes:
            forms.append(self._describe(node, path))
        return _short(forms + self._of_environment())

    def is_final(self) -> bool:
        """Return whether all that is known by now would give the same forms."""
        known = self._known
        self._methods.add_state(known.state, known.read_by_text)
        new = known.state - self._state_before
        return (
            known.ignored == self._ignored_before
            and self._counted.isdisjoint(new | {(owner, None) for owner, _ in new})
            and not any(self._is_read(owner, name) for owner, name in [*self._unread])
        )

    # -- values ------------------------------------------------------------------------------------

    def of(self, value: Any, path: str) -> Form:
        kind = type(value)
        if kind is str:
            self._texts.add(value)
        if value is None or kind is str or kind is bool:
            return value  # type: ignore[no-any-return]
        if value is os.environ or value is os.getenv:
            self._environment.add(ANY_VARIABLE)
            return _label(value)
        if kind is int:
            # JSON would refuse an int with very many digits.
            return ["int", hex(value)]
        self.packages.add(_package_behind(value))
        if is_current_app(value):
            app = self._check.context(current_app)
            return NOTHING if app is MISSING else self.of(app, path)
        if varies(value):
            self._note_read(value, None, path)
            if not self._is_own_class(kind):
                return ["object", name_of(kind)]
        if kind is FunctionType or (_is_code(value) and self._program.has(value)):
            return self._node(value, path)
        if issubclass(kind, type):
            return ["class", name_of(value)]
        if self._is_own_class(kind) or name_of(kind) in _NAMESPACES:
            return self._node(value, path)
        if kind is MethodType:
            self._methods.note_call(_label(layers_of(value)[-1]).rpartition(".")[2])
        try:
            if _is_lazy_proxy(value):
                return ["object", name_of(kind)]
            if issubclass(kind, _COLLECTIONS) and package_of(kind) in ("builtins", "collections"):
                return self._collection(value, path)
            if kind is MappingProxyType:
                # The mapping behind it can change, so check that one, and not a copy.
                return [name_of(kind), self.of(gc.get_referents(value)[0], path)]
            if is_array(kind) or is_table(kind):
                self._check.content(value, path)
            return super().of(value, path)
        except Exception as error:
            # A proxy that is not bound may raise anything.
            if is_alarm(error):
                raise
            check_stack()
            return self._formless(value, path)

    def _of_environment(self) -> list[Form]:
        """Return the forms of the environment variables that are set, and that some code reads."""
        names = self._environment
        if not names or ENVIRONMENT in self._known.ignored:
            return []
        if ANY_VARIABLE in names:
            # A helper may be given the name. A shell sets "_", which is also a common text.
            names = names | (self._texts - {"_"})
        # The dict behind os.environ is compared a hundred times faster than os.environ itself.
        self._check.content(getattr(os.environ, "_data", os.environ), ENVIRONMENT)
        forms: list[Form] = []
        for name in sorted(filter(str.isascii, names)):
            path, value = f"{ENVIRONMENT}.{name}", os.environ.get(name)
            if value is not None and path not in self._known.ignored:
                self.globals.add(path)
                forms.append([name, value])
        return forms

    def _formless(self, value: object, path: str) -> Form:
        self.formless.append((path, value))
        return ["object", name_of(type(value))]

    def _collection(self, value: Any, path: str, base: type | None = None) -> Form:
        """Return the form of a container's content. base: its built-in class, for a subclass."""
        kind = base or type(value)
        if id(value) in self._open or not self._counts(value, None, path):
            return NOTHING
        has_state = id(value) in self._with_state
        if issubclass(kind, CONTAINERS) and not has_state:
            self._check.content(value, path)
        self._open.add(id(value))
        try:
            # The copies are atomic, so another thread may change the container meanwhile.
            if issubclass(kind, dict):
                forms = self._pairs(value, dict(value), path, has_state=has_state)
            else:
                forms = self._elements(list(value), path, is_set=issubclass(kind, set | frozenset))
        finally:
            self._open.remove(id(value))
        setting = getattr(value, SETTINGS[kind]) if kind in SETTINGS else None
        return [kind.__name__, _short(forms), self.of(setting, path)]

    def _pairs(
        self, owner: Any, items: dict[Any, Any], path: str, *, has_state: bool
    ) -> list[Form]:
        is_whole = not has_state and not any(each.startswith(path) for each in self._known.ignored)
        if is_whole and len(items) > _LONG:
            parts = [*items], [*items.values()]
            return [_short(self._elements(each, path, is_set=False)) for each in parts]
        forms: list[Form] = []
        for key, item in items.items():
            if type(key) is not str:
                forms.append([self.of(key, path), self.of(item, path)])
            elif is_whole or self._counts(owner, key, f"{path}.{key}"):
                if has_state:
                    self._check.item(owner, key, item)
                forms.append([key, self.of(item, f"{path}.{key}")])
        return forms

    def _elements(self, items: list[Any], path: str, *, is_set: bool) -> list[Form]:
        # HOT: a large table of scalars needs no form for each item.
        if SCALARS.issuperset(map(type, items)):
            if len(items) <= _LONG:
                self._texts.update(each for each in items if type(each) is str)
            with ignoring(ValueError):  # repr() refuses an int with very many digits
                return [digest_of(ascii(sorted(map(ascii, items)) if is_set else items).encode())]
        if not is_set:
            return [self.of(item, path) for item in items]
        # Sort before the nodes are numbered, by forms that are made in a walk of their own.
        return [self.of(item, path) for item in sorted(items, key=self._sort_key)]

    def _sort_key(self, item: object) -> bytes:
        walk = _Walk(self._program, _Known(set()), Checks())
        walk._open = self._open
        form = walk.of(item, "")
        nodes = [
            _label(node) if _is_code(node) else walk._describe(node, "")
            for node, _ in [*walk._nodes]
        ]
        return json_of([form, nodes, [_label(node) for node, _ in walk._nodes]])

    def _from_factory(self, kind: type, path: str) -> list[Form]:
        return []

    def _function(self, function: Any, path: str) -> Form:
        return self._unknown(function, path)

    def _unknown(self, value: Any, path: str) -> Form:
        kind = type(value)
        if value is sys.stdout or value is sys.stderr:
            return NOTHING
        form: list[Form] = ["object", name_of(kind)]
        if inherited := self._inherited(value, path):
            return form + inherited
        if is_table(kind):
            return [*form, *self._table(value.to_frame() if value.ndim == 1 else value, path)]
        if is_array(kind):
            # It is an array of Python's objects.
            return [*form, self._unchecked(value.tolist(), path)]
        if package_of(kind) == "operator":
            return [*form, self.of(value.__reduce__()[1], path)]
        if kind in _BUILT_IN_ROUTINES:
            return [*form, _label(value), self.of(getattr(value, "__self__", None), path)]
        if callable(value) or hasattr(kind, "__get__"):
            form += [self.of(each, path) for each in _held_by(value) if self._leads_home(each)]
        elif any("__eq__" in vars(b) for b in kind.__mro__[:-1]) and Mapping not in kind.__mro__:
            # A value such as relativedelta(months=3) shows its content, unless it shows an address.
            return [self._formless(value, path), repr(value).partition(" at 0x")[0]]
        return form if len(form) > 2 else self._formless(value, path)

    def _table(self, table: Any, path: str) -> list[Form]:
        pandas = sys.modules["pandas"]
        # The hash of a row is the same for 1 and "1", and has no name or zone of the index.
        contents = [pandas.api.types.infer_dtype(column) for _, column in table.items()]
        types = ascii([*table.dtypes.items(), contents, table.index[:0], table.columns.names])
        try:
            rows = pandas.util.hash_pandas_object(table, categorize=False)
        except (TypeError, ValueError):
            # Some cells are lists.
            return [types, self._unchecked(table.to_dict("split"), path)]
        return [types, digest_of(rows.to_numpy().tobytes())]

    def _inherited(self, value: Any, path: str) -> list[Form]:
        """Return the forms of what an object holds through its bases, if it extends dict, say."""
        forms: list[Form] = []
        for base in type(value).__mro__:
            if base in _COLLECTIONS:
                forms.append(self._collection(value, path, base))
            elif base in (bytes, complex, float, int, str):
                forms.append(self.of(vars(base)["__getnewargs__"](value), path))
            elif name_of(base) in _PARTS and self._counts(value, None, path):
                forms += [self.of(getattr(value, name), path) for name in _PARTS[name_of(base)]]
            elif package_of(base) in BY_REPR and "__repr__" in vars(base):
                forms.append(vars(base)["__repr__"](value))
        return forms

    def _leads_home(self, value: object) -> bool:
        """Return whether a value is a function of the program, or wraps one."""
        return callable(value) and any(map(self._program.has, layers_of(value)))

    # -- nodes -------------------------------------------------------------------------------------

    def _node(self, value: object, path: str) -> Form:
        key = (id(value.function), True) if type(value) is _Body else (id(value), False)
        if key not in self._numbers:
            self._numbers[key] = len(self._nodes)
            self._nodes.append((value, path))
        return ["node", self._numbers[key]]

    def _describe(self, node: Any, path: str) -> Form:
        kind = type(node)
        if kind is _Body:
            return self._body(node.function)
        if kind is FunctionType:
            return self._whole_function(node, path)
        if issubclass(kind, type):
            return self._class(node)
        if issubclass(kind, ModuleType):
            return self._module(node)
        return self._object(node, path)

    def _body(self, function: FunctionType) -> Form:
        code, space = self._check.code(function), function.__globals__
        uses = uses_of(code)
        self._known.state.update(self._methods.note_code(function))
        self._known.handed.update(changed_by(function, uses.handed))
        self._known.attributes |= uses.attributes
        self._environment |= uses.environment
        self._texts |= uses.texts
        if uses.reads_by_text:
            self._known.attributes.add(_ANY_METHOD)
        self._known.attributes |= {_CAPTURING, "getdoc"}.intersection(code.co_names)
        forms: list[Form] = [code_hash(code), self._docstring(function)]
        for use in self._reads(function):
            if use.is_global:
                forms.append(self._part(space, ((use.name,), *use.steps), "", function))
        if _GLOBALS in uses.reads:
            forms.append(self._any_global(space))
        return [*forms, *(self._import(each, function) for each in uses.imports)]

    def _any_global(self, space: dict[str, Any]) -> Form:
        """Return the forms of what `globals()[name]` may find: code, and upper-case constants."""
        self._check.length(space)
        return [
            [name, self._part(space, ((name,),), "")]
            for name, value in sorted(space.copy().items())
            if (name.isupper() and value is not space) or self._leads_home(value)
        ]

    def _reads(self, function: FunctionType) -> Iterable[Use]:
        uses = uses_of(function.__code__)
        # If some code captures the output, what is printed may become a part of the result.
        is_captured = uses.logged and self._is_read(0, _CAPTURING)
        return uses.reads + uses.logged if is_captured else uses.reads

    def _whole_function(self, function: FunctionType, path: str) -> Form:
        if (memo := memo_of(function)) is not None:
            self._take_ignored(memo)
            version = memo.prefix.decode().split("/")[-2]
            return ["memoized", version, self.of(memo.function, path)]
        if not self._program.has(function):
            return self._library_function(function, path)
        forms: list[Form] = [function.__qualname__, self._node(_Body(function), path)]
        cells = cells_of(function)
        for use in self._reads(function):
            if use.is_global or not self._counts(function, use.name, use.name):
                continue
            if self._counts(cell := cells[use.name], None, use.name):
                forms.append(self._part(self._check.cell(cell), use.steps, use.name, function))
        for name, value in defaults_of(function).items():
            if self._counts(function, name, name):
                forms.append([name, self.of(value, name)])
        return forms + self._attributes(function, vars(function), function.__name__)

    def _library_function(self, function: FunctionType, path: str) -> Form:
        form: list[Form] = [name_of(function)]
        values = [(cell, content_of(cell)) for cell in function.__closure__ or ()]
        wrapped = vars(function).get("__wrapped__")
        if self._leads_home(wrapped) or any(self._leads_home(value) for _, value in values):
            # This is a decorator around a function of the program. Its scalars are its settings.
            self._known.state.update(changed_by(function))
            form = [function.__code__.co_qualname, self.of(wrapped, path)]
            for cell, value in values:
                is_setting = type(value) in SCALARS or self._leads_home(value)
                if is_setting and self._counts(cell, None, path):
                    form.append(self.of(value, path))
        return form + self._dispatched(function, path)

    def _dispatched(self, layer: object, path: str) -> list[Form]:
        """Return the forms of the functions that functools.singledispatch() chooses from."""
        registry = vars(layer).get("registry") if type(layer) is FunctionType else None
        if type(registry) is not MappingProxyType:
            return []
        self._check.length(registry)
        return [self.of(tuple(sorted(registry.items(), key=lambda pair: _label(pair[0]))), path)]

    def _class(self, kind: type) -> Form:
        name, space = kind.__qualname__, vars(kind)

        def named(each: type) -> Form:
            # In a notebook, a class's reference to itself may find its newer definition.
            return name if name_of(each) == name_of(kind) else self.of(each, name)

        self._note_methods(kind, kind)
        # A new attribute may hide an inherited one, here and in _object().
        self._check.length(space)
        forms: list[Form] = [name, self.of((type(kind), *kind.__bases__), name)]
        for key, value in sorted(space.copy().items(), key=lambda item: str(item[0])):
            # Python and its libraries keep their records under such names, as in __slotnames__.
            is_record = str(key).startswith("_") and key.endswith("_") and not _is_method(value)
            if key in ("__annotate_func__", "_abc_impl") or _is_generated(value):
                forms.append(key)
            elif not is_record and self._counts(kind, key, f"{name}.{key}"):
                forms += self._member(kind, key, value)
        if has_fields(kind):
            for key, hint in field_types(kind, include_extras=True).items():
                forms.append([key, annotation_form(hint, named)])
            forms.append(self._unchecked(settings_of(kind), name))
        return [*forms, self._docstring(kind)]

    def _member(self, kind: type, name: str, value: object) -> list[Form]:
        if self._known.only_called and not (
            self._is_read(0, name) or self._is_read(0, _ANY_METHOD)
        ):
            bases = [base for base in kind.__mro__ if not self._is_own_class(base)]
            if not is_called_by_library(name, bases):
                return []
        is_descriptor, count = hasattr(type(value), "__get__"), len(self.formless)
        form = self.of(value, f"{kind.__qualname__}.{name}")
        # Libraries add objects to a class later on, as Django does for each relation.
        is_formless = form == ["object", name_of(type(value))]
        if is_formless and (is_descriptor or not self._is_read(id(kind), name)):
            del self.formless[count:]
            return []
        self._check.variable(vars(kind), name, kind)
        return [] if is_formless else [[name, form]]

    def _docstring(self, owner: FunctionType | type) -> Form:
        """Return a docstring if it can affect a result, as when it serves as a prompt."""
        # A model's docstring is a part of its JSON schema.
        is_schema = isinstance(owner, type) and is_model(owner)
        is_read = is_schema or self._is_read(0, "__doc__") or self._is_read(0, "getdoc")
        return owner.__doc__ if is_read and type(owner.__doc__) is str else None

    def _module(self, module: ModuleType) -> Form:
        space = vars(module)
        return [
            [name, self._part(space, ((name,),), "")]
            for name in sorted(space.copy())
            if not name.startswith("__") and self._is_read(id(module), name)
        ]

    def _object(self, value: Any, path: str) -> Form:
        kind = type(value)
        self._note_methods(kind, value)
        forms: list[Form] = [self.of(kind, path)]
        attributes: dict[str, object] = {}
        # The class's own code may run here, and may raise anything.
        with ignoring(Exception):
            forms += self._inherited(value, path)
            names = getattr(kind, "__struct_fields__", ())
            attributes |= {name: getattr(value, name) for name in names}
            attributes |= () if is_thread_local(kind) else state_of(value)
            self._check.length(vars(value))
        if has_fields(kind) or name_of(kind) in _NAMESPACES:
            self._known.read_by_text.add(id(value))
        elif not all(self._is_own_class(b) or package_of(b) in _KNOWN_BASES for b in kind.__mro__):
            # A library's base class may keep more in it, such as the weights of a model.
            self._formless(value, path)
        return forms + self._attributes(value, attributes, path)

    def _attributes(self, owner: object, attributes: Mapping[str, object], path: str) -> list[Form]:
        forms: list[Form] = []
        for name, value in sorted(attributes.items()):
            # Django and Werkzeug have a cached_property of their own.
            is_cached = type(getattr_static(type(owner), name, None)).__name__ == "cached_property"
            is_read = not (is_cached or name.startswith("__")) and self._is_read(id(owner), name)
            if (is_read or name in _OF_PYDANTIC) and self._counts(owner, name, f"{path}.{name}"):
                self._check.field(owner, name, value)
                forms.append([name, self.of(value, f"{path}.{name}")])
        return forms

    # -- what code reads ---------------------------------------------------------------------------

    def _part(
        self, value: Any, steps: Sequence[Step], path: str, reader: FunctionType | None = None
    ) -> Form:
        """Return the form of the part of a value that these steps lead to.

        An empty path says that the value is the dict of a module's globals.
        """
        is_handed_on = True
        for step in steps:
            name = step if isinstance(step, str) else "".join(step)
            if path and is_per_context(type(value)):
                if not is_current_app(value):
                    self._note_read(value, name or None, path)
                    return self._node(value, path) if self._is_own_class(type(value)) else NOTHING
                if (value := self._check.context(current_app)) is MISSING:
                    break
            is_global = not path or (issubclass(type(value), ModuleType) and name == step)
            space = self._space(value, step) if path else value
            if space is None:
                is_handed_on = False
                break
            owner, path = space if is_global else value, f"{path}.{name}".lstrip(".")
            is_ignored = is_global and name in self._known.ignored
            # A script has the name __mp_main__ in the children of multiprocessing.
            if is_ignored or name == "__name__" or not self._counts(owner, name, path):
                return NOTHING
            if not is_global and type(step) is tuple and not self._counts(owner, None, path):
                return NOTHING
            if name_of(type(value)) == _DJANGOS_SETTINGS:
                self._check.attribute(value, name, space[name])
                value = space[name]
            else:
                value = self._check.variable(space, name, owner)
            if is_global and value is not MISSING:
                self.globals.add(name)
        if value is MISSING:
            return NOTHING
        if reader is not None:
            uses = uses_of(reader.__code__)
            # A template, or a helper with getattr(), may read any attribute of what it is given.
            is_by_text = uses.attributes & _TEMPLATES or self._is_read(0, _ANY_METHOD)
            if uses.reads_by_text or (is_handed_on and is_by_text):
                self._known.read_by_text.add(id(value))
        return self.of(value, path)

    def _space(self, value: Any, step: Step) -> Mapping[str, object] | None:
        """Return the mapping in which a step finds its part; None if the whole value must count."""
        kind = type(value)
        if not isinstance(step, str):
            is_dict = issubclass(kind, dict) and kind.__getitem__ is dict.__getitem__
            return value if step and is_dict and step[0] in value else None
        if issubclass(kind, ModuleType):
            space = object.__getattribute__(value, "__dict__")
            return vars(value) if self._program.has(value) or varies(space.get(step)) else None
        if name_of(kind) == _DJANGOS_SETTINGS and step.isupper():
            with ignoring(Exception):  # the settings are not configured, or lack this name
                return {step: getattr(value, step)}
        if name_of(kind) == "starlette.datastructures.State":
            return vars(value).get("_state")  # type: ignore[no-any-return]
        # An object with __getattr__() may store an attribute when it is first read.
        is_lazy = hasattr(kind, "__getattr__") and not is_model(kind)
        is_computed = type(kind.__getattribute__) is FunctionType
        if is_lazy or is_computed or hasattr(type(getattr_static(kind, step, None)), "__get__"):
            return None
        space = {} if issubclass(kind, type) else getattr(value, "__dict__", {})
        if step in space and self._is_own_class(kind):
            self._note_methods(kind, value)
        return space if step in space else None

    def _import(self, statement: Import, function: FunctionType) -> Form:
        if (full_name := self._program.own_module(statement.module, function.__globals__)) is None:
            self.packages.add(statement.module.partition(".")[0])
            space = getattr(sys.modules.get(statement.module), "__dict__", {})
            names = (name for name in statement.names if varies(space.get(name)))
            return [self._part(space, ((name,),), "") for name in names] or NOTHING
        if (module := imported(full_name)) is None:
            # The import may succeed later, as when it has failed because it is circular.
            self._check.variable(sys.modules, full_name)
            return NOTHING
        if not statement.names:
            # `import shop.taxes` binds the package, and `import shop.taxes as taxes` the module.
            package = sys.modules.get(statement.module.partition(".")[0])
            return self.of((package, module), statement.module)
        for name in statement.names:
            if name not in vars(module):
                imported(f"{full_name}.{name}")
        return [self._part(vars(module), ((name,),), "", function) for name in statement.names]

    # -- what counts -------------------------------------------------------------------------------

    def _counts(self, owner: object, name: str | None, path: str) -> bool:
        """Return whether a place is neither state nor ignored."""
        if (id(owner), name) in self._known.state or path in self._known.ignored:
            return False
        self._counted.add((id(owner), name))
        return True

    def _note_read(self, holder: object, name: str | None, path: str) -> None:
        """Record that some code reads a value of the request, task or thread."""
        is_method = name is not None and callable(getattr_static(type(holder), name, None))
        is_write = is_method and name in ("reset", "set")
        if not is_write and self._known.ignored.isdisjoint((path, f"{path}.{name}")):
            self.reads.append(Read(holder, None if is_method else name, path))

    def _is_read(self, owner: int, name: str | None) -> bool:
        """Return whether some code may read an attribute of the object with the id() `owner`."""
        if name in self._known.attributes or owner in self._known.read_by_text:
            return True
        self._unread.add((owner, name))
        return False

    def _is_own_class(self, kind: type) -> bool:
        if id(kind) not in self._own_classes:
            self._own_classes[id(kind)] = self._program.has(kind)
        return self._own_classes[id(kind)]

    def _note_methods(self, kind: type, owner: object) -> None:
        """Record what the methods of a class change in one of its objects, or in the class."""
        if id(kind) not in self._changing_methods:
            self._changing_methods[id(kind)] = [
                (name, layer)
                for base in filter(self._is_own_class, kind.__mro__)
                for name, value in vars(base).copy().items()
                if hasattr(type(value), "__get__")
                for layer in layers_of(_function_in(value))
                if type(layer) is FunctionType
                and (uses_of(layer.__code__).changes or uses_of(layer.__code__).reads_by_text)
            ]
        for name, method in self._changing_methods[id(kind)]:
            self._methods.note_method(name, method, owner)
            if uses_of(method.__code__).reads_by_text:
                self._known.read_by_text.add(id(owner))

    def _take_ignored(self, memo: Memo) -> None:
        """Leave out what a memoized function ignores, also from the keys of its callers."""
        self._known.ignored |= memo.ignored_globals
        for layer in layers_of(memo.function):
            self._known.state.update((id(layer), name) for name in memo.ignore)

    def _unchecked(self, made: object, path: str) -> Form:
        """Return the form of a value that was made for this walk, and so needs no check."""
        check, self._check = self._check, Checks()
        try:
            return self.of(made, path)
        finally:
            self._check = check


def _owner_of(function: Any) -> list[object]:
    """Return the class in which a method is defined, so that `self.helper()` counts."""
    if type(function) is not FunctionType:
        return []
    *outer, _ = function.__qualname__.split(".")
    space: Mapping[str, object] = function.__globals__
    for name in outer:
        space = vars(owner) if isinstance(owner := space.get(name), type) else {}
    # The name may refer to a newer class by now, as in a notebook.
    methods = (layers_of(_function_in(each)) for each in space.values() if outer)
    return [owner] if any(layer is function for each in methods for layer in each) else []


def _function_in(member: object) -> object:
    """Return the function of a property; any other member of a class as it is."""
    kind: type = type(member)
    if kind.__name__ == "cached_property":
        return getattr(member, "func", None)
    return member.fget if type(member) is property else member


def _is_code(value: object) -> bool:
    return issubclass(type(value), FunctionType | type | ModuleType)


def _is_method(value: object) -> bool:
    return issubclass(type(value), FunctionType | classmethod | staticmethod | property)


def _is_generated(value: object) -> bool:
    """Return whether Python or dataclasses has made a method from the fields of a class."""
    name = _label(layers_of(value)[-1]) if type(value) is FunctionType else ""
    return "__create_fn__." in name or name.endswith("__annotate__")


def _is_lazy_proxy(value: object) -> bool:
    """Return whether even isinstance() would make a proxy look for its object, as a request's."""
    kind = type(value)
    poses = any("__class__" in vars(base) for base in kind.__mro__[:-1])
    # The proxies of wrapt and Celery stand for a decorated function, which must count.
    return poses and package_of(kind) != "celery" and wrapt_function_of(value) is None


def _package_behind(value: Any) -> str:
    """Return the top-level package of a module, a function, a class or an object's class."""
    kind = type(value)
    if kind is ModuleType or kind is FunctionType:
        return str(value.__name__ if kind is ModuleType else value.__module__).partition(".")[0]
    return package_of(value if issubclass(kind, type) else kind)


def _held_by(value: Any) -> Iterator[object]:
    """Yield the values in a library's callable object, among which a wrapped function may be."""
    yield from layers_of(value)[1:2]
    yield wrapt_function_of(value)
    # A proxy may raise anything.
    with ignoring(Exception):
        # Celery's decorator returns a proxy of the task.
        yield value.run if package_of(type(value)) == "celery" else None
        # Django keeps a model's manager in a descriptor.
        yield type(value.manager) if type(value).__name__ == "ManagerDescriptor" else None
        yield from (each for _, each in state_of(value) if type(each) is FunctionType)


def _label(value: Any) -> str:
    """Return a name for a function, a class or an object that is the same in all processes."""
    if type(value) is FunctionType:
        return value.__code__.co_qualname
    has_name = issubclass(type(value), type) or type(value) in _BUILT_IN_ROUTINES
    return str(getattr(value if has_name else type(value), "__qualname__", ""))


def _short(forms: list[Form]) -> Form:
    return digest_of(json_of(forms)) if len(forms) > _LONG else forms
