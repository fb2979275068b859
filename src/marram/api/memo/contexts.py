"""Globals whose value differs between requests, tasks or threads, such as Flask's `request`.

Such a global is one object, so no check sees its value change. A function that can read it is
refused. The value does not count instead, because with a request's id no call would ever hit.
Flask's templates can read the request too, so the functions that render them are refused.

Flask's `current_app` and the *locale*, which is the active language and zone, have few values, so
those do count. Django reads the locale in templates, URLs, forms and queries. So it counts for all
code that uses Django.

All methods of a class are tracked, but a model's save() may read the user without any effect on a
function that is given the model. So a read is refused only in code that the function can call.

Not here: finding the reads (reach.py).
Threading: any thread.
"""

from __future__ import annotations

import sys
from collections.abc import Set
from contextvars import ContextVar
from types import FunctionType
from typing import Any, Final, NamedTuple

from marram.api.codecs.plain_classes import full_name
from marram.api.memo.forms import package_of
from marram.api.memo.state import MISSING, Place
from marram.errors import InvalidType
from marram.foundation.env.alarms import ignoring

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
_KEPT_BY_BABEL: Final = ("babel_locale", "babel_tzinfo")

_is_selecting: Final = ContextVar("marram_is_selecting", default=False)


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
        if is_renderer(self.holder):
            return InvalidType(
                f"memoize() cannot tell the results of {function_name} apart by {self.path}, "
                "because a template can read the request, the session and the current user. Make "
                "sure that it shows none of them, or that they are in key=, and pass "
                f"ignore={(self.path,)!r}"
            )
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


def is_renderer(value: object) -> bool:
    """Return whether a value is a function of Flask's that renders a template."""
    return type(value) is FunctionType and value.__module__ == "flask.templating"


def varies(value: object) -> bool:
    """Return whether what a library's global stands for differs between requests or threads."""
    return is_per_context(type(value)) or is_renderer(value)


def is_current_app(value: object) -> bool:
    """Return whether a value is Flask's `current_app`."""
    flask = sys.modules.get("flask") if package_of(type(value)) == "werkzeug" else None
    return flask is not None and value is flask.current_app


def current_app() -> object:
    """Return Flask's present app, or MISSING."""
    try:
        return sys.modules["flask"].current_app._get_current_object()
    except RuntimeError:
        return MISSING


def _locale_of_django() -> object:
    if "django.conf" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return None
    language = _ask("django.utils.translation", "get_language")
    return language, _ask("django.utils.timezone", "get_current_timezone_name")


def _locale_of_babel() -> object:
    # The program's selector may itself call a memoized function.
    if _is_selecting.get():
        return None
    context = _ask("flask_babel", "_get_current_context")
    unset = [each for each in _KEPT_BY_BABEL if context and getattr(context, each, None) is None]
    try:
        _is_selecting.set(True)
        return str(_ask("flask_babel", "get_locale")), str(_ask("flask_babel", "get_timezone"))
    finally:
        _is_selecting.set(False)
        # Flask-Babel keeps its first answers for the request, whose user may not be known yet.
        for each in unset:
            setattr(context, each, None)


def _ask(module: str, function: str) -> object:
    """Call a library's function; return None if it is not imported, or has no answer."""
    # Django raises with TIME_ZONE = None, and a selector may raise anything outside a request.
    with ignoring(Exception):
        return getattr(sys.modules[module], function)()
    return None


LOCALES: Final = {"django": _locale_of_django, "flask_babel": _locale_of_babel}
"""For each package that has a locale, the function that returns it."""
