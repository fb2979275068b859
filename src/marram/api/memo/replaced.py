"""Tells the objects without a form apart that take one place in a process, one after the other.

A client or a connection has no form: its sockets and timestamps would give each
process keys of its own. Yet after `client = Client(other_user)`, the old results are wrong.

Rule first-is-unmarked: the first such object in a place adds nothing to the keys, so processes
share its results. A later object adds its *look* as a mark, unless the first had the same look, as
when a cell of a notebook runs again. The look is a hash of all that an object held when it was
first seen. If that is large, or hidden in compiled code, the look is random.

Not here: which objects have no form (bound.py, reach.py), and objects that are data (contents.py).
Threading: any thread. A race can give one object two looks, which costs a cache miss.
"""

from __future__ import annotations

import logging
import re
import weakref
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from hashlib import blake2b
from types import BuiltinFunctionType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final, TypeAlias

from marram.api.codecs.differences import SCALARS
from marram.api.codecs.plain_classes import name_of
from marram.api.memo.arrays import is_array
from marram.api.memo.code import code_hash
from marram.api.memo.forms import Form, state_of
from marram.api.memo.state import CONTAINERS, content_of, defaults_of
from marram.foundation.env import posix_env
from marram.foundation.env.alarms import ignoring

_logger = logging.getLogger("marram.memo")

# The looks of a function's objects share this many parts, which take some 30 ms to hash.
_PARTS_MAX: Final = 20_000
_PARTS_MIN: Final = 100
_BYTES_PER_PART: Final = 500
# If a function has had more different keys than this, even its first objects are marked.
_FIRSTS_MAX: Final = 1000
# Most clients hold objects of these classes, whose content is hidden or is shared by the process.
_TOOLS: Final = (
    "_ssl._SSLContext",
    "_thread.RLock",
    "_thread._local",
    "_thread.lock",
    "logging.Logger",
)
# These are Py_TPFLAGS_DISALLOW_INSTANTIATION and Py_TPFLAGS_IMMUTABLETYPE.
_COMPILED: Final = 1 << 7 | 1 << 8
_BY_PARTS: Final[dict[type, Callable[[Any], Iterable[object]]]] = {
    BuiltinFunctionType: lambda each: (each.__qualname__, each.__self__),
    FunctionType: lambda each: (
        code_hash(each.__code__),
        defaults_of(each),
        *map(content_of, each.__closure__ or ()),
    ),
    MappingProxyType: lambda each: (dict(each),),
    MethodType: lambda each: (each.__func__, each.__self__),
    ModuleType: lambda each: (each.__name__,),
    re.Pattern: lambda each: (each.pattern, each.flags),
    weakref.ref: lambda each: (each(),),
}

# A place is the name of a function, and the number of one of its objects.
_Place: TypeAlias = tuple[str, int]

# For each function, and each hash of the rest of its keys, this has the looks of the first objects.
_firsts: Final[dict[str, dict[str, list[str]]]] = {}
# This has objects and their looks. An object is under its id() if it allows a weak reference.
# Otherwise it is under its place, and stays alive until it is replaced.
_looks: Final[dict[int | _Place, tuple[Callable[[], object], str]]] = {}


def marks_of(name: str, rest: str, found: Sequence[tuple[str, object]]) -> list[Form]:
    """Return the marks of a function's objects; an empty list if none has a mark.

    rest: the hash of all else that identifies the function.
    found: the path of each object, and the object.
    """
    if not found:
        return []
    parts_max = max(_PARTS_MAX // len(found), _PARTS_MIN)
    looks = [_look_at((name, at), value, parts_max) for at, (_, value) in enumerate(found)]
    firsts = _firsts.setdefault(name, {})
    if len(firsts) < _FIRSTS_MAX:
        firsts.setdefault(rest, looks)
    first = dict(enumerate(firsts.get(rest, ())))
    marked = [at for at, look in enumerate(looks) if look != first.get(at)]
    if marked:
        _log_once(name, found[marked[0]][0])
    return [[at, looks[at]] for at in marked]


def _look_at(place: _Place, value: object, parts_max: int) -> str:
    """Return the look that an object had when it was first seen."""
    known = _looks.get(id(value)) or _looks.get(place)
    if known is not None and known[0]() is value:
        return known[1]
    look = hash_of(value, parts_of, parts_max) or posix_env().random_bytes(16).hex()
    if type(value).__weakrefoffset__:
        _looks[id(value)] = weakref.ref(value, partial(_looks.pop, id(value))), look
    else:
        _looks[place] = (lambda: value), look
    return look


@lru_cache(maxsize=256)
def _log_once(owner: str, path: str) -> None:
    _logger.warning(
        "%s of %s is another object than before, so memoize() computes its results again. If it "
        "does not affect the results, pass ignore=%r",
        path,
        owner,
        (path,),
    )


def hash_of(
    value: object, parts_in: Callable[[object], Iterable[object]], parts_max: int
) -> str | None:
    """Return a hash of all that an object holds; None if that is large, or if parts_in() raises."""
    digest, size_bytes = blake2b(digest_size=16), 0
    numbers: dict[int, int] = {}
    # The list grows while it is walked. It keeps the parts alive, so no id() is used twice.
    parts: list[Any] = [value]
    with ignoring(Exception):
        for part in parts:
            kind = type(part)
            if kind is bytes:
                text = b"bytes %d %b" % (len(part), part)
            elif kind in SCALARS:
                text = ascii(part).encode()
            elif id(part) in numbers:
                text = b"again %d" % numbers[id(part)]
            else:
                numbers[id(part)] = len(numbers)
                parts += parts_in(part)
                text = f"{name_of(kind)} {len(parts)}".encode()
            digest.update(text + b",")
            size_bytes += len(text)
            if len(parts) > parts_max or size_bytes > parts_max * _BYTES_PER_PART:
                break
        else:
            return digest.hexdigest()
    return None


def parts_of(value: Any, state: Iterable[tuple[str, object]] | None = None) -> Iterable[object]:
    """Return what an object holds. Raises TypeError, or anything else, if that is hidden.

    state: the attributes that count; by default all.

    This runs no method that is written in Python. Pickling would, and a query set of Django's
    would then query its database.
    """
    kind = type(value)
    if issubclass(kind, type):
        return (name_of(value),)
    if kind in _BY_PARTS:
        return _BY_PARTS[kind](value)
    if any(name_of(base) in _TOOLS for base in kind.__mro__):
        return ()
    attributes = [part for pair in (state_of(value) if state is None else state) for part in pair]
    base: Any = next(filter(_is_compiled, kind.__mro__))
    if base is object:
        return attributes
    if issubclass(base, dict):
        items = list(base.items(value))
        return [*attributes, None, *(part for pair in items for part in pair)]
    if issubclass(base, (*CONTAINERS, frozenset, tuple)):
        return [*attributes, None, *base.__iter__(value)]
    has_reduce = base.__reduce__ is not object.__reduce__
    contents = base.__reduce__ if has_reduce else vars(base).get("__getnewargs__")
    is_large = is_array(base) and value.nbytes > _PARTS_MAX * _BYTES_PER_PART
    if contents is None or is_large:
        raise TypeError(f"the content of {name_of(kind)} is hidden or large")
    return [*attributes, None, contents(value)]


def _is_compiled(kind: type) -> bool:
    """Return whether a class may keep content outside the attributes of its objects."""
    has_own_new = type(vars(kind).get("__new__")) is BuiltinFunctionType
    return has_own_new or bool(kind.__flags__ & _COMPILED)
