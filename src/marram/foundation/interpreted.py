"""The stand-in for the `cython` module in code that runs interpreted.

In a few places no single form is fast both ways: compiled code reads bytes in place, while
interpreted code is faster with built-in calls that slice and compare them. Such a module begins:

    if False:  # seen by the compiler only
        import cython
    else:
        from marram.foundation import interpreted as cython

It can then test `cython.compiled`, which Cython evaluates at compile time, keeping one branch of
the `if`. Both branches must do the same, and the module's tests run both ways. The decorators
below control how the objects of a compiled class are laid out; here they do nothing.

Threading: constants, and functions that do nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import Final, TypeVar

_Class = TypeVar("_Class", bound=type)

compiled: Final = False
"""Whether the calling code was compiled."""

nogil: Final = nullcontext()
"""Compiled, the `with` block runs without the GIL."""


def cclass(given: _Class) -> _Class:
    """Compiled, the class's objects are C structs. Other Cython decorators go above this one."""
    return given


def no_gc(given: _Class) -> _Class:
    """Compiled, the garbage collector ignores the class's objects. They must not form cycles."""
    return given


def freelist(size: int) -> Callable[[_Class], _Class]:
    """Compiled, up to `size` freed objects are kept for reuse."""
    return lambda given: given
