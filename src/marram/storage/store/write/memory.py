"""Checks that there is memory for a write, before the write gets its sequence number.

Not here: when that is checked (writer.py), and how much a change allocates (the engine).

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.errors import OutOfMemory
from marram.foundation.coding.batch import Batch, adds_data
from marram.storage.engines.engine import LARGE_BYTES, Engine


def check_memory(
    has_memory: Callable[[int], bool], engine: Engine, batch: Batch | None, size_bytes: int
) -> None:
    """Raise OutOfMemory unless `size_bytes` and a reserve can be allocated.

    A batch that adds data must leave what the engine's indexes may need to grow, so that deletions
    still work afterwards. batch: None stands for one that adds data.
    """
    adds = batch is None or adds_data(batch)
    reserve = engine.growth_bytes() if adds else LARGE_BYTES
    if not has_memory(size_bytes + reserve):
        raise OutOfMemory(f"not enough memory for a write that needs about {size_bytes} bytes")
