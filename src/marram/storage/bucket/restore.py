"""From an archive to a store: restoring, taking over from the archive's writer, and verifying.

A restore downloads a copy, and writes the segments after it into one log. The remaining steps are
those of any other backup (tools/restore.py), with the same guarantees.

Rule restores-are-whole: a restore that succeeds has all that was asked for, as far as the archive
can show. Otherwise it raises, and names the point that it can give.

Taking over is a restore that ends by appending an empty segment of a later epoch, the *fence*. If
the old writer creates a segment with the fence's number first, its segment is restored too, and the
next number is tried. So the new store has all that the old one ever uploaded, and the old one can
upload nothing more.

Not here: how the old writer reacts to the fence (uploader.py).
Threading: any thread. The target directory is locked during a restore.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from enum import Enum
from typing import Final

from marram.errors import Corruption, InvalidArgument, NotAStore, UnsupportedFormat
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from marram.foundation.env.paths import is_url
from marram.foundation.options import Options
from marram.storage.bucket.archive import STALE_NS, Archive, Copy, Series, check_follows
from marram.storage.bucket.clock_steps import check_dated, check_occurred_once
from marram.storage.bucket.copies import (
    Contents,
    check_copy,
    download_files,
    read_contents,
    read_part,
)
from marram.storage.bucket.folder import check_end
from marram.storage.bucket.segment import TOKEN_BYTES, End, Segment, pack
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress
from marram.storage.log.tail import rest_of
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import write_ahead
from marram.storage.store.compression import write_compression
from marram.storage.store.directory import new_directory, remove_store
from marram.storage.store.epochs import of_restore
from marram.storage.store.recovery import header_at, is_store
from marram.storage.tools.convert import convert_generation
from marram.storage.tools.order import history_of
from marram.storage.tools.restore import (
    NEWEST_STATE,
    Reached,
    RestorePoint,
    TakeoverCheck,
    cut_log,
    finish_store,
    time_text,
)
from marram.storage.tools.verify import Report, verify_directory

_logger = logging.getLogger("marram.backup")

_FENCE_TRIES: Final = 1000


class Purpose(Enum):
    """What a restored store is for."""

    NEW_HISTORY = "it goes on by itself, in a later epoch"
    RESUME = "likewise, but no operator has given up the writes that the archive lacks"
    TAKE_OVER = "like RESUME, and it replaces the archive's writer at once"
    FOLLOW = "it follows the original store, so it keeps that one's epoch"


class NoBackups(NotAStore):
    """The bucket has answered, and has no segment at this URL."""


def restore(
    archive: Archive,
    target: str,
    progress: Progress | None = None,
    to: RestorePoint | None = None,
    purpose: Purpose = Purpose.NEW_HISTORY,
    engine: str | None = None,
) -> Reached:
    """Make a store in the new or empty directory `target`, as of the point `to` or of the end.

    The new store gets `engine`, or the backup's engine if that is None.

    Raises InvalidArgument if the target is not empty, if no series covers the point, if two series
    with different data cover it, or if only a replaced server's series does. Raises Corruption if
    the archive lacks writes before the point. Also raises NotAStore, Locked, and the errors of
    Archive's methods. After an error the target is as it was.
    """
    # Only a folder's archive records its end, and it may be named by its own path.
    if to is None and purpose is not Purpose.FOLLOW and not is_url(archive.url):
        check_end(archive)
    with naming_last_point(archive, to):
        return _restore(archive, target, progress, to, purpose, engine)


@contextmanager
def naming_last_point(archive: Archive, to: RestorePoint | None) -> Iterator[None]:
    """Add to a Corruption from the block the last point up to `to` that the archive can give."""
    try:
        yield
    except Corruption as error:
        if (intact := _last_intact(archive, to)) is not None:
            way = f"`marram restore --to {intact.position}` restores the state of"
            error.args = (f"{error}. {way} {time_text(intact.time_ms)}",)
        raise


def _restore(
    archive: Archive,
    target: str,
    progress: Progress | None,
    to: RestorePoint | None,
    purpose: Purpose,
    engine: str | None,
) -> Reached:
    found, newest = restorable(archive, only_newest=to is None, skips_damage=to is not None)
    # A follower gets the later writes from its upstream, or reports the gap itself.
    if to is None and found[-1].end.mark != newest.mark and purpose is not Purpose.FOLLOW:
        raise Corruption(
            f"the newest state, up to {reached_by(newest)}, cannot be restored, because its full "
            "copy was not finished. If its server still runs, try again later",
            archive.url,
        )
    if to is not None and not (to.time_ms or to.epoch):
        _check_one_history(archive, found, to)
    ranges = "; ".join(describe(series) for series in found[-3:])
    refusal = InvalidArgument(
        f"no backup in {archive.url} holds {to}; the newest hold {ranges}. {NEWEST_STATE}"
    )

    def restore_from(series: Series, copy: Copy) -> Reached:
        try:
            with new_directory(archive.bucket.env, target) as env:
                into = _Restore(archive, env, target, newest, engine)
                return into.run(series, copy, progress, to, purpose)
        except Corruption as error:
            # An earlier copy and more of the log lead to the same position.
            at = series.copies.index(copy)
            if to is None or to.time_ms or not at or _is_intact(archive, copy):
                raise
            _logger.warning("a damaged copy is passed over: %s", error)
            return restore_from(series, series.copies[at - 1])

    for series in reversed(found):
        copy = _copy_for(archive, series, to)
        if copy is None:
            continue
        if to is not None and to.time_ms:
            _check_not_replaced(archive, series.end, [*(it.end for it in found), newest], to)
            check_occurred_once(archive, series, copy, to)
        try:
            return restore_from(series, copy)
        except InvalidArgument as error:
            # If `to` names an epoch, keep searching, because an earlier series may have that epoch.
            if to is None or not to.epoch:
                raise
            refusal = error
    raise refusal


def _last_intact(archive: Archive, to: RestorePoint | None) -> Reached | None:
    """Return the last point up to `to` that a damaged archive can give, unless it is empty."""
    with suppress(Corruption, UnsupportedFormat, OSError):
        for series in reversed(archive.series(skips_damage=True)[0]):
            copies = [it for it in series.copies if not _is_after(it.sequence, it.wall_ms, to)]
            for copy in reversed(copies):
                if _is_intact(archive, copy) and (last := _intact_end(archive, series, copy, to)):
                    return Reached(Position(last.mark.epoch, last.mark.sequence), last.wall_ms)
    return None


def _is_after(sequence: int, wall_ms: int, to: RestorePoint | None) -> bool:
    return to is not None and (wall_ms > to.time_ms if to.time_ms else sequence > to.sequence)


def _is_intact(archive: Archive, copy: Copy) -> bool:
    """Whether every byte of a copy can be read."""
    bucket = archive.bucket
    with suppress(Corruption, UnsupportedFormat):
        parts = [part for file in read_contents(bucket, copy).files for part in file.parts()]
        sum(bucket.each(lambda part: len(read_part(bucket, part)), parts))
        return True
    return False


def _intact_end(
    archive: Archive, series: Series, copy: Copy, to: RestorePoint | None
) -> End | None:
    """Return the last segment up to `to` that a restore from this copy reaches without damage."""
    last: End | None = None
    with suppress(Corruption, UnsupportedFormat):
        for end in (each.end for each in archive.read(copy.segment, series.end.number)):
            if _is_after(end.mark.sequence, end.wall_ms, to):
                break
            last = end
    return last if last and last.mark.sequence >= max(1, copy.sequence) else None


def _check_not_replaced(archive: Archive, end: End, ends: list[End], to: RestorePoint) -> None:
    """Raise InvalidArgument if a series' writer had a successor at `to` (rule successor-wins).

    `end` is the last segment of that series, and `ends` has the last segments of all series. A
    successor gives the first segment of its own series the time of its promotion.
    """
    later = [each.series for each in ends if each.epoch > end.epoch and each.series > end.number]
    # The series that follows directly may have no copy, and is then not among `ends`.
    for number in {end.number + 1, *later} if later else ():
        # Damage to a later series must not prevent the restore of an earlier time.
        with suppress(Corruption, UnsupportedFormat):
            first = archive.needed(number).end
            is_same = history_of(first.store_id, first.epoch) == history_of(end.store_id, end.epoch)
            if is_same and first.epoch > end.epoch and first.time_ms < to.time_ms + end.ahead_ms:
                raise InvalidArgument(
                    f"only a server that had been replaced has a backup of {to}, which lacks its "
                    f"successor's writes: restore a time up to {time_text(first.wall_ms)}, or one "
                    "of the successor's that `marram backup --list` shows. For the replaced "
                    f"server's last state, restore to {reached_by(end).position}"
                )


def _check_one_history(archive: Archive, found: list[Series], to: RestorePoint) -> None:
    """Raise InvalidArgument if two series have different batches with this sequence number."""
    copies = [copy for series in found if (copy := _copy_for(archive, series, to))]
    if len(copies) > 1 and to.sequence:
        epochs = sorted({_epoch_of_batch(archive, copy, to.sequence) for copy in copies})
        if len(epochs) > 1:
            choices = " or ".join(str(Position(epoch, to.sequence)) for epoch in epochs)
            raise InvalidArgument(
                f"two histories in {archive.url} have {to}, with different data: restore to "
                f"{choices}"
            )


def _epoch_of_batch(archive: Archive, copy: Copy, sequence: int) -> int:
    """Return the epoch of the batch `sequence`, by reading the log that follows `copy`.

    The epoch identifies the batch's history, because no two histories share an epoch.
    """
    segments = archive.read(copy.segment)
    segment = next(each for each in segments if each.end.mark.sequence >= sequence)
    begun = [frame.epoch for frame in segment.frames if frame.first_sequence <= sequence]
    return begun[-1] if begun else segment.start.epoch


def _copy_for(archive: Archive, series: Series, to: RestorePoint | None) -> Copy | None:
    """Return the copy to begin with for a point; None if the series does not cover it.

    If the wall clock has passed a time twice, this takes the second time (clock_steps.py).
    """
    copies, end = series
    if to is None:
        return copies[-1]
    if to.time_ms > end.wall_ms or to.sequence > end.mark.sequence:
        return None
    if not to.time_ms:
        return next((each for each in reversed(copies) if each.sequence <= to.sequence), None)
    # Each copy covers the times up to `stop_ms`, at which the next copy begins. That time is by the
    # store's clock.
    stop_ms = end.time_ms
    for each in reversed(copies):
        # Skip a copy whose list is damaged, because an earlier copy may cover the time too.
        with suppress(Corruption):
            ahead_ms = read_contents(archive.bucket, each).ahead_ms
            if each.wall_ms <= to.time_ms <= stop_ms - ahead_ms:
                return each
            stop_ms = each.wall_ms + ahead_ms
    # The wall clock has jumped over the requested time, so take the last copy before that time.
    earlier = [each for each in copies if each.wall_ms <= to.time_ms]
    return max(earlier, key=lambda each: each.wall_ms, default=None)


def restore_if_empty(
    archive: Archive,
    directory: str,
    purpose: Purpose,
    engine: str | None = None,
    *,
    may_begin_empty: bool = True,
) -> None:
    """Restore unless the directory has a store. Raises what restore() raises.

    With `may_begin_empty`, an archive without backups counts as a first start, and is no error.
    """
    env = archive.bucket.env
    if env.exists(directory) and not env.exists(f"{directory}/{layout.COPYING}"):
        if is_store(env, directory):
            return
        lock = DirectoryLock.acquire(env, directory, write=False)
        try:
            if is_store(lock.env, directory):
                return
            # A crash during the creation of a store may have left files, so remove them.
            remove_store(lock.env, directory)
        finally:
            lock.release()
    elif env.exists(f"{directory}/{layout.VERSION}"):
        return
    try:
        restore(archive, directory, purpose=purpose, engine=engine)
    except NoBackups:
        if not may_begin_empty:
            raise
        _logger.warning("%s has no backups yet: the store begins empty", archive.url)
    else:
        _logger.info("restored from %s", archive.url)


def restorable(
    archive: Archive, *, only_newest: bool = False, skips_damage: bool = False
) -> tuple[list[Series], End]:
    """Return Archive.series(). Raises NotAStore if the archive has no series.

    With `only_newest`, only the newest copy counts. If that copy lacks an object, Corruption is
    raised, so that an older state is never passed off as the newest.
    """
    copies = archive.copies()
    found, newest = archive.series(
        copies[-1:] if only_newest else copies, skips_damage=skips_damage
    )
    if copies and (only_newest or not found):
        check_copy(archive, copies[-1], newest)
    if newest is None:
        archive.check_place("give its path to `marram restore`")
        raise NoBackups(f"{archive.url} has no backups")
    if not found:
        raise NotAStore(
            f"{archive.url} has a log but no full copy to apply it to, so it cannot be restored: "
            "the first copy was not finished, or was deleted"
        )
    return found, newest


def describe(series: Series) -> str:
    """Return the times and positions that a series can be restored to, as text."""
    first, end = series.copies[0], series.end
    positions = f"positions {first.sequence} to {end.mark.sequence}"
    return f"{time_text(first.wall_ms)} to {time_text(end.wall_ms)}, {positions}"


def reached_by(end: End) -> Reached:
    """Return the position and the time that a restore up to this segment reaches."""
    return Reached(Position(end.epoch, end.mark.sequence), end.wall_ms)


class _Restore:
    """One restore into a locked, empty directory."""

    def __init__(
        self, archive: Archive, env: Env, target: str, newest: End, engine: str | None
    ) -> None:
        """`newest` is the last segment that the archive is known to have."""
        self._archive = archive
        self._env = env
        self._target = target
        self._newest = newest
        self._engine = engine
        self._log: LogWriter
        self._sequence = 0  # the last batch in the target
        self._end: End  # the last segment that was replayed

    def run(
        self,
        series: Series,
        copy: Copy,
        progress: Progress | None,
        to: RestorePoint | None,
        purpose: Purpose,
    ) -> Reached:
        env, target, contents = self._env, self._target, read_contents(self._archive.bucket, copy)
        store_id, generation = series.end.store_id, contents.generation
        self._download(contents, store_id, progress)
        if self._engine not in (None, contents.engine):
            options = Options(engine=self._engine, compression=contents.compression)
            convert_generation(env, target, generation, store_id, options)
            generation = 0
        origin, _ = engines.state_of(env, target, generation, store_id)
        header = header_at(origin, generation, origin.epoch)
        header = header._replace(time_ms=copy.wall_ms + contents.ahead_ms)
        self._log, self._sequence = LogWriter.create(env, target, header, 0), origin.sequence
        # Track the store's time and its clock's offset at the end of the previous segment.
        played_ms, ahead_ms = 0, contents.ahead_ms
        # Collect the epochs of the segments that end exactly at the position `to`.
        epochs = set[int]()
        # The segments before this number are replayed although their times lie after `to`.
        needed = 0
        takeovers = TakeoverCheck(to)
        with closing(self._log) as log:
            for segment in self._segments(series, copy, to):
                end = segment.end
                if to is not None and 0 < to.time_ms < played_ms - end.ahead_ms:
                    check_dated(segment, to, ahead_ms)
                    to = None
                    break
                self._play(segment)
                if to is None or end.mark.sequence < origin.sequence:
                    continue
                for frame in segment.frames:
                    takeovers.note(frame.time_ms - end.ahead_ms, frame.epoch)
                takeovers.note(end.wall_ms, end.epoch)
                takeovers.note_start(end.packed_ms - end.ahead_ms, end.epoch)
                if end.mark.sequence == to.sequence:
                    epochs.add(end.epoch)
                if end.wall_ms <= to.time_ms if to.time_ms else end.mark.sequence <= to.sequence:
                    played_ms, ahead_ms = end.time_ms, end.ahead_ms
                elif end.number >= needed:
                    check_dated(segment, to, ahead_ms)
                    has_successor = to.time_ms and series.end.epoch > origin.epoch
                    needed = self._next_needed(segment, series.end, to) if has_successor else 0
                    if not needed:
                        break
            if self._end.mark.sequence < origin.sequence:
                raise Corruption("the log ends before the copy's position", segment.path)
            is_chosen = purpose is Purpose.NEW_HISTORY
            epoch = of_restore(env.wall_ms(), self._newest.epoch, is_chosen=is_chosen)
            if purpose is Purpose.TAKE_OVER:
                epoch = self._fence()
            log.reserve(0, 0)
            log.write_sync_point(
                self._sequence, header.epoch, max(header.time_ms, self._end.time_ms)
            )
            log.trim()
        write_ahead(env, target, self._end.ahead_ms)
        reached = reached_by(self._end)
        if to is not None:
            reached = cut_log(env, target, header, to, self._archive.url, epochs)
        epoch = self._end.epoch if purpose is Purpose.FOLLOW else epoch
        finish_store(env, target, header.number, header, epoch)
        return reached

    def _segments(self, series: Series, copy: Copy, to: RestorePoint | None) -> Iterator[Segment]:
        """Yield the segments after a copy. Damage after the position `to` only ends them."""
        sequence = -1
        try:
            for segment in self._archive.read(copy.segment, series.end.number):
                yield segment
                sequence = segment.end.mark.sequence
        except (Corruption, UnsupportedFormat) as error:
            if to is None or to.time_ms or sequence < to.sequence:
                raise
            _logger.warning("a damaged segment after %s is passed over: %s", to, error)

    def _next_needed(self, segment: Segment, last: End, to: RestorePoint) -> int:
        """Return the number of the next segment with batches, or 0 if they begin after `to`.

        An idle primary that was replaced keeps uploading empty segments with the current time. Its
        successor may continue the series after them, with writes of earlier times (rule
        successor-wins).
        """
        time_ms = to.time_ms + segment.end.ahead_ms
        if any(frame.time_ms > time_ms for frame in segment.frames):
            return 0
        for later in self._archive.read(segment.end.number + 1, last.number):
            if later.frames:
                return later.end.number if later.frames[0].time_ms <= time_ms else 0
        return 0

    def _download(self, contents: Contents, store_id: bytes, progress: Progress | None) -> None:
        """Write the copy's files."""
        env, target, done = self._env, self._target, 0

        def on_part(size_bytes: int) -> None:
            nonlocal done
            done += size_bytes
            if progress is not None:
                progress(done, contents.size_bytes)

        write_compression(env, target, contents.compression)
        if contents.files:
            download_files(self._archive.bucket, contents, env, target, on_part)
        else:
            options = Options(engine=contents.engine, compression=contents.compression)
            engines.write_first(env, target, options, Origin(store_id, 1, 0, 0), [])

    def _play(self, segment: Segment) -> None:
        """Append the batches of a segment that the target does not have yet."""
        log, mark = self._log, segment.end.mark
        if segment.start.sequence > self._sequence:
            raise Corruption("batches are missing before the segment", segment.path)
        for frame in segment.frames:
            if frame.last_sequence > self._sequence:
                first, count, epoch, time_ms, payload, _ = rest_of(frame, self._sequence)
                log.reserve(len(payload), 0)
                log.write(payload, count, first, epoch, time_ms)
                self._sequence = frame.last_sequence
        if mark.sequence == self._sequence and mark.chain != log.chain:
            raise Corruption("the segment and the copy belong to different histories", segment.path)
        self._end = segment.end

    def _fence(self) -> int:
        """Replay the old writer's newest segments, append the fence, and return its epoch."""
        archive, env = self._archive, self._env
        for _ in range(_FENCE_TRIES):
            seen_ns, newest = env.monotonic_ns(), self._newest
            for segment in archive.read(newest.number):
                if segment.end.number > newest.number:
                    self._catch_up(segment)
            end, number = self._end, self._newest.number + 1
            fence = end._replace(
                number=number,
                series=end.series if end == self._newest else number,
                epoch=of_restore(env.wall_ms(), self._newest.epoch, is_chosen=False),
                token=env.random_bytes(TOKEN_BYTES),
                packed_ms=max(self._newest.packed_ms, env.wall_ms() + end.ahead_ms),
            )
            if archive.append(fence, pack(Segment(end.mark, [], fence))):
                # After a long delay, the name may have been free only because its segment was
                # deleted meanwhile. Then check the bucket again (rule names-stay-taken).
                is_stale = env.monotonic_ns() - seen_ns > STALE_NS
                if not is_stale or archive.end(number) == fence:
                    return fence.epoch
        raise OSError(f"cannot take over {archive.url}: another server keeps writing to it")

    def _catch_up(self, segment: Segment) -> None:
        check_follows(segment, self._newest)
        if segment.end.series == self._end.series:
            self._play(segment)
        self._newest = segment.end


def verify(archive: Archive, scratch: str, progress: Progress | None = None) -> Report:
    """Read and check every object that a restore may need. Raises NotAStore, OSError.

    The newest state is restored into the new directory `scratch`, and verified like any store.
    """
    bucket, report, seen = archive.bucket, Report(), set[str]()
    with _noting(report):
        found, _ = restorable(archive)
        with _noting(report):
            archive.check_log(archive.copies()[0].segment)
        for series in found:
            batches = size_bytes = 0
            with _noting(report):
                for segment in archive.read(series.copies[0].segment, series.end.number):
                    batches += segment.end.mark.sequence - segment.start.sequence
                    size_bytes += sum(len(frame.payload) for frame in segment.frames)
                report.batches += batches
                report.checked.append((f"log, {describe(series)}", size_bytes))
            for copy in series.copies:
                with _noting(report):
                    contents = read_contents(bucket, copy)
                    parts = [p for file in contents.files for p in file.parts() if p[0] not in seen]
                    seen.update(name for name, _ in parts)
                    sum(bucket.each(lambda part: len(read_part(bucket, part)), parts))
                    report.checked.append((copy.name, contents.size_bytes))
        if report.ok:
            restore(archive, scratch, progress)
            restored = verify_directory(bucket.env, scratch, progress)
            report.rows = restored.rows
            report.problems += [each.replace(scratch, archive.url) for each in restored.problems]
    return report


@contextmanager
def _noting(report: Report) -> Iterator[None]:
    """Catch a Corruption that the block raises, and add it to the report."""
    try:
        yield
    except Corruption as error:
        report.problems.append(str(error))
