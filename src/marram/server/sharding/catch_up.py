"""CatchUp: how a recovered shard, or one that replaces a lost shard, finds out its slots.

A recovery takes a shard back in time, and slots may have moved since. So the shard is *stale*, and
serves nothing, until it has asked every other shard for two things: its slot map, and the slots
whose keys it still keeps for their target. Then one batch settles all slots:

    the slot                                    its keys
    has not changed owner since                 are served again
    belongs to another shard now                are deleted here
    was given to this shard since, and          are imported from the giver
      its giver still keeps the keys
    was given to this shard since, otherwise    are lost; it is served empty

The last two rows also apply to a slot that has left and come back: its old keys are deleted first.
A shard that is not stale does the same for the slots that it inherits, and for those that gossip
gives it although it has not taken them. That ends an import whose giver has lost the keys. Slots
that all maps give to a removed shard go to the shard with the lowest id, empty.

Why no slot gets two owners, and no key is given up while a shard has it:

* All shards must answer, and agree on which shards there are. A shard that knows of a replacement
  no longer merges the replaced shard's gossip, gives it slots, or takes any from it. So the answers
  have every move of the replaced shard that will ever count.
* All shards must agree on the claims of the slots in question. A giver records a claim and the keys
  that it keeps in one batch, and is asked for its map first and for the kept slots afterwards.

Not here: marking a shard as stale (raft/recover.py); whether it may return (vetting.py); merging
maps (shard_leader.py); importing and deleting keys (slot_migration.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from marram.cluster.raft.member_messages import NO_SHARD
from marram.cluster.sharding import slot_map
from marram.cluster.sharding.moves import Moves
from marram.cluster.sharding.slot_map import SlotMap
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, union
from marram.foundation.protocol.replies import Reply
from marram.server.sharding.own_slots import OwnSlots
from marram.server.sharding.shard_connections import ShardConnections
from marram.server.sharding.slot_migration import SlotImporter

_logger = logging.getLogger("marram.server.node")


class _Answer(NamedTuple):
    """Another shard's slot map, and the slots that it gave away but still has the keys of."""

    known: SlotMap
    leaving: Slots


class CatchUp:
    """On a leader, queries all other shards when slot ownership is in doubt, and resolves it."""

    def __init__(
        self,
        shard: OwnSlots,
        connections: ShardConnections,
        importer: SlotImporter,
        gossip: Callable[[bytes, Callable[[bytes], None]], None],
        is_ready: Callable[[], bool],
    ) -> None:
        """gossip(shard_id, then): exchanges slot maps with a shard.

        It calls then() with that shard's encoded map, or with b"" on failure.
        is_ready: whether this shard has what else it needs before it serves.
        """
        self._shard = shard
        self._connections = connections
        self._importer = importer
        self._gossip = gossip
        self._is_ready = is_ready
        # Slots that other shards' maps assign to this shard, but that this shard has not claimed.
        self._noticed = NO_SLOTS
        self._answers: dict[bytes, _Answer] = {}
        self._asked: set[bytes] = set()  # the shards whose answer is in flight

    @property
    def is_due(self) -> bool:
        """Whether slots stay unserved until all other shards have answered."""
        shard = self._shard
        return shard.moves.is_stale or bool(shard.inherited or shard.abandoned)

    @property
    def awaited(self) -> list[bytes]:
        """The shards that have not answered yet."""
        return [each for each in self._shard.slot_map.present if each not in self._answers]

    def notice(self, theirs: SlotMap) -> None:
        """Note the slots that another shard's newer map assigns to this shard."""
        shard = self._shard
        self._noticed |= theirs.slots_of(shard.shard_id) & shard.slot_map.newer_in(theirs)

    def advance(self) -> None:
        """Ask the shards that have not answered, or settle the slots. Raises Error, OSError."""
        shard = self._shard
        if self._noticed:
            # Forget the slots that have been claimed meanwhile, as happens in every normal
            # migration.
            self._noticed -= shard.claimed
        if shard.moves.ended_by or not (self.is_due or self._noticed):
            self._answers = {}
        elif awaited := self.awaited:
            for shard_id in sorted(set(awaited) - self._asked):
                self._asked.add(shard_id)
                self._gossip(shard_id, partial(self._got_map, shard_id))
        elif (shard.slot_map.present or not shard.joins_others) and self._is_ready():
            answers = {each: self._answers[each] for each in shard.slot_map.present}
            self._answers = {}
            self._settle(answers)

    def _got_map(self, shard_id: bytes, text: bytes) -> None:
        def got_status(reply: Reply) -> None:
            self._asked.discard(shard_id)
            if isinstance(reply, bytes):
                known, status = slot_map.decode(text), json.loads(reply)
                own, (epoch, _) = status["groups"][0], known.groups[shard_id].stamp
                # Accept the map and the status only if both came from the same leader in the same
                # epoch.
                if (own["leader"], own["epoch"]) == (status["node"], epoch):
                    self._answers[shard_id] = _Answer(known, Slots.read(own.get("leaving", "")))

        if text:
            self._connections.ask(shard_id, [b"CLUSTER", b"STATUS"], got_status)
        else:
            got_status(None)

    def _settle(self, answers: Mapping[bytes, _Answer]) -> None:
        """Settle all slots if the answers agree. Otherwise all shards are asked again."""
        shard, me = self._shard, self._shard.shard_id
        newest = shard.slot_map.given(shard.inherited | shard.claimed, me, 0)
        for known, _ in answers.values():
            newest = newest.taken(known.slots_of(me) & newest.newer_in(known), known)
        kept = shard.claimed - shard.slot_map.newer_in(newest)
        owed = newest.slots_of(me) - kept
        held = {giver: owed & answer.leaving for giver, answer in answers.items()}
        is_agreed = all(
            known.present.keys() == {me, *answers}
            and owed <= known.slots_of(me) & newest.known_to(known)
            for known, _ in answers.values()
        )
        has_one_giver = sum(map(len, held.values())) == len(union(held.values()))
        if is_agreed and has_one_giver and not shard.moves.is_tentative:
            abandoned = shard.abandoned - owed
            self._write(newest.given(abandoned, me), kept, owed | abandoned, held)
            self._noticed = NO_SLOTS

    def _write(
        self, newest: SlotMap, kept: Slots, owed: Slots, held: Mapping[bytes, Slots]
    ) -> None:
        """Write the resolved slot map and migrations to the log.

        kept: the slots that this shard owned before, and still owns.
        owed: the slots that have been assigned to this shard since.
        held: by source shard, the owed slots whose keys that shard still has.
        """
        shard, arrival = self._shard, self._shard.moves.arrival
        if arrival is not None and not (arrival.slots & owed) <= held.get(arrival.source, NO_SLOTS):
            self._importer.restart()
        moves = shard.moves
        if moves.is_stale:
            # Discard the imports that were planned before the recovery.
            self._importer.restart()
            foreign = ALL_SLOTS - kept - moves.unconfirmed
            moves = Moves(leaving=moves.leaving, orphaned=moves.orphaned | foreign)
        # Revert these slots to their claims from before the hand-over, so that they can be
        # imported.
        for giver, slots in held.items():
            newest = newest.given(slots, giver, -1)
        coming = union(held.values())
        taken = owed - coming
        to_import = coming if moves.arrival is None else coming - moves.arrival.slots
        leaving = {target: slots - taken for target, slots in moves.leaving.items()}
        moves = replace(
            moves,
            wanted=(moves.wanted | to_import) - taken,
            promised=(moves.promised | to_import) - taken,
            leaving={target: slots for target, slots in leaving.items() if slots},
            # Slots that were being handed over to a lost shard come back with their keys, so they
            # are not orphaned.
            orphaned=moves.orphaned | (taken - moves.unconfirmed),
        )
        if taken:
            # Record NO_SHARD as the source, so that change feeds end at this gap in the history.
            shard.write_taken(newest, moves, taken, NO_SHARD, "0-0")
            _logger.warning(
                "this shard takes over %d slots, without their lost changes", len(taken)
            )
        elif (newest, moves) != (shard.slot_map, shard.moves):
            shard.write(newest, moves)
