"""Moves: what of a group's slots is on its way, and whence those that it has came, each in one row
of its own log.

Owns the values and their text; who moves keys is marram.server.cluster.

    wanted -> arrival -> (the group has them)         at the group that takes
                         leaving -> stray -> gone     at the group that gives

Threading: frozen values, pure functions.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from marram.foundation.coding.slots import NO_SLOTS, Slots, union


class Arrival(NamedTuple):
    """Slots whose keys are being copied here.

    source: the group that has them. number: which try this is: what was copied for an earlier one
    counts for nothing. since_ms: the store's time when it began.
    """

    slots: Slots
    source: bytes
    number: int
    since_ms: int


@dataclass(frozen=True, slots=True)
class Moves:
    """wanted: slots that are to be taken, and nobody was asked yet. leaving: slots that were given
    away, by the group that has not said yet that it has them. stray: slots served elsewhere whose
    keys are still here. promised: slots that came to be wanted again after the group which had them
    was asked for them, so that it may have given them.
    """

    wanted: Slots = NO_SLOTS
    arrival: Arrival | None = None
    leaving: Mapping[bytes, Slots] = field(default_factory=dict)
    stray: Slots = NO_SLOTS
    promised: Slots = NO_SLOTS

    @property
    def unsettled(self) -> Slots:
        """Slots that were given away and may not be served there yet."""
        return union(self.leaving.values())

    def encode(self) -> bytes:
        """As JSON."""
        arrival = None
        if self.arrival is not None:
            slots, source, number, since_ms = self.arrival
            arrival = [str(slots), source.hex(), number, since_ms]
        leaving = {group.hex(): str(slots) for group, slots in self.leaving.items()}
        found = {
            "wanted": str(self.wanted), "arrival": arrival, "leaving": leaving,
            "stray": str(self.stray), "promised": str(self.promised),
        }  # fmt: skip
        return json.dumps(found).encode()


@dataclass(frozen=True, slots=True)
class Sources:
    """What a reader of a group's changes has to know to begin with the first of them, or to go on
    from another group's.

    origin: the position behind which its first slots came; "" while none has. newest: by the group
    that gave slots, up to where its changes were taken over.
    """

    origin: str = ""
    newest: Mapping[bytes, str] = field(default_factory=dict)

    def encode(self) -> bytes:
        """As JSON."""
        newest = {group.hex(): position for group, position in self.newest.items()}
        return json.dumps({"origin": self.origin, "newest": newest}).encode()


def read_sources(text: bytes) -> Sources:
    """The other way. Raises ValueError: these are none."""
    try:
        found: dict[str, Any] = json.loads(text)
        newest = {bytes.fromhex(group): str(at) for group, at in found["newest"].items()}
        return Sources(str(found["origin"]), newest)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"these are no sources: {error}") from None


def decode(text: bytes) -> Moves:
    """The other way. Raises ValueError: these are no moves."""
    try:
        found: dict[str, Any] = json.loads(text)
        arrival = None
        if found["arrival"] is not None:
            slots, source, number, since_ms = found["arrival"]
            arrival = Arrival(Slots.read(slots), bytes.fromhex(source), int(number), int(since_ms))
        leaving = {bytes.fromhex(g): Slots.read(slots) for g, slots in found["leaving"].items()}
        wanted, stray, promised = (
            Slots.read(found[name]) for name in ("wanted", "stray", "promised")
        )
        return Moves(wanted, arrival, leaving, stray, promised)
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"these are no moves: {error}") from None
