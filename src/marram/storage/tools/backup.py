"""Backup: a consistent copy of a store while it is written, and adding what was written since.

Owns both; not the formats, nor the way back (restore.py), nor which backups there are (series.py).
A backup is a store itself: it can be opened, verified and copied with ordinary tools. It has the
store's id, and of its files hard links where they never change and the file system has links: an
lsm store is backed up in the time of a flush.

What was written since goes to the end of the backup's own log, as a replica would have it. So a
backup that is added to holds every state since it was begun.

B1  a backup holds the state at one committed position, and at all later ones that were added.
B2  the target becomes a store in its last step only: an interrupted backup is not one.
B3  nothing that exists is overwritten. What extend() adds comes behind a log that is synced: cut
    short anywhere, it leaves what was there before.
B4  both directories are had alone meanwhile; of the one that is read nothing is changed.
B5  the log of a backup ends with a mark, whose time says up to when it has all that was
    acknowledged.
B6  a backup leaves room on its disk: that may be the store's, too.

Threading: beside writers; one backup at a time has a target.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from errno import ENOSPC
from typing import TYPE_CHECKING, NamedTuple

from marram.errors import Error, LogGone
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.env.lock import DirectoryLock
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress
from marram.storage.log.format import LOG, LogHeader
from marram.storage.log.reader import FrameReader, mark_before
from marram.storage.log.writer import GROW_MAX, LogWriter
from marram.storage.store.clock import write_ahead
from marram.storage.store.directory import new_directory
from marram.storage.store.recovery import log_headers, start_first_log, write_first_generation
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.storage.engines.lsm.manifest import Listing

_LEFT_BYTES = 4 * GROW_MAX  # on the disk, by a backup (B6): a store may begin two logs


_Stamp = tuple[int, int]
"""What tells a table or blob from all others: its number, and what TableMeta.stamp is."""


class End(NamedTuple):
    """Where a log ends, bytes, with which batch, what the history comes to there, and when."""

    offset: int
    sequence: int
    chain: int
    time_ms: int


def backup(
    store: Store, target: str, progress: Progress | None = None, previous: str | None = None
) -> Position:
    """Write the state of `store` as of now into the new or empty directory `target`.

    previous: an earlier backup, whose tables are linked where they are the same: so one on another
    disk takes the room of what is new. Returns the position it holds. Raises InvalidArgument: the
    target is not empty; Locked; OSError, also where the disk would be nearly full (B6);
    StoreFull, StoreFailed: the flush it begins with could not be done.
    """
    store.check_open()
    with new_directory(store.env, target) as env:
        write_ahead(env, target, store.clock.ahead_ms)
        if store.engine.name == engines.LSM:
            return _link_tables(env, store, target, progress, previous)
        return _write_rows(env, store, target, progress)


def extend(store: Store, target: str) -> Position:
    """Add to the backup in `target` what was written to `store` since.

    Returns the position it holds then. Raises LogGone: the log at hand does not go back there, or
    the backup is of another history; Locked, Corruption, OSError: the backup is as it was.
    """
    with _had_alone(store.env, target) as env:
        number, header = _last_log(env, target)
        file = env.open(layout.log_path(target, number), write=True)
        try:
            end = end_of_log(file, header)
            mark = store.history.mark(end.sequence)
            if header.store_id != store.store_id or mark is None or mark.chain != end.chain:
                raise LogGone(f"the log at hand does not go on from the backup in {target}")
            write_ahead(env, target, store.clock.ahead_ms)
            time_ms = store.now_ms()  # before: all that is acknowledged by then is in (B5)
            newest = store.history.newest()
            store.wait(newest.sequence)
            if file.size() > end.offset:  # a crash cut one short
                file.truncate(end.offset)
            log = LogWriter(file, header, end.offset, end.offset, mark.epoch, end.chain)
            log.check_growth = lambda size, _: check_room(env, target, size)
            try:
                store.history.copy(end.sequence, newest.sequence, log)
                log.sync()
                log.mark(newest.sequence, store.epoch, time_ms)
                log.trim()
            except BaseException:
                with contextlib.suppress(OSError):  # else the next one cuts it
                    file.truncate(end.offset)
                raise
        finally:
            file.close()
    return store.position_at(newest.sequence)


def end_of_log(file: File, header: LogHeader) -> End:
    """Where a log ends that nobody writes to. Raises Corruption, OSError.

    Only its last frame is read where that is a mark (B5), as in each that was closed.
    """
    size = file.size()
    mark = mark_before(file, header, size)
    if mark is not None:
        return End(size, mark.first_sequence - 1, mark.payload_checksum, mark.time_ms)
    reader = FrameReader(file, LOG, header)
    sequence, time_ms = header.base_sequence, header.time_ms
    for frame, _ in reader.frames():
        sequence, time_ms = frame.first_sequence + frame.batch_count - 1, frame.time_ms
    return End(reader.end, sequence, reader.chain, time_ms)


def check_room(env: Env, directory: str, size_bytes: int) -> None:
    """Have so many bytes not be the last of a disk (B6). Raises OSError."""
    free_bytes = env.free_bytes(directory)
    if free_bytes < size_bytes + _LEFT_BYTES:
        needs = f"{size_bytes} bytes, and leaves {_LEFT_BYTES} free"
        raise OSError(ENOSPC, f"a backup needs {needs}: there are {free_bytes}", directory)


@contextlib.contextmanager
def _had_alone(env: Env, directory: str) -> Iterator[Env]:
    lock = DirectoryLock.acquire(env, directory, write=False)
    try:
        yield lock.env
    finally:
        lock.release()


def _last_log(env: Env, directory: str) -> tuple[int, LogHeader]:
    """The log that a store which nobody has open goes on with. Raises Corruption, OSError."""
    generation = layout.read_version(env, directory)
    numbers = layout.numbered(env.list_dir(directory))["logfile"]
    headers, _ = log_headers(env, directory, [n for n in numbers if n >= generation])
    return headers[-1].number, headers[-1]


def _write_rows(env: Env, store: Store, target: str, progress: Progress | None) -> Position:
    """Write what the store holds to the first generation of another one."""
    check_room(env, target, store.engine.generation_bytes())
    now_ms = store.now_ms()
    snapshot, mark = store.marked_snapshot()
    try:
        store.wait(snapshot.position)
        origin = Origin(store.store_id, mark.epoch, mark.sequence, now_ms, mark.chain)
        # Expired rows, too (0): what is added later may take a deadline away.
        slices = store.rows(snapshot, 0, progress)
        options = replace(store.options, engine=store.engine.name)
        write_first_generation(env, target, options, origin, slices, store.epoch, store.now_ms())
    finally:
        store.release(snapshot)
    return store.position_at(origin.sequence)


def _link_tables(
    env: Env, store: Store, target: str, progress: Progress | None, previous: str | None
) -> Position:
    """Flush, and link the tables there are then: they never change."""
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
        del listing  # it keeps the files
    store.wait(origin.sequence)
    start_first_log(env, target, origin, store.epoch, store.now_ms())
    return store.position_at(origin.sequence)


def _tables_in(env: Env, directory: str, store_id: bytes) -> frozenset[_Stamp]:
    """The tables and blobs of an earlier backup; none where it cannot be read."""
    from marram.storage.engines.lsm import verify as tree

    try:
        _, tables, blobs = tree.listed(env, directory, 0, store_id)
    except (Error, OSError):  # then they are copied; what is wrong with it, verify tells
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
    """Link or copy the tables and blobs of a listing, and write it down.

    sources: directories that may have them, with what each has; None: all.
    """
    from marram.storage.engines.lsm.manifest import write_manifest

    version = listing.version
    done, total = 0, version.size_bytes + version.blob_bytes
    files = [
        (f"{table.number}.sst", table.size_bytes, (table.number, table.stamp))
        for level in version.levels
        for table in level.tables
    ]
    files += [
        (f"{ref.number}.blob", ref.size_bytes, (ref.number, ref.stamp))
        for ref in version.blobs.values()
    ]
    for name, size_bytes, stamp in files:
        path = f"{layout.tables_path(target)}/{name}"
        places = [directory for directory, has in sources if has is None or stamp in has]
        if not any(_link(env, f"{layout.tables_path(place)}/{name}", path) for place in places):
            check_room(env, target, size_bytes)
            layout.copy_file(env, f"{layout.tables_path(places[0])}/{name}", path)
        done += size_bytes
        if progress is not None:
            progress(done, total)
    env.sync_dir(layout.tables_path(target))
    write_manifest(env, target, 0, listing).close()


def _link(env: Env, source: str, path: str) -> bool:
    """Whether it could be linked: not to another file system, nor on one without links."""
    try:
        env.link(source, path)
    except OSError:
        return False
    return True


def make_folder(env: Env, path: str, parent: str) -> None:
    """Make a directory, durable with its name. Raises OSError."""
    env.make_dir(path)
    env.sync_dir(parent)
