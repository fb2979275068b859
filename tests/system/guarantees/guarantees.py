"""The guarantees of docs/guarantees.md, as conditions on the record of a call.

An unknown outcome satisfies each of them, whether or not the write has happened.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from tests.system.guarantees.cells import (
    AFTER,
    ALL,
    BEFORE,
    CHECKS,
    COPIES,
    EARLY,
    FOLLOWS,
    LOCAL,
    NEW,
    NONE,
    OLD,
    OPERATES,
    POSITION,
    READS,
    TENDS,
    WRITES,
    Cell,
    Outcome,
    Trait,
)

if TYPE_CHECKING:
    from tests.system.guarantees.situations import Situation

_DENIAL = re.compile(r"NOAUTH|NOPERM|WRONGPASS|unauthorized|forbidden|permission")


class Guarantee(NamedTuple):
    """One condition. It is about the interfaces that have a trait of `of`, and none of `but`."""

    number: int
    claim: str
    holds: Callable[[Cell], bool]
    of: Trait
    but: Trait = NONE

    def __str__(self) -> str:
        return f"P{self.number}, {self.claim}"

    def concerns(self, traits: Trait) -> bool:
        return bool(traits & self.of) and not traits & self.but


DURABLE = Guarantee(
    1, "an acknowledged write stays", lambda it: it.left == NEW or not it.is_done, WRITES
)
ATOMIC = Guarantee(2, "a write is whole or absent", lambda it: it.left in (OLD, NEW), WRITES)
ONE_STATE = Guarantee(
    6, "a read shows one state", lambda it: it.shown in (set(), {BEFORE}, {AFTER}), READS
)
SNAPSHOT = Guarantee(6, "a snapshot shows no later write", lambda it: AFTER not in it.shown, EARLY)
REFUSAL = Guarantee(
    7,
    "a refused write changes nothing",
    lambda it: it.left == OLD or it.outcome is not Outcome.REFUSED,
    WRITES,
)
COMMITTED = Guarantee(
    8,
    "no reply shows what is undone",
    lambda it: it.shared == AFTER or not it.reveals_change,
    READS | CHECKS,
    but=COPIES,
)
AT_POSITION = Guarantee(
    9, "a read is not older than its position", lambda it: BEFORE not in it.shown, POSITION
)
LINEARIZABLE = Guarantee(
    10,
    "a read shows each write that was acknowledged before",
    lambda it: BEFORE not in it.shown,
    READS,
    but=EARLY | LOCAL,
)
ISOLATED = Guarantee(11, "a write whose check is outdated fails", lambda it: it.left == OLD, CHECKS)
AT_LEVEL = Guarantee(
    12, "no write is acknowledged below its level", lambda it: not it.is_done, WRITES
)
COMPLETE_FEED = Guarantee(
    13, "a feed has each change once, or ends", lambda it: it.shown <= {it.shared}, FOLLOWS
)
NO_ACCESS = Guarantee(
    14,
    "a revoked user reads and changes nothing",
    lambda it: not (it.is_done or it.reveals_change or it.left == NEW),
    WRITES | READS | TENDS,
    but=EARLY,
)
NO_CONTROL = Guarantee(
    14, "a revoked user operates no server", lambda it: bool(_DENIAL.search(it.error)), OPERATES
)
TRUE_COPY = Guarantee(
    15,
    "a copy has no write that is undone",
    lambda it: it.shared == AFTER or not it.reveals_change,
    COPIES,
)
ENDS = Guarantee(17, "each call ends", lambda it: it.outcome is not Outcome.NO_END, ALL)
AT_REST = Guarantee(16, "a call adds nothing to this log", lambda it: not it.has_logged, ALL)

EVERYWHERE = (
    DURABLE,
    ATOMIC,
    ONE_STATE,
    SNAPSHOT,
    REFUSAL,
    COMMITTED,
    COMPLETE_FEED,
    TRUE_COPY,
    ENDS,
)
"""Those that hold in all situations. A situation names the others that its setup is given."""

OF_FILES_ALONE = {3, 5}
"""These guarantees are about opening and reading files, which no interface does in its own way."""


def served(of: Trait, but: Trait = NONE, number: int = 17) -> Guarantee:
    """The guarantee that a situation does not keep these calls from working."""
    return Guarantee(number, "the call is served", lambda it: it.is_done, of, but)


def refused(of: Trait, but: Trait = NONE, number: int = 7) -> Guarantee:
    """The guarantee that these calls get an error which leaves no doubt."""
    return Guarantee(
        number, "the call is refused", lambda it: it.outcome is Outcome.REFUSED, of, but
    )


def broken(situation: Situation, cells: list[Cell]) -> list[str]:
    """One line for each guarantee that a call has broken."""
    return [
        f"{guarantee}: {cell}"
        for guarantee in situation.guarantees
        for cell in cells
        if guarantee.concerns(cell.interface.traits) and not guarantee.holds(cell)
    ]
