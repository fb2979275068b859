"""Keeps the log from taking the disk space that the next checkpoint needs.

A checkpoint frees the logs, but needs room itself. If the log could fill the disk, the store could
never shrink again. So on a nearly full disk the log asks before it grows, and is refused early.

Not here: the room that the log keeps for deletions within its own file (log/writer.py).
Threading: any thread; `is_last_resort` is set by the one checkpoint that runs.
"""

from __future__ import annotations

from errno import ENOSPC

from marram.foundation.env.api import Env
from marram.foundation.light import Final
from marram.storage.engines.contract import Engine
from marram.storage.log.writer import GROW_MAX, GROW_MIN, RESERVE, LogWriter

_LOW_BYTES: Final = 2 * GROW_MAX


class DiskReserve:
    """The free space on a store's disk.

    is_last_resort: a checkpoint is running on a disk that is_low(). It gets all the space that is
    left, except for a little in the log, for deletions.
    """

    def __init__(self, env: Env, directory: str, engine: Engine) -> None:
        self._env = env
        self._directory = directory
        self.engine = engine
        self.is_last_resort: bool = False

    def is_low(self) -> bool:
        """Whether the disk has room for less than two of the log's largest steps."""
        return self._env.free_bytes(self._directory) < _LOW_BYTES

    def watch(self, log: LogWriter) -> None:
        """Make the log ask before it grows, if the disk is nearly full.

        Not always: the log grows in the middle of a write, and a signal handler that runs during
        the question finds the store busy.
        """
        free_bytes = self._env.free_bytes(self._directory)
        is_near = free_bytes < 2 * self.engine.reserve_bytes() + 2 * _LOW_BYTES
        log.check_growth = self._check_growth if is_near else None

    def _check_growth(self, size_bytes: int, spare: int) -> None:
        """Raise ENOSPC if the log, grown by `size_bytes`, would leave too little for a checkpoint.

        spare: what the write must leave free in the log; less than RESERVE for a deletion.
        """
        needed = self.engine.reserve_bytes()
        if spare < RESERVE:
            needed //= 2  # a deletion may use half of it, for it makes the checkpoint smaller
        elif self.is_last_resort:
            needed = max(needed, self.engine.generation_bytes() + GROW_MIN)
        if needed and self._env.free_bytes(self._directory) < size_bytes + needed:
            raise OSError(ENOSPC, "No space left on device, but for the next checkpoint")
