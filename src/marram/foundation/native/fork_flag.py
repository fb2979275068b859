"""A flag that is set in the child of every fork, also of one that runs none of Python's hooks.

Compiled, a handler of pthread_atfork() sets it, and reading it costs one load from memory. The
fallback compares process ids, which on Linux is a system call.

Not here: what a child does about the fork (env/forks.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from os import getpid  # noqa: TID251 - env is built on this
from typing import Final


class ForkFlag:
    """The class of `forked`. handler: called by notice(); it must finish by calling clear()."""

    __slots__ = ("_pid", "handler")

    def __init__(self) -> None:
        self.handler: Callable[[], None] = self.clear
        self._pid = getpid()

    @property
    def is_set(self) -> bool:
        """Whether this process was forked off after the last clear()."""
        return self._pid != getpid()

    def notice(self) -> None:
        """Call the handler if the flag is set."""
        if self._pid != getpid():
            self.handler()

    def set(self) -> None:
        """Set the flag, as a fork does."""
        self._pid = 0

    def clear(self) -> None:
        """Clear the flag, until the next fork."""
        self._pid = getpid()


forked: Final = ForkFlag()
