"""Keeps the list of nodes current while a handle's connections last.

Only a handshake reports the nodes. A handle whose connections never broke would not know those that
have joined since, and could not fail over to them. So while it is in use, a thread repeats a
handshake every few seconds (Shards.refresh_at_ns). No call waits for it.

That thread also tries a handshake at each of the URL's aliases (aliases.py), until a listed node
has answered there. So a failover does not wait for the name of a machine that was retired. Aliases
are checked only after the shard has answered: during an outage, a healthy proxy fails too.

A handle of several standalone servers may read at a replica once it has lost its primary, or after
a switchover, which closes no connection. So the same thread checks its server's role. At a replica
it looks for the primary each second, and turns the handle back to it.

A queue or a lock runs its operations at the server, with the command STEP. That command counts as
use of the handle only if it has found work, such as a job. So an idle worker causes no handshakes.

Threading: any thread. Two that race may both start a handshake, which is harmless.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from marram.api.client.connection import Connection
from marram.api.client.leader import Topology, is_primary, part_of
from marram.api.client.shards import RETURN_NS, Shards
from marram.api.client.target import Target
from marram.errors import Closed, Error
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp_client import encode_command

# These commands show a server's role, whether it serves reads, and its epoch.
_PROBE: Final = b"".join(map(encode_command, ([b"HELLO"], [b"EXISTS", b"marram"], [b"POSITION"])))


def refresh_if_due(shards: Shards, key: bytes | None = None) -> None:
    """Ask this key's shard for the list of nodes, on a thread, unless that list is recent."""
    if shards.refresh_at_ns and posix_env().monotonic_ns() >= shards.refresh_at_ns:
        shards.put_off_refresh()
        job = return_to_primary if shards.names_standalones else refresh
        # If no thread can be started, a later call tries again.
        with suppress(RuntimeError):
            posix_env().start("marram-nodes", partial(job, shards, shards.route_of(key).target))


def refresh(shards: Shards, node: Target) -> None:
    """Ask `node` for the list of nodes, and then check the aliases. This blocks."""
    topology = learn_from(shards, [node])
    for alias in () if topology is None else shards.doubtful_aliases(topology):
        # Postpone the next refresh, so that no second thread starts while a silent alias takes
        # seconds to time out.
        shards.put_off_refresh()
        # Use only the node's id. A node that was removed may report an old list.
        found = None
        with suppress(Error):
            found = _topology_at(shards, alias)
        shards.note_alias(alias, None if found is None else found.member)


def return_to_primary(shards: Shards, current: Target) -> None:
    """Turn the handle from the server `current` to a primary that serves reads. This blocks."""
    route, least_epoch = shards.home, 0
    for target in (current, *route.others(current.address)):
        shards.put_off_refresh()
        try:
            serves, epoch = _probe(shards, target)
        except Error:
            continue
        if target is current:
            # A primary of an earlier epoch than this replica's has been replaced.
            least_epoch = epoch
        # A call that has failed over meanwhile has newer knowledge.
        if serves and epoch >= least_epoch and route.target is current:
            route.target = target
            return
    shards.refresh_at_ns = posix_env().monotonic_ns() + RETURN_NS


def _probe(shards: Shards, target: Target) -> tuple[bool, int]:
    """Return whether a server is a primary that serves reads, and its epoch, or else 0."""
    with closing(_connect(shards, target)) as made:
        hello, read, position = made.exchange(_PROBE, 3)
    is_refused = isinstance(read, ErrorReply) and read.code != "NOPERM"
    epoch = position[0] if isinstance(position, list) else 0
    return is_primary(hello) and not is_refused, epoch if isinstance(epoch, int) else 0


def learn_from(shards: Shards, targets: Iterable[Target]) -> Topology | None:
    """Update the slot map from the first of these nodes that answers; return its topology.

    It blocks, and returns None if no node of a cluster answers.
    """
    for target in targets:
        with suppress(Error):
            topology = _topology_at(shards, target)
            shards.learn(topology)
            return topology
    return None


def _topology_at(shards: Shards, target: Target) -> Topology | None:
    with closing(_connect(shards, target)) as made:
        return made.topology


def _connect(shards: Shards, target: Target) -> Connection:
    if shards.is_closed:
        raise Closed("the connection was closed")
    return Connection(target, part_of(None), leads=False)
