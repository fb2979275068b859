"""marram and the embedded stores that it is compared with, behind one interface.

Every put() and get() is one call that stands alone, so LMDB and SQLite use a transaction for each.
A synced put is on disk when it returns. An unsynced one survives the end of its process. Where a
library has a method that fits, the interface holds that method itself, without a wrapper.

Not here: the stores of `marram bench embedded`, which work in batches (comparisons/stores.py).
Threading: put() from any thread; everything else from one.
"""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from importlib import import_module, metadata
from itertools import islice
from random import Random
from typing import NamedTuple, TypeAlias

import marram
from benchmarks.kit.rounds import Failed

Pair: TypeAlias = tuple[bytes, bytes]

MIB = 1 << 20
_NOISE = Random(1).randbytes(MIB)
_ROWS_A_BATCH = 10_000
_OWNER_EXIT_S = 60


class Settings(NamedTuple):
    """What all contenders of a row have in common.

    is_shared: several processes open the store.
    memory_bytes: for memtables and caches. It starts as marram's default for the lsm engine.
    fits_in_memory: whether the page cache can hold the files.
    """

    is_synced: bool = False
    is_shared: bool = False
    memory_bytes: int = 512 * MIB
    fits_in_memory: bool = True

    @property
    def memtable_bytes(self) -> int:
        """The size that marram's lsm engine chooses, for the other LSM trees."""
        return self.memory_bytes // 8

    @property
    def cache_bytes(self) -> int:
        """What two memtables leave for a block cache."""
        return self.memory_bytes - 2 * self.memtable_bytes


class Store(NamedTuple):
    """An open store.

    rows_from(key, count) returns the first rows at or after a key.
    scan() iterates over all rows in order, and returns their number.
    """

    put: Callable[[bytes, bytes], object]
    get: Callable[[bytes], bytes | None]
    put_many: Callable[[list[Pair]], object]
    rows_from: Callable[[bytes, int], list[Pair]]
    scan: Callable[[], int]
    close: Callable[[], object]


def key_of(number: int) -> bytes:
    """A key of 16 bytes. Keys sort as their numbers do."""
    return b"%016d" % number


def row_of(number: int, size: int = 100, version: int = 0) -> Pair:
    """A key and a value of `size` bytes. The value ends with the key, and hardly compresses."""
    key, at = key_of(number), (number * 7919 + version * 104_729) % (MIB - size)
    return key, _NOISE[at : at + size - len(key)] + key


def fill(store: Store, rows: int, size: int = 100) -> None:
    """Write the first `rows` rows in key order, in batches."""
    for first in range(0, rows, _ROWS_A_BATCH):
        store.put_many([row_of(n, size) for n in range(first, min(rows, first + _ROWS_A_BATCH))])


def opened(name: str, directory: str, settings: Settings) -> closing[Store]:
    """Open or create a contender's store, for a `with` statement."""
    return closing(_OPENERS[name](directory, settings))


def versions(names: Sequence[str]) -> dict[str, str]:
    """The versions of these contenders' libraries. Raises Failed if one is not installed."""
    found = {"SQLite": sqlite3.sqlite_version} if "SQLite" in names else {}
    for name, package in ("LMDB", "lmdb"), ("LevelDB", "plyvel"), ("RocksDB", "rocksdict"):
        if name in names:
            try:
                found[package] = metadata.version(package)
            except metadata.PackageNotFoundError:
                raise Failed(f"{package} is not installed: run `make peers`") from None
    return found


def wait_for_owner(directory: str) -> None:
    """Wait until a shared directory's background process has ended, so that it disturbs no turn."""
    deadline = time.monotonic() + _OWNER_EXIT_S
    while time.monotonic() < deadline:
        with suppress(marram.Locked), marram.open(directory):
            return
        time.sleep(0.1)
    raise Failed(f"the owner of {directory} has not ended")


def _count(rows: Iterable[object]) -> int:
    return sum(1 for _ in rows)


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

    return Store(db.put, db.get, db.put_many, rows_from, lambda: _count(db.scan()), db.close)


def _lmdb(directory: str, settings: Settings, *, writemap: bool) -> Store:
    env = import_module("lmdb").open(
        directory,
        map_size=16 << 30,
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
        value: bytes | None = begin().get(key)  # without `with`, the transaction is used again
        return value

    def put_many(rows: list[Pair]) -> None:
        with begin(write=True) as writing:
            writing.cursor().putmulti(rows)

    def rows_from(key: bytes, count: int) -> list[Pair]:
        with begin() as reading:
            cursor = reading.cursor()
            return list(islice(cursor, count)) if cursor.set_range(key) else []

    def scan() -> int:
        with begin() as reading:
            return _count(reading.cursor())

    return Store(put, get, put_many, rows_from, scan, env.close)


def _sqlite(directory: str, settings: Settings) -> Store:
    db = sqlite3.connect(f"{directory}/rows", 60, isolation_level=None, check_same_thread=False)
    db.executescript(
        f"""PRAGMA journal_mode = WAL;
        PRAGMA synchronous = {"FULL" if settings.is_synced else "OFF"};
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
        db.executemany(replace, rows)
        execute("COMMIT")

    def rows_from(key: bytes, count: int) -> list[Pair]:
        query = "SELECT key, value FROM rows WHERE key >= ? ORDER BY key LIMIT ?"
        return execute(query, (key, count)).fetchall()

    def scan() -> int:
        return _count(execute("SELECT key, value FROM rows ORDER BY key"))

    return Store(put, get, put_many, rows_from, scan, db.close)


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
    return Store(put, db.get, put_many, rows_from, lambda: _count(db), db.close)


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

    return Store(db.put, db.get, put_many, rows_from, lambda: _count(db.items()), db.close)


_OPENERS: dict[str, Callable[[str, Settings], Store]] = {
    "marram": partial(_marram, engine="memory"),
    "marram lsm": partial(_marram, engine="lsm"),
    "LMDB": partial(_lmdb, writemap=False),
    "LMDB writemap": partial(_lmdb, writemap=True),
    "SQLite": _sqlite,
    "LevelDB": _leveldb,
    "RocksDB": _rocksdb,
}
