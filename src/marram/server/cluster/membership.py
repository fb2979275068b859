"""A server's part in an elected group: votes, leading and following, members, and who may be read.

Owns the ballot, the connections to the other members, and the changes of role that the election
asks for; not the election's rules (replication/election.py), nor what following and leading do to
the store (role.py), nor whom a client is sent to (routing.py), nor how a leader changes the set of
members (reconfiguration.py).

G1  the election's effects are done in their order. Rest is done at once: the link is closed, writes
    are refused, and what is committed stands still before a vote for somebody else is even kept.
G2  a step that takes its time (raising the epoch, ending a link's last job) asks at its end whether
    the election still wants it. Only the newest wish counts.
G3  nobody hears a pulse before the reign has begun here: it is what members follow.
G4  what is known to be committed is what a leader said since the start. What the store itself calls
    committed is only on this disk.
G5  once a removed node knows that it was removed, it takes no part under that node id any more: it
    serves no data, and neither votes, leads, founds nor joins, whatever options it is started with.
    The file `member` says so durably. It knows from the group's row in its own log, or from any
    member that it reaches. Before that it cannot be elected: in each majority of the voters that it
    knows of, one has a newer log.

Threading: the thread that owns the node; votes are kept, and epochs raised, in Works.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from marram.cluster.replication.acks import AckRules
from marram.cluster.replication.election import (
    SOMEBODY,
    Ask,
    Effect,
    Election,
    ElectionOptions,
    Follow,
    Keep,
    Lead,
    Pulse,
    Rest,
    Role,
    Tell,
    Word,
)
from marram.cluster.replication.member_messages import (
    NO_GROUP,
    Introduction,
    Located,
    Parted,
    Published,
    Reception,
)
from marram.cluster.replication.members import MEMBERS_KEY, Members, Roster, decode
from marram.commands.context import GroupMember, ShardMembers, Standing
from marram.commands.keys import GROUP_HANDLERS
from marram.commands.spec import CommandError
from marram.errors import Error, InvalidArgument, StoreFull
from marram.foundation.coding.batch import DATABASES, OWN_KEYSPACE, Batch, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.cluster import overview
from marram.server.cluster.address import split_address
from marram.server.cluster.addresses import Whereabouts
from marram.server.cluster.broadcast import Broadcast
from marram.server.cluster.health import HealthReports
from marram.server.cluster.peers import Peer
from marram.server.cluster.reconfiguration import Reconfiguration
from marram.server.cluster.record import Ballot, copied_from, why_removed, write_ballot
from marram.server.cluster.routing import is_elsewhere, refusal
from marram.server.cluster.shard import Shard
from marram.server.node.deferred import Deferred
from marram.server.node.work import Work

if TYPE_CHECKING:
    from marram.server.cluster.role import Replication
    from marram.server.node.loop import Timer
    from marram.server.node.rows import Row
    from marram.server.node.session import Session

_logger = logging.getLogger("marram.server.node")

NEW: Final = "new"
"""As a group to join: found one."""
_MS_NS: Final = 1_000_000
_DIAL_NS: Final = 300 * _MS_NS  # between two tries to reach a member
_SEEK_NS: Final = 2_000 * _MS_NS  # how long commands wait for a leader
_SILENT_NS: Final = 3_000 * _MS_NS  # a member that says nothing for so long is not there
_ASK_AGAIN_NS: Final = 500 * _MS_NS  # after which who wants to join does so
_HAND_OVER_S: Final = 1.0
_STILL_LEADS: Final = ErrorReply("ERR nobody took over in time: this server still leads")
_REIGNS_MAX: Final = 20
_LOOK_S: Final = 0.002  # how often a leader that hands over looks whether a member has all


class Reign(NamedTuple):
    """Who led in an epoch, and when this member learned of it."""

    time_ms: int
    epoch: int
    leader: bytes


def _log_failure(outcome: Any) -> None:
    if isinstance(outcome, Exception):
        _logger.error("the record of this member could not be written: %s", outcome)


class Membership:
    """This server as a member. part: the node's replication."""

    def __init__(
        self, part: Replication, ballot: Ballot | None, contact: str, neighbour: str = ""
    ) -> None:
        """ballot: as it was kept; None: this server is no member yet. contact: NEW, "host:port".

        neighbour: "host:port" of a member of another group, with which a new one shares the keys.
        """
        self.part = part
        self.contact = contact
        node, env = part.node, part.node.env
        self.is_new: bool = ballot is None
        if ballot is None:
            ballot = Ballot(env.random_bytes(16))
        self.node_id: bytes = ballot.node_id
        self.roster: Roster = Roster(NO_GROUP, Members())
        self.trouble: str = ""
        """What an operator has to know; "" where all is well."""
        self.elections: int = 0
        self.reigns: deque[Reign] = deque(maxlen=_REIGNS_MAX)
        self.heard_ns: dict[bytes, int] = {}  # when each member was last heard of
        self._ballot = ballot
        self._store = part.node.store
        self._now = env.monotonic_ns
        settings = node.settings.replication
        epoch, vote = ballot.epoch, ballot.vote
        if self._store.epoch > epoch:
            epoch, vote = self._store.epoch, SOMEBODY
        options = ElectionOptions(
            settings.election_timeout_ms * _MS_NS, settings.read_lease_ms * _MS_NS
        )

        def draw() -> float:
            return int.from_bytes(env.random_bytes(4), "little") / (1 << 32)

        self.election: Election = Election(self.node_id, epoch, vote, options, draw, self._now())
        self.peers: list[Peer] = []
        """All connections to other members, of whichever group."""
        self._dialled_ns: dict[str, int] = {}
        self._row: bytes | None = None
        self.row_at: int = 0
        """The position of the row that this leader wrote."""
        self._row_tip = (0, 0)  # the newest batch when that row was first seen here
        self._known = 0  # G4
        self._wish: Lead | Follow | None = None
        self._busy = 0  # how many steps of changes of role are under way
        self._is_reigning = False
        self._is_settled = False  # clients are answered
        self._was_leading = False  # when they were last
        self._seeks_from_ns = self._now()  # nobody is known to lead since then
        self._is_leaving = False
        self._timer: Timer | None = None
        self._is_pulse_wanted = False
        self._votes = Work(env, node.loop, "marram-vote")
        self.shard: Shard = Shard(self, neighbour)
        self.whereabouts: Whereabouts = Whereabouts(self)
        self._broadcast = Broadcast(self)
        self._reconfiguration = Reconfiguration(self)
        self.health: HealthReports = HealthReports(self)

    # -- starting and stopping ---------------------------------------------------------------------

    def open(self) -> None:
        """Take this server's place in its group, or found one. Blocks: before anybody is served.

        Raises InvalidArgument, Error, OSError.
        """
        store, env = self._store, self._store.env
        if store.options.durability != "sync":
            raise InvalidArgument("a member of a group votes by what its disk has: it needs "
                                  "durability sync")  # fmt: skip
        self._look()
        if self.is_removed:
            self._stand_aside()
        is_member = not self.is_new and self.node_id in self.roster.members.everybody
        is_founder = self.contact == NEW and not is_member and not self.is_removed
        if is_founder:
            self._found()
        elif not is_member and not self.contact and not self.is_removed:
            raise InvalidArgument(
                f"{store.directory} is a copy of a member's, or was one: say --cluster new to "
                "begin a group with what it holds, or --cluster HOST:PORT to join one"
            )
        if self.is_new or is_founder:
            write_ballot(env, store.directory, self._ballot)
        for name, run in GROUP_HANDLERS.items():
            row = self.part.node.rows.find(name)
            assert row is not None
            row.run = run
        self.part.node.channels.tell_others = self._broadcast.publish
        self.part.node.shard_channels.tell_others = self._broadcast.publish_here
        self._rest()
        self._look()
        if not self.is_removed:
            self._step(self.election.tick(self._tip, self._now()))

    def _found(self) -> None:
        """Begin a group whose only member this is; what the store holds is the group's."""
        store, before = self._store, self.roster
        original = copied_from(store.env, store.directory)
        if original and before.members.everybody - {original}:
            # Options stay as they are: a founder whose directory was moved says NEW, too.
            raise InvalidArgument(
                f"{store.directory} is a copy of a member's, whose cluster has other nodes: start "
                "it with --cluster HOST:PORT of one of them to join it as a new node. To begin a "
                "cluster of its own with what it holds, delete the file `member` in it"
            )
        if self.shard.is_new and any(len(space) for space in store.engine.spaces[:DATABASES]):
            raise InvalidArgument(f"{store.directory} holds keys: a group that joins others begins "
                                  "empty, and takes its share from them")  # fmt: skip
        store.lead()
        ids = (*before.before, before.group_id) if before.group_id != NO_GROUP else ()
        group_id = self.part.node.env.random_bytes(16)
        members = Members(frozenset([self.node_id]))
        roster = Roster(group_id, members, {self.node_id: self.part.address}, ids)
        self.write(roster)
        self.shard.found()
        store.wait_durable(store.last)
        self._ballot = replace(self._ballot, has_joined=True)
        _logger.info("began group %s", group_id.hex())

    def close(self) -> None:
        """The server stops."""
        self._is_leaving = True
        if self._timer is not None:
            self._timer.cancel()
        for peer in list(self.peers):
            peer.close("the server stops")

    def resign(self, then: Callable[[], None]) -> None:
        """Hand over, if this server leads and somebody else can; then() when that is over.

        If it still leads then, nobody took over in time, and commands go on.
        """
        deadline_ns = self._now() + int(_HAND_OVER_S * 1e9)
        loop, asked = self.part.node.loop, False

        def look() -> None:
            nonlocal asked
            heirs = self._heirs()
            if not self.leads or not heirs or self._now() >= deadline_ns:
                if self.leads:
                    self.part.node.clients.await_leader(False)
                then()
                return
            if not asked and heirs[0][0] >= self._store.last:
                asked = True
                self._step(self.election.hand_over(heirs[0][1]))
            loop.call_later(_LOOK_S, look)

        if self.leads and self._heirs():
            self._seek()  # no write comes any more
        look()

    def _heirs(self) -> list[tuple[int, bytes]]:
        """(position on disk, node id) of the other voters that are connected.

        The best comes first: one that has room for writes, and of those the one that has most.
        """
        voting = self.roster.members.voting - {self.node_id}
        links = [link.feed for link in self.part.replica_connections if link.feed.node_id in voting]
        best = sorted((self.health.has_room(f.node_id), f.durable, f.node_id) for f in links)
        return [(durable, node_id) for _, durable, node_id in reversed(best)]

    # -- what it is --------------------------------------------------------------------------------

    @property
    def epoch(self) -> int:
        """The newest one known here."""
        return self.election.epoch

    @property
    def group_id(self) -> bytes:
        """16 bytes; NO_GROUP before it has joined one, though its store may be another one's."""
        return NO_GROUP if self.is_joining else self.roster.group_id

    @property
    def is_joining(self) -> bool:
        """Whether it asks to become a member."""
        is_member = self.node_id in self.roster.members.everybody
        return bool(self.contact) and not is_member and not self.is_removed

    @property
    def is_removed(self) -> bool:
        """Whether its group goes on without it (G5)."""
        return bool(self._ballot.removed_by)

    @property
    def leads(self) -> bool:
        """Whether this server takes the writes, and knows what of its history is committed."""
        return self._is_reigning and self.part.levels.rules.is_known

    @property
    def leader(self) -> bytes:
        """Who leads, by node id; b"" where that is not known."""
        return self.election.leader

    @property
    def is_seeking(self) -> bool:
        """Whether commands wait until somebody leads."""
        return bool(self.part.node.clients.is_leaderless)

    def is_connected(self, member: bytes, now_ns: int) -> bool:
        """Whether a member is there, as far as this one knows: a leader hears answers to pulses."""
        if member == self.node_id:
            return True
        is_met = any(peer.node_id == member for peer in self.peers)
        return is_met and (
            self.node_id != self.leader or now_ns - self.heard_ns.get(member, now_ns) < _SILENT_NS
        )

    def describe(self) -> str:
        """How many members this one has a connection to, for messages."""
        others = self.roster.members.everybody - {self.node_id}
        met = {peer.node_id for peer in self.peers} & others
        return f"{len(met) + 1} of {len(others) + 1} members are connected"

    def refusal(self, session: Session, row: Row, args: list[bytes]) -> str:
        """Why this member does not run a command, "" where it may; see routing.py."""
        return refusal(self, session, row, args)

    def is_elsewhere(self, row: Row, args: list[bytes]) -> bool:
        """Whether another group has a key of a script's command; see routing.py."""
        return is_elsewhere(self, row, args)

    def address_of(self, member: bytes) -> dict[str, str]:
        """Where a member is reached, by protocol."""
        return self.whereabouts.of(member)

    def rules(self, since: int) -> AckRules:
        """What commits the writes of a reign whose first batch is `since`."""
        return AckRules(since=since, me=self.node_id, voters=self.roster.members.sets)

    # -- as time goes on ---------------------------------------------------------------------------

    def tick(self, now_ns: int) -> None:
        """Every 100 ms, and when the election has something to do."""
        self.health.tick(now_ns)
        if self._is_leaving:
            return
        if self._store.failure is not None:
            self._withdraw(f"the store failed: {self._store.failure}")
            for peer in list(self.peers):  # whoever else can lead should, at once
                peer.close("the store failed")
            return
        self._look()
        self._dial(now_ns)
        self._step(self.election.tick(self._tip, now_ns))
        self.shard.tick(now_ns)
        if not self._ballot.has_joined and self._is_committed_member():
            self._record(has_joined=True)
        if self.leads:
            with suppress(StoreFull):  # health.py says so
                self._reconfiguration.go_on(now_ns)
        elif self.is_seeking and now_ns - self._seeks_from_ns > _SEEK_NS:
            self.part.node.clients.await_leader(False)  # they are told that nobody leads

    def acked(self) -> None:
        """A member's disk has more: the reign may be known to have begun."""
        if self._is_reigning and not self._is_settled and self.leads:
            self._settled()

    def ask(self) -> None:
        """Somebody waits to read: a pulse has to be answered that is sent from now on."""
        if self.election.role is not Role.LEADER:
            return
        if self.election.confirmed < self.election.pulses:
            self._is_pulse_wanted = True  # all who read meanwhile share the next one
        else:
            self._step(self.election.pulse(self._now()))

    def hears_epoch(self, epoch: int) -> None:
        """A link told of a higher epoch."""
        self._step(self.election.learn(epoch, self._now()))

    def _withdraw(self, trouble: str) -> None:
        """Take no part any more: this server neither votes, leads nor follows."""
        self._is_leaving = True
        self.trouble = trouble
        _logger.error("%s", trouble)
        if self.leader == self.node_id:  # else clients are sent to whoever leads
            self.election.retire()
        self._rest()

    # -- the election's effects --------------------------------------------------------------------

    def _step(self, todo: list[Effect]) -> None:
        for effect in todo:
            if isinstance(effect, Tell):
                if self._is_reigning or not isinstance(effect.word, Pulse):  # G3
                    self._tell(effect)
            elif isinstance(effect, Keep):
                self._keep(effect)
            elif isinstance(effect, Rest):
                self._rest()
            else:
                self._wish = effect
                self._settle()
        self._note_moment()
        self._arm()

    def _keep(self, keep: Keep) -> None:
        def kept(outcome: Any) -> None:
            if isinstance(outcome, Exception):
                _logger.error("a vote could not be kept: %s", outcome)
            elif not self._is_leaving:
                self._step(self.election.kept(keep, self._now()))

        self._record(kept, epoch=keep.epoch, vote=keep.vote)

    def _record(self, then: Callable[[Any], None] = _log_failure, **changes: Any) -> None:
        """Make what changed of the ballot durable, then(None, or the error)."""
        ballot = self._ballot = replace(self._ballot, **changes)
        store = self._store
        self._votes.do(lambda: write_ballot(store.env, store.directory, ballot), then)

    def _rest(self) -> None:
        """G1."""
        part = self.part
        self.shard.rest()
        self._known = self._known_committed()
        self._wish = None
        was_reigning, self._is_reigning = self._is_reigning, False
        self._is_settled = False
        self._note_moment()
        self._was_leading = self._was_leading or was_reigning
        self._seek()
        self._busy += 1

        def over() -> None:
            self._busy -= 1
            self._settle()

        part.rest(over)
        if was_reigning:
            _logger.warning("leads no longer, in epoch %d", self.epoch)

    def _seek(self) -> None:
        """Have commands wait until somebody leads, for a while; not if this server will not
        hear.
        """
        self._seeks_from_ns = self._now()
        self.part.node.clients.await_leader(not self._is_leaving)

    def _known_committed(self) -> int:
        """G4."""
        part = self.part
        if part.upstream_connection is not None:
            return part.upstream_connection.follower.committed
        return part.standing().committed if self.leads else self._known

    def _settle(self) -> None:
        """Go on with the newest wish, where nothing is under way (G2)."""
        wish = self._wish
        if self._busy or wish is None:
            return
        if isinstance(wish, Follow):
            self._wish = None
            self._follow(wish)
            return
        self._busy += 1

        def raised(outcome: Any) -> None:
            self._busy -= 1
            if self._wish is not wish:
                self._settle()
            elif isinstance(outcome, Exception):
                _logger.error("cannot lead in epoch %d: %s", wish.epoch, outcome)
                self._step(self.election.learn(self.epoch + 1, self._now()))
            else:
                self._wish = None
                self._lead(wish)

        self.part.prepare(wish.epoch, lambda: None, raised)

    def _note_reign(self, epoch: int, leader: bytes) -> None:
        if not self.reigns or self.reigns[-1][1:] != (epoch, leader):
            self.reigns.append(Reign(self.part.node.env.wall_ms(), epoch, leader))

    def _follow(self, wish: Follow) -> None:
        self._note_reign(wish.epoch, wish.leader)
        address = self.address_of(wish.leader).get("frame")
        for peer in self.peers:
            if peer.node_id == wish.leader and peer.address:
                address = peer.address  # by which it was reached
        if address is None:
            _logger.error("member %s leads, and nobody knows where it is", wish.leader.hex())
            return
        host, port = split_address(address)
        self.part.begin_following(host, port, self._known)
        self.part.node.clients.await_leader(False)
        if self._was_leading:
            # Clients that know nothing of clusters ask a sentinel who leads when this ends.
            self._was_leading = False
            self.part.shell.dismiss()

    def _lead(self, wish: Lead) -> None:
        self._is_reigning = True
        self.elections += 1
        self._note_reign(wish.epoch, self.node_id)
        try:
            self.part.lead()
        except Error as error:
            _logger.error("cannot lead in epoch %d: %s", wish.epoch, error)
            self._step(self.election.learn(self.epoch + 1, self._now()))
            return
        _logger.warning("leads in epoch %d, from position %d on", wish.epoch, self._store.last)
        self.row_at = self._store.last
        self._step(self.election.pulse(self._now()))
        if self.leads:
            self._settled()

    def _settled(self) -> None:
        """What this leader has is known to be committed: clients are answered."""
        self.shard.rest()
        self._is_settled = True
        self._was_leading = False
        self.part.node.clients.await_leader(False)
        self.part.node.roles_changed()

    def _note_moment(self) -> None:
        """Tell the doors what a read has to wait for."""
        election, gate = self.election, self.part.shell.gate
        is_alone = not self.part.levels.rules.is_bounded
        gate.moment = 0 if is_alone or not self._is_reigning else election.pulses + 1
        gate.leased_until_ns = election.leased_until_ns
        if gate.confirmed != election.confirmed:
            gate.confirmed = election.confirmed
            self.part.shell.committed()

    def _arm(self) -> None:
        """Have the election ticked when it has something to do, if that is soon."""
        due_ns = self.election.deadline_ns
        if due_ns is None or self._is_leaving:
            return
        left_ns = due_ns - self._now()
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.part.node.loop.call_later(
            max(left_ns / 1e9, 0.001), lambda: self.tick(self._now())
        )

    # -- the other members -------------------------------------------------------------------------

    def accept(self, host: str) -> Peer:
        """A connection that another server made, from that address."""
        peer = Peer(self, host=host)
        self.peers.append(peer)
        return peer

    def introduced(self, peer: Peer, message: Introduction) -> tuple[bool, str]:
        """Who connected; returns (the group went on without it, where the leader is)."""
        roster = self.roster
        is_parted = message.group_id in roster.replaced or message.node_id in roster.removed
        if message.is_joining and self.leads and not is_parted:
            with suppress(StoreFull):  # it asks again
                self._reconfiguration.admit(message)
        at = self.leader
        if self.is_removed:  # new nodes may still name this one, and the others know the leader
            at = min(roster.members.everybody - {self.node_id}, default=b"")
        return is_parted, self.address_of(at).get("frame", "")

    def received(self, peer: Peer, message: Reception) -> None:
        """This server connected to that member."""
        if message.is_parted:
            self.part_from(peer)
        elif self.is_joining and message.leader and message.leader != peer.address:
            self.meet(message.leader, self._now())

    def part_from(self, peer: Peer) -> None:
        """The group of that member goes on without this server."""
        if not self._is_leaving:
            self._be_removed(peer.group_id)

    def _be_removed(self, by: bytes) -> None:
        """This node knows it now: so it does after any restart (G5)."""
        self._record(removed_by=by)
        self._stand_aside()
        self.part.shell.dismiss()  # clients look for the others
        for peer in list(self.peers):
            peer.close("this node was removed")

    def _stand_aside(self) -> None:
        self._withdraw(why_removed(self._ballot.removed_by))

    def heard(self, peer: Peer, word: Word) -> None:
        """A word of a member's."""
        if self._is_leaving or self.is_foreign(peer):
            return
        now_ns = self._now()
        self.heard_ns[peer.node_id] = now_ns
        self._look()
        if isinstance(word, Ask) and self._has_removed(peer.node_id, word.tip):
            peer.tell(Parted())
            return
        self._step(self.election.receive(peer.node_id, word, self._tip, now_ns))
        if self._is_pulse_wanted and self.election.confirmed == self.election.pulses:
            self._is_pulse_wanted = False
            self._step(self.election.pulse(now_ns))

    def is_foreign(self, peer: Peer) -> bool:
        """Whether the other end is of another group; who has none yet may join this one."""
        return len({peer.group_id, self.group_id} - {NO_GROUP}) > 1

    def left(self, peer: Peer, why: str) -> None:
        """A connection is over."""
        if peer in self.peers:
            self.peers.remove(peer)
        _logger.debug("member %s: %s", peer.address or peer.node_id.hex(), why)
        self.shard.neighbours.left(peer)
        self.shard.errands.left(peer)
        if self._is_leaving or not peer.node_id:
            return
        if all(other.node_id != peer.node_id for other in self.peers):
            self.health.left(peer.node_id)
            self._step(self.election.lost(peer.node_id, self._now()))

    def heard_of(self, peer: Peer, word: Located) -> None:
        """A member says where another one is."""
        if not self.is_foreign(peer):
            self.whereabouts.hear(word)

    def heard_message(self, message: Published) -> None:
        """Somebody published it at another member."""
        if message.is_for_all:
            self._broadcast.pass_on(message)
        node = self.part.node
        channels = node.shard_channels if message.is_sharded else node.channels
        channels.deliver(message.channel, message.message, 0)

    def reached(self) -> Collection[Peer]:
        """A connection to each other member there is one to."""
        return {
            peer.node_id: peer for peer in self.peers
            if peer.is_open and peer.node_id in self.roster.members.everybody
        }.values()  # fmt: skip

    def _tell(self, effect: Tell) -> None:
        for peer in self.peers:
            if peer.node_id == effect.member and peer.is_open:
                peer.tell(effect.word)
                return

    def _dial(self, now_ns: int) -> None:
        """Connect to every member there is no connection to."""
        connected = {peer.node_id for peer in self.peers if peer.address}
        for member in self.roster.members.everybody - connected - {self.node_id}:
            for address in self.whereabouts.to_try(member):
                self.meet(address, now_ns)
        if self.contact in ("", NEW) or self.leader:
            return
        for peer in [each for each in self.peers if each.node_id and each.address]:
            if self.is_joining and now_ns - self._dialled_ns[peer.address] > _ASK_AGAIN_NS:
                peer.close("it was not taken in, and asks again")
        self.meet(self.contact, now_ns)  # a member, too: all others may have moved

    def meet(self, address: str, now_ns: int) -> None:
        """Connect to a member's frame port, unless that is done or was tried a moment ago."""
        is_known = any(peer.address == address for peer in self.peers)
        if is_known or now_ns - self._dialled_ns.get(address, -_DIAL_NS) < _DIAL_NS:
            return
        self._dialled_ns[address] = now_ns
        peer = Peer(self, address)
        self.peers.append(peer)
        self.part.shell.meet(*split_address(address), peer)

    # -- members -----------------------------------------------------------------------------------

    @property
    def _tip(self) -> tuple[int, int]:
        positions = self._store.positions
        return (positions.newest_epoch, positions.last) if positions.last else (0, 0)

    def _look(self) -> None:
        """Read the group's row: the newest one counts (members.py, J2)."""
        held = self._store.engine.spaces[OWN_KEYSPACE].get(MEMBERS_KEY)
        value = None if held is None else entry_of(held).value
        if value == self._row:
            self.shard.look()
            return
        self._row, self._row_tip = value, self._tip
        self.roster = Roster(NO_GROUP, Members()) if value is None else decode(value)
        self.election.set_members(self.roster.members)
        is_member = self.node_id in self.roster.members.everybody
        if value is not None and not is_member and self._ballot.has_joined and not self._is_leaving:
            self._be_removed(self.roster.group_id)
        self.shard.look()
        if self._is_reigning:
            self.part.levels.change_voters(self.roster.members.sets)
        self._note_moment()

    def _has_removed(self, member: bytes, tip: tuple[int, int]) -> bool:
        """Whether it is committed that a member is none, whose newest batch is `tip`."""
        everybody, (_, row_at) = self.roster.members.everybody, self._row_tip
        is_known = self.node_id in everybody and self._known_committed() >= row_at
        return is_known and member not in everybody and tip <= self._row_tip

    def _is_committed_member(self) -> bool:
        """Whether it is committed that this is a member; before, it may be taken back."""
        is_member = self.node_id in self.roster.members.everybody
        return is_member and self._known_committed() >= self._row_tip[1]

    def write(self, roster: Roster) -> None:
        """Make that the group's row, as this leader's next batch. Raises StoreFull, StoreFailed."""
        row = put(OWN_KEYSPACE, MEMBERS_KEY, roster.encode())
        self.row_at = self._store.write(Batch(None, [row]))
        self._look()
        self.part.shell.appended()

    def leave_to_others(self) -> None:
        """Hand over to a member that has all, if there is one."""
        heirs = self._heirs()
        if heirs and heirs[0][0] >= self._store.last:
            self._step(self.election.hand_over(heirs[0][1]))

    # -- for commands ------------------------------------------------------------------------------

    def members(self) -> list[GroupMember]:
        """All of them, the leader first."""
        return overview.members_of(self)

    def status(self) -> dict[str, Any]:
        """Plain values, with what is wrong and what to do about it."""
        return overview.status(self)

    def shards(self) -> list[ShardMembers]:
        """All groups that share the keys, this one first."""
        return overview.shards(self)

    def share(self) -> bytes:
        """The slots of this group; b"" if another member leads."""
        return str(self.shard.own).encode() if self.leads else b""

    def standing(self) -> Standing | None:
        """How far this group's changes are, and whence its slots came."""
        return overview.standing(self) if self.leads else None

    def remove(self, node: str) -> None:
        """Have a member leave, or a whole group. node: the start of its id. Raises CommandError."""
        self._check_leads()
        if self.shard.forget(node):
            return
        self._reconfiguration.remove(node)
        self.part.node.depend_on(self.row_at)

    def hand_over(self) -> Any:
        """Have another member lead. Raises CommandError."""
        self._check_leads()
        if not self._heirs():
            raise CommandError("ERR no other voter is connected")
        deferred, node = Deferred(), self.part.node
        self.resign(lambda: node.settle(deferred, _STILL_LEADS if self.leads else OK))
        return deferred

    def _check_leads(self) -> None:
        if not self.leads:
            at = self.address_of(self.leader).get("resp", "an address that is not known")
            raise CommandError(f"ERR the leader does that: it is at {at}")
