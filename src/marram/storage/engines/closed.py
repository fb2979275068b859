"""What a store has in place of its engine once it is closed, handed over or forked.

Threading: any thread; nothing in it changes.
"""

from __future__ import annotations

from typing import Any

from marram.errors import Closed
from marram.storage.engines.memory.engine import MemoryEngine


class ClosedEngine(MemoryEngine):
    """Raises `error` for a read that arrives after the store was closed."""

    # Readers check is_loaded first. True lets them go on to `spaces`, which raises the error.
    is_loaded = True

    def __init__(self, error: Closed) -> None:
        self._error = error

    @property
    def spaces(self) -> Any:  # type: ignore[override]
        """Raises the error."""
        # Raise a copy, because the traceback of a reused exception would grow with each raise.
        raise type(self._error)(str(self._error))
