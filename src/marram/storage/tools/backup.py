"""Online backup: a consistent copy of an open store.

A backup is itself a store, with the same store id. It can be opened, verified, and copied with
ordinary tools. backup() writes the state at one committed position. An lsm store's tables are
copied and checked, so the backup shares no file with the store.

* The target becomes a store only in the last step, so an interrupted backup is not taken for one.
* Both directories are locked meanwhile, and a backup that is only read is not changed.
* A backup's log ends with a sync point. Every write that was acknowledged before the sync point's
  time is in the backup (rule backups-vouch). That end is then recorded beside the log
  (store/backup_end.py).
* A backup never fills its disk, because the store may be on the same one (check_room()).

Not here: the file formats, restoring (restore.py), and periodic backups (bucket/folder.py).
Threading: runs concurrently with writers; one backup at a time for each target.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from errno import ENOSPC
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from marram.errors import InvalidArgument, OutcomeUnknown
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress
from marram.storage.engines.sstable.table import Table
from marram.storage.log.writer import GROW_MAX
from marram.storage.store.backup_end import reach_of, write_record
from marram.storage.store.clock import write_ahead
from marram.storage.store.compression import write_compression
from marram.storage.store.creation import start_first_log, write_first_generation
from marram.storage.store.directory import new_directory
from marram.storage.store.history import Mark
from marram.storage.store.store import Store
from marram.storage.tools.order import frame_after

if TYPE_CHECKING:
    from marram.storage.engines.lsm.versions.version import Version

# A backup leaves this much disk space free, so that a store can still start two logs.
_RESERVE_BYTES = 4 * GROW_MAX


_Stamp = tuple[int, int]
"""Identifies a table or blob: its number, and its stamp (TableMeta.stamp)."""


class TableFile(NamedTuple):
    """A table or a blob of an lsm tree. check: reads all of it, and raises Corruption."""

    name: str
    size_bytes: int
    stamp: _Stamp
    check: Callable[[File], object]


def check_has_all_data(store: Store) -> None:
    """Raise InvalidArgument if the store is a Cache's, whose large values are files beside it.

    docs/formats/diskcache.md has the directory's name, and the row that every cache has.
    """
    cache, _, name = store.directory.rpartition("/")
    if name == "marram.store":
        with store.lock:
            is_cache = store.engine.spaces[0].get(b"#format") is not None
        if is_cache:
            raise InvalidArgument(
                f"{store.directory} belongs to a Cache, whose large values are separate files that "
                f"a backup would lack: close the cache in all processes, and copy {cache} whole"
            )


def backup(store: Store, target: str, progress: Progress | None = None) -> Position:
    """Copy the current state of `store` into the new or empty directory `target`.

    Returns the position of the backup. Raises InvalidArgument if the target is not empty; Locked;
    OSError, also if the disk would be nearly full; StoreFull or StoreFailed if the flush fails;
    Corruption if a table is damaged; OutcomeUnknown if the state is not committed; Closed; Moved.
    After an error the target is as it was.
    """
    store.check_open()
    check_has_all_data(store)
    # Check for a step of the wall clock here, because only a server has a timer for that.
    store.clock.look()
    with store.until_closed(), new_directory(store.env, target) as env:
        write_ahead(env, target, store.clock.ahead_ms)
        write_compression(env, target, store.options.compression)
        # Copying tables needs a flush. That would end the rest of an opened backup, and a read-only
        # store cannot flush. So copy their rows instead.
        may_flush = not (store.checkpointer.is_resting() or store.options.read_only)
        if store.engine.name == engines.LSM and may_flush:
            position = _write_tables(env, store, target, progress)
        else:
            position = _write_rows(env, store, target, progress)
        write_record(env, target, reach_of(env, target).record)
        return position


def _claim(store: Store, covered_ms: int, sequence: int) -> int:
    """Return the time that a backup up to the committed batch `sequence` claims.

    A leader's last confirmed heartbeat may be older than that batch, which a majority has confirmed
    too. A backup that began at the heartbeat would have writes from after its own start.
    """
    frame = None if store.confirmed_ms is None else frame_after(store, sequence - 1)
    return covered_ms if frame is None else max(covered_ms, frame.time_ms)


def check_room(env: Env, directory: str, size_bytes: int) -> None:
    """Raise OSError if writing `size_bytes` would leave the disk nearly full."""
    free_bytes = env.free_bytes(directory)
    if free_bytes < size_bytes + _RESERVE_BYTES:
        needs = f"{size_bytes} bytes, and must leave {_RESERVE_BYTES} free"
        raise OSError(ENOSPC, f"a backup needs {needs}: only {free_bytes} are free", directory)


def _await_commit(store: Store, state: Mark | Origin) -> None:
    """Wait until the state to copy is committed. Raises OutcomeUnknown if it was replaced."""
    store.wait(state.sequence)
    # On a replica, the wait also ends if a full copy replaces the history. So check that the log
    # still has this state.
    if store.clock.is_led:
        mark = store.history.mark(state.sequence)
        if mark is None or mark.chain != state.chain:
            raise OutcomeUnknown("the store has taken over another server's history: back up again")


def _write_rows(env: Env, store: Store, target: str, progress: Progress | None) -> Position:
    """Write a snapshot of the store's rows as the first generation of `target`."""
    check_room(env, target, store.engine.sizes().checkpoint_bytes)
    time_ms = store.covered_ms()
    snapshot, mark = store.marked_snapshot()
    try:
        _await_commit(store, mark)
        time_ms = _claim(store, time_ms, mark.sequence)
        origin = Origin(store.store_id, mark.epoch, mark.sequence, time_ms, mark.chain)
        # Time 0 includes expired rows: a batch that is appended later may remove a deadline.
        slices = store.rows(snapshot, 0, progress)
        options = replace(store.options, engine=store.engine.name)
        write_first_generation(env, target, options, origin, slices, store.epoch, time_ms)
    finally:
        store.release(snapshot)
    return store.position_at(origin.sequence)


def _write_tables(env: Env, store: Store, target: str, progress: Progress | None) -> Position:
    """Flush an lsm store, then put its tables and its manifest into `target`."""
    from marram.storage.engines.lsm.engine import LsmEngine
    from marram.storage.engines.lsm.versions.manifest import write_manifest

    engine, folder = store.engine, layout.tables_path(target)
    assert isinstance(engine, LsmEngine)
    store.checkpoint()
    with engine.listing() as listing:
        _await_commit(store, listing.origin)
        covered_ms = _claim(store, store.covered_ms(), listing.origin.sequence)
        _copy_tables(env, store, target, listing.version, progress)
        env.sync_dir(folder)
        write_manifest(env, target, 0, listing).close()
        origin = listing.origin
        # A remaining reference to the listing would keep the store from removing its tables.
        del listing
    # The backup's time must not be after the flush, because the backup lacks the writes that
    # arrived while its tables were copied.
    start_first_log(env, target, origin, store.epoch, min(origin.time_ms, covered_ms))
    return store.position_at(origin.sequence)


def _copy_tables(
    env: Env, store: Store, target: str, version: Version, progress: Progress | None
) -> None:
    """Check the tables and blobs of a version, and copy them. Raises Corruption, OSError."""
    folder, files = layout.tables_path(target), list(table_files(version, store.store_id))
    make_folder(env, folder, target)
    # Check the free space first, so that a copy which cannot fit does not fill the disk.
    check_room(env, target, sum(each.size_bytes for each in files))
    done, total = 0, version.size_bytes + version.blob_bytes
    for name, size_bytes, _, check in files:
        store.check_open()
        source = f"{layout.tables_path(store.directory)}/{name}"
        with contextlib.closing(env.open(source)) as file:
            check(file)
        check_room(env, target, size_bytes)
        layout.copy_file(env, source, f"{folder}/{name}")
        done += size_bytes
        if progress is not None:
            progress(done, total)


def _check_table(file: File, number: int, store_id: bytes) -> None:
    """Check the checksums of all blocks. Checking each row, as verify does, takes far longer."""
    for _ in Table.open(file, number, store_id).stretches():
        pass


def table_files(version: Version, store_id: bytes) -> Iterator[TableFile]:
    """Yield the tables and blobs of an lsm tree."""
    from marram.storage.engines.lsm.verify import check_blob

    for meta in (table for level in version.levels for table in level.tables):
        check = partial(_check_table, number=meta.number, store_id=store_id)
        yield TableFile(f"{meta.number}.sst", meta.size_bytes, (meta.number, meta.stamp), check)
    for ref in version.blobs.values():
        check = partial(check_blob, ref=ref, store_id=store_id)
        yield TableFile(f"{ref.number}.blob", ref.size_bytes, (ref.number, ref.stamp), check)


def make_folder(env: Env, path: str, parent: str) -> None:
    """Create a directory, and sync its parent so that it survives a crash. Raises OSError."""
    env.make_dir(path)
    env.sync_dir(parent)
