"""Dropping the map before a full copy or a rollback loads the next one.

Rule one-map: a store never holds two maps, because it may have memory for only one. The old map is
dropped once the files have the new state, durably. So a crash from then on leaves the new state,
and an error stops the store. Only a snapshot that is still open keeps the old map.

Until the new map takes over, keys seem to be missing (Engine.is_loaded). So the caller of
Installation.finish() or truncate() has to hold reads back, and to refuse them after a failed load.

Not here: holding them back (server/replication/replication.py).
Threading: the thread that installs or rolls back.
"""

from __future__ import annotations

from marram.foundation.env.heap import trim_heap
from marram.foundation.native.freeing import BACKLOG
from marram.storage.store.store import Store


def unload(store: Store) -> None:
    """Drop the map, and wait until its memory is free. Writes must be refused."""
    with store.lock:
        if store.closed is None:
            store.writer.release_dropped()
            store.engine.unload()
    while BACKLOG.free_some():
        store.env.pause()
    trim_heap()
