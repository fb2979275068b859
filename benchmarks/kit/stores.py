"""marram and the embedded stores that it is compared with, behind one interface.

Each store is used as its Python users would, with the same durability and the same memory budget
(the table is in docs/benchmarks.md). Where a library has a method that fits, the interface holds
that method itself, so that no wrapper is measured.

Not here: the rows that the stores get (contenders.py), and the workloads (benchmarks/parts).
Threading: put() from any thread; everything else from one.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from importlib import import_module
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

import marram

Pair: TypeAlias = tuple[bytes, bytes]

MIB: Final = 1 << 20
_MEMTABLE_BYTES_MAX = 64 * MIB
_MAP_BYTES = 64 << 30
_SQLITE_OFF, _SQLITE_FULL = 0, 2
_SQLITE_BUSY_S = 60


class Settings(NamedTuple):
    """What all stores of a comparison have in common.

    is_synced: a put is on disk when it returns. Otherwise it survives the end of its process.
    is_shared: several processes open the store.
    memory_bytes: the budget for memtables and caches. The default is that of marram's lsm engine.
    fits_in_memory: whether the page cache can hold the files.
    """

    is_synced: bool = False
    is_shared: bool = False
    memory_bytes: int = 512 * MIB
    fits_in_memory: bool = True

    @property
    def memtable_bytes(self) -> int:
        """The memtable size for the other LSM trees: the size that marram's lsm engine chooses."""
        return min(self.memory_bytes // 8, _MEMTABLE_BYTES_MAX)

    @property
    def cache_bytes(self) -> int:
        """The size of the block cache: the budget minus two memtables."""
        return self.memory_bytes - 2 * self.memtable_bytes


class Store(NamedTuple):
    """An open store.

    put(), get(): a call that stands alone, so lmdb and sqlite use a transaction for each.
    put_many(): one batch or transaction.
    rows(): all rows, in key order.
    rows_from(key, count): the first rows at or after a key.
    """

    put: Callable[[bytes, bytes], object]
    get: Callable[[bytes], bytes | None]
    put_many: Callable[[list[Pair]], object]
    rows: Callable[[], Iterator[Pair]]
    rows_from: Callable[[bytes, int], list[Pair]]
    close: Callable[[], object]


def _marram(directory: str, settings: Settings, *, engine: str) -> Store:
    durability = "sync" if settings.is_synced else "none"
    limit = settings.memory_bytes if engine == "lsm" else 0
    db = (
        marram.open(directory, shared=True, linger=0.1, engine=engine, durability=durability)
        if settings.is_shared
        else marram.open(directory, engine=engine, durability=durability, memory_limit=limit)
    )

    def rows_from(key: bytes, count: int) -> list[Pair]:
        return list(db.scan(start=key, limit=count))

    return Store(db.put, db.get, db.put_many, db.scan, rows_from, db.close)


def _rocksdb(directory: str, settings: Settings) -> Store:
    rocks = import_module("rocksdict")
    tables = rocks.BlockBasedOptions()
    tables.set_bloom_filter(10, False)
    tables.set_block_cache(rocks.Cache(settings.cache_bytes))
    options, writes = rocks.Options(raw_mode=True), rocks.WriteOptions()
    options.set_block_based_table_factory(tables)
    options.set_compression_type(rocks.DBCompressionType.none())
    options.set_write_buffer_size(settings.memtable_bytes)
    writes.sync = settings.is_synced
    db = rocks.Rdict(directory, options)
    db.set_write_options(writes)

    def put_many(rows: list[Pair]) -> None:
        batch = rocks.WriteBatch(raw_mode=True)
        for row in rows:
            batch.put(*row)
        db.write(batch)

    def rows_from(key: bytes, count: int) -> list[Pair]:
        rows: Iterator[Pair] = db.items(from_key=key)
        return list(islice(rows, count))

    return Store(db.put, db.get, put_many, db.items, rows_from, db.close)


def _leveldb(directory: str, settings: Settings) -> Store:
    db = import_module("plyvel").DB(
        directory,
        create_if_missing=True,
        compression=None,
        bloom_filter_bits=10,
        write_buffer_size=settings.memtable_bytes,
        lru_cache_size=settings.cache_bytes,
    )

    def put_many(rows: list[Pair]) -> None:
        with db.write_batch() as batch:
            for row in rows:
                batch.put(*row)

    def rows_from(key: bytes, count: int) -> list[Pair]:
        with db.iterator(start=key) as rows:
            return list(islice(rows, count))

    put = partial(db.put, sync=True) if settings.is_synced else db.put
    return Store(put, db.get, put_many, db.iterator, rows_from, db.close)


def _lmdb(directory: str, settings: Settings, *, writemap: bool = False) -> Store:
    """Open LMDB. With a writemap it writes through its mapping, which is faster and less safe."""
    env = import_module("lmdb").open(
        directory,
        map_size=_MAP_BYTES,
        sync=settings.is_synced,
        writemap=writemap,
        readahead=settings.fits_in_memory,
        max_spare_txns=1,
    )
    begin = env.begin

    def put(key: bytes, value: bytes) -> None:
        with begin(write=True) as writing:
            writing.put(key, value)

    def get(key: bytes) -> bytes | None:
        # Use no `with` block, so that lmdb reuses the read transaction.
        value: bytes | None = begin().get(key)
        return value

    def put_many(rows: list[Pair]) -> None:
        with begin(write=True) as writing:
            put = writing.put
            for key, value in rows:
                put(key, value)

    def rows() -> Iterator[Pair]:
        cursor: Iterable[Pair] = begin().cursor()
        return iter(cursor)  # the transaction ends when the cursor is freed

    def rows_from(key: bytes, count: int) -> list[Pair]:
        with begin() as reading:
            cursor = reading.cursor()
            return list(islice(cursor, count)) if cursor.set_range(key) else []

    return Store(put, get, put_many, rows, rows_from, env.close)


def _sqlite(directory: str, settings: Settings) -> Store:
    """A table of two columns, and one connection, on which threads take turns."""
    db = sqlite3.connect(
        f"{directory}/rows.sqlite", _SQLITE_BUSY_S, isolation_level=None, check_same_thread=False
    )
    db.executescript(
        f"""PRAGMA journal_mode = WAL;
        PRAGMA synchronous = {_SQLITE_FULL if settings.is_synced else _SQLITE_OFF};
        PRAGMA cache_size = -{settings.memory_bytes // 1024};
        CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID"""
    )
    execute, lock, replace = db.execute, threading.Lock(), "REPLACE INTO rows VALUES (?, ?)"

    def put(key: bytes, value: bytes) -> None:
        with lock:
            execute(replace, (key, value))

    def get(key: bytes) -> bytes | None:
        row = execute("SELECT value FROM rows WHERE key = ?", (key,)).fetchone()
        return row[0] if row else None

    def put_many(rows: list[Pair]) -> None:
        execute("BEGIN")
        for row in rows:
            execute(replace, row)
        execute("COMMIT")

    def rows_from(key: bytes, count: int) -> list[Pair]:
        query = "SELECT key, value FROM rows WHERE key >= ? ORDER BY key LIMIT ?"
        return execute(query, (key, count)).fetchall()

    rows = partial(execute, "SELECT key, value FROM rows ORDER BY key")
    return Store(put, get, put_many, rows, rows_from, db.close)


OPENERS: Final[dict[str, Callable[[str, Settings], Store]]] = {
    "marram": partial(_marram, engine="memory"),
    "marram lsm": partial(_marram, engine="lsm"),
    "LMDB": _lmdb,
    "LMDB writemap": partial(_lmdb, writemap=True),
    "SQLite": _sqlite,
    "LevelDB": _leveldb,
    "RocksDB": _rocksdb,
}
"""What opens or creates each store in a directory, by the name that the published figures use."""
