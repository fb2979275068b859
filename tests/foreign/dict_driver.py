"""A foreign store in a hundred lines: what the seam asks for, by a dict a commit.

It has no feed, so it lacks watch(); the API refuses that by name.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Sequence
from typing import Any

from marram.api.handles.loading import Portion
from marram.errors import Closed, Conflict, LogGone, Unsupported
from marram.foreign.driver import (
    Commit,
    Count,
    Driver,
    Feed,
    Found,
    Limits,
    Page,
    Range,
    Row,
)
from marram.foundation.coding.position import Position

LACKS = {"watch": "a dict tells nobody"}

_STATES_MAX = 500


class DictDriver(Driver):
    """Keeps the last states whole."""

    name = "dict"
    lacks = LACKS
    limits = Limits(Portion(128, 512 << 10), checked_keys=100, scans_backwards=False)

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._states: dict[int, dict[bytes, Row]] = {1: {}}  # by sequence
        self._ends: dict[int, float] = {}  # of leases
        self._leases = itertools.count(1)
        self._is_closed = False

    async def read(self, keys: Sequence[bytes], at: Position | None = None) -> Found:
        newest, state = self._state(at)
        return Found(newest, [state.get(key) for key in keys])

    async def scan(
        self, within: Range, limit: int, *, reverse: bool = False, at: Position | None = None
    ) -> Page:
        newest, state = self._state(at)
        keys = sorted((key for key in state if _is_in(key, within)), reverse=reverse)
        return Page(newest, [state[key] for key in keys[:limit]], len(keys) > limit)

    async def count(self, within: Range, at: Position | None = None) -> Count:
        newest, state = self._state(at)
        return Count(newest, sum(_is_in(key, within) for key in state))

    async def commit(self, commit: Commit) -> int:
        with self._lock:
            newest, state = self._state()
            if any(_changed(state, key) != then for key, then in commit.unchanged.items()) or any(
                row.changed > commit.since and any(_is_in(row.key, each) for each in commit.quiet)
                for row in state.values()
            ):
                raise Conflict("something has changed")
            left = {k: v for k, v in state.items() if not any(_is_in(k, d) for d in commit.deletes)}
            removed = len(state) - len(left)
            sequence = newest.sequence + bool(removed or commit.puts)
            left |= {key: Row(key, value, sequence, to) for key, value, to in commit.puts}
            self._keep(sequence, left)
        return removed

    async def grant(self, ttl_ms: int) -> int:
        lease = next(self._leases)
        self._ends[lease] = time.monotonic() + ttl_ms / 1000
        return lease

    async def left_s(self, lease: int) -> float | None:
        left_s = self._ends.get(lease, 0.0) - time.monotonic()
        return left_s if left_s > 0 else None

    async def watch(self, within: Range, after: int, seen: Position) -> Feed:
        raise Unsupported("a dict tells nobody")

    async def stats(self) -> dict[str, Any]:
        return {"durability": "none"}

    def check_open(self) -> None:
        if self._is_closed:
            raise Closed("the handle was closed")

    def close(self) -> None:
        self._is_closed = True

    def _state(self, at: Position | None = None) -> tuple[Position, dict[bytes, Row]]:
        """The newest position, and what there is, or was at a position."""
        self.check_open()
        with self._lock:
            newest, state = next(reversed(self._states.items()))
            over = {lease for lease, end in self._ends.items() if end <= time.monotonic()}
            alive = {key: row for key, row in state.items() if row.lease not in over}
            if len(alive) < len(state):
                newest, state = newest + 1, alive
                self._keep(newest, state)
            if at and at.sequence not in self._states:
                raise LogGone(f"{at} is not kept any more")
            return Position(1, newest), self._states[at.sequence] if at else state

    def _keep(self, sequence: int, state: dict[bytes, Row]) -> None:
        self._states[sequence] = state
        if len(self._states) > _STATES_MAX:
            del self._states[next(iter(self._states))]


def _is_in(key: bytes, within: Range) -> bool:
    start, stop = within
    return key >= start and (stop is None or key < stop)


def _changed(state: dict[bytes, Row], key: bytes) -> int:
    row = state.get(key)
    return 0 if row is None else row.changed
