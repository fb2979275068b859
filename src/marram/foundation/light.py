"""Stand-ins for typing, dataclasses and logging, for the modules that opening a store loads.

Importing those three, and making classes with them, would take more than half of the time of a
program that opens a store and writes one key. So the modules on that path import these names from
here. All other modules use the standard library. tests/repo/test_start.py says which are which.

    Any, Final, Protocol, ...   typing's own if that is loaded already; else placeholders
    NamedTuple                  like typing's, but it evaluates and compiles nothing
    frozen                      like dataclass(frozen=True), but it generates no code
    WeakSet, ref                weakref's, without the rest of it
    logger()                    like logging.getLogger(), from the first message on
    lazy_module()               a module that is imported when it is first used
    Uncollected, Importing      blocks without garbage collection, for loading data and code

Type checkers see the standard library's definitions. A Protocol or a generic alias that is made of
placeholders can't be combined with typing's, so a module that extends one imports from here, too.

Threading: any thread.
"""

from __future__ import annotations

import gc
import sys
from _weakref import ref
from _weakrefset import WeakSet
from collections import _tuplegetter, namedtuple  # type: ignore[attr-defined]

TYPE_CHECKING = False

if TYPE_CHECKING or "typing" in sys.modules:
    from typing import (
        IO,
        Any,
        ClassVar,
        Concatenate,
        Final,
        Generic,
        Literal,
        NoReturn,
        ParamSpec,
        Protocol,
        Self,
        TypeAlias,
        TypeVar,
        cast,
        dataclass_transform,
        overload,
    )  # fmt: skip
else:

    class Generic:
        """A base class that accepts any [...]."""

        __slots__ = ()

        def __class_getitem__(cls, _):
            return cls

    class Protocol(Generic):
        """A base class that checks nothing."""

        __slots__ = ()

    class Any(Generic):
        """Stands for every special form and type variable."""

        args = kwargs = object

    IO = ClassVar = Concatenate = Final = Literal = NoReturn = Self = TypeAlias = Any
    TypeVar = ParamSpec = lambda *_, **__: Any
    overload = lambda function: function  # noqa: E731
    cast = lambda _, value: value  # noqa: E731
    dataclass_transform = lambda **_: overload  # noqa: E731

__all__ = [
    "IO", "TYPE_CHECKING", "Any", "ClassVar", "Concatenate", "Field", "Final", "Generic",
    "Importing", "Literal", "NamedTuple", "NoReturn", "ParamSpec", "Protocol", "Self", "TypeAlias",
    "TypeVar", "Uncollected", "WeakSet", "cast", "frozen", "lazy_module", "logger", "overload",
    "ref", "replace",
]  # fmt: skip

T = TypeVar("T")


# -- named tuples ----------------------------------------------------------------------------------

if TYPE_CHECKING:
    import logging
    from typing import NamedTuple
else:

    class _NamedTupleType(type):
        def __new__(mcs, name, bases, members):
            if not bases:
                return super().__new__(mcs, name, bases, members)
            fields = (*_field_names(members),)
            defaults = {field: members[field] for field in fields if field in members}
            added = {field: _tuplegetter(at, None) for at, field in enumerate(fields)}
            added["_fields"] = added["__match_args__"] = fields
            added["_field_defaults"] = defaults
            added["__new__"] = _constructor(name, fields, (*defaults.values(),))
            return type(name, (_Tuple,), {**members, **added, "__slots__": ()})

    class NamedTuple(metaclass=_NamedTupleType):
        """A class that derives from this behaves like a collections.namedtuple."""


_new: Any = tuple.__new__

# By the number of fields. namedtuple() would compile such a function for each class.
_CONSTRUCTORS = {
    2: lambda cls, a, b: _new(cls, (a, b)),
    3: lambda cls, a, b, c: _new(cls, (a, b, c)),
    4: lambda cls, a, b, c, d: _new(cls, (a, b, c, d)),
    5: lambda cls, a, b, c, d, e: _new(cls, (a, b, c, d, e)),
    6: lambda cls, a, b, c, d, e, f: _new(cls, (a, b, c, d, e, f)),
    7: lambda cls, a, b, c, d, e, f, g: _new(cls, (a, b, c, d, e, f, g)),
    8: lambda cls, a, b, c, d, e, f, g, h: _new(cls, (a, b, c, d, e, f, g, h)),
}


def _constructor(name: str, fields: tuple[str, ...], defaults: tuple[Any, ...]) -> Any:
    """Return the __new__() of a named tuple, whose parameters are called as its fields are."""
    model: Any = _CONSTRUCTORS.get(len(fields)) or namedtuple(name, fields).__new__
    code = model.__code__.replace(co_varnames=("_cls", *fields), co_qualname=f"{name}.__new__")
    return type(model)(code, model.__globals__, "__new__", defaults)


class _Tuple(tuple[Any, ...]):
    """The methods of a named tuple."""

    __slots__ = ()
    if TYPE_CHECKING:  # get_type_hints() would take it for a field
        _fields: tuple[str, ...]

    @classmethod
    def _make(cls, values: Any) -> Any:
        return cls(*values)

    def _replace(self, /, **changes: Any) -> Any:
        changed = _new(type(self), map(changes.pop, self._fields, self))
        if changes:
            raise ValueError(f"{type(self).__name__} has no fields {[*changes]}")
        return changed

    __replace__ = _replace  # for copy.replace(), from Python 3.13 on

    def _asdict(self) -> dict[str, Any]:
        return dict(zip(self._fields, self, strict=True))

    def __getnewargs__(self) -> tuple[Any, ...]:
        return (*self,)

    def __repr__(self) -> str:
        return _shown(self, self._asdict())


def _shown(value: object, fields: dict[str, Any]) -> str:
    listed = ", ".join(f"{name}={it!r}" for name, it in fields.items())
    return f"{type(value).__name__}({listed})"


def _field_names(members: Any) -> list[str]:
    """Return the annotated names of a class body, which `from __future__` has kept as text."""
    return list(members["__annotations__"])


# -- frozen classes --------------------------------------------------------------------------------


class Field:
    """A field's default with more about it, as dataclasses.field() takes them."""

    def __init__(self, default: Any, *, repr: bool, metadata: dict[str, Any]) -> None:
        self.default = default
        self.repr = repr
        self.metadata = metadata


@dataclass_transform(frozen_default=True)
def frozen(cls: type[T]) -> type[T]:
    """Make a class an immutable value with the annotated fields, each of which has a default.

    As for a dataclass, __post_init__() is called, and the functions of `dataclasses` work.
    """
    fields = {name: vars(cls)[name] for name in _field_names(vars(cls))}
    defaults = {name: it.default if type(it) is Field else it for name, it in fields.items()}
    added = {
        **{name: it for name, it in vars(_Frozen).items() if callable(it)},
        **{name: _OfDataclass(name, fields) for name in _OfDataclass.NAMES},
    }
    added = {name: it for name, it in added.items() if name not in vars(cls)}
    for name, value in {**added, **defaults, "_defaults": defaults}.items():
        setattr(cls, name, value)
    return cls


def replace(value: T, **changes: Any) -> T:
    """Return a copy of an instance of a frozen() class, with some fields changed."""
    return type(value)(**{**vars(value), **changes})


class _Frozen:
    """The methods that frozen() gives a class."""

    _defaults: dict[str, Any]

    def __init__(self, *args: Any, **given: Any) -> None:
        values = dict(zip(self._defaults, args, strict=False))
        call = f"{type(self).__name__}()"
        if len(args) > len(values):
            raise TypeError(f"{call} takes at most {len(values)} arguments")
        for name in given:
            if name in values:
                raise TypeError(f"{call} got multiple values for argument {name!r}")
            if name not in self._defaults:
                raise TypeError(f"{call} got an unexpected keyword argument {name!r}")
        vars(self).update(self._defaults, **values, **given)
        if hasattr(self, "__post_init__"):
            self.__post_init__()

    def __setattr__(self, name: str, value: Any = None) -> None:
        from dataclasses import FrozenInstanceError

        raise FrozenInstanceError(f"cannot assign to field {name!r}")

    __delattr__ = __setattr__

    def __setstate__(self, state: dict[str, Any] | list[Any]) -> None:
        """A pickle may lack newer fields. One of 0.2 has a list, as a dataclass with slots does."""
        given = zip(self._defaults, state, strict=False) if isinstance(state, list) else state
        vars(self).update(self._defaults, **dict(given))

    def __eq__(self, other: object) -> bool:
        return vars(self) == vars(other) if type(other) is type(self) else NotImplemented

    def __hash__(self) -> int:
        return hash((*vars(self).values(),))

    __replace__ = replace  # for copy.replace(), from Python 3.13 on

    def __repr__(self) -> str:
        return _shown(self, vars(self))


class _OfDataclass:
    """An attribute of a frozen() class that is taken from a real dataclass, on first use."""

    NAMES = ("__dataclass_fields__", "__dataclass_params__", "__match_args__", "__signature__")

    def __init__(self, name: str, fields: dict[str, Any]) -> None:
        self._name = name
        self._fields = fields

    def __get__(self, instance: object, cls: type) -> Any:
        from dataclasses import field, make_dataclass
        from inspect import signature

        declared = [
            (name, cls.__annotations__[name], field(**vars(it)) if type(it) is Field else it)
            for name, it in self._fields.items()
        ]
        real = make_dataclass(cls.__name__, declared, frozen=True)
        for name in self.NAMES:
            setattr(cls, name, signature(real) if name == "__signature__" else getattr(real, name))
        return getattr(cls, self._name)


# -- importing on first use ------------------------------------------------------------------------

_MANY_OBJECTS = 5000
_FROZEN_BY_PYTHON = 1000  # 3.12 freezes some hundred immortal objects; a program freezes thousands


class Uncollected:
    """Disables the garbage collector for a block that loads modules, or a store.

    Loading makes no garbage, but many objects, which the collector would scan again and again.
    HOT: a log of 200,000 keys with deadlines loads at 0.35 million keys a second, not 0.22.
    """

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        gc.disable()

    def __exit__(self, *exception: object) -> None:
        if self._was_enabled:
            gc.enable()


class Importing(Uncollected):
    """Uncollected, for imports. Their objects join the oldest generation without being scanned.

    Otherwise the next allocation would scan them all, which is a fifteenth of a short program. The
    program's own young objects get old with them, so this is only done after many allocations.
    """

    def __exit__(self, *exception: object) -> None:
        # unfreeze() would also release the objects that the program has frozen.
        is_worth_it = self._was_enabled and gc.get_count()[0] > _MANY_OBJECTS
        if is_worth_it and gc.get_freeze_count() < _FROZEN_BY_PYTHON:
            gc.freeze()
            gc.unfreeze()
        super().__exit__()


class _LazyModule:
    def __init__(self, name: str) -> None:
        self.__name__ = name

    def __getattr__(self, name: str) -> Any:
        found = getattr(__import__(self.__name__, fromlist=[name]), name)
        setattr(self, name, found)  # the next use is a plain lookup
        return found


def lazy_module(name: str) -> Any:
    """Return a stand-in for a module. Unlike an import in a function, it costs nothing per call."""
    return _LazyModule(name)


class _Logger:
    def __init__(self, name: str) -> None:
        self.name = name

    def __getattr__(self, method: str) -> Any:
        if "logging" not in sys.modules and method in ("debug", "info"):
            return _ignore  # the program has no handler that could show it
        try:
            import logging
        except (OSError, MemoryError, ImportError):  # no descriptor or memory left, or at exit
            return _print
        return getattr(logging.getLogger(self.name), method)


def _ignore(*args: Any, **options: Any) -> None:
    pass


def _print(message: str, *args: Any, **options: Any) -> None:
    print(message % args if args else message, file=sys.stderr)


def logger(name: str) -> logging.Logger:
    """Return a stand-in for logging.getLogger(name)."""
    found: Any = _Logger(name)
    return found  # type: ignore[no-any-return]
