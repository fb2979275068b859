"""Measures the resources that a process and its children use. Linux only: it reads /proc.

Covers memory, CPU time, bytes written and disk space. It can also drop a directory's page cache,
and wait until a store's background work has finished.

Threading: functions without state; a Watch samples in a thread of its own.
"""

from __future__ import annotations

import ctypes
import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

from marram.lab.bench.machine import file_system

SETTLED_S = 4.0
SETTLE_TIMEOUT_S = 300.0
WATCH_INTERVAL_S = 0.02


def on_disk(directory: str) -> bool:
    """Whether `directory` is on a disk, and not in memory, where a sync costs nothing."""
    return not file_system(directory).startswith(("tmpfs", "ramfs"))


def files_below(directory: str) -> list[str]:
    """The paths of all files in `directory` and its subdirectories."""
    return [os.path.join(top, name) for top, _, names in os.walk(directory) for name in names]


def disk_bytes(directory: str) -> int:
    """Return the files' allocated bytes, which include preallocated space and exclude holes."""
    total = 0
    for path in files_below(directory):
        with suppress(FileNotFoundError):  # a store may remove files meanwhile
            total += os.stat(path).st_blocks * 512
    return total


def wait_until_settled(directory: str) -> float:
    """Wait until no file in `directory` has been created, deleted or changed for SETTLED_S.

    This detects the end of background compactions without asking the engine, so all stores are
    treated alike. Returns the seconds until the last change, at most SETTLE_TIMEOUT_S.
    """
    started = changed = time.monotonic()
    before: set[tuple[str, int, int]] = set()
    while (now := time.monotonic()) - changed < SETTLED_S and now - started < SETTLE_TIMEOUT_S:
        files = set()
        for path in files_below(directory):
            with suppress(FileNotFoundError):
                status = os.stat(path)
                files.add((path, status.st_size, status.st_mtime_ns))
        if files != before:
            before, changed = files, now
        time.sleep(0.05)
    return changed - started


def drop_page_cache(directory: str) -> float:
    """Sync the directory's files, and drop them from the page cache.

    Returns the fraction of their pages that stayed cached, 0 to 1. Above a few per cent, the next
    run is not cold.
    """
    resident = pages = 0
    for path in files_below(directory):
        fd = os.open(path, os.O_RDONLY)
        try:
            os.fsync(fd)  # a dirty page is not dropped
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            held, all_of_it = _resident_pages(fd)
            resident, pages = resident + held, pages + all_of_it
        finally:
            os.close(fd)
    return resident / max(1, pages)


def _resident_pages(fd: int) -> tuple[int, int]:
    """Return (cached pages, all pages) of a file, using mincore()."""
    size = os.fstat(fd).st_size
    if not size:
        return 0, 0
    libc = ctypes.CDLL(None, use_errno=True)
    libc.mmap.restype = ctypes.c_void_p
    libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
    libc.mincore.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p]
    libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
    prot_read, map_shared = 1, 1
    address = libc.mmap(None, size, prot_read, map_shared, fd, 0)
    if address in (None, ctypes.c_void_p(-1).value):
        raise OSError(ctypes.get_errno(), "mmap")
    pages = -(-size // os.sysconf("SC_PAGE_SIZE"))
    flags = ctypes.create_string_buffer(pages)
    try:
        if libc.mincore(address, size, flags):
            raise OSError(ctypes.get_errno(), "mincore")
    finally:
        libc.munmap(address, size)
    return sum(byte & 1 for byte in flags.raw), pages


class Watch:
    """Samples the memory and the bytes written of this process and its descendants, inside `with`.

    What a child does in the last WATCH_INTERVAL_S of its life is missed. Shared pages count in each
    process, so the sum is an upper bound.
    """

    def __init__(self) -> None:
        """Start with `with`."""
        self.peak_bytes: dict[int, int] = {}
        """Each process's peak resident memory since it started (VmHWM), by process id."""
        self.peak_sum_bytes = 0
        """The largest sum over all processes at one moment, as sampled."""
        self._written = 0
        self._before = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    @property
    def written_bytes(self) -> int:
        """Bytes sent to the disk since the `with` block began (write_bytes of /proc/PID/io)."""
        self._sample()
        return self._written - self._before

    def __enter__(self) -> Self:
        self._sample()
        self._before = self._written
        self._thread.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._sample()
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(WATCH_INTERVAL_S):
            self._sample()

    def _sample(self) -> None:
        total = written = 0
        for pid in processes_below(os.getpid()):
            with suppress(OSError):  # it may have ended
                status = _fields(f"/proc/{pid}/status")
                # A zombie process has no VmHWM.
                peak = int(status.get("VmHWM", "0 kB").split()[0]) * 1024
                self.peak_bytes[pid] = max(peak, self.peak_bytes.get(pid, 0))
                total += int(status.get("VmRSS", "0 kB").split()[0]) * 1024
                written += int(_fields(f"/proc/{pid}/io")["write_bytes"])
        self.peak_sum_bytes = max(self.peak_sum_bytes, total)
        # A reaped child's bytes move to its parent, which is read first. A child that is reaped
        # between the two reads is missing from this sample, hence the maximum.
        self._written = max(self._written, written)


def cpu_seconds(pid: int) -> float:
    """Return the user and system CPU time of a process and its descendants, also reaped ones.

    A live process is read from its CPU clock, in nanoseconds. Reaped children are read from
    /proc/PID/stat, in ticks of 10 ms. Returns 0.0 if the process does not exist.
    """
    total = 0.0
    for one in processes_below(pid):
        with suppress(OSError):
            # This computes the clock id that clock_getcpuclockid(3) would return for the process.
            total += time.clock_gettime((~one << 3) | 2)
            # Skip the process's name, which may contain spaces. fields[0] is then the third field.
            fields = Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()
            total += sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")
    return total


def processes_below(pid: int) -> list[int]:
    """`pid` and the ids of its children, their children, and so on."""
    found = [pid]
    for one in found:
        with suppress(OSError):
            for task in os.listdir(f"/proc/{one}/task"):
                with suppress(OSError):
                    children = Path(f"/proc/{one}/task/{task}/children").read_text()
                    found += [int(child) for child in children.split()]
    return found


def _fields(path: str) -> dict[str, str]:
    lines = Path(path).read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
