"""Everyday calls: a job, a JSON view, memoize() and a lock on a shared directory.

Threading: each turn has 1 or 4 child processes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from importlib import import_module
from itertools import count as numbers
from typing import Any, NamedTuple, TypeAlias

from benchmarks.kit import queues
from benchmarks.kit.children import Meet, interpreted, summed, together
from benchmarks.kit.queues import VALUE
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, rate_for, timed

_TEXT = """\
The processes open one directory with `shared=True`. Values are dicts of about 120 bytes as JSON.
For a job, each process puts one, takes one and completes it. SQLite leases the rows of a table,
and the Redis stream has a consumer group, on a Unix socket: like marram they commit three times,
and deliver a killed worker's job again. huey has a table of its own: it deletes a job when it takes
it, so it commits twice, and loses a killed worker's job. The view has 1,000 keys, and SQLite a
table of JSON. diskcache's lock is not fair: a waiter sleeps and tries again, while the holder takes
the lock again and again.

A process that is alone has marram's store itself. With four, each commit is a round trip to the
directory's owner, which SQLite does not make."""

Call: TypeAlias = Callable[[int], object]
_KEYS = 1000
_WAIT = Row("longest wait", "one lock, unsynced, 4 processes", is_time=True)


class _Load(NamedTuple):
    """opened(contender, folder, is_synced) yields what is called with 0, 1, 2 and so on."""

    name: str
    opened: Callable[[str, str, bool], AbstractContextManager[Call]]
    peers: tuple[str, ...]
    durabilities: tuple[str, ...]


def measure(run: Run) -> None:
    """Each turn has a new directory, and new processes."""
    run.versions |= queues.versions("huey", "diskcache")
    for load in _LOADS:
        for durability in load.durabilities:
            for count in (1, 4):
                turn = partial(_turn, run, load.name, durability, count)
                run.alternate(("marram", "interpreted", *load.peers), turn)
    run.alternate(("marram", "diskcache"), partial(_longest_wait, run))


def _turn(run: Run, load_name: str, durability: str, count: int, name: str) -> Figures:
    if name == "interpreted":
        return interpreted(partial(_turn, run, load_name, durability, count, "marram"))
    (load,), is_synced = [each for each in _LOADS if each.name == load_name], durability == "synced"

    def work(_number: int, meet: Meet) -> Figures:
        with load.opened(name, folder, is_synced) as call:
            meet()  # marram's store has moved to its owner when all have opened it
            call(0)
            meet()
            rate = rate_for(run.seconds(0.5), call, numbers())
            meet()
        return {f"{load.name}-{durability}-{count}": rate}

    with run.folder() as folder:
        if name in queues.QUEUES:
            queues.create(name, folder, 0)
        with queues.running(name, folder, is_synced):
            return summed(count, work)


def _longest_wait(run: Run, name: str) -> Figures:
    def work(_number: int, meet: Meet) -> float:
        waits: list[float] = []
        with _lock(name, folder, False) as call:
            meet()
            call(0)
            meet()
            rate_for(run.seconds(1), lambda n: waits.append(timed(partial(call, n))[0]), numbers())
            meet()
        return max(waits)

    with run.folder() as folder, queues.running(name, folder, False):
        return {_WAIT.name: 1000 * max(together(4, work))}


@contextmanager
def _job(name: str, folder: str, is_synced: bool) -> Iterator[Call]:
    def call(_: int) -> None:
        queue.put(VALUE)
        check(queue.take() == VALUE, f"a job of {name}")

    with closing(queues.TAKEN[name](folder, is_synced)) as queue:
        yield call


@contextmanager
def _view(name: str, folder: str, is_synced: bool) -> Iterator[Call]:
    def call(write: Callable[[str], object], read: Callable[[str], object], number: int) -> None:
        if number % 10:
            check(read(str(number * 7 % _KEYS)) == VALUE, f"a value of {name}")
        else:
            write(str(number // 10 % _KEYS))

    if name == "marram":
        with queues.shared(folder, is_synced) as db:
            view = db.typed(str, "json", prefix="items/")
            view.update({str(key): VALUE for key in range(_KEYS)})
            yield partial(call, lambda key: view.put(key, VALUE), view.get)
        return
    with closing(queues.sqlite(folder, is_synced)) as sql:

        def write(key: str) -> None:
            sql.execute("REPLACE INTO items VALUES (?, ?)", (key, json.dumps(VALUE)))

        def read(key: str) -> object:
            return json.loads(
                sql.execute("SELECT value FROM items WHERE key = ?", (key,)).fetchone()[0]
            )

        sql.execute("BEGIN IMMEDIATE")
        for key in range(_KEYS):
            write(str(key))
        sql.execute("COMMIT")
        yield partial(call, write, read)


def _answer(question: str, number: int) -> dict[str, Any]:
    return VALUE


@contextmanager
def _memoize(name: str, folder: str, is_synced: bool) -> Iterator[Call]:
    is_ours = name == "marram"
    with (
        queues.shared(folder, is_synced) if is_ours else import_module(name).Cache(folder) as store
    ):
        answer = store.memoize(name="answer")(_answer)
        for number in range(100):
            answer("why", number)
        yield lambda number: check(answer("why", number % 100) == VALUE, f"a result of {name}")


@contextmanager
def _lock(name: str, folder: str, is_synced: bool) -> Iterator[Call]:
    def call(lock: Callable[[], AbstractContextManager[object]], _: int) -> None:
        with lock():
            pass

    if name == "marram":
        with queues.shared(folder, is_synced) as db:
            yield partial(call, partial(db.lock, "lock", ttl=30))
    else:
        with import_module(name).Cache(folder) as cache:
            yield partial(call, partial(import_module(name).Lock, cache, "lock", expire=30))


_LEASING = ("SQLite", "Redis stream")
_LOADS = (
    _Load("a job", _job, (*_LEASING, "huey"), ("synced", "unsynced")),
    _Load("a JSON view, 90 % reads", _view, ("SQLite",), ("synced", "unsynced")),
    _Load("a hit of `memoize()`", _memoize, ("diskcache",), ("unsynced",)),
    _Load("one lock", _lock, ("diskcache",), ("unsynced",)),
)


def _rows(*loads: _Load) -> list[Row]:
    return [
        Row(f"{load.name}-{durability}-{count}", f"{load.name}, {durability}, {processes}")
        for load in loads
        for durability in load.durabilities
        for count, processes in ((1, "1 process"), (4, "4 processes"))
    ]


_UNIT = "a second, of all processes"
_TABLES = [
    Table(f"jobs {_UNIT}", _LEASING, _rows(_LOADS[0]), "SQLite", "interpreted"),
    Table(f"jobs {_UNIT}", ["huey"], _rows(_LOADS[0]), variant="interpreted"),
    Table(f"calls {_UNIT}", ["SQLite"], _rows(_LOADS[1]), variant="interpreted"),
    Table(f"calls {_UNIT}", ["diskcache"], _rows(*_LOADS[2:]), variant="interpreted"),
    Table("milliseconds of the longest wait", ["diskcache"], [_WAIT]),
]
PART = Part("everyday", "Jobs, views, memoize and locks", _TEXT, _TABLES, measure)
