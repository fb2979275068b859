"""What a leaf that runs interpreted sees in place of `cython`, the compiler's own module.

A few places cannot be fast both ways in one form: compiled code reads bytes in place, interpreted
code has them cut and compared by calls that are C already. Such a leaf begins with

    if False:  # seen by the compiler only
        import cython
    else:
        from marram.foundation import interpreted as cython

and then asks `cython.compiled`, which the compiler answers while it compiles: of an `if` it keeps
one branch. Both branches do the same, and the leaf's tests run both ways. Of a class it can be said
how compiled objects of it are made; the interpreter does not care.

Threading: constants, and functions that do nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import Final, TypeVar

_Class = TypeVar("_Class", bound=type)

compiled: Final = False
"""Whether the code that asks was compiled."""

nogil: Final = nullcontext()
"""Compiled, the block under it runs without the interpreter's lock."""


def cclass(given: _Class) -> _Class:
    """Compiled, its objects are C structs; what is said of that comes before."""
    return given


def no_gc(given: _Class) -> _Class:
    """Compiled, the collector of garbage never looks at its objects: none leads to itself."""
    return given


def freelist(size: int) -> Callable[[_Class], _Class]:
    """Compiled, so many freed objects are kept, to be the next ones."""
    return lambda given: given
