"""The pool of connections that threads share: a Link for them.

Owns which connection a call has, and that none is lost; not what is asked, nor which group is
(links.py). Its coroutines never wait for a loop: block_on() runs them (waiting.py).

N3  no connection is shared by a parent and a forked child: the child closes its copies and makes
    its own.
V1  a snapshot that is dropped without being closed costs its connection, never the server's memory.

Threading: a pool by any thread; what it lends by one at a time.
"""

from __future__ import annotations

import os
import select
import weakref
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

from marram.api.client import calls
from marram.api.client.calls import Call, Opened
from marram.api.client.connection import Connection, Unsent, connect_to_leader
from marram.api.client.near_cache import NearCache
from marram.api.client.route import LOST, ClusterView, Route
from marram.api.client.router import answer_of, in_doubt, request_of
from marram.api.client.shards import Shards, with_slots
from marram.api.client.url import Target
from marram.errors import Closed, Conflict, ConnectionLost, Forked, InvalidArgument
from marram.foundation.coding.slots import Slots

T = TypeVar("T")


class _Permit:
    """The right to use a connection. Whoever loses it, by an exception too, has given it back."""

    __slots__ = ("_forks", "_pool")

    def __init__(self, pool: weakref.ref[Pool], forks: int) -> None:
        self._pool = pool
        self._forks = forks

    def __del__(self) -> None:
        pool = self._pool()
        if pool is not None and pool.forks == self._forks:  # else it was the parent's
            pool.free(_Permit(self._pool, self._forks))


class Pool:
    """The connections to one server, at most `size` in use at once.

    groups: hear what each new server says of them.

    Threads that wait get one in turn: the thread that gives one back asks again before any other
    has woken up, and would have it for ever.

    Signal handlers may raise in the middle of any method here. So each step is one call of C, and
    what was taken and never given back is given back when nobody refers to it any more.
    """

    def __init__(
        self, shards: Shards, route: Route, keyspace: int, timeout_s: float | None, size: int
    ) -> None:
        """Connects when first asked to."""
        self.shards = shards
        self.route = route
        self.keyspace = keyspace
        self.timeout_s = timeout_s
        self.size = size
        self.forks: int = 0
        self._idle: list[Connection] = []  # the last used is the next used
        self.closed: bool = False
        self.near: NearCache | None = None
        self._set_up()
        _pools.add(self)

    @property
    def target(self) -> Target:
        """Whom a new connection goes to."""
        return replace(self.route.target, keyspace=self.keyspace)

    def _set_up(self) -> None:
        """Have `size` free seats, and nobody's lone connections."""
        self.permits: SimpleQueue[_Permit] = SimpleQueue()
        self.waiting: deque[SimpleQueue[_Permit]] = deque()
        """Who waits for a seat in turn, the longest first, each with a queue of its own."""
        pool = weakref.ref(self)
        for _ in range(self.size):
            self.permits.put(_Permit(pool, self.forks))
        self.dedicated_connections: set[Connection] = set()

    def take(self, *, writes: bool, fresh: bool) -> tuple[Connection, bool]:
        """A connection for one call, and whether it was used before. give() or drop() it.

        writes: what is sent must not get lost, as far as anyone can know before; fresh: a new one.
        Raises ConnectionLost: no server, or all are in use for longer than the time limit; Closed.
        """
        try:
            permit = self.permits.get_nowait()
        except Empty:
            permit = self._wait()
        try:
            if self.closed:  # which has woken whoever waited
                self.check()
            # A Unix socket tells when it is written to (Unsent): that saves a look before.
            idle = None if fresh else self._pop(quiet=writes and self.route.target.way is None)
            if idle is not None:
                idle.permit = permit
                return idle, True
            target = self.target
            made = self._met(Connection(target, self.timeout_s, self.forks))
            made.permit = permit
        except BaseException:
            del permit  # which whoever keeps the error would keep, too
            raise
        return made, False

    def give(self, connection: Connection) -> None:
        """Take back a connection that is in order."""
        permit, connection.permit = connection.permit, None
        self.adopt(connection)
        self.free(permit)

    def free(self, permit: Any) -> None:
        """Somebody else may have the seat: who waits in turn, before anybody who comes now."""
        self.permits.put(permit)
        if self.waiting:
            self._hand_out()

    def drop(self, connection: Connection) -> None:
        """Take back a connection that is not in order."""
        connection.close()
        connection.permit = None

    def lend(self) -> tuple[Connection, bool]:
        """A connection for as long as its owner likes, and whether it was used before.

        It does not count as in use. The owner closes it, or gives it to adopt(). Raises
        ConnectionLost, Closed.
        """
        self.check()
        idle = self._pop(quiet=True)
        if idle is not None:
            return idle, True
        made = connect_to_leader(self.route, self.keyspace, self.timeout_s, self.forks)
        return self._met(made), False

    def adopt(self, connection: Connection) -> None:
        """Keep a connection that is in order for the next call, unless there are enough."""
        if not self.closed and len(self._idle) < self.size:
            self._idle.append(connection)
        else:
            connection.close()
        if self.closed:  # meanwhile, maybe
            self._close_idle()

    def check_owner(self, connection: Connection) -> None:
        """Raises Forked: the connection belongs to the parent process; Closed."""
        if connection.forks != self.forks:
            raise Forked("this belongs to the parent process; begin anew in this one")
        self.check()

    def after_fork(self) -> None:
        """In a forked child: nothing of the parent's is used again (N3)."""
        self.forks += 1
        self.near = None
        self._set_up()
        self._close_idle()

    # -- links.Transport --

    def check(self) -> None:
        """As links.Transport says."""
        if self.closed:
            raise Closed("the connection was closed")

    def run_blocking(self, call: Call[T], *, fresh: bool = False) -> T:
        """run(), for a thread. fresh: on a new connection."""
        # HOT: no coroutine, and few functions: between two calls the processor has forgotten them.
        connection, was_used = self.take(writes=call.writes, fresh=fresh)
        try:
            replies = connection.exchange(
                request_of(call), len(call.commands), patient=call.patient
            )
        except ConnectionLost as error:
            self.drop(connection)
            if call.writes and not isinstance(error, Unsent):
                self.route.leave(connection.address, error)
                raise in_doubt(error) from error
            if not was_used or isinstance(error.__cause__, TimeoutError):
                raise
        except BaseException:
            self.drop(connection)
            raise
        else:
            self.give(connection)
            return answer_of(call, replies)
        return self.run_blocking(call, fresh=True)

    async def run(self, call: Call[T]) -> T:
        """As links.Transport says."""
        return self.run_blocking(call)

    async def run_alone(self, call: Call[T]) -> T:
        """As links.Transport says: each call has its connection in any case."""
        return await self.run(call)

    async def open_snapshot(self) -> PoolSnapshot:
        """As links.Transport says."""
        while True:
            snapshot = PoolSnapshot(self)
            try:
                await snapshot.open()
            except ConnectionLost as error:
                if not snapshot.was_used or isinstance(error.__cause__, TimeoutError):
                    raise
            else:
                return snapshot

    async def dedicated(self) -> DedicatedSocket:
        """As links.Transport says."""
        self.check()
        made = Connection(self.target, self.timeout_s, self.forks)
        self.shards.learn(made.view, self.route)
        dedicated = DedicatedSocket(self, made)
        self.check()  # close() may have come before it could see this one
        return dedicated

    async def wait_for_replies(
        self, connections: Sequence[DedicatedSocket]
    ) -> Sequence[DedicatedSocket]:
        """As links.Transport says; one that is silent for too long is among them, and says so."""
        poll, found = select.poll(), {}
        for each in connections:
            found[each.connection.fileno()] = each
            poll.register(each.connection, select.POLLIN)
        ready = poll.poll(None if self.timeout_s is None else self.timeout_s * 1000)
        return [found[fileno] for fileno, _ in ready] or connections[:1]

    async def discover(self, target: Target) -> None:
        """As links.Transport says."""
        connection = Connection(target, self.timeout_s, leads=False)
        connection.close()
        self.shards.learn(connection.view)

    async def close(self) -> None:
        """Close the idle ones now, the others when they come back; idempotent.

        Whoever waits for one is woken, and passes that on. So is who waits on one of each().
        """
        self.closed = True
        self.near = None
        self._close_idle()
        for connection in list(self.dedicated_connections):
            connection.hang_up()
        self.free(_Permit(weakref.ref(self), self.forks))

    # -- private -----------------------------------------------------------------------------------

    def _met(self, made: Connection) -> Connection:
        """A new connection, once what its server says is known here."""
        self.shards.learn(made.view, self.route)
        way = self.route.target.way
        if way is not None:
            self.near = way.near(self.near)
            made.versions = self._versions()
        return made

    def _versions(self) -> tuple[int, int] | None:
        """Which file of counters says that the values in `near` are current
        (foundation/env/key_versions.py).
        """
        near = self.near
        return None if near is None else near.versions.identity

    def _wait(self) -> _Permit:
        """A seat, in turn. Raises ConnectionLost: all are in use for longer than the time limit."""
        own: SimpleQueue[_Permit] = SimpleQueue()
        self.waiting.append(own)
        try:
            self._hand_out()
            return own.get(timeout=self.timeout_s)
        except BaseException as error:
            with suppress(ValueError):
                self.waiting.remove(own)
            del own  # a seat that it was given is free with it
            if isinstance(error, Empty):
                raise ConnectionLost(f"all {self.size} connections are in use") from None
            raise

    def _hand_out(self) -> None:
        """Give free seats to those who wait: after a seat came, and after somebody did."""
        while self.waiting:
            try:
                permit = self.permits.get_nowait()
            except Empty:
                return
            try:
                self.waiting.popleft().put(permit)
            except IndexError:  # another thread was quicker
                self.permits.put(permit)

    def _close_idle(self) -> None:
        while (connection := self._pop()) is not None:
            connection.close()

    def _pop(self, *, quiet: bool = False) -> Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            is_there = connection.address == self.route.target.address
            # Else it leads to the owner of a directory that was replaced: what that one answers
            # must not be remembered as the new owner's.
            is_there = is_there and connection.versions == self._versions()
            if is_there and (not quiet or connection.quiet):
                return connection
            connection.close()


class DedicatedSocket:
    """A connection that is asked now and read later: links.DedicatedConnection."""

    __slots__ = ("_call", "_pool", "connection")

    def __init__(self, pool: Pool, connection: Connection) -> None:
        self._pool = pool
        self.connection: Connection = connection
        self._call: Call[Any] = calls.ping()
        pool.dedicated_connections.add(connection)

    def send(self, call: Call[Any]) -> None:
        """As links.DedicatedConnection says; Forked: it belongs to the parent process."""
        self._pool.check_owner(self.connection)
        self._call = call
        self.connection.send(request_of(call))

    async def receive(self) -> Any:
        """As links.DedicatedConnection says."""
        call = self._call
        return answer_of(call, self.connection.exchange(b"", len(call.commands)))

    def hang_up(self) -> None:
        """As links.DedicatedConnection says."""
        self.connection.hang_up()

    def close(self) -> None:
        """As links.DedicatedConnection says."""
        self._pool.dedicated_connections.discard(self.connection)
        self.connection.close()

    def __del__(self) -> None:
        self.close()


class LeasedConnection:
    """A connection for one caller; it is closed with this, unless it was given back."""

    __slots__ = ("_connection", "_pool", "view", "was_used")

    def __init__(self, pool: Pool) -> None:
        """Raises ConnectionLost, Closed."""
        self._pool = pool
        self._connection: Connection | None = None
        self._connection, self.was_used = pool.lend()
        self.view: ClusterView | None = self._connection.view

    async def run(self, call: Call[T]) -> T:
        """As links.SnapshotConnection says; Forked: it belongs to the parent process."""
        connection = self.check()
        if not call.commands:
            return call.read([])
        self._pool.check_owner(connection)
        try:
            replies = connection.exchange(request_of(call), len(call.commands))
        except ConnectionLost as error:
            self._connection = None
            if call.writes:
                raise in_doubt(error) from error
            raise
        except BaseException:
            self._connection = None
            raise
        return answer_of(call, replies)

    def check(self) -> Connection:
        """The connection. Raises InvalidArgument: there is none any more."""
        if self._connection is None:
            raise InvalidArgument("the snapshot is closed")
        return self._connection

    def __del__(self) -> None:
        # No round trip in the middle of who knows what: the server forgets it with the connection.
        connection = getattr(self, "_connection", None)
        if connection is not None:
            connection.close()


class PoolSnapshot(LeasedConnection):
    """A snapshot of a group's keys, on a connection of its own: links.SnapshotConnection."""

    __slots__ = ("opened", "slots")

    opened: Opened
    slots: Slots

    async def open(self) -> None:
        """Have the server make it."""
        call = with_slots(calls.open_snapshot(), is_clustered=self.view is not None)
        self.opened, self.slots = await self.run(call)

    async def end(self, call: Call[None]) -> None:
        """As links.SnapshotConnection says; refused, the snapshot stays."""
        try:
            await self.run(call)
        except Conflict:
            self._give_back()
            raise
        self._give_back()

    async def close(self) -> None:
        """As links.SnapshotConnection says."""
        connection = self._connection
        if connection is None:
            return
        try:
            await self.run(calls.close_snapshot(self.opened))
        except (*LOST, Closed):
            connection.close()  # the server forgets the snapshot with the connection
            self._connection = None
        else:
            self._give_back()

    def _give_back(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            self._pool.adopt(connection)


_pools: weakref.WeakSet[Pool] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    for pool in list(_pools):
        pool.after_fork()


os.register_at_fork(after_in_child=_after_fork_in_child)
