"""connect() and RemoteDB: a handle on a server, a cluster or a foreign engine, for threads.

A RemoteDB wraps an asynchronous handle, and runs its coroutines on this thread (run_sync.py).
Most methods are generated (blocking.py). This file has the rest: how a thread runs a call, and the
methods that differ from their asynchronous forms.

A handle is pickled as its URL (with the password) or its connector, and its limits; never as a
socket. After fork() the child opens its own connections. As in Redis, len() counts expired keys
until the server has deleted them.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self, TypeVar

from marram.api.client.aio import TIMEOUT_S, AsyncRemoteDB, server_timeout
from marram.api.client.blocking import RemoteMethods, RemoteTransaction
from marram.api.client.calls import Call
from marram.api.client.elements import in_one_step
from marram.api.client.leader import LOST
from marram.api.client.router import Router
from marram.api.client.run_sync import block_on
from marram.api.client.schemes import FOREIGN, is_foreign
from marram.api.client.thread_transport import Pool
from marram.api.client.url import Target, parse_url
from marram.api.client.watch import BlockingSource
from marram.api.handles.collections import Elements
from marram.api.handles.element_methods import Run
from marram.api.handles.loading import Portion
from marram.api.handles.mapping import WholeStore
from marram.api.handles.watch import Watch, checked_timeout
from marram.api.recipes import leases
from marram.api.recipes.blocking import Recipes
from marram.errors import InvalidArgument, Unsupported
from marram.foundation.arguments import NOT_GIVEN, Duration, to_bytes
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply

if TYPE_CHECKING:
    from marram.api.recipes.jobs import JobSteps
    from marram.foreign.engine import Engine
    from marram.foreign.handle import AsyncForeignDB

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
        return RemoteDB(
            import_module(FOREIGN).opened(to, timeout_s, max_connections), max_connections
        )
    target = parse_url(to) if isinstance(to, str) else to
    router = Router(target, timeout_s, partial(Pool, size=max_connections))
    return RemoteDB(AsyncRemoteDB(router, target.keyspace), max_connections)


class RemoteDB(RemoteMethods, Elements, WholeStore, Recipes[RemoteTransaction]):
    """A handle on one of the sixteen keyspaces of a server or cluster. It is a mapping."""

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
        timeout: Duration | None = None,
        timeout_s: Duration | None = NOT_GIVEN,
    ) -> Watch:
        """Iterate over the changes of keys with the prefix: in commit order, each exactly once.

        The arguments are those of DB.watch(). The feed resumes by itself after a broken connection
        or a change of leader. This call and the iteration raise LogGone, or ConnectionLost if no
        server answers within the handle's timeout.
        """
        timeout_s = checked_timeout(timeout, timeout_s)
        return Watch(
            BlockingSource(self._db._watch_source(prefix, after, copies=snapshot)), timeout_s
        )

    def close(self) -> None:
        """Close the connections; idempotent."""
        leases.forget(self, lambda db: db._db._router if isinstance(db._db, AsyncRemoteDB) else db)
        block_on(self._db.close())

    def cached(self, key: bytes) -> bytes | None:
        """Return the current value of `key` if that needs no message, or else None.

        It makes a good first guess for commit_if(). Only a shared directory has such values.
        """
        near, key = None if self._home is None else self._home.near, to_bytes(key, "key")
        found = None if near is None else near.get(key)
        return found if isinstance(found, bytes) else None

    def __len__(self) -> int:
        return self.count()

    def keyspace(self, number: int) -> RemoteDB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return RemoteDB(self._db.keyspace(number), self.max_connections)

    # -- calls -------------------------------------------------------------------------------------

    def _send(self, call: Call[T]) -> T:
        """Run one call (calls.py) at the leader of the shard that owns its key."""
        home = self._home
        if home is None or home.shards.slots is not None or not call.commands:
            return block_on(self._db._send(call))
        try:
            return home.run_blocking(call)  # as Router.run() does, without its coroutines
        except LOST as error:
            return block_on(self._own()._send_again(call, error))

    def _transaction_with(self, keys: Sequence[bytes]) -> RemoteTransaction:
        """Open a transaction that will get these keys. A foreign engine fetches them at once."""
        if isinstance(self._db, AsyncRemoteDB):
            return self.transaction()
        return RemoteTransaction(block_on(self._db._transaction_with(keys)))

    def _send_each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        """Run one command for each key, and return the replies; see Router.each()."""
        return block_on(self._own()._send_each(keys, command))

    def _send_by_shard(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        """Run one call for each shard. call_of: makes it from the indexes of the shard's keys."""
        block_on(self._own()._send_by_shard(keys, call_of))

    def _shard_of(self, key: bytes) -> object:
        """Return a hashable that is the same for all keys of a shard, as far as is known now."""
        return self._db._shard_of(key) if isinstance(self._db, AsyncRemoteDB) else None

    def _send_everywhere(self, call: Call[T]) -> list[T]:
        """Run a call at every shard, and return their values."""
        return block_on(self._own()._send_everywhere(call))

    @property
    def _portion(self) -> Portion:
        return self._db._portion

    @property
    def _foreign_engine(self) -> Engine | None:
        """The engine, if the handle is not on one of marram's own servers."""
        return None if isinstance(self._db, AsyncRemoteDB) else self._db._foreign_engine

    @property
    def _job_steps(self) -> _BlockingJobSteps | None:
        """See job_steps_of()."""
        steps = getattr(self._db, "_job_steps", None)
        return None if steps is None else _BlockingJobSteps(steps)

    def _own(self) -> AsyncRemoteDB:
        """Return the asynchronous handle. Raises Unsupported if it is on a foreign engine."""
        if not isinstance(self._db, AsyncRemoteDB):
            raise Unsupported("only marram's own servers support this")
        return self._db

    def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read once the server has reached `at_least`, if that is given. Raises Behind."""
        return (
            self._send(call)
            if at_least is None
            else block_on(self._own()._send_read(call, at_least))
        )

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        _, key = self._db._runs(key)
        return self._run, key

    def _run(self, call: Call[T], /) -> T:
        """Run a collection's call. This is a method so that it can be pickled with the handle."""
        return self._send(in_one_step(call))

    # -- a handle ----------------------------------------------------------------------------------

    @classmethod
    def __subclasshook__(cls, other: type) -> Any:
        """A handle on a shared directory has all these methods, so it counts as one of these."""
        is_shared = cls is RemoteDB and getattr(other, "_is_remote_too", False)
        return True if is_shared and not hasattr(other, "__aiter__") else NotImplemented

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<marram.RemoteDB {self._db.target}>"

    def __reduce__(self) -> Any:
        target = self._db.target
        to = target if isinstance(target, Target) and target.connector is not None else target.url
        return handle, (to, self._db.timeout_s, self.max_connections)


class _BlockingJobSteps:
    """JobSteps that never suspend, as the steps on a blocking handle must not."""

    __slots__ = ("_steps",)

    def __init__(self, steps: JobSteps) -> None:
        self._steps = steps

    async def add(self, *arguments: Any) -> None:
        block_on(self._steps.add(*arguments))

    async def claim(self, *arguments: Any) -> tuple[bytes, bytes] | None:
        return block_on(self._steps.claim(*arguments))

    async def complete(self, *arguments: Any) -> bool:
        return block_on(self._steps.complete(*arguments))
