"""The log's bytes (docs/formats/log.md): one file header, then frames.

Owns the layout of headers, and reading and checking them; not files (writer.py, reader.py) and not
what a batch means (coding/batch.py). A manifest is framed in the same way (lsm/manifest.py): what
differs is its FileKind.

F1  a header's checksum covers its place: store id, file number and offset are mixed in, and the
    kind of file too, so a frame of another file, another store or another offset fails.
F2  a frame's header is checked before its length is believed.
F3  a payload's checksum goes on from that of the payload before, and the file's header says where
    it began. So it is the history checksum, the CRC-32 over the bytes of all batches since the
    store began: stores that hold the same batches have the same one, however they got them, and
    logs that do not belong together are found out by their borders.

Threading: pure functions.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from marram.errors import LaterFormat
from marram.foundation.coding.checksum import KIND_CRC32, crc32
from marram.foundation.env.layout import is_later

# magic, format version u16, checksum kind u8, zero u8, store id, file number u64,
# end of the previous log u64, last sequence number before this log u64, epoch u64,
# epoch of the last batch before u64, time ms u64, history checksum there u32, checksum u32
_FILE = struct.Struct("<8sHBB16sQQQQQQII")
FILE_HEADER_SIZE = _FILE.size
_FILE_CHECKED = FILE_HEADER_SIZE - 4

FRAME_MAGIC = b"\xf5mF\x01"
# magic, payload length u32, kind u8, checksum kind u8, zero u16, batch count u32,
# first sequence u64, epoch u64, time ms u64, synced offset u64, payload checksum u32, checksum u32
FRAME: Final = struct.Struct("<4sIBBHIQQQQII")
FRAME_HEADER_SIZE = FRAME.size
FRAME_CHECKED = FRAME_HEADER_SIZE - 4
"""Bytes of a frame's header that its own checksum covers; it comes right behind them."""

_U32 = struct.Struct("<I")

# Frame kinds, of all files together. Never reuse a number; 3 and 4 are the manifest's.
KIND_BATCHES = 1
KIND_MARK = 2  # holds nothing: it promises that everything before it is synced


class FileKind(NamedTuple):
    """What tells one kind of framed file from another.

    name: in messages. magic: the file's first 8 bytes. version: the newest format version that is
    known. frames: the frame kinds it may have. scope: mixed into its frames' checksums, behind the
    store id, so that a frame of another kind of file fails (F1).
    """

    name: str
    magic: bytes
    version: int
    frames: tuple[int, ...]
    scope: bytes


LOG = FileKind("log", b"marramLG", 1, (KIND_BATCHES, KIND_MARK), b"")


class LogHeader(NamedTuple):
    """What the start of a log file says; a manifest has the same fields.

    previous_end: length of the previous log, bytes, all of it synced before this one was made; 0
    where there is none. base_sequence: the last sequence number before this log; batch_epoch and
    chain: that batch's epoch, and the history checksum after it, both 0 before the first batch.
    epoch: the store's; time_ms: its clock when the file was made.
    """

    store_id: bytes
    number: int
    previous_end: int
    base_sequence: int
    epoch: int
    batch_epoch: int = 0
    time_ms: int = 0
    chain: int = 0


class FrameHeader(NamedTuple):
    """What the start of a frame says. synced: the file was durable up to this offset, bytes."""

    payload_size: int
    kind: int
    batch_count: int
    first_sequence: int
    epoch: int
    time_ms: int
    synced: int
    payload_checksum: int


def pack_header(header: LogHeader, kind: FileKind = LOG) -> bytes:
    """The file header's bytes."""
    fields = _FILE.pack(kind.magic, kind.version, KIND_CRC32, 0, *header, 0)[:_FILE_CHECKED]
    return fields + _U32.pack(crc32(fields, header.number & 0xFFFFFFFF))


def unpack_header(data: bytes, file_kind: FileKind = LOG) -> LogHeader | None:
    """The header that `data` begins with; None where that is damaged, or another kind of file.

    Its length and its checksum are the same in every version, so a damaged version field reads as
    damage. Raises LaterFormat: it is intact, and of a format that this release does not know.
    """
    if len(data) < FILE_HEADER_SIZE:
        return None
    magic, version, kind, zero, *fields, checksum = _FILE.unpack(data[:FILE_HEADER_SIZE])
    header = LogHeader(*fields)
    rest = data[len(magic) : _FILE_CHECKED]
    if crc32(file_kind.magic + rest, header.number & 0xFFFFFFFF) != checksum:
        if is_later(data):
            raise LaterFormat(f"a file that begins with {magic!r}")
        return None
    if magic != file_kind.magic:
        return None
    if not 1 <= version <= file_kind.version:
        raise LaterFormat(f"{file_kind.name} format {version}")
    if kind != KIND_CRC32 or zero:
        raise LaterFormat(f"a {file_kind.name} with checksums of kind {kind}, {zero}")
    return header


def place_of(header: LogHeader, kind: FileKind) -> tuple[int, bytes]:
    """What the frames of a file mix into their checksums beside their offset (F1)."""
    return header.number, header.store_id + kind.scope


def unpack_frame_header(
    data: bytes, at: int, offset: int, seed: int, kinds: tuple[int, ...] = LOG.frames
) -> FrameHeader | None:
    """The frame header at data[at:], which lies at `offset` of its file; None where none is intact.

    seed: place_seed of that offset; kinds: the frame kinds that its file may have.
    """
    if len(data) - at < FRAME_HEADER_SIZE or not data.startswith(FRAME_MAGIC, at):
        return None
    fields = FRAME.unpack_from(data, at)
    if crc32(data[at : at + FRAME_CHECKED], seed) != fields[11]:
        return None
    _, size, kind, checksum_kind, zero, count, first, epoch, time_ms, synced, payload_sum, _ = (
        fields
    )
    known = kind in kinds and checksum_kind == KIND_CRC32 and zero == 0
    if not known or synced > offset or (kind == KIND_MARK and (size or count)):
        return None
    return FrameHeader(size, kind, count, first, epoch, time_ms, synced, payload_sum)
