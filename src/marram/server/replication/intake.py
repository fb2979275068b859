"""Intake: applies the batches that a replica receives, and counts them.

Its counters outlast each link, and each change of the upstream.

Not here: fetching the batches (upstream_connection.py, bucket_link.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.foundation.coding.batch import changes_of
from marram.foundation.env.layout import diverged_epoch
from marram.server.node.features import users
from marram.server.node.pipeline import Pipeline
from marram.server.replication.room import ServerRoom
from marram.server.replication.shard_copy import MOVES_KEY
from marram.storage.log.tail import Frame
from marram.storage.store.write.frames import batches_of, may_change_own_row


class Intake:
    """What this node has received from its upstreams, and the files of its diverged batches."""

    def __init__(self, node: Pipeline, room: ServerRoom) -> None:
        self.received_bytes = 0
        self.received_batches = 0
        self.diverged_files: list[str] = []
        self.forgotten_file: str = ""
        """The newest of `diverged_files` that has writes of the primary's current epoch, or "".

        The primary has lost those writes, or could not show that it has them.
        """
        self.may_lack_rows: bool = node.store.engine.drops_expired
        """True while this replica may lack expired rows that the upstream's log still changes.

        It is cleared once the replica has caught up. See storage/store/earlier/dropped_rows.py.
        """
        self.on_moves: Callable[[], None] | None = None
        """In a cluster: called after a frame that may have changed which slots are moving."""
        self._node = node
        self._room = room

    def write_frame(self, frame: Frame) -> None:
        """Apply batches from the upstream, and notify the clients that observe their keys.

        Raises as Store.write_frame() does. Call node.waiting.serve() afterwards.
        """
        self._room.arrived_bytes = len(frame.payload)
        try:
            observers = self._node.observers
            if observers.exist:
                for position, batch in enumerate(batches_of(frame), frame.first_sequence):
                    observers.replicated(changes_of(batch), position)
            self._node.store.write_frame(frame)
            if may_change_own_row(frame, users.ROW):
                self._node.users.row_changed()
            if self.on_moves is not None and may_change_own_row(frame, MOVES_KEY):
                self.on_moves()
        finally:
            self._room.arrived_bytes = 0
        self.received_bytes += len(frame.payload)
        self.received_batches += frame.count

    def note_diverged_file(self, path: str | None) -> None:
        """Record the file to which diverged batches were saved, if there is one."""
        if path is not None:
            self.diverged_files.append(path)
            if diverged_epoch(path) == self._node.store.epoch:
                self.forgotten_file = path
