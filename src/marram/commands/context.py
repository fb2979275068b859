"""What the blocking commands need from the server, which this package may not import.

A blocking command (BLPOP, BZPOPMIN, XREAD BLOCK) describes what it waits for as an Awaited. A
control handler passes that to BlockingContext.wait_for(); a data handler raises MustWait with it.

Not here: the waiting itself (server/node/features/blocked.py), and the full context that the
server's own commands use (server/control/context.py).
Threading: the thread that owns the store, which is the server's event loop.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from marram.commands.spec import Args
from marram.commands.steps import Wait
from marram.foundation.coding.batch import Batch, Change
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

Attempt = Callable[[KeyspaceReader, Args], Reply | Batch]
"""Tries some of a blocking command's keys. A null reply means that there is nothing yet."""

ANY_TYPE: Final = -1
"""The Awaited.type of a queue's or a lock's STEP. Its key may have any type, or be missing."""


class Awaited(NamedTuple):
    """What a blocking command waits for. It is served by the first of `keys` that has data."""

    keys: Args
    type: int  # the type that the key's value must have (foundation/coding/entry.py)
    # This is an Attempt, except that the attempt of a STEP may also return Wait.
    attempt: Callable[[KeyspaceReader, Args], Reply | Batch | Wait]
    group: bytes = b""  # the consumer group of an XREADGROUP


class MustWait(Exception):
    """A data handler found nothing yet. args: an Awaited, and the timeout in BLPOP's format."""


class BlockingContext(Protocol):
    """The part of the server's context that the control handlers in this package use."""

    @property
    def reader(self) -> KeyspaceReader:
        """The session's keyspace, at the time at which the command runs."""
        ...

    def append(self, changes: list[Change]) -> int:
        """Write one batch, which the reply waits for. Return its sequence number."""
        ...

    def wait_for(self, awaited: Awaited, timeout: bytes) -> object:
        """Return the attempt's reply, or a Deferred reply if none of the keys has data yet.

        It never waits in a transaction. timeout: seconds, as sent. Raises CommandError.
        """
        ...
