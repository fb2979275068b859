"""Majorities: the one rule by which votes, disks and pulses count.

Owns the rule; not who votes (members.py), nor what is counted. While the members of a group change
there are two sets of voters, and a majority of each is needed (joint consensus).

Threading: a pure function. Source: Raft thesis, section 4.3.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

EVERYTHING: Final = (1 << 64) - 1
"""What nobody's majority has reached: a set without voters asks for nothing."""


def reached(values: Mapping[bytes, int], *voters: Collection[bytes]) -> int:
    """The highest value that a majority of each set has; who is not in `values` has 0.

    Of positions on disk it is what is committed, of pulses the newest that proves who leads, of
    votes, 1 for yes, it is 1 where the election is won.

    >>> reached({b"a": 7, b"b": 5}, [b"a", b"b", b"c"])
    5
    """
    found = EVERYTHING
    for members in voters:
        if members:
            ranked = sorted([values.get(member, 0) for member in members], reverse=True)
            found = min(found, ranked[len(ranked) // 2])
    return found
