"""Commands about primary and replicas: REPLICAOF, ROLE, WAIT, WAITAOF, POSITION, WAITPOS, ACKS.

A position names a commit by its epoch and sequence number. POSITION returns the newest one that a
connection depends on. After WAITPOS with that position on any replica, reads there are at least as
fresh; this gives read-your-writes across servers. With several shards, a replica needs the form
that POSITION NAMED returns (rule position-names-its-shard).

Not here: the server's role, and tracking the replicas (server/replication/).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Support, integer
from marram.foundation.coding.event import read_places
from marram.foundation.protocol.replies import OK, Reply
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.replication import figures
from marram.server.replication.by_operator import ByOperator
from marram.server.replication.shard_copy import share_of

_REPLICAS_MAX: Final = 1000


def _operator(context: Context) -> ByOperator:
    """Return the source of leadership that an operator controls. Raises CommandError."""
    source = context.node.leadership_source
    if not isinstance(source, ByOperator):
        raise CommandError("ERR this server is in a cluster, whose nodes elect their leader")
    return source


def _replicaof(context: Context, args: Args) -> Answer:
    """REPLICAOF host port, REPLICAOF NO ONE: answered once the role is durable."""
    if args[1].lower() == b"no" and args[2].lower() == b"one":
        return _operator(context).promote()
    port = integer(args[2], "ERR Invalid master port")
    if not 0 < port < 65536:
        raise CommandError("ERR Invalid master port")
    try:
        host = args[1].decode("ascii")
    except UnicodeDecodeError:
        host = ""
    if not host or not host.isprintable() or " " in host:
        raise CommandError("ERR Invalid master host")
    return _operator(context).follow(host, port)


def _role(context: Context, args: Args) -> Reply:
    return figures.role(context.node.replication)


def _wait(context: Context, args: Args) -> Answer:
    """WAIT numreplicas timeout: how many replicas have applied this connection's writes."""
    wanted = integer(args[1])
    timeout_ms = timeout_of(args[2])
    session = context.session
    waits, position = context.node.replication.waits, session.depends_on
    if context.in_transaction:
        return waits.count(session, position, on_disk=False)
    if wanted > 0:
        return waits.wait_replicas(position, wanted, timeout_ms, int, on_disk=False)
    return context.node.upkeep.wait_committed(
        position, timeout_ms, lambda _: waits.count(session, position, on_disk=False)
    )


def _waitaof(context: Context, args: Args) -> Answer:
    """WAITAOF numlocal numreplicas timeout: [1 if synced here, replicas that have synced]."""
    num_local = integer(args[1])
    num_replicas = integer(args[2])
    timeout_ms = timeout_of(args[3])
    if not 0 <= num_local <= 1 or num_replicas < 0:
        raise CommandError("ERR value is out of range")
    upkeep, waits = context.node.upkeep, context.node.replication.waits
    if context.in_transaction:
        return [0, 0]
    session, position = context.session, context.session.depends_on

    def with_local(count: int) -> Answer:
        if context.node.store.options.durability == "sync":
            # A replica's ack implies the local sync: a primary sends only synced batches. A shard's
            # leader sends earlier, but the write's own reply waits for that sync, and precedes this
            # reply.
            return [int(count > 0 or upkeep.all_synced), count]
        if not num_local:
            return [0, count]
        return upkeep.wait_synced(timeout_ms, lambda synced: [int(synced), count])

    if num_replicas:
        return waits.wait_replicas(position, num_replicas, timeout_ms, with_local, on_disk=True)
    return upkeep.wait_synced(
        timeout_ms, lambda synced: [int(synced), waits.count(session, position, on_disk=True)]
    )


def _position(context: Context, args: Args) -> Reply:
    """POSITION [NAMED]: [epoch, sequence number], or a text; answered once it is committed."""
    if [each.upper() for each in args[1:]] not in ([], [b"NAMED"]):
        raise CommandError(SYNTAX)
    newest = context.newest_position()
    context.depend_on(newest)
    if len(args) == 1:
        return context.position(newest)
    store = context.node.store
    share, position = share_of(store), store.position_at(newest)
    return f"{position}@{share.names[0]}".encode() if share.names else str(position).encode()


def _waitpos(context: Context, args: Args) -> Answer:
    """WAITPOS position timeout: 1 once this server has the position, 0 on timeout."""
    try:
        position = read_places(args[1].decode("ascii", "replace"))
    except ValueError:
        raise CommandError(
            "ERR a position must be written epoch-sequence, for instance 1-42"
        ) from None
    timeout_ms = timeout_of(args[2])
    if context.in_transaction:
        raise CommandError("ERR WAITPOS blocks, so it is not allowed inside MULTI")
    # marram's handles know the shards. HTTP's sessions have their name too, but no version.
    is_own = context.session.lib_name == OWN_CLIENT and bool(context.session.lib_version)
    return context.node.replication.waits.wait_position(position, timeout_ms, is_own=is_own)


def _acks(context: Context, args: Args) -> Reply:
    """ACKS numreplicas [RECEIVED|DISK] [TIMEOUT milliseconds]: the next write's ack level."""
    wanted = integer(args[1])
    if not 0 <= wanted <= _REPLICAS_MAX:
        raise CommandError("ERR value is out of range")
    on_disk = True
    timeout_ms = 0
    at = 2
    while at < len(args):
        option = args[at].upper()
        if option in (b"RECEIVED", b"DISK"):
            on_disk = option == b"DISK"
            at += 1
        elif option == b"TIMEOUT" and at + 1 < len(args):
            timeout_ms = timeout_of(args[at + 1])
            at += 2
        else:
            raise CommandError(SYNTAX)
    context.node.replication.waits.ask_level(wanted, timeout_ms, on_disk=on_disk)
    return OK


def timeout_of(text: bytes) -> int:
    """Parse a timeout in milliseconds; 0 means no limit. Raises CommandError."""
    timeout_ms = integer(text, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


# -- the table -------------------------------------------------------------------------------------

_FOLLOWS: Final = "admin noscript stale no_async_loading no_multi"
_FOLLOWS_NOTE: Final = (
    "The port is that of the frame listener. A store with data of its own follows only the store "
    "it was copied from, or that was copied from it. The role survives restarts."
)

_declare: Final = partial(declare, "server", support=Support.PARTIAL, control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "replicaof",
        _replicaof,
        3,
        _FOLLOWS,
        "(args: (host-port: host port:integer)|(no-one: NO ONE))",
        "Makes this server a read-only replica of another, or, with NO ONE, a primary in a new "
        "epoch.",
        since="5.0.0",
        note=_FOLLOWS_NOTE,
    ),
    _declare(
        "slaveof",
        _replicaof,
        3,
        _FOLLOWS,
        "(args: (host-port: host port:integer)|(no-one: NO ONE))",
        "The older name of REPLICAOF.",
        note="As REPLICAOF.",
    ),
    _declare(
        "role",
        _role,
        1,
        "noscript loading stale fast",
        "",
        "Says whether this server is a primary or a replica, and how far it is.",
        since="2.8.12",
        support=Support.FULL,
        categories="dangerous admin",
    ),
    declare(
        "generic",
        "wait",
        _wait,
        3,
        "noscript",
        "numreplicas:integer timeout:integer",
        "Waits until so many replicas have applied this connection's writes; gives how many have.",
        since="3.0.0",
        categories="connection",
        tips="request_policy:all_shards response_policy:agg_min",
        control=True,
    ),
    declare(
        "generic",
        "waitaof",
        _waitaof,
        4,
        "noscript blocking",
        "numlocal:integer numreplicas:integer timeout:integer",
        "Waits until this connection's writes are on this disk and on those of so many replicas.",
        since="7.2.0",
        control=True,
    ),
    declare(
        "marram",
        "position",
        _position,
        -1,
        "noscript loading stale fast",
        "[NAMED]",
        "Gives epoch and sequence number of the newest commit this connection depends on.",
        since="0.1.0",
        support=Support.OWN,
        control=True,
    ),
    declare(
        "marram",
        "waitpos",
        _waitpos,
        3,
        "noscript blocking no_multi",
        "position timeout:integer",
        "Waits until this server holds a position; gives 1, or 0 on timeout.",
        since="0.2.0",
        support=Support.OWN,
        control=True,
    ),
    declare(
        "marram",
        "acks",
        _acks,
        -2,
        "noscript fast no_multi",
        "numreplicas:integer [level: RECEIVED|DISK] [TIMEOUT milliseconds]",
        "Makes this connection's next write, or EXEC, wait until so many replicas have it; no "
        "client reads it before that.",
        since="0.2.0",
        support=Support.OWN,
        control=True,
    ),
)
