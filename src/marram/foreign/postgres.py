"""The driver for PostgreSQL: five tables, which docs/formats/postgres.md describes.

* A position is (epoch, sequence). The first commit after a failover or a restart begins a new
  epoch, and every statement that is given a position checks it. A commit that conflicts or changes
  nothing writes nothing, and gets no sequence.
* No answer shows a commit that is not durable yet (rule durable-before-shown).
* A read at a past position reads the newest state first, and asks the history only for what may
  have changed since. So a snapshot holds no connection and no transaction open. It shows the keys
  that had not expired when that position was read.
* A lease is a key's deadline in ms since 1970, by the server's clock. grant() returns the time to
  live as a negative number instead, which the commit converts; that saves a round trip.
* An expired key is invisible at once. Handles that write or watch remove expired keys and old
  history, in bounded steps; there is no background process.

Not here: the SQL (postgres_sql.py), retries (postgres_pool.py), group commit (postgres_group.py),
the feed (postgres_feed.py), and the steps of queues and locks (postgres_jobs.py).
Threading: any thread, any event loop.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any, Final, NamedTuple

from psycopg.pq.abc import PGresult

from marram.api.handles.counting import added
from marram.api.handles.loading import PORTION
from marram.errors import Conflict, LogGone, OutcomeUnknown, ReadOnly, ServerError, StoreFull
from marram.foreign import postgres_sql as sql
from marram.foreign.driver import (
    At,
    Commit,
    Count,
    Driver,
    Found,
    Limits,
    Page,
    Pairs,
    Put,
    Range,
    Row,
)
from marram.foreign.postgres_connection import DECODED_ROWS, Make, rows_of
from marram.foreign.postgres_errors import NoIdentity, missing
from marram.foreign.postgres_feed import Listener, PostgresFeed, check_kept
from marram.foreign.postgres_group import GroupCommit
from marram.foreign.postgres_jobs import PostgresJobs
from marram.foreign.postgres_pool import Pool
from marram.foreign.postgres_sql import Statement, bigint, bigints, byteas
from marram.foreign.postgres_url import PostgresTarget
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.knobs import knob

_logger = logging.getLogger("marram.postgres")

LACKS: Final = {
    "acks": "the server's synchronous_commit and synchronous_standby_names decide that",
    "backup": "use pg_dump or `marram dump`",
    "call": "it is for marram's own servers",
    "checkpoint": "the server makes its own",
    "collections": "its values are plain bytes; so no hash(), list(), set(), sorted_set()",
    "compact": "autovacuum does that",
    "follow": "use the server's own replication",
    "keyspace": "connect with another schema instead",
    "promote": "use the server's own failover",
    "verify": "use pg_amcheck",
}
"""What PostgreSQL cannot do, or does by itself."""

_PAST_ALL_KEYS: Final = b"\xff" * (sql.MAX_KEY_BYTES + 1)
_NEWEST: Final = 2**63 - 1
# A scan that is at most this many commits behind searches the history by sequence. That is faster
# than reading the range's whole history by key.
_RECENT_COMMITS: Final = knob("foreign.postgres.recent_commits", 256)
_UPKEEP_NS: Final = 10**9
# Upkeep may run this much earlier if a feed waits for an expired key to be removed.
_URGENT_NS: Final = 800 * 10**6
_UPKEEP_RETRY_NS: Final = 60 * 10**9
_SWEEP_NS: Final = 60 * 10**9  # how often upkeep searches from the start of the indexes
_UPKEEP_ROWS: Final = 2 * PORTION.rows

_KEPT_WATERMARKS: Final = (
    "old marks are not being removed, because their table is published and can't be altered (%s); "
    'as its owner, run ALTER TABLE "%s".marram_marks REPLICA IDENTITY FULL'
)

_row: Final = partial(tuple.__new__, Row)  # HOT: makes a Row without a Python frame


class _Seen(Position):
    """A position that a query has returned. now_ms: the server's time at that query."""

    now_ms: int


class _Head(NamedTuple):
    """The newest position that a query saw, the time of that commit, and the oldest sequence."""

    position: Position
    made_ms: int
    oldest: int


class PostgresDriver(Driver):
    """PostgreSQL. See driver.py for what each method promises."""

    name = "PostgreSQL"
    lacks: Mapping[str, str] = LACKS
    limits = Limits(
        PORTION,
        checked_keys=1000,
        scans_backwards=True,
        key_bytes=sql.MAX_KEY_BYTES,
        commit_bytes=sql.MAX_COMMIT_BYTES,
        chunks_at_once=8,
        compared_bytes=32 << 10,
    )

    def __init__(self, target: PostgresTarget, timeout_s: float | None) -> None:
        self._pool = Pool(target, timeout_s)
        self._commits = GroupCommit(self._pool)
        self.job_steps = PostgresJobs(self._commit, self.row)
        self._listener = Listener(self._pool)
        self._now_ns = posix_env().monotonic_ns
        self._upkeep_at_ns = self._sweep_at_ns = self._identify_at_ns = 0
        # The deadline and the sequence from which upkeep searches for expired keys and old history.
        self._searched = 0, 0
        self._watermarks_from = 0  # this handle has removed the watermarks before this sequence

    async def position(self) -> Position:
        (result,) = await self._pool.run((sql.POSITION, ()))
        return _head(result.get_value(0, 0)).position

    async def has(self, position: Position) -> bool:
        if not all(0 <= number <= _NEWEST for number in position):
            return False
        return await self._pool.has(position)

    async def ping(self) -> None:
        await self.now_ms()

    async def sync(self) -> None:
        if (await self.stats())["durability"] != "sync" and not self._pool.is_distributed:
            await self._pool.run((sql.SYNC, ()))

    async def read(self, keys: Sequence[bytes], at: At = None) -> Found:
        query: Statement = sql.GET_MANY, [byteas(keys)]
        if at is not None:
            query = sql.GET_AT, [*query[1], *_state(at)]
        head, rows = await self._rows(query, at)
        by_key = {row.key: row for row in rows}
        return Found(at or head.position, [by_key.get(key) for key in keys])

    async def row(self, key: bytes, at: At = None) -> Row | None:
        if at is not None:
            return await super().row(key, at)
        result, _ = await self._pool.run((sql.GET, (key,)), (sql.AWAIT, (key, key + b"\0")))
        if not result.ntuples:
            return None
        return _row((key, result.get_value(0, 0), _number(result, 1), _number(result, 2)))

    async def values(self, keys: Sequence[bytes]) -> list[bytes | None]:
        (result,) = await self._pool.run((sql.GET_VALUES, [byteas(keys)]))
        found = {key: value for key, value, _ in rows_of(result)}
        return [found[key] for key in keys]

    async def scan(
        self, within: Range, limit: int, *, reverse: bool = False, at: At = None
    ) -> Page:
        return Page(*await self._scan(within, limit, reverse, at, sql.ROWS))

    async def pairs(
        self, within: Range, limit: int, *, reverse: bool = False, at: At = None
    ) -> Pairs:
        return Pairs(*await self._scan(within, limit, reverse, at, sql.PAIRS))

    async def keys(
        self, within: Range, limit: int, *, reverse: bool = False, at: At = None
    ) -> Pairs:
        return Pairs(*await self._scan(within, limit, reverse, at, sql.KEYS))

    async def first(
        self, within: Range, limit: int, reverse: bool
    ) -> list[tuple[bytes, bytes]] | None:
        bounds = _bounds(within)
        query = sql.first(reverse), (*bounds, bigint(limit))
        rows = rows_of((await self._pool.run(query, (sql.AWAIT, bounds)))[0])
        return None if None in map(itemgetter(1), rows) else rows

    async def count(self, within: Range, at: At = None) -> Count:
        if at is not None:
            query = sql.COUNT_AT, (*_bounds(within), *_state(at))
            return Count(at, int((await self._rows(query, at))[1][0].value))
        _, result = await self._pool.run((sql.TIME_LIMIT, ()), (sql.COUNT, _bounds(within)))
        return Count(_head(result.get_value(0, 0)).position, _number(result, 1))

    async def commit(self, commit: Commit) -> int:
        puts, deletes, unchanged, quiet, _, seen, equal = commit
        only_puts = puts and not deletes and not quiet and not equal
        if only_puts and not unchanged:
            await self.put(puts)
            return 0
        sql.check_size(puts)
        if only_puts and len(puts) <= sql.FEW_PUTS and len(unchanged) <= sql.FEW_CHECKS:
            if (await self._commit(sql.putting(puts, unchanged.items()), seen)).command_tuples:
                return 0
        elif (result := await self._commit(_statement(commit), seen, rows=len(puts))).ntuples:
            return int(rows_of(result)[0][0])
        raise Conflict("something that was read has changed or expired since")

    async def put(self, puts: Sequence[Put]) -> None:
        sql.check_size(puts)
        await self._commit(sql.putting(puts), puts=puts, rows=len(puts))

    async def increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        if create:
            sql.check_size([(key, b"", 0)])
        given = key, bigint(by), bigint(await self.grant(ttl_ms)), bigint(bool(create))
        if found := rows_of(await self._commit((sql.INCREMENT, given))):
            return added(found[0][0], by)
        return by if create else None

    async def grant(self, ttl_ms: int) -> int:
        return -ttl_ms

    async def left_s(self, lease: int) -> float | None:
        left_ms = lease - await self.now_ms()
        return left_ms / 1000 if left_ms > 0 else None

    async def now_ms(self) -> int:
        return _number((await self._pool.run((sql.NOW, ())))[0], 0)

    async def lease_until(self, deadline_ms: int) -> int:
        return deadline_ms

    async def deadline_ms(self, lease: int) -> int:
        return lease

    async def watch(self, within: Range, after: int, seen: Position) -> PostgresFeed:
        # Reject a position that does not fit a bigint. The feed itself checks all other positions.
        if not all(0 <= number <= _NEWEST for number in seen):
            await self.check_has(seen)
        return PostgresFeed(self._pool, self._listener, self._upkeep, _bounds(within), after, seen)

    async def stats(self) -> dict[str, Any]:
        (result,) = await self._pool.run((sql.STATS, ()))
        return {
            "durability": "interval" if result.get_value(0, 2) == b"off" else "sync",
            "version": self._pool.version,
            "layout": _number(result, 3),
            "history": {"oldest_sequence": _number(result, 0), "kept_s": _number(result, 1)},
        }

    def another(self) -> PostgresDriver:
        driver = PostgresDriver(self._pool.target, self._pool.timeout_s)
        driver._pool.hosts = self._pool.hosts
        # The new driver never runs upkeep, because `self` already does.
        driver._upkeep_at_ns = _NEWEST
        return driver

    def check_open(self) -> None:
        self._pool.check_open()

    def close(self) -> None:
        self._pool.close()
        self._listener.stop()

    async def _scan(
        self, within: Range, limit: int, reverse: bool, at: At, columns: sql.Columns
    ) -> tuple[Position, list[Any], bool]:
        low, high = _bounds(within)
        rest = bigint(limit + 1), *([bigint(_NEWEST)] if at is None else _state(at))
        text = sql.scan(reverse, columns, self._pool.is_distributed, awaits=at is None)
        query = text, (low, high, *rest)
        make = None if limit <= DECODED_ROWS else _row if columns == sql.ROWS else tuple
        head, rows = await self._rows(query, at, make)
        count, newest = _fitting(rows, limit), head.position.sequence
        if at is not None and at.sequence < newest:
            # If the page is full, search the history only up to its end. A later page has the rest.
            if count < len(rows):
                del rows[count + 1 :]
                low, high = (rows[-1][0], high) if reverse else (low, rows[-1][0])
            text = sql.scan_past(reverse, columns, newest - at.sequence <= _RECENT_COMMITS)
            past, still_made = await self._pool.run_at(
                at,
                (text, (low, high, *rest, bigint(newest))),
                (sql.STILL_MADE, (bigint(newest), bigint(head.made_ms))),
            )
            later, replaced = _with_head(past, at)
            # Start again if a standby lacks, or a crash has lost, commits that the first query saw.
            if later.position.sequence < newest or rows_of(still_made) != [(True,)]:
                return await self._scan(within, limit, reverse, at, columns)
            if replaced:
                rows = sorted(rows + replaced, key=itemgetter(0), reverse=reverse)
                count = next((n for n, row in enumerate(rows[:limit]) if row[1] is None), limit)
        more = count < len(rows)
        del rows[count:]
        return at or head.position, rows, more

    async def _rows(
        self, query: Statement, at: At, make: Make | None = None
    ) -> tuple[_Head, list[Any]]:
        """Run a query made by sql._with_head(); return its head and its rows. Raises LogGone."""
        (result,) = await self._pool.run(query, make=make)
        head, rows = _with_head(result, at)
        if at is None or (at.epoch == head.position.epoch and at <= head.position):
            return head, rows
        # Only the server knows whether a position of another epoch has survived.
        head, rows = _with_head((await self._pool.run_at(at, query, make=make))[0], at)
        if head.position.sequence < at.sequence:
            # A standby has reached `at` only after the query, so the rows are too old.
            return await self._rows(query, at, make)
        return head, rows

    async def _commit(
        self,
        statement: Statement,
        seen: Sequence[Position] = (),
        puts: Sequence[Put] = (),
        rows: int = 0,
    ) -> PGresult:
        """Run upkeep if it is due, and then commit `statement`.

        puts: the commit's puts, if it does nothing else. It can then be merged with other commits.
        rows: how many keys the commit puts; may be left 0 if they are few.
        """
        if self._now_ns() >= self._upkeep_at_ns:
            # To keep up, upkeep must remove more rows than this commit adds. Each key can add two
            # rows to the history: one when it is put, and one when it expires.
            size_bytes = sum(map(len, statement[1]))
            for _ in range(1 + max(2 * rows // _UPKEEP_ROWS, size_bytes // sql.PAGE_BYTES)):
                # Upkeep runs before the commit, so its errors never hide the commit's outcome.
                await self._upkeep(warns=True)
        try:
            return await self._commits.run([*map(sql.check, seen)], statement, puts)
        except LogGone:
            raise Conflict("something that was read has been lost in a failover") from None

    async def _upkeep(self, is_urgent: bool = False, *, warns: bool = False) -> None:
        """Remove some expired keys and old history, if it is time to look for them.

        warns: whether to log a failure. A watch passes False, because its role may be read-only.
        """
        if self._now_ns() + is_urgent * _URGENT_NS < self._upkeep_at_ns:
            return
        self._upkeep_at_ns = self._now_ns() + _UPKEEP_NS
        # Search from the start now and then, because a restore or a slow commit may have added rows
        # before `_searched`.
        if self._now_ns() >= self._sweep_at_ns:
            self._searched, self._watermarks_from = (0, 0), 0
            self._sweep_at_ns = self._now_ns() + _SWEEP_NS
        most = bigint(_UPKEEP_ROWS)
        deadline, sequence = map(bigint, self._searched)
        (result,) = await self._pool.run((sql.DUE, (deadline, sequence)))
        if not result.ntuples:
            raise missing("marram_head has no row")
        ((has_expired, has_old, next_deadline_ms, next_sequence),) = rows_of(result)
        self._searched = next_deadline_ms, next_sequence
        try:
            if has_expired:
                # An expiry adds to the history, so it fails on a full disk. Go on in that case,
                # because removing old history frees space. An unknown outcome does no harm.
                with suppress(OutcomeUnknown, *([StoreFull] if has_old else [])):
                    await self._pool.commit((), [(sql.EXPIRE, (deadline, most))])
            if has_old:
                # RAISE_OLDEST gets its own transaction, because it locks the row of marram_head
                # that ROW_LOCK needs.
                await self._pool.write((sql.RAISE_OLDEST, (sequence, most)))
                await self._pool.write((sql.TRIM, (sequence, most)))
                await self._trim_watermarks(next_sequence, warns)
        except (ReadOnly, ServerError, StoreFull) as error:
            self._upkeep_at_ns = self._now_ns() + _UPKEEP_RETRY_NS
            if warns:
                _logger.warning("expired keys and old history are not being removed: %s", error)
        else:
            if has_expired or has_old:
                self._upkeep_at_ns = 0  # there may be more

    async def _trim_watermarks(self, sequence: int, warns: bool) -> None:
        """Remove the old watermarks. If their table is published, give it a replica identity."""
        if self._now_ns() < self._identify_at_ns:
            return
        trim = sql.TRIM_WATERMARKS, [bigint(self._watermarks_from)]
        try:
            await self._pool.write(trim)
            self._watermarks_from = sequence
        except NoIdentity:
            try:
                await self._pool.write((sql.BRIEF_LOCKS, ()), (sql.IDENTIFY_WATERMARKS, ()), trim)
            except ServerError as error:
                self._identify_at_ns = self._now_ns() + _UPKEEP_RETRY_NS
                if warns:
                    _logger.warning(_KEPT_WATERMARKS, error, self._pool.target.schema)


def _with_head(result: PGresult | list[Any], at: At) -> tuple[_Head, list[Any]]:
    """Return the head and the other rows of a result. Raises LogGone if `at` is too old."""
    rows = (
        result
        if isinstance(result, list)
        else rows_of(result, tuple if result.nfields == 2 else _row)
    )
    head = _head(rows.pop(-1 if rows[0][0] else 0)[1])
    if at is not None:
        check_kept(at.sequence, head.oldest)
    return head, rows


def _head(text: bytes | None) -> _Head:
    """Parse a query's head. Raises ServerError if the history lacks commits that the keys have."""
    numbers = [*map(int, (text or b"").split()[:6])]
    if len(numbers) < 6:
        raise missing("one of the store's tables has no rows")
    if numbers[4] > numbers[1]:
        raise ServerError(
            "the store's history is incomplete, as after a restore over a store that existed; "
            "stop its programs, drop the schema, and restore the dump again"
        )
    epoch, sequence, made_ms, oldest, _, now_ms = numbers
    position = _Seen(epoch, sequence)
    position.now_ms = now_ms
    return _Head(position, made_ms, oldest)


def _state(at: Position) -> tuple[bytes, bytes]:
    """Return the sequence and the time to read at. Only a watch's check of `at` has no time."""
    return bigint(at.sequence), bigint(at.now_ms if isinstance(at, _Seen) else 0)


def _fitting(rows: list[Any], limit: int) -> int:
    """Return how many of a query's rows fit the page. Rows beyond PAGE_BYTES have no value."""
    return bisect_left(rows, True, hi=min(limit, len(rows)), key=lambda row: row[1] is None)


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
    if equal := commit.equal:
        parameters += byteas([*equal]), byteas([*equal.values()])
    return sql.commit(*map(bool, (puts, deletes, unchanged, quiet, equal))), parameters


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


def _number(result: PGresult, column: int) -> int:
    """Return a column of the first row, which must be a non-negative bigint."""
    return int.from_bytes(result.get_value(0, column) or b"")
