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
"""The room for the next log and manifest, or for a run of deletions."""

LEFT_FREE_BYTES: Final = 16 * 1024
"""What the reserve leaves for the small files: a vote, the clock, the closing note."""

COPIES: Final = 4
"""New data takes room so many times: in the log, in a flush, and in the reserve for both."""

_BASE_BYTES: Final = 2 * PIECE_BYTES
_AMPLE_SHARE: Final = 16
_AMPLE_UNIT_BYTES: Final = 256 * 1024
_AMPLE_MAX_BYTES: Final = 64 * 1024 * 1024


class Disk(NamedTuple):
    """How the room on the disk is divided between the reserve and new data.

    room_bytes: the free space, with what the reserve's file holds.
    file_bytes: the size of that file; while it is lent, the size that it had.
    """

    sizes: Sizes
    room_bytes: int
    file_bytes: int

    def has_whole_reserve(self) -> bool:
        """Whether the whole reserve fits, or the size of its file shows that it has fitted.

        It may never have, as when an earlier release has filled the disk.
        """
        whole_bytes = _with_deletions(self.sizes.freeing_bytes)
        return max(self.room_bytes - LEFT_FREE_BYTES, 2 * self.file_bytes) >= whole_bytes

    def reserve_bytes(self, added_bytes: int = 0) -> int:
        """Return what new data must leave for the reserve, once the log has grown by that much.

        The whole reserve is what the engine needs to free space, and an eighth more for deletions.
        A store without it is not refused for its sake: it keeps what the file has, and at least the
        room for a flush.
        """
        sizes = self.sizes
        if self.has_whole_reserve():
            return _with_deletions(sizes.freeing_bytes + added_bytes)
        flush_bytes = sizes.checkpoint_bytes + added_bytes if sizes.is_incremental else 0
        return max(_with_deletions(flush_bytes), self.file_bytes)

    def spare_bytes(self, added_bytes: int = 0) -> int:
        """Return the room that is left for new data, once the log has grown by that much."""
        return self.room_bytes - added_bytes - self.reserve_bytes(added_bytes)

    def is_nearly_full(self) -> bool:
        """Whether the reserve's file needs its full size, and each growth of the log a check."""
        return self.spare_bytes() < self.reserve_bytes() + 2 * LOW_BYTES

    def wanted_file_bytes(self) -> int:
        """Return the size that the reserve's file should have. Small differences are left.

        On a disk with plenty of room it is only a sixteenth, and a small store has no file. That is
        for the case that another program fills the disk at once.
        """
        full_bytes, file_bytes = self.reserve_bytes(), self.file_bytes
        if not self.is_nearly_full():
            share_bytes = min(full_bytes // _AMPLE_SHARE, _AMPLE_MAX_BYTES)
            share_bytes -= share_bytes % _AMPLE_UNIT_BYTES
            is_close = share_bytes <= file_bytes <= share_bytes + _AMPLE_UNIT_BYTES
            return file_bytes if is_close else share_bytes
        if self.spare_bytes() < LEFT_FREE_BYTES:
            if not file_bytes:  # a new file would take the room that the log needs for deletions
                return 0
            return max(file_bytes, min(full_bytes, self.room_bytes - LEFT_FREE_BYTES))
        is_tiny = not file_bytes and full_bytes <= 2 * _BASE_BYTES  # the log's own is enough
        return file_bytes if is_tiny or full_bytes <= file_bytes <= 2 * full_bytes else full_bytes

    def log_growth_bytes(self) -> int:
        """Return how much the log may take ahead of need. That is missing for a checkpoint."""
        return min(self.sizes.log_growth_bytes, max(GROW_MIN, self.spare_bytes() // 8))

    def margin_bytes(self, batch_bytes: int) -> int:
        """Return the spare room below which batches of this size may soon find none."""
        return _BASE_BYTES + min(COPIES * (GROW_MIN + batch_bytes), self.reserve_bytes() // 2)

    def is_checkpoint_due(self, log_bytes: int, is_short: bool) -> bool:
        """Whether a checkpoint should free space now. is_short: writes may soon find no room.

        It should once the logs are larger than the room that is left, and are worth it: they have
        half of what deletions may take of the reserve.
        """
        sizes, reserve_bytes = self.sizes, self.reserve_bytes()
        if sizes.hides_tables and (is_short or self.spare_bytes() < reserve_bytes):
            return True
        may_fit = sizes.checkpoint_bytes <= max(reserve_bytes, log_bytes)
        is_worth_it = 2 * log_bytes >= PIECE_BYTES + (reserve_bytes - _BASE_BYTES) // 9
        return may_fit and is_worth_it and (is_short or log_bytes > self.spare_bytes())


def _with_deletions(needed_bytes: int) -> int:
    """Return the size of a reserve for an engine that needs this much, and for deletions."""
    return needed_bytes + needed_bytes // 8 + _BASE_BYTES
