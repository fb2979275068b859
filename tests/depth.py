"""How deep the tests look: as deep as CI has time for, or as the environment says.

    TEST_DEPTH=10 TEST_SEED=7 pytest tests/system/crash

takes ten times as many points, histories, inputs or rounds, and others than seed 1 does.
TEST_WAYS=all runs a test on each engine, or in each of its other ways, at any depth.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, TypeVar
from zlib import crc32

T = TypeVar("T")

DEPTH: Final = float(os.environ.get("TEST_DEPTH", "0.2"))
SEED: Final = int(os.environ.get("TEST_SEED", "1"))
_HAS_ALL_WAYS: Final = DEPTH >= 1 or os.environ.get("TEST_WAYS") == "all"


def some(places: range) -> range:
    """All of them from depth 3 on; else some, others by each seed."""
    apart = max(1, round(3 / DEPTH))
    return places[SEED % apart :: apart]


def drawn(ways: Sequence[T], name: str) -> list[T]:
    """All ways to run what has this name, or below depth 1 only one, another by each seed."""
    return list(ways) if _HAS_ALL_WAYS else [ways[(crc32(name.encode()) + SEED) % len(ways)]]


def seeds_in(text: str) -> list[int]:
    """The seeds that a text such as "7", "1-100" or "3,5-9" names."""
    ranges = (part.partition("-") for part in text.split(","))
    return [seed for first, _, last in ranges for seed in range(int(first), int(last or first) + 1)]


def deep(usual: int) -> int:
    """How many there are at this depth, of what are `usual` many."""
    return max(1, round(usual * DEPTH))
