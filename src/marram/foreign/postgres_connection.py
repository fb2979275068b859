"""One connection to PostgreSQL: its session, the schema's migration, and what its errors mean.

psycopg connects; statements then go through its wrapper of libpq, which never blocks. So one class
serves threads and event loops. The statements of one run() are sent together, and are one
transaction: it takes one round trip.

Behind a pooler each transaction may run in another session, which other programs use too. So a
connection that is not known to have a session of its own leaves nothing there: it prepares no
statement, and makes its settings for each transaction. Every statement names the store's schema.

Not here: the steps of a commit (postgres_pipeline.py); which connection a call gets, and retries
(postgres_pool.py).
Threading: a connection is used by one thread or task at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import ceil
from threading import local
from typing import Any, Final

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.pq.abc import PGresult

from marram.api.client.run_sync import Readiness, block_on
from marram.errors import (
    ConnectionLost,
    Error,
    InvalidArgument,
    LogGone,
    ReadOnly,
    ServerError,
    StoreFull,
    Unsupported,
    UnsupportedFormat,
)
from marram.foreign import postgres_pipeline as pipeline
from marram.foreign import postgres_sql as sql
from marram.foreign.postgres_sql import Statement
from marram.foreign.postgres_url import PostgresTarget
from marram.foundation.env import posix_env
from marram.foundation.env.processes import shut_down
from marram.foundation.knobs import knob

Make = Callable[[Any], Any]
"""Makes a row from the tuple of its columns."""

DECODED_ROWS: Final = knob("foreign.postgres_connection.decoded_rows", 256)
"""How many rows of a long query are decoded at a time."""
_HAS_CHUNKS: Final = psycopg.capabilities.has_stream_chunked()  # from libpq 17 on
_HAS_PRIMARY: Final = pq.version() >= 140000  # as a value of _WANTED
_WANTED: Final = "target_session_attrs"

_SETTINGS: Final = {
    # Every statement is written for an index. A plan is kept, and must still fit when a table that
    # was empty has grown.
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "max_parallel_workers_per_gather": "0",
    "jit": "off",
    # Parameters that go ahead are kept as text. With `escape`, 205 MiB would exceed a value's size.
    "bytea_output": "hex",
}
"""Settings for PostgreSQL, and for YugabyteDB, which has its planner."""
_SESSION_SETTINGS: Final = {
    # At a stricter level a commit would not see the commits that it has waited for.
    "default_transaction_isolation": "read committed",
    # If a client's machine fails between two packets of a commit, the lock is held until then.
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}
"""Further settings for those two, where the connection has a session of its own."""
_COCKROACH_SETTINGS: Final = {"enable_multiple_modifications_of_table": "on"}
"""A commit both puts and deletes in marram_keys. That is safe there, as no row is changed twice."""

_NO_LOG: Final = "this server lacks PostgreSQL's log"
_GRACE_S: Final = 1.0  # the server's own timeout comes first, because its outcome is known
_CREATE_TRIES: Final = 10
_EPOCHS: Final = 2**31

TOO_MANY: Final = "53300"
"""The SQLSTATE of a login for which the server or the role has no connection left."""
_RETRIED: Final = ("40001", "40P01")  # serialization failure, deadlock
_CREATED_MEANWHILE: Final = ("23502", "23505", "42P06", "42P07", "42710", *_RETRIED)
_UNKNOWN_SETTING: Final = "42704"
_IN_DOUBT: Final = ("08", "40003", "57P", "58", "XX")
_REFUSED_LOGIN: Final = ("password", "authentication", "does not exist", "pg_hba", "permission")
_NO_ROOM: Final = (
    "too many connections",
    "too many clients",
    "remaining connection slots",
    "no more connections allowed",  # PgBouncer
)

_SYNC: Final = int(pq.ExecStatus.PIPELINE_SYNC)
_FAILED: Final = int(pq.ExecStatus.FATAL_ERROR)
_BINARY: Final = [[1] * count for count in range(3 * sql.FEW_PUTS + 2 * sql.FEW_CHECKS + 1)]


class KeyExists(ServerError):
    """A statement has inserted a key that it took to be new. Nothing has changed."""


class NoIdentity(ServerError):
    """A statement has deleted from a published table without a replica identity."""


class Refused(Exception):
    """The server has rolled the transaction back. state: the SQLSTATE."""

    def __init__(self, state: str, text: str) -> None:
        super().__init__(f"PostgreSQL: {text} (SQLSTATE {state})")
        self.state: str = state
        self.is_transient: bool = state in (*_RETRIED, TOO_MANY)

    def error(self) -> Error:
        """Return the exception for the caller."""
        if self.state == sql.LOST:
            return LogGone(
                "the position was lost in a failover, or the store was replaced; start again from "
                "a new snapshot"
            )
        if self.state == TOO_MANY:
            return ConnectionLost(str(self))
        if self.state == "53100":
            return StoreFull(f"{self}; free some space on the server")
        if self.state == "25006":
            return ReadOnly(f"{self}; connect to the primary")
        if self.state == "23505":
            return KeyExists(str(self))
        if self.state == sql.NO_IDENTITY:
            return NoIdentity(str(self))
        if self.state == "57014":
            return ServerError(f"{self}; nothing has changed; connect with a longer timeout")
        return InvalidArgument(str(self)) if self.state[:2] == "54" else ServerError(str(self))


class _Session(psycopg.Connection[Any]):
    def __del__(self, *_: Any) -> None:
        """Don't warn: after fork() the child drops its parent's connections without closing."""


class _Decoder(local):
    """A Transformer for each thread: it takes longer to make one than to decode a few rows."""

    def __init__(self) -> None:
        self.transformer = Transformer()


_decoder: Final = _Decoder()


class Connection:
    """A connection to the server, or to a pooler, for the store in one schema."""

    def __init__(self, target: PostgresTarget, timeout_s: float | None) -> None:
        """Connect, and create or migrate the tables. This blocks.

        Raises ConnectionLost, Unsupported, UnsupportedFormat, ServerError for a refused login, and
        Refused with TOO_MANY.
        """
        self._session = _connect(target, timeout_s)
        self._wait_s = None if timeout_s is None else timeout_s + _GRACE_S
        self._libpq = self._session.pgconn
        self._socket = Readiness(self._libpq.socket)
        self._prepared: dict[str, bytes] = {}
        self._target = target
        self._layout = 0
        self._begin = [pipeline.BEGIN_READ_COMMITTED]
        self._around: tuple[list[Statement], list[Statement]]  # the changes of a commit
        self.has_session: bool = False
        """Whether the server's session is this connection's alone: no pooler is in between."""
        self.version: str = ""
        self.is_distributed: bool = True
        """Whether this is CockroachDB or YugabyteDB: without LISTEN and advisory locks."""
        try:
            self._libpq.enter_pipeline_mode()
            block_on(self._set_up(timeout_s))
        except BaseException as error:
            self.close()
            if isinstance(error, Refused):
                raise error.error() from None
            raise

    async def run(self, statements: Sequence[Statement], make: Make | None = None) -> list[Any]:
        """Run statements as one transaction, and return their results.

        make: if the first is a long query. Its result is then the list of its rows, decoded while
        the server sends more.
        Raises Refused; or ConnectionLost, and then the transaction may have committed.
        """
        if self.has_session:
            return await self._send(statements, make)
        results = await self._send([*self._begin, *statements, pipeline.COMMIT])
        del results[: len(self._begin)], results[-1]
        return results if make is None else [rows_of(results[0], make), *results[1:]]

    async def commit(self, checks: Sequence[Statement], changes: Sequence[Statement]) -> list[Any]:
        """Run `changes` under the store's lock, and return their results once they are durable.

        checks: statements that come first, and may fail the transaction.
        Several changes must fit_one_send(), with the checks. Raises as run().
        """
        first = [*self._begin, *checks]
        if not pipeline.fit_one_send([*checks, *changes], are_prepared=self.has_session):
            (change,) = changes
            storing, change = pipeline.sent_ahead(change)
            await self._send([*first, storing])
            first, changes = [], [change]
        before, after = self._around
        start = len(first) + len(before)
        stop = start + len(changes)
        has_marks = self._layout > 1 and not self.is_distributed
        statements = [*first, *before, *changes, *after]
        results = await self._send(statements, commits_at=stop + 1 if has_marks else stop)
        if has_marks:
            wrote, _, marked = results[stop : stop + 3]
            if wrote.ntuples and not marked.command_tuples:
                try:
                    await self.run([(sql.FLUSH, ())])
                except Refused as refused:
                    raise ConnectionLost(f"{refused}, while it waited for the disk") from None
        return results[start:stop]

    async def is_notified(self, wait_s: float) -> bool:
        """Wait for notifications; return whether any came. Raises ConnectionLost."""
        came = False
        try:
            if await self._socket.wait(wait_s):
                self._libpq.consume_input()
            while self._libpq.notifies():
                came = True
        except psycopg.OperationalError as error:
            raise ConnectionLost(f"PostgreSQL: {_first_line(error)}") from None
        return came

    def is_stale(self) -> bool:
        """Return whether the server has sent something unasked, as it does when it hangs up."""
        return self._socket.is_readable()

    def hang_up(self) -> None:
        """From any thread, before close(): make its user's wait end with ConnectionLost."""
        with suppress(psycopg.OperationalError, OSError):  # it is broken already
            shut_down(self._libpq.socket)

    def close(self) -> None:
        """Close the connection; idempotent."""
        self._session.close()

    async def _send(
        self, statements: Sequence[Statement], make: Make | None = None, commits_at: int = -1
    ) -> list[Any]:
        """Send one pipeline, and return its results. After Refused no transaction is open.

        commits_at: the index of a COMMIT. If a later statement fails, the outcome is unknown.
        """
        libpq, prepared = self._libpq, self._prepared
        try:
            if self.has_session:
                for text, _ in statements:
                    if text not in prepared:
                        await self._prepare(text)
                for text, values in statements:
                    libpq.send_query_prepared(prepared[text], values, _BINARY[len(values)], 1)
            else:
                for text, values in statements:
                    libpq.send_query_params(self._text(text), values, None, _BINARY[len(values)], 1)
            return await self._results(make, commits_at)
        except Refused:
            if libpq.transaction_status != pq.TransactionStatus.IDLE:
                await self._send([("ROLLBACK", ())])
            raise
        except psycopg.OperationalError as error:
            raise ConnectionLost(f"PostgreSQL: {_first_line(error)}") from None

    async def _prepare(self, text: str) -> None:
        name = b"marram%d" % len(self._prepared)
        self._libpq.send_prepare(name, self._text(text))
        await self._results()
        self._prepared[text] = name

    def _text(self, text: str) -> bytes:
        return pipeline.text_for(text, self._target.schema, self._layout)

    async def _results(self, make: Make | None = None, commits_at: int = -1) -> list[Any]:
        """End the pipeline, and wait for the results of what was sent."""
        libpq, wait = self._libpq, self._socket.wait
        if make is not None and _HAS_CHUNKS:
            libpq.set_chunked_rows_mode(DECODED_ROWS)
        results: list[Any] = [] if make is None else [[]]
        libpq.pipeline_sync()
        while libpq.flush():
            if not await wait(self._wait_s, writes=True):
                raise self._silent()
            libpq.consume_input()
        failure = None
        while True:
            while libpq.is_busy():
                if not await wait(self._wait_s):
                    raise self._silent()
                libpq.consume_input()
            result = libpq.get_result()
            if result is None:  # between the results of two statements
                make = None
                if libpq.status:
                    raise ConnectionLost("PostgreSQL closed the connection")
            elif (status := result.status) == _SYNC:
                break
            elif status == _FAILED:
                failure = failure or _refusal(result)
                if 0 <= commits_at < len(results):
                    raise ConnectionLost(f"{failure}, while it waited for the disk")
            elif failure is not None:
                continue  # the server has skipped the statement
            elif make is None:
                results.append(result)
            else:
                results[0] += rows_of(result, make)
        if failure is not None:
            raise failure
        return results

    def _silent(self) -> ConnectionLost:
        return ConnectionLost(f"PostgreSQL has not answered for {self._wait_s:g} s")

    async def _rows(self, text: str, *parameters: bytes) -> list[Any]:
        return rows_of((await self.run([(text, parameters)]))[0])

    async def _set_up(self, timeout_s: float | None) -> None:
        schema = self._target.schema
        ((self.version,),) = await self._rows(sql.VERSION)
        is_yugabyte, is_cockroach = "-YB-" in self.version, "CockroachDB" in self.version
        self.is_distributed = is_yugabyte or is_cockroach
        timeout_ms = min(ceil(1000 * (timeout_s or 0)), 2**31 - 1)
        settings = {"search_path": f'"{schema}"', "statement_timeout": str(timeout_ms)}
        settings |= _COCKROACH_SETTINGS if is_cockroach else _SETTINGS
        self._begin.append(pipeline.setting(settings, is_local=True))
        for left in reversed(range(_CREATE_TRIES)):
            try:
                self._layout = await self._migrate(" ASC" if is_yugabyte else "")
                break
            except Refused as refused:
                if refused.state == _UNKNOWN_SETTING:
                    raise Unsupported(f"{refused}; marram needs PostgreSQL 12 or newer") from None
                # IF NOT EXISTS does not wait for another session that creates the same.
                if not left or refused.state not in _CREATED_MEANWHILE:
                    raise
        self._around = pipeline.around_changes(
            schema, self._layout, is_distributed=self.is_distributed
        )
        # A pooler answers the login itself, with a process id that it has made up.
        if await self._rows("SELECT pg_backend_pid()") == [(self._libpq.backend_pid,)]:
            settings |= {} if is_cockroach else _SESSION_SETTINGS
            await self.run([pipeline.setting(settings, is_local=False)])
            self.has_session, self._begin = True, [pipeline.BEGIN]

    async def _migrate(self, ascending: str) -> int:
        """Create the tables, or upgrade them if the URL says so, and return their layout.

        Otherwise this only reads.
        """
        schema, newest = self._target.schema, len(sql.MIGRATIONS)
        if not await self._rows(sql.HAS_HEAD, schema.encode(), b"marram_head"):
            if not await self._rows(sql.HAS_SCHEMA, schema.encode()):
                await self._rows(f'CREATE SCHEMA IF NOT EXISTS "{schema}"')
            await self._rows(sql.CREATE_HEAD)
        if not (heads := await self._rows(sql.LAYOUT)):
            epoch = 1 + int.from_bytes(posix_env().random_bytes(4), "big") % (_EPOCHS - 1)
            await self._rows(sql.INSERT_HEAD, sql.bigint(epoch))
        found: int = heads[0][0] if heads else 0
        if found > newest:
            raise UnsupportedFormat(
                f"the schema {schema} has layout {found}, and this release knows only {newest}; "
                "upgrade marram"
            )
        if found > 1 and (lack := await self._lack(sql.MAY_FLUSH)):
            raise Unsupported(
                f"the schema {schema} needs a function that this role can't call ({lack}); "
                "GRANT EXECUTE on it to the role"
            )
        if found == newest or (found and not self._target.upgrades):
            return found
        lack = _NO_LOG if self.is_distributed else await self._lack(sql.TIMELINE, sql.MAY_FLUSH)
        wanted = 1 if lack else newest
        if found == wanted:
            raise Unsupported(
                f"the schema {schema} can't be upgraded ({lack}); connect without upgrade=on"
            )
        steps = [
            (text.format(ascending=ascending), ())
            for migration in sql.MIGRATIONS[found:wanted]
            for text in migration
        ]
        await self.run([(sql.RAISE_LAYOUT, [sql.bigint(found), sql.bigint(wanted)]), *steps])
        return wanted

    async def _lack(self, *queries: str) -> str:
        """Return why these uses of PostgreSQL's own log fail, which layout 2 relies on; or ""."""
        try:
            await self.run([(text, ()) for text in queries])
        except Refused as refused:
            return str(refused)
        return ""


def rows_of(result: PGresult, make: Make = tuple) -> list[Any]:
    """Decode the rows of a result."""
    transformer = _decoder.transformer
    transformer.set_pgresult(result)
    rows = transformer.load_rows(0, result.ntuples, make)
    transformer.set_pgresult(None)
    return rows


def check_options(target: PostgresTarget) -> None:
    """Raise InvalidArgument if the URL has an option that libpq does not know."""
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    if not known.issuperset(name for name, _ in target.options):
        # Not named, because it may be the rest of a password with an "&" in it.
        raise InvalidArgument(
            "the URL has an unknown option; it takes schema, listen, upgrade, and those of libpq"
        )


def _connect(target: PostgresTarget, timeout_s: float | None) -> _Session:
    parameters: dict[str, Any] = {
        "fallback_application_name": "marram",
        _WANTED: "read-write",  # a standby lacks writes that were acknowledged
        "connect_timeout": min(ceil(timeout_s or 0), 2**31 - 1),
    }
    parameters.update(target.parameters())
    try:
        return _Session.connect(**parameters)
    except (psycopg.Error, UnicodeError) as error:
        text = f"can't connect to {target}: {_first_line(error)}"
        if any(part in str(error) for part in _NO_ROOM):
            raise Refused(TOO_MANY, text) from None
        if "is read-only" in str(error) and parameters[_WANTED] == "read-write" and _HAS_PRIMARY:
            # No host takes this role's writes. On the primary it can at least read.
            return _connect(
                replace(target, options=(*target.options, (_WANTED, "primary"))), timeout_s
            )
        is_refused = "FATAL" in text or "fe_sendauth" in text
        if is_refused and any(part in _first_line(error) for part in _REFUSED_LOGIN):
            raise ServerError(text) from None
        is_lost = isinstance(error, psycopg.OperationalError)
        raise (ConnectionLost if is_lost else InvalidArgument)(text) from None


def _refusal(result: PGresult) -> Refused:
    """Return the error of a result. Raises ConnectionLost if it leaves the outcome open."""
    fields = pq.DiagnosticField
    state, text, severity = (
        (result.error_field(field) or b"").decode(errors="replace")
        for field in (fields.SQLSTATE, fields.MESSAGE_PRIMARY, fields.SEVERITY_NONLOCALIZED)
    )
    if not state or state.startswith(_IN_DOUBT) or severity in ("FATAL", "PANIC"):
        raise ConnectionLost(f"PostgreSQL: {text or 'the connection broke'}")
    return Refused(state, text)


def _first_line(error: Exception) -> str:
    return str(error).strip().partition("\n")[0]
