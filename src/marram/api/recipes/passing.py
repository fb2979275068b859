"""Which errors of a store are transient, so that workers and waiting callers retry after them.

The drivers for etcd and PostgreSQL mark an error as transient with the two classes here. Programs
catch their base classes.

Threading: any thread.
"""

from __future__ import annotations

from typing import Final

from marram.errors import (
    Behind,
    ConnectionLost,
    Error,
    Locked,
    NoReplicas,
    NotLeader,
    OutcomeUnknown,
    ReadOnly,
    ServerError,
    StoreFull,
)

_AWAY_REPLIES: Final = ("BUSY ", "LOADING ", "MASTERDOWN ", "UNBLOCKED ", "ERR max number of")


class Busy(ServerError):
    """The store is overloaded, or a lock in it has outlasted the timeout. Nothing has changed."""


class ReadOnlyForNow(ReadOnly):
    """The store takes no writes, as during a switchover. Nothing has changed."""


def is_away(error: Error) -> bool:
    """Whether the server cannot be reached, or cannot answer yet. All calls that wait use this."""
    if isinstance(error, Behind | Busy | ConnectionLost | NoReplicas | NotLeader | OutcomeUnknown):
        return True
    return isinstance(error, ServerError) and str(error).startswith(_AWAY_REPLIES)


def is_passing(error: Error) -> bool:
    """Whether the server is away, or refuses writes for a while."""
    return is_away(error) or isinstance(error, Locked | ReadOnlyForNow | StoreFull)
