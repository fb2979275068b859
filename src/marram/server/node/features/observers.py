"""Notifies clients of the changes that no local command makes.

Those are expired keys and hash fields, evicted keys, and batches from the primary. The store or
replication calls this module just before it writes such a change. The event is passed on to
keyspace notifications, client-side caches, WATCH and blocked commands.

Not here: which keys are deleted (storage/store/expiry.py,
storage/store/room/eviction.py).
Threading: expired(), fields_expired() and evicted() are called under the store's lock, from any
thread. The rest runs on the node's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from marram.foundation.coding.batch import DELETE, Change
from marram.server.node.features.blocked import BlockedCommands
from marram.server.node.features.notifications import Notices
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.watches import Watches
from marram.server.node.state import NodeState


class Observers:
    """The clients that observe keys. It receives the store's expiry and eviction callbacks."""

    def __init__(
        self,
        node: NodeState,
        watches: Watches,
        notices: Notices,
        tracking: Tracking,
        waiting: BlockedCommands,
    ) -> None:
        self._node = node
        self._watches = watches
        self._notices = notices
        self._tracking = tracking
        self._waiting = waiting
        node.store.room.on_evict = self.evicted
        node.store.expiry.on_expire_fields = self.fields_expired

    @property
    def exist(self) -> bool:
        """Whether any client watches, is blocked on or caches keys, and so needs replicated()."""
        return bool(self._watches.by_key or self._waiting.by_key or self._tracking.by_session)

    def replicated(self, changes: Sequence[Change], position: int) -> None:
        """Notify WATCH, blocked commands and caches of a batch that is about to be written.

        Call waiting.serve() after the write.
        """
        self._touch_watched(changes)
        self._waiting.note(changes)
        self._tracking.note_changes(changes, None, position)

    def replaced(self) -> None:
        """The store took over another server's history, so treat every key as changed."""
        for session in self._node.clients:
            session.touched = session.touched or bool(session.watched)
        self._tracking.forget_all()
        self._waiting.note_all()
        self._waiting.serve()

    def listen(self) -> None:
        """Set the store's expiry callback only while notifications or client caches need it."""
        wanted = "x" in self._notices.classes or bool(self._tracking.by_session)
        self._node.store.expiry.on_expire = self.expired if wanted else None

    def expired(self, keys: list[tuple[int, bytes]]) -> None:
        """Called before expired keys are deleted. keys: (keyspace, key) pairs."""
        if "x" in self._notices.classes:
            self._notices.report_deletions("expired", keys)
        if self._tracking.by_session:
            self._tracking.expired(keys)

    def evicted(self, changes: list[Change]) -> None:
        """Called before the deletions of evicted keys are written."""
        if "e" in self._notices.classes:
            self._notices.report_deletions("evicted", [change[1:3] for change in changes])
        self._touch(changes)

    def fields_expired(self, changes: list[Change]) -> None:
        """Called before the changes that remove expired hash fields are written."""
        if "h" in self._notices.classes:
            self._notices.report_deletions("hexpired", [change[1:3] for change in changes])
        if "g" in self._notices.classes:
            self._notices.report_deletions(
                "del", [change[1:3] for change in changes if change[0] == DELETE]
            )
        self._touch(changes)

    def _touch(self, changes: list[Change]) -> None:
        """Pass the changes on to WATCH now, and to blocked commands and caches soon."""
        if self.exist:
            # WATCH must be notified at once, because the very next command may be an EXEC.
            self._touch_watched(changes)
            self._node.loop.call_soon_threadsafe(partial(self._notify, changes))

    def _touch_watched(self, changes: Sequence[Change]) -> None:
        spaces = self._node.store.engine.spaces
        for session in self._watches.touched_by(changes, spaces, self._node.now_ms):
            session.touched = True

    def _notify(self, changes: list[Change]) -> None:
        """Notify the clients that are blocked on one of the keys, or cache it."""
        self.replicated(changes, self._node.store.last)
        self._waiting.serve()
