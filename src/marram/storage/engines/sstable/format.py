"""The table file around its blocks (docs/formats/sstable.md): header, sealed blocks, footer.

Owns packing, sealing and checking; not what blocks hold (block.py) and not files (writer.py,
reader.py).

T1  a block's checksum covers its place: file number, offset and store id are its seed, so that a
    block read back from any other place, file or store fails.
T2  the file header's layout and checksum are the same in every format version. A damaged version
    field therefore reads as damage, and an intact newer version as UnsupportedFormat.
T3  no length is believed before the checksum over it was right; what inflating may make of a block
    is bounded in coding/compression.py.

What is wrong with the bytes is raised as ValueError: the caller knows the path and the offset.
Threading: pure functions.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from marram.errors import LaterFormat
from marram.foundation.coding.checksum import KIND_CRC32, crc32, place_seed
from marram.foundation.coding.compression import NONE, Compressor, inflate
from marram.foundation.env.layout import is_later

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined, or C
    from marram.foundation.coding.checksum import crc32_run
    from marram.foundation.coding.folding import can_fold
    from marram.foundation.coding.raw import first_of, u32s

MAGIC = b"marramST"
FOOTER_MAGIC = b"marramSE"
FORMAT_VERSION = 1

# magic, format version u16, checksum kind u8, zero u8, store id, file number u64, checksum u32
_HEADER = struct.Struct("<8sHBB16sQI")
HEADER_SIZE = _HEADER.size

# directory offset u64 and size u32, format version u16, checksum kind u8, zero u8, file size u64,
# file number u64, store id, magic, checksum u32
_FOOTER = struct.Struct("<QIHBBQQ16s8sI")
FOOTER_SIZE = _FOOTER.size

# kind u8, compression u8, stored bytes u32, raw bytes u32; then the stored bytes, checksum u32
_BLOCK = struct.Struct("<BBII")
_U32 = struct.Struct("<I")
_CHECKSUM_SIZE = _U32.size
BLOCK_OVERHEAD = _BLOCK.size + _CHECKSUM_SIZE
MAX_PAYLOAD = 2**32 - 1 - BLOCK_OVERHEAD
"""The most a block can hold, bytes: its whole size has to fit a u32."""

# Block kinds. Never reuse a number.
DATA = 1
INDEX = 2
PROPERTIES = 3
DIRECTORY = 4
FILTER = 5
RANGES = 6
BLOB = 7


class Place(NamedTuple):
    """Which file this is: its own number, and the 16-byte id of the store it belongs to."""

    number: int
    store_id: bytes

    def seed(self, offset: int) -> int:
        """Where the checksum of the bytes at `offset` starts from (T1)."""
        return place_seed(self.number, offset, self.store_id)


class Handle(NamedTuple):
    """Where a block is: [offset, offset + size) of the file, bytes, its seal included."""

    offset: int
    size: int

    @property
    def stop(self) -> int:
        """Where the next block starts."""
        return self.offset + self.size


_HANDLE = struct.Struct("<QI")


def pack_handle(handle: Handle) -> bytes:
    """A handle as the directory holds it."""
    return _HANDLE.pack(*handle)


def unpack_handle(data: bytes) -> Handle:
    """A handle from the directory."""
    if len(data) != _HANDLE.size:
        raise ValueError(f"a handle of {len(data)} bytes")
    return Handle(*_HANDLE.unpack(data))


def pack_header(place: Place, magic: bytes = MAGIC) -> bytes:
    """The file's first HEADER_SIZE bytes. magic: of another kind of file made of sealed blocks."""
    fields = _HEADER.pack(
        magic, FORMAT_VERSION, KIND_CRC32, 0, place.store_id, place.number, 0
    )[:-_CHECKSUM_SIZE]  # fmt: skip
    return fields + _U32.pack(crc32(fields))


def has_header(data: bytes, magic: bytes = MAGIC) -> bool:
    """Whether `data` begins with an intact header, but for the magic."""
    end = HEADER_SIZE - _CHECKSUM_SIZE
    checksum = crc32(magic + data[len(magic) : end])
    return len(data) >= HEADER_SIZE and _U32.unpack_from(data, end)[0] == checksum


def check_header(data: bytes, place: Place, expected: bytes = MAGIC, what: str = "table") -> None:
    """Check that a file which starts with `data` is the table `place`.

    expected, what: the magic, and the word for it, of another kind of file.

    Raises UnsupportedFormat: an intact header of a format this version does not know.
    """
    if len(data) < HEADER_SIZE:
        raise ValueError("the file header is cut short")
    magic, version, kind, zero, store_id, number, _ = _HEADER.unpack_from(data)
    # Not seeded with the place: a foreign file should be called foreign, not damaged.
    if is_later(data) and not has_header(data, expected):
        raise LaterFormat(f"a file that begins with {magic!r}")
    if magic != expected:
        raise ValueError(f"this is not a {what}")
    if not has_header(data, expected):
        raise ValueError("wrong checksum of the file header")
    if version != FORMAT_VERSION or kind != KIND_CRC32 or zero:
        raise LaterFormat(f"a {what} of format version {version}, checksum kind {kind}, {zero}")
    if store_id != place.store_id:
        raise ValueError(f"the {what} belongs to another store")
    if number != place.number:
        raise ValueError(f"the {what} is number {number} by its header, not {place.number}")


def pack_footer(directory: Handle, place: Place) -> bytes:
    """The file's last FOOTER_SIZE bytes, which follow the directory."""
    fields = _FOOTER.pack(
        *directory, FORMAT_VERSION, KIND_CRC32, 0, directory.stop + FOOTER_SIZE, place.number,
        place.store_id, FOOTER_MAGIC, 0,
    )[:-_CHECKSUM_SIZE]  # fmt: skip
    return fields + _U32.pack(crc32(fields, place.seed(directory.stop)))


def unpack_footer(data: bytes, file_size: int, place: Place) -> Handle:
    """Where the directory is, from the last FOOTER_SIZE bytes of a file whose header was right."""
    if len(data) != FOOTER_SIZE:
        raise ValueError("the footer is cut short")
    offset, size, version, kind, zero, end, number, store_id, magic, checksum = _FOOTER.unpack(data)
    seed = place.seed(file_size - FOOTER_SIZE)
    if magic != FOOTER_MAGIC or crc32(data[:-_CHECKSUM_SIZE], seed) != checksum:
        raise ValueError("no intact footer at the end of the file")
    if (version, kind, zero, end) != (FORMAT_VERSION, KIND_CRC32, 0, file_size) or (
        (number, store_id) != place
    ):
        raise ValueError("the footer does not fit its file")
    directory = Handle(offset, size)
    if offset < HEADER_SIZE or size < BLOCK_OVERHEAD or directory.stop + FOOTER_SIZE != file_size:
        raise ValueError(f"the directory cannot be {size} bytes at {offset}")
    return directory


def seal_block(
    kind: int,
    parts: Sequence[bytes],
    place: Place,
    offset: int,
    packer: Compressor | None = None,
) -> list[bytes]:
    """A block for `offset`, as parts to write one after the other.

    parts: the payload, at most MAX_PAYLOAD bytes together. packer: None not to compress; what does
    not shrink by an eighth is stored as it is, for the sake of its readers.
    """
    raw_size = stored_size = sum(map(len, parts))
    if raw_size > MAX_PAYLOAD:
        raise ValueError(f"a block cannot hold {raw_size} bytes")
    compression = NONE
    if packer is not None:
        packed = packer.compress(b"".join(parts))
        if len(packed) <= raw_size - raw_size // 8:
            compression, parts, stored_size = packer.kind, [packed], len(packed)
    sealed = [_BLOCK.pack(kind, compression, stored_size, raw_size), *parts]
    checksum = place.seed(offset)
    for part in sealed:
        checksum = crc32(part, checksum)
    sealed.append(_U32.pack(checksum))
    return sealed


def block_size(data: memoryview) -> int:
    """How large the block is that starts `data`, by its header; nothing has checked that yet."""
    if len(data) < BLOCK_OVERHEAD:
        raise ValueError(f"{len(data)} bytes are too few for a block")
    size: int = _BLOCK.unpack_from(data)[2]
    return size + BLOCK_OVERHEAD


def unseal_block(data: memoryview, kind: int | None, seed: int) -> memoryview:
    """The payload of the block that fills `data`; it may point into `data`.

    kind: which it must be, or None for any. seed: place.seed of its offset. Raises
    UnsupportedFormat: it is intact, but compressed in an unknown way, or with zstd where there is
    none.
    """
    size = len(data)
    if size < BLOCK_OVERHEAD:
        raise ValueError(f"{size} bytes are too few for a block")
    body_end = size - _CHECKSUM_SIZE
    if cython.compiled:
        head = first_of(data)
        checksum = u32s(head, body_end, 1)[0]
        found, compression = head[0], head[1]
        stored_size, raw_size = u32s(head, 2, 1)[0], u32s(head, 6, 1)[0]
        is_intact = checksum == (
            crc32_run(head, 0, body_end, seed) if can_fold() else crc32(data[:body_end], seed)
        )
    else:
        (checksum,) = _U32.unpack_from(data, body_end)
        found, compression, stored_size, raw_size = _BLOCK.unpack_from(data)
        is_intact = checksum == crc32(data[:body_end], seed)
    if not is_intact:
        raise ValueError("wrong checksum of a block")
    if kind is not None and found != kind:
        raise ValueError(f"a block of kind {found}, not {kind}")
    if stored_size != size - BLOCK_OVERHEAD:
        raise ValueError(f"a block of {size} bytes says that it stores {stored_size}")
    body = data[_BLOCK.size : body_end]
    if compression == NONE:
        if raw_size != stored_size:
            raise ValueError(f"{stored_size} plain bytes cannot stand for {raw_size}")
        return body
    return memoryview(inflate(compression, body, raw_size))
