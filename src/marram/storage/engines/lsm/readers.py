"""Readers first: a merge waits a little for those who read.

Owns whether a merge should wait; not the waiting (worker.py).

Beside a merge a scan takes half as long again, and one in a hundred waits some milliseconds for the
disk. Many reads come in bursts, right after what they read was written: then the merges of those
writes can wait.

W1  a merge waits only while tables are read. Whether writers need it is for the caller to know.
W2  merges wait for a tenth of the time at most, and no longer than MOST_S at once: so they keep up
    with those who write, however much is read.

Threading: one thread at a time.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.foundation.env.api import Env

STEP_S = 0.02
"""For how long a merge waits before it is asked again."""

MOST_S = 1.0
"""How long merges wait at once, at most."""

FEW = 32
"""If no more blocks than that were read since the last question, nobody reads."""

_SHARE = 0.1  # of the time, in which merges may wait


class Readers:
    """Who reads the tables while others merge them."""

    def __init__(self, env: Env, reads: Callable[[], int]) -> None:
        """reads: how many blocks were asked for so far."""
        self._env = env
        self._reads = reads
        self._seen = 0  # of the reads
        self._left_s = MOST_S
        self._asked_ns = env.monotonic_ns()
        self._waits = False  # a merge, since then

    def come_first(self) -> bool:
        """Whether a merge should wait for STEP_S, and ask again then (W1, W2)."""
        now_ns, reads = self._env.monotonic_ns(), self._reads()
        passed_s = (now_ns - self._asked_ns) / 1e9
        if self._waits:  # no longer than MOST_S, even where nobody asked for hours
            self._left_s -= min(passed_s, MOST_S)
        else:
            self._left_s = min(MOST_S, self._left_s + _SHARE * passed_s)
        self._waits = reads - self._seen > FEW and self._left_s >= STEP_S
        self._asked_ns, self._seen = now_ns, reads
        return self._waits
