"""Convert a closed store to another engine or compression, by writing a copy of it.

The source is only read: its torn tail is not truncated, and no file is removed. The copy has what
opening the source would recover: the same keys, values, deadlines, types and keyspaces, at the same
position and time. The target becomes a store only in the last step, and nothing is overwritten.

Unlike a backup, the copy gets a new store id. A backup replaces a store that was lost, but here the
source still works. Both may be written from now on, and would then have different batches at the
same positions; with the same id, one could be mistaken for a replica of the other. The price is
that a replica cannot switch to the copy by its position, and has to start from a full copy.
Positions continue from the source's, so those that programs have saved still compare correctly.
Expired rows are copied too: a watch that resumes in the copy has yet to get their deletion.

Not here: the engines' file formats.
Threading: one thread, which holds the source's lock.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import NamedTuple

from marram.errors import InvalidArgument, NotAStore
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.position import Position
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock, SyncedEnd
from marram.foundation.options import AUTO, Options
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress, rows_of
from marram.storage.engines.engine import Engine
from marram.storage.engines.sstable.block import Row
from marram.storage.store import recovery
from marram.storage.store.clock import StoreClock, read_ahead, write_ahead
from marram.storage.store.compression import with_compression
from marram.storage.store.creation import write_first_generation
from marram.storage.store.directory import new_directory
from marram.storage.store.earlier.upgrade import readable
from marram.storage.store.history import FIRST_EPOCH

_NO_LOCK = contextlib.nullcontext()


class Converted(NamedTuple):
    """Describes the converted store. keys: the number of unexpired keys, without internal ones."""

    position: Position
    keys: int
    engine: str
    compression: str


def convert(
    env: Env,
    source: str,
    target: str,
    engine: str | None,
    progress: Progress | None = None,
    *,
    compression: str = AUTO,
) -> Converted:
    """Copy the store in `source` to the new or empty directory `target`; both are absolute paths.

    engine, compression: the copy's; None and "auto" for the source's.
    Raises Locked, NotAStore, Corruption, UnsupportedFormat, OSError; InvalidArgument if the source
    has that engine and no compression is given, or the target is not empty.
    """
    options = Options(engine=engine, compression=compression)
    if not env.exists(source):
        raise NotAStore(f"{source} does not exist")
    if not recovery.is_store(env, source):
        raise NotAStore(f"{source} holds no store")
    lock = DirectoryLock.acquire(env, source, write=False)
    try:
        reading, note = readable(lock.env, source, lock.read_note())
        current = engines.engine_of(reading, source, layout.read_version(reading, source))
        if engine in (None, current) and compression == AUTO:
            raise InvalidArgument(
                f"{source} uses the engine {current!r} already; `marram backup` makes a plain copy"
            )
        options = with_compression(reading, source, replace(options, engine=engine or current))
        found, origin, epoch = _read(reading, source, note)
        try:
            with new_directory(lock.env, target) as both:
                write_ahead(both, target, read_ahead(both, source))
                return _write(both, target, options, found, origin, epoch, progress)
        finally:
            found.close()
    finally:
        lock.release()


def convert_generation(
    env: Env, directory: str, generation: int, store_id: bytes, options: Options
) -> None:
    """Replace a checkpoint and its tables by generation 0 of the other engine, for a restore.

    The directory is no store yet, so a crash in between loses nothing. The store id, the history
    checksum and expired rows are kept, because the log that follows depends on them.
    """
    engine, origin = engines.load(env, directory, generation, store_id, Options())
    with contextlib.closing(engine):
        env.remove(layout.checkpoint_path(directory, generation))
        pin = engine.snapshot(origin.sequence)
        try:
            slices = rows_of(pin, 0, _NO_LOCK, lambda: None)
            engines.write_first(env, directory, options, origin, slices)
        finally:
            engine.release(pin)
    if engine.name == engines.LSM:
        layout.remove_folder(env, layout.tables_path(directory))


def _read(env: Env, directory: str, note: SyncedEnd | None) -> tuple[Engine, Origin, int]:
    """Recover a store without writing to it; return its engine, its position and its epoch."""
    generation = layout.read_version(env, directory)
    numbers = layout.numbered(env.list_dir(directory))["logfile"]
    headers = recovery.generation_headers(env, directory, generation, numbers)
    store_id = headers[0].store_id
    engine, origin = engines.load(env, directory, generation, store_id, Options())
    try:
        replay = recovery.replay_logs(env, directory, engine, origin, headers, note)
    except BaseException:
        engine.close()
        raise
    now_ms = StoreClock(env, replay.time_ms, read_ahead(env, directory)).now_ms()
    origin = Origin(store_id, replay.batch_epoch, replay.sequence, now_ms, replay.chain)
    return engine, origin, replay.epoch


def _write(
    env: Env,
    target: str,
    options: Options,
    engine: Engine,
    origin: Origin,
    epoch: int,
    progress: Progress | None,
) -> Converted:
    pin = engine.snapshot(origin.sequence)
    keys = 0

    def check() -> None:
        """Do nothing: the source is not open, so it cannot be closed during the scan."""

    def counted(rows: list[Row]) -> list[Row]:
        nonlocal keys
        keys += sum(row[0] < DATABASES and not 0 < row[3] <= origin.time_ms for row in rows)
        return rows

    try:
        slices = rows_of(pin, 0, _NO_LOCK, check, progress)
        # The copy gets a new store id, so that it is never mistaken for a replica of the source.
        own = origin._replace(store_id=env.random_bytes(16))
        # In its first epoch, a store with a new id looks to the source's replicas like a primary
        # that has lost its disk, and they would stop it (rule contradicted-server-stops).
        epoch = max(epoch, FIRST_EPOCH + 1)
        write_first_generation(env, target, options, own, map(counted, slices), epoch)
    finally:
        engine.release(pin)
    assert options.engine is not None
    position = Position(origin.epoch, origin.sequence)
    return Converted(position, keys, options.engine, options.compression)
