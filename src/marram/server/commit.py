"""Drives the store's commit groups from the event loop and releases the replies that wait.

Owns when a group is written, on which thread, and who is told; not what is in it, nor the log.

M1  a waiter is released only after its position is committed, in the order of positions.
M2  after the log failed every waiter, present and future, is failed: its outcome is unknown.
M3  the loop blocks on a sync only while everybody at work waits for it anyway: one client alone, or
    any number that only write, if the last syncs took less than SHORT_NS and no replica is behind.
M4  on the leader of a group a reply that reveals data leaves once the group has confirmed, after
    the data was read, that this server still leads: `confirmed` has reached the `heartbeat` that the
    reply was given. All that is read before the next pulse shares it. Elsewhere `heartbeat` is 0.

All batches that come while one group is being written share the next one. A group is written on the
loop itself where that costs nobody anything (M3): it spares two thread switches, and what comes
meanwhile is one turn of the loop, and so one large group. Otherwise the sync thread writes it.

Threading: everything on the loop's thread but _write_groups(), which is the sync thread.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final, Protocol

from marram.errors import OutcomeUnknown, StoreFailed
from marram.foundation.env.api import Env, Task
from marram.server.logs import event
from marram.storage.store.group_commit import GroupCommit
from marram.storage.store.positions import LogPositions
from marram.storage.store.store import Store
from marram.storage.store.wait_queue import Waiter as LogWaiter

_logger = logging.getLogger("marram.server")

STILL_REPLICATING: Final = (
    "this is still replicating: too few replicas had it in time; it may yet reach them, or be lost"
)

_STREAK_GROUPS: Final = 8
"""Groups in a row before one client counts as alone, or all as writers."""
SHORT_NS: Final = 2_000_000
"""As long as the loop may do anything that others have to wait for."""


class PendingReplies:
    """Whoever holds something back until a position is committed, `waits_for_position`, and a moment is
    confirmed, `waits_for_heartbeat` (M4)."""

    __slots__ = ("waits_for_heartbeat", "waits_for_position")

    def __init__(self, waits_for_position: int = 0, waits_for_heartbeat: int = 0) -> None:
        self.waits_for_position: int = waits_for_position
        self.waits_for_heartbeat: int = waits_for_heartbeat

    @property
    def waits_at(self) -> int:
        """Another name for waits_for_position."""
        return self.waits_for_position

    @waits_at.setter
    def waits_at(self, position: int) -> None:
        self.waits_for_position = position

    def release(self, committed: int) -> None:
        """Everything up to `committed` may go; what still waits registers anew with hold()."""

    def fail(self) -> None:
        """Nothing that waits will ever be committed."""

    def give_up(self, first: int, last: int) -> None:
        """What waits for a position of [first, last] is in doubt; the rest registers anew."""


class Audience(Protocol):
    """Whoever is told of each group: replicas are sent it, primaries told of it."""

    is_there: bool

    def advanced(self) -> None:
        """More is durable, or committed."""
        ...


class _NoAudience:
    is_there = False

    def advanced(self) -> None:
        """Nobody is told."""


class Committer:
    """The one driver of a store's commits. `client` says who caused work; see note_client()."""

    __slots__ = (
        "_alone_streak", "_jobs", "_log_waiter", "_loop", "_store", "_task", "_waiting",
        "_writers_streak", "_writing", "audience", "client", "confirmed", "group_commit",
        "has_answered", "in_turn", "is_alone", "is_armed", "leased_until_ns", "next_heartbeat",
        "on_doubt", "positions",
    )  # fmt: skip

    def __init__(self, store: Store, env: Env, loop: asyncio.AbstractEventLoop) -> None:
        self.audience: Audience = _NoAudience()
        self.next_heartbeat: int = 0  # what is read now has to wait for, ...
        self.confirmed: int = 0  # ... and how far the group has come
        self.leased_until_ns: int = 0  # until then nothing waits for it
        self.on_doubt: Callable[[], None] = _do_nothing
        """Called where something waits for a moment: the group has to be asked."""
        self.positions: LogPositions = store.positions  # HOT: connections read `committed`
        self.group_commit: GroupCommit = store.group_commit
        self._store = store
        self._loop = loop
        self._waiting: list[PendingReplies] = []
        self.in_turn: bool = False  # clients' commands run, and write() comes after them
        self.is_armed: bool = False  # write() is scheduled, or the turn's end will call it
        self._writing = False  # the sync thread has a job
        self._log_waiter = LogWaiter(0, True)
        self.client: object = None  # who ran commands last, ...
        self.is_alone: bool = False  # ... and whether nobody else did since the last group
        self._alone_streak = 0  # groups in a row that one client caused
        self.has_answered: bool = False  # without waiting, since the last group: a sync holds it up
        self._writers_streak = 0  # groups in a row without that
        self._jobs: SimpleQueue[int | None] = SimpleQueue()
        self._task: Task = env.start("marram-commit", self._write_groups)

    @property
    def moment(self) -> int:
        """Another name for next_heartbeat."""
        return self.next_heartbeat

    @moment.setter
    def moment(self, heartbeat: int) -> None:
        self.next_heartbeat = heartbeat

    def note_client(self, client: object) -> None:
        """Say whose commands run now, so that a client alone is known as such (M3)."""
        if client is not self.client:
            self.client = client
            self.is_alone = False

    def note_stream(self) -> None:
        """What runs now is a primary's stream: a sync must not keep us from its next part."""
        self.is_alone, self.has_answered = False, True

    def write(self) -> None:
        """Have the batches so far written, as one group: here, or by the sync thread (M3)."""
        self.is_armed = False
        if self._writing:
            return  # _written() goes on
        positions, group_commit = self.positions, self.group_commit
        self._alone_streak = self._alone_streak + 1 if self.is_alone else 0
        self._writers_streak = 0 if self.has_answered else self._writers_streak + 1
        self.is_alone, self.has_answered = True, False
        may_sync = self._alone_streak >= _STREAK_GROUPS or (
            self._writers_streak >= _STREAK_GROUPS
            and group_commit.figures.recent_sync_ns < SHORT_NS
            and positions.committed == positions.durable  # else replicas may answer any time
        )
        # Another thread may have written it: a checkpoint waits for positions, too.
        is_written = positions.last == positions.durable or group_commit.failure is not None
        if not is_written and not group_commit.flush(self._log_waiter, may_sync):
            self._writing = True
            self._jobs.put(positions.last)
        elif self._waiting or self.audience.is_there or group_commit.failure is not None:
            self._advanced()

    def wake(self) -> None:
        """A batch may have come: write it once this turn is over."""
        if self.positions.last != self.positions.durable:
            self._arm()

    def heartbeat_to_wait_for(self) -> int:
        """What a reply waits for that reveals what was read up to now; 0 for nothing (M4)."""
        if (
            self.next_heartbeat <= self.confirmed
            or self.group_commit.monotonic_ns() < self.leased_until_ns
        ):
            return 0
        return self.next_heartbeat

    def advance(self) -> None:
        """`committed` or `confirmed` moved without a group being written: others answered."""
        self._release()

    def give_up(self, first: int, last: int) -> None:
        """Tell those who wait for a position of [first, last] that its outcome is unknown."""
        waiting, self._waiting = self._waiting, []
        for pending in waiting:
            if pending.waits_for_position <= last:
                pending.give_up(first, last)
            else:
                self._waiting.append(pending)

    def hold(self, pending: PendingReplies) -> None:
        """Release `pending` when all it waits for has come, or fail it."""
        if pending.waits_for_heartbeat > self.confirmed:
            self.on_doubt()
        if (
            self.group_commit.failure is not None
            and pending.waits_for_position > self.positions.committed
        ):
            pending.fail()
        else:
            self._waiting.append(pending)
            # Whatever `last` says: another thread may have committed it after the caller looked,
            # and nobody else would look again.
            self._arm()

    async def wait(self, position: int) -> None:
        """Return once `position` is committed, and what was read may be told.

        Raises OutcomeUnknown.
        """
        heartbeat = self.heartbeat_to_wait_for()
        if position > self.positions.committed or heartbeat:
            pending = _PendingResponse(self, position, heartbeat, self._loop.create_future())
            self.hold(pending)
            await pending.future

    def close(self) -> None:
        """End the sync thread, after the job it has."""
        self._jobs.put(None)
        self._task.join()

    # -- private -----------------------------------------------------------------------------------

    def _arm(self) -> None:
        if not self.is_armed and not self._writing:
            self.is_armed = True
            if not self.in_turn:
                self._loop.call_soon(self.write)

    def _write_groups(self) -> None:
        """The sync thread: a job is the position to have committed."""
        while (position := self._jobs.get()) is not None:
            try:
                self._store.wait_durable(position)
            except StoreFailed:
                pass  # the store is latched: _release() finds it
            except Exception:  # the thread's last line of defence; the store is latched as well
                _logger.exception("writing a commit group failed")
            self._loop.call_soon_threadsafe(self._written)

    def _written(self) -> None:
        self._writing = False
        self._advanced()
        self.wake()

    def _advanced(self) -> None:
        self._release()
        if self.audience.is_there:
            self.audience.advanced()

    def _release(self) -> None:
        committed = self.positions.committed
        waiting, self._waiting = self._waiting, []
        keep = self._waiting.append
        for pending in waiting:
            if (
                pending.waits_for_position <= committed
                and pending.waits_for_heartbeat <= self.confirmed
            ):
                pending.release(committed)
            else:
                keep(pending)
        if self.group_commit.failure is not None:
            self._fail()

    def _fail(self) -> None:
        waiting, self._waiting = self._waiting, []
        event(
            _logger, logging.ERROR, "store failed",
            error=str(self.group_commit.failure), replies_in_doubt=len(waiting),
        )  # fmt: skip
        for pending in waiting:
            pending.fail()


class _PendingResponse(PendingReplies):
    """A waiter that is a future; for requests that are coroutines anyway."""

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
        if not self.future.done():
            self.future.set_exception(
                OutcomeUnknown("the log failed before this was known to be durable")
            )

    def give_up(self, first: int, last: int) -> None:
        in_doubt = (
            first <= self.waits_for_position or self.waits_for_heartbeat > self.committer.confirmed
        )
        if in_doubt and self.waits_for_position <= last and not self.future.done():
            self.future.set_exception(OutcomeUnknown(STILL_REPLICATING))
        elif not self.future.done():
            self.committer.hold(self)


def _do_nothing() -> None:
    """Nothing is to be told to anybody."""


Waiter = PendingReplies
