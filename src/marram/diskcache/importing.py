"""The first open of a directory that diskcache has used: its items are copied into the store.

Keys, values, tags, expiry times, the order and the settings are kept. diskcache's files are only
read; a large value is hard-linked if it needs no conversion. A pickle is kept as it is if the cache
loads any pickle. Otherwise it is converted if it has only plain data, which runs no code, or else
skipped. An old pickle is never signed, because the program cannot know what wrote it. A cache that
never evicts, as that of a Deque or an Index, skips none: its open raises instead.

Each page of rows is committed together with the position after it. So an import that is killed goes
on at the next open, and processes that open the directory at once share the work. None of them
returns before the last page, so an old item never replaces a new one.

Not here: reading diskcache's files (old_files.py).
Threading: any thread, and any process.
"""

from __future__ import annotations

import io
import os
import warnings
from functools import partial
from typing import Any, Final, NamedTuple

from marram.diskcache.disk import Disk
from marram.diskcache.items import USES, Change, Item, from_row, item_key, spelling_of, to_row
from marram.diskcache.names import (
    BY_FREQUENCY,
    BY_USE,
    METADATA,
    MODE_PICKLE,
    NO_EVICTION,
    SkippedItemWarning,
    now,
)
from marram.diskcache.old_files import OldRow, old_file, old_rows, old_settings
from marram.diskcache.policy import unpickle_plain
from marram.diskcache.rows import STORE, Rows
from marram.errors import InvalidArgument
from marram.foundation.env import posix_env

_PROGRESS: Final = b"#import"
_MAX_REASONS: Final = 20


class ImportReport(NamedTuple):
    """What became of diskcache's items. skipped: how many were left out, by reason."""

    copied: int
    expired: int
    skipped: dict[str, int]


def begin_import(change: Change) -> None:
    """Record in `change`, a new cache's first commit, that an import is pending."""
    change.writes[_PROGRESS] = to_row(((0, 0), 0, 0, {}))


def imported_settings(folders: list[str]) -> dict[str, Any]:
    """Return diskcache's settings; none if its database is damaged, which the report will say."""
    try:
        found = old_settings(folders[0])
    except InvalidArgument:
        return {}
    return {str(name): value for name, value in found.items() if name not in METADATA} | {
        "shards": len(folders)
    }


def import_report(rows: Rows) -> ImportReport | None:
    """Return the report of a finished import; None if the directory had nothing to import."""
    progress = rows.get(_PROGRESS)
    return None if progress is None else ImportReport(*from_row(progress)[1:])


def is_importing(rows: Rows) -> bool:
    """Whether an import has begun, and is not finished."""
    progress = rows.get(_PROGRESS)
    return progress is not None and from_row(progress)[0] is not None


class Importer:
    """Copies what is left of diskcache's items into a cache."""

    def __init__(self, rows: Rows, folders: list[str], disk: Disk, eviction_policy: str) -> None:
        self._rows = rows
        self._folders = folders
        self._eviction_policy = eviction_policy
        # Use a plain Disk, because the program's subclass has already encoded the old rows.
        self._disk = Disk(rows.directory, getattr(disk, "min_file_size", 0))
        self._policy = self._disk._policy = disk._policy
        self._has_own_fetch = type(disk).fetch is not Disk.fetch

    def finish(self) -> None:
        """Copy all pages, and warn of what was skipped."""
        rows = self._rows
        while is_importing(rows):
            with rows.transaction(retry=True):
                self._copy_page()
        report = import_report(rows)
        if report is not None and report.skipped:
            reasons = "; ".join(f"{count}: {reason}" for reason, count in report.skipped.items())
            warnings.warn(
                f"{sum(report.skipped.values())} of diskcache's items in {rows.directory} were "
                f"left out ({reasons}). To copy all pickles, remove {STORE} there, and open the "
                "cache with allow_pickle=True",
                SkippedItemWarning,
                stacklevel=4,
            )

    def _copy_page(self) -> None:
        position, copied, expired, skipped = from_row(self._rows.get(_PROGRESS) or b"")
        if position is None:  # another process has finished it
            return

        def skip(reason: str) -> None:
            is_listed = reason in skipped or len(skipped) < _MAX_REASONS
            reason = reason if is_listed else "other reasons"
            skipped[reason] = skipped.get(reason, 0) + 1

        (shard, rowid), folders, page = position, self._folders, []
        try:
            page = old_rows(folders[shard], rowid) if shard < len(folders) else []
        except InvalidArgument as error:
            skip(f"the rest of a database, because {error}")
        for old in page:
            try:
                if old.expire_time is not None and old.expire_time <= now():
                    expired += 1
                else:
                    self._copy(folders[shard], old)
                    copied += 1
            except (ValueError, TypeError, ArithmeticError, FileNotFoundError) as error:
                if isinstance(error, ValueError):
                    self._check_may_skip(error)
                skip("its file is missing" if isinstance(error, OSError) else str(error)[:200])
        if page:
            position = shard, page[-1].rowid
        else:
            position = (shard + 1, 0) if shard + 1 < len(folders) else None
        change = Change()
        change.writes[_PROGRESS] = to_row((position, copied, expired, skipped))
        self._rows.commit(change, retry=True)

    def _check_may_skip(self, error: ValueError) -> None:
        if self._eviction_policy == NO_EVICTION and not self._policy.loads_any_pickle:
            raise InvalidArgument(
                f"one of diskcache's items in {self._rows.directory} cannot be imported: {error}. "
                "A cache that never evicts must not lose it, so open the cache with "
                "allow_pickle=True; for an Index, write Index.fromcache(Cache(directory, "
                "allow_pickle=True)). To leave such items out, open it once as a Cache with "
                'eviction_policy="least-recently-stored", and then with "none" again'
            ) from error

    def _copy(self, folder: str, old: OldRow) -> None:
        rows, change = self._rows, Change()
        stored, raw = (old.key, True) if old.raw else self._disk.put(self._key(old.key))
        key, number = item_key(stored, raw), max(0, old.rowid)
        # The stamp must not be below the number, because a rank only grows (culling.py).
        stamp = max(number, int(old.store_time * 1e9))
        spelling, value = spelling_of(key, stored, raw), self._value(folder, old)
        item = Item(
            number.to_bytes(8), stamp.to_bytes(8), old.expire_time, old.tag, spelling, *value
        )
        rows.keep(item.filename)
        change.put(key, rows.get(key), item)
        if self._eviction_policy in (BY_USE, BY_FREQUENCY):
            used = old.access_time * 1e9 if self._eviction_policy == BY_USE else old.access_count
            change.writes[USES + key] = b"%d" % max(0, used)
        rows.commit(change, retry=True)

    def _key(self, data: bytes) -> Any:
        try:
            return unpickle_plain(data, is_key=True)
        except ValueError:
            if not self._policy.loads_any_pickle:
                raise
        try:
            return self._policy.decode(MODE_PICKLE, data)
        except Exception as error:  # its class may be gone
            raise ValueError(f"its key cannot be unpickled: {error}") from error

    def _value(self, folder: str, old: OldRow) -> tuple[int, int, str | None, Any]:
        """Convert an old row's value, and return it in the form of Disk.store()'s result."""
        source = None if old.filename is None else old_file(folder, old.filename)
        if old.mode == MODE_PICKLE and not self._policy.loads_any_pickle:
            try:
                with io.BytesIO(old.value) if source is None else open(source, "rb") as file:
                    return self._disk.store(unpickle_plain(file.read()), False)
            except ValueError:
                # Keep the pickle if the Disk overrides fetch(), which may load it safely (DSPy's
                # does).
                if not self._has_own_fetch:
                    raise
        if source is None:
            return 0, old.mode, None, old.value
        name, path = self._disk.filename()
        if old.is_windows_text:
            with open(source, "rb") as file:
                lines = (line.replace(b"\r\n", b"\n") for line in file)
                return self._disk._write(path, lines, "xb"), old.mode, name, old.value
        try:
            posix_env().make_dir(os.path.dirname(path))
            posix_env().link(source, path)
        except OSError:  # some file systems have no links
            with open(source, "rb") as file:
                self._disk._write(path, iter(partial(file.read, 1 << 22), b""), "xb")
        return os.path.getsize(path), old.mode, name, old.value
