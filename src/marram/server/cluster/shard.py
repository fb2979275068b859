"""The slots that this node's shard serves, its gossip with other shards, and giving slots away.

A shard keeps its slot map and its migrations in rows of its own log. The leader writes them, and
the followers read them from the log, so all members agree. Once a second the leader sends its map
to one other shard, in turn, and merges the map in the reply (CLUSTER HEAR).

* Only committed state is gossiped, because a claim with a higher version can never be taken back.
* A slot is no longer served here from the batch that gives it away. Until the target confirms that
  it has the slot, the keys stay here, and commands on them wait, for _HOLD_NS at most.
* Keys of foreign slots are here only during a migration, and only then are ranges filtered for
  them. At other times DBSIZE and SCAN cost the same as in a shard that has all slots.
* Shards that know the same encode it as the same text. So while nothing changes, gossip costs a
  leader one comparison of texts, however many shards there are.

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
from marram.cluster.sharding.slot_map import GONE, Atlas, Neighbour
from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.coding.batch import DATABASES, OWN_KEYSPACE, Batch, Change, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.event import GIVEN_KEY, MOVED_KEY, TAKEN_KEY, WITHIN_KEY
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import OK
from marram.server.cluster.address import read_addresses
from marram.server.cluster.orphaned_keys import Sweep
from marram.server.cluster.outbox import Outbox
from marram.server.cluster.routing import is_moving
from marram.server.cluster.shard_connections import NOT_LEADER, Neighbours
from marram.server.cluster.shard_requests import Errands
from marram.server.cluster.slot_import import Arriving
from marram.storage.store.store import ARRIVES_KEY, Store

if TYPE_CHECKING:
    from marram.server.cluster.membership import Membership

_logger = logging.getLogger("marram.server.node")

ATLAS_KEY: Final = b"atlas"
MOVES_KEY: Final = b"moves"
SOURCES_KEY: Final = b"sources"
_TELL_NS: Final = 10**9
_HOLD_NS: Final = 2 * 10**9  # how long commands on a slot that was given away wait for its target


class Shard:
    """This node's view of its shard's slots.

    contact: for a new shard of an existing cluster, "host:port" of a node of that; otherwise "".
    """

    def __init__(self, membership: Membership, contact: str) -> None:
        self.is_new: bool = bool(contact)
        self.atlas: Atlas = Atlas()
        self.moves: Moves = Moves()
        self.own: Slots = ALL_SLOTS
        self.served: bytes | None = None
        """A byte for each slot, 1 where it is served here; None: all are."""
        self.reign: int = 0
        """How often this node has begun or ceased to lead. It tells stale callbacks apart."""
        self.trouble: str = ""
        self.store: Store = membership.part.node.store
        self.now_ns: Callable[[], int] = membership.part.node.env.monotonic_ns
        self.sync_rate: int = membership.part.node.settings.replication.sync_rate
        self.neighbours: Neighbours = Neighbours(membership, contact)
        self.errands: Errands = Errands(membership.part)
        self.arriving: Arriving = Arriving(self)
        self._membership = membership
        self._sweep = Sweep(self)
        self._outbox = Outbox(membership.part)
        self._rows: tuple[bytes | None, bytes | None] = (None, None)
        self._row_at = 0
        self._given_ns = 0
        self._told_ns = 0
        self._shares: dict[bytes, Slots] = {}  # a cache of slots_of()
        self._stamp: tuple[Any, int] = (None, 0)  # (epoch, members) last sent; number of changes
        self._news_of: tuple[Any, Any, bytes] = (None, None, b"")  # a cache: map, own info, text

    @property
    def group_id(self) -> bytes:
        """This shard's id."""
        return self._membership.group_id

    # -- the rows ----------------------------------------------------------------------------------

    def found(self) -> None:
        """Write a new shard's first rows. It has all slots, unless it joins other shards."""
        known = Atlas() if self.is_new else Atlas().given(ALL_SLOTS, self.group_id)
        origin = "" if self.is_new else "0-0"
        self.write(known, Moves(), [self._row(SOURCES_KEY, Sources(origin).encode())])

    def look(self) -> None:
        """Read the rows if they have changed, and apply them to the store and the node."""
        rows = self._read(ATLAS_KEY), self._read(MOVES_KEY)
        if rows == self._rows:
            return
        self._rows = rows
        self.atlas = Atlas() if rows[0] is None else slot_map.decode(rows[0])
        self._shares = {}
        self.moves = Moves() if rows[1] is None else moves.decode(rows[1])
        roster = self._membership.roster
        own = self.atlas.slots_of(roster.group_id, *roster.before)
        own = ALL_SLOTS if rows[0] is None else own
        has_lost = bool(self.own - own)
        if own != self.own:
            self.own, self.served = own, None if own == ALL_SLOTS else own.flags
        arrival, node = self.moves.arrival, self._membership.part.node
        has_others = arrival is not None or self.moves.leaving or self.moves.stray
        self.store.serve(
            self.served if has_others else None, 0 if arrival is None else arrival.since_ms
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
        self, known: Atlas | None = None, moves: Moves | None = None, also: Sequence[Change] = ()
    ) -> None:
        """As the leader, write a new slot map or new moves in one batch. Raises StoreFull, ..."""
        rows = list(also)
        rows += [] if known is None else [self._row(ATLAS_KEY, known.encode())]
        if moves is not None:
            since_ms = 0 if moves.arrival is None else moves.arrival.since_ms
            rows += [
                self._row(MOVES_KEY, moves.encode()), self._row(ARRIVES_KEY, b"%d" % since_ms)
            ]  # fmt: skip
        self._row_at = self._append(rows)
        self.look()

    def write_moved(self, changes: Sequence[Change], progress: bytes | None = None) -> None:
        """Write changes that only move keys: the change feed skips them. Raises StoreFull, ..."""
        moved = self.moved if progress is None else progress
        self._append([self._row(MOVED_KEY, moved), *changes])

    @property
    def moved(self) -> bytes:
        """The progress of the running import, as this leader or an earlier one last wrote it."""
        return self._read(MOVED_KEY) or b""

    def write_taken(self, known: Atlas, moves: Moves, arrival: Arrival, position: str) -> None:
        """Write that an import is complete, and its slots are served here. Raises StoreFull, ...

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
            self.arriving.begin_anew()  # the range may include keys that are being imported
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
        self._membership.part.shell.appended()
        return position

    def _row(self, key: bytes, value: bytes) -> Change:
        return put(OWN_KEYSPACE, key, value)

    def _read(self, key: bytes) -> bytes | None:
        held = self.store.engine.spaces[OWN_KEYSPACE].get(key)
        return None if held is None else entry_of(held).value

    # -- time and leadership -----------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Keep up the connections, migrations and gossip. Called every 100 ms."""
        self.neighbours.tick(now_ns)
        if self._membership.leads:
            self.go_on()
            if now_ns - self._told_ns > _TELL_NS:
                self._told_ns = now_ns
                groups = self.neighbours.groups()
                if groups:
                    self._tell(groups[now_ns // _TELL_NS % len(groups)])
        if self.moves.leaving and now_ns - self._given_ns > _HOLD_NS:
            self._membership.part.node.clients.release()

    def go_on(self) -> None:
        """As the leader, continue importing slots and deleting orphaned keys."""
        try:
            self.arriving.go_on()
            self._sweep.go_on()
        except Error as error:  # such as a full disk; the next tick tries again
            self.trouble = str(error)

    def rest(self) -> None:
        """This node has begun or ceased to lead: drop the work in progress and its callbacks."""
        self.reign += 1
        self.arriving.rest()
        self._sweep.rest()

    def later(self, delay_s: float, call: Callable[[], None]) -> None:
        """Call it after a delay, unless this node's role has changed by then."""
        reign = self.reign
        self._membership.part.node.loop.call_later(
            delay_s, lambda: call() if reign == self.reign else None
        )

    def after(self, position: int, call: Callable[[], None]) -> None:
        """Call it once a position is committed, unless this node's role has changed by then."""
        reign = self.reign
        self._outbox.put(position, lambda: call() if reign == self.reign else None)

    # -- gossip ------------------------------------------------------------------------------------

    def tell_all(self) -> None:
        """Send the slot map to all other shards, as soon as it is committed."""

        def tell() -> None:
            for group in self.neighbours.groups():
                self._tell(group)

        self.after(self._row_at, tell)

    def _tell(self, group: bytes) -> None:
        """Send the slot map to one shard, and merge the map in its reply."""
        if self.store.committed < self._row_at:  # gossip only what is committed
            return
        reign = self.reign

        def told(reply: Any) -> None:
            if isinstance(reply, bytes) and reign == self.reign:
                try:
                    self._hear(group, reply)
                except (Error, ValueError) as error:  # such as a full disk; gossip repeats
                    self.trouble = str(error)

        words = [b"CLUSTER", b"HEAR", self.group_id.hex().encode(), self._news()]
        self.neighbours.ask(group, words, told)

    def _news(self) -> bytes:
        """The encoded slot map, with an up-to-date entry for this shard."""
        membership = self._membership
        ids = sorted(membership.roster.members.everybody, key=lambda m: (m != membership.leader, m))
        members = tuple(
            (member.hex(), " ".join(f"{n}={at}" for n, at in membership.address_of(member).items()))
            for member in ids
        )
        if self._stamp[0] != (membership.epoch, members):
            self._stamp = (membership.epoch, members), self._stamp[1] + 1
        own = Neighbour((membership.epoch, self._stamp[1]), members, membership.roster.before)
        if self._news_of[0] is not self.atlas or self._news_of[1] != own:
            groups = {**self.atlas.groups, self.group_id: own}
            self._news_of = self.atlas, own, replace(self.atlas, groups=groups).encode()
        return self._news_of[2]

    def hear(self, group: bytes, text: bytes) -> Any:
        """CLUSTER HEAR: merge another shard's map, and return ours. Raises CommandError."""
        self._check_member()
        self.check_leads()
        try:
            self._hear(group, text)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        self._membership.part.node.depend_on(self._row_at)  # gossip only what is committed
        return self._news()

    def _hear(self, group: bytes, text: bytes) -> None:
        leaving = self.moves.leaving.get(group, NO_SLOTS)
        if text == self._news() and not leaving:  # both know the same
            return
        told = slot_map.decode(text)
        known = self.atlas.merged(told, self.group_id)
        # The target has the slots once its map has their new version. A higher version proves that
        # too: it can pass a slot on only after it had it (rule only-owner-gives-slot).
        arrived = leaving and leaving & self.atlas.known_to(told)
        if arrived:
            left = {**self.moves.leaving, group: leaving - arrived}
            left = {whom: slots for whom, slots in left.items() if slots}
            stray = self.moves.stray | arrived
            self.write(known, replace(self.moves, leaving=left, stray=stray))
            self._membership.part.node.clients.release()
        elif known is not self.atlas:
            self.write(known)

    # -- commands that move slots ------------------------------------------------------------------

    def check_leads(self) -> None:
        """Raise CommandError, with the leader's address, unless this node leads."""
        if not self._membership.leads:
            at = self._membership.address_of(self._membership.leader).get("frame", "")
            raise CommandError(f"{NOT_LEADER} {at}")

    def check_whole(self, slots: Slots) -> None:
        """Raise CommandError unless all keys of these slots are here, ready to be copied."""
        if not slots <= self.own | self.moves.unsettled:
            raise CommandError("TRYAGAIN not all keys of these slots are here")

    def give(self, slots: Slots, group: bytes) -> Any:
        """CLUSTER GIVE: give slots to a shard that has copied them, except the newest changes.

        Returns a position after their last change, and the slot map; the reply waits until that is
        committed. Asking again for the same slots is safe. Raises CommandError.
        """
        self._check_member()
        self.check_leads()
        gone = self.atlas.slots_of(group)
        if not slots <= self.own | gone:
            raise CommandError("ERR this shard does not have all of these slots")
        if group not in self.atlas.present:
            raise CommandError("ERR that shard is not known here yet, or was removed")
        if slots & self.own:
            self._check_databases()
            leaving = self.moves.leaving.get(group, NO_SLOTS) | (slots & self.own)
            self._given_ns = self.now_ns()
            self.write(
                self.atlas.given(slots & self.own, group),
                replace(self.moves, leaving={**self.moves.leaving, group: leaving}),
                [self._row(GIVEN_KEY, group.hex().encode())],
            )
            _logger.info("gave %d slots to shard %s", len(slots), group.hex()[:8])
        node = self._membership.part.node
        node.depend_on(self.store.last)
        return [str(self.store.position_at(self.store.last)).encode(), self.atlas.encode()]

    def _check_member(self) -> None:
        """Refuse clients: they could give slots to a shard that does not have their keys."""
        node = self._membership.part.node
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
        if self.arriving.may_cancel:
            self.arriving.begin_anew()
        promised = self.moves.wanted & self.moves.promised
        self.write(moves=replace(self.moves, wanted=promised, promised=promised))
        return OK

    def forget(self, group: str) -> bool:
        """Remove an empty shard from all slot maps. prefix: the start of its id, in hex.

        Returns False unless exactly one shard matches. Raises CommandError if it still has slots.
        """
        found = [each for each in self.atlas.present if each.hex().startswith(group)]
        if len(found) != 1:
            return False
        self.check_leads()
        if self.atlas.slots_of(found[0]):
            raise CommandError("ERR the shard has slots: `marram cluster rebalance` moves them")
        self.write(replace(self.atlas, groups={**self.atlas.groups, found[0]: GONE}))
        self.tell_all()
        return True

    # -- queries -----------------------------------------------------------------------------------

    def is_leaving(self, slot: int) -> bool:
        """Whether commands on a slot wait until its target confirms that it has the slot."""
        return slot in self.moves.unsettled and self.now_ns() - self._given_ns < _HOLD_NS

    def slots_of(self, group: bytes) -> Slots:
        """The slots of another shard."""
        share = self._shares.get(group)
        if share is None:
            share = self._shares[group] = self.atlas.slots_of(group)
        return share

    def address_of(self, slot: int, protocol: str) -> str:
        """The address of the leader of the shard that has a slot; "" if that is not known."""
        neighbour = self.atlas.groups.get(self.atlas.claim(slot).group)
        if neighbour is None or not neighbour.members:
            return ""
        return read_addresses(neighbour.members[0][1]).get(protocol, "")

    def status(self) -> dict[str, Any]:
        """The running migrations, as plain values."""
        arrival = self.moves.arrival
        found: dict[str, Any] = {}
        if arrival is not None or self.moves.wanted:
            coming = NO_SLOTS if arrival is None else arrival.slots
            found["arriving"] = str(coming | self.moves.wanted)
            found["changes"] = self.arriving.rows
        if self.moves.unsettled:
            found["leaving"] = str(self.moves.unsettled)
        if self.moves.stray:
            found["swept"] = str(self.moves.stray)
        if self.trouble and found:
            found["trouble"] = self.trouble
        return found
