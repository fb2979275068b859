"""Snapshots of numpy's arrays and pandas' tables, which differ from them after a change in place.

Not here: the forms of arrays and tables (forms.py, reach.py).
Threading: any thread.
"""

from __future__ import annotations

import sys
from typing import Any
from zlib import crc32

from marram.api.memo.forms import package_of


def is_array(kind: type) -> bool:
    """Return whether a class is numpy's plain array."""
    return kind.__name__ == "ndarray" and package_of(kind) == "numpy"


def is_table(kind: type) -> bool:
    """Return whether a class is pandas' DataFrame, Series or Index."""
    return kind.__name__.endswith(("DataFrame", "Series", "Index")) and package_of(kind) == "pandas"


def is_frozen(array: Any) -> bool:
    """Return whether an array is read-only, and no view of one that can be written."""
    return not array.flags.writeable and (not is_array(type(array.base)) or is_frozen(array.base))


def stamp_of_array(array: Any) -> object:
    """Return a value that changes with an array. CRC-32 is several times as fast as a form."""
    if is_frozen(array):
        return array.shape
    flat = array.ravel("K")
    return array.shape, flat.tolist() if array.dtype.hasobject else crc32(flat.view("u1"))


class TableCopy:
    """A copy of a table that `!=` compares as a whole."""

    def __init__(self, table: Any) -> None:
        # From pandas 3 on, a shallow copy shares the memory only until the table is written.
        self._table = table.copy(deep=sys.modules["pandas"].__version__[:2] in ("1.", "2."))

    def __ne__(self, table: Any) -> bool:
        # equals() overlooks the name and the zone of an index.
        axes = zip(*(getattr(each, "axes", [each]) for each in (self._table, table)), strict=True)
        return not (self._table.equals(table) and all(old.identical(new) for old, new in axes))
