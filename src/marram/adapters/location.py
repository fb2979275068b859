"""Where an adapter's data is: a directory that processes share, or a server's URL.

It opens and closes the adapters' handles. The host is the library that uses an adapter.

    Location        for hosts with threads
    AsyncLocation   for hosts with event loops

* The store is opened on first use, because hosts create their adapters while they read settings.
* Each adapter sees only the keys below its own prefix, so all of them can share a directory. A
  prefix ends with "/".
* A location may be used on both sides of fork(). So there is no lock here, which a child could
  inherit locked.

Threading: any thread may use a Location. Any event loop may use an AsyncLocation, and gets a handle
of its own.
"""

from __future__ import annotations

import os
from asyncio import AbstractEventLoop, get_running_loop, run_coroutine_threadsafe
from collections.abc import AsyncIterator, Iterable
from typing import Any
from weakref import WeakKeyDictionary

import marram

Place = str | os.PathLike[str]
"""A directory; or marram://host[:port][/keyspace], or any other URL for marram.connect()."""


class Location:
    """A store's keys below a prefix, as a mapping of str to bytes."""

    def __init__(self, place: Place, prefix: str, **options: Any) -> None:
        """options: for marram.open(), where shared defaults to True; or for marram.connect()."""
        self._place = os.fspath(place)
        self._prefix = prefix
        self._options = options
        self._opened: dict[str, marram.Handle] = {}

    @property
    def db(self) -> marram.Handle:
        """The handle. Raises what marram.open() does."""
        db = self._opened.get(self._place)
        if db is None:
            made = self._open()
            db = self._opened.setdefault(self._place, made)
            if db is not made:  # another thread was first
                made.close()
        return db

    @property
    def view(self) -> marram.TypedDB[str, bytes]:
        """The keys below the prefix."""
        return self.db.typed(str, bytes, self._prefix)

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete keys below the prefix atomically; missing ones are ignored."""
        view = self.view
        with self.db.batch() as batch:
            for key in keys:
                view.on(batch).delete(key)

    def delete_below(self, *folders: str) -> None:
        """Delete all keys in these folders atomically. A folder is "", or ends with "/"."""
        with self.db.batch() as batch:
            for folder in folders:
                batch.delete_range(*_range(self._prefix + folder))

    def close(self) -> None:
        """Close the handle. The next use opens a new one."""
        while self._opened:
            self._opened.popitem()[1].close()

    def _open(self) -> marram.Handle:
        return marram.open(self._place, **{"shared": True, **self._options})


class AsyncLocation:
    """A Location for event loops. It can be pickled; the copy opens its own handles."""

    def __init__(self, place: Place, prefix: str, **options: Any) -> None:
        """As Location."""
        self._made = os.fspath(place), prefix, options
        self._opened: WeakKeyDictionary[AbstractEventLoop, marram.AsyncHandle] = WeakKeyDictionary()

    @property
    def place(self) -> str:
        """The directory or URL, as it was given."""
        return self._made[0]

    async def db(self) -> marram.AsyncHandle:
        """The running loop's handle. Raises what marram.open() does."""
        loop = get_running_loop()
        db = self._opened.get(loop)
        if db is None:
            made = await self._open()
            db = self._opened.setdefault(loop, made)
            if db is not made:  # another task was first
                await made.close()
        return db

    async def view(self) -> marram.AsyncTypedDB[str, bytes]:
        """Return the keys below the prefix."""
        return (await self.db()).typed(str, bytes, self._made[1])

    async def children(self, folder: str = "", limit: int | None = None) -> AsyncIterator[str]:
        """Yield the distinct names in `folder`: what follows it in a key, up to the next "/"."""
        view, start, count = await self.view(), folder, 0
        while limit is None or count < limit:  # one lookup for each name, not for each key
            found = [key async for key in view.scan(folder, start=start, limit=1, keys_only=True)]
            if not found:
                return
            name, slash, _ = found[0][len(folder) :].partition("/")
            yield name
            count += 1
            start = folder + name + (_AFTER_SLASH if slash else "\0")

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Delete keys below the prefix atomically; missing ones are ignored."""
        db, view = await self.db(), await self.view()
        async with db.batch() as batch:
            for key in keys:
                view.on(batch).delete(key)

    async def delete_below(self, *folders: str) -> None:
        """Delete all keys in these folders atomically. A folder is "", or ends with "/"."""
        db = await self.db()
        async with db.batch() as batch:
            for folder in folders:
                batch.delete_range(*_range(self._made[1] + folder))

    async def close(self) -> None:
        """Close the running loop's handle. The next use opens a new one."""
        db = self._opened.pop(get_running_loop(), None)
        if db is not None:
            await db.close()

    def close_soon(self) -> None:
        """Have every loop close its handle; for hosts whose close() is not a coroutine."""
        while self._opened:
            loop, db = self._opened.popitem()
            if loop.is_running():
                run_coroutine_threadsafe(db.close(), loop)

    async def _open(self) -> marram.AsyncHandle:
        place, _, options = self._made
        return await marram.open_async(place, **{"shared": True, **options})

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AsyncLocation) and self._made == other._made

    def __hash__(self) -> int:
        return object.__hash__(self)

    def __getstate__(self) -> Any:
        return self._made

    def __setstate__(self, made: Any) -> None:
        place, prefix, options = made
        self.__init__(place, prefix, **options)  # type: ignore[misc]  # as pickle does without it


_AFTER_SLASH = chr(ord("/") + 1)


def _range(folder: str) -> tuple[bytes, bytes]:
    """Return the range [start, stop) of the keys that begin with `folder`."""
    return folder.encode(), (folder[:-1] + _AFTER_SLASH).encode()
