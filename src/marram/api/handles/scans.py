"""The checked arguments of a scan, and the iterators that hand out its rows.

A back end delivers a scan in chunks, which are lists of pairs. The asynchronous iterators here are
classes and not generators. So a scan that is abandoned half-way releases its snapshot as soon as
the last reference to it is dropped; a generator would keep it until the event loop finalizes it.

Threading: each iterator by one thread or task at a time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from itertools import chain
from typing import Final, NamedTuple, Protocol, Self

from marram.errors import InvalidArgument
from marram.foundation.arguments import checked_count, scan_bounds, to_bytes
from marram.foundation.knobs import knob

Pair = tuple[bytes, bytes]

Chunks = Iterator[list[Pair]]
AsyncChunks = AsyncIterator[list[Pair]]
"""The rows of a scan, in lists that are never empty."""

CHUNK_ROWS: Final = knob("handles.chunk_rows", 1000)
"""The number of rows that a scan over a connection fetches at once, by default."""


class Scan(NamedTuple):
    """What a scan asks for. All keys in [start, stop) have the prefix.

    chunk: the most rows in a list, at least 1. keys_only: the back end may leave the values empty.
    """

    prefix: bytes
    start: bytes
    stop: bytes | None
    reverse: bool
    limit: int | None
    chunk: int
    keys_only: bool = False


def checked_scan(
    prefix: bytes,
    start: bytes | None,
    stop: bytes | None,
    reverse: bool,
    limit: int | None,
    chunk: int,
    keys_only: bool = False,
    after: bytes | None = None,
) -> Scan:
    """Return the arguments of scan_chunks() as a Scan. Raises InvalidType, InvalidArgument."""
    low, high = scan_bounds(prefix, start, stop)
    if after is not None:
        after = to_bytes(after, "after")
        low, high = rest_of(low, high, after, after + b"\0", reverse=reverse)
    most, per_chunk = checked_count(limit, "limit"), checked_count(chunk, "chunk") or 1
    fields = (to_bytes(prefix, "prefix"), low, high, reverse, most, per_chunk, keys_only)
    # Bypass Scan(), which is interpreted and would take a twentieth of a short scan's time.
    return tuple.__new__(Scan, fields)


def rest_of(
    start: bytes, stop: bytes | None, first: bytes, end: bytes | None, *, reverse: bool
) -> tuple[bytes, bytes | None]:
    """Return the part of [start, stop) that a scan reaches after the keys in [first, end)."""
    if reverse:
        return start, first if stop is None else min(stop, first)
    return (start, start) if end is None else (max(start, end), stop)


Rows = Iterator[Pair]
# chain runs in C, whereas a generator would run Python code for each pair.
rows: Final = chain.from_iterable


def closable_rows(chunks: Chunks) -> Rows:
    """Like rows(), with close(), which programs call on the scan of a transaction."""
    for chunk in chunks:
        yield from chunk


class AsyncRows:
    """An asynchronous iterator of pairs."""

    __slots__ = ("_chunk", "_chunks")

    def __init__(self, chunks: AsyncChunks) -> None:
        self._chunks = chunks
        self._chunk: Rows = iter(())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Pair:
        while (pair := next(self._chunk, None)) is None:
            self._chunk = iter(await anext(self._chunks))
        return pair

    def lists(self) -> AsyncChunks:
        """Return an iterator over the same pairs in lists. Call it before taking any pair."""
        return self._chunks


async_rows: Final = AsyncRows
# Unlike closable_rows(), this needs no way to close it, because no release has had aclose().
async_closable_rows: Final = AsyncRows


class AsyncKeys:
    """An asynchronous iterator of keys."""

    __slots__ = ("_rows",)

    def __init__(self, chunks: AsyncChunks) -> None:
        self._rows = AsyncRows(chunks)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        return (await anext(self._rows))[0]


class Fetching(Protocol):
    """A source of rows whose chunks may be empty without being the last."""

    async def fetch(self) -> list[Pair] | None:
        """Return the next chunk; None at the end."""
        ...


class Fetched:
    """The AsyncChunks of such a source, which is released at its end.

    A fetch begins only if the one before has ended by itself. Beside a running one it could repeat
    rows, and after a cancelled one it could skip some.
    """

    __slots__ = ("_is_fetching", "_source")

    def __init__(self, source: Fetching) -> None:
        self._source: Fetching | None = source
        self._is_fetching = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Pair]:
        while self._source is not None:
            if self._is_fetching:
                raise InvalidArgument(
                    "another task is reading this scan, or was cancelled while it did: "
                    "give each task a scan of its own"
                )
            self._is_fetching = True
            try:
                found = await self._source.fetch()
            except Exception:
                self._is_fetching = False
                raise
            self._is_fetching = False
            if found:
                return found
            if found is None:
                self._source = None
        raise StopAsyncIteration


class _BlockingFetching(Protocol):
    def fetch(self) -> list[Pair] | None: ...


def fetched(source: _BlockingFetching) -> Chunks:
    """Like Fetched, for a source that blocks, and has no empty chunks."""
    return iter(source.fetch, None)


async_fetched: Final = Fetched
