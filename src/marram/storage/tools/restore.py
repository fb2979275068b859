"""Restore a backup into a new store, either completely or as of an earlier time or position.

restore() verifies the whole backup, copies its files, and cuts the copy's log at the requested
point. The backup is not changed. A backup is itself a store (backup.py), so a closed store can be
the source too, for any point since its last checkpoint.

* The target becomes a store only in the last step, so an interrupted restore is not taken for one.
* A store restored to a time has every write that was acknowledged before that time, and none that
  started after it. A write that was in flight may or may not be there. Times in the log are in
  milliseconds, by the clock of the store that wrote it (store/clock.py).
* The restored store continues in a higher epoch than any of the original, and in another one than
  any other restore of it. So a watcher or a backup cannot mistake a position of one for a position
  of the other.

Threading: both directories are locked meanwhile.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, NotAStore
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Progress
from marram.storage.log.format import LOG, FrameHeader, LogHeader
from marram.storage.log.reader import FrameReader, end_of
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import read_ahead, store_time, wall_time
from marram.storage.store.directory import new_directory
from marram.storage.store.earlier.upgrade import readable
from marram.storage.store.history import SKIPPED_EPOCHS
from marram.storage.store.recovery import log_headers
from marram.storage.tools.backup import end_of_log, make_folder
from marram.storage.tools.verify import verify_locked
from marram.storage.tools.waiting import lock_backup

_POSITION = re.compile(r"(?:(\d{1,18})-)?(\d{1,18})\Z", re.ASCII)

NEWEST_STATE: Final = "Without --to you get the newest state"
"""The advice for a time after a backup's end: an idle store looks like one whose backups failed."""


def epoch_of_restore(env: Env, last_epoch: int) -> int:
    """Return the epoch of a store that is restored now: by the time, unless that is too low.

    Each millisecond has SKIPPED_EPOCHS of its own, because a series of backups (series.py) takes an
    epoch beyond them for another store's. JavaScript's numbers hold it exactly until the year 2255.
    """
    return max(last_epoch + SKIPPED_EPOCHS, env.wall_ms() * SKIPPED_EPOCHS)


class RestorePoint(NamedTuple):
    """The point to restore to: a time (ms since 1970 UTC) or a position. Epoch 0 matches any."""

    time_ms: int = 0
    epoch: int = 0
    sequence: int = 0

    def __str__(self) -> str:
        return time_text(self.time_ms) if self.time_ms else f"position {self.sequence}"


def parse_restore_point(text: str) -> RestorePoint:
    """Parse a time such as 2026-12-20T07:30:00, or a position such as 3-1234 or 1234.

    A time without an offset is local time. Raises InvalidArgument.
    """
    match = _POSITION.match(text)
    if match is not None:
        return RestorePoint(0, int(match[1] or 0), int(match[2]))
    try:
        time_ms = round(datetime.fromisoformat(text).timestamp() * 1000)
    except (ValueError, OverflowError, OSError):
        time_ms = 0
    if time_ms <= 0:
        raise InvalidArgument(
            f"{text!r} is neither a time, such as 2026-12-20T07:30:00 or 2026-12-20T07:30:00Z, nor "
            "a position, such as 3-1234"
        )
    return RestorePoint(time_ms)


def time_text(time_ms: int) -> str:
    """Format a time in UTC, in a form that parse_restore_point() accepts."""
    text = datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
    return text.replace("+00:00", "Z")


def restore(
    env: Env,
    source: str,
    target: str,
    progress: Progress | None = None,
    to: RestorePoint | None = None,
) -> None:
    """Verify the backup in `source`, then copy it into the new or empty directory `target`.

    to: the point to restore to; None for the end of the backup.

    Raises NotAStore; Corruption if the backup is damaged; InvalidArgument if the target is not
    empty, or the backup does not cover that point; Locked, OSError.
    """
    if not env.exists(f"{source}/{layout.VERSION}"):
        raise NotAStore(f"{source} holds no store")
    lock = lock_backup(env, source)
    try:
        report = verify_locked(lock, source)
        if report.problems:
            raise Corruption(f"the backup is damaged: {report.problems[0]}")
        with new_directory(lock.env, target) as both:
            _copy_store(readable(both, source)[0], source, target, progress, to)
    finally:
        lock.release()


def check_covered(env: Env, source: str, to: RestorePoint) -> None:
    """Check that a backup's log contains a point, in the same way as restore().

    Raises InvalidArgument if it does not; Corruption, OSError.
    """
    generation = layout.read_version(env, source)
    headers = _headers(env, source, generation)
    origin, _ = engines.state_of(env, source, generation, headers[0].store_id)
    _find_cut(env, source, headers, origin.sequence, to)


def cut_log(env: Env, directory: str, header: LogHeader, to: RestorePoint, source: str) -> None:
    """Cut off what follows a point in the only log of a store that is being restored.

    source: where the log came from, for messages. Raises as check_covered().
    """
    cut = _find_cut(env, directory, [header], header.base_sequence, to, source)
    if cut is not None:
        _end_at(env, directory, cut)


def finish_store(env: Env, directory: str, generation: int, last: LogHeader, epoch: int) -> None:
    """Make a store of restored files that are synced. It goes on in `epoch`, in the log `last`."""
    _begin_epoch(env, directory, last, epoch)
    if env.exists(layout.tables_path(directory)):
        env.sync_dir(layout.tables_path(directory))
    env.sync_dir(directory)
    layout.write_version(env, directory, generation)
    layout.switch_version(env, directory)


def _headers(env: Env, source: str, generation: int) -> list[LogHeader]:
    numbers = layout.numbered(env.list_dir(source))["logfile"]
    headers, _ = log_headers(env, source, [n for n in numbers if n >= generation])
    return headers


class _Cut(NamedTuple):
    """Where the restored logs end: at byte `offset` of the log with `header`, between two frames.

    rest: if the point lies inside the frame at `offset`, the batches of that frame to keep.
    """

    header: LogHeader
    offset: int
    epoch: int
    chain: int
    rest: Frame | None


def _copy_store(
    env: Env, source: str, target: str, progress: Progress | None, to: RestorePoint | None
) -> None:
    generation = layout.read_version(env, source)
    headers = _headers(env, source, generation)
    epoch = epoch_of_restore(env, headers[-1].epoch)
    origin, tables = engines.state_of(env, source, generation, headers[0].store_id)
    cut = None if to is None else _find_cut(env, source, headers, origin.sequence, to)
    if cut is not None:
        headers = headers[: headers.index(cut.header) + 1]
    names = [f"checkpoint.{generation}", *[f"logfile.{header.number}" for header in headers]]
    names += [name for name in (layout.CLOCK, layout.COMPRESSION) if env.exists(f"{source}/{name}")]
    if tables is not None:
        make_folder(env, layout.tables_path(target), target)
        names += [f"{layout.TABLES}/{name}" for name in tables]
    total, done = sum(layout.size_of(env, f"{source}/{name}") for name in names), 0

    def on_copied(size: int) -> None:
        nonlocal done
        done += size
        if progress is not None:
            progress(done, total)

    for name in names:
        is_cut = cut is not None and name == f"logfile.{cut.header.number}"
        stop = cut.offset if cut is not None and is_cut else None
        layout.copy_file(env, f"{source}/{name}", f"{target}/{name}", stop, on_copied)
    if cut is not None:
        _end_at(env, target, cut)
    finish_store(env, target, generation, headers[-1], epoch)


def _find_cut(
    env: Env,
    directory: str,
    headers: list[LogHeader],
    base: int,
    to: RestorePoint,
    source: str = "",
) -> _Cut | None:
    """Return where to cut the logs for the point `to`; None if it is their end.

    base: the last batch in the checkpoint. source: for messages, if not the directory.
    Raises InvalidArgument if the point is before the checkpoint, or after the end of the logs.
    """
    source, ahead_ms = source or directory, read_ahead(env, directory)
    time_ms = store_time(to.time_ms, ahead_ms)
    first = headers[0]
    sequence, epoch, last_ms = first.base_sequence, first.batch_epoch, first.time_ms
    if time_ms < last_ms if time_ms else to.sequence < base:
        raise _not_covered(source, to, "begins", base, wall_time(last_ms, ahead_ms))
    for header, following in zip(headers, [*headers[1:], None], strict=True):
        limit = None if following is None else following.previous_end
        file = env.open(layout.log_path(directory, header.number))
        try:
            reader = FrameReader(file, LOG, header, limit or 0, limit)
            for frame, payload in reader.frames():
                last = frame.first_sequence + frame.batch_count - 1
                if frame.time_ms > time_ms if time_ms else last > to.sequence:
                    if sequence < base:  # the checkpoint already has later batches
                        raise _not_covered(source, to, "begins", base, wall_time(last_ms, ahead_ms))
                    rest = None
                    if not time_ms and frame.first_sequence <= to.sequence:
                        rest = _part_of(frame, payload, to.sequence)
                    _check_epoch(source, to, epoch if rest is None else rest.epoch, frame.epoch)
                    return _Cut(header, reader.end, epoch, reader.chain, rest)
                sequence, last_ms = last, frame.time_ms
                epoch = frame.epoch if frame.batch_count else epoch
        finally:
            file.close()
    if time_ms > last_ms or to.sequence > sequence:
        raise _not_covered(source, to, "ends", sequence, wall_time(last_ms, ahead_ms))
    _check_epoch(source, to, epoch, to.epoch)
    return None


def _not_covered(
    source: str, to: RestorePoint, what: str, sequence: int, time_ms: int
) -> InvalidArgument:
    where = f"at position {sequence}, {time_text(time_ms)}"
    advice = f". {NEWEST_STATE}" if what == "ends" else ""
    return InvalidArgument(f"{source} does not hold {to}: it {what} {where}{advice}")


def _check_epoch(source: str, to: RestorePoint, epoch: int, following: int) -> None:
    """Raise InvalidArgument if the position `to` belongs to another history.

    epoch: the epoch of the batch with its sequence number. following: that of the next frame.
    """
    if to.epoch and not epoch <= to.epoch <= following:
        raise InvalidArgument(
            f"{source} holds another history: its batch {to.sequence} is of epoch {epoch}"
        )


def _part_of(frame: FrameHeader, payload: bytes, sequence: int) -> Frame:
    """Return a frame shortened to its batches up to and including `sequence`."""
    count = sequence - frame.first_sequence + 1
    part = payload[: end_of(payload, count)]
    return Frame(frame.first_sequence, count, frame.epoch, frame.time_ms, part)


def _end_at(env: Env, directory: str, cut: _Cut) -> None:
    """End a log at a cut, with the batches to keep of the frame that the cut lies in."""
    file = env.open(layout.log_path(directory, cut.header.number), write=True)
    log = LogWriter(file, cut.header, cut.offset, cut.offset, cut.epoch, cut.chain)
    try:
        if (rest := cut.rest) is not None:
            log.reserve(len(rest.payload), 0)
            log.write(rest.payload, rest.count, rest.first_sequence, rest.epoch, rest.time_ms)
        log.trim()
    finally:
        log.close()


def _begin_epoch(env: Env, directory: str, header: LogHeader, epoch: int) -> None:
    """Append a mark that starts `epoch`. header: that of the store's last log."""
    file = env.open(layout.log_path(directory, header.number), write=True)
    try:
        end = end_of_log(file, header)
        log = LogWriter(file, header, end.offset, end.offset, header.batch_epoch, end.chain)
        log.reserve(0, 0)
        log.mark(end.sequence, epoch, end.time_ms)
        log.trim()
    finally:
        file.close()
