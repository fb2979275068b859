"""A directory of backups: which there are, the next one, and which may go.

Owns their names and the choice; making and extending one is backup.py's, restoring restore.py's. A
backup made here is called by the time it was begun, such as 20261220T073000.000Z. Beside them there
may be others, made by hand: they are listed and restored from, but never changed or removed.

Each holds every moment from its beginning to its end, by itself. The newest is extended by what was
written since; once a day, or when its log would take long to read, the next one begins.

A1  every moment of the last `keep_s` that a backup held can be restored: a backup goes once a newer
    one of its store begins before that time. Nothing depends on another directory.
A2  the next one begins before the one before it ends, so that there is no gap between them.
A3  what a crash, or a full disk, left of one is not listed, and is removed by the next run.

Threading: one run() at a time has a directory; the store's writers go on.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, Locked, LogGone, NotAStore
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from marram.storage.engines.choice import LSM
from marram.storage.engines.contract import Progress
from marram.storage.store.clock import read_ahead, wall_time
from marram.storage.store.directory import remove_store
from marram.storage.store.recovery import log_headers
from marram.storage.store.store import Store
from marram.storage.store.upgrade import readable
from marram.storage.tools.backup import backup, end_of_log, extend
from marram.storage.tools.restore import LATER, Moment, check_held, time_text
from marram.storage.tools.verify import Report, verify_directory

_logger = logging.getLogger("marram.backup")

_NAME = re.compile(r"\d{8}T\d{6}\.\d{3}Z\Z", re.ASCII)
_RENEW_MS: Final = 24 * 3600 * 1000
_LONG_LOG: Final = 256 * 1024 * 1024  # an opening reads it into memory, with either engine
HOLDER: Final = "backup"
"""Who keeps the log that the next run needs (History.hold)."""


class Backup(NamedTuple):
    """One of them: what it holds, from its beginning to its end.

    start, stop: positions; start_ms, stop_ms: by the wall clock, since 1970 UTC. log_bytes: of its
    log. epoch: the store's. begun_ms: start_ms by the store's clock, which nobody sets back.
    """

    path: str
    store_id: bytes
    epoch: int
    start: int
    stop: int
    start_ms: int
    stop_ms: int
    log_bytes: int
    begun_ms: int

    @property
    def name(self) -> str:
        """Of its directory."""
        return self.path.rpartition("/")[2]

    @property
    def history(self) -> tuple[bytes, int]:
        """Whose it is: a restored copy has the store's id, and its epochs begin much later."""
        return _history(self.store_id, self.epoch)

    @property
    def is_scheduled(self) -> bool:
        """Whether run() made it, and may extend and remove it."""
        return _NAME.match(self.name) is not None

    def holds(self, moment: Moment) -> bool:
        """Whether it can be restored to that."""
        if moment.time_ms:
            return self.start_ms <= moment.time_ms <= self.stop_ms
        return self.start <= moment.sequence <= self.stop


def _history(store_id: bytes, epoch: int) -> tuple[bytes, int]:
    return store_id, epoch // LATER


def backups_in(env: Env, root: str) -> list[Backup]:
    """The backups in a directory, the oldest first. Raises OSError.

    Those of a store stay together, and a restored copy's come after those of what it was restored
    from, whatever their clocks said. What cannot be read is left out, with a warning.
    """
    found = []
    for name in env.list_dir(root) if env.exists(root) else []:
        path = f"{root}/{name}"
        try:
            if env.exists(f"{path}/{layout.VERSION}"):
                found.append(describe(env, path))
        except (Corruption, OSError) as error:
            _logger.warning("a backup cannot be used: %s", error)
    found.sort(key=lambda backup: backup.begun_ms)
    newest = {backup.store_id: backup.begun_ms for backup in found}
    return sorted(found, key=lambda b: (newest[b.store_id], b.history, b.begun_ms))


def describe(env: Env, path: str) -> Backup:
    """What a backup holds. Raises Corruption, OSError."""
    env, _ = readable(env, path)
    numbers = layout.numbered(env.list_dir(path))["logfile"]
    generation = layout.read_version(env, path)
    headers, _ = log_headers(env, path, [n for n in numbers if n >= generation])
    if not headers:
        raise Corruption("the file is missing", layout.log_path(path, generation))
    file = env.open(layout.log_path(path, headers[-1].number))
    try:
        end = end_of_log(file, headers[-1])
    finally:
        file.close()
    ahead_ms, first = read_ahead(env, path), headers[0]
    return Backup(
        path, first.store_id, headers[-1].epoch, first.base_sequence, end.sequence,
        wall_time(first.time_ms, ahead_ms), wall_time(end.time_ms, ahead_ms),
        sum(header.previous_end for header in headers[1:]) + end.offset, first.time_ms,
    )  # fmt: skip


def size_of(env: Env, backup: Backup) -> int:
    """Of all its files, bytes; backups share some (backup.py). Raises OSError."""
    path, folder = backup.path, layout.tables_path(backup.path)
    names = env.list_dir(path)
    paths = [f"{path}/{name}" for name in names if name != layout.TABLES]
    paths += [f"{folder}/{name}" for name in env.list_dir(folder)] if layout.TABLES in names else []
    return sum(layout.size_of(env, each) for each in paths)


def is_series(env: Env, path: str) -> bool:
    """Whether a directory holds no store, but others that do. Raises OSError."""
    if not env.exists(path) or env.exists(f"{path}/{layout.VERSION}"):
        return False
    return any(env.exists(f"{path}/{name}/{layout.VERSION}") for name in env.list_dir(path))


def verify_series(env: Env, root: str, progress: Progress | None = None) -> Report:
    """Check every backup in a directory; the names in the report are below it."""
    total = Report()
    for name in env.list_dir(root):
        if not env.exists(f"{root}/{name}/{layout.VERSION}"):
            continue
        report = verify_directory(env, f"{root}/{name}", progress)
        total.checked += [(f"{name}/{file}", size) for file, size in report.checked]
        total.orphans += [f"{name}/{file}" for file in report.orphans]
        total.problems += report.problems
        total.rows += report.rows
        total.batches += report.batches
        total.torn_tail_bytes += report.torn_tail_bytes
    return total


def choose(env: Env, root: str, to: Moment | None) -> Backup:
    """The newest backup that holds a moment; None: the one that ends last.

    A position that names its epoch is looked for: since a restore there may be two histories.
    Raises NotAStore: there is none; InvalidArgument: none holds it, or those of two stores do;
    Corruption, OSError.
    """
    found = backups_in(env, root)
    if not found:
        raise NotAStore(f"{root} holds neither a store nor backups")
    if to is None:
        newest = max(
            (each for each in found if each.history == found[-1].history),
            key=lambda each: (each.stop, each.begun_ms),
        )
        _check_alone(newest, found, to)
        return newest
    refusal: InvalidArgument | None = None
    for each in reversed(found):
        if each.holds(to):
            try:
                if to.epoch:
                    check_held(env, each.path, to)
            except InvalidArgument as error:
                refusal = refusal or error
                continue
            _check_alone(each, found, to)
            return each
    if refusal is not None:
        raise refusal
    held = "; ".join(
        f"{each.name}: {time_text(each.start_ms)} to {time_text(each.stop_ms)}, "
        f"positions {each.start} to {each.stop}"
        for each in found[-3:]
    )
    raise InvalidArgument(f"no backup in {root} holds {to}; the newest hold {held}")


def _check_alone(chosen: Backup, found: Sequence[Backup], to: Moment | None) -> None:
    """Raises InvalidArgument: another store was backed up here at that moment, too."""
    for each in found:
        if each.history == chosen.history:
            continue
        if to is None:
            is_rival = each.start_ms <= chosen.start_ms < each.stop_ms
        else:  # a position is told by its epoch from that of a restored copy
            is_rival = each.holds(to) and (to.time_ms > 0 or each.store_id != chosen.store_id)
        if is_rival:
            raise InvalidArgument(
                f"there are backups of two stores: restore {each.path} or {chosen.path}"
            )


def outdated(backups: Sequence[Backup], since_ms: int) -> list[Backup]:
    """Which may go, if every moment after `since_ms` is to stay (A1). backups: ascending."""
    begun = [index for index, backup in enumerate(backups) if backup.start_ms <= since_ms]
    return list(backups[: begun[-1]]) if begun else []


class Series:
    """The backups of one open store, in a directory."""

    def __init__(self, store: Store, root: str, keep_s: int) -> None:
        self._store = store
        self._env = store.env
        self._root = root
        self._keep_ms = keep_s * 1000

    def newest(self) -> Backup | None:
        """The one that the next run goes on with; the log it needs is kept from now on."""
        own = self._own()
        if not own:
            return None
        self._store.history.hold(HOLDER, own[-1].stop)
        return own[-1]

    def run(self) -> Backup:
        """Have all there is now in a backup, and remove those that are outdated.

        Raises OSError: also where the disk is full; Error: as backup() does. What there was before
        can be restored all the same.
        """
        if self._env.exists(f"{self._root}/{layout.VERSION}"):
            raise InvalidArgument(f"{self._root} is a backup itself: name another directory")
        env, last = self._env, self.newest()
        self._remove_remains()
        path = "" if last is None else last.path
        if last is not None:
            try:
                extend(self._store, last.path)
            except (LogGone, Corruption) as error:
                _logger.warning("a whole backup follows: %s", error)
                last = None
        if last is None or self._is_long(last):
            new = f"{self._root}/{_name_of(env.wall_ms())}"
            backup(self._store, new, previous=path or None)
            if last is not None:
                extend(self._store, last.path)  # A2
            path = new
        made = describe(env, path)
        self._store.history.hold(HOLDER, made.stop)
        self._prune()
        return made

    def _is_long(self, last: Backup) -> bool:
        """Whether the next one is to begin, rather than this one to go on for ever."""
        if self._env.wall_ms() - last.start_ms >= min(_RENEW_MS, self._keep_ms):
            return True
        if last.log_bytes <= _LONG_LOG or self._store.engine.name == LSM:
            return last.log_bytes > _LONG_LOG  # the next one has new tables alone
        return 2 * last.log_bytes > size_of(self._env, last)

    def _own(self) -> list[Backup]:
        """Those that run() made of this store, the oldest first."""
        history = _history(self._store.store_id, self._store.epoch)
        found = backups_in(self._env, self._root)
        return [each for each in found if each.is_scheduled and each.history == history]

    def _prune(self) -> None:
        since_ms = self._env.wall_ms() - self._keep_ms
        for each in outdated(self._own(), since_ms):
            _remove(self._env, each.path)

    def _remove_remains(self) -> None:
        """Remove what is no backup yet, or not any more (A3)."""
        env, root = self._env, self._root
        for name in env.list_dir(root) if env.exists(root) else []:
            if _NAME.match(name) and not env.exists(f"{root}/{name}/{layout.VERSION}"):
                _remove(env, f"{root}/{name}")


def _remove(env: Env, path: str) -> None:
    """Remove a backup that nobody reads just now. Raises OSError."""
    try:
        lock = DirectoryLock.acquire(env, path, write=False)
    except Locked as error:
        _logger.warning("an old backup stays for now: %s", error)
        return
    try:
        remove_store(env, path)
    finally:
        lock.release()
    env.remove_dir(path)


def _name_of(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms / 1000, UTC)
    return f"{moment:%Y%m%dT%H%M%S}.{time_ms % 1000:03d}Z"
