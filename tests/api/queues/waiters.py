"""A look at the waiting calls of get(), also for the tests that run without pydantic."""

from __future__ import annotations

from marram.api.queues import endings


def waiting():
    """For how many jobs a get() is waiting."""
    return sum(len(feed._waiters) for feed in list(endings._feeds.values()))
