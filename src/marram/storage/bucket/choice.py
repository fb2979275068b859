"""Which of a folder's backups a restore takes, and verifying them all.

A folder usually has one archive, whose own rules then decide (restore.py). It may also have further
archives, single copies, and the periodic backups of releases up to 0.10 (tools/folder.py).

* Of the backups that cover the point, a restore takes the one that reaches furthest.
* If their histories differ, it refuses, and gives the command for each.
* An archive outranks the earlier stores of its own store id, also those from before a restore.
* An earlier state is never passed off as the newest because a later backup is damaged.

Not here: restoring the chosen archive (restore.py) or store (tools/restore.py).
Threading: any thread. Nothing here changes the folder.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime

from marram.errors import Corruption, InvalidArgument, NotAStore, UnsupportedFormat
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.bucket.archive import Archive, Copy
from marram.storage.bucket.folder import archive_in, check_end
from marram.storage.bucket.restore import naming_last_point, reached_by, restorable, verify
from marram.storage.bucket.segment import End
from marram.storage.engines.contract import Progress
from marram.storage.log.tail import chain_within
from marram.storage.store import epochs
from marram.storage.store.backup_end import is_scheduled
from marram.storage.tools.folder import (
    Backup,
    archives_in,
    has_lost_version,
    names_in,
    promotions_in,
    stores_in,
    verify_backup,
)
from marram.storage.tools.order import history_of
from marram.storage.tools.restore import NEWEST_STATE, Reached, RestorePoint, chain_at, time_text
from marram.storage.tools.verify import Report

_logger = logging.getLogger("marram.backup")


def choose(env: Env, root: str, to: RestorePoint | None) -> str:
    """Return the path of the archive or the store to restore; for `to` None, the newest state's.

    Raises NotAStore if there are no backups; InvalidArgument if none covers the point, or if those
    of several histories do; Corruption, OSError.
    """
    (found, unreadable), archives = stores_in(env, root), archives_in(env, root)
    if to is None:
        _check_ends(env, archives)
    if len(archives) == 1 and not (found or unreadable):
        return archives[0]
    uncopied = _check_newest(env, archives[-1]) if to is None and archives else None
    found += [series for path in archives for series in series_in(env, path)]
    if not found:
        raise NotAStore(f"{root} holds neither a store nor backups")
    holding = found if to is None else _holding(root, found, to)
    best = max(holding, key=lambda each: (each.epoch, each.stop, each.ended_ms, each.series))
    rivals = [each for each in holding if _differs(env, each, best, to)]
    if to is None:
        if not best.series:
            # A store that continues an archive outranks whatever that archive does.
            for series in [each for each in found if each.series and each not in rivals]:
                rivals = [each for each in rivals if _differs(env, each, series, None)]
        _check_none_later(root, best, unreadable)
        if uncopied and (uncopied.store_id, uncopied.mark.sequence) != (best.store_id, best.stop):
            why = "the full copy of the newest backup was not finished"
            raise Corruption(f"{why}: for an earlier state, restore {best.path}", archives[-1])
    elif to.time_ms:
        rivals += _successors(env, root, found, best, to.time_ms)
    if rivals:
        raise _refusal(root, [*rivals, best], to)
    return best.path


def series_in(env: Env, path: str) -> list[Backup]:
    """Return the series of an archive that can be restored."""
    return [
        Backup(
            path,
            end.store_id,
            end.epoch,
            copies[0].sequence,
            end.mark.sequence,
            min(copy.wall_ms for copy in copies),
            end.wall_ms,
            end.time_ms,
            series=end.series,
        )
        for copies, end in archive_in(env, path).series(skips_damage=True)[0]
    ]


def _holding(root: str, found: Sequence[Backup], to: RestorePoint) -> list[Backup]:
    """Return the backups that cover a point. Raises InvalidArgument if there is none."""
    holding = [each for each in found if each.holds(to)]
    if not holding:
        newest = sorted(found, key=lambda each: each.ended_ms)[-3:]
        ranges = "; ".join(f"{each.name}: {each}" for each in newest)
        raise InvalidArgument(
            f"no backup in {root} holds {to}; the newest hold {ranges}. {NEWEST_STATE}"
        )
    # Of the backups that have reached the position's epoch, the first is of its history.
    epoch = min((each.epoch for each in holding if 0 < to.epoch <= each.epoch), default=0)
    return [each for each in holding if epoch in (0, each.epoch)]


def _differs(env: Env, other: Backup, best: Backup, to: RestorePoint | None) -> bool:
    """Whether `other` may have writes that `best` lacks, although `best` reaches further."""
    if other.path == best.path:
        return False
    if other.store_id != best.store_id:
        return True
    # The store has gone back if the backup that reaches less far was written later.
    is_later = other.ended_ms > best.ended_ms > 0
    if to is None and best.series and not other.series:
        return is_later
    if epochs.history(other.epoch) != epochs.history(best.epoch):
        return True
    if other.is_abandoned != best.is_abandoned:
        return True
    if to is None:
        return is_later or _has_diverged(env, other, best)
    if to.time_ms:
        return is_later or (other.epoch != best.epoch and not _has_all_of(env, best, other))
    return _differ_at(env, other, best, to)


def _has_all_of(env: Env, best: Backup, other: Backup) -> bool:
    """Whether `best` continues the end of `other`, as after a failover that has lost no write."""
    end = RestorePoint(sequence=other.stop)
    return best.holds(end) and not _differ_at(env, other, best, end)


def _has_diverged(env: Env, other: Backup, best: Backup) -> bool:
    """Whether two archives of one epoch differ at the end of `other`, as far as `best` shows."""
    end = RestorePoint(sequence=other.stop)
    if not (other.series and best.series and other.epoch == best.epoch and best.holds(end)):
        return False
    return _differ_at(env, other, best, end)


def _differ_at(env: Env, other: Backup, best: Backup, to: RestorePoint) -> bool:
    return len({_chain_at(env, each, to) for each in (other, best)} - {None}) > 1


def _chain_at(env: Env, backup: Backup, to: RestorePoint) -> int | None:
    """Return a backup's history checksum at a position; None if its log is damaged before that."""
    if not backup.series:
        return chain_at(env, backup.path, to)
    archive = archive_in(env, backup.path)
    found, _ = archive.series(skips_damage=True)
    copies = [copy for it in found if it.end.series == backup.series for copy in it.copies]
    return chain_in(archive, copies, to.sequence)


def chain_in(archive: Archive, copies: Sequence[Copy], sequence: int) -> int | None:
    """Return the history checksum at a position, from the log after one of these copies.

    Returns None if that log does not have the position, or is damaged before it.
    """
    first = max((it.segment for it in copies if it.sequence <= sequence), default=0)
    with suppress(Corruption, UnsupportedFormat):
        for segment in archive.read(first) if first else ():
            if segment.start.sequence <= sequence <= segment.end.mark.sequence:
                chain: int | None = segment.start.chain
                for frame in segment.frames:
                    if frame.last_sequence <= sequence:
                        chain = frame.chain
                    elif frame.first_sequence <= sequence and chain is not None:
                        chain = chain_within(frame, sequence, chain)
                return chain
    return None


def _successors(
    env: Env, root: str, found: Sequence[Backup], best: Backup, time_ms: int
) -> list[Backup]:
    """Return the backups of servers that had replaced the writer of `best` by this time."""
    own = history_of(best.store_id, best.epoch)
    promotions = [it for it in promotions_in(env, root) if it.replaces(best.store_id, best.epoch)]
    is_replaced = any(each.time_ms < time_ms for each in promotions)
    return [
        each
        for each in found
        if history_of(each.store_id, each.epoch) == own and each.epoch > best.epoch
        if each.path != best.path and (is_replaced or each.stop_ms < time_ms)
    ]


def _refusal(root: str, rivals: Sequence[Backup], to: RestorePoint | None) -> InvalidArgument:
    """Return the error that gives the command for each of these backups."""
    commands = {}
    for each in sorted(rivals, key=lambda each: each.ended_ms):
        option = ""
        if to is not None and each.holds(to):
            position = Position(to.epoch, to.sequence) if to.epoch else to.sequence
            option = f" --to {time_text(to.time_ms) if to.time_ms else position}"
        # Name only the newest store of each history, because a folder has one for each day.
        history = each.store_id, each.epoch, each.is_abandoned
        key = history if to is None and not each.series and is_scheduled(each.path) else each.path
        commands[key] = f"  marram restore {shlex.quote(each.path)} --dir DIR{option}  # {each}"
    return InvalidArgument(
        f"the backups in {root} are of several stores or histories. Restore the one that you want, "
        "or move the others out of the folder:\n" + "\n".join(commands.values())
    )


def _check_ends(env: Env, archives: Sequence[str]) -> None:
    """Raise Corruption if an archive has lost its end, because any of them may be the newest."""
    for path in reversed(archives):
        try:
            check_end(archive_in(env, path))
        except Corruption as error:
            if len(archives) > 1:
                way = "To restore another archive, give its path, or move this one away"
                error.args = (f"{error}. {way}",)
            raise


def _check_newest(env: Env, path: str) -> End | None:
    """Raise Corruption if the newest state of the archive in `path` is damaged.

    Returns the end of its log if the archive has no full copy; otherwise None.
    """
    archive = archive_in(env, path)
    try:
        with naming_last_point(archive, None):
            restorable(archive, only_newest=True)
    except NotAStore:
        return archive.end()
    return None


def _check_none_later(root: str, best: Backup, unreadable: Sequence[str]) -> None:
    """Raise Corruption if a backup that cannot be read may have been begun after `best`."""
    begun_ms = best.stop_ms if best.series else best.start_ms
    begun = f"{datetime.fromtimestamp(begun_ms // 1000, UTC):%Y%m%dT%H%M%S}.{begun_ms % 1000:03d}Z"
    for name in unreadable:
        # A single copy has no date in its name, so it may be later than any other single copy.
        if name > begun if is_scheduled(name) else not (best.series or is_scheduled(best.path)):
            why = "perhaps the newest backup cannot be read"
            raise Corruption(f"{why}: move it away, or restore {best.path}", f"{root}/{name}")


def verify_folder(
    env: Env, root: str, scratch: str, progress: Progress | None = None
) -> tuple[Report, Reached | None]:
    """Verify every backup in `root`; also return how far a restore of the newest state reaches.

    The archives are restored below the directory `scratch`. Raises Locked, NotAStore, OSError.
    """
    total, reached = Report(), dict[str, Reached | None]()
    archives = archives_in(env, root)
    for name in names_in(env, root):
        path, report = f"{root}/{name}", Report()
        if path in archives:
            archive = archive_in(env, path)
            try:
                check_end(archive)
                report = verify(archive, f"{scratch}/{name}", progress)
            except Corruption as error:
                report.problems.append(str(error))
            except NotAStore as error:
                # Its first run has not finished.
                _logger.warning("%s", error)
                continue
            reached[path] = reached_by(restorable(archive)[0][-1].end) if report.ok else None
        elif env.exists(f"{path}/{layout.VERSION}"):
            report, reached[path] = verify_backup(env, path, progress, is_in_series=True)
        elif has_lost_version(env, path):
            report.problems.append(f"{path}/{layout.VERSION}: the file is missing")
        total.checked += [(f"{name}/{file}", size) for file, size in report.checked]
        total.orphans += [f"{name}/{file}" for file in report.orphans]
        total.problems += report.problems
        total.rows += report.rows
        total.batches += report.batches
        total.torn_tail_bytes += report.torn_tail_bytes
    if not reached and total.ok:
        raise NotAStore(f"{root} holds no finished backup")
    try:
        return total, reached.get(choose(env, root, None))
    except (Corruption, InvalidArgument, NotAStore) as error:
        _logger.warning("a restore of the newest state is refused: %s", error)
        return total, None
