"""What moves when a group comes, and how even the shares are, by ways to place keys on groups.

    python -m benchmarks.placement

Owns small forms of the other ways. They serve only the table of docs/internals/sharding.md.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Callable
from hashlib import blake2b

from marram.cluster.sharding.placement import plan
from marram.foundation.coding.slots import SLOTS

GROUPS = 9  # before another one comes
KEYS = 200_000

Placement = Callable[[int, int], list[int]]
"""(keys, groups) -> the group of each key."""


def number(text: str) -> int:
    """A hash, 64 bits."""
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big")


def by_remainder(keys: int, groups: int) -> list[int]:
    """hash(key) % groups."""
    return [number(f"key{key}") % groups for key in range(keys)]


def by_ring(points: int) -> Placement:
    """Each group has so many points on a ring; a key goes to the next one."""

    def place(keys: int, groups: int) -> list[int]:
        ring = sorted((number(f"{g}-{point}"), g) for g in range(groups) for point in range(points))
        places = [place for place, _ in ring]
        return [ring[bisect(places, number(f"key{key}")) % len(ring)][1] for key in range(keys)]

    return place


def by_plan(keys: int, groups: int) -> list[int]:
    """marram's: slots, and a plan for each group that comes, which begins with where they are."""
    owners = [b""] * SLOTS
    for count in range(1, groups + 1):
        for slot, _, group in plan({b"%d" % g: 1.0 for g in range(count)}, owners):
            owners[slot] = group
    return [int(owners[number(f"key{key}") % SLOTS]) for key in range(keys)]


def main() -> None:
    """Print the table."""
    print(
        f"| {GROUPS} groups, and one more | keys that move | of these between old groups "
        "| largest share, of the mean | smallest |\n|---|---|---|---|---|"
    )
    ways: dict[str, Placement] = {
        "`hash % groups`": by_remainder,
        "ring, 1 point a group": by_ring(1),
        "ring, 100 points a group": by_ring(100),
        "marram's plan": by_plan,
    }
    for name, place in ways.items():
        before, after = place(KEYS, GROUPS), place(KEYS, GROUPS + 1)
        moved = [(a, b) for a, b in zip(before, after, strict=True) if a != b]
        between = sum(b != GROUPS for _, b in moved)
        shares = sorted(Counter(after).values())
        mean = KEYS / (GROUPS + 1)
        print(
            f"| {name} | {len(moved) / KEYS:.1%} | {between / max(1, len(moved)):.0%} "
            f"| {shares[-1] / mean:.2f} | {shares[0] / mean:.2f} |"
        )


if __name__ == "__main__":
    main()
