"""Scans, batch, snapshot and transaction for asyncio, whatever keeps the keys.

Owns their methods. How one reads and commits is in the class below it: aio.py has those of a store
in this process, client/views.py those of servers, client/foreign/views.py those of other engines.
client/blocking.py has the same for threads, and is made from this file.

Threading: one task, or thread, at a time each.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any, Protocol, Self, TypeVar, overload

from marram.api.handles.aio_watch import AsyncSource, AsyncWatch
from marram.api.handles.opening import CHUNK_ROWS, Chunks, Keys, Lists, Rows, Wanted
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import Position

T = TypeVar("T")


class AsyncScans(ABC):
    """What a handle tells of many keys: those that are there, and those that change."""

    __slots__ = ()

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        at_least: Position | None = None,
    ) -> Rows:
        """The pairs with start <= key < stop and the prefix, in key order, at one position.

        at_least: of a state that holds this position. Raises Behind.
        Where several groups share the keys each shows one of its own, and each key comes once.
        """
        return Rows(self._chunks(Wanted(prefix, start, stop, reverse, limit, CHUNK_ROWS), at_least))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
        *,
        at_least: Position | None = None,
    ) -> Lists:
        """scan(), in lists of at most `chunk` pairs: of a server, what one round trip brings."""
        return Lists(self._chunks(Wanted(prefix, start, stop, reverse, limit, chunk), at_least))

    def __aiter__(self) -> Keys:
        """The keys, in order."""
        return Keys(self.scan())

    def watch(
        self,
        prefix: bytes = b"",
        after: str | Position | None = None,
        *,
        snapshot: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncWatch:
        """`async for event in db.watch()`: changes as they are committed; as DB.watch().

        Of a server, with `after` and `snapshot` left out, it begins when it is asked for the first.
        """
        return AsyncWatch(self.source(prefix, after, copies=snapshot), timeout_s)

    @abstractmethod
    def source(self, prefix: bytes, after: str | Position | None, *, copies: bool) -> AsyncSource:
        """What a watch() reads."""

    @abstractmethod
    def _chunks(self, wanted: Wanted, at_least: Position | None) -> Chunks: ...


class Collects(Protocol):
    """What a transaction's changes go to."""

    def put(self, key: bytes, value: bytes, ttl: float | None) -> object:
        """Add a put. Raises InvalidType, InvalidArgument."""
        ...

    def delete(self, key: bytes) -> object:
        """Add a deletion. Raises InvalidType, InvalidArgument."""
        ...


class CollectsRanges(Collects, Protocol):
    """What a batch's changes go to."""

    def delete_range(self, start: bytes, stop: bytes | None) -> object:
        """Add the deletion of [start, stop). Raises InvalidType."""
        ...

    def __len__(self) -> int: ...


class AsyncBatch(ABC):
    """Collects changes for one atomic commit."""

    __slots__ = ()

    def put(self, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """Set a key when the batch commits."""
        self._changes.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Remove a key when the batch commits; a missing one is fine."""
        self._changes.delete(key)

    def delete_range(self, start: bytes, stop: bytes | None) -> None:
        """Remove every key of [start, stop) when the batch commits; None: to the end."""
        self._changes.delete_range(start, stop)

    def __len__(self) -> int:
        return len(self._changes)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._end(commits=kind is None)

    @property
    @abstractmethod
    def _changes(self) -> CollectsRanges: ...

    @abstractmethod
    async def _end(self, *, commits: bool) -> None:
        """Commit what was collected, or forget it."""


class _AsyncView(ABC):
    """Reads of one position."""

    __slots__ = ()

    @property
    @abstractmethod
    def position(self) -> Position:
        """The position it shows. Raises CrossSlot: several groups have one each, and no key was
        asked for yet.
        """

    @overload
    async def get(self, key: bytes) -> bytes | None: ...
    @overload
    async def get(self, key: bytes, default: T) -> bytes | T: ...
    async def get(self, key: bytes, default: Any = None) -> Any:
        """The value of `key` as it is here, or `default`."""
        value = await self._value(key)
        return default if value is None else value

    async def contains(self, key: bytes) -> bool:
        """Whether `key` is there."""
        try:
            return await self._value(key) is not None
        except WrongType:
            return True

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Rows:
        """The pairs with start <= key < stop and the prefix, in key order, as they are here."""
        return Rows(self._chunks(Wanted(prefix, start, stop, reverse, limit, CHUNK_ROWS)))

    async def __aenter__(self) -> Self:
        return self

    @abstractmethod
    async def _value(self, key: bytes) -> bytes | None: ...

    @abstractmethod
    def _chunks(self, wanted: Wanted) -> Chunks: ...


class AsyncSnapshot(_AsyncView):
    """The state at one position; close it to let old versions go.

    Where several groups share the keys it is of one of them: of the first key that it is asked for.
    After that keys of others raise CrossSlot, and ranges always do whose keys share no {tag}.
    """

    __slots__ = ()

    @abstractmethod
    async def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """The values of `keys` at the position, None for missing ones. Raises WrongType."""

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
    ) -> Lists:
        """scan(), in lists of at most `chunk` pairs."""
        return Lists(self._chunks(Wanted(prefix, start, stop, reverse, limit, chunk)))

    @abstractmethod
    async def close(self) -> None:
        """Let go of the position; idempotent."""

    async def __aexit__(self, *exc: object) -> None:
        await self.close()


class AsyncTransaction(_AsyncView):
    """Reads one snapshot and its own writes, commits if nothing it read has changed since.

    Where several groups share the keys all of its keys have to be of one, as a snapshot's.
    """

    __slots__ = ()

    def put(self, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """Set a key when the transaction commits."""
        self._writes.put(key, value, ttl)

    def delete(self, key: bytes) -> None:
        """Remove a key when the transaction commits; a missing one is fine."""
        self._writes.delete(key)

    @abstractmethod
    async def commit(self) -> None:
        """Commit now; the context does it at its end.

        Raises Conflict, CrossSlot: nothing was written.
        """

    @abstractmethod
    async def rollback(self) -> None:
        """Forget the writes; the context does it when an exception leaves it."""

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            await self.commit()
        else:
            await self.rollback()

    @property
    @abstractmethod
    def _writes(self) -> Collects: ...
