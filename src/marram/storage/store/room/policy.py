"""What a store does about room: whether a write goes in, and how the disk is divided.

judge() decides what happens to a batch:

    state of the store                  a batch that adds data     one that frees room (freeing.py)
    a flush has failed, memory is full  is refused                 is admitted
    it would exceed max_bytes           has keys evicted           has keys evicted
    and too few keys can be evicted     is refused                 is admitted
    the disk is full                    waits, or is refused       gets reserved space

Rule admitted-batches-fit: a batch that adds data is admitted only if the store is within max_bytes
once its victims are deleted. A store that was above its limit before does not grow. No key is
evicted for a batch that is refused. The next rule is the exception.

Rule estimates-take-nothing: while the size is an estimate, no key is evicted and no batch is
refused for it, because the store may be well within its limit. The engine's scan for the exact size
goes SCAN_FACTOR times as fast as batches add data, which bounds the excess. But each restart or
large range deletion begins it again, so with an estimate far above the limit, batches wait for it.

Rule refuse-last: a batch is refused only if no step that is running or due can make room for it:
a checkpoint, a compaction, or the end of the engine's scan for its exact size. Otherwise it waits.

Rule reserve-follows-directory: the size of the reserve is a function of the data, of the free space
and of the size that its file has. So it is the same after a restart, however the last run ended.

Not here: acting on these decisions (room.py, pace.py, reserve.py).
Threading: pure functions, and frozen values.
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

from marram.errors import StoreFull
from marram.foundation.options import Options
from marram.storage.engines.contract import Sizes
from marram.storage.log.writer import GROW_MAX, GROW_MIN

LOW_BYTES: Final = 2 * GROW_MAX
"""A disk with less free space than two of the log's largest steps is low on space."""

PIECE_BYTES: Final = GROW_MIN
"""The room for the next log and manifest, or for a run of deletions."""

LEFT_FREE_BYTES: Final = 16 * 1024
"""What the reserve leaves for the small files: a vote, the clock, the closing note."""

COPIES: Final = 4
"""New data takes room so many times: in the log, in a flush, and in the reserve for both."""

SCAN_FACTOR: Final = 16
"""While the size is an estimate, a batch has so many times its own size measured."""

_FAR_SHARE: Final = 8  # an estimate is far above the limit if it is this share more
_BASE_BYTES: Final = 2 * PIECE_BYTES
_CREDIT_SHARE: Final = 64  # the size is asked for again after this share of the limit at most
_ROOMY_SHARE: Final = 16
_ROOMY_STEP_BYTES: Final = 256 * 1024
_ROOMY_MAX_BYTES: Final = 64 * 1024 * 1024


class LimitReached(StoreFull):
    """The store is at its memory limit, and nothing can be evicted."""


class NoRoomYet(StoreFull):
    """The disk is full, but a checkpoint or a compaction is running that may free some of it."""


class Rules(NamedTuple):
    """A store's memory limit and eviction settings; the fields are those of Options."""

    max_bytes: int = 0
    eviction: str = "none"
    eviction_samples: int = 5
    lfu_log_factor: int = 10
    lfu_decay_minutes: int = 1
    evict_together: bool = False


def rules_of(options: Options, engine: str) -> Rules:
    """Return the options' rules. With the memory engine, `memory_limit` limits all data, too."""
    limits = [options.max_bytes, options.memory_limit if engine == "memory" else 0]
    return Rules(
        min([limit for limit in limits if limit], default=0),
        options.eviction,
        options.eviction_samples,
        options.lfu_log_factor,
        options.lfu_decay_minutes,
        options.evict_together,
    )


# -- one batch -------------------------------------------------------------------------------------


class Figures(NamedTuple):
    """What is known of the room in a store. The defaults stand in no batch's way.

    held_bytes: the size that max_bytes limits. is_exact: it is not an estimate.
    evictable_bytes: how much eviction can free, once it has found that it cannot free enough.
    flush_error, disk_error: why memory cannot be freed, and why the log cannot grow for the batch.
    is_freeing: a checkpoint or a compaction is running, and none is due.
    """

    held_bytes: int = 0
    is_exact: bool = True
    evictable_bytes: int = sys.maxsize
    flush_error: str = ""
    disk_error: str = ""
    is_freeing: bool = False


class Admit(NamedTuple):
    """The batch goes in. credit_bytes: how much more may be added without a judgement."""

    credit_bytes: int = 0


class Evict(NamedTuple):
    """The batch goes in if keys of `needed_bytes` are evicted, of an excess of `excess_bytes`."""

    needed_bytes: int
    excess_bytes: int


class Wait(NamedTuple):
    """The batch is judged again after a step. error: for a caller that cannot wait for it."""

    error: StoreFull


class Refuse(NamedTuple):
    """The batch does not go in."""

    error: StoreFull


Verdict = Admit | Evict | Wait | Refuse


def judge(rules: Rules, figures: Figures, added_bytes: int, frees_room: bool) -> Verdict:
    """Decide about a batch that adds this much to `figures.held_bytes`; see the table above."""
    if figures.flush_error and not frees_room:
        why = f"no room in memory, because the last flush has failed: {figures.flush_error}"
        return Refuse(StoreFull(why))
    if figures.disk_error and not frees_room:
        why = f"no room for {added_bytes} bytes in the log: {figures.disk_error}"
        return Wait(NoRoomYet(why)) if figures.is_freeing else Refuse(StoreFull(why))
    limit = rules.max_bytes
    excess_bytes = figures.held_bytes + added_bytes - limit
    if not limit or figures.disk_error or excess_bytes <= 0:
        return Admit(max(0, min(-excess_bytes, limit // _CREDIT_SHARE)) if figures.is_exact else 0)
    if added_bytes > limit:
        return Refuse(LimitReached(f"the write has {added_bytes} bytes, and max_bytes is {limit}"))
    needed_bytes = 0 if frees_room else max(0, min(excess_bytes, added_bytes))
    if not figures.is_exact:
        may_be_refused = needed_bytes > 0 and rules.eviction == "none"
        is_far_above = excess_bytes > limit // _FAR_SHARE
        return Wait(limit_error(rules, added_bytes)) if may_be_refused or is_far_above else Admit()
    if needed_bytes <= figures.evictable_bytes:
        return Evict(needed_bytes, excess_bytes)
    return Refuse(limit_error(rules, added_bytes))


def limit_error(rules: Rules, added_bytes: int) -> LimitReached:
    """Return the error for a write for which too few keys can be evicted."""
    wanted = f"max_bytes is {rules.max_bytes}, and there is no room for {added_bytes} more"
    if rules.eviction == "none":
        return LimitReached(f"{wanted}: delete something, or choose an eviction policy")
    return LimitReached(f"{wanted}: nothing is left that eviction={rules.eviction!r} may delete")


# -- the disk --------------------------------------------------------------------------------------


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
            share_bytes = min(full_bytes // _ROOMY_SHARE, _ROOMY_MAX_BYTES)
            share_bytes -= share_bytes % _ROOMY_STEP_BYTES
            is_close = share_bytes <= file_bytes <= share_bytes + _ROOMY_STEP_BYTES
            return file_bytes if is_close else share_bytes
        if self.spare_bytes() < LEFT_FREE_BYTES:
            if not file_bytes:  # a new file would take the room that the log needs for deletions
                return 0
            return max(file_bytes, min(full_bytes, self.room_bytes - LEFT_FREE_BYTES))
        is_tiny = not file_bytes and full_bytes <= 2 * _BASE_BYTES  # the log's own is enough
        return file_bytes if is_tiny or full_bytes <= file_bytes <= 2 * full_bytes else full_bytes

    def log_step_bytes(self) -> int:
        """Return how much the log may take ahead of need. That is missing for a checkpoint."""
        return min(self.sizes.log_step_bytes, max(GROW_MIN, self.spare_bytes() // 8))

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
