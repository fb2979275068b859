"""Writes the first generation of a store: an empty one, or the rows of a copy.

Not here: the directory itself (directory.py).
Threading: runs alone, under the directory's lock.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin
from marram.storage.engines.sstable.block import Row
from marram.storage.log.writer import LogWriter
from marram.storage.store.compression import with_compression, write_compression
from marram.storage.store.recovery import header_at


def create_store(env: Env, directory: str, options: Options) -> None:
    """Make a new, empty store: durable when this returns. Raises OSError."""
    for name in env.list_dir(directory):
        if name == layout.UPGRADE:
            layout.remove_folder(env, f"{directory}/{name}")
        elif layout.is_ours(name) and not (
            name in (layout.LOCK, layout.TABLES) or layout.is_diverged(name)
        ):
            # This file is left over from an earlier creation that crashed.
            env.remove(f"{directory}/{name}")
    # Start at time 0. If the store becomes a replica, its clock must follow the primary's, even if
    # this machine's wall clock is ahead.
    origin = Origin(env.random_bytes(16), epoch=1, sequence=0, time_ms=0)
    write_first_generation(env, directory, options, origin, [])


def write_first_generation(
    env: Env,
    directory: str,
    options: Options,
    origin: Origin,
    slices: Iterable[list[Row]],
    epoch: int = 0,
    closed_ms: int = 0,
) -> None:
    """Make generation 0 of a store from rows in order: durable when this returns.

    options.engine: the new store's engine; None for the memory engine.
    epoch, closed_ms: as for start_first_log().
    """
    options = with_compression(env, directory, options)
    write_compression(env, directory, options.compression)
    engines.write_first(env, directory, options, origin, slices)
    start_first_log(env, directory, origin, epoch, closed_ms)


def start_first_log(
    env: Env, directory: str, origin: Origin, epoch: int = 0, closed_ms: int = 0
) -> None:
    """Write logfile.0 and then `version`, durably. With checkpoint.0, they form a complete store.

    epoch: the store's epoch, if that is higher than the epoch of its last batch.
    closed_ms: for a backup, a time after its last batch. The log's header and a closing sync point
    get
        this timestamp.
    """
    header = header_at(origin, 0, max(epoch, origin.epoch))
    if closed_ms:
        header = header._replace(time_ms=closed_ms)
    # Preallocate no spare space, because recovery would truncate it anyway.
    log = LogWriter.create(env, directory, header, 0, spare=0)
    with closing(log):
        if closed_ms:
            log.write_sync_point(origin.sequence, header.epoch, closed_ms)
            log.trim()
    layout.write_version(env, directory, 0)
    layout.switch_version(env, directory)
