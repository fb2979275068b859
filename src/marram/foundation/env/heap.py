"""Returns the unused memory of malloc() to the kernel. Only glibc needs that.

Threading: any thread.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8

# A block of this size gets a mapping of its own, which free() returns. scrypt's buffer is such a
# block (server/node/access/passwords.py).
_MAPPED_BYTES: Final = 16 << 20

_malloc_trim = _mallopt = None
with suppress(ImportError, AttributeError, OSError, TypeError):  # Windows has no CDLL(None)
    import ctypes

    _malloc_trim, _mallopt = ctypes.CDLL(None).malloc_trim, ctypes.CDLL(None).mallopt


def trim_heap() -> None:
    """Return the free pages of all of malloc()'s arenas to the kernel.

    By default each thread allocates from an arena of its own, and cannot use what is free in
    another.
    """
    if _malloc_trim is not None:
        _malloc_trim(ctypes.c_size_t(0))


def tune_heap() -> None:
    """Keep malloc() from holding on to much free memory. Call it before any thread starts.

    It changes the whole process, so only a server's own process may call it.
    """
    if _mallopt is not None:
        # Use only one arena. Each further arena would keep as much memory as its largest job has
        # taken, at the arena's end, which trim_heap() does not reach.
        _mallopt(_M_ARENA_MAX, 1)
        _mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES)
        # Setting one threshold stops glibc from adjusting either. So set the trim threshold too, to
        # twice the mmap threshold, as glibc would. native/trimming.pxd restores this value.
        _mallopt(_M_TRIM_THRESHOLD, 2 * _MAPPED_BYTES)
