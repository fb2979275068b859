"""How a replica contradicts the primary, also from further down a chain.

A replica in the middle of a chain cannot tell whether the primary has lost the batches that one of
its own replicas has: it may merely lag, or its log may begin later. So it refuses that replica, and
passes a Testimony up the chain. Only the primary judges it, by its own log, and answers with a
Verdict. The replica in the middle remembers that answer, and applies rule own-epoch-stays at the
next login. A refused replica keeps trying, so a message that gets lost is sent again.

Not here: the stop of the primary (witnesses.py); the comparison (cluster/replication/primary.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from marram.cluster.replication import effects as fx
from marram.cluster.replication.acks import Level
from marram.cluster.replication.messages import Source, Testimony, Verdict
from marram.server.replication.replication import Replication
from marram.storage.store.history import FIRST_EPOCH, Mark

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection


class Judge:
    """Acts on what a replica's log shows about the primary (rule contradicted-server-stops)."""

    def __init__(self, role: Replication) -> None:
        self._role = role

    def contradicted(self, link: ReplicaConnection) -> None:
        """A replica has batches that this server lacks: stop, or ask the primary of the chain."""
        role = self._role
        if role.is_replica:
            if (testimony := link.feed.testimony(link.address)) is not None:
                _pass_up(role, testimony)
        elif link.feed.has_followed:
            role.witnesses.contradicted_by(link.feed.node_id, link.name)
        else:
            # Remember the refused replica, even if it stops trying.
            role.refused_replicas[link.feed.node_id] = link.name

    def confirmed(self, link: ReplicaConnection) -> None:
        """A replica has compared its log, and does not contradict this server."""
        if not (self._role.is_replica or self._role.is_member):
            self._role.witnesses.confirmed_by(link.feed.node_id)

    def relayed(self, link: ReplicaConnection, testimony: Testimony) -> None:
        """A replica has passed up a testimony from further down its chain."""
        _judge(self._role, link, testimony)


def source_of(role: Replication) -> Source | None:
    """Return what this server tells its replicas about the primary.

    It is None if the primary judges no testimonies, as in a cluster, or is not known yet.
    """
    if role.node.is_member:
        return None
    if not role.is_replica:
        rules = role.levels.rules
        is_auto = role.has_default_level and rules.level is Level.ON_DISK
        return Source("", role.witnesses.is_guarded, rules.need, is_auto)
    link = role.upstream_connection
    if link is None or (source := link.follower.source) is None:
        return None
    return replace(source, primary=source.primary or link.upstream)


def verdicts_at(role: Replication) -> dict[Mark, bool] | None:
    """Return whether the primary lacks each judged mark; None if it judges none."""
    link = role.upstream_connection
    if link is None or link.follower.source is None:
        return None
    # While this replica lags, a rollback to the end of its log would discard too much.
    is_whole = role.node.store.last >= link.follower.upstream_newest
    verdicts = link.follower.verdicts
    return {each.newest: each.is_lost for each in verdicts if is_whole or not each.is_lost}


def _pass_up(role: Replication, testimony: Testimony) -> None:
    """Send a testimony towards the primary, if the primary judges any and the link works."""
    link = role.upstream_connection
    if link is not None and link.is_streaming and link.follower.source is not None:
        link.do([fx.Send(testimony)])


def _judge(role: Replication, link: ReplicaConnection, testimony: Testimony) -> None:
    """Judge the testimony that a replica has passed up, or pass it on."""
    store, newest = role.node.store, testimony.newest
    if role.is_replica:
        if (is_lost := (verdicts_at(role) or {}).get(newest)) is not None:
            link.answer(Verdict(newest, is_lost))
        _pass_up(role, testimony)
        return

    def stop() -> None:
        if role.witnesses.is_guarded and testimony.has_followed:
            name = f"{testimony.node_id.hex()[:8]} at {testimony.address}"
            role.witnesses.contradicted_by(testimony.node_id, name)

    def compared(ours: Mark | None) -> None:
        # Without a mark, the log either ends before that position, or was deleted there.
        differs = newest.sequence > store.last if ours is None else ours != newest
        is_lost = differs and role.chosen_epoch <= newest.epoch <= store.epoch
        link.answer(Verdict(newest, is_lost))
        if is_lost:
            stop()

    if role.node.is_member:
        return
    if testimony.store_id == store.store_id:
        link.find_mark(newest.sequence, compared)
    elif store.epoch == FIRST_EPOCH:
        stop()
