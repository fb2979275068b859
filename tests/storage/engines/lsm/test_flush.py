"""engines/lsm/write/flush.py: what of a memtable goes into its table, and stores made in bulk."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable
from contextlib import nullcontext

import pytest

import marram
from marram.foundation.coding.entry import Entry, Stored
from marram.foundation.env import layout
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.engines.lsm.files.new_files import NewFiles, NewTable, table_options
from marram.storage.engines.lsm.memtable.memtable import DELETED, Memtable, RangeSet
from marram.storage.engines.lsm.versions import manifest
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import LAST_LEVEL
from marram.storage.engines.lsm.write.flush import flush
from marram.storage.engines.lsm.write.loading import write_store
from marram.storage.engines.sstable.block import TOMBSTONE, VersionRow
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.engines.sstable.table import Table
from marram.storage.store.creation import start_first_log
from tests.simulated.disk import MemoryEnv

DIRECTORY = "/db"
STORE_ID = bytes(range(16))
OPTIONS = Options(engine="lsm", compression="none")


def env_with_folder() -> MemoryEnv:
    env = MemoryEnv()
    env.make_dir(layout.tables_path(DIRECTORY))
    return env


def frozen() -> Memtable:
    """Values, a tombstone, a range deletion; batches 4 to 9."""
    memtable = Memtable(3)
    memtable.spaces[0].put(b"a", b"1", 4, -1)
    memtable.spaces[0].put(b"b", DELETED, 5, -1)
    memtable.spaces[2].put(b"c", b"3", 9, -1)
    memtable.ranges = RangeSet((RangeDeletion(1, b"x", None, 6),))
    memtable.last = 9
    return memtable


def files_in(env: MemoryEnv) -> NewFiles:
    return NewFiles(env, DIRECTORY, STORE_ID, table_options(OPTIONS), iter([7, 8]).__next__)


def flushed(
    env: MemoryEnv,
    memtable: Memtable,
    *,
    bottom: bool = False,
    lock: threading.Lock | None = None,
    check: Callable[[], None] = lambda: None,
    on_rows: Callable[[int], None] = lambda rows: None,
) -> TableMeta | None:
    file = NewTable(files_in(env))
    return flush(memtable, file, lock or nullcontext(), check, on_rows, bottom=bottom)


def table_of(env: MemoryEnv) -> Table:
    return Table.open(env.open(layout.table_path(DIRECTORY, 7)), 7, STORE_ID, verify=True)


def rows_of(env: MemoryEnv) -> list[VersionRow]:
    return [row for rows in table_of(env).versions(b"", b"\xff") for row in rows]


def test_all_rows_and_ranges_have_the_number_of_the_last_batch() -> None:
    env = env_with_folder()

    meta = flushed(env, frozen())

    assert meta is not None
    assert (meta.number, meta.rows, meta.tombstones, meta.range_deletions) == (7, 3, 1, 1)
    assert (meta.min_sequence, meta.max_sequence) == (9, 9)
    assert rows_of(env) == [
        (0, b"a", b"1", 0, 0, 9),
        (0, b"b", b"", 0, TOMBSTONE, 9),
        (2, b"c", b"3", 0, 0, 9),
    ]
    assert list(table_of(env).ranges) == [RangeDeletion(1, b"x", None, 9)]


def test_tombstones_are_left_out_where_there_are_no_older_tables() -> None:
    env = env_with_folder()

    meta = flushed(env, frozen(), bottom=True)

    assert meta is not None
    assert (meta.rows, meta.tombstones, meta.range_deletions) == (2, 0, 0)


def test_a_memtable_of_deletions_alone_makes_no_table() -> None:
    env, memtable = env_with_folder(), Memtable(0)
    memtable.spaces[0].put(b"b", DELETED, 5, -1)
    memtable.ranges = RangeSet((RangeDeletion(1, b"x", None, 6),))

    assert flushed(env, memtable, bottom=True) is None
    assert env.list_dir(layout.tables_path(DIRECTORY)) == []


def test_the_lock_is_free_whenever_rows_are_written() -> None:
    env, memtable, lock = env_with_folder(), Memtable(0), threading.Lock()
    for n in range(2000):
        memtable.spaces[0].put(b"%05d" % n, bytes(100), 1, -1)
    memtable.last = 1
    env.on_call = lambda operation, path: _assert(not lock.locked())

    meta = flushed(env, memtable, lock=lock, check=lambda: _assert(not lock.locked()))

    assert meta is not None
    assert meta.rows == 2000


@pytest.mark.slow
@pytest.mark.parametrize(("blob_bytes", "bottom"), [(0, False), (150, True)])
def test_a_table_is_the_same_whichever_way_its_rows_went(
    monkeypatch: pytest.MonkeyPatch, blob_bytes: int, bottom: bool
) -> None:
    files: list[dict[str, bytes]] = []
    for way in ("compiled", "interpreted"):
        monkeypatch.setattr("marram.storage.engines.lsm.write.flush.state", lambda way=way: way)
        env, counted = env_with_folder(), list[int]()
        memtable = varied()
        table = NewTable(files_in(env), blob_bytes)
        flush(memtable, table, nullcontext(), lambda: None, counted.append, bottom=bottom)
        assert sum(counted) == sum(len(space.map) for space in memtable.spaces)
        folder = layout.tables_path(DIRECTORY)
        opened = {name: env.open(f"{folder}/{name}") for name in env.list_dir(folder)}
        files.append({name: file.read(file.size(), 0) for name, file in opened.items()})

    assert files[0] == files[1]
    assert len(files[0]) == (2 if blob_bytes else 1)


def varied() -> Memtable:
    """Plain rows in short and long stretches, and rows of every other kind between them."""
    rng = random.Random(3)
    memtable = Memtable(0)
    for keyspace, often in ((0, 0.0), (1, 0.3), (4, 0.0002), (5, 1.0)):
        for n in rng.sample(range(9000), 4500):
            held: Stored = bytes(rng.randrange(160))
            if rng.random() < often:
                held = rng.choice(
                    (DELETED, Entry(b"x", 10**13, 0), Entry(b"y", 0, 1), bytes(70_000))
                )
            memtable.spaces[keyspace].put(b"key:%06d" % n, held, n + 1, -1)
    for n in range(1500):
        memtable.spaces[6].put(b"%06d" % n, bytes(1000 + n), 9001, -1)
    memtable.spaces[0].put(b"long" * 800, b"1", 9001, -1)
    memtable.last = 9001
    return memtable


def test_the_table_and_its_name_are_durable_when_flush_returns() -> None:
    env = MemoryEnv()
    env.put_file(f"{layout.tables_path(DIRECTORY)}/kept", b"")  # the folder itself is durable

    flushed(env, frozen())

    after = env.crash_clone(survival=0.0, seed=1)
    assert after.contents(layout.table_path(DIRECTORY, 7)) == env.contents(
        layout.table_path(DIRECTORY, 7)
    )


def test_a_flush_can_be_cancelled_between_slices() -> None:
    env = env_with_folder()

    def closing() -> None:
        raise marram.Closed("closing")

    with pytest.raises(marram.Closed):
        flushed(env, frozen(), check=closing)


def test_a_flush_reports_how_many_rows_it_wrote() -> None:
    counted: list[int] = []

    flushed(env_with_folder(), frozen(), on_rows=counted.append)

    assert sum(counted) == 3


def test_the_files_of_a_flush_can_be_removed() -> None:
    env = env_with_folder()
    files = files_in(env)
    flush(frozen(), NewTable(files, 1), nullcontext(), lambda: None, lambda _: None, bottom=False)
    assert set(env.list_dir(layout.tables_path(DIRECTORY))) == {"7.sst", "8.blob"} <= files.names()

    files.remove()
    assert env.list_dir(layout.tables_path(DIRECTORY)) == []


def test_a_store_made_in_bulk_has_its_rows_on_the_last_level_and_knows_its_counts() -> None:
    env = MemoryEnv()
    options = Options(engine="lsm", compression="none", memtable_bytes=64 * 1024)
    origin = Origin(STORE_ID, 1, 5, 1000)
    rows = [(0, b"%05d" % n, bytes(100), 0, 0) for n in range(3000)]
    rows += [(3, b"k", b"v", 10**15, 0)]
    env.make_dir(DIRECTORY)
    env.put_file(f"{layout.tables_path(DIRECTORY)}/99.sst", b"left by an earlier try")

    write_store(env, DIRECTORY, options, origin, [rows[:1000], rows[1000:]])

    loaded = manifest.load(env, DIRECTORY, 0, STORE_ID)
    tables = loaded.version.levels[LAST_LEVEL].tables
    assert len(tables) == len(loaded.version) > 1
    assert len(env.list_dir(layout.tables_path(DIRECTORY))) == len(tables)
    assert sum(table.rows for table in tables) == 3001
    assert (loaded.counts[0], loaded.counts[3], loaded.counts[1]) == ((3000, 0), (1, 1), (0, 0))
    assert loaded.next_table == len(tables) + 1
    start_first_log(env, DIRECTORY, origin)
    with marram.open(DIRECTORY, env=env) as db:
        assert [key for key, _ in db.scan()] == [row[1] for row in rows[:-1]]
        assert db.keyspace(3).get(b"k") == b"v"


def _assert(claim: bool) -> None:
    assert claim
