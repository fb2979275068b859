"""Online backup: a consistent copy of an open store, which can be extended incrementally.

A backup is itself a store, with the same store id. It can be opened, verified, and copied with
ordinary tools. backup() writes the state at one committed position. Files that never change are
hard-linked where the file system allows it, so backing up an lsm store takes as long as a flush.

extend() appends the batches written since then to the backup's own log, as a replica would. An
extended backup can therefore be restored to any position since it was started.

* The target becomes a store only in the last step, so an interrupted backup is not taken for one.
* Nothing is overwritten. extend() appends to a synced log, so an interruption at any point leaves
  the earlier contents intact.
* Both directories are locked meanwhile, and a backup that is only read is not changed.
* A backup's log ends with a mark. Every write that was acknowledged before the mark's time is in
  the backup.
* A backup never fills its disk, because the store may be on the same one (check_room()).

Not here: the file formats, restoring (restore.py), and directories of backups (series.py).
Threading: runs concurrently with writers; one backup at a time for each target.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from errno import ENOSPC
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from marram.errors import Error, LogGone
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress
from marram.storage.log.format import LOG, LogHeader
from marram.storage.log.reader import FrameReader, mark_before
from marram.storage.log.writer import GROW_MAX, LogWriter
from marram.storage.store.clock import write_ahead
from marram.storage.store.compression import write_compression
from marram.storage.store.creation import start_first_log, write_first_generation
from marram.storage.store.directory import new_directory
from marram.storage.store.recovery import log_headers
from marram.storage.store.store import Store
from marram.storage.tools.waiting import lock_backup

if TYPE_CHECKING:
    from marram.storage.engines.lsm.versions.manifest import Listing
    from marram.storage.engines.lsm.versions.version import Version

_RESERVE_BYTES = 4 * GROW_MAX  # disk space that a backup leaves free: a store may start two logs


_Stamp = tuple[int, int]
"""Identifies a table or blob: its number, and its stamp (TableMeta.stamp)."""


class LogEnd(NamedTuple):
    """The end of a log: its byte offset, the last batch, the chain checksum there, and the time."""

    offset: int
    sequence: int
    chain: int
    time_ms: int


def backup(
    store: Store, target: str, progress: Progress | None = None, previous: str | None = None
) -> Position:
    """Copy the current state of `store` into the new or empty directory `target`.

    previous: an earlier backup. Tables that it already has are linked from there, so a backup on
        another disk needs space only for new tables.

    Returns the position of the backup. Raises InvalidArgument if the target is not empty; Locked;
    OSError, also if the disk would be nearly full; StoreFull or StoreFailed if the flush fails;
    Closed; Moved. After an error the target is as it was.
    """
    store.check_open()
    with store.until_closed(), new_directory(store.env, target) as env:
        write_ahead(env, target, store.clock.ahead_ms)
        write_compression(env, target, store.options.compression)
        if store.engine.name == engines.LSM:
            return _link_tables(env, store, target, progress, previous)
        return _write_rows(env, store, target, progress)


def extend(store: Store, target: str) -> Position:
    """Append to the backup in `target` what has been written to `store` since its end.

    Returns the backup's new position. Raises LogGone if the store's log no longer reaches back that
    far, or the backup is of another history. After Locked, Corruption or OSError the backup is
    unchanged.
    """
    with _locked(store, target) as env:
        number, header = _last_log(env, target)
        file = env.open(layout.log_path(target, number), write=True)
        try:
            end = end_of_log(file, header)
            mark = store.history.mark(end.sequence)
            if header.store_id != store.store_id or mark is None or mark.chain != end.chain:
                raise LogGone(f"the store's log does not continue the backup in {target}")
            write_ahead(env, target, store.clock.ahead_ms)
            time_ms = store.now_ms()  # read first, so the copy has all that is acknowledged by then
            newest = store.history.newest()
            store.wait(newest.sequence)
            if file.size() > end.offset:  # the torn tail of an extension that crashed
                file.truncate(end.offset)
            log = LogWriter(file, header, end.offset, end.offset, mark.epoch, end.chain)
            try:
                store.history.copy(
                    end.sequence, newest.sequence, log, partial(check_room, env, target)
                )
                log.sync()
                log.mark(newest.sequence, store.epoch, time_ms)
                log.trim()
            except BaseException:
                with contextlib.suppress(OSError):  # then the next extension truncates it
                    file.truncate(end.offset)
                raise
        finally:
            file.close()
    return store.position_at(newest.sequence)


def end_of_log(file: File, header: LogHeader) -> LogEnd:
    """Find the end of a log that is not being written. Raises Corruption, OSError.

    If the log ends with a mark, as every backup's and every closed log does, only that is read.
    """
    size = file.size()
    mark = mark_before(file, header, size)
    if mark is not None:
        return LogEnd(size, mark.first_sequence - 1, mark.payload_checksum, mark.time_ms)
    reader = FrameReader(file, LOG, header)
    sequence, time_ms = header.base_sequence, header.time_ms
    for frame, _ in reader.frames():
        sequence, time_ms = frame.first_sequence + frame.batch_count - 1, frame.time_ms
    return LogEnd(reader.end, sequence, reader.chain, time_ms)


def check_room(env: Env, directory: str, size_bytes: int) -> None:
    """Raise OSError if writing `size_bytes` would leave the disk nearly full."""
    free_bytes = env.free_bytes(directory)
    if free_bytes < size_bytes + _RESERVE_BYTES:
        needs = f"{size_bytes} bytes, and leaves {_RESERVE_BYTES} free"
        raise OSError(ENOSPC, f"a backup needs {needs}: there are {free_bytes}", directory)


@contextlib.contextmanager
def _locked(store: Store, directory: str) -> Iterator[Env]:
    lock = lock_backup(store.env, directory, store.check_open)
    try:
        yield lock.env
    finally:
        lock.release()


def _last_log(env: Env, directory: str) -> tuple[int, LogHeader]:
    """Return the number and header of a closed store's newest log. Raises Corruption, OSError."""
    generation = layout.read_version(env, directory)
    numbers = layout.numbered(env.list_dir(directory))["logfile"]
    headers, _ = log_headers(env, directory, [n for n in numbers if n >= generation])
    return headers[-1].number, headers[-1]


def _write_rows(env: Env, store: Store, target: str, progress: Progress | None) -> Position:
    """Write a snapshot of the store's rows as the first generation of `target`."""
    check_room(env, target, store.engine.sizes().checkpoint_bytes)
    now_ms = store.now_ms()
    snapshot, mark = store.marked_snapshot()
    try:
        store.wait(snapshot.position)
        origin = Origin(store.store_id, mark.epoch, mark.sequence, now_ms, mark.chain)
        # Time 0 includes expired rows: a batch that is appended later may remove a deadline.
        slices = store.rows(snapshot, 0, progress)
        options = replace(store.options, engine=store.engine.name)
        write_first_generation(env, target, options, origin, slices, store.epoch, store.now_ms())
    finally:
        store.release(snapshot)
    return store.position_at(origin.sequence)


def _link_tables(
    env: Env, store: Store, target: str, progress: Progress | None, previous: str | None
) -> Position:
    """Flush an lsm store, then link its tables into `target`. Tables never change."""
    from marram.storage.engines.lsm.engine import LsmEngine

    engine = store.engine
    assert isinstance(engine, LsmEngine)
    make_folder(env, layout.tables_path(target), target)
    sources: list[tuple[str, frozenset[_Stamp] | None]] = [(store.directory, None)]
    if previous is not None:
        sources.append((previous, _tables_in(env, previous, store.store_id)))
    store.checkpoint()
    with engine.listing() as listing:
        _link_listed(env, sources, target, listing, progress)
        origin = listing.origin
        del listing  # a reference to it would keep the files from being removed
    store.wait(origin.sequence)
    start_first_log(env, target, origin, store.epoch, store.now_ms())
    return store.position_at(origin.sequence)


def _tables_in(env: Env, directory: str, store_id: bytes) -> frozenset[_Stamp]:
    """Return the tables and blobs of an earlier backup; none if it cannot be read."""
    from marram.storage.engines.lsm import verify as tree

    try:
        _, tables, blobs = tree.listed(env, directory, 0, store_id)
    except (Error, OSError):  # then all are copied; reporting the damage is left to verify
        return frozenset()
    found = [(table.number, table.stamp) for table in tables]
    return frozenset([*found, *((blob.number, blob.stamp) for blob in blobs)])


def _link_listed(
    env: Env,
    sources: list[tuple[str, frozenset[_Stamp] | None]],
    target: str,
    listing: Listing,
    progress: Progress | None,
) -> None:
    """Link or copy the tables and blobs of a listing into `target`, then write its manifest.

    sources: the directories to link from, each with the files that it has; None if it has all.
    """
    from marram.storage.engines.lsm.versions.manifest import write_manifest

    version = listing.version
    done, total = 0, version.size_bytes + version.blob_bytes
    for name, size_bytes, stamp in table_files(version):
        path = f"{layout.tables_path(target)}/{name}"
        candidates = [directory for directory, has in sources if has is None or stamp in has]
        if not any(_link(env, f"{layout.tables_path(each)}/{name}", path) for each in candidates):
            check_room(env, target, size_bytes)
            layout.copy_file(env, f"{layout.tables_path(candidates[0])}/{name}", path)
        done += size_bytes
        if progress is not None:
            progress(done, total)
    env.sync_dir(layout.tables_path(target))
    write_manifest(env, target, 0, listing).close()


def table_files(version: Version) -> list[tuple[str, int, _Stamp]]:
    """Return the name, the size and the stamp of each table and blob of an lsm tree."""
    tables = [table for level in version.levels for table in level.tables]
    files = [(f"{each.number}.sst", each.size_bytes, (each.number, each.stamp)) for each in tables]
    blobs = version.blobs.values()
    return files + [
        (f"{ref.number}.blob", ref.size_bytes, (ref.number, ref.stamp)) for ref in blobs
    ]


def _link(env: Env, source: str, path: str) -> bool:
    """Try to hard-link a file. That fails across file systems, and on those without links."""
    try:
        env.link(source, path)
    except OSError:
        return False
    return True


def make_folder(env: Env, path: str, parent: str) -> None:
    """Create a directory, and sync its parent so that it survives a crash. Raises OSError."""
    env.make_dir(path)
    env.sync_dir(parent)
