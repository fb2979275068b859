"""Distinguishes an exception from a program's signal handler from a failed system call.

A handler that ends a wait, as after signal.alarm(), usually raises TimeoutError. That is a subclass
of OSError, so clean-up code that ignores OSError would swallow it, and the wait would continue.

Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


def is_alarm(error: BaseException) -> bool:
    """Whether `error` is a timeout or an interruption without an errno, as a handler raises it."""
    return isinstance(error, TimeoutError | InterruptedError) and error.errno is None


@contextmanager
def ignoring(*kinds: type[Exception]) -> Iterator[None]:
    """Like contextlib.suppress(), but let the exception of an alarm through."""
    try:
        yield
    except kinds as error:
        if is_alarm(error):
            raise
