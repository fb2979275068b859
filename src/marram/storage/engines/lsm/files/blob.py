"""The blob format: a file of large values that table rows point into (docs/formats/blob.md).

A row has a pointer in place of such a value, and POINTER is added to its type. Pointers are looked
at only to read a value, to collect a blob's garbage, and to verify.

A blob is written once, front to back, and is valid only after finish(). Its contents are durable
then; the caller makes its name durable by syncing the folder.

A value is returned only if its checksum matches. The checksum also covers its place: file number,
offset and store id. A blob is opened only if it has the size and the stamp that the manifest gives.
So another file with the same number, an older one or one from a diverged copy, is Corruption.

Not here: which values go to a blob (flush.py), how much of one is garbage (version.py), keeping
blobs open (blobs.py), and removing them (tables.py).
Threading: a BlobWriter belongs to one thread; any number of threads may read a Blob.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import NamedTuple

from marram.errors import Corruption, UnsupportedFormat
from marram.foundation.coding.checksum import KIND_CRC32, crc32
from marram.foundation.coding.entry import Stored
from marram.foundation.env.api import Env, File
from marram.foundation.env.layout import blob_path
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.versions.meta import BLOB_FOOTER_SIZE as FOOTER_SIZE
from marram.storage.engines.lsm.versions.meta import BlobRef
from marram.storage.engines.sstable.block import TOMBSTONE
from marram.storage.engines.sstable.format import (
    BLOB,
    BLOCK_OVERHEAD,
    HEADER_SIZE,
    FileId,
    block_size,
    check_header,
    pack_header,
    seal_block,
    unseal_block,
)
from marram.storage.engines.sstable.writer import Output, TableOptions

MAGIC = b"marramBL"
FOOTER_MAGIC = b"marramBE"
FORMAT_VERSION = 1

POINTER = 0x80
"""Added to the type of a row whose value is a pointer; types of values are below it."""

# blob number u64, offset u64, stored bytes u32 (the whole record), value bytes u32
_POINTER = struct.Struct("<QQII")
POINTER_SIZE = _POINTER.size

# records u64, value bytes u64, stamp u64, file size u64, number u64, format version u16,
# checksum kind u8, zero u8, store id, magic, checksum u32
_FOOTER = struct.Struct("<QQQQQHBB16s8sI")
assert _FOOTER.size == FOOTER_SIZE
_U32 = struct.Struct("<I")
_STAMP_BYTES = 8

READ_BYTES = knob("lsm.blob.read_bytes", 1024 * 1024)
"""How many bytes of adjacent records are read at a time; a larger record is read whole."""


# How much of a long value is copied at a time. Other threads cannot run during a copy.
_COPY_BYTES = knob("lsm.blob.copy_bytes", 512 * 1024)


class Pointer(NamedTuple):
    """Where a value is.

    blob: the file's number. offset, stored_bytes: of the value's record, with its header and
    checksum. value_bytes: the value's length.
    """

    blob: int
    offset: int
    stored_bytes: int
    value_bytes: int

    @property
    def stop(self) -> int:
        """Where the next record starts."""
        return self.offset + self.stored_bytes


def is_pointer(type_: int) -> bool:
    """Whether a row of this type holds a pointer."""
    return type_ >= POINTER and type_ != TOMBSTONE


def is_pointed(entry: Stored) -> bool:
    """Whether an entry that a lookup found is a pointer."""
    return entry.__class__ is not bytes and is_pointer(entry.type)  # type: ignore[union-attr]


def pointer_of(data: bytes) -> Pointer:
    """Decode the pointer that a row has in place of its value. Raises Corruption."""
    if len(data) != POINTER_SIZE:
        raise Corruption(f"a blob pointer must be {POINTER_SIZE} bytes long, not {len(data)}")
    pointer = Pointer(*_POINTER.unpack(data))
    if pointer.offset < HEADER_SIZE or pointer.stored_bytes < BLOCK_OVERHEAD:
        raise Corruption(
            f"a row has an invalid pointer, to offset {pointer.offset} of blob {pointer.blob}"
        )
    return pointer


class BlobWriter:
    """Writes a blob. The file is created when the first value is added."""

    def __init__(
        self,
        env: Env,
        directory: str,
        allocate: Callable[[], int],
        store_id: bytes,
        options: TableOptions,
        wrapped: Callable[[File], File] = lambda file: file,
    ) -> None:
        """allocate: returns the blob's number when it is created. options: for the compression.

        wrapped: wraps the file, for example to count its bytes.
        """
        self._env = env
        self._directory = directory
        self._allocate = allocate
        self._place = FileId(0, store_id)
        self._compressor = options.compressor()
        self._wrapped = wrapped
        self._file: File | None = None
        self._output: Output | None = None
        self._records = 0
        self._value_bytes = 0

    def add(self, value: bytes) -> bytes:
        """Append a value; returns the pointer to it. Raises OSError."""
        output = self._output
        if output is None:
            output = self._open()
        offset = output.end
        output.append(seal_block(BLOB, [value], self._place, offset, self._compressor))
        self._records += 1
        self._value_bytes += len(value)
        return _POINTER.pack(self._place.number, offset, output.end - offset, len(value))

    def finish(self) -> BlobRef | None:
        """Write the footer, sync and close. Returns None if no value was added. Raises OSError."""
        output, file = self._output, self._file
        if output is None or file is None:
            return None
        stamp = self._env.random_bytes(_STAMP_BYTES)
        end, size_bytes = output.end, output.end + FOOTER_SIZE
        fields = _FOOTER.pack(
            self._records,
            self._value_bytes,
            int.from_bytes(stamp, "little"),
            size_bytes,
            self._place.number,
            FORMAT_VERSION,
            KIND_CRC32,
            0,
            self._place.store_id,
            FOOTER_MAGIC,
            0,
        )[: -_U32.size]
        output.append([fields, _U32.pack(crc32(fields, self._place.seed(end)))])
        output.flush()
        file.sync()
        self._file = self._output = None
        file.close()
        return BlobRef(
            self._place.number,
            size_bytes,
            int.from_bytes(stamp, "little"),
            self._records,
            end - HEADER_SIZE,
        )

    def close(self) -> None:
        """Close the file if finish() has not closed it; idempotent. Raises OSError."""
        file, self._file, self._output = self._file, None, None
        if file is not None:
            file.close()

    def _open(self) -> Output:
        self._place = FileId(self._allocate(), self._place.store_id)
        path = blob_path(self._directory, self._place.number)
        file = self._env.open(path, write=True, create=True, exclusive=True)
        self._file = self._wrapped(file)
        self._output = Output(self._file)
        self._output.append([pack_header(self._place, MAGIC)])
        return self._output


class Blob:
    """An open blob; number: its file number. The file is closed with the last reference to it.

    Its methods raise Corruption, with path and offset, and OSError.
    """

    __slots__ = ("_file", "_place", "_ref", "number")

    def __init__(self, file: File, ref: BlobRef, store_id: bytes) -> None:
        """Check the header and the footer against the manifest's description, `ref`.

        Raises Corruption, UnsupportedFormat, OSError; `file` is then the caller's to close.
        """
        self._file = file
        self._ref = ref
        self._place = FileId(ref.number, store_id)
        self.number: int = ref.number
        header = bytes(file.read(HEADER_SIZE, 0))
        try:
            check_header(header, self._place, MAGIC, "blob")
        except UnsupportedFormat as error:
            raise UnsupportedFormat(f"{file.path}: {error}") from error
        except ValueError as error:
            raise Corruption(str(error), file.path, 0) from error
        self._footer()

    def value(self, pointer: Pointer) -> bytes:
        """The value that a pointer points at."""
        self._check_bounds(pointer)
        data = self._read(pointer.offset, pointer.stored_bytes)
        return bytes(self._checked(pointer, data))

    def long_value(self, pointer: Pointer, pause: Callable[[], None]) -> bytes:
        """Like value(), but let other threads run while the value is copied out of its record."""
        self._check_bounds(pointer)
        data = self._checked(pointer, self._read(pointer.offset, pointer.stored_bytes))
        parts = []
        for at in range(0, len(data), _COPY_BYTES):
            parts.append(bytes(data[at : at + _COPY_BYTES]))
            pause()
        return b"".join(parts)

    def values(self, pointers: Sequence[Pointer]) -> list[bytes]:
        """Return the values of adjacent records, with a single read."""
        first, last = pointers[0], pointers[-1]
        self._check_bounds(first)
        self._check_bounds(last)
        data = self._read(first.offset, last.offset + last.stored_bytes - first.offset)
        found = []
        for pointer in pointers:
            at = pointer.offset - first.offset
            found.append(bytes(self._checked(pointer, data[at : at + pointer.stored_bytes])))
        return found

    def verify(self) -> int:
        """Read every byte and check it; returns how many values there are."""
        records, value_bytes, _ = self._footer()
        at, end = HEADER_SIZE, self._ref.size_bytes - FOOTER_SIZE
        found = found_bytes = 0
        window, start = memoryview(b""), at
        while at < end:
            if end - at < BLOCK_OVERHEAD:
                raise Corruption(
                    "the blob has stray bytes after its last value", self._file.path, at
                )
            if len(window) - (at - start) < BLOCK_OVERHEAD:
                window, start = self._read(at, min(READ_BYTES, end - at)), at
            size = block_size(window[at - start :])
            if at + size > end:
                raise Corruption("a value reaches beyond the blob's end", self._file.path, at)
            if at + size > start + len(window):
                window, start = self._read(at, max(size, min(READ_BYTES, end - at))), at
            data = window[at - start : at - start + size]
            found_bytes += len(self._payload(at, data))
            found += 1
            at += size
        if (found, found_bytes) != (records, value_bytes):
            raise Corruption(
                f"the blob has {found} values with {found_bytes} bytes, but its footer says "
                f"{records} with {value_bytes}",
                self._file.path,
                end,
            )
        return found

    def close(self) -> None:
        """Close the file now."""
        self._file.close()

    # -- private ---------------------------------------------------------------------------------

    def _footer(self) -> tuple[int, int, int]:
        """Read and check the footer; return (records, value bytes, stamp)."""
        path, size_bytes, ref = self._file.path, self._file.size(), self._ref
        if size_bytes != ref.size_bytes:
            raise Corruption(
                f"the blob has {size_bytes} bytes, the manifest says {ref.size_bytes}", path
            )
        at = size_bytes - FOOTER_SIZE
        if at < HEADER_SIZE:
            raise Corruption("the file is too short for a blob", path, 0)
        data = bytes(self._read(at, FOOTER_SIZE))
        records, value_bytes, stamp, end, number, version, kind, zero, store_id, magic, checksum = (
            _FOOTER.unpack(data)
        )
        if magic != FOOTER_MAGIC or crc32(data[: -_U32.size], self._place.seed(at)) != checksum:
            raise Corruption("no intact footer at the end of the blob", path, at)
        if (version, kind, zero, end) != (FORMAT_VERSION, KIND_CRC32, 0, size_bytes) or (
            (number, store_id) != self._place
        ):
            raise Corruption("the footer does not fit its blob", path, at)
        if stamp != ref.stamp:
            raise Corruption(
                f"this is not the blob {ref.number} that is listed in the manifest: its stamp is "
                f"{stamp}, not {ref.stamp}",
                path,
                at,
            )
        return records, value_bytes, stamp

    def _check_bounds(self, pointer: Pointer) -> None:
        if pointer.offset + pointer.stored_bytes > self._ref.size_bytes - FOOTER_SIZE:
            raise Corruption("a row points beyond the blob's end", self._file.path, pointer.offset)

    def _checked(self, pointer: Pointer, data: memoryview) -> memoryview:
        value = self._payload(pointer.offset, data)
        if len(value) != pointer.value_bytes:
            raise Corruption(
                f"a value has {len(value)} bytes, but its row says {pointer.value_bytes}",
                self._file.path,
                pointer.offset,
            )
        return value

    def _payload(self, offset: int, data: memoryview) -> memoryview:
        """Check the record at `offset`, which fills `data`, and return its value."""
        path = self._file.path
        try:
            return unseal_block(data, BLOB, self._place.seed(offset))
        except UnsupportedFormat as error:
            raise UnsupportedFormat(f"{path} @ {offset}: {error}") from error
        except ValueError as error:
            raise Corruption(str(error), path, offset) from error

    def _read(self, offset: int, size: int) -> memoryview:
        data = self._file.read(size, offset)
        if len(data) != size:
            raise Corruption("the blob is cut short", self._file.path, offset + len(data))
        return memoryview(data)
