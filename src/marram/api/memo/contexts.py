"""Globals whose value differs between requests, tasks or threads, such as Flask's `request`.

Such a global is one object, so no check sees its value change. A function that can read it is
refused. The value does not count instead, because with a request's id no call would ever hit.
Flask's `current_app` and Django's active language have few values, so those do count.

All methods of a class are tracked, but a model's save() may read the user without any effect on a
function that is given the model. So a read is refused only in code that the function can call.

Not here: finding the reads (reach.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Set
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from marram.api.codecs.plain_classes import full_name, name_of
from marram.api.memo.forms import package_of
from marram.api.memo.state import MISSING, Place
from marram.api.memo.uses import Uses
from marram.errors import InvalidType

_THREAD_LOCALS: Final = {"_thread": "_local", "eventlet": "local", "gevent": "local"}
_OTHERS: Final = {
    "_contextvars": ("ContextVar",),
    "asgiref": ("Local",),
    "bottle": ("LocalRequest",),
    "cherrypy": ("_ThreadLocalProxy",),
    "starlette_context": ("_Context",),
    "werkzeug": ("Local", "LocalProxy", "LocalStack"),
}
_TRANSLATION: Final = "django.utils.translation"
_LAZY_TEXT: Final = "django.utils.functional.lazy.<locals>.__proxy__"


class Read(NamedTuple):
    """Some code reads a value that depends on the context.

    holder: the object that has such values.
    name: the attribute or key that is read; None if any may be.
    """

    holder: Any
    name: str | None
    path: str

    def is_filled(self, filled: Set[Place], attributes: Set[str]) -> bool:
        """Return whether it reads only what the code makes for itself, as a thread's connection.

        attributes: the names of the attributes that some code reads.
        """
        names = {name for owner, name in filled if owner == id(self.holder) and name}
        if self.name not in (None, "__dict__"):
            return self.name in names
        is_local = is_thread_local(type(self.holder))
        return is_local and bool(names) and attributes.isdisjoint(vars(self.holder).keys() - names)

    def refusal(self, function_name: str) -> InvalidType:
        """Return the error for a function that can make this read."""
        return InvalidType(
            f"memoize() cannot tell the results of {function_name} apart by {self.path}, because "
            f"the value of a {full_name(type(self.holder))} differs between requests or threads. "
            "Pass what the function needs as an argument, or read it in key=. If it does not "
            f"affect the results, pass ignore={(self.path,)!r}"
        )


class Calls:
    """Which node of a walk refers to which, and the reads in each. Nodes are known by numbers.

    node: the node that is being described; None for the roots.
    method: the name by which code must call the method that is being described, or "".
    """

    def __init__(self) -> None:
        self.node: int | None = None
        self.method = ""
        self._links: dict[int | None, list[tuple[str, int | Read]]] = defaultdict(list)
        self._uses: dict[int | None, Uses] = {}

    def link(self, target: int | Read) -> None:
        """Note that the present node refers to another node, or makes a read."""
        self._links[self.node].append((self.method, target))

    def note_code(self, uses: Uses) -> None:
        """Note that the present node is a function's code."""
        self._uses[self.node] = uses

    def reads(self) -> Iterator[Read]:
        """Yield the reads in the code that the roots can call."""
        names, is_by_text = {""}, False
        seen: set[int] = set()
        links = [*self._links[None]]
        while ready := [target for name, target in links if is_by_text or name in names]:
            links = [link for link in links if not (is_by_text or link[0] in names)]
            for target in ready:
                if isinstance(target, Read):
                    yield target
                elif target not in seen:
                    seen.add(target)
                    links += self._links[target]
                    if (uses := self._uses.get(target)) is not None:
                        names |= uses.attributes
                        is_by_text |= uses.reads_by_text


def is_per_context(kind: type) -> bool:
    """Return whether the objects of a class hold a value for each request, task or thread."""
    return is_thread_local(kind) or any(
        base.__name__ in _OTHERS.get(package_of(base), ()) for base in kind.__mro__
    )


def is_thread_local(kind: type) -> bool:
    """Return whether the objects of a class have attributes for each thread or greenlet."""
    return any(base.__name__ == _THREAD_LOCALS.get(package_of(base)) for base in kind.__mro__)


def getter_of(value: Any) -> Callable[[], object] | None:
    """Return the function that finds what counts for `current_app`, or for a translation."""
    kind = type(value)
    if kind is FunctionType or kind is ModuleType:
        space = value.__globals__ if kind is FunctionType else vars(value)
        return _language if space.get("__name__") == _TRANSLATION else None
    if package_of(kind) == "werkzeug":
        return _app if value is getattr(sys.modules.get("flask"), "current_app", None) else None
    return _language if name_of(kind) == _LAZY_TEXT and _TRANSLATION in sys.modules else None


def _app() -> object:
    try:
        return sys.modules["flask"].current_app._get_current_object()
    except RuntimeError:
        return MISSING


def _language() -> object:
    is_ready = "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured
    return sys.modules[_TRANSLATION].get_language() if is_ready else None
