"""Detects an import of slots that keeps working, but may never end.

Rule no-endless-move-unseen: an import that is restarted again and again, or that the source's
writers outrun, is reported with its cause and the way out. The import goes on meanwhile.

Not here: the import itself, and a step of it that fails (server/sharding/slot_migration.py).
Threading: frozen values, pure functions.
"""

from __future__ import annotations

from typing import Final, NamedTuple

LEADER_CHANGED: Final = (
    "this shard changed its leader. If a collection with millions of elements moves to lsm, give "
    "this shard's nodes --election-timeout-ms 20000"
)
RANGE_DELETED: Final = (
    "a range without a {tag} was deleted. Pause the programs that call clear() or delete_range()"
)
LOG_LOST: Final = (
    "the source no longer had the log that follows the copy. Pause its writers, or make room on "
    "its disk"
)
OUTRUN: Final = "the source's writers add changes faster than they are imported. Pause the writers"
UNCONFIRMED: Final = "the shard to which it gave them earlier has not confirmed that it has them"

# Fewer restarts than this are ordinary bad luck, such as a failover at each of the two shards.
_REPORTED_RESTARTS: Final = 3
_LEAST_REPORTED_MS: Final = 30_000
# An import's backlog is sampled at this interval. It is long because the source takes some seconds
# to slow its writers down (server/node/maintenance/stalls.py).
_BACKLOG_PERIOD_MS: Final = 15_000


class Restarts(NamedTuple):
    """How often an import has started over, or a new leader has had to resume it.

    This is logged, because the leader may change each time.

    cause: the cause of the last restart, with the remedy.
    longest_ms: the longest time that an attempt had lasted at a restart.
    """

    times: int = 0
    cause: str = ""
    longest_ms: int = 0

    def added(self, cause: str, attempt_ms: int) -> Restarts:
        """Count one more restart, of an attempt that has lasted this long."""
        return Restarts(self.times + 1, cause, max(self.longest_ms, attempt_ms))

    def trouble(self, attempt_ms: int) -> str:
        """What to report; "" once the present attempt has outlasted the earlier ones by far."""
        if self.times < _REPORTED_RESTARTS or attempt_ms > 2 * self.longest_ms + _LEAST_REPORTED_MS:
            return ""
        return f"their import was restarted {self.times} times. The last cause: {self.cause}"


class Backlog(NamedTuple):
    """How far an import is behind its source, after the copy. It is sampled periodically.

    Only a new maximum counts as growth. After a pause the source lets its writers use up half of
    what the import has gained, so a healthy import may lose ground in some periods.

    sampled_ms: when the last period began, by the monotonic clock.
    most: the most batches that the import has lacked at any sample; None in the first period.
    is_growing: the last sample was a new maximum.
    """

    sampled_ms: int
    most: int | None = None
    is_growing: bool = False

    def sampled(self, batches: int, now_ms: int) -> Backlog:
        """Take a new sample, if the period is over."""
        if now_ms - self.sampled_ms < _BACKLOG_PERIOD_MS:
            return self
        most = batches if self.most is None else self.most
        return Backlog(now_ms, max(most, batches), batches > most)
