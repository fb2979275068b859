"""Globals whose value differs between requests, tasks or threads, such as Flask's `request`.

Such a global is one object, so no check sees its value change. A function that can read it is
refused. The value does not count instead, because with a request's id no call would ever hit.
Flask's `current_app` and Django's active language and zone have few values, so those do count.

All methods of a class are tracked, but a model's save() may read the user without any effect on a
function that is given the model. So a read is refused only in code that the function can call.

Not here: finding the reads (reach.py).
Threading: any thread.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Set
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from marram.api.codecs.plain_classes import full_name, name_of
from marram.api.memo.forms import package_of
from marram.api.memo.state import MISSING, Place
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
# These packages call methods of any name, such as validators.
_WITH_HOOKS: Final = ("marshmallow", "pydantic", "rest_framework")
_TRANSLATION: Final = "django.utils.translation"
_TIMEZONE: Final = "django.utils.timezone"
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


def is_called_by_library(name: str, bases: list[type]) -> bool:
    """Return whether Python, or a library with these base classes, may call a method."""
    # An ORM's save() is not called in order to compute something.
    overrides = name not in ("delete", "save") and any(name in vars(base) for base in bases)
    return overrides or name.startswith("__") or any(package_of(b) in _WITH_HOOKS for b in bases)


def is_per_context(kind: type) -> bool:
    """Return whether the objects of a class hold a value for each request, task or thread."""
    return is_thread_local(kind) or any(
        base.__name__ in _OTHERS.get(package_of(base), ()) for base in kind.__mro__
    )


def is_thread_local(kind: type) -> bool:
    """Return whether the objects of a class have attributes for each thread or greenlet."""
    return any(base.__name__ == _THREAD_LOCALS.get(package_of(base)) for base in kind.__mro__)


def getter_of(value: Any) -> Callable[[], object] | None:
    """Return the function that finds what counts for `current_app`, a translation or a zone."""
    kind = type(value)
    if kind is FunctionType or kind is ModuleType:
        space = value.__globals__ if kind is FunctionType else vars(value)
        return {_TRANSLATION: _language, _TIMEZONE: _zone}.get(space.get("__name__", ""))
    if package_of(kind) == "werkzeug":
        return _app if value is getattr(sys.modules.get("flask"), "current_app", None) else None
    return _language if name_of(kind) == _LAZY_TEXT and _TRANSLATION in sys.modules else None


def _app() -> object:
    try:
        return sys.modules["flask"].current_app._get_current_object()
    except RuntimeError:
        return MISSING


def _language() -> object:
    return sys.modules[_TRANSLATION].get_language() if _has_settings() else None


def _zone() -> object:
    return sys.modules[_TIMEZONE].get_current_timezone_name() if _has_settings() else None


def _has_settings() -> bool:
    return "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured
