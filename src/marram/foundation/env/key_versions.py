"""Counters that say which keys of a shared directory have changed, in memory that processes share.

Owns the file owner.touches: 65,536 counters, by the checksum of a key, and one for all keys; not
what is remembered by them (api/client/near_cache.py), nor which changes there are
(store/commit.py).

    who changes a key      invalidate(), then change it
    who wants to know it   count = count_of(key), then ask for its value

T1  while count_of() says the same as before the value was asked for, nobody has changed the key. So
    it needs no message to know that a value is current.
T2  counters only grow, whichever process owns the directory. A process that takes it touches all
    keys first: the last owner may have been killed in the middle of a change.
T3  an owner that ends touches all keys before it unlocks the directory. If this file was removed,
    or its directory moved, the next owner makes another one, and never counts in this one, which
    other processes still have mapped. Where an owner is killed, the kernel does it: the upper half
    of the counter for all keys changes when the owner's thread ends (kernel.py).

Threading: who writes, one thread at a time; count_of() anywhere.
"""

from __future__ import annotations

import mmap
import os
import sys
from array import array
from contextlib import suppress
from typing import Final
from zlib import crc32

from marram.foundation.env.api import Env
from marram.foundation.env.file import NO_FD, place_of, writes_in_place
from marram.foundation.env.kernel import mark_thread_end
from marram.foundation.env.layout import OWNER_TOUCHES
from marram.foundation.env.ownership import open_file

_MASK: Final = 0xFFFF
ALL: Final = 1 << 16
"""Where the counter for all keys is; what count_of() gives is the sum of two."""
_DEADLINES: Final = ALL + 1
"""Where it says whether any key may have a deadline."""
_COUNTERS: Final = ALL + 2
_SIZE: Final = 8
_HALF_BITS: Final = 32
_UPPER_HALF: Final = ALL * _SIZE + (4 if sys.byteorder == "little" else 0)
_BYTES: Final = _COUNTERS * _SIZE


def index_of(key: bytes) -> int:
    """Where a key's counter is."""
    return crc32(key) & _MASK


def invalidate_all(env: Env, directory: str) -> None:
    """Touch all keys of a directory that was ever shared: for whoever takes it (T2).

    Raises OSError.
    """
    path = f"{directory}/{OWNER_TOUCHES}"
    if not env.exists(path):
        return
    file = env.open(path, write=True)
    try:
        count = int.from_bytes(file.read(_SIZE, ALL * _SIZE), sys.byteorder)
        file.write((count + 1).to_bytes(_SIZE, sys.byteorder), ALL * _SIZE)
    finally:
        file.close()


class KeyVersions:
    """The counters, for those who ask."""

    __slots__ = ("counts", "identity")

    def __init__(self, directory: str) -> None:
        """Raises FileNotFoundError: the owner counts nothing; OSError."""
        fd = os.open(f"{directory}/{OWNER_TOUCHES}", os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            status = os.fstat(fd)
            if status.st_size < _BYTES:
                raise FileNotFoundError(f"{directory}/{OWNER_TOUCHES} is not whole")
            self.counts: memoryview = memoryview(mmap.mmap(fd, _BYTES, prot=mmap.PROT_READ)).cast(
                "Q"
            )
        finally:
            os.close(fd)
        self.identity: tuple[int, int] = status.st_dev, status.st_ino

    def count_of(self, key: bytes) -> int:
        """A number that is another one after the key changed, and sometimes if it did not (T1)."""
        return int(self.counts[index_of(key)] + self.counts[ALL])

    def has_deadlines(self) -> bool:
        """Whether any key that was read before may have a deadline."""
        return self.counts[_DEADLINES] != 0


class KeyVersionWriter:
    """The counters, for the owner, made on a thread that lives as long as its process."""

    __slots__ = ("_counts", "_fd", "_is_mapped", "_place")

    def __init__(self, directory: str) -> None:
        """Make them, if they are missing. Raises OSError."""
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._fd = fd = open_file(f"{directory}/{OWNER_TOUCHES}", flags)
        try:
            size = os.fstat(fd).st_size
            if size < _BYTES:
                os.pwrite(fd, bytes(_BYTES - size), size)
            self._place = place_of(fd)
            mapped = mmap.mmap(fd, _BYTES)
            # Elsewhere storing into memory could not report a full disk.
            self._is_mapped = writes_in_place(os.fstat(fd).st_dev)
            self._counts: memoryview | array[int] = (
                memoryview(mapped).cast("Q") if self._is_mapped else array("Q", bytes(mapped))
            )
            mark = mark_thread_end(mapped, _UPPER_HALF)  # keeps T3
            self._counts[ALL] = self._counts[ALL] % (1 << _HALF_BITS) | mark << _HALF_BITS
            self._add(ALL)
        except BaseException:
            os.close(fd)
            raise

    def invalidate(self, key: bytes) -> None:
        """This key is about to change."""
        self._add(crc32(key) & _MASK)

    def invalidate_all(self) -> None:
        """Any key may be about to change."""
        self._add(ALL)

    def note_deadline(self) -> None:
        """A key is about to have a deadline."""
        if not self._counts[_DEADLINES]:
            self._add(_DEADLINES)

    def is_in_place(self) -> bool:
        """Whether processes that come now find this very file."""
        return place_of(self._fd) == self._place

    def close(self) -> None:
        """Touch all keys for the last time (T3), and count no more; idempotent."""
        if self._fd != NO_FD:
            with suppress(OSError):  # a full disk: the end of the thread touches them
                self.invalidate_all()
            fd, self._fd = self._fd, NO_FD
            os.close(fd)

    def _add(self, at: int) -> None:
        self._counts[at] += 1
        if not self._is_mapped:
            os.pwrite(self._fd, self._counts[at].to_bytes(_SIZE, sys.byteorder), at * _SIZE)
