"""How long the call in progress may wait for a shared directory's owner.

These waits happen when the client has to connect, many layers below the caller. So the time limits
are passed in context variables, which belong to the thread, task or greenlet that sets them.

Not here: the waits themselves (connect.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from marram.errors import Locked
from marram.foundation.env import posix_env

LINGER_S: Final = 5.0
"""How long a background owner waits for another client, unless `linger` says otherwise."""

UNTIL_LAST_CLOSE: Final = 0.0
"""A special value of linger_s: the last client's close() stops the owner.

If the last client exits without close(), the owner lingers for LINGER_S.
"""

patience_s: Final[ContextVar[float | None]] = ContextVar("patience_s", default=None)
"""The current call's timeout. It limits the wait for an owner that does not respond.

Time spent moving or opening the store does not count. The timeout is meant for lock contention, and
a timeout of 10 ms would otherwise expire whenever a second process opens the directory.
"""

_deadline_ns: Final[ContextVar[int | None]] = ContextVar("deadline_ns", default=None)


class TimeIsUp(Locked):
    """The limit of connecting_within() has passed."""


@contextmanager
def patient_for(timeout_s: float) -> Iterator[None]:
    """Set patience_s for a block."""
    token = patience_s.set(timeout_s)
    try:
        yield
    finally:
        patience_s.reset(token)


@contextmanager
def connecting_within(timeout_s: float | None) -> Iterator[None]:
    """Limit the total time that the `with` block waits for an owner; None for no limit."""
    now_ns = posix_env().monotonic_ns()
    token = _deadline_ns.set(None if timeout_s is None else now_ns + int(timeout_s * 1e9))
    try:
        yield
    finally:
        _deadline_ns.reset(token)


def next_wait_s(wanted_s: float, reason: str) -> float:
    """Return `wanted_s`, capped at the time that connecting_within() has left.

    Raises TimeIsUp, with `reason` in its message, if no time is left.
    """
    deadline_ns = _deadline_ns.get()
    if deadline_ns is None:
        return wanted_s
    left_s = (deadline_ns - posix_env().monotonic_ns()) / 1e9
    if left_s <= 0:
        raise TimeIsUp(f"timed out while connecting: {reason}")
    return min(wanted_s, left_s)
