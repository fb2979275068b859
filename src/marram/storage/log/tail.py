"""Reading a log while it is being written, up to an offset that is known to be complete.

LogScan is a FrameDecoder for replicas and the change feed. Everything below its limit was written
completely, so there is no torn tail to consider: any bad frame is Corruption.

* A frame is returned only if both checksums match and it continues the sequence.
* Nothing beyond the limit is read. Each read fetches as many bytes as the caller expects to need,
  and at least one frame.

Not here: which logs there are, and how far each one reaches (store/history.py).
Threading: one thread at a time; the file may grow meanwhile.
"""

from __future__ import annotations

from typing import NamedTuple

from marram.errors import Corruption
from marram.foundation.coding.checksum import crc32
from marram.foundation.knobs import knob
from marram.storage.log.decoder import FrameDecoder, FrameSource, end_of
from marram.storage.log.format import FRAME_HEADER_SIZE, LOG, LogHeader

_READ_MAX = knob("log.tail.read_max", 1024 * 1024)
_NO_END = 2**62
_FRAME_SIZE = FRAME_HEADER_SIZE  # an alias with a C type (tail.pxd)
_DAMAGED = "a frame is damaged, in a part of the log that was synced"


class Frame(NamedTuple):
    """The batches of one commit group. payload: their bytes (coding/batch.py), concatenated.

    chain: the history checksum after them, if it was verified against the payload; else None.
    """

    first_sequence: int
    count: int  # type: ignore[assignment]  # hides tuple.count(), which is not needed
    epoch: int
    time_ms: int
    payload: bytes
    chain: int | None = None

    @property
    def last_sequence(self) -> int:
        """The sequence number of the frame's last batch."""
        return self.first_sequence + self.count - 1


class LogOffset(NamedTuple):
    """An offset between two frames of a log, with the last batch's number, epoch and checksum."""

    offset: int
    sequence: int
    epoch: int
    chain: int


class LogScan(FrameDecoder):
    """Reads the frames of one log on demand, starting between any two of them.

    end: where the next frame starts. sequence, epoch, chain: the number
    and epoch of the last batch before it, and the history checksum after that batch.
    file: the caller may replace it by the same file, opened again.
    """

    def __init__(
        self, file: FrameSource, header: LogHeader, place: LogOffset | None = None
    ) -> None:
        """Start the scan at `place`, or at the log's first frame if `place` is None."""
        # The limit is a placeholder, because every call of next() sets it.
        super().__init__(file, LOG, header, limit=0)
        self.sequence: int = header.base_sequence
        self.epoch: int = header.batch_epoch
        if place is not None:
            self.end, self.sequence, self.epoch, self.chain = place

    @property
    def place(self) -> LogOffset:
        """Where the scan is; a new scan can start there."""
        return LogOffset(self.end, self.sequence, self.epoch, self.chain)

    def next(
        self, limit: int, room: int | None = None, ahead: int = _READ_MAX, last: int = _NO_END
    ) -> Frame | None:
        """Return the next frame of batches, skipping sync points.

        Returns None at the offset `limit`, up to which the log is known to be complete. Also
        returns None, and stays before the frame, if its payload has more than `room` bytes or it
        has a batch after sequence number `last`.

        ahead: how many bytes the caller expects to read. Raises Corruption, OSError.
        """
        self._limit = limit
        while self.end < limit:
            if not self._read_header(ahead + _FRAME_SIZE):
                is_short = limit - self.end < _FRAME_SIZE
                raise self._damaged("a frame is cut short" if is_short else _DAMAGED)
            first, count = self._first, self._count
            is_too_large = room is not None and self._payload_size > room
            if count and (is_too_large or first + count - 1 > last):
                return None
            if not self._read_payload(0):
                raise self._damaged(_DAMAGED)
            if first != self.sequence + 1:
                raise self._damaged(
                    f"the log is out of sequence: batch {first} follows {self.sequence}"
                )
            self._advance()
            if count:
                self.epoch = self._frame_epoch
                self.sequence += count
                payload = self._window[self._payload_start : self._payload_stop]
                return Frame(first, count, self.epoch, self._frame_ms, payload, self.chain)
        return None

    def merged(self, frame: Frame, limit: int, room: int, last: int) -> Frame:
        """Return `frame`, merged with the following frames that have the same time and epoch.

        `frame` must be the latest result of next(). The other arguments are as for next(). Merging
        stops before a damaged or out-of-sequence frame, which the next call of next() reports.

        Hot path: a store that writes one frame per batch writes hundreds of frames per millisecond.
        """
        first, _, epoch, time_ms, payload, _ = frame
        pieces = [payload]
        room -= len(payload)
        while self.end < limit and self._read_header(_READ_MAX):
            is_alike = self._count and self._frame_ms == time_ms and self._frame_epoch == epoch
            follows = self._first == self.sequence + 1 and self.sequence + self._count <= last
            if not (is_alike and follows and self._payload_size <= room and self._read_payload(0)):
                break
            self._advance()
            self.sequence += self._count
            room -= self._payload_size
            pieces.append(self._window[self._payload_start : self._payload_stop])
        if len(pieces) == 1:
            return frame
        return Frame(first, self.sequence - first + 1, epoch, time_ms, b"".join(pieces), self.chain)

    def _damaged(self, message: str) -> Corruption:
        return Corruption(message, self.file.path, self.end)


def rest_of(frame: Frame, sequence: int) -> Frame:
    """Return the part of a frame that follows batch `sequence`. Raises ValueError.

    `sequence` must be less than the frame's last sequence number.
    """
    skipped = sequence - frame.first_sequence + 1
    if skipped <= 0:
        return frame
    payload = frame.payload[end_of(frame.payload, skipped) :]
    return frame._replace(first_sequence=sequence + 1, count=frame.count - skipped, payload=payload)


def chain_within(frame: Frame, sequence: int, chain: int) -> int:
    """Return the history checksum after batch `sequence` of a frame.

    chain: the history checksum before the frame. Raises ValueError.
    """
    end = end_of(frame.payload, sequence - frame.first_sequence + 1)
    folded: int = crc32(frame.payload[:end], chain)
    return folded
