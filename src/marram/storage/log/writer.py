"""Writing the log: reserving disk space, appending frames, syncing.

FrameWriter appends frames to one open file and tracks how far it is synced; the lsm engine's
manifest uses it too. LogWriter adds preallocated space, and writing through mapped memory.

Space is reserved before a frame is written, so a full disk refuses a write and never tears one.
A batch that adds data must also leave reserved space behind it: RESERVE bytes plus an eighth of the
log. On a full disk, deletions may use that space except for LAST_RESERVE, and clearing a keyspace
may use all of it.

* After sync(), every frame written before it is durable; `synced` says up to which offset.
  `on_synced` gets each new offset once, in ascending order, before `synced` has it.
* After an OSError from write() or sync(), the file's contents are unknown: the caller must stop
  (P4).
* `end`, `chain` and `batch_epoch` change only once a frame's bytes are stored. So a frame that was
  interrupted is written again at the same offset.
* The window, a memory mapping of a part of the file (env/api.py), lies in reserved space and is
  mapped from `end` on. It is released before the file is truncated or closed, because touching
  mapped memory beyond the end of a file kills the process with SIGBUS.
* If the file or its directory was removed, moved or replaced, writes fail within LOOK_MS, by the
  frames' timestamps. Recovery would never find what is written to such a file.

Not here: the order of commits (store/commit/group_commit.py), and when to start the next log.
Threading: one thread at a time calls write(). Another may call reserve() meanwhile, and any thread
may call sync().
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Protocol

from marram.foundation.coding.checksum import (
    KIND_CRC32,
    crc32,
    crc32_short,
    number_seed,
    place_start,
)
from marram.foundation.env.api import Env, File, MappedRange
from marram.foundation.env.layout import log_path
from marram.foundation.knobs import knob
from marram.foundation.native.gate import Mutex
from marram.storage.log.figures import Figures
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME,
    FRAME_CHECKED,
    FRAME_HEADER_SIZE,
    FRAME_MAGIC,
    KIND_BATCHES,
    KIND_SYNC_POINT,
    LOG,
    FileKind,
    LogHeader,
    pack_header,
    place_of,
)

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled code uses the C versions of these functions instead of importing them.
if not cython.compiled:
    from marram.foundation.coding.checksum import crc32_run
    from marram.foundation.coding.raw import blank, place, put_bytes, put_u32, put_u64

# A writer checks this often that its file is still at its path.
LOOK_MS = 1000

GROW_MIN = knob("log.writer.grow_min", 64 * 1024)
GROW_MAX = knob("log.writer.grow_max", 16 * 1024 * 1024)
RESERVE = 64 * 1024
# Only clearing a keyspace may use the last bytes of the reserved space. They also suffice for the
# checkpoint that follows the clearing.
LAST_RESERVE = 24 * 1024

# Besides the batches, reserve space for three frame headers: one each for the commit group in
# flight, the open commit group, and a sync point.
_SPARE = 3 * FRAME_HEADER_SIZE
_BLOCK = 4096

# The same constants under names that have C types, which avoids a lookup by name (writer.pxd).
_FRAME_SIZE, _CHECKED = FRAME_HEADER_SIZE, FRAME_CHECKED
_MAGIC = int.from_bytes(FRAME_MAGIC, "little")
_CHECKSUM_KIND = KIND_CRC32
_SIZE_MAX = 0xFFFFFFFF
_RESERVE, _GROW_MAX = RESERVE, GROW_MAX

# Hot path: copying a short record into a mapped window is 15 times as fast as pwrite(), which also
# releases the GIL. If another thread is busy, the writer gets the GIL back only a time slice later.
_WINDOW = knob("log.writer.window", 1024 * 1024)
_WINDOW_MIN = 8 * 1024
# Larger frames are written with a system call, because copying them into the mapped window would
# hold the GIL for too long.
_STORED_MAX = knob("log.writer.stored_max", 64 * 1024)
# The first write to preallocated space changes the file's metadata, which makes the sync 50 %
# slower on ext4. So when small frames are synced one by one, the space ahead of them is written
# once in advance, in chunks of this size.
_PREWRITTEN_BYTES = knob("log.writer.prewritten_bytes", 128 * 1024)
_PREWRITTEN_FRAME_MAX = knob("log.writer.prewritten_frame_max", 16 * 1024)
_LAST_BUCKET = len(Figures.BOUNDS_US)


class FrameSink(Protocol):
    """The methods of env.api.File that a FrameWriter uses."""

    @property
    def path(self) -> str:
        """See File."""
        ...

    def is_in_place(self) -> bool:
        """See File."""
        ...

    def write(self, data: bytes, offset: int) -> None:
        """See File."""
        ...

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        """See File."""
        ...

    def allocate(self, offset: int, size: int) -> None:
        """See File."""
        ...

    def sync_data(self) -> None:
        """See File."""
        ...

    def close(self) -> None:
        """See File."""
        ...


class FrameWriter:
    """A file of frames, open for appending. chain: the checksum of its last payload."""

    __slots__ = (
        "_has_sync_failed",
        "_memory",
        "_next_check_ms",
        "_place",
        "_reported",
        "_syncing",
        "_window",
        "_window_start",
        "_window_stop",
        "chain",
        "end",
        "file",
        "header",
        "on_synced",
        "synced",
    )

    def __init__(
        self, file: FrameSink, kind: FileKind, header: LogHeader, end: int, chain: int
    ) -> None:
        """Append to `file` from offset `end` on. Everything before `end` must be durable."""
        self.file: FrameSink = file
        self.header: LogHeader = header
        self.end: int = end
        self.chain: int = chain
        self.synced: int = end
        self._place = place_start(*place_of(header, kind))
        self._window: MappedRange | None = None
        # Compiled code accesses `_window` through this typed view, which is None if the mapping is
        # simulated. The view also prevents the mapping from being released while it is in use.
        self._memory: memoryview | None = None
        # At this time the writer checks again that its file is still at its path.
        self._next_check_ms = 0
        self._window_start = 0  # the window's offsets in the file
        self._window_stop = 0
        self._syncing = Mutex()
        # After a failed sync, earlier frames may never reach the disk, so later syncs must fail
        # too.
        self._has_sync_failed = False
        self.on_synced: Callable[[int], None] | None = None
        # This is the highest offset that `on_synced` has got; guarded by _syncing.
        self._reported = end

    def write_frame(
        self,
        payload: bytes,
        kind: int,
        count: int,
        first: int,
        epoch: int,
        time_ms: int,
        chain: int = -1,
    ) -> None:
        """Append one frame. Raises OSError, after which the caller must stop writing.

        kind: the frame kind. count: how many items the payload has; first: the first one's number.
        chain: the payload's checksum, if the caller has verified it; -1 to compute it here.
        """
        if time_ms >= self._next_check_ms:
            self._check_path(time_ms)
        size = len(payload)
        if size > _STORED_MAX:
            self._write_long([payload], kind, count, first, epoch, time_ms, chain)
            return
        if chain < 0:
            chain = (
                crc32_short(payload, 0, size, self.chain)
                if cython.compiled
                else crc32(payload, self.chain)
            )
        end = self.end
        stop = end + _FRAME_SIZE + size
        if cython.compiled:
            if self._memory is not None and stop <= self._window_stop:
                at = end - self._window_start
                assert at >= 0 and stop - self._window_start <= len(self._memory), "outside window"
                memory = place(self._memory, at)
                self._put_head(memory, size, kind, count, first, epoch, time_ms, chain)
                put_bytes(memory, _FRAME_SIZE, payload)
            else:
                frame = blank(_FRAME_SIZE + size)
                self._put_head(frame, size, kind, count, first, epoch, time_ms, chain)
                put_bytes(frame, _FRAME_SIZE, payload)
                self._store(frame)
        else:
            self._store(self._head(size, kind, count, first, epoch, time_ms, chain) + payload)
        self.end = stop
        self.chain = chain

    def _write_long(
        self,
        pieces: list[bytes],
        kind: int,
        count: int,
        first: int,
        epoch: int,
        time_ms: int,
        chain: int,
    ) -> None:
        """Append a frame with a long payload, whose pieces are written without being copied."""
        size = sum(map(len, pieces))
        if size > _SIZE_MAX:
            raise OverflowError(f"a frame's payload must be under 4 GiB, not {size} bytes")
        if chain < 0:
            chain = self.chain
            for piece in pieces:
                chain = crc32(piece, chain)
        head = self._head(size, kind, count, first, epoch, time_ms, chain)
        self.file.write_pieces([head, *pieces], self.end)
        self.end += _FRAME_SIZE + size
        self.chain = chain

    def _head(
        self, size: int, kind: int, count: int, first: int, epoch: int, time_ms: int, chain: int
    ) -> bytes:
        """Return the header of the next frame."""
        head = FRAME.pack(
            FRAME_MAGIC,
            size,
            kind,
            KIND_CRC32,
            0,
            count,
            first,
            epoch,
            time_ms,
            self.synced,
            chain,
            0,
        )[:FRAME_CHECKED]
        # This is number_seed(), inlined to save a call.
        seed = crc32(self.end.to_bytes(8, "little"), self._place)
        return head + crc32(head, seed).to_bytes(4, "little")

    def _put_head(
        self,
        memory: memoryview,
        size: int,
        kind: int,
        count: int,
        first: int,
        epoch: int,
        time_ms: int,
        chain: int,
    ) -> None:
        """Write the next frame's header to the start of `memory`, which must be large enough.

        It is for compiled code only, where it avoids the eleven objects that a struct would need.
        """
        put_u32(memory, 0, _MAGIC)
        put_u32(memory, 4, size)
        put_u32(memory, 8, kind | _CHECKSUM_KIND << 8)
        put_u32(memory, 12, count)
        put_u64(memory, 16, first)
        put_u64(memory, 24, epoch)
        put_u64(memory, 32, time_ms)
        put_u64(memory, 40, self.synced)
        put_u32(memory, 48, chain)
        seed = number_seed(self.end, self._place)
        put_u32(memory, 52, crc32_run(memory, 0, _CHECKED, seed))

    def _check_path(self, time_ms: int) -> None:
        """Raise OSError unless the file is still at its path."""
        if not self.file.is_in_place():
            why = "this file, or its directory, was removed, moved or replaced"
            raise FileNotFoundError(errno.ENOENT, why, self.file.path)
        self._next_check_ms = time_ms + LOOK_MS

    def sync(self) -> None:
        """Make all frames written so far durable. Raises OSError."""
        end = self.end
        self._sync_data(end)
        self.synced = max(self.synced, end)

    def sync_counted(self, figures: Figures, monotonic_ns: Callable[[], int]) -> int:
        """Sync the file, and add the duration to `figures`. Return the sync's start, in ns."""
        began_ns, end = monotonic_ns(), self.end
        self._sync_data(end)
        self.synced = max(self.synced, end)
        elapsed_ns = monotonic_ns() - began_ns
        figures.sync_counts[min(max(0, elapsed_ns // 32_001).bit_length(), _LAST_BUCKET)] += 1
        figures.syncs += 1
        figures.sync_sum_ns += elapsed_ns
        figures.sync_max_ns = max(figures.sync_max_ns, elapsed_ns)
        figures.recent_sync_ns += (elapsed_ns - figures.recent_sync_ns) // 8
        return began_ns

    def _sync_data(self, end: int) -> None:
        """Sync the file, whose frames reach `end`. Raises OSError, and then so do all later calls.

        One thread syncs at a time, because the kernel reports a failed write to one caller only.
        A second, concurrent sync would appear to succeed.
        """
        self._syncing.enter()
        try:
            if self._has_sync_failed:
                raise OSError(errno.EIO, "an earlier sync failed", self.file.path)
            self.file.sync_data()
            if self.on_synced is not None and end > self._reported:
                self._reported = end
                self.on_synced(end)
        except OSError:
            self._has_sync_failed = True
            raise
        finally:
            self._syncing.leave()

    def close(self) -> None:
        """Close the file without syncing it."""
        self._release_window()
        self.file.close()

    def _store(self, frame: bytes) -> None:
        """Put a frame's bytes into the file at `end`. Raises OSError."""
        self.file.write(frame, self.end)

    def _release_window(self) -> None:
        window, self._window = self._window, None
        self._memory = None
        self._window_start = self._window_stop = 0
        if window is not None:
            window.release()


class LogWriter(FrameWriter):
    """One log file, open for appending. batch_epoch: the epoch of the last batch."""

    __slots__ = (
        "_allocated",
        "batch_epoch",
        "is_mapped",
        "max_growth",
        "number",
        "unchecked_until",
    )

    file: File
    synced: int

    def __init__(
        self, file: File, header: LogHeader, end: int, allocated: int, batch_epoch: int, chain: int
    ) -> None:
        """Append to `file` from offset `end` on. Everything before `end` must be durable.

        batch_epoch, chain: the epoch of the last batch so far, and the history checksum after it.
        """
        super().__init__(file, LOG, header, end, chain)
        self.number: int = header.number
        self.batch_epoch: int = batch_epoch
        # The file is preallocated in steps of at most this many bytes, unless a write needs more.
        self.max_growth: int = GROW_MAX
        # If `is_mapped` is set and the file can be mapped, frames are written through a memory
        # mapping. The flag may be changed at any time.
        self.is_mapped: bool = False
        self._allocated = allocated
        self.unchecked_until: int = 0
        """Callers may skip reserve() for batches that end before this offset: they will fit."""

    @classmethod
    def create(
        cls, env: Env, directory: str, header: LogHeader, reserve: int, spare: int = RESERVE
    ) -> LogWriter:
        """Create the log with the header's number, and sync it and its directory entry.

        reserve: bytes of frames that must fit without growing it; spare: see reserve().
        Raises OSError, and may then leave a stray file.
        """
        path = log_path(directory, header.number)
        return cls.create_at(env, directory, path, header, reserve, spare)

    @classmethod
    def create_at(
        cls,
        env: Env,
        directory: str,
        path: str,
        header: LogHeader,
        reserve: int,
        spare: int = RESERVE,
    ) -> LogWriter:
        """Create a log at any `path` in the directory. See create() for the other arguments."""
        file = env.open(path, write=True, create=True, exclusive=True)
        try:
            room = max(GROW_MIN, reserve) + spare if spare else reserve + _SPARE
            allocated = FILE_HEADER_SIZE + room
            file.allocate(0, allocated)
            file.write(pack_header(header), 0)
            file.sync()
            env.sync_dir(directory)
        except BaseException:
            file.close()
            raise
        return cls(file, header, FILE_HEADER_SIZE, allocated, header.batch_epoch, header.chain)

    def reserve(self, pending: int, spare: int = RESERVE) -> bool:
        """Make room for `pending` bytes of batches after `end`; return whether the file grew.

        spare: how much reserved space they must leave unused: RESERVE, LAST_RESERVE or 0.
        Raises OSError (ENOSPC and the like); nothing has changed then, and the log stays usable.
        """
        least = self.missing_bytes(pending, spare)
        if not least:
            # Compute the offset up to which missing_bytes() stays 0. The required spare space grows
            # by an eighth of the log's size, up to _GROW_MAX.
            free = self._allocated - _SPARE - _RESERVE
            self.unchecked_until = max(free - _GROW_MAX, free * 8 // 9)
            return False
        size = max(least, min(max(GROW_MIN, self._allocated), self.max_growth))
        try:
            self.file.allocate(self._allocated, size)
        except OSError:
            if size == least:
                raise
            # The disk may still have enough space for the minimum.
            size = least
            self.file.allocate(self._allocated, size)
        self._allocated += size
        return True

    def missing_bytes(self, pending: int, spare: int = RESERVE) -> int:
        """Return the minimum number of bytes by which reserve() would have to grow the file."""
        if spare >= _RESERVE:
            spare += min(self.end >> 3, _GROW_MAX)
        missing = self.end + pending + _SPARE + spare - self._allocated
        return (missing + _BLOCK - 1) // _BLOCK * _BLOCK if missing > 0 else 0

    def give_back(self, pending: int) -> None:
        """Free the reserved space, except for `pending` bytes of batches. Raises OSError."""
        self._release_window()
        self._allocated = min(self._allocated, self.end + pending + _SPARE)
        self.unchecked_until = 0
        self.file.truncate(self._allocated)

    def write(
        self, payload: bytes, count: int, first: int, epoch: int, time_ms: int, chain: int = -1
    ) -> None:
        """Write one frame of `count` batches, concatenated in `payload`. Raises OSError.

        first: the first batch's sequence number. chain: see write_frame().
        """
        self.write_frame(payload, KIND_BATCHES, count, first, epoch, time_ms, chain)
        self.batch_epoch = epoch

    def write_pieces(
        self, pieces: list[bytes], count: int, first: int, epoch: int, time_ms: int, chain: int
    ) -> None:
        """Append a frame of batches whose pieces are too long to be worth concatenating."""
        if time_ms >= self._next_check_ms:
            self._check_path(time_ms)
        self._write_long(pieces, KIND_BATCHES, count, first, epoch, time_ms, chain)
        self.batch_epoch = epoch

    def write_sync_point(self, last_sequence: int, epoch: int, time_ms: int) -> None:
        """Write a sync point: an empty frame that records how far the log has been synced.

        Raises OSError.
        """
        # Check the path on every call. A new log may be started after this sync point, and must not
        # follow a log whose file has been removed.
        self._check_path(time_ms)
        self.write_frame(b"", KIND_SYNC_POINT, 0, last_sequence + 1, epoch, time_ms, self.chain)

    def trim(self) -> None:
        """Free the unused reserved space and sync, for a log that ends here. Raises OSError."""
        self._release_window()
        self.file.truncate(self.end)
        self.file.sync()
        self._allocated = self.synced = self.end
        self.unchecked_until = 0

    def fits(self, size_bytes: int, time_ms: int) -> bool:
        """Whether a frame with one batch of this size can be written by a copy into the window.

        Such a write never blocks, and no signal handler runs during it. time_ms: the frame's time.
        """
        stop = self.end + _FRAME_SIZE + size_bytes
        return (
            size_bytes <= _STORED_MAX
            and stop <= self._window_stop
            and time_ms < self._next_check_ms
        )

    def _store(self, frame: bytes) -> None:
        size = len(frame)
        if self.is_mapped and self.end + size > self._window_stop:
            self._move_window()
        if self.is_mapped and self._window is not None and self.end + size <= self._window_stop:
            at = self.end - self._window_start
            self._window[at : at + size] = frame
        else:
            self.file.write(frame, self.end)
            if self.synced == self.end and size <= _PREWRITTEN_FRAME_MAX:
                self._prewrite(self.end + size)

    def _prewrite(self, stop: int) -> None:
        """If the frame that ends at `stop` enters a new chunk, prewrite the rest of the chunk.

        A chunk has _PREWRITTEN_BYTES. Writing it in advance makes the following syncs faster.
        """
        start = stop - stop % _PREWRITTEN_BYTES
        if self.end < start and stop < self._allocated:
            self.file.prewrite(stop, min(start + _PREWRITTEN_BYTES, self._allocated) - stop)

    def _move_window(self) -> None:
        """Map a new window that starts at `end`, if there is room for one. Raises OSError."""
        self._release_window()
        size = min(_WINDOW, self._allocated - self.end)
        if size < _WINDOW_MIN:
            # Too little preallocated space is left. Map a window once the file has grown.
            return
        self._window = self.file.window(self.end, size)
        if self._window is None:
            self.is_mapped = False
            return
        self._window_start = self.end
        self._window_stop = self.end + size
        if cython.compiled and type(self._window) is memoryview:
            self._memory = self._window
