"""What of the keys this group has, beside other groups that have the rest.

Owns the two rows that say so in the group's own log, what is told to other groups and heard of
them, and giving slots away. Taking them is arriving.py's, deleting what is left sweep.py's.

H1  whoever leads writes the rows; the others read them from the log, so all of a group agree.
H2  other groups hear only of what is committed: hearsay with a higher version is never taken back.
H3  slots that were given away are served by nobody here from the batch on that says so. Until the
    taker says that it has them, their commands wait here, for a while; their keys stay as long.
H4  keys of other slots are here only while some are on their way, and ranges are searched for them
    only then: at all other times DBSIZE and SCAN cost what they cost a group that has all slots.
H5  groups that know the same tell it in the same words: while nothing changes, hearsay costs its
    leaders a comparison of texts, however many groups there are.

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
_HOLD_NS: Final = 2 * 10**9  # how long commands wait for the taker (H3)


class Shard:
    """A member's part. contact: "host:port" of a member of another group, for a new group; ""."""

    def __init__(self, membership: Membership, contact: str) -> None:
        self.is_new: bool = bool(contact)
        self.atlas: Atlas = Atlas()
        self.moves: Moves = Moves()
        self.own: Slots = ALL_SLOTS
        self.served: bytes | None = None
        """A byte for each slot, 1 where it is served here; None: all are."""
        self.reign: int = 0
        """Counts the times that this server began to lead, or ceased to."""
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
        self._shares: dict[bytes, Slots] = {}  # what others have; as the atlas says
        self._stamp: tuple[Any, int] = (None, 0)  # what was told of this group; changes of that
        self._news_of: tuple[Any, Any, bytes] = (None, None, b"")  # the atlas, this group; the text

    @property
    def group_id(self) -> bytes:
        """This group's."""
        return self._membership.group_id

    # -- the rows ----------------------------------------------------------------------------------

    def found(self) -> None:
        """Write the rows with which a group begins: it has all slots, unless it joins others."""
        known = Atlas() if self.is_new else Atlas().given(ALL_SLOTS, self.group_id)
        origin = "" if self.is_new else "0-0"
        self.write(known, Moves(), [self._row(SOURCES_KEY, Sources(origin).encode())])

    def look(self) -> None:
        """Read the rows where they changed (H1)."""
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
        has_others = arrival is not None or self.moves.leaving or self.moves.stray  # H4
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
        """Write a new state of the rows, as the leader, in one batch. Raises StoreFull, ..."""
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
        """Write changes of keys that only move (coding/event.py E3). Raises StoreFull, ..."""
        moved = self.moved if progress is None else progress
        self._append([self._row(MOVED_KEY, moved), *changes])

    @property
    def moved(self) -> bytes:
        """How far an arrival is, by whichever leader."""
        return self._read(MOVED_KEY) or b""

    def write_taken(self, known: Atlas, moves: Moves, arrival: Arrival, position: str) -> None:
        """write() that this group has an arrival's slots by now. position: up to where it has the
        changes of their source. Raises StoreFull, ...
        """
        before = self.sources
        newest = {**before.newest, arrival.source: position}
        sources = Sources(before.origin or str(self.store.position_at(self.store.last)), newest)
        taken = f"{arrival.source.hex()} {position} {arrival.slots}".encode()
        rows = [self._row(TAKEN_KEY, taken), self._row(SOURCES_KEY, sources.encode())]
        self.write(known, moves, rows)

    def on_clear(self, batch: Batch) -> Batch:
        """What is to be written of a batch that deletes ranges: with the slots that it means."""
        if self.moves.arrival is not None:
            self.arriving.begin_anew()  # arriving.py T5
        if self.served is None:
            return batch
        within = self._row(WITHIN_KEY, str(self.own).encode())
        return Batch(batch.reply, [within, *batch.changes])

    @property
    def sources(self) -> Sources:
        """Whence the slots came."""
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

    # -- as time goes on ---------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Every 100 ms."""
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
        """Whatever is under way, as the leader."""
        try:
            self.arriving.go_on()
            self._sweep.go_on()
        except Error as error:  # a full disk: at the next tick, maybe
            self.trouble = str(error)

    def rest(self) -> None:
        """This server leads no longer, or does from now on."""
        self.reign += 1
        self.arriving.rest()
        self._sweep.rest()

    def later(self, delay_s: float, call: Callable[[], None]) -> None:
        """Call it then, if this server still leads as it does now."""
        reign = self.reign
        self._membership.part.node.loop.call_later(
            delay_s, lambda: call() if reign == self.reign else None
        )

    def after(self, position: int, call: Callable[[], None]) -> None:
        """Call it once a position is committed, likewise."""
        reign = self.reign
        self._outbox.put(position, lambda: call() if reign == self.reign else None)

    # -- who says what -----------------------------------------------------------------------------

    def tell_all(self) -> None:
        """Tell all other groups, as soon as it is committed."""

        def tell() -> None:
            for group in self.neighbours.groups():
                self._tell(group)

        self.after(self._row_at, tell)

    def _tell(self, group: bytes) -> None:
        """Tell a group, and hear what it knows."""
        if self.store.committed < self._row_at:  # H2
            return
        reign = self.reign

        def told(reply: Any) -> None:
            if isinstance(reply, bytes) and reign == self.reign:
                try:
                    self._hear(group, reply)
                except (Error, ValueError) as error:  # a full disk: it is told again
                    self.trouble = str(error)

        words = [b"CLUSTER", b"HEAR", self.group_id.hex().encode(), self._news()]
        self.neighbours.ask(group, words, told)

    def _news(self) -> bytes:
        """The atlas with this group in it."""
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
        """Another group tells what it knows. Returns what is known here. Raises CommandError."""
        self._check_member()
        self.check_leads()
        try:
            self._hear(group, text)
        except ValueError as error:
            raise CommandError(f"ERR {error}") from None
        self._membership.part.node.depend_on(self._row_at)  # H2
        return self._news()

    def _hear(self, group: bytes, text: bytes) -> None:
        leaving = self.moves.leaving.get(group, NO_SLOTS)
        if text == self._news() and not leaving:  # H5
            return
        told = slot_map.decode(text)
        known = self.atlas.merged(told, self.group_id)
        # It may have given them on already; but not before it had them (atlas.py A1, A2).
        arrived = leaving and leaving & self.atlas.known_to(told)
        if arrived:
            left = {**self.moves.leaving, group: leaving - arrived}
            left = {whom: slots for whom, slots in left.items() if slots}
            stray = self.moves.stray | arrived
            self.write(known, replace(self.moves, leaving=left, stray=stray))
            self._membership.part.node.clients.release()
        elif known is not self.atlas:
            self.write(known)

    # -- slots that come and go --------------------------------------------------------------------

    def check_leads(self) -> None:
        """Raises CommandError: another member does what is asked."""
        if not self._membership.leads:
            at = self._membership.address_of(self._membership.leader).get("frame", "")
            raise CommandError(f"{NOT_LEADER} {at}")

    def check_whole(self, slots: Slots) -> None:
        """Raises CommandError: not all keys of these slots are here (arriving.py T8)."""
        if not slots <= self.own | self.moves.unsettled:
            raise CommandError("TRYAGAIN not all keys of these slots are here")

    def give(self, slots: Slots, group: bytes) -> Any:
        """Give slots to another group, which has all their keys but the newest changes.

        Returns a position behind the last change of them, and the atlas; the answer waits until
        that is committed. What was given before is given again. Raises CommandError.
        """
        self._check_member()
        self.check_leads()
        gone = self.atlas.slots_of(group)
        if not slots <= self.own | gone:
            raise CommandError("ERR this group does not have all of these slots")
        if group not in self.atlas.present:
            raise CommandError("ERR that group is not known here yet, or was removed")
        if slots & self.own:
            self._check_databases()
            leaving = self.moves.leaving.get(group, NO_SLOTS) | (slots & self.own)
            self._given_ns = self.now_ns()
            self.write(
                self.atlas.given(slots & self.own, group),
                replace(self.moves, leaving={**self.moves.leaving, group: leaving}),
                [self._row(GIVEN_KEY, group.hex().encode())],
            )
            _logger.info("%d slots were given to group %s", len(slots), group.hex()[:8])
        node = self._membership.part.node
        node.depend_on(self.store.last)
        return [str(self.store.position_at(self.store.last)).encode(), self.atlas.encode()]

    def _check_member(self) -> None:
        """A client that gave slots away would give them to a group without their keys."""
        node = self._membership.part.node
        if node.session.user is not node.users.member:
            raise CommandError("ERR only groups ask that of each other: see `marram cluster`")

    def _check_databases(self) -> None:
        if any(len(space) for space in self.store.engine.spaces[1:DATABASES]):
            raise CommandError("ERR other databases than 0 hold keys, and only 0 can be spread")

    def take(self, slots: Slots) -> Any:
        """Have this group take slots from whoever has them, in its time. Raises CommandError."""
        self.check_leads()
        self._check_databases()
        arriving = NO_SLOTS if self.moves.arrival is None else self.moves.arrival.slots
        wanted = self.moves.wanted | (slots - self.own - arriving)
        self.write(moves=replace(self.moves, wanted=wanted))
        return OK

    def cancel(self) -> Any:
        """Take no more slots; those whose hand-over has begun still come. Raises CommandError."""
        self.check_leads()
        if self.arriving.may_cancel:
            self.arriving.begin_anew()
        promised = self.moves.wanted & self.moves.promised
        self.write(moves=replace(self.moves, wanted=promised, promised=promised))
        return OK

    def forget(self, group: str) -> bool:
        """Have all groups forget one that has no slots. group: the start of its id, in hex.

        False: none is known by it. Raises CommandError: it still has some.
        """
        found = [each for each in self.atlas.present if each.hex().startswith(group)]
        if len(found) != 1:
            return False
        self.check_leads()
        if self.atlas.slots_of(found[0]):
            raise CommandError("ERR the group has slots: `marram cluster rebalance` moves them")
        self.write(replace(self.atlas, groups={**self.atlas.groups, found[0]: GONE}))
        self.tell_all()
        return True

    # -- for those who look at it ------------------------------------------------------------------

    def is_leaving(self, slot: int) -> bool:
        """Whether commands on a slot wait for the group that takes it (H3)."""
        return slot in self.moves.unsettled and self.now_ns() - self._given_ns < _HOLD_NS

    def slots_of(self, group: bytes) -> Slots:
        """What another group has."""
        share = self._shares.get(group)
        if share is None:
            share = self._shares[group] = self.atlas.slots_of(group)
        return share

    def address_of(self, slot: int, protocol: str) -> str:
        """Where the leader of the group is that has a slot; "" where nobody is known to."""
        neighbour = self.atlas.groups.get(self.atlas.claim(slot).group)
        if neighbour is None or not neighbour.members:
            return ""
        return read_addresses(neighbour.members[0][1]).get(protocol, "")

    def status(self) -> dict[str, Any]:
        """What is on its way, plain values."""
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
