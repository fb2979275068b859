"""`marram cluster recover`: bring a lost shard back, from one surviving node or from a backup.

It works on a closed directory, and makes that the shard's only member. The shard gets a new id
(rule recovery-changes-id). If a lost member comes back after all, it learns that it was removed,
and the writes that only it has are not merged. The shard is marked as stale, because slots may have
moved since its data was made (sharding/catch_up.py), and as tentative, because the shard that it
replaces may not be lost (sharding/vetting.py).

A backup may be older than all other shards. So the addresses of a shard that is known to run are
stored too, and the recovered shard then waits for it, as it does with `--shard new`.

Not here: the choice of the data, which is the operator's; making sure that the shard is really lost
(cli/cluster/lost_shards.py).
Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from marram.cluster.raft.election import UNKNOWN_VOTE
from marram.cluster.raft.members import Members, Roster, decode
from marram.cluster.sharding import moves, slot_map
from marram.cluster.sharding.slot_map import SlotMap
from marram.errors import InvalidArgument
from marram.foundation.coding.batch import OWN_KEYSPACE, Batch, delete, put
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.server.replication.record import Ballot, read_ballot, why_removed, write_ballot
from marram.server.replication.shard_copy import MEMBERS_KEY, MOVES_KEY, SLOT_MAP_KEY, read_row
from marram.storage.store import epochs
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store

# The lost nodes are assumed to have held at most this many elections without the survivor.
_ELECTIONS_MAX: Final = 100
_CONTACT_KEY: Final = b"contact"


class Survivor(NamedTuple):
    """The state of the directory from which a shard is recovered.

    newest: the position of its last batch.
    others: how many other members its shard has.
    is_backup: the directory is a copy, and not a node's own.
    roster, known: its membership row and its slot map.
    node_id: of the directory's node.
    """

    newest: Position
    others: int
    is_backup: bool
    roster: Roster
    known: SlotMap
    node_id: bytes


def recover(
    env: Env,
    directory: str,
    *,
    is_sure: bool,
    replaces: Sequence[bytes] = (),
    check: Callable[[Survivor], None] = lambda _: None,
    find_contact: Callable[[Survivor], str] = lambda _: "",
) -> Survivor:
    """Make a store the only member of its shard, in a new epoch. Without is_sure, only inspect it.

    replaces: the ids of lost shards that succeeded this shard after the directory's data was
        written.
    check: called before anything is changed, and may raise.
    find_contact: returns the frame addresses of another shard that runs, with commas; or "".
    Raises InvalidArgument if the directory is not a member's, or its node was removed; Locked if
    the store is in use; and the errors of opening a store.
    """
    own = read_ballot(env, directory)
    ballot = own or Ballot(env.random_bytes(16))
    if ballot.removed_by:
        raise InvalidArgument(
            f"{directory} cannot be used for a recovery: {why_removed(ballot.removed_by)}"
        )
    store = open_store(directory, env, Options(create=False))
    try:
        members, claims = read_row(store, MEMBERS_KEY), read_row(store, SLOT_MAP_KEY)
        if members is None and own is None:
            raise InvalidArgument(f"{directory} does not belong to a node of a cluster")
        known = SlotMap() if claims is None else slot_map.decode(claims)
        if members is None or (own is None and known.is_blank):
            raise InvalidArgument(f"{directory} has not joined its cluster yet")
        roster = decode(members)
        if ballot.has_joined and ballot.node_id not in roster.members.all_nodes:
            raise InvalidArgument(
                f"{directory} cannot be used for a recovery: {why_removed(roster.shard_id)}"
            )
        if neighbours := sorted(known.groups.keys() & set(replaces)):
            raise InvalidArgument(
                f"shard {neighbours[0].hex()[:8]} was not recovered from this one, but ran beside "
                "it. If that shard is lost, `marram cluster remove --force` gives it up"
            )
        newest = Position(*store.history.newest()[:2])
        others = len(roster.members.all_nodes - {ballot.node_id})
        found = Survivor(newest, others, own is None, roster, known, ballot.node_id)
        check(found)
        if is_sure:
            _make_only_member(store, ballot, found, replaces, find_contact(found))
    finally:
        store.close()
    return found


def stored_contact(store: Store) -> str:
    """Return the contact that recover() has stored, until the shard has caught up; else ""."""
    contact, row = read_row(store, _CONTACT_KEY), read_row(store, MOVES_KEY)
    return contact.decode() if contact and row and moves.decode(row).is_stale else ""


def _make_only_member(
    store: Store, ballot: Ballot, found: Survivor, replaces: Sequence[bytes], contact: str
) -> None:
    epoch = max(store.epoch, ballot.epoch) + 1
    # Skip epochs, because the lost nodes may have used later ones, whose positions the clients
    # still have. A surviving node counts as promoted, so that its backups stay one history.
    if not epochs.is_newly_restored(store.epoch, found.newest.epoch):
        choose = epochs.of_restore if found.is_backup else epochs.of_promotion
        epoch = choose(store.env.wall_ms(), epoch + _ELECTIONS_MAX)
    store.raise_epoch(epoch)
    store.lead()
    me, roster = ballot.node_id, found.roster
    addresses = {me: roster.addresses[me]} if me in roster.addresses else {}
    alone = Roster(
        store.env.random_bytes(16),
        Members(frozenset([me])),
        addresses,
        (*roster.before, roster.shard_id),
        tuple(dict.fromkeys((*roster.replaced, roster.shard_id, *replaces))),
        roster.removed,
    )
    rows = [put(OWN_KEYSPACE, MEMBERS_KEY, alone.encode())]
    key = OWN_KEYSPACE, _CONTACT_KEY
    rows.append(put(*key, contact.encode()) if contact else delete(*key))
    if (row := read_row(store, MOVES_KEY)) is not None:
        stale = replace(moves.decode(row), is_stale=True, ended_by=b"", is_tentative=True)
        rows.append(put(OWN_KEYSPACE, MOVES_KEY, stale.encode()))
    store.wait(store.write(Batch(None, rows)))
    write_ballot(store.env, store.directory, Ballot(me, epoch, UNKNOWN_VOTE, has_joined=True))
