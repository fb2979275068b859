"""Runs a plain function whose reads have to be awaited, such as a step in a transaction.

The function cannot await. So whenever it needs something that has not been fetched, it is ended by
an exception, that thing is fetched, and the function starts again.

Threading: one thread or task at a time for each dict of what is known.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import TypeVar

T = TypeVar("T")


class _Unfetched(Exception):
    """The function needs something that fetch() has to get first."""

    def __init__(self, fetch: Callable[[], Awaitable[None]]) -> None:
        self.fetch = fetch


async def run_fetching(function: Callable[[], T]) -> T:
    """Call a function that reads through fetched(), until it has all that it needs."""
    while True:
        try:
            return function()
        except _Unfetched as unfetched:
            fetch = unfetched.fetch
        await fetch()


def fetched(known: dict[Hashable, T], name: Hashable, fetch: Callable[[], Awaitable[T]]) -> T:
    """Return what has been fetched under a name. If nothing has, the function starts again."""
    if name in known:
        return known[name]

    async def keep() -> None:
        known[name] = await fetch()

    raise _Unfetched(keep)
