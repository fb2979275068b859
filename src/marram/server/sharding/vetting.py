"""Vetting: whether a shard that starts, returns or was recovered still belongs to its cluster.

Gossip merges slot maps by their versions. That is correct only while no shard goes back in time, so
three rules are checked before a merge.

Rule replace-only-the-silent: a recovered shard's map is *tentative*, and the other shards answer it
with a vote instead of merging it. Each agrees once the shards that the map replaces have been
silent for a round of gossip and an election. The map stops being tentative when all have agreed. If
a voter hears from a replaced shard, the recovered shard ends for good: if it only waited, it would
take over at the live shard's next restart.

Shards that are recovered together would wait for each other, so a tentative shard merges a map to
which it has agreed. Its own map is then put to the vote again. All recovered shards may have new
addresses, so a voter passes on the addresses of the shards that it has agreed to.

Rule ask-before-serving: a new leader holds commands back until all other shards have answered its
gossip and sent their users and functions, or for ASK_NS. So a shard that was replaced while it was
down learns that first, unless it can reach no shard that knows. An ordinary failover is exempt: it
is too short for the others to find the shard silent, and the leader before has asked.

Rule recovered-writes-stay: a restored cluster may not know a shard that joined after its backups,
whose claims are newer. A shard that may have accepted writes merges no map in which such a
*stranger* would take its slots, and reports it. A shard that finds itself unknown to a recovered
one becomes tentative, so one such objection keeps it out of all shards. The operator decides.

Not here: the gossip itself (shard_leader.py); which slots an admitted shard has (catch_up.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import Final, NamedTuple

from marram.cluster.sharding.slot_map import SlotMap
from marram.server.raft.member import MemberState
from marram.server.replication.address import read_addresses
from marram.server.sharding.own_slots import OwnSlots

_logger = logging.getLogger("marram.server.node")

GOSSIP_NS: Final = 10**9
"""How often a leader sends its map to one of the other shards."""
ASK_NS: Final = 3 * 10**9

# The objections to a tentative map. An objection may also be the hex id of a shard that the map
# replaces, but that is alive.
_NOT_YET: Final = "wait"
_STRANGER: Final = "stranger"


class Remarks(NamedTuple):
    """Extra fields that gossip sends with a slot map.

    objection: in a reply, why the map of the request was not agreed to; "" if it was.
    candidates: (id in hex, frame address) of the tentative shards that the sender has agreed to.
    """

    is_tentative: bool = False
    objection: str = ""
    candidates: tuple[tuple[str, str], ...] = ()

    def added_to(self, text: bytes) -> bytes:
        """An encoded map, with these remarks."""
        if not any(self):
            return text
        remarks = {"tentative": self.is_tentative, "objection": self.objection}
        return json.dumps(json.loads(text) | remarks | {"candidates": self.candidates}).encode()


def remarks_in(text: bytes) -> Remarks:
    """The remarks in a text that slot_map.decode() has accepted. Raises ValueError."""
    found = json.loads(text)
    try:
        candidates = tuple((str(each), str(at)) for each, at in found.get("candidates", ()))
    except TypeError as error:
        raise ValueError(f"the candidates in a shard's gossip are malformed: {error}") from None
    return Remarks(bool(found.get("tentative")), str(found.get("objection", "")), candidates)


class Exemption:
    """Tracks until when a new leader is exempt from rule ask-before-serving, as in a failover."""

    def __init__(self, state: MemberState) -> None:
        self.until_ns: int = 0
        self._state = state
        self._followed = (0, b"")  # an epoch and its leader
        self._follows_since_ns = 0

    def follow(self, now_ns: int) -> None:
        """At a follower: renew the exemption if the leader has had time to ask the other shards."""
        state = self._state
        if (state.epoch, state.leader) != self._followed:
            self._followed, self._follows_since_ns = (state.epoch, state.leader), now_ns
        elif state.leader_heard_ns - self._follows_since_ns >= ASK_NS:
            self.renew(state.leader_heard_ns)

    def renew(self, led_ns: int) -> None:
        """Extend the exemption: at `led_ns`, the shard had a leader that had asked the others."""
        self.until_ns = led_ns + GOSSIP_NS + _election_ns(self._state)


def _election_ns(state: MemberState) -> int:
    """How long a failover takes at most, unless votes are split."""
    return 2 * state.election_timeout_ns


class Vetting:
    """Applies this module's rules for one leadership. Silence is timed from its start."""

    def __init__(
        self,
        state: MemberState,
        shard: OwnSlots,
        exemption: Exemption,
        has_definitions: Callable[[], bool],
    ) -> None:
        """has_definitions: whether this leader has taken all shards' users and functions."""
        self.refused_by: bytes = b""
        """The shard that has objected that this shard is a stranger to it; b"" if none has."""
        self._state = state
        self._shard = shard
        self._exemption = exemption
        self._has_definitions = has_definitions
        self._leads_since_ns = self._asks_since_ns = shard.now_ns()
        self._has_asked = self._leads_since_ns < exemption.until_ns
        self._heard_ns: dict[bytes, int] = {}  # when each shard's gossip last arrived
        self._doubted_ns: dict[bytes, int] = {}  # when each shard's tentative map first arrived
        # For each shard that has agreed to this shard's map, the replaced shard ids that it
        # accepted.
        self._agreed: dict[bytes, set[bytes]] = {}
        # The frame address of each tentative shard whose map this shard has agreed to.
        self._candidates: dict[bytes, str] = {}
        self._strangers: set[bytes] = set()

    def advance(self) -> None:
        """Release the held commands, and clear `is_tentative`, once the other shards allow it.

        Raises as OwnSlots.write() does.
        """
        shard = self._shard
        if not self._has_asked:
            if shard.slot_map.is_blank:
                # A new shard can only begin to ask once it has met its cluster.
                self._asks_since_ns = shard.now_ns()
            else:
                is_late = shard.now_ns() - self._asks_since_ns >= ASK_NS
                self._has_asked = is_late or not self.is_asking
            self._state.update_hold()
        if self._has_asked:
            self._exemption.renew(shard.now_ns())
        is_alone = shard.joins_others and not shard.slot_map.present
        if shard.moves.is_tentative and not (shard.moves.ended_by or is_alone or self.undecided):
            shard.write(moves=replace(shard.moves, is_tentative=False))

    # -- which shards are heard --------------------------------------------------------------------

    def heard(self, shard_id: bytes) -> None:
        """A shard's gossip has arrived."""
        self._heard_ns[shard_id] = self._shard.now_ns()

    def is_heard(self, shard_id: bytes) -> bool:
        """Whether a shard's gossip has arrived within the last round."""
        heard_ns = self._heard_ns.get(shard_id)
        return heard_ns is not None and self._shard.now_ns() - heard_ns < self._round_ns

    def _is_silent(self, shard_id: bytes) -> bool:
        """Whether a shard has been silent for a round of gossip plus the time of an election."""
        since_ns = self._heard_ns.get(shard_id, self._leads_since_ns)
        return self._shard.now_ns() - since_ns >= self._round_ns + _election_ns(self._state)

    @property
    def _round_ns(self) -> int:
        return (len(self._shard.slot_map.present) + 1) * GOSSIP_NS

    def has_answered(self, shard_id: bytes) -> bool:
        """Whether a shard's gossip has arrived since this node began to lead."""
        return shard_id in self._heard_ns

    @property
    def is_asking(self) -> bool:
        """Whether commands are held back, by rule ask-before-serving."""
        shard = self._shard
        if self._has_asked or shard.is_idle or shard.slot_map.is_blank:
            return False
        if present := shard.slot_map.present:
            return not (all(map(self.has_answered, present)) and self._has_definitions())
        # Even with no other shard in the map, the contact's shard may have replaced this shard.
        return shard.joins_others

    # -- the other shards' maps --------------------------------------------------------------------

    def vote(self, sender: bytes, ours: SlotMap, theirs: SlotMap) -> str:
        """Return the objection to the tentative map `theirs`, or "" to agree.

        ours: this shard's map, including its own entry.
        """
        replaced = sorted(ours.present.keys() & theirs.heirs.keys())
        # A replaced shard counts as alive only if it is heard GOSSIP_NS after the tentative map
        # first arrived. Earlier gossip may have been in flight when its sender died.
        alive_ns = self._doubted_ns.setdefault(sender, self._shard.now_ns()) + GOSSIP_NS
        for each in replaced:
            if each == self._shard.shard_id or self._heard_ns.get(each, 0) > alive_ns:
                return each.hex()
        if self.finds_strangers(sender, ours, theirs):
            return _STRANGER
        if not all(map(self._is_silent, replaced)):
            return _NOT_YET
        if sender in theirs.present:
            _, leader = theirs.groups[sender].members[0]
            self._candidates[sender] = read_addresses(leader).get("frame", "")
        return ""

    def remarks(self, objection: str) -> Remarks:
        """Return the Remarks that this shard sends with its map."""
        candidates = tuple(
            (each.hex(), address)
            for each, address in self._candidates.items()
            if address and self.is_heard(each) and each not in self._shard.slot_map.groups
        )
        return Remarks(self._shard.moves.is_tentative, objection, candidates)

    def finds_strangers(self, sender: bytes, ours: SlotMap, theirs: SlotMap) -> bool:
        """Whether a map must not be merged, by rule recovered-writes-stay. Notes the strangers."""
        shard, known = self._shard, ours.ids
        if shard.is_untouched or not ours.heirs:
            return False
        unknown = {each for each in theirs.ids - known if known.isdisjoint(theirs.ids_of(each))}
        if not unknown or not shard.own & (ours.newer_in(theirs) | theirs.slots_of(*unknown)):
            return False
        self._strangers |= (unknown & theirs.present.keys()) or {sender}
        return True

    @property
    def strangers(self) -> list[bytes]:
        """The strangers that this leader has refused, and that have not been removed."""
        return sorted(self._strangers - self._shard.slot_map.groups.keys())

    def keep_slots(self, theirs: SlotMap) -> None:
        """Reclaim our slots with a higher version, if `theirs` assigns them to a removed shard."""
        shard, known = self._shard, self._shard.slot_map
        if void := shard.own & known.newer_in(theirs) & theirs.slots_of(*known.removed):
            shard.write(known.taken(void, theirs).given(void, shard.shard_id))

    # -- this shard's map --------------------------------------------------------------------------

    def check_known(self, sender: bytes, theirs: SlotMap) -> None:
        """Become tentative if a recovered shard answers with a map that lacks this shard."""
        shard = self._shard
        is_unknown = shard.shard_id not in theirs.ids and bool(theirs.ids_of(sender) - {sender})
        if is_unknown and not (shard.slot_map.is_blank or shard.moves.is_tentative):
            shard.write(moves=replace(shard.moves, is_stale=True, is_tentative=True))

    def count(self, voter: bytes, sent: SlotMap, objection: str) -> None:
        """Count a shard's reply to the tentative map `sent`. Raises ValueError, or as write()."""
        self._agreed.pop(voter, None)
        if voter == self.refused_by:
            self.refused_by = b""
        if not objection:
            self._agreed[voter] = set(sent.heirs)
        elif objection == _STRANGER:
            self.refused_by = voter
        elif objection != _NOT_YET:
            self.yield_to(bytes.fromhex(objection))

    @property
    def undecided(self) -> list[bytes]:
        """The shards that have not agreed to all replacements in this one's tentative map."""
        known = self._shard.slot_map
        replaced = {*known.heirs, *self._state.roster.replaced}
        agreed = {voter for voter, ids in self._agreed.items() if replaced <= ids}
        return [each for each in known.present if each not in agreed]

    def yield_to(self, alive: bytes) -> None:
        """End this shard if it is tentative, because the shard that it would replace is alive."""
        moves = self._shard.moves
        if moves.is_tentative and not moves.ended_by:
            self._shard.write(moves=replace(moves, ended_by=alive))
            _logger.error(
                "this recovered shard refuses all requests: shard %s, which it was to replace, "
                "is still running",
                alive.hex()[:8],
            )
