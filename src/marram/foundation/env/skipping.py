"""SkippingEnv: the real Env, with clocks that a test can set forward (marram.testing.FakeClock).

A store on it expires its keys by these clocks. Its handles also measure delays, leases, time limits
and timeouts by them. Waits that give other code time to react stay in real time: the renewal of
leases, a worker's grace period, and the pauses during an outage.

Setting the clocks forward wakes no thread. Instead, all sleeps on these clocks are kept short
(sleep_limit_s()), so a sleeper notices the change soon, whenever it happens.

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
    """Return the Env by whose clocks the handles of a store on `env` measure their waits.

    That is the real Env unless `env` is a SkippingEnv. The clocks of any other simulated Env may
    stand still, so a wait would never end.
    """
    return env if isinstance(env, SkippingEnv) else posix_env()


def sleep_limit_s(clock: Env, seconds: float) -> float:
    """Return `seconds`, capped at _SLEEP_MAX_S if `clock` may be set forward during the sleep."""
    return min(seconds, _SLEEP_MAX_S) if isinstance(clock, SkippingEnv) else seconds
