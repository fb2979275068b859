"""Key-value separation: how large values get into blobs, to readers, and through merges.

A flush moves large values to a blob (separated()). OpenBlobs replaces pointers by values for
readers, which never see a pointer; a read that needs no values opens no blob. A merge moves live
values out of blobs that are mostly garbage (BlobCollector). While a table is written, its pointers
are counted row by row (BlobReferences), so the garbage of each blob is known exactly.

A blob is read only while a version that names it is held, so its file exists
(rule files-outlive-versions).

Values are not cached. Each would evict blocks of some hundred rows, and the operating system caches
the blob's pages anyway. The exception is large collections, of which a command usually needs one
element: they stay in memory after their flush, and after they were read
(large_collections.py).

Not here: a blob's bytes (blob.py), and choosing the blobs to collect (picker.py).
Threading: OpenBlobs from any thread; each of the others belongs to one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from types import EllipsisType

from marram.errors import Closed, Corruption
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, Entry, Stored, entry_of, stored
from marram.foundation.env.api import File, FileSource
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.env.layout import blob_path, open_required
from marram.storage.engines.contract import Rows
from marram.storage.engines.lsm.files.blob import (
    POINTER,
    READ_BYTES,
    Blob,
    BlobWriter,
    Pointer,
    is_pointed,
    is_pointer,
    pointer_of,
)
from marram.storage.engines.lsm.files.large_collections import LargeCollections
from marram.storage.engines.lsm.versions.meta import BlobRef
from marram.storage.engines.sstable.block import TOMBSTONE, VersionRow

# About what an open blob takes in memory.
_BLOB_MEMORY = 1500


def _is_large(entry: Entry) -> bool:
    """Whether an entry, which must be a blob pointer, points to a large collection."""
    return entry.type != POINTER and pointer_of(entry.value).value_bytes >= LARGE_COLLECTION_BYTES


class OpenBlobs:
    """The open blobs. If there are too many, the one that was opened first is dropped."""

    def __init__(
        self,
        env: FileSource,
        directory: str,
        store_id: bytes,
        max_open: int,
        wrapped: Callable[[File], File] = lambda file: file,
        cache_bytes: int = 0,
    ) -> None:
        """max_open: the most files to keep open, >= 1, not counting dropped ones still in use.

        wrapped: wraps each file, for example to count its bytes.
        cache_bytes: the capacity of `large`, the cache of large collections.
        """
        self.large: LargeCollections = LargeCollections(cache_bytes)
        self._env = env
        self._directory = directory
        self._store_id = store_id
        self._max_open = max_open
        self._wrapped = wrapped
        self._lock = BriefLock()
        self._blobs: dict[int, Blob] = {}  # changed under _lock
        self._closed = False  # guarded by _lock

    @property
    def memory_bytes(self) -> int:
        """About how much memory the open blobs and the cached collections take."""
        return len(self._blobs) * _BLOB_MEMORY + self.large.memory_bytes

    def __len__(self) -> int:
        """The number of open blobs."""
        return len(self._blobs)

    def get(self, ref: BlobRef) -> Blob:
        """Return the blob, opening it if needed. Raises Corruption, OSError, Closed."""
        blob = self._blobs.get(ref.number)
        if blob is None:
            # Defer signal handlers: a handler that reads would deadlock on _lock.
            blob = self._env.uninterrupted(partial(self._opened, ref))
        return blob

    def _opened(self, ref: BlobRef) -> Blob:
        """The slow path of get(): take the lock, and open the blob."""
        with self._lock:
            if self._closed:
                raise Closed("the blobs were closed")
            blob = self._blobs.get(ref.number)
            # Another thread may have opened the blob meanwhile.
            if blob is None:
                blob = self._open(ref)
                while len(self._blobs) >= self._max_open:
                    # The blob's file stays open until its last reader drops it.
                    del self._blobs[next(iter(self._blobs))]
                self._blobs[ref.number] = blob
            return blob

    def value(self, refs: Mapping[int, BlobRef], data: bytes) -> bytes:
        """Read the value for an encoded pointer. refs: the blobs of a version that is held.

        Raises Corruption, OSError, Closed.
        """
        blob, pointer = self._find(refs, data)
        return blob.value(pointer)

    def long_value(self, refs: Mapping[int, BlobRef], data: bytes) -> bytes:
        """Like value(), but other threads run while it is read."""
        blob, pointer = self._find(refs, data)
        return blob.long_value(pointer, self._env.pause)

    def stored(self, refs: Mapping[int, BlobRef], entry: Stored) -> Stored | EllipsisType:
        """Return the entry with its value in place of its pointer. Raises like value().

        Returns Ellipsis for a large collection that is not cached. Use large_stored() then.
        """
        assert isinstance(entry, Entry)
        value = self.large.get(entry.value) if _is_large(entry) else self.value(refs, entry.value)
        return ... if value is None else stored(value, entry.deadline_ms, entry.type ^ POINTER)

    def large_stored(self, refs: Mapping[int, BlobRef], entry: Entry, *, keeps: bool) -> Stored:
        """Like stored(), for a large collection. keeps: whether to cache a value read from disk."""
        value = self.large.get(entry.value)
        if value is None:
            value = self.long_value(refs, entry.value)
            if keeps:
                self.large.put(entry.value, value)
        return Entry(value, entry.deadline_ms, entry.type ^ POINTER)

    def portions(self, refs: Mapping[int, BlobRef], rows: Rows, limit: int) -> Iterator[Rows]:
        """Yield the rows with values in place of pointers, in lists of 1 to `limit`.

        About READ_BYTES of values are read for each list. Adjacent values take a single read.
        """
        if not any(is_pointed(entry) for _, entry in rows):
            for at in range(0, len(rows), limit):
                yield rows[at : at + limit]
            return
        portion: Rows = []
        size = 0
        for row in rows:
            more = pointer_of(entry_of(row[1]).value).value_bytes if is_pointed(row[1]) else 0
            if portion and (len(portion) == limit or size + more > READ_BYTES):
                yield self._read(refs, portion)
                portion, size = [], 0
            portion.append(row)
            size += more
        if portion:
            yield self._read(refs, portion)

    def _read(self, refs: Mapping[int, BlobRef], rows: Rows) -> Rows:
        """Replace the pointers in `rows` by their values, in place, and return `rows`."""
        # These are the indexes of rows whose values are adjacent in one blob, and take one read.
        places: list[int] = []
        pointers: list[Pointer] = []
        blob: Blob | None = None

        def take() -> None:
            for at, value in zip(places, blob.values(pointers) if blob else (), strict=True):
                key, pointed = rows[at]
                entry = entry_of(pointed)
                rows[at] = key, stored(value, entry.deadline_ms, entry.type ^ POINTER)
            places.clear()
            pointers.clear()

        for at, (key, entry) in enumerate(rows):
            if not is_pointed(entry):
                continue
            if _is_large(entry_of(entry)):
                rows[at] = key, self.large_stored(refs, entry_of(entry), keeps=False)
                continue
            found, pointer = self._find(refs, entry_of(entry).value)
            last = pointers[-1] if pointers else None
            if last is None or found is not blob or pointer.offset != last.stop:
                take()
                blob = found
            places.append(at)
            pointers.append(pointer)
        take()
        return rows

    def drop(self, number: int) -> None:
        """Drop a blob that is about to be removed."""
        with self._lock:
            self._blobs.pop(number, None)
        self.large.drop(number)

    def close(self) -> None:
        """Drop all blobs and refuse to open others; idempotent."""
        with self._lock:
            self._closed = True
            self._blobs.clear()
        self.large.drop(None)

    def clear(self) -> None:
        """Drop all blobs."""
        with self._lock:
            self._blobs.clear()

    def _open(self, ref: BlobRef) -> Blob:
        path = blob_path(self._directory, ref.number)
        file = self._wrapped(open_required(self._env, path))
        try:
            return Blob(file, ref, self._store_id)
        except BaseException:
            file.close()
            raise

    def _find(self, refs: Mapping[int, BlobRef], data: bytes) -> tuple[Blob, Pointer]:
        pointer = pointer_of(data)
        ref = refs.get(pointer.blob)
        if ref is None:
            path = blob_path(self._directory, pointer.blob)
            raise Corruption("a row points into a blob that is not listed", path)
        return self.get(ref), pointer


def separated(rows: list[VersionRow], blob: BlobWriter, least_bytes: int) -> list[VersionRow]:
    """Write values of least_bytes and more to `blob`, and return the rows with pointers to them.

    Raises OSError; ValueError: a type that leaves no room for POINTER.
    """
    if not any(len(row[2]) >= least_bytes for row in rows):
        return rows
    found = []
    for row in rows:
        keyspace, key, value, deadline_ms, type_, sequence = row
        if len(value) < least_bytes:
            found.append(row)
            continue
        if type_ >= POINTER:
            raise ValueError(f"a value's type must be below {POINTER}, not {type_}")
        found.append((keyspace, key, blob.add(value), deadline_ms, type_ | POINTER, sequence))
    return found


class BlobReferences:
    """Counts the pointers in the rows of one table, by blob."""

    __slots__ = ("_sums",)

    def __init__(self) -> None:
        self._sums: dict[int, list[int]] = {}  # blob -> rows, bytes

    def count(self, rows: Sequence[VersionRow]) -> None:
        """Count the pointers in rows that were written to the table."""
        by_blob = self._sums
        for row in rows:
            if row[4] >= POINTER and row[4] != TOMBSTONE:
                pointer = pointer_of(row[2])
                sums = by_blob.setdefault(pointer.blob, [0, 0])
                sums[0] += 1
                sums[1] += pointer.stored_bytes

    def refs(self, blobs: Mapping[int, BlobRef]) -> tuple[BlobRef, ...]:
        """Return the value for TableMeta.blobs. blobs: describes each blob's file."""
        return tuple(
            blobs[number]._replace(rows=rows, live_bytes=live_bytes)
            for number, (rows, live_bytes) in sorted(self._sums.items())
        )


class BlobCollector:
    """Moves values out of blobs that are mostly garbage, as a merge passes their rows."""

    def __init__(self, source: OpenBlobs, refs: Mapping[int, BlobRef], target: BlobWriter) -> None:
        """refs: the blobs to collect. target: where their values go."""
        self._source = source
        self._refs = refs
        self._target = target

    def rows(self, rows: list[VersionRow]) -> Iterator[list[VersionRow]]:
        """Copy the collected blobs' values to `target`; yield the rows with their new pointers.

        Raises Corruption, OSError.
        """
        portion: list[VersionRow] = []
        moved = 0
        for row in rows:
            if is_pointer(row[4]) and pointer_of(row[2]).blob in self._refs:
                is_long = pointer_of(row[2]).value_bytes > READ_BYTES
                read = self._source.long_value if is_long else self._source.value
                value = read(self._refs, row[2])
                moved += len(value)
                portion.append((*row[:2], self._target.add(value), *row[3:]))
            else:
                portion.append(row)
            if moved >= READ_BYTES:
                yield portion
                portion, moved = [], 0
        if portion:
            yield portion
