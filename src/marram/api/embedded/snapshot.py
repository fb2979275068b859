"""Snapshot: the read-only view of one position that DB.snapshot() returns.

Every answer is as of one position and one time: keys expire by the clock at which the snapshot was
taken. That position is committed before anything is returned. A snapshot stays readable after the
store was handed over to another process (Store.hand_over()).

Not here: keeping old versions, which the engine does (Pin).
Threading: any thread. Each slice of a scan briefly takes the store's lock.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Self, TypeVar, overload

from marram.api.embedded.key_methods import Wait
from marram.api.handles.hiding import Hiding
from marram.api.handles.mapping import Ordered
from marram.errors import InvalidArgument
from marram.foundation.arguments import checked_count, scan_bounds, to_bytes
from marram.foundation.coding.entry import Stored, is_string, string_of
from marram.foundation.coding.live import is_gone
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.uninterrupted import shielded_if_plain
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS, Absent, Pin, Rows
from marram.storage.store.store import Store

T = TypeVar("T")

CHUNK_ROWS = knob("embedded.snapshot.chunk_rows", SLICE_KEYS)
"""The number of rows that a scan yields at a time, by default."""

_EXAMINED_MIN = 4

_MISSING: Any = object()

# A closed snapshot's pin. The real one would keep the map in memory after a hand-over.
_RELEASED: Any = Absent(InvalidArgument("the snapshot is closed"))


class Snapshot(Ordered, Hiding):
    """A read-only view of the store at one point in time.

    Close it, so that old versions can be dropped.
    """

    __slots__ = ("_keyspace", "_now_ms", "_pin", "_sequence", "_store", "is_closed")

    _hidden = ("entries", "first", "held", "pin")

    def __init__(self, store: Store, keyspace: int, wait: Wait) -> None:
        """Use DB.snapshot(). Returns once the snapshot's position is committed."""
        self.is_closed: bool = True  # until there is something to release
        self._store = store
        self._keyspace = keyspace
        self._pin: Pin = store.snapshot()
        self.is_closed = False
        self._sequence = self._pin.position
        self._now_ms = store.now_ms()
        try:
            wait(self._sequence)
        except BaseException:
            self.close()
            raise

    @property
    def _env(self) -> Env:
        return self._store.env

    @property
    def pin(self) -> Pin:
        """The engine's snapshot behind it, for Store.changed_since()."""
        return self._pin

    @property
    def position(self) -> Position:
        """The position that the snapshot shows."""
        return self._store.position_at(self._sequence)

    @overload
    def get(self, key: bytes) -> bytes | None: ...
    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...
    def get(self, key: bytes, default: Any = None) -> Any:
        """Return the value of `key` in the snapshot, or `default` if the key is missing."""
        entry = self.held(to_bytes(key, "key"))
        if entry is None:
            return default
        return entry if isinstance(entry, bytes) else string_of(entry)

    @shielded_if_plain
    def held(self, key: bytes) -> Stored | None:
        """Like get(), but return the stored entry, with its deadline and type (entry.py)."""
        self._check()
        entry = self._pin.get(self._keyspace, key)
        return None if entry is None or is_gone(entry, self._now_ms) else entry

    @shielded_if_plain
    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""
        wanted = [to_bytes(key, "key") for key in keys]
        self._check()
        now_ms = self._now_ms
        return [
            entry
            if entry is None or isinstance(entry, bytes)
            else None
            if is_gone(entry, now_ms)
            else string_of(entry)
            for entry in self._pin.get_many(self._keyspace, wanted)
        ]

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like DB.scan(), at the snapshot's position."""
        return chain.from_iterable(self.scan_chunks(prefix, start, stop, reverse, limit))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = CHUNK_ROWS,
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Like scan(), but yield lists of at most `chunk` pairs."""
        left = checked_count(limit, "limit")
        for rows in self.entries(prefix, start, stop, reverse, left, chunk):
            pairs = _strings(rows)
            if left is not None:  # the limit counts pairs, not the collections that were skipped
                pairs = pairs[:left]
                left -= len(pairs)
            if pairs:
                yield pairs
            if left == 0:
                return

    def first(
        self, count: int, prefix: bytes, start: bytes | None, stop: bytes | None, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `count` pairs of scan().

        For a short scan this is cheaper than a generator.
        """
        low, high = scan_bounds(prefix, start, stop)
        self._check()
        found: list[tuple[bytes, bytes]] = []
        if count:
            scan = self._begin(low, high, reverse, max(count, _EXAMINED_MIN))
            while len(found) < count and (rows := self._next(scan)) is not None:
                found += _strings(rows)
        return found if len(found) <= count else found[:count]

    def entries(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        wanted: int | None = None,
        chunk: int = CHUNK_ROWS,
        **former: int | None,
    ) -> Iterator[list[tuple[bytes, Stored]]]:
        """Yield lists of all rows in a range, as stored: with deadlines and types (entry.py).

        wanted: how many rows the caller is likely to take, or None for all. It only sizes the
        lists.
        limit: the most rows to yield; keyword only.
        """
        low, high = scan_bounds(prefix, start, stop)
        left = checked_count(former.pop("limit", None), "limit")
        if former:
            raise TypeError(f"entries() has no argument {next(iter(former))!r}")
        wanted = left if wanted is None else wanted
        size = checked_count(chunk, "chunk") or 1
        if wanted is not None:
            # Keep a minimum: some keys may be deleted or expired, and each list takes the lock.
            size = min(size, max(wanted, _EXAMINED_MIN))
        self._check()
        scan = self._begin(low, high, reverse, size)
        while left is None or left > 0:
            self._check()
            rows = self._next(scan)
            if rows is None:
                return
            if left is not None:
                rows = rows[:left]
                left -= len(rows)
            yield rows

    @shielded_if_plain
    def _begin(self, low: bytes, high: bytes | None, reverse: bool, wanted: int) -> Iterator[Rows]:
        return self._pin.scan(
            self._keyspace, low, high, self._now_ms, reverse=reverse, chunk=wanted,
            lock=self._store.lock,
        )  # fmt: skip

    @shielded_if_plain
    def _next(self, scan: Iterator[Rows]) -> Rows | None:
        return next(scan, None)

    def close(self) -> None:
        """Release the snapshot; idempotent."""
        if not self.is_closed:
            self.is_closed = True
            pin, self._pin = self._pin, _RELEASED
            if self._store.closed is None and pin is not _RELEASED:
                self._store.release(pin)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "is_closed"):  # else a signal handler raised before __init__() set it
            self.close()

    def _check(self) -> None:
        if self._store.closed is not None and not self._store.has_moved:
            self._store.check_open()
        if self.is_closed:
            raise InvalidArgument("the snapshot is closed")


def _strings(rows: Rows) -> list[tuple[bytes, bytes]]:
    """Return the rows whose values are strings; the same list if all are plain bytes."""
    for row in rows:
        if type(row[1]) is not bytes:
            return [(key, string_of(entry)) for key, entry in rows if is_string(entry)]
    return rows  # type: ignore[return-value]
