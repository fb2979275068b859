"""Returns the unused memory of malloc() to the kernel. Only glibc needs that.

Threading: any thread.
"""

from __future__ import annotations

from contextlib import suppress

_malloc_trim = None
with suppress(ImportError, AttributeError, OSError, TypeError):  # Windows has no CDLL(None)
    import ctypes

    _malloc_trim = ctypes.CDLL(None).malloc_trim


def trim_heap() -> None:
    """Return the free pages of all of malloc()'s arenas to the kernel.

    Each thread allocates from an arena of its own, and cannot use what is free in another.
    """
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))
