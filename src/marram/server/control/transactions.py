"""MULTI, EXEC, DISCARD, WATCH and UNWATCH.

Not here: queueing commands, and running the queue as one batch
(server/node/units/transactions.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, Command
from marram.foundation.coding.batch import DATABASES
from marram.foundation.protocol.replies import OK, Reply
from marram.server.control.context import Context

_KEYSPACES: Final = {b"%d" % number: number for number in range(DATABASES)}


# HOT: these handlers avoid the property `context.session`, which costs a call.
def _multi(context: Context, args: Args) -> Reply:
    context.node.transactions.begin(context.node.session)
    return OK


def _exec(context: Context, args: Args) -> Reply:
    for queued, _ in context.node.session.queue or ():
        if queued.name == "dbsize":
            _count_beforehand(context)
            break
    return context.node.transactions.run(context.node.session)


def _count_beforehand(context: Context) -> None:
    """Raise Postponed if a queued DBSIZE would take long, because inside EXEC it can't wait."""
    keyspace = context.session.keyspace
    for queued, args in context.session.queue or ():
        if queued.name == "select" and args[1] in _KEYSPACES:
            keyspace = _KEYSPACES[args[1]]
        elif queued.name == "dbsize":
            context.node.large_values.count_beforehand(context.reader, keyspace)


def _discard(context: Context, args: Args) -> Reply:
    context.node.transactions.discard(context.node.session)
    return OK


def _watch(context: Context, args: Args) -> Reply:
    """WATCH key [key ...]."""
    context.node.transactions.watch(context.node.session, args[1:])
    return OK


def _unwatch(context: Context, args: Args) -> Reply:
    context.node.transactions.unwatch(context.node.session)
    return OK


_declare: Final = partial(declare, "transactions", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "multi",
        _multi,
        1,
        "allow_busy fast loading noscript stale",
        "",
        "Starts a transaction; commands are queued.",
        since="1.2.0",
        skips_queue=True,
    ),
    _declare(
        "exec",
        _exec,
        1,
        "noscript loading stale skip_slowlog",
        "",
        "Runs the transaction: all its changes survive a crash, or none.",
        since="1.2.0",
        complexity="Depends on commands in the transaction.",
        skips_queue=True,
    ),
    _declare(
        "discard",
        _discard,
        1,
        "allow_busy fast loading noscript stale",
        "",
        "Discards the transaction, and unwatches.",
        since="2.0.0",
        skips_queue=True,
    ),
    _declare(
        "watch",
        _watch,
        -2,
        "allow_busy fast loading noscript stale",
        "key...",
        "Makes the next EXEC do nothing if one of the keys is written before it.",
        since="2.2.0",
        complexity="O(1) for every key.",
        access="RO",
        skips_queue=True,
    ),
    _declare(
        "unwatch",
        _unwatch,
        1,
        "allow_busy fast loading noscript stale",
        "",
        "Unwatches all keys.",
        since="2.2.0",
    ),
)
