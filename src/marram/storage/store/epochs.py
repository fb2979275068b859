"""Records the last sequence number of each recent epoch, so that it outlives the epoch's log.

Only one primary writes in an epoch. So any batch of that epoch beyond the recorded end was
discarded by a failover. A returning server must save such batches as diverged, and a read must not
treat their positions as reached.

The first batch of each epoch adds the previous epoch's end to an internal row. An end may be
missing: releases before 0.8 record none, and neither does a store whose disk reserve is used up.

Not here: comparing two logs (cluster/replication/agreement.py).
Threading: the thread that may read the engine.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from marram.errors import Corruption
from marram.foundation.coding.batch import OWN_KEYSPACE, Change, put
from marram.foundation.coding.entry import entry_of
from marram.storage.engines.engine import Engine

ROW: Final = (OWN_KEYSPACE, b"epochs")
_END: Final = Struct("<QQ")
_KEPT: Final = 32


def ends(engine: Engine) -> dict[int, int]:
    """Return {epoch: sequence number of its last batch}; empty if the row cannot be read."""
    keyspace, key = ROW
    try:
        stored = engine.spaces[keyspace].get(key)
        return {} if stored is None else dict(_END.iter_unpack(entry_of(stored).value))
    except (Corruption, OSError):
        return {}


def add_end(engine: Engine, epoch: int, sequence: int) -> Change:
    """Return the change that records batch `sequence` as the last batch of `epoch`."""
    kept = [*ends(engine).items(), (epoch, sequence)][-_KEPT:]
    return put(*ROW, b"".join(_END.pack(*end) for end in kept))
