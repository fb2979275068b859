"""Whether there is memory for what is about to be written, asked before it has a number.

Owns what is asked for; not when (commit.py C10), nor what a change allocates (the engine).

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.errors import OutOfMemory
from marram.foundation.coding.batch import Batch, adds_data
from marram.storage.engines.contract import Engine
from marram.storage.engines.engine import LARGE_BYTES


def check_memory(
    has_memory: Callable[[int], bool], engine: Engine, batch: Batch | None, size_bytes: int
) -> None:
    """Raises OutOfMemory: there is not so much for a batch, and a reserve behind it.

    What adds data leaves what the engine's indexes may need, so that others can delete data.
    batch: None for one that adds data.
    """
    adds = batch is None or adds_data(batch)
    reserve = engine.growth_bytes() if adds else LARGE_BYTES
    if not has_memory(size_bytes + reserve):
        raise OutOfMemory(f"not enough memory for a write that needs about {size_bytes} bytes")
