"""Choosing the engine: which one a directory has, loading it, and creating a new store's files.

An existing store's engine is recognised by its checkpoint file, which is a sorted table for the
memory engine and a manifest for the lsm engine.

The lsm engine is imported only where it is needed: it has as many modules as the rest of a store.

Not here: what an engine does (contract.py).
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from marram.errors import Corruption, Error, InvalidArgument, UnsupportedFormat
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.engines.engine import Engine
from marram.storage.engines.memory import checkpoint
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.sstable.block import Row
from marram.storage.engines.sstable.format import MAGIC, has_header
from marram.storage.engines.sstable.table import Table
from marram.storage.log.format import FILE_HEADER_SIZE, MANIFEST, unpack_header

MEMORY = MemoryEngine.name
LSM = "lsm"


def engine_of(env: Env, directory: str, generation: int) -> str:
    """Return the name of the engine that wrote checkpoint.N.

    Raises Corruption if the file is missing or belongs to neither engine; UnsupportedFormat,
    OSError.
    """
    path = layout.checkpoint_path(directory, generation)
    file = layout.open_required(env, path)
    try:
        data = file.read(FILE_HEADER_SIZE, 0)
    finally:
        file.close()
    if data.startswith(MAGIC):
        return MEMORY
    if data.startswith(MANIFEST.magic):
        return LSM
    # A file with a table's header is a table with a damaged magic, not an unsupported manifest.
    if not has_header(data):
        try:
            unpack_header(data, MANIFEST)
        except UnsupportedFormat as error:
            raise UnsupportedFormat(f"{path}: {error}") from None
    raise Corruption("neither a sorted table nor a manifest", path, 0)


def import_engine(env: Env, directory: str, wanted: str | None) -> None:
    """Import the modules of a directory's engine, before a marram thread opens the store.

    See rule threads-import-nothing. This function needs no lock. It ignores errors in the
    directory, because opening the store reports them.

    wanted: the engine that the options name, if any.
    """
    found = None
    with suppress(Error, OSError, ValueError):
        generation = layout.read_version(env, directory)
        # Assume lsm if engine_of() fails: the store's owner may be replacing the checkpoint.
        found = LSM
        found = engine_of(env, directory, generation)
    if LSM in (wanted, found):
        import_lsm()


def import_lsm() -> None:
    """Import all of the lsm engine."""
    import marram.storage.engines.lsm.engine
    import marram.storage.engines.lsm.verify
    import marram.storage.engines.lsm.write.loading  # noqa: F401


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
    from marram.storage.engines.lsm import verify as tree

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
        from marram.storage.engines.lsm.engine import LsmEngine

        return LsmEngine.load(env, directory, generation, store_id, options)
    engine = MemoryEngine()
    origin = checkpoint.load_checkpoint(env, directory, generation, store_id, engine.spaces)
    return engine, origin


def write_first(
    env: Env, directory: str, options: Options, origin: Origin, slices: Iterable[list[Row]]
) -> None:
    """Write checkpoint.0, and the files it lists, from rows in table order. Raises OSError."""
    if options.engine == LSM:
        from marram.storage.engines.lsm.write.loading import write_store

        write_store(env, directory, options, origin, slices)
    else:
        checkpoint.write_checkpoint(env, directory, 0, origin, slices, options.compression)
