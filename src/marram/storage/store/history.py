"""A store's history: which batches its logs still have, their checksums, and reading them.

The history is all batches of a store, in order. Two histories agree up to a position exactly if the
epoch of that batch and the history checksum after it are equal (Mark).

The kept logs follow one another without a gap, up to the current one. Only durable batches are read
from them, and each is checked: damage raises Corruption with file and offset, and nothing after it
is returned.

Each log has a sparse index in memory, so that finding a position does not read the log from its
start. Recovery and consumers index the offsets that they read, and a replica indexes those that it
writes. A new leader needs the index, because it commits nothing before it has found its followers'
positions.

Old logs are dropped, the oldest first. "Kept logs" are those that recovery does not need:

    the oldest log is needed by       it is dropped
    recovery                          never
    nothing, but close() flushed it   not before the next checkpoint (rule close-keeps-the-log)
    a replica, a copy, or a feed      when the kept logs exceed both replica_log_bytes and the free
                                      disk space; a slow copy would otherwise start over for ever
    the next run of a backup          when the kept logs exceed both replica_log_bytes and
                                      BACKUP_LOG_BYTES, or the free disk space; it may never come
    nothing                           when the kept logs exceed replica_log_bytes, or it is older
                                      than replica_log_age_s

The watches of a shared directory count as feeds wherever they are open (env/watch_files.py), unless
replica_log_bytes sets a limit.

Not here: the bytes of a log (log/), and removing the files (retention.py).
Threading: any thread. `_lock` guards the list of logs, and is taken after the store's lock. A
LogTail belongs to one consumer.
"""

from __future__ import annotations

import contextlib
import logging
from bisect import bisect_right, insort
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakSet

from marram.errors import Corruption, InvalidArgument, LogGone
from marram.foundation.coding.batch import batch_end
from marram.foundation.coding.checksum import crc32
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.env.brief_lock import BriefLock
from marram.foundation.env.watch_files import watch_positions
from marram.foundation.knobs import knob
from marram.foundation.options import Options
from marram.storage.log.decoder import FrameSource
from marram.storage.log.format import LogHeader
from marram.storage.log.tail import Frame, LogOffset, LogScan, chain_within, rest_of
from marram.storage.log.writer import LogWriter
from marram.storage.store.commit.group import Point
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.flushed_logs import NO_LOGS, FlushedLogs

if TYPE_CHECKING:
    from marram.storage.store.stats import HistoryStats

_logger = logging.getLogger("marram.store")

FIRST_EPOCH: Final = 1
"""The epoch of a store that was never promoted, restored or converted."""

BACKUP_LOG_BYTES: Final = 256 << 20
"""At most this much log is kept for a backup's next run, unless a consumer holds it."""

_NO_END = 2**62
# The sparse index has at most one entry for this many bytes of log.
_NOTED_EVERY = knob("store.history.noted_every", 64 * 1024)
# copy() reads this many bytes at a time.
_COPIED_BYTES = knob("store.history.copied_bytes", 1024 * 1024)


class Mark(NamedTuple):
    """A position, and the checksum of the history up to it.

    epoch: the epoch of the batch `sequence`. chain: the history checksum after that batch.
    All fields are 0 before the store's first batch.
    """

    epoch: int
    sequence: int
    chain: int

    def __str__(self) -> str:
        return f"{self.epoch}-{self.sequence}-{self.chain:08x}"


def read_mark(text: str) -> Mark:
    """Parse the text of a Mark. Raises ValueError."""
    epoch, sequence, chain = text.split("-")
    return Mark(int(epoch), int(sequence), int(chain, 16))


def mark_after(frame: Frame) -> Mark:
    """Return the mark of the last batch of a frame that a LogTail has read."""
    assert frame.chain is not None
    return Mark(frame.epoch, frame.last_sequence, frame.chain)


def batches_in(frame: Frame, chain: int) -> Iterator[tuple[Mark, int, int]]:
    """Yield the mark of each batch in a frame that a LogTail has read, and its start and end there.

    chain: the history checksum before the frame.
    """
    payload, at = frame.payload, 0
    for sequence in range(frame.first_sequence, frame.last_sequence):
        end = batch_end(payload, at, len(payload))
        chain = crc32(payload[at:end], chain)
        yield Mark(frame.epoch, sequence, chain), at, end
        at = end
    yield mark_after(frame), at, len(payload)


def mark_of(not_durable: tuple[Point, list[bytes], int], sequence: int) -> Mark:
    """Return the newest batch's mark, from LogPositions.not_durable() and its position."""
    point, pieces, epoch = not_durable
    chain = point[-1]
    for piece in pieces:
        chain = crc32(piece, chain)
    return Mark(epoch, sequence, chain)


class KeptLog:
    """One log file of the history."""

    __slots__ = ("end", "ended_ms", "header", "is_dropped", "is_trimmed", "places")

    def __init__(self, header: LogHeader) -> None:
        self.header: LogHeader = header
        # `end` is the log's size in bytes, or None while the log is being written.
        self.end: int | None = None
        self.ended_ms: int = 0  # when it ended, by the store's clock
        # This is set if the log was removed because of its age or size. It stays False if a
        # rollback or a full copy has removed the log.
        self.is_dropped: bool = False
        # This is True once the log's file is known to be no longer than `end`.
        self.is_trimmed: bool = False
        self.places: list[LogOffset] = []  # a sparse index for seeking; ascending

    @property
    def base(self) -> Mark:
        """The mark of the last batch before this log."""
        header = self.header
        return Mark(header.batch_epoch, header.base_sequence, header.chain)


class History:
    """The history of one open store."""

    def __init__(
        self,
        env: Env,
        directory: str,
        options: Options,
        positions: LogPositions,
        headers: Sequence[LogHeader],
        places: Mapping[int, list[LogOffset]],
    ) -> None:
        """headers: those of all logs, ascending and without a gap; the current one is last.

        places: the sparse index that recovery has built for each log, by the log's number.
        """
        self._env = env
        self._directory = directory
        self._limit_bytes = options.replica_log_bytes
        self._limit_ms = options.replica_log_age_s * 1000
        self._positions = positions
        self.backed_up: Sequence[int] = ()
        """The positions that the store's folders of backups have reached (backup_places.py)."""
        self.flushed: FlushedLogs = NO_LOGS
        self.flushed_bytes: int = 0
        """The size of the logs that `flushed` keeps, as of the last release()."""
        self._lock = BriefLock()
        # `_lock` guards all of the following fields. Only unhold() changes one without the lock.
        self._logs: list[KeptLog] = []
        self._holds: dict[str, int] = {}  # each consumer's position, by its name
        # These are the positions of a shared directory's watches, as last read from their files.
        self._watches: dict[str, int] = {}
        self._tails: WeakSet[LogTail] = WeakSet()
        # The next release() removes these logs: each damaged log, and all logs before it.
        self._damaged: list[int] = []
        self._first_live = 0  # the log that recovery begins with
        self._dropped = 0
        self._dropped_needed = 0
        for header in headers:
            self._follow(header)
            self._logs[-1].places = places.get(header.number, [])

    # -- what there is -----------------------------------------------------------------------------

    @property
    def is_kept(self) -> bool:
        """Whether old logs are kept even if no consumer holds them."""
        return self._limit_bytes > 0

    @property
    def oldest(self) -> int:
        """The oldest position after which all batches can still be read."""
        with self._lock:
            return self._logs[0].header.base_sequence

    def newest(self) -> Mark:
        """Return the mark of the newest durable batch."""
        _, _, sequence, epoch, chain = self._positions.point
        return Mark(epoch, sequence, chain)

    def mark(self, sequence: int) -> Mark | None:
        """Return the mark of a batch; None if the logs don't have it.

        This may read a log up to that batch. Raises Corruption, OSError.
        """
        # Read the newest mark only once, because a commit may change it at any time.
        newest = self.newest()
        if sequence == newest.sequence:
            return newest
        try:
            log, limit = self._log_of(sequence)
        except (LogGone, InvalidArgument):
            return None
        if sequence == log.header.base_sequence:
            return log.base
        file = self._open(log)
        if file is None:
            return None
        try:
            scan, frame = self._scan_to(log, file, sequence, limit)
        finally:
            file.close()
        if frame is None:
            return Mark(scan.epoch, sequence, scan.chain)
        try:
            return Mark(frame.epoch, sequence, chain_within(frame, sequence, scan.chain))
        except ValueError as error:
            raise Corruption(str(error), file.path, scan.end) from None

    def tail(self, after: int, *, merges: bool = False) -> LogTail:
        """Read the batches after position `after`, as they become durable.

        merges: return the frames of one millisecond and epoch as one.
        Raises LogGone if they were dropped; InvalidArgument if `after` is beyond the newest batch;
        Corruption, OSError.
        """
        tail = LogTail(self, *self._seek(after), after, merges)
        with self._lock:
            self._tails.add(tail)
        return tail

    def index_end(self) -> None:
        """Add the end of the durable log to its index, so that a consumer can begin near there."""
        number, end, sequence, epoch, chain = self._positions.point
        log = self._logs[-1]
        if number == log.header.number:
            self._passed(log, end, sequence, epoch, chain)

    def open_frame(self, time_ms: int) -> Frame | None:
        """Return the open commit group as a frame with `time_ms`. Needs the store's lock.

        Only a store that writes its own batches may call this. Returns None unless the group
        follows the durable log directly, and is one frame of complete batches.
        """
        positions = self._positions
        frames = positions.open.frames
        if positions.in_flight is not None or len(frames) != 1:
            return None
        pending = frames[0]
        if len(pending.pieces) != pending.count:
            return None
        # This frame is sent to the replicas from memory, so no consumer of the log would index it.
        self.index_end()
        payload = b"".join(pending.pieces)
        chain = crc32(payload, positions.point[-1])
        return Frame(pending.first, pending.count, pending.epoch, time_ms, payload, chain)

    def copy(self, after: int, last: int, log: LogWriter) -> None:
        """Write the batches (after, last] to another log, with their epochs and times.

        last: the end of a frame, as newest() returns it. Raises what tail() and LogTail.read()
        raise; a full disk is an OSError, which the caller may turn into StoreFull.
        """
        with contextlib.closing(self.tail(after)) as tail:
            while tail.position < last:
                for frame in tail.read(_COPIED_BYTES, last):
                    log.reserve(len(frame.payload))
                    log.write(
                        frame.payload, frame.count, frame.first_sequence, frame.epoch, frame.time_ms
                    )

    # -- consumers that need the log kept ----------------------------------------------------------

    def hold(self, name: str, after: int) -> None:
        """Keep the batches after this position for a consumer. Call it again to move the hold."""
        with self._lock:
            self._holds[name] = after

    def unhold(self, name: str) -> None:
        """Remove a consumer's hold. This takes no lock: a finalizer may run under `_lock`."""
        self._holds.pop(name, None)

    def stats(self) -> HistoryStats:
        """Return the history's part of Store.stats()."""
        with self._lock:
            older = [log for log in self._logs if log.header.number < self._first_live]
            return {
                "oldest_sequence": self._logs[0].header.base_sequence,
                "kept_logs": len(older),
                "kept_bytes": sum(log.end or 0 for log in older),
                "limit_bytes": self._limit_bytes,
                "limit_age_s": self._limit_ms // 1000,
                "followers": dict(sorted(self._consumers().items())),
                "dropped_logs": self._dropped,
                "dropped_while_needed": self._dropped_needed,
            }

    # -- when logs begin and are removed -----------------------------------------------------------

    def switched(self, header: LogHeader) -> None:
        """Add a new log. Called under the store's lock, before anything is written to it."""
        with self._lock:
            self._follow(header)

    @contextlib.contextmanager
    def restarting(self, header: LogHeader) -> Iterator[list[int]]:
        """Replace the whole history by one that begins with this log, when the block ends.

        Consumers wait during the block. Yields the numbers of the old logs. Under the store's lock.
        """
        with self._lock:
            yield [*self._damaged, *(log.header.number for log in self._logs)]
            self._logs = []
            self._damaged = []
            self._first_live = header.number
            self._follow(header)

    def place_of(self, sequence: int) -> tuple[LogHeader, LogOffset, Frame | None]:
        """Locate a position. Return its log's header, an offset in that log, and a frame or None.

        The offset is the last frame boundary at or before the position. If the position lies within
        a frame, that frame is returned too. Raises LogGone, Corruption, OSError.
        """
        log, limit = self._log_of(sequence)
        file = self._opened(log)
        try:
            scan, frame = self._scan_to(log, file, sequence, limit)
        finally:
            file.close()
        return log.header, scan.place, frame

    def cut(self, header: LogHeader) -> list[int]:
        """Add the log that follows a rollback, and cut the log before it at `previous_end`.

        Returns the numbers of the logs that it replaces. Under the store's lock.
        """
        with self._lock:
            gone = [log.header.number for log in self._logs if log.header.number >= header.number]
            kept = self._logs[: len(self._logs) - len(gone)]
            # Replace the KeptLog of the log that is cut. Its consumers may be past the cut, and now
            # get LogGone.
            log = KeptLog(kept[-1].header)
            log.places = [at for at in kept[-1].places if at.offset <= header.previous_end]
            self._logs = [*kept[:-1], log]
            self._follow(header)
        return gone

    def has_excess(self, now_ms: int) -> bool:
        """Whether release() would drop a log if the disk were full."""
        with self._lock:
            return self._is_excess(now_ms, 0)

    def release(self, first_live: int, now_ms: int, free_bytes: int) -> list[int]:
        """Drop the logs that need not be kept; return the numbers of the files to remove.

        first_live: the log that recovery begins with. free_bytes: what the disk has left.
        """
        self._find_watches()
        with self._lock:
            self._first_live = first_live
            removed, self._damaged = self._damaged, []
            while self._is_excess(now_ms, free_bytes):
                removed.append(self._drop_oldest())
            self.flushed_bytes = sum(log.end or 0 for log in self._logs if self._is_flushed(log))
        return removed

    def release_for_space(self) -> list[int]:
        """Drop kept logs because the disk is full; return the numbers of the files to remove.

        It drops the oldest logs that no consumer needs. If a consumer needs even the oldest log, it
        drops all kept logs.
        """
        self._find_watches()
        with self._lock:
            is_needed = self._has_kept() and bool(self._consumers_of_oldest())
            removed: list[int] = []
            while self._has_kept() and (is_needed or not self._consumers_of_oldest()):
                removed.append(self._drop_oldest())
        return removed

    def close_removed(self, numbers: Sequence[int]) -> None:
        """Close the consumers' files of logs that were dropped, so that their space is freed."""
        with self._lock:
            tails = [tail for tail in self._tails if tail._log.header.number in numbers]
        for tail in tails:
            with tail._lock:
                if tail._log.header.number in numbers:
                    tail._close_file()

    def close_tails(self) -> None:
        """Close the files of all consumers, after a hand-over."""
        with self._lock:
            numbers = [tail._log.header.number for tail in self._tails]
        self.close_removed(numbers)

    def untrimmed(self) -> list[tuple[int, int]]:
        """Return (number, end) of each finished log whose file may still need truncating.

        Each log is returned only once.
        """
        with self._lock:
            found = [log for log in self._logs[:-1] if not log.is_trimmed]
            for log in found:
                log.is_trimmed = True
            return [(log.header.number, log.end or 0) for log in found]

    # -- for LogTail -------------------------------------------------------------------------------

    def _limit_of(self, log: KeptLog) -> int:
        """Return the offset up to which a log may be read. Under _lock. Raises LogGone."""
        if log not in self._logs:
            raise _gone(log.header.base_sequence)
        if log.end is not None:
            return log.end
        number, end, *_ = self._positions.point
        return end if number == log.header.number else 0

    def _following(self, log: KeptLog) -> tuple[int, KeptLog | None]:
        """Return a log's readable length, and the next log or None. Raises LogGone."""
        with self._lock:
            limit = self._limit_of(log)
            ended = log.end is not None
            return limit, self._logs[self._logs.index(log) + 1] if ended else None

    def _oldest_log(self) -> KeptLog:
        with self._lock:
            return self._logs[0]

    def _passed(self, log: KeptLog, offset: int, sequence: int, epoch: int, chain: int) -> None:
        """Add a LogOffset to the log's index now and then, to make later seeks short."""
        at = bisect_right(log.places, (offset, _NO_END))
        if offset - (log.places[at - 1].offset if at else 0) >= _NOTED_EVERY:
            with self._lock:
                insort(log.places, LogOffset(offset, sequence, epoch, chain))

    def _drop_damaged(self, log: KeptLog, error: Corruption) -> None:
        """Drop a damaged log and all earlier logs, because the history must have no gaps."""
        with self._lock:
            if log not in self._logs or log.header.number >= self._first_live:
                # Keep a log that recovery needs. The next opening, or verify, reports its damage.
                return
            at = self._logs.index(log) + 1
            self._damaged += [gone.header.number for gone in self._logs[:at]]
            del self._logs[:at]
        _logger.error("a log that was kept for replicas is dropped: %s", error)

    def _opened(self, log: KeptLog) -> File:
        """Open a log's file. Raises LogGone if it was removed meanwhile."""
        file = self._open(log)
        if file is None:
            raise _gone(log.header.base_sequence)
        return file

    def _open(self, log: KeptLog) -> File | None:
        """Open a log's file; return None if it was removed meanwhile."""
        try:
            return self._env.open(layout.log_path(self._directory, log.header.number))
        except FileNotFoundError:
            return None

    # -- private -----------------------------------------------------------------------------------

    def _follow(self, header: LogHeader) -> None:
        """Append a log to the list, which ends the one before it."""
        if self._logs:
            last = self._logs[-1]
            last.end = header.previous_end
            last.ended_ms = header.time_ms
        self._logs.append(KeptLog(header))

    def _log_of(self, sequence: int) -> tuple[KeptLog, int]:
        """Return the log that has the batches after a position, and its readable length.

        Raises LogGone; InvalidArgument if the position is beyond the newest batch.
        """
        with self._lock:
            if sequence > self.newest().sequence:
                raise InvalidArgument(f"there is no batch {sequence} yet")
            bases = [log.header.base_sequence for log in self._logs]
            at = bisect_right(bases, sequence) - 1
            if at < 0:
                raise _gone(sequence)
            return self._logs[at], self._limit_of(self._logs[at])

    def _seek(self, after: int) -> tuple[KeptLog, LogScan]:
        """Open the log that follows the position `after`; return it, and a scan for LogTail."""
        log, limit = self._log_of(after)
        file = self._opened(log)
        try:
            return log, self._scan_to(log, file, after, limit)[0]
        except BaseException:
            file.close()
            raise

    def _scan_to(
        self, log: KeptLog, file: File, sequence: int, limit: int
    ) -> tuple[LogScan, Frame | None]:
        """Scan a log up to the position `sequence`.

        Returns (scan, None) if a frame ends at that position. Otherwise it returns a scan that
        stands before the frame that contains the position, and that frame.
        """
        with self._lock:
            at = bisect_right(log.places, sequence, key=lambda place: place.sequence)
            place = log.places[at - 1] if at else None
        number, end, newest, epoch, chain = self._positions.point
        # Most consumers begin at the end of the log, whose offset is known without the index.
        if number == log.header.number and newest <= sequence:
            place = LogOffset(end, newest, epoch, chain)
        scan = LogScan(file, log.header, place)
        try:
            while scan.sequence < sequence:
                before = scan.place
                frame = scan.next(limit)
                if frame is None:
                    raise Corruption(f"the log ends at batch {scan.sequence}", file.path, scan.end)
                if frame.last_sequence > sequence:
                    return LogScan(file, log.header, before), frame
                self._passed(log, scan.end, scan.sequence, scan.epoch, scan.chain)
        except Corruption as error:
            self._drop_damaged(log, error)
            raise
        return scan, None

    def _has_kept(self) -> bool:
        """Whether the oldest log is one that recovery does not need."""
        return self._logs[0].header.number < self._first_live

    def _is_flushed(self, log: KeptLog) -> bool:
        return self.flushed.has(log.header.number, self._first_live)

    def _is_excess(self, now_ms: int, free_bytes: int) -> bool:
        """Whether the oldest log is to be dropped, by the table at the top of this file."""
        if not self._has_kept() or self._is_flushed(self._logs[0]):
            return False
        kept = [log.end or 0 for log in self._logs if log.header.number < self._first_live]
        if self._consumers_of_oldest():
            return sum(kept) > max(self._limit_bytes, free_bytes)
        start, stop = (log.header.base_sequence for log in self._logs[:2])
        is_awaited = any(start <= position < stop for position in self.backed_up)
        if is_awaited and sum(kept) <= min(BACKUP_LOG_BYTES, free_bytes):
            return False
        is_old = 0 < self._limit_ms <= now_ms - self._logs[0].ended_ms
        return is_old or sum(kept) > self._limit_bytes

    def _find_watches(self) -> None:
        if not self._limit_bytes:
            # If the files cannot be read, keep the positions that were read before.
            with contextlib.suppress(OSError):
                self._watches = watch_positions(self._env, self._directory)

    def _consumers(self) -> dict[str, int]:
        """Return the position of each consumer. A watch without a position needs all logs."""
        oldest = self._logs[0].header.base_sequence
        return {name: at or oldest for name, at in self._watches.items()} | self._holds

    def _consumers_of_oldest(self) -> list[str]:
        """Return the consumers that are in the oldest log. There must be a second log."""
        start, stop = (log.header.base_sequence for log in self._logs[:2])
        return [name for name, position in self._consumers().items() if start <= position < stop]

    def _drop_oldest(self) -> int:
        """Forget the oldest log; returns its number."""
        needed_by = self._consumers_of_oldest()
        self._logs[0].is_dropped = True
        number = self._logs.pop(0).header.number
        self._dropped += 1
        if needed_by:
            self._dropped_needed += 1
            _logger.warning(
                "the disk has no room for logfile.%d, which is needed by %s: they will need a "
                "full copy",
                number,
                ", ".join(sorted(needed_by)),
            )
        return number


class LogTail:
    """Reads the batches after a position, frame by frame, across logs. See History.tail().

    It belongs to one consumer, which must close() it.
    """

    def __init__(
        self, history: History, log: KeptLog, scan: LogScan, after: int, merges: bool
    ) -> None:
        """scan: at `after`, or before the frame that `after` lies within."""
        self._history = history
        # This lock guards the following fields, because another thread closes the file when it
        # removes the log.
        self._lock = BriefLock()
        self._log = log
        self._scan = scan
        self._file: FrameSource | None = scan.file
        self._after = after
        self._merges = merges
        self._error: Corruption | LogGone | None = None  # what the next read() raises

    @property
    def position(self) -> int:
        """The last batch that was returned, or the one that reading began after."""
        return max(self._after, self._scan.sequence)

    def read(self, max_bytes: int, last: int = _NO_END) -> list[Frame]:
        """Return the next frames: up to `max_bytes` in all, or a single larger one; [] at the end.

        last: return no frame that goes beyond this batch. If reading began within a frame, the
        first one is the rest of it. Raises LogGone if the next batches were dropped; Corruption if
        they are damaged; OSError.
        """
        frames: list[Frame] = []
        with self._lock:
            if self._error is not None:
                raise self._error
            try:
                self._fill(frames, max_bytes, last)
            except (Corruption, LogGone, OSError) as error:
                if not frames:
                    raise
                # Return the frames before the error, and let the next read() raise it. An OSError
                # is not stored, because that read will simply try again.
                self._error = None if isinstance(error, OSError) else error
        return frames

    def skip_to(self, after: int) -> None:
        """Go on after this durable batch, if it is beyond `position`. Raises as History.tail()."""
        with self._lock:
            if after > self.position:
                log, scan = self._history._seek(after)
                self._close_file()
                self._log, self._scan, self._file, self._after = log, scan, scan.file, after

    def close(self) -> None:
        """Close the file; idempotent."""
        with self._lock:
            self._close_file()
        self._history._tails.discard(self)

    def _fill(self, frames: list[Frame], left: int, last: int) -> None:
        """Add frames until `left` bytes are used, or there are no more. Under _lock."""
        while True:
            try:
                limit, following = self._history._following(self._log)
            except LogGone:
                # Nothing is missing if the log was removed after its last batch had been read.
                scan, oldest = self._scan, self._history._oldest_log()
                position = (scan.epoch, scan.sequence, scan.chain)
                if not self._log.is_dropped or position != oldest.base:
                    raise
                self._next_log(oldest)
                continue
            left = self._read_log(limit, left, frames, last)
            if following is None:
                return
            if self._scan.end < limit:
                # Close the file of a finished log, or removing that log would free no disk space.
                self._close_file()
                return
            self._next_log(following)

    def _read_log(self, limit: int, left: int, frames: list[Frame], last: int) -> int:
        """Add frames of the current log, up to offset `limit`; return what remains of `left`."""
        scan = self._scan
        if scan.end < limit and self._file is None:
            self._file = scan.file = self._history._opened(self._log)
        try:
            while scan.end < limit:
                frame = scan.next(limit, left if frames else None, left, last)
                if frame is None:
                    break
                if self._merges:
                    frame = scan.merged(frame, limit, left, last)
                if frame.first_sequence <= self._after:
                    frame = self._rest(frame)
                frames.append(frame)
                left -= len(frame.payload)
        except Corruption as error:
            self._history._drop_damaged(self._log, error)
            raise
        self._history._passed(self._log, scan.end, scan.sequence, scan.epoch, scan.chain)
        return left

    def _rest(self, frame: Frame) -> Frame:
        """Return the part of a frame that follows the position `_after`. Raises Corruption."""
        try:
            return rest_of(frame, self._after)
        except ValueError as error:
            raise Corruption(str(error), self._scan.file.path, self._scan.end) from None

    def _next_log(self, following: KeptLog) -> None:
        """Move from the end of the current log to the next one. Raises Corruption, LogGone."""
        base = following.base
        scan = self._scan
        if (scan.epoch, scan.sequence, scan.chain) != base:
            error = Corruption(
                f"the log ends at batch {scan.sequence}, and the next one does not follow it",
                scan.file.path,
                scan.end,
            )
            self._history._drop_damaged(self._log, error)
            raise error
        file = self._history._opened(following)
        self._close_file()
        self._log = following
        self._file = file
        self._scan = LogScan(file, following.header)

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


def _gone(position: int) -> LogGone:
    return LogGone(f"the log does not go back to position {position} any more")
