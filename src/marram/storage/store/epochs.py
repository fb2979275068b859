"""Where the newest epochs of a store's history have ended, also once their log is deleted.

An epoch has only one history. So its end says which batches of it a failover has discarded: those
that a returning server has to save, and that a read must not count as reached.

The first batch of each epoch adds the end of the epoch before to an internal row. An end may be
missing: releases before 0.8 record none, and neither does a store that has used up its reserve.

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
    """By epoch, the sequence number of its last batch; empty if the row cannot be read."""
    keyspace, key = ROW
    try:
        stored = engine.spaces[keyspace].get(key)
        return {} if stored is None else dict(_END.iter_unpack(entry_of(stored).value))
    except (Corruption, OSError):
        return {}


def add_end(engine: Engine, epoch: int, sequence: int) -> Change:
    """The change that records that `epoch` has ended with this batch."""
    kept = [*ends(engine).items(), (epoch, sequence)][-_KEPT:]
    return put(*ROW, b"".join(_END.pack(*end) for end in kept))
