"""Repairing a group that lost its majority for ever: one survivor goes on alone.

Owns the steps, on the directory of a member that is stopped; not the decision. The group gets
another id: members that were thought lost and come back are told that it went on without them, and
what they alone have stays theirs (members.py J3).

Threading: one thread.
"""

from __future__ import annotations

from typing import NamedTuple

from marram.cluster.replication.election import SOMEBODY
from marram.cluster.replication.members import MEMBERS_KEY, Members, Roster, decode
from marram.errors import InvalidArgument
from marram.foundation.coding.batch import OWN_KEYSPACE, Batch, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.server.cluster.record import Ballot, read_ballot, why_removed, write_ballot
from marram.storage.store.store import Store


class Survivor(NamedTuple):
    """What a member has. newest: its last batch; others: how many members there are beside it."""

    newest: Position
    others: int


def recover(env: Env, directory: str, *, is_sure: bool) -> Survivor:
    """Make a member the only one of its group, in a new epoch; is_sure: else only look.

    Raises InvalidArgument: it is no member, or was removed; Locked: it runs; what opening a store
    raises.
    """
    ballot = read_ballot(env, directory)
    if ballot is None:
        raise InvalidArgument(f"{directory} is no member of a group")
    if ballot.removed_by:
        raise InvalidArgument(f"{directory} is no survivor: {why_removed(ballot.removed_by)}")
    store = Store.open(directory, env, Options(create=False))
    try:
        held = store.engine.spaces[OWN_KEYSPACE].get(MEMBERS_KEY)
        if held is None:
            raise InvalidArgument(f"{directory} has not joined its group yet")
        roster = decode(entry_of(held).value)
        if ballot.has_joined and ballot.node_id not in roster.members.everybody:
            raise InvalidArgument(f"{directory} is no survivor: {why_removed(roster.group_id)}")
        newest = Position(*store.history.newest()[:2])
        if is_sure:
            _go_on_alone(store, ballot, roster)
    finally:
        store.close()
    return Survivor(newest, len(roster.members.everybody - {ballot.node_id}))


def _go_on_alone(store: Store, ballot: Ballot, roster: Roster) -> None:
    epoch = max(store.epoch, ballot.epoch) + 1
    store.raise_epoch(epoch)
    store.lead()
    me = ballot.node_id
    addresses = {me: roster.addresses[me]} if me in roster.addresses else {}
    alone = Roster(
        store.env.random_bytes(16), Members(frozenset([me])), addresses,
        (*roster.before, roster.group_id), (*roster.replaced, roster.group_id), roster.removed,
    )  # fmt: skip
    store.wait(store.write(Batch(None, [put(OWN_KEYSPACE, MEMBERS_KEY, alone.encode())])))
    write_ballot(store.env, store.directory, Ballot(me, epoch, SOMEBODY, has_joined=True))
