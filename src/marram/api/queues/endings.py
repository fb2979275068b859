"""Waiting for the ends of jobs: all callers of a handle that wait on one queue share one feed.

A server parks each caller by itself. Elsewhere a feed for each caller would cost callers times
changes. So one of them, the leader, reads the queue's feed, and wakes those whose jobs have ended.
When it leaves, a sleeping one continues at its position. A caller that is still looking can't take
over: after a shared store has moved, its owner may have parked that look.

No ending is missed: a caller joins before it looks at its job, so a change is either seen by that
look, or read from the feed afterwards. A feed that starts without a position to continue at may
skip changes, and so makes all others look again.

Not here: what has become of the job (results.py).
Threading: any thread or task.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from marram.api.queues.deliveries import Terms
from marram.api.recipes.coroutines import POLL_S, countdown, done, pause
from marram.api.recipes.sleepers import Sleeper
from marram.commands.queue_steps import LOOK_UP
from marram.commands.steps import Wait
from marram.errors import LogGone, Unsupported
from marram.foundation.coding.event import Event
from marram.foundation.coding.position import Position
from marram.foundation.coding.queue_keys import key_to_wake
from marram.foundation.env.forks import fork_count
from marram.foundation.env.skipping import sleep_limit_s

_feeds: Final[WeakValueDictionary[tuple[object, ...], _SharedFeed]] = WeakValueDictionary()
"""The feed for each process, event loop, handle and queue, for as long as a caller waits on it."""


async def wait_for_end(terms: Terms, id_: bytes, wait_s: float) -> list[bytes]:
    """Return the reply of look_up() if the job has ended; else wait for `wait_s`, and return [].

    The wait can end early, so the caller must look the job up again.
    """
    db = terms.db
    waiter, left_s = _Waiter(terms.keys.job + id_, db._is_async), countdown(wait_s, db._clock)
    name = fork_count(), waiter.loop, id(db), terms.name
    feed = _feeds.setdefault(name, _SharedFeed(terms))
    try:
        feed.join(waiter)
        found = await terms.steps.run_once(LOOK_UP, (id_, 1), wait_s)
        if not isinstance(found, Wait):
            return found
        if found.ms:
            lease_left_s = countdown(found.ms / 1000, db._clock)
            await feed.wait(waiter, found.after, lambda: min(left_s(), lease_left_s()))
        return []
    finally:
        feed.leave(waiter)


class _Waiter(Sleeper):
    """A caller that waits for a job.

    key: the key of the job's value. is_due: the caller must look its job up again.
    """

    def __init__(self, key: bytes, is_async: bool) -> None:
        super().__init__(is_async)
        self.key = key
        self.is_due = False


class _SharedFeed:
    """One change feed of a queue, which a leading waiter reads for all waiters."""

    def __init__(self, terms: Terms) -> None:
        self._db = terms.db
        self._root = terms.keys.root
        self._waiters: dict[bytes, set[_Waiter]] = {}  # by key
        self._leader: _Waiter | None = None
        # This lock guards _waiters and _leader. It is reentrant, because a finalizer may call
        # leave() while it is held.
        self._changing = threading.RLock()
        # These waiters are in wait(), and can become the leader. Each change is atomic, so the dict
        # needs no lock.
        self._candidates: dict[_Waiter, None] = {}
        self._after: str | Position | None = None  # where the next leader continues

    def join(self, waiter: _Waiter) -> None:
        """Add a waiter, before it looks at its job."""
        with self._changing:
            self._waiters.setdefault(waiter.key, set()).add(waiter)

    async def wait(
        self, waiter: _Waiter, seen: Position | None, left_s: Callable[[], float]
    ) -> None:
        """Read the feed or sleep, until the waiter is due or the time is up.

        seen: the position at which the waiter has looked its job up.
        """
        try:
            while not waiter.is_due and left_s() > 0:
                self._candidates[waiter] = None
                with self._changing:
                    self._leader = self._leader or waiter
                if self._leader is waiter:
                    return await self._lead(waiter, seen, left_s)
                await waiter.sleep(sleep_limit_s(self._db._clock, left_s()))
        finally:
            # Give up the leader's role before any function call, at which a signal handler could
            # interrupt.
            if self._leader is waiter:
                self._leader = None
            self._candidates.pop(waiter, None)
        return None

    def leave(self, waiter: _Waiter) -> None:
        """Remove a waiter. If there is no leader, wake the newest candidate to take over.

        The newest is chosen because it will probably wait the longest.
        """
        with self._changing:
            same = self._waiters.get(waiter.key, set())
            same.discard(waiter)
            if not same:
                self._waiters.pop(waiter.key, None)
        if self._leader is None:
            with suppress(KeyError):
                self._candidates.popitem()[0].wake()

    async def _lead(
        self, leader: _Waiter, seen: Position | None, left_s: Callable[[], float]
    ) -> None:
        if self._after is None:
            self._after = seen
            self._make_due(None, but=leader)
        try:
            source = self._db._watch_source(self._root, self._after, copies=False)
            try:
                while True:
                    wait_s = sleep_limit_s(self._db._clock, max(0, left_s()))
                    events = await done(source.more(wait_s))
                    for event in events:
                        self._take(event)
                    self._after = source.position or self._after
                    if leader.is_due or not events or left_s() <= 0:
                        return
            finally:
                source.close()
        except (LogGone, Unsupported):
            # There is no feed. Without a position, the next leader wakes all waiters, so they poll.
            self._after = None
            await pause(self._db, max(0, min(left_s(), POLL_S)))

    def _take(self, event: Event) -> None:
        """Wake the waiters that an event concerns. An expired lease is rare, and wakes them all."""
        if event.kind == "delete_range" or (event.is_expired and b"}/held/" in event.key):
            self._make_due(None)
        elif event.kind == "delete":
            self._make_due(event.key)
        elif event.kind == "put" and (key := key_to_wake(event.key)):
            self._make_due(key)

    def _make_due(self, key: bytes | None, but: _Waiter | None = None) -> None:
        """Make the waiters for a key look again; for None, all of them."""
        with self._changing:
            for each in list(self._waiters) if key is None else [key]:
                for waiter in list(self._waiters.get(each, ())):
                    if waiter is not but:
                        waiter.is_due = True
                        waiter.wake()
