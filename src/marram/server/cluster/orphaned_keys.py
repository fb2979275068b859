"""Deletes the keys of slots that are served elsewhere.

Owns the pace; which slots these are is a row's to say (sharding/moves.py).

S1  a slot is no longer stray only after a whole pass that began when it was: nothing of it is left.
S2  nobody hears of these deletions: the keys are where they belong (coding/event.py E3).

Threading: the thread that owns the node, for a slice at a time.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from marram.errors import Error
from marram.foundation.coding.batch import delete
from marram.foundation.coding.slots import NO_SLOTS, Slots, slot_of

if TYPE_CHECKING:
    from marram.server.cluster.shard import Shard

_SLICE_KEYS: Final = 500
_PAUSE_S: Final = 0.002


class OrphanSweeper:
    """On a leader, deletes the keys of slots that are not served here, a slice at a time.

    A slot stops being orphaned only after a whole pass that began while it was, so none of its keys
    is left. The change feed skips these deletions, because the keys still exist in another shard.
    """

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._slots: Slots = NO_SLOTS  # of the running pass

    def advance(self) -> None:
        """Begin a pass if there are orphaned slots, and none is running."""
        if not self._slots and self._shard.moves.orphaned:
            self._slots = self._shard.moves.orphaned
            self._slice(b"")

    def reset(self) -> None:
        """This node has begun or ceased to lead: drop the running pass."""
        self._slots = NO_SLOTS

    def _slice(self, start: bytes) -> None:
        """Delete the orphans in the slice of keys from `start` on, and schedule the next slice."""
        shard, store = self._shard, self._shard.store
        keys = store.engine.spaces[0].keys(start, None, _SLICE_KEYS, False)
        deletes = [delete(0, key) for key in keys if slot_of(key) in self._slots]
        try:
            if deletes:
                shard.write_moved(deletes)
            if len(keys) < _SLICE_KEYS:
                swept, self._slots = self._slots, NO_SLOTS
                shard.write(moves=replace(shard.moves, orphaned=shard.moves.orphaned - swept))
                return
        except Error:  # such as a full disk; the next tick begins another pass
            self._slots = NO_SLOTS
            return
        shard.later(_PAUSE_S, lambda: self._slice(keys[-1] + b"\0"))
