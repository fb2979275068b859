"""Finds out whether 0.7 or an earlier release has dropped a row that a replica still needs.

The lsm engine of those releases dropped expired rows by the machine's clock, without recording
that. So a former primary may lack a key whose deadline the new primary extended in time. This can
be detected only when the former primary first catches up after opening: one of the batches that it
receives then modifies the missing key.

Not here: the full copy that follows (server/replication/upstream_connection.py).
Threading: the one thread that writes to the store.
"""

from __future__ import annotations

from collections.abc import Sequence

from marram.foundation.coding.batch import EDIT, EXPIRE, PATCH, SWAP, Batch
from marram.storage.engines.contract import Space
from marram.storage.log.tail import Frame
from marram.storage.store.write.frames import batches_of


def lacks_old_value(spaces: Sequence[Space], frame: Frame) -> bool:
    """Whether a frame has an EXPIRE, PATCH or EDIT for a key that does not exist here.

    An EDIT counts too, although the memory engine also logs one for a new collection.
    Raises ValueError, Corruption, OSError.
    """
    kinds = (EXPIRE, PATCH, EDIT)
    spaces, changed = list(spaces), set[tuple[Space, bytes]]()
    for batch in batches_of(frame):
        for kind, keyspace, key, _, number, _ in batch.changes if type(batch) is Batch else ():
            space = spaces[keyspace]
            if kind == SWAP:
                spaces[keyspace], spaces[number] = spaces[number], space
            elif kind in kinds and (space, key) not in changed and space.get_at_hand(key) is None:
                return True
            changed.add((space, key))
    return False
