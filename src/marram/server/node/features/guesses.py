"""Limits how fast one address can guess passwords.

Each new credential that fails adds 0.1 seconds to its address's debt, which time pays off. While
the debt exceeds two seconds, the address's new credentials wait in a queue. So an address gets 20
guesses at once, and then ten a second, however many connections and ports it uses.

A right password waits like a wrong one, or a guesser could take every delay for a refusal. For the
same reason a credential counts as known only at the address from which it has come.

A known credential is judged at once, and adds no debt. That includes one that has failed, so a
program that keeps retrying an old password slows down no other program on its host.

Not here: judging a credential (logins.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from marram.server.node.loop import Loop

K = TypeVar("K")
V = TypeVar("V")

Attempt = tuple[str, bytes]
"""A client's host, and a digest of its credential."""

_GUESS_NS: Final = 100_000_000
FREE_GUESSES: Final = 20
WAITING_MAX: Final = 50
"""The most logins of one address that wait. The last of them waits for five seconds."""
REMEMBERED_MAX: Final = 16_384
"""The limit of each table: accepted attempts, failed attempts, and addresses with a debt."""


@dataclass(slots=True)
class _Debt:
    paid_at_ns: int = 0
    waiting: deque[Callable[[], None]] = field(default_factory=deque)


class Guesses:
    """The recent logins of all addresses. Each table forgets its least recently used entry."""

    def __init__(self, loop: Loop, monotonic_ns: Callable[[], int]) -> None:
        self._loop = loop
        self._monotonic_ns = monotonic_ns
        # These are two tables, so that no number of failures makes a healthy client wait.
        self._accepted: OrderedDict[Attempt, None] = OrderedDict()
        self._failed: OrderedDict[Attempt, None] = OrderedDict()
        self._debts: OrderedDict[str, _Debt] = OrderedDict()

    def must_wait(self, attempt: Attempt) -> bool:
        """Whether the attempt must not be judged now."""
        debt = self._debts.get(attempt[0])
        if debt is None or attempt in self._accepted or attempt in self._failed:
            return False
        return bool(debt.waiting) or self._wait_ns(debt) > 0

    def wait(self, attempt: Attempt, judge: Callable[[], None]) -> bool:
        """After must_wait(), call judge() in the attempt's turn. False if too many are waiting."""
        debt = self._debts[attempt[0]]
        if len(debt.waiting) >= WAITING_MAX:
            return False
        if not debt.waiting:
            self._serve_later(debt)
        debt.waiting.append(judge)
        return True

    def accepted(self, attempt: Attempt) -> None:
        """Record an attempt that has succeeded."""
        _remember(self._accepted, attempt, None)

    def failed(self, attempt: Attempt) -> None:
        """Record an attempt that has failed."""
        if attempt not in self._failed and attempt not in self._accepted:
            self._charge(attempt[0])
        self._accepted.pop(attempt, None)
        _remember(self._failed, attempt, None)

    def may_begin(self, attempt: Attempt) -> bool:
        """Whether a handshake may begin, whose proof comes later, and is different each time.

        It counts as a guess in advance, or many could begin before the first one fails.
        """
        if self.must_wait(attempt):
            return False
        if attempt not in self._accepted:
            self._charge(attempt[0])
        return True

    # -- private -----------------------------------------------------------------------------------

    def _charge(self, host: str) -> None:
        debt = self._debts.get(host) or _Debt()
        debt.paid_at_ns = max(debt.paid_at_ns, self._monotonic_ns()) + _GUESS_NS
        _remember(self._debts, host, debt)

    def _wait_ns(self, debt: _Debt) -> int:
        return debt.paid_at_ns - self._monotonic_ns() - (FREE_GUESSES - 1) * _GUESS_NS

    def _serve_later(self, debt: _Debt) -> None:
        self._loop.call_later(max(0, self._wait_ns(debt)) / 1e9, partial(self._serve, debt))

    def _serve(self, debt: _Debt) -> None:
        while debt.waiting and self._wait_ns(debt) <= 0:
            # Leave the login in the queue meanwhile, so that wait() starts no second timer.
            debt.waiting[0]()
            debt.waiting.popleft()
        if debt.waiting:
            self._serve_later(debt)


def _remember(table: OrderedDict[K, V], key: K, value: V) -> None:
    table[key] = value
    table.move_to_end(key)
    if len(table) > REMEMBERED_MAX:
        table.popitem(last=False)
