"""beside(): the write of another writer, in the middle of a test's transaction or batch."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def beside(write: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `write` in a context of its own, as another task would, so that no block refuses it."""
    return copy_context().run(write, *args, **kwargs)
