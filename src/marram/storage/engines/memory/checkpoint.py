"""The memory engine's checkpoint.N: the whole map at one position, as one sorted table.

The table's properties record that position. The rows are the state after exactly that batch, and
recovery replays the log from there. A checkpoint is written from a snapshot, one slice of keys at a
time, and a large collection one slice of elements at a time. It holds the GIL for one slice at
most, so writes continue meanwhile.

Not here: the table format (sstable/), and switching generations (store/checkpoint/generations.py).
Threading: a checkpoint is written in the background. load_checkpoint() fills spaces that no other
thread uses yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing, nullcontext, suppress

from marram.compiled import state
from marram.errors import Closed, Corruption, Error, UnsupportedFormat
from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.coding.entry import flat_values
from marram.foundation.env.api import Env
from marram.foundation.env.layout import checkpoint_path, open_required
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS, EngineContext, Lock, Origin, Progress
from marram.storage.engines.memory.pins import RowColumns, Snapshot
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.block import Row, stored_key
from marram.storage.engines.sstable.frozen import FrozenRows
from marram.storage.engines.sstable.output import TableOutput
from marram.storage.engines.sstable.table import Table
from marram.storage.engines.sstable.writer import TableOptions

Slice = tuple[int, RowColumns | FrozenRows]
"""Consecutive rows of one keyspace: (keyspace, rows)."""

_ENGINE = b"memory"
# A checkpoint is only read whole, and larger blocks load faster.
_BLOCK_BYTES = knob("memory.checkpoint.block_bytes", 16 * 1024)

# The number of keys in a slice. Small slices would make a checkpoint slow, because a busy writer
# holds the GIL for a long time between two slices. A slow checkpoint costs memory: the writer must
# save the old value of each changed key that the checkpoint has not reached.
# _COPIES is larger because copying rows takes a tenth of the time of creating objects for them.
_SLICE = knob("memory.checkpoint.slice", 4 * SLICE_KEYS)
_COPIES = knob("memory.checkpoint.copies", 32 * SLICE_KEYS)

_END = bytes((KEYSPACES,))  # above the stored keys of all keyspaces


class MemoryGeneration:
    """The next generation of the memory engine; a contract.NewGeneration."""

    def __init__(
        self,
        context: EngineContext,
        number: int,
        pin: Snapshot,
        release: Callable[[Snapshot], list[Iterator[bool]]],
    ) -> None:
        """pin: the state to write; release: unpins it."""
        self.position: int = pin.position
        self._context = context
        self._number = number
        self._pin = pin
        self._release = release
        self._check: Callable[[], None] = lambda: None  # write() replaces it by the store's check

    def write(self, origin: Origin, check: Callable[[], None], progress: Progress | None) -> None:
        """Stream the pinned state to checkpoint.N. Raises OSError."""
        env, directory, options, lock, *_ = self._context
        self._check = check
        compression = options.compression
        copies = compression == "none" and state() == "compiled"
        # Include expired rows (now_ms 0): a command that began earlier may still remove a deadline.
        slices = _slices_of(self._pin, 0, lock, check, progress, copies=copies)
        with closing(CheckpointWriter(env, directory, self._number, origin, compression)) as writer:
            for keyspace, rows in slices:
                writer.add_slice(keyspace, rows)
            writer.finish()

    def switching(self) -> AbstractContextManager[None]:
        """Nothing in this engine depends on which generation is the active one."""
        return nullcontext()

    def end(self, is_kept: bool) -> None:
        """Release the snapshot."""
        env, lock = self._context.env, self._context.lock
        with lock:
            retired = self._release(self._pin)
        while retired:
            with lock:
                if not next(retired[-1], False):
                    retired.pop()
            env.pause()
        for space in self._pin.spaces:
            start: bytes | None = b""
            # Unhide the keys that were added meanwhile (space.py), for the next checkpoint.
            while start is not None and not self._is_closing():
                with lock:
                    start = space.map.show(start, 16 * SLICE_KEYS, self._pin.pins.oldest)
                env.pause()

    def _is_closing(self) -> bool:
        try:
            self._check()
        except Error as error:
            return isinstance(error, Closed)
        return False


class MemoryReplacement:
    """Another store's rows, written to replace the map; a contract.Replacement."""

    def __init__(
        self,
        context: EngineContext,
        number: int,
        origin: Origin,
        into: list[Space],
        take_over: Callable[[], None],
    ) -> None:
        """into: empty spaces, which get the rows. take_over(): makes those spaces the map."""
        self._context = context
        self._number = number
        self._origin = origin
        self._into = into
        self._take_over = take_over
        self._writer = CheckpointWriter(
            context.env, context.directory, number, origin, context.options.compression
        )

    def add(self, rows: list[Row]) -> None:
        """Write the next rows. Raises InvalidArgument, OSError."""
        self._writer.add(rows)

    def finish(self) -> None:
        """Make the checkpoint durable, and check that it loads. Raises OSError, Corruption."""
        self._writer.finish()
        context = self._context
        load_checkpoint(context.env, context.directory, self._number, self._origin.store_id, None)

    def load(self) -> None:
        """Read the map from the checkpoint. Raises OSError, Corruption."""
        context, origin = self._context, self._origin
        load_checkpoint(context.env, context.directory, self._number, origin.store_id, self._into)
        for space in self._into:
            space.map.end_loading()

    def switching(self) -> AbstractContextManager[Callable[[], None]]:
        """See contract.Replacement."""
        return nullcontext(self._take_over)

    def files(self) -> frozenset[str]:
        """Return no names: the checkpoint is the only file."""
        return frozenset()

    def end(self, is_kept: bool) -> None:
        """Close the checkpoint."""
        with suppress(OSError):
            self._writer.close()


class CheckpointWriter(TableOutput):
    """Writes checkpoint.N from rows in table order, until finish() or close().

    On an error the file is left for the store (or the next recovery) to remove.
    """

    def __init__(
        self, env: Env, directory: str, generation: int, origin: Origin, compression: str
    ) -> None:
        """Raises OSError."""
        self._env = env
        self._directory = directory
        self._origin = origin
        path = checkpoint_path(directory, generation)
        # A failed or crashed checkpoint may have left this file.
        if env.exists(path):
            env.remove(path)
        options = TableOptions(_BLOCK_BYTES, compression)
        super().__init__(env, path, generation, origin.store_id, options)

    def add(self, rows: list[Row]) -> None:
        """Write the next rows, then let other threads run. Raises InvalidArgument, OSError."""
        if rows:
            self.writer.add_many(rows)
        self._env.pause()

    def add_slice(self, keyspace: int, rows: RowColumns | FrozenRows) -> None:
        """Add rows of one keyspace. FrozenRows are written mostly without the GIL.

        Values may be live collections that don't change meanwhile.
        """
        if isinstance(rows, FrozenRows):
            at = 0
            while at < rows.count:
                at = self.writer.add_frozen(keyspace, rows, at, rows.count)
            return
        keys, values, deadlines, types = rows
        if types is not None:
            values = flat_values(values, self._env.pause)
        self.writer.add_columns(keyspace, keys, values, deadlines, types)
        self._env.pause()

    def finish(self) -> None:
        """Make the checkpoint durable. Raises OSError."""
        origin = self._origin
        self.writer.finish(
            {
                "engine": _ENGINE,
                "epoch": origin.epoch,
                "sequence": origin.sequence,
                "time_ms": origin.time_ms,
                "chain": origin.chain,
            }
        )
        self.sync()
        self._env.sync_dir(self._directory)


def write_checkpoint(
    env: Env,
    directory: str,
    generation: int,
    origin: Origin,
    slices: Iterable[list[Row]],
    compression: str = "none",
) -> None:
    """Write checkpoint.N from lists of rows in table order. Raises InvalidArgument, OSError."""
    with closing(CheckpointWriter(env, directory, generation, origin, compression)) as writer:
        for rows in slices:
            writer.add(rows)
        writer.finish()


def _slices_of(
    pin: Snapshot,
    now_ms: int,
    lock: Lock,
    check: Callable[[], None],
    progress: Progress | None,
    *,
    copies: bool,
) -> Iterator[Slice]:
    """Like contract.rows_of(), but by column. copies: yield plain rows as FrozenRows."""
    total = len(pin)
    done = 0
    for keyspace in range(KEYSPACES):
        start: bytes | None = b""
        while start is not None:
            check()
            with lock:
                found = pin.stream_copies(keyspace, start, _COPIES) if copies else None
                rows, start = found or pin.stream_columns(keyspace, start, _SLICE, now_ms)
            count = rows.count if isinstance(rows, FrozenRows) else len(rows[0])
            if count:
                yield keyspace, rows
                done += count
                if progress is not None:
                    progress(min(done, total), max(done, total))


def load_checkpoint(
    env: Env, directory: str, generation: int, store_id: bytes, spaces: list[Space] | None
) -> Origin:
    """Fill empty spaces from checkpoint.N. Raises Corruption, UnsupportedFormat.

    spaces: None to check only that the file loads. Each block's rows are then dropped at once.
    """
    path = checkpoint_path(directory, generation)
    file = open_required(env, path)
    try:
        table = Table.open(file, generation, store_id)
        origin = origin_of(table, path, store_id)
        if table.largest[:1] >= _END:
            raise Corruption(f"keyspace {table.largest[0]} out of range", path)
        for keyspace in range(KEYSPACES):
            start, stop = stored_key(keyspace, b""), stored_key(keyspace + 1, b"")
            if spaces is not None:
                spaces[keyspace].map.begin_loading(table.most_rows(start, stop))
            for block, first, end in table.stretches(start, stop):
                space = Space() if spaces is None else spaces[keyspace]
                try:
                    space.load(block, first, end)
                except ValueError as error:
                    raise Corruption(str(error), path) from None
    finally:
        file.close()
    return origin


def origin_of(table: Table, path: str, store_id: bytes) -> Origin:
    """Return the origin in a checkpoint's properties. Raises Corruption, UnsupportedFormat."""
    properties = table.properties
    engine = properties.get("engine")
    if engine != _ENGINE:
        raise UnsupportedFormat(f"{path}: a checkpoint of engine {engine!r}")
    numbers = [properties.get(name) for name in ("epoch", "sequence", "time_ms")]
    if not all(isinstance(number, int) for number in numbers):
        raise Corruption("the checkpoint's properties lack its position", path)
    epoch, sequence, time_ms = numbers
    # Checkpoints of older releases have no "chain" property.
    chain = properties.get("chain", 0)
    return Origin(store_id, epoch, sequence, time_ms, chain)  # type: ignore[arg-type]
