"""The shields that keep signal handlers out of the embedded API's calls.

A handler can raise, or call the store again, between any two steps of interpreted code on the main
thread, but never in compiled code. So a call that changes the store, or holds its lock, needs a
shield wherever it runs interpreted code. There are two:

    helper    a helper thread runs the call (env/uninterrupted.py)
    deferred  the main thread runs it, and the handlers wait (env/deferred_signals.py). That is
              quicker, but only for a call that need not wait; otherwise the helper runs it

A method names what it does by a decorator, which chooses the shield:

                                                                  interpreted  compiled
    decorator          for a call that                                         memory  lsm
    shielded           runs modules that are never compiled       helper       helper  helper
    shielded_read      reads under the lock, and may open a table helper       none    helper
    shielded_if_pure   stays in compiled modules                  helper       none    none
    shielded_update    like shielded_read, and takes microseconds deferred     none    helper
    shielded_write     like shielded_if_pure, in microseconds     deferred     none    none

get() takes no lock and changes nothing on the memory engine, so it has no shield there. Nor has it
one for a committed string in the lsm engine's memtable. Otherwise it is shielded like a write.

`shielded` and `shielded_if_pure` are defined in env/uninterrupted.py, because the store uses them.
Threading: any thread. On any thread but the main one a shield is a plain call.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar

from marram.api.embedded.key_methods import KeyMethods
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.foundation.coding.position import Position
from marram.foundation.env import uninterrupted
from marram.foundation.env.api import Env
from marram.foundation.env.uninterrupted import shielded
from marram.foundation.native.brief import refuse_inside
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store.store import Store

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

T = TypeVar("T")
P = ParamSpec("P")


class _OfStore(Protocol):
    _store: Store

    @property
    def _env(self) -> Env: ...


S = TypeVar("S", bound=_OfStore)


def shielded_read(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Shield a method that reads under the store's lock. Opening a table runs interpreted code."""
    call_shielded = shielded(method)
    if not cython.compiled:
        return call_shielded

    @wraps(method)
    def call(self: S, *args: P.args, **kwargs: P.kwargs) -> T:
        in_memory = type(self._store.engine) is MemoryEngine
        return (method if in_memory else call_shielded)(self, *args, **kwargs)

    # For mypy, call() has another type only because its first parameter has a name.
    return call  # type: ignore[return-value]


def shielded_update(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Shield a method that reads under the lock and writes, in microseconds unless it waits."""
    return shielded_read(method) if cython.compiled else _deferring(method, writes=True)


def shielded_write(method: Callable[Concatenate[S, P], T]) -> Callable[Concatenate[S, P], T]:
    """Shield a method that stays in compiled modules, and takes microseconds unless it waits."""
    return method if cython.compiled else _deferring(method, writes=True)


def _deferring(
    method: Callable[Concatenate[S, P], T],
    *,
    writes: bool,
    check: Callable[[S], None] | None = None,
) -> Callable[Concatenate[S, P], T]:
    """Wrap a method in the deferred shield.

    check: called on the caller's thread for rule check-each-write, because the method itself may
    run on the helper's thread.
    """
    from marram.foundation.env import deferred_signals

    @wraps(method)
    def call(self: S, *args: P.args, **kwargs: P.kwargs) -> T:
        if OPEN and check is not None:
            check(self)
        refuse_inside()
        store, work = self._store, partial(method, self, *args, **kwargs)
        run, group_commit = store.env.uninterrupted, store.group_commit
        if run is not uninterrupted.run or (writes and group_commit.sync_each):
            return run(work)
        return deferred_signals.run(work, store.writer.is_quick if writes else group_commit.is_idle)

    # For mypy, call() has another type only because its first parameter has a name.
    return call  # type: ignore[return-value]


if TYPE_CHECKING or cython.compiled:
    ShieldedKeyMethods = KeyMethods
else:

    class ShieldedKeyMethods(KeyMethods):
        """get(), put() and delete() with the shields that they need when they run interpreted."""

        __slots__ = ()

        put = _deferring(KeyMethods.put, writes=True, check=check_write)
        delete = _deferring(KeyMethods.delete, writes=True, check=check_write)
        _shielded_get = _deferring(KeyMethods._get, writes=False)

        @wraps(KeyMethods.get)
        def get(self, key: bytes, default: Any = None, *, at_least: Position | None = None) -> Any:
            if OPEN:
                note_read(self, key)
            if at_least is not None:
                self._check_reached(at_least)
            if type(self._writer.engine) is MemoryEngine:
                return self._get(key, default)
            committed = self._positions.committed
            value = self._store.engine.recent(self._keyspace, key) if type(key) is bytes else None
            if type(value) is bytes and self._positions.last == committed:
                if self._writer.usage is not None:
                    self._writer.usage.touch(key)
                return value
            return self._shielded_get(key, default)
