"""Compares a version with the files in the directory, when a store is opened.

Not here: removing files that become obsolete later (tables.py), and checking their contents
(verify.py).
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from contextlib import suppress

from marram.errors import Corruption
from marram.foundation.env import layout
from marram.foundation.env.api import Env, FileBusy
from marram.storage.engines.lsm.versions.version import Version


def check_files(env: Env, directory: str, version: Version) -> None:
    """Check that a version's tables and blobs exist, with the right sizes. Raises Corruption."""
    expected = [
        (layout.table_path(directory, table.number), table.size_bytes)
        for level in version.levels
        for table in level.tables
    ]
    expected += [
        (layout.blob_path(directory, ref.number), ref.size_bytes) for ref in version.blobs.values()
    ]
    for path, size_bytes in expected:
        file = layout.open_required(env, path)
        try:
            size = file.size()
        finally:
            file.close()
        if size != size_bytes:
            raise Corruption(f"the file has {size} bytes, the manifest says {size_bytes}", path)


def remove_orphans(env: Env, directory: str, version: Version, next_table: int) -> list[str]:
    """Remove the tables and blobs that the version doesn't list, and return their names.

    FileBusy is ignored for a number below `next_table`, because no new file will need that name.
    """
    folder = layout.tables_path(directory)
    removed = []
    for name in env.list_dir(folder):
        table, blob = layout.table_number(name), layout.blob_number(name)
        if (table is not None and version.level_of(table) is None) or (
            blob is not None and blob not in version.blobs
        ):
            try:
                with suppress(FileNotFoundError):
                    env.remove(f"{folder}/{name}")
                removed.append(f"{layout.TABLES}/{name}")
            except FileBusy:
                if (table or blob or 0) >= next_table:
                    raise
    if removed:
        env.sync_dir(folder)
    return removed
