"""Two small kinds of objects that the embedded and the remote asyncio handles both return.

    Opening     `await opening` and `async with opening` both give the object that is opened
    Rows        `async for key, value in rows`, fetched one chunk at a time

The iterators are classes and not asynchronous generators. So a scan that is abandoned half-way
releases its snapshot as soon as the last reference to it is dropped; a generator would keep it
until the event loop finalizes it.

Threading: on the loop that created them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, NamedTuple, Protocol, Self, TypeVar

from marram.foundation.knobs import knob

T = TypeVar("T", bound=AbstractAsyncContextManager[Any])

Pair = tuple[bytes, bytes]

CHUNK_ROWS = knob("handles.chunk_rows", 1000)
"""The number of rows that a scan over a connection fetches at once, by default."""


class Opening(Generic[T]):
    """An object that is opened when this is awaited, or entered with `async with`."""

    __slots__ = ("_open", "_opened")

    def __init__(self, open_: Callable[[], Awaitable[T]]) -> None:
        self._open = open_
        self._opened: T | None = None

    def __await__(self) -> Generator[Any, Any, T]:
        return self._open().__await__()

    async def __aenter__(self) -> T:
        self._opened = await self._open()
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *exc: Any) -> bool | None:
        assert self._opened is not None, "entered before it is left"
        return await self._opened.__aexit__(*exc)


class ScanArguments(NamedTuple):
    """The arguments of a scan, as DB.scan_chunks() takes them."""

    prefix: bytes
    start: bytes | None
    stop: bytes | None
    reverse: bool
    limit: int | None
    chunk: int


class Chunks(Protocol):
    """The source of a scan's rows. A chunk may be empty without being the last."""

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk; None at the end."""
        ...


class Rows:
    """An asynchronous iterator of pairs."""

    __slots__ = ("_at", "_chunk", "_chunks")

    def __init__(self, chunks: Chunks) -> None:
        self._chunks: Chunks | None = chunks
        self._chunk: list[Pair] = []
        self._at = 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Pair:
        while self._at == len(self._chunk):
            found = None if self._chunks is None else await self._chunks.fetch()
            if found is None:
                self._chunks = None
                raise StopAsyncIteration
            self._chunk = found
            self._at = 0
        pair = self._chunk[self._at]
        self._at += 1
        return pair

    def lists(self) -> Lists:
        """Return an iterator over the same pairs in lists. Call it before taking any pair."""
        assert self._chunks is not None
        return Lists(self._chunks)


class Lists:
    """An asynchronous iterator of lists of pairs."""

    __slots__ = ("_chunks",)

    def __init__(self, chunks: Chunks) -> None:
        self._chunks: Chunks | None = chunks

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Pair]:
        while self._chunks is not None:
            found = await self._chunks.fetch()
            if found:
                return found
            if found is None:
                self._chunks = None
        raise StopAsyncIteration


class Keys:
    """An asynchronous iterator of keys."""

    __slots__ = ("_rows",)

    def __init__(self, rows: Rows) -> None:
        self._rows = rows

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        return (await self._rows.__anext__())[0]
