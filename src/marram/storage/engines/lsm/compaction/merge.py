"""Runs one MERGE job: reads table files, and writes new table files.

run() first checks that every input is the table that its TableMeta describes. Then it merges their
rows into outputs, which ascend, share no key, lie within the job's range, and are cut as
job.OutputCuts says. They are numbered from first_number on. When run() returns they are durable,
contents first and names second, and the caller applies job.edit(result.tables).

Values in blobs are neither read nor written, except for the blobs that job.collect names. Their
live values go to one new blob, which has the last of the task's numbers.

If run() raises, it removes the files that it made. One that can't be removed is an orphan, which
the next open removes. But if the process that asked for the merge has died, nothing is removed: the
store's next owner may have files with the same names already.

In memory are one open table and one window of rows for each input table of level 0 and for each
other input level, one output, all range deletions, and the keys in MergeResult.expired_keys.

Not here: choosing the job (picker.py), which rows are kept (survivors.py), the helper (worker.py).
Threading: run() and its callbacks run in one thread. Outputs are synced in background threads, one
after the other, because a sync takes a third as long as writing the table.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.env.api import Env, File, Task
from marram.foundation.env.layout import open_required, table_path
from marram.foundation.env.wrappers import FileWrapper
from marram.foundation.knobs import knob
from marram.storage.engines.lsm.compaction.job import EXPIRED_KEYS_LIMIT, MERGE, Job, OutputCuts
from marram.storage.engines.lsm.compaction.survivors import Retention, compact, kept_ranges
from marram.storage.engines.lsm.files.blob import BlobWriter
from marram.storage.engines.lsm.files.blobs import BlobCollector, BlobReferences, OpenBlobs
from marram.storage.engines.lsm.files.new_files import NewFiles, NewTable
from marram.storage.engines.lsm.files.table_meta import check_table, may_have_field_deadlines
from marram.storage.engines.lsm.files.window import CopiedWindow, RowWindow
from marram.storage.engines.lsm.ranges.coverage import clip, stored_stop
from marram.storage.engines.lsm.read.chain import Part
from marram.storage.engines.lsm.versions.meta import BlobRef, TableMeta
from marram.storage.engines.sstable.block import stored_key
from marram.storage.engines.sstable.ranges import RangeDeletion
from marram.storage.engines.sstable.table import Table
from marram.storage.engines.sstable.writer import TableOptions, TableWriter

# numbers_needed() allows for outputs that are this many times as large as the inputs, because
# compression may have been turned off since the inputs were written.
_GROWTH = 4
# The size of a range deletion in a table, not counting its keys.
_RANGE_BYTES = 18
# After a delay, a rate-limited merge catches up on at most this much time at full speed.
_BURST_NS = 200_000_000
# How much of an output may be written but not yet sent to the disk.
_UNSENT_BYTES = knob("lsm.compaction.unsent_bytes", 8 * 1024 * 1024)
# How often a merge that waits for its rate limit checks whether it was cancelled, in seconds.
_WAIT_S = 0.1
# How many blobs a merge keeps open to collect their values.
_OPEN_BLOBS = knob("lsm.compaction.open_blobs", 64)


class Cancelled(Exception):
    """The merge was cancelled, and has left no files. This exception never leaves the engine."""


class MergeTask(NamedTuple):
    """All that a merge needs, as plain values, so that another process can run it.

    directory, store_id: of the store; the id has 16 bytes. job: of kind MERGE.
    first_number, numbers: its files get numbers in [first_number, first_number + numbers), which
        nothing else uses. numbers_needed() says how many to reserve.
    expired_ms: rows with 0 < deadline <= this have expired, in ms since 1970; 0 for none.
    options: of the outputs.
    rate_bytes_s: about how many bytes a second it may read and write together; 0 for no limit.
    """

    directory: str
    store_id: bytes
    job: Job
    first_number: int
    numbers: int
    expired_ms: int
    options: TableOptions
    rate_bytes_s: int = 0

    @property
    def outputs(self) -> range:
        """The file numbers that are reserved for its tables and its blob."""
        return range(self.first_number, self.first_number + self.numbers)


class MergeResult(NamedTuple):
    """What a merge did.

    tables: the durable outputs, in order. Their covered_bytes is 0, because computing it needs the
        current Version.
    expired_keys: the stored keys whose newest row among the inputs had expired and was removed,
        ascending. There are at most job.EXPIRED_KEYS_LIMIT; further expired rows stay.
    bytes_read, bytes_written: of the files, including headers, indexes and checksums.
    """

    tables: tuple[TableMeta, ...]
    expired_keys: tuple[bytes, ...]
    rows_read: int
    rows_written: int
    bytes_read: int
    bytes_written: int


def _never() -> bool:
    return False


def run(
    env: Env,
    task: MergeTask,
    *,
    progress: Callable[[int, int], None] | None = None,
    cancelled: Callable[[], bool] = _never,
    abandoned: Callable[[], bool] = _never,
) -> MergeResult:
    """Run a merge. progress(bytes read, bytes written) and cancelled() are called once per read.

    abandoned: whether the process that asked for the merge has died; called if the merge fails.

    Raises Cancelled; Corruption, UnsupportedFormat: of an input; InvalidArgument: not a MERGE;
    OSError; and what the callbacks raise.
    """
    if task.job.kind != MERGE:
        raise InvalidArgument(f"the job must be a merge, not a {task.job.kind}")
    pace = _Pacer(env, task.rate_bytes_s, progress, cancelled)
    outputs = _Outputs(env, task, pace)
    try:
        merge = _Merge(env, task, pace)
        merge.check_inputs()
        expired_keys = merge.write_to(outputs)
    except BaseException:
        if not abandoned():
            outputs.remove()
        raise
    return MergeResult(
        tuple(outputs.tables),
        expired_keys,
        merge.rows_read,
        sum(table.rows for table in outputs.tables),
        pace.read_bytes,
        pace.written_bytes,
    )


def numbers_needed(job: Job) -> int:
    """Return how many file numbers to reserve for a job. Reserving too many costs nothing.

    Each output has two thirds of target_bytes, or ends at a boundary, or is the last. If the
    numbers still run out, because outputs compress much worse than inputs, the last table takes all
    remaining rows.
    """
    blobs = 1 if job.collect else 0
    if not job.target_bytes:
        return 1 + blobs
    return 2 + blobs + len(job.boundaries) + 3 * _GROWTH * job.input_bytes // (2 * job.target_bytes)


class _Pacer:
    """Limits the rate of a merge, reports its progress, and checks for cancellation.

    read_bytes, written_bytes: what its files have read and written so far.
    """

    __slots__ = (
        "_cancelled",
        "_due_ns",
        "_env",
        "_paid_bytes",
        "_progress",
        "_rate_bytes_s",
        "read_bytes",
        "written_bytes",
    )

    def __init__(
        self,
        env: Env,
        rate_bytes_s: int,
        progress: Callable[[int, int], None] | None,
        cancelled: Callable[[], bool],
    ) -> None:
        self._env = env
        self._rate_bytes_s = rate_bytes_s
        self._progress = progress
        self._cancelled = cancelled
        self.read_bytes = 0
        self.written_bytes = 0
        # The rate limit allows _paid_bytes to have been read and written by the time _due_ns.
        self._paid_bytes = 0
        self._due_ns = 0

    def step(self) -> None:
        """Call this between reads: it reports progress, lets other threads run, keeps the rate.

        Raises Cancelled, and what progress() raises.
        """
        if self._cancelled():
            raise Cancelled
        if self._progress is not None:
            self._progress(self.read_bytes, self.written_bytes)
        self._env.pause()
        if self._rate_bytes_s:
            self._keep_rate()

    def _keep_rate(self) -> None:
        total = self.read_bytes + self.written_bytes
        now_ns = self._env.monotonic_ns()
        self._due_ns = max(self._due_ns, now_ns - _BURST_NS)
        self._due_ns += (total - self._paid_bytes) * 1_000_000_000 // self._rate_bytes_s
        self._paid_bytes = total
        left_s = (self._due_ns - now_ns) / 1e9
        # Count the waits and not the clock: a simulated clock need not move (Env.wait).
        while left_s > 0:
            self._env.wait(min(left_s, _WAIT_S))
            left_s -= _WAIT_S
            if self._cancelled():
                raise Cancelled
            if left_s > 0 and self._progress is not None:
                self._progress(self.read_bytes, self.written_bytes)
        self._due_ns = min(self._due_ns, max(now_ns, self._env.monotonic_ns()))


class _MeteredFile(FileWrapper):
    """A file whose bytes are counted."""

    __slots__ = ("_pace",)

    def __init__(self, file: File, pace: _Pacer) -> None:
        super().__init__(file)
        self._pace = pace

    def read(self, size: int, offset: int) -> bytes:
        data = self._file.read(size, offset)
        self._pace.read_bytes += len(data)
        return data

    def expect(self, size: int, offset: int) -> bytes:
        data = self._file.expect(size, offset)
        self._pace.read_bytes += len(data)
        return data

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        self._file.write(data, offset)
        self._pace.written_bytes += len(data)

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        self.write(b"".join(pieces), offset)


class _BackgroundCall:
    """A call that runs in a thread of its own, or at once if no thread can be started."""

    __slots__ = ("_error", "_task", "_work")

    def __init__(self, env: Env, work: Callable[[], None]) -> None:
        self._error: BaseException | None = None
        self._work = work
        self._task: Task | None = None
        try:
            self._task = env.start("marram-table-sync", self._run)
        except RuntimeError:  # no more threads
            self._run()

    def is_done(self) -> bool:
        """Whether wait() would return at once."""
        return self._task is None or self._task.join(0)

    def wait(self) -> None:
        """Wait until the call has ended, and raise what it raised."""
        if self._task is not None:
            self._task.join()
        if self._error is not None:
            raise self._error

    def _run(self) -> None:
        try:
            self._work()
        except BaseException as error:
            self._error = error


class _OutputFile(_MeteredFile):
    """An output file. It is written back in the background, so the merge need not wait."""

    __slots__ = ("_env", "_sending", "_unsent_bytes")

    def __init__(self, env: Env, file: File, pace: _Pacer) -> None:
        super().__init__(file, pace)
        self._env = env
        self._sending: _BackgroundCall | None = None
        self._unsent_bytes = 0

    def write_back(self, size: int, offset: int) -> None:
        self._unsent_bytes += size
        if self._sending is not None:
            if self._unsent_bytes < _UNSENT_BYTES and not self._sending.is_done():
                return
            self._sending.wait()
        unsent, self._unsent_bytes = self._unsent_bytes, 0
        send = partial(self._file.write_back, unsent, offset + size - unsent)
        self._sending = _BackgroundCall(self._env, send)

    def sync(self) -> None:
        if self._sending is not None:
            self._sending.wait()
        self._file.sync()

    def close(self) -> None:
        if self._sending is not None:
            # Either sync() has raised this error already, or the file is being discarded.
            with suppress(OSError):
                self._sending.wait()
        self._file.close()


class _Merge:
    """Opens the inputs of a merge, and passes their merged rows to the outputs."""

    __slots__ = ("_env", "_has_field_deadlines", "_pace", "_ranges", "_task", "rows_read")

    def __init__(self, env: Env, task: MergeTask, pace: _Pacer) -> None:
        self._env = env
        self._task = task
        self._pace = pace
        self._ranges: list[RangeDeletion] = []
        self._has_field_deadlines = False
        self.rows_read = 0

    def check_inputs(self) -> None:
        """Check each input against its description, and collect all their range deletions."""
        for meta in self._task.job.tables:
            self._pace.step()
            table = self._open(meta)
            self._ranges += table.ranges
            self._has_field_deadlines |= may_have_field_deadlines(table)
            table.close()

    def write_to(self, outputs: _Outputs) -> tuple[bytes, ...]:
        """Merge everything into the outputs; return the keys of the expired rows it removed."""
        job = self._task.job
        retention = Retention(self._task.expired_ms, job.below, job.kept_after)
        outputs.begin(kept_ranges(self._ranges, retention), self._has_field_deadlines)
        sources = [
            self._rows(tables)
            for level, all_tables in self._task.job.inputs
            # Each table of level 0 is a source of its own; those of another level form one.
            for tables in ([[table] for table in all_tables] if level == 0 else [all_tables])
        ]
        expired_keys: list[bytes] = []
        try:
            for window in compact(
                sources, retention, self._ranges, expired_keys, EXPIRED_KEYS_LIMIT
            ):
                outputs.take(window)
            outputs.end()
        finally:
            for source in sources:
                # Closing the generator closes the table that it is reading.
                source.close()
        return tuple(expired_keys)

    def _rows(self, tables: Iterable[TableMeta]) -> Generator[Part, None, None]:
        """Yield the rows of a sorted run of tables. Only one of them is open at a time."""
        for meta in tables:
            table = self._open(meta)
            try:
                read_bytes = 0
                for part in table.stretches():
                    # One read fetches many blocks, so call step() only after an actual read.
                    if self._pace.read_bytes > read_bytes:
                        self._pace.step()
                        read_bytes = self._pace.read_bytes
                    self.rows_read += part[2] - part[1]
                    yield part
            finally:
                table.close()

    def _open(self, meta: TableMeta) -> Table:
        """Open an input, and check it against its description. Raises Corruption."""
        path = table_path(self._task.directory, meta.number)
        file = _MeteredFile(open_required(self._env, path), self._pace)
        try:
            table = Table.open(file, meta.number, self._task.store_id)
            check_table(table, meta, path)
        except BaseException:
            file.close()
            raise
        return table


class _Outputs:
    """Writes the output tables of a merge, one after the other. tables: the finished ones.

    An output can begin at the key of a row or at a *split key*. Split keys are the keys at which a
    range deletion starts or crosses a boundary. So the keys that a range deletion covers belong to
    some output even where there are no rows, and no part of a range deletion is lost.
    """

    def __init__(self, env: Env, task: MergeTask, pace: _Pacer) -> None:
        self._env = env
        self._task = task
        self._pace = pace
        self._cuts = OutputCuts(task.job)
        self._ranges: list[RangeDeletion] = []
        self._has_field_deadlines = False
        self._split_keys: list[bytes] = []
        self._next_split = 0
        self._asked = b""  # the last key that _ask() got
        numbers = iter(task.outputs).__next__
        self._files = NewFiles(env, task.directory, task.store_id, task.options, numbers)
        self._blobs = {ref.number: ref for table in task.job.tables for ref in table.blobs}
        self._references: list[BlobReferences] = []  # one for each output, if the inputs have blobs
        self._blob: BlobWriter | None = None
        self._collector: BlobCollector | None = None
        self._sources: OpenBlobs | None = None
        if task.job.collect:
            self._begin_collecting()
        self.tables: list[TableMeta] = []
        # This is the output table that is being written.
        self._table: NewTable | None = None
        self._syncing: _BackgroundCall | None = None  # the sync of the previous output
        self._start = b""  # the key at which `_table` begins
        self._range_bytes = 0

    def begin(self, ranges: list[RangeDeletion], has_field_deadlines: bool) -> None:
        """Prepare for the first row, and compute the split keys.

        ranges: the range deletions to keep.
        has_field_deadlines: whether hashes in the inputs may have fields with a deadline.
        """
        self._ranges, self._has_field_deadlines = ranges, has_field_deadlines
        keys = [boundary.key for boundary in self._task.job.boundaries]
        split_keys: set[bytes] = set()
        for deletion in ranges:
            start, stop = stored_key(deletion.keyspace, deletion.start), stored_stop(deletion)
            end = bisect_left(keys, stop) if stop is not None else len(keys)
            split_keys.add(start)
            split_keys.update(keys[bisect_left(keys, start) : end])
        self._split_keys = sorted(split_keys)

    def take(self, window: RowWindow | CopiedWindow) -> None:
        """Add the next rows, and move their values out of the blobs that are collected."""
        if self._collector is None:
            self.add(window)
            return
        for portion in self._collector.rows(window.versions()):
            self.add(RowWindow.of(portion))
            self._pace.step()

    def add(self, window: RowWindow | CopiedWindow) -> None:
        """Add rows, in order, as they are."""
        start = 0
        while start < len(window):
            first = stored_key(window.keyspace, window.key(start))
            self._pass_split_keys(first)
            if self._asked != first:
                self._ask(first)
            assert self._table is not None
            writer = self._table.writer
            stop = self._stretch(window, start, writer)
            window.write(writer, start, stop)
            if self._has_field_deadlines and isinstance(window, RowWindow):
                self._table.note_hashes(window)
            # A CopiedWindow never contains blob pointers.
            if self._blobs and not isinstance(window, CopiedWindow):
                self._references[-1].count(window.versions()[start:stop])
            start = stop

    def end(self) -> None:
        """Finish the last output and the blob, and wait until they are durable."""
        self._pass_split_keys(None)
        if self._table is not None:
            self._finish(None)
        self._await_synced()
        if self._blob is not None:
            made = self._blob.finish()
            if made is not None:
                self._blobs[made.number] = made
        if self._sources is not None:
            self._sources.close()
        if self.tables:
            self._files.sync_names()
        if self._blobs:
            self.tables = [
                replace(table, blobs=references.refs(self._blobs))
                for table, references in zip(self.tables, self._references, strict=True)
            ]

    def remove(self) -> None:
        """Remove every file that was made."""
        for each in (self._table, self._blob, self._sources):
            # An error in close() must not hide the error that ended the merge.
            with suppress(OSError):
                if each is not None:
                    each.close()
        with suppress(Exception):
            self._await_synced()
        self._files.remove()

    def _pass_split_keys(self, until: bytes | None) -> None:
        """Call _ask() for the split keys up to a stored key; None for all of them."""
        while self._next_split < len(self._split_keys):
            split_key = self._split_keys[self._next_split]
            if until is not None and split_key > until:
                return
            self._next_split += 1
            self._ask(split_key)
            self._range_bytes += _RANGE_BYTES + 2 * len(split_key)

    def _ask(self, key: bytes) -> None:
        """Make sure that an output is open for the next stored key; cut the current one if due."""
        self._asked = key
        size_bytes = 0
        if self._table is not None:
            size_bytes = self._table.writer.size_bytes + self._range_bytes
        if self._cuts.cut_before(key, size_bytes) and not self._is_last():
            self._finish(key)
        if self._table is None:
            self._open(key)

    def _is_last(self) -> bool:
        """Whether the current output has the last number, and so takes all remaining rows."""
        return len(self.tables) + 1 == self._table_numbers

    def _stretch(self, window: RowWindow | CopiedWindow, start: int, writer: TableWriter) -> int:
        """Return up to which index the rows from `start` on can be written without a cut."""
        room = self._cuts.small_bytes - writer.size_bytes - self._range_bytes
        if room <= 0 and self._is_last():
            return len(window)  # the last output is never cut
        stop = window.reach(start, room)
        split_key = (
            self._split_keys[self._next_split] if self._next_split < len(self._split_keys) else None
        )
        for bound in (self._cuts.next_key, split_key):
            if bound is not None and bound[0] == window.keyspace:
                stop = window.find(bound[1:], start + 1, stop)
        return stop

    def _open(self, key: bytes) -> None:
        """Begin an output at a stored key."""
        assert len(self.tables) < self._table_numbers, "the last number takes all the rest"
        wrapped = partial(_OutputFile, self._env, pace=self._pace)
        self._table = NewTable(self._files, wrapped=wrapped)
        self._start = key
        self._range_bytes = 0
        if self._blobs:
            self._references.append(BlobReferences())

    @property
    def _table_numbers(self) -> int:
        """How many of the task's numbers are for tables; the last one may be for a blob."""
        return self._task.numbers - (1 if self._task.job.collect else 0)

    def _begin_collecting(self) -> None:
        task = self._task
        refs: dict[int, BlobRef] = {number: self._blobs[number] for number in task.job.collect}

        def metered(file: File) -> File:
            return _MeteredFile(file, self._pace)

        number = task.outputs[-1]
        self._files.numbers.append(number)
        self._blob = BlobWriter(
            self._env, task.directory, lambda: number, task.store_id, task.options, metered
        )
        self._sources = OpenBlobs(self._env, task.directory, task.store_id, _OPEN_BLOBS, metered)
        self._collector = BlobCollector(self._sources, refs, self._blob)

    def _finish(self, stop: bytes | None) -> None:
        """End the current output before a stored key; None if it is the last output."""
        assert self._table is not None
        meta = self._table.finish(clip(self._ranges, self._start, stop))
        assert meta is not None, "an output begins at a row or a range deletion"
        # Report progress now: building the filter was slow, and waiting for the sync may be too.
        self._pace.step()
        self._await_synced()
        self._syncing = _BackgroundCall(self._env, self._table.sync)
        self._table = None
        self.tables.append(meta)

    def _await_synced(self) -> None:
        """Wait until the previous output is durable. Raises OSError."""
        syncing, self._syncing = self._syncing, None
        if syncing is not None:
            syncing.wait()
