"""Decides whether a node accepts another replica, and creates the replica's link.

Unauthenticated connections cannot lock a replica out: when there are too many, the oldest is
closed. A replica that knows the password logs in within a round trip, before it is the oldest.

Not here: the login, and all that follows it (replica_connection.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from marram.cluster.encoding import decode_hello, refusal_line
from marram.cluster.replication.credentials import Secret
from marram.cluster.replication.messages import BUCKET_RUN_ID, DEPOSED, Code, Refusal
from marram.cluster.replication.primary import FeedOptions, Host, ReplicaFeed
from marram.commands.spec import CommandError
from marram.errors import ProtocolError
from marram.server.node.settings import UNAUTHENTICATED_MAX, Settings
from marram.server.replication.chain import Judge, source_of, verdicts_at
from marram.server.replication.hooks import LinkTransport
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.replication import Replication
from marram.storage.store import epochs


def accept(
    role: Replication, value: bytes, transport: LinkTransport, peer: str
) -> ReplicaConnection:
    """Accept a connection that sent REPLICATE with this `value`. Call hello() on it next.

    Raises CommandError if it is refused.
    """
    try:
        hello = decode_hello(value)
    except ProtocolError as error:
        raise CommandError(f"ERR {error}") from None
    node, links = role.node, role.replica_connections
    unauthenticated = [link for link in links if not link.feed.node_id]
    refusal = _refusal(role, len(links) - len(unauthenticated))
    # A server that has dialled itself must learn that from the handshake, whatever its state.
    if refusal is not None and hello.run_id != role.run_id:
        raise CommandError(refusal_line(refusal))
    if len(unauthenticated) >= UNAUTHENTICATED_MAX:
        unauthenticated[0].stop(
            Code.BUSY, "too many links have not logged in, and this is the oldest"
        )
    options = FeedOptions(sync_rate=node.settings.replication.sync_rate)
    secret = own_secret(node.settings)
    feed = ReplicaFeed(_host(role), options, secret, role.timeline, node.env.monotonic_ns())
    number = next(role.link_numbers)
    link = ReplicaConnection(node, role, Judge(role), transport, feed, peer, number)
    links.append(link)
    role.look_for_audience()
    return link


def own_secret(settings: Settings) -> Secret | None:
    """Return the secret that other servers must prove to know; None without a password."""
    password = settings.password
    return None if password is None else Secret(password.parameters, password.secret)


def _refusal(role: Replication, known: int) -> Refusal | None:
    """Return why a new replica is refused, or None. known: the number of logged-in replicas."""
    epoch = role.node.store.epoch
    if not role.is_steady:
        return Refusal(Code.RESTART, epoch, "the role is being changed")
    if role.node.clients.is_loading:
        return Refusal(Code.RESTART, epoch, "the data is being loaded")
    # A copy of an empty primary accepts replicas, because one of them may be a witness.
    is_in_chain = role.is_replica and role.is_verified and source_of(role) is not None
    if role.why_no_data and not is_in_chain:
        return Refusal(Code.BEHIND, epoch, role.why_no_data)
    if known >= role.node.settings.replication.max_replicas:
        text = f"{known} replicas are connected, which is the limit (--max-replicas)"
        return Refusal(Code.BUSY, epoch, text)
    return None


def _why_not_feeding(role: Replication) -> str:
    if (stop := role.witnesses.stop) is not None:
        return stop.text
    # The refused replicas keep dialling, so they find the new primary if the address moves there.
    return DEPOSED if role.deposed_by else ""


def _host(role: Replication) -> Host:
    primary = role.address
    route: tuple[bytes, ...] = () if role.bucket_link is None else (BUCKET_RUN_ID,)
    is_lone_primary = not (role.is_replica or role.node.is_member)
    if role.upstream_connection is not None:
        primary = " ".join(f"{name}={at}" for name, at in role.primary.items())
        route = role.upstream_connection.follower.route
    return Host(
        role.node.store.store_id,
        role.run_id,
        role.epoch,
        not role.is_replica,
        role.is_verified,
        primary,
        route,
        is_lone_primary and role.levels.rules.need > 0,
        epochs.ends(role.node.store.engine),
        source_of(role),
        verdicts_at(role),
        _why_not_feeding(role),
        None if role.node.is_member else role.chosen_epoch,
        0 if role.node.is_member else role.opened_epoch,
        role.fed,
        role.witnesses.has_own_data,
    )
