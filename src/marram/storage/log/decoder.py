"""Reads a log's intact frames in order, and decides whether a bad frame is a torn tail or damage.

FrameDecoder checks all frames: the manifest and tail.py use it too.
LogDecoder adds splitting the frames into batches.

Reading stops at the first frame that is not intact. That is either a *torn tail*, left by a crash
during a write and safe to cut off, or damage to data that was synced. The difference is decided by
*promises*, which are records that the file was synced up to some offset: a later frame's `synced`,
or the next log's `previous_end`. (The idea is that of Pebble's sync chunks.) A bad frame below a
promised offset raises Corruption, with file and offset; any other is a torn tail. The last log's
end has its promise in LOCK, which the caller checks afterwards (store/recovery.py).

* A batch is returned only if both checksums of its frame match and it continues the sequence.
* A length is used only after its checksum matched, so memory is bounded by the largest frame that
  was really written.
* A sync point (a frame without a payload) repeats the checksum of all batches before it. A mismatch
  raises Corruption.

Not here: truncating a torn tail (store/recovery.py).
Threading: one thread. The file must not change meanwhile, except beyond `limit`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple, Protocol

from marram.errors import Corruption, UnsupportedFormat
from marram.foundation.coding.batch import Batch, Change, Gatherer, batch_end, by_column, decode
from marram.foundation.coding.checksum import (
    KIND_CRC32,
    crc32,
    crc32_short,
    number_seed,
    place_seed,
    place_start,
)
from marram.foundation.knobs import knob
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME_CHECKED,
    FRAME_HEADER_SIZE,
    FRAME_MAGIC,
    KIND_SYNC_POINT,
    LOG,
    FileKind,
    FrameHeader,
    LogHeader,
    place_of,
    unpack_frame_header,
    unpack_header,
)

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled code inlines these functions instead of importing them.
if not cython.compiled:
    from marram.foundation.coding.checksum import crc32_run
    from marram.foundation.coding.raw import first_of, u32s, u64s

_READ_SIZE = knob("log.decoder.read_size", 1024 * 1024)

# These aliases of the format's constants have C types (decoder.pxd).
_HEADER_SIZE = FRAME_HEADER_SIZE
_CHECKED = FRAME_CHECKED
_MAGIC = int.from_bytes(FRAME_MAGIC, "little")
_CRC32, _SYNC_POINT = KIND_CRC32, KIND_SYNC_POINT
_SEQUENCE_LIMIT = 2**63  # the exclusive upper bound of sequence numbers


class Logged(NamedTuple):
    """One batch that was read from the log."""

    sequence: int
    epoch: int
    time_ms: int
    changes: list[Change]


class FrameSource(Protocol):
    """The methods of env.api.File that a FrameDecoder uses."""

    @property
    def path(self) -> str:
        """See File."""
        ...

    def size(self) -> int:
        """See File."""
        ...

    def read(self, size: int, offset: int) -> bytes:
        """See File."""
        ...

    def close(self) -> None:
        """See File."""
        ...


def read_header(file: FrameSource, kind: FileKind = LOG) -> LogHeader | None:
    """Return the header of a framed file; None if the file's creation was never finished.

    Raises Corruption if the header is damaged and data follows; UnsupportedFormat if it is newer.
    """
    try:
        header = unpack_header(file.read(FILE_HEADER_SIZE, 0), kind)
    except UnsupportedFormat as error:
        raise UnsupportedFormat(f"{file.path}: {error}") from None
    if header is None:
        # The header is durable before the first frame is written. So a file without a header has
        # only zeros after it, unless it was damaged.
        if _all_zero(file, FILE_HEADER_SIZE):
            return None
        raise Corruption(f"the {kind.name}'s header is damaged", file.path, 0)
    return header


class FrameDecoder:
    """Reads the frames of a file. Afterwards `end`, `tail` and `chain` describe how the file ends.

    promised: the offset up to which the file was synced, according to a record outside it.
    limit: the offset at which to stop, for a file that is still being written.
    """

    def __init__(
        self,
        file: FrameSource,
        kind: FileKind,
        header: LogHeader,
        promised: int = 0,
        limit: int | None = None,
    ) -> None:
        self.file = file
        self._kind = kind
        # This bit mask has one bit set for each frame kind that the file may contain.
        self._kinds = sum(1 << number for number in kind.frames)
        self._limit = file.size() if limit is None else limit
        self._number, self._owner = place_of(header, kind)
        self._file_seed = place_start(self._number, self._owner)
        self._promised = promised
        # The window is the part of the file that was read last.
        self._window = b""
        self._window_at = 0  # the file offset at which `_window` starts
        self.end: int = FILE_HEADER_SIZE  # the offset after the last intact frame
        # This is the torn tail's size, from `end` to the last byte that is not zero.
        self.tail: int = 0
        self.chain: int = header.chain  # the checksum of all payloads before `end`
        # _read_header() sets these fields of the current frame, which starts at `end`.
        self._payload_size = 0
        self._frame_kind = 0
        self._count = 0
        self._first = 0
        self._frame_epoch = 0
        self._frame_ms = 0
        self._synced = 0
        self._checksum = 0
        # _read_payload() sets the payload's bounds, as indexes into `_window`.
        self._payload_start = 0
        self._payload_stop = 0

    def frames(self) -> Iterator[tuple[FrameHeader, bytes]]:
        """Yield each intact frame's header and payload, then check the tail. Raises Corruption.

        While the caller has a frame, `end` is the offset at which that frame starts.
        """
        while self._read_header(_READ_SIZE) and self._read_payload(_READ_SIZE):
            header = FrameHeader(
                self._payload_size,
                self._frame_kind,
                self._count,
                self._first,
                self._frame_epoch,
                self._frame_ms,
                self._synced,
                self._checksum,
            )
            yield header, self._window[self._payload_start : self._payload_stop]
            self._advance()
        self._check_tail()

    # -- how it ends -----------------------------------------------------------------------------

    def _check_tail(self) -> None:
        """Measure the torn tail at `end`.

        Raise Corruption if that part is known to have been synced.
        """
        if self._promised > self.end:
            raise Corruption(
                f"a frame is damaged or missing; the {self._kind.name} was synced "
                f"up to {self._promised}",
                self.file.path,
                self.end,
            )
        at = self.end
        last_nonzero = at
        while at < self._limit:
            # Overlap the reads by a header's size, to find a header that straddles two of them.
            data = self.file.read(min(_READ_SIZE, self._limit - at) + FRAME_HEADER_SIZE, at)
            stripped = data.rstrip(b"\0")
            if stripped:
                last_nonzero = at + len(stripped)
                self._search_promise(stripped + b"\0" * FRAME_HEADER_SIZE, at)
            at += _READ_SIZE
        self.tail = max(0, min(last_nonzero, self._limit) - self.end)

    def _search_promise(self, data: bytes, base: int) -> None:
        """Raise Corruption if a frame header in `data` says that the file was synced past `end`.

        base: the file offset from which `data` was read.
        """
        found = data.find(FRAME_MAGIC)
        while found >= 0:
            offset = base + found
            seed = place_seed(self._number, offset, self._owner)
            header = unpack_frame_header(data, found, offset, seed, self._kind.frames)
            if header is not None and header.synced > self.end:
                raise Corruption(
                    f"a frame is damaged; the frame at {offset} says the {self._kind.name} was "
                    f"synced up to {header.synced}",
                    self.file.path,
                    self.end,
                )
            found = data.find(FRAME_MAGIC, found + 1)

    # -- one frame: _read_header(), _read_payload(), _advance() ----------------------------------

    def _read_header(self, ahead: int) -> bool:
        """Make the frame at `end` the current one, without reading its payload.

        Returns False if no intact header is there, or if the frame goes beyond the limit.
        ahead: see _load().
        Hot: creating objects for the header and the payload would take 25 times as long.
        """
        start = self.end
        left = self._limit - start - _HEADER_SIZE
        if left < 0:
            return False
        at = self._load(start, _HEADER_SIZE, ahead)
        seed = number_seed(start, self._file_seed)
        if cython.compiled:
            return self._parse_header(at, start, seed) and self._payload_size <= left
        header = unpack_frame_header(self._window, at, start, seed, self._kind.frames)
        if header is None:
            return False
        (
            self._payload_size,
            self._frame_kind,
            self._count,
            self._first,
            self._frame_epoch,
            self._frame_ms,
            self._synced,
            self._checksum,
        ) = header
        return self._payload_size <= left

    def _read_payload(self, ahead: int) -> bool:
        """Load the current frame's payload into the window; return whether it is intact.

        ahead: see _load().
        Raises Corruption if an empty payload has the wrong checksum. An empty payload cannot be
        torn, and checksums are chained, so the earlier payloads must differ from those written.
        """
        size, window = self._payload_size, self._window
        start = self.end + _HEADER_SIZE - self._window_at
        # This case is rare, because most payloads are loaded together with their header.
        if start + size > len(window):
            start = self._load(self.end + _HEADER_SIZE, size, ahead)
            window = self._window
            if start + size > len(window):
                # The file ends before the payload does.
                return False
        stop = start + size
        self._payload_start, self._payload_stop = start, stop
        if cython.compiled:
            checksum = crc32_short(window, start, stop, self.chain)
        else:
            checksum = crc32(memoryview(window)[start:stop], self.chain)
        if checksum == self._checksum:
            return True
        if size:
            return False
        raise Corruption(
            f"the {self._kind.name} is damaged: the data before this frame differs from what was "
            "written",
            self.file.path,
            self.end,
        )

    def _advance(self) -> None:
        """Move past the current frame."""
        self.end += _HEADER_SIZE + self._payload_size
        self.chain = self._checksum

    def _parse_header(self, at: int, start: int, seed: int) -> bool:
        """Set the current frame's fields from window[at:]; return whether the header is intact.

        This is format.unpack_frame_header() for compiled code: it creates no objects.
        start: the header's offset in the file; seed: place_seed() of that offset.
        """
        window = self._window
        if at < 0 or len(window) - at < _HEADER_SIZE:
            return False
        where = first_of(window)
        if u32s(where, at, 1)[0] != _MAGIC:
            return False
        if crc32_run(where, at, at + _CHECKED, seed) != u32s(where, at + _CHECKED, 1)[0]:
            return False
        # This word holds the frame kind, the checksum kind, and 16 zero bits.
        numbers = u32s(where, at + 8, 1)[0]
        kind = numbers & 0xFF
        self._frame_kind = kind
        self._payload_size = u32s(where, at + 4, 1)[0]
        self._count = u32s(where, at + 12, 1)[0]
        self._first = u64s(where, at + 16, 1)[0]
        self._frame_epoch = u64s(where, at + 24, 1)[0]
        self._frame_ms = u64s(where, at + 32, 1)[0]
        self._synced = u64s(where, at + 40, 1)[0]
        self._checksum = u32s(where, at + 48, 1)[0]
        if numbers >> 8 != _CRC32 or kind >= 32 or not self._kinds >> kind & 1:
            return False
        if self._synced > start:
            return False
        return kind != _SYNC_POINT or (self._payload_size == 0 and self._count == 0)

    def _load(self, offset: int, size: int, ahead: int) -> int:
        """Get the file's bytes [offset, offset + size) into the window; return their index in it.

        If they have to be read, up to `ahead` bytes are read in one go, but none beyond the limit.
        The window never becomes stale, because bytes below the limit do not change.
        """
        at = offset - self._window_at
        if at < 0 or at + size > len(self._window):
            ahead = min(ahead, self._limit - offset, _READ_SIZE)
            self._window = self.file.read(max(size, ahead), offset)
            self._window_at = offset
            at = 0
        return at


class LogDecoder(FrameDecoder):
    """Reads a log's batches: iterate over it, or call replay(). See FrameDecoder.

    chain_at: a sequence number. The history checksum after that batch is left in `noted_chain`,
    which stays None if the log does not have it.
    Raises Corruption if the header's sequence number is out of range.
    """

    def __init__(
        self,
        file: FrameSource,
        header: LogHeader,
        promised: int = 0,
        limit: int | None = None,
        chain_at: int = -1,
    ) -> None:
        super().__init__(file, LOG, header, promised, limit)
        if header.base_sequence >= _SEQUENCE_LIMIT:
            raise Corruption(
                f"the log header's sequence number {header.base_sequence} is out of range",
                file.path,
                0,
            )
        self.last_sequence: int = header.base_sequence
        self.epoch: int = header.epoch
        self.time_ms: int = header.time_ms
        self.batch_epoch: int = header.batch_epoch  # the epoch of the last batch
        self._chain_at = chain_at
        self.noted_chain: int | None = self.chain if chain_at == header.base_sequence else None

    def __iter__(self) -> Iterator[Logged]:
        """The batches in order. Raises Corruption."""
        while self._read_header(_READ_SIZE) and self._read_payload(_READ_SIZE):
            if self._note_frame():
                found: list[Logged] = []
                self._read_batches(None, 0, found)
                yield from found
            self._advance()
        self._check_tail()

    def replay(
        self, apply: Callable[[list[Batch], int], object], after: int, step_bytes: int
    ) -> int:
        """Pass the batches after sequence number `after` to `apply`, merged into large batches.

        apply(batches, sequence) also gets the last one's sequence number. It is called after about
        every `step_bytes` of the log, and at the end. Returns how many of the log's batches were
        passed on. Raises Corruption, and whatever `apply` raises.
        """
        count = 0
        gatherer, window = Gatherer(), self._window
        while self._read_header(_READ_SIZE) and self._read_payload(_READ_SIZE):
            if window is not self._window and step_bytes > _READ_SIZE:
                # by_column() copies the keys and values, so that the old window can be freed.
                gatherer.batches = by_column(gatherer.batches)
            window = self._window
            if self._note_frame():
                count += self._read_batches(gatherer, after, None)
            self._advance()
            if gatherer.size_bytes > step_bytes:
                apply(gatherer.batches, self.last_sequence)
                gatherer = Gatherer()
        self._check_tail()
        apply(gatherer.batches, self.last_sequence)
        return count

    def _note_frame(self) -> bool:
        """Record the current frame's time and epoch, and check its sequence number.

        Returns whether it has batches. Raises Corruption.
        """
        # Use the last frame's time, not the maximum: a follower's clock may have gone back.
        self.time_ms = self._frame_ms
        # Keep the highest epoch. On a replica, frames keep the epoch in which the primary wrote
        # them, so they may follow a sync point with a higher epoch.
        self.epoch = max(self.epoch, self._frame_epoch)
        if self._first != self.last_sequence + 1:
            raise Corruption(
                f"the log is out of sequence: batch {self._first} follows {self.last_sequence}",
                self.file.path,
                self.end,
            )
        if not self._count:
            return False
        self.batch_epoch = self._frame_epoch
        wanted = self._chain_at - self._first + 1
        if 0 < wanted <= self._count:
            payload = self._window[self._payload_start : self._payload_stop]
            # If a batch is malformed, _read_batches() reports that later, with the offset.
            with suppress(ValueError):
                self.noted_chain = crc32(payload[: end_of(payload, wanted)], self.chain)
        return True

    def _read_batches(
        self, gatherer: Gatherer | None, after: int, found: list[Logged] | None
    ) -> int:
        """Add the current frame's batches to `gatherer` or to `found`.

        The gatherer gets only those after sequence number `after`; their count is returned. The
        frame's checksums matched, so it is not torn: a malformed batch is Corruption.
        """
        sequence = self.last_sequence
        window, at, stop = self._window, self._payload_start, self._payload_stop
        gathered = 0
        for _ in range(self._count):
            try:
                end = batch_end(window, at, stop)
                if gatherer is not None and sequence >= after:
                    gatherer.take(window, at, end)
                    gathered += 1
                else:
                    changes = decode(window, at, end)
                    if found is not None:
                        found.append(
                            Logged(sequence + 1, self._frame_epoch, self._frame_ms, changes)
                        )
            except ValueError as error:
                where = self.end + _HEADER_SIZE + at - self._payload_start
                if isinstance(error, UnsupportedFormat):
                    raise UnsupportedFormat(f"{self.file.path} @ {where}: {error}") from None
                raise Corruption(str(error), self.file.path, where) from None
            at = end
            sequence += 1
            self.last_sequence = sequence
        if at != stop:
            raise Corruption(
                "the frame has extra bytes after the last batch", self.file.path, self.end
            )
        return gathered


def ends_before(file: FrameSource, header: LogHeader, following: LogHeader) -> bool:
    """Whether a log ends where `following`, the next log's header, says that it does.

    This reads only the sync point at the log's end. A log that was rolled back
    (store/replica/rollback.py) may have none, and is then read whole.
    Raises Corruption, OSError.
    """
    end = following.previous_end
    sync_point = sync_point_before(file, header, end)
    if sync_point is not None:
        sequence, chain = sync_point.first_sequence, sync_point.payload_checksum
    else:
        decoder, sequence = FrameDecoder(file, LOG, header, limit=end), header.base_sequence + 1
        for frame, _ in decoder.frames():
            sequence = frame.first_sequence + frame.batch_count
        if decoder.end != end:
            return False
        chain = decoder.chain
    return (header.store_id, sequence, chain) == (
        following.store_id,
        following.base_sequence + 1,
        following.chain,
    )


def sync_point_before(file: FrameSource, header: LogHeader, end: int) -> FrameHeader | None:
    """Return the sync point that ends at offset `end` of a log, or None. Raises OSError."""
    offset = end - FRAME_HEADER_SIZE
    if offset < FILE_HEADER_SIZE:
        return None
    data = file.read(FRAME_HEADER_SIZE, offset)
    number, owner = place_of(header, LOG)
    seed = place_seed(number, offset, owner)
    return unpack_frame_header(data, 0, offset, seed, (KIND_SYNC_POINT,))


def end_of(payload: bytes, count: int) -> int:
    """Return where a payload's first `count` batches end. Raises ValueError if it has fewer."""
    at = 0
    for _ in range(count):
        at = batch_end(payload, at, len(payload))
    return at


def _all_zero(file: FrameSource, start: int) -> bool:
    size = file.size()
    for at in range(start, size, _READ_SIZE):
        if file.read(_READ_SIZE, at).strip(b"\0"):
            return False
    return True
