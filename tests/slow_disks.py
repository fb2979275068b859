"""How long the syncs of a seeded test take. Some faults show only while a sync lasts."""

from __future__ import annotations

from random import Random

LONGEST_SYNC_MS = 300


def slow_sync_ms(seed: int) -> int:
    """For one seed in four, the time that its slow syncs take; for the others, 0.

    It has a generator of its own, so the other seeds keep their histories.
    """
    random = Random(f"{seed} slow disks")
    return random.randint(20, LONGEST_SYNC_MS) if random.random() < 0.25 else 0
