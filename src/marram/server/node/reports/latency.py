"""The samples behind the LATENCY command.

Owns a ring of samples for each event, and each event's maximum. Not here: taking the measurements.

Threading: the node's thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

_SAMPLES: Final = 160  # per event, as in Redis


class Latency:
    """The latency monitor. threshold_ms: shorter samples are dropped; 0 turns it off."""

    def __init__(self, threshold_ms: int) -> None:
        self.threshold_ms = threshold_ms
        self._events: dict[str, deque[tuple[int, int]]] = {}
        self._worst_ms: dict[str, int] = {}

    def record(self, event: str, latency_ms: int, time_s: int) -> None:
        """Add a sample that reaches the threshold. Of two in one second, the longer is kept."""
        if not 0 < self.threshold_ms <= latency_ms:
            return
        samples = self._events.setdefault(event, deque(maxlen=_SAMPLES))
        if samples and samples[-1][0] == time_s:
            latency_ms = max(latency_ms, samples.pop()[1])
        samples.append((time_s, latency_ms))
        self._worst_ms[event] = max(latency_ms, self._worst_ms.get(event, 0))

    def events(self) -> Mapping[str, Sequence[tuple[int, int]]]:
        """All samples, (seconds since 1970, ms), oldest first, by event."""
        return self._events

    def worst_ms(self, event: str) -> int:
        """The greatest latency of an event since it was reset; 0 where there is none."""
        return self._worst_ms.get(event, 0)

    def reset(self, event: str) -> bool:
        """Drop an event's samples; False where it has none."""
        self._worst_ms.pop(event, None)
        return self._events.pop(event, None) is not None
