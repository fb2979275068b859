"""Verifies a tree: its manifest, and every block of the tables and blobs that it lists.

Not here: the checks of each format, which its decoder makes, and the walk over a store's files
(tools/verify.py).
Threading: it only reads; the caller keeps the files from being removed.
"""

from __future__ import annotations

from marram.errors import Corruption
from marram.foundation.env.api import Env, File
from marram.storage.engines.contract import Origin
from marram.storage.engines.lsm.files.blob import Blob
from marram.storage.engines.lsm.files.blobs import BlobReferences
from marram.storage.engines.lsm.files.table_meta import check_table
from marram.storage.engines.lsm.versions import manifest
from marram.storage.engines.lsm.versions.meta import BlobRef, TableMeta
from marram.storage.engines.sstable.table import Table


def listed(
    env: Env, directory: str, generation: int, store_id: bytes
) -> tuple[Origin, list[TableMeta], list[BlobRef]]:
    """Return the origin, the tables and the blobs of a manifest.

    Raises Corruption, also for tables that overlap where version.py forbids it.
    """
    loaded = manifest.load(env, directory, generation, store_id)
    version = loaded.version
    return (
        loaded.origin,
        [table for level in version.levels for table in level.tables],
        [version.blobs[number] for number in sorted(version.blobs)],
    )


def check_listed(file: File, meta: TableMeta, store_id: bytes) -> int:
    """Read all of a table; returns how many rows it has. Raises Corruption, UnsupportedFormat."""
    table = Table.open(file, meta.number, store_id, verify=True)
    check_table(table, meta, file.path)
    references = BlobReferences()
    try:
        for rows in table.versions():
            references.count(rows)
        found = references.refs({ref.number: ref for ref in meta.blobs})
    except (KeyError, ValueError) as error:
        raise Corruption(f"a row has an invalid blob pointer: {error}", file.path) from error
    if found != meta.blobs:
        raise Corruption("the rows do not point into blobs as the manifest says", file.path)
    return table.row_count


def check_blob(file: File, ref: BlobRef, store_id: bytes) -> None:
    """Read all of a blob. Raises Corruption, UnsupportedFormat."""
    Blob(file, ref, store_id).verify()
