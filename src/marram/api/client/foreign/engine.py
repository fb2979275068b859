r"""The seam: what an engine has to offer, so that marram's API stands on it.

An engine is a class with the methods of Engine, made from a Place (url.py). It has an order of all
commits (a Position), reads of a moment that is past, and one kind of commit: changes that happen
together, if what they rest on is still so. Deadlines need leases as well, a watch needs a feed:
what an engine does not have it names in `lacks`, and the API refuses it.

S1  an answer is as of the position that comes with it, and nothing that was acknowledged before the
    call is missing.
S2  a commit happens whole or not at all, and once: if nobody knows whether, it is OutcomeUnknown.
S3  a method waits by until() and pause() alone (client/waiting.py). So one class serves threads and
    event loops.
S4  a range that an engine is given has room for a key: its stop is behind its start, and behind
    b"\0", the first key there can be.

Threading: an engine is used from any thread, and from any loop.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, TypeVar

from marram.foundation.coding.position import Position

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

Range = tuple[bytes, bytes | None]
"""The keys of [start, stop); None: to the last one."""


class Row(NamedTuple):
    """A key and what it holds. changed: the sequence of its last change; lease: 0 for none."""

    key: bytes
    value: bytes
    changed: int
    lease: int


class Found(NamedTuple):
    """Keys that were asked for by name, in that order; None for a missing one."""

    at: Position
    rows: list[Row | None]


class Page(NamedTuple):
    """The first rows of a range, or in reverse the last; more: whether others follow."""

    at: Position
    rows: list[Row]
    more: bool


class Count(NamedTuple):
    """How many keys a range has."""

    at: Position
    keys: int


class Done(NamedTuple):
    """A commit. at: its position; removed: how many keys its deletes found."""

    at: Position
    removed: int


@dataclass(frozen=True, slots=True)
class Commit:
    """Changes that happen together, and what they rest on. No key is changed twice.

    puts: (key, value, lease); a key goes when its lease ends, 0 for never.
    unchanged: keys whose last change has to be the one with this sequence, 0 if they are missing.
    quiet: ranges where nothing was put after the sequence `since`.
    """

    puts: Sequence[tuple[bytes, bytes, int]] = ()
    deletes: Sequence[Range] = ()
    unchanged: Mapping[bytes, int] = field(default_factory=dict)
    quiet: Sequence[Range] = ()
    since: int = 0


class Change(NamedTuple):
    """A key was put, or deleted (value None), by the commit with this sequence."""

    key: bytes
    value: bytes | None
    sequence: int


class Feed(Protocol):
    """Changes as they are committed."""

    async def more(self, wait_s: float | None) -> list[Change]:
        """The next ones, whole commits; [] if none came in that time. Raises as read(), LogGone."""
        ...

    def close(self) -> None:
        """End it, also for whoever waits; idempotent, from any thread."""
        ...


class Engine(Protocol):
    """What an engine offers. Its keys are not empty; ranges may begin with b"".

    Sequences begin at 1, which an empty store has too.

    at: a sequence, for the state behind that commit; 0 for the newest. Every method raises
    ConnectionLost, Closed, and ServerError for a refusal that has no class of its own.
    """

    name: str
    lacks: Mapping[str, str]
    """What it cannot do, by the API's name for it; and why, or what does it there."""

    async def read(self, keys: Sequence[bytes], at: int = 0) -> Found:
        """Keys by name. Raises LogGone: that state is not kept any more."""
        ...

    async def scan(self, within: Range, limit: int, *, reverse: bool = False, at: int = 0) -> Page:
        """At most `limit` rows in key order. Raises as read()."""
        ...

    async def count(self, within: Range) -> Count:
        """How many keys there are."""
        ...

    async def unchanged(self, within: Range, since: int) -> Position | None:
        """The newest, if a range holds there what it did at that sequence. Raises as read()."""
        ...

    async def commit(self, commit: Commit) -> Done:
        """Change keys (S2). Raises Conflict: what it rests on is not so, nothing changed;
        OutcomeUnknown, InvalidArgument: it is too large, StoreFull."""
        ...

    async def grant(self, ttl_ms: int) -> int:
        """A lease that ends after this time, or as soon after it as the engine can."""
        ...

    async def left_s(self, lease: int) -> float | None:
        """Seconds until a lease ends; None if it has."""
        ...

    async def watch(self, within: Range, after: int) -> Feed:
        """What is committed behind that sequence."""
        ...

    async def stats(self) -> dict[str, Any]:
        """Figures about the engine, with units in the names."""
        ...

    def check_open(self) -> None:
        """Raises Closed, Forked."""
        ...

    def close(self) -> None:
        """Close the connections; idempotent."""
        ...
