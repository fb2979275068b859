"""What the blocking commands need from the server, which this package may not import.

A blocking command (BLPOP, BZPOPMIN, XREAD BLOCK) describes what it waits for as an Awaited. A
control handler passes that to BlockingContext.wait_for(); a data handler raises MustWait with it.

Not here: the waiting itself (server/node/blocked.py), and the full context that the server's own
commands use (server/node/context.py).
Threading: the thread that owns the store, which is the server's event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

from marram.commands.spec import Args, Command, Reply
from marram.foundation.coding.batch import Change
from marram.foundation.coding.position import Position
from marram.foundation.coding.slots import Slots
from marram.storage.store.view import View


class Awaited(NamedTuple):
    """What a blocking command waits for: something to take from the first key that has it."""

    keys: Args
    type: int  # the type that the key's value must have (foundation/coding/entry.py)
    attempt: Callable[[View, Args], Reply]  # tries some of the keys; a null reply: nothing yet
    deleted_error: str = ""  # the error reply if such a key is deleted; "": keep waiting


class MustWait(Exception):
    """A data handler found nothing yet. args: an Awaited, and the timeout in BLPOP's format."""


class BlockingContext(Protocol):
    """The part of the server's context that the control handlers in this package use."""

    @property
    def view(self) -> View:
        """The session's keyspace, at the time at which the command runs."""
        ...

    def append(self, changes: list[Change]) -> int:
        """Write one batch, which the reply waits for. Return its sequence number."""
        ...

    def wait_for(self, awaited: Awaited, timeout: bytes) -> Reply:
        """Return the attempt's reply, now or as soon as one of its keys has something.

        It never waits in a transaction. timeout: seconds, as sent. Raises CommandError.
        """
        ...


class _Table(Protocol):
    def __iter__(self) -> Iterator[Command]: ...
    def lookup(self, name: bytes) -> Command | None: ...


class Context(Any):  # type: ignore[misc]
    """Stands in annotations for the first argument of any control handler."""

    table: _Table


class GroupMember(NamedTuple):
    """A node of a shard, as it is shown to clients.

    node: its id, 32 hex digits.
    host, port: where it serves RESP.
    address: all its listeners, "resp=host:port ...".
    role: leader, voter or learner.
    is_own: it is this server.
    is_heard: it is reachable, as far as this server knows.
    lag: the number of batches that its disk lacks; None if this server does not know.
    """

    node: str
    host: str
    port: int
    address: str
    role: str
    is_own: bool
    is_heard: bool
    lag: int | None


class ShardMembers(NamedTuple):
    """A shard with its slots and nodes. group: its id. members: the leader first."""

    group: bytes
    slots: Slots
    members: list[GroupMember]


class Standing(NamedTuple):
    """What a change feed over all shards must know of one: its position, and its slots' sources.

    ids: the shard's id, and its former ones.
    position: that of its newest batch, committed or not. The other fields are as of that position.
    origin, newest: where its slots came from, as in Sources (cluster/sharding/).
    gone: the ids of shards that were removed.
    """

    ids: tuple[bytes, ...]
    position: Position
    origin: str
    newest: Mapping[bytes, str]
    gone: list[bytes]
