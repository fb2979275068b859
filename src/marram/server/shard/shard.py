"""Shard: gossip with other shards, and the commands that move slots.

Once a second the leader sends its slot map to one other shard, in turn, and merges the map in the
reply (CLUSTER HEAR).

* Only committed state is gossiped, because a claim with a higher version can never be taken back.
* Equal slot maps are encoded as equal texts. So while nothing changes, gossip costs a leader one
  comparison of texts, however many shards there are.

Not here: the rows that hold the map (own_slots.py); importing slots, and deleting the keys left
behind (slot_migration.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Any, Final

from marram.cluster.sharding import slot_map
from marram.cluster.sharding.moves import Moves, Sources
from marram.cluster.sharding.slot_map import REMOVED_SHARD, ShardInfo, SlotMap
from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.coding.batch import DATABASES, Batch
from marram.foundation.coding.event import GIVEN_KEY
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots
from marram.foundation.protocol.replies import OK, Reply
from marram.server.shard.address_book import AddressBook
from marram.server.shard.member import MemberState
from marram.server.shard.mesh import Mesh
from marram.server.shard.own_slots import HOLD_NS, SOURCES_KEY, OwnSlots
from marram.server.shard.shard_connections import NOT_LEADER, ShardConnections, ShardRequests
from marram.server.shard.slot_migration import OrphanSweeper, SlotImporter

_logger = logging.getLogger("marram.server.node")

_GOSSIP_NS: Final = 10**9


class Shard(OwnSlots):
    """This node's shard among the others.

    contact: if this is a new shard, "host:port" of a node of the cluster that it joins; else "".
    """

    def __init__(
        self, state: MemberState, mesh: Mesh, addresses: AddressBook, contact: str
    ) -> None:
        self.is_new: bool = bool(contact)
        super().__init__(state)
        self.connections: ShardConnections = ShardConnections(self, mesh, addresses, contact)
        self.requests: ShardRequests = ShardRequests(state.replication)
        self.importer: SlotImporter = SlotImporter(
            self, self.connections, self.advance, self.gossip_to_all
        )
        self._addresses = addresses
        self._sweeper = OrphanSweeper(self)
        self._gossiped_ns = 0
        self._stamp: tuple[object, int] = (None, 0)  # (epoch, members) last sent; number of changes
        self._encoded: tuple[SlotMap | None, ShardInfo | None, bytes] = (None, None, b"")  # a cache

    def found(self) -> None:
        """Write a new shard's first rows. It has all slots, unless it joins other shards."""
        if not self.is_new and self.own != ALL_SLOTS:
            _logger.warning(
                "this store was one of several shards, and now begins a separate cluster with all "
                "slots. Don't run it at its old addresses while the other shards run: they would "
                "send their clients here. See docs/backups.md"
            )
        known = SlotMap() if self.is_new else SlotMap().given(ALL_SLOTS, self.shard_id)
        origin = "" if self.is_new else "0-0"
        self.write(known, Moves(), [self._row(SOURCES_KEY, Sources(origin).encode())])

    def on_clear(self, batch: Batch) -> Batch:
        """Also restart the running import, because the range may include its keys."""
        if self.moves.arrival is not None:
            self.importer.restart()
        return super().on_clear(batch)

    # -- time and leadership -----------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Keep up the connections, migrations and gossip. Called every 100 ms."""
        self.connections.tick(now_ns)
        if self._state.leads:
            self.advance()
            if now_ns - self._gossiped_ns > _GOSSIP_NS:
                self._gossiped_ns = now_ns
                groups = self.connections.shard_ids()
                if groups:
                    self._gossip(groups[now_ns // _GOSSIP_NS % len(groups)])
        if self.moves.leaving and now_ns - self._given_ns > HOLD_NS:
            self._state.replication.node.clients.release()

    def advance(self) -> None:
        """As the leader, continue importing slots and deleting orphaned keys."""
        try:
            self.importer.advance()
            self._sweeper.advance()
        except (Error, OSError) as error:  # such as a full disk; the next tick tries again
            self.trouble = str(error)

    def reset(self) -> None:
        """This node has begun or ceased to lead: drop the work in progress and its callbacks."""
        self.role_changes += 1
        self.importer.reset()
        self._sweeper.reset()

    # -- gossip ------------------------------------------------------------------------------------

    def gossip_to_all(self) -> None:
        """Send the slot map to all other shards, as soon as it is committed."""

        def send() -> None:
            for shard_id in self.connections.shard_ids():
                self._gossip(shard_id)

        self.after(self._row_at, send)

    def _gossip(self, shard_id: bytes) -> None:
        """Send the slot map to one shard, and merge the map in its reply."""
        if self.store.committed < self._row_at:  # gossip only what is committed
            return
        role_changes = self.role_changes

        def on_reply(reply: Reply) -> None:
            if isinstance(reply, bytes) and role_changes == self.role_changes:
                try:
                    self._merge_gossip(shard_id, reply)
                except (Error, OSError, ValueError) as error:  # such as a full disk; it is repeated
                    self.trouble = str(error)

        args = [b"CLUSTER", b"HEAR", self.shard_id.hex().encode(), self._gossip_text()]
        self.connections.ask(shard_id, args, on_reply)

    def _gossip_text(self) -> bytes:
        """The encoded slot map, with an up-to-date entry for this shard."""
        state = self._state
        ids = sorted(state.roster.members.all_nodes, key=lambda m: (m != state.leader, m))
        members = tuple(
            (member.hex(), " ".join(f"{n}={at}" for n, at in self._addresses.of(member).items()))
            for member in ids
        )
        if self._stamp[0] != (state.epoch, members):
            self._stamp = (state.epoch, members), self._stamp[1] + 1
        own = ShardInfo((state.epoch, self._stamp[1]), members, state.roster.before)
        if self._encoded[0] is not self.slot_map or self._encoded[1] != own:
            groups = {**self.slot_map.groups, self.shard_id: own}
            self._encoded = self.slot_map, own, replace(self.slot_map, groups=groups).encode()
        return self._encoded[2]

    def hear(self, shard_id: bytes, text: bytes) -> Reply:
        """CLUSTER HEAR: merge another shard's map, and return ours. Raises CommandError."""
        self._check_member()
        self.check_leads()
        try:
            self._merge_gossip(shard_id, text)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        self._state.replication.node.depend_on(self._row_at)  # gossip only what is committed
        return self._gossip_text()

    def _merge_gossip(self, shard_id: bytes, text: bytes) -> None:
        leaving = self.moves.leaving.get(shard_id, NO_SLOTS)
        if text == self._gossip_text() and not leaving:  # both know the same
            return
        theirs = slot_map.decode(text)
        known = self.slot_map.merged(theirs, self.shard_id)
        # The target has the slots once its map shows their new version. A higher version proves it
        # too, because only their owner can pass them on (rule only-owner-gives-slot).
        arrived = leaving and leaving & self.slot_map.known_to(theirs)
        if arrived:
            left = {**self.moves.leaving, shard_id: leaving - arrived}
            left = {target: slots for target, slots in left.items() if slots}
            orphaned = self.moves.orphaned | arrived
            self.write(known, replace(self.moves, leaving=left, orphaned=orphaned))
            self._state.replication.node.clients.release()
        elif known is not self.slot_map:
            self.write(known)

    # -- commands that move slots ------------------------------------------------------------------

    def check_leads(self) -> None:
        """Raise CommandError, with the leader's address, unless this node leads."""
        if not self._state.leads:
            at = self._addresses.of(self._state.leader).get("frame", "")
            raise CommandError(f"{NOT_LEADER} {at}")

    def check_whole(self, slots: Slots) -> None:
        """Raise CommandError unless all keys of these slots are here, ready to be copied."""
        if not slots <= self.own | self.moves.unconfirmed:
            raise CommandError("TRYAGAIN not all keys of these slots are here")

    def give(self, slots: Slots, shard_id: bytes) -> Reply:
        """CLUSTER GIVE: give slots to a shard that has copied all but their newest changes.

        Returns a position after their last change, and the slot map. The reply waits until that
        position is committed. Asking again for the same slots is safe. Raises CommandError.
        """
        self._check_member()
        self.check_leads()
        given = self.slot_map.slots_of(shard_id)
        if not slots <= self.own | given:
            raise CommandError("ERR this shard does not have all of these slots")
        if shard_id not in self.slot_map.present:
            raise CommandError("ERR that shard is not known here yet, or was removed")
        if slots & self.own:
            self._check_databases()
            leaving = self.moves.leaving.get(shard_id, NO_SLOTS) | (slots & self.own)
            self._given_ns = self.now_ns()
            self.write(
                self.slot_map.given(slots & self.own, shard_id),
                replace(self.moves, leaving={**self.moves.leaving, shard_id: leaving}),
                [self._row(GIVEN_KEY, shard_id.hex().encode())],
            )
            _logger.info("gave %d slots to shard %s", len(slots), shard_id.hex()[:8])
        node = self._state.replication.node
        node.depend_on(self.store.last)
        return [str(self.store.position_at(self.store.last)).encode(), self.slot_map.encode()]

    def _check_member(self) -> None:
        """Refuse clients: they could give slots to a shard that does not have their keys."""
        node = self._state.replication.node
        if node.session.user is not node.users.member:
            raise CommandError("ERR only shards ask that of each other: see `marram cluster`")

    def _check_databases(self) -> None:
        if any(len(space) for space in self.store.engine.spaces[1:DATABASES]):
            raise CommandError("ERR other databases than 0 hold keys, and only 0 can be spread")

    def take(self, slots: Slots) -> Reply:
        """Import slots from their owners, in the background. Raises CommandError."""
        self.check_leads()
        self._check_databases()
        arriving = NO_SLOTS if self.moves.arrival is None else self.moves.arrival.slots
        wanted = self.moves.wanted | (slots - self.own - arriving)
        self.write(moves=replace(self.moves, wanted=wanted))
        return OK

    def cancel(self) -> Reply:
        """Cancel the imports, except those whose hand-over has begun. Raises CommandError."""
        self.check_leads()
        if self.importer.may_cancel:
            self.importer.restart()
        promised = self.moves.wanted & self.moves.promised
        self.write(moves=replace(self.moves, wanted=promised, promised=promised))
        return OK

    def forget(self, prefix: str) -> bool:
        """Remove an empty shard from all slot maps. prefix: the start of its id, in hex.

        Returns False unless exactly one shard matches. Raises CommandError if it still has slots.
        """
        found = [each for each in self.slot_map.present if each.hex().startswith(prefix)]
        if len(found) != 1:
            return False
        self.check_leads()
        if self.slot_map.slots_of(found[0]):
            raise CommandError("ERR the shard has slots: `marram cluster rebalance` moves them")
        self.write(replace(self.slot_map, groups={**self.slot_map.groups, found[0]: REMOVED_SHARD}))
        self.gossip_to_all()
        return True

    def status(self) -> dict[str, Any]:
        """The running migrations, as plain values."""
        arrival = self.moves.arrival
        found: dict[str, Any] = {}
        if arrival is not None or self.moves.wanted:
            coming = NO_SLOTS if arrival is None else arrival.slots
            found["arriving"] = str(coming | self.moves.wanted)
            found["changes"] = self.importer.rows
        if self.moves.unconfirmed:
            found["leaving"] = str(self.moves.unconfirmed)
        if self.moves.orphaned:
            found["swept"] = str(self.moves.orphaned)
        if self.trouble and found:
            found["trouble"] = self.trouble
        return found
