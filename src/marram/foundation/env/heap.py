"""Returns the unused memory of malloc() to the kernel. Only glibc needs that.

Threading: any thread.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3

_malloc_trim = _mallopt = None
with suppress(ImportError, AttributeError, OSError, TypeError):  # Windows has no CDLL(None)
    import ctypes

    _malloc_trim, _mallopt = ctypes.CDLL(None).malloc_trim, ctypes.CDLL(None).mallopt


def trim_heap() -> None:
    """Return the free pages of all of malloc()'s arenas to the kernel.

    Each thread allocates from an arena of its own, and cannot use what is free in another.
    """
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))


def map_blocks_from(size_bytes: int) -> None:
    """Have free() return blocks of at least this size to the kernel. Only for our own process.

    By default, glibc raises this threshold above each block that is freed. The next such block
    then stays at the end of its thread's arena, where trim_heap() does not reach it.
    """
    if _mallopt is not None:
        _mallopt(_M_MMAP_THRESHOLD, size_bytes)
        # Setting one threshold ends glibc's adjustment of both, so this applies its ratio.
        _mallopt(_M_TRIM_THRESHOLD, 2 * size_bytes)
