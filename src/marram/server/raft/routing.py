"""Decides whether this node may run a command, and builds the redirect if it may not.

The errors are those of Redis Cluster (MOVED, CROSSSLOT, ...), so its clients follow them.

While one shard has all slots, it takes any keys together, in any keyspace. Once the slots are
divided, there is only keyspace 0, and all keys of a command must be in one slot, as in Redis
Cluster. marram's own client may still combine any keys that one shard owns.

Not here: which node is the leader (membership.py), and which slots this shard owns
(sharding/own_slots.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from marram.foundation.coding.slots import slot_of
from marram.foundation.env.host_port import split_address
from marram.server.node.command_table import CommandEntry
from marram.server.node.key_slots import OWN_CLIENT, keys_of, slots_of_command
from marram.server.node.session import Session
from marram.server.raft.membership import Membership

CROSSSLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
READ_ONLY: Final = "READONLY You can't write against a read only replica."
NOT_SERVED: Final = "CLUSTERDOWN Hash slot not served"
IDLE: Final = "CLUSTERDOWN this shard serves nothing: `marram cluster status` says why"
ONE_KEYSPACE: Final = "ERR the cluster now has several shards, and so only keyspace 0"
_TAGGED: Final = re.compile(rb"[^{]*\{[^}]+\}")
SLOT_IN_TRANSIT: Final = "TRYAGAIN the slot is being moved to another shard"


def refusal(
    membership: Membership, session: Session, entry: CommandEntry, args: list[bytes]
) -> str:
    """Return the error that rejects or redirects a command; "" if it runs here, or has to wait."""
    channels = entry.command.channels
    if channels is not None and channels.is_sharded and channels.is_checked:
        return _refused_channel(membership, channels.named_in(args))
    slots, writes = slots_of_command(session, entry, args)
    if membership.shard.is_divided:
        if _leaves_keyspace_0(session, entry, uses_data=slots is not None):
            return ONE_KEYSPACE
        if slots is not None and len(slots) > 1 and session.lib_name != OWN_CLIENT:
            return CROSSSLOT
    if slots is None:
        return ""
    served = membership.shard.served
    if served is not None:
        # A removed shard still serves its log, so that the feeds can read it to its end.
        if (
            not slots
            and membership.shard.is_idle
            and (writes or not membership.shard.moves.ended_by)
        ):
            return IDLE
        elsewhere = [slot for slot in sorted(slots) if not served[slot]]
        if elsewhere:
            return (
                CROSSSLOT
                if len(elsewhere) < len(slots)
                else refusal_of_slot(membership, elsewhere[0])
            )
        option = _cross_slot_option(entry, args)
        if option:
            return f"ERR {option} option of SORT denied in Cluster mode."
    if membership.leads or membership.is_seeking:
        return ""
    if session.is_readonly and not writes and serves_stale_reads(membership):
        return ""
    address = membership.address_of(_next_node(membership)).get("resp")
    if membership.leader == membership.node_id:
        return "CLUSTERDOWN this node was elected, but no majority of the voters follows it yet"
    if address is None:
        return f"CLUSTERDOWN {membership.trouble or f'no leader: {membership.describe()}'}"
    if writes and not slots:
        return READ_ONLY
    return redirect(slots.pop() if slots else 0, address)


def serves_stale_reads(membership: Membership) -> bool:
    """Whether READONLY clients may read here: not while joining, nor after the store failed."""
    return not membership.is_joining and membership.replication.node.store.failure is None


def _next_node(membership: Membership) -> bytes:
    """The node that clients are redirected to; b"" for none.

    A node whose store has failed misses all elections, so it does not know the leader. But some
    clients leave a node only after a MOVED. So such a node redirects to any connected voter, which
    does know the leader.
    """
    if membership.replication.node.store.failure is None:
        return membership.leader
    return min(filter(membership.mesh.has, membership.roster.members.voters), default=b"")


def uses_foreign_key(membership: Membership, entry: CommandEntry, args: list[bytes]) -> bool:
    """Whether a command in a script uses an undeclared key that another shard owns."""
    served = membership.shard.served
    if served is None:
        return False
    return not all(served[slot_of(key)] for key in keys_of(entry, args)) or bool(
        _cross_slot_option(entry, args)
    )


def _leaves_keyspace_0(session: Session, entry: CommandEntry, *, uses_data: bool) -> bool:
    """Whether a command would work in another keyspace, selected before the slots were divided.

    A queued SELECT counts too: if it alone failed, the commands after it would use keyspace 0.
    """
    if entry.name != "exec":
        return uses_data and session.keyspace != 0
    selects = (words[1] for queued, words in session.queue or () if queued.name == "select")
    return session.keyspace != 0 or any(number != b"0" for number in selects)


def refusal_of_slot(membership: Membership, slot: int) -> str:
    """The error for a slot that is not served here; "" while its commands have to wait."""
    shard = membership.shard
    if shard.is_idle and slot in shard.claimed | shard.moves.unconfirmed:
        return IDLE
    if slot in shard.moves.unconfirmed and membership.leads:
        return "" if shard.is_leaving(slot) else SLOT_IN_TRANSIT
    address = shard.address_of(slot, "resp")
    return redirect(slot, address) if address else NOT_SERVED


def redirect(slot: int, address: str) -> str:
    """The MOVED error. As in Redis, an IPv6 address has no brackets in it.

    >>> redirect(7, "[::1]:7379")
    'MOVED 7 ::1:7379'
    """
    host, port = split_address(address)
    return f"MOVED {slot} {host}:{port}"


def _cross_slot_option(entry: CommandEntry, args: list[bytes]) -> str:
    """SORT's option BY or GET, if its pattern may name keys in another slot; "" if neither does."""
    find_patterns = entry.command.find_patterns
    if find_patterns is None:
        return ""
    for option, pattern in find_patterns(args):
        start, star, _ = pattern.partition(b"*")
        is_here = _TAGGED.match(start) and slot_of(start) == slot_of(args[1])
        if star and not is_here:
            return option
    return ""


def _refused_channel(membership: Membership, names: Sequence[bytes]) -> str:
    """refusal() for sharded channels. Any node of the shard that owns their slot may serve them."""
    slots = {slot_of(name) for name in names}
    if len(slots) > 1 and membership.shard.is_divided:
        return CROSSSLOT
    slot = slots.pop()
    return "" if slot in membership.shard.own else refusal_of_slot(membership, slot)
