"""More data than memory: the lsm engine beside the embedded stores, in a control group.

A page is charged to the group of the process that first reads it. So the store's files are dropped
from the page cache before each turn, or the turn would use memory that is not counted.

Threading: each turn has a child process.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from pathlib import Path
from random import Random

from benchmarks.kit.children import Killed, MemoryGroup, in_child, memory_group
from benchmarks.kit.contenders import fill, key_of, opened, row_of, versions
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Failed, Figures, Run, check, rate_for
from marram.lab.bench.comparisons.resources import drop_page_cache, wait_until_settled
from marram.lab.bench.comparisons.stores import MIB, Settings

_TEXT = """\
Each store holds 2 million rows of 16 + 500 bytes, which is 1.03 GB, loaded in key order. A
control group then limits its process to 256 MiB, **including the page cache**. Of that, marram's
`lsm` engine and each peer get 64 MiB for their own caches and memtables. Keys are chosen
uniformly, so most reads go to the disk. The writes last five seconds, which shows a burst and not
what a store sustains for hours."""

_PEERS = ("LMDB", "SQLite", "LevelDB", "RocksDB")
_LIMIT_BYTES = 256 * MIB
_SETTINGS = Settings(memory_bytes=64 * MIB, fits_in_memory=False)
_VALUE_BYTES = 500
_RANGE = 100
_CACHED_SHARE_MAX = 0.05
_ROWS = [
    Row("get", "random reads", "marram lsm"),
    Row("range", "100 rows from a random key", "marram lsm"),
    Row("put", "unsynced random writes", "marram lsm"),
]


def measure(run: Run) -> None:
    """Each store is loaded once, and keeps the writes of its earlier turns."""
    run.versions |= versions(_PEERS)
    total, seeds = run.size(2_000_000, 500), count()
    folders = {name: str(Path(run.scratch, name)) for name in ("marram lsm", *_PEERS)}

    def load(name: str) -> None:
        Path(folders[name]).mkdir()
        with opened(name, folders[name], _SETTINGS) as store:
            fill(store, total, _VALUE_BYTES)
            if not run.is_tiny:
                wait_until_settled(folders[name])
        drop_page_cache(folders[name])

    def turn(name: str) -> Figures:
        seed = next(seeds) // len(folders)  # the same keys for all stores of a round
        if drop_page_cache(folders[name]) > _CACHED_SHARE_MAX:
            raise Failed(f"the files of {name} stay in memory: set TMPDIR to a folder on a disk")
        try:
            return in_child(partial(_work, run, group, name, folders[name], total, seed))
        except Killed:
            return {row.name: 0 for row in _ROWS}
        finally:
            drop_page_cache(folders[name])  # so that its dirty pages burden no other store

    with memory_group(_LIMIT_BYTES) as group:
        for name in folders:
            in_child(partial(load, name))
        run.alternate(list(folders), turn, rounds=3)


def _work(run: Run, group: MemoryGroup, name: str, folder: str, total: int, seed: int) -> Figures:
    group.join()
    random = Random(seed)
    numbers = (random.randrange(total - _RANGE) for _ in count())
    with opened(name, folder, _SETTINGS) as store:

        def get(number: int) -> None:
            key = key_of(number)
            check((store.get(key) or b"").endswith(key), "get")

        def scan(number: int) -> None:
            rows = store.rows_from(key_of(number), _RANGE)
            check(rows[-1][0] == key_of(number + _RANGE - 1), "the rows of a scan")

        def put(number: int) -> None:
            store.put(*row_of(number, _VALUE_BYTES, version=seed + 1))

        rate_for(run.seconds(3), get, numbers)  # fills the caches
        return {
            "get": rate_for(run.seconds(3), get, numbers),
            "range": rate_for(run.seconds(2), scan, numbers),
            "put": rate_for(run.seconds(5), put, numbers),
        }


_TABLE = Table("calls a second", _PEERS, _ROWS, also="RocksDB")
PART = Part("large", "More data than memory", _TEXT, [_TABLE], measure)
