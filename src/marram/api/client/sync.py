"""connect(): the methods of aio.py for threads, with the protocols of the embedded DB.

Owns how a thread runs a call, and the few methods that threads have in another way. All others are
those of the asynchronous class: blocking.py, which is made from it. So a RemoteDB is a server's
store, that of several groups, or what etcd keeps.

R3  a handle pickles to its URL (password included), or its way, and limits, never to a socket;
    after fork() the child makes connections of its own.

Keys past their deadline count in len() until the server has removed them, as in Redis.

Threading: any.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar

from marram.api.client.aio import AsyncRemoteDB
from marram.api.client.blocking import RemoteMethods, RemoteTransaction
from marram.api.client.calls import Call
from marram.api.client.elements import in_one_step
from marram.api.client.foreign import is_foreign
from marram.api.client.pool import Pool
from marram.api.client.route import LOST
from marram.api.client.router import Router
from marram.api.client.url import Target, parse_url
from marram.api.client.waiting import block_on
from marram.api.client.watch import BlockingSource
from marram.api.handles.element_methods import Run
from marram.api.handles.elements import Elements
from marram.api.handles.mapping import WholeStore
from marram.api.handles.watch import Watch
from marram.api.recipes.blocking import Recipes
from marram.errors import InvalidArgument, Unsupported
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply

if TYPE_CHECKING:
    from marram.api.client.foreign.aio import AsyncForeignDB

T = TypeVar("T")


def connect(url: str, *, timeout_s: float | None = 10.0, max_connections: int = 16) -> RemoteDB:
    """Connect to a server: marram://[:password@]host[:port][/keyspace].

    More addresses, with commas between them, are those of an elected group, whose leader is found.

    timeout_s: the longest silence of the server to bear, seconds; None for any.
    max_connections: in use at once; more threads wait for each other. Snapshots and transactions
    have one each besides. Raises InvalidArgument, ConnectionLost, ServerError (the password).

    etcd://host[:port][/prefix] gives the same methods over etcd, less what docs/etcd.md names.
    """
    db = handle(url, timeout_s, max_connections)
    try:
        db.ping()
    except BaseException:
        db.close()
        raise
    return db


def handle(to: str | Target, timeout_s: float | None = 10.0, max_connections: int = 16) -> RemoteDB:
    """connect(), but it connects when it is used: what a pickled handle becomes.

    to: a URL, or a server that is reached by a way of its own.
    """
    if max_connections < 1:
        raise InvalidArgument(f"max_connections must be at least 1, not {max_connections}")
    if timeout_s is not None and not timeout_s > 0:
        raise InvalidArgument(f"timeout_s must be positive, not {timeout_s!r}")
    if isinstance(to, str) and is_foreign(to):
        from marram.api.client.foreign.aio import opened

        return RemoteDB(opened(to, timeout_s), max_connections)
    target = parse_url(to) if isinstance(to, str) else to
    router = Router(target, timeout_s, partial(Pool, size=max_connections))
    return RemoteDB(AsyncRemoteDB(router, target.keyspace), max_connections)


class RemoteDB(RemoteMethods, Elements, WholeStore, Recipes[RemoteTransaction]):
    """A server's store, or one of its sixteen keyspaces."""

    __slots__ = ("_db", "_home", "max_connections")

    def __init__(self, db: AsyncRemoteDB | AsyncForeignDB, max_connections: int) -> None:
        """Use marram.connect()."""
        self._db = db
        self._home = db.pool if isinstance(db, AsyncRemoteDB) else None
        self.max_connections: int = max_connections

    def watch(
        self,
        prefix: bytes = b"",
        after: str | Position | None = None,
        *,
        snapshot: bool = False,
        timeout_s: float | None = None,
    ) -> Watch:
        """Changes of keys with the prefix as they are committed, in order, each once; for ever.

        As DB.watch(). It goes on where it was if its connection breaks, and where another server
        leads by then. Iterating raises LogGone, ConnectionLost: nobody answers for timeout_s.
        """
        return Watch(BlockingSource(self._db.source(prefix, after, copies=snapshot)), timeout_s)

    def keyspace(self, number: int) -> RemoteDB:
        """Another of the server's sixteen keyspaces; it shares this handle's life."""
        return RemoteDB(self._db.keyspace(number), self.max_connections)

    # -- calls -----------------------------------------------------------------------------------

    def call(self, call: Call[T]) -> T:
        """Run one call (calls.py), in a group where its leader is."""
        home = self._home
        if home is None or home.shards.slots is not None or not call.commands:
            return block_on(self._db.call(call))
        try:
            return home.run_blocking(call)  # as Links.run() does, without its coroutines
        except LOST as error:
            return block_on(self._own().again(call, error))

    def each(self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]) -> list[Reply]:
        """The replies to a command for each key, as Links.each()."""
        return block_on(self._own().each(keys, command))

    def by_group(self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]) -> None:
        """Run a call for each group's part of some keys. call_of: makes it, of their indexes."""
        block_on(self._own().by_group(keys, call_of))

    def everywhere(self, call: Call[T]) -> list[T]:
        """What each group answers."""
        return block_on(self._own().everywhere(call))

    def _own(self) -> AsyncRemoteDB:
        """Raises Unsupported: it is another engine's."""
        if not isinstance(self._db, AsyncRemoteDB):
            raise Unsupported("only marram's own servers do that")
        return self._db

    def read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read of a state that holds a position, if one is given. Raises Behind."""
        return self.call(call) if at_least is None else block_on(self._own().read(call, at_least))

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        _, key = self._db._runs(key)
        return self._run, key

    def _run(self, call: Call[T], /) -> T:
        """What a collection asks; a method, so that it can be pickled with the handle."""
        return self.call(in_one_step(call))

    # -- a handle --------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<marram.RemoteDB {self._db.target}>"

    def __reduce__(self) -> Any:
        target = self._db.target
        to = target if isinstance(target, Target) and target.way is not None else target.url
        return handle, (to, self._db.timeout_s, self.max_connections)
