"""The lsm engine: memtables in front of a tree of sorted tables, presented as one map.

Everything that a reader needs hangs on one Tree: the active memtable, the frozen ones, and the
version. The engine replaces the Tree as a whole, so readers need no lock.

A batch changes only the active memtable. EXPIRE, PATCH and EDIT need a key's old value, which may
be on disk. prepare() reads it before the batch gets its sequence number, so a read error refuses
the batch and never leaves it half applied.

A new generation freezes the active memtable. The memtable leaves the Tree when its table is in a
manifest that the file `version` names.

Rule keep-rows-for-replay: EXPIRE, PATCH and EDIT are logged without the old value, so a replay has
to find the same row in the tables that apply() found. Even if that row expires, it stays in the
tables until the memtable with the change has been flushed. See purge_before_ms().

Rule keep-deletions-for-snapshots: while a snapshot is pinned, compactions keep the deletions that
are newer than its memtable. So every write since the snapshot, deletions included, can be found by
its sequence number (snapshot.py). See kept_after().

Not here: reading tables (tables.py), flushing (flush_steps.py), compacting (compactor.py), and
installing their results (editor.py).
Threading: reads need no lock. Changes, snapshot(), release() and freezing need the store's lock.
The lock `counting` is held while keys are counted, and while the older memtables, the version or
`table_counts` change. So the writing thread can count without the store's lock, and sees them
consistently. The order of locks is: the editor's, the store's, `counting`.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Collection, Iterator, Sequence, Set, Sized
from typing import Any

from marram.errors import Closed, Moved
from marram.foundation.coding.batch import (
    DELETE,
    EDIT,
    EXPIRE,
    KEYSPACES,
    PATCH,
    PUT,
    SWAP,
    Batch,
    Change,
    Delete,
    FramedPuts,
    Put,
    Puts,
    Transfer,
    by_column,
    changes_of,
    stored_by,
)
from marram.foundation.coding.collections import first_due_of
from marram.foundation.coding.entry import (
    NEVER_MS,
    Entry,
    Stored,
    entry_of,
    is_large,
    patched,
    stored,
)
from marram.foundation.coding.live import DECODED, edit_bytes, edit_in_place, edited, live_in
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.forks import freed_lock
from marram.foundation.options import Options
from marram.storage.engines.contract import (
    SMALLEST_LIMIT_BYTES,
    Absent,
    CountingStep,
    EngineContext,
    Lock,
    Origin,
    Progress,
    Range,
    Rows,
)
from marram.storage.engines.engine import GROWTH_BYTES, LARGE_BYTES, Engine
from marram.storage.engines.lsm import counts, recount
from marram.storage.engines.lsm.budget import Budget
from marram.storage.engines.lsm.compaction.compactor import Compactor
from marram.storage.engines.lsm.memtable.keyspace import MemtableSpace
from marram.storage.engines.lsm.memtable.memtable import DELETED, MAX_RANGES, Memtable, Tally, Tree
from marram.storage.engines.lsm.read.emptied import limited
from marram.storage.engines.lsm.read.key_ranges import stored_range
from marram.storage.engines.lsm.read.snapshot import LsmPin, count_rows
from marram.storage.engines.lsm.read.tables import Tables, check_files, remove_orphans
from marram.storage.engines.lsm.sampling import live_bytes
from marram.storage.engines.lsm.space import LsmSpace
from marram.storage.engines.lsm.stats import describe
from marram.storage.engines.lsm.versions import manifest
from marram.storage.engines.lsm.versions.editor import TreeEditor
from marram.storage.engines.lsm.versions.manifest import Listing, LoadedManifest
from marram.storage.engines.lsm.versions.version import LAST_LEVEL, Counts
from marram.storage.engines.lsm.write.flush_steps import LsmGeneration
from marram.storage.engines.lsm.write.replacement import LsmReplacement
from marram.storage.engines.memory.hashes import Hashes
from marram.storage.engines.memory.old_versions import Link
from marram.storage.engines.memory.pins import Pins
from marram.storage.engines.sstable.block import SEQUENCE_LIMIT
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.log.writer import GROW_MAX, GROW_MIN

_RESERVE_MIN = 256 * 1024
_ROW_BYTES = 100  # what a dict allocates at once for each of its keys when it grows


class LsmEngine(Engine):
    """An Engine: a tree of tables, and the memtables that were not flushed to it yet."""

    __slots__ = (
        "_backlog_bytes",
        "_kept_since_ms",
        "_numbers",
        "_pinned",
        "_prepared",
        "budget",
        "compactor",
        "count_asked",
        "counting",
        "directory",
        "editor",
        "env",
        "hashes",
        "incarnation",
        "now_ms",
        "options",
        "spaces",
        "store_id",
        "table_counts",
        "tables",
        "tree",
    )  # fmt: skip

    name = "lsm"
    replay_bytes = 2**26  # a replay sorts once for each portion, so large ones are faster

    def __init__(
        self, env: Env, directory: str, generation: int, options: Options, loaded: LoadedManifest
    ) -> None:
        """Use load()."""
        self.env: Env = env
        self.directory: str = directory
        self.store_id: bytes = loaded.origin.store_id
        self.options: Options = options
        self.budget: Budget = Budget.of(options)
        self.tables: Tables = self._no_tables(self.store_id)
        self.tables.add(loaded.version, (t for n in loaded.version.levels for t in n.tables))
        self.tree: Tree = Tree(Memtable(loaded.origin.sequence), (), loaded.version)
        self.spaces: list[LsmSpace] = [LsmSpace(self, number) for number in loaded.spaces]
        self._numbers: tuple[int, ...] = loaded.spaces  # of `spaces`; () if to be recomputed
        self.table_counts: list[Counts] = list(loaded.counts)  # by physical keyspace (counts.py)
        self.count_asked: bool = False  # whether the count was asked for since the last flush
        self.incarnation: int = 0  # how often the whole state was replaced or rolled back
        self.editor: TreeEditor = TreeEditor(self, generation, loaded)
        self.now_ms: Callable[[], int] = env.wall_ms
        self._backlog_bytes: Callable[[], int] = int
        self._kept_since_ms = NEVER_MS
        self.compactor: Compactor | None = None
        self.counting: threading.Lock = freed_lock()
        self._pinned: list[tuple[int, Pins]] = []  # (last batch, pins) of frozen memtables
        self._prepared: dict[tuple[int, bytes], Stored | None] = {}
        self.hashes: dict[int, Hashes] = {}  # those with field deadlines, by physical keyspace

    # -- opening and closing -----------------------------------------------------------------------

    @classmethod
    def load(
        cls, env: Env, directory: str, generation: int, store_id: bytes, options: Options
    ) -> tuple[LsmEngine, Origin]:
        """Load the engine as it is at the start of a generation. No file is changed.

        Raises Corruption, UnsupportedFormat, OSError.
        """
        loaded = manifest.load(env, directory, generation, store_id)
        check_files(env, directory, loaded.version)
        return cls(env, directory, generation, options, loaded), loaded.origin

    def resume(self) -> list[str]:
        """After a successful recovery, open the manifest; remove orphan files and return them."""
        # A copy of a store without tables may lack the folder: some tools skip empty ones.
        self.env.make_dir(layout.tables_path(self.directory))
        self.editor.resume()
        return remove_orphans(self.env, self.directory, self.tree.version)

    def open(self, context: EngineContext, fail: Callable[[BaseException], None]) -> None:
        """Start compacting. fail: makes the store read-only after an error (P4)."""
        self.now_ms, self._backlog_bytes = context.now_ms, context.backlog_bytes
        self.compactor = Compactor(self, context, fail)
        self.compactor.poke()

    def close(self) -> None:
        """End compactions and close all files; idempotent."""
        if isinstance(self.editor, Absent):
            return
        if self.compactor is not None:
            self.compactor.close()
        with self.editor.editing():
            self.editor.close()
            self.tables.close()
        self._break_cycles(Closed("the store is closed"))

    def hand_over(self) -> None:
        """See Engine."""
        if self.compactor is not None:
            self.compactor.close()
        is_pinned = bool(self.tree.active.pins) or any(pins for _, pins in self._pinned)
        with self.editor.editing():
            self.tables.hand_over(is_pinned)
            self.editor.close()
        self._break_cycles(Moved())

    def _break_cycles(self, error: Closed) -> None:
        """Drop what refers back to the engine. Its tree and tables stay, for reads in flight."""
        absent: Any = Absent(error)
        self.editor, self.spaces, self.hashes = absent, [absent] * KEYSPACES, {}
        if self.compactor is not None:
            self.compactor.drop_engine(absent)

    # -- changing ----------------------------------------------------------------------------------

    def prepare(self, batch: Batch) -> int:
        """Read the old values that apply() will need; see Engine.

        Raises Corruption, OSError.
        """
        self._prepared = {}
        shape = type(batch)
        if shape is Put or shape is Puts or shape is FramedPuts or shape is Delete:
            return 0
        needed: dict[tuple[int, bytes], int] = {}  # by key; a change frees its memory for the next
        spaces = self.spaces
        for kind, keyspace, key, value, number, type_ in changes_of(batch):
            if kind in (EXPIRE, PATCH, EDIT):
                space = spaces[keyspace]
                place = (space.number, key)
                entry = self._prepared[place] = space.get(key)
                if kind != EXPIRE:
                    assert value is not None
                    size = self._change_bytes(entry, value, number, type_, kind == EDIT)
                    if size > LARGE_BYTES:
                        needed[place] = max(size, needed.get(place, 0))
            elif kind == SWAP:  # later changes of the batch refer to the swapped keyspaces
                spaces = list(spaces)
                spaces[keyspace], spaces[number] = spaces[number], spaces[keyspace]
        return sum(needed.values())

    def _change_bytes(
        self, entry: Stored | None, value: bytes, offset: int, type_: int, is_edit: bool
    ) -> int:
        """Estimate how many bytes an EDIT or a PATCH of this entry allocates at once."""
        old_bytes = 0 if entry is None else len(entry_of(entry).value)
        if not is_edit:
            return max(old_bytes, offset + len(value))
        live = live_in(entry, type_)
        if live is None:
            return DECODED * old_bytes
        return edit_bytes(live, len(value), self.tree.active.shared_until())

    def growth_bytes(self) -> int:
        """See Engine."""
        return GROWTH_BYTES + _ROW_BYTES * max(len(space) for space in self.tree.active.spaces)

    def apply(self, batch: Batch, sequence: int) -> None:
        """Apply a batch."""
        if type(batch) is Put:
            put: Put = batch
            space: LsmSpace = self.spaces[put.keyspace]
            entry = stored_by(put) if put.deadline_ms else put.value
            self._put(space.number, put.key, entry, sequence)
        elif type(batch) is Puts:
            puts: Puts = batch
            space = self.spaces[puts.keyspace]
            self._put_many(space.number, puts.keys, puts.values, sequence)
        elif type(batch) is FramedPuts:
            rows: FramedPuts = batch
            self.apply(rows.columns(Puts(rows.keyspace), 0, rows.count), sequence)
        elif type(batch) is Delete:
            space = self.spaces[batch.keyspace]
            self._put(space.number, batch.key, DELETED, sequence)
        else:
            self._change(changes_of(batch), sequence)
            self._prepared = {}
            if type(batch) is Transfer:
                self._keep_live(batch, sequence)

    def _keep_live(self, batch: Transfer, sequence: int) -> None:
        """Give the new key the collection as an object, so that it need not be decoded."""
        _, keyspace, key, value, _, _ = batch.changes[0]
        assert value is not None
        self._carry(value if batch.live is None else batch.live)
        if batch.live is not None:
            self.spaces[keyspace].keep_decoded(key, value, batch.live.copy(sequence))

    def _carry(self, value: Sized) -> None:
        """Note that the active memtable takes over a large collection, which the cache loses."""
        memtable = self.tree.active
        memtable.carried_bytes = max(memtable.carried_bytes, len(value))
        self.tables.large.replace(value, None)

    def replay(self, batches: list[Batch], sequence: int) -> None:
        """See Engine. New keys are put in order by one sort, not one by one."""
        for batch in by_column(batches):
            self.apply(batch, sequence)

    def end_replay(self) -> None:
        """See Engine. Sorts the keys that were loaded."""
        for space in self.tree.active.spaces:
            space.order.sort_in()

    def _change(self, changes: list[Change], sequence: int) -> None:
        for kind, keyspace, key, value, number, type_ in changes:
            space = self.spaces[keyspace]
            physical = space.number
            if kind == PUT:
                assert value is not None
                self._put(physical, key, stored(value, number, type_), sequence)
            elif kind == DELETE:
                self._put(physical, key, DELETED, sequence)
            elif kind == EXPIRE:
                before = self._before(space, key)
                if before is not None:
                    entry = entry_of(before)
                    self._put(physical, key, stored(entry.value, number, entry.type), sequence)
            elif kind == PATCH:
                assert value is not None
                after = patched(self._before(space, key), number, value)
                self._put(physical, key, after, sequence)
            elif kind == EDIT:
                assert value is not None
                self._edit(space, key, type_, value, sequence)
            elif kind == SWAP:
                self.spaces[keyspace], self.spaces[number] = self.spaces[number], space
                self._numbers = ()
            else:
                self._delete_range(physical, key, value, sequence)

    # -- snapshots ---------------------------------------------------------------------------------

    @property
    def pinned(self) -> int:
        """The newest live snapshot's position in the active memtable, or -1."""
        return self.tree.active.pins.newest

    def snapshot(self, position: int) -> LsmPin:
        """Pin the present state, which is the state at `position`."""
        tree = self.tree
        tree.active.pins.add(position)
        if not self._numbers:
            self._numbers = tuple([space.number for space in self.spaces])
        return LsmPin(self.tables, tree, self._numbers, position, self.incarnation)

    def release(self, pin: LsmPin) -> list[dict[bytes, Link]]:
        """Unpin a snapshot. Returns old values that it kept alive; the caller frees them later."""
        memtable = pin.memtable
        spaces: Collection[MemtableSpace] = pin.spaces
        if tuple(memtable.spaces) != spaces:  # one was cleared since
            spaces = {*memtable.spaces, *spaces}
        retired = memtable.pins.remove(pin.position, spaces)
        pin.let_go()
        keeps_less = memtable is not self.tree.active and not memtable.pins  # see kept_after()
        if (keeps_less or self.tables.has_obsolete()) and self.compactor is not None:
            self.compactor.poke()
        return retired

    def changed_since(
        self,
        pin: LsmPin,
        keys: Sequence[tuple[int, bytes]],
        ranges: Sequence[Range],
        has_expired: Callable[[int, bytes], bool],
    ) -> bool:
        """See Engine."""
        if pin.incarnation != self.incarnation:
            return bool(keys or ranges)
        return any(
            self.spaces[keyspace].number != pin.numbers[keyspace]
            or (pin.key_changed(self.tree, keyspace, key) and not has_expired(keyspace, key))
            for keyspace, key in keys
        ) or any(
            self.spaces[keyspace].number != pin.numbers[keyspace]
            or any(
                key is None or not has_expired(keyspace, key)
                for key in pin.changed_keys(self.tree, keyspace, start, stop)
            )
            for keyspace, start, stop in ranges
        )

    def kept_after(self) -> int:
        """Return the sequence number after which compactions have to keep deletions.

        See rule keep-deletions-for-snapshots. Read the version first, then call this.
        """
        return min((last for last, pins in self._pinned if pins), default=SEQUENCE_LIMIT)

    # -- reading -----------------------------------------------------------------------------------

    def get(self, physical: int, key: bytes) -> Stored | None:
        """Return a key's newest entry: a value, DELETED or None. Raises Corruption, OSError."""
        tree = self.tree
        entry = tree.active.get(physical, key)
        return self.get_older(tree, 0, physical, key) if entry is None else entry

    def get_older(
        self, tree: Tree, number: int, physical: int, key: bytes, with_value: bool = True
    ) -> Stored | None:
        """Like get(), but look only at what is older than tree.memtables[number].

        with_value: as for Tables.find().
        """
        for memtable in tree.frozen[number:]:
            entry = memtable.get(physical, key)
            if entry is not None:
                return entry
        return self.tables.find(tree.version, physical, key, with_value)

    def count(self, physical: int) -> tuple[int, int]:
        """Count (keys, keys with a deadline) exactly. Under the lock, or on the writing thread."""
        self.count_asked = True
        with self.counting:
            tree = self.tree
            return counts.resolve(
                tree.memtables,
                self.table_counts,
                physical,
                lambda number, key: self.get_older(tree, number, physical, key, False),
                lambda number: count_rows(self.tables, _from_memtable(tree, number), physical),
            )

    def counts_at_once(self, keyspace: int, now_ms: int) -> bool:
        """See Engine."""
        space = self.spaces[keyspace]
        with self.counting:
            found, unsure = counts.provisional(self.tree.memtables, self.table_counts, space.number)
        return found is not None and unsure <= recount.FEW_UNSURE and not space.has_expired(now_ms)

    def counting_step(self, snapshot: LsmPin, keyspace: int, now_ms: int) -> CountingStep | None:
        """See Engine."""
        space = self.spaces[keyspace]
        if space.has_expired(now_ms):
            return None  # only a scan can tell how many
        return recount.next_step(self, snapshot, space.number)

    def scan_keys(self, snapshot: LsmPin, where: Range, now_ms: int, lock: Lock) -> Iterator[Rows]:
        """See Engine."""
        return snapshot.scan_keys(*where, now_ms, lock)

    def counts_after_flush(self, frozen: Sequence[Memtable]) -> tuple[Counts, ...]:
        """Return the counts that the tables will have once these memtables are flushed."""
        with self.counting:
            return tuple(
                counts.exact_or_none(frozen, self.table_counts, n) for n in range(KEYSPACES)
            )

    def about(self, physical: int) -> tuple[int, int]:
        """Estimate count() without reading from disk. It has 0 keys only if there are none."""
        return counts.estimate(self.tree, self.table_counts, physical)

    # -- generations -------------------------------------------------------------------------------

    def generation_bytes(self) -> int:
        """Return the size of the data in the memtables, without keyspaces that were cleared."""
        found, cleared = 0, set[int]()
        for memtable in self.tree.memtables:
            for keyspace, space in enumerate(memtable.spaces):
                if keyspace not in cleared:
                    found += space.data_bytes
            cleared |= memtable.cleared()
        return found

    def reserve_bytes(self) -> int:
        """Return the disk space for a flush, and for the output of the largest compaction."""
        version = self.tree.version
        merged_bytes = version.size_bytes + version.blob_bytes
        if self.compactor is not None:
            options = self.compactor.options
            merged_bytes = min(merged_bytes, options.job_bytes + options.base_bytes)
        return 2 * self.generation_bytes() + merged_bytes

    def size_for(self, limit_bytes: int) -> None:
        """See Engine. The last level stands for the data: it has nearly all of it."""
        if limit_bytes:
            tables = self.tree.version.levels[LAST_LEVEL].tables
            data_bytes = sum([table.size_bytes + table.blob_bytes for table in tables])
            limit_bytes = max(limit_bytes, data_bytes, SMALLEST_LIMIT_BYTES)
        if limit_bytes != self.budget.limit_bytes and self.compactor is not None:
            self.budget = Budget.of(self.options, limit_bytes)
            self.compactor.follow_budget()

    def generation_due(self, log_bytes: int, context: EngineContext) -> bool:
        """Whether the memtable should be flushed: it is full, or the disk will soon be."""
        memtable = self.tree.active
        limit = self.budget.memtable_bytes
        if log_bytes >= 2 * limit or memtable.filled_bytes() >= limit:
            return True
        if len(memtable.ranges.deletions) > MAX_RANGES:
            return True
        if log_bytes < GROW_MIN and not memtable.ranges:
            return False
        # Only a flush lets compactions drop the tables that a deleted range hides.
        needed_bytes = self.reserve_bytes() if memtable.ranges else 2 * self.generation_bytes()
        return context.env.free_bytes(context.directory) < 2 * (_RESERVE_MIN + needed_bytes)

    def begin_generation(self, context: EngineContext, number: int, position: int) -> LsmGeneration:
        """Freeze the active memtable. Generation `number` flushes all frozen memtables."""
        active, frozen, version = self.tree
        self._pinned = [pinned for pinned in self._pinned if pinned[1]]
        if active:
            active.last = position
            if active.pins:
                self._pinned.append((position, active.pins))
            frozen = (active, *frozen)
            self.tree = Tree(Memtable(position, active.emptied), frozen, version)
        asked, self.count_asked = self.count_asked, False
        spaces = tuple(space.number for space in self.spaces)
        return LsmGeneration(self, context, number, position, frozen, spaces, asked)

    def roll_back_to(self, earlier: LsmEngine) -> None:
        """Roll back: take the memtable of an engine that replayed less of the log."""
        with self.counting:
            self.table_counts[:] = earlier.table_counts
            self.editor.forget_drifts()
            self.tree = Tree(earlier.tree.active, (), self.tree.version)
            self.spaces[:] = [LsmSpace(self, space.number) for space in earlier.spaces]
            self._numbers = ()
            self.incarnation += 1
            self._prepared = {}

    def begin_replacement(
        self, context: EngineContext, number: int, origin: Origin
    ) -> LsmReplacement:
        """Make generation `number` from the rows of another store."""
        return LsmReplacement(self, context, number, origin)

    def take_over(self, listing: Listing) -> None:
        """Replace all data with the tables of a listing. For the editor, under the store's lock."""
        version = listing.version
        if listing.origin.store_id != self.store_id:  # this store was empty, so it has no tables
            tables, self.tables = self.tables, self._no_tables(listing.origin.store_id)
            self.store_id = listing.origin.store_id
            tables.close()
        self.tables.add(version, (table for level in version.levels for table in level.tables))
        with self.counting:
            self.table_counts[:] = listing.counts
            self.editor.forget_drifts()
            self.tree = Tree(Memtable(listing.origin.sequence), (), version)
            self.spaces[:] = [LsmSpace(self, physical) for physical in listing.spaces]
            self._numbers = ()
            self.incarnation += 1
            self._prepared = {}
            self.hashes = {}

    def listing(self) -> contextlib.AbstractContextManager[Listing]:
        """See TreeEditor.listing()."""
        return self.editor.listing()

    # -- compactions -------------------------------------------------------------------------------

    def keep_expired(self, since_ms: int) -> None:
        """See Engine."""
        self._kept_since_ms = since_ms

    def purge_before_ms(self, now_ms: int) -> int:
        """Return the latest deadline, at most now_ms, whose rows a compaction may remove.

        See rule keep-rows-for-replay. Any thread may call it; under the store's lock no write can
        lower the result. It goes by deadline and not by key, because a workload that keeps renewing
        deadlines would need many keys tracked. The price is small: other rows that expire meanwhile
        wait for the next flush.
        """
        return min(
            now_ms,
            self._kept_since_ms,
            *(memtable.needed_until_ms - 1 for memtable in self.tree.memtables),
        )

    def compact(self, where: Range | None, progress: Progress | None) -> None:
        """Compact all rows, or those of a range, as deep as they go, and drop their garbage."""
        assert self.compactor is not None
        if where is None:
            self.compactor.compact(b"\0", None, progress)
            return
        keyspace, start, stop = where
        self.compactor.compact(*stored_range(self.spaces[keyspace].number, start, stop), progress)

    def wait(self, timeout_s: float) -> None:
        """Wait for running compactions, for timeout_s seconds at most."""
        if self.compactor is not None:
            self.compactor.wait(timeout_s)

    # -- sizes and statistics ----------------------------------------------------------------------

    def data_bytes(self) -> int:
        """Estimate the size of all keys and values. Tables count with their garbage."""
        tree = self.tree
        size_bytes = sum(s.data_bytes for memtable in tree.memtables for s in memtable.spaces)
        return size_bytes + tree.version.size_bytes + tree.version.blob_bytes

    def memory_bytes(self) -> int:
        """Estimate the memory in use: memtables, caches, open tables and blobs."""
        blocks, tables = self.tables.stats()
        size_bytes = sum(memtable.memory_bytes() for memtable in self.tree.memtables)
        size_bytes += self.tables.row_stats().bytes + self.tables.blob_memory_bytes
        return size_bytes + blocks.bytes + tables.bytes

    @property
    def log_step_bytes(self) -> int:
        """An eighth of a memtable, so that a flush that is due is noticed in time."""
        return max(GROW_MIN, min(self.budget.memtable_bytes // 8, GROW_MAX))

    def bounded_bytes(self) -> int:
        """Estimate the size of the live keys and values, without overwritten or deleted ones."""
        return live_bytes(self)

    def throttle(self) -> float:
        """Return how much to slow writers down; at 1.0 they wait for a flush or a compaction."""
        tree = self.tree
        if tree.frozen and (
            tree.active.filled_bytes() >= self.budget.memtable_bytes
            # Each flush that fails freezes one more memtable.
            or sum([each.filled_bytes() for each in tree.memtables]) > self.budget.total_bytes
        ):
            return 1.0
        if self.budget.limit_bytes and self._backlog_bytes() >= 4 * self.budget.memtable_bytes:
            return 1.0  # the next flush is due already, by the size of its log
        return 0.0 if self.compactor is None else self.compactor.throttle()

    @contextlib.contextmanager
    def hold_files(self) -> Iterator[None]:
        """Keep the tables and the manifest from changing during a `with` block."""
        turn = contextlib.nullcontext() if self.compactor is None else self.compactor.stopped()
        with turn, self.editor.editing():
            yield

    def files(self) -> Set[str]:
        """Return the tables and blobs that are kept only for readers of an older version."""
        return self.tables.obsolete_names()

    def stats(self) -> dict[str, Any]:
        """Return the statistics of the tree, the caches and compactions, under "lsm"."""
        return {"lsm": describe(self)}

    # -- private -----------------------------------------------------------------------------------

    def _no_tables(self, store_id: bytes) -> Tables:
        """Return a Tables that has no tables yet."""
        return Tables(
            self.env,
            self.directory,
            store_id,
            block_cache_bytes=self.budget.block_cache_bytes,
            table_cache_bytes=self.budget.table_cache_bytes,
            max_open_tables=self.options.max_open_tables,
        )

    def _before(self, space: LsmSpace, key: bytes) -> Stored | None:
        """Return a key's entry before a change that depends on it, or None.

        An entry from outside the active memtable was read by prepare(). A replay will need it too.
        """
        entry = self.tree.active.get(space.number, key)
        if entry is not None:
            return None if entry is DELETED else entry
        place = (space.number, key)
        entry = self._prepared[place] if place in self._prepared else space.get(key)
        if entry is not None:
            self.tree.active.depend_on(entry)
            if is_large(entry):
                self._carry(entry_of(entry).value)
        return entry

    def _put(self, physical: int, key: bytes, entry: Stored, sequence: int) -> None:
        """Put an entry into the active memtable, and count it."""
        memtable = self.tree.active
        space: MemtableSpace = memtable.spaces[physical]
        tally: Tally = memtable.tallies[physical]
        if memtable.emptied.bounds and entry is not DELETED:
            memtable.emptied = limited(memtable.emptied.without(physical, key))
        if self.tree.frozen:
            self.tree.note_hidden(physical, key)
        tally.note(key, space.put(key, entry, sequence, memtable.pins.newest), entry)
        if self.hashes or type(entry) is Entry:
            self.expect_fields(physical, key, entry)

    def expect_fields(self, physical: int, key: bytes, entry: Stored | None) -> None:
        """Note when the first field of a key's new entry expires, if it is a hash with any."""
        first_ms = first_due_of(entry.value, entry.type) if type(entry) is Entry else 0
        if first_ms and physical not in self.hashes:
            self.hashes[physical] = Hashes(LsmSpace(self, physical))
        if physical in self.hashes:
            self.hashes[physical].expect(key, first_ms)

    def _edit(self, space: LsmSpace, key: bytes, type_: int, steps: bytes, sequence: int) -> None:
        """Change a collection's elements: in place, unless a snapshot or older data has it."""
        entry = self._before(space, key)
        memtable = self.tree.active
        own: MemtableSpace = memtable.spaces[space.number]
        live = live_in(entry, type_)
        if live is not None:
            before_ms = first_due_of(live, type_)
            grown = edit_in_place(live, steps, memtable.shared_until())
            if grown is not None:
                own.data_bytes += grown
                if before_ms != first_due_of(live, type_):
                    self.expect_fields(space.number, key, entry)
                return
        self._put(space.number, key, edited(entry, type_, steps, sequence), sequence)

    def _put_many(
        self, physical: int, keys: list[bytes], values: list[Stored], sequence: int
    ) -> None:
        """_put() for each key and the value with the same index."""
        memtable = self.tree.active
        space: MemtableSpace = memtable.spaces[physical]
        tally: Tally = memtable.tallies[physical]
        if memtable.emptied.bounds:
            for key in keys:
                memtable.emptied = limited(memtable.emptied.without(physical, key))
        if self.tree.frozen:
            for key in set(keys):
                self.tree.note_hidden(physical, key)
        before = space.put_many(keys, values, sequence, memtable.pins.newest)
        for at in range(len(keys)):
            entry = values[at]
            tally.note(keys[at], before[at], entry)
            if self.hashes or type(entry) is Entry:
                self.expect_fields(physical, keys[at], entry)

    def _delete_range(self, physical: int, start: bytes, stop: bytes | None, sequence: int) -> None:
        if stop is not None and start >= stop:
            return
        memtable = self.tree.active
        space, tally = memtable.spaces[physical], memtable.tallies[physical]
        is_all = start == b"" and stop is None
        if not is_all:
            self.tree.note_hidden_range(physical, start, stop)
        memtable.ranges = memtable.ranges.with_range(RangeDeletion(physical, start, stop, sequence))
        if is_all:
            # Snapshots hold on to the old MemtableSpace, so clearing copies nothing.
            memtable.spaces[physical] = space = MemtableSpace()
            memtable.tallies[physical] = Tally(space.map, cleared=True)
            self.hashes.pop(physical, None)
            return
        while keys := space.order.chunk(start, stop, 1000):
            for key in keys:
                if self.hashes:
                    self.expect_fields(physical, key, DELETED)
                before = space.delete(key, sequence, memtable.pins.newest)
                if before is not None:
                    tally.forget(key, before)
            start = keys[-1] + b"\0"
        # The range also hides an unknown number of older keys.
        tally.is_unknown = tally.is_unknown or not tally.cleared


def _from_memtable(tree: Tree, number: int) -> Tree:
    """Return the part of a tree that begins with tree.memtables[number]; the tables, past them."""
    memtables = tree.memtables[number:] or (Memtable(0),)
    return Tree(memtables[0], memtables[1:], tree.version)
