"""When an upstream sends its new batches to its replicas.

If writes need replicas, as in a shard, or a client waits for them, every replica gets each commit
group at once. Otherwise the groups of 5 to 50 ms are sent together, because every message costs
the upstream a read of its log, a send and an acknowledgement. Without that pause, a primary with
one replica and 50 writing clients takes 13 % more processor time, and both servers 30 % more.

Rule send-ahead: only a shard's leader sends a commit group before its own disk has it, so that both
syncs overlap (Raft thesis, section 10.2.1). A power cut may then leave it with less than it sent.
That is safe because it never leads in that epoch again. A primary without elections would go on in
its epoch, and write other batches at the same positions. The leader's first batch is not sent
ahead, because reads begin as soon as a majority has acknowledged that one.

Not here: what is sent on a link (replication/primary.py); what is committed (replication/acks.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from marram.foundation.knobs import knob
from marram.server.node.state import NodeState
from marram.server.replication.ack_levels import AckLevels

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection

PUSH_S: Final = 0.005
"""The shortest pause between two pushes that no write or client waits for."""
_PUSH_NS: Final = int(PUSH_S * 1e9)
_PAUSE_MAX_NS: Final = 50_000_000
_PAUSE_FACTOR: Final = 20
"""The pause lasts this many times as long as the last push took.

A busy server therefore spends at most about 5 % of its time on pushes.
"""
# A commit group above this size is not sent ahead, but read from the log later, in chunks.
_AHEAD_BYTES: Final = knob("cluster.push.ahead_bytes", 256 << 10)


class Pusher:
    """Decides when a node's links send new batches to their replicas."""

    def __init__(
        self,
        node: NodeState,
        links: Sequence[ReplicaConnection],
        levels: AckLevels,
        note_log_end: Callable[[], None],
    ) -> None:
        """links: the node's links, in a list that the caller keeps up to date.

        note_log_end: called before each push.
        """
        self._links = links
        self._levels = levels
        self._note_log_end = note_log_end
        self._loop = node.loop
        self._store = node.store
        self._now = node.env.monotonic_ns
        self._paused_until_ns = 0
        # This is True while a call of _end_pause() is scheduled.
        self._is_due = False

    def send_ahead(self) -> None:
        """At a shard's leader: send the open commit group to all replicas, before its sync."""
        store, links = self._store, self._links
        if links and store.positions.open_bytes <= _AHEAD_BYTES:
            with store.lock:
                frame = store.history.open_frame(store.now_ms())
            if frame is not None:
                for link in list(links):
                    link.send_ahead(frame)

    def advanced(self) -> None:
        """Push now, or when the pause ends. Called when the log's positions may have advanced."""
        left_ns = self._paused_until_ns - self._now()
        if self._levels.is_urgent or left_ns <= 0:
            self.push()
        elif not self._is_due:
            self._is_due = True
            self._loop.call_later(left_ns / 1e9, self._end_pause)

    def push(self) -> None:
        """Send all replicas the durable batches that they lack, and the newest `committed`."""
        began_ns = self._now()
        self._note_log_end()
        for link in list(self._links):
            link.advanced()
        pause_ns = _PAUSE_FACTOR * (self._now() - began_ns)
        self._paused_until_ns = began_ns + min(max(_PUSH_NS, pause_ns), _PAUSE_MAX_NS)

    def _end_pause(self) -> None:
        self._is_due = False
        self.push()
