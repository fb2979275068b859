"""A store that has the data of one of several shards, but is served outside its cluster.

That is a replica of a shard's node, or a restored backup. Its own rows say which slots it has.

Not here: writing these rows (raft/membership.py, sharding/own_slots.py).
Threading: the thread that owns the store.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from marram.foundation.coding.batch import OWN_KEYSPACE
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.event import NAME_DIGITS, FeedPosition, Places
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, SLOTS, Slots
from marram.server.node.command_table import CommandEntry
from marram.server.node.key_slots import OWN_CLIENT, slots_of_command
from marram.server.node.session import Session
from marram.storage.store.store import Store

MEMBERS_KEY: Final = b"members"
SLOT_MAP_KEY: Final = b"atlas"
MOVES_KEY: Final = b"moves"


class Share(NamedTuple):
    """What a store's rows say about its place in a cluster.

    part: its slots, if other shards have the rest; otherwise None.
    names: its shard's name in positions, followed by the earlier ones; empty outside a cluster.
    """

    part: Slots | None = None
    names: tuple[str, ...] = ()

    def place_in(self, position: Places) -> FeedPosition | None:
        """Return this shard's place in a position; None if the position does not name it."""
        named = (position.by_shard.get(name) for name in self.names)
        return next(filter(None, named), None)


def read_row(store: Store, key: bytes) -> bytes | None:
    """The value of a row in the store's internal keyspace; None if there is none."""
    stored = store.engine.spaces[OWN_KEYSPACE].get(key)
    return None if stored is None else entry_of(stored).value


def part_held(store: Store) -> Slots | None:
    """The slots of a store that is a copy of one of several shards; None for any other store."""
    return share_of(store).part


def share_of(store: Store) -> Share:
    """Read a store's Share. Raises Corruption, OSError."""
    return _share(read_row(store, MEMBERS_KEY), read_row(store, SLOT_MAP_KEY))


def orphaned_slots(store: Store) -> Slots:
    """The slots whose keys a shard's store has yet to delete, because another shard has them."""
    from marram.cluster.sharding import moves

    row = read_row(store, MOVES_KEY)
    return NO_SLOTS if row is None else moves.decode(row).orphaned


# The result is cached because a replica needs it before each command.
@lru_cache(1)
def _share(members: bytes | None, claims: bytes | None) -> Share:
    if members is None or claims is None:
        return Share()
    # Imported here, because only the data of a cluster needs them.
    from marram.cluster.raft.members import decode
    from marram.cluster.sharding import slot_map

    roster, known = decode(members), slot_map.decode(claims)
    ids = (roster.shard_id, *roster.before)
    own = known.slots_of(*ids)
    part = None if own == ALL_SLOTS or known.is_blank else own
    names = tuple(each.hex()[:NAME_DIGITS] for each in ids)
    return Share(part, names)


def refusal_at_part(
    part: Slots, session: Session, entry: CommandEntry, args: list[bytes], is_replica: bool
) -> str:
    """The error for a command that needs other slots than `part`; "" if it may run here.

    Redis clients may scan the partial data, as they can at a cluster node. marram's own clients are
    refused, because they would mistake the result for all keys.
    """
    slots, writes = slots_of_command(session, entry, args)
    # A replica has another error for writes.
    if slots is None or (writes and is_replica):
        return ""
    is_own = session.lib_name.startswith(OWN_CLIENT)
    is_here = all(slot in part for slot in slots) if slots else not is_own
    if is_here:
        return ""
    lack = f"has only one of several shards, with {len(part)} of {SLOTS} slots"
    if is_replica:
        return f"ERR this replica {lack}: connect to the cluster for other keys"
    return (
        f"ERR this server {lack}: `marram cluster recover` brings a lost shard back, and `marram "
        "dump --dir` exports its keys"
    )
