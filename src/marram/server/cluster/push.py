"""When an upstream sends its new batches to which replica.

Every message costs the upstream a send and an acknowledgement, and the replica a sync. So a replica
gets each commit group at once only if a write or a client waits for it. The other replicas get all
that they lack in one message, with the next *round*, which comes after 5 to 50 ms.

If writes need replicas, they wait for those that have all committed batches: these were enough for
the last commit. A replica that was slower is left to the rounds, until it is the faster one. If one
of the needed replicas stalls, the next round brings the waiting writes to the others. Cheap Paxos
and EPaxos call this being thrifty. It never changes what counts as committed.

Rule send-ahead: only a shard's leader sends a commit group before its own disk has it, so that both
syncs overlap (Raft thesis, section 10.2.1). A power cut may then leave it with less than it sent.
That is safe because it never leads in that epoch again. A primary without elections would go on in
its epoch, and write other batches at the same positions. The leader's first batch is not sent
ahead, because reads begin as soon as a majority has acknowledged that one.

Commit delay: on a fast network, the acknowledgements of a group then arrive soon after the leader's
own sync. The next group waits for them, as it waits for a sync. So it is larger, and the event loop
can sync it without holding up any acknowledgement. On a slow network several groups are in flight.

Not here: what is sent on a link (replication/primary.py); what is committed (replication/acks.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from marram.foundation.knobs import knob

if TYPE_CHECKING:
    from marram.server.cluster.replica_connection import ReplicaConnection
    from marram.server.cluster.role import Replication

PUSH_S: Final = 0.005
"""The shortest time between two rounds."""
_PUSH_NS: Final = int(PUSH_S * 1e9)
_PAUSE_MAX_NS: Final = 50_000_000
_PAUSE_ROUNDS: Final = 20
"""If no write needs replicas, the pause after a round is at least so many times as long as the
round took. So a busy server spends about 5 % of its time on them at most."""
_PAUSE_COMMITS: Final = 8
"""Otherwise it is at least as long as so many commits, so that a round joins several groups."""
_DELAY_SYNCS: Final = 4  # the commit delay is at most about as long as so many syncs
_OUTLIER: Final = 4  # a wait counts as at most so many commits: one stall is not a slow network
# A larger group is read from the log, in chunks.
_AHEAD_BYTES: Final = knob("cluster.push.ahead_bytes", 256 << 10)


class Pusher:
    """Has the links of one node send their replicas what is new."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._store = replication.node.store
        self._now = replication.node.env.monotonic_ns
        self._round_ns = 0  # when the last round began
        self._pause_ns = _PUSH_NS
        self._is_due = False  # the timer for the next round is set
        # How long after its sync a group is committed. One group at a time is timed.
        self._timed = 0  # its last position; 0 for none
        self._synced_ns = 0
        self._recent_wait_ns = 0
        self._is_delaying = False  # the next round has to end a commit delay

    def begin_group(self) -> bool:
        """At a shard's leader: send the open commit group ahead, or return False to delay it."""
        store = self._store
        if store.positions.open_bytes > _AHEAD_BYTES:
            return True
        self._is_delaying = self._expects_commit()
        if self._is_delaying:
            self.round_soon()
            return False
        if links := self._awaited():
            with store.lock:
                frame = store.history.open_frame(store.now_ms())
            if frame is not None:
                for link in links:
                    link.send_ahead(frame)
        return True

    def note_committed(self) -> None:
        """More is committed."""
        if 0 < self._timed <= self._store.positions.committed:
            wait_ns = min(self._now() - self._synced_ns, _OUTLIER * self._recent_commit_ns())
            self._recent_wait_ns += (wait_ns - self._recent_wait_ns) // 8
            self._timed = 0

    def advanced(self) -> None:
        """More may be durable: send it to the replicas that are waited for, and soon to all."""
        positions = self._store.positions
        durable = positions.durable
        if positions.committed < durable and not positions.committed < self._timed <= durable:
            self._timed, self._synced_ns = durable, self._now()
        for link in self._awaited():
            if link.feed.sent.sequence < durable:
                self._replication.note_log_end()
                link.advanced()
        if self._is_due:
            return
        if self._now() - self._round_ns >= self._pause_ns:
            self._round_due()
        else:
            self.round_soon()

    def round_soon(self) -> None:
        """Make sure that a round follows."""
        if not self._is_due:
            self._is_due = True
            self._replication.node.loop.call_later(self._pause_ns / 1e9, self._round_due)

    def round(self) -> None:
        """Send all replicas the durable batches that they lack, and the newest `committed`."""
        self._send(self._replication.replica_connections)

    def _round_due(self) -> None:
        """A round, without the replicas that would only be sent a `committed` that moves again."""
        self._is_due = False
        positions, links = self._store.positions, self._replication.replica_connections
        if self._replication.levels.rules.is_bounded and positions.committed < positions.last:
            links = [link for link in links if link.feed.sent.sequence < positions.durable]
        self._send(links)
        if self._is_delaying:
            self._is_delaying = False
            self._replication.hooks.committed()

    def _send(self, links: list[ReplicaConnection]) -> None:
        self._round_ns = self._now()
        self._replication.note_log_end()
        for link in list(links):
            if link.feed.node_id:
                link.advanced()
        if self._replication.levels.rules.is_bounded:
            pause_ns = _PAUSE_COMMITS * self._recent_commit_ns()
        else:
            pause_ns = _PAUSE_ROUNDS * (self._now() - self._round_ns)
        self._pause_ns = min(max(_PUSH_NS, pause_ns), _PAUSE_MAX_NS)

    def _recent_commit_ns(self) -> int:
        """How long a group has recently taken to be synced and acknowledged."""
        sync_ns: int = self._store.group_commit.figures.recent_sync_ns
        return sync_ns + self._recent_wait_ns

    def _expects_commit(self) -> bool:
        """Whether the durable groups wait for replicas, and will probably not do so for long."""
        positions = self._store.positions
        if positions.committed == positions.durable:
            return False
        limit_ns: int = _DELAY_SYNCS * self._store.group_commit.figures.recent_sync_ns
        return max(self._recent_wait_ns, self._now() - self._synced_ns) < limit_ns

    def _awaited(self) -> list[ReplicaConnection]:
        """The links whose acknowledgements a write or a client will wait for."""
        levels, links = self._replication.levels, self._replication.replica_connections
        if levels.has_waits:
            return list(links)
        if not levels.rules.is_bounded:
            return []
        committed = self._store.positions.committed
        return [link for link in links if link.feed.received >= committed]
