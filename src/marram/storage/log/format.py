"""The log's bytes (docs/formats/log.md): one file header, then frames.

A frame is a header and a payload, each with its own checksum, so that the payload's length is
verified before it is used. The lsm engine's manifest is framed in the same way, with another
FileKind.

The checksum of a frame header is seeded with the frame's place: the store id, the kind of file, the
file number and the offset. So a frame fails its check in any other store, file or offset.

The checksum of a payload continues that of the payload before it, and the file header records where
this chain starts. That makes it the *history checksum*: the CRC-32 over all batches since the store
was created. Stores with the same batches have the same one, however they got them. Two logs that do
not belong together are detected, because the second does not start with the checksum at which the
first ends.

Rule batches-keep-their-time: a point-in-time restore relies on the frames' timestamps, also in a
follower's backup. When frames are merged, the result gets the timestamp of the last frame. So
frames are merged only if their timestamps differ in no more than the lowest SPAN_BITS bits.

Not here: files (writer.py, decoder.py), and what a batch means (coding/batch.py).
Threading: pure functions.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from marram.errors import LaterFormat
from marram.foundation.coding.checksum import KIND_CRC32, crc32
from marram.foundation.env.layout import is_later

SPAN_BITS: Final = 5
"""Frames may be merged if their timestamps differ only in this many low bits.

5 bits are 32 ms, which is less than the store's clock may drift from the wall clock unnoticed.
"""

# The file header: magic, format version u16, checksum kind u8, zero u8, store id, file number u64,
# end of the previous log u64, last sequence number before this log u64, epoch u64, epoch of the
# last batch before this log u64, time ms u64, history checksum after that batch u32, checksum u32.
_FILE = struct.Struct("<8sHBB16sQQQQQQII")
FILE_HEADER_SIZE = _FILE.size
_FILE_CHECKED = FILE_HEADER_SIZE - 4

FRAME_MAGIC = b"\xf5mF\x01"
# The frame header: magic, payload length u32, kind u8, checksum kind u8, zero u16, batch count u32,
# first sequence u64, epoch u64, time ms u64, synced offset u64, payload checksum u32, checksum u32.
FRAME: Final = struct.Struct("<4sIBBHIQQQQII")
FRAME_HEADER_SIZE = FRAME.size
FRAME_CHECKED = FRAME_HEADER_SIZE - 4
"""How many bytes of a frame header its checksum covers; the checksum follows them."""

_U32 = struct.Struct("<I")

# Logs and manifests share one numbering of frame kinds. Never reuse a number; the manifest uses 3
# and 4.
KIND_BATCHES = 1
# A sync point is a frame without a payload. It records that everything before it has been synced.
KIND_SYNC_POINT = 2


class FileKind(NamedTuple):
    """A kind of framed file: a log or a manifest.

    name: used in messages. magic: the file's first 8 bytes. version: the newest format version that
    this release knows. frames: the frame kinds that it may contain. scope: mixed into its frames'
    checksums after the store id, so that a frame from another kind of file fails its check.
    """

    name: str
    magic: bytes
    version: int
    frames: tuple[int, ...]
    scope: bytes


LOG = FileKind("log", b"marramLG", 1, (KIND_BATCHES, KIND_SYNC_POINT), b"")

KIND_LISTING = 3
KIND_EDIT = 4
MANIFEST = FileKind(
    "manifest", b"marramMF", 1, (KIND_SYNC_POINT, KIND_LISTING, KIND_EDIT), b"marramMF"
)
"""The lsm engine's manifest (engines/lsm/versions/manifest.py) is a file of frames, too."""


class LogHeader(NamedTuple):
    """The file header of a log; a manifest has the same fields.

    previous_end: the previous log's length in bytes, all of which was synced before this log was
    created; 0 if there is none. base_sequence: the last sequence number before this log.
    batch_epoch, chain: that batch's epoch, and the history checksum after it; both are 0 before the
    first batch. epoch, time_ms: the store's epoch and clock when the file was created.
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
    """The header of a frame.

    synced: the offset up to which the file was durable when this frame was written.
    """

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
    """Return the header at the start of `data`; None if it is damaged or of another kind of file.

    The header's length and checksum are the same in every version, so a damaged version field reads
    as damage. Raises LaterFormat if it is intact, but of a format that this release does not know.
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
    """Return the file number and the identifying bytes that seed a file's frame header checksums.

    Each frame's seed also includes the frame's offset.
    """
    return header.number, header.store_id + kind.scope


def unpack_frame_header(
    data: bytes, at: int, offset: int, seed: int, kinds: tuple[int, ...] = LOG.frames
) -> FrameHeader | None:
    """Return the frame header at data[at:]; None if the header is not intact.

    offset: the frame's offset in its file.
    seed: the checksum seed that place_seed() returns for that offset.
    kinds: the frame kinds that the file may contain.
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
    if not known or synced > offset or (kind == KIND_SYNC_POINT and (size or count)):
        return None
    return FrameHeader(size, kind, count, first, epoch, time_ms, synced, payload_sum)
