"""Periodic backups to a folder: each run adds the store's new writes to an archive in that folder.

An archive has one writer's history, and refuses any other (uploader.py). A folder must go on taking
backups. So a store that all archives refuse begins the next one: `archive-2`, and so on. That is
another store, one that was put back or restored, or one whose newest segment is damaged.

* A run changes and prunes only the archive that it adds to.
* A run records the number of its last segment, so the loss of the newest objects is noticed.
* A follower or a replica may share its leader's folder. While it lags, its runs change nothing.
* A server whose successor has taken over the archive fails its runs (rule successor-wins).
* The store records each run (store/backup_places.py). So it keeps the log for the next run, and
  refuses a folder that was on another disk, and is now on the store's own.

Not here: the folder's names (tools/folder.py), restoring (choice.py), and when a server makes a run
(server/node/maintenance/backups.py).
Threading: one run at a time for each store, concurrently with the store's writers.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from marram.errors import Corruption, InvalidArgument, UnsupportedFormat
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.paths import is_on_disk_of
from marram.storage.bucket.archive import COPIES, Archive, segment_name
from marram.storage.bucket.bucket import Bucket
from marram.storage.bucket.objects import PROBE, DirectoryObjects
from marram.storage.bucket.plan import HOLDER
from marram.storage.bucket.segment import End
from marram.storage.bucket.upkeep import Upkeep, recorded_retentions
from marram.storage.bucket.uploader import Replaced, is_behind, upload_once, writer_epoch
from marram.storage.store.backup_places import Place, check_mounted, record_place
from marram.storage.store.directory import make_directory
from marram.storage.store.store import Store
from marram.storage.tools.folder import archives_in, names_in, next_archive
from marram.storage.tools.order import history_of

_logger = logging.getLogger("marram.backup")

_END: Final = "end"
# Releases up to 0.10 have recorded a folder's retention in the name of such a file.
_EARLIER_RETENTION: Final = re.compile(r"\.keep-[0-9a-f]+-(\d+)", re.ASCII)


def archive_in(env: Env, path: str) -> Archive:
    """Return the archive at a path that archives_in() has given."""
    return Archive(Bucket(env, DirectoryObjects(env, path)), is_in_folder=True)


def check_end(archive: Archive) -> None:
    """Raise Corruption if an archive has lost what its last run wrote, as in an unfinished `cp`."""
    # Read the record first, because a run may add to the archive meanwhile.
    recorded = max(_recorded_ends(archive), default=0)
    if recorded and not archive.copies():
        raise Corruption("the lists of the copies are missing", archive.bucket.path_of(COPIES))
    if recorded and not archive.listing(recorded).last:
        way = ""
        if (end := archive.end()) is not None:
            way = f". `--to {Position(end.epoch, end.mark.sequence)}` restores an earlier state"
        path = archive.bucket.path_of(segment_name(recorded))
        raise Corruption(f"the newest segment is missing{way}", path)


def _recorded_ends(archive: Archive) -> set[int]:
    return {int(name) for name in archive.bucket.objects.sizes(_END) if name.isdecimal()}


def _record_end(archive: Archive, end: End) -> None:
    """Record the newest segment's number. A crash leaves the earlier record too."""
    archive.bucket.ensure(f"{_END}/{end.number}", b"")
    others = _recorded_ends(archive) - {end.number}
    archive.bucket.objects.delete([f"{_END}/{number}" for number in others])


def _check_not_succeeded(store: Store, archive: Archive, end: End) -> None:
    """Raise Replaced if the store's successor writes the archive (rule successor-wins)."""
    epoch = writer_epoch(store, store.committed)
    is_same = history_of(end.store_id, end.epoch) == history_of(store.store_id, epoch)
    if is_same and end.epoch > epoch:
        raise Replaced(
            f"another server was promoted in place of this one, and has taken over {archive.url}. "
            "If this server stays the primary, move that archive out of the folder"
        )


class FolderBackup:
    """The periodic backups of one open store in one folder.

    `end` is the newest segment of the store's archive, as far as a run has seen it restorable.
    """

    def __init__(
        self,
        store: Store,
        root: str,
        keep_s: int | None = None,
        report: Callable[[str], None] = _logger.info,
    ) -> None:
        """keep_s: None for the recorded retention. report: gets a line for each deleted backup."""
        self.end: End | None = None
        self.is_on_other_disk = False
        self._store = store
        self._env = store.env
        self._root = root
        self._keep_s = keep_s
        self._report = report

    def run(self, *, verifies: bool = False) -> End:
        """Back up all that is committed, and delete outdated backups; return the archive's end.

        verifies: read every byte of the newest backup, and make a new copy if it is damaged.
        Raises what upload_once() raises. Earlier backups remain restorable.
        """
        env, store, root = self._env, self._store, self._root
        if env.exists(f"{root}/{layout.VERSION}"):
            raise InvalidArgument(f"{root} is a backup itself: name another directory")
        if env.exists(f"{root}/{PROBE}"):
            raise InvalidArgument(f"{root} has the backups of a URL: name another directory")
        self.check_disk()
        self.end = end = self._add(verifies)
        store.history.hold(HOLDER, end.mark.sequence)
        place = Place(end.mark.sequence, self.is_on_other_disk)
        record_place(env, store.directory, store.history, root, place)
        return end

    def check_disk(self) -> None:
        """Raise OSError if the folder was on another disk at the last run, and is on the store's.

        Its disk is then not mounted, and a backup would create the folder again.
        """
        directory, root = self._store.directory, self._root
        self.is_on_other_disk = not is_on_disk_of(root, directory)
        check_mounted(self._env, directory, root, is_on_other_disk=self.is_on_other_disk)

    def _add(self, verifies: bool) -> End:
        """Add to the first archive that takes the store, or else to a new one."""
        # Choose the new name first, so that servers which begin together choose the same one.
        new_path = next_archive(self._env, self._root)
        store, (found, refusals) = self._store, self._archives()
        for archive, end in found:
            if self.end is None and end is not None and end.store_id == store.store_id:
                self._note_earlier_run(archive, end)
            try:
                return self._upload(archive, verifies)
            except Replaced as error:
                if (end := archive.end()) is not None:
                    if is_behind(store, end):
                        return end
                    _check_not_succeeded(store, archive, end)
                refusals.append(str(error))
        archive = archive_in(self._env, new_path)
        if refusals:
            _logger.warning(
                "this store's backups go to %s from now on, because %s. No run deletes the backups "
                "in the folder's other archives: remove those once you no longer need them",
                archive.url,
                refusals[0].partition(": name another")[0],
            )
        make_directory(self._env, archive.url)
        try:
            return self._upload(archive, verifies)
        except Replaced:
            # Another server has begun that archive meanwhile.
            return self._add(verifies)

    def _archives(self) -> tuple[list[tuple[Archive, End | None]], list[str]]:
        """Return the archives with their ends, the likeliest first, and why others are left out."""
        found, refusals, epoch = list[tuple[Archive, End | None]](), [], self._store.epoch
        for path in reversed(archives_in(self._env, self._root)):
            archive = archive_in(self._env, path)
            try:
                found.append((archive, archive.end()))
            except (Corruption, UnsupportedFormat) as error:
                refusals.append(str(error))

        # A store could take over any archive of an earlier epoch. Its own has the highest of those.
        def rank(end: End | None) -> int:
            return 0 if end is None else -end.epoch if end.epoch <= epoch else end.epoch

        return sorted(found, key=lambda each: rank(each[1])), refusals

    def _note_earlier_run(self, archive: Archive, end: End) -> None:
        """Show the backup that is on disk while the first run lasts, or if that run fails."""
        if any(copy.segment >= end.series for copy in archive.copies()):
            self.end = end

    def _upload(self, archive: Archive, verifies: bool) -> End:
        if not (self._keep_s or recorded_retentions(archive)):
            # A full disk must not keep the upload from pruning.
            with suppress(OSError):
                Upkeep(archive, self._inherited_s()).record_retention()
        upload_once(self._store, archive, self._keep_s, report=self._report, verifies=verifies)
        end = archive.end()
        assert end is not None
        _record_end(archive, end)
        return end

    def _inherited_s(self) -> int:
        """Return the longest retention that the folder records; 0 if there is none."""
        env, root = self._env, self._root
        matches = filter(None, map(_EARLIER_RETENTION.fullmatch, names_in(env, root)))
        found = {int(match[1]) for match in matches}
        for path in archives_in(env, root):
            found |= recorded_retentions(archive_in(env, path))
        return max(found, default=0)
