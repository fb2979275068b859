"""Ack levels: when a write has reached enough replicas to be committed.

AckRules records how far each replica has acknowledged the primary's log. From that it computes the
*bound*, the highest position that the store may commit. It also tracks the clients that wait for a
number of replicas: with WAIT, or with a write that asks for its own ack level.

* The bound never passes a position that fewer than `need` replicas have acknowledged at the level.
  It never moves back: a replica that has disconnected still had the data when it acknowledged.
* Without `need`, the bound can wait for any one replica instead (await_any()). That wait may be
  given up, so nothing is refused for it (rule wait-while-one-keeps-up).
* A write with its own ack level is *held*: the bound stays below it until that level is met or the
  wait times out.
* Each connected replica counts once. Replicas of replicas don't count.
* Each wait ends with one Verdict: whether the level was met, and how many replicas had reached it.
  A level that was not reached is never reported as met.

Rule commit-own-epoch-first: the bound stays at 0 until a batch of the leader's own epoch has
reached the level. Batches of earlier epochs are committed only together with that one. However many
disks have them, a failover would still prefer a shorter log that ends in a later epoch (Raft,
section 5.4.2).

Rule commit-by-majority: in a shard, the bound is what a majority of the voters has on disk. The
leader counts as having every batch, because its store commits only what is on its own disk, however
far the bound is.

Acknowledgements belong to one leadership: a node gets a new AckRules whenever it begins to lead.

Not here: durability on this node (store/commit/group_commit.py); how acknowledgements arrive
(primary.py).
Threading: one thread.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import NamedTuple

from marram.cluster.quorum import EVERYTHING, reached


class Level(IntEnum):
    """What a replica has done with a batch that it acknowledges."""

    RECEIVED = 1  # the replica has applied the batch
    ON_DISK = 2  # the replica has made the batch durable


class Verdict(NamedTuple):
    """The outcome of a wait.

    met: whether enough replicas have reached the ack level.
    replicas: how many replicas have reached it.
    """

    ticket: int
    met: bool
    replicas: int


class _Wait(NamedTuple):
    sequence: int
    replicas: int
    level: Level
    deadline_ns: int | None


class AckRules:
    """The positions that replicas have acknowledged to one leader, and the resulting bound.

    need: how many replicas every write must reach before it is committed (--min-acks); 0 for none.
    level: whether those replicas must have received the write, or have it on disk.
    since: the sequence number of a batch of the leader's own epoch (rule commit-own-epoch-first).
    me, voters: in a shard, the leader's node id and the sets of voters; see quorum.reached().
    """

    def __init__(
        self,
        need: int = 0,
        level: Level = Level.ON_DISK,
        since: int = 0,
        *,
        me: bytes = b"",
        voters: tuple[Collection[bytes], ...] = (),
    ) -> None:
        self.need = need
        self.level = level
        self.since = since
        self._me = me
        self._voters = voters
        self.awaits_any: bool = False
        """Whether a write waits for one replica for now, although `need` is 0."""
        self.is_bounded: bool = self._needs_others()
        """Whether a write needs another node before it is committed."""
        # Each replica's acknowledged (received, durable) sequence numbers, by node id.
        self._positions: dict[bytes, tuple[int, int]] = {}
        # The newest sequence number that has reached the ack level required of all writes.
        self._reached = 0
        self._waits: dict[int, _Wait] = {}  # by ticket
        self._tickets = 0
        # These heaps of tickets let an acknowledgement visit only the waits that it ends. `_asked`
        # has all waits, grouped by (replicas, level); `_held` has the waits that hold a write;
        # `_timed` has the waits with a deadline. The ticket of an ended wait is dropped lazily,
        # when it reaches the top of a heap.
        self._asked: dict[tuple[int, Level], list[tuple[int, int]]] = {}
        self._held: list[tuple[int, int]] = []
        self._timed: list[tuple[int, int]] = []

    # -- replicas ----------------------------------------------------------------------------------

    def acked(self, replica: bytes, received: int, durable: int) -> list[Verdict]:
        """Record the positions of a replica, given by node id. Returns the waits that this ends."""
        before = self._positions.get(replica, (0, 0))
        self._positions[replica] = (max(before[0], received), max(before[1], durable))
        # A replica that only repeats what a quorum has acknowledged cannot move the bound.
        if received > self._reached:
            self._count()
        met: list[Verdict] = []
        for asked, heap in self._asked.items():
            newest = self._reached_by(*asked)
            while heap and (heap[0][0] <= newest or heap[0][1] not in self._waits):
                ticket = heapq.heappop(heap)[1]
                if ticket in self._waits:
                    met.append(self._end(ticket))
        return met

    def left(self, replica: bytes) -> None:
        """A replica has disconnected, and no longer counts."""
        self._positions.pop(replica, None)

    def set_voters(self, voters: tuple[Collection[bytes], ...], committed: int) -> None:
        """Switch to new voters. `committed` is the position committed under the old voters."""
        self._reached = max(self._reached, committed)
        self._voters = voters
        self.is_bounded = self._needs_others()
        self._count()

    def await_any(self, awaits_any: bool, committed: int) -> None:
        """Begin or stop waiting for one replica. `committed` is the position committed so far."""
        self.awaits_any = awaits_any
        self.set_voters(self._voters, committed)

    def positions(self) -> dict[bytes, int]:
        """The newest batch that each connected replica has at `level`, by node id."""
        return {replica: both[self.level - 1] for replica, both in self._positions.items()}

    # -- the bound ---------------------------------------------------------------------------------

    @property
    def bound(self) -> int | None:
        """The highest position that may be committed; None: there is no bound."""
        bound = self._reached if self.is_bounded else None
        held = self._first(self._held)
        if held is None:
            return bound
        return held - 1 if bound is None else min(bound, held - 1)

    def unheld(self, sequence: int) -> int:
        """Return `sequence`, or the position before the first held write if that is lower."""
        held = self._first(self._held)
        return sequence if held is None else min(sequence, held - 1)

    @property
    def is_known(self) -> bool:
        """Whether `since` has reached the level that every write needs.

        Until then a primary with an ack level, or the leader of a shard, answers no reads: its log
        may end in batches that never reached their level.
        """
        return not self.is_bounded or self.awaits_any or self._reached >= self.since

    @property
    def awaits_disks(self) -> bool:
        """Whether the server's ack level or a pending wait requires Level.ON_DISK."""
        if (self.need or self.awaits_any) and self.level is Level.ON_DISK:
            return True
        return any(heap and level is Level.ON_DISK for (_, level), heap in self._asked.items())

    def count(self, sequence: int, level: Level) -> int:
        """How many connected replicas have `sequence` at a level."""
        index = level - 1
        return sum(position[index] >= sequence for position in self._positions.values())

    def reached(self, values: Mapping[bytes, int]) -> int:
        """Return the highest value that a commit quorum of replicas has reached.

        values: a number for each replica, by node id. A missing replica counts as 0.
        """
        if self._voters:
            return reached({**values, self._me: EVERYTHING}, *self._voters)
        ranked = [EVERYTHING, *sorted(values.values(), reverse=True)]
        return ranked[self.need] if self.need < len(ranked) else 0

    # -- waits -------------------------------------------------------------------------------------

    def wait(
        self,
        sequence: int,
        replicas: int,
        level: Level,
        deadline_ns: int | None,
        *,
        holds: bool = False,
    ) -> int | Verdict:
        """Begin to wait until `replicas` replicas have acknowledged `sequence` at `level`.

        deadline_ns: on the clock that is passed to tick(); None for no limit.
        holds: keep the bound below the write meanwhile. That is possible only right after the write
        was appended, before its commit group is written.

        Returns the ticket that a later Verdict will carry. If the level is met already, returns the
        Verdict itself, with ticket 0.
        """
        have = self.count(sequence, level)
        if have >= replicas:
            return Verdict(0, True, have)
        self._tickets += 1
        ticket = self._tickets
        self._waits[ticket] = _Wait(sequence, replicas, level, deadline_ns)
        asked = self._asked.setdefault((replicas, level), [])
        # Call _first() for its side effect: it drops ended waits from the top of the heap.
        self._first(asked)
        heapq.heappush(asked, (sequence, ticket))
        if holds:
            heapq.heappush(self._held, (sequence, ticket))
        if deadline_ns is not None:
            heapq.heappush(self._timed, (deadline_ns, ticket))
        return ticket

    def forget(self, ticket: int) -> None:
        """Cancel a wait, and stop holding its write. An unknown ticket is ignored."""
        self._waits.pop(ticket, None)

    def tick(self, now_ns: int) -> list[Verdict]:
        """End the waits that have timed out."""
        late: list[Verdict] = []
        while (deadline_ns := self.deadline_ns) is not None and deadline_ns <= now_ns:
            late.append(self._end(heapq.heappop(self._timed)[1]))
        return late

    @property
    def deadline_ns(self) -> int | None:
        """The time at which the next wait times out; None if no wait has a deadline."""
        return self._first(self._timed)

    def end(self) -> list[Verdict]:
        """End all waits, met or not, because this node no longer leads."""
        return [self._end(ticket) for ticket in list(self._waits)]

    # -- private -----------------------------------------------------------------------------------

    def _needs_others(self) -> bool:
        return self.need > 0 or self.awaits_any or reached({self._me: 1}, *self._voters) == 0

    def _count(self) -> None:
        """Advance `_reached` to the newest position that meets the required ack level."""
        if not self.is_bounded:
            return
        if self._voters:
            on_disk = {member: durable for member, (_, durable) in self._positions.items()}
            newest = reached({**on_disk, self._me: EVERYTHING}, *self._voters)
        else:
            newest = self._reached_by(self.need or 1, self.level)
        if newest >= self.since or self.awaits_any:
            self._reached = max(self._reached, newest)

    def _reached_by(self, count: int, level: Level) -> int:
        """The newest sequence that `count` replicas have at a level; -1 if fewer are connected.

        count: at least 1.
        """
        index = level - 1
        positions = sorted((p[index] for p in self._positions.values()), reverse=True)
        return positions[count - 1] if len(positions) >= count else -1

    def _first(self, heap: list[tuple[int, int]]) -> int | None:
        """Drop ended waits from the top of a heap; return the sort key of the first live one."""
        while heap and heap[0][1] not in self._waits:
            heapq.heappop(heap)
        return heap[0][0] if heap else None

    def _end(self, ticket: int) -> Verdict:
        wait = self._waits.pop(ticket)
        have = self.count(wait.sequence, wait.level)
        return Verdict(ticket, have >= wait.replicas, have)
