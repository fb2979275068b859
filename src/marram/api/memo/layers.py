"""The layers of a callable: the decorators, partials and methods around a function.

Only what memoize() needs is inspected. An annotation of an argument, for example, is never
resolved, because it may exist for type checkers only.

Not here: the values that are bound into the layers (identity.py).
Threading: any thread.
"""

from __future__ import annotations

import dis
import enum
import inspect
import re
import sys
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import PurePath
from types import CellType, FunctionType, MethodType
from typing import Any, Final

from marram.api.codecs.plain_classes import name_of
from marram.api.codecs.signatures import resolved, signature_of
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.env import posix_env

_TRANSPARENT: Final = (staticmethod, type(lru_cache(abs)))
# The instructions with which one version of Python or another assembles f(x, *args, **kwargs).
_ASSEMBLING: Final = frozenset(
    ("BUILD_MAP", "CALL_INTRINSIC_1", "DICT_MERGE", "LIST_EXTEND", "LIST_TO_TUPLE", "PUSH_NULL")
)
_SIGNS: Final = {"BUILD_LIST": "[", "CALL_FUNCTION_EX": "()"}

_callers: Final[set[str]] = set()
"""The packages that have called memoize(). They count as the program, even if installed."""


class Handling(enum.IntEnum):
    """The most that a decorator can do to the arguments of a call."""

    FORWARDS = 0  # function(*args, **kwargs)
    ADDS = 1  # function(connection, *args, **kwargs), or run(function, *args, **kwargs)
    CHANGES = 2  # anything else


def layers_of(function: Any) -> list[Any]:
    """Return a callable and the callables that it wraps, outermost first."""
    layers: list[Any] = []
    while function is not None and not any(function is layer for layer in layers):
        layers.append(function)
        function = _inner(function)
    return layers


def is_wrapper(layer: Any) -> bool:
    """Return whether a layer is a decorator's, as made by functools.wraps()."""
    # getattr() would not do, because a proxy or a mock may have every attribute.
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
    return call_method_of(layer)


def call_method_of(layer: object) -> FunctionType | None:
    """Return the __call__() of an object whose class is written in Python; else None."""
    call = inspect.getattr_static(type(layer), "__call__", None)
    return call if type(call) is FunctionType and not issubclass(type(layer), type) else None


def wrapt_function_of(layer: Any) -> Any:
    """Return the function of a decorator that is made with the package wrapt; else None."""
    is_wrapts = inspect.getattr_static(layer, "_self_wrapper", None) is not None
    return layer._self_wrapper if is_wrapts else None


def is_awaited(function: Any) -> bool:
    """Return whether a call surely returns a coroutine: no plain decorator is in between."""
    for layer in layers_of(function):
        if inspect.iscoroutinefunction(layer):
            return True
        if is_wrapper(layer):
            break
    return False


def is_from_library(value: object) -> bool:
    """Return whether a function, or another value's class, is Python's, marram's or installed."""
    if type(value) is FunctionType:
        module, file = str(value.__globals__.get("__name__")), value.__code__.co_filename
    else:
        module = type(value).__module__
        # In a proxy's class, __module__ is a property.
        if type(module) is not str:
            return True
        file = str(getattr(sys.modules.get(module), "__file__", ""))
    package = module.partition(".")[0]
    return package == "marram" or package in sys.stdlib_module_names or is_installed(package, file)


@lru_cache(maxsize=4096)
def is_installed(package: str, file: str) -> bool:
    """Return whether an installer has put a package's file in its place."""
    if "site-packages" in file or "dist-packages" in file:
        return True
    # `pip install --target` puts libraries beside the program, as for AWS Lambda.
    path = PurePath(file.removesuffix(".py"))
    tops = (each for each in (path, *path.parents) if each.name == package)
    return file.endswith(".py") and any(package in _installed_in(str(top.parent)) for top in tops)


@lru_cache(maxsize=64)
def _installed_in(folder: str) -> frozenset[str]:
    """Return the top-level packages and modules that an installer has put into a folder."""
    with suppress(OSError):
        if any(name.endswith(".dist-info") for name in posix_env().list_dir(folder)):
            from importlib.metadata import distributions

            records = "\n".join(
                each.read_text("RECORD") or "" for each in distributions(path=[folder])
            )
            return frozenset(re.findall(r"^\w+(?=/|\.py,)", records, re.MULTILINE))
    return frozenset()


def note_caller(module: str) -> None:
    """Count the package of a module that calls memoize() as the program's."""
    if (package := module.partition(".")[0]) not in ("marram", *sys.stdlib_module_names):
        _callers.add(package)


def is_foreign(value: object) -> bool:
    """Like is_from_library(), but False for a package that calls memoize().

    Use this only for refusals. The result depends on the order of imports, so it must not affect a
    cache key.
    """
    module = (
        value.__globals__.get("__name__") if type(value) is FunctionType else type(value).__module__
    )
    return is_from_library(value) and str(module).partition(".")[0] not in _callers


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


def decorators_of(function: Any) -> list[Any]:
    """Return the layers that decorators have made, less those that only cache, such as ours."""
    return [
        layer
        for layer in filter(is_wrapper, layers_of(function))
        if type(layer) not in _TRANSPARENT
        and not (
            type(layer) is FunctionType and layer.__globals__.get("__package__") == __package__
        )
    ]


def handling_of(layer: Any) -> Handling:
    """Return what a decorator's layer can do to arguments, by how its code uses them."""
    if type(layer) is not FunctionType:
        return Handling.CHANGES
    code = layer.__code__
    if code.co_argcount or code.co_kwonlyargcount:
        return Handling.CHANGES
    starred = [name for name in inspect.getargs(code)[1:] if name is not None]
    steps = (step for step in dis.get_instructions(code) if step.opname not in _ASSEMBLING)
    text = " ".join(_SIGNS.get(step.opname, str(step.argval)) for step in steps)
    call = " ".join(["", *starred, "()"])
    if not set(starred).isdisjoint(re.findall(r"\w+", text.replace(call, ""))):
        return Handling.CHANGES
    for name, cell in zip(code.co_freevars, layer.__closure__ or (), strict=True):
        if cell != CellType() and cell.cell_contents is _inner(layer):
            text = text.replace(f" {name}{call}", "").replace(f" to_thread {name} [{call}", "")
    return Handling.ADDS if call in text else Handling.FORWARDS


def return_type(function: Any) -> Any:
    """Return a function's return annotation, or Any if it has none. Raises InvalidType."""
    functions = [layer for layer in layers_of(function) if type(layer) is FunctionType]
    if not functions:
        return Any
    annotation = signature_of(functions[0], follow_wrapped=False).return_annotation
    if annotation is inspect.Signature.empty:
        return Any
    try:
        return resolved(annotation, functions[-1].__globals__)
    except NameError as error:
        raise InvalidType(f"{functions[0].__qualname__}: {error}; pass value=") from error


def without_loop(function: object, made: Any) -> Any:
    """Return the function's result `made`; if that is awaitable, run it without an event loop.

    Raises InvalidArgument if the awaitable needs a loop.
    """
    # HOT: hasattr() rules out most results faster than isawaitable() does.
    if not (hasattr(made, "__await__") and inspect.isawaitable(made)):
        return made
    running = made.__await__()
    try:
        next(running)
    except StopIteration as end:
        return end.value
    except RuntimeError as error:
        # Catch only asyncio's error that no event loop is running.
        if "event loop" not in str(error):
            raise
    running.close()
    decorator = decorator_name(function)
    source = "the function" if decorator is None else f"the decorator {decorator}"
    raise InvalidArgument(
        f"{source} has returned a coroutine, which needs an event loop: memoize an `async def` "
        "that awaits it"
    )
