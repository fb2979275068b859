"""Leases: keys with a TTL that is renewed for as long as their owner lives.

A lease is renewed three times per TTL. One thread of the process keeps the time for all leases, so
a short lease costs no thread or task. The leases of a handle that are due together are renewed in
one call for each shard. For a blocking handle a thread of its own makes that call, so neither a
long computation nor another silent server delays it. For an asynchronous handle a task makes it,
which a blocked event loop delays; that is logged.

* If no thread can be started, the one that keeps the time makes the call.
* A renewal that fails or is cancelled is repeated at the next tick. Otherwise an outage of a third
  of the TTL could hit both renewals before the expiry.
* Rule renewals-wait-for-nothing: a renewal passes the write lock, since it only moves a deadline.
  From half its TTL on, a lease whose renewal is unanswered or has failed also gets urgent ones,
  each on a new connection.
* A lease ends when its owner, such as a job, is garbage collected: the renewer has no reference to
  the owner. That of a lock's acquire() does not (keep_owner()).
* A `with` block ends only in the process that entered it. A child that is forked inside the block
  releases nothing.

Threading: a Lease as its owner. No lock guards the leases that are kept, because a signal handler
or the garbage collector may end one anywhere. Each change of them is one atomic operation.
"""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from marram.api.recipes.coroutines import AnyHandle, done, finished
from marram.errors import Closed, Error, InvalidArgument
from marram.foundation.arguments import Duration, check_seconds, to_seconds
from marram.foundation.env import Task, posix_env
from marram.foundation.env.forks import in_child, notice_fork
from marram.foundation.knobs import knob

if TYPE_CHECKING:
    import asyncio


_logger = logging.getLogger("marram.lease")

_RENEWALS_PER_TTL: Final = 3
_TICKS_PER_TTL: Final = 6
_TICK_MAX_S: Final = 1.0
# This value of `renewed_ns` makes a renewal due at the next tick.
_OVERDUE: Final = -inf
# close() waits at most this long for the renewer's thread, which a new lease may keep running.
_END_S: Final = 0.1
_KEYS_AT_ONCE: Final = knob("recipes.leases.keys_at_once", 10_000)


class Lease:
    """Renews the TTL of one key at a time, until end()."""

    _kept: _Kept | None = None

    def __init__(self, db: AnyHandle, ttl: float) -> None:
        """ttl: the seconds that the key outlives its owner, from checked_ttl()."""
        db._load_for_threads()
        self._db = db
        self.ttl = ttl
        self._entered_by = 0

    def enter(self) -> None:
        """Record which process enters the owner's `with` block."""
        self._entered_by = posix_env().pid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a child that was forked inside the `with` block."""
        return self._entered_by not in (0, posix_env().pid())

    def keep(
        self, key: bytes, until_ns: int | None = None, *, unless: Callable[[], bool] | None = None
    ) -> None:
        """Start renewing `key`, which the caller has written with this TTL.

        until_ns: a time limit, by the handle's monotonic clock, after which it is not renewed.
        unless: a blocking handle skips the renewals while this returns True, on another thread.
        """
        loop = None
        if self._db._is_async:
            import asyncio

            loop = asyncio.get_running_loop()
        now_ns, alive_ns = posix_env().monotonic_ns(), self._db._clock.monotonic_ns()
        self._kept = _Kept(self._db, loop, self.ttl, key, now_ns, alive_ns, until_ns, unless)
        _renewer.add(self._kept)

    @property
    def is_lost(self) -> bool:
        """Whether a renewal has found the key gone, or none has succeeded for a whole TTL."""
        kept, clock = self._kept, self._db._clock
        return kept is not None and clock.monotonic_ns() - kept.alive_ns > kept.ttl * 1e9

    def lift_limit(self) -> None:
        """Renew the key beyond the time limit that keep() was given."""
        if self._kept is not None:
            self._kept.until_ns = None

    def keep_owner(self, owner: object) -> None:
        """Keep the object that has this lease alive until end(), so that the renewals go on."""
        if self._kept is not None:
            self._kept.owner = owner

    async def renew(self, key: bytes, *, waits: bool = False) -> bool:
        """Extend `key` to a full TTL from now; return False if it no longer exists.

        waits: whether to wait for the end of an exclusive transaction, as other writes do.
        """
        began_ns = self._db._clock.monotonic_ns()
        if waits:
            is_alive = bool(await done(self._db.expire(key, self.ttl)))
        else:
            (is_alive,) = await _renew_keys(self._db, [key], self.ttl, is_urgent=False)
        if is_alive and self._kept is not None:
            self._kept.alive_ns = began_ns
        return is_alive

    def end(self) -> None:
        """Stop renewing. Idempotent."""
        if self._kept is not None:
            _renewer.leases.pop(self._kept, None)
            self._kept.owner = None

    def __del__(self) -> None:
        # At the interpreter's exit, the module's globals may be None already.
        if _renewer is not None:
            self.end()


def forget(db: AnyHandle) -> None:
    """Stop renewing the leases of a closing store. If no lease is left, end the thread too."""
    _renewer.forget(db._resource)


def checked_ttl(ttl: Duration, what: str = "ttl") -> float:
    """Return a positive Duration in seconds. Raises InvalidType, InvalidArgument."""
    seconds = to_seconds(ttl, what)
    if not 0 < seconds < 10**9:
        raise InvalidArgument(f"{what} must be a positive number of seconds, not {ttl!r}")
    return seconds


@dataclass(slots=True, eq=False)
class _Kept:
    """A key that is being renewed.

    loop: the event loop of an asynchronous handle, on which the key is renewed.
    renewed_ns: when the last renewal began; None while a renewal is in flight.
    alive_ns: when the last successful renewal began; -inf once the key no longer exists.
    asked_ns: when the loop was asked for a renewal; None once the loop has begun that renewal, or
    its delay was logged.
    urged_ns: when the last urgent renewal began.
    owner: see Lease.keep_owner().

    alive_ns and until_ns use the handle's clock. The other times are real time.
    """

    db: AnyHandle
    loop: asyncio.AbstractEventLoop | None
    ttl: float
    key: bytes
    renewed_ns: float | None
    alive_ns: float
    until_ns: int | None
    unless: Callable[[], bool] | None
    asked_ns: int | None = None
    urged_ns: float = -inf
    owner: object = None

    @property
    def interval_ns(self) -> float:
        return self.ttl * 1e9 / _RENEWALS_PER_TTL

    def is_urgent(self, now_ns: int, soon_ns: float) -> bool:
        """Whether an urgent renewal is due by `soon_ns`. There are three before the TTL ends."""
        if self.renewed_ns not in (None, _OVERDUE):
            return False
        age_s = (self.db._clock.monotonic_ns() - self.alive_ns + soon_ns - now_ns) / 1e9
        return self.ttl / 2 < age_s < self.ttl and soon_ns - self.urged_ns > self.interval_ns / 2


class _Renewer:
    """The leases of this process, and a thread that runs while there are any."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start without leases, as a forked child does."""
        self.leases: dict[_Kept, None] = {}
        self._has_thread = threading.Lock()  # held while the thread runs
        self._tick_s = _TICK_MAX_S
        # An item wakes the thread. True also lets the thread end if there is no lease.
        self._wakeups: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._thread: Task | None = None
        self._tasks: set[asyncio.Task[None]] = set()  # a loop keeps no reference to its tasks

    def add(self, kept: _Kept) -> None:
        """Renew a key from now on, until it is removed from `leases`."""
        notice_fork()
        self.leases[kept] = None
        if not self._has_thread.locked():
            posix_env().uninterrupted(self._start)
        elif kept.ttl / _TICKS_PER_TTL < self._tick_s:
            self._wakeups.put(False)

    def forget(self, resource: object) -> None:
        """Stop renewing some handles' leases. If no others are left, end the thread, and wait."""
        notice_fork()
        for kept in self.leases.copy():
            if kept.db._resource is resource:
                self.leases.pop(kept, None)
        if not self.leases and self._has_thread.locked() and self._thread is not None:
            self._wakeups.put(True)
            # join() raises if a finalizer has called forget() on the renewer's own thread.
            with suppress(RuntimeError):
                self._thread.join(_END_S)

    def _start(self) -> None:
        if self._has_thread.acquire(blocking=False):
            try:
                # Create the queue only now, because gevent may have patched its module since the
                # import (rule look-up-late).
                self._wakeups = queue.SimpleQueue()
                self._thread = posix_env().start("marram-leases", self._run)
            except BaseException:
                self._has_thread.release()
                raise

    def _run(self) -> None:
        while True:
            try:
                self._tick()
            except BaseException:
                self._has_thread.release()  # so that the next lease starts another thread
                raise
            try:
                may_end = self._wakeups.get(timeout=self._tick_s)
            except queue.Empty:
                may_end = True
            if may_end and not self.leases:
                self._has_thread.release()
                # add() may have seen _has_thread locked just before its release, and started no
                # thread. In that case this thread must go on.
                if not (self.leases and self._has_thread.acquire(blocking=False)):
                    return

    def _tick(self) -> None:
        """Start the renewals that are due at this tick, rather than at the next."""
        # Reset _tick_s before the copy, so that add() wakes this thread for a short lease that the
        # copy misses.
        self._tick_s = _TICK_MAX_S
        leases = self.leases.copy()
        self._tick_s = min([_TICK_MAX_S, *(kept.ttl / _TICKS_PER_TTL for kept in leases)])
        now_ns = posix_env().monotonic_ns()
        soon_ns = now_ns + self._tick_s * 1e9 / 2
        _warn_of_blocked_loops(leases, now_ns)
        due: dict[tuple[bool, object], list[_Kept]] = {}  # by urgency and group
        for kept in leases:
            renewed_ns = kept.renewed_ns
            if kept.until_ns is not None and kept.until_ns <= kept.db._clock.monotonic_ns():
                _logger.warning("%r is past its time limit, and is no longer renewed", kept.key)
                self.leases.pop(kept, None)
            elif kept.loop is None and kept.unless is not None and kept.unless():
                continue
            elif kept.is_urgent(now_ns, soon_ns):
                kept.urged_ns = now_ns
                due.setdefault((True, _group_of(kept)), []).append(kept)
            elif renewed_ns is not None and soon_ns - renewed_ns > kept.interval_ns:
                due.setdefault((False, _group_of(kept)), []).append(kept)
        for (is_urgent, _), group in due.items():
            self._begin(group, is_urgent=is_urgent)

    def _begin(self, group: list[_Kept], *, is_urgent: bool) -> None:
        """Start to renew leases that have the same handle, shard, loop and TTL."""
        now_ns, loop = posix_env().monotonic_ns(), group[0].loop
        if not is_urgent:
            _note_renewal(group, None, None if loop is None else now_ns)
        try:
            if loop is None:
                self._start_thread(group, is_urgent)
            else:
                loop.call_soon_threadsafe(self._create_task, loop, group, is_urgent)
        except RuntimeError:
            # The event loop is closed, or the renewal needed a thread that could not be started.
            _note_renewal(group, _OVERDUE)

    def _start_thread(self, group: list[_Kept], is_urgent: bool) -> None:
        try:
            posix_env().start("marram-lease", lambda: finished(self._renew(group, is_urgent)))
        except RuntimeError:
            # No thread can be started, or the interpreter is exiting. Renew on this thread.
            finished(self._renew(group, is_urgent))

    def _create_task(
        self, loop: asyncio.AbstractEventLoop, group: list[_Kept], is_urgent: bool
    ) -> None:
        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            # A task that is cancelled before it starts never runs the clean-up in _renew().
            if task.cancelled():
                _note_renewal(group, _OVERDUE)

        _note_renewal(group, None)
        task = loop.create_task(self._renew(group, is_urgent))
        self._tasks.add(task)
        task.add_done_callback(ended)

    async def _renew(self, group: list[_Kept], is_urgent: bool) -> None:
        """Renew the leases, and forget those whose key or handle is gone."""
        db, ttl = group[0].db, group[0].ttl
        renewed_ns: float = posix_env().monotonic_ns()
        alive_ns = db._clock.monotonic_ns()
        try:
            for at in range(0, len(group), _KEYS_AT_ONCE):
                part = [kept for kept in group[at : at + _KEYS_AT_ONCE] if kept in self.leases]
                try:
                    alive = await _renew_keys(db, [kept.key for kept in part], ttl, is_urgent)
                except Closed:
                    alive = [False] * len(part)
                except (Error, OSError):  # such as an unreachable server, or no free descriptor
                    renewed_ns = _OVERDUE
                    continue
                for kept, is_alive in zip(part, alive, strict=True):
                    kept.alive_ns = max(kept.alive_ns, alive_ns) if is_alive else -inf
                    if not is_alive:
                        self.leases.pop(kept, None)
        finally:
            _note_renewal(group, renewed_ns)


async def _renew_keys(db: AnyHandle, keys: list[bytes], ttl: float, is_urgent: bool) -> list[bool]:
    """Renew the keys, and return whether each exists.

    A key can be listed twice: for a lost claim, and for the claim that has replaced it.
    """
    different = list(dict.fromkeys(keys))
    found = await done(db._renew_leases(different, check_seconds(ttl, "ttl"), is_urgent))
    exists = dict(zip(different, found, strict=True))
    return [exists[key] for key in keys]


def _group_of(kept: _Kept) -> tuple[object, ...]:
    return id(kept.db), kept.db._shard_of(kept.key), kept.loop, kept.ttl


def _note_renewal(
    group: list[_Kept], renewed_ns: float | None, asked_ns: int | None = None
) -> None:
    for kept in group:
        kept.renewed_ns, kept.asked_ns = renewed_ns, asked_ns


def _warn_of_blocked_loops(leases: Iterable[_Kept], now_ns: int) -> None:
    """Log once if an event loop has not begun a renewal for a third of the TTL."""
    late = [kept for kept in leases if now_ns - (kept.asked_ns or now_ns) > kept.interval_ns]
    for kept in late:
        kept.asked_ns = None
    if late:
        _logger.warning(
            "the event loop is blocked, so %d leases are not renewed and may be lost, such as %r; "
            "run blocking code with asyncio.to_thread()",
            len(late),
            late[0].key,
        )


_renewer: Final = _Renewer()
in_child(_renewer.reset)
