"""Where a client of a group has to go: the refusals that send it on.

Owns the texts, which are Redis Cluster's, so that its clients follow them; not who leads
(membership.py), nor which slots this group has (cluster/shard.py). Redis's commands are held to
one slot each, as its clients expect; marram's own client may use any keys that one group has.

Threading: pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from marram.foundation.coding.slots import slot_of

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership
    from marram.server.node.rows import Row
    from marram.server.node.session import Session

OWN_CLIENT: Final = b"marram"
"""The library name by which marram's own clients introduce themselves."""
CROSSSLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
REDIRECTS: Final = ("MOVED ", "CROSSSLOT ", "CLUSTERDOWN ", "TRYAGAIN ")
"""First words of refusals that a cluster's client acts on: EXEC gives them as they are."""
READ_ONLY: Final = "READONLY You can't write against a read only replica."
NOT_SERVED: Final = "CLUSTERDOWN Hash slot not served"
_TAGGED: Final = re.compile(rb"[^{]*\{[^}]+\}")
ON_ITS_WAY: Final = "TRYAGAIN the slot is on its way to another group"


def refusal(membership: Membership, session: Session, row: Row, args: list[bytes]) -> str:
    """Why this member does not run a command; "" where it does, or where the command has to
    wait.
    """
    channels = row.command.channels
    if channels is not None and channels.is_sharded and channels.is_checked:
        return _refused_channel(membership, channels.named_in(args))
    slots, writes = _asked(session, row, args)
    if slots is None:
        return ""
    if len(slots) > 1 and session.lib_name != OWN_CLIENT:
        return CROSSSLOT
    served = membership.shard.served
    if served is not None:
        elsewhere = [slot for slot in sorted(slots) if not served[slot]]
        if elsewhere:
            return CROSSSLOT if len(elsewhere) < len(slots) else _moved(membership, elsewhere[0])
        option = _option_of_others(row, args)
        if option:
            return f"ERR {option} option of SORT denied in Cluster mode."
    if membership.leads or membership.is_seeking or (session.is_readonly and not writes):
        return ""
    address = membership.address_of(membership.leader).get("resp")
    if address is None:
        return f"CLUSTERDOWN {membership.trouble or f'no leader: {membership.describe()}'}"
    if writes and not slots:
        return READ_ONLY
    return redirect(slots.pop() if slots else 0, address)


def is_elsewhere(membership: Membership, row: Row, args: list[bytes]) -> bool:
    """Whether another group has a key of a command in a script, which did not declare it."""
    served = membership.shard.served
    if served is None:
        return False
    return not all(served[slot_of(key)] for key in _keys(row, args)) or bool(
        _option_of_others(row, args)
    )


def is_moving(membership: Membership, session: Session, row: Row, args: list[bytes]) -> bool:
    """Whether a command waits until the group that takes its keys has them."""
    if not membership.leads:
        return False
    slots, _ = _asked(session, row, args)
    return any(membership.shard.is_leaving(slot) for slot in slots or ())


def _moved(membership: Membership, slot: int) -> str:
    shard = membership.shard
    if slot in shard.moves.unsettled and membership.leads:
        return "" if shard.is_leaving(slot) else ON_ITS_WAY
    address = shard.address_of(slot, "resp")
    return redirect(slot, address) if address else NOT_SERVED


def redirect(slot: int, address: str) -> str:
    """In Redis's words: IPv6 addresses have no brackets there.

    >>> redirect(7, "[::1]:7379")
    'MOVED 7 ::1:7379'
    """
    host, _, port = address.rpartition(":")
    return f"MOVED {slot} {host.strip('[]')}:{port}"


def _asked(session: Session, row: Row, args: list[bytes]) -> tuple[set[int] | None, bool]:
    """The slots of a command's keys, and whether it writes; None where any member may run it."""
    if row.name == "exec" and session.queue is not None:
        keys = [key for queued, words in session.queue for key in _keys(queued, words)]
        writes = any(queued.writes for queued, _ in session.queue)
        return ({slot_of(key) for key in keys} or None), writes
    if not row.command.routed_by_keys:
        return set(), row.writes
    if row.reveals or row.writes:
        return {slot_of(key) for key in _keys(row, args)}, row.writes
    return None, False


def _option_of_others(row: Row, args: list[bytes]) -> str:
    """SORT's BY or GET, if its pattern may name keys of another group; "" if none does."""
    find_patterns = row.command.find_patterns
    if find_patterns is None:
        return ""
    for option, pattern in find_patterns(args):
        start, star, _ = pattern.partition(b"*")
        is_here = _TAGGED.match(start) and slot_of(start) == slot_of(args[1])
        if star and not is_here:
            return option
    return ""


def _refused_channel(membership: Membership, names: Sequence[bytes]) -> str:
    """Where a sharded channel is, if that is another group; any member of its own will do."""
    slots = {slot_of(name) for name in names}
    if len(slots) > 1:
        return CROSSSLOT
    slot = slots.pop()
    return "" if slot in membership.shard.own else _moved(membership, slot)


def _keys(row: Row, args: list[bytes]) -> list[bytes]:
    if not row.has_keys:
        return []
    return [args[index] for index in row.command.key_indexes(args)]
