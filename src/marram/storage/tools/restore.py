"""Restore a backup into a new store, either completely or as of an earlier time or position.

restore() verifies the whole backup, copies its files, and cuts the copy's log at the requested
point. The backup is not changed. A backup is itself a store (backup.py), so a closed store can be
the source too, for any point since its last checkpoint. A flush at close() counts as that
checkpoint only once a compaction has replaced the tables from before it (store/flushed_logs.py).

* The target becomes a store only in the last step, so an interrupted restore is not taken for one.
* A store restored to a time has every write that was acknowledged before that time, and none that
  started after it. A write that was in flight may or may not be there. Times in the log are in
  milliseconds, by the clock of the store that wrote it (store/clock.py).
* It returns the position and the time that it has reached. If the backup lacks writes before the
  requested point, it raises (rule restores-are-whole). Damage after that point is only a warning.
* The restored store continues in a higher epoch than the original has ever had. No two restores get
  the same epoch. So a watcher or a backup cannot confuse the positions of these stores.

Threading: both directories are locked meanwhile.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Set
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, NotAStore
from marram.foundation.coding.checksum import crc32
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock, SyncedEnd
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Progress
from marram.storage.log.decoder import end_of
from marram.storage.log.format import FILE_HEADER_SIZE, FrameHeader, LogHeader
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LogWriter
from marram.storage.store.backup_end import (
    Point,
    Reach,
    end_of_log,
    frames_of,
    is_scheduled,
    reach_of,
)
from marram.storage.store.clock import read_ahead, store_time, wall_time, write_ahead
from marram.storage.store.directory import new_directory
from marram.storage.store.earlier.upgrade import readable
from marram.storage.store.epochs import is_elected, of_restore
from marram.storage.store.flushed_logs import read_flushed
from marram.storage.store.recovery import kept_headers
from marram.storage.tools.backup import make_folder
from marram.storage.tools.long_log import flush_long_log
from marram.storage.tools.verify import verify_files

_logger = logging.getLogger("marram.backup")

# The text of db.position and of an event's position ends with a checksum, which is ignored.
_POSITION = re.compile(r"(?:(\d{1,18})-)?(\d{1,18})(?:~[-0-9a-f]+)?\Z", re.ASCII)

NEWEST_STATE: Final = "Without --to you get the newest state"
"""The advice if `--to` is after a backup's end.

Such a time is refused, because the backup cannot show whether the store was idle meanwhile.
"""


class RestorePoint(NamedTuple):
    """The point to restore to: a time (ms since 1970 UTC) or a position. Epoch 0 matches any."""

    time_ms: int = 0
    epoch: int = 0
    sequence: int = 0

    def __str__(self) -> str:
        return time_text(self.time_ms) if self.time_ms else f"position {self.sequence}"


class Reached(NamedTuple):
    """How far a restore gets: its last batch, and the wall-clock time that it reaches."""

    position: Position
    time_ms: int

    def __str__(self) -> str:
        return f"position {self.position}, {time_text(self.time_ms)}"


class TakeoverCheck:
    """Refuses a restore to a time between a server's last backup and its successor's start.

    A promoted replica or a restored store continues its predecessor's backups. It cannot know which
    writes the predecessor has acknowledged since, so it cannot vouch for those times. A shard's
    elected leader can, because it has all committed writes.
    """

    def __init__(self, to: RestorePoint | None) -> None:
        self._to_ms = 0 if to is None else to.time_ms
        self._wall_ms = self._epoch = 0

    def note(self, wall_ms: int, epoch: int) -> None:
        """Take the time and the epoch of the next frame or sync point. Raises InvalidArgument."""
        is_takeover = epoch > self._epoch and not is_elected(epoch, self._epoch)
        if is_takeover and 0 < self._wall_ms < self._to_ms < wall_ms:
            before, after = time_text(self._wall_ms), time_text(wall_ms)
            raise InvalidArgument(
                f"another server took over between {before} and {after}, so the backup lacks any "
                f"writes of that time that its predecessor alone had. `--to {before}` restores the "
                "last state before that. If the predecessor's directory is left, restore that "
                "instead"
            )
        # The sync point with which a successor takes over may repeat its predecessor's last time.
        if wall_ms > self._wall_ms:
            self._wall_ms, self._epoch = wall_ms, epoch

    def note_start(self, wall_ms: int, epoch: int) -> None:
        """Take a time at which the writer of `epoch` was running, though it may have been idle."""
        if epoch > self._epoch:
            self.note(wall_ms, epoch)


def parse_restore_point(text: str) -> RestorePoint:
    """Parse a time such as 2026-12-20T07:30:00, or a position such as 3-1234 or 1234.

    A time without an offset is local time. Raises InvalidArgument, also if the clocks were changed
    at that local time, as for summer time.
    """
    match = _POSITION.match(text)
    if match is not None:
        return RestorePoint(0, int(match[1] or 0), int(match[2]))
    try:
        time = datetime.fromisoformat(text)
        time_ms, other_ms = sorted(round(time.replace(fold=it).timestamp() * 1000) for it in (0, 1))
    except (ValueError, OverflowError, OSError):
        time_ms = other_ms = 0
    if time_ms <= 0:
        raise InvalidArgument(
            f"{text!r} is neither a time, such as 2026-12-20T07:30:00 or 2026-12-20T07:30:00Z, nor "
            "a position, such as 3-1234"
        )
    if time_ms != other_ms:
        raise InvalidArgument(
            f"{text} is ambiguous, because the local time zone changes its offset then, as for "
            f"summer time. Give `--to {time_text(time_ms)}` for the earlier time, or "
            f"`--to {time_text(other_ms)}` for the later one"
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
    *,
    is_in_series: bool = False,
) -> Reached:
    """Verify the backup in `source`, then copy it into the new or empty directory `target`.

    to: the point to restore to; None for the end of the backup.
    is_in_series: the backup is in a folder of backups, so drop any writes made directly to it.

    Raises NotAStore; Corruption if the backup is damaged; InvalidArgument if the target is not
    empty, or the backup does not cover that point; Locked, OSError.
    """
    if not env.exists(f"{source}/{layout.VERSION}"):
        raise NotAStore(f"{source} holds no store")
    lock = DirectoryLock.acquire(env, source, write=False, alone=False)
    try:
        env, problems = readable(lock.env, source)[0], verify_files(lock.env, source).problems
        is_in_series = is_in_series or is_scheduled(source)
        reach = reach_of(env, source, is_in_series=is_in_series, reads_all=bool(problems))
        logs = logs_to_restore(env, source, reach, is_in_series=is_in_series)
        if problems:
            _check_usable(lock, source, logs, to, problems[0])
        if to is None and reach.is_backup and reach.end.sequence < reach.record.sequence:
            raise Corruption(f"the backup {lack_of(reach)}. --to restores up to {logs.reached}")
        if to is not None:
            logs = logs._replace(headers=_with_flushed(env, source, logs.headers))
        with new_directory(lock.env, target) as both:
            return _copy_store(readable(both, source)[0], source, target, progress, logs, to)
    finally:
        lock.release()


class Logs(NamedTuple):
    """The part of a store's logs that can be restored. ahead_ms: the offset of their clock."""

    headers: list[LogHeader]
    end: Point
    ahead_ms: int

    @property
    def reached(self) -> Reached:
        """The position and the time that a restore of these logs reaches."""
        end = self.end
        return Reached(Position(end.epoch, end.sequence), wall_time(end.time_ms, self.ahead_ms))


def logs_to_restore(env: Env, source: str, reach: Reach, *, is_in_series: bool) -> Logs:
    """Return the logs to restore from a backup, and warn of missing or foreign writes."""
    end, last, record = reach.end, reach.last, reach.record
    whole = Logs(reach.headers, last, read_ahead(env, source))
    if not reach.is_backup:
        return whole
    keeps_own = reach.is_overwritten or not is_in_series
    warn = partial(_logger.warning, "%s %s", source)
    if end.sequence < record.sequence:
        warn(lack_of(reach))
    elif (
        not last.is_sync_point
        and not reach.is_changed
        and (is_in_series or last.offset > FILE_HEADER_SIZE)
    ):
        warn("has no end mark: a backup or a copy was interrupted, so later writes may be missing")
    if reach.is_changed:
        outcome = "has them too" if keeps_own else "leaves them out"
        warn(f"was opened, and has writes that are not the store's: a restore {outcome}")
    if record.is_estimate:
        warn("was opened without a record of its end, so it may have writes that were made in it")
    if reach.headers[0].number:
        warn("was opened, and a checkpoint has erased its earlier times")
    return whole if reach.is_changed and keeps_own else Logs(reach.headers, end, record.ahead_ms)


def _with_flushed(env: Env, source: str, live: list[LogHeader]) -> list[LogHeader]:
    """Return the logs from the oldest kept checkpoint whose tables the store still has."""
    generation, store_id = live[0].number, live[0].store_id
    found, flushed = layout.numbered(env.list_dir(source)), read_flushed(env, source)
    older = [number for number in found["logfile"] if flushed.has(number, generation)]
    kept = kept_headers(env, source, live[0], older)
    tables = set(engines.state_of(env, source, generation, store_id)[1] or ()) if kept else set()
    for at, header in enumerate(kept):
        # Skip a checkpoint that is missing or damaged, because the store does not depend on it.
        with suppress(FileNotFoundError, Corruption):
            if tables.issuperset(engines.state_of(env, source, header.number, store_id)[1] or ()):
                return [*kept[at:], *live]
    return live


def lack_of(reach: Reach) -> str:
    """Describe the missing writes of a backup whose log ends before its recorded end."""
    record = reach.record
    until = time_text(wall_time(record.time_ms, record.ahead_ms))
    return f"lacks its end: positions {reach.end.sequence + 1} to {record.sequence}, up to {until}"


def _check_usable(
    lock: DirectoryLock, source: str, logs: Logs, to: RestorePoint | None, problem: str
) -> None:
    """Raise Corruption unless all damage of a backup lies after the point `to`."""
    intact = SyncedEnd(logs.end.log_number, logs.end.offset)
    if earlier := verify_files(lock.env, source, until=intact).problems:
        raise Corruption(f"the backup is damaged: {earlier[0]}")
    if to is None or to.time_ms > logs.reached.time_ms or to.sequence > logs.end.sequence:
        raise Corruption(f"the backup is damaged: {problem}. --to restores up to {logs.reached}")
    _logger.warning("the backup is damaged after %s: %s", logs.reached, problem)


def chain_at(env: Env, source: str, to: RestorePoint) -> int | None:
    """Return a backup's history checksum at a position; None if its log is damaged before that.

    Raises InvalidArgument if the backup does not hold the position; Corruption, OSError.
    """
    env = readable(env, source)[0]
    reach = reach_of(env, source, reads_all=True)
    if reach.damage and to.sequence > reach.end.sequence:
        return None
    logs = Logs(reach.headers, reach.end, reach.record.ahead_ms)
    cut = _find_cut(env, source, logs, reach.headers[0].base_sequence, to)
    return cut.chain if cut.rest is None else crc32(cut.rest.payload, cut.chain)


def cut_log(
    env: Env, directory: str, header: LogHeader, to: RestorePoint, source: str, epochs: Set[int]
) -> Reached:
    """Truncate the log of a store that is being restored at the point `to`.

    source, epochs: as for _find_cut(). Raises as chain_at().
    """
    logs = Logs([header], end_of_log(env, directory, header), read_ahead(env, directory))
    cut = _find_cut(env, directory, logs, header.base_sequence, to, source, epochs)
    _end_at(env, directory, cut)
    return cut.reached


def finish_store(env: Env, directory: str, generation: int, last: LogHeader, epoch: int) -> None:
    """Turn restored and synced files into a store, which continues the log `last` in `epoch`."""
    _begin_epoch(env, directory, last, epoch)
    generation = flush_long_log(env, directory, generation)
    if env.exists(layout.tables_path(directory)):
        env.sync_dir(layout.tables_path(directory))
    env.sync_dir(directory)
    layout.write_version(env, directory, generation)
    layout.switch_version(env, directory)


class _Cut(NamedTuple):
    """Where the restored logs end: at byte `offset` of the log with `header`, between two frames.

    rest: if the point lies inside the frame at `offset`, the batches of that frame to keep.
    """

    header: LogHeader
    offset: int
    epoch: int
    chain: int
    rest: Frame | None
    reached: Reached


def _copy_store(
    env: Env,
    source: str,
    target: str,
    progress: Progress | None,
    logs: Logs,
    to: RestorePoint | None,
) -> Reached:
    first, generation = logs.headers[0], logs.headers[0].number
    origin, tables = engines.state_of(env, source, generation, first.store_id)
    cut = _at_end(logs) if to is None else _find_cut(env, source, logs, origin.sequence, to)
    if to is not None and to.time_ms and logs.end.epoch > first.epoch:
        _check_takeovers(env, source, logs, to)
    headers = logs.headers[: logs.headers.index(cut.header) + 1]
    names = [f"checkpoint.{generation}", *[f"logfile.{header.number}" for header in headers]]
    names += [layout.COMPRESSION] if env.exists(f"{source}/{layout.COMPRESSION}") else []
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
        stop = cut.offset if name == f"logfile.{cut.header.number}" else None
        layout.copy_file(env, f"{source}/{name}", f"{target}/{name}", stop, on_copied)
    write_ahead(env, target, logs.ahead_ms)
    _end_at(env, target, cut)
    epoch = of_restore(env.wall_ms(), logs.headers[-1].epoch)
    finish_store(env, target, generation, cut.header, epoch)
    return cut.reached


def _check_takeovers(env: Env, source: str, logs: Logs, to: RestorePoint) -> None:
    check, first = TakeoverCheck(to), logs.headers[0]
    check.note(wall_time(first.time_ms, logs.ahead_ms), first.epoch)
    for _, _, frame, _ in frames_of(env, source, logs.headers, logs.end):
        check.note(wall_time(frame.time_ms, logs.ahead_ms), frame.epoch)


def _at_end(logs: Logs) -> _Cut:
    end = logs.end
    header = next(each for each in logs.headers if each.number == end.log_number)
    return _Cut(header, end.offset, end.epoch, end.chain, None, logs.reached)


def _find_cut(
    env: Env,
    directory: str,
    logs: Logs,
    base: int,
    to: RestorePoint,
    source: str = "",
    epochs: Set[int] = frozenset(),
) -> _Cut:
    """Return where to cut the logs for the point `to`.

    base: the last batch in the checkpoint. source: for messages, if not the directory.
    epochs: those that the store has had at the position `to`, if the logs do not show them all.
    Raises InvalidArgument if the point is before the checkpoint, after the end of the logs, or a
    position of another history.
    """
    source, first, end = source or directory, logs.headers[0], logs.end
    time_ms = store_time(to.time_ms, logs.ahead_ms)
    sequence, epoch, last_ms = first.base_sequence, first.batch_epoch, first.time_ms

    def refusal(what: str, at: int, at_ms: int, advice: str = "") -> InvalidArgument:
        where = f"at position {at}, {time_text(wall_time(at_ms, logs.ahead_ms))}"
        return InvalidArgument(f"{source} does not hold {to}: it {what} {where}{advice}")

    if time_ms < last_ms if time_ms else to.sequence < base:
        raise refusal("begins", base, last_ms)
    if time_ms > end.time_ms or to.sequence > end.sequence:
        raise refusal("ends", end.sequence, end.time_ms, f". {NEWEST_STATE}")
    cut = _at_end(logs)
    seen = {*epochs, *(each.epoch for each in logs.headers if each.base_sequence == to.sequence)}
    for header, decoder, frame, payload in frames_of(env, directory, logs.headers, end):
        last = frame.first_sequence + frame.batch_count - 1
        if frame.first_sequence == to.sequence + 1:
            seen.add(frame.epoch)
        # Never cut at a sync point. A program that has opened the backup may have left a sync point
        # whose time is later than that of the following batches.
        if not frame.batch_count:
            continue
        if frame.time_ms > time_ms if time_ms else last > to.sequence:
            if sequence < base:  # the checkpoint already has later batches
                raise refusal("begins", base, last_ms)
            cut = _Cut(header, decoder.end, epoch, decoder.chain, None, cut.reached)
            if not time_ms and frame.first_sequence <= to.sequence:
                cut = cut._replace(rest=_part_of(frame, payload, to.sequence))
                sequence, epoch, last_ms = to.sequence, frame.epoch, frame.time_ms
            break
        sequence, epoch, last_ms = last, frame.epoch, frame.time_ms
    _check_epoch(source, to, epoch, seen)
    position = Position(epoch or first.epoch, sequence)
    return cut._replace(reached=Reached(position, to.time_ms or wall_time(last_ms, logs.ahead_ms)))


def _check_epoch(source: str, to: RestorePoint, epoch: int, seen: Set[int]) -> None:
    """Raise InvalidArgument if the position `to` belongs to another history.

    epoch: the epoch of the batch with its sequence number. seen: the epochs that the store has had
    from that batch to the next. An epoch that merely lies between them may be another history's.
    """
    if to.epoch and to.sequence and (to.epoch < epoch or to.epoch not in {epoch, *seen}):
        raise InvalidArgument(
            f"{source} holds another history: its batch {to.sequence} is of epoch {epoch}. "
            f"To get that batch, restore to {Position(epoch, to.sequence)}"
        )


def _part_of(frame: FrameHeader, payload: bytes, sequence: int) -> Frame:
    """Return a frame shortened to its batches up to and including `sequence`."""
    count = sequence - frame.first_sequence + 1
    part = payload[: end_of(payload, count)]
    return Frame(frame.first_sequence, count, frame.epoch, frame.time_ms, part)


def _end_at(env: Env, directory: str, cut: _Cut) -> None:
    """Truncate a log at a cut. If the cut splits a frame, write that frame's first part again."""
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
    """Append a sync point that starts `epoch`. header: that of the store's last log."""
    file = env.open(layout.log_path(directory, header.number), write=True)
    try:
        end = end_of_log(env, directory, header)
        log = LogWriter(file, header, end.offset, end.offset, header.batch_epoch, end.chain)
        log.reserve(0, 0)
        log.write_sync_point(end.sequence, epoch, end.time_ms)
        log.trim()
    finally:
        file.close()
