"""The command table: collects the commands of all families, and finds one by its name.

Each name occurs once. Subcommands are not listed here, but in their container's declaration.

Not here: the declarations themselves, which stand beside their handlers.
Threading: immutable after import.
"""

from __future__ import annotations

from itertools import chain
from typing import Final

from marram.commands import (
    bitfield,
    bitmaps,
    conditional,
    counters,
    dumping,
    expiry,
    extensions,
    geo,
    hash_deadlines,
    hashes,
    hyperloglog,
    keys,
    lcs,
    lists,
    scan,
    sets,
    sorted_set_joins,
    sorted_sets,
    sorting,
    stream_admin,
    streams,
    strings,
)
from marram.commands.spec import Command
from marram.server.control import (
    acl,
    changes,
    cluster,
    connection,
    copying,
    forwarded,
    functions,
    pubsub,
    read_ahead,
    replication,
    scripting,
    server,
    snapshots,
    steps,
    transactions,
)

# connection.COMMANDS and server.COMMANDS include those of further modules, such as clients.py.
_FAMILIES: Final[tuple[tuple[Command, ...], ...]] = (
    strings.COMMANDS,
    acl.COMMANDS,
    counters.COMMANDS,
    lcs.COMMANDS,
    bitmaps.COMMANDS,
    bitfield.COMMANDS,
    hyperloglog.COMMANDS,
    keys.COMMANDS,
    expiry.COMMANDS,
    scan.COMMANDS,
    extensions.COMMANDS,
    conditional.COMMANDS,
    snapshots.COMMANDS,
    steps.COMMANDS,
    read_ahead.COMMANDS,
    changes.COMMANDS,
    forwarded.COMMANDS,
    transactions.COMMANDS,
    scripting.COMMANDS,
    functions.COMMANDS,
    hashes.COMMANDS,
    hash_deadlines.COMMANDS,
    lists.COMMANDS,
    sets.COMMANDS,
    sorted_sets.COMMANDS,
    sorted_set_joins.COMMANDS,
    geo.COMMANDS,
    sorting.COMMANDS,
    dumping.COMMANDS,
    copying.COMMANDS,
    streams.COMMANDS,
    stream_admin.COMMANDS,
    pubsub.COMMANDS,
    connection.COMMANDS,
    replication.COMMANDS,
    cluster.COMMANDS,
    server.COMMANDS,
)

TABLE: Final[dict[bytes, Command]] = {
    command.name.encode("ascii"): command for command in chain.from_iterable(_FAMILIES)
}
"""Every command by its name in lower case."""

assert len(TABLE) == sum(map(len, _FAMILIES)), "two commands have the same name"


def lookup(name: bytes) -> Command | None:
    """The declaration of a command, its name in any case, or None."""
    return TABLE.get(name) or TABLE.get(name.lower())
