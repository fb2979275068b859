"""Decides when a merge should pause briefly, to give reads priority.

Beside a merge, a scan takes half as long again, and one in a hundred waits some milliseconds for
the disk. Reads often come in a burst right after their data was written, and the merges of those
writes can wait that long.

A merge pauses only while tables are being read. Merges pause for a tenth of the time at most, and
for no more than MOST_S at once. So they keep up with the writers, however much is read.

Not here: whether writers are waiting for the merge (compactor.py), and the pausing (worker.py).

Threading: one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.foundation.env.api import Env

STEP_S = 0.02
"""How long a merge pauses before the next check."""

MOST_S = 1.0
"""The longest that a merge pauses at once."""

FEW = 32
"""If at most this many blocks were read since the last check, there is no reason to pause."""

_SHARE = 0.1  # of the time, in which merges may wait


class ReadPriority:
    """Watches the block reads, and keeps the budget of time for which merges may pause."""

    def __init__(self, env: Env, reads: Callable[[], int]) -> None:
        """reads: returns how many blocks were requested so far."""
        self._env = env
        self._reads = reads
        self._seen = 0  # reads() at the last check
        self._left_s = MOST_S
        self._asked_ns = env.monotonic_ns()
        self._waits = False  # whether a merge has been pausing since the last check

    def should_yield(self) -> bool:
        """Whether a merge should pause for STEP_S, and then check again."""
        now_ns, reads = self._env.monotonic_ns(), self._reads()
        passed_s = (now_ns - self._asked_ns) / 1e9
        if self._waits:  # it paused for MOST_S at most, even if the last check was hours ago
            self._left_s -= min(passed_s, MOST_S)
        else:
            self._left_s = min(MOST_S, self._left_s + _SHARE * passed_s)
        self._waits = reads - self._seen > FEW and self._left_s >= STEP_S
        self._asked_ns, self._seen = now_ns, reads
        return self._waits
