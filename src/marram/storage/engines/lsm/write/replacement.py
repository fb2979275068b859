"""Replaces all data of a running store by another store's rows, as a replica's full sync does.

The rows are loaded into new tables. Their numbers come from the engine's own counter, so they don't
collide with flushes and compactions that go on meanwhile. No manifest names them before the switch.
From the time the new manifest is written until the Tree is replaced, no compaction runs and the
version doesn't change.

Not here: writing the tables (loading.py), and replacing the Tree (editor.py).

Threading: one thread; beside readers, compactions and flushes until switching().
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from marram.foundation.coding.batch import KEYSPACES
from marram.storage.engines.contract import EngineContext, Origin
from marram.storage.engines.lsm.versions.manifest import Listing, Manifest, new_manifest
from marram.storage.engines.lsm.versions.version import Version
from marram.storage.engines.lsm.write.loading import BulkLoader
from marram.storage.engines.sstable.block import Row

if TYPE_CHECKING:
    from marram.storage.engines.lsm.engine import LsmEngine


class LsmReplacement:
    """A contract.Replacement."""

    def __init__(
        self, engine: LsmEngine, context: EngineContext, number: int, origin: Origin
    ) -> None:
        self._engine = engine
        self._context = context
        self._number = number
        self._origin = origin
        self._files = engine.editor.new_files(origin.store_id)
        self._loader = BulkLoader(self._files, context.options, origin.sequence)
        self._version = Version()

    def add(self, rows: list[Row]) -> None:
        """Write the next rows. Raises InvalidArgument, OSError."""
        self._loader.add(rows)

    def finish(self) -> None:
        """Make the last table durable. Raises OSError."""
        self._version = self._loader.finish()

    @contextlib.contextmanager
    def switching(self) -> Iterator[Callable[[], None]]:
        """Write the manifest, and yield the function that replaces the Tree."""
        engine, context = self._engine, self._context
        with engine.hold_files():
            listing = Listing(
                self._origin, tuple(range(KEYSPACES)), self._version, engine.editor.next_table,
                tuple(self._loader.counts),
            )  # fmt: skip
            old: Manifest | None = None

            def take_over() -> None:
                nonlocal old
                old = engine.editor.install_replacement(self._number, new, listing)

            with new_manifest(context, self._number, listing) as new:
                yield take_over
            if old is not None:
                old.close()

    def files(self) -> frozenset[str]:
        """Return the names of the files that were begun."""
        return self._files.names()

    def end(self, is_kept: bool) -> None:
        """See contract.Replacement."""
        with contextlib.suppress(OSError):
            self._loader.close()
        if not is_kept:
            self._files.remove()
