"""Majorities: the one function that counts votes, acknowledgements and heartbeat replies.

While the members of a shard change there are two sets of voters, and a majority of each is needed
(joint consensus).

Not here: which members vote (raft/members.py).
Threading: a pure function. Source: Raft thesis, section 4.3.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

EVERYTHING: Final = (1 << 64) - 1
"""A value higher than any real one. reached() returns it if there are no voters."""


def reached(values: Mapping[bytes, int], *voters: Collection[bytes]) -> int:
    """The highest value that a majority of each set has. A member missing in `values` has 0.

    For durable positions, that is what is committed. For heartbeat numbers, it is the newest
    heartbeat that confirms the leader. For votes, with 1 for yes, it is 1 if the election is won.

    >>> reached({b"a": 7, b"b": 5}, [b"a", b"b", b"c"])
    5
    """
    found = EVERYTHING
    for members in voters:
        if members:
            ranked = sorted([values.get(member, 0) for member in members], reverse=True)
            found = min(found, ranked[len(ranked) // 2])
    return found
