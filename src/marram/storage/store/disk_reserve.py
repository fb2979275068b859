"""Keeps the log from taking the disk space that the next checkpoint needs.

A checkpoint frees the logs, but needs room itself. If the log could fill the disk, the store could
never shrink again. So on a nearly full disk the log asks before it grows, and is refused early.

Not here: the room that the log keeps for deletions within its own file (log/writer.py).
Threading: any thread; the Checkpointer sets the flags.
"""

from __future__ import annotations

from errno import ENOSPC
from typing import Final

from marram.foundation.env.api import Env
from marram.storage.engines.contract import Engine
from marram.storage.log.writer import GROW_MAX, GROW_MIN, RESERVE, LogWriter

_LOW_BYTES: Final = 2 * GROW_MAX


class DiskReserve:
    """The free space on a store's disk.

    is_checkpoint_pending: a checkpoint was started, and none has succeeded since.
    is_last_resort: a checkpoint is running on a disk that is_low(). It gets all the space that is
    left, except for a little in the log, for deletions.
    """

    def __init__(self, env: Env, directory: str, engine: Engine) -> None:
        self._env = env
        self._directory = directory
        self.engine = engine
        self.is_checkpoint_pending: bool = False
        self.is_last_resort: bool = False

    def is_low(self) -> bool:
        """Whether the disk has room for less than two of the log's largest steps."""
        return self._env.free_bytes(self._directory) < _LOW_BYTES

    def watch(self, log: LogWriter) -> None:
        """Set how far the log grows ahead, and make it ask first if the disk is nearly full.

        Not always: the log grows in the middle of a write, and a signal handler that runs during
        the question finds the store busy.
        """
        free_bytes = self._env.free_bytes(self._directory)
        is_near = free_bytes < 2 * self.engine.reserve_bytes() + 2 * _LOW_BYTES
        log.check_growth = self._check_growth if is_near else None
        # What it takes ahead is filled without asking, even if the checkpoint would fit by then.
        is_tight = self.is_checkpoint_pending and free_bytes < _LOW_BYTES
        log.max_step = 0 if is_tight else self.engine.log_step_bytes

    def _check_growth(self, size_bytes: int, spare: int) -> None:
        """Raise ENOSPC if the log, grown by `size_bytes`, would leave too little for a checkpoint.

        spare: what the write must leave free in the log; less than RESERVE for a deletion.
        """
        free_bytes = self._env.free_bytes(self._directory)
        needed = self.engine.reserve_bytes()
        if spare < RESERVE:
            needed //= 2  # a deletion may use half of it, for it makes the checkpoint smaller
        elif self.is_last_resort or self._has_just_room(free_bytes):
            needed = max(needed, self.engine.generation_bytes() + GROW_MIN)
        if needed and free_bytes < size_bytes + needed:
            raise OSError(ENOSPC, "No space left on device, but for the next checkpoint")

    def _has_just_room(self, free_bytes: int) -> bool:
        """Whether a pending checkpoint fits on a low disk. If it cannot, refusals gain nothing."""
        fits = self.engine.generation_bytes() <= free_bytes
        return self.is_checkpoint_pending and fits and free_bytes < _LOW_BYTES
