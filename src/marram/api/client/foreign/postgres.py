"""PostgreSQL as an engine: three tables, which docs/formats/postgres.md describes.

* A position is (the schema's random epoch, sequence). A commit that conflicts or changes nothing
  writes nothing, and gets no sequence.
* A read at a past position reads the newest state first, and asks the history only for what may
  have changed since. So a snapshot holds no connection and no transaction open.
* A lease is a key's deadline in ms since 1970, by the server's clock. grant() returns the time to
  live as a negative number instead, which the commit converts; that saves a round trip.
* An expired key is invisible at once. Handles that write or watch remove expired keys and old
  history, in bounded steps; there is no background process.

Not here: the SQL (postgres_sql.py), retries (postgres_pool.py), group commit (postgres_group.py),
the feed (postgres_feed.py), and queues (postgres_jobs.py).
Threading: any thread, any event loop.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from psycopg.pq.abc import PGresult

from marram.api.client.foreign import postgres_sql as sql
from marram.api.client.foreign.engine import (
    Commit,
    Count,
    Engine,
    Found,
    Limits,
    Page,
    Pairs,
    Put,
    Range,
    Row,
)
from marram.api.client.foreign.postgres_connection import DECODED_ROWS, Statement, rows_of
from marram.api.client.foreign.postgres_feed import Listener, PostgresFeed, check_kept
from marram.api.client.foreign.postgres_group import LOCK, GroupCommit
from marram.api.client.foreign.postgres_jobs import PostgresJobs
from marram.api.client.foreign.postgres_pool import Pool
from marram.api.client.foreign.postgres_sql import bigint, bigints, byteas
from marram.api.client.foreign.postgres_url import PostgresTarget
from marram.api.handles.loading import PORTION
from marram.errors import Conflict, ReadOnly, ServerError, StoreFull
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env

LACKS: Final = {
    "acks": "the server's synchronous_commit and synchronous_standby_names decide that",
    "backup": "use pg_dump or `marram dump`",
    "call": "it is for marram's own servers",
    "checkpoint": "the server makes its own",
    "collections": "its values are strings; so no hash(), list(), set(), sorted_set()",
    "compact": "autovacuum does that",
    "follow": "use the server's own replication",
    "keyspace": "connect with another schema instead",
    "promote": "use the server's own failover",
    "verify": "use pg_amcheck",
}
"""What PostgreSQL cannot do, or does by itself."""

_PAST_ALL_KEYS: Final = b"\xff" * (sql.MAX_KEY_BYTES + 1)
_NEWEST: Final = 2**63 - 1
_RECENT_COMMITS: Final = 256  # up to here, reading all their changes beats a range's whole history
_UPKEEP_NS: Final = 200 * 10**6
_UPKEEP_ROWS: Final = 2 * PORTION.rows  # more than a commit of load() adds, so that it keeps up

_row: Final = partial(tuple.__new__, Row)  # HOT: makes a Row without a Python frame


class PostgresEngine(Engine):
    """PostgreSQL. See engine.py for what each method promises."""

    name = "PostgreSQL"
    lacks: Mapping[str, str] = LACKS
    limits = Limits(PORTION, checked_keys=1000, scans_backwards=True, chunks_at_once=8)

    def __init__(self, target: PostgresTarget, timeout_s: float | None) -> None:
        self._pool = Pool(target, timeout_s)
        self._commits = GroupCommit(self._pool)
        self.job_steps = PostgresJobs(self._commit)
        self._listener = Listener(self._pool)
        self._now_ns = posix_env().monotonic_ns
        self._upkeep_at_ns = 0

    async def position(self) -> Position:
        return _position((await self._pool.run((sql.POSITION, ())))[0])

    async def read(self, keys: Sequence[bytes], at: int = 0) -> Found:
        position, found = await self._rows(sql.GET_MANY, [byteas(keys)])
        rows = _in_order(keys, found)
        if not at or at >= position.sequence:
            return Found(position, rows)
        known = [row for row in rows if row is not None and row.changed <= at]
        if len(known) < len(keys):
            others = [*set(keys).difference(row.key for row in known)]
            _, replaced = await self._rows(sql.GET_PAST, [byteas(others), bigint(at)], at)
            rows = _in_order(keys, known + replaced)
        return Found(position, rows)

    async def row(self, key: bytes, at: int = 0) -> Row | None:
        (result,) = await self._pool.run((sql.GET_SINCE if at else sql.GET, (key,)))
        if not result.ntuples:
            return None
        value, since = result.get_value(0, 0), _number(result, 1)
        if not at or since <= at:
            return None if value is None else _row((key, value, since, _number(result, 2)))
        _, replaced = await self._rows(sql.GET_PAST, [byteas([key]), bigint(at)], at)
        return replaced[0] if replaced else None

    async def scan(self, within: Range, limit: int, *, reverse: bool = False, at: int = 0) -> Page:
        return Page(*await self._scan(within, limit, reverse, at, is_bare=False))

    async def pairs(
        self, within: Range, limit: int, *, reverse: bool = False, at: int = 0
    ) -> Pairs:
        return Pairs(*await self._scan(within, limit, reverse, at, is_bare=True))

    async def first(self, within: Range, limit: int, reverse: bool) -> list[tuple[bytes, bytes]]:
        query = sql.LAST if reverse else sql.FIRST, (*_bounds(within), bigint(limit))
        return rows_of((await self._pool.run(query))[0])

    async def count(self, within: Range) -> Count:
        (result,) = await self._pool.run((sql.COUNT, _bounds(within)))
        return Count(_position(result), _number(result, 2))

    async def unchanged(self, within: Range, since: int) -> Position | None:
        (result,) = await self._pool.run((sql.UNCHANGED, (*_bounds(within), bigint(since))))
        check_kept(since, _number(result, 2))
        return _position(result) if result.get_value(0, 3) is None else None

    async def commit(self, commit: Commit) -> int:
        puts, deletes, unchanged, quiet, _ = commit
        only_puts = puts and not deletes and not quiet
        if only_puts and not unchanged:
            await self.put(puts)
            return 0
        sql.check_size(puts)
        if only_puts and len(puts) <= sql.FEW_PUTS and len(unchanged) <= sql.FEW_CHECKS:
            if (await self._commit(sql.putting(puts, unchanged.items()))).command_tuples:
                return 0
        elif (result := await self._commit(_statement(commit))).ntuples:
            return _number(result, 0)
        raise Conflict("something that was read has changed or expired since")

    async def put(self, puts: Sequence[Put]) -> None:
        sql.check_size(puts)
        await self._commit(sql.putting(puts), puts)

    async def grant(self, ttl_ms: int) -> int:
        return -ttl_ms

    async def left_s(self, lease: int) -> float | None:
        left_ms = lease - await self.now_ms()
        return left_ms / 1000 if left_ms > 0 else None

    async def now_ms(self) -> int:
        """Return the server's time, in ms since 1970."""
        return _number((await self._pool.run((sql.NOW, ())))[0], 0)

    async def watch(self, within: Range, after: int) -> PostgresFeed:
        return PostgresFeed(self._pool, self._listener, self._upkeep, _bounds(within), after)

    async def stats(self) -> dict[str, Any]:
        (result,) = await self._pool.run((sql.STATS, ()))
        return {
            "durability": "interval" if result.get_value(0, 2) == b"off" else "sync",
            "version": self._pool.version,
            "history": {"oldest_sequence": _number(result, 0), "kept_s": _number(result, 1)},
        }

    def check_open(self) -> None:
        self._pool.check_open()

    def close(self) -> None:
        self._pool.close()

    async def _scan(
        self, within: Range, limit: int, reverse: bool, at: int, *, is_bare: bool
    ) -> tuple[Position, list[Any], bool]:
        low, high = _bounds(within)
        rest = bigint(limit + 1), bigint(at or _NEWEST)
        text = sql.scan(reverse, is_bare, self._pool.is_distributed)
        if limit <= DECODED_ROWS:
            position, rows = await self._rows(text, (low, high, *rest))
        else:
            rows = await self._pool.run((text, (low, high, *rest)), make=tuple if is_bare else _row)
            position = _pop_head(rows, _NEWEST)
        if at and at < position.sequence:
            if len(rows) > limit:  # what lies beyond these rows is for a later page
                low, high = (rows[-1][0], high) if reverse else (low, rows[-1][0])
            text = sql.scan_past(reverse, is_bare, position.sequence - at <= _RECENT_COMMITS)
            _, replaced = await self._rows(text, (low, high, *rest, bigint(position.sequence)), at)
            if replaced:
                rows = sorted(rows + replaced, reverse=reverse)
        more = len(rows) > limit
        del rows[limit:]
        return position, rows, more

    async def _rows(
        self, text: str, parameters: Sequence[bytes], at: int = _NEWEST
    ) -> tuple[Position, list[Any]]:
        """Run a query that has the head among its rows. Raises LogGone if `at` is too old."""
        (result,) = await self._pool.run((text, parameters))
        rows = rows_of(result, tuple if result.nfields == 2 else _row)
        return _pop_head(rows, at), rows

    async def _commit(self, statement: Statement, puts: Sequence[Put] = ()) -> PGresult:
        if self._now_ns() >= self._upkeep_at_ns:
            await self._upkeep()  # first, so that its failure says nothing about this commit
        return await self._commits.run(statement, puts)

    async def _upkeep(self) -> None:
        """Remove some expired keys and old history, if it is time to look for them."""
        if self._now_ns() < self._upkeep_at_ns:
            return
        self._upkeep_at_ns = self._now_ns() + _UPKEEP_NS
        run, most = self._pool.run, [bigint(_UPKEEP_ROWS)]
        ((has_expired, has_old),) = rows_of((await run((sql.DUE, ())))[0])
        removed = []
        with suppress(ReadOnly, ServerError, StoreFull):  # a role that only reads can still watch
            if has_expired:
                removed.append((await run(LOCK, (sql.EXPIRE, most)))[1])
            if has_old:
                await run((sql.RAISE_OLDEST, most))  # by itself, because ROW_LOCK waits for it
                removed += await run((sql.TRIM, most))
        if any(result.command_tuples == _UPKEEP_ROWS for result in removed):
            self._upkeep_at_ns = 0  # there is more


def _pop_head(rows: list[Any], at: int) -> Position:
    """Remove the head from a query's rows, and return its position. Raises LogGone."""
    epoch, sequence, oldest = map(int, rows.pop(-1 if rows[0][0] else 0)[1].split())
    check_kept(at, oldest)
    return Position(epoch, sequence)


def _statement(commit: Commit) -> Statement:
    puts, deletes, unchanged, quiet = commit.puts, commit.deletes, commit.unchanged, commit.quiet
    parameters: list[bytes] = []
    if puts:
        parameters += sql.columns(puts)
    if deletes:
        parameters += _disjoint(deletes)
    if unchanged:
        parameters += byteas([*unchanged]), bigints([*unchanged.values()])
    if quiet:
        parameters += *_disjoint(quiet), bigint(commit.since)
    return sql.commit(bool(puts), bool(deletes), bool(unchanged), bool(quiet)), parameters


def _disjoint(ranges: Sequence[Range]) -> tuple[bytes, bytes]:
    """Merge the ranges that overlap, and return the arrays of their starts and stops."""
    lows: list[bytes] = []
    highs: list[bytes] = []
    for low, high in sorted(map(_bounds, ranges)):
        if highs and low <= highs[-1]:
            highs[-1] = max(highs[-1], high)
        else:
            lows.append(low)
            highs.append(high)
    return byteas(lows), byteas(highs)


def _bounds(within: Range) -> tuple[bytes, bytes]:
    start, stop = within
    return start, _PAST_ALL_KEYS if stop is None else stop


def _in_order(keys: Sequence[bytes], rows: list[Row]) -> list[Row | None]:
    by_key = {row.key: row for row in rows}
    return [by_key.get(key) for key in keys]


def _number(result: PGresult, column: int) -> int:
    """Return a bigint of the first row that is not negative."""
    return int.from_bytes(result.get_value(0, column) or b"")


def _position(result: PGresult) -> Position:
    """Return the position in the first two columns."""
    return Position(_number(result, 0), _number(result, 1))
