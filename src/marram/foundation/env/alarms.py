"""Tells the exception of a program's signal handler from a failure of the system.

A handler that ends a wait, as after signal.alarm(), usually raises TimeoutError. That is an
OSError, so a clean-up that ignores those would lose it, and the wait would go on.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


def is_alarm(error: BaseException) -> bool:
    """Whether this is a timeout or an interruption that no system call has reported."""
    return isinstance(error, TimeoutError | InterruptedError) and error.errno is None


@contextmanager
def ignoring(*kinds: type[Exception]) -> Iterator[None]:
    """Like contextlib.suppress(), but let the exception of an alarm through."""
    try:
        yield
    except kinds as error:
        if is_alarm(error):
            raise
