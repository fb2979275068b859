"""The base class of both engines, through which compiled code calls prepare() and apply() in C.

It is a module of its own because a store imports only the engine that it uses (choice.py).

Not here: the rest of an engine's interface (contract.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from marram.foundation.coding.batch import Batch
from marram.storage.engines.contract import COUNTED_KEYS, CountingStep, Lock, Range, Rows

GROWTH_BYTES: Final = 40 * 1024 * 1024
"""What an engine may allocate at once as it grows: a region of native/slabs.pxd, and some more."""

LARGE_BYTES: Final = 1024 * 1024
"""apply() may allocate less than this unannounced: store/writer.py checks for it ahead of time."""


class EngineBase:
    """The base class of the engines, with defaults for some of contract.Engine's methods."""

    __slots__ = ()

    def prepare(self, batch: Batch) -> int:
        """See contract.Engine; nothing can fail here."""
        return 0

    def growth_bytes(self) -> int:
        """See contract.Engine."""
        return GROWTH_BYTES

    def apply(self, batch: Batch, sequence: int) -> None:
        """See contract.Engine."""

    def replay(self, batches: list[Batch], sequence: int) -> None:
        """See contract.Engine."""
        for batch in batches:
            self.apply(batch, sequence)

    def end_replay(self) -> None:
        """See contract.Engine; nothing is left to do."""

    def keep_expired(self, since_ms: int) -> None:
        """See contract.Engine; by default, an engine never drops expired rows by itself."""

    def counts_at_once(self, keyspace: int, now_ms: int) -> bool:
        """See contract.Engine."""
        return True

    def counting_step(self, snapshot: Any, keyspace: int, now_ms: int) -> CountingStep | None:
        """See contract.Engine."""
        return None

    def scan_keys(self, snapshot: Any, where: Range, now_ms: int, lock: Lock) -> Iterator[Rows]:
        """See contract.Engine."""
        found: Iterator[Rows] = snapshot.scan(*where, now_ms, chunk=COUNTED_KEYS, lock=lock)
        return found
