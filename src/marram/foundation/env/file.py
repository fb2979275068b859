"""PosixFile: the real implementation of api.File, as system calls on one descriptor.

Compiled, a call here is C from beginning to end, so no signal handler runs in the middle of a write
(see uninterrupted.py). The calls are Linux's; macos.py replaces those that macOS lacks.

Threading: calls may overlap, with two exceptions. close() must not race with any other call,
because the kernel may reuse the descriptor for the next file opened. allocate() must not race with
a write beyond the end of the file, because a failed allocate() would truncate that write away.
"""

from __future__ import annotations

import errno
import functools
import mmap
import os
import sys
import time
from threading import get_ident
from typing import Any, Final

from marram.foundation.env.api import MappedRange
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.uninterrupted import own_threads
from marram.foundation.knobs import knob
from marram.foundation.native.pages import cached, expect, read_ahead, write_back

NO_FD: Final = 2**31 - 1  # no descriptor has this number: use of a closed file fails with EBADF
_ZEROS = bytes(1 << 20)  # takes no physical memory, because it is never written to
# The most that a read copies while holding the GIL: some microseconds.
_QUICK_BYTES = knob("env.file.quick_bytes", 1 << 16)
# A read that starts at most this far after the previous read counts as sequential.
_NEAR_BYTES = 1 << 15
# Without this argument, mmap keeps a copy of the descriptor.
_NO_COPY: dict[str, Any] = {"trackfd": False} if sys.version_info >= (3, 13) else {}
_PIECES = knob("env.file.pieces", 1024)  # the most that one pwritev() takes: IOV_MAX

# A thread that wakes up must wait for a free core or the end of a time slice, which takes some
# milliseconds. So that other threads don't wait for a long write, a background thread writes a
# piece above _LONG_BYTES in steps, and yields the processor between them.
_LONG_BYTES, _STEP_BYTES = 4 << 20, 1 << 20

# Many disks serve no reads while they flush their cache, which takes 1 ms per megabyte. So
# write_back() syncs often, in small steps, but spends at most a quarter of the time on it.
_SYNC_BYTES = knob("env.file.sync_bytes", 1 << 20)
_SYNC_PAUSE = 3  # the pause after a sync, as a multiple of that sync's duration

# File systems that overwrite allocated blocks in place, so a write through mmap needs no new block.
# On a copy-on-write file system it may need one, and a full disk then causes SIGBUS.
_IN_PLACE = frozenset(("ext3", "ext4", "tmpfs", "xfs"))


class PosixFile:
    """An open descriptor. It is closed at the latest when the object is freed."""

    # HOT: write() and sync_data() run once for each commit group, and read() once for each block.
    __slots__ = (
        "_has_windows",
        "_place",
        "_read_until",
        "_reads_ahead",
        "_sync_from",
        "_unsynced",
        "fd",
        "path",
    )

    def __init__(self, path: str, fd: int) -> None:
        self.path: str = path
        self.fd: int = fd
        # Look up _has_windows and _place now, so that a write never calls stat(). stat() multiplies
        # large integers, and Python runs signal handlers during that.
        self._has_windows = writes_in_place(os.fstat(fd).st_dev)
        self._place = place_of(fd)
        self._reads_ahead = True
        self._read_until = 0  # where the last read from the disk ended
        self._unsynced = 0  # bytes that write_back() has sent since its last sync
        self._sync_from = 0.0  # write_back() does not sync before this time, in monotonic seconds

    def size(self) -> int:
        return os.lseek(self.fd, 0, os.SEEK_END)

    def is_in_place(self) -> bool:
        return not self._place or place_of(self.fd) in (self._place, "")

    def identity(self) -> int:
        return os.fstat(self.fd).st_ino

    def read(self, size: int, offset: int) -> bytes:
        if 0 < size <= _QUICK_BYTES:
            found = cached(self.fd, size, offset)
            if found:
                return found
        self._advise(size, offset)
        parts: list[bytes] = []
        while True:
            try:
                part = os.pread(self.fd, size, offset)
            except InterruptedError:
                continue
            except OSError as error:
                error.filename = self.path
                raise
            if len(part) == size and not parts:
                return part  # the usual case
            parts.append(part)
            size -= len(part)
            offset += len(part)
            if not part or not size:
                return b"".join(parts)

    def _advise(self, size: int, offset: int) -> None:
        """Enable the kernel's read-ahead only while reads from the disk are long or sequential.

        By default the kernel also reads ahead next to any cached page, which adds a fifth to the
        cost of random reads.
        """
        is_sequential = size > _QUICK_BYTES or 0 <= offset - self._read_until <= _NEAR_BYTES
        self._read_until = offset + size
        if is_sequential != self._reads_ahead:
            self._reads_ahead = is_sequential
            read_ahead(self.fd, is_sequential)

    def expect(self, size: int, offset: int) -> bytes:
        found = cached(self.fd, size, offset) if 0 < size <= _QUICK_BYTES else b""
        if not found:
            expect(self.fd, size, offset)
        return found

    def write(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        while True:
            try:
                done = os.pwrite(self.fd, data, offset)
            except InterruptedError:
                continue
            if done == len(data):
                return  # the usual case
            if done == 0:
                raise OSError(errno.EIO, "the device took no bytes", self.path)
            data = memoryview(data).cast("B")[done:]
            offset += done

    def write_pieces(self, pieces: list[bytes], offset: int) -> None:
        if get_ident() in own_threads and max(map(len, pieces), default=0) > _LONG_BYTES:
            self._write_in_steps(pieces, offset)
            return
        for first in range(0, len(pieces), _PIECES):
            some = pieces[first : first + _PIECES]
            done = os.pwritev(self.fd, some, offset)
            for piece in some:
                if done < len(piece):  # the write was short
                    self.write(memoryview(piece)[done:], offset + done)
                offset += len(piece)
                done = max(0, done - len(piece))

    def allocate(self, offset: int, size: int) -> None:
        if offset < 0 or size <= 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.path)
        before = self.size()
        try:
            if not self._reserve(offset, size):
                self._fill(before, offset + size)
        except OSError:
            # Undo a partial allocation: ext4 leaves the file longer if the disk fills up halfway.
            if self.size() > before:
                os.ftruncate(self.fd, before)
            raise

    def prewrite(self, offset: int, size: int) -> None:
        # Write page by page. One large write would create one large page in the page cache, and
        # each sync would walk all of it.
        stop = offset + size
        while self._has_windows and offset < stop:
            size = min(mmap.PAGESIZE - offset % mmap.PAGESIZE, stop - offset)
            self._fill(offset, offset + size)
            offset += size

    def window(self, offset: int, size: int) -> MappedRange | None:
        if not self._has_windows:
            return None
        # Write the range once with pwrite(), so that any failure happens here, where it can be
        # reported, and without the GIL. This also brings the pages into memory, which makes a short
        # copy into the window three times as fast.
        self._fill(offset, offset + size)
        skip = offset % mmap.ALLOCATIONGRANULARITY
        try:
            # Before Python 3.13, mmap() duplicates the descriptor (rule not-standard-streams).
            fill_standard()
            mapped = mmap.mmap(self.fd, skip + size, offset=offset - skip, **_NO_COPY)
        except (OSError, ValueError):
            # The process is out of memory, or has reached its limit of mappings or descriptors.
            return None
        return memoryview(mapped)[skip:]

    def write_back(self, size: int, offset: int) -> None:
        write_back(self.fd, size, offset)
        self._unsynced += size
        started = time.monotonic()
        if self._unsynced >= _SYNC_BYTES and started >= self._sync_from:
            self.sync_data()
            ended = time.monotonic()
            self._sync_from = ended + _SYNC_PAUSE * (ended - started)
            self._unsynced = 0

    def truncate(self, size: int) -> None:
        os.ftruncate(self.fd, size)

    def sync_data(self) -> None:
        os.fdatasync(self.fd)

    def sync(self) -> None:
        os.fsync(self.fd)

    def close(self) -> None:
        fd, self.fd = self.fd, NO_FD
        if fd != NO_FD:
            os.close(fd)

    def __del__(self) -> None:
        try:  # noqa: SIM105 - at exit, `suppress` may be gone
            self.close()
        except AttributeError:
            # In a frozen program, `os` may be torn down at exit. The exit closes the file anyway.
            pass

    def _write_in_steps(self, pieces: list[bytes], offset: int) -> None:
        """Like write_pieces(), for a background thread: yield the processor between the steps."""
        for piece in pieces:
            for start in range(0, len(piece), _STEP_BYTES):
                if start:
                    time.sleep(0)
                self.write(memoryview(piece)[start : start + _STEP_BYTES], offset + start)
            offset += len(piece)

    def _reserve(self, offset: int, size: int) -> bool:
        """Allocate the range without writing it; return False if the file system cannot."""
        try:
            os.posix_fallocate(self.fd, offset, size)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
                raise
            return False
        return True

    def _fill(self, start: int, stop: int) -> None:
        """Write zeros over [start, stop), the file's new end; holes before `start` stay holes."""
        for offset in range(start, stop, len(_ZEROS)):
            self.write(memoryview(_ZEROS)[: stop - offset], offset)


@functools.cache
def _link_of(fd: int) -> str:
    """Return the descriptor's link in /proc.

    The result is cached when the file is opened. Python runs signal handlers while it formats a
    number, which must not happen during a write.
    """
    return f"/proc/self/fd/{fd}"


def place_of(fd: int) -> str:
    """The current path of an open file, or "" if unknown. Removing the file also changes it."""
    try:
        return os.readlink(_link_of(fd))
    except OSError:
        return ""


@functools.lru_cache(maxsize=64)
def writes_in_place(device: int) -> bool:
    """Whether the device is mounted with a file system in _IN_PLACE; False if unknown."""
    name = f"{os.major(device)}:{os.minor(device)}"
    try:
        with open("/proc/self/mountinfo", encoding="utf-8", errors="replace") as mounts:
            # A line looks like this, with the device third and the file system after the "-":
            # 36 35 98:0 /root /mount/point options shared:1 - ext4 /dev/sda1 options
            for line in mounts:
                fields = line.split()
                if fields[2] == name:
                    return fields[fields.index("-") + 1] in _IN_PLACE
    except (OSError, ValueError, IndexError):
        pass
    return False
