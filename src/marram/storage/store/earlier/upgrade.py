"""Stores of earlier releases: read through a translation, and upgraded when first opened.

An upgrade first reads the whole store as recovery does, and changes nothing if that fails. Then it
translates every file to one of the same name in the folder `upgrade`. Once all are durable there,
it creates `upgrade/ready`, and moves them over the old files. A crash before `ready` leaves the old
store: the next opening removes the folder and begins again. A crash after it leaves the new store:
the next opening moves the files that are still in the folder.

Operations that only read a store (read_only, verify, convert, restore) do not upgrade it. They read
old files, and the files of an interrupted upgrade, through readable().

Not here: the old formats (formats_0_1.py).

Threading: runs alone, under the directory's lock.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from errno import ENOSPC
from typing import Final

from marram.errors import Corruption, LaterFormat
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.env.lock import DirectoryLock, SyncedEnd
from marram.foundation.env.wrappers import EnvWrapper
from marram.foundation.options import Options
from marram.storage.engines import choice as engines
from marram.storage.log.format import FILE_HEADER_SIZE, LOG, MANIFEST, unpack_header
from marram.storage.store import recovery
from marram.storage.store.earlier import formats_0_1

_logger = logging.getLogger("marram.recovery")

_READY: Final = "ready"
# This margin is for the file system's own metadata.
_SPARE_BYTES: Final = 1024 * 1024


def readable(
    env: Env, directory: str, note: SyncedEnd | None = None
) -> tuple[Env, SyncedEnd | None]:
    """Return an Env that shows a store's files in the current formats, and the matching SyncedEnd.

    If the files already have the current formats, `env` and `note` are returned unchanged. Raises
    OSError.
    """
    if not (_is_ready(env, directory) or _is_earlier(env, directory)):
        return env, note
    through = EarlierFiles(env, directory, note)
    return through, None if note is None else note._replace(end=0)


def upgrade(
    lock: DirectoryLock, directory: str, options: Options, note: SyncedEnd | None
) -> SyncedEnd | None:
    """Upgrade the store if an earlier release wrote it. Return None if so, and otherwise `note`.

    An upgrade takes as long as opening the store twice and copying it, and temporarily needs disk
    space for the copy. Raises Corruption, UnsupportedFormat, InvalidArgument, OSError. The store is
    then either unchanged, or the upgrade continues when the store is next opened.
    """
    env, folder = lock.env, f"{directory}/{layout.UPGRADE}"
    if not _is_ready(env, directory):
        if env.exists(folder):
            layout.remove_folder(env, folder)
        if not _is_earlier(env, directory):
            return note
        try:
            _translate(env, directory, options, note)
        except BaseException:
            # If the cleanup fails, the folder is removed when the store is next opened.
            with suppress(OSError):
                layout.remove_folder(env, folder)
            raise
        # The closing note holds an offset in the old log, so remove the note before creating
        # `ready`.
        lock.forget_note()
        layout.write_new(env, f"{folder}/{_READY}", lambda file: b"")
        env.sync_dir(folder)
    _put_in_place(env, directory)
    return None


def _is_ready(env: Env, directory: str) -> bool:
    """Whether all files are translated, though some may not have been moved yet."""
    return env.exists(f"{directory}/{layout.UPGRADE}/{_READY}")


def _is_earlier(env: Env, directory: str) -> bool:
    """Whether an earlier release wrote the log of the present generation. Raises Corruption."""
    try:
        path = layout.log_path(directory, layout.read_version(env, directory))
    except (FileNotFoundError, Corruption):
        # Leave it to recovery or verify to report the missing or damaged file.
        return False
    return env.exists(path) and _length_before(env, path) is not None


def _length_before(env: Env, path: str) -> int | None:
    """Return the previous log's length from a log's header; None if 0.1 did not write it."""
    file = env.open(path)
    try:
        # Leave it to recovery to report a format of a later release.
        with suppress(LaterFormat):
            if unpack_header(file.read(FILE_HEADER_SIZE, 0)) is not None:
                return None
        return formats_0_1.previous_end(file)
    finally:
        file.close()


def _translate(env: Env, directory: str, options: Options, note: SyncedEnd | None) -> None:
    """Write the whole store to the folder `upgrade` in the current formats, durably."""
    folder = f"{directory}/{layout.UPGRADE}"
    through, note = readable(env, directory, note)
    found = recovery.recover(
        through, directory, note, replace(options, read_only=True), engines.load
    )
    found.log.close()
    found.engine.close()
    generation, logs = found.generation, [header.number for header in found.kept]
    _, tables = engines.state_of(through, directory, generation, found.store_id)
    # Free the recovered map now, because it may take much memory.
    del found
    paths = [layout.checkpoint_path(directory, generation)]
    paths += [layout.log_path(directory, number) for number in logs]
    paths += [f"{layout.tables_path(directory)}/{name}" for name in tables or ()]
    size_bytes = sum(layout.size_of(env, path) for path in paths)
    free_bytes = env.free_bytes(directory)
    if free_bytes < size_bytes + _SPARE_BYTES:
        why = f"an upgrade needs room for a copy, {size_bytes} bytes: only {free_bytes} are free"
        raise OSError(ENOSPC, why, directory)
    _logger.warning(
        "upgrading %s from marram 0.1, which cannot open it afterwards: %d bytes",
        directory,
        size_bytes,
    )
    env.make_dir(folder)
    for path in paths:
        layout.copy_file(through, path, f"{folder}/{path.rpartition('/')[2]}")
    for name in filter(layout.is_diverged, env.list_dir(directory)):
        try:
            layout.copy_file(through, f"{directory}/{name}", f"{folder}/{name}")
        except Corruption as error:
            # The store never reads these files, so a damaged one must not stop the upgrade.
            _logger.warning("a damaged file of diverged batches is not upgraded: %s", error)
            env.remove(f"{folder}/{name}")
    env.sync_dir(folder)
    env.sync_dir(directory)


def _put_in_place(env: Env, directory: str) -> None:
    """Move the translated files over the old ones, durably."""
    folder, tables = f"{directory}/{layout.UPGRADE}", layout.tables_path(directory)
    for name in env.list_dir(folder):
        if layout.table_number(name) is not None or layout.blob_number(name) is not None:
            env.rename(f"{folder}/{name}", f"{tables}/{name}")
        elif name != _READY:
            env.rename(f"{folder}/{name}", f"{directory}/{name}")
    if env.exists(tables):
        env.sync_dir(tables)
    for number in layout.numbered(env.list_dir(directory))["logfile"]:
        path = layout.log_path(directory, number)
        try:
            is_earlier = _length_before(env, path) is not None
        except Corruption:
            is_earlier = True
        # A log that still has the old format is a stray file, which recovery did not use.
        if is_earlier:
            env.remove(path)
    env.sync_dir(directory)
    env.remove(f"{folder}/{_READY}")
    env.sync_dir(folder)
    env.remove_dir(folder)


class EarlierFiles(EnvWrapper):
    """An Env that presents files of earlier releases in the current formats, for reading."""

    def __init__(self, env: Env, directory: str, note: SyncedEnd | None = None) -> None:
        """note: how far the last clean close synced the log of the store in `directory`."""
        super().__init__(env)
        self._folder = f"{directory}/{layout.UPGRADE}" if _is_ready(env, directory) else None
        self._note = note
        self._ends: dict[str, int] = {}  # the ends of translated logs, by path

    def open(
        self, path: str, *, write: bool = False, create: bool = False, exclusive: bool = False
    ) -> File:
        """As Env.open(). Raises Corruption as well."""
        if write or create:
            return self._env.open(path, write=write, create=create, exclusive=exclusive)
        if self._folder is not None:
            moved = f"{self._folder}/{path.rpartition('/')[2]}"
            path = moved if self._env.exists(moved) else path
        file = self._env.open(path)
        try:
            return self._translated(file) or file
        except BaseException:
            file.close()
            raise

    def _translated(self, file: File) -> File | None:
        name = file.path.rpartition("/")[2]
        if layout.numbered([name])["logfile"] or layout.is_diverged(name):
            return self._log(file)
        if layout.table_number(name) is None and layout.blob_number(name) is None:
            if not layout.numbered([name])["checkpoint"]:
                return None
            if file.read(len(MANIFEST.magic), 0) == MANIFEST.magic:
                return formats_0_1.translated(file, MANIFEST)
        return formats_0_1.resealed(file)

    def _log(self, file: File) -> File | None:
        """Translate a log. The next log and the closing note say how far it was synced."""
        before = formats_0_1.previous_end(file)
        directory, _, name = file.path.rpartition("/")
        numbers = layout.numbered([name])["logfile"]
        if before is None or not numbers:
            return formats_0_1.translated(file, LOG)
        number, promised = numbers[0], 0
        if self._note is not None and self._note.log_number == number:
            promised = self._note.end
        following = layout.log_path(directory, number + 1)
        if self._env.exists(following):
            promised = max(promised, _length_before(self._env, following) or 0)
        if before:
            before = self._end(layout.log_path(directory, number - 1), before)
        return formats_0_1.translated(file, LOG, promised, before)

    def _end(self, path: str, end: int) -> int:
        """Return where a log ends after translation. `end` is where it ends in the old format."""
        if path not in self._ends:
            self._ends[path] = end
            # A missing or damaged log is reported later, when that log itself is read.
            with suppress(FileNotFoundError, Corruption):
                file = self._env.open(path)
                try:
                    log = formats_0_1.translated(file, LOG, end)
                    self._ends[path] = end if log is None else log.end()
                finally:
                    file.close()
        return self._ends[path]
