"""The pauses between a queue's attempts while its store has a transient error.

take() waits for a server that is away. A worker also waits for one that refuses its writes for a
while. Any other error needs an operator, or is the program's own, and ends both.

Threading: an Outage may be shared by threads; at worst they log it twice.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from marram.api.recipes.coroutines import backoff
from marram.api.recipes.passing import is_passing
from marram.errors import Error, InvalidArgument

logger: Final = logging.getLogger("marram.queue")


def is_too_long(error: Error) -> bool:
    """Return whether this is an error that a store or server gives for an oversized write."""
    return isinstance(error, InvalidArgument) or str(error).startswith("ERR Protocol error")


class Outage:
    """A series of transient errors, of which only the first is logged."""

    def __init__(self, queue_name: str) -> None:
        self._queue_name = queue_name
        self._pause_s: Callable[[], float] | None = None

    def note(self, error: Error) -> None:
        """Begin or continue the outage. Raises `error` if it is not transient."""
        if not is_passing(error):
            raise error
        if self._pause_s is None:
            logger.warning("the queue %r waits for its store: %s", self._queue_name, error)
            self._pause_s = backoff(0.05, 2.0)

    def pause_s(self) -> float:
        """Return how long to wait before the next attempt; 0 outside an outage."""
        pause_s = self._pause_s
        return 0 if pause_s is None else pause_s()

    def end(self) -> None:
        """Note that an attempt has succeeded."""
        self._pause_s = None
