"""The frequent calls of a shared handle: get(), put(), commit_if(), and those of queues and locks.

While this process owns the store, these methods call the embedded methods in C, and are as fast as
on an unshared store. While a background owner has the store, they use the client's fast path
(client/direct.py). Every other case, such as the first call after a move, takes the general path.

Not here: all other methods, and finding the store (handle.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from marram.api.embedded.transaction import HeldLock
from marram.api.handles.acks import Acks
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.api.handles.conditional import Outcome, Values
from marram.errors import Closed
from marram.foundation.arguments import LOCK_WAIT_S, Columns, Duration, lock_wait_ms
from marram.foundation.coding.position import Position
from marram.foundation.native.fork_flag import forked
from marram.shared.waits import patience_s
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.space import Space

if TYPE_CHECKING:
    from marram.api.client.direct import DirectCalls
    from marram.api.client.remote import RemoteDB
    from marram.api.embedded.db import DB
    from marram.api.handle import Handle
    from marram.commands.steps import Argument, Result, Step
    from marram.foundation.env.resource import Resource
    from marram.storage.store.store import Store

if False:  # only Cython takes this branch; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

T = TypeVar("T")

# HOT: compiled, these two aliases are C variables, which need no lookup by name.
_fork = forked
_open_blocks = OPEN


class WriteLock(Protocol):
    """A held write lock. It blocks other writers until commit, rollback or garbage collection."""

    def commit_with(
        self, writes: dict[bytes, bytes | None], add: dict[bytes, int], cached: Collection[bytes], /
    ) -> None:
        """Write one batch, as commit_if() does. Raises Conflict if the lock was lost.

        cached: the keys whose new values the client-side cache is to keep.
        """
        ...

    def rollback(self) -> None:
        """Release the lock without writing; idempotent."""
        ...


class SharedKeyMethods:
    """The hot path of SharedDB.

    _local: the embedded handle, if the last call found the store in this process; else None.
    _direct: the client's DirectCalls, if the last call went to a background owner; else None.
    """

    __slots__ = ("_direct", "_local")

    _local: DB | None
    _direct: DirectCalls | None

    @property
    def owner_calls(self) -> DirectCalls | None:
        """The client's fast path to the background owner; None unless the last call went there.

        Its methods raise Moved once the store has moved back to this process.
        """
        return self._direct

    def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
        """Return the value of `key`, or `default` if the key is missing.

            with marram.open("example") as db:
                db.put(b"color", b"red")
                print(db.get(b"color"))  # b'red'
                print(db.get(b"size", b"unknown"))  # b'unknown'

        at_least: raise Behind unless the store has reached this position.

        Raises InvalidType if the key is not bytes, and WrongType if the key holds a collection,
        such as a hash or a list.
        """
        if _open_blocks:
            note_read(self, key)
        local = self._local
        if local is not None and at_least is None:
            if (
                cython.compiled
                and not _fork.is_set
                and type(key) is bytes
                and type(local._writer.engine) is MemoryEngine
                and local._writer.usage is None
                and local._positions.last == local._positions.committed
            ):
                # HOT: this inlines KeyMethods._get() for a plain value. The GIL is held throughout,
                # so no other thread can move the store during the read. That makes the `try`
                # unnecessary, which would cost 5 % of the call.
                spaces = cython.cast(MemoryEngine, local._writer.engine).spaces
                entry = cython.cast(Space, spaces[local._keyspace]).map.get(key)
                if type(entry) is bytes:
                    return entry
                if entry is None:
                    return default
            try:
                return local._get(key, default) if cython.compiled else local.get(key, default)
            except Closed:
                pass
        elif (direct := self._direct) is not None and at_least is None and type(key) is bytes:
            try:
                found = direct.get(key)
                return default if found is None else found
            except Closed:
                pass
        return self._forward(methodcaller("get", key, default, at_least=at_least))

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
        acks: how many replicas must have the write. A shared directory has none.

        Raises InvalidType, InvalidArgument or StoreFull if nothing has changed, and OutcomeUnknown
        if the write may have happened.
        """
        if _open_blocks:
            check_write(self)
        local = self._local
        if local is not None and not keep_ttl and acks == 0:
            try:
                if cython.compiled:
                    local._put(key, value, ttl)
                else:
                    local.put(key, value, ttl)
                return
            except Closed:
                pass
        elif (direct := self._direct) is not None and ttl is None and not keep_ttl and acks == 0:
            try:
                direct.put(key, value)
                return
            except Closed:
                pass
        self._forward(methodcaller("put", key, value, ttl, keep_ttl=keep_ttl, acks=acks), acks)

    def cached(self, key: bytes) -> bytes | None:
        """As RemoteDB.cached(). While this process has the store, it is the same as get()."""
        local, direct = self._local, self._direct
        found: bytes | None
        if direct is not None and type(key) is bytes:
            return direct.cached(key)
        if local is not None:
            try:
                found = local._get(key, None) if cython.compiled else local.get(key)
            except Closed:
                pass
            else:
                return found
        value: bytes | None = self._on_either(methodcaller("get", key), methodcaller("cached", key))
        return value

    def commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None = None,
        *,
        timeout: Duration | None = LOCK_WAIT_S,
        acks: int | Acks = 0,
    ) -> Outcome:
        """Write one atomic batch if keys have the expected values, as DB.commit_if() does."""
        if _open_blocks:
            check_write(self)
        local = self._local
        try:
            if local is not None and not acks:
                return local.commit_if(expected, writes, add, timeout=timeout)
        except Closed:
            pass
        direct, token = self._direct, patience_s.set(lock_wait_ms(timeout) / 1000)
        try:
            try:
                if direct is not None and not acks:
                    return direct.commit_if(expected, writes, add, timeout)
            except Closed:
                pass
            outcome: Outcome = self._forward(
                methodcaller("commit_if", expected, writes, add, timeout=timeout, acks=acks), acks
            )
        finally:
            patience_s.reset(token)
        return outcome

    def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None:
        local, direct = self._local, self._direct
        try:
            if local is not None and not acks:
                local._put_many(pairs, ttl_ms, acks)
                return
            if direct is not None and not ttl_ms and not acks:
                direct.put_many(pairs)
                return
        except Closed:
            pass
        self._forward(methodcaller("_put_many", pairs, ttl_ms, acks), acks)

    def _step(
        self, step: Step, root: bytes, args: Sequence[Argument], now_ms: int, wait_ms: int
    ) -> Result | None:
        local, direct = self._local, self._direct
        try:
            if local is not None:
                return local._step(step, root, args, now_ms, wait_ms)
            if direct is not None:
                return direct.step(step, root, args, now_ms, wait_ms)
        except Closed:
            pass
        found: Result | None = self._forward(
            methodcaller("_step", step, root, args, now_ms, wait_ms)
        )
        return found

    def _lock_writes(
        self, timeout: Duration | None, keys: list[bytes]
    ) -> tuple[WriteLock, dict[bytes, bytes | None]]:
        """Acquire the write lock, for an exclusive transaction whose writes the caller buffers.

        Returns the lock and the prefetched values of `keys`. A key is left out if get() can read it
        without a request to the owner. Raises Locked.
        """
        while True:
            local, direct = self._local, self._direct
            try:
                if local is not None:
                    return HeldLock(local).acquire(lock_wait_ms(timeout) / 1000), {}
                if direct is not None:
                    return direct.lock(timeout, keys)
            except Closed as error:
                self._check_moved(error, None if local is None else local._store)
            # Forward a dummy call, which locates the store and sets `_local` or `_direct`.
            self._forward(type)

    @property
    def _resource(self) -> Resource:
        raise AssertionError("SharedDB implements this")

    @property
    def _place(self) -> tuple[str, int]:
        raise AssertionError("SharedDB implements this")

    def _check_moved(self, error: Closed, used: Store | None) -> None:
        raise AssertionError("SharedDB implements this")

    def _forward(self, work: Callable[[Handle], T], acks: int | Acks | None = None) -> T:
        raise AssertionError("SharedDB implements this")

    def _on_either(self, here: Callable[[DB], T], there: Callable[[RemoteDB], T]) -> T:
        raise AssertionError("SharedDB implements this")
