"""How the room on the disk is divided between the reserve and new data.

Rule reserve-follows-directory: the size of the reserve is a function of the data, of the free space
and of the size that its file has. So it is the same after a restart, however the last run ended.

Not here: the reserve's file (reserve.py), and whether a write goes in (room/policy.py).
Threading: pure functions, and frozen values.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.storage.engines.contract import Sizes
from marram.storage.log.writer import GROW_MAX, GROW_MIN

LOW_BYTES: Final = 2 * GROW_MAX
"""A disk with less free space than twice the log's largest growth is low on space."""

PIECE_BYTES: Final = GROW_MIN
"""Enough disk space for the next log and manifest, or for a series of deletions."""

LEFT_FREE_BYTES: Final = 16 * 1024
"""The disk space that the reserve leaves free for small files: vote, clock and closing note."""

COPIES: Final = 4
"""Each byte of new data needs this many bytes of disk space.

One is in the log, one is in the flushed table, and the reserve grows by one for each of them.
"""

_BASE_BYTES: Final = 2 * PIECE_BYTES
_AMPLE_SHARE: Final = 16
_AMPLE_UNIT_BYTES: Final = 256 * 1024
_AMPLE_MAX_BYTES: Final = 64 * 1024 * 1024


class Disk(NamedTuple):
    """Computes how the available disk space is divided between the reserve and new data.

    room_bytes: the free disk space plus the size of the reserve file.
    file_bytes: the size of the reserve file; while the reserve is lent out, its previous size.
    """

    sizes: Sizes
    room_bytes: int
    file_bytes: int

    def has_whole_reserve(self) -> bool:
        """Whether the full reserve fits on the disk, or once did, judging by its file's size.

        The full reserve may never have fitted, for example if an earlier release filled the disk.
        """
        whole_bytes = _with_deletions(self.sizes.freeing_bytes)
        return max(self.room_bytes - LEFT_FREE_BYTES, 2 * self.file_bytes) >= whole_bytes

    def reserve_bytes(self, added_bytes: int = 0) -> int:
        """Return the space that must be left for the reserve after the log grows by `added_bytes`.

        The full reserve is the space that the engine needs to reclaim deleted data, plus an eighth
        for logging deletions. If the full reserve has never fitted, writes are not refused in order
        to build it up. The result is then the file's present size, and at least enough for a flush.
        """
        sizes = self.sizes
        if self.has_whole_reserve():
            return _with_deletions(sizes.freeing_bytes + added_bytes)
        flush_bytes = sizes.checkpoint_bytes + added_bytes if sizes.is_incremental else 0
        return max(_with_deletions(flush_bytes), self.file_bytes)

    def spare_bytes(self, added_bytes: int = 0) -> int:
        """Return the disk space that is left for new data after the log grows by `added_bytes`."""
        return self.room_bytes - added_bytes - self.reserve_bytes(added_bytes)

    def is_nearly_full(self) -> bool:
        """Whether the disk is so full that the reserve file must have its full size.

        The free space must then also be checked each time the log grows.
        """
        return self.spare_bytes() < self.reserve_bytes() + 2 * LOW_BYTES

    def wanted_file_bytes(self) -> int:
        """Return the size that the reserve file should have, or its present size if that is close.

        With plenty of free space, the file holds only a sixteenth of the reserve, in case another
        program suddenly fills the disk. A small store then has no reserve file.
        """
        full_bytes, file_bytes = self.reserve_bytes(), self.file_bytes
        if not self.is_nearly_full():
            share_bytes = min(full_bytes // _AMPLE_SHARE, _AMPLE_MAX_BYTES)
            share_bytes -= share_bytes % _AMPLE_UNIT_BYTES
            is_close = share_bytes <= file_bytes <= share_bytes + _AMPLE_UNIT_BYTES
            return file_bytes if is_close else share_bytes
        if self.spare_bytes() < LEFT_FREE_BYTES:
            # Do not create the file now: it would take the space that the log needs for deletions.
            if not file_bytes:
                return 0
            return max(file_bytes, min(full_bytes, self.room_bytes - LEFT_FREE_BYTES))
        # A tiny store needs no reserve file, because the spare space in its log is enough.
        is_tiny = not file_bytes and full_bytes <= 2 * _BASE_BYTES
        return file_bytes if is_tiny or full_bytes <= file_bytes <= 2 * full_bytes else full_bytes

    def log_growth_bytes(self) -> int:
        """Return how much the log may preallocate.

        The amount shrinks as the disk fills up, because a checkpoint cannot use preallocated space.
        """
        return min(self.sizes.log_growth_bytes, max(GROW_MIN, self.spare_bytes() // 8))

    def margin_bytes(self, batch_bytes: int) -> int:
        """Return the value of spare_bytes() below which batches of this size may soon not fit."""
        return _BASE_BYTES + min(COPIES * (GROW_MIN + batch_bytes), self.reserve_bytes() // 2)

    def is_checkpoint_due(self, log_bytes: int, is_short: bool) -> bool:
        """Whether a checkpoint should run now, in order to free disk space.

        A checkpoint is due once the logs are larger than the space left for new data. The logs must
        also be worth removing: at least half the size of the reserve's share for deletions.

        is_short: writes may soon find the disk full.
        """
        sizes, reserve_bytes = self.sizes, self.reserve_bytes()
        if sizes.hides_tables and (is_short or self.spare_bytes() < reserve_bytes):
            return True
        may_fit = sizes.checkpoint_bytes <= max(reserve_bytes, log_bytes)
        is_worth_it = 2 * log_bytes >= PIECE_BYTES + (reserve_bytes - _BASE_BYTES) // 9
        return may_fit and is_worth_it and (is_short or log_bytes > self.spare_bytes())


def _with_deletions(needed_bytes: int) -> int:
    """Return the size of a reserve: the engine's `needed_bytes`, plus log space for deletions."""
    return needed_bytes + needed_bytes // 8 + _BASE_BYTES
