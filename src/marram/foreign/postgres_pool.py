"""The connections of a PostgreSQL driver, and the rules for sending a transaction again.

* A transaction that the server rolled back for a serialization failure or a deadlock is sent again
  until the handle's timeout has passed.
* If a login fails while other calls have connections or are opening some, the server may allow no
  more. So for _LOWERED_S, calls wait for the connections that the pool has. If the server is down
  instead, the last call fails alone, and the others after it.
* While the server is unreachable, a call that was queued for longer than the timeout is not sent.
* If a connection breaks, a read is sent once more. A write is not (rule write-sent-once).
* A server that has become read-only may have been replaced, so its read is sent once more too.
* A connection whose call was cancelled or timed out is closed, because its results are still due.
* A read at a position that a standby has not reached yet waits for it, up to the handle's timeout.

Threading: any thread, any event loop. After fork() the child opens its own connections.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401 - the thread that connects resolves names with it
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from threading import Lock
from typing import Any, Final

from psycopg.pq.abc import PGresult

from marram.api.client.run_sync import Timeouts, pause, until
from marram.api.recipes.coroutines import backoff, countdown
from marram.api.recipes.passing import Busy
from marram.errors import Closed, ConnectionLost, OutcomeUnknown
from marram.foreign.postgres_connection import Connection, Make, rows_of
from marram.foreign.postgres_errors import DENIED, READ_ONLY, TOO_MANY, PositionLost, Refused
from marram.foreign.postgres_hosts import Hosts, LoginFailed
from marram.foreign.postgres_sql import HAS, Statement, check
from marram.foreign.postgres_url import PostgresTarget
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.forks import notice_fork, reset_in_child

_Work = Callable[[Connection], Awaitable[list[Any]]]

# After a failed login, the limit of connections is lowered for this long. A busy pool is never
# idle, so without this time limit a server's restart would throttle it for good.
_LOWERED_S: Final = 5
# A handle without a timeout waits this long for a standby. The position may be of another store.
_CATCH_UP_S: Final = 10


class Pool:
    """At most target.max_connections connections; further calls wait for one."""

    def __init__(self, target: PostgresTarget, timeout_s: float | None) -> None:
        self.hosts = Hosts(target, timeout_s)
        self.target: PostgresTarget = target
        self.is_closed: bool = False
        self.version: str = ""
        """The server's version(), once a connection has been opened."""
        self.is_distributed: bool = True
        self.has_sessions: bool = False
        """This and is_distributed are copied from the most recently opened Connection."""
        self.timeout_s = timeout_s
        self._is_away = False  # whether the last call has lost its connection, or got none
        self._granted: set[bool] = set()  # has False once a read has succeeded, True for a commit
        self._start_empty()
        reset_in_child(self, Pool._start_empty)

    def _start_empty(self) -> None:
        """Forget all connections. psycopg does not close those of another process."""
        self._lock = Lock()
        self._idle: list[Connection] = []  # guarded by _lock
        self._calls = 0  # the calls that may use a connection now; guarded by _lock
        self._places = self.target.max_connections  # the limit of _calls; guarded by _lock
        self._lowered_for = countdown(0)  # until _places is restored; guarded by _lock
        self._waiting: deque[Future[None]] = deque()  # guarded by _lock

    async def run(self, *statements: Statement, make: Make | None = None) -> list[Any]:
        """Connection.run(), for statements that do no harm if they run twice."""
        return await self._retried(lambda used: used.run(statements, make), writes=False)

    async def run_at(
        self, position: Position, *statements: Statement, make: Make | None = None
    ) -> list[Any]:
        """As run(), and then check that the store has `position`. Raises PositionLost.

        A standby may reach the position only between the statements and the check.
        """
        while True:
            try:
                return (await self.run(*statements, check(position), make=make))[:-1]
            except PositionLost:
                if not await self.has(position):
                    raise

    async def has(self, position: Position) -> bool:
        """Return whether the store has a position. Raises PositionLost if a standby lags."""
        time_left, pause_s = countdown(self.timeout_s or _CATCH_UP_S), backoff(0.01, 0.2)
        while True:
            (result,) = await self.run((HAS, check(position)[1]))
            ((is_known, is_behind),) = rows_of(result)
            if not is_behind:
                return bool(is_known)
            if time_left() <= 0:
                raise PositionLost(
                    f"the standby has not reached position {position} in time; try again later, "
                    "or start again from a new snapshot"
                )
            await pause(pause_s())

    async def write(self, *statements: Statement) -> None:
        """Connection.write(), for statements that do no harm if they run twice."""
        await self._retried(lambda used: used.write(statements), writes=False)

    async def commit(
        self, checks: Sequence[Statement], changes: Sequence[Statement]
    ) -> list[PGresult]:
        """Connection.commit(). Raises OutcomeUnknown, too."""
        return await self._retried(lambda used: used.commit(checks, changes), writes=True)

    def connect(self) -> Connection:
        """Open a connection that the caller owns. This blocks."""
        connection = self.hosts.log_in()
        self.version, self.is_distributed = connection.version, connection.is_distributed
        self.has_sessions = connection.has_session
        return connection

    def check_open(self) -> None:
        """Raise Closed if the pool is closed. After a fork, drop the parent's connections."""
        if self.is_closed:
            raise Closed("the handle was closed")
        notice_fork()

    def check_wait(self, left_s: float) -> None:
        """Raise ConnectionLost if a queued call has timed out while the server is unreachable."""
        if self._is_away and left_s <= 0:
            raise ConnectionLost("PostgreSQL has not answered earlier calls; this one was not sent")

    def close(self) -> None:
        """Close the idle connections now, and the others when their calls end; idempotent."""
        if not self.is_closed:
            self.check_open()
            self.is_closed = True
            self._close_idle()

    async def _retried(self, work: _Work, *, writes: bool) -> list[Any]:
        retries = None
        while True:
            try:
                return await self._run_once(work, writes)
            except Refused as refused:
                # A restore adds the grants last (rule restore-is-an-outage).
                if refused.state == DENIED and writes in self._granted:
                    raise Busy(f"{refused.error()}. If a restore is running, wait") from None
                if not refused.is_transient:
                    raise refused.error() from None
                retries = retries or (Timeouts(self.timeout_s), backoff(0.002, 0.2))
                timeouts, pause_s = retries
                timeouts.lost(refused.error())
            await pause(pause_s())

    async def _run_once(self, work: _Work, writes: bool) -> list[Any]:
        self.check_open()
        with self._lock:
            if self._places < self.target.max_connections and self._lowered_for() <= 0:
                self._places = self.target.max_connections
            turn: Future[None] | None = None
            if self._calls < self._places:
                self._calls += 1
            else:
                self._waiting.append(turn := Future())
        connection = None
        try:
            if turn is not None:
                time_left = countdown(self.timeout_s)
                await until(turn)
                self.check_open()
                self.check_wait(time_left())
            while True:
                taken = self._take_idle(writes)
                used = taken or await self._open()
                try:
                    results = await work(used)
                    if not writes and used.has_become_read_only():
                        raise ConnectionLost("PostgreSQL has become read-only")
                    connection, self._is_away = used, False
                    self._granted.add(writes)
                    return results
                except Refused as refused:
                    # After a failover the old primary may be a standby; look for the new one.
                    if refused.state == READ_ONLY:
                        self._close_idle()
                    # Only a new connection notices a new policy for row security.
                    elif refused.state != DENIED:
                        connection = used
                    raise
                except ConnectionLost as error:
                    # The idle connections lead to the same server, so don't trust them either.
                    self._close_idle()
                    self.hosts.try_last(used.address)
                    if writes:
                        raise OutcomeUnknown(
                            f"{error}; the write may or may not have happened"
                        ) from None
                    if taken is None:
                        raise
                finally:
                    if connection is None:
                        used.close()
        except (ConnectionLost, OutcomeUnknown):
            self._is_away = True
            raise
        finally:
            self._leave(connection, turn)

    def _take_idle(self, writes: bool) -> Connection | None:
        while True:
            with self._lock:
                if not self._idle:
                    return None
                connection = self._idle.pop()
            # Only a write checks the connection first, because a failed read can be retried.
            if not (writes and connection.is_stale()):
                return connection
            connection.close()

    async def _open(self) -> Connection:
        """Connect on a thread, because resolving a name blocks."""
        opened: Future[Connection] = Future()

        def work() -> None:
            try:
                opened.set_result(self.connect())
            except Exception as error:
                opened.set_exception(error)

        def discard(_: object) -> None:
            if opened.exception() is None:
                opened.result().close()

        posix_env().start("marram-connect", work)
        try:
            return await until(opened)
        except Refused as refused:
            if refused.state == TOO_MANY:
                self._lower_limit()
            raise
        except LoginFailed as error:
            if self._is_away or not self._lower_limit():
                raise
            raise Refused(TOO_MANY, str(error)) from None
        except BaseException:
            opened.add_done_callback(discard)
            raise

    def _lower_limit(self) -> bool:
        """Give up one call's place for a while; return whether the call can share another."""
        with self._lock:
            self._places = max(1, self._calls - 1)
            self._lowered_for = countdown(_LOWERED_S)
            return self._calls > 1 or bool(self._idle)

    def _leave(self, connection: Connection | None, turn: Future[None] | None) -> None:
        """End a call: return its connection to the pool, and let the first waiting call proceed."""
        with self._lock:
            if connection is not None:
                self._idle.append(connection)
            # A call that was cancelled while it waited was never counted in `_calls`.
            if turn is not None and not turn.done():
                self._waiting.remove(turn)
            elif self._waiting and self._calls <= self._places:
                self._waiting.popleft().set_result(None)
            else:
                self._calls -= 1
                if not self._calls:
                    self._places = self.target.max_connections
        if self.is_closed:
            self._close_idle()

    def _close_idle(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()
