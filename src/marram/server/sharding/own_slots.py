"""OwnSlots: the slots that this node's shard serves, and the rows in which it records them.

A shard keeps its slot map and its migrations in rows of its own log. The leader writes them, and
the followers read them from the log, so all members agree.

* The batch that gives a slot away also ends serving it here. Until the target confirms that it has
  the slot, the keys stay here, and commands on them wait, for HOLD_NS at most.
* Keys of foreign slots are here only during a migration, and only then are ranges filtered for
  them. At other times DBSIZE and SCAN cost the same as in a shard that has all slots.
* A shard serves the slots that its map gives it, except those whose old keys it is still deleting.
  It serves none while it is stale (catch_up.py), or once it has ended (shard_leader.py).

Rule keyspaces-need-all-slots: only keyspace 0 is ever migrated. So a shard gives its first slots
away only while its other keyspaces are empty, and from that batch on nothing is written to them.
Every command is checked when it runs, not when its client selected the keyspace or queued it.

Not here: what changes the rows. That is the leader (shard_leader.py, slot_migration.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from marram.cluster.sharding import moves, slot_map
from marram.cluster.sharding.moves import Moves, Sources, read_sources
from marram.cluster.sharding.slot_map import SlotMap
from marram.foundation.coding.batch import DATABASES, OWN_KEYSPACE, Batch, Change, put
from marram.foundation.coding.event import MOVED_KEY, TAKEN_KEY, WITHIN_KEY
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of
from marram.server.node.command_table import CommandEntry
from marram.server.node.key_slots import slots_of_command
from marram.server.node.session import Session
from marram.server.raft.member import MemberState
from marram.server.replication.address import read_addresses
from marram.server.replication.shard_copy import MOVES_KEY, SLOT_MAP_KEY, read_row
from marram.server.sharding.outbox import Outbox
from marram.storage.store import epochs
from marram.storage.store.room.freeing import FREES_ROOM
from marram.storage.store.store import ARRIVES_KEY, Store

SOURCES_KEY: Final = b"sources"
NEW_KEY: Final = b"new"
"""This row exists until a new shard has taken its cluster's users and functions (exchange.py)."""
MODE_KEY: Final = b"mode"
COMPATIBLE: Final = "compatible"
DISABLED: Final = "disabled"
# After a slot is given away, its commands wait this long for the target shard to confirm.
HOLD_NS: Final = 2 * 10**9


class OwnSlots:
    """This node's view of its shard's slots."""

    def __init__(self, state: MemberState, *, joins_others: bool) -> None:
        self.joins_others: bool = joins_others
        """Whether the operator has said, by `--shard new`, that there are other shards."""
        self.slot_map: SlotMap = SlotMap()
        self.moves: Moves = Moves()
        self.own: Slots = ALL_SLOTS
        self.served: bytes | None = None
        """A byte for each slot, 1 where it is served here; None: all are."""
        self.is_divided: bool = False
        """Whether the slots belong to several shards. A shard without slots does not count."""
        self.stored_mode: str = COMPATIBLE
        """The cluster mode that the log has. Shard.mode is the one in force."""
        self.trouble: str = ""
        self.given_ns: int = 0
        """When this node last gave slots away."""
        self.store: Store = state.replication.node.store
        self.now_ns: Callable[[], int] = state.replication.node.env.monotonic_ns
        self.sync_rate: int = state.replication.node.settings.replication.sync_rate
        self._state = state
        self._outbox = Outbox(state.replication)
        self._rows: tuple[bytes | None, bytes | None] = (None, None)
        self._shares: dict[bytes, Slots] = {}  # a cache of slots_of()

    @property
    def shard_id(self) -> bytes:
        """This shard's id."""
        return self._state.shard_id

    @property
    def claimed(self) -> Slots:
        """The slots that the map gives this shard, whether it serves them or not."""
        roster = self._state.roster
        return self.slot_map.slots_of(roster.shard_id, *roster.before)

    @property
    def inherited(self) -> Slots:
        """The slots that the map still assigns to lost shards which this shard replaces."""
        roster, known = self._state.roster, self.slot_map
        if not roster.replaced:
            return NO_SLOTS
        ids = {each for old in roster.replaced for each in known.ids_of(old)}
        return known.slots_of(*ids) - self.claimed

    @property
    def abandoned(self) -> Slots:
        """The slots that the map assigns to removed shards, if this shard has the lowest id.

        A shard can be removed only when it has no slots. So these slots exist only if a recovery
        has lost the record of their migration.
        """
        known, removed = self.slot_map, self.slot_map.removed
        if not removed or any(other < self.shard_id for other in known.present):
            return NO_SLOTS
        return known.slots_of(*removed) - self.inherited

    @property
    def is_untouched(self) -> bool:
        """Whether this leader knows that no key or slot has changed since a recovery."""
        leadership = self._state.leadership
        return leadership is not None and self.store.last == leadership.untouched_at

    @property
    def is_idle(self) -> bool:
        """Whether this shard serves nothing: it was removed or replaced, or its slots are stale."""
        if self.moves.is_stale and (self.joins_others or self.slot_map.present):
            return True
        return bool(self.moves.ended_by)

    @property
    def is_new(self) -> bool:
        """Whether this shard joins others, and has yet to take their users and functions."""
        return read_row(self.store, NEW_KEY) is not None

    @property
    def is_recovering(self) -> bool:
        """Whether this shard was recovered, and has yet to catch up with other shards."""
        has_others = self.joins_others or bool(self.slot_map.present)
        return self.moves.is_stale and has_others and bool(self._state.roster.before)

    @property
    def keyspaces_in_the_way(self) -> list[int]:
        """The non-empty keyspaces other than 0, which prevent a first slot migration."""
        spaces = self.store.engine.spaces
        others = range(1, DATABASES) if self.served is None else ()
        return [number for number in others if spaces[number].keys(b"", None, 1, False)]

    # -- the rows ----------------------------------------------------------------------------------

    def load(self) -> None:
        """Read the rows if they have changed, and apply them to the store and the node."""
        self.stored_mode = (read_row(self.store, MODE_KEY) or b"").decode() or COMPATIBLE
        rows = read_row(self.store, SLOT_MAP_KEY), read_row(self.store, MOVES_KEY)
        if rows == self._rows:
            return
        self._rows = rows
        self.slot_map = SlotMap() if rows[0] is None else slot_map.decode(rows[0])
        self._shares = {}
        self.moves = Moves() if rows[1] is None else moves.decode(rows[1])
        own = NO_SLOTS if self.is_idle else self.claimed - self.moves.orphaned
        own = ALL_SLOTS if rows[0] is None else own
        has_lost = bool(self.own - own)
        if own != self.own:
            self.own, self.served = own, None if own == ALL_SLOTS else own.flags
        owners = {claim.group for claim in self.slot_map.claims}
        self.is_divided = self.served is not None and len(owners) > 1
        arrival, node = self.moves.arrival, self._state.replication.node
        node.commands.keep_within_keyspace(self.served is not None)
        has_foreign_keys = arrival is not None or self.moves.leaving or self.moves.orphaned
        self.store.serve(
            self.served if has_foreign_keys or self.is_idle else None,
            0 if arrival is None else arrival.since_ms,
        )
        has_all = arrival is None and self.served is None
        node.show_slots(self.served, None if has_all else self.on_clear)
        if self.served is not None:
            node.shard_channels.leave(lambda channel: slot_of(channel) in self.own)
        is_leaving = bool(self.moves.leaving)
        node.clients.is_moving = self._is_moving if is_leaving else None
        if has_lost:
            node.transactions.watches.touch_moved(self.own)
            node.snapshots.note_lost_slots()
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
            rows += [self._row(MOVES_KEY, moves.encode()), self._row(ARRIVES_KEY, b"%d" % since_ms)]
        self._state.append(rows)
        self.load()

    def write_moved(self, changes: Sequence[Change], progress: bytes | None = None) -> None:
        """Write changes that only move keys, which the change feed skips. Raises like write()."""
        moved = self.moved if progress is None else progress
        self._state.append([self._row(MOVED_KEY, moved), *changes], is_row=False)

    @property
    def moved(self) -> bytes:
        """The progress of the running import, as this leader or an earlier one last wrote it."""
        return read_row(self.store, MOVED_KEY) or b""

    def write_taken(
        self, known: SlotMap, moves: Moves, slots: Slots, source: bytes, position: str
    ) -> None:
        """Record that slots have become this shard's. Raises like write().

        position: up to where the changes of the shard `source` were imported.
        """
        before = self.sources
        newest = {**before.newest, source: position}
        sources = Sources(before.origin or str(self.store.position_at(self.store.last)), newest)
        taken = f"{source.hex()} {position} {slots}".encode()
        rows = [self._row(TAKEN_KEY, taken), self._row(SOURCES_KEY, sources.encode())]
        self.write(known, moves, rows)

    def on_clear(self, batch: Batch) -> Batch:
        """Limit a batch that deletes ranges to this shard's slots; return the batch to write."""
        if self.served is None:
            return batch
        within = self._row(WITHIN_KEY, str(self.own).encode())
        # The marker FREES_ROOM counts only in a batch that does not begin with `within`.
        at = int(batch.changes[0][1:3] == FREES_ROOM)
        return Batch(batch.reply, [*batch.changes[:at], within, *batch.changes[at:]])

    @property
    def sources(self) -> Sources:
        """Where this shard's slots came from."""
        row = read_row(self.store, SOURCES_KEY)
        return Sources() if row is None else read_sources(row)

    def _row(self, key: bytes, value: bytes) -> Change:
        return put(OWN_KEYSPACE, key, value)

    # -- callbacks ---------------------------------------------------------------------------------

    def later(self, delay_s: float, call: Callable[[], None]) -> None:
        """Run call() after a delay, unless this leadership has ended by then."""
        self._state.replication.node.loop.call_later(delay_s, self._state.while_leading(call))

    def after(self, position: int, call: Callable[[], None]) -> None:
        """Run call() once `position` is committed, unless this leadership has ended by then."""
        self._outbox.put(position, self._state.while_leading(call))

    # -- queries -----------------------------------------------------------------------------------

    def is_leaving(self, slot: int) -> bool:
        """Whether commands on a slot wait until its target confirms that it has the slot."""
        return slot in self.moves.unconfirmed and self.now_ns() - self.given_ns < HOLD_NS

    def is_next_leader(self, epoch: int) -> bool:
        """Whether no other leader has committed a batch between that epoch and this leader's."""
        leadership = self._state.leadership
        end = epochs.ends(self.store.engine).get(epoch)
        return leadership is not None and end == leadership.began_at - 1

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

    def _is_moving(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command has to wait, because one of its slots is being handed over."""
        if not self._state.leads:
            return False
        slots, _ = slots_of_command(session, entry, args)
        return any(self.is_leaving(slot) for slot in slots or ())
