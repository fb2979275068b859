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
from marram.foundation.env import layout
from marram.storage.engines.contract import EngineContext, Origin
from marram.storage.engines.lsm.flush import remove_tables
from marram.storage.engines.lsm.loading import BulkLoader
from marram.storage.engines.lsm.manifest import Listing, Manifest, new_manifest
from marram.storage.engines.lsm.version import Version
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
        self._loader = BulkLoader(
            context.env,
            context.directory,
            context.options,
            origin.store_id,
            origin.sequence,
            self._allocate,
        )
        self._version = Version()
        self._is_attempted = False

    def add(self, rows: list[Row]) -> None:
        """Write the next rows. Raises InvalidArgument, OSError."""
        self._loader.add(rows)
        self._context.env.pause()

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
                self._is_attempted = True
                try:
                    yield take_over
                except OSError:  # `version` is unchanged
                    self._is_attempted = False
                    raise
            if old is not None:
                old.close()

    def files(self) -> frozenset[str]:
        """Return the names of the files that were begun."""
        numbers = list(self._loader.numbers)
        return frozenset(
            path(self._context.directory, number).rpartition("/")[2]
            for number in numbers
            for path in (layout.table_path, layout.blob_path)
        )

    def end(self) -> None:
        """Remove the files, unless they may have become part of a generation."""
        with contextlib.suppress(OSError):
            self._loader.close()
        if not self._is_attempted:
            remove_tables(self._context.env, self._context.directory, self._loader.numbers)

    def _allocate(self) -> int:
        with self._engine.editor.editing():
            return self._engine.editor.allocate(1)
