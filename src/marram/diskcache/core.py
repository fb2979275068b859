"""The names that programs import from diskcache.core, such as the constants for a Disk's subclass.

Threading: any thread.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from marram.diskcache import cache, names
from marram.diskcache.disk import Disk, JSONDisk

__all__ = ["Disk", "JSONDisk"]


if not TYPE_CHECKING:  # with a __getattr__, a type checker would accept any name

    def __getattr__(name: str) -> object:
        if not name.startswith("_"):
            from marram.diskcache import memo

            for module in (names, cache, memo):
                if hasattr(module, name):
                    return getattr(module, name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
