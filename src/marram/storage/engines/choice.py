"""Choosing the engine: which one a directory has, loading it, and creating a new store's files.

An existing store's engine is recognised by its checkpoint file, which is a sorted table for the
memory engine and a manifest for the lsm engine.

Not here: what an engine does (contract.py).
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from collections.abc import Iterable

from marram.errors import InvalidArgument
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.engines.engine import Engine
from marram.storage.engines.lsm import verify as tree
from marram.storage.engines.lsm.engine import LsmEngine
from marram.storage.engines.lsm.versions import manifest
from marram.storage.engines.lsm.write.loading import write_store
from marram.storage.engines.memory import checkpoint
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.sstable.block import Row
from marram.storage.engines.sstable.format import MAGIC
from marram.storage.engines.sstable.reader import Table

MEMORY = MemoryEngine.name
LSM = "lsm"


def engine_of(env: Env, directory: str, generation: int) -> str:
    """Return the name of the engine that wrote checkpoint.N. Raises Corruption, OSError."""
    file = checkpoint.open_checkpoint(env, layout.checkpoint_path(directory, generation))
    try:
        if file.read(len(MAGIC), 0) == MAGIC:
            return MEMORY
    finally:
        file.close()
    return manifest.engine_of(env, directory, generation)


def state_of(
    env: Env, directory: str, generation: int, store_id: bytes
) -> tuple[Origin, list[str] | None]:
    """Return the origin of checkpoint.N, and the file names of the tables and blobs it lists.

    The names are None for the memory engine. Raises Corruption, UnsupportedFormat, OSError.
    """
    if engine_of(env, directory, generation) != LSM:
        path = layout.checkpoint_path(directory, generation)
        file = env.open(path)
        try:
            return checkpoint.origin_of(
                Table.open(file, generation, store_id), path, store_id
            ), None
        finally:
            file.close()
    origin, tables, blobs = tree.listed(env, directory, generation, store_id)
    names = [f"{meta.number}.sst" for meta in tables] + [f"{ref.number}.blob" for ref in blobs]
    return origin, names


def load(
    env: Env, directory: str, generation: int, store_id: bytes, options: Options
) -> tuple[Engine, Origin]:
    """Load the engine with the state at the start of a generation. No file is changed.

    Raises Corruption, UnsupportedFormat; InvalidArgument if options.engine names the other engine.
    """
    found = engine_of(env, directory, generation)
    if options.engine not in (None, found):
        raise InvalidArgument(
            f"{directory} holds a store with engine {found!r}, not {options.engine!r}; "
            "`marram convert` makes a copy with another engine"
        )
    if found == LSM:
        return LsmEngine.load(env, directory, generation, store_id, options)
    engine = MemoryEngine()
    origin = checkpoint.load_checkpoint(env, directory, generation, store_id, engine.spaces)
    return engine, origin


def write_first(
    env: Env, directory: str, options: Options, origin: Origin, slices: Iterable[list[Row]]
) -> None:
    """Write checkpoint.0, and the files it lists, from rows in table order. Raises OSError."""
    if options.engine == LSM:
        write_store(env, directory, options, origin, slices)
    else:
        checkpoint.write_checkpoint(env, directory, 0, origin, slices, options.compression)
