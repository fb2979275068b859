"""Where an adapter's data is: a directory that processes share, or a server's URL.

The host is the library that uses an adapter.

    Location        for hosts with threads
    AsyncLocation   for hosts with event loops

* The store is opened on first use, because hosts create their adapters while they read settings.
* Each adapter sees only the keys below its own prefix, so all of them can share a directory. A
  prefix ends with "/".
* close() releases only the location's own reference to a handle (rule one-counted-handle). A call
  inside `_use()` keeps the handle open.
* A location may be used on both sides of fork().
* The adapters of this package also call the methods that begin with "_".

Not here: opening and closing the handles (_shares.py).
Threading: any thread may use a Location, and any event loop an AsyncLocation.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Generic, TypeVar

import marram
from marram.adapters._shares import Counted, LoopHandles, Share, counted_handle, name_of

T = TypeVar("T")

Place = str | os.PathLike[str]
"""A directory; or marram://host[:port][/keyspace], or any other URL for marram.connect()."""

_AFTER_SLASH: Final = chr(ord("/") + 1)
_OF_SHARING: Final = ("shared", "linger", "near_bytes")
# The most locations that _lasting() keeps. A site needs few, but its tests may each make a new one.
_LASTING_MAX: Final = 32

_lasting_by_name: dict[str, Location] = {}


class Location:
    """A store's keys below a prefix, as a mapping of str to bytes."""

    def __init__(self, place: Place, prefix: str, **options: Any) -> None:
        """options: for marram.open(), where shared defaults to True; or for marram.connect().

        Options that begin with "_" describe the adapter instead; see _Settings.
        """
        self._settings = _Settings(place, prefix, **options)
        self._share = Share()

    @staticmethod
    def _lasting(place: Place, prefix: str, **options: Any) -> Location:
        """Return this process's one Location with these arguments.

        It is for hosts that make an adapter for each thread or request, and drop it afterwards.
        """
        name = prefix + name_of(os.fspath(place), options)
        found = _lasting_by_name.get(name)
        if found is None:
            found = _lasting_by_name.setdefault(name, Location(place, prefix, **options))
            for oldest in list(_lasting_by_name)[:-_LASTING_MAX]:
                _lasting_by_name.pop(oldest, None)
        return found

    @staticmethod
    def _close_lasting(prefix: str) -> None:
        """Close the locations of _lasting() that have this prefix."""
        for location in list(_lasting_by_name.values()):
            if location._settings.prefix == prefix:
                location.close()

    @property
    def db(self) -> marram.Handle:
        """The handle, which is valid until close(). Raises what marram.open() does."""
        return self._counted().db

    @property
    def view(self) -> marram.TypedDB[str, bytes]:
        """A view of the keys below the prefix, which is valid until close()."""
        return self._view_of(self.db)

    @contextmanager
    def _use_db(self, *, adds: bool = False) -> Iterator[marram.Handle]:
        """Yield the handle, and keep it open until the block ends.

        adds: the block stores data. Raises InvalidArgument then if the store could evict that data.
        """
        share = Share()
        try:
            db = share.take(self._counted())
            if adds and share.counted is not None:
                self._settings.check_keeps(share.counted.eviction)
            yield db
        finally:
            # BackupFailed is already logged, and does not mean that the caller's operation failed.
            with suppress(marram.BackupFailed):
                share.end()

    @contextmanager
    def _use(self, *, adds: bool = False) -> Iterator[marram.TypedDB[str, bytes]]:
        """As _use_db(), but yield a view of the keys below the prefix."""
        with self._use_db(adds=adds) as db:
            yield self._view_of(db)

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete keys below the prefix atomically; missing ones are ignored."""
        with self._use_db() as db, db.batch() as batch:
            view = self._view_of(db).on(batch)
            for key in keys:
                view.delete(key)

    def delete_below(self, *folders: str) -> None:
        """Delete all keys in these folders atomically. A folder is "", or ends with "/"."""
        with self._use_db() as db, db.batch() as batch:
            for folder in folders:
                batch.delete_range(*self._settings.range_of(folder))

    def close(self) -> None:
        """Release the handle, and close it if nothing else uses it. The next use reopens it."""
        self._share.end()

    def _view_of(self, db: marram.Handle) -> marram.TypedDB[str, bytes]:
        return db.typed(str, bytes, self._settings.prefix)

    def _counted(self) -> Counted[marram.Handle]:
        counted, settings = self._share.counted, self._settings
        if counted is None:
            counted = counted_handle(settings.place, settings.open_options())
            self._share.take(counted)
            if settings.holds and counted.eviction is None:
                with suppress(marram.Error):  # a user may lack the permission
                    counted.eviction = counted.db.stats().get("eviction", {})
        return counted


class AsyncLocation:
    """A Location for event loops. It can be pickled; the copy acquires its handles itself."""

    def __init__(self, place: Place, prefix: str, **options: Any) -> None:
        """As Location."""
        self._made = os.fspath(place), prefix, options
        self._settings = _Settings(place, prefix, **options)
        # A blocking handle keeps a shared store open between loops. Without it, a host that runs
        # each call in a new loop would read the store from disk for each call.
        self._between_loops = Share()
        self._variants: dict[object, AsyncLocation] = {}

    @property
    def place(self) -> str:
        """The directory or URL, as it was given."""
        return self._settings.place

    def _variant(self, **traits: Any) -> AsyncLocation:
        """Return a cached copy of this location with `traits` as further arguments of _Settings.

        close_soon() closes the copies too.
        """
        name = tuple(traits.items())
        if name not in self._variants:
            place, prefix, options = self._made
            self._variants.setdefault(name, AsyncLocation(place, prefix, **options, **traits))
        return self._variants[name]

    async def db(self) -> marram.AsyncHandle:
        """Return the running loop's handle, valid until close(). Raises as marram.open() does."""
        return (await self._counted()).db

    async def view(self) -> marram.AsyncTypedDB[str, bytes]:
        """Return a view of the keys below the prefix, which is valid until close()."""
        return self._view_of(await self.db())

    def _use_db(self, *, adds: bool = False) -> _Use[marram.AsyncHandle]:
        """For `async with`: give the running loop's handle, and keep it open during the block."""
        return _Use(self, lambda db: db, adds)

    def _use(self, *, adds: bool = False) -> _Use[marram.AsyncTypedDB[str, bytes]]:
        """As _use_db(), but give the keys below the prefix."""
        return _Use(self, self._view_of, adds)

    async def children(self, folder: str = "", limit: int | None = None) -> AsyncIterator[str]:
        """Yield the distinct names in `folder`: what follows it in a key, up to the next "/"."""
        start, count = folder, 0
        # Each lookup finds one name and skips the other keys below it, instead of reading them.
        while limit is None or count < limit:
            async with self._use() as view:
                found = [key async for key in view.scan(folder, start, limit=1, keys_only=True)]
            if not found:
                return
            name, slash, _ = found[0][len(folder) :].partition("/")
            yield name
            count += 1
            start = folder + name + (_AFTER_SLASH if slash else "\0")

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Delete keys below the prefix atomically; missing ones are ignored."""
        async with self._use_db() as db, db.batch() as batch:
            view = self._view_of(db).on(batch)
            for key in keys:
                view.delete(key)

    async def delete_below(self, *folders: str) -> None:
        """Delete all keys in these folders atomically. A folder is "", or ends with "/"."""
        async with self._use_db() as db, db.batch() as batch:
            for folder in folders:
                batch.delete_range(*self._settings.range_of(folder))

    async def close(self) -> None:
        """Release the running loop's handle, and close it if nothing else uses it.

        The next use reopens it.
        """
        handles = await LoopHandles.of_running_loop()
        handles.shares.pop(self, None)
        try:
            await handles.close_unused()
        finally:
            if self._between_loops.counted is not None:
                await asyncio.to_thread(self._between_loops.end)

    def close_soon(self) -> None:
        """Release the handles of all loops; for hosts whose close() is not a coroutine."""
        for handles in LoopHandles.of_all_loops():
            handles.shares.pop(self, None)
        self._between_loops.end()
        for variant in list(self._variants.values()):
            variant.close_soon()

    def _view_of(self, db: marram.AsyncHandle) -> marram.AsyncTypedDB[str, bytes]:
        return db.typed(str, bytes, self._settings.prefix)

    async def _counted(self) -> Counted[marram.AsyncHandle]:
        handles, settings = await LoopHandles.of_running_loop(), self._settings
        counted = handles.shares.get(self)
        if counted is None:
            place, options = settings.place, settings.open_options()
            counted = handles.shares[self] = await handles.counted_handle(place, options)
            if "://" not in place and options["shared"] and self._between_loops.counted is None:
                self._between_loops.take(await asyncio.to_thread(counted_handle, place, options))
            if settings.holds and counted.eviction is None:
                with suppress(marram.Error):  # a user may lack the permission
                    counted.eviction = (await counted.db.stats()).get("eviction", {})
        return counted

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AsyncLocation) and self._made == other._made

    def __hash__(self) -> int:
        return object.__hash__(self)

    def __getstate__(self) -> Any:
        return self._made

    def __setstate__(self, made: Any) -> None:
        place, prefix, options = made
        self.__init__(place, prefix, **options)  # type: ignore[misc]


class _Use(Generic[T]):
    """Keeps a handle open during one call.

    This is not an async generator, because a loop's shutdown could finalize that while the call is
    still running.
    """

    def __init__(
        self, location: AsyncLocation, part: Callable[[marram.AsyncHandle], T], adds: bool
    ) -> None:
        self._location = location
        self._adds = adds
        self._part = part

    async def __aenter__(self) -> T:
        counted = await self._location._counted()
        if self._adds:
            self._location._settings.check_keeps(counted.eviction)
        self._share = counted
        return self._part(self._share.db)

    async def __aexit__(self, *exc: object) -> None:
        del self._share


class _Settings:
    """The arguments of a location."""

    def __init__(
        self,
        place: Place,
        prefix: str,
        *,
        _holds: str = "",
        _has_ttl: bool = False,
        _only_reads: bool = False,
        **options: Any,
    ) -> None:
        """The arguments that begin with "_" describe the adapter.

        _holds: a name for its data in the refusal of an evicting store; "" for a cache.
        _has_ttl: whether its data has a time to live.
        _only_reads: it refuses writes. No store is created, and the directory may be read-only.
        """
        self.place = os.fspath(place)
        self.prefix = prefix
        self.holds = _holds
        self._has_ttl = _has_ttl
        self._only_reads = _only_reads
        self._options = {"shared": True, **options}

    def open_options(self) -> dict[str, Any]:
        """Return the options for marram.open()."""
        options = self._options
        if not self._only_reads or "://" in self.place or options.get("restore_from"):
            return options
        if os.access(os.path.expanduser(self.place), os.W_OK):
            # Don't use read_only=True here, because other processes may be writing to the store.
            # A reader loses nothing, whatever durability the writers have chosen.
            terms = {"_least_terms": None} if options["shared"] else {}
            return {**options, "create": False, **terms}
        of_store = {name: value for name, value in options.items() if name not in _OF_SHARING}
        return {**of_store, "shared": False, "read_only": True}

    def range_of(self, folder: str) -> tuple[bytes, bytes]:
        """Return the range [start, stop) of the keys in a folder below the prefix."""
        start = self.prefix + folder
        return start.encode(), (start[:-1] + _AFTER_SLASH).encode()

    def check_keeps(self, eviction: dict[str, Any] | None) -> None:
        """Raise InvalidArgument if the store may evict this data. eviction: as in stats()."""
        if eviction and eviction["max_bytes"]:
            policy = eviction["policy"]
            needs_ttl = policy == "ttl" or policy.startswith("volatile-")
            if policy != "none" and (self._has_ttl or not needs_ttl):
                raise _eviction_error(self.holds, policy)


def _eviction_error(holds: str, policy: str) -> marram.InvalidArgument:
    return marram.InvalidArgument(
        f"{holds} are not written to this store, because it evicts keys when it is full "
        f"(eviction={policy!r}): give them a directory or a server that is not a cache"
    )
