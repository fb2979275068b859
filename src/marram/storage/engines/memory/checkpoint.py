"""The memory engine's checkpoint.N: the whole map at one position, as one sorted table.

The table's properties record that position. The rows are the state after exactly that batch, and
recovery replays the log from there. A checkpoint is written from a snapshot, one slice of keys at a
time, and a large collection one slice of elements at a time. It holds the GIL for one slice at
most, so writes continue meanwhile.

Not here: the table format (sstable/), and switching generations (store/generations.py).
Threading: write_checkpoint() runs in the background. load_checkpoint() fills spaces that no other
thread uses yet.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from marram.compiled import state
from marram.errors import Closed, Corruption, Error, UnsupportedFormat
from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.coding.entry import flat_values
from marram.foundation.env.api import Env, File
from marram.foundation.env.layout import checkpoint_path
from marram.foundation.knobs import knob
from marram.storage.engines.contract import SLICE_KEYS, EngineContext, Lock, Origin, Progress
from marram.storage.engines.memory.keyspace import Link
from marram.storage.engines.memory.pins import RowColumns, Snapshot
from marram.storage.engines.memory.space import Space
from marram.storage.engines.sstable.block import Row, stored_key
from marram.storage.engines.sstable.frozen import FrozenRows
from marram.storage.engines.sstable.reader import Table
from marram.storage.engines.sstable.writer import TableOptions, TableWriter

Slice = tuple[int, RowColumns | FrozenRows]
"""Consecutive rows of one keyspace: (keyspace, rows)."""

_ENGINE = b"memory"
# A checkpoint is only read whole, and larger blocks load faster.
_BLOCK_BYTES = knob("memory.checkpoint.block_bytes", 16 * 1024)

# Keys in a slice. Small slices would make a checkpoint slow, because a busy writer keeps the GIL
# for long between two of them; and until it ends, the writer must save the old value of each key
# that is still to come. Copying rows takes a tenth of the time of creating objects for them.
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
        release: Callable[[Snapshot], list[dict[bytes, Link]]],
    ) -> None:
        """pin: the state to write; release: unpins it."""
        self.position: int = pin.position
        self._context = context
        self._number = number
        self._pin = pin
        self._release = release
        self._must_remove = False  # whether end() has to remove checkpoint.N
        self._check: Callable[[], None] = lambda: None  # from write() on, the store's

    def write(self, origin: Origin, check: Callable[[], None], progress: Progress | None) -> None:
        """Stream the pinned state to checkpoint.N. Raises OSError."""
        env, directory, options, lock, *_ = self._context
        self._check = check
        compression = options.compression
        copies = compression == "none" and state() == "compiled"
        # Include expired rows (now_ms 0): a command that began earlier may still remove a deadline.
        slices = _slices_of(self._pin, 0, lock, check, progress, copies=copies)
        self._must_remove = True
        write_checkpoint(env, directory, self._number, origin, slices, compression)

    @contextlib.contextmanager
    def switching(self) -> Iterator[None]:
        """Keep the checkpoint if the switch of `version` happened, or may have happened."""
        self._must_remove = False
        try:
            yield
        except OSError:  # only this error means that `version` is unchanged
            self._must_remove = True
            raise

    def end(self) -> None:
        """Release the snapshot. Remove the checkpoint, unless it became a generation."""
        env, directory, _, lock, *_ = self._context
        if self._must_remove:
            path = checkpoint_path(directory, self._number)
            with contextlib.suppress(OSError):  # recovery removes it as well
                if env.exists(path):
                    env.remove(path)
        with lock:
            retired = self._release(self._pin)
        _free(env, retired)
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
        self._must_remove = True  # whether end() has to remove checkpoint.N
        self._writer = CheckpointWriter(
            context.env, context.directory, number, origin, context.options.compression
        )

    def add(self, rows: list[Row]) -> None:
        """Write the next rows. Raises InvalidArgument, OSError."""
        self._writer.add(rows)

    def finish(self) -> None:
        """Make the checkpoint durable, and read the map from it. Raises OSError, Corruption."""
        self._writer.finish()
        context, origin = self._context, self._origin
        load_checkpoint(context.env, context.directory, self._number, origin.store_id, self._into)
        for space in self._into:
            space.map.end_loading()

    @contextlib.contextmanager
    def switching(self) -> Iterator[Callable[[], None]]:
        """See contract.Replacement."""
        self._must_remove = False
        try:
            yield self._take_over
        except OSError:
            self._must_remove = True
            raise

    def files(self) -> frozenset[str]:
        """Return no names: the checkpoint is the only file."""
        return frozenset()

    def end(self) -> None:
        """Remove the checkpoint, unless it became a generation."""
        with contextlib.suppress(OSError):  # recovery removes it as well
            self._writer.close()
            if self._must_remove:
                self._context.env.remove(checkpoint_path(self._context.directory, self._number))


class CheckpointWriter:
    """Writes checkpoint.N from rows in table order, until finish() or close().

    On an error the file is left for the caller (or the next recovery) to remove.
    """

    def __init__(
        self, env: Env, directory: str, generation: int, origin: Origin, compression: str
    ) -> None:
        """Raises OSError."""
        self._env = env
        self._directory = directory
        self._origin = origin
        path = checkpoint_path(directory, generation)
        if env.exists(path):  # left by a checkpoint that failed or that a crash cut short
            env.remove(path)
        self._file = env.open(path, write=True, create=True, exclusive=True)
        try:
            options = TableOptions(_BLOCK_BYTES, compression)
            self._table = TableWriter(self._file, generation, origin.store_id, options)
        except BaseException:
            self._file.close()
            raise

    def add(self, rows: list[Row]) -> None:
        """Write the next rows, then let other threads run. Raises InvalidArgument, OSError."""
        if rows:
            self._table.add_many(rows)
        self._env.pause()

    def add_columns(
        self,
        keyspace: int,
        keys: list[bytes],
        values: list[bytes],
        deadlines: Sequence[int] | None,
        types: Sequence[int] | None,
    ) -> None:
        """Like add(), for rows of one keyspace that are given by column. Raises OSError.

        values: bytes, or live collections that don't change meanwhile.
        """
        if types is not None:
            values = flat_values(values, self._env.pause)
        self._table.add_columns(keyspace, keys, values, deadlines, types)
        self._env.pause()

    def add_frozen(self, keyspace: int, rows: FrozenRows) -> None:
        """Like add(), for plain rows of one keyspace; mostly without the GIL. Raises OSError."""
        at = 0
        while at < rows.count:
            at = self._table.add_frozen(keyspace, rows, at, rows.count)

    def finish(self) -> int:
        """Make it durable; returns its size in bytes. Raises OSError."""
        origin = self._origin
        info = self._table.finish(
            {
                "engine": _ENGINE,
                "epoch": origin.epoch,
                "sequence": origin.sequence,
                "time_ms": origin.time_ms,
                "chain": origin.chain,
            }
        )
        self._file.sync()
        self._env.sync_dir(self._directory)
        self._file.close()
        return info.size_bytes

    def close(self) -> None:
        """Close the file; idempotent. Raises OSError."""
        self._file.close()


def write_checkpoint(
    env: Env,
    directory: str,
    generation: int,
    origin: Origin,
    slices: Iterable[Slice],
    compression: str = "none",
) -> int:
    """Write checkpoint.N and make it durable; returns its size in bytes. Raises OSError.

    slices: the map's rows, in table order. The GIL is held for one slice at most.
    On an error the file is left for the caller (or the next recovery) to remove.
    """
    writer = CheckpointWriter(env, directory, generation, origin, compression)
    try:
        for keyspace, rows in slices:
            if isinstance(rows, FrozenRows):
                writer.add_frozen(keyspace, rows)
            else:
                writer.add_columns(keyspace, *rows)
        return writer.finish()
    finally:
        writer.close()


def by_column(slices: Iterable[list[Row]]) -> Iterator[Slice]:
    """Convert lists of rows in table order to the slices that write_checkpoint() takes."""
    for rows in slices:
        for keyspace, group in groupby(rows, key=itemgetter(0)):
            _, keys, values, deadlines, types = (
                list(column) for column in zip(*group, strict=True)
            )
            yield keyspace, (keys, values, deadlines, types)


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


def open_checkpoint(env: Env, path: str) -> File:
    """Open a checkpoint for reading. Raises Corruption if it is missing."""
    try:
        return env.open(path)
    except FileNotFoundError:
        raise Corruption("the file is missing", path) from None


def load_checkpoint(
    env: Env, directory: str, generation: int, store_id: bytes, spaces: list[Space]
) -> Origin:
    """Fill empty spaces from checkpoint.N. Raises Corruption, UnsupportedFormat."""
    path = checkpoint_path(directory, generation)
    file = open_checkpoint(env, path)
    try:
        table = Table.open(file, generation, store_id)
        origin = origin_of(table, path, store_id)
        if table.largest[:1] >= _END:
            raise Corruption(f"keyspace {table.largest[0]} out of range", path)
        for keyspace in range(KEYSPACES):
            start, stop = stored_key(keyspace, b""), stored_key(keyspace + 1, b"")
            space = spaces[keyspace]
            space.map.begin_loading(table.most_rows(start, stop))
            for block, first, end in table.stretches(start, stop):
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
        raise Corruption("the checkpoint does not say its position", path)
    epoch, sequence, time_ms = numbers
    chain = properties.get("chain", 0)  # none in the checkpoints of older versions
    return Origin(store_id, epoch, sequence, time_ms, chain)  # type: ignore[arg-type]


def _free(env: Env, retired: list[dict[bytes, Any]]) -> None:
    """Free old versions in small steps: freeing all at once would stall every thread."""
    for links in retired:
        while links:
            for _ in range(min(1000, len(links))):
                links.popitem()
            env.pause()
