"""The command table: collects the rows of all families, and finds a command by its name.

Each name occurs once. Subcommands are not listed here, but in their container's row.

Not here: the rows themselves, which stand beside their handlers.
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

# connection.ROWS and server.ROWS include the rows of further modules, such as clients.py.
_FAMILIES: Final[tuple[tuple[Command, ...], ...]] = (
    strings.ROWS,
    acl.ROWS,
    counters.ROWS,
    lcs.ROWS,
    bitmaps.ROWS,
    bitfield.ROWS,
    hyperloglog.ROWS,
    keys.ROWS,
    expiry.ROWS,
    scan.ROWS,
    extensions.ROWS,
    conditional.ROWS,
    snapshots.ROWS,
    steps.ROWS,
    read_ahead.ROWS,
    changes.ROWS,
    forwarded.ROWS,
    transactions.ROWS,
    scripting.ROWS,
    functions.ROWS,
    hashes.ROWS,
    hash_deadlines.ROWS,
    lists.ROWS,
    sets.ROWS,
    sorted_sets.ROWS,
    sorted_set_joins.ROWS,
    geo.ROWS,
    sorting.ROWS,
    dumping.ROWS,
    copying.ROWS,
    streams.ROWS,
    stream_admin.ROWS,
    pubsub.ROWS,
    connection.ROWS,
    replication.ROWS,
    cluster.ROWS,
    server.ROWS,
)

TABLE: Final[dict[bytes, Command]] = {
    row.name.encode("ascii"): row for row in chain.from_iterable(_FAMILIES)
}
"""Every command by its name in lower case."""

assert len(TABLE) == sum(map(len, _FAMILIES)), "two commands have the same name"


def lookup(name: bytes) -> Command | None:
    """The row of a command, its name in any case, or None."""
    return TABLE.get(name) or TABLE.get(name.lower())
