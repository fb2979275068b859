"""Warnings of a doubtful use of the API. They point at the line of the program that called it.

Threading: any thread.
"""

from __future__ import annotations

import inspect
import warnings
from functools import lru_cache


def warn(message: str) -> None:
    """Issue a RuntimeWarning."""
    level, frame = 1, inspect.currentframe()
    while frame is not None and frame.f_globals.get("__name__", "").startswith("marram.api."):
        level, frame = level + 1, frame.f_back
    warnings.warn(message, RuntimeWarning, stacklevel=level)


@lru_cache(maxsize=1024)
def warn_once(message: str) -> None:
    """Issue a RuntimeWarning, unless this process has issued the same one."""
    warn(message)
