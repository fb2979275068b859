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
"""The type that a step of a queue or a lock awaits: its key need not even exist."""


class Awaited(NamedTuple):
    """What a blocking command waits for: something to take from the first key that has it."""

    keys: Args
    type: int  # the type that the key's value must have (foundation/coding/entry.py)
    attempt: Callable[[KeyspaceReader, Args], Reply | Batch | Wait]  # an Attempt, or a step's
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
        """Return the attempt's reply, or the server's Deferred for it if no key has something yet.

        It never waits in a transaction. timeout: seconds, as sent. Raises CommandError.
        """
        ...
