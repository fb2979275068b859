"""The errors by which a foreign store's driver says that a refusal passes by itself.

Programs catch their base classes. Workers, and callers that wait for a job or a lock, try again.

Threading: any thread.
"""

from __future__ import annotations

from marram.errors import ReadOnly, ServerError


class Busy(ServerError):
    """The store is overloaded, or a lock in it has outlasted the timeout. Nothing has changed."""


class ReadOnlyForNow(ReadOnly):
    """The store takes no writes, as during a switchover. Nothing has changed."""
