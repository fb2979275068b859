"""Hides expired keys at a replica that is cut off from its primary.

A replica's clock stands while no time arrives from its primary (storage/store/clock.py). Reads
would then return expired keys for the whole outage. So once the clock has stood for STANDING_NS,
reads use an estimate of the primary's time instead. A replica that merely lags keeps to its clock,
because its backlog may renew a key.

Rule estimate-only-hides: only reads use the estimate. Backups, the log, a change feed's copy and
the replicas of this replica keep the clock's time, because the primary may since have written more.

Not here: the reads (Store.read_ms(), NodeState.begin_turn()).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Final

from marram.storage.store.store import Store

STANDING_NS: Final = 2_000_000_000
"""This is the time of two heartbeats, each of which moves a healthy replica's clock."""


class CutOff:
    """Keeps a replica's `Expiry.hidden_ms` up to date."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # These are the clock's time at the last tick, and when a tick first saw that time.
        self._seen_ms = store.now_ms()
        self._seen_ns = store.env.monotonic_ns()

    def begin(self) -> None:
        """The node begins to follow. After a restart, its clock may have stood for days."""
        self._store.expiry.hidden_ms = self._primary_ms()

    def tick(self, now_ns: int) -> None:
        """Call every 100 ms while the node is a replica."""
        expiry, now_ms = self._store.expiry, self._store.now_ms()
        if now_ms != self._seen_ms:
            self._seen_ms, self._seen_ns = now_ms, now_ns
        if now_ns - self._seen_ns > STANDING_NS:
            expiry.hidden_ms = self._primary_ms()
        else:
            # Keys stay hidden while the replica catches up, unless the estimate was too late.
            expiry.hidden_ms = min(expiry.hidden_ms, self._primary_ms())

    def _primary_ms(self) -> int:
        """Estimate the primary's time. This machine's wall clock is only the last resort."""
        clock, env = self._store.clock, self._store.env
        if clock.heard is None:
            return env.wall_ms() + clock.ahead_ms
        heard_ms, heard_ns = clock.heard
        return heard_ms + (env.monotonic_ns() - heard_ns) // 1_000_000
