"""The atlas: which group has which slots, and how each group is reached, as far as one group knows.

Owns how hearsay is taken over, and the text; not who tells whom.

A1  who has a slot gives it away, and nobody else can; that raises the slot's version by one. So the
    versions of a slot are a chain, and of two claims the one with the higher version is newer.
A2  that a group has a slot, only the group itself says first: what others say of it is ignored.
A3  a group that was repaired (members.py J3) has what its former ids had.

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
    """Who has a slot. version: how often it changed hands."""

    version: int
    group: bytes


NOBODYS: Final = Claim(0, b"")


class Neighbour(NamedTuple):
    """Another group, as its leader told.

    stamp: (epoch, changes within it); the higher one is newer. members: (node id in hex, addresses)
    of each, the leader first; nobody: the group is gone. before: ids that it had.
    """

    stamp: tuple[int, int]
    members: tuple[tuple[str, str], ...]
    before: tuple[bytes, ...] = ()


GONE: Final = Neighbour((1 << 62, 0), ())
"""A group that was removed: newer than anything that it says itself."""


@dataclass(frozen=True, slots=True)
class Atlas:
    """starts: the first slot of each run of slots that one claim is for; claims: these claims.
    Neighbouring ones differ. groups: all that are known, by id.
    """

    starts: tuple[int, ...] = (0,)
    claims: tuple[Claim, ...] = (NOBODYS,)
    groups: Mapping[bytes, Neighbour] = field(default_factory=dict)

    @property
    def present(self) -> dict[bytes, Neighbour]:
        """The groups that are not gone."""
        return {group: about for group, about in sorted(self.groups.items()) if about.members}

    def claim(self, slot: int) -> Claim:
        """Who has a slot."""
        return self.claims[bisect_right(self.starts, slot) - 1]

    def slots_of(self, *groups: bytes) -> Slots:
        """What some groups have."""
        runs = zip(pairwise((*self.starts, SLOTS)), self.claims, strict=True)
        return Slots.of(*(range(*run) for run, claim in runs if claim.group in groups))

    def given(self, slots: Slots, to: bytes) -> Atlas:
        """The same with slots in other hands (A1)."""
        return self._but(slots, self.starts, lambda at: Claim(self.claim(at).version + 1, to))

    def taken(self, slots: Slots, told: Atlas) -> Atlas:
        """The same, but for some slots with what another atlas has of them."""
        return self._but(slots, (*self.starts, *told.starts), told.claim)

    def known_to(self, other: Atlas) -> Slots:
        """The slots of which the other atlas has what this one has, or something newer (A1)."""
        beside = self._beside(other)
        return Slots.of(*(run for run, mine, theirs in beside if theirs.version >= mine.version))

    def merged(self, told: Atlas, own: bytes) -> Atlas:
        """With what another group told to `own`; the same object where that is nothing new."""
        groups = dict(self.groups)
        for group, neighbour in told.groups.items():
            if group != own and (group not in groups or neighbour.stamp > groups[group].stamp):
                groups[group] = neighbour
        successor = {
            old: group for group, neighbour in groups.items() for old in neighbour.before
        }  # A3
        for old in successor:
            groups.pop(old, None)
        merged = replace(self, groups=groups)
        if successor or (told.starts, told.claims) != (self.starts, self.claims):
            runs = []
            for run, mine, theirs in self._beside(told):
                newest = theirs if theirs.version > mine.version and theirs.group != own else mine
                if newest.group in successor:
                    newest = Claim(newest.version, successor[newest.group])
                runs.append((run.start, newest))
            merged = _joined(runs, groups)
        return self if merged == self else merged

    def _beside(self, other: Atlas) -> Iterator[tuple[range, Claim, Claim]]:
        """What this one and another one say, in runs that are one for both."""
        own = dict(zip(self.starts, self.claims, strict=True))
        others = dict(zip(other.starts, other.claims, strict=True))
        mine = theirs = NOBODYS
        for start, stop in pairwise((*sorted({*own, *others}), SLOTS)):
            mine, theirs = own.get(start, mine), others.get(start, theirs)
            yield range(start, stop), mine, theirs

    def _but(self, slots: Slots, starts: Iterable[int], claim: Callable[[int], Claim]) -> Atlas:
        """The same, but for some slots with other claims; these change at `starts` alone."""
        edges = {edge for first, last in slots.runs for edge in (first, last + 1)}
        cuts = sorted({*starts, *edges} - {SLOTS})
        return _joined(
            [(at, claim(at) if at in slots else self.claim(at)) for at in cuts], self.groups
        )

    def encode(self) -> bytes:
        """As JSON: runs of slots as [first, last, version, which of `groups`]."""
        ids = sorted({claim.group for claim in self.claims} | self.groups.keys())
        number = {group: at for at, group in enumerate(ids)}
        slots = [
            [start, stop - 1, claim.version, number[claim.group]]
            for (start, stop), claim in zip(
                pairwise((*self.starts, SLOTS)), self.claims, strict=True
            )
        ]
        groups = [
            [group.hex(), *_plain(self.groups[group])] if group in self.groups else [group.hex()]
            for group in ids
        ]
        return json.dumps({"slots": slots, "groups": groups}).encode()


def decode(text: bytes) -> Atlas:
    """The other way. Raises ValueError: it is no atlas."""
    try:
        found: dict[str, Any] = json.loads(text)
        ids = [bytes.fromhex(group[0]) for group in found["groups"]]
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
            id_: Neighbour(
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
        raise ValueError(f"this is no atlas: {error}") from None


def _joined(runs: Sequence[tuple[int, Claim]], groups: Mapping[bytes, Neighbour]) -> Atlas:
    """An atlas of runs, by their first slots; neighbours that say the same become one."""
    before = (None, *(claim for _, claim in runs))
    kept = [run for run, last in zip(runs, before, strict=False) if run[1] != last]
    return Atlas(tuple(start for start, _ in kept), tuple(claim for _, claim in kept), groups)


def _plain(neighbour: Neighbour) -> list[Any]:
    return [neighbour.stamp, neighbour.members, [old.hex() for old in neighbour.before]]
