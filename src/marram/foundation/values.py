"""Frozen value classes that are quick to define, for modules that have many of them.

`@value` does what `@dataclass(frozen=True, slots=True)` does. But dataclass() generates and
compiles six functions per class, which takes a millisecond, and a server defines a hundred classes
at startup. Here all classes share every function except __init__, which takes a ninth of the time.

Use dataclass() for a class that needs field(), replace(), __post_init__ or a base class.

Threading: the instances are immutable.
"""

from __future__ import annotations

from dataclasses import FrozenInstanceError
from typing import Any, NoReturn, TypeVar, dataclass_transform

_Class = TypeVar("_Class", bound=type)


@dataclass_transform(frozen_default=True)
def value(cls: _Class) -> _Class:
    """Rebuild the class with a slot and a constructor argument for each annotated name, in order.

    ==, hash() and repr() are based on the values of these fields.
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
