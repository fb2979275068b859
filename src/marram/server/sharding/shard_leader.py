"""ShardLeader: a leader's gossip with other shards, and the commands that move slots.

Once a second the leader sends its slot map to one other shard, in turn, and merges the map in the
reply (CLUSTER HEAR). It also gossips with the partners of its moves, and a new leader with all
shards, because only gossip makes a shard's new leader known.

* Only committed state is gossiped, because a claim with a higher version can never be taken back.
* Equal slot maps are encoded as equal texts. So while nothing changes, gossip costs a leader one
  comparison of texts, however many shards there are.

Rule own-cluster-only: two maps are merged only if they name a common shard id, or if a new shard
joins. Addresses are reused, and a map of another cluster would make this shard delete its keys. So
an unknown shard is sent an empty map, and its reply shows whether it belongs to this cluster.

A shard that was removed or replaced has *ended*. Its gossip is answered, but not merged. It learns
of its end from that answer, and from then on serves nothing and deletes nothing. So does a
recovered shard whose place another one has taken already.

Not here: the rows that hold the map (own_slots.py); importing slots, and deleting the keys left
behind (slot_migration.py); whether a shard may return (vetting.py), and with which slots
(catch_up.py); passing users and functions on (exchange.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from marram.cluster.raft.members import Roster
from marram.cluster.sharding import slot_map
from marram.cluster.sharding.slot_map import REMOVED_SHARD, ShardInfo, SlotMap
from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.coding.batch import OWN_KEYSPACE, delete, put
from marram.foundation.coding.event import GIVEN_KEY
from marram.foundation.coding.slots import NO_SLOTS, Slots
from marram.foundation.protocol.replies import OK, Reply
from marram.server.raft.leadership import Leadership
from marram.server.raft.member import MemberState
from marram.server.sharding.catch_up import CatchUp
from marram.server.sharding.exchange import Exchange
from marram.server.sharding.own_slots import COMPATIBLE, NEW_KEY
from marram.server.sharding.shard import Shard
from marram.server.sharding.slot_migration import OrphanSweeper, SlotImporter
from marram.server.sharding.vetting import ASK_NS, GOSSIP_NS, Vetting, remarks_in

_logger = logging.getLogger("marram.server.node")

_EMPTY_MAP: Final = SlotMap().encode()


class ShardLeader:
    """The part of a Leadership that deals with slots. It begins when the leader serves."""

    def __init__(self, state: MemberState, leadership: Leadership, shard: Shard) -> None:
        self.importer: SlotImporter = SlotImporter(
            shard, shard.connections, self.advance, self.gossip_to_all
        )
        self.catch_up: CatchUp = CatchUp(
            shard, shard.connections, self.importer, self._gossip, self._has_definitions
        )
        self.vetting: Vetting = Vetting(state, shard, shard.exemption, self._has_definitions)
        node = state.replication.node
        self.exchanges: dict[bytes, Exchange] = {
            kind: Exchange(state, shard, kind, definitions, self._on_definitions)
            for kind, definitions in ((b"users", node.users), (b"functions", node.libraries))
        }
        self._began_ns = shard.now_ns()
        self._state = state
        self._leadership = leadership
        self._shard = shard
        self._sweeper = OrphanSweeper(shard)
        self._gossiped_ns = 0  # 0 until the first round
        # The cache of _gossip_text(): the slot map, this shard's description, and their encoding.
        self._encoded: tuple[SlotMap | None, ShardInfo | None, bytes] = (None, None, b"")
        # What has failed in an earlier leadership is tried again, and reported again if it fails.
        shard.trouble = ""
        if shard.moves.is_stale:
            leadership.untouched_at = shard.store.last

    def tick(self, now_ns: int) -> None:
        """Keep up the migrations and the gossip. Called every 100 ms."""
        self.ask_unanswered()
        for exchange in self.exchanges.values():
            exchange.tick()
        self.advance()
        if now_ns - self._gossiped_ns > GOSSIP_NS and not self._shard.moves.ended_by:
            for shard_id in self._due_for_gossip(now_ns):
                self._gossip(shard_id)
                for exchange in self.exchanges.values():
                    exchange.sync(shard_id)
            self._gossiped_ns = now_ns
            self.importer.probe_source()

    def advance(self) -> None:
        """Continue vetting, catching up, importing and deleting orphans, and store the mode."""
        try:
            self.vetting.advance()
            self.catch_up.advance()
            if not (self._shard.is_idle or self._inherits) and self._leadership.transfer is None:
                if self._shard.is_new:
                    self._state.append([delete(OWN_KEYSPACE, NEW_KEY)], is_row=False)
                self.importer.advance()
                self._sweeper.advance()
                self._shard.store_mode()
        except (Error, OSError) as error:
            # The disk may be full, for example. The next tick tries again.
            self._shard.store.damage.note(error)
            self._shard.trouble = str(error)

    # -- users and functions -----------------------------------------------------------------------

    @property
    def awaits_definitions(self) -> bool:
        """Whether this leader has only just begun, and lacks some shard's users or functions."""
        is_early = self._shard.now_ns() - self._began_ns < ASK_NS
        return is_early and not self._has_definitions()

    @property
    def _inherits(self) -> bool:
        return any(exchange.inherits for exchange in self.exchanges.values())

    def _has_definitions(self) -> bool:
        present, exchanges = self._shard.slot_map.present, self.exchanges.values()
        has_all = all(each.has_answered(shard_id) for each in exchanges for shard_id in present)
        return has_all and not self._inherits

    def _on_definitions(self) -> None:
        if self._state.is_seeking:
            self.advance()

    def define(self, shard_id: bytes, kind: bytes, message: bytes) -> Reply:
        """CLUSTER DEFINE: sync users or functions with another shard. Raises CommandError."""
        self._check_member()
        if kind not in self.exchanges:
            raise CommandError("ERR the kind must be `users` or `functions`")
        return self.exchanges[kind].answer(shard_id, message)

    # -- gossip ------------------------------------------------------------------------------------

    def gossip_to_all(self) -> None:
        """Send the slot map to all other shards, as soon as it is committed."""

        def send() -> None:
            for shard_id in self._shard.connections.shard_ids():
                self._gossip(shard_id)

        self._shard.after(self._leadership.row_at, send)

    def ask_unanswered(self) -> None:
        """While commands are held back, gossip with each shard that has not answered yet."""
        if self.vetting.is_asking:
            for shard_id in self._shard.connections.shard_ids():
                if not self.vetting.has_answered(shard_id):
                    self._gossip(shard_id)

    def _due_for_gossip(self, now_ns: int) -> list[bytes]:
        """The shards to gossip with in this second's round."""
        ids, moves = self._shard.connections.shard_ids(), self._shard.moves
        if not ids or not self._gossiped_ns:
            return ids
        due = {ids[now_ns // GOSSIP_NS % len(ids)], *moves.leaving}
        if moves.arrival is not None:
            due.add(moves.arrival.source)
        return [each for each in ids if each in due]

    def _gossip(self, shard_id: bytes, then: Callable[[bytes], None] = lambda _: None) -> None:
        """Send the slot map to one shard, and merge the map in its reply.

        then: called with that map once it is merged, or else with b"".
        """
        shard = self._shard

        def on_reply(reply: Reply) -> None:
            merged = b""
            if isinstance(reply, bytes):
                try:
                    is_merged, _ = self._merge_gossip(shard_id, reply, is_reply=True)
                    merged = reply if is_merged else b""
                    if put_to_vote is not None:
                        self.vetting.count(shard_id, put_to_vote, remarks_in(reply).objection)
                    self.vetting.advance()
                except (Error, OSError, ValueError) as error:
                    # The disk may be full, for example. The next round of gossip tries again.
                    shard.trouble = str(error)
            then(merged)

        if shard.store.committed < self._leadership.row_at:  # gossip only what is committed
            then(b"")
            return
        is_known = shard_id in shard.slot_map.groups
        text = self._gossip_text() if is_known else _EMPTY_MAP
        put_to_vote = shard.whole_map() if is_known and shard.moves.is_tentative else None
        args = [b"CLUSTER", b"HEAR", shard.shard_id.hex().encode(), text]
        shard.connections.ask(shard_id, args, on_reply)

    def _gossip_text(self, objection: str = "") -> bytes:
        """Return the encoded whole_map(), with this shard's Remarks (vetting.py)."""
        shard = self._shard
        own = shard.own_info()
        if self._encoded[0] is not shard.slot_map or self._encoded[1] != own:
            self._encoded = shard.slot_map, own, shard.whole_map().encode()
        return self.vetting.remarks(objection).added_to(self._encoded[2])

    def hear(self, shard_id: bytes, text: bytes) -> Reply:
        """CLUSTER HEAR: merge another shard's map, and return ours. Raises CommandError."""
        self._check_member()
        try:
            _, objection = self._merge_gossip(shard_id, text, is_reply=False)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        self.vetting.advance()
        # Gossip only what is committed.
        self._state.replication.node.depend_on(self._leadership.row_at)
        return self._gossip_text(objection)

    def _merge_gossip(self, sender: bytes, text: bytes, *, is_reply: bool) -> tuple[bool, str]:
        """Merge a shard's map, if that shard belongs here.

        Returns whether it was merged, and the objection to it, if any.
        Raises ValueError for a malformed text or another cluster's request, and like write().
        """
        shard = self._shard
        if text == _EMPTY_MAP:
            return False, ""
        if text == self._gossip_text() and not shard.moves.leaving:
            # Both shards have the same map, so there is nothing to merge.
            self.vetting.heard(sender)
            return True, ""
        ours, theirs = shard.whole_map(), slot_map.decode(text)
        is_tentative, _, candidates = remarks_in(text)
        belongs = self._belongs_here(
            sender, ours, theirs, is_reply=is_reply, is_tentative=is_tentative
        )
        if not belongs or shard.moves.ended_by:
            return False, ""
        if shard.moves.is_tentative:
            for candidate, address in candidates:
                shard.connections.look_for(bytes.fromhex(candidate), address)
        if is_tentative:
            objection = self.vetting.vote(sender, ours, theirs)
            if objection or not shard.moves.is_tentative:
                self.vetting.heard(sender)
                return False, objection
        elif is_reply:
            self.vetting.check_known(sender, theirs)
        if ended_by := self._end_in(ours.with_shards(theirs.groups)):
            shard.write(moves=replace(shard.moves, ended_by=ended_by))
            return False, ""
        self.vetting.heard(sender)
        if self.vetting.finds_strangers(sender, ours, theirs):
            return False, ""
        self.vetting.keep_slots(theirs)
        both = shard.whole_map().merged(theirs, shard.shard_id, *self._state.roster.before)
        self._adopt(both, sender, theirs)
        self.catch_up.notice(theirs)
        if is_reply and sender not in ours.groups:
            # The sender was unknown, so it has only been sent an empty map. Send the real map now.
            self.gossip_to_all()
        return True, ""

    def _belongs_here(
        self, sender: bytes, ours: SlotMap, theirs: SlotMap, *, is_reply: bool, is_tentative: bool
    ) -> bool:
        """Whether a map's sender belongs to this cluster, and was neither removed nor replaced.

        If this shard is tentative and the sender is a shard that it would replace, this shard ends.
        Raises as _merge_gossip() does.
        """
        asking, asked = (ours, theirs) if is_reply else (theirs, ours)
        is_joining = asking.is_blank and not asked.is_blank
        # Maps without a common shard id belong to different clusters, unless a new shard is joining
        # (rule own-cluster-only).
        if not is_joining and ours.ids.isdisjoint(theirs.ids):
            if is_reply:
                return False
            raise ValueError("this shard belongs to another cluster")
        both = ours.with_shards(theirs.groups)
        rival = both.rival_of(sender) if sender in both.present.keys() - ours.groups.keys() else b""
        if sender in self._state.roster.replaced or (
            rival == self._shard.shard_id and not is_tentative
        ):
            self.vetting.yield_to(sender)
        return sender in both.present and not rival

    def _end_in(self, known: SlotMap) -> bytes:
        """Return Moves.ended_by if `known` shows that this shard has ended, or b""."""
        shard = self._shard
        me = shard.shard_id
        if me not in known.present:
            return known.heirs.get(me, me)
        is_admitted = shard.slot_map.present and not shard.moves.is_stale
        rival = b"" if is_admitted else known.rival_of(me)
        return me if rival and known.groups[rival].is_removed else rival

    def _adopt(self, known: SlotMap, sender: bytes, theirs: SlotMap) -> None:
        """Write the merged map `known`, and update the migrations according to the sender's map."""
        shard = self._shard
        before, moves = shard.slot_map, shard.moves
        newer, heirs = before.newer_in(theirs), known.heirs
        leaving: dict[bytes, Slots] = {}
        for target, slots in moves.leaving.items():
            heir = heirs.get(target, target)
            leaving[heir] = leaving.get(heir, NO_SLOTS) | (slots - newer)
        if lost := shard.claimed & newer:
            # This shard gave the slots in `lost` away, but a recovery has erased the record of
            # that. The shard that received them may still be waiting for their keys.
            given = (lost - moves.orphaned) & known.known_to(before.given(lost, b""))
            for target in known.present.keys() - {shard.shard_id}:
                leaving[target] = leaving.get(target, NO_SLOTS) | (given & known.slots_of(target))
            moves = replace(moves, is_stale=True)
        # The target has the slots once its own map says so. A higher version proves it too, because
        # only their owner can pass them on (rule only-owner-gives-slot).
        arrived = theirs.slots_of(sender) & known.known_to(theirs) if leaving else NO_SLOTS
        for target, slots in list(leaving.items()):
            leaving[target] = (slots - arrived) & known.slots_of(*known.ids_of(target))
        moves = replace(moves, leaving={target: left for target, left in leaving.items() if left})
        confirmed = shard.moves.unconfirmed - moves.unconfirmed
        moves = replace(moves, orphaned=moves.orphaned | confirmed)
        known = known.without(shard.shard_id)
        if moves != shard.moves:
            shard.write(known, moves)
            self._state.replication.node.clients.release()
        elif known != before:
            shard.write(known)

    # -- commands that move slots ------------------------------------------------------------------

    def give(self, slots: Slots, shard_id: bytes) -> Reply:
        """CLUSTER GIVE: give slots to a shard that has copied all but their newest changes.

        Returns a position after their last change, and the slot map. The reply waits until that
        position is committed. Asking again for the same slots is safe. Raises CommandError.
        """
        shard = self._shard
        self._check_member()
        given = shard.slot_map.slots_of(shard_id)
        if shard.is_idle or not slots <= shard.own | given:
            raise CommandError("ERR this shard does not have all of these slots")
        if shard_id not in shard.slot_map.present:
            raise CommandError("ERR the target shard is not known here yet, or was removed")
        if slots & shard.own:
            # Only keyspace 0 is migrated, so the others must be empty (rule
            # keyspaces-need-all-slots).
            shard.check_may_give()
            leaving = shard.moves.leaving.get(shard_id, NO_SLOTS) | (slots & shard.own)
            shard.given_ns, self._leadership.untouched_at = shard.now_ns(), -1
            shard.write(
                shard.slot_map.given(slots & shard.own, shard_id),
                replace(shard.moves, leaving={**shard.moves.leaving, shard_id: leaving}),
                [
                    put(OWN_KEYSPACE, GIVEN_KEY, shard_id.hex().encode()),
                    *shard.mode_rows(COMPATIBLE),
                ],
            )
            _logger.info("this shard gave %d slots to shard %s", len(slots), shard_id.hex()[:8])
        node = self._state.replication.node
        node.depend_on(shard.store.last)
        return [str(shard.store.position_at(shard.store.last)).encode(), shard.slot_map.encode()]

    def _check_member(self) -> None:
        """Refuse clients: they could give slots to a shard that does not have their keys."""
        node = self._state.replication.node
        if node.session.user is not node.users.member:
            raise CommandError("ERR only another shard may send this command: see `marram cluster`")

    def take(self, slots: Slots) -> Reply:
        """Import slots from their owners, in the background. Raises CommandError."""
        shard = self._shard
        if shard.is_idle:
            raise CommandError("ERR this shard serves nothing: see `marram cluster status`")
        arriving = NO_SLOTS if shard.moves.arrival is None else shard.moves.arrival.slots
        if not arriving and not shard.moves.wanted:
            shard.trouble = ""
        wanted = shard.moves.wanted | (slots - shard.own - arriving)
        self._leadership.untouched_at = -1
        self.importer.forget_size()
        shard.write(moves=replace(shard.moves, wanted=wanted))
        return OK

    def cancel(self) -> Reply:
        """Cancel the imports, except those whose hand-over has begun. Raises CommandError."""
        shard = self._shard
        if self.importer.may_cancel:
            self.importer.restart()
        shard.write(moves=replace(shard.moves, wanted=shard.moves.wanted & shard.moves.promised))
        return OK

    def forget(self, prefix: str) -> bool:
        """Remove an empty shard from all slot maps. prefix: the start of its id, in hex.

        Returns False unless exactly one shard matches. Raises CommandError if it still has slots.
        """
        found = _named(self._shard.slot_map.present, prefix)
        if not found:
            return False
        if self._shard.slot_map.slots_of(found):
            raise CommandError(
                "ERR the shard has slots: `marram cluster rebalance` moves them. If the shard is "
                "lost, --force gives them up"
            )
        self._remove(found)
        return True

    def _remove(self, shard_id: bytes) -> None:
        self._shard.write(self._shard.slot_map.with_shards({shard_id: REMOVED_SHARD}))
        self.gossip_to_all()

    def give_up(self, prefix: str, write_roster: Callable[[Roster], None]) -> None:
        """Replace a lost shard; catch_up.py then takes over its slots. Raises CommandError.

        A shard that vetting.py has refused as a stranger has no slots in this map, and is only
        recorded as removed.

        prefix: the start of the lost shard's id, in hex.
        write_roster: Membership.write().
        """
        shard = self._shard
        if stranger := _named(self.vetting.strangers, prefix):
            self._remove(stranger)
            return
        lost = _named(shard.slot_map.present, prefix)
        if not lost or shard.moves.ended_by:
            raise CommandError(
                "ERR the id must name exactly one other shard of this cluster, and this shard "
                "must not have been removed or replaced"
            )
        if self.vetting.is_heard(lost):
            raise CommandError(
                f"TRYAGAIN shard {lost.hex()[:8]} has just answered this shard, so it is not lost"
            )
        roster = self._state.roster
        ids = (*roster.replaced, *shard.slot_map.groups[lost].before, lost)
        write_roster(replace(roster, replaced=tuple(dict.fromkeys(ids))))
        # Stop insisting on reaching another shard: the lost shard may have been the only other one.
        shard.joins_others = False
        shard.write(shard.whole_map().without(shard.shard_id))
        _logger.warning("shard %s is given up, and this shard takes over its slots", lost.hex()[:8])
        self.gossip_to_all()


def _named(ids: Iterable[bytes], prefix: str) -> bytes:
    """The only one of these shard ids that begins with a prefix, in hex; else b""."""
    found = [each for each in ids if each.hex().startswith(prefix)]
    return found[0] if len(found) == 1 else b""
