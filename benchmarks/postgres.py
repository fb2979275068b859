"""marram on PostgreSQL beside hand-written psycopg code: python -m benchmarks.postgres

It starts a server of its own with the default settings (POSTGRES_BIN selects the programs), and
alternates between the two sides. Each figure is the median of the rounds' ratios, in elapsed time
and in the processor time of client and server together; above 1, marram is faster. Linux only.

--rows A B instead compares marram's get and scan at two sizes of the table; above 1, B is slower.
--writers N... instead compares the commits a second of so many processes with plain upserts.
--slower-sync US makes each sync of the server that many microseconds longer, as on a slower disk.
"""

from __future__ import annotations

import argparse
import multiprocessing
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import marram
from tests.api.client.postgres_server import Postgres, postgres

Work = Callable[[], object]
VALUE = b"v" * 100
ROUNDS = 15
THREADS = 8
_WRITING_S = 3
_TIMES = {"get": 500, "scan of 5,000": 10, "queue job": 30, "8 x 10 puts": 2, "8 x 10 jobs": 1}
UPSERT = "INSERT INTO kv VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
_KEYS = (
    "SELECT convert_to('k' || lpad(n::text, 9, '0'), 'UTF8'), %s{} FROM generate_series(0, %s) n"
)


def any_key(rows: int) -> bytes:
    return b"k%09d" % random.randrange(rows)


def filled(server: Postgres, schema: str, rows: int) -> marram.RemoteDB:
    db = marram.connect(server.url(schema))
    with server.session() as sql:
        keys = _KEYS.format(", 1, 0")
        sql.execute(f"INSERT INTO {schema}.marram_keys {keys}", (VALUE, rows - 1))
        sql.execute(f"VACUUM ANALYZE {schema}.marram_keys")
    return db


def with_marram(db: marram.RemoteDB, rows: int) -> dict[str, Work]:
    queue = db.queue("jobs", bytes)

    def transaction() -> None:
        with db.transaction() as t:
            key = any_key(rows)
            t.put(key, t.get(key) or b"")

    def job() -> None:
        queue.put(VALUE)
        queue.take().done()

    return {
        "get": lambda: db.get(any_key(rows)),
        "put": lambda: db.put(any_key(rows), VALUE),
        "scan of 100": lambda: list(db.scan(start=any_key(rows - 100), limit=100)),
        "scan of 5,000": lambda: list(db.scan(start=any_key(rows - 5000), limit=5000)),
        "transaction": transaction,
        "queue job": job,
    }


def fill_by_hand(sql: Any, rows: int) -> None:
    sql.execute("CREATE TABLE kv (key bytea PRIMARY KEY, value bytea NOT NULL)")
    sql.execute(f"INSERT INTO kv {_KEYS.format('')}", (VALUE, rows - 1))
    sql.execute("VACUUM ANALYZE kv")
    sql.execute("CREATE TABLE jobs (id bigserial PRIMARY KEY, value bytea, until timestamptz)")


def by_hand(sql: Any, rows: int) -> dict[str, Work]:
    """The same work on plain tables, with prepared statements and binary results."""
    run = sql.cursor(binary=True).execute
    scan = "SELECT key, value FROM kv WHERE key >= %s ORDER BY key LIMIT %s"
    take = """UPDATE jobs SET until = now() + interval '30 s' WHERE id = (SELECT id FROM jobs
        WHERE until IS NULL OR until < now() ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
        RETURNING id, value"""

    def transaction() -> None:
        with sql.transaction():
            key = any_key(rows)
            (value,) = run("SELECT value FROM kv WHERE key = %s FOR UPDATE", (key,)).fetchone()
            run("UPDATE kv SET value = %s WHERE key = %s", (value, key))

    def job() -> None:
        run("INSERT INTO jobs (value) VALUES (%s)", (VALUE,))
        while (taken := run(take).fetchone()) is None:
            pass  # another worker has taken this job, and left one that is newer than the query
        run("DELETE FROM jobs WHERE id = %s", taken[:1])

    return {
        "get": lambda: run("SELECT value FROM kv WHERE key = %s", (any_key(rows),)).fetchone(),
        "put": lambda: run(UPSERT, (any_key(rows), VALUE)),
        "scan of 100": lambda: run(scan, (any_key(rows - 100), 100)).fetchall(),
        "scan of 5,000": lambda: run(scan, (any_key(rows - 5000), 5000)).fetchall(),
        "transaction": transaction,
        "queue job": job,
    }


def together(works: list[Work]) -> Work:
    """Each of these ten times, on a thread of its own."""

    def work() -> None:
        with ThreadPoolExecutor(len(works)) as threads:
            list(threads.map(lambda each: [each() for _ in range(10)], works))

    work()  # opens the connections
    return work


def compare(server: Postgres, ours: dict[str, Work], theirs: dict[str, Work]) -> None:
    with server.session() as sql:
        others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
        pids = sql.execute(f"SELECT pid FROM pg_stat_activity WHERE {others}").fetchall()
    files = [Path(f"/proc/{pid}/schedstat") for (pid,) in pids]

    def clocks() -> tuple[float, float]:
        server_ns = sum(int(file.read_text().split()[0]) for file in files if file.exists())
        return time.perf_counter(), time.process_time() + server_ns / 1e9

    def timed_us(work: Work, times: int) -> list[float]:
        before = clocks()
        for _ in range(times):
            work()
        return [(end - begin) / times * 1e6 for begin, end in zip(before, clocks(), strict=True)]

    for name, work in theirs.items():
        times = _TIMES.get(name, 100)
        rounds = [(timed_us(ours[name], times), timed_us(work, times)) for _ in range(ROUNDS + 1)]
        line = f"{name:14}"
        for at, clock in enumerate(("elapsed", "processor")):
            pairs = [(a[at], b[at]) for a, b in rounds[1:]]  # the first one warms up
            a_us, b_us = map(median, zip(*pairs, strict=True))
            ratio = median(b / a for a, b in pairs)
            line += f"  {clock} {a_us:6.0f} us against {b_us:6.0f}: {ratio:.2f}"
        print(line, flush=True)


def write_until(server: Postgres, is_ours: bool, start: Any, done: Any) -> None:
    """Put a key of this process's own for _WRITING_S, and add the count to `done`."""
    key, count = random.randbytes(8), 0
    with marram.connect(server.url("a"), timeout=60) as db, server.session() as sql:
        put = partial(db.put, key, VALUE) if is_ours else partial(sql.execute, UPSERT, (key, VALUE))
        for _ in range(6):  # prepares the statements
            put()
        start.wait()
        end = time.monotonic() + _WRITING_S
        while time.monotonic() < end:
            put()
            count += 1
        start.wait()
    with done.get_lock():
        done.value += count


def commits_a_second(server: Postgres, writers: int, *, is_ours: bool) -> float:
    context = multiprocessing.get_context("fork")
    done = context.Value("q", 0)
    about = server, is_ours, context.Barrier(writers), done
    processes = [context.Process(target=write_until, args=about) for _ in range(writers)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    return float(done.value / _WRITING_S)


def compare_writers(server: Postgres, counts: list[int]) -> None:
    for writers in counts:
        pairs = [
            [commits_a_second(server, writers, is_ours=side) for side in (True, False)]
            for _ in range(3)
        ]
        ours, plain = map(median, zip(*pairs, strict=True))
        ratio = median(a / b for a, b in pairs)
        print(f"{writers:3} processes: {ours:6.0f} against {plain:6.0f}: {ratio:.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs=2, metavar=("A", "B"))
    parser.add_argument("--slower-sync", type=int, default=0, metavar="US")
    parser.add_argument("--writers", type=int, nargs="+", metavar="N")
    given = parser.parse_args()
    sizes, delay = given.rows, ("commit_siblings=0", f"commit_delay={given.slower_sync}")
    with postgres(*delay, "max_connections=300") as server, server.session() as sql:
        print(sql.execute("SELECT version()").fetchall()[0][0])
        if given.writers:
            fill_by_hand(sql, 1)
            compare_writers(server, given.writers)
            return
        if sizes is None:
            with filled(server, "a", 100_000) as db, ExitStack() as stack:
                fill_by_hand(sql, 100_000)
                ours, theirs = with_marram(db, 100_000), by_hand(sql, 100_000)
                sessions = [stack.enter_context(server.session()) for _ in range(THREADS)]
                for name, many in ("put", "8 x 10 puts"), ("queue job", "8 x 10 jobs"):
                    ours[many] = together([ours[name]] * THREADS)
                    theirs[many] = together([by_hand(each, 100_000)[name] for each in sessions])
                compare(server, ours, theirs)
            return
        with filled(server, "a", sizes[0]) as first, filled(server, "b", sizes[1]) as second:
            reads = with_marram(second, sizes[1])
            reads = {name: work for name, work in reads.items() if name.startswith(("get", "scan"))}
            compare(server, with_marram(first, sizes[0]), reads)


if __name__ == "__main__":
    main()
