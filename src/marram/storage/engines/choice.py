"""The engines there are: which one a directory holds, making it, loading it.

Owns the choice; not what an engine does. An existing store says itself which engine it is of, by
what its checkpoint is. The lsm engine is imported where a store needs it: others open without.

Threading: runs alone, under the directory's lock.
"""

from __future__ import annotations

from collections.abc import Iterable

from marram.errors import InvalidArgument
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.contract import Engine, Origin
from marram.storage.engines.memory import checkpoint
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.sstable.block import Row
from marram.storage.engines.sstable.format import MAGIC
from marram.storage.engines.sstable.reader import Table

MEMORY = MemoryEngine.name
LSM = "lsm"


def engine_of(env: Env, directory: str, generation: int) -> str:
    """The name of the engine that checkpoint.N is of. Raises Corruption, OSError."""
    file = checkpoint.open_checkpoint(env, layout.checkpoint_path(directory, generation))
    try:
        if file.read(len(MAGIC), 0) == MAGIC:
            return MEMORY
    finally:
        file.close()
    from marram.storage.engines.lsm import manifest

    return manifest.engine_of(env, directory, generation)


def state_of(
    env: Env, directory: str, generation: int, store_id: bytes
) -> tuple[Origin, list[str] | None]:
    """What checkpoint.N holds, and the names of the tables and blobs it lists; None: it lists none.

    Raises Corruption, UnsupportedFormat, OSError.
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
    from marram.storage.engines.lsm import verify as tree

    origin, tables, blobs = tree.listed(env, directory, generation, store_id)
    names = [f"{meta.number}.sst" for meta in tables] + [f"{ref.number}.blob" for ref in blobs]
    return origin, names


def load(
    env: Env, directory: str, generation: int, store_id: bytes, options: Options
) -> tuple[Engine, Origin]:
    """The engine as generation N begins with it; changes nothing.

    Raises Corruption, UnsupportedFormat; InvalidArgument: options.engine is another one.
    """
    found = engine_of(env, directory, generation)
    if options.engine not in (None, found):
        raise InvalidArgument(
            f"{directory} holds a store of engine {found!r}, not {options.engine!r}; "
            "`marram convert` makes a copy with another engine"
        )
    if found == LSM:
        from marram.storage.engines.lsm.engine import LsmEngine

        return LsmEngine.load(env, directory, generation, store_id, options)
    engine = MemoryEngine()
    origin = checkpoint.load_checkpoint(env, directory, generation, store_id, engine.spaces)
    return engine, origin


def write_first(
    env: Env, directory: str, options: Options, origin: Origin, slices: Iterable[list[Row]]
) -> None:
    """Write checkpoint.0, and what it names, from rows in table order. Raises OSError."""
    if options.engine == LSM:
        from marram.storage.engines.lsm.loading import write_store

        write_store(env, directory, options, origin, slices)
    else:
        compression = options.compression
        columns = checkpoint.by_column(slices)
        checkpoint.write_checkpoint(env, directory, 0, origin, columns, compression)
