"""Small lsm stores on a simulated disk, for tests of the engine's modules."""

from __future__ import annotations

from typing import Any

import marram
from marram.api.embedded.db import DB
from marram.foundation.coding.batch import OWN_KEYSPACE
from marram.foundation.env.api import Env
from marram.storage.engines.lsm.engine import LsmEngine
from marram.storage.store.store import Store
from tests.simulated.disk import MemoryEnv

DIRECTORY = "/data/db"
TABLES = f"{DIRECTORY}/tables"


def open_lsm(env: Env | None = None, **options: Any) -> DB:
    """A store of the lsm engine; background work waits for env.run_background()."""
    return marram.open(DIRECTORY, env=env or MemoryEnv(), engine="lsm", **options)


def engine_of(db: DB) -> LsmEngine:
    """Its engine."""
    engine = db.store.engine
    assert isinstance(engine, LsmEngine)
    return engine


def flush(db: DB, **values: bytes) -> None:
    """Write keys, and flush them into a table of their own."""
    db.put_many({key.encode(): value for key, value in values.items()})
    db.checkpoint()


def freeze(db: DB) -> None:
    """Freeze the active memtable, as a flush does. The next checkpoint flushes it."""
    store = db.store
    with store.lock:
        engine_of(db).begin_generation(store.checkpointer.context, 0, store.last).end(False)


def listed(db: DB) -> list[str]:
    """The names of the tables of the present version."""
    levels = engine_of(db).map.tree.version.levels
    return sorted(f"{table.number}.sst" for level in levels for table in level.tables)


def tables_with_keys(store: Store) -> int:
    """How many tables there are, but for the one with only the row of the first logged time."""
    tables = (table for level in store.engine.map.tree.version.levels for table in level.tables)
    return sum((table.start[0], table.rows) != (OWN_KEYSPACE, 1) for table in tables)
