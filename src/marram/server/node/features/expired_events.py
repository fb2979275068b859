"""Events for deletions that no command makes: expired keys and hash fields, and evicted keys.

The store calls this module just before it writes such a deletion. The event is passed on to
keyspace notifications, client-side caches, WATCH and blocked commands.

Not here: which keys are deleted (storage/store/removal/expiry.py,
storage/store/removal/eviction.py).
Threading: expired(), fields_expired() and evicted() are called under the store's lock, from any
thread. The rest runs on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from marram.foundation.coding.batch import DELETE, Change

if TYPE_CHECKING:
    from marram.server.node.node import Node


class ExpiredEvents:
    """Receives the store's expiry and eviction callbacks."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.store.eviction.on_evict = self.evicted
        node.store.expiry.on_expire_fields = self.fields_expired

    def listen(self) -> None:
        """Register for expired keys if notifications or client-side caches need them, else not."""
        node = self._node
        wanted = "x" in node.notices.classes or bool(node.tracking.by_session)
        node.store.expiry.on_expire = self.expired if wanted else None

    def expired(self, keys: list[tuple[int, bytes]]) -> None:
        """Called before expired keys are deleted. keys: (keyspace, key) pairs."""
        node = self._node
        if "x" in node.notices.classes:
            node.notices.report_deletions("expired", keys)
        if node.tracking.by_session:
            node.tracking.expired(keys)

    def evicted(self, changes: list[Change]) -> None:
        """Called before the deletions of evicted keys are written."""
        node = self._node
        if "e" in node.notices.classes:
            node.notices.report_deletions("evicted", [change[1:3] for change in changes])
        self._touch(changes)

    def fields_expired(self, changes: list[Change]) -> None:
        """Called before the changes that remove expired hash fields are written."""
        node = self._node
        if "h" in node.notices.classes:
            node.notices.report_deletions("hexpired", [change[1:3] for change in changes])
        if "g" in node.notices.classes:
            node.notices.report_deletions(
                "del", [change[1:3] for change in changes if change[0] == DELETE]
            )
        self._touch(changes)

    def _touch(self, changes: list[Change]) -> None:
        """Pass the changes on to WATCH now, and to blocked commands and caches soon."""
        node = self._node
        if node.has_observers:
            # WATCH can't wait for the loop: the next command may be EXEC.
            spaces, watches = node.store.engine.spaces, node.transactions.watches
            for session in watches.touched_by(changes, spaces, node.now_ms):
                session.touched = True
            node.loop.call_soon_threadsafe(partial(self._notify, changes))

    def _notify(self, changes: list[Change]) -> None:
        """Notify the clients that are blocked on one of the keys, or cache it."""
        self._node.replicated(changes, self._node.store.last)
        self._node.waiting.serve()
