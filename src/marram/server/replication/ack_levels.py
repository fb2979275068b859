"""Ack levels on a node: the store's commit bound, and the clients that wait for replicas.

AckLevels connects AckRules to the store and the event loop. It passes acknowledgements to the
rules, sets the store's bound to theirs, and calls back each wait with its Verdict. Waits builds the
commands WAIT, WAITAOF, ACKS and WAITPOS on that.

* After every change of the rules, the ended waits are called back and the store's bound is updated,
  before anything else runs.
* A write with its own ack level is held before it is made (hold_after()), so that no commit group
  can commit it in between.

Not here: when a level is reached (replication/acks.py); the commands' syntax
(control/replication.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from marram.cluster.replication.acks import AckRules, Level, Verdict
from marram.commands.spec import CommandError
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import UNBLOCKED, Deferred
from marram.server.node.loop import Loop, Timer
from marram.server.node.session import AckRequest
from marram.server.node.work import Work
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.server.node.session import Session
    from marram.server.replication.role import Replication

OnVerdict = Callable[[Verdict], None]


class AckLevels:
    """The AckRules of the present leadership, and the callbacks of their waits."""

    def __init__(
        self, store: Store, env: Env, loop: Loop, on_committed: Callable[[], None]
    ) -> None:
        """on_committed: called when the store's `committed` has moved."""
        self.rules: AckRules = AckRules()
        self.is_on: bool = False
        """Whether this node decides what is committed: it is the primary."""
        self._store = store
        self._env = env
        self._loop = loop
        self._on_committed = on_committed
        self._callbacks: dict[int, OnVerdict] = {}
        self._timer: Timer | None = None
        self._timer_ns = 0

    @property
    def is_urgent(self) -> bool:
        """Whether any write or client waits for the replicas' acknowledgements."""
        return self.rules.is_bounded or bool(self._callbacks)

    @property
    def replicas(self) -> int:
        """How many connected replicas acknowledge."""
        return self.rules.count(0, Level.RECEIVED)

    # -- leadership --------------------------------------------------------------------------------

    def begin(self, rules: AckRules) -> None:
        """This node is the primary, and commits by these rules."""
        self._end()
        self.rules = rules
        self.is_on = True
        self._apply()

    def end(self) -> None:
        """This node is a replica: its upstream says what is committed."""
        self._end()
        self.rules = AckRules()
        self.is_on = False

    def _end(self) -> None:
        verdicts = self.rules.end()
        self.rules = AckRules()
        self._call_back(verdicts)

    # -- replicas ----------------------------------------------------------------------------------

    def acked(self, replica: bytes, received: int, durable: int) -> None:
        """Record the positions of a replica, given by node id."""
        if self.is_on:
            verdicts = self.rules.acked(replica, received, durable)
            if verdicts or self.rules.is_bounded:
                self._after(verdicts)

    def change_voters(self, voters: tuple[frozenset[bytes], ...]) -> None:
        """The shard's voters have changed."""
        self.rules.set_voters(voters, 0 if self.rules.is_bounded else self._store.committed)
        self._apply()

    def left(self, replica: bytes) -> None:
        """A replica has disconnected."""
        self.rules.left(replica)

    # -- waits -------------------------------------------------------------------------------------

    def wait(
        self, sequence: int, replicas: int, level: Level, timeout_ms: int, on_done: OnVerdict
    ) -> Callable[[], None]:
        """Call on_done() once so many replicas have `sequence`, or on timeout (0: no limit).

        That may be at once. Returns a function that ends the wait early, and calls on_done() with
        the number of replicas so far.
        """
        return self._wait(sequence, replicas, level, timeout_ms, on_done, holds=False)

    def hold_after(self, sequence: int) -> None:
        """Commit nothing after `sequence` until hold() or release(). Call it before the write."""
        bound = self.rules.bound
        self._store.group_commit.set_bound(sequence if bound is None else min(bound, sequence))

    def hold(
        self, sequence: int, replicas: int, level: Level, timeout_ms: int, on_done: OnVerdict
    ) -> Callable[[], None]:
        """Like wait(), but keep `sequence` uncommitted meanwhile. Call hold_after() first."""
        cancel = self._wait(sequence, replicas, level, timeout_ms, on_done, holds=True)
        self._apply()
        return cancel

    def release(self) -> None:
        """Undo hold_after(), because nothing was written."""
        self._apply()

    def _wait(
        self,
        sequence: int,
        replicas: int,
        level: Level,
        timeout_ms: int,
        on_done: OnVerdict,
        *,
        holds: bool,
    ) -> Callable[[], None]:
        deadline_ns = self._env.monotonic_ns() + timeout_ms * 1_000_000 if timeout_ms else None
        ticket = self.rules.wait(sequence, replicas, level, deadline_ns, holds=holds)
        if isinstance(ticket, Verdict):
            on_done(ticket)
            return lambda: None
        self._callbacks[ticket] = on_done
        self._arm()

        def cancel() -> None:
            if self._callbacks.get(ticket) is on_done:
                self.rules.forget(ticket)
                have = self.rules.count(sequence, level)
                self._after([Verdict(ticket, have >= replicas, have)])

        return cancel

    # -- time --------------------------------------------------------------------------------------

    def _arm(self) -> None:
        """Set the timer to the earliest deadline of a wait."""
        due_ns = self.rules.deadline_ns
        if due_ns is None or (self._timer is not None and self._timer_ns <= due_ns):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ns = due_ns
        left_ns = max(0, due_ns - self._env.monotonic_ns())
        self._timer = self._loop.call_later(left_ns / 1e9, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._after(self.rules.tick(self._env.monotonic_ns()))
        self._arm()

    # -- private -----------------------------------------------------------------------------------

    def _after(self, verdicts: Iterable[Verdict]) -> None:
        """The rules have changed: call back the ended waits, then update the bound.

        The order matters. A write that missed its level must be reported before it is committed, or
        its reply would be sent as a success.
        """
        self._call_back(verdicts)
        self._apply()

    def _apply(self) -> None:
        if self.is_on and self._store.group_commit.set_bound(self.rules.bound):
            self._on_committed()

    def _call_back(self, verdicts: Iterable[Verdict]) -> None:
        for verdict in verdicts:
            on_done = self._callbacks.pop(verdict.ticket, None)
            if on_done is not None:
                on_done(verdict)


class Waits:
    """The commands that wait for replicas or for a position: WAIT, WAITAOF, ACKS, WAITPOS."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._node = replication.node
        self._work = Work(replication.node.env, replication.node.loop, "marram-positions")

    def wait_replicas(
        self,
        position: int,
        replicas: int,
        timeout_ms: int,
        answer: Callable[[int], Any],
        *,
        on_disk: bool,
    ) -> Any:
        """WAIT: once so many replicas have the position, or on timeout, reply answer(how many).

        timeout_ms: 0 for no limit. Raises CommandError on a replica.
        """
        if self._replication.is_replica:
            raise CommandError("ERR WAIT cannot be used with replica instances")
        level = Level.ON_DISK if on_disk else Level.RECEIVED
        wanted = min(replicas, self._node.settings.replication.max_replicas + 1)
        deferred = Deferred()

        def on_done(verdict: Verdict) -> None:
            self._node.settle(deferred, answer(verdict.replicas))

        end = self._replication.levels.wait(position, wanted, level, timeout_ms, on_done)
        if not deferred.done:
            # Send the replicas what is durable now, without waiting for the end of a pause.
            self._replication.pusher.push()

        def cancel(with_error: bool) -> None:
            if with_error:
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            end()

        deferred.on_cancel = cancel
        return deferred.reply if deferred.done else deferred

    def count(self, position: int, *, on_disk: bool) -> int:
        """How many replicas have a position: applied, or on disk."""
        return self._replication.levels.rules.count(
            position, Level.ON_DISK if on_disk else Level.RECEIVED
        )

    def ask_level(self, replicas: int, timeout_ms: int, *, on_disk: bool) -> None:
        """ACKS: have the next write of the current session wait for replicas."""
        session = self._node.session
        acks = AckRequest(replicas, on_disk, timeout_ms) if replicas else None
        session.modify_next(session.next_request._replace(acks=acks))

    @contextmanager
    def level_of(self, session: Session) -> Iterator[None]:
        """Give what is written inside the block the ack level of the session's request, if any.

        The write stays uncommitted until its level is reached. So its reply waits like any other,
        and so do reads of what it wrote. On timeout, both are answered OUTCOMEUNKNOWN.

        Raises CommandError, before the block runs, if too few replicas are connected.
        """
        node, levels, wish = self._node, self._replication.levels, session.request.acks
        if wish is None or self._replication.write_refusal:
            yield
            return
        if levels.replicas < wish.replicas:
            raise CommandError(too_few(wish.replicas, levels.replicas))
        before = node.store.last
        levels.hold_after(before)
        try:
            yield
        finally:
            if node.store.last == before:
                levels.release()
            else:
                self._hold(node.store.last, wish)

    def _hold(self, position: int, wish: AckRequest) -> None:
        def on_done(verdict: Verdict) -> None:
            if not verdict.met:
                self._replication.hooks.give_up(position, position)

        timeout_ms = wish.timeout_ms or self._node.settings.replication.ack_timeout_ms
        level = Level.ON_DISK if wish.on_disk else Level.RECEIVED
        self._replication.levels.hold(position, wish.replicas, level, timeout_ms, on_done)
        self._node.depend_on(position)

    def wait_position(
        self, epoch: int, sequence: int, timeout_ms: int, answer: Callable[[bool], Any]
    ) -> Any:
        """WAITPOS: reply answer(whether the store reached a position in time).

        A position of an earlier epoch is looked up in the log, because a failover may have
        discarded it. If it has, the reply is the error NOPOSITION.
        """
        store, feeds = self._node.store, self._node.feeds

        def has_come() -> bool:
            return epoch <= store.epoch and sequence <= store.committed

        def look(_: object = None) -> Any:
            if has_come():
                return self._look_up(epoch, sequence, timeout_ms, answer)
            return answer(False)

        if has_come():
            return look()
        # The batches that arrive meanwhile may be of another history, so look() checks again.
        return self._node.upkeep.wait_until(
            lambda: has_come() or feeds.is_stopping, timeout_ms, look
        )

    def _look_up(
        self, epoch: int, sequence: int, timeout_ms: int, answer: Callable[[bool], Any]
    ) -> Any:
        """Check that the committed batch `sequence` is really the one of `epoch`."""
        node, store = self._node, self._node.store
        history = store.history
        if epoch == store.epoch and self._replication.is_verified:
            return answer(True)
        deferred = Deferred()

        def reply_with(reply: Any) -> None:
            if isinstance(reply, Deferred):
                reply.on_done(lambda value: node.settle(deferred, value))
            else:
                node.settle(deferred, reply)

        def found(mark: Any) -> None:
            if isinstance(mark, Exception):
                reply_with(ErrorReply(node.refusal(mark)))
            elif mark is not None and mark.epoch > epoch:
                text = f"NOPOSITION {epoch}-{sequence} was discarded by a failover"
                reply_with(ErrorReply(text))
            elif epoch < store.epoch or (mark is not None and mark.epoch == epoch):
                reply_with(answer(True))
            else:
                # Our batch is of an older epoch: is it also in the history of the present one?
                reply_with(
                    node.upkeep.wait_until(
                        lambda: self._replication.is_verified and sequence <= store.committed,
                        timeout_ms,
                        answer,
                    )
                )

        self._work.do(lambda: history.mark(sequence), found)
        return deferred


def too_few(wanted: int, have: int) -> str:
    """The refusal of a write that needs more replicas than are connected."""
    return f"NOREPLICAS Not enough good replicas to write: {have} of {wanted} are connected"
