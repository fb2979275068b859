"""A small record in db.dict(), beside LMDB with json and with orjson.

Threading: each turn has a child process.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable
from functools import partial
from importlib import import_module
from itertools import repeat
from random import Random

import marram
from benchmarks.kit.children import in_child, interpreted
from benchmarks.kit.contenders import versions
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, timed

_TEXT = """\
One process replaces and reads 100,000 records of five fields in random order, through a `db.dict()`
without a declared type. LMDB has `writemap`, and a transaction for each call. Neither waits for the
disk. Only marram checks that a value will come back with the same types."""

_PEERS = ("LMDB with json", "LMDB with orjson")
_RECORD = {
    "name": "Ada Lovelace",
    "mail": "ada@example.org",
    "age": 36,
    "tags": ["a", "b"],
    "active": True,
}


def measure(run: Run) -> None:
    """Each turn has a new store."""
    run.versions |= versions(("LMDB", "orjson"))
    run.alternate(("marram", "interpreted", *_PEERS), partial(_turn, run))


def _turn(run: Run, name: str) -> Figures:
    if name in _PEERS:
        return in_child(partial(_with_lmdb, run, name))
    return (interpreted if name == "interpreted" else in_child)(partial(_with_marram, run))


def _with_marram(run: Run) -> Figures:
    with run.folder() as folder, marram.open(folder, durability="none") as db:
        records = db.dict("records")
        return _rates(run, records.__getitem__, records.__setitem__)


def _with_lmdb(run: Run, name: str) -> Figures:
    codec = import_module(name.rsplit(maxsplit=1)[-1])
    loads = codec.loads
    dumps = (lambda value: json.dumps(value).encode()) if codec is json else codec.dumps

    def get(key: str) -> object:
        with env.begin() as transaction:
            return loads(transaction.get(key.encode()))

    def put(key: str, value: object) -> None:
        with env.begin(write=True) as transaction:
            transaction.put(key.encode(), dumps(value))

    options = {"map_size": 1 << 30, "sync": False, "writemap": True}
    with run.folder() as folder, import_module("lmdb").open(folder, **options) as env:
        return _rates(run, get, put)


def _rates(run: Run, get: Callable[[str], object], put: Callable[[str, object], None]) -> Figures:
    total, random = run.size(100_000, 100), Random(1)
    keys = [f"{number:016}" for number in range(total)]
    written, wanted = random.sample(keys, total), random.sample(keys, total)
    deque(map(put, keys, repeat({**_RECORD, "age": 35})), maxlen=0)
    put_s, _ = timed(lambda: deque(map(put, written, repeat(_RECORD)), maxlen=0))
    get_s, _ = timed(lambda: deque(map(get, wanted), maxlen=0))
    check(all(get(key) == _RECORD for key in keys), "the records")
    return {"get": total / get_s, "put": total / put_s}


_ROWS = [Row("get", "`d[key]`"), Row("put", "`d[key] = record`, unsynced")]
PART = Part(
    "dicts",
    "A dict of records",
    _TEXT,
    [Table("calls a second", _PEERS, _ROWS, variant="interpreted")],
    measure,
)
