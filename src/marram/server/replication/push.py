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

Rule next-group-carries-commit: a follower shows a write once it has been notified of the commit.
Each commit group carries that notice. So while groups follow one another closely, a shard's leader
waits up to CLOSE_S for the next one, which saves two of a write's six messages. The notice of any
other write is sent at once, and so is a waiting notice when the leader hands over or stops.

Not here: what is sent on a link (replication/primary.py); what is committed (replication/acks.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.lag import UpstreamStatus
from marram.foundation.knobs import knob
from marram.server.node.loop import Timer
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
CLOSE_S: Final = 0.001
"""A commit group that begins this soon after the last one's commit follows it closely."""
_CLOSE_NS: Final = int(CLOSE_S * 1e9)
STREAK_GROUPS: Final = 8
"""After so many close groups in a row, the leader expects another one."""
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
        status: Callable[[], UpstreamStatus],
    ) -> None:
        """links: the node's links, in a list that the caller keeps up to date.

        note_log_end: called before each push. status: returns what the replicas are to know.
        """
        self._links = links
        self._levels = levels
        self._note_log_end = note_log_end
        self._status = status
        self._loop = node.loop
        self._store = node.store
        self._now = node.env.monotonic_ns
        self._paused_until_ns = 0
        # This is True while a call of _end_pause() is scheduled.
        self._is_due = False
        # These are the newest durable and committed position that advanced() has seen, and when.
        self._seen = (0, 0)
        self._seen_ns = 0
        self._streak = 0  # consecutive commit groups that have followed closely
        # This timer sends the notice of a commit, unless a commit group carries that notice first.
        self._notice: Timer | None = None

    def send_ahead(self) -> None:
        """At a shard's leader: send the open commit group to all replicas, before its sync."""
        store, links, now_ns = self._store, self._links, self._now()
        self._streak = self._streak + 1 if now_ns - self._seen_ns < _CLOSE_NS else 0
        if links and store.positions.open_bytes <= _AHEAD_BYTES:
            with store.lock:
                frame = store.history.open_frame(store.now_ms())
            if frame is not None:
                status = self._status()
                self._cancel_notice()
                for link in list(links):
                    link.do(link.feed.ahead(frame, status, now_ns))

    def advanced(self) -> None:
        """Push now, or when the pause ends. Called when the log's positions may have advanced."""
        positions = self._store.positions
        durable, committed = seen = positions.durable, positions.committed
        # HOT: each turn with reads comes here too, with nothing new.
        if seen == self._seen:
            return
        is_commit = committed != self._seen[1]
        self._seen, self._seen_ns = seen, self._now()
        left_ns = self._paused_until_ns - self._seen_ns
        if left_ns > 0 and not self._levels.is_urgent:
            if not self._is_due:
                self._is_due = True
                self._loop.call_later(left_ns / 1e9, self._end_pause)
        elif self._streak < STREAK_GROUPS or not self._have_all(durable):
            self.push()
        else:
            self._note_log_end()
            if is_commit and self._notice is None:
                self._notice = self._loop.call_later(CLOSE_S, self.push)

    def push(self) -> None:
        """Send all replicas the durable batches that they lack, and the newest `committed`."""
        began_ns = self._now()
        self._cancel_notice()
        self._note_log_end()
        status = self._status()
        for link in list(self._links):
            link.do(link.feed.advanced(status, began_ns))
        pause_ns = _PAUSE_FACTOR * (self._now() - began_ns)
        self._paused_until_ns = began_ns + min(max(_PUSH_NS, pause_ns), _PAUSE_MAX_NS)

    def send_notice(self) -> None:
        """Send the notice of a commit now, if it waits for the next commit group."""
        if self._notice is not None:
            self.push()

    def _have_all(self, durable: int) -> bool:
        """Whether every replica has been sent the log up to `durable`."""
        return all(link.feed.sent.sequence >= durable for link in self._links)

    def _cancel_notice(self) -> None:
        if self._notice is not None:
            self._notice.cancel()
            self._notice = None

    def _end_pause(self) -> None:
        self._is_due = False
        self.push()
