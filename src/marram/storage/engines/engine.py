"""Base of both engines, so that compiled code can call apply() directly.

Owns that one call; what else an engine is, contract.py says. Apart from both, because a store of
the one engine never loads the other (choice.py).

Threading: under the store's lock.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.batch import Batch

GROWTH_BYTES: Final = 40 * 1024 * 1024
"""A region of native/slabs.pxd, and a little for all else that grows."""

LARGE_BYTES: Final = 1024 * 1024
"""Less than that, apply() finds: it is looked after in advance (store/commit.py C10)."""


class EngineBase:
    """The base of the engines."""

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
        """See contract.Engine; this one takes nothing away by itself."""
