"""Simulated time: calls run in the order in which they are due, and take no time."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count


class Time:
    """now_ms: since the simulation began."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._due: list[tuple[int, int, Callable[[], object]]] = []
        self._numbers = count()

    def later(self, delay_ms: int, call: Callable[[], object]) -> None:
        heapq.heappush(self._due, (self.now_ms + delay_ms, next(self._numbers), call))

    def advance(self, ms: int) -> None:
        """Run all that is due within so long."""
        until_ms = self.now_ms + ms
        while self._due and self._due[0][0] <= until_ms:
            self.now_ms, _, call = heapq.heappop(self._due)
            call()
        self.now_ms = until_ms

    def until(self, is_true: Callable[[], object], limit_ms: int, step_ms: int = 20) -> bool:
        """Advance until something is true; return False if that takes longer than the limit."""
        until_ms = self.now_ms + limit_ms
        while not is_true():
            if self.now_ms >= until_ms:
                return False
            self.advance(step_ms)
        return True
