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

from marram.foundation.coding.batch import KEYSPACES
from marram.storage.engines.contract import EngineContext, Origin
from marram.storage.engines.lsm.editor import TreeEditor
from marram.storage.engines.lsm.versions.manifest import Listing, Manifest, new_manifest
from marram.storage.engines.lsm.versions.version import Version
from marram.storage.engines.lsm.write.loading import BulkLoader
from marram.storage.engines.sstable.block import Row


class LsmReplacement:
    """A contract.Replacement."""

    def __init__(
        self,
        editor: TreeEditor,
        hold_files: Callable[[], contextlib.AbstractContextManager[None]],
        take_over: Callable[[Listing], None],
        context: EngineContext,
        number: int,
        origin: Origin,
    ) -> None:
        """hold_files: see Engine. take_over: see TreeEditor.install_replacement()."""
        self._editor = editor
        self._hold_files = hold_files
        self._take_over = take_over
        self._context = context
        self._number = number
        self._origin = origin
        self._files = editor.new_files(origin.store_id)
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
        editor, context = self._editor, self._context
        with self._hold_files():
            listing = Listing(
                self._origin,
                tuple(range(KEYSPACES)),
                self._version,
                editor.next_table,
                tuple(self._loader.counts),
            )
            old: Manifest | None = None

            def take_over() -> None:
                nonlocal old
                old = editor.install_replacement(self._number, new, listing, self._take_over)

            with new_manifest(context, self._number, listing) as new:
                yield take_over
            if old is not None:
                old.close()

    def load(self) -> None:
        """Do nothing, because tables are read on demand."""

    def files(self) -> frozenset[str]:
        """Return the names of the files that were begun."""
        return self._files.names()

    def end(self, is_kept: bool) -> None:
        """See contract.Replacement."""
        with contextlib.suppress(OSError):
            self._loader.close()
        if is_kept:
            # Remove the old tables now, so that the disk reserve can be refilled.
            self._editor.remove_obsolete()
        else:
            self._files.remove()
