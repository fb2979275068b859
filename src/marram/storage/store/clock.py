"""The store's clock, which deadlines are measured by. It stays right when the wall clock is set.

Rule own-clock-never-goes-back: while the store leads, now_ms() only grows, also from one opening to
the next. At an opening it starts at the time of the log's last frame, plus what the wall clock says
has passed since. From then on it follows the monotonic clock, so a step of the wall clock neither
expires keys early nor brings expired ones back.

Clients give and get times by the wall clock. `ahead_ms` is how far the store's clock is ahead of
the wall clock, and store_time() and wall_time() convert between the two. The offset is saved in the
file `clock`, or keys would expire early or late after a restart. Opening the store drops a positive
offset if the wall clock has passed the log's last time: the wall clock was behind, and is assumed
to have been corrected.

A replica's clock does not run by itself. It shows the last time that the primary has sent, so a key
expires on both at the same point, however the machines' clocks differ. It may even go back, which
is safe because a replica's clock only hides keys (rule time-is-in-the-log). A promoted replica
continues from the primary's time. If its own wall clock disagrees, the wall clock counts as wrong.
While a replica's clock stands, its reads use an estimate (server/replication/cut_off.py).

Threading: now_ms() and look() from any thread; everything else by one thread at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from marram.errors import Corruption
from marram.foundation.coding.entry import by_other_clock
from marram.foundation.env import ticks
from marram.foundation.env.api import Env
from marram.foundation.env.layout import CLOCK, NEW_CLOCK, put_in_place, read_number, write_number

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled code calls the C function instead of importing it.
if not cython.compiled:
    from marram.foundation.env.ticks import boot_ns

_logger = logging.getLogger("marram.store")

_MS_NS = 1_000_000
# This is the Python object that the real Env uses as monotonic_ns. ask() recognizes it by identity.
_BOOT_NS = ticks.boot_ns

# If the offset between the wall clock and the store's clock changes by this much, the wall clock is
# assumed to have been set. NTP's slewing does not trigger this: it changes the rate of both clocks.
_STEP_MS = 50
# _read() tries this many times to read both clocks without being descheduled in between.
_TRIES = 5
APART_MS = 1000
"""The tolerance when a local clock is compared with another server's time, to allow for latency."""


def ask(monotonic_ns: Callable[[], int]) -> int:
    """Return monotonic_ns(). If that is the real clock, call its C function directly, for speed."""
    return boot_ns() if monotonic_ns is _BOOT_NS else monotonic_ns()


def store_time(wall_ms: int, ahead_ms: int) -> int:
    """Convert a deadline from the wall clock to the store's. 0 means none, and stays 0."""
    return by_other_clock(wall_ms, ahead_ms)


def wall_time(deadline_ms: int, ahead_ms: int) -> int:
    """Convert a deadline from the store's clock to the wall clock. 0 means none, and stays 0."""
    return by_other_clock(deadline_ms, -ahead_ms)


class StoreClock:
    """Milliseconds since 1970, roughly; anchored to the monotonic clock when the store opens.

    ahead_ms: how far it is ahead of the wall clock; negative if it is behind.
    noted_ms: the value of `ahead_ms` that was last saved.
    anchor: (ms, ns, clock), and now_ms() is ms + (clock() - ns) // 10**6. It is one tuple, so that
    it changes in one step.
    heard: on a replica, the primary's last time and when it arrived by the monotonic clock, as
    (ms, ns). None if that is unknown.
    """

    __slots__ = ("_batch_ms", "_env", "ahead_ms", "anchor", "heard", "noted_ms")

    ahead_ms: int
    noted_ms: int

    def __init__(self, env: Env, floor_ms: int, noted_ms: int = 0) -> None:
        """Start the clock, no earlier than `floor_ms`.

        floor_ms: the time of the log's last frame; 0 for a new store.
        noted_ms: the saved value of `ahead_ms`.
        """
        self._env = env
        # This is the time of the primary's last batch; 0 if no batch has arrived since follow().
        self._batch_ms: int = 0
        self.ahead_ms = self.noted_ms = noted_ms
        self.anchor: tuple[int, int, Callable[[], int]] = (floor_ms, 0, _standing)
        self.heard: tuple[int, int] | None = None
        self.lead()

    def now_ms(self) -> int:
        """Return the current time."""
        anchor_ms, anchor_ns, monotonic_ns = self.anchor
        now_ns = ask(monotonic_ns) if cython.compiled else monotonic_ns()
        return anchor_ms + (now_ns - anchor_ns) // _MS_NS

    @property
    def is_led(self) -> bool:
        """Whether this is a replica's clock, which advances only with the primary's."""
        return self.anchor[2] is _standing

    def wall_ms(self) -> int:
        """Return the current time by the wall clock, which is the clock that clients use."""
        if self.is_led:
            return self._env.wall_ms()
        return self.now_ms() - self.ahead_ms

    def look(self) -> None:
        """Update `ahead_ms` if the wall clock was set. A replica leaves that to its primary."""
        anchor_ms, anchor_ns, _ = self.anchor
        if not self.is_led:
            wall_ms, now_ns = self._read()
            self._compare(anchor_ms + (now_ns - anchor_ns) // _MS_NS, wall_ms)

    def follow(self, time_ms: int) -> None:
        """Freeze the clock at `time_ms`, which may be long ago. Only hear() or lead() moves it."""
        self.anchor, self.heard, self._batch_ms = (time_ms, 0, _standing), None, 0

    def hear_batch(self, time_ms: int) -> None:
        """Set the clock to the timestamp of the newest batch from the primary; see hear()."""
        self._batch_ms = time_ms
        self.hear(time_ms)

    def hear(self, time_ms: int) -> None:
        """Set the clock to a time received from the primary.

        Only a replica's clock can go back this way. It never goes back before the time of the
        newest batch, although a heartbeat may carry an older time.
        """
        time_ms = max(time_ms, self._batch_ms)
        if self.is_led or time_ms > self.now_ms():
            _, _, monotonic_ns = self.anchor
            self.anchor = (time_ms, monotonic_ns(), monotonic_ns)

    def note_heard(self, time_ms: int) -> None:
        """Note the primary's current time, from which lead() continues."""
        self.heard = time_ms, self._env.monotonic_ns()

    def lead(self) -> None:
        """Let the clock run by itself from now on, at the rate of the monotonic clock.

        It first jumps forward to the wall clock's time, if that is later. If the wall clock
        disagrees with the former primary's clock, the primary's time is used instead.
        """
        wall_ms, now_ns = self._read()
        floor_ms = self.now_ms()
        start_ms = wall_ms + min(0, self.ahead_ms)
        if start_ms < floor_ms:
            start_ms = max(floor_ms, wall_ms + self.ahead_ms)
        if self.heard is not None:
            heard_ms, heard_ns = self.heard
            heard_ms += (now_ns - heard_ns) // _MS_NS
            if abs(start_ms - heard_ms) > APART_MS:
                start_ms = max(floor_ms, heard_ms)
        self.anchor, self.heard = (start_ms, now_ns, self._env.monotonic_ns), None
        self._compare(start_ms, wall_ms)

    def _compare(self, now_ms: int, wall_ms: int) -> None:
        """Update `ahead_ms` from simultaneous readings of both clocks."""
        if abs(now_ms - wall_ms - self.ahead_ms) >= _STEP_MS:
            self.ahead_ms = now_ms - wall_ms

    def _read(self) -> tuple[int, int]:
        """Read the wall clock (ms) and the monotonic clock (ns) at the same instant."""
        env = self._env
        for _ in range(_TRIES):
            before_ns, wall_ms, now_ns = env.monotonic_ns(), env.wall_ms(), env.monotonic_ns()
            if now_ns - before_ns < _MS_NS:
                break
        return wall_ms, now_ns


def read_ahead(env: Env, directory: str) -> int:
    """Return a store's saved `ahead_ms`. Raises Corruption, OSError."""
    return read_number(env, directory, CLOCK) if env.exists(f"{directory}/{CLOCK}") else 0


def write_ahead(env: Env, directory: str, ahead_ms: int) -> None:
    """Save `ahead_ms`, durably. Raises Corruption, OSError."""
    if ahead_ms != read_ahead(env, directory):
        write_number(env, directory, NEW_CLOCK, ahead_ms)
        put_in_place(env, directory, NEW_CLOCK, CLOCK)


def watch_clocks(env: Env, directory: str, clock: StoreClock) -> None:
    """Check whether the wall clock was set, and save the new offset for the next opening."""
    clock.look()
    ahead_ms = clock.ahead_ms
    if ahead_ms == clock.noted_ms:
        return
    clock.noted_ms = ahead_ms
    _logger.warning(
        "the wall clock was set, or is wrong: the store's clock is %d ms ahead of it now. Keys "
        "still expire after their full time to live",
        ahead_ms,
    )
    try:
        write_ahead(env, directory, ahead_ms)
    except (OSError, Corruption) as error:
        _logger.warning(
            "the clock's offset could not be saved, so keys may expire early after reopening: %s",
            error,
        )


def _standing() -> int:
    return 0
