"""The cache of large collections that are in blobs. A command usually needs one element of them.

Not here: reading them (blobs.py), and the caches for tables (read/cache.py).
Threading: any thread may call anything. It is compiled for rule apply-stays-compiled.
"""

from __future__ import annotations

from typing import Any

from marram.foundation.coding.live import DECODED
from marram.storage.engines.lsm.files.blob import pointer_of


class LargeCollections:
    """A cache of large collections that are in blobs, each as bytes or as a live object.

    Its keys are the encoded pointers. A blob never changes, so an entry is never out of date. An
    EDIT leaves the object as it is, and changes a copy in the memtable.

    When the encoded sizes exceed `capacity_bytes`, the least recently used entries are evicted. The
    newest entry stays, however large it is. Each step is one operation on a dict, so no lock is
    needed.
    """

    def __init__(self, capacity_bytes: int = 0) -> None:
        self._capacity_bytes = capacity_bytes
        self._values: dict[bytes, Any] = {}  # by pointer; the most recently used one last

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the cached collections take."""
        values = self._values.copy().values()
        return sum(len(value) * (1 if type(value) is bytes else DECODED) for value in values)

    def get(self, pointer: bytes) -> Any:
        """Return the collection, or None."""
        value = self._values.pop(pointer, None)
        if value is not None:
            self._values[pointer] = value
        return value

    def put(self, pointer: bytes, value: Any) -> None:
        """Add a collection."""
        self._values.pop(pointer, None)
        size_bytes = len(value)
        for other, kept in reversed(self._values.copy().items()):
            size_bytes += len(kept)
            if size_bytes > self._capacity_bytes:
                self._values.pop(other, None)
        self._values[pointer] = value

    def replace(self, value: Any, live: Any) -> bool:
        """Replace `value` by `live`, or drop it if `live` is None. Return whether it was cached."""
        for pointer, kept in self._values.copy().items():
            if kept is value:
                self._values.pop(pointer, None)
                if live is not None:
                    self._values[pointer] = live
                return True
        return False

    def drop(self, blob: int | None) -> None:
        """Drop the collections of one blob, or of all."""
        for pointer in self._values.copy():
            if blob is None or pointer_of(pointer).blob == blob:
                self._values.pop(pointer, None)
