"""The search for the last position that two histories have in common.

A mark's checksum covers all batches before it, so two histories that agree at a position agree at
all earlier ones. That allows a search like bisection: each round asks about up to MARKS_MAX evenly
spaced positions, and keeps the interval between the last one that agrees and the next. A billion
batches take about six rounds.

Not here: how marks are looked up and sent (primary.py).
Threading: one thread for each search.
"""

from __future__ import annotations

from marram.cluster.replication.messages import MARKS_MAX


class Search:
    """Finds the last sequence number in [low, high] at which two histories agree.

        while not search.done: search.answer(<index of the last of search.probes that agrees>)

    low, high: the range in which both ends can look up their marks; low <= high.
    """

    __slots__ = ("_agreed", "_high", "common", "done", "probes")

    probes: tuple[int, ...]
    """The sequences to ask about next, ascending; empty when done."""

    common: int | None
    """When done: the last sequence in common; None if the histories differ in the whole range."""

    def __init__(self, low: int, high: int) -> None:
        assert low <= high
        self._agreed: int | None = None  # the highest sequence known to agree
        self._high = high  # the highest sequence that may agree
        self.common = None
        self.done: bool = False
        self.probes = _spread(low, high)

    def answer(self, index: int | None) -> None:
        """Take the index of the last probe that agreed; None if none did. Raises ValueError."""
        if index is None:
            if self._agreed is None:
                # The first probe was the lowest sequence of the range, so no position agrees.
                return self._end(None)
            self._high = self.probes[0] - 1
        else:
            if not 0 <= index < len(self.probes):
                raise ValueError(
                    f"the index of a mark must be 0 to {len(self.probes) - 1}, not {index}"
                )
            self._agreed = self.probes[index]
            if index + 1 < len(self.probes):
                self._high = self.probes[index + 1] - 1
        if self._agreed >= self._high:
            return self._end(self._agreed)
        self.probes = _spread(self._agreed + 1, self._high)
        return None

    def _end(self, common: int | None) -> None:
        self.common = common
        self.done = True
        self.probes = ()


def _spread(low: int, high: int) -> tuple[int, ...]:
    """Up to MARKS_MAX sequences of [low, high], evenly spaced, including both ends."""
    count = min(MARKS_MAX, high - low + 1)
    if count == 1:
        return (low,)
    return tuple(low + (high - low) * step // (count - 1) for step in range(count))
