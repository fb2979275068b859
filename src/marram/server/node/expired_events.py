"""Removals: telling of what no command takes away: keys and fields that expire, evicted keys.

Owns who is to hear of them: subscribers of keyspace notifications, clients that cache, WATCH; not
which keys go (store/expiry.py, store/eviction.py).

Threading: expired(), fields_expired() and evicted() under the store's lock, from any thread; the
rest on the thread that owns the node.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from marram.foundation.coding.batch import DELETE, Change

if TYPE_CHECKING:
    from marram.server.node.node import Node


class Removals:
    """The node's part."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.store.eviction.tell = self.evicted
        node.store.expiry.tell_fields = self.fields_expired

    def listen(self) -> None:
        """See whether anybody is to be told of keys whose deadlines pass."""
        node = self._node
        wanted = "x" in node.notices.classes or bool(node.tracking.by_session)
        node.store.expiry.tell = self.expired if wanted else None

    def expired(self, keys: list[tuple[int, bytes]]) -> None:
        """Keys are about to be deleted, for their deadlines have passed."""
        node = self._node
        if "x" in node.notices.classes:
            node.notices.gone("expired", keys)
        if node.tracking.by_session:
            node.tracking.expired(keys)

    def evicted(self, changes: list[Change]) -> None:
        """These deletions are about to be written, to make room."""
        node = self._node
        if "e" in node.notices.classes:
            node.notices.gone("evicted", [change[1:3] for change in changes])
        self._touch(changes)

    def fields_expired(self, changes: list[Change]) -> None:
        """These changes are about to be written, which remove fields past their deadlines."""
        node = self._node
        if "h" in node.notices.classes:
            node.notices.gone("hexpired", [change[1:3] for change in changes])
        if "g" in node.notices.classes:
            node.notices.gone("del", [change[1:3] for change in changes if change[0] == DELETE])
        self._touch(changes)

    def _touch(self, changes: list[Change]) -> None:
        """Changes that no command makes are about to be written."""
        node = self._node
        if node.is_heard:
            # Who watches one of the keys must know before the next command runs.
            spaces, watches = node.store.engine.spaces, node.transactions.watches
            for session in watches.touched_by(changes, spaces, node.now_ms):
                session.touched = True
            node.loop.call_soon_threadsafe(partial(self._tell, changes))

    def _tell(self, changes: list[Change]) -> None:
        """Tell who waits for one of the keys, or caches it."""
        self._node.replicated(changes, self._node.store.last)
        self._node.waiting.serve()
