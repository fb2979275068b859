"""SharedDB: what marram.open(directory, shared=True) returns. It follows the store when it moves.

This module creates the two underlying handles on which calls run: an embedded DB, and a client of
the background owner.

Not here: choosing between them (forwarding.py), and the frequent calls (key_methods.py).
Threading: any thread. A handle may be pickled, and used after fork().
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self

from marram.api.client.remote import RemoteDB
from marram.api.embedded.db import DB
from marram.api.handle import Handle
from marram.api.handles.acks import Acks
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.readers import Batch
from marram.api.handles.scans import Chunks, Scan
from marram.api.handles.watch import OnQuiet, Source, ignore_quiet
from marram.errors import Closed, Error, Unsupported
from marram.foundation.coding.batch import DELETE, DELETE_RANGE, PUT, Change
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.resource import Resource
from marram.shared import uploads
from marram.shared.backups import BackupRefused  # noqa: F401 - pickles name it here
from marram.shared.following import After, FollowingSource
from marram.shared.forwarding import Forwarding
from marram.shared.key_methods import SharedKeyMethods
from marram.shared.preloading import load_client
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.api.client.direct import DirectCalls
    from marram.api.client.pooled import PooledDB

MAX_CONNECTIONS: Final = 64


class SharedDB(SharedKeyMethods, Forwarding):
    """A handle on one of the sixteen keyspaces of a shared directory. It is a mapping."""

    __slots__ = ("__weakref__", "_number", "_remotes", "_sharing")

    # SharedKeyMethods is the first base class, so that its get() and put() are used. It has only
    # stubs for these four members, so take them from Forwarding.
    _resource = Forwarding._resource
    _place = Forwarding._place
    _forward = Forwarding._forward
    _on_either = Forwarding._on_either

    def __init__(
        self, sharing: Sharing, keyspace: int = 0, remotes: dict[int, PooledDB] | None = None
    ) -> None:
        """Use marram.open() instead of calling this.

        remotes: the clients of the background owner, by keyspace. All handles from one open() share
            this dict.
        """
        self._local = self._direct = None
        self._sharing = sharing
        self._remotes = {} if remotes is None else remotes
        self._number = keyspace
        sharing.on_close(self, SharedDB._forget_store)

    @property
    def number(self) -> int:
        """The number of the keyspace that this handle reads and writes."""
        return self._number

    @property
    def max_connections(self) -> int:
        return MAX_CONNECTIONS

    @property
    def store(self) -> Store:
        """The store, while it is in this process. Raises Unsupported while it is not."""
        store = self._sharing.store()
        if store is None:
            raise Unsupported(f"another process owns the store of {self._sharing.name}")
        return store

    def commit(self, changes: list[Change]) -> None:
        """Commit puts and deletions in this keyspace (coding/batch.py) as one batch."""

        def as_batch(db: RemoteDB) -> None:
            with db.batch() as batch:
                for change in changes:
                    _add_change(batch, change, self._number)

        self._on_either(lambda db: db.commit(changes), as_batch)

    def stats(self) -> dict[str, Any]:
        figures = super().stats()
        if (plan := self._sharing.plan) is not None:
            figures["backup"] = self._remote()._send(uploads.figures_at_owner(plan))
        return figures

    def __copy__(self) -> SharedDB:
        # The copy gets its own Sharing, so that it is closed independently of this handle.
        return SharedDB(copy(self._sharing), self._number)

    def __reduce__(self) -> tuple[Callable[..., SharedDB], tuple[Sharing, int]]:
        return SharedDB, (self._sharing, self._number)

    # -- primitives --------------------------------------------------------------------------------

    def _in_keyspace(self, number: int) -> Self:
        return type(self)(self._sharing, number, self._remotes)

    def _commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None,
        ttl_ms: int,
        timeout_s: float,
        acks: Acks | None,
    ) -> Outcome:
        """The conditional write for memoize(). The public commit_if() is in key_methods.py."""
        if add or acks:
            return super()._commit_if(expected, writes, add, ttl_ms, timeout_s, acks)
        return self._on_either(
            lambda db: db._commit_if(expected, writes, None, ttl_ms, timeout_s, None),
            lambda _: self._direct_calls().commit_with_ttl(expected, writes, ttl_ms),
        )

    def _chunks(self, wanted: Scan, at_least: Position | None) -> Chunks:
        limit, page = wanted.limit, None
        if at_least is None and limit is not None and limit <= wanted.chunk:
            page = self._on_either(
                lambda _: None,
                lambda _: self._direct_calls().page(
                    wanted.start, wanted.stop, wanted.reverse, limit
                ),
            )
        if page is None:
            yield from super()._chunks(wanted, at_least)
        elif page:
            yield page

    def _watch_source(self, prefix: bytes, after: After, *, copies: bool) -> _Source:
        def open_source(after: After) -> tuple[Source, Store | None]:
            def of(db: Handle) -> tuple[Source, Store | None]:
                source = db._watch_source(prefix, after, copies=copies)
                return source, db.store if isinstance(db, DB) else None

            return self._forward(of)

        return _Source(self._sharing, open_source, after)

    # -- the two sides -----------------------------------------------------------------------------

    def _embedded(self, store: Store) -> DB:
        local = self._local
        # Compare the type directly, because isinstance() is slow for abstract base classes.
        if type(local) is not DB or local._store is not store:
            self._direct = None
            local = self._local = DB(store, self._number, partial(_wait, store), self._sharing)
            # A concurrent close() may have called _forget_store() before `_local` was set.
            if self._sharing.is_closing:
                self._forget_store()
        return local

    def _remote(self) -> PooledDB:
        if self._local is not None and not self._sharing.is_alone:
            self._forget_store()
        if self._direct is None:
            self._connect()
        return self._remotes[self._number]

    def _direct_calls(self) -> DirectCalls:
        return self._direct or self._connect()

    def _connect(self) -> DirectCalls:
        """Make the client of this keyspace, which connects on first use."""
        load_client()
        from marram.api.client.direct import DirectCalls
        from marram.api.client.pooled import PooledDB

        remotes = self._remotes
        if self._number not in remotes:
            self._sharing.store()
            first = remotes.get(0)
            if first is None:
                first = remotes.setdefault(0, PooledDB.at(self.target, None, MAX_CONNECTIONS))
                self._sharing.on_close(first._resource, Resource.shut)
            remotes.setdefault(self._number, first.keyspace(self._number))
        direct = self._direct = DirectCalls(remotes[self._number])
        return direct

    def _call_owner(self) -> None:
        self._sharing.call_owner()

    def _forget_store(self) -> None:
        self._local = self._direct = None

    def _check_moved(self, error: Closed, used: Store | None) -> None:
        self._sharing.check_moved(error, used)


class _Source(FollowingSource[Source]):
    """See Source in handles/watch.py."""

    __slots__ = ()

    def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        while self._is_open:
            try:
                self._sharing.store()
                self._move_hold()
                events = self._source.more(wait_s, lambda: self._passed(on_quiet))
                # If there are events, return them without another call, in which an interrupt could
                # lose them (rule events-move-without-calls).
                if not events:
                    self._check_not_woken()
                return events
            except Closed as error:
                self._follow(error)
        return []


def _wait(store: Store, sequence: int) -> None:
    """Wait until batch `sequence` is committed, and then apply write throttling if needed.

    While an event loop also uses the store, write() does not throttle, because it must not block.
    """
    store.wait(sequence)
    if not store.writer.may_block:
        # The write is already committed, so an error here must not make it appear to fail.
        with suppress(Error):
            store.room.pace.wait()


def _add_change(batch: Batch, change: Change, keyspace: int) -> None:
    kind, number, key, value, deadline_ms, type_ = change
    if number != keyspace or type_ or kind not in (PUT, DELETE, DELETE_RANGE):
        raise Unsupported(
            "while the store is shared with other processes, commit() takes only deletions and "
            "puts of bytes"
        )
    if kind == PUT:
        left_ms = max(1, deadline_ms - posix_env().wall_ms())
        batch.put(key, value or b"", left_ms / 1000 if deadline_ms else None)
    elif kind == DELETE:
        batch.delete(key)
    else:
        batch.delete_range(key, value)
