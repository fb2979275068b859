"""Keyed: the base of hashes, lists, sets and sorted sets, and what runs their calls.

Threading: as the handle that a collection came from.
"""

from __future__ import annotations

from typing import Generic, Protocol, TypeVar

from marram.api.handles.copying import Copying
from marram.commands.call import Call

T = TypeVar("T")
R = TypeVar("R")


class Run(Protocol):
    """A function that runs a call."""

    def __call__(self, call: Call[T], /) -> T:
        """Return the call's value, or raise the error that its replies stand for."""
        ...


class AsyncRun(Protocol):
    """A coroutine function that runs a call."""

    async def __call__(self, call: Call[T], /) -> T:
        """Return the call's value, or raise the error that its replies stand for."""
        ...


class Keyed(Copying, Generic[R]):
    """A collection at a key, which need not exist. R: the type of what runs its calls."""

    __slots__ = ("_run", "key")

    def __init__(self, run: R, key: bytes) -> None:
        """Use db.hash(), db.list(), db.set() or db.sorted_set()."""
        self._run = run
        self.key: bytes = key

    def __repr__(self) -> str:
        return f"<marram {type(self).__name__} {self.key!r}>"
