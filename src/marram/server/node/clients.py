"""The connected clients, and commands that are held back: CLIENT PAUSE and CLIENT UNBLOCK.

Six independent conditions hold a command back:

    pause         CLIENT PAUSE, until its timeout or CLIENT UNPAUSE
    write stall   while the storage engine can't keep up (stalls.py)
    write lock    while another session holds it (SNAPSHOT LOCK); after a timeout the write fails
    no leader     while this node's shard has none, or hands over (server/raft/member.py)
    loading       while a full copy or a rollback replaces the map (rule one-map)
    slot move     while the command's keys are moving to another shard (sharding/own_slots.py)

Held commands run in their order of arrival once no condition applies to them. A session has one at
most: its reply is a Deferred, so the listener runs nothing else of that session in the meantime.
The writes that were parsed together with it count their wait for the lock from the same moment.
Otherwise the last of a hundred would fail after a hundred timeouts.

A held command never runs after its client has stopped sending. Such a client has usually
disconnected, and has retried the command elsewhere.

Not here: a session's state (session.py) and its socket (server/listeners/).
Threading: the node's thread.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import starmap
from typing import Final

from marram.commands.conditional import lock_options, lock_timeout, timeout_of
from marram.commands.spec import CommandError
from marram.foundation.arguments import LOCK_WAIT_S, WRITE_LOCKED
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import Deferred
from marram.server.node.loop import Loop, Timer
from marram.server.node.session import Session

# This command is never paused, or CLIENT PAUSE ALL could not be ended.
_UNPAUSE: Final = "client|unpause"

_LOCK: Final = "snapshot|lock"

# STEP waits only briefly for the write lock. Its client then falls back to a transaction, which can
# read while the lock is held.
_STEP_WAIT_MS: Final = 100

# These commands write to the store, although their flags in Redis do not say so.
CHANGE_USERS: Final = ("acl|setuser", "acl|deluser")

NOT_RUN: Final = "UNBLOCKED the command had to wait, and was not run"

Settle = Callable[[Deferred, Reply], None]
"""settle(deferred, reply): resolve a deferred."""

Resume = Callable[[Session, list[bytes], Deferred], None]
"""resume(session, args, deferred): run a held command and resolve the deferred with its reply."""


class Clients:
    """The open sessions by id, and their held commands."""

    def __init__(
        self,
        env: Env,
        loop: Loop,
        resume: Resume,
        settle: Settle,
        on_change: Callable[[], None],
        may_write: Callable[[CommandEntry, list[bytes]], bool],
        refuse: Callable[[Session, CommandEntry, str], ErrorReply],
    ) -> None:
        """on_change: called when `paused` may have changed. may_write: whether a call may write.

        refuse: returns the error reply for a command that is not run.
        """
        self._refuse = refuse
        self.lock_holder: Session | None = None
        self._locked_ns = 0
        self.undone_claims: OrderedDict[bytes | int, None] = OrderedDict()
        """The job claims that clients have recently undone, oldest first (control/steps.py)."""
        self._may_write = may_write
        self._env = env
        self._loop = loop
        self._resume = resume
        self._settle = settle
        self._on_change = on_change
        self._sessions: dict[int, Session] = {}
        self._next_id = 1
        self.opened: int = 0
        # True after the write lock is released, until the held commands have had their chance to
        # take it. New commands must not overtake them.
        self._is_passing_lock = False
        self._stalled = False
        self._is_leaderless = False
        self.is_loading = False
        self.is_moving: Callable[[Session, CommandEntry, list[bytes]], bool] | None = None
        """Whether a command must wait for a slot move to end. None while no slots are moving."""
        self._is_paused = False
        self._pause_ends_ns = 0
        self._pause_writes_only = False
        self._timer: Timer | None = None
        self._held: dict[Deferred, tuple[Session, CommandEntry, list[bytes]]] = {}
        self._releasing = False
        # Each held command stops waiting for the write lock at its deadline. One timer serves all
        # of the deadlines.
        self._lock_deadlines: dict[Deferred, int] = {}
        # For a session whose write has just timed out on the lock, when that wait began. The rest
        # of its pipeline counts its wait from the same time.
        self._waited_since_ns: dict[Session, int] = {}
        self._lock_timer: Timer | None = None
        self._lock_timer_ns = 0

    def __iter__(self) -> Iterator[Session]:
        return iter(list(self._sessions.values()))

    def __len__(self) -> int:
        return len(self._sessions)

    def next_id(self) -> int:
        """Return an id for a new session. Ids are never reused while the node runs."""
        self._next_id += 1
        return self._next_id - 1

    def add(self, session: Session) -> None:
        """Register a new session."""
        self._sessions[session.id] = session
        self.opened += 1

    def remove(self, session: Session) -> bool:
        """Unregister a session; False if it was not registered. Its wait is cancelled soon."""
        waiting = session.blocked
        if waiting is not None and self._held.pop(waiting, None) is None:
            self._loop.call_soon_threadsafe(partial(_forget, waiting))
        return self._sessions.pop(session.id, None) is not None

    def get(self, session_id: int) -> Session | None:
        """The session of that id, or None."""
        return self._sessions.get(session_id)

    def unblock(self, session: Session, *, with_error: bool) -> bool:
        """End a blocked command with a timeout or an error. Return False if none is blocked."""
        waiting = session.blocked
        if waiting is None or waiting.on_cancel is None:
            return False
        waiting.on_cancel(with_error)
        return True

    def give_up(self, session: Session) -> bool:
        """Call this when a client stops sending. A command that is held back fails unrun.

        Return whether a command is blocked, such as BLPOP. The listener then has to disconnect the
        client: ending the wait with a null reply would look like a timeout.
        """
        waiting = session.blocked
        if waiting is not None and self._held.pop(waiting, None) is not None:
            self._settle(waiting, ErrorReply(NOT_RUN))
        return waiting is not None and waiting.on_cancel is not None

    # -- pausing -----------------------------------------------------------------------------------

    @property
    def paused(self) -> bool:
        """Whether any condition but a slot move may hold commands back."""
        is_locked = self.lock_holder is not None or self._is_passing_lock
        is_waiting = self._stalled or self._is_leaderless or self.is_loading
        return self._is_paused or is_waiting or is_locked

    @property
    def is_in_pause(self) -> bool:
        """Whether CLIENT PAUSE holds the writes back."""
        return self._is_paused

    @property
    def stalled(self) -> bool:
        """Whether there is a write stall."""
        return self._stalled

    @property
    def is_leaderless(self) -> bool:
        """Whether commands are held until the shard has a leader."""
        return self._is_leaderless

    def pause(self, duration_ms: int, *, writes_only: bool) -> None:
        """Hold commands back for a while. Two pauses merge: the later end, the stricter mode."""
        ends_ns = self._env.monotonic_ns() + duration_ms * 1_000_000
        if self._is_paused:
            writes_only = writes_only and self._pause_writes_only
            ends_ns = max(ends_ns, self._pause_ends_ns)
        self._is_paused = True
        self._pause_ends_ns = ends_ns
        self._pause_writes_only = writes_only
        self._arm()
        self._on_change()

    def unpause(self) -> None:
        """End the pause. Commands that another condition holds keep waiting."""
        if not self._is_paused:
            return
        self._is_paused = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._on_change()
        self.release()

    def stall(self, stalled: bool) -> None:
        """Begin or end a write stall. Commands that another condition holds keep waiting."""
        if stalled != self._stalled:
            self._stalled = stalled
            self._on_change()
            if not stalled:
                self.release()

    def await_leader(self, is_leaderless: bool) -> None:
        """Begin or end holding the commands that read or write data, for lack of a leader."""
        if is_leaderless != self._is_leaderless:
            self._is_leaderless = is_leaderless
            self._on_change()
            if not is_leaderless:
                self.release()

    def await_load(self, is_loading: bool) -> None:
        """Begin or end holding the commands that use data, because the map is being loaded."""
        self.is_loading = is_loading
        self._on_change()
        self.release()

    def lock_writes(self, holder: Session | None) -> None:
        """Give the write lock to `holder`, so that other writers wait; None releases it."""
        self.lock_holder, self._locked_ns = holder, self._env.monotonic_ns()
        if holder is None and self._held:
            self._is_passing_lock = True
            # Do what release() does, but without the system calls that wake the loop.
            if not self._releasing:
                self._releasing = True
                self._loop.call_later(0, self._release)
        else:
            self._on_change()

    def lock_held_s(self) -> float:
        """Return how many seconds the write lock has been held; 0 if it is free."""
        return (self._env.monotonic_ns() - self._locked_ns) / 1e9 if self.lock_holder else 0

    def holds(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command has to wait."""
        if self.is_moving is not None and self.is_moving(session, entry, args):
            return True
        if self._is_locked_out(session, entry, args):
            return True
        if self._is_paused and entry.name != _UNPAUSE:
            if not self._pause_writes_only or self._may_write(entry, args):
                return True
            if entry.name == "exec" and any(starmap(self._may_write, session.queue or ())):
                return True
        if self.is_loading and reads_keys(entry, session.queue or ()):
            return True
        if self._is_leaderless:
            needs_leader = reads_keys(entry) or entry.may_write or entry.name in CHANGE_USERS
            if entry.name == "exec" or (session.queue is None and needs_leader):
                return True
        if self._stalled:
            if entry.name == "exec":
                return any(r.writes for r, _ in session.queue or ())
            # Inside MULTI the command is only queued, so it need not wait.
            return entry.writes and session.queue is None
        return False

    def hold(self, session: Session, entry: CommandEntry, args: list[bytes]) -> Deferred:
        """Keep a command until no condition holds it back; return its deferred reply."""
        deferred = session.blocked = Deferred()

        def over(reply: object) -> None:
            session.blocked = None
            self._lock_deadlines.pop(deferred, None)

        deferred.on_done(over)
        self._held[deferred] = session, entry, args
        if self._is_locked_out(session, entry, args):
            since_ns = self._waited_since_ns.get(session) or self._env.monotonic_ns()
            until_ns = since_ns + int(_lock_wait_s(entry, args) * 1e9)
            self._lock_deadlines[deferred] = until_ns
            if self._lock_timer is None or until_ns < self._lock_timer_ns:
                self._arm_lock_timer(until_ns)
        return deferred

    def release(self) -> None:
        """Schedule the held commands that may run now. They never run inside the caller."""
        if not self._releasing:
            self._releasing = True
            self._loop.call_soon_threadsafe(self._release)

    def _release(self) -> None:
        was_passing, self._is_passing_lock, self._releasing = self._is_passing_lock, False, False
        for deferred, (session, entry, args) in list(self._held.items()):
            if session.id not in self._sessions:
                self._held.pop(deferred, None)
            elif self.lock_holder is not None and deferred in self._lock_deadlines:
                # HOT: an earlier command has taken the lock, so this command must keep waiting.
                continue
            # Check each command afresh: one that ran may have closed a session or begun a pause.
            # is_connected() catches a disconnect that the loop has not reported yet.
            elif (
                deferred in self._held
                and not self.holds(session, entry, args)
                # SNAPSHOT LOCK changes no data, so it is harmless after a disconnect.
                and (entry.name == _LOCK or session.is_connected())
            ):
                del self._held[deferred]
                self._resume(session, args, deferred)
        if was_passing and self.lock_holder is None:
            self._on_change()

    def _is_locked_out(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        if session is self.lock_holder or (self.lock_holder is None and not self._is_passing_lock):
            return False
        if entry.name == "pexpire" and _is_renewal(session, args):
            return False
        if entry.name == "exec":
            return any(starmap(self._writes, session.queue or ()))
        # Inside MULTI the command is only queued, so it need not wait.
        return session.queue is None and self._writes(entry, args)

    def _writes(self, entry: CommandEntry, args: list[bytes]) -> bool:
        return self._may_write(entry, args) if entry.is_script else entry.writes

    def _arm_lock_timer(self, until_ns: int) -> None:
        if self._lock_timer is not None:
            self._lock_timer.cancel()
        left_ns, self._lock_timer_ns = until_ns - self._env.monotonic_ns(), until_ns
        self._lock_timer = self._loop.call_later(max(0, left_ns) / 1e9, self._refuse_overdue)

    def _refuse_overdue(self) -> None:
        """Refuse the writes that have waited for the write lock for as long as they may."""
        self._lock_timer, now_ns = None, self._env.monotonic_ns()
        for deferred, until_ns in list(self._lock_deadlines.items()):
            if until_ns <= now_ns:
                self._lock_deadlines.pop(deferred, None)
                if deferred in self._held:
                    session, entry, args = self._held.pop(deferred)
                    self._waited_since_ns[session] = until_ns - int(_lock_wait_s(entry, args) * 1e9)
                    self._settle(deferred, self._refuse(session, entry, f"LOCKED {WRITE_LOCKED}"))
        # Clear the start times after the listeners have resumed these pipelines, and before they
        # parse new requests.
        self._loop.call_soon_threadsafe(self._waited_since_ns.clear)
        if self._lock_deadlines:
            self._arm_lock_timer(min(self._lock_deadlines.values()))

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        left_ns = self._pause_ends_ns - self._env.monotonic_ns()
        self._timer = self._loop.call_later(max(0, left_ns) / 1e9, self._on_timeout)

    def _on_timeout(self) -> None:
        self._timer = None
        if self._env.monotonic_ns() < self._pause_ends_ns:
            # The timer has fired early: the loop's clock and ours can differ by a millisecond.
            self._arm()
        else:
            self.unpause()


def reads_keys(entry: CommandEntry, queue: Iterable[tuple[CommandEntry, list[bytes]]] = ()) -> bool:
    """Whether a command uses the map. queue: the commands that an EXEC would run."""
    if entry.name == "exec":
        return any(reads_keys(queued) for queued, _ in queue)
    return entry.reveals or entry.name in ("cluster|countkeysinslot", "cluster|getkeysinslot")


def _is_renewal(session: Session, args: list[bytes]) -> bool:
    """Whether a PEXPIRE is a marram client's lease renewal (rule renewals-wait-for-nothing).

    A PEXPIRE without XX must wait for the write lock: a client that waits for a lock sends it in
    order to wait for the previous holder's transaction.
    """
    is_own = session.lib_name.startswith(b"marram") or args[1].startswith(b"marram-")
    return is_own and args[3:] == [b"XX"] and not args[2].startswith((b"0", b"-"))


def _lock_wait_s(entry: CommandEntry, args: list[bytes]) -> float:
    """Return how long a write waits for the write lock."""
    timeout_ms = None
    try:
        if entry.name == "commitif":
            timeout_ms = timeout_of(args)
        elif entry.name == "incrat":
            timeout_ms = lock_timeout(args[8:])
        elif entry.name == "step":
            timeout_ms = _STEP_WAIT_MS
        elif entry.name == _LOCK:
            timeout_ms = lock_options(args)[0]
    except CommandError:
        # The command has no timeout, or a malformed one that its handler will report.
        pass
    return LOCK_WAIT_S if timeout_ms is None else timeout_ms / 1000


def _forget(waiting: Deferred) -> None:
    """Cancel the wait of a client that left; a timer or a wait list would keep it alive."""
    if not waiting.done and waiting.on_cancel is not None:
        waiting.on_cancel(False)
