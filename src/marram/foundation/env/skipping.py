"""SkippingEnv: the real Env, with clocks that a test can set forward (marram.testing.FakeClock).

A store on it expires its keys by these clocks. Its handles also measure delays, leases, time limits
and timeouts by them. What waits for code to react stays in real time: the renewal of leases, a
worker's grace period, and the pauses during an outage.

A skip wakes nothing. Instead, no sleep on such a clock is long (sleep_limit_s()), so a skip cannot
be missed between a look at the clock and the sleep.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.foundation.env import posix_env
from marram.foundation.env.api import Env, File, LockedDirectory
from marram.foundation.env.wrappers import EnvWrapper

_SLEEP_MAX_S: Final = 0.05


class SkippingEnv(EnvWrapper):
    """An Env whose clocks are ahead of another one's by skipped_ns(), which only grows."""

    def __init__(self, env: Env, skipped_ns: Callable[[], int]) -> None:
        def lock(path: str, *, write: bool = True, alone: bool = True) -> LockedDirectory:
            return _Locked(env.lock(path, write=write, alone=alone), skipped_ns)

        super().__init__(env)
        self.open = env.open
        self.lock = lock
        self.wall_ms = lambda: env.wall_ms() + skipped_ns() // 10**6
        self.monotonic_ns = lambda: env.monotonic_ns() + skipped_ns()


class _Locked:
    """A LockedDirectory whose Env skips, too."""

    def __init__(self, locked: LockedDirectory, skipped_ns: Callable[[], int]) -> None:
        self.env: Env = SkippingEnv(locked.env, skipped_ns)
        self.file: File | None = locked.file
        self.release = locked.release


def clock_of(env: Env) -> Env:
    """Return the clocks for the handles of a store on `env`.

    Those of any other stand-in for the system may stand still, and would never end a wait.
    """
    return env if isinstance(env, SkippingEnv) else posix_env()


def sleep_limit_s(clock: Env, seconds: float) -> float:
    """Return how long to sleep at once, of so many seconds by this clock."""
    return min(seconds, _SLEEP_MAX_S) if isinstance(clock, SkippingEnv) else seconds
