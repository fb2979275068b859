"""The keys of groups that are durable here, but not yet on as many replicas as were asked for.

Not here: when a group is committed (positions.py).
Threading: keep(), add() and forget() under the store's lock, committed_at() without it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from marram.foundation.knobs import knob
from marram.foundation.native.key_hashes import KeyHashes
from marram.storage.store.commit.group import Pending
from marram.storage.store.commit.stuck import StuckWrites

_KEPT_BYTES: Final = knob("store.uncommitted.kept_bytes", 8 << 20)
"""The limit of the frames that are kept for stuck.py. It bounds the time to decode them, too."""


class ReplicatingKeys:
    """Maps each key that awaits replication to the position that commits its newest value.

    frames: the frames of these groups, except for those that would have exceeded _KEPT_BYTES.
    stuck: None, unless a write has timed out since `committed` last moved.
    """

    __slots__ = ("_everything", "_groups", "_kept_bytes", "_positions", "frames", "stuck")

    def __init__(self) -> None:
        self._positions: dict[int, int] = {}  # hash(key) -> position
        # Each entry has a group's last position and the hashes of its keys. The oldest group is
        # first.
        self._groups: deque[tuple[int, list[int]]] = deque()
        # This is the newest position that changed a range or a whole keyspace.
        self._everything = 0
        self.frames: deque[Pending] = deque()
        self._kept_bytes = 0
        self.stuck: StuckWrites | None = None

    def keep(self, frames: Sequence[Pending]) -> None:
        """Keep the frames of the newest group until they are committed, if there is room."""
        for frame in frames:
            if self._kept_bytes + frame.size_bytes <= _KEPT_BYTES:
                self._kept_bytes += frame.size_bytes
                self.frames.append(frame)

    def add(self, last: int, keys: KeyHashes, everything: bool) -> None:
        """Add the newest group, which ends at position `last`."""
        numbers = keys.numbers()
        self._positions.update(dict.fromkeys(numbers, last))
        if everything:
            self._everything = last
        self._groups.append((last, numbers))

    def committed_at(self, key: bytes) -> int:
        """Return the end of the newest group that may have changed the key; 0 if there is none."""
        return max(self._positions.get(hash(key), 0), self._everything)

    def forget(self, committed: int) -> bool:
        """Forget the groups up to this position; return whether none is left."""
        groups, positions = self._groups, self._positions
        while groups and groups[0][0] <= committed:
            last, numbers = groups.popleft()
            for number in numbers:
                if positions[number] == last:
                    del positions[number]
        if self._everything <= committed:
            self._everything = 0
        frames = self.frames
        while frames and frames[0].first + frames[0].count - 1 <= committed:
            self._kept_bytes -= frames.popleft().size_bytes
        self.stuck = None
        return not groups
