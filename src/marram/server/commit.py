"""Drives the store's group commit from the event loop, and releases the replies that wait for it.

A command applies its batch at once, but its reply is held until the batch is committed. So is the
reply to a read that saw the batch. This chain of calls commits a write and releases its reply:

    1  EpollListener.turn()   runs the requests of all ready clients; their batches join the open
                              commit group (listeners/resp.py; other listeners call wake(), or
                              wake_after_requests())
    2  Committer.write()      has the group written and synced: by GroupCommit.flush() on the loop,
                              or by the sync thread, which then calls back _written()
    3  Connection.flush()     sends the replies if their position is committed by now; otherwise
                              it keeps them and calls hold() (HTTP and gRPC call wait())
    4  Committer._release()   calls release() of all PendingReplies whose position is committed
    5  Connection.release()   sends the replies

If replicas must have the write first, a durable group is not committed yet, and step 4 waits for:

    a  Audience.advanced()       sends the group to the replicas (push.py); a shard's leader
                                 has done that before its sync, in Audience.send_ahead()
    b  acked()                   passes a replica's ack from replica_connection.py through
                                 replication/replication.py and replication/ack_levels.py to
                                 replication/acks.py, which computes how far enough replicas have
                                 got
    c  GroupCommit.set_bound()   moves `committed` up to there
    d  Committer.advance()       is called through listeners/links.py, and does step 4

Each connection's replies are released in the order of its requests. Once the log has failed, every
reply that waits, or would wait, for an uncommitted position becomes an "outcome unknown" error.

Which thread syncs: batches that arrive while a group is being written share the next group. Syncing
on the loop avoids two thread switches, and all requests that arrive meanwhile form one large group.
But it blocks all clients. So the loop syncs in only three cases: one client is active; all clients
only write, and recent syncs took less than SHORT_NS; or recent syncs took less than BRIEF_NS, and
no replica or change feed is connected. Otherwise the sync thread does it. That thread also writes
every group over _LARGE_GROUP_BYTES, whether or not it is synced.

The loop never syncs on a replica, nor while commits wait for other nodes. It has to exchange acks
and heartbeats meanwhile: otherwise a stalled disk would make a shard elect another leader.

ReadIndex: a shard's leader may have been deposed without knowing it. So a reply that reveals data
is also held until a majority has answered a heartbeat that was sent after the read. Heartbeats are
numbered: a read notes `next_heartbeat`, and waits until `confirmed` has reached that number. So all
reads between two heartbeats wait for the same one. `next_heartbeat` is 0 on a server that does not
lead a shard, and on a leader that is its shard's only voter.

Rule turns-end-in-time: a run of requests or of replicated batches returns to the loop after about
TURN_NS, and continues in a later turn. The loop also answers the other nodes' heartbeats, so a long
turn would cause an election. A count is no such bound: the same work takes many times as long
while other threads have the GIL, or other processes the cores. A single command or message is never
interrupted.

Not here: what is in a group, and the log (storage/store/commit/group_commit.py).
Threading: the event loop's thread, except for _write_groups(), which is the sync thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final, Protocol

from marram.errors import OutcomeUnknown, StoreFailed
from marram.foundation.env.api import Env, Task
from marram.foundation.knobs import knob
from marram.server.logs import event
from marram.storage.store.clock import ask
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.commit.wait_queue import Waiter
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server")

STILL_REPLICATING: Final = (
    "this is still replicating: too few replicas had it in time; it may yet reach them, or be lost"
)

TURN_NS: Final = 20_000_000
"""The time budget of one turn of the event loop (rule turns-end-in-time).

A replicated write takes several turns, both at the leader and at a follower.
"""
_STREAK_GROUPS: Final = 8
"""How many consecutive groups must have a single client, or only writers, before the loop syncs."""
_GATHER_TURNS: Final = 2
"""For how many more turns of the loop the writes of HTTP and gRPC gather before their sync.

With 8 writers, 8 then share a sync instead of 3, and with 50, 46 instead of 18. More gains nothing.
"""
_LARGE_GROUP_BYTES: Final = knob("server.commit.large_group_bytes", 4 << 20)
"""Writing a larger group would block the loop for milliseconds, even without a sync."""
SHORT_NS: Final = 2_000_000
"""The longest sync for which the loop may block if several clients are active."""
BRIEF_NS: Final = 500_000
"""The longest sync for which the loop may block if clients read, too."""


class PendingReplies:
    """Replies that the committer holds back. A connection is one; subclasses keep the bytes.

    The oldest of the replies can be sent when both of these have been reached:
    waits_for_position: the sequence number that must be committed.
    waits_for_heartbeat: the heartbeat that a majority must have answered (ReadIndex); 0 for none.
    """

    __slots__ = ("waits_for_heartbeat", "waits_for_position")

    def __init__(self, waits_for_position: int = 0, waits_for_heartbeat: int = 0) -> None:
        self.waits_for_position: int = waits_for_position
        self.waits_for_heartbeat: int = waits_for_heartbeat

    def release(self, committed: int) -> None:
        """Send the replies up to `committed`. If some still wait, call Committer.hold() again."""

    def fail(self) -> None:
        """The log has failed: no position that is uncommitted now will ever be committed."""

    def give_up(self, first: int, last: int) -> None:
        """The outcome of positions [first, last] is unknown. For the others, call hold() again."""


class Audience(Protocol):
    """Sends each written group to replicas, or acks it upstream. Called only while `is_there`."""

    is_there: bool

    def send_ahead(self) -> None:
        """The open group is about to be written."""
        ...

    def advanced(self) -> None:
        """Called when the durable or committed position may have advanced."""
        ...


class _NoAudience:
    is_there = False

    def send_ahead(self) -> None:
        """Do nothing."""

    def advanced(self) -> None:
        """Do nothing."""


class Committer:
    """Decides when a server's commit groups are written, and releases the pending replies."""

    __slots__ = (
        "_alone_streak",
        "_jobs",
        "_log_waiter",
        "_loop",
        "_store",
        "_task",
        "_waiting",
        "_writers_streak",
        "_writing",
        "audience",
        "client",
        "confirmed",
        "group_commit",
        "has_answered",
        "in_turn",
        "is_alone",
        "is_armed",
        "leased_until_ns",
        "next_heartbeat",
        "positions",
        "request_heartbeat",
        "turn_ends_ns",
    )

    def __init__(self, store: Store, env: Env, loop: asyncio.AbstractEventLoop) -> None:
        self.audience: Audience = _NoAudience()
        # ReadIndex. On a shard's leader, raft/membership.py keeps these three up to date.
        # A read has to wait for `next_heartbeat`.
        self.next_heartbeat: int = 0
        # `confirmed` is the newest heartbeat that a majority has answered.
        self.confirmed: int = 0
        # Until this time, the leader's lease lets reads skip the wait.
        self.leased_until_ns: int = 0
        self.request_heartbeat: Callable[[], None] = _do_nothing
        """Called when a reply waits for a heartbeat, so that one is sent."""
        # HOT: connections read `committed` through this direct reference.
        self.positions: LogPositions = store.positions
        self.group_commit: GroupCommit = store.group_commit
        self._store = store
        self._loop = loop
        self._waiting: list[PendingReplies] = []
        # During a turn, a listener is running commands, and it calls write() afterwards.
        self.in_turn: bool = False
        # When this turn's time is used up; 0 until is_turn_over() is first called in the turn.
        self.turn_ends_ns: int = 0
        # This is True while write() is scheduled, or the turn's end will call it.
        self.is_armed: bool = False
        self._writing = False  # the sync thread has a job
        self._log_waiter = Waiter(0, True)
        # write() uses the next fields to choose the thread that syncs. Connections set the public
        # ones.
        self.client: object = None  # the client that ran commands last
        # `client` is alone if no other client has run a command since the last group.
        self.is_alone: bool = False
        self._alone_streak = 0  # consecutive commit groups for which `is_alone` held
        # This is True if some reply since the last group has needed no commit.
        self.has_answered: bool = False
        self._writers_streak = 0  # consecutive commit groups without `has_answered`
        self._jobs: SimpleQueue[int | None] = SimpleQueue()
        self._task: Task = env.start("marram-commit", self._write_groups)

    def note_client(self, client: object) -> None:
        """Record whose commands run now, so that write() can tell whether a client is alone."""
        if client is not self.client:
            self.client = client
            self.is_alone = False

    def is_turn_over(self) -> bool:
        """Whether pipelines must yield until the next turn (rule turns-end-in-time).

        All connections share one time budget. It starts at the turn's first call of this method, so
        that a turn of short pipelines never reads the clock.
        """
        now_ns = ask(self.group_commit.monotonic_ns)
        if not self.turn_ends_ns:
            self.turn_ends_ns = now_ns + TURN_NS
            # An epoll listener resets `turn_ends_ns` itself after its turn, which saves a callback.
            if not self.in_turn:
                self._loop.call_soon(self._reset_turn)
        return now_ns >= self.turn_ends_ns

    def may_delay(self) -> bool:
        """Whether write() should wait for more requests: several clients write, and none reads."""
        return (
            self.group_commit.sync_each
            and self.positions.last != self.positions.durable
            and not (self._writing or self.is_alone or self.has_answered)
        )

    def delay_limit_ns(self) -> int:
        """Return the commit delay: how long a turn may gather requests, at most one sync's time."""
        if self.positions.bound is not None:
            # No delay is needed: later requests gather while this group waits for replicas.
            return 0
        recent_sync_ns: int = self.group_commit.figures.recent_sync_ns
        return min(recent_sync_ns, SHORT_NS)

    def write(self) -> None:
        """Write the batches so far as one group, on this thread or on the sync thread."""
        self.is_armed = False
        if self._writing:
            return  # _written() starts the next group
        positions, group_commit = self.positions, self.group_commit
        # The batches may already be durable, because a checkpoint's thread also writes the log.
        is_written = positions.last == positions.durable or group_commit.failure is not None
        if not is_written and self.audience.is_there:
            self.audience.send_ahead()
        may_sync = self._may_sync()
        if not is_written and (
            positions.open.size_bytes > _LARGE_GROUP_BYTES
            or not group_commit.flush(self._log_waiter, may_sync)
        ):
            self._writing = True
            self._jobs.put(positions.last)
        elif self._waiting or self.audience.is_there or group_commit.failure is not None:
            self._advanced()

    def wake(self) -> None:
        """If there are new batches, have them written at the end of this turn of the loop."""
        if self.positions.last != self.positions.durable:
            self._arm()

    def wake_after_requests(self) -> None:
        """Like wake(), but first let the loop begin the HTTP and gRPC requests that are arriving.

        It takes several turns to read such a request, start its task, and run its command. Without
        this delay, the writers would stay in as many commit groups.
        """
        if not self.is_armed and self.may_delay() and self.positions.bound is None:
            self.is_armed = True
            self._loop.call_soon(self._write_after, _GATHER_TURNS)
        else:
            self.wake()

    def appended(self) -> None:
        """Like wake(), but notify the audience even if another thread has written the batches.

        After wake() the audience would find them only at its next tick, unless a reply is held.
        """
        self._arm()

    def heartbeat_to_wait_for(self) -> int:
        """Return the heartbeat that the replies to all reads so far must wait for; 0 for none."""
        if (
            self.next_heartbeat <= self.confirmed
            or self.group_commit.monotonic_ns() < self.leased_until_ns
        ):
            return 0
        return self.next_heartbeat

    def advance(self) -> None:
        """Release replies after other nodes' answers have moved `committed` or `confirmed`."""
        self._release()

    def give_up(self, first: int, last: int) -> None:
        """Fail the replies that wait for a position of [first, last]: their outcome is unknown."""
        waiting, self._waiting = self._waiting, []
        # Don't filter by `waits_for_position`: for a pipeline that is only its newest write.
        for pending in waiting:
            pending.give_up(first, last)

    def hold(self, pending: PendingReplies) -> None:
        """Release `pending` once its position and heartbeat are reached, or fail it."""
        if pending.waits_for_heartbeat > self.confirmed:
            self.request_heartbeat()
        if (
            self.group_commit.failure is not None
            and pending.waits_for_position > self.positions.committed
        ):
            pending.fail()
        else:
            self._waiting.append(pending)
            # Schedule write() even if there is nothing to write: another thread may have committed
            # the position since the caller checked, and only write() would notice that.
            self._arm()

    def wait(self, position: int) -> asyncio.Future[None]:
        """Begin to wait until `position` is committed, and everything read so far may be shown.

        The future may be awaited later, or never. It raises OutcomeUnknown.
        """
        heartbeat, future = self.heartbeat_to_wait_for(), self._loop.create_future()
        if position > self.positions.committed or heartbeat:
            self.hold(_PendingResponse(self, position, heartbeat, future))
        else:
            future.set_result(None)
        return future

    def close(self) -> None:
        """Stop the sync thread, after its current job."""
        self._jobs.put(None)
        self._task.join()

    # -- private -----------------------------------------------------------------------------------

    def _reset_turn(self) -> None:
        self.turn_ends_ns = 0

    def _write_after(self, turns: int) -> None:
        if turns:
            self._loop.call_soon(self._write_after, turns - 1)
        else:
            self.write()

    def _may_sync(self) -> bool:
        """Count a group, and return whether the loop may block for its sync."""
        self._alone_streak = self._alone_streak + 1 if self.is_alone else 0
        self._writers_streak = 0 if self.has_answered else self._writers_streak + 1
        self.is_alone, self.has_answered = True, False
        # Never block the loop while commits depend on the acknowledgements of other nodes.
        if self.positions.bound is not None:
            return False
        if self._alone_streak >= _STREAK_GROUPS:
            return True
        figures = self.group_commit.figures
        if self._writers_streak >= _STREAK_GROUPS:
            return figures.recent_sync_ns < SHORT_NS
        # The average of the syncs' times begins at 0, so it means nothing until some have run.
        is_brief = figures.syncs >= _STREAK_GROUPS and figures.recent_sync_ns < BRIEF_NS
        return is_brief and not self.audience.is_there

    def _arm(self) -> None:
        if not (self.is_armed or self._writing):
            self.is_armed = True
            if not self.in_turn:
                self._loop.call_soon(self.write)

    def _write_groups(self) -> None:
        """Run the sync thread. A job is a position to make durable."""
        while (position := self._jobs.get()) is not None:
            try:
                self._store.wait_durable(position)
            except StoreFailed:
                # The store has recorded its failure, and _release() will report it.
                pass
            except Exception:
                # The sync thread must survive. The store has recorded this failure too.
                _logger.exception("writing a commit group failed")
            self._loop.call_soon_threadsafe(self._written)

    def _written(self) -> None:
        self._writing = False
        # Call wake() before sending replies, during which a checkpoint's thread may write the next
        # group. wake() would then find nothing to write, and that group's replies would be stuck.
        self.wake()
        self._advanced()

    def _advanced(self) -> None:
        if self.positions.committed < self.positions.durable and (
            self.positions.bound is None or self.positions.committed < self.positions.bound
        ):
            # In the interpreted build, another thread may have advanced `durable` but not yet
            # `committed`. That thread does not notify the loop, so wait for it by taking the lock,
            # which it holds for both steps.
            with self.group_commit.lock:
                pass
        self._release()
        if self.audience.is_there:
            self.audience.advanced()

    def _release(self) -> None:
        committed = self.positions.committed
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            if (
                pending.waits_for_position <= committed
                and pending.waits_for_heartbeat <= self.confirmed
            ):
                pending.release(committed)
            else:
                self._waiting.append(pending)
        if self.group_commit.failure is not None:
            self._fail()

    def _fail(self) -> None:
        waiting, self._waiting = self._waiting, []
        event(
            _logger,
            logging.ERROR,
            "store failed",
            error=str(self.group_commit.failure),
            replies_in_doubt=len(waiting),
        )
        for pending in waiting:
            pending.fail()


class _PendingResponse(PendingReplies):
    """The response to an HTTP or gRPC request, whose coroutine awaits `future`."""

    __slots__ = ("committer", "future")

    def __init__(
        self, committer: Committer, position: int, heartbeat: int, future: asyncio.Future[None]
    ) -> None:
        super().__init__(position, heartbeat)
        self.committer = committer
        self.future = future

    def release(self, committed: int) -> None:
        if not self.future.done():
            self.future.set_result(None)

    def fail(self) -> None:
        self._doubt("the log failed before this was known to be durable")

    def give_up(self, first: int, last: int) -> None:
        in_doubt = (
            first <= self.waits_for_position or self.waits_for_heartbeat > self.committer.confirmed
        )
        if in_doubt and self.waits_for_position <= last:
            self._doubt(STILL_REPLICATING)
        elif not self.future.done():
            self.committer.hold(self)

    def _doubt(self, why: str) -> None:
        if not self.future.done():
            self.future.set_exception(OutcomeUnknown(why))
            # Mark the exception as retrieved, or asyncio would log it if the request has ended.
            self.future.exception()


def _do_nothing() -> None:
    """The default for Committer.request_heartbeat."""
