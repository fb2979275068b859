"""The store's clock: what deadlines are measured by, and how it stands to the wall clock.

Owns the rules that keep deadlines honest when the wall clock is not.

T1  now_ms() never goes back, neither while the store is open nor from one opening to the next: it
    starts where the log ended, and later by the time that the wall clock says has passed since.
T2  while the store is open it follows the monotonic clock only: a step of the wall clock neither
    expires keys early nor brings expired ones back.
T3  a replica's stands still but for what it hears of its primary's: a key is past its deadline
    there when it is so on the primary, and not because two clocks differ. If it leads later, its
    clock goes on from there: where its own wall clock says something else, that one is wrong.
T4  the times that clients give and are told are the wall clock's. `ahead_ms` is how far the store's
    clock is ahead of it; times are translated where they come in or go out (store_time(),
    wall_time()). look() sees whether the wall clock was set meanwhile.
T5  when the store is opened again, its clock is as far ahead or behind as it was, else keys would
    expire late or early: so that is written down, in the file `clock`. One exception: if the wall
    clock is past the log's end now, it was the wall clock that was behind, and is not any more.

Threading: now_ms() from any thread; everything else by one at a time.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from marram.errors import Corruption
from marram.foundation.coding.entry import by_other_clock
from marram.foundation.env import ticks
from marram.foundation.env.api import Env
from marram.foundation.env.layout import CLOCK, NEW_CLOCK, put_in_place, read_number, write_number

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else it is C's
    from marram.foundation.env.ticks import boot_ns

_logger = logging.getLogger("marram.store")

_MS_NS = 1_000_000
_BOOT_NS = ticks.boot_ns  # as an object, which a machine's env has

# By how much the two clocks have to part for the wall clock to count as set. What merely keeps it
# right makes both run faster or slower.
_STEP_MS = 50
_TRIES = 5  # to read both without an interruption in between
APART_MS = 1000
"""By how much a clock may differ from what was heard of another server's, which was on its way."""


def ask(monotonic_ns: Callable[[], int]) -> int:
    """monotonic_ns(), quick where it is the machine's."""
    return boot_ns() if monotonic_ns is _BOOT_NS else monotonic_ns()


def store_time(wall_ms: int, ahead_ms: int) -> int:
    """A deadline by the wall clock as the store's clock has it; 0, for none, stays 0 (T4)."""
    return by_other_clock(wall_ms, ahead_ms)


def wall_time(deadline_ms: int, ahead_ms: int) -> int:
    """A deadline by the store's clock as the wall clock has it; 0, for none, stays 0 (T4)."""
    return by_other_clock(deadline_ms, -ahead_ms)


class StoreClock:
    """Milliseconds since 1970, about, anchored when the store opens.

    ahead_ms: how far it is ahead of the wall clock, negative if it is behind. noted_ms: what is
    written down of that (T5). anchor: since when and by what it runs, (ms, ns, clock): now_ms() is
    ms + (clock() - ns) // 10**6. It is one value, so that it changes in one step. heard: while it
    stands still, what time it was last, and when by the monotonic clock, (ms, ns); None: unknown.
    """

    __slots__ = ("_env", "ahead_ms", "anchor", "heard", "noted_ms")

    ahead_ms: int
    noted_ms: int

    def __init__(self, env: Env, floor_ms: int, noted_ms: int = 0) -> None:
        """floor_ms: the latest time found in the log; 0 for a new store."""
        self._env = env
        self.ahead_ms = self.noted_ms = noted_ms
        self.anchor: tuple[int, int, Callable[[], int]] = (floor_ms, 0, _standing)
        self.heard: tuple[int, int] | None = None
        self.lead()

    def now_ms(self) -> int:
        """The time now."""
        anchor_ms, anchor_ns, monotonic_ns = self.anchor
        now_ns = ask(monotonic_ns) if cython.compiled else monotonic_ns()
        return anchor_ms + (now_ns - anchor_ns) // _MS_NS

    @property
    def is_led(self) -> bool:
        """Whether it stands still but for what it hears."""
        return self.anchor[2] is _standing

    def wall_ms(self) -> int:
        """The time now by the wall clock, which clients count from (T4)."""
        if self.is_led:
            return self._env.wall_ms()
        return self.now_ms() - self.ahead_ms

    def look(self) -> None:
        """See whether the wall clock was set (T4); a replica's primary does that (T3)."""
        anchor_ms, anchor_ns, _ = self.anchor
        if not self.is_led:
            wall_ms, now_ns = self._read()
            self._compare(anchor_ms + (now_ns - anchor_ns) // _MS_NS, wall_ms)

    def follow(self, time_ms: int) -> None:
        """Stand still at that time, which may be long ago, until hear() or lead() (T3)."""
        self.anchor, self.heard = (time_ms, 0, _standing), None

    def hear(self, time_ms: int) -> None:
        """It was that late at the primary: be no earlier; goes on as it does."""
        if time_ms > self.now_ms():
            _, _, monotonic_ns = self.anchor
            self.anchor = (time_ms, monotonic_ns(), monotonic_ns)

    def hear_now(self, time_ms: int) -> None:
        """It is that late at the primary now."""
        self.hear(time_ms)
        self.heard = time_ms, self._env.monotonic_ns()

    def lead(self) -> None:
        """Run by the monotonic clock from now on; from the wall clock's time if that is later.

        What was heard of the primary's clock counts more than a wall clock that differs (T3).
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
        """What the two clocks say at one moment."""
        if abs(now_ms - wall_ms - self.ahead_ms) >= _STEP_MS:
            self.ahead_ms = now_ms - wall_ms

    def _read(self) -> tuple[int, int]:
        """The wall clock, ms, and the monotonic one, ns, of the same moment."""
        env = self._env
        for _ in range(_TRIES):
            before_ns, wall_ms, now_ns = env.monotonic_ns(), env.wall_ms(), env.monotonic_ns()
            if now_ns - before_ns < _MS_NS:
                break
        return wall_ms, now_ns


def read_ahead(env: Env, directory: str) -> int:
    """How far a store's clock was ahead of the wall clock, ms (T5). Raises Corruption, OSError."""
    return read_number(env, directory, CLOCK) if env.exists(f"{directory}/{CLOCK}") else 0


def write_ahead(env: Env, directory: str, ahead_ms: int) -> None:
    """Have that written down, durably. Raises Corruption, OSError."""
    if ahead_ms != read_ahead(env, directory):
        write_number(env, directory, NEW_CLOCK, ahead_ms)
        put_in_place(env, directory, NEW_CLOCK, CLOCK)


def watch_clocks(env: Env, directory: str, clock: StoreClock) -> None:
    """See whether the wall clock was set, and write down what the next opening must know (T5)."""
    clock.look()
    ahead_ms = clock.ahead_ms
    if ahead_ms == clock.noted_ms:
        return
    clock.noted_ms = ahead_ms
    _logger.warning(
        "the wall clock was set, or is wrong: the store's clock is %d ms ahead of it now. Keys "
        "live as long as they should", ahead_ms,
    )  # fmt: skip
    try:
        write_ahead(env, directory, ahead_ms)
    except (OSError, Corruption) as error:
        _logger.warning("that could not be noted: once reopened, keys may expire early: %s", error)


def _standing() -> int:
    return 0
