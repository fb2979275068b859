"""What keyspaces in memory have in common: the older versions of what changed.

Owns what each changed key held before, while a snapshot is live; not the newest values nor their
order: those are the memory engine's (space.py) or a memtable's (lsm/recent.py), which derive from
this.

S3  history[key] is a chain (sequence, held_before, older) from new to old: `held_before` is what
    the key held until `sequence`. A reader at position P takes the last link with sequence > P. The
    keys that are new since the last pin share one link, (pin + 1, None, None): no reader tells that
    from the true number, and while a checkpoint reads, a bulk load makes many of them. No sequence
    is above `kept_at`: who reads at that position or later wants what is held now.
S4  a change enters `history` before the map, and a reader looks in the map before `history`: so a
    reader without the lock finds either the old value or the link that leads to it.

Threading: changes under the store's lock; `get_at` needs none (S4).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from marram.foundation.coding.entry import Stored

Link = tuple[int, Stored | None, "Link | None"]


class Keyspace:
    """The base of both. ghosts: deleted keys that keep their place, as a snapshot may see them."""

    __slots__ = ("_birth", "_birth_at", "ghosts", "history", "kept_at")

    def __init__(self) -> None:
        self.history: dict[bytes, Link] = {}
        self.ghosts: set[bytes] = set()
        self.kept_at = 0
        self._birth_at = 0
        self._birth: Link = (0, None, None)  # of the keys that are new since _birth_at - 1

    # -- what the map knows: here it is empty ----------------------------------------------------

    def get(self, key: bytes) -> Stored | None:
        """The newest value, expired or not."""
        return None

    def _vanish(self, ghost: bytes) -> None:
        """No snapshot sees a deleted key any more: its place goes, too."""

    # -- older versions --------------------------------------------------------------------------

    def get_at(self, key: bytes, position: int) -> Stored | None:
        """The value as of `position`, which a live snapshot pins."""
        held = self.get(key)
        link = self.history.get(key)
        return held if link is None else held_at(link, held, position)

    def changed_since(self, key: bytes, position: int) -> bool:
        """Whether the key was written after `position`, which a live snapshot pins."""
        link = self.history.get(key)
        return link is not None and link[0] > position

    def changed_keys(self, start: bytes, stop: bytes | None, position: int) -> Iterator[bytes]:
        """The keys of [start, stop) that were written after `position` (pinned), in no order."""
        if position < self.kept_at:
            for key, link in self.history.items():
                if link[0] > position and key >= start and (stop is None or key < stop):
                    yield key

    def forget_history(self) -> dict[bytes, Link]:
        """Drop all older versions: no snapshot is live. Returns them, for freeing at leisure."""
        for key in self.ghosts:
            self._vanish(key)
        self.ghosts = set()
        retired, self.history = self.history, {}
        return retired

    def trim_history(self, oldest: int) -> None:
        """Drop the links that no snapshot at `oldest` or later can reach."""
        kept: dict[bytes, Link] = {}
        for key, link in self.history.items():
            short = _cut(link, oldest)
            if short is not None:
                kept[key] = short
            elif key in self.ghosts:
                self.ghosts.discard(key)
                self._vanish(key)
        self.history = kept

    def _remember(self, key: bytes, sequence: int, pinned: int) -> None:
        """Keep what a key holds if a snapshot may want it; it is about to change.

        sequence: of the batch; pinned: the newest live snapshot's position, >= 0.
        """
        self.kept_at = sequence
        link = self.history.get(key)
        if link is not None and link[0] > pinned:
            return  # no snapshot lies between the last change and this one
        before = self.get(key)
        if link is None and before is None:
            if self._birth_at != pinned + 1:
                self._birth_at = pinned + 1
                self._birth = (pinned + 1, None, None)
            self.history[key] = self._birth
        else:
            self.history[key] = (sequence, before, link)

    def _check_history(self) -> None:
        """Verify S3."""
        assert all(link[0] <= self.kept_at for link in self.history.values()), "S3"


def held_at(link: Link | None, held: Any, position: int) -> Any:
    """What a key held at a position that is pinned. link: its newest; held: what it holds now."""
    while link is not None and link[0] > position:
        held = link[1]
        link = link[2]
    return held


def _cut(link: Link, oldest: int) -> Link | None:
    """The chain without links at or before `oldest`."""
    if link[0] <= oldest:
        return None
    if link[2] is None:
        return link
    return (link[0], link[1], _cut(link[2], oldest))
