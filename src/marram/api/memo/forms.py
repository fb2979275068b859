"""Canonical forms: for a value, JSON that no other value has, and that is equal in all processes.

memoize() hashes these forms into its keys, so the form of a value must never change.

    None bool int str           itself
    float bytes                 [type, hex]
    list tuple                  [type, the items]
    set frozenset dict          [type, the items, sorted]; the order of a dict is recorded apart
    an enum                     [type, the member's name, and its value if that has a form]
    a date, Decimal, Path ...   [type, its repr()], where that describes it fully
    a time in any other zone    [type, its text, its fold, the zone's class and attributes]
    a dataclass                 [type, [[name, form], ...]] of its fields and other attributes, and
                                of its content if it extends dict, list or the like
    a named tuple, a struct     the same, of its fields and other attributes
    a pydantic model            the same, and its extras, private attributes and given fields
    a secret of pydantic        [type, the form of the secret]
    a numpy array or scalar     [type, dtype, shape, a hash of the elements in C order]

bound.py has the forms of functions, classes and some more types. Other values have none. Neither
repr() nor a model's JSON would do for them: both abbreviate, so different arrays, and different
secrets, have the same text.

A class counts by its name, which the classes from one factory share. So if such a class has more
than fields, its methods and attributes count, too.

Not here: what becomes of a value without a form (bound.py, arguments.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import dataclasses
import enum
import json
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Container, Iterable, Mapping, Set
from functools import cached_property
from hashlib import blake2b
from types import FunctionType
from typing import Any, Final, TypeAlias

from marram.api.codecs.declared import is_named_tuple, newest
from marram.api.codecs.plain_classes import name_of

Form: TypeAlias = "bool | int | str | list[Form] | None"

NOTHING: Final[Form] = ["nothing"]
"""The form of a value that does not count. A field or variable that has it is left out."""

BY_REPR: Final = frozenset(
    ("datetime", "decimal", "fractions", "freezegun", "pathlib", "uuid", "ipaddress")
)
"""The modules whose public classes have a complete repr(), except for third-party time zones."""

_EXTENDED: Final = frozenset(
    (dict, list, set, frozenset, deque, tuple, str, bytes, bytearray, int, float, complex)
)
"""Base classes that hold content outside a dataclass's attributes. Calling one copies it."""

_LIBRARIES: Final = frozenset(("abc", "builtins", "msgspec", "pydantic", "typing"))
_GENERATED: Final = frozenset(
    ("_abc_impl", "_asdict", "_field_defaults", "_fields", "_make", "_replace", "model_config")
)
"""The attributes that libraries generate for a class that declares only fields."""
_ANNOTATE: Final = "__annotate_func__"  # made by Python 3.14 for a class with annotations
_HEAP_TYPE: Final = 1 << 9  # Py_TPFLAGS_HEAPTYPE: the class was made at run time

_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def json_of(form: Form) -> bytes:
    """Return the bytes of a form."""
    return _dumps(form).encode(errors="surrogatepass")  # file names may contain surrogates


def digest_of(data: bytes) -> str:
    """Return a hash of 128 bits, in hex."""
    return blake2b(data, digest_size=16).hexdigest()


def package_of(kind: type) -> str:
    """Return the top-level package of a class."""
    # str() is needed for a proxy's class, whose __module__ is a property.
    return str(kind.__module__).partition(".")[0]


def is_from_factory(kind: type) -> bool:
    """Return whether neither a class nor a newer definition of it can be found by its name."""
    if not kind.__flags__ & _HEAP_TYPE:
        return False
    found: object = sys.modules.get(kind.__module__)
    name, bracket, _ = kind.__qualname__.partition("[")  # pydantic makes a subclass for Page[int]
    for part in name.split("."):
        found = getattr(found, part, None)
    named = kind.__base__ if bracket and kind.__base__ else kind
    return found is not named and found is not newest(named)


def has_only_fields(kind: type) -> bool:
    """Return whether a class has no methods or attributes beside its fields, nor inherits any."""
    return not any(members_of(kind, base) for base in kind.__mro__)


def members_of(kind: type, base: type) -> list[tuple[str, object]]:
    """Return the methods and attributes that a class has from one base, which may be itself."""
    if package_of(base) in _LIBRARIES:
        return []
    known = _GENERATED.union(getattr(kind, "__struct_fields__", ()), getattr(kind, "_fields", ()))
    if dataclasses.is_dataclass(kind):
        known |= {field.name for field in dataclasses.fields(kind)}
    found: list[tuple[str, object]] = []
    for name, value in vars(base).items():
        code_name = value.__code__.co_qualname if type(value) is FunctionType else ""
        is_own_method = code_name.startswith(f"{base.__qualname__}.") and name != _ANNOTATE
        if is_own_method or not (name in known or name.startswith("__")):
            found.append((name, value))
    return found


class Forms(ABC):
    """Makes the forms of some values.

    A path names a value for the user, in messages and in ignore=. It is a variable's name, and the
    names of fields or string keys below it: "options.client".

    orders: the keys of each dict so far that has several, in that dict's order.
    """

    def __init__(self, ignored: Set[str]) -> None:
        """ignored: the paths that do not count."""
        self.orders: list[Form] = []
        self._ignored = ignored

    def of(self, value: Any, path: str) -> Form:
        """Return the form of a value."""
        if path in self._ignored:
            return NOTHING
        kind = type(value)
        if value is None or kind in (bool, int, str):
            return value  # type: ignore[no-any-return]
        content = self._content(value, kind, path)
        self._meet(value, path)
        if content is None:
            return self._other(value, path)
        if is_from_factory(kind) and not has_only_fields(kind):
            content += self._from_factory(kind, path)
        return [name_of(kind), *content]

    @abstractmethod
    def _meet(self, value: Any, path: str) -> None:
        """Note a value that counts, and that is not None, a bool, an int or a str."""

    @abstractmethod
    def _other(self, value: Any, path: str) -> Form:
        """Return the form of a value whose type is not in the table above."""

    @abstractmethod
    def _from_factory(self, kind: type, path: str) -> list[Form]:
        """Return what tells a class from the others that its factory makes under that name."""

    @abstractmethod
    def _if_it_has_a_key(self, value: object, path: str) -> list[Form]:
        """Return a list that identifies a value; an empty list, silently, if a part has no form."""

    def _attribute(self, value: Any, path: str) -> Form:
        """Return the form of an object's attribute that is not a field."""
        return self.of(value, path)

    def _content(self, value: Any, kind: type, path: str) -> list[Form] | None:
        """Return what follows the type in a form; None if the type is not in the table."""
        if kind in (float, bytes):
            return [value.hex()]
        if kind in (list, tuple):
            return [[self.of(item, path) for item in value]]
        if kind in (set, frozenset):
            return [sorted((self.of(item, path) for item in value), key=json_of)]
        if kind is dict:
            return [self._items(value, path)]
        # Classes are not in the table. Return early, because a metaclass may pass the tests below.
        if issubclass(kind, type):
            return None
        if issubclass(kind, enum.Enum):
            if not (name := value.name):  # a Flag with only unnamed bits
                return [value.value]
            return [name, *self._if_it_has_a_key(value._value_, path)]
        if dataclasses.is_dataclass(kind):
            return [self._dataclass(value, path)]
        package = package_of(kind)
        if package in BY_REPR:
            return self._by_repr(value, path)
        if package == "numpy":
            return _array(value, kind)
        if is_named_tuple(kind):
            fields = self._fields(zip(value._fields, value, strict=True), path)
            return [fields + self._other_attributes(value, (), path)]
        if hasattr(kind, "__struct_fields__"):
            names = value.__struct_fields__
            fields = self._fields(((name, getattr(value, name)) for name in names), path)
            return [fields + self._other_attributes(value, names, path)]
        return self._of_pydantic(value, kind, path)

    def _by_repr(self, value: Any, path: str) -> list[Form] | None:
        # A private class, such as that of path.parents, may have an incomplete repr().
        if type(value).__name__.startswith("_"):
            return None
        text, zone = repr(value), getattr(value, "tzinfo", None)
        if zone is None or not (" at 0x" in text or "..." in text):
            # The repr() of a zone such as tzlocal() does not show its offset.
            hides_offset = repr(zone).endswith("()") and value.utcoffset()
            return [text, value.isoformat()] if hides_offset else [text]
        # The zone's repr() is abridged, or has only a memory address, which another zone may reuse.
        # So identify the zone by its attributes.
        if not hasattr(zone, "__dict__"):
            return None
        attributes = self._fields(state_of(zone), f"{path}.tzinfo")
        return [value.isoformat(), value.fold, name_of(type(zone)), attributes]

    def _items(self, items: Mapping[Any, Any], path: str) -> Form:
        pairs = list(items.items())
        keys = [self.of(key, path) for key, _ in pairs]
        if len(keys) > 1:
            self.orders.append(keys)
        values = [
            self.of(item, f"{path}.{key}" if type(key) is str else path) for key, item in pairs
        ]
        order = sorted(range(len(keys)), key=lambda at: json_of(keys[at]))
        return [[keys[at], values[at]] for at in order]

    def _fields(self, fields: Iterable[tuple[str, Any]], path: str) -> list[Form]:
        forms = ((name, self.of(item, f"{path}.{name}")) for name, item in fields)
        return [[name, form] for name, form in forms if form is not NOTHING]

    def _dataclass(self, value: Any, path: str) -> Form:
        names = [field.name for field in dataclasses.fields(value) if hasattr(value, field.name)]
        found = self._fields(((name, getattr(value, name)) for name in names), path)
        for base in type(value).__mro__:
            if base in _EXTENDED and (content := base(value)):
                found.append(["", self.of(content, path)])
            elif base is BaseException and value.args:
                found.append(["", self._attribute(value.args, f"{path}.args")])
            elif package_of(base) in BY_REPR and "__repr__" in vars(base):
                found.append(["", vars(base)["__repr__"](value)])
        return found + self._other_attributes(value, names, path)

    def _other_attributes(self, value: object, fields: Container[str], path: str) -> list[Form]:
        found: list[Form] = []
        for name, item in state_of(value, fields):
            is_cached = isinstance(getattr(type(value), name, None), cached_property)
            # __orig_class__ is kept, because it holds the type argument of Parser[Page]().
            is_hidden = name.startswith("__") and name != "__orig_class__"
            if not (is_hidden or is_cached):
                form = self._attribute(item, f"{path}.{name}")
                found += [] if form is NOTHING else [[name, form]]
        return found

    def _of_pydantic(self, value: Any, kind: type, path: str) -> list[Form] | None:
        if hasattr(kind, "__pydantic_fields_set__") and hasattr(kind, "model_fields"):
            stored = vars(value)
            fields = [
                (name, stored[name] if name in stored else getattr(value, name))
                for name in kind.model_fields
                if name in stored or hasattr(value, name)  # an ORM loads a field when it is read
            ]
            return [
                self._fields(fields, path) + self._other_attributes(value, kind.model_fields, path),
                self._items(value.__pydantic_extra__ or {}, path),
                self._fields(sorted((value.__pydantic_private__ or {}).items()), path),
                [*sorted(value.model_fields_set)],
            ]
        if any(package_of(base).startswith("pydantic") for base in kind.__mro__):
            if hasattr(kind, "get_secret_value"):
                return [self.of(value.get_secret_value(), path)]
            if hasattr(kind, "unicode_string"):  # a URL
                return [str(value)]
        return None


def state_of(value: object, but: Container[str] = ()) -> list[tuple[str, object]]:
    """Return the names and values in an object's __dict__ and slots, sorted."""
    # The state is None, the __dict__, or a pair of the __dict__ and the slots.
    state = object.__getstate__(value)
    parts = state if isinstance(state, tuple) else (state,)
    return sorted([item for part in parts if part for item in part.items() if item[0] not in but])


def _array(value: Any, kind: type) -> list[Form] | None:
    """Return the content of a plain array or a scalar. A subclass may have more, such as a mask."""
    names = [name_of(base) for base in kind.__mro__]
    if (names[0] != "numpy.ndarray" and "numpy.generic" not in names) or value.dtype.hasobject:
        return None
    return [str(value.dtype), [*value.shape], digest_of(value.tobytes())]
