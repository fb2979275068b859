"""The admission policy: whether a store with little memory or disk space accepts a write.

judge() decides what happens to a batch:

    state of the store                  a batch that adds data     one that frees room (freeing.py)
    a flush has failed, memory is full  is refused                 is admitted
    it would exceed max_bytes           has keys evicted           has keys evicted
    and too few keys can be evicted     is refused                 is admitted
    the disk is full                    waits, or is refused       gets reserved space

Rule admitted-batches-fit: a batch that adds data is admitted only if the store is within max_bytes
once its victims are deleted. A store that was above its limit before does not grow. No key is
evicted for a batch that is refused. The next rule is the exception.

Rule estimates-take-nothing: while the store's size is only an estimate, it causes no eviction and
no refusal, because the store may be well within its limit. The engine scans for the exact size
SCAN_FACTOR times as fast as batches add data, which bounds the excess. But each restart or large
range deletion restarts the scan. So if the estimate is far above the limit, batches wait for the
scan to finish.

Rule refuse-last: a batch is refused only if no step that is running or due can make room for it:
a checkpoint, a compaction, or the end of the engine's scan for its exact size. Otherwise it waits.

Not here: acting on these decisions (room.py, pace.py), and dividing the disk (disk/shares.py).
Threading: pure functions, and frozen values.
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

from marram.errors import StoreFull
from marram.foundation.options import Options

SCAN_FACTOR: Final = 16
"""While the store's size is an estimate, the engine scans this many bytes for each byte added."""

# An estimated size counts as far above max_bytes if it exceeds max_bytes by more than an eighth.
_FAR_SHARE: Final = 8
# The store's size is checked again after writes have added at most 1/64 of max_bytes.
_CREDIT_SHARE: Final = 64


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
    """Return the Rules for these options. With the memory engine, `memory_limit` caps max_bytes."""
    limits = [options.max_bytes, options.memory_limit if engine == "memory" else 0]
    return Rules(
        min([limit for limit in limits if limit], default=0),
        options.eviction,
        options.eviction_samples,
        options.lfu_log_factor,
        options.lfu_decay_minutes,
        options.evict_together,
    )


class Figures(NamedTuple):
    """The state of a store's memory and disk, as input for judge(). The defaults mean no shortage.

    held_bytes: the store's size, which max_bytes limits.
    is_exact: False if `held_bytes` is an estimate.
    evictable_bytes: how much eviction can free. It is set only after eviction found too few keys.
    flush_error: why the memtable cannot be flushed, or "".
    disk_error: why the log cannot grow for the batch, or "".
    is_freeing: a checkpoint or a compaction is running, and none is due.
    """

    held_bytes: int = 0
    is_exact: bool = True
    evictable_bytes: int = sys.maxsize
    flush_error: str = ""
    disk_error: str = ""
    is_freeing: bool = False


class Admit(NamedTuple):
    """Verdict: accept the batch.

    credit_bytes: how many bytes later batches may add before judge() must be called again.
    """

    credit_bytes: int = 0


class Evict(NamedTuple):
    """Verdict: accept the batch if at least `needed_bytes` can be evicted.

    excess_bytes: by how much the store would exceed max_bytes without any eviction.
    """

    needed_bytes: int
    excess_bytes: int


class Wait(NamedTuple):
    """Verdict: judge the batch again after the running checkpoint, compaction or size scan.

    error: the exception for a caller that cannot wait.
    """

    error: StoreFull


class Refuse(NamedTuple):
    """Verdict: refuse the batch, by raising `error`."""

    error: StoreFull


Verdict = Admit | Evict | Wait | Refuse


def judge(rules: Rules, figures: Figures, added_bytes: int, frees_room: bool) -> Verdict:
    """Return the verdict on a batch that adds `added_bytes`; see this module's header."""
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
