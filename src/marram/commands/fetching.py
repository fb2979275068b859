"""Runs a plain function whose reads have to be awaited, such as a step in a transaction.

The function cannot await. So whenever it needs a value that has not been fetched, an exception
aborts it, the value is fetched, and the function is called again from the start.

Threading: one thread or task at a time for each `known` dict.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import TypeVar

T = TypeVar("T")


class _Unfetched(Exception):
    """Aborts the function, which needs a value that `fetch` must get first."""

    def __init__(self, fetch: Callable[[], Awaitable[None]]) -> None:
        self.fetch = fetch


async def run_fetching(function: Callable[[], T]) -> T:
    """Call `function`, which reads through fetched(), repeatedly until it lacks no value."""
    while True:
        try:
            return function()
        except _Unfetched as unfetched:
            fetch = unfetched.fetch
        await fetch()


def fetched(known: dict[Hashable, T], name: Hashable, fetch: Callable[[], Awaitable[T]]) -> T:
    """Return known[name]. If it is missing, make run_fetching() await fetch() and start again."""
    if name in known:
        return known[name]

    async def keep() -> None:
        known[name] = await fetch()

    raise _Unfetched(keep)
