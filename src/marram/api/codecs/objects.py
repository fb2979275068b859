"""Two steps of typed scans that Python's C API does faster than any call from Python.

The real code is in objects.pxd, and is inlined into columns.py; this is its pure-Python fallback.

Threading: pure functions.
"""

from __future__ import annotations

from datetime import datetime, tzinfo
from typing import Any


def new_datetime(
    year: int, month: int, day: int, second: int, microsecond: int, zone: tzinfo | None
) -> datetime:
    """Return a datetime. second: counted from midnight."""
    return datetime(
        year, month, day, second // 3600, second // 60 % 60, second % 60, microsecond, zone
    )


def fill(array: Any, data: bytes, start: int) -> None:
    """Copy data[start:] into a contiguous numpy array. Raises ValueError if the sizes differ."""
    array.ravel().view("u1").data[:] = data[start:]
