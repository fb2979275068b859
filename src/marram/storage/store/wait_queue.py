"""Who waits for a position, for the log, or for whatever comes next.

Owns who sleeps and who is woken; not positions, nor what is done with the log (commit.py).

I1  whoever waits is woken by what it waits for; and if that leaves batches to be written, the log
    is handed to one of those who wait for them.
I2  a thread that may be busy while it sleeps is never handed the log: one that runs signal
    handlers, and one that sleeps twice, because a finalizer waits within a call that waits. It is
    woken to look, and takes the log if that is still free.
I3  whoever waits for whatever comes next has a bell, which is rung whenever anything was committed,
    or another history is here, or nothing more will come.
I4  whoever is interrupted while it sleeps, or when it was just handed the log, passes it on.
I5  where each group is synced: if those who shared one were back soon before, whoever could write
    the next one first waits until as many are there again, for no longer than two syncs take. So 16
    threads share one sync, and not two by turns. A lone one waits for nobody.

Threading: everything under the store's lock, but Turn.sleep().
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import Lock, get_ident, main_thread
from typing import Protocol

from marram.errors import Forked, OutcomeUnknown
from marram.foundation.native.gate import Gate, open_all
from marram.storage.log.figures import Figures
from marram.storage.store.clock import ask


class CommitListener(Protocol):
    """What is told that there may be more (I3). notify() never waits, whatever it interrupts."""

    def notify(self) -> None:
        """There may be more."""
        ...


class ThreadListener:
    """CommitListener for a thread."""

    __slots__ = ("_silence",)

    def __init__(self) -> None:
        self._silence = Lock()  # held until it rings

    def notify(self) -> None:
        """Wake whoever listens, or comes to listen before the next clear()."""
        with suppress(RuntimeError):  # it rang already
            self._silence.release()

    def clear(self) -> None:
        """Forget that it rang. Then look whether there is more, then listen()."""
        self._silence.acquire(blocking=False)

    def listen(self, timeout_s: float | None) -> bool:
        """Block until it rings; False if the time was over first. timeout_s: None for no limit."""
        return self._silence.acquire(timeout=-1 if timeout_s is None else timeout_s)


class Turn:
    """A thread that waits: it sleeps at its gate, or has the log.

    sequence: what it waits for; 0: for the log itself. is_local: until that is durable here,
    whatever replicas have. deadline_ns: when it wakes by itself; 0 for never. thread: whose it is.
    gate: where it sleeps; None while it is awake. may_be_busy: it is not to be handed the log (I2).
    is_lost: another history took the place of the one with that sequence. has_waited: for others,
    with the log (I5).
    """

    __slots__ = (
        "deadline_ns", "gate", "has_waited", "is_local", "is_lost", "may_be_busy", "sequence",
        "thread",
    )  # fmt: skip

    def __init__(self, sequence: int, is_local: bool, deadline_ns: int = 0) -> None:
        self.sequence: int = sequence
        self.is_local: bool = is_local
        self.deadline_ns: int = deadline_ns
        self.has_waited: bool = False
        self.thread: int = get_ident()
        self.gate: Gate | None = None
        self.may_be_busy: bool = False
        self.is_lost: bool = False

    def sleep(self, timeout_ns: int) -> bool:
        """Sleep until woken; False if the time was over first. timeout_ns: -1 for no limit."""
        gate = self.gate
        assert gate is not None
        woken = gate.sleep(timeout_ns)
        if woken:
            self.gate = None
        return woken

    def rest(self, monotonic_ns: Callable[[], int]) -> bool:
        """Sleep until woken, or as long as it waits for others; False: its deadline came first."""
        deadline_ns = self.deadline_ns
        if self.sleep(max(0, deadline_ns - monotonic_ns()) if deadline_ns else -1):
            return True
        if self.has_waited:
            self.deadline_ns = 0
        return self.has_waited

    def check_hope(self, failure: BaseException | None, last: int) -> None:
        """Raises OutcomeUnknown: what it waits for will never come; Forked: not in this process.

        failure: what the log failed of; last: the last batch there is.
        """
        if isinstance(failure, Forked):
            raise Forked(str(failure))
        if failure is not None:
            raise OutcomeUnknown(
                f"the log failed before this was known to be durable: {told(failure)}"
            ) from failure
        if self.is_lost or self.sequence > last:
            raise OutcomeUnknown(
                f"there is no batch {self.sequence}: another history took the place of the one it "
                "was in"
            )


class WaitQueue:
    """All turns that sleep, in the order in which they went to sleep; and the bells (I3)."""

    __slots__ = ("_expected", "_main", "_return_ns", "_served_ns", "listeners", "turns")

    def __init__(self) -> None:
        self._main = main_thread().ident  # which runs signal handlers
        self._expected = 0  # how many threads waited when the last group was durable
        self._served_ns = 0  # when that was; 0 once as many wait again, ...
        self._return_ns = 0  # ... and how long that takes, on average
        self.turns: list[Turn] = []
        self.listeners: dict[
            CommitListener, None
        ] = {}  # each step on it is one of C's, from any thread

    def add(self, turn: Turn) -> None:
        """The turn is about to sleep()."""
        turn.may_be_busy = turn.thread == self._main
        turn.gate = Gate(not turn.may_be_busy and not turn.deadline_ns)
        for other in self.turns:
            if other.thread == turn.thread:
                other.may_be_busy = True
        self.turns.append(turn)

    def notify(self) -> None:
        """There may be more to be had (I3)."""
        for listener in list(self.listeners):
            listener.notify()

    def remove(self, turn: Turn) -> None:
        """The turn is awake without having been woken (I4)."""
        self.turns = [other for other in self.turns if other is not turn]
        turn.gate = None

    def lose_after(self, sequence: int) -> None:
        """What waits for positions beyond this one waits in vain."""
        for turn in self.turns:
            turn.is_lost = turn.sequence > sequence

    def note_served(self, monotonic_ns: Callable[[], int]) -> None:
        """A group is durable that a turn wrote which waits for it, too; wake() follows."""
        if self._served_ns:
            self._note_return(monotonic_ns)
        self._expected = len(self.turns) + 1
        self._served_ns = ask(monotonic_ns)

    def lacks_some(self, is_writing: bool, monotonic_ns: Callable[[], int]) -> bool:
        """Whether fewer threads wait than did then, with the one that asks (I5).

        is_writing: so does one that has the log.
        """
        if len(self.turns) + 1 + is_writing < self._expected:
            return True
        if self._served_ns:
            self._note_return(monotonic_ns)
        return False

    def is_to_wait(self, turn: Turn, figures: Figures, monotonic_ns: Callable[[], int]) -> bool:
        """Whether a turn that could write a group waits for those, up to its new deadline."""
        if turn.has_waited or turn.deadline_ns or turn.thread == self._main:  # that one: I2
            return False
        most_ns = 2 * figures.recent_sync_ns
        until_ns = self._served_ns + most_ns
        if self._return_ns > most_ns or ask(monotonic_ns) >= until_ns:
            return False
        turn.deadline_ns = until_ns
        turn.has_waited = True
        return True

    def _note_return(self, monotonic_ns: Callable[[], int]) -> None:
        """As many wait as did then, or will not before the next group is durable."""
        self._return_ns += (ask(monotonic_ns) - self._served_ns - self._return_ns) // 4
        self._served_ns = 0

    def wake(self, durable: int, committed: int, is_free: bool, is_over: bool) -> Turn | None:
        """Wake whoever got what it waits for; returns who is handed the log, if that is free (I1).

        CommitListener the bells, too. durable, committed: the positions reached. is_over: wake all,
        for nothing more will come.

        The new holder is woken last, so that those who were served may write again before (I5).
        """
        self.notify()
        turns = self.turns
        if not turns:
            return None
        heir = self._heir(durable) if is_free and not is_over else None
        asleep: list[Turn] = []
        woken: list[Turn] = []
        for turn in turns:
            if turn is heir:
                continue
            reached = durable if turn.is_local else committed
            if is_over or turn.is_lost or (turn.sequence and reached >= turn.sequence):
                woken.append(turn)
            elif heir is None and is_free and (turn.sequence == 0 or turn.sequence > durable):
                woken.append(turn)  # to look (I2)
            else:
                asleep.append(turn)
        self.turns = asleep
        _wake_all(woken)
        if heir is not None:
            _wake_all([heir])
        return heir

    def _heir(self, durable: int) -> Turn | None:
        """Who waits for the log itself, else the first who waits for what is not in it.

        None where that one may be busy, too: then all look.
        """
        heir: Turn | None = None
        for turn in self.turns:
            if turn.sequence == 0:  # first, or it might never get the log
                return None if turn.may_be_busy else turn
            if heir is None and turn.sequence > durable and not (turn.may_be_busy or turn.is_lost):
                heir = turn
        return heir


def _wake_all(turns: list[Turn]) -> None:
    open_all([turn.gate for turn in turns if turn.gate is not None])


def told(error: BaseException) -> str:
    """What went wrong, in a message; interrupts have no text of their own."""
    return str(error) or (
        "not enough memory" if isinstance(error, MemoryError) else type(error).__name__
    )
