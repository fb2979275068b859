"""marram's API on PostgreSQL, beside the same work written directly with psycopg.

POSTGRES_BIN selects the server's programs.

Threading: each turn has its own child processes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import metadata
from itertools import count
from random import Random
from typing import TypeAlias

import marram
from benchmarks.kit.children import Meet, in_child, summed
from benchmarks.kit.contenders import key_of, row_of
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, rate_for
from tests.foreign.postgres_server import Postgres, postgres

_TEXT = """\
This shows what marram's API costs on [PostgreSQL](postgres.md). The peer is the same work on
plain tables, written directly with psycopg. The table has 100,000 rows of 16 + 100 bytes, and
every commit is synced. In the last two rows, `commit_delay` adds 5 ms to each sync, as a slower
disk would."""

Calls: TypeAlias = dict[str, Callable[[int], object]]
"""By row: a function that does the work once, for the key with that number."""

_RANGE = 100
_WRITERS = (16, 64)
_SLOW_DISK = ("commit_siblings=0", "commit_delay=5000", "max_connections=300")
_VALUE = bytes(100)
_UPSERT = "INSERT INTO kv VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
_SCAN = "SELECT key, value FROM kv WHERE key >= %s ORDER BY key LIMIT %s"
_TAKE = """UPDATE jobs SET until = now() + interval '30 s' WHERE id = (SELECT id FROM jobs
    WHERE until IS NULL OR until < now() ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING id, value"""


def measure(run: Run) -> None:
    """Both contenders use one server, and keep their tables from round to round."""
    total = run.size(100_000, 200)

    def work(server: Postgres, name: str, rows: dict[str, str], number: int, meet: Meet) -> Figures:
        random, found = Random(number), {}
        numbers = (random.randrange(total - _RANGE) for _ in count())
        with _CONTENDERS[name](server) as calls:
            for row, call in rows.items():
                for _ in range(6):  # psycopg prepares a statement at its sixth use
                    calls[call](next(numbers))
                meet()
                found[row] = rate_for(run.seconds(1), calls[call], numbers)
            meet()
        return found

    def turn(server: Postgres, processes: int, rows: dict[str, str], name: str) -> Figures:
        return summed(processes, partial(work, server, name, rows))

    with postgres() as server:
        run.versions["PostgreSQL"] = in_child(partial(_create, server, total))
        run.versions["psycopg"] = metadata.version("psycopg")
        rows = {row.name: row.name for row in _ONE_PROCESS}
        run.alternate(list(_CONTENDERS), partial(turn, server, 1, rows))
    with postgres(*_SLOW_DISK) as server:
        in_child(partial(_create, server, total))
        for writers in _WRITERS:
            crowd = partial(turn, server, run.size(writers, 2), {f"put-{writers}": "put"})
            run.alternate(list(_CONTENDERS), crowd, rounds=3)


def _create(server: Postgres, total: int) -> str:
    """Give both contenders the same rows, and return the server's version."""
    rows = [row_of(number) for number in range(total)]
    with marram.connect(server.url("marram"), timeout=60) as db, server.session() as sql:
        for first in range(0, total, 1000):
            db.put_many(rows[first : first + 1000])
        sql.execute("CREATE TABLE kv (key bytea PRIMARY KEY, value bytea NOT NULL)")
        sql.execute("CREATE TABLE jobs (id bigserial PRIMARY KEY, value bytea, until timestamptz)")
        with sql.cursor().copy("COPY kv FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
        sql.execute("VACUUM ANALYZE")
        return str(sql.execute("SHOW server_version").fetchall()[0][0]).split()[0]


@contextmanager
def _with_marram(server: Postgres) -> Iterator[Calls]:
    with marram.connect(server.url("marram"), timeout=60) as db:
        queue = db.queue("jobs", bytes)

        def scan(number: int) -> None:
            check(len(list(db.scan(start=key_of(number), limit=_RANGE))) == _RANGE, "a scan")

        def transaction(number: int) -> None:
            with db.transaction() as writing:
                writing.put(key_of(number), writing[key_of(number)][::-1])

        def job(_number: int) -> None:
            queue.put(_VALUE)
            queue.take().done()

        yield {
            "get": lambda number: db[key_of(number)],
            "scan": scan,
            "put": lambda number: db.put(key_of(number), _VALUE),
            "transaction": transaction,
            "job": job,
        }


@contextmanager
def _with_psycopg(server: Postgres) -> Iterator[Calls]:
    with server.session() as sql:
        execute = sql.cursor(binary=True).execute

        def get(number: int, lock: str = "") -> bytes:
            query = f"SELECT value FROM kv WHERE key = %s {lock}"
            value: bytes = execute(query, (key_of(number),)).fetchall()[0][0]
            return value

        def scan(number: int) -> None:
            check(len(execute(_SCAN, (key_of(number), _RANGE)).fetchall()) == _RANGE, "a scan")

        def transaction(number: int) -> None:
            with sql.transaction():
                value = get(number, "FOR UPDATE")[::-1]
                execute("UPDATE kv SET value = %s WHERE key = %s", (value, key_of(number)))

        def job(_number: int) -> None:
            execute("INSERT INTO jobs (value) VALUES (%s)", (_VALUE,))
            execute("DELETE FROM jobs WHERE id = %s", execute(_TAKE).fetchall()[0][:1])

        yield {
            "get": get,
            "scan": scan,
            "put": lambda number: execute(_UPSERT, (key_of(number), _VALUE)),
            "transaction": transaction,
            "job": job,
        }


_CONTENDERS = {"marram": _with_marram, "psycopg": _with_psycopg}
_ONE_PROCESS = [
    Row("get", "`get()`"),
    Row("scan", "100 rows from a random key"),
    Row("put", "`put()`"),
    Row("transaction", "a transaction that reads and writes one key"),
    Row("job", "a queue's job: put, take, done"),
]
_MANY = [Row(f"put-{each}", f"`put()`, {each} processes, a slow disk") for each in _WRITERS]
_TABLE = Table("calls a second", ["psycopg"], [*_ONE_PROCESS, *_MANY])
PART = Part("postgres", "PostgreSQL", _TEXT, [_TABLE], measure)
