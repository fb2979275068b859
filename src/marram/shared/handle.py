"""SharedDB: what marram.open(directory, shared=True) returns. It follows the store when it moves.

Every call runs on one of two handles: an embedded DB while this process has the store, and a
RemoteDB while a background owner has it. If the store has moved, the call is repeated on the other
one (rule moved-changes-nothing). A call never changes sides half-way.

The methods that need nothing else are made from those of DB, at the end of this file. Typed views,
collections, locks, queues and memoize() are built on these methods, so they follow by themselves.
A snapshot, a scan or a transaction stays on the side where it began.

Not here: get(), put() and commit_if() (key_methods.py), and where the store is (sharing.py).
Threading: any thread. A handle may be pickled, and used after fork().
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from copy import copy
from functools import partial, wraps
from itertools import chain
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from marram.api.client.direct import DirectCalls
from marram.api.client.sync import RemoteDB, handle
from marram.api.client.url import Target
from marram.api.embedded.db import DB
from marram.api.embedded.handlers import Handlers
from marram.api.embedded.snapshot import CHUNK_ROWS
from marram.api.embedded.transaction import Transaction
from marram.api.handles.collections import Elements
from marram.api.handles.element_methods import Run
from marram.api.handles.mapping import Pair, WholeStore
from marram.api.handles.watch import Watch, checked_timeout
from marram.api.recipes import leases
from marram.api.recipes.blocking import Recipes
from marram.commands.call import Call
from marram.errors import (
    Closed,
    Error,
    InvalidArgument,
    InvalidType,
    Moved,
    ServerError,
    Unsupported,
)
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    NOT_GIVEN,
    Columns,
    Duration,
    check_key,
    check_keyspace,
    checked_count,
    lock_wait_ms,
    scan_bounds,
)
from marram.foundation.coding.batch import DELETE, DELETE_RANGE, PUT, Change
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.paths import expand_home
from marram.foundation.knobs import knob
from marram.shared.key_methods import SharedKeyMethods
from marram.shared.opening import SERVE_IT
from marram.shared.parts import After, Changes, FollowingSource
from marram.shared.sharing import Sharing
from marram.shared.waits import patient_for
from marram.storage.engines.contract import Progress
from marram.storage.store.store import Store
from marram.storage.tools.verify import Report

if TYPE_CHECKING:
    from marram.api.handles.conditional import Outcome, Values

T = TypeVar("T")

MAX_CONNECTIONS: Final = 64
# How many rows scan() fetches at once; from an owner, each fetch is a round trip.
_ROWS: Final = knob("shared.handle.rows", 1024)


class SharedDB(SharedKeyMethods, Elements, Recipes[Any], WholeStore):
    """A handle on one of the sixteen keyspaces of a shared directory. It is a mapping.

    It has the methods of both DB and RemoteDB, and counts as a RemoteDB for isinstance().
    """

    __slots__ = ("__weakref__", "_handlers", "_remotes", "_sharing", "number")

    _is_remote_too: Final = True
    max_connections: Final = MAX_CONNECTIONS

    def __init__(
        self, sharing: Sharing, keyspace: int = 0, remotes: dict[int, RemoteDB] | None = None
    ) -> None:
        """Use marram.open(). remotes: by keyspace, shared by the handles of one open()."""
        self._local = self._direct = None
        self._handlers: tuple[DB, Run] | None = None
        self._sharing = sharing
        self._remotes = {} if remotes is None else remotes
        self.number: int = keyspace
        sharing.handles.add(self)

    # -- many keys ---------------------------------------------------------------------------------

    def _commit_with_ttl(self, expected: Values, writes: Values, ttl: Duration | None) -> Outcome:
        """As DB._commit_with_ttl()."""
        outcome: Outcome = self._on_either(
            methodcaller("_commit_with_ttl", expected, writes, ttl),
            lambda db: self._direct_to(db).commit_with_ttl(expected, writes, ttl),
        )
        return outcome

    def put_many(
        self, items: Mapping[bytes, bytes] | Iterable[Pair], ttl: Duration | None = None, *,
        acks: Any = 0,
    ) -> None:  # fmt: skip
        """Set many keys in one atomic batch. ttl: the time to live of each, in seconds."""
        self._call("put_many", repeatable(items), ttl, acks=acks)

    def get_many(self, keys: Iterable[bytes], *, at_least: Position | None = None) -> Any:
        """Return the values of `keys` in order; None for a key that is missing or not a string."""
        return self._call("get_many", repeatable(keys), at_least=at_least)

    def batch(self, *, acks: Any = 0) -> SharedBatch:
        """`with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        self._sharing.store()
        return SharedBatch(self, acks)

    def transaction(
        self, *, acks: Any = 0, exclusive: bool = False, timeout: Duration | None = LOCK_WAIT_S
    ) -> Any:
        """As DB.transaction(). If the store moves meanwhile, the commit raises Conflict.

        An exclusive transaction moves with the store, and keeps its lock.
        """

        def here(db: DB) -> Transaction:
            begun = db.transaction(exclusive=exclusive, timeout=timeout)
            try:
                _ = begun.position  # takes its snapshot, which is too late after a move
            except Closed:
                begun.rollback()
                raise
            return begun

        if acks:
            return self._call("transaction", acks=acks, exclusive=exclusive, timeout=timeout)
        there = methodcaller("transaction", exclusive=exclusive, timeout=timeout)
        with patient_for(lock_wait_ms(timeout) / 1000) if exclusive else nullcontext():
            transaction = self._on_either(here, there)
        if isinstance(transaction, Transaction):
            transaction._keeps = self  # the store is closed when its last handle is collected
        return transaction

    def commit(self, changes: list[Change]) -> None:
        """Commit puts and deletions in this keyspace (coding/batch.py) as one batch."""

        def as_batch(db: Any) -> None:
            with db.batch() as batch:
                for change in changes:
                    _add_change(batch, change, self.number)

        self._on_either(lambda db: db.commit(changes), as_batch)

    def scan(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None,
        reverse: bool = False, limit: int | None = None, *, at_least: Position | None = None,
    ) -> Iterator[Pair]:  # fmt: skip
        """Iterate over the pairs with start <= key < stop and the prefix, as DB.scan() does."""
        chunks = self.scan_chunks(prefix, start, stop, reverse, limit, _ROWS, at_least=at_least)
        return chain.from_iterable(chunks)

    def scan_chunks(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None,
        reverse: bool = False, limit: int | None = None, chunk: int = CHUNK_ROWS, *,
        at_least: Position | None = None,
    ) -> Iterator[list[Pair]]:  # fmt: skip
        """Like scan(), but yield lists of at most `chunk` pairs, which costs fewer calls."""

        def begin(db: Any) -> tuple[list[Pair], Iterator[list[Pair]]]:
            chunks = db.scan_chunks(prefix, start, stop, reverse, limit, chunk, at_least=at_least)
            return next(chunks, []), chunks  # the first chunk takes the snapshot

        def begin_there(db: RemoteDB) -> tuple[list[Pair], Iterator[list[Pair]]]:
            if at_least is None and most is not None and most <= per_chunk:
                page = self._direct_to(db).page(low, high, reverse, most)
                if page is not None:
                    return page, iter(())
            return begin(db)

        def generate() -> Iterator[list[Pair]]:
            first, rest = self._on_either(begin, begin_there)
            if first:
                yield first
                yield from rest

        low, high = scan_bounds(prefix, start, stop)  # bad arguments raise before the first row
        most, per_chunk = checked_count(limit, "limit"), checked_count(chunk, "chunk") or 1
        return generate()

    def watch(
        self, prefix: bytes = b"", after: After = None, *, snapshot: bool = False,
        timeout: Duration | None = None, timeout_s: Duration | None = NOT_GIVEN,
    ) -> Watch:  # fmt: skip
        """Iterate over the changes of keys with the prefix, as DB.watch() does."""
        timeout_s = checked_timeout(timeout, timeout_s)

        def open_source(after: After) -> tuple[Any, Store | None]:
            return self._on_either(
                lambda db: (db.watch(prefix, after, snapshot=snapshot).source, _store_of(db))
            )

        return Watch(_Source(self._sharing, open_source, after), timeout_s)

    def keyspace(self, number: int) -> SharedDB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return SharedDB(self._sharing, check_keyspace(number), self._remotes)

    def __len__(self) -> int:
        return self._on_either(len)

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        return self._run, check_key(key, self._sharing.limits.max_key_bytes)

    def _run(self, call: Call[T], /) -> T:
        """Run a collection's call. This is a method so that it can be pickled with the handle."""

        def here(db: DB) -> T:
            handlers = self._handlers
            if handlers is None or handlers[0] is not db:
                handlers = self._handlers = db, Handlers(db.store, self.number, db._wait).run
            return handlers[1](call)

        return self._on_either(here, lambda db: db._run(call))

    # -- the store ---------------------------------------------------------------------------------

    @property
    def position(self) -> Position:
        """The newest committed position: (epoch, sequence)."""

        def here(db: DB) -> Position:
            position = db.position
            db.store.check_open()  # afterwards: else the next owner may be further already
            return position

        return self._on_either(here, lambda db: db.position)

    @property
    def store(self) -> Store:
        """The store, while it is in this process. Raises Unsupported while it is not."""
        store = self._sharing.store()
        if store is None:
            raise Unsupported(f"another process has the store of {self._sharing.name}")
        return store

    def stats(self) -> dict[str, Any]:
        """Return the store's statistics, as nested dicts; the names include units."""

        def here(db: DB) -> dict[str, Any]:
            db.store.check_open()
            return self._sharing.local_stats(db.store)

        return self._on_either(here, lambda db: db.stats())

    def ping(self) -> None:
        """Return once the store answers. Raises ConnectionLost."""
        self._on_either(lambda db: db.store.check_open(), lambda db: db.ping())

    def checkpoint(self, progress: Progress | None = None) -> None:
        """Write the current state to a new generation. Only this process's store has `progress`."""
        self._on_either(lambda db: db.checkpoint(progress), lambda db: db.checkpoint())

    def compact(
        self, start: bytes | None = None, stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:  # fmt: skip
        """Drop deleted and overwritten data, as DB.compact() does. `progress`: as checkpoint()."""
        self._on_either(
            lambda db: db.compact(start, stop, progress), lambda db: db.compact(start, stop)
        )

    def verify(self, progress: Progress | None = None) -> Report:
        """Read and check every byte of every file. `progress`: as for checkpoint()."""
        return self._on_either(lambda db: db.verify(progress), lambda db: db.verify())

    def backup(
        self, name: str | os.PathLike[str] | None = None, progress: Progress | None = None, *,
        target: str | os.PathLike[str] | None = None,
    ) -> Position:  # fmt: skip
        """Write a consistent copy into a new directory; return its position.

        name: a plain name makes it beside the shared directory; anything else is a path.
        target: the same as `name`. progress: as for checkpoint().
        """
        path = backup_path(self._sharing.name, name, target)
        with refusing_backup():
            return self._on_either(lambda db: db.backup(path, progress), lambda db: db.backup(path))

    def close(self) -> None:
        """Close this handle, and the store if this process has it for no other one; idempotent."""
        leases.forget(self, lambda db: db._sharing)
        try:
            self._sharing.close()
        finally:
            for remote in list(self._remotes.values()):
                remote.close()

    def __enter__(self) -> Self:
        self._sharing.store()
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<marram.SharedDB {describe(self._sharing, self.number)}>"

    def __copy__(self) -> SharedDB:
        return SharedDB(copy(self._sharing), self.number)  # which is closed on its own

    def __reduce__(self) -> Any:
        return SharedDB, (self._sharing, self.number)

    # -- what only a server can do: the store moves to a background owner for it -------------------

    def _send(self, call: Call[T]) -> T:
        """As RemoteDB._send()."""
        return self._at_owner(lambda db: db._send(call))

    def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        """As RemoteDB._send_read()."""
        return self._at_owner(lambda db: db._send_read(call, at_least))

    def _send_each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Any]:
        """As RemoteDB._send_each()."""
        return self._at_owner(lambda db: db._send_each(keys, command))

    def _send_by_shard(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        """As RemoteDB._send_by_shard()."""
        self._at_owner(lambda db: db._send_by_shard(keys, call_of))

    def _send_everywhere(self, call: Call[T]) -> list[T]:
        """As RemoteDB._send_everywhere()."""
        return self._at_owner(lambda db: db._send_everywhere(call))

    def promote(self) -> Position:
        """As RemoteDB.promote()."""
        return self._at_owner(lambda db: db.promote())

    def follow(self, host: str, port: int) -> None:
        """As RemoteDB.follow()."""
        self._at_owner(lambda db: db.follow(host, port))

    # -- choosing the side -------------------------------------------------------------------------

    def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        if kwargs.get("acks"):
            return self._at_owner(methodcaller(method, *args, **kwargs))
        return self._on_either(methodcaller(method, *args, **kwargs))

    def _on_either(
        self, here: Callable[[DB], T], there: Callable[[RemoteDB], T] | None = None
    ) -> T:
        """Run `here` if this process has the store, or else `there`, which defaults to the same."""
        while True:
            store = self._sharing.store()
            try:
                if store is not None:
                    return here(self._embedded(store))
                if self._local is not None:
                    self._forget_store()
                return (there or here)(self._remote())  # type: ignore[arg-type]
            except Closed as error:
                self._sharing.check_moved(error, store)

    def _at_owner(self, work: Callable[[RemoteDB], T]) -> T:
        while True:
            self._sharing.store()
            with suppress(Moved):
                return work(self._remote())
            self._sharing.call_owner()

    def _embedded(self, store: Store) -> DB:
        local = self._local
        if type(local) is not DB or local._store is not store:  # isinstance() of an ABC is slow
            self._direct = None
            local = self._local = DB(store, self.number, partial(_wait, store))
            if self._sharing.is_closed:  # another thread closed it, and found nothing to forget
                self._forget_store()
        return local

    def _remote(self) -> RemoteDB:
        remotes = self._remotes
        if self.number not in remotes:
            self._sharing.store()
            target = Target(self._sharing.name, connector=self._sharing)
            first = remotes.get(0)
            if first is None:
                first = remotes.setdefault(0, handle(target, None, MAX_CONNECTIONS))
            remotes.setdefault(self.number, first.keyspace(self.number))
        self._direct_to(remotes[self.number])
        return remotes[self.number]

    def _direct_to(self, remote: RemoteDB) -> DirectCalls:
        direct = self._direct
        if direct is None:
            direct = self._direct = DirectCalls(remote)
        return direct

    def _forget_store(self) -> None:
        self._local = self._handlers = self._direct = None

    def _check_moved(self, error: Closed, used: DB | None) -> None:
        self._sharing.check_moved(error, None if used is None else used.store)


class SharedBatch(Changes):
    """Collects changes for one atomic commit, wherever the store is by then."""

    __slots__ = ("_acks", "_db")

    def __init__(self, db: SharedDB, acks: Any) -> None:
        """Use batch() of a handle."""
        super().__init__(db._sharing)
        self._db = db
        self._acks = acks

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.end(commits=kind is None)

    def end(self, *, commits: bool) -> None:
        """Commit the collected changes, or discard them."""
        steps = self._take()

        def commit(db: Any) -> None:
            with db.batch(acks=self._acks) as batch:
                for step in steps:
                    step(batch)

        if commits:
            (self._db._at_owner if self._acks else self._db._on_either)(commit)


class _Source(FollowingSource):
    """See Source in handles/watch.py."""

    __slots__ = ()

    def more(self, wait_s: float | None) -> list[Event]:
        while self._is_open:
            try:
                self._sharing.store()
                events: list[Event] = self._source.more(wait_s)
                return events
            except Closed as error:
                self._follow(error)
        return []


def repeatable(items: Any) -> Any:
    """Return the items in a form that can be read again, if the call has to be repeated."""
    if isinstance(items, Mapping | list | tuple | Columns) or not isinstance(items, Iterable):
        return items
    return list(items)


def describe(sharing: Sharing, keyspace: int) -> str:
    """Return a handle's directory, keyspace and state, for its repr()."""
    if sharing.is_closed:
        state = "closed"
    else:
        state = "alone" if sharing.is_alone else "with other processes"
    return f"{sharing.name!r} keyspace {keyspace} {state}"


def backup_path(directory: str, *given: str | os.PathLike[str] | None) -> str:
    """Return where a backup goes: beside the directory for a plain name. Raises InvalidArgument."""
    names = [name for name in given if name is not None]
    if len(names) != 1:
        raise InvalidArgument("give one name or path for the backup")
    (name,) = names
    if not isinstance(name, str | os.PathLike):
        raise InvalidType(f"the backup's name must be str or a path, not {type(name).__name__}")
    if isinstance(name, str) and "://" in name:
        raise InvalidArgument(f"a shared store has no backups at a URL: {SERVE_IT}")
    if isinstance(name, str) and "/" not in name and name != "~":
        return os.path.join(os.path.dirname(directory), name)
    return os.path.abspath(expand_home(os.fspath(name)))


class BackupRefused(InvalidArgument, ServerError):
    """The target cannot take a backup. It is the error of both sides, so either can be caught."""


@contextmanager
def refusing_backup() -> Iterator[None]:
    """Raise BackupRefused for the refusal of either side."""
    try:
        yield
    except (InvalidArgument, ServerError) as error:
        raise BackupRefused(str(error)) from None


def _wait(store: Store, sequence: int) -> None:
    """Wait for a commit; and for the engine, if the store can't because an event loop uses it."""
    store.wait(sequence)
    if not store.writer.may_block:
        with suppress(Error):  # the write is committed, so it must not seem to fail
            store.checkpointer.hold_back()


def _store_of(db: DB | RemoteDB) -> Store | None:
    return db.store if isinstance(db, DB) else None


def _add_change(batch: Any, change: Change, keyspace: int) -> None:
    kind, number, key, value, deadline_ms, type_ = change
    if number != keyspace or type_ or kind not in (PUT, DELETE, DELETE_RANGE):
        raise Unsupported("with other processes, commit() takes only puts and deletions of strings")
    if kind == PUT:
        left_ms = max(1, deadline_ms - posix_env().wall_ms())
        batch.put(key, value, left_ms / 1000 if deadline_ms else None)
    elif kind == DELETE:
        batch.delete(key)
    else:
        batch.delete_range(key, value)


def _forwarded(name: str) -> Callable[..., Any]:
    @wraps(getattr(DB, name))
    def method(self: SharedDB, *args: Any, **kwargs: Any) -> Any:
        return self._call(name, *args, **kwargs)

    return method


for _name in ("delete", *vars(DB)):
    if not _name.startswith("_") and _name not in {
        *vars(SharedDB),
        *vars(SharedKeyMethods),
        "number",
    }:
        setattr(SharedDB, _name, _forwarded(_name))
