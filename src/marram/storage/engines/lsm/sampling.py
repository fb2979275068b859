"""Random keys of the lsm engine, for eviction and RANDOMKEY.

A sample picks among the rows of all memtables and tables with equal probability, and skips keys
that are deleted. So a key that has older rows in the tables is picked more often. A keyspace with
no more rows than the sample might draw is scanned instead: that finds every key, and costs less.

Not here: choosing which key to evict (store/room/eviction.py).

Threading: under the store's lock, or on the one thread that writes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable
from typing import NamedTuple
from weakref import WeakKeyDictionary

from marram.foundation.coding.entry import deadline_of
from marram.storage.engines.contract import ANY
from marram.storage.engines.lsm.map import LsmMap
from marram.storage.engines.lsm.memtable.memtable import Tree
from marram.storage.engines.lsm.read.snapshot import newest_rows
from marram.storage.engines.lsm.read.tables import Tables
from marram.storage.engines.lsm.versions.meta import TableMeta
from marram.storage.engines.lsm.versions.version import Version
from marram.storage.engines.memory.space import Space

_DRAWS = 8  # how many rows are tried for each key that is wanted


class _Places(NamedTuple):
    """The memtables and tables that have rows of a keyspace, viewed as one list of rows.

    places: (the row numbers of the keyspace, the memtable's Space or the table).
    starts: how many rows come before each place. The last item is the total.
    """

    places: list[tuple[range, Space | TableMeta]]
    starts: list[int]

    def add(self, rows: range, place: Space | TableMeta) -> None:
        """Append a place."""
        self.places.append((rows, place))
        self.starts.append(self.starts[-1] + len(rows))

    def key_at(self, tables: Tables, at: int) -> bytes:
        """Return the key of row `at` of the combined list.

        If the row is in a memtable, the result is only a key near that row.
        """
        number = bisect_right(self.starts, at) - 1
        rows, place = self.places[number]
        row = rows[at - self.starts[number]]
        if isinstance(place, TableMeta):
            return tables.get(place).row_at(row)[1]
        return place.key_at(row)


# The tables' _Places, cached by version and keyspace. A full store that evicts takes a sample for
# every write, but its version changes only with a flush or a compaction.
_in_tables: WeakKeyDictionary[Version, dict[int, _Places]] = WeakKeyDictionary()


def sample(
    map_: LsmMap, physical: int, count: int, random_below: Callable[[int], int], among: int
) -> list[tuple[bytes, int]]:
    """See contract.Space.sample(). If few keys have a deadline, it may find none of them."""
    tree = map_.tree
    found: dict[bytes, int] = {}
    for key in _candidates(tree, map_.tables, physical, count, random_below):
        if key not in found:
            entry = map_.get_pointer(physical, key)
            if entry is not None and (among == ANY or deadline_of(entry)):
                found[key] = deadline_of(entry)
                if len(found) == count:
                    break
    return list(found.items())


def pick_key(tree: Tree, tables: Tables, physical: int, index: int) -> bytes:
    """Return the key of row `index` among the rows of all tables and memtables; b"" if none."""
    places = _places(tree, tables, physical)
    total = places.starts[-1]
    return places.key_at(tables, index % total) if total else b""


def _candidates(
    tree: Tree, tables: Tables, physical: int, count: int, random_below: Callable[[int], int]
) -> Iterable[bytes]:
    """Return the keys to try for a sample of `count`. They may repeat, or be deleted."""
    places = _places(tree, tables, physical)
    total, draws = places.starts[-1], _DRAWS * count
    if total > draws:
        return (places.key_at(tables, random_below(total)) for _ in range(draws))
    keys = [key for key, _ in newest_rows(tables, tree, physical, b"", None, draws, False, True)]
    if len(keys) > count:
        keys.sort(key=lambda _: random_below(1 << 30))
    return keys


def _places(tree: Tree, tables: Tables, physical: int) -> _Places:
    """Return the tables' and memtables' parts of a keyspace."""
    known = _in_tables.setdefault(tree.version, {})
    if physical not in known:
        found = _Places([], [0])
        for level in tree.version.occupied:
            for meta in level.overlapping(bytes([physical]), bytes([physical + 1])):
                is_shared = meta.start[0] != meta.stop[0]  # whether it spans several keyspaces
                rows = tables.get(meta).rows_of(physical) if is_shared else range(meta.rows)
                found.add(rows, meta)
        known[physical] = found
    found = _Places(list(known[physical].places), list(known[physical].starts))
    for memtable in tree.memtables:
        space: Space = memtable.spaces[physical]
        found.add(range(len(space)), space)
    return found
