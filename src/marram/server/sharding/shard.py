"""Shard: this node's shard as a part of the cluster.

It extends OwnSlots with founding a shard, connecting to other shards, and describing this shard.

Rule mode-is-stored: programs may name their keys by whether they detect Redis Cluster, so a cluster
changes its mode only if the operator names another one, or moves slots. The mode is a row of the
log. A cluster without that row, such as one of 0.10.0, is compatible.

Not here: the rows that hold the map (own_slots.py); gossip and moving slots, which only the leader
does (shard_leader.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Any, Final

from marram.cluster.raft.member_messages import NO_SHARD
from marram.cluster.raft.members import Roster
from marram.cluster.sharding.moves import Moves, Sources
from marram.cluster.sharding.progress import OUTRUN, RANGE_DELETED, UNCONFIRMED
from marram.cluster.sharding.slot_map import ShardInfo, SlotMap
from marram.commands.spec import CommandError
from marram.errors import Error, InvalidArgument
from marram.foundation.coding.batch import DATABASES, DELETE_RANGE, Batch, Change
from marram.foundation.coding.event import NAME_DIGITS
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, SLOTS, Slots, slot_of_range
from marram.foundation.protocol.replies import Reply
from marram.server.raft.address_book import AddressBook
from marram.server.raft.health import HealthReports
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Mesh
from marram.server.replication.shard_copy import MEMBERS_KEY, part_held
from marram.server.sharding.own_slots import (
    COMPATIBLE,
    DISABLED,
    HOLD_NS,
    MODE_KEY,
    NEW_KEY,
    SOURCES_KEY,
    OwnSlots,
)
from marram.server.sharding.shard_connections import ShardConnections, ShardRequests
from marram.server.sharding.vetting import Exemption

KEEPS_SLOTS: Final = "ERR the source "
"""The start of each error by which a shard refuses to give any slots away."""
KEYSPACES_IN_USE: Final = (
    f"{KEEPS_SLOTS}has keys outside keyspace 0, and several shards have only that one: move or "
    "delete them"
)
DOWN: Final = " down"
"""Gossip appends this to the addresses of a follower that clients should not read from."""

# The Sources.origin of a cluster's first shard, which has had its slots from the start.
_FIRST_ORIGIN: Final = "0-0"
_WAY_BACK: Final = "`marram cluster recover` brings a lost shard back into its cluster"


class Shard(OwnSlots):
    """This node's shard, with its connections to the other shards.

    contact: if this is a new shard, "host:port" of nodes of the cluster that it joins, with commas
    between; else "".
    """

    def __init__(
        self,
        state: MemberState,
        mesh: Mesh,
        addresses: AddressBook,
        health: HealthReports,
        contact: str,
    ) -> None:
        super().__init__(state, joins_others=bool(contact))
        self.connections: ShardConnections = ShardConnections(state, self, mesh, addresses, contact)
        self.requests: ShardRequests = ShardRequests(state.replication)
        self.exemption: Exemption = Exemption(state)
        self._addresses = addresses
        self._health = health
        # The last description that own_info() returned, and how often it has changed.
        self._stamp: tuple[object, int] = (None, 0)

    def check_may_found(self) -> None:
        """Raise InvalidArgument if the store's data cannot be that of a new shard."""
        directory, spaces = self.store.directory, self.store.engine.spaces
        part = part_held(self.store)
        if self.joins_others and not self.slot_map.is_blank:
            raise InvalidArgument(
                f"{directory} has the data of a shard. A new shard needs an empty directory, and a "
                f"bucket URL of its own. {_WAY_BACK}"
            )
        if self.joins_others and any(map(len, spaces[:DATABASES])):
            raise InvalidArgument(
                f"{directory} holds keys: a shard that joins others must begin empty, and takes "
                "its share from them"
            )
        if part is not None:
            raise InvalidArgument(
                f"{directory} has only one of several shards, with {len(part)} of {SLOTS} slots, "
                f"so it cannot found a cluster. {_WAY_BACK}, and `marram dump` exports its keys"
            )

    def found(self, roster: Roster) -> None:
        """Write a new shard's first rows. It has all slots, unless it joins other shards.

        The rows are one batch, so that no crash leaves members without a slot map.
        """
        known = SlotMap() if self.joins_others else SlotMap().given(ALL_SLOTS, roster.shard_id)
        origin = "" if self.joins_others else _FIRST_ORIGIN
        rows = {MEMBERS_KEY: roster.encode(), SOURCES_KEY: Sources(origin).encode()}
        if self.joins_others:
            rows[NEW_KEY] = b""
        mode = self.mode_rows(COMPATIBLE if self.joins_others else self.mode)
        # The slots are loaded by the shard's id, which is in the roster.
        before = self._state.roster
        self._state.set_roster(roster)
        try:
            self.write(known, Moves(), [*(self._row(*each) for each in rows.items()), *mode])
        except Error:
            self._state.set_roster(before)
            raise

    def on_clear(self, batch: Batch) -> Batch:
        """Limit a range deletion to this shard's slots, and restart an import that it overlaps.

        Raises CommandError if the range may include keys that were given away, and that their
        target may still need. No change feed would report their deletion.
        """
        cleared = NO_SLOTS
        for kind, _, start, stop, _, _ in batch.changes:
            if kind == DELETE_RANGE:
                slot = slot_of_range(b"", start, stop)
                cleared |= ALL_SLOTS if slot is None else Slots.of(range(slot, slot + 1))
        if cleared & self.moves.unconfirmed:
            raise CommandError("TRYAGAIN slots are being handed over to another shard")
        arrival = self.moves.arrival
        if arrival is not None and cleared & arrival.slots and (leader := self._state.shard_leader):
            leader.importer.restart(RANGE_DELETED)
        return super().on_clear(batch)

    def tick(self, now_ns: int) -> None:
        """Keep up the connections, and the leader's work. Called every 100 ms."""
        # A joining node must not dial the shards in its old slot map, because their leaders would
        # admit it too (raft/mesh.py).
        if self._state.is_joining:
            return
        self.connections.tick(now_ns)
        if leader := self._state.shard_leader:
            leader.tick(now_ns)
        else:
            self.exemption.follow(now_ns)
        if self.moves.leaving and now_ns - self.given_ns > HOLD_NS:
            self._state.replication.node.clients.release()

    def own_info(self) -> ShardInfo:
        """An up-to-date description of this shard."""
        state = self._state
        ids = sorted(state.roster.members.all_nodes, key=lambda m: (m != state.leader, m))
        members = tuple((member.hex(), self._describe(member)) for member in ids)
        described = state.epoch, members, state.roster.replaced
        if self._stamp[0] != described:
            self._stamp = described, self._stamp[1] + 1
        return ShardInfo((state.epoch, self._stamp[1]), members, state.roster.replaced)

    def _describe(self, member: bytes) -> str:
        text = " ".join(f"{name}={at}" for name, at in self._addresses.of(member).items())
        is_follower = self._state.leads and member != self._state.node_id
        return text + DOWN if is_follower and not self._health.is_sound(member) else text

    def whole_map(self) -> SlotMap:
        """The slot map, with an entry for this shard too."""
        return self.slot_map.with_shards({self.shard_id: self.own_info()})

    def check_whole(self, slots: Slots) -> None:
        """Raise CommandError unless all keys of these slots are here, ready to be copied."""
        if self.is_idle or not slots <= self.own | self.moves.unconfirmed:
            raise CommandError("TRYAGAIN not all keys of these slots are here")
        self.check_may_give()

    def check_may_give(self) -> None:
        """Raise CommandError if keys outside keyspace 0 forbid moving slots."""
        if self.keyspaces_in_the_way:
            raise CommandError(KEYSPACES_IN_USE)

    # -- the cluster mode --------------------------------------------------------------------------

    @property
    def mode(self) -> str:
        """The cluster mode that is in force at this node (rule mode-is-stored)."""
        # A shard that lacks slots must redirect, whatever the option says.
        if self.served is not None and self.claimed != ALL_SLOTS:
            return COMPATIBLE
        given = self._state.replication.node.settings.replication.cluster_mode
        if given != "auto":
            return given
        return DISABLED if self._state.roster.shard_id == NO_SHARD else self.stored_mode

    @property
    def hides_cluster(self) -> bool:
        """Whether Redis's clients see only a primary with Sentinel."""
        return self.mode == DISABLED

    def mode_rows(self, mode: str) -> list[Change]:
        """The changes that store a mode; none if it is stored already."""
        return [] if mode == self.stored_mode else [self._row(MODE_KEY, mode.encode())]

    def store_mode(self) -> None:
        """As the leader, store the mode that is in force. Raises like write()."""
        # After a recovery, any write would hide that the shard is untouched.
        if not self.is_untouched and (rows := self.mode_rows(self.mode)):
            self.write(also=rows)

    # -- for clients and operators -----------------------------------------------------------------

    @property
    def name(self) -> str:
        """This shard's name in positions."""
        return self.shard_id.hex()[:NAME_DIGITS]

    @property
    def is_sharded(self) -> bool:
        """Whether slots have ever moved in this cluster, or this shard lacks some."""
        return self.served is not None or self.slot_map.has_moved

    @property
    def resumes_bare(self) -> bool:
        """Whether a client's position without a name is of the first shard, and not of this one."""
        return self.sources.origin == _FIRST_ORIGIN or not self.slot_map.has_moved

    def greeting(self) -> dict[bytes, Reply]:
        """What HELLO adds at a node of a cluster (docs/internals/members.md)."""
        roster, known = self._state.roster, self.slot_map
        ids = sorted({*known.ids, roster.shard_id, *roster.replaced} - {NO_SHARD})
        return {
            b"shards": [each.hex()[:NAME_DIGITS].encode() for each in ids],
            b"sharded": int(known.has_moved or self.sources.origin != _FIRST_ORIGIN),
        }

    def obstacle(self) -> str:
        """What holds up a running migration (rule no-endless-move-unseen); "" if nothing does."""
        arrival, leader = self.moves.arrival, self._state.shard_leader
        if leader is not None and (self.trouble or leader.importer.is_outrun):
            return self.trouble or OUTRUN
        is_overdue = leader is not None and self.now_ns() - self.given_ns > HOLD_NS
        if is_overdue and self.moves.wanted & self.moves.unconfirmed:
            return UNCONFIRMED
        attempt_ms = 0 if arrival is None else self.store.now_ms() - arrival.since_ms
        return self.moves.restarts.trouble(attempt_ms)

    def status(self) -> dict[str, Any]:
        """Return the migrations, their obstacles, the refused shards, and the mode if disabled."""
        arrival, leader = self.moves.arrival, self._state.shard_leader
        found: dict[str, Any] = {}
        if arrival is not None or self.moves.wanted:
            coming = NO_SLOTS if arrival is None else arrival.slots
            found["arriving"] = str(coming | self.moves.wanted)
            found["changes"] = 0 if leader is None else leader.importer.rows
        if self.moves.unconfirmed:
            found["leaving"] = str(self.moves.unconfirmed)
        if self.moves.orphaned:
            found["swept"] = str(self.moves.orphaned)
        if self.is_idle and found:
            # Migrations make no progress while the shard is idle.
            found["trouble"] = f"shard {self.shard_id.hex()[:8]} serves nothing"
        elif found and (obstacle := self.obstacle()):
            found["trouble"] = obstacle
        if keyspaces := self.keyspaces_in_the_way:
            found["keyspaces"] = keyspaces
        if self.hides_cluster:
            found["mode"] = DISABLED
        if leader is not None and leader.vetting.strangers:
            found["strangers"] = [each.hex() for each in leader.vetting.strangers]
        return found
