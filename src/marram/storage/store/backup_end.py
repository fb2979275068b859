"""Finds where a backup ends, from its log and from the file `backup.end`.

A backup is a store, so its log alone cannot say where the original's history ends. A program that
opens the backup may append to the log, and an interrupted copy may cut it short. So a backup's
end is recorded in the file `backup.end` (docs/formats/directory.md). Only releases up to 0.10 have
extended a backup's log.

    the log                                     the backup ends
    ends at the recorded end                    at the recorded end
    is shorter                                  at the last intact frame; the loss is reported
    is longer, and the backup was not opened    at the log's end: the record is out of date
    is longer, and the backup was opened        at the recorded end: a program wrote the rest

Backups from before 0.7 have no `backup.end`. If such a backup was opened, its end is estimated from
the log's sync points. Closing a store appends a sync point with the current time, so a sync point
is trusted only if it directly follows a batch or begins the log.

Not here: making and restoring backups (tools/).
Threading: any thread. A writer of the record has the directory's lock.
"""

from __future__ import annotations

import logging
import re
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.coding.checksum import crc32
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import SyncedEnd, read_close_note
from marram.storage.log.decoder import FrameDecoder, sync_point_before
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME_HEADER_SIZE,
    LOG,
    FrameHeader,
    LogHeader,
)
from marram.storage.store.clock import read_ahead
from marram.storage.store.earlier.upgrade import readable
from marram.storage.store.recovery import Recovered, generation_headers

_logger = logging.getLogger("marram.backup")

_SCHEDULED: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z\Z", re.ASCII)
_RECORD: Final = struct.Struct("<QIQq??")


class Record(NamedTuple):
    """The contents of `backup.end`.

    sequence, chain: the last batch, and the history checksum after it.
    time_ms: the backup has all writes acknowledged before this time, by the store's clock.
    ahead_ms: how far the store's clock was ahead of the wall clock. It is recorded here because
        opening the backup may change the file `clock`.
    is_estimate: the end was estimated, because the backup had been opened before it had a record.
    is_abandoned: the original store has since been reset to an earlier state.
    """

    sequence: int
    chain: int
    time_ms: int
    ahead_ms: int
    is_estimate: bool = False
    is_abandoned: bool = False


class Point(NamedTuple):
    """A frame boundary in a log, with the store's state at that offset."""

    log_number: int
    offset: int
    sequence: int
    chain: int
    time_ms: int
    epoch: int
    is_sync_point: bool


class Reach(NamedTuple):
    """How far a backup's logs reach: the result of reach_of().

    end: the end of the batches that came from the original store.
    last: the end of all intact frames.
    record: where the backup should end. If there is no `backup.end`, this is derived from `end`.
    damage: what is wrong with the frame after `last`; "" if the logs just end there.
    is_backup: False for an ordinary store, whose whole log counts.
    """

    headers: list[LogHeader]
    end: Point
    last: Point
    record: Record
    damage: str
    is_backup: bool

    @property
    def is_changed(self) -> bool:
        """Whether a program has written to the backup."""
        return self.last.sequence > min(self.end.sequence, self.record.sequence)

    @property
    def is_overwritten(self) -> bool:
        """Whether a program has written to the backup, and a checkpoint has erased its old logs."""
        return self.headers[0].number > 0 and self.is_changed


def is_scheduled(path: str) -> bool:
    """Return whether a directory's name is a timestamp, as in a periodic backup up to 0.10."""
    return _SCHEDULED.match(path.rpartition("/")[2]) is not None


def write_record(env: Env, directory: str, record: Record) -> None:
    """Replace a backup's record, atomically and durably. Raises OSError."""
    layout.write_new(env, f"{directory}/{layout.NEW_BACKUP_END}", lambda _: _packed(record))
    layout.put_in_place(env, directory, layout.NEW_BACKUP_END, layout.BACKUP_END)


def read_record(env: Env, directory: str) -> Record | None:
    """Return a backup's record; None if it has no intact one. Raises OSError."""
    path = f"{directory}/{layout.BACKUP_END}"
    if not env.exists(path):
        return None
    with closing(env.open(path)) as file:
        data = file.read(_RECORD.size + 4, 0)
    record = Record(*_RECORD.unpack_from(data.ljust(_RECORD.size)))
    if data == _packed(record):
        return record
    _logger.warning("%s is damaged, so only the log says where that backup ends", path)
    return None


def _packed(record: Record) -> bytes:
    fields = _RECORD.pack(*record)
    return fields + crc32(fields).to_bytes(4, "little")


def is_periodic(env: Env, directory: str) -> bool:
    """Whether a store is a periodic backup of a release up to 0.10, which opens only for reading.

    Its log is its history, which a checkpoint would erase. Once a program of such a release has
    written to it, or a server has followed another one in it, it is an ordinary store.
    """
    if not (is_scheduled(directory) or env.exists(f"{directory}/{layout.BACKUP_END}")):
        return False
    if any(env.exists(f"{directory}/{name}") for name in (layout.MEMBER, layout.ROLE)):
        return False
    try:
        if layout.read_version(env, directory):
            return False
        env = readable(env, directory)[0]
        record, (first, *_) = read_record(env, directory), live_headers(env, directory)
        has_grown = record is not None and record.sequence > first.base_sequence
        return (has_grown or is_scheduled(directory)) and not reach_of(env, directory).is_changed
    except (Corruption, OSError):
        # The opening reports this error.
        return False


def is_unchanged_copy(env: Env, directory: str, recovered: Recovered) -> bool:
    """Whether the store being opened is a backup that no program has changed."""
    record = read_record(env, directory) if recovered.logs == [0] else None
    return record is not None and record.sequence >= recovered.last_sequence


def live_headers(env: Env, directory: str) -> list[LogHeader]:
    """Return the headers of the logs after a store's checkpoint. Raises Corruption, OSError."""
    numbers = layout.numbered(env.list_dir(directory))["logfile"]
    return generation_headers(env, directory, layout.read_version(env, directory), numbers)


def reach_of(
    env: Env, directory: str, *, is_in_series: bool = True, reads_all: bool = False
) -> Reach:
    """Find where a backup ends; see the table in the module's header. Raises Corruption, OSError.

    is_in_series: the directory belongs to a series of backups. If False, it may also be an ordinary
        store, or a backup that is now used as one.
    reads_all: read all frames, to detect damage. Otherwise only the last frame is read, if the log
        ends as expected.
    """
    # Read the record before the logs. A server may be extending the backup, and it updates the
    # record last.
    record = read_record(env, directory)
    headers, note = live_headers(env, directory), read_close_note(env, directory)
    was_opened, damage = _was_opened(env, directory, headers[-1], note), ""
    is_backup = is_in_series or not (headers[0].number or (was_opened and record is None))
    if not is_backup:
        record, was_opened = None, False
    end = last = None if reads_all else _final_sync_point(env, directory, headers[-1])
    if end is None or last is None or (was_opened and not _is_recorded(end, record)):
        end = last = _start_of(headers[0])
        # The sync point from the last clean close is ignored only in a scheduled backup. Any other
        # directory may be an ordinary store, where that sync point is the true end.
        closed_at = note if is_scheduled(directory) else None
        try:
            for header, decoder, frame, _ in frames_of(env, directory, headers):
                point = _after(frame, header, decoder.end)
                if not was_opened or _is_of_original(point, last, record, closed_at):
                    end = point
                last = point
        except Corruption as error:
            damage = str(error)
    if record is not None and was_opened and _is_recorded(end, record):
        end = end._replace(time_ms=record.time_ms)
    elif record is None or (not was_opened and _is_beyond(end, record)):
        record = Record(
            end.sequence, end.chain, end.time_ms, read_ahead(env, directory), was_opened
        )
    return Reach(headers, end, last, record, damage, is_backup)


def _was_opened(env: Env, directory: str, last: LogHeader, note: SyncedEnd | None) -> bool:
    """Whether the backup has been opened for writing since it was last extended.

    The file LOCK shows this, because only opening for writing puts any text into it.
    """
    if note is not None:
        return note >= (last.number, layout.size_of(env, layout.log_path(directory, last.number)))
    path = f"{directory}/{layout.LOCK}"
    return env.exists(path) and layout.size_of(env, path) > 0


def _is_recorded(point: Point, record: Record | None) -> bool:
    return record is not None and (point.sequence, point.chain) == (record.sequence, record.chain)


def _is_beyond(point: Point, record: Record) -> bool:
    return (point.sequence, point.time_ms) > (record.sequence, record.time_ms)


def _is_of_original(
    point: Point, before: Point, record: Record | None, closed_at: SyncedEnd | None
) -> bool:
    """Whether the frame before `point` came from the original store.

    The alternative is that a program appended the frame after opening the backup.
    """
    if point.is_sync_point and before.is_sync_point:
        return False
    if record is None:
        return point.is_sync_point and (point.log_number, point.offset) != closed_at
    is_earlier = point.sequence < record.sequence and point.time_ms <= record.time_ms
    return is_earlier or _is_recorded(point, record)


def _final_sync_point(env: Env, directory: str, header: LogHeader) -> Point | None:
    """Return a log's end if its last frame is a sync point, else None. Only that frame is read."""
    with closing(env.open(layout.log_path(directory, header.number))) as file:
        size = file.size()
        sync_point = sync_point_before(file, header, size)
    return None if sync_point is None else _after(sync_point, header, size - FRAME_HEADER_SIZE)


def end_of_log(env: Env, directory: str, header: LogHeader) -> Point:
    """Return the end of a log that is not being written. Raises Corruption, OSError."""
    if (end := _final_sync_point(env, directory, header)) is None:
        end = _start_of(header)
        for _, decoder, frame, _ in frames_of(env, directory, [header]):
            end = _after(frame, header, decoder.end)
    return end


def frames_of(
    env: Env, directory: str, headers: list[LogHeader], end: Point | None = None
) -> Iterator[tuple[LogHeader, FrameDecoder, FrameHeader, bytes]]:
    """Yield the frames of these logs, up to `end`, with their payloads. Raises Corruption."""
    headers = [each for each in headers if end is None or each.number <= end.log_number]
    limits = [*(each.previous_end for each in headers[1:]), None if end is None else end.offset]
    for header, limit in zip(headers, limits, strict=True):
        with closing(env.open(layout.log_path(directory, header.number))) as file:
            decoder = FrameDecoder(file, LOG, header, limit or 0, limit)
            for frame, payload in decoder.frames():
                yield header, decoder, frame, payload


def _start_of(header: LogHeader) -> Point:
    """Return the point before a log's first frame. Each log but the first follows a sync point."""
    state = header.base_sequence, header.chain, header.time_ms, header.epoch
    return Point(header.number, FILE_HEADER_SIZE, *state, is_sync_point=header.number > 0)


def _after(frame: FrameHeader, header: LogHeader, offset: int) -> Point:
    """Return the point after the frame that begins at `offset`."""
    return Point(
        header.number,
        offset + FRAME_HEADER_SIZE + frame.payload_size,
        frame.first_sequence + frame.batch_count - 1,
        frame.payload_checksum,
        frame.time_ms,
        frame.epoch,
        not frame.batch_count,
    )
