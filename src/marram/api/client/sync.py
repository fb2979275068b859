"""connect(): a handle on a server, a cluster or a foreign store, for threads.

Each of these handles wraps an asynchronous one (blocking.py). On marram's servers, the calls on
single keys take a faster path, without coroutines (pooled.py).

A pickled handle holds its URL (with the password) or its connector, and its limits, but no socket.
After fork() the child opens its own connections.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module

from marram.api.client.aio import TIMEOUT_S, server_timeout
from marram.api.client.blocking import BlockingDB
from marram.api.client.pooled import PooledDB
from marram.api.client.remote import RemoteDB
from marram.api.client.schemes import FOREIGN, is_foreign
from marram.api.client.url import Target, parse_url
from marram.errors import InvalidArgument
from marram.foundation.arguments import Duration


def connect(
    url: str, *, timeout: Duration | None = TIMEOUT_S, max_connections: int = 16
) -> RemoteDB:
    """Connect to the server at `url`: marram://[:password@]host[:port][/keyspace].

        with marram.connect("marram://localhost:7379") as db:
            db.put(b"greeting", b"hello")
            print(db.get(b"greeting"))  # b'hello'

    For a cluster, list several nodes with commas between them; the client finds the leader.
    etcd://host[:port][/prefix] gives the same methods over etcd, except those that docs/etcd.md
    lists. postgresql://user@host/database?schema=name gives them over PostgreSQL.

    timeout: how long to wait for a server that sends nothing, in seconds; None for no limit.
    max_connections: how many calls may be in flight at once; further threads wait. Each open
    snapshot or transaction has a connection in addition to these.

    Raises InvalidArgument, ConnectionLost if no server answers, and ServerError if the password is
    wrong.
    """
    db = handle(url, server_timeout(timeout), max_connections)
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
    return ServerDB.at(parse_url(to) if isinstance(to, str) else to, timeout_s, max_connections)


class ConnectedDB(BlockingDB):
    """What connect() returns. Unpickling it connects again."""

    __slots__ = ()

    def __reduce__(self) -> tuple[Callable[..., RemoteDB], tuple[object, ...]]:
        target = self.target
        to = target if isinstance(target, Target) and target.connector is not None else target.url
        return handle, (to, self.timeout_s, self.max_connections)


class ServerDB(PooledDB, ConnectedDB):
    """What connect() returns for marram's servers."""

    __slots__ = ()
