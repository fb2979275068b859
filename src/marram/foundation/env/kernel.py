"""Two services of Linux that Python has no functions for, called by ctypes.

    mark_thread_end()  changes a word of shared memory when a thread ends (a robust futex)
    FileWatch          wakes an event loop when a file is written to, removed or moved (inotify)

Both are improvements that may be missing: on another kernel or processor, or where Python has no
ctypes. What is built on them has to be right without them, only later.

Threading: mark_thread_end() is about the calling thread; a FileWatch belongs to one thread.
"""

from __future__ import annotations

import mmap
import os
import platform
import struct
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from marram.foundation.env.file import NO_FD

_SET_ROBUST_LIST: Final = {"x86_64": 273, "aarch64": 99, "riscv64": 99, "loongarch64": 99}
"""The number of the system call: set_robust_list(2)."""
_LIST_HEAD: Final = struct.Struct("PlP")  # next entry, from an entry to its futex, one being locked
_POINTER: Final = struct.Struct("P")

_IN_MODIFY: Final = 0x2
_IN_ATTRIB: Final = 0x4  # also of a file that was removed: it has one name less
_IN_MOVE_SELF: Final = 0x800
_EVENTS_BYTES: Final = 1 << 12

_lists: dict[int, object] = {}  # by thread: memory that the kernel reads when that ends


def mark_thread_end(memory: mmap.mmap, offset: int) -> int:
    """Have the kernel change 4 bytes of shared memory when the calling thread ends.

    It does so however the thread ends, also by SIGKILL, and before it closes the process's files
    and drops their locks. Returns the number that the caller has to store there until then, never
    0; or 0: the kernel will not do it. A thread has one such place: the last one counts.
    """
    number = _SET_ROBUST_LIST.get(platform.machine())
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
    """Wakes a thread that selects on `fd` when something may have happened to a file.

    That is: it was written to, removed or moved, or a directory above it was moved. fd: NO_FD where
    the system does not tell.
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
            watch(fd, os.fsencode(above), _IN_MOVE_SELF)  # fails where it may not be read
            above = os.path.dirname(above)

    def clear(self) -> None:
        """Forget what has happened: the next event wakes again."""
        with suppress(BlockingIOError):
            while os.read(self.fd, _EVENTS_BYTES):
                pass

    def close(self) -> None:
        """Watch no more; idempotent."""
        fd, self.fd = self.fd, NO_FD
        if fd != NO_FD:
            os.close(fd)
