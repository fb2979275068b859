"""Seeded values with their types, for the contracts of values and of cache keys."""

import enum
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

from tests.depth import SEED, deep


class Color(enum.Enum):
    RED = "red"
    ONE = "1"


PLAIN = {
    bool: [False, True],
    int: [0, 1, -7, 2**53 + 1],
    float: [0.0, 1.0, 0.1, float("inf")],
    str: ["", "1", "red", "2026-01-02", "é\n"],
    bytes: [b"", b"1", b"\xff"],
    type(None): [None],
    date: [date(2026, 1, 2), date.min],
    datetime: [datetime(2026, 1, 2, tzinfo=it) for it in (None, UTC, ZoneInfo("Europe/Berlin"))],
    timedelta: [timedelta(0), timedelta(-1, 2, 3)],
    Decimal: [Decimal(1), Decimal("0.1")],
    UUID: [UUID(int=1)],
}
LEAVES = {**PLAIN, Color: [*Color]}


def draws(usual):
    """Yield a generator for each seed. A failing test shows the last one in its output."""
    for seed in range(SEED * 10**6, SEED * 10**6 + deep(usual)):
        print("seed", seed)
        yield random.Random(seed)


def typed_value(draw, leaves=LEAVES, depth=2):
    """Return a type, and a value of it."""
    kind = draw.choice([*leaves])
    leaf = draw.choice(leaves[kind])
    if not depth:
        return kind, leaf
    inner, value = typed_value(draw, leaves, depth - 1)
    return draw.choice(
        [
            (inner, value),
            (kind | inner, value),
            (inner | kind, value),
            (list[inner], [value] * draw.randrange(3)),
            (tuple[kind, inner], (leaf, value)),
            (dict[kind, inner], {leaf: value}),
            (set[kind], {leaf}),
        ]
    )
