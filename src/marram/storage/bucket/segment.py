"""The bytes of a segment: a short prefix, and a log (docs/formats/log.md) with a final sync point.

The log carries the segment's number, so a frame fails its checksum in any other segment. The log's
header has the position and the history checksum at which the segment begins, and the final sync
point has those at which it ends. So segments form a chain, and one comparison of marks shows
whether a store's history continues a segment.

Not here: the objects that hold segments (archive.py).
Threading: a Packer belongs to one thread; the functions are pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.coding.checksum import crc32
from marram.storage.log.decoder import sync_point_before
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME_HEADER_SIZE,
    KIND_BATCHES,
    KIND_SYNC_POINT,
    LOG,
    LogHeader,
    pack_header,
    unpack_header,
)
from marram.storage.log.tail import Frame, LogScan
from marram.storage.log.writer import FrameWriter
from marram.storage.store.epochs import is_promoted
from marram.storage.store.history import Mark

# size of the log u64, series u64, ahead ms i64, token; a checksum u32 follows
_PREFIX: Final = struct.Struct("<QQq8s")
_PREFIX_SIZE: Final = _PREFIX.size + 4
TOKEN_BYTES: Final = 8
_CLAIM: Final = b"pr"
_CLAIM_BYTES: Final = 4


class End(NamedTuple):
    """A segment's metadata, which is all that the writer of the next segment has to know.

    `number` counts the segments from 1, without gaps. `series` is the number of the first segment
    of this chain, which continues no earlier segment. `mark` is the position after the segment's
    last batch, and `epoch` is the epoch of the store that wrote the segment.

    Every write that was acknowledged before `time_ms` is in this segment or an earlier one. The
    segment was made at `packed_ms`. Both times are by the store's clock, which was `ahead_ms` ahead
    of the wall clock.

    `token` is random, so that a writer can recognize its own segment after a lost response.
    """

    store_id: bytes
    number: int
    series: int
    mark: Mark
    epoch: int
    time_ms: int
    packed_ms: int
    ahead_ms: int
    token: bytes

    @property
    def wall_ms(self) -> int:
        """`time_ms` by the wall clock."""
        return self.time_ms - self.ahead_ms

    @property
    def claim(self) -> bytes:
        """The claim_of() a promoted writer that was running, which ends the token; or b""."""
        tail = self.token[-_CLAIM_BYTES:]
        return tail if tail.startswith(_CLAIM) and is_promoted(self.epoch) else b""


def claim_of(hostname: str, directory: str) -> bytes:
    """Return the bytes by which a promoted writer knows its own segments after losing its disk."""
    where = f"{hostname}\0{directory}".encode("utf-8", "surrogateescape")
    return (_CLAIM + crc32(where).to_bytes(4, "little"))[:_CLAIM_BYTES]


class Segment(NamedTuple):
    """The batches from position `start` to `end.mark`. `path` names their object in messages."""

    start: Mark
    frames: Sequence[Frame]
    end: End
    path: str = ""


class Packer:
    """Builds a segment frame by frame. `end` describes the segment up to the last added frame."""

    def __init__(self, empty: End, buffer: bytearray) -> None:
        """Begin the segment that `empty` describes. `buffer` is overwritten, and may grow."""
        start = empty.mark
        header = LogHeader(
            empty.store_id,
            empty.number,
            0,
            start.sequence,
            empty.epoch,
            start.epoch,
            empty.packed_ms,
            start.chain,
        )
        self.end = empty
        self._buffer = buffer
        buffer[: _PREFIX_SIZE + FILE_HEADER_SIZE] = bytes(_PREFIX_SIZE) + pack_header(header)
        self._log = FrameWriter(_Buffer(buffer), LOG, header, FILE_HEADER_SIZE, start.chain)

    @property
    def size_bytes(self) -> int:
        """The size of the frames so far."""
        return self._log.end - FILE_HEADER_SIZE

    def add(self, frames: Sequence[Frame]) -> None:
        """Add frames, and advance the segment's time. Each must carry its history checksum."""
        for first, count, epoch, time_ms, payload, chain in frames:
            assert chain is not None
            self._log.write_frame(payload, KIND_BATCHES, count, first, epoch, time_ms, chain)
        if frames:
            mark = Mark(epoch, first + count - 1, self._log.chain)
            self.end = self.end._replace(mark=mark, time_ms=max(self.end.time_ms, time_ms))

    def finish(self, time_ms: int) -> memoryview:
        """End the segment at this time; return its bytes, which are a part of the buffer."""
        log, end = self._log, self.end
        self.end = end._replace(time_ms=time_ms)
        log.write_frame(
            b"", KIND_SYNC_POINT, 0, end.mark.sequence + 1, end.epoch, time_ms, log.chain
        )
        prefix = _PREFIX.pack(log.end, end.series, end.ahead_ms, end.token)
        self._buffer[:_PREFIX_SIZE] = prefix + crc32(prefix, 0).to_bytes(4, "little")
        return memoryview(self._buffer)[: _PREFIX_SIZE + log.end]


def pack(segment: Segment) -> memoryview:
    """Return the bytes of a segment."""
    packer = Packer(segment.end._replace(mark=segment.start), bytearray())
    packer.add(segment.frames)
    return packer.finish(segment.end.time_ms)


def unpack(body: bytes, path: str) -> Iterator[Segment]:
    """Yield the segments in the body of an object, with every byte checked.

    Raises Corruption, UnsupportedFormat.
    """
    at = 0
    while at < len(body):
        prefix, start = body[at : at + _PREFIX.size], at + _PREFIX_SIZE
        if crc32(prefix, 0).to_bytes(4, "little") != body[at + _PREFIX.size : start]:
            raise Corruption("a segment's prefix is damaged", path, at)
        size, series, ahead_ms, token = _PREFIX.unpack(prefix)
        file = _Slice(body, start, size, path)
        header = unpack_header(file.read(FILE_HEADER_SIZE, 0))
        sync_point = None if header is None else sync_point_before(file, header, size)
        if header is None or sync_point is None:
            raise Corruption("a segment is damaged or cut short", path, at)
        scan = LogScan(file, header)
        frames = list(iter(lambda: scan.next(size), None))  # noqa: B023
        assert scan.end == size >= FILE_HEADER_SIZE + FRAME_HEADER_SIZE
        end = End(
            header.store_id,
            header.number,
            series,
            Mark(scan.epoch, scan.sequence, scan.chain),
            header.epoch,
            sync_point.time_ms,
            header.time_ms,
            ahead_ms,
            token,
        )
        yield Segment(
            Mark(header.batch_epoch, header.base_sequence, header.chain), frames, end, path
        )
        at = start + size


class _Buffer:
    """The log of a segment that is being packed; a FrameSink."""

    path = "a new segment"

    def __init__(self, data: bytearray) -> None:
        self._data = data

    def is_in_place(self) -> bool:
        return True

    def write(self, data: bytes, offset: int) -> None:
        self._data[_PREFIX_SIZE + offset : _PREFIX_SIZE + offset + len(data)] = data

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        for piece in pieces:
            self.write(piece, offset)
            offset += len(piece)

    def allocate(self, offset: int, size: int) -> None:
        """Do nothing: the buffer grows as it is written."""

    def sync_data(self) -> None:
        """Do nothing: the upload makes a segment durable."""

    def close(self) -> None:
        """Do nothing."""


class _Slice:
    """The log of a segment within the body of an object; a FrameSource."""

    def __init__(self, body: bytes, start: int, size: int, path: str) -> None:
        self._body, self._start, self._size, self.path = body, start, size, path

    def size(self) -> int:
        return self._size

    def read(self, size: int, offset: int) -> bytes:
        return self._body[self._start + offset : self._start + min(offset + size, self._size)]

    def close(self) -> None:
        """Do nothing."""
