"""One connection to PostgreSQL: its session, and the schema's migration.

psycopg connects; statements then go through its wrapper of libpq, which never blocks. So one class
serves threads and event loops. A read takes one round trip, a pipeline with binary parameters and
results. A commit takes two: a pipeline with its parameters (rule no-data-in-sql), and a script,
which is text (rule no-lock-while-receiving).

Behind a pooler each transaction may run in another session, which other programs use too. So a
connection that is not known to have a session of its own leaves nothing there: it prepares no
statement, and makes its settings for each transaction. Every statement names the store's schema.
Each transaction also checks that the server has not become a standby.

Not here: the steps of a commit (postgres_script.py); which connection a call gets, and retries
(postgres_pool.py).
Threading: a connection is used by one thread or task at a time.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from math import ceil
from threading import local
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.pq.abc import PGresult

from marram.api.client.run_sync import Readiness, block_on
from marram.errors import (
    ConnectionLost,
    NotAStore,
    ServerError,
    Unsupported,
    UnsupportedFormat,
)
from marram.foreign import postgres_script as script
from marram.foreign import postgres_sql as sql
from marram.foreign.postgres_errors import READ_ONLY, RETRIED, Refused, first_line, refusal
from marram.foreign.postgres_sql import Statement
from marram.foreign.postgres_url import PostgresTarget
from marram.foundation.env import posix_env
from marram.foundation.env.processes import shut_down
from marram.foundation.env.tcp import abandon, delivery
from marram.foundation.knobs import knob

Make = Callable[[Any], Any]
"""Makes a row from the tuple of its columns."""
Address = tuple[object, ...]
"""A host's name, one of its IP addresses, and the port."""

DECODED_ROWS: Final = knob("foreign.postgres_connection.decoded_rows", 256)
"""How many rows of a long query are decoded at a time."""
_HAS_CHUNKS: Final = psycopg.capabilities.has_stream_chunked()  # from libpq 17 on

_SETTINGS: Final = {
    # Every statement is written to use an index. Force the planner to use it, because a cached plan
    # must still be fast after an empty table has grown.
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "max_parallel_workers_per_gather": "0",
    "jit": "off",
    # A statement timeout would abort a long reply on a slow link. See sql.TIME_LIMIT.
    "statement_timeout": "0",
    # script.sent_ahead() stores parameters as text. In the `escape` format, 205 MiB could exceed
    # PostgreSQL's limit for a value.
    "bytea_output": "hex",
    # Let warnings through, because _results() needs the one about a cancelled wait for a standby.
    "client_min_messages": "warning",
}
"""Settings for PostgreSQL, and for YugabyteDB, which has its planner."""
_SESSION_SETTINGS: Final = {
    # At a stricter level a commit would not see the commits that it has waited for.
    "default_transaction_isolation": "read committed",
    # Detect failed client machines soon, because their sessions count towards max_connections.
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "3",
}
"""Further settings for PostgreSQL and YugabyteDB, if no pooler is in between."""
_COCKROACH_SETTINGS: Final = {"enable_multiple_modifications_of_table": "on"}
"""Lets one statement put and delete in marram_keys. That is safe: no row is changed twice."""

_MISMATCH: Final = (
    "in the schema {}, marram_head does not match marram's other tables, as after TRUNCATE, a dump "
    "without data, or a restore over a newer layout. If a restore is running, wait for it. "
    "Otherwise save the rows of marram_keys if it has any, drop marram's tables, and then restore "
    "a whole dump or connect again"
)
_TABLES: Final = b"marram_head marram_keys marram_history marram_marks marram_epochs"
_READ_ONLY_SETTING: Final = b"default_transaction_read_only"
_NO_LOG: Final = "this server lacks PostgreSQL's log"
# The client waits this much longer than the server, whose timeout leaves no doubt about the
# outcome.
_GRACE_S: Final = 1.0
# How many times per timeout the client asks the kernel whether a request is still being delivered.
_LOOKS: Final = 10
_CREATE_TRIES: Final = 10
_EPOCHS: Final = 2**31

_TABLE_EXISTS: Final = "42P07"
_CREATED_MEANWHILE: Final = ("23502", "23505", "42P06", _TABLE_EXISTS, "42710", *RETRIED)
_UNKNOWN_SETTING: Final = "42704"

_PLANNED: Final = ("SELECT", "WITH", "INSERT", "UPDATE", "DELETE")  # only these are prepared
_SYNC: Final = int(pq.ExecStatus.PIPELINE_SYNC)
_FAILED: Final = int(pq.ExecStatus.FATAL_ERROR)


class _Decoder(local):
    """A Transformer for each thread: it takes longer to make one than to decode a few rows."""

    def __init__(self) -> None:
        self.transformer = Transformer()


_decoder: Final = _Decoder()


class _Commits(NamedTuple):
    """The indexes of the statements of a script that make its changes visible, and durable."""

    visible_at: int
    durable_at: int


class Lineage(NamedTuple):
    """What identifies a primary. A promoted standby has its cluster, and a higher timeline."""

    cluster: int
    timeline: str  # eight hex digits
    started: str


class Session(psycopg.Connection[Any]):
    """psycopg's connection."""

    def __del__(self, *_: Any) -> None:
        """Don't warn: after fork() the child drops its parent's connections without closing."""


class Connection:
    """A connection to the server, or to a pooler, for the store in one schema."""

    def __init__(
        self,
        session: Session,
        address: Address,
        unfit: Sequence[str],
        target: PostgresTarget,
        timeout_s: float | None,
    ) -> None:
        """Take over a session, and create or migrate the tables. This blocks.

        unfit: the states of a server that are refused, as sql.SERVER names them.
        Raises ConnectionLost, Unsupported, UnsupportedFormat and ServerError.
        """
        self._session, self.address = session, address
        # The names of the functions in PostgreSQL's source that have sent a warning.
        self._warned_in = warned_in = set[str | None]()
        session.add_notice_handler(lambda notice: warned_in.add(notice.source_function))
        self._wait_s = None if timeout_s is None else timeout_s + _GRACE_S
        self._libpq = self._session.pgconn
        # A pooler may report an outdated value at the login, so only a change counts.
        self._first_report = self._libpq.parameter_status(_READ_ONLY_SETTING)
        self._socket = Readiness(self._libpq.socket)
        self._prepared: dict[str, bytes] = {}  # the names of prepared statements, by their SQL
        self._numbers = count()
        self._target = target
        self._layout = 0
        self._begin = [script.BEGIN_READ_COMMITTED]
        self.has_session: bool = False
        """Whether the server's session is this connection's alone: no pooler is in between."""
        self.version: str = ""
        self.state: str = ""
        """The server's state at the login, as sql.SERVER names it."""
        self.is_distributed: bool = True
        """Whether this is CockroachDB or YugabyteDB: without LISTEN and advisory locks."""
        try:
            block_on(self._set_up(unfit, timeout_s))
        except BaseException as error:
            self.close()
            if isinstance(error, Refused):
                raise error.error() from None
            raise

    async def run(self, statements: Sequence[Statement], make: Make | None = None) -> list[Any]:
        """Run statements that lock no row as one transaction, and return their results.

        make: pass this if the first statement returns many rows. That statement's result is then a
            list of make(row), which is decoded while the server sends more.
        Raises Refused; or ConnectionLost, and then the transaction may have committed.
        """
        if self.has_session:
            return await self._send(statements, make)
        try:
            results = await self._send([*self._begin, *statements, script.COMMIT])
        except Refused as refused:
            if refused.state == READ_ONLY:
                raise ConnectionLost("PostgreSQL has become a standby") from None
            raise
        del results[: len(self._begin)], results[-1]
        return results if make is None else [rows_of(results[0], make), *results[1:]]

    async def write(self, statements: Sequence[Statement]) -> list[Any]:
        """Run statements that lock rows or tables, but change no key."""
        lines = [*map(script.with_numbers, [*self._begin, *statements, script.COMMIT])]
        results = await self._send_script(lines)
        return results[len(self._begin) : -1]

    async def commit(self, checks: Sequence[Statement], changes: Sequence[Statement]) -> list[Any]:
        """Run `changes` under the store's lock, and return their results once they are durable.

        checks: statements that come first, and may fail the transaction.
        Raises as run().
        """
        has_watermarks = self._layout > 1 and not self.is_distributed
        split = [script.sent_ahead(change, number) for number, change in enumerate(changes)]
        ahead = [*self._begin, *(storing for storing, (_, uses) in split if uses)]
        answers = await self._send([*ahead, (sql.IS_WEAK, ())] if has_watermarks else ahead)
        is_weak = has_watermarks and bool(answers[-1].ntuples)
        before, after = script.around_changes(
            self._target.schema, self._layout, is_distributed=self.is_distributed, is_weak=is_weak
        )
        start = len(checks) + len(before)
        stop = start + len(changes)
        lines = [*map(script.with_numbers, checks), *before, *(line for _, line in split), *after]
        commits = _Commits(stop + 1 if has_watermarks else stop, stop + after.index(("COMMIT", ())))
        results = await self._send_script(lines, commits)
        if has_watermarks and not is_weak:
            wrote, _, marked = results[stop : stop + 3]
            if wrote.ntuples and not marked.command_tuples:
                try:
                    await self.run([(sql.FLUSH, ())])
                except Refused as refused:
                    raise ConnectionLost(f"{refused}, while it waited for the disk") from None
        return results[start:stop]

    async def notifications(self, wait_s: float) -> list[bytes]:
        """Wait for notifications, and return their payloads. Raises ConnectionLost."""
        try:
            if await self._socket.wait(wait_s):
                self._libpq.consume_input()
            return [each.extra for each in iter(self._libpq.notifies, None)]
        except psycopg.OperationalError as error:
            raise ConnectionLost(f"PostgreSQL: {first_line(error)}") from None

    def lineage(self) -> Lineage | None:
        """Ask the server; this blocks. None for a standby, and for a server that does not tell."""
        with suppress(Refused):
            for row in block_on(self._rows(sql.LINEAGE)):
                return Lineage(*row)
        return None

    def has_become_read_only(self) -> bool:
        """Return whether the server has reported that since the login, as it does from 14 on."""
        reported = self._libpq.parameter_status(_READ_ONLY_SETTING)
        return (self._first_report, reported) == (b"off", b"on") and self.state == "read-write"

    def is_stale(self) -> bool:
        """Return whether the server has sent something unasked, as it does when it hangs up."""
        return self._socket.is_readable()

    def hang_up(self) -> None:
        """Make a call that is waiting on this connection raise ConnectionLost.

        Any thread may call this, but only before close().
        """
        with suppress(psycopg.OperationalError, OSError):  # it is broken already
            shut_down(self._libpq.socket)

    def close(self) -> None:
        """Close the connection, and discard the unsent part of a request; idempotent."""
        if self._libpq.transaction_status == pq.TransactionStatus.ACTIVE:
            with suppress(OSError), self._borrowed_socket() as sock:
                abandon(sock)
        self._session.close()

    @contextmanager
    def _borrowed_socket(self) -> Iterator[socket.socket]:
        sock = socket.socket(fileno=self._libpq.socket)
        try:
            yield sock
        finally:
            sock.detach()

    async def _send(
        self,
        statements: Sequence[Statement],
        make: Make | None = None,
        to_prepare: Sequence[str] = (),
    ) -> list[Any]:
        """Send a pipeline, and return its results. New statements are prepared at its end."""
        libpq = self._libpq
        new = self._unprepared([*to_prepare, *(text for text, _ in statements)])
        names = {text: b"marram%d" % next(self._numbers) for text in new}

        def send() -> None:
            libpq.enter_pipeline_mode()
            for text, values in statements:
                binary = [1] * len(values)
                if name := self._prepared.get(text):
                    libpq.send_query_prepared(name, values, binary, 1)
                else:
                    libpq.send_query_params(self._text(text), values, None, binary, 1)
            for text, name in names.items():
                libpq.send_prepare(name, self._text(text))
            if make is not None and _HAS_CHUNKS:
                libpq.set_chunked_rows_mode(DECODED_ROWS)
            libpq.pipeline_sync()

        results = await self._round_trip(send, make)
        self._prepared |= names
        return results[: len(statements)]

    async def _send_script(
        self, statements: Sequence[script.Line], commits: _Commits | None = None
    ) -> list[Any]:
        """Send statements as one message, and return their results.

        commits: if a statement between these two fails, the outcome is unknown. If a later one
            fails, its result is left out.
        """
        if new := self._unprepared([text for text, _ in statements]):
            await self._send((), to_prepare=new)
        message = b";".join(
            script.executing(name, arguments)
            if (name := self._prepared.get(text))
            else script.filled_in(self._text(text), arguments)
            for text, arguments in statements
        )

        def send() -> None:
            self._libpq.exit_pipeline_mode()
            self._libpq.send_query(message)

        return await self._round_trip(send, None, commits)

    def _unprepared(self, texts: list[str]) -> list[str]:
        """Return those of these statements that are yet to be prepared."""
        if not self.has_session:
            return []
        return [text for text in texts if text not in self._prepared and text.startswith(_PLANNED)]

    async def _round_trip(
        self, send: Callable[[], None], make: Make | None, commits: _Commits | None = None
    ) -> list[Any]:
        """Call send(), and return the results. After Refused no transaction is open."""
        try:
            send()
            return await self._results(make, commits)
        except Refused:
            if self._libpq.transaction_status != pq.TransactionStatus.IDLE:
                await self._send([("ROLLBACK", ())])
            raise
        except psycopg.OperationalError as error:
            raise ConnectionLost(f"PostgreSQL: {first_line(error)}") from None

    def _text(self, text: str) -> bytes:
        return script.text_for(text, self._target.schema, self._layout)

    async def _results(self, make: Make | None, commits: _Commits | None) -> list[Any]:
        libpq = self._libpq
        results: list[Any] = [] if make is None else [[]]
        while libpq.flush():
            await self._receive(writes=True)
        failure = None
        while True:
            while libpq.is_busy():
                await self._receive()
            result = libpq.get_result()
            if result is None:  # the end of a script, or of one statement of a pipeline
                make = None
                if libpq.status:
                    raise ConnectionLost("PostgreSQL closed the connection")
                if not libpq.pipeline_status:
                    break
            elif (status := result.status) == _SYNC:
                break
            elif status == _FAILED:
                if commits and commits.durable_at < len(results):
                    # Only NOTIFY has failed, as it does if its queue is full. Feeds also poll.
                    continue
                failure = failure or refusal(result)
                if commits and commits.visible_at < len(results):
                    raise ConnectionLost(f"{failure}, while it waited for the disk")
            elif failure is not None:
                continue  # the server has skipped the statement
            elif make is None:
                results.append(result)
            else:
                results[0] += rows_of(result, make)
        # If the wait for a synchronous standby is cancelled, the server warns but reports success.
        if "SyncRepWaitForLSN" in self._warned_in:
            raise ConnectionLost("PostgreSQL: the wait for the synchronous standby was cancelled")
        if failure is not None:
            raise failure
        return results

    async def _receive(self, *, writes: bool = False) -> None:
        """Wait for input, or with `writes` also for room to send. Raises ConnectionLost."""
        silent = 0
        while not await self._socket.wait(self._wait_s and self._wait_s / _LOOKS, writes=writes):
            with self._borrowed_socket() as sock:
                silent = 0 if delivery(sock).is_flowing else silent + 1
            if silent == _LOOKS:
                raise ConnectionLost(f"PostgreSQL has not answered for {self._wait_s:g} s")
        self._libpq.consume_input()

    async def _rows(self, text: str, *parameters: bytes) -> list[Any]:
        return rows_of((await self.run([(text, parameters)]))[0])

    async def _set_up(self, unfit: Sequence[str], timeout_s: float | None) -> None:
        schema = self._target.schema
        asked = [(sql.SERVER, ()), (sql.SESSION, [schema.encode(), b"marram_head", _TABLES])]
        (server,), ((pid, has_head, may_flush, has_policy),) = map(rows_of, await self.run(asked))
        self.version, self.state = server
        if self.state in unfit:
            raise ConnectionLost(f"the server is in {self.state} mode")
        # A pooler answers the login itself, with a process id that it has made up.
        has_session = pid == self._libpq.backend_pid
        is_yugabyte, is_cockroach = "-YB-" in self.version, "CockroachDB" in self.version
        self.is_distributed = is_yugabyte or is_cockroach
        timeout_ms = min(ceil(1000 * (timeout_s or 0)), 2**31 - 1)
        settings = {"search_path": f'"{schema}"', "lock_timeout": str(timeout_ms)}
        settings |= _COCKROACH_SETTINGS if is_cockroach else _SETTINGS
        settings |= _SESSION_SETTINGS if has_session and not is_cockroach else {}
        # Row security without a policy hides every key. With this setting it raises an error.
        settings |= {} if has_policy else {"row_security": "off"}
        self._begin.append(script.setting(settings, is_local=not has_session))
        for left in reversed(range(_CREATE_TRIES)):
            try:
                self._layout = await self._migrate(
                    " ASC" if is_yugabyte else "", has_head, may_flush, self.state == "read-write"
                )
                break
            except Refused as refused:
                if refused.state == _UNKNOWN_SETTING:
                    raise Unsupported(f"{refused}; marram needs PostgreSQL 12 or newer") from None
                if not left and refused.state == _TABLE_EXISTS:
                    raise ServerError(_MISMATCH.format(schema)) from None
                # Retry, because IF NOT EXISTS fails if another session is creating the same object.
                if not left or refused.state not in _CREATED_MEANWHILE:
                    raise
        if has_session:
            self.has_session, self._begin = True, [script.BEGIN]
        elif unfit and not self.is_distributed:
            self._begin.append((sql.REFUSE_STANDBY, ()))

    async def _migrate(
        self, ascending: str, has_head: bool, may_flush: bool, may_write: bool
    ) -> int:
        """Create the tables, or upgrade them if the URL says so, and return their layout.

        Otherwise this only reads.
        """
        schema, newest = self._target.schema, len(sql.MIGRATIONS)
        if not has_head:
            if not self._target.creates:
                raise NotAStore(f"the schema {schema} holds no store; check `schema=` in the URL")
            has_schema = await self._rows(sql.HAS_SCHEMA, schema.encode())
            if may_write:
                # If the store can't have its layout, refuse before anything is created.
                await self._wanted_layout(0)
            if not has_schema:
                await self.write([(f'CREATE SCHEMA IF NOT EXISTS "{schema}"', ())])
            await self.write([(sql.CREATE_HEAD, ())])
        heads = await self._rows(sql.LAYOUT)
        found: int = heads[0][0] if heads else 0
        if found > newest:
            raise UnsupportedFormat(
                f"the schema {schema} has layout {found}, and this release knows only {newest}; "
                "upgrade marram"
            )
        if found > 1 and not may_flush and (lack := await self._lack(sql.MAY_FLUSH)):
            raise Unsupported(
                f"the schema {schema} needs a function that this role can't call ({lack}); "
                "GRANT EXECUTE on it to the role"
            )
        if found == newest or (found and not self._target.upgrades):
            return found
        wanted = await self._wanted_layout(found)
        steps = [
            (text.format(ascending=ascending), ())
            for migration in sql.MIGRATIONS[found:wanted]
            for text in migration
        ]
        # The head's row commits with the tables. Left alone, it would break a restore in progress.
        epoch = 1 + int.from_bytes(posix_env().random_bytes(4), "big") % (_EPOCHS - 1)
        head = [] if heads else [(sql.INSERT_HEAD, [sql.bigint(epoch)])]
        await self.write([*head, (sql.RAISE_LAYOUT, [*map(sql.bigint, (found, wanted))]), *steps])
        return wanted

    async def _wanted_layout(self, found: int) -> int:
        """Return the layout to create, or to upgrade `found` to. Raises Unsupported."""
        if self._target.wants_layout_1:
            return 1
        lack = _NO_LOG if self.is_distributed else await self._lack(sql.TIMELINE, sql.MAY_FLUSH)
        schema = self._target.schema
        if lack and found:
            raise Unsupported(
                f"the schema {schema} can't be upgraded ({lack}); connect without upgrade=on"
            )
        if lack:
            raise Unsupported(
                f"no store was created in the schema {schema}, because this role can't use the "
                f"server's log ({lack}). Grant it that function, or add layout=1 to the URL for a "
                "store that does not notice when a failover loses commits (docs/postgres.md)"
            )
        return len(sql.MIGRATIONS)

    async def _lack(self, *queries: str) -> str:
        """Try queries that use PostgreSQL's WAL, as layout 2 does. Return the error, or ""."""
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
