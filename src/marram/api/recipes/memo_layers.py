"""The layers of a callable: the decorators, partials and methods around a function.

Only what memoize() needs is inspected. An annotation of an argument, for example, is never
resolved, because it may exist for type checkers only.

Not here: the values that are bound into the layers (memo_identity.py).
Threading: pure functions.
"""

from __future__ import annotations

import inspect
import sys
import typing
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any, Final

from marram.api.recipes.plain_classes import name_of
from marram.errors import InvalidArgument, InvalidType

# From Python 3.14 on, signature() evaluates annotations. 3 is annotationlib.Format.FORWARDREF.
_UNEVALUATED: Final[dict[str, Any]] = (
    {"annotation_format": 3} if sys.version_info >= (3, 14) else {}
)


def layers_of(function: Any) -> list[Any]:
    """Return a callable, what that calls, and so on. The last one does the work."""
    layers: list[Any] = []
    while function is not None and not any(function is layer for layer in layers):
        layers.append(function)
        function = _inner(function)
    return layers


def is_wrapper(layer: Any) -> bool:
    """Return whether a layer is a decorator's, as made by functools.wraps()."""
    # Not getattr(): a proxy or a mock may answer to every name.
    has_wrapped = inspect.getattr_static(layer, "__wrapped__", None) is not None
    return has_wrapped and not issubclass(type(layer), type | MethodType)


def _inner(layer: Any) -> Any:
    kind = type(layer)
    if kind is MethodType:
        return layer.__func__
    if issubclass(kind, partial):
        return layer.func
    if is_wrapper(layer):
        return getattr(layer, "__wrapped__", None)
    call = inspect.getattr_static(kind, "__call__", None)
    return call if type(call) is FunctionType and not issubclass(kind, type) else None


def is_awaited(function: Any) -> bool:
    """Return whether a call surely returns a coroutine: no plain decorator is in between."""
    for layer in layers_of(function):
        if inspect.iscoroutinefunction(layer):
            return True
        if is_wrapper(layer):
            break
    return False


def function_name(function: Any) -> str:
    """Return the name that identifies a function in keys. Raises InvalidArgument if it has none."""
    if getattr(function, "__qualname__", "<").endswith(("<", "<lambda>")):
        raise InvalidArgument(f"{function!r} has no name of its own: its results need name=")
    return name_of(function)


def decorator_name(function: Any) -> str | None:
    """Return the name of a function's outermost decorator; None if it has none."""
    for layer in filter(is_wrapper, layers_of(function)):
        if type(layer) is not FunctionType:
            return type(layer).__qualname__
        return layer.__code__.co_qualname.partition(".<locals>")[0]
    return None


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like inspect.signature(), also if an annotation has names that don't exist."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, **_UNEVALUATED)


def return_type(function: Any) -> Any:
    """Return a function's return annotation, or Any if it has none. Raises InvalidType."""
    functions = [layer for layer in layers_of(function) if type(layer) is FunctionType]
    if not functions:
        return Any
    annotation = signature_of(functions[0], follow_wrapped=False).return_annotation
    if annotation is inspect.Signature.empty:
        return Any
    only_return = SimpleNamespace(__annotations__={"return": annotation})
    try:
        return typing.get_type_hints(only_return, functions[-1].__globals__)["return"]
    except NameError as error:
        raise InvalidType(f"{functions[0].__qualname__}: {error}; pass value=") from error
