"""Snapshots of the memory engine, the positions they pin, and when old versions are dropped.

When no snapshot reads any of a keyspace's old versions, they are all dropped. Otherwise, releasing
the oldest snapshot drops the versions that the remaining snapshots cannot reach. Finding those
takes a pass over all changed keys, so it is done only if their number has doubled since the last
pass.

Not here: the old versions themselves (old_versions.py).
Threading: everything under the store's lock, except Snapshot.get() and Snapshot.scan().
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Collection, Iterator, Sequence

from marram.foundation.coding.entry import Stored, entry_of, is_expired
from marram.foundation.knobs import knob
from marram.storage.engines.contract import Lock, Rows
from marram.storage.engines.memory.old_versions import Keyspace
from marram.storage.engines.memory.rows import SpaceRows
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.frozen import FrozenRows, frozen_copies

RowColumns = tuple[list[bytes], list[bytes], Sequence[int] | None, Sequence[int] | None]
"""Rows of one keyspace: (keys, values, deadlines, types). The last two are None if all are 0."""

# A release starts a trimming pass only if more than this many keys have old versions.
_TRIM_MIN = knob("memory.pins.trim_min", 4096)


class Pins:
    """Positions of live snapshots. newest: the newest of them, or -1."""

    __slots__ = ("_positions", "_trimmed_size", "newest")

    def __init__(self) -> None:
        self._positions: list[int] = []  # ascending, with repeats
        self._trimmed_size = 0
        self.newest: int = -1

    def __len__(self) -> int:
        return len(self._positions)

    @property
    def oldest(self) -> int:
        """The oldest position, or -1."""
        return self._positions[0] if self._positions else -1

    def add(self, position: int) -> None:
        """Pin a position, which must not be older than any that is pinned."""
        insort(self._positions, position)
        self.newest = self._positions[-1]

    def remove(self, position: int, spaces: Collection[Keyspace]) -> list[Iterator[bool]]:
        """Unpin a position; see Engine.release(). spaces: all keyspaces that snapshots may read."""
        positions = self._positions
        positions.remove(position)
        self.newest = positions[-1] if positions else -1
        retired: list[Iterator[bool]] = []
        size = 0
        for space in spaces:
            if space.history:
                if positions and positions[0] < space.kept_at:
                    size += len(space.history)
                elif next(slices := space.forget_history(), False):
                    retired.append(slices)
        if not size:
            self._trimmed_size = 0
        elif position < positions[0] and size > 2 * self._trimmed_size + _TRIM_MIN:
            # Raise the threshold now, so that no second pass starts while this one runs.
            self._trimmed_size = size
            retired.append(self._trim(spaces, positions[0]))
        return retired

    def _trim(self, spaces: Collection[Keyspace], oldest: int) -> Iterator[bool]:
        for space in spaces:
            yield from space.trim_history(oldest)
        self._trimmed_size = sum([len(space.history) for space in spaces])


class Snapshot:
    """The state at one position; release it when done (MemoryEngine.release)."""

    __slots__ = ("pins", "position", "spaces")

    def __init__(self, pins: Pins, position: int, spaces: tuple[Space, ...]) -> None:
        self.pins: Pins = pins
        self.position: int = position
        self.spaces: tuple[Space, ...] = spaces

    def __len__(self) -> int:
        """Estimate the snapshot's number of keys by the current sizes of its keyspaces."""
        return sum(len(space) for space in self.spaces)

    def get(self, keyspace: int, key: bytes) -> Stored | None:
        """Return the key's value at the position, even if it has expired. Needs no lock."""
        return self.spaces[keyspace].get_at(key, self.position)

    def get_many(self, keyspace: int, keys: Sequence[bytes]) -> list[Stored | None]:
        """Return get() of each key, in the order of `keys`."""
        get_at, position = self.spaces[keyspace].get_at, self.position
        return [get_at(key, position) for key in keys]

    def chunk(
        self,
        keyspace: int,
        start: bytes,
        stop: bytes | None,
        limit: int,
        now_ms: int,
        *,
        reverse: bool = False,
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        """Read one slice of a range; see contract.Pin.chunk(). Call it under the store's lock.

        It examines `limit` keys, so a slice may have fewer rows even if more follow.
        """
        space: Space = self.spaces[keyspace]
        return space.rows_at(start, stop, limit, self.position, now_ms, reverse)

    def stream_columns(
        self, keyspace: int, start: bytes, limit: int, now_ms: int
    ) -> tuple[RowColumns, bytes | None]:
        """Like chunk() from `start` on, but by column, and for a single pass, as in a checkpoint.

        These keys, and all before them, must never be read through this snapshot again: their old
        versions may be dropped (space.py). Call it under the store's lock. Values may be live
        collections, which don't change until the next call.
        Hot: usually no key has a deadline, and then no interpreted code runs per key.
        """
        space: Space = self.spaces[keyspace]
        keys, entries, resume_at = space.stream_columns(
            start, limit, self.position, len(self.pins) == 1
        )
        if set(map(type, entries)) <= {bytes}:
            return (keys, entries, None, None), resume_at  # type: ignore[return-value]
        rows = [
            (key, *entry_of(value))
            for key, value in zip(keys, entries, strict=True)
            if value is not None and not is_expired(value, now_ms)
        ]
        if not rows:
            return ([], [], None, None), resume_at
        columns = [list(column) for column in zip(*rows, strict=True)]
        return (columns[0], columns[1], columns[2], columns[3]), resume_at

    def stream_copies(
        self, keyspace: int, start: bytes, limit: int
    ) -> tuple[FrozenRows, bytes | None] | None:
        """Like stream_columns(), for plain rows. Returns None if the next ones are not plain."""
        found = self.spaces[keyspace].stream_copies(
            start, limit, self.position, len(self.pins) == 1
        )
        return None if found is None else (frozen_copies(*found[:3]), found[3])

    def scan(
        self,
        keyspace: int,
        start: bytes,
        stop: bytes | None,
        now_ms: int,
        *,
        reverse: bool = False,
        chunk: int,
        lock: Lock,
        keys_only: bool = False,
    ) -> Iterator[Rows]:
        """Yield the rows of a range that have not expired at now_ms, in order, in nonempty lists.

        chunk: how many keys are read each time the lock is taken, and so the longest list.
        """
        space = self.spaces[keyspace]
        return SpaceRows(space, start, stop, self.position, now_ms, lock, reverse, chunk, chunk)
