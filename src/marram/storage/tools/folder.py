"""What a folder of backups contains: its archives, and the backups that are stores.

    archive, archive-2, ...  the periodic backups, each in the layout of a bucket (bucket/folder.py)
    20261220T073000.000Z     a periodic backup of a release up to 0.10, which is a store
    any other name           a single copy, which is a store too

Not here: adding to a folder (bucket/folder.py), and choosing among its backups (bucket/choice.py).
Threading: any thread. Nothing here changes a file.
"""

from __future__ import annotations

import json
import logging
import re
from contextlib import closing
from typing import Final, NamedTuple

from marram.errors import Corruption, Locked
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.engines.contract import Progress
from marram.storage.store.backup_end import is_periodic, is_scheduled, reach_of
from marram.storage.store.clock import wall_time
from marram.storage.store.earlier.upgrade import readable
from marram.storage.tools.order import Promotion
from marram.storage.tools.restore import Reached, RestorePoint, lack_of, logs_to_restore, time_text
from marram.storage.tools.verify import Report, verify_directory, verify_files

_logger = logging.getLogger("marram.backup")

_ARCHIVE: Final = re.compile(r"archive(?:-([1-9]\d{0,8}))?", re.ASCII)
_IN_ARCHIVE: Final = ("probe", "log", "copies")
# A first run that has failed early, or has only just begun, has made only these names.
_BEGUN: Final = re.compile(rf"keep|probe\.[0-9a-f]+|{layout.LOCK}", re.ASCII)


class Backup(NamedTuple):
    """A store or a series of an archive, and the range to which it can be restored.

    path: the store's or the archive's directory.
    epoch: the original store's epoch at the backup's end.
    start, stop: the first and last position, as sequence numbers.
    start_ms, stop_ms: their wall-clock times, in milliseconds since 1970 UTC.
    ended_ms: when it was last added to, by the store's clock, which a step of the wall clock does
        not move. 0 if that is unknown, because release 0.6 has written a checkpoint into it.
    is_abandoned: release 0.10 or earlier has seen the store go back to an earlier state.
    series: its number in the archive; 0 for a store.
    """

    path: str
    store_id: bytes
    epoch: int
    start: int
    stop: int
    start_ms: int
    stop_ms: int
    ended_ms: int
    is_abandoned: bool = False
    series: int = 0

    def __str__(self) -> str:
        times = f"{time_text(self.start_ms)} to {time_text(self.stop_ms)}"
        return f"{times}, positions {self.start} to {self.stop}"

    @property
    def name(self) -> str:
        """The name of its directory."""
        return self.path.rpartition("/")[2]

    def holds(self, point: RestorePoint) -> bool:
        """Return whether the backup can be restored to this point."""
        if point.time_ms:
            return self.start_ms <= point.time_ms <= self.stop_ms
        return self.start <= point.sequence <= self.stop


def names_in(env: Env, root: str) -> list[str]:
    """List the names that may be backups. lost+found is skipped, because only root can read it."""
    names = env.list_dir(root) if env.exists(root) else []
    return [name for name in names if name != layout.LOST_FOUND]


def is_folder(env: Env, path: str) -> bool:
    """Return whether a directory contains backups, but is not a store itself. Raises OSError."""
    if env.exists(f"{path}/{layout.VERSION}"):
        return False
    has_stores = any(env.exists(f"{path}/{name}/{layout.VERSION}") for name in names_in(env, path))
    return has_stores or bool(archives_in(env, path))


def archives_in(env: Env, root: str) -> list[str]:
    """Return the paths of a folder's archives, in the order of their creation. Raises OSError."""
    paths = [f"{root}/{name}" for name in names_in(env, root) if _ARCHIVE.fullmatch(name)]
    found = [path for path in paths if any(env.exists(f"{path}/{it}") for it in _IN_ARCHIVE)]
    return sorted(found, key=_number_of)


def next_archive(env: Env, root: str) -> str:
    """Return the path for a folder's next archive. Raises OSError."""
    number = max(map(_number_of, archives_in(env, root)), default=0)
    while True:
        number += 1
        path = f"{root}/archive-{number}" if number > 1 else f"{root}/archive"
        # A single copy, or a folder of the operator's, may have this name.
        if all(map(_BEGUN.fullmatch, names_in(env, path))):
            return path


def _number_of(archive: str) -> int:
    return int(archive.rpartition("/")[2].partition("-")[2] or 1)


def stores_in(env: Env, root: str) -> tuple[list[Backup], list[str]]:
    """Return the stores in a folder, and the names of those that cannot be read. Raises OSError."""
    found, unreadable = [], []
    for name in names_in(env, root):
        path = f"{root}/{name}"
        try:
            if env.exists(f"{path}/{layout.VERSION}"):
                found.append(_describe(env, path))
            elif has_lost_version(env, path):
                raise Corruption("the file is missing", f"{path}/{layout.VERSION}")
        except (Corruption, OSError) as error:
            _logger.warning("a backup cannot be used: %s", error)
            unreadable.append(name)
    return sorted(found, key=lambda each: each.ended_ms), unreadable


def promotions_in(env: Env, root: str) -> list[Promotion]:
    """Return the promotions that release 0.10 has recorded in a folder, if they can be read."""
    try:
        with closing(env.open(f"{root}/.order")) as file:
            rows = json.loads(file.read(file.size(), 0).partition(b" ")[2])["promotions"]
        return [Promotion(time_ms, bytes.fromhex(id_), epoch) for time_ms, id_, epoch, _ in rows]
    except (OSError, ValueError, KeyError):
        return []


def has_lost_version(env: Env, path: str) -> bool:
    """Whether a directory without the file `version` was a complete backup. Raises OSError."""
    # The record of a backup's end is written after `version`, so an unfinished backup has none. A
    # half-deleted backup may still have that record, but then has the marker too.
    return env.exists(f"{path}/{layout.BACKUP_END}") and not env.exists(f"{path}/{layout.COPYING}")


def _describe(env: Env, path: str) -> Backup:
    """Read the range of the store in `path` from its logs. Raises Corruption, OSError."""
    reach = reach_of(readable(env, path)[0], path)
    if reach.is_overwritten and not reach.record.is_estimate:
        raise Corruption("a program's writes have replaced the store's history", path)
    first, end, record = reach.headers[0], reach.end, reach.record
    # A backup that was cut short counts with the time at which it should end.
    ended_ms = record.time_ms if end.sequence < record.sequence else end.time_ms
    return Backup(
        path,
        first.store_id,
        max(reach.headers[-1].epoch, end.epoch),
        first.base_sequence,
        end.sequence,
        wall_time(min(first.time_ms, end.time_ms), record.ahead_ms),
        wall_time(end.time_ms, record.ahead_ms),
        0 if record.is_estimate and first.number else ended_ms,
        record.is_abandoned,
    )


def size_of(env: Env, path: str) -> int:
    """Return the bytes in a store's own files, including hard-linked ones. Raises OSError."""
    folder = layout.tables_path(path)
    # Count only the store's files. The directory may also hold the index folder of a NAS, or the
    # socket of a server that reads the backup.
    names = set(filter(layout.is_ours, env.list_dir(path)))
    tables = env.list_dir(folder) if layout.TABLES in names else []
    paths = [f"{path}/{name}" for name in names - {layout.TABLES, layout.UPGRADE}]
    paths += [f"{folder}/{name}" for name in tables if name.endswith((".sst", ".blob"))]
    return sum(layout.size_of(env, each) for each in paths)


def verify_backup(
    env: Env, path: str, progress: Progress | None = None, *, is_in_series: bool = False
) -> tuple[Report, Reached | None]:
    """Verify a backup or a closed store. For an intact backup, also return how far it reaches.

    It logs the warnings that a restore would. Raises Locked, OSError.
    """
    try:
        report = verify_directory(env, path, progress)
    except Locked as error:
        if not (is_periodic(env, path) or (is_in_series and error.owner_address)):
            raise
        if error.owner_address:
            _logger.warning("%s is being served, so a write to it could look like damage", path)
        report = verify_files(env, path, progress)
    if not report.ok:
        return report, None
    env, is_in_series = readable(env, path)[0], is_in_series or is_scheduled(path)
    reach = reach_of(env, path, is_in_series=is_in_series)
    if not reach.is_backup:
        return report, None
    if reach.end.sequence < reach.record.sequence:
        report.problems.append(f"{path} {lack_of(reach)}")
    return report, logs_to_restore(env, path, reach, is_in_series=is_in_series).reached
