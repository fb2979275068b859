"""Frozen values, for modules that have many kinds of them.

`@value` makes of a class what `@dataclass(frozen=True, slots=True)` does. That one writes and
compiles six functions for each class: a millisecond, and a server starts with a hundred classes.
Here they share all functions but __init__, which takes a ninth of the time.

Not for a class that needs field(), replace(), __post_init__ or a base: dataclass() has them.

Threading: what it makes is never changed.
"""

from __future__ import annotations

from dataclasses import FrozenInstanceError
from typing import Any, NoReturn, TypeVar, dataclass_transform

_Class = TypeVar("_Class", bound=type)


@dataclass_transform(frozen_default=True)
def value(cls: _Class) -> _Class:
    """The class with a slot for each annotated name, in that order its arguments; with ==, hash()
    and repr() by what is in them.
    """
    names = tuple(cls.__annotations__)
    defaults = {name: cls.__dict__[name] for name in names if name in cls.__dict__}
    kept = {
        name: member
        for name, member in cls.__dict__.items()
        if name not in defaults and name not in ("__dict__", "__weakref__")
    }
    kept |= _SHARED | {"__slots__": names, "__match_args__": names}
    kept |= {"__init__": _init(names, defaults), "__qualname__": cls.__qualname__}
    made: _Class = type(cls)(cls.__name__, (), kept)
    return made


def _init(names: tuple[str, ...], defaults: dict[str, Any]) -> Any:
    """An __init__ that takes these names."""
    taken = [f"{name}=defaults[{name!r}]" if name in defaults else name for name in names]
    lines = [f"    put(self, {name!r}, {name})\n" for name in names] or ["    pass\n"]
    scope: dict[str, Any] = {"defaults": defaults, "put": object.__setattr__}
    exec(f"def __init__({', '.join(['self', *taken])}):\n{''.join(lines)}", scope)  # noqa: S102 - as dataclass() does
    return scope["__init__"]


def _fields(self: Any) -> tuple[Any, ...]:
    return tuple([getattr(self, name) for name in self.__slots__])


def _eq(self: Any, other: object) -> bool:
    return _fields(self) == _fields(other) if type(other) is type(self) else NotImplemented


def _hash(self: Any) -> int:
    return hash(_fields(self))


def _repr(self: Any) -> str:
    fields = [f"{name}={getattr(self, name)!r}" for name in self.__slots__]
    return f"{type(self).__qualname__}({', '.join(fields)})"


def _refuse(self: Any, name: str, new: object = None) -> NoReturn:
    raise FrozenInstanceError(f"{type(self).__qualname__}.{name} cannot be changed")


_SHARED = {
    "__eq__": _eq,
    "__hash__": _hash,
    "__repr__": _repr,
    "__setattr__": _refuse,
    "__delattr__": _refuse,
}
