"""The structure of a table file (docs/formats/sstable.md): header, sealed blocks, footer.

To *seal* a block is to wrap its payload, compressed or not, in a block header and a checksum.

* A block's checksum is seeded with the file number, the offset and the store id. So a block that is
  read from any other offset, file or store fails its check.
* The file header has the same layout and checksum in every format version. So a damaged version
  field reads as damage, and an intact header of a newer version as UnsupportedFormat.
* No length is used before the checksum over it has matched. How large a block may get when it is
  decompressed is limited in coding/compression.py.

Malformed bytes raise ValueError; the caller adds the path and the offset.

Not here: the contents of blocks (block.py), and files (writer.py, table.py).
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

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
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
_HEAD_SIZE = _BLOCK.size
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


class FileId(NamedTuple):
    """Which file this is: its own number, and the 16-byte id of the store it belongs to."""

    number: int
    store_id: bytes

    def seed(self, offset: int) -> int:
        """Return the seed for the checksum of the bytes at `offset`."""
        return place_seed(self.number, offset, self.store_id)


class Handle(NamedTuple):
    """Where a block is in its file: the bytes [offset, offset + size), including its seal."""

    offset: int
    size: int

    @property
    def stop(self) -> int:
        """Where the next block starts."""
        return self.offset + self.size


_HANDLE = struct.Struct("<QI")


def pack_handle(handle: Handle) -> bytes:
    """Encode a handle for the directory block."""
    return _HANDLE.pack(*handle)


def unpack_handle(data: bytes) -> Handle:
    """Decode a handle from the directory block."""
    if len(data) != _HANDLE.size:
        raise ValueError(f"a block handle must be {_HANDLE.size} bytes long, not {len(data)}")
    return Handle(*_HANDLE.unpack(data))


def pack_header(file_id: FileId, magic: bytes = MAGIC) -> bytes:
    """Return the file header. Blob files, which have sealed blocks too, pass their own magic."""
    fields = _HEADER.pack(
        magic, FORMAT_VERSION, KIND_CRC32, 0, file_id.store_id, file_id.number, 0
    )[:-_CHECKSUM_SIZE]
    return fields + _U32.pack(crc32(fields))


def has_header(data: bytes, magic: bytes = MAGIC) -> bool:
    """Whether `data` begins with a header that would be intact if it had this magic."""
    end = HEADER_SIZE - _CHECKSUM_SIZE
    checksum = crc32(magic + data[len(magic) : end])
    return len(data) >= HEADER_SIZE and _U32.unpack_from(data, end)[0] == checksum


def check_header(
    data: bytes, file_id: FileId, expected: bytes = MAGIC, what: str = "table"
) -> None:
    """Check that `data` is the start of the file `file_id`. Raises ValueError.

    expected, what: the file's magic, and its name in error messages. A blob passes its own.
    Raises UnsupportedFormat if the header is intact, but of a format this release does not know.
    """
    if len(data) < HEADER_SIZE:
        raise ValueError("the file header is cut short")
    magic, version, kind, zero, store_id, number, _ = _HEADER.unpack_from(data)
    # The header's checksum has no seed, so that a foreign file is reported as foreign, not damaged.
    if is_later(data) and not has_header(data, expected):
        raise LaterFormat(f"a file that begins with {magic!r}")
    if magic != expected:
        raise ValueError(f"this is not a {what}")
    if not has_header(data, expected):
        raise ValueError("wrong checksum of the file header")
    if version != FORMAT_VERSION or kind != KIND_CRC32 or zero:
        raise LaterFormat(f"a {what} of format version {version}, checksum kind {kind}, {zero}")
    if store_id != file_id.store_id:
        raise ValueError(f"the {what} belongs to another store")
    if number != file_id.number:
        raise ValueError(f"the {what} is number {number} by its header, not {file_id.number}")


def pack_footer(directory: Handle, file_id: FileId) -> bytes:
    """The file's last FOOTER_SIZE bytes, which follow the directory."""
    fields = _FOOTER.pack(
        *directory,
        FORMAT_VERSION,
        KIND_CRC32,
        0,
        directory.stop + FOOTER_SIZE,
        file_id.number,
        file_id.store_id,
        FOOTER_MAGIC,
        0,
    )[:-_CHECKSUM_SIZE]
    return fields + _U32.pack(crc32(fields, file_id.seed(directory.stop)))


def unpack_footer(data: bytes, file_size: int, file_id: FileId) -> Handle:
    """Return the directory's handle from the footer, once the file's header has been checked."""
    if len(data) != FOOTER_SIZE:
        raise ValueError("the footer is cut short")
    offset, size, version, kind, zero, end, number, store_id, magic, checksum = _FOOTER.unpack(data)
    seed = file_id.seed(file_size - FOOTER_SIZE)
    if magic != FOOTER_MAGIC or crc32(data[:-_CHECKSUM_SIZE], seed) != checksum:
        raise ValueError("no intact footer at the end of the file")
    if (version, kind, zero, end) != (FORMAT_VERSION, KIND_CRC32, 0, file_size) or (
        (number, store_id) != file_id
    ):
        raise ValueError("the footer does not fit its file")
    directory = Handle(offset, size)
    if offset < HEADER_SIZE or size < BLOCK_OVERHEAD or directory.stop + FOOTER_SIZE != file_size:
        raise ValueError(f"the directory cannot be {size} bytes at {offset}")
    return directory


def seal_block(
    kind: int,
    parts: Sequence[bytes],
    file_id: FileId,
    offset: int,
    packer: Compressor | None = None,
) -> list[bytes]:
    """Seal a block that will be written at `offset`; return its parts, to be written in order.

    parts: the payload, at most MAX_PAYLOAD bytes in all. packer: None for no compression. A payload
    that does not shrink by an eighth is stored uncompressed, which is faster to read.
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
    checksum = file_id.seed(offset)
    for part in sealed:
        checksum = crc32(part, checksum)
    sealed.append(_U32.pack(checksum))
    return sealed


def block_size(data: memoryview) -> int:
    """Return the size of the block at the start of `data`, according to its unverified header."""
    if len(data) < BLOCK_OVERHEAD:
        raise ValueError(f"{len(data)} bytes are too few for a block")
    size: int = _BLOCK.unpack_from(data)[2]
    return size + BLOCK_OVERHEAD


def unseal_block(data: memoryview, kind: int | None, seed: int) -> memoryview:
    """Verify the block that fills `data`, and return its payload, which may point into `data`.

    kind: the expected block kind, or None for any. seed: FileId.seed() of the block's offset.
    Raises UnsupportedFormat if the block is intact, but its compression is unknown, or is zstd and
    that is not installed.
    """
    size = len(data)
    if size < _HEAD_SIZE + _CHECKSUM_SIZE:
        raise ValueError(f"{size} bytes are too few for a block")
    body_end = size - _CHECKSUM_SIZE
    if cython.compiled:
        head = first_of(data)
        checksum = u32s(head, body_end, 1)[0]
        found, compression = head[0], head[1]
        stored_size, raw_size = u32s(head, 2, 1)[0], u32s(head, 6, 1)[0]
        if can_fold() and size < 1 << 20:
            is_intact = checksum == crc32_run(head, 0, body_end, seed)
        else:
            # crc32() releases the GIL for a long block.
            is_intact = checksum == crc32(data[:body_end], seed)
    else:
        (checksum,) = _U32.unpack_from(data, body_end)
        found, compression, stored_size, raw_size = _BLOCK.unpack_from(data)
        is_intact = checksum == crc32(data[:body_end], seed)
    if not is_intact:
        raise ValueError("wrong checksum of a block")
    if kind is not None and found != kind:
        raise ValueError(f"a block is of kind {found}, not {kind}")
    if stored_size != body_end - _HEAD_SIZE:
        raise ValueError(f"a block of {size} bytes says that it stores {stored_size}")
    body = data[_HEAD_SIZE:body_end]
    if compression == NONE:
        if raw_size != stored_size:
            raise ValueError(
                f"an uncompressed block of {stored_size} bytes claims to have {raw_size}"
            )
        return body
    return memoryview(inflate(compression, body, raw_size))
