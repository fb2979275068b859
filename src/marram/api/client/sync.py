"""connect(): a handle on a server, a cluster or a foreign engine, for threads.

Each wraps an asynchronous handle (blocking.py). On marram's servers, the calls on single keys take
a shorter way, without coroutines (key_calls.py).

A handle is pickled as its URL (with the password) or its connector, and its limits; never as a
socket. After fork() the child opens its own connections.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import TypeVar

from marram.api.client.aio import TIMEOUT_S, AsyncServerDB, server_timeout
from marram.api.client.blocking import BlockingDB
from marram.api.client.calls import Call
from marram.api.client.key_calls import KeyCalls
from marram.api.client.leader import LOST
from marram.api.client.remote import RemoteDB
from marram.api.client.router import Router
from marram.api.client.run_sync import block_on
from marram.api.client.schemes import FOREIGN, is_foreign
from marram.api.client.thread_transport import Pool
from marram.api.client.url import Target, parse_url
from marram.errors import InvalidArgument
from marram.foundation.arguments import NOT_GIVEN, Duration
from marram.foundation.coding.position import Position

T = TypeVar("T")


def connect(
    url: str,
    *,
    timeout: Duration | None = TIMEOUT_S,
    max_connections: int = 16,
    timeout_s: Duration | None = NOT_GIVEN,
) -> RemoteDB:
    """Connect to a server: marram://[:password@]host[:port][/keyspace].

    For a cluster, list several nodes with commas between them; the client finds the leader.
    etcd://host[:port][/prefix] gives the same methods over etcd, except those that docs/etcd.md
    lists. postgresql://user@host/database?schema=name gives them over PostgreSQL.

    timeout: how long to wait for a server that sends nothing, in seconds; None for no limit.
    max_connections: how many calls may be in flight at once; further threads wait. Each open
    snapshot or transaction has a connection in addition to these.
    timeout_s: the former name of `timeout`.

    Raises InvalidArgument, ConnectionLost if no server answers, and ServerError if the password is
    wrong.
    """
    db = handle(url, server_timeout(timeout, timeout_s), max_connections)
    try:
        db.ping()
    except BaseException:
        db.close()
        raise
    return db


def handle(to: str | Target, timeout_s: float | None = 10.0, max_connections: int = 16) -> RemoteDB:
    """Return a handle like connect(), but connect on first use. Unpickling calls this.

    to: a URL, or a Target that has a connector.
    """
    if max_connections < 1:
        raise InvalidArgument(f"max_connections must be at least 1, not {max_connections}")
    if isinstance(to, str) and is_foreign(to):
        foreign = import_module(FOREIGN).opened(to, timeout_s, max_connections)
        return ConnectedDB(foreign, max_connections)
    return server_handle(parse_url(to) if isinstance(to, str) else to, timeout_s, max_connections)


def server_handle(target: Target, timeout_s: float | None, max_connections: int) -> ServerDB:
    """Return a handle on one of marram's servers, which connects on first use."""
    router = Router(target, timeout_s, partial(Pool, size=max_connections))
    return ServerDB(AsyncServerDB(router, target.keyspace), max_connections)


class ConnectedDB(BlockingDB):
    """What connect() returns. Unpickling it connects again."""

    __slots__ = ()

    def __reduce__(self) -> tuple[Callable[..., RemoteDB], tuple[object, ...]]:
        target = self.target
        to = target if isinstance(target, Target) and target.connector is not None else target.url
        return handle, (to, self.timeout_s, self.max_connections)


class ServerDB(KeyCalls, ConnectedDB):
    """A handle on one of the sixteen keyspaces of a server or cluster."""

    __slots__ = ("_home",)
    _home: Pool

    def __init__(self, db: AsyncServerDB, max_connections: int) -> None:
        super().__init__(db, max_connections)
        assert isinstance(db._home, Pool)
        self._home = db._home

    def _send(self, call: Call[T]) -> T:
        home = self._home
        if home.shards.slots is not None or not call.commands:
            return block_on(self._db._send(call))
        try:
            return home.run_blocking(call)  # as Router.run() does, without its coroutines
        except LOST as error:
            return block_on(self._db._send_again(call, error))

    def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        if at_least is None:
            return self._send(call)
        return block_on(self._db._send_read(call, at_least))
