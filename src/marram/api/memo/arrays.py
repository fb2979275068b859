"""Stamps of numpy's arrays and pandas' tables: values that differ after a change in place.

A stamp is computed at each call, so it uses CRC-32, which is several times as fast as the hash of a
form. It is never a part of a key.

Not here: the forms of arrays and tables (forms.py, reach.py).
Threading: pure functions.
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
    """Return whether a class is pandas' DataFrame or Series."""
    return kind.__name__ in ("DataFrame", "Series") and package_of(kind) == "pandas"


def is_frozen(array: Any) -> bool:
    """Return whether an array is read-only, and no view of one that can be written."""
    return not array.flags.writeable and (not is_array(type(array.base)) or is_frozen(array.base))


def stamp_of_array(array: Any) -> object:
    """Return the stamp of an array."""
    return array.shape, array.dtype, None if is_frozen(array) else _content(array)


def stamp_of_table(table: Any) -> object:
    """Return the stamp of a table. An index cannot change, so it compares by its identity."""
    # HOT: pandas' public ways to a column take 20 us for each column, so use its blocks.
    stamps = [_stamp_of_block(block.values) for block in table._mgr.blocks]
    return table.index, table.name if table.ndim == 1 else table.columns, stamps


def _stamp_of_block(values: Any) -> object:
    # Arrow's data cannot change either, and pandas replaces it at each assignment.
    if (arrow := getattr(values, "_pa_array", None)) is not None:
        return arrow
    # Times and categories are kept as numbers, in _ndarray.
    return values.dtype, _content(sys.modules["numpy"].asarray(getattr(values, "_ndarray", values)))


def _content(array: Any) -> object:
    flat = array.ravel("K")
    return flat.tolist() if array.dtype.hasobject else crc32(flat.view("u1"))
