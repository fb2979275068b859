"""Which modules are the program's own, and which belong to Python or to an installed library.

The answer goes into cache keys. So it is the same for a program in a checkout and in site-packages,
and does not depend on what else the process has imported.

Not here: what counts of the program's code (reach.py).
Threading: any thread.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec, resolve_name
from types import FunctionType, ModuleType, WrapperDescriptorType
from typing import Any, Final, NamedTuple

from marram.api.memo.layers import is_installed, layers_of
from marram.foundation.env.alarms import ignoring

_PYTHONS_FOLDER: Final = os.path.dirname(os.__file__)


class Program(NamedTuple):
    """A memoized function's program.

    packages: the top-level packages that belong to it even if they are installed.
    """

    packages: frozenset[str]

    def has(self, value: object) -> bool:
        """Return whether the program has defined a function, a class or a module."""
        space: Mapping[str, Any]
        if type(value) is FunctionType:
            space = value.__globals__
        elif issubclass(type(value), ModuleType):
            # vars() would load a module that importlib's LazyLoader has made.
            space = object.__getattribute__(value, "__dict__")
        # In a proxy's class, __module__ is a property.
        elif issubclass(type(value), type) and type(name := value.__module__) is str:
            module = sys.modules.get(name)
            if module is not None:
                return self.has(module)
            # A compiled class may name a module that does not exist.
            if any(type(each) is WrapperDescriptorType for each in vars(value).values()):
                return False
            space = {"__name__": name}
        else:
            return False
        return self._has(
            _package_of(space), str(space.get("__file__") or space.get("__path__", ""))
        )

    def own_module(self, name: str, importer: Mapping[str, Any]) -> str | None:
        """Return a module's full name, or None if it is not the program's.

        name: as a function with the globals `importer` imports it.
        """
        # An import hook may raise anything.
        with ignoring(Exception):
            name = resolve_name(name, importer.get("__package__"))
            package = name.partition(".")[0]
            if (module := sys.modules.get(package)) is not None:
                return name if self.has(module) else None
            spec = find_spec(package)
            if spec and self._has(package, str(spec.origin or spec.submodule_search_locations)):
                return name
        return None

    def _has(self, package: str, file: str) -> bool:
        # A program may have a module with the name of one of Python's, such as `statistics`.
        is_elsewhere = file.endswith(".py") and not file.startswith(_PYTHONS_FOLDER)
        if package == "marram" or (package in sys.stdlib_module_names and not is_elsewhere):
            return False
        return package in self.packages or not is_installed(package, file)


def imported(name: str) -> ModuleType | None:
    """Import a module; return None if that fails."""
    # The function may catch any error of the import, or never reach that statement.
    with suppress(SystemExit), ignoring(Exception):
        return import_module(name)
    return None


def program_of(function: object, caller: Mapping[str, Any]) -> Program:
    """Return the program of a function that code with the globals `caller` has memoized."""
    packages, layers = {_package_of(caller)}, layers_of(function)
    if type(inner := layers[-1]) is FunctionType:
        # A function that its module has already published, such as pandas.read_csv, may be a
        # library's. Otherwise it is being defined, under a decorator that calls memoize().
        found = inner.__globals__.get(inner.__qualname__.partition(".")[0])
        if not (isinstance(found, type) or any(found is layer for layer in layers)):
            packages.add(_package_of(inner.__globals__))
    return Program(frozenset(packages))


def _package_of(space: Mapping[str, Any]) -> str:
    # With `python -m`, only __package__ has the package's name.
    return str(space.get("__package__") or space.get("__name__")).partition(".")[0]
