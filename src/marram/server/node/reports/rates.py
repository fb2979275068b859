"""The recent rates of the node's counters, for the instantaneous_* fields of INFO.

Threading: the node's thread.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

# Redis keeps as many samples. At one sample a tick, they span 1.5 s.
_SAMPLES: Final = 16


class Counts(NamedTuple):
    """Totals, or their growth per second."""

    commands: float = 0
    received_bytes: float = 0
    sent_bytes: float = 0


class Rates:
    """The last samples of the counters."""

    def __init__(self) -> None:
        self._samples: deque[tuple[int, Counts]] = deque(maxlen=_SAMPLES)

    def sample(self, now_ns: int, totals: Counts) -> None:
        """Record the totals. Call this periodically."""
        self._samples.append((now_ns, totals))

    def per_second(self) -> Counts:
        """Return the average rates over the samples."""
        if len(self._samples) < 2:
            return Counts()
        (first_ns, first), (last_ns, last) = self._samples[0], self._samples[-1]
        elapsed_s = max(1, last_ns - first_ns) / 1e9
        return Counts(*[(new - old) / elapsed_s for old, new in zip(first, last, strict=True)])

    def clear(self) -> None:
        """Forget the samples, because the counters were reset."""
        self._samples.clear()
