"""Version counters in shared memory, which show other processes that a key has changed.

The file owner.touches has 65,536 counters, indexed by the checksum of a key, and one counter for
all keys. The directory's owner increments them, and other processes map them read-only:

    the owner   calls invalidate(key), then changes the key
    a reader    notes count_of(key), then asks the owner for the value

As long as count_of() returns the same number, the key has not changed. So a reader needs no message
to know that its cached value is current. This also holds when the owner changes:

* The counters only grow, whichever process owns the directory. A new owner first invalidates all
  keys, because the previous one may have been killed in the middle of a change.
* An owner invalidates all keys before it unlocks the directory. If this file was removed or its
  directory moved, the next owner creates a new file, and never updates the one that readers still
  have mapped. If the owner is killed, the kernel does the invalidation: it changes the upper half
  of the counter for all keys when the owner's thread ends (kernel.py). Where it cannot, as on
  macOS, the reader checks at every count that the file is still in its place.

After the counters, the file has the address of the owner's copies of values (shared_values.py).

Not here: the cache that relies on the counters (api/client/near_cache.py), and which keys a batch
changes (storage/store/write/invalidation.py).
Threading: one thread at a time increments; count_of() from any thread.
"""

from __future__ import annotations

import mmap
import os
import sys
from array import array
from collections import deque
from contextlib import suppress
from typing import Final

from marram.foundation.coding.checksum import crc32_short
from marram.foundation.env.api import Env
from marram.foundation.env.current import system
from marram.foundation.env.file import NO_FD, writes_in_place
from marram.foundation.env.file_users import open_file
from marram.foundation.env.kernel import mark_thread_end
from marram.foundation.env.layout import OWNER_TOUCHES, size_of
from marram.foundation.env.shared_values import SharedValues, SharedValueWriter
from marram.foundation.knobs import knob

_MASK: Final = 0xFFFF
ALL: Final = 1 << 16
"""The index of the counter for all keys. count_of() adds it to the key's own counter."""
_DEADLINES: Final = ALL + 1
"""The index of the flag that says whether any key may have a deadline."""
_COUNTERS: Final = ALL + 2
_SIZE: Final = 8
_HALF_BITS: Final = 32
_UPPER_HALF: Final = ALL * _SIZE + (4 if sys.byteorder == "little" else 0)
_BYTES: Final = _COUNTERS * _SIZE
_ADDRESS_BYTES: Final = 32
_CHANGED_KEYS: Final = knob("env.key_versions.changed_keys", 256)


def index_of(key: bytes) -> int:
    """The index of a key's counter."""
    return crc32_short(key, 0, len(key), 0) & _MASK


def invalidate_all(env: Env, directory: str) -> None:
    """Invalidate all keys, if the directory was ever shared. Every new owner calls this.

    Raises OSError.
    """
    path = f"{directory}/{OWNER_TOUCHES}"
    if not env.exists(path):
        return
    # A full disk has left the file incomplete, so no process can have mapped it.
    if size_of(env, path) < _BYTES:
        env.remove(path)
        return
    file = env.open(path, write=True)
    try:
        before = int.from_bytes(file.read(_SIZE, ALL * _SIZE), sys.byteorder)
        file.write((before + 1).to_bytes(_SIZE, sys.byteorder), ALL * _SIZE)
    finally:
        file.close()


class KeyVersions:
    """The counters, as a reader sees them."""

    __slots__ = ("_address", "_counts", "_never_twice", "_path", "_status", "identity")

    def __init__(self, directory: str) -> None:
        """Map the counters. Raises FileNotFoundError if the owner keeps none; or OSError."""
        path = f"{directory}/{OWNER_TOUCHES}"
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            status = os.fstat(fd)
            if status.st_size < _BYTES:
                raise FileNotFoundError(f"{path} is incomplete")
            counts = memoryview(mmap.mmap(fd, _BYTES, prot=mmap.PROT_READ)).cast("Q")
            self._address = os.pread(fd, _ADDRESS_BYTES, _BYTES)
        finally:
            os.close(fd)
        self.identity: tuple[int, int] = status.st_dev, status.st_ino
        self._counts = counts
        self._status = status
        # If the upper half of the counter for all keys is not 0, the kernel changes that counter
        # when the owner dies. Otherwise generation() has to check that the file is still at `path`.
        self._path = None if counts[ALL] >> _HALF_BITS else path
        self._never_twice = 1 << 62

    def count_of(self, key: bytes) -> int:
        """A number that changes whenever the key does, and sometimes when it does not."""
        return self.counter(index_of(key)) + self.generation()

    def counter(self, index: int) -> int:
        """The counter at an index_of()."""
        return self._counts[index]

    def generation(self) -> int:
        """Return the counter for all keys. Without mark_thread_end(), this costs a stat()."""
        if self._path is None or self._is_in_place(self._path):
            return self._counts[ALL]
        # No owner updates this file any more, so never return the same number twice. The step is 2
        # because a reader would take a step of 1 for its own write.
        self._never_twice += 2
        return self._never_twice

    def _is_in_place(self, path: str) -> bool:
        try:
            return os.path.samestat(os.stat(path), self._status)
        except OSError:
            return False

    def shared_values(self, before: SharedValues | None) -> SharedValues | None:
        """Map the owner's shared values, or reuse `before` if it has them; None on failure."""
        if before is not None and before.address == self._address:
            return before
        with suppress(OSError):
            if len(self._address) == _ADDRESS_BYTES:
                return SharedValues(self._address)
        return None

    def has_deadlines(self) -> bool:
        """Whether any key that was read before may have a deadline."""
        return self._counts[_DEADLINES] != 0


class KeyVersionWriter:
    """The counters, as the owner writes them. Create it on a thread that lasts until exit.

    changed: the most recent keys whose copies in shared memory a write has invalidated, oldest
        first.
    """

    __slots__ = ("_counts", "_fd", "_is_mapped", "_place", "_values", "changed")

    def __init__(self, directory: str) -> None:
        """Open the counters, creating the file if it is missing. Raises OSError."""
        self.changed: deque[bytes] = deque(maxlen=_CHANGED_KEYS)
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        self._fd = fd = open_file(f"{directory}/{OWNER_TOUCHES}", flags)
        try:
            # On a nearly full disk, pwrite() may write only a part.
            while (size := os.fstat(fd).st_size) < _BYTES:
                os.pwrite(fd, bytes(_BYTES - size), size)
            self._place = system.place_of(fd)
            mapped = mmap.mmap(fd, _BYTES)
            # Unless the file system writes in place, use pwrite(): a write through mmap can't
            # report a full disk.
            self._is_mapped = writes_in_place(os.fstat(fd).st_dev)
            self._counts: memoryview | array[int] = (
                memoryview(mapped).cast("Q") if self._is_mapped else array("Q", bytes(mapped))
            )
            # Have the kernel invalidate all keys if this process is killed.
            word = mark_thread_end(mapped, _UPPER_HALF)
            self._counts[ALL] = self._counts[ALL] % (1 << _HALF_BITS) | word << _HALF_BITS
            self._add(ALL)
            self._values = _shared_values(fd)
        except BaseException:
            os.close(fd)
            raise

    def invalidate(self, key: bytes) -> None:
        """Announce that this key is about to change."""
        checksum, values = crc32_short(key, 0, len(key), 0), self._values
        if values is not None and values.is_used and values.remove(checksum):
            self.changed.append(key)
        self._add(checksum & _MASK)

    def share(self, keyspace: int, key: bytes, value: bytes) -> bool:
        """Copy a committed value to shared memory; return whether that was possible and needed."""
        values = self._values
        return values is not None and values.add(keyspace, key, value, self._counts[ALL])

    def invalidate_all(self) -> None:
        """Announce that any key may be about to change."""
        self._add(ALL)

    def note_deadline(self) -> None:
        """Announce that a key is about to get a deadline."""
        if not self._counts[_DEADLINES]:
            self._add(_DEADLINES)

    def is_in_place(self) -> bool:
        """Whether a process that opens the path now would get this same file."""
        return system.is_at(self._fd, self._place)

    def close(self) -> None:
        """Invalidate all keys one last time and close the file; idempotent."""
        if self._fd != NO_FD:
            # A full disk can make this write fail. The readers then learn of the close in the same
            # way as they learn that an owner was killed, which this module's header describes.
            with suppress(OSError):
                self.invalidate_all()
            fd, self._fd = self._fd, NO_FD
            os.close(fd)
            values, self._values = self._values, None
            if values is not None:
                values.close()

    def _add(self, at: int) -> None:
        self._counts[at] += 1
        if not self._is_mapped:
            os.pwrite(self._fd, array("Q", [self._counts[at]]), at * _SIZE)


def _shared_values(fd: int) -> SharedValueWriter | None:
    """Create the shared memory for values, and write its address to `fd`; None on failure."""
    try:
        values = SharedValueWriter()
    except OSError:
        return None
    # If the disk is full, readers don't get the address, and ask the owner for each value.
    with suppress(OSError):
        os.pwrite(fd, values.address, _BYTES)
    return values
