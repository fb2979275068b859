"""DB's get(), put() and delete(): the hot path of the embedded API.

They are in a base class of their own because DB is a MutableMapping. That makes DB a Python class,
which slows compiled methods down, while this base compiles to a C type.

get() reads without the store's lock. If any batch is uncommitted at that time, committed_entry()
waits until the value that was read can no longer be lost. put() and delete() return once their
batch is committed.

Rule ttl-from-turn: a time to live becomes a deadline under the store's lock, after the write has
waited for its turn. Otherwise a wait for an exclusive transaction would use that time up.

Not here: all other methods (db.py), and keeping signal handlers out of these (shields.py).
Threading: every method from any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, overload

from marram.api.handles.acks import Acks
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.errors import Behind, InvalidArgument, Moved, Reentered, StoreFailed, StoreFull
from marram.foundation.arguments import (
    Duration,
    check_key,
    check_no_ttl,
    check_seconds,
    check_value,
    to_bytes,
)
from marram.foundation.coding.batch import delete_of, put_of
from marram.foundation.coding.entry import Stored, deadline_of, string_of
from marram.foundation.coding.live import is_gone
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.resource import Resource
from marram.foundation.native.fork_flag import forked
from marram.foundation.native.stack import check_stack
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.space import Space
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.store import Store
from marram.storage.store.write.writer import Writer

T = TypeVar("T")

# HOT: when compiled, these two aliases are C variables, which need no lookup.
_fork = forked
_open_blocks = OPEN

Wait = Callable[[int], None]
"""How a method waits until a sequence number is committed, before it returns its result.

For threads this is Store.wait(), which blocks. AsyncDB passes a function that only notes the
number, and awaits the commit afterwards (aio_db.py).
"""


class KeyMethods:
    """get(), put() and delete() on one keyspace."""

    __slots__ = (
        "_keyspace",
        "_max_key",
        "_max_value",
        "_positions",
        "_resource",
        "_store",
        "_wait",
        "_writer",
    )

    def __init__(
        self,
        store: Store,
        keyspace: int = 0,
        wait: Wait | None = None,
        resource: Resource | None = None,
    ) -> None:
        """Use marram.open(). resource: the resource of a shared handle that this one serves."""
        self._store = store
        self._resource: Resource = store if resource is None else resource
        self._wait = store.wait if wait is None else wait
        self._writer: Writer = store.writer
        self._positions: LogPositions = store.positions
        self._keyspace = keyspace
        self._max_key = store.options.max_key_bytes
        self._max_value = store.options.max_value_bytes

    @property
    def _env(self) -> Env:
        env: Env = self._store.env
        return env

    @property
    def _place(self) -> tuple[str, int]:
        return self._store.directory, self._keyspace

    @overload
    def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...
    @overload
    def get(self, key: bytes, default: T, *, at_least: Position | None = None) -> bytes | T: ...
    def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
        """Return the value of `key`, or `default` if the key is missing.

            with marram.open("example") as db:
                db.put(b"color", b"red")
                print(db.get(b"color"))  # b'red'
                print(db.get(b"size", b"unknown"))  # b'unknown'

        at_least: raise Behind unless the store has reached this position. It is meant for replicas
        (see connect()), which wait for it; an embedded store does not wait.

        Raises InvalidType if the key is not bytes, and WrongType if the key holds a collection,
        such as a hash or a list.
        """
        if _open_blocks:
            note_read(self, key)
        if at_least is not None:
            self._check_reached(at_least)
        return self._get(key, default)

    def _get(self, key: bytes, default: Any) -> Any:
        if type(key) is not bytes:
            key = to_bytes(key, "key")
        writer = self._writer
        if type(writer.engine) is not MemoryEngine:
            # The lsm engine may open a table, which needs more stack.
            check_stack()
        committed = self._positions.committed
        entry = newest_entry(writer, self._keyspace, key)
        if writer.usage is not None and entry is not None:
            writer.usage.touch(key)
        if self._positions.last != committed:
            entry = committed_entry(self._store, self._wait, self._keyspace, key, entry, committed)
        if type(entry) is bytes:
            return entry
        return default if entry is None else self._unwrap(key, entry, default)

    def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        """Set `key` to `value`, and return once that is as durable as the options require.

            with marram.open("example") as db:
                db.put(b"session/7", b"ada", ttl=3600)
                print(db.get(b"session/7"))  # b'ada'

        ttl: the time to live in seconds; None for no expiry.
        keep_ttl: keep the time to live that the key has; a missing key gets none.
        acks: how many replicas must have the write. An embedded store has none, so it must be 0.

        Raises InvalidType, InvalidArgument or StoreFull if nothing has changed, and OutcomeUnknown
        if the write may have happened.
        """
        if _open_blocks:
            check_write(self)
        if keep_ttl or acks != 0:  # HOT: compiled, comparing with 0 is cheaper than a truth test
            if acks:
                raise no_replicas_error()
            if keep_ttl:
                check_no_ttl(ttl)
                self._put_keeping_ttl(key, value)
                return
        self._put(key, value, ttl)

    def _put_keeping_ttl(self, key: bytes, value: bytes) -> None:
        key = check_key(key, self._max_key)
        value = check_value(value, self._max_value)
        store = self._store
        self._writer.group_commit.check_outermost()
        with store.lock:
            self._writer.wait_for_turn()
            store.check_open()
            entry = live_entry(store, self._keyspace, key)
            deadline_ms = 0 if entry is None else deadline_of(entry)
            sequence = store.write(put_of(None, self._keyspace, key, value, deadline_ms))
        self._wait(sequence)

    def _put(self, key: bytes, value: bytes, ttl: Duration | None) -> None:
        key = check_key(key, self._max_key)
        value = check_value(value, self._max_value)
        self._writer.group_commit.check_outermost()
        if ttl is None:
            sequence = self._writer.write(put_of(None, self._keyspace, key, value, 0))
        else:
            ttl_ms = check_seconds(ttl, "ttl")
            # HOT: a `with` statement would cost a tenth of a put.
            self._writer.lock.enter()
            try:
                # Compute the deadline only after waiting for an exclusive transaction, which would
                # otherwise use up the time to live (rule ttl-from-turn).
                self._writer.wait_for_turn()
                until_ms = self._store.now_ms() + ttl_ms
                sequence = self._writer.write(put_of(None, self._keyspace, key, value, until_ms))
            finally:
                self._writer.lock.leave()
        if self._positions.committed < sequence:
            self._wait(sequence)

    def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Delete `key`; return whether it existed.

            with marram.open("example") as db:
                db.put(b"color", b"red")
                print(db.delete(b"color"))  # True
                print(db.delete(b"color"))  # False

        acks: as for put().
        Raises InvalidType if the key is not bytes, and OutcomeUnknown if the key may have been
        deleted.
        """
        if _open_blocks:
            check_write(self)
        if acks:
            raise no_replicas_error()
        key = check_key(key, self._max_key)
        store = self._store
        self._writer.group_commit.check_outermost()
        with store.lock:
            self._writer.wait_for_turn()
            store.check_open()
            if live_entry(store, self._keyspace, key) is None:
                sequence = store.committed_at(key)
                found = False
            else:
                sequence = store.write(delete_of(None, self._keyspace, key))
                found = True
        self._wait(sequence)
        return found

    def _check_reached(self, position: Position) -> None:
        """Raise Behind unless the store has reached a position."""
        reached = self._store.position
        if reached < position:
            raise Behind(f"the store has not reached {position}: its newest position is {reached}")

    def _unwrap(self, key: bytes, entry: Stored, default: Any) -> Any:
        """Return the value in an entry that is not bare bytes; `default` if it has expired."""
        if not is_gone(entry, self._store.now_ms()):
            return string_of(entry)
        # A key that was seen as expired must stay expired, so its deletion is logged. A store that
        # can't write at present just hides the key.
        with suppress(StoreFull, StoreFailed, Reentered, Moved):
            if self._store.may_sweep():
                self._wait(self._store.expire_key(self._keyspace, key))
        return default


def newest_entry(writer: Writer, keyspace: int, key: bytes) -> Stored | None:
    """Return a key's newest entry, even if it has expired or is not committed yet."""
    if _fork.is_set:
        _fork.handler()
    engine = writer.engine
    if type(engine) is MemoryEngine:
        memory: MemoryEngine = engine
        space: Space = memory.spaces[keyspace]
        # HOT: this is Space.get(), inlined to save a call.
        return space.map.get(key)  # type: ignore[no-any-return]
    return engine.spaces[keyspace].get(key)


def committed_entry(
    store: Store, wait: Wait, keyspace: int, key: bytes, entry: Stored | None, committed: int
) -> Stored | None:
    """Return a key's entry once no crash can undo it.

    entry: what was read without the lock.
    committed: positions.committed from before that read.
    """
    # Waiting for the commit may write the log, which needs more stack.
    check_stack()
    positions: LogPositions = store.positions
    if positions.stepwise > committed:
        # The entry may come from a half-applied batch (commit/positions.py), so read it again.
        entry, position = store.env.uninterrupted(partial(_read_locked, store, keyspace, key))
    else:
        position = positions.committed_at(key)
    if position:
        wait(position)
    return entry


def _read_locked(store: Store, keyspace: int, key: bytes) -> tuple[Stored | None, int]:
    """Return a key's entry, and the position that commits it, both read under the lock."""
    with store.lock:
        return newest_entry(store.writer, keyspace, key), store.committed_at(key)


def live_entry(store: Store, keyspace: int, key: bytes) -> Stored | None:
    """Return a key's newest entry; None if it has expired. Call it under the lock."""
    entry = newest_entry(store.writer, keyspace, key)
    return None if entry is None or is_gone(entry, store.now_ms()) else entry


def no_replicas_error() -> InvalidArgument:
    """Return the error for a non-zero `acks` on an embedded store."""
    return InvalidArgument("acks is for servers (connect()): an embedded store has no replicas")
