"""The slot map: which shard has which slots, and where each shard is reached.

There is no central copy. Every shard keeps its own map, and the leaders gossip: they send each
other their maps, and merge what they receive.

Rule only-owner-gives-slot: only the shard that has a slot can give it away, and that raises the
slot's version by one. So the versions of a slot form a chain, and of two conflicting claims the one
with the higher version is newer.

* Gossip never gives a shard a slot: it ignores what others claim of it, until it has imported the
  keys and written the claim itself.
* A recovered shard has the slots that its former ids had (rule recovery-changes-id).

Not here: when gossip is sent, and to which shard (server/shard/shard.py).
Threading: frozen values, pure functions.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any, Final, NamedTuple

from marram.foundation.coding.slots import SLOTS, Slots


class Claim(NamedTuple):
    """The shard that has a slot. version: how often the slot has changed its owner."""

    version: int
    group: bytes


UNCLAIMED: Final = Claim(0, b"")


class ShardInfo(NamedTuple):
    """A shard, as its leader last described it.

    stamp: (epoch, number of changes); the higher one is newer. members: (node id in hex, addresses)
    of each, the leader first; empty if the shard was removed. before: its former ids.
    """

    stamp: tuple[int, int]
    members: tuple[tuple[str, str], ...]
    before: tuple[bytes, ...] = ()


REMOVED_SHARD: Final = ShardInfo((1 << 62, 0), ())
"""Marks a removed shard. Its stamp is newer than any that the shard itself could send."""


@dataclass(frozen=True, slots=True)
class SlotMap:
    """The owner of every slot, in runs of slots with the same claim.

    starts: the first slot of each run. claims: the claim of each run; adjacent claims differ.
    groups: all known shards, by id.
    """

    starts: tuple[int, ...] = (0,)
    claims: tuple[Claim, ...] = (UNCLAIMED,)
    groups: Mapping[bytes, ShardInfo] = field(default_factory=dict)

    @property
    def present(self) -> dict[bytes, ShardInfo]:
        """The shards that have not been removed."""
        return {shard_id: about for shard_id, about in sorted(self.groups.items()) if about.members}

    def claim(self, slot: int) -> Claim:
        """The owner of a slot."""
        return self.claims[bisect_right(self.starts, slot) - 1]

    def slots_of(self, *groups: bytes) -> Slots:
        """The slots that any of these shards has."""
        runs = zip(pairwise((*self.starts, SLOTS)), self.claims, strict=True)
        return Slots.of(*(range(*run) for run, claim in runs if claim.group in groups))

    def given(self, slots: Slots, to: bytes) -> SlotMap:
        """A copy in which these slots belong to shard `to`, each with its next version."""
        return self._but(slots, self.starts, lambda at: Claim(self.claim(at).version + 1, to))

    def taken(self, slots: Slots, other: SlotMap) -> SlotMap:
        """A copy that has the other map's claims for these slots."""
        return self._but(slots, (*self.starts, *other.starts), other.claim)

    def known_to(self, other: SlotMap) -> Slots:
        """The slots for which the other map has the same version as this one, or a newer one."""
        beside = self._beside(other)
        return Slots.of(*(run for run, mine, theirs in beside if theirs.version >= mine.version))

    def merged(self, other: SlotMap, own: bytes) -> SlotMap:
        """Merge another shard's gossip into the map of shard `own`; self if nothing is new."""
        groups = dict(self.groups)
        for shard_id, info in other.groups.items():
            if shard_id != own and (shard_id not in groups or info.stamp > groups[shard_id].stamp):
                groups[shard_id] = info
        # By former id, the shard that continues it.
        successor = {old: shard_id for shard_id, info in groups.items() for old in info.before}
        for old in successor:
            groups.pop(old, None)
        merged = replace(self, groups=groups)
        if successor or (other.starts, other.claims) != (self.starts, self.claims):
            runs = []
            for run, mine, theirs in self._beside(other):
                newest = theirs if theirs.version > mine.version and theirs.group != own else mine
                if newest.group in successor:
                    newest = Claim(newest.version, successor[newest.group])
                runs.append((run.start, newest))
            merged = _joined(runs, groups)
        return self if merged == self else merged

    def _beside(self, other: SlotMap) -> Iterator[tuple[range, Claim, Claim]]:
        """Yield (run, this map's claim, the other's), in runs within which neither changes."""
        own = dict(zip(self.starts, self.claims, strict=True))
        others = dict(zip(other.starts, other.claims, strict=True))
        mine = theirs = UNCLAIMED
        for start, stop in pairwise((*sorted({*own, *others}), SLOTS)):
            mine, theirs = own.get(start, mine), others.get(start, theirs)
            yield range(start, stop), mine, theirs

    def _but(self, slots: Slots, starts: Iterable[int], claim: Callable[[int], Claim]) -> SlotMap:
        """A copy in which `slots` have the claims of claim(). These change only at `starts`."""
        edges = {edge for first, last in slots.runs for edge in (first, last + 1)}
        cuts = sorted({*starts, *edges} - {SLOTS})
        return _joined(
            [(at, claim(at) if at in slots else self.claim(at)) for at in cuts], self.groups
        )

    def encode(self) -> bytes:
        """As JSON. A run of slots is [first, last, version, index into "groups"]."""
        ids = sorted({claim.group for claim in self.claims} | self.groups.keys())
        number = {shard_id: at for at, shard_id in enumerate(ids)}
        slots = [
            [start, stop - 1, claim.version, number[claim.group]]
            for (start, stop), claim in zip(
                pairwise((*self.starts, SLOTS)), self.claims, strict=True
            )
        ]
        groups = [
            [shard_id.hex(), *_plain(self.groups[shard_id])]
            if shard_id in self.groups
            else [shard_id.hex()]
            for shard_id in ids
        ]
        return json.dumps({"slots": slots, "groups": groups}).encode()


def decode(text: bytes) -> SlotMap:
    """The inverse of SlotMap.encode(). Raises ValueError if the text is malformed."""
    try:
        found: dict[str, Any] = json.loads(text)
        ids = [bytes.fromhex(entry[0]) for entry in found["groups"]]
        runs: list[tuple[int, Claim]] = []
        count = 0
        for first, last, version, number in found["slots"]:
            if first != count or last < first:
                raise ValueError("the runs of slots do not follow each other")
            runs.append((int(first), Claim(int(version), ids[number])))
            count = int(last) + 1
        if count != SLOTS:
            raise ValueError(f"{count} slots")
        groups = {
            id_: ShardInfo(
                (int(stamp[0]), int(stamp[1])),
                tuple((str(node), str(at)) for node, at in members),
                tuple(map(bytes.fromhex, before)),
            )
            for id_, (_, *about) in zip(ids, found["groups"], strict=True)
            if about
            for stamp, members, before in [about]
        }
        return _joined(runs, groups)
    except (KeyError, TypeError, IndexError, AttributeError) as error:
        raise ValueError(f"this is not a slot map: {error}") from None


def _joined(runs: Sequence[tuple[int, Claim]], groups: Mapping[bytes, ShardInfo]) -> SlotMap:
    """Make a map of (first slot, claim) pairs. Adjacent runs with the same claim become one."""
    before = (None, *(claim for _, claim in runs))
    kept = [run for run, last in zip(runs, before, strict=False) if run[1] != last]
    return SlotMap(tuple(start for start, _ in kept), tuple(claim for _, claim in kept), groups)


def _plain(info: ShardInfo) -> list[object]:
    return [info.stamp, info.members, [old.hex() for old in info.before]]
