"""What a store has in place of its engine once it is closed, handed over or forked.

Threading: any thread; nothing in it changes.
"""

from __future__ import annotations

from typing import Any

from marram.errors import Closed
from marram.storage.engines.memory.engine import MemoryEngine


class ClosedEngine(MemoryEngine):
    """Gives a late reader an error, and never an answer."""

    is_loaded = True  # so that the reader gets as far as the error

    def __init__(self, error: Closed) -> None:
        self._error = error

    @property
    def spaces(self) -> Any:  # type: ignore[override]
        """Raises the error."""
        raise type(self._error)(str(self._error))  # a new one, or its traceback would grow
