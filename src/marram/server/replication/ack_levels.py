"""Ack levels on a node: the store's commit bound, and the clients that wait for replicas.

AckLevels connects AckRules to the store and the event loop. It passes acknowledgements to the
rules, sets the store's bound to theirs, and calls back each wait with its Verdict. With the default
level, it also has the rules wait for one replica while any keeps up (rule wait-while-one-keeps-up).

* After every change of the rules, the ended waits are called back and the store's bound is updated,
  before anything else runs.
* A write with its own ack level is held before it is made (hold_after()), so that no commit group
  can commit it in between.

Not here: when a level is reached (replication/acks.py); which replicas keep up
(replication/keeping_up.py); the commands that wait (waits.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from marram.cluster.replication.acks import AckRules, Level, Verdict
from marram.cluster.replication.keeping_up import KeepingUp
from marram.foundation.env.api import Env
from marram.server.node.loop import Loop, Timer
from marram.storage.store.store import Store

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
        self.has_awaited_any: bool = False
        """Whether the default level has waited for a replica during this leadership."""
        # This is None unless the node is a primary with the default level.
        self._keeping_up: KeepingUp | None = None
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

    @property
    def is_alone(self) -> bool:
        """Whether the default level waits for no replica, although this primary has had one."""
        if self._keeping_up is None or self.rules.awaits_any:
            return False
        return self.has_awaited_any or self.replicas > 0

    @property
    def committed_for_replicas(self) -> int:
        """The newest batch that a primary's replicas may show."""
        store, rules = self._store, self.rules
        if rules.awaits_any:
            # A replica that has a batch is the one replica that the batch waits for. If it had to
            # wait for our word, it could not show its newest writes once we are down.
            return rules.unheld(store.positions.durable)
        bound = rules.bound
        return store.committed if bound is None else min(store.committed, bound)

    # -- leadership --------------------------------------------------------------------------------

    def begin(self, rules: AckRules, *, is_auto: bool) -> None:
        """This node is the primary, and commits by these rules.

        is_auto: whether rule wait-while-one-keeps-up applies too.
        """
        self._end()
        self._keeping_up = KeepingUp(self._store.last) if is_auto else None
        self.rules = rules
        self.is_on = True
        self._apply()

    def end(self) -> None:
        """This node is a replica: its upstream says what is committed."""
        self._end()
        self.rules = AckRules()
        self.is_on = False

    def stop(self) -> None:
        """The server stops. Closing its links must not commit the writes that wait for them."""
        self._keeping_up = None

    def _end(self) -> None:
        self._keeping_up, self.has_awaited_any = None, False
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
            keeping_up = self._keeping_up
            if keeping_up is not None and replica not in keeping_up.replicas:
                keeping_up.acked(replica, self.rules.positions()[replica])
                self._await_any(keeping_up)

    def change_voters(self, voters: tuple[frozenset[bytes], ...]) -> None:
        """The shard's voters have changed."""
        self.rules.set_voters(voters, 0 if self.rules.is_bounded else self._store.committed)
        self._apply()

    def left(self, replica: bytes) -> None:
        """A replica has disconnected."""
        self.rules.left(replica)
        if self._keeping_up is not None:
            self._keeping_up.left(replica)
            self._await_any(self._keeping_up)

    def tick(self) -> None:
        """Check which replicas keep up. Call it every 100 ms."""
        if self._keeping_up is not None:
            self._keeping_up.tick(self._store.positions.durable, self.rules.positions())
            self._await_any(self._keeping_up)

    def _await_any(self, keeping_up: KeepingUp) -> None:
        awaits_any = bool(keeping_up.replicas)
        if awaits_any != self.rules.awaits_any:
            self.has_awaited_any = True
            self.rules.await_any(awaits_any, self._store.committed)
            self._apply()

    # -- waits -------------------------------------------------------------------------------------

    def wait(
        self, sequence: int, replicas: int, level: Level, timeout_ms: int, on_done: OnVerdict
    ) -> Callable[[], None]:
        """Call on_done() once `replicas` replicas have `sequence`, or on timeout (0: no limit).

        on_done() may be called before this method returns. Returns a function that ends the wait
        early, and calls on_done() with the number of replicas so far.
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
        self._timer = self._loop.call_later(left_ns / 1e9, self._time_out)

    def _time_out(self) -> None:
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


def too_few(wanted: int, have: int) -> str:
    """The refusal of a write that needs more replicas than are connected."""
    return f"NOREPLICAS Not enough good replicas to write: {have} of {wanted} are connected"
