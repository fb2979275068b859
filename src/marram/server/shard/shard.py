"""The slots that this node's shard serves, its gossip with other shards, and giving slots away.

A shard keeps its slot map and its migrations in rows of its own log. The leader writes them, and
the followers read them from the log, so all members agree. Once a second the leader sends its map
to one other shard, in turn, and merges the map in the reply (CLUSTER HEAR).

* Only committed state is gossiped, because a claim with a higher version can never be taken back.
* The batch that gives a slot away also ends serving it here. Until the target confirms that it has
  the slot, the keys stay here, and commands on them wait, for _HOLD_NS at most.
* Keys of foreign slots are here only during a migration, and only then are ranges filtered for
  them. At other times DBSIZE and SCAN cost the same as in a shard that has all slots.
* Equal slot maps are encoded as equal texts. So while nothing changes, gossip costs a leader one
  comparison of texts, however many shards there are.

Not here: importing slots, and deleting the keys left behind (slot_migration.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from marram.cluster.sharding import moves, slot_map
from marram.cluster.sharding.moves import Arrival, Moves, Sources, read_sources
from marram.cluster.sharding.slot_map import REMOVED_SHARD, ShardInfo, SlotMap
from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.coding.batch import DATABASES, OWN_KEYSPACE, Batch, Change, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.event import GIVEN_KEY, MOVED_KEY, TAKEN_KEY, WITHIN_KEY
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import OK
from marram.server.replication.address import read_addresses
from marram.server.shard.outbox import Outbox
from marram.server.shard.routing import is_moving
from marram.server.shard.shard_connections import NOT_LEADER, ShardConnections, ShardRequests
from marram.server.shard.slot_migration import OrphanSweeper, SlotImporter
from marram.storage.store.store import ARRIVES_KEY, Store

if TYPE_CHECKING:
    from marram.server.shard.membership import Membership

_logger = logging.getLogger("marram.server.node")

SLOT_MAP_KEY: Final = b"atlas"
MOVES_KEY: Final = b"moves"
SOURCES_KEY: Final = b"sources"
_GOSSIP_NS: Final = 10**9
_HOLD_NS: Final = 2 * 10**9  # how long commands on a slot that was given away wait for its target


class Shard:
    """This node's view of its shard's slots.

    contact: if this is a new shard, "host:port" of a node of the cluster that it joins; else "".
    """

    def __init__(self, membership: Membership, contact: str) -> None:
        self.is_new: bool = bool(contact)
        self.slot_map: SlotMap = SlotMap()
        self.moves: Moves = Moves()
        self.own: Slots = ALL_SLOTS
        self.served: bytes | None = None
        """A byte for each slot, 1 where it is served here; None: all are."""
        self.role_changes: int = 0
        """How often this node has begun or ceased to lead. Each change voids older callbacks."""
        self.trouble: str = ""
        self.store: Store = membership.replication.node.store
        self.now_ns: Callable[[], int] = membership.replication.node.env.monotonic_ns
        self.sync_rate: int = membership.replication.node.settings.replication.sync_rate
        self.connections: ShardConnections = ShardConnections(membership, contact)
        self.requests: ShardRequests = ShardRequests(membership.replication)
        self.importer: SlotImporter = SlotImporter(self)
        self._membership = membership
        self._sweeper = OrphanSweeper(self)
        self._outbox = Outbox(membership.replication)
        self._rows: tuple[bytes | None, bytes | None] = (None, None)
        self._row_at = 0
        self._given_ns = 0
        self._gossiped_ns = 0
        self._shares: dict[bytes, Slots] = {}  # a cache of slots_of()
        self._stamp: tuple[Any, int] = (None, 0)  # (epoch, members) last sent; number of changes
        self._encoded: tuple[Any, Any, bytes] = (None, None, b"")  # a cache: map, own info, text

    @property
    def shard_id(self) -> bytes:
        """This shard's id."""
        return self._membership.shard_id

    # -- the rows ----------------------------------------------------------------------------------

    def found(self) -> None:
        """Write a new shard's first rows. It has all slots, unless it joins other shards."""
        known = SlotMap() if self.is_new else SlotMap().given(ALL_SLOTS, self.shard_id)
        origin = "" if self.is_new else "0-0"
        self.write(known, Moves(), [self._row(SOURCES_KEY, Sources(origin).encode())])

    def load(self) -> None:
        """Read the rows if they have changed, and apply them to the store and the node."""
        rows = self._read(SLOT_MAP_KEY), self._read(MOVES_KEY)
        if rows == self._rows:
            return
        self._rows = rows
        self.slot_map = SlotMap() if rows[0] is None else slot_map.decode(rows[0])
        self._shares = {}
        self.moves = Moves() if rows[1] is None else moves.decode(rows[1])
        roster = self._membership.roster
        own = self.slot_map.slots_of(roster.shard_id, *roster.before)
        own = ALL_SLOTS if rows[0] is None else own
        has_lost = bool(self.own - own)
        if own != self.own:
            self.own, self.served = own, None if own == ALL_SLOTS else own.flags
        arrival, node = self.moves.arrival, self._membership.replication.node
        has_foreign_keys = arrival is not None or self.moves.leaving or self.moves.orphaned
        self.store.serve(
            self.served if has_foreign_keys else None, 0 if arrival is None else arrival.since_ms
        )
        has_all = arrival is None and self.served is None
        node.show_slots(self.served, None if has_all else self.on_clear)
        if self.served is not None:
            node.shard_channels.leave(lambda channel: slot_of(channel) in self.own)
        is_leaving = bool(self.moves.leaving)
        node.clients.is_moving = partial(is_moving, self._membership) if is_leaving else None
        if has_lost:
            node.transactions.watches.touch_moved(self.own)
            node.waiting.end_moved(self.own)
            node.tracking.forget_all(self.store.last)

    def write(
        self, known: SlotMap | None = None, moves: Moves | None = None, also: Sequence[Change] = ()
    ) -> None:
        """As the leader, write a slot map or moves in one batch. Raises as Store.write() does."""
        rows = list(also)
        rows += [] if known is None else [self._row(SLOT_MAP_KEY, known.encode())]
        if moves is not None:
            since_ms = 0 if moves.arrival is None else moves.arrival.since_ms
            rows += [
                self._row(MOVES_KEY, moves.encode()), self._row(ARRIVES_KEY, b"%d" % since_ms)
            ]  # fmt: skip
        self._row_at = self._append(rows)
        self.load()

    def write_moved(self, changes: Sequence[Change], progress: bytes | None = None) -> None:
        """Write changes that only move keys, which the change feed skips. Raises like write()."""
        moved = self.moved if progress is None else progress
        self._append([self._row(MOVED_KEY, moved), *changes])

    @property
    def moved(self) -> bytes:
        """The progress of the running import, as this leader or an earlier one last wrote it."""
        return self._read(MOVED_KEY) or b""

    def write_taken(self, known: SlotMap, moves: Moves, arrival: Arrival, position: str) -> None:
        """Record that an import is complete, and its slots are served here. Raises like write().

        position: up to where the changes of the source were imported.
        """
        before = self.sources
        newest = {**before.newest, arrival.source: position}
        sources = Sources(before.origin or str(self.store.position_at(self.store.last)), newest)
        taken = f"{arrival.source.hex()} {position} {arrival.slots}".encode()
        rows = [self._row(TAKEN_KEY, taken), self._row(SOURCES_KEY, sources.encode())]
        self.write(known, moves, rows)

    def on_clear(self, batch: Batch) -> Batch:
        """Limit a batch that deletes ranges to this shard's slots; return the batch to write."""
        if self.moves.arrival is not None:
            self.importer.restart()  # the range may include keys that are being imported
        if self.served is None:
            return batch
        within = self._row(WITHIN_KEY, str(self.own).encode())
        return Batch(batch.reply, [within, *batch.changes])

    @property
    def sources(self) -> Sources:
        """Where this shard's slots came from."""
        row = self._read(SOURCES_KEY)
        return Sources() if row is None else read_sources(row)

    def _append(self, changes: list[Change]) -> int:
        position = self.store.write(Batch(None, changes))
        self._membership.replication.hooks.appended()
        return position

    def _row(self, key: bytes, value: bytes) -> Change:
        return put(OWN_KEYSPACE, key, value)

    def _read(self, key: bytes) -> bytes | None:
        stored = self.store.engine.spaces[OWN_KEYSPACE].get(key)
        return None if stored is None else entry_of(stored).value

    # -- time and leadership -----------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Keep up the connections, migrations and gossip. Called every 100 ms."""
        self.connections.tick(now_ns)
        if self._membership.leads:
            self.advance()
            if now_ns - self._gossiped_ns > _GOSSIP_NS:
                self._gossiped_ns = now_ns
                groups = self.connections.shard_ids()
                if groups:
                    self._gossip(groups[now_ns // _GOSSIP_NS % len(groups)])
        if self.moves.leaving and now_ns - self._given_ns > _HOLD_NS:
            self._membership.replication.node.clients.release()

    def advance(self) -> None:
        """As the leader, continue importing slots and deleting orphaned keys."""
        try:
            self.importer.advance()
            self._sweeper.advance()
        except Error as error:  # such as a full disk; the next tick tries again
            self.trouble = str(error)

    def reset(self) -> None:
        """This node has begun or ceased to lead: drop the work in progress and its callbacks."""
        self.role_changes += 1
        self.importer.reset()
        self._sweeper.reset()

    def later(self, delay_s: float, call: Callable[[], None]) -> None:
        """Call it after a delay, unless this node's role has changed by then."""
        role_changes = self.role_changes
        self._membership.replication.node.loop.call_later(
            delay_s, lambda: call() if role_changes == self.role_changes else None
        )

    def after(self, position: int, call: Callable[[], None]) -> None:
        """Call it once a position is committed, unless this node's role has changed by then."""
        role_changes = self.role_changes
        self._outbox.put(position, lambda: call() if role_changes == self.role_changes else None)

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

        def on_reply(reply: Any) -> None:
            if isinstance(reply, bytes) and role_changes == self.role_changes:
                try:
                    self._merge_gossip(shard_id, reply)
                except (Error, ValueError) as error:  # such as a full disk; gossip repeats
                    self.trouble = str(error)

        args = [b"CLUSTER", b"HEAR", self.shard_id.hex().encode(), self._gossip_text()]
        self.connections.ask(shard_id, args, on_reply)

    def _gossip_text(self) -> bytes:
        """The encoded slot map, with an up-to-date entry for this shard."""
        membership = self._membership
        ids = sorted(membership.roster.members.all_nodes, key=lambda m: (m != membership.leader, m))
        members = tuple(
            (member.hex(), " ".join(f"{n}={at}" for n, at in membership.address_of(member).items()))
            for member in ids
        )
        if self._stamp[0] != (membership.epoch, members):
            self._stamp = (membership.epoch, members), self._stamp[1] + 1
        own = ShardInfo((membership.epoch, self._stamp[1]), members, membership.roster.before)
        if self._encoded[0] is not self.slot_map or self._encoded[1] != own:
            groups = {**self.slot_map.groups, self.shard_id: own}
            self._encoded = self.slot_map, own, replace(self.slot_map, groups=groups).encode()
        return self._encoded[2]

    def hear(self, shard_id: bytes, text: bytes) -> Any:
        """CLUSTER HEAR: merge another shard's map, and return ours. Raises CommandError."""
        self._check_member()
        self.check_leads()
        try:
            self._merge_gossip(shard_id, text)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        self._membership.replication.node.depend_on(self._row_at)  # gossip only what is committed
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
            self._membership.replication.node.clients.release()
        elif known is not self.slot_map:
            self.write(known)

    # -- commands that move slots ------------------------------------------------------------------

    def check_leads(self) -> None:
        """Raise CommandError, with the leader's address, unless this node leads."""
        if not self._membership.leads:
            at = self._membership.address_of(self._membership.leader).get("frame", "")
            raise CommandError(f"{NOT_LEADER} {at}")

    def check_whole(self, slots: Slots) -> None:
        """Raise CommandError unless all keys of these slots are here, ready to be copied."""
        if not slots <= self.own | self.moves.unconfirmed:
            raise CommandError("TRYAGAIN not all keys of these slots are here")

    def give(self, slots: Slots, shard_id: bytes) -> Any:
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
        node = self._membership.replication.node
        node.depend_on(self.store.last)
        return [str(self.store.position_at(self.store.last)).encode(), self.slot_map.encode()]

    def _check_member(self) -> None:
        """Refuse clients: they could give slots to a shard that does not have their keys."""
        node = self._membership.replication.node
        if node.session.user is not node.users.member:
            raise CommandError("ERR only shards ask that of each other: see `marram cluster`")

    def _check_databases(self) -> None:
        if any(len(space) for space in self.store.engine.spaces[1:DATABASES]):
            raise CommandError("ERR other databases than 0 hold keys, and only 0 can be spread")

    def take(self, slots: Slots) -> Any:
        """Import slots from their owners, in the background. Raises CommandError."""
        self.check_leads()
        self._check_databases()
        arriving = NO_SLOTS if self.moves.arrival is None else self.moves.arrival.slots
        wanted = self.moves.wanted | (slots - self.own - arriving)
        self.write(moves=replace(self.moves, wanted=wanted))
        return OK

    def cancel(self) -> Any:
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

    # -- queries -----------------------------------------------------------------------------------

    def is_leaving(self, slot: int) -> bool:
        """Whether commands on a slot wait until its target confirms that it has the slot."""
        return slot in self.moves.unconfirmed and self.now_ns() - self._given_ns < _HOLD_NS

    def slots_of(self, shard_id: bytes) -> Slots:
        """The slots of another shard."""
        share = self._shares.get(shard_id)
        if share is None:
            share = self._shares[shard_id] = self.slot_map.slots_of(shard_id)
        return share

    def address_of(self, slot: int, protocol: str) -> str:
        """The address of the leader of the shard that has a slot; "" if that is not known."""
        info = self.slot_map.groups.get(self.slot_map.claim(slot).group)
        if info is None or not info.members:
            return ""
        return read_addresses(info.members[0][1]).get(protocol, "")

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
