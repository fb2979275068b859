# Generated from aio_readers.py by tools/generate.py. Don't edit.
"""The batch, the snapshot and the transaction of every handle, for threads.

A back end supplies an Reader: the store at one position. A snapshot reads from a reader. A
transaction also records what it reads and writes, and gives that to the reader to commit. The
readers are in embedded/snapshot.py and embedded/transaction.py, client/readers.py and
foreign/readers.py.

Not here: the checks and the records of the writes (writes.py), and the refusal of writes that
bypass a block (bypasses.py).
Threading: each object by one task or thread at a time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, Protocol, Self, TypeVar, overload

from marram.api.handles.acks import Acks
from marram.api.handles.beside import ReadsBeside
from marram.api.handles.bypasses import Block, Statement, check_write, notes_statement
from marram.api.handles.operators import (
    HandleOperators,
    SnapshotOperators,
    TransactionOperators,
)
from marram.api.handles.pending import Overlay
from marram.api.handles.places import Placed
from marram.api.handles.scans import (
    CHUNK_ROWS,
    Chunks,
    Pair,
    Rows,
    Scan,
    checked_scan,
    closable_rows,
    rows,
)
from marram.api.handles.writes import ANY_SIZE, BatchWrites, Limits, Range, ReadsAndWrites, Write
from marram.errors import Conflict, InvalidArgument, InvalidType, Moved
from marram.foundation.arguments import Duration, ended, to_bytes
from marram.foundation.coding.position import Position
from marram.foundation.knobs import knob

T = TypeVar("T")

# A transaction's scan with a limit reads at least this many stored rows at a time, because the
# transaction's own deletions may hide some of them.
_STORED_ROWS_MIN: Final = knob("handles.readers.stored_rows_min", 32)


class Reader(ABC):
    """The store at one position. Its arguments are checked. After close(), reads raise."""

    __slots__ = ()

    chunk_rows: int = CHUNK_ROWS
    """The size of a scan's chunks, unless the caller chooses one."""

    @property
    def limits(self) -> Limits:
        """The longest key and value that a transaction accepts."""
        return ANY_SIZE

    @property
    def has_begun(self) -> bool:
        """Whether the position is fixed. With several shards, the first read fixes it."""
        return True

    @property
    @abstractmethod
    def position(self) -> Position:
        """The position that reads see."""

    @abstractmethod
    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""

    def get(self, key: bytes) -> bytes | None:
        """As get_many(), for one key."""
        return (self.get_many([key]))[0]

    @abstractmethod
    def chunks(self, wanted: Scan) -> Chunks:
        """Return the rows of a scan."""

    def count(self, prefix: bytes, stop: bytes) -> int:
        """Return the number of strings in [prefix, stop), all of which have that prefix."""
        found = 0
        for chunk in self.chunks(Scan(prefix, prefix, stop, False, None, self.chunk_rows, True)):
            found += len(chunk)
        return found

    def keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int
    ) -> list[bytes]:
        """Return the first keys of a type in [start, stop); for None, those of all collections."""
        raise AssertionError("only the readers of servers list keys by their type")

    def overlaid_chunks(self, wanted: Scan, overlay: Overlay) -> Chunks:
        """Return the rows of a scan, with a transaction's writes in their places."""
        limit, chunk = wanted.limit, wanted.chunk
        if limit is not None:
            chunk = min(chunk, max(limit, _STORED_ROWS_MIN))
            # Each write hides one stored row at most. Read no more rows than that requires, because
            # the expiry of any row that was read is a conflict.
            limit += overlay.count(wanted.start, wanted.stop)
        stored = self.chunks(wanted._replace(limit=limit, chunk=chunk))
        return Overlaid(stored, overlay, wanted)

    def commit(self, done: ReadsAndWrites) -> None:
        """Commit the writes, unless something that was read has changed. Raises Conflict.

        Only a reader that was opened for a transaction has this. The caller closes it afterwards.
        """
        raise AssertionError("a snapshot commits nothing")

    @abstractmethod
    def close(self) -> None:
        """Release the reader, and the write lock if it has that; idempotent."""


class BatchTarget(Placed, Protocol):
    """What a batch needs of its handle; see operations.py."""

    @property
    def _is_async(self) -> bool: ...

    @property
    def _limits(self) -> Limits: ...

    def _check_open(self) -> None: ...

    def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None: ...


class Batch(BatchWrites):
    """Collects changes, and commits them atomically when its `with` block ends normally."""

    __slots__ = ("__weakref__", "_acks", "_block", "_db", "_statement")

    def __init__(self, db: BatchTarget, acks: Acks | None = None) -> None:
        """The same as db.batch()."""
        if db._is_async is not HandleOperators._is_async:
            raise InvalidType("Batch needs a handle for threads; use db.batch()")
        BatchWrites.__init__(self, db._limits)
        self._db = db
        self._acks = acks
        self._block: Block | None = None
        self._statement: Statement | None = None

    def __enter__(self) -> Self:
        self._db._check_open()
        if self._block is None and self._writes is not None:
            self._block = Block(self._db, None, self._statement)
        return self

    @notes_statement
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.end(commits=kind is None)

    def end(self, *, commits: bool) -> None:
        """Commit the collected changes, or discard them."""
        writes, self._writes = self._writes, None
        if self._block is not None:
            self._block.end()
        if commits and writes:
            self._db._commit_batch(writes, self._acks)


class _Reads(ABC):
    """The reads that snapshots and transactions share."""

    __slots__ = ("_reader",)
    _reader: Reader

    @property
    def position(self) -> Position:
        """The position that reads see.

        Raises CrossSlot in a cluster of several shards, until a key has selected one of them.
        """
        return self._reader.position

    @overload
    def get(self, key: bytes) -> bytes | None: ...

    @overload
    def get(self, key: bytes, default: T) -> bytes | T: ...

    def get(self, key: bytes, default: object = None) -> object:
        """Return the value of `key` at this position, or `default` if the key is missing."""
        value = self._value(to_bytes(key, "key"))
        return default if value is None else value

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        after: bytes | None = None,
    ) -> Rows:
        """Iterate over the pairs with start <= key < stop and the prefix, in key order.

        after: begin after this key, in the scan's direction.
        """
        return self._rows(self.scan_chunks(prefix, start, stop, reverse, limit, after=after))

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int | None = None,
        *,
        after: bytes | None = None,
    ) -> Chunks:
        """Like scan(), but yield lists of at most `chunk` pairs."""
        chunk = self._reader.chunk_rows if chunk is None else chunk
        return self._chunks(checked_scan(prefix, start, stop, reverse, limit, chunk, after=after))

    def _key_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Chunks:
        """Like scan_chunks(), but the back end may leave the values empty."""
        chunk = self._reader.chunk_rows
        return self._chunks(
            checked_scan(prefix, start, stop, reverse, limit, chunk, keys_only=True)
        )

    def _rows(self, chunks: Chunks) -> Rows:
        return rows(chunks)

    @abstractmethod
    def _value(self, key: bytes) -> bytes | None: ...

    @abstractmethod
    def _chunks(self, wanted: Scan) -> Chunks: ...


class Snapshot(_Reads, SnapshotOperators):
    """A read-only view of the store at one position. Close it, so that old versions can be dropped.

    In a cluster of several shards it shows one shard: that of the first key that is read. Keys of
    other shards then raise CrossSlot. So does every range whose keys don't share a {tag}.
    """

    __slots__ = ("is_closed",)

    def __init__(self, reader: Reader) -> None:
        """Use snapshot() of a handle."""
        self._reader = reader
        self.is_closed: bool = False

    def get_many(self, keys: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `keys`, with None for missing ones. Raises WrongType."""
        return self._reader.get_many([to_bytes(key, "key") for key in keys])

    def close(self) -> None:
        """Release the snapshot; idempotent."""
        self.is_closed = True
        self._reader.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int
    ) -> list[bytes]:
        return self._reader.keys_of(start, stop, type_, limit)

    def _value(self, key: bytes) -> bytes | None:
        return self._reader.get(key)

    def _chunks(self, wanted: Scan) -> Chunks:
        return self._reader.chunks(wanted)


class Transaction(_Reads, TransactionOperators):
    """An optimistic transaction: it commits only if nothing that it read has changed since.

    Reads see one snapshot, and the transaction's own writes. A scanned range counts as read: if
    another writer adds a key to it, that is a conflict. A scan that reaches its limit has read
    nothing beyond its last key. In a cluster of several shards all keys must be in one shard, as
    for a snapshot.
    """

    __slots__ = (
        "__weakref__",
        "_awaits_marker",
        "_beside",
        "_block",
        "_db",
        "_done",
        "_has_ended",
        "_has_failed",
        "_is_guarded",
        "_is_repeated",
        "_shows_writes",
        "_statement",
    )

    def __init__(self, db: BatchTarget, reader: Reader, is_guarded: bool = False) -> None:
        """Use transaction() of a handle.

        is_guarded: its block refuses writes that bypass it. Those of marram's own need not.
        """
        # This reference also keeps a shared store open, which closes with its last handle.
        self._db = db
        self._reader = reader
        self._done = ReadsAndWrites(reader.limits)
        self._has_ended = False
        self._has_failed = False  # commit() has begun, and has not succeeded
        # This is set if the transaction has conflicted, and run() continues with a new one.
        self._is_repeated = False
        # This is set while the function of run(once=...) runs, before run() has put its marker.
        self._awaits_marker = False
        # Reads see the transaction's own writes, also after the commit, but not once the writes are
        # discarded.
        self._shows_writes = True
        self._is_guarded = is_guarded
        self._beside: ReadsBeside | None = None
        self._block: Block | None = None
        self._statement: Statement | None = None

    def put(
        self, key: bytes, value: bytes, ttl: Duration | None = None, *, keep_ttl: bool = False
    ) -> None:
        """Set a key when the transaction commits. A time to live counts from then.

        keep_ttl: keep the time to live that the key has. That counts as reading the key.
        """
        self._check_writable()
        if self._beside is not None and self._beside.stale:
            self._beside.check_put(to_bytes(key, "key"))
        self._done.put(key, value, ttl, keep_ttl)

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits. The key need not exist."""
        self._check_writable()
        self._done.delete(key)

    def commit(self) -> None:
        """Commit now. A `with` block does this when it ends normally.

        Raises Conflict or CrossSlot; nothing is written then. Any error ends the transaction, and
        another commit() then raises InvalidArgument.
        """
        if self._has_failed:
            raise InvalidArgument("commit() has not succeeded, and cannot be repeated: begin again")
        if self._has_ended:
            return
        if self._awaits_marker:
            raise InvalidArgument(
                "the function of run(once=...) must not commit, because run() commits its result "
                "with its writes: return instead"
            )
        try:
            self._has_ended, self._has_failed, self._shows_writes = True, True, False
            self._end_block()
            if self._beside is not None and self._done.writes:
                check_write(self._db)
                self._beside.add_checks()
            self._reader.commit(self._done)
            self._has_failed, self._shows_writes = False, True
        except Conflict:
            with suppress(Moved):
                # Raise Closed instead if the handle was closed, because a retry would not help.
                self._db._check_open()
            raise
        finally:
            self._reader.close()

    def rollback(self) -> None:
        """Discard the writes. A `with` block does this when it ends with an exception."""
        try:
            if not self._has_ended:
                self._has_ended, self._shows_writes = True, False
                self._end_block()
        finally:
            self._reader.close()

    def __enter__(self) -> Self:
        if self._is_guarded:
            self._begin_block()
        return self

    @notes_statement
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None and not self._has_ended:
            self.commit()
        else:
            self.rollback()

    def _rows(self, chunks: Chunks) -> Rows:
        return closable_rows(chunks)

    def _begin_block(self) -> None:
        if self._block is None and not self._has_ended:
            self._beside = ReadsBeside(self._done, self._reader)
            self._block = Block(self._db, self._beside, self._statement)

    def _end_block(self) -> None:
        if self._block is not None:
            self._block.end()

    def _check_writable(self) -> None:
        if self._has_ended:
            raise ended("transaction")
        try:  # noqa: SIM105 - suppress() would cost more than the write
            self._db._check_open()
        except Moved:
            # The store has a new owner. The commit decides whether that ends the transaction.
            pass

    def _value(self, key: bytes) -> bytes | None:
        done = self._done
        if self._shows_writes and key in done.written.newest:
            if self._beside is not None:
                self._beside.stale.discard(key)
            return done.written.newest[key]
        done.keys[key] = None
        return self._reader.get(key)

    def _values(self, keys: list[bytes]) -> list[bytes | None]:
        """Like get() for each key, in one call of the store."""
        written = self._done.written.newest if self._shows_writes else {}
        if self._beside is not None:
            self._beside.stale.difference_update(keys)
        stored = [key for key in dict.fromkeys(keys) if key not in written]
        self._done.keys.update(dict.fromkeys(stored))
        found = dict(zip(stored, self._reader.get_many(stored), strict=True))
        return [written[key] if key in written else found[key] for key in keys]

    def _chunks(self, wanted: Scan) -> Chunks:
        if self._beside is not None:
            self._beside.stale.clear()
        chunks = self._reader.overlaid_chunks(wanted, self._done.written.overlay())
        return _Recorded(chunks, wanted, self._done.ranges)


class _Recorded:
    """The chunks of a transaction's scan. It records the part of the range that they have shown.

    That part ends at the last key so far. It is the whole range only once the caller has asked for
    more rows than the range has.
    """

    __slots__ = ("_at", "_chunks", "_left", "_ranges", "_wanted")

    def __init__(self, chunks: Chunks, wanted: Scan, ranges: list[Range]) -> None:
        self._chunks = chunks
        self._wanted = wanted
        self._left = wanted.limit
        self._ranges = ranges
        self._at: int | None = None  # the index of this scan's range in `_ranges`

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Pair]:
        rows, wanted = next(self._chunks, None), self._wanted
        if rows is None:
            if self._left != 0 and wanted.stop != b"":
                self._record(wanted.start, wanted.stop)
            raise StopIteration
        if self._left is not None:
            self._left -= len(rows)
        if wanted.reverse:
            self._record(rows[-1][0], wanted.stop)
        else:
            self._record(wanted.start, rows[-1][0] + b"\0")
        return rows

    def _record(self, start: bytes, stop: bytes | None) -> None:
        if self._at is None:
            self._at = len(self._ranges)
            self._ranges.append((start, stop))
        else:
            self._ranges[self._at] = start, stop


class Overlaid:
    """The chunks of a scan as a transaction sees them."""

    __slots__ = ("_high", "_left", "_low", "_merged", "_overlay", "_stored", "_wanted")

    def __init__(self, stored: Chunks, overlay: Overlay, wanted: Scan) -> None:
        """stored: the store's rows in the range of `wanted`; all, or enough for its limit."""
        self._stored: Chunks | None = stored  # None after its last chunk
        self._overlay = overlay
        self._wanted = wanted
        self._left = wanted.limit
        self._merged: Iterator[Pair] = iter(())
        # These bound the part of the range that comes after the rows in `_merged`.
        self._low, self._high = wanted.start, wanted.stop

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> list[Pair]:
        left, chunk = self._left, self._wanted.chunk
        while not (
            found := list(islice(self._merged, chunk if left is None else min(chunk, left)))
        ):
            if self._stored is None or left == 0:
                raise StopIteration
            self._merge(next(self._stored, None))
        if left is not None:
            self._left = left - len(found)
        return found

    def _merge(self, stored: list[Pair] | None) -> None:
        """Lay the writes over the range up to a chunk's last key; for None, over all the rest."""
        low, high, reverse = self._low, self._high, self._wanted.reverse
        if stored is None:
            self._stored = None
        elif reverse:
            low = self._high = stored[-1][0]
        else:
            high = self._low = stored[-1][0] + b"\0"
        self._merged = self._overlay.over(stored or (), low, high, reverse)
