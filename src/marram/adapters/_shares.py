"""The handles of this process's adapters, and when they are closed.

Rule one-counted-handle: adapters with the same place and options have one handle for all threads,
and one for each event loop. Handles are reference-counted: each adapter holds a reference, called a
share, and so does each call while it runs. A handle is closed when its last share is released, or
when its event loop shuts down.

A share is a plain reference to the handle's Counted object, so Python does the counting. No lock is
needed, which a forked child could inherit in a locked state. An adapter that is garbage-collected
releases its share automatically.

Not here: which keys an adapter sees (location.py).
Threading: any thread; a LoopHandles on its loop.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Hashable
from contextlib import suppress
from contextvars import Context
from typing import Any, Generic, TypeVar
from weakref import WeakKeyDictionary, WeakValueDictionary, ref

import marram

H = TypeVar("H", marram.Handle, marram.AsyncHandle)


class Counted(Generic[H]):
    """A handle whose references are counted. eviction: caches db.stats()["eviction"]."""

    def __init__(self, db: H) -> None:
        self.db: H = db
        self.eviction: dict[str, Any] | None = None


def name_of(place: str, options: dict[str, Any]) -> str:
    """Return a cache key for marram.open()'s arguments. Calls with equal keys share a handle."""
    where = place if "://" in place else os.path.abspath(place)
    return repr((where, sorted(pair for pair in options.items() if pair[0] != "create")))


def _find(
    handles: WeakValueDictionary[str, Counted[H]], place: str, name: str
) -> Counted[H] | None:
    """Return the handle of that name, unless the program has removed or emptied its directory."""
    with suppress(OSError):
        if "://" in place or os.listdir(os.path.expanduser(place)):
            return handles.get(name)
    handles.pop(name, None)
    return None


# -- for threads -----------------------------------------------------------------------------------

_for_threads: WeakValueDictionary[str, Counted[marram.Handle]] = WeakValueDictionary()


def counted_handle(place: str, options: dict[str, Any]) -> Counted[marram.Handle]:
    """Return this process's handle for threads; open it if needed. Raises as marram.open() does."""
    name = name_of(place, options)
    found = _find(_for_threads, place, name)
    if found is None:
        made: marram.Handle = marram.open(place, **options)
        found = _for_threads.setdefault(name, Counted(made))
        if found.db is not made:  # another thread was first
            made.close()
    return found


class Share:
    """Keeps a handle for threads open. counted: None before take(), and after end()."""

    def __init__(self) -> None:
        self.counted: Counted[marram.Handle] | None = None

    def take(self, counted: Counted[marram.Handle]) -> marram.Handle:
        """Hold a reference to `counted`, and return its handle."""
        self.counted = counted
        return counted.db

    def end(self) -> None:
        """Release the share, and close the handle if no other is left. Raises as close() does."""
        counted, self.counted = self.counted, None
        if counted is not None:
            db, others = counted.db, ref(counted)
            del counted
            if others() is None:
                db.close()


# -- for event loops -------------------------------------------------------------------------------

_by_loop_id: WeakValueDictionary[int, LoopHandles] = WeakValueDictionary()


class LoopHandles:
    """The handles of one event loop, and their shares by owner.

    A handle refers to its loop, so an adapter that referred to the handle would keep the loop
    alive. Therefore only the loop refers to this object, through a timer that never fires.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        """Use of_running_loop()."""
        self.shares: WeakKeyDictionary[Hashable, Counted[marram.AsyncHandle]] = WeakKeyDictionary()
        self._loop = loop
        self._by_name: WeakValueDictionary[str, Counted[marram.AsyncHandle]] = WeakValueDictionary()
        self._unclosed: dict[ref[Counted[marram.AsyncHandle]], marram.AsyncHandle] = {}
        self._closing = asyncio.Lock()
        self._closer: asyncio.Task[None] | None = None
        self._life = self._until_shutdown()
        loop.call_later(math.inf, id, self, context=Context())

    @classmethod
    async def of_running_loop(cls) -> LoopHandles:
        """Return the running loop's LoopHandles; create it if needed."""
        loop = asyncio.get_running_loop()
        found = _by_loop_id.get(id(loop))
        if found is None:
            found = _by_loop_id[id(loop)] = cls(loop)
            await anext(found._life)
            for other in cls.of_all_loops():  # a loop may have been closed without a shutdown
                if other._loop.is_closed():
                    _by_loop_id.pop(id(other._loop), None)
                    await other._close_from_outside()
        return found

    @staticmethod
    def of_all_loops() -> list[LoopHandles]:
        """Return the LoopHandles of all loops. Any thread may call this."""
        return [found for each in _by_loop_id.valuerefs() if (found := each()) is not None]

    async def counted_handle(
        self, place: str, options: dict[str, Any]
    ) -> Counted[marram.AsyncHandle]:
        """Return this loop's handle; open it if needed. Raises as marram.open() does."""
        name = name_of(place, options)
        found = _find(self._by_name, place, name)
        if found is None:
            # Close unused handles first. If one has this store open with other options, the store
            # would refuse `options`.
            await self._close_quietly()
            made = Counted[marram.AsyncHandle](await marram.open_async(place, **options))
            self._unclosed[ref(made, self._on_last_share)] = made.db
            found = self._by_name.setdefault(name, made)  # another task may have been first
        return found

    async def close_unused(self) -> None:
        """Close the handles that have no share left. Raises what their close() does."""
        async with self._closing:
            while unused := self._unused():
                db = self._unclosed.pop(unused[0])
                try:
                    await db.close()
                except asyncio.CancelledError:
                    # Put the handle back, so that the loop's shutdown waits until it is closed.
                    self._unclosed[unused[0]] = db
                    raise

    def _unused(self) -> list[ref[Counted[marram.AsyncHandle]]]:
        return [counted for counted in self._unclosed if counted() is None]

    async def _close_quietly(self) -> None:
        while self._unused() or self._closing.locked():
            # BackupFailed is already logged. RuntimeError means that Python is exiting, which
            # closes the store.
            with suppress(marram.BackupFailed, RuntimeError):
                await self.close_unused()

    def _on_last_share(self, _: object) -> None:
        """Have the loop close unused handles. Any thread or finalizer may call this."""
        # call_later(0) delays the task by one iteration of the loop. A loop that stops in that
        # iteration would otherwise leave the task unfinished.
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._loop.call_later, 0, self._start_closer)

    def _start_closer(self) -> None:
        if self._unused() and (self._closer is None or self._closer.done()):
            self._closer = self._loop.create_task(self._close_quietly())

    async def _close_from_outside(self) -> None:
        """Close a closed loop's handles from another loop, as far as that is possible.

        The garbage collector frees their sockets.
        """
        for db in self._unclosed.values():
            with suppress(marram.BackupFailed, RuntimeError):
                await db.close()

    async def _until_shutdown(self) -> AsyncIterator[None]:
        """Close the handles when the loop shuts down.

        A loop has no shutdown hook, but asyncio.run() finalizes open async generators such as this
        one.
        """
        try:
            yield
        finally:
            self.shares.clear()
            await self._close_quietly()
            if self._closer is not None:
                await asyncio.wait([self._closer])
