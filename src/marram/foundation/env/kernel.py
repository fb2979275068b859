"""Two Linux services that Python has no functions for, called through ctypes.

    mark_thread_end()  changes a word of shared memory when a thread ends (a robust futex)
    FileWatch          wakes an event loop when a file is written to, removed or moved (inotify)

Either may be unavailable: on another kernel or processor, or if Python has no ctypes. Code that
uses them must be correct without them, and may only notice the event later.

Threading: mark_thread_end() applies to the calling thread. A FileWatch belongs to one thread.
"""

from __future__ import annotations

import mmap
import os
import struct
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from marram.foundation.env.file import NO_FD

_SET_ROBUST_LIST: Final = {"x86_64": 273, "aarch64": 99, "riscv64": 99, "loongarch64": 99}
"""The number of the system call set_robust_list(2), by processor."""
_LIST_HEAD: Final = struct.Struct("PlP")  # next entry, offset from entry to futex, pending entry
_POINTER: Final = struct.Struct("P")

_IN_MODIFY: Final = 0x2
_IN_ATTRIB: Final = 0x4  # also reported when a file is removed, because its link count drops
_IN_MOVE_SELF: Final = 0x800
_EVENTS_BYTES: Final = 1 << 12

_lists: dict[int, object] = {}  # by thread: keeps alive what the kernel reads when the thread ends


def mark_thread_end(memory: mmap.mmap, offset: int) -> int:
    """Have the kernel change 4 bytes of shared memory when the calling thread ends.

    The kernel does so however the thread ends, even by SIGKILL, and before it closes the process's
    files and drops their locks.

    Returns the nonzero number that the caller must keep in those bytes until then, or 0 if the
    service is unavailable. A thread has only one such word: a second call replaces the first.
    """
    number = _SET_ROBUST_LIST.get(os.uname().machine)
    if number is None or sys.maxsize < 1 << 32:
        return 0
    try:
        import ctypes

        libc = ctypes.CDLL(None)
        futex = ctypes.c_uint32.from_buffer(memory, offset)
        # The list's head, and behind it the one entry, which points back to the head.
        own = ctypes.create_string_buffer(_LIST_HEAD.size + _POINTER.size)
        head = ctypes.addressof(own)
        entry = head + _LIST_HEAD.size
        _LIST_HEAD.pack_into(own, 0, entry, ctypes.addressof(futex) - entry, 0)
        _POINTER.pack_into(own, _LIST_HEAD.size, head)
        size = ctypes.c_size_t(_LIST_HEAD.size)
        if libc.syscall(ctypes.c_long(number), ctypes.c_void_p(head), size):
            return 0
    except (ImportError, AttributeError, OSError):
        return 0
    thread = threading.get_native_id()
    _lists[thread] = own, futex
    return thread


class FileWatch:
    """Makes `fd` readable when a file may have changed.

    That is when the file is written to, removed or moved, or a directory above it is moved.
    fd is NO_FD if inotify is unavailable.
    """

    def __init__(self, path: str) -> None:
        self.fd: int = NO_FD
        try:
            import ctypes

            libc: Any = ctypes.CDLL(None)
            fd = libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK)
        except (ImportError, AttributeError, OSError):
            return
        if fd < 0:
            return
        self.fd = fd
        watch = libc.inotify_add_watch
        watch(fd, os.fsencode(path), _IN_MODIFY | _IN_ATTRIB | _IN_MOVE_SELF)
        above = os.path.dirname(os.path.realpath(path))
        while above != os.path.dirname(above):
            watch(fd, os.fsencode(above), _IN_MOVE_SELF)  # fails on an unreadable directory
            above = os.path.dirname(above)

    def clear(self) -> None:
        """Discard the pending events, so that only a new event makes `fd` readable."""
        with suppress(BlockingIOError):
            while os.read(self.fd, _EVENTS_BYTES):
                pass

    def close(self) -> None:
        """Stop watching; idempotent."""
        fd, self.fd = self.fd, NO_FD
        if fd != NO_FD:
            os.close(fd)
