"""Reads the logs, manifests, tables and blobs of marram 0.1 as if they had the current formats.

They differ from the current ones (docs/formats/) in these points:

* Every checksum that depends on the offset of its bytes has that offset in its seed as decimal
  text. Tables and blobs differ in nothing else, so each of their bytes stays where it was.
* Headers of logs and manifests have 64 bytes. A log of format 2 records what it continues from in a
  frame of kind 5 after the header; such frames also stand where the current format has sync points.
  Format 1 has neither, and its history checksum begins with 0. A manifest's header has its history
  checksum where a log's has the length of the previous log.
* A frame's checksum covers its own payload, and not all payloads up to there.

Damage raises Corruption with the offset in the old file. What follows the last whole frame is a
torn tail or damage, by the rules of log/decoder.py; a torn tail is passed on unchanged, so that
recovery finds and reports it. Memory is bounded by the largest frame or record.

Not here: which files are read through this module (upgrade.py).
Threading: one thread for each file.
"""

from __future__ import annotations

import struct
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain as joined
from itertools import pairwise
from typing import Any, Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.coding.checksum import KIND_CRC32, crc32, number_seed, place_start
from marram.foundation.env.api import File
from marram.foundation.env.wrappers import FileWrapper
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME,
    FRAME_CHECKED,
    FRAME_HEADER_SIZE,
    FRAME_MAGIC,
    KIND_SYNC_POINT,
    LOG,
    FileKind,
    LogHeader,
    pack_header,
)

# The header of a log or manifest: magic, version u16, checksum kind u8, zero u8, store id, file
# number u64, end of the previous log u64, last sequence number before this file u64, epoch u64,
# checksum u32.
_HEADER: Final = struct.Struct("<8sHBB16sQQQQI")
_KIND_HISTORY: Final = 5
# A history frame's payload has the epoch of the preceding batch, and the history checksum after it.
_HISTORY: Final = struct.Struct("<QI")

# The header of a table or blob: magic, version u16, checksum kind u8, zero u8, store id, file
# number u64, checksum u32.
_TABLE_HEADER: Final = struct.Struct("<8sHBB16sQI")
_FOOTER_BYTES: Final = {b"marramST": 60, b"marramBL": 72}
_BLOCK_HEADER_BYTES: Final = 10
# This field of a block's header holds the number of bytes between the header and the checksum.
_STORED: Final = slice(2, 6)
_CHECKSUM_BYTES: Final = 4

_READ_BYTES: Final = 1024 * 1024


class _Header(NamedTuple):
    """The header of a log or manifest. A manifest's `previous_end` is its history checksum."""

    version: int
    store_id: bytes
    number: int
    previous_end: int
    sequence: int
    epoch: int


class _Frame(NamedTuple):
    """A whole frame, which lies at `offset` in the file."""

    offset: int
    kind: int
    batches: int
    first: int
    epoch: int
    time_ms: int
    synced: int
    payload: bytes


def previous_end(file: File) -> int | None:
    """Return the previous log's length from a log's header; None if 0.1 did not write the file.

    Raises Corruption, OSError.
    """
    header = _header_of(file, LOG)
    return None if header is None else header.previous_end


def translated(file: File, kind: FileKind, promised: int = 0, previous: int = 0) -> Frames | None:
    """Return a log or manifest in the current format; None if 0.1 did not write the file.

    promised: the offset up to which this file was synced, according to the next log or to LOCK.
    previous: the length of the previous log, after translation. Raises Corruption, OSError.
    """
    header = _header_of(file, kind)
    return None if header is None else Frames(file, kind, header, promised, previous)


def resealed(file: File) -> File | None:
    """Return a view of a table or blob with current checksums; None if 0.1 did not write the file.

    Raises Corruption if the file is neither a table nor a blob, or if its header, its footer or a
    block's size is damaged; OSError.
    """
    data = file.read(_TABLE_HEADER.size, 0)
    footer_bytes = _FOOTER_BYTES.get(data[:8])
    footer_at = file.size() - (footer_bytes or 0)
    if footer_bytes is None or footer_at < _TABLE_HEADER.size:
        raise Corruption("the file is neither a table nor a blob", file.path, 0)
    _, version, _, _, store_id, number, checksum = _TABLE_HEADER.unpack(data)
    if crc32(data[:-_CHECKSUM_BYTES]) != checksum:
        raise Corruption("wrong checksum of the file header", file.path, 0)
    place = place_start(number, store_id)
    footer = file.read(footer_bytes, footer_at)
    body, checksum = footer[:-_CHECKSUM_BYTES], _u32(footer[-_CHECKSUM_BYTES:])
    if version > 1 or crc32(body, number_seed(footer_at, place)) == checksum:
        return None
    if crc32(body, _seed(footer_at, place)) != checksum:
        raise Corruption("no intact footer at the end of the file", file.path, footer_at)
    return _Blocks(file, place, footer_at)


def _header_of(file: File, kind: FileKind) -> _Header | None:
    data = file.read(_HEADER.size, 0)
    if len(data) < _HEADER.size:
        return None
    magic, version, _, _, *fields, checksum = _HEADER.unpack(data)
    header = _Header(version, *fields)
    checked = kind.magic + data[len(magic) : -_CHECKSUM_BYTES]
    if crc32(checked, header.number & 0xFFFFFFFF) != checksum:
        return None
    if magic != kind.magic:
        raise Corruption(f"the {kind.name}'s header is damaged", file.path, 0)
    return header


def _seed(offset: int, place: int) -> int:
    """checksum.number_seed(), as 0.1 computed it."""
    seed: int = crc32(b"%d" % offset, place)
    return seed


def _u32(data: bytes) -> int:
    return int.from_bytes(data, "little")


class _Translated(FileWrapper):
    """Wraps an open file and translates what is read. Other calls are passed on unchanged."""

    def expect(self, size: int, offset: int) -> bytes:
        """Like File.expect(), but always do a blocking read."""
        return self.read(size, offset)


class Frames(_Translated):
    """A log or manifest that is translated as it is read.

    Reading an earlier offset restarts the translation from the beginning of the file.
    """

    def __init__(
        self, file: File, kind: FileKind, header: _Header, promised: int, previous: int
    ) -> None:
        """Use translated()."""
        super().__init__(file)
        self._kind = kind
        self._header = header
        self._promised = promised
        self._previous = previous
        self._place = place_start(header.number, header.store_id + kind.scope)
        self._pieces = self._translate()
        self._data = bytearray()  # the most recently translated bytes
        # This is the offset of `_data` in the translated file.
        self._start = 0

    def size(self) -> int:
        """Return an upper bound on the translated size. Reads past the real end return zeros."""
        return self._file.size() + FILE_HEADER_SIZE - _HEADER.size

    def read(self, size: int, offset: int) -> bytes:
        """As File.read(). Raises Corruption as well."""
        size = max(0, min(size, self.size() - offset))
        if offset < self._start:
            self._pieces, self._start = self._translate(), 0
            self._data.clear()
        while self._start + len(self._data) < offset + size:
            piece = next(self._pieces, None)
            if piece is None:
                break
            # Discard `_data` if it lies entirely before the requested offset.
            if self._start + len(self._data) <= offset:
                self._start += len(self._data)
                self._data.clear()
            self._data += piece
        at = offset - self._start
        found = bytes(self._data[at : at + size])
        if at <= len(self._data):
            del self._data[:at]
            self._start = offset
        return found.ljust(size, b"\0")

    def end(self) -> int:
        """Return the end of the last whole frame, after translation. Raises Corruption, OSError."""
        return sum(map(len, self._translate(with_tail=False)))

    def _translate(self, *, with_tail: bool = True) -> Iterator[bytes]:
        """Yield the bytes of the translated file, in order."""
        frames = self._whole_frames()
        first = next(frames, None)
        header = self._new_header(first)
        if header is None:
            return
        yield pack_header(header, self._kind)
        # `stop` is the offset reached in the old file, and `at` the offset in the translated file.
        stop = _HEADER.size
        at, chain = FILE_HEADER_SIZE, header.chain
        for frame in frames if first is None else joined((first,), frames):
            offset, kind, count, sequence, epoch, time_ms, synced, payload = frame
            stop = offset + FRAME_HEADER_SIZE + len(payload)
            if kind == _KIND_HISTORY:
                if _HISTORY.unpack(payload)[1] != chain:
                    why = "the data before this frame differs from what was written"
                    raise Corruption(why, self._file.path, offset)
                if offset == _HEADER.size:
                    # Drop the first history frame, whose contents are now in the file header.
                    continue
                kind, payload = KIND_SYNC_POINT, b""
            chain = crc32(payload, chain)
            head = FRAME.pack(
                FRAME_MAGIC,
                len(payload),
                kind,
                KIND_CRC32,
                0,
                count,
                sequence,
                epoch,
                time_ms,
                at if synced else 0,
                chain,
                0,
            )[:FRAME_CHECKED]
            checksum = crc32(head, number_seed(at, self._place))
            yield b"".join((head, checksum.to_bytes(_CHECKSUM_BYTES, "little"), payload))
            at += FRAME_HEADER_SIZE + len(payload)
        while with_tail and (piece := self._file.read(_READ_BYTES, stop)):
            # Pass the torn tail on unchanged, so that recovery reports it.
            yield piece
            stop += len(piece)

    def _new_header(self, first: _Frame | None) -> LogHeader | None:
        """Return the header in the current format; None if a crash came before the file was used.

        first: the file's first frame. Raises Corruption.
        """
        version, store_id, number, end, sequence, epoch = self._header
        if self._kind is not LOG:
            time_ms = 0 if first is None else first.time_ms
            return LogHeader(store_id, number, 0, sequence, epoch, epoch, time_ms, end)
        if version == 1:
            batch_epoch = epoch if sequence else 0
            return LogHeader(store_id, number, self._previous, sequence, epoch, batch_epoch)
        if first is not None and first.kind == _KIND_HISTORY:
            batch_epoch, chain = _HISTORY.unpack(first.payload)
            return LogHeader(
                store_id, number, self._previous, sequence, epoch, batch_epoch, first.time_ms, chain
            )
        if first is not None or self._file.read(_READ_BYTES, _HEADER.size).strip(b"\0"):
            raise Corruption("the log's first frame is damaged", self._file.path, _HEADER.size)
        return None

    def _whole_frames(self) -> Iterator[_Frame]:
        """Yield the intact frames. Raises Corruption if they end in a part that was synced."""
        offset = base = _HEADER.size
        window = b""
        while True:
            at = offset - base
            if at + FRAME_HEADER_SIZE > len(window):
                window, base, at = self._file.read(_READ_BYTES, offset), offset, 0
            fields = self._fields(window, at, offset)
            if fields is None:
                break
            start, stop = at + FRAME_HEADER_SIZE, at + FRAME_HEADER_SIZE + fields[1]
            if stop > len(window):
                window = self._file.read(max(stop - at, _READ_BYTES), offset)
                base, start, stop = offset, start - at, stop - at
            payload = window[start:stop]
            if crc32(payload, _seed(offset, self._place)) != fields[10] or stop > len(window):
                break
            _, size, kind, _, _, count, first, epoch, time_ms, synced, _, _ = fields
            yield _Frame(offset, kind, count, first, epoch, time_ms, synced, payload)
            offset += FRAME_HEADER_SIZE + size
        self._judge_tail(offset)

    def _fields(self, data: bytes, at: int, offset: int) -> tuple[Any, ...] | None:
        """Return the fields of the frame header at data[at:]; None if the header is not intact.

        offset: the header's offset in the file.
        """
        if len(data) - at < FRAME_HEADER_SIZE or not data.startswith(FRAME_MAGIC, at):
            return None
        checksum = crc32(data[at : at + FRAME_CHECKED], _seed(offset, self._place))
        fields = FRAME.unpack_from(data, at)
        return fields if checksum == fields[11] and fields[9] <= offset else None

    def _judge_tail(self, end: int) -> None:
        """Raise Corruption if the bytes from `end` on were synced, and so cannot be a torn tail."""
        promised, at = self._promised, end
        while promised <= end and (data := self._file.read(_READ_BYTES + FRAME_HEADER_SIZE, at)):
            found = data.find(FRAME_MAGIC)
            while found >= 0:
                fields = self._fields(data, found, at + found)
                promised = max(promised, 0 if fields is None else fields[9])
                found = data.find(FRAME_MAGIC, found + 1)
            at += _READ_BYTES
        if promised > end:
            raise Corruption(
                f"a frame is damaged or missing; the {self._kind.name} was synced up to {promised}",
                self._file.path,
                end,
            )


class _Blocks(_Translated):
    """A table or blob: adjacent blocks and a footer, each with its checksum."""

    def __init__(self, file: File, place: int, footer_at: int) -> None:
        """Use resealed()."""
        super().__init__(file)
        self._place = place
        # `_starts` holds the offset of each block, then that of the footer, then the file's size.
        self._starts = array("Q")
        at = _TABLE_HEADER.size
        while at < footer_at:
            self._starts.append(at)
            header = file.read(_BLOCK_HEADER_BYTES, at)
            # No block has the kind 0, so this header is damaged.
            if not header[0]:
                break
            at += _BLOCK_HEADER_BYTES + _u32(header[_STORED]) + _CHECKSUM_BYTES
        if at != footer_at:
            self._find_damage()
        self._starts.extend((footer_at, file.size()))

    def read(self, size: int, offset: int) -> bytes:
        """Like File.read(). Raises Corruption if a block whose checksum is read is damaged."""
        data = self._file.read(size, offset)
        stop = offset + len(data)
        block = max(0, bisect_right(self._starts, offset) - 1)
        parts, done = [], offset
        while block + 1 < len(self._starts) and done < stop:
            end = self._starts[block + 1]
            checksum_at = end - _CHECKSUM_BYTES
            if checksum_at >= stop:
                break
            start = self._starts[block]
            body = data[start - offset : checksum_at - offset] if start >= offset else b""
            checksum = self._checksum(start, checksum_at, body)
            parts.append(data[done - offset : max(0, checksum_at - offset)])
            parts.append(checksum[max(0, offset - checksum_at) : stop - checksum_at])
            done = min(end, stop)
            block += 1
        parts.append(data[done - offset :])
        return b"".join(parts)

    def _checksum(self, start: int, stop: int, body: bytes) -> bytes:
        """Verify the block at [start, stop), and return its checksum in the current format.

        body: the block's bytes, or b"" to read them from the file.
        """
        body = body or self._file.read(stop - start, start)
        if crc32(body, _seed(start, self._place)) != _u32(self._file.read(_CHECKSUM_BYTES, stop)):
            raise Corruption("wrong checksum of a block", self._file.path, start)
        checksum: int = crc32(body, number_seed(start, self._place))
        return checksum.to_bytes(_CHECKSUM_BYTES, "little")

    def _find_damage(self) -> None:
        """Find the damaged block and raise Corruption. Called if the block sizes do not add up."""
        for start, stop in pairwise(self._starts):
            self._checksum(start, stop - _CHECKSUM_BYTES, b"")
        raise Corruption("a block has a wrong size", self._file.path, self._starts[-1])
