"""The reserve: a file that holds disk space for the steps that free space.

Deletions, checkpoints and compactions need room before they free any. So the store allocates the
file `reserve`, which contains nothing, and only those steps shorten it (rule freeing-has-room):

* A deletion takes what the log needs for it, a piece at a time.
* A checkpoint, a compaction or an installation borrows all of it, if the disk has too little else.
* A write that adds data takes nothing. On a nearly full disk, the log grows for it only if the
  reserve can have its full size, too. Only a replica that a commit needs may overdraw it.

The file is not synced, and a store opens without it. If it is empty, it was lent when the last run
ended, and the free space is its own.

Not here: how large it is (shares.py), and the room that the log keeps for deletions within its own
file (log/writer.py).
Threading: any thread, also under the store's lock: nothing waits for that lock in here.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from errno import EDQUOT, ENOSPC
from typing import Final

from marram.foundation.env import layout
from marram.foundation.env.alarms import ignoring, is_alarm
from marram.foundation.env.api import Env
from marram.storage.engines.engine import Engine
from marram.storage.store.disk.shares import COPIES, LEFT_FREE_BYTES, LOW_BYTES, PIECE_BYTES, Disk

NO_SPACE: Final = (ENOSPC, EDQUOT)
"""The errors of a full disk. Freeing space does not help against other TRANSIENT_ERRORS."""


class DiskReserve:
    """The reserve of one open store, and what it leaves for the log.

    As of the last watch():
    is_short: the next writes may find no room.
    credit_bytes: how much the log may grow without a claim().
    growth_bytes: how much it may grow ahead of need.
    """

    def __init__(self, env: Env, directory: str, engine: Engine) -> None:
        self._env = env
        self._directory = directory
        self._path = f"{directory}/{layout.RESERVE}"
        self.engine = engine
        self.is_short: bool = False
        self.credit_bytes: int = 0
        self.growth_bytes: int = PIECE_BYTES
        self._lock = threading.RLock()  # reentrant: a signal handler may write, and so get here
        # Guarded by the lock:
        self._is_open = False
        self._size_bytes = 0
        self._largest_claim = 0
        self._steps = 0  # how many lent() blocks are running
        self._lent_bytes = 0  # what they have borrowed
        self._allowed_bytes = 0  # how much the log may grow for new data meanwhile

    def open(self) -> None:
        """Take over the file that the last run has left. Until then it is not touched."""
        self._is_open = True
        with self._lock, ignoring(OSError):
            if self._env.exists(self._path):
                self._size_bytes = layout.size_of(self._env, self._path)
                disk = self.disk()
                as_lent = disk._replace(file_bytes=disk.room_bytes)
                if not self._size_bytes and as_lent.has_whole_reserve():
                    self._lent_bytes = disk.room_bytes
                    self._take_back()

    def close(self) -> None:
        """Leave the file as it is from now on, for the next owner of the directory."""
        with self._lock:
            self._is_open = False

    # -- figures ---------------------------------------------------------------------------------

    def free_bytes(self, unknown: int) -> int:
        """Return the free space on the disk, or `unknown` if it cannot be read."""
        try:
            return self._env.free_bytes(self._directory)
        except OSError as error:
            if is_alarm(error):
                raise
            return unknown

    def is_low(self) -> bool:
        """Whether the disk is known to be low on space."""
        return self.free_bytes(LOW_BYTES) < LOW_BYTES

    def disk(self) -> Disk:
        """Return how the disk is divided now. Raises OSError."""
        with self._lock:
            room_bytes = self._env.free_bytes(self._directory) + self._size_bytes
            return Disk(self.engine.sizes(), room_bytes, self._size_bytes + self._lent_bytes)

    # -- for writes that add data ----------------------------------------------------------------

    def watch(self) -> Disk:
        """Adjust the file and the attributes to disk(), and return that. Raises OSError."""
        with self._lock:
            disk = self.disk()
            spare_bytes = self._allowed_bytes if self._lent_bytes else disk.spare_bytes()
            self.is_short = spare_bytes < disk.margin_bytes(self._largest_claim)
            self.credit_bytes = 0 if disk.is_nearly_full() else LOW_BYTES
            self.growth_bytes = disk.log_growth_bytes()
            if not self._steps:
                with ignoring(OSError):  # then a write that adds data tries again
                    self._resize(disk.wanted_file_bytes())
            return disk

    def claim(self, least_bytes: int, batch_bytes: int) -> int:
        """Return how much the log may grow for new data: `least_bytes` or more, or raise OSError.

        batch_bytes: the size of the batch that needs it.
        """
        wanted_bytes = max(least_bytes, self.growth_bytes)
        if wanted_bytes <= self.credit_bytes:
            self.credit_bytes -= wanted_bytes
            return wanted_bytes
        with self._lock:
            self._largest_claim = max(self._largest_claim, batch_bytes)
            try:
                disk = self.disk()
            except OSError as error:
                if is_alarm(error):
                    raise
                return wanted_bytes  # the free space is unknown: the log finds it out
            for size_bytes in (wanted_bytes, least_bytes):
                if self._lent_bytes and size_bytes + LEFT_FREE_BYTES <= self._allowed_bytes:
                    self._allowed_bytes -= size_bytes
                    return size_bytes
                if disk.spare_bytes(size_bytes) >= LEFT_FREE_BYTES:
                    grown = disk._replace(room_bytes=disk.room_bytes - size_bytes)
                    if not self._lent_bytes and grown.is_nearly_full():
                        self._resize(disk.reserve_bytes(size_bytes))
                    return size_bytes
            why = f"No space left on device, but for a reserve of {disk.reserve_bytes()} bytes"
            raise OSError(ENOSPC, why)

    def may_overdraw(self, size_bytes: int) -> bool:
        """Whether that much new data would leave the room to delete half of all, and to free it."""
        with ignoring(OSError):
            disk = self.disk()
            if disk.has_whole_reserve():
                return -disk.spare_bytes(size_bytes) < disk.reserve_bytes() // 3
        return True

    # -- for the steps that free space -----------------------------------------------------------

    def take(self, size_bytes: int, *, is_last: bool) -> bool:
        """Free space for a deletion of this size; return whether there was any.

        is_last: it deletes a range, so it may take the piece that the next checkpoint needs anyway.
        """
        with self._lock:
            left_bytes = max(self._size_bytes - size_bytes - PIECE_BYTES // 4, 0)
            return self._shorten(left_bytes if is_last else max(left_bytes, PIECE_BYTES))

    @contextlib.contextmanager
    def lent(self, size_bytes: int) -> Iterator[bool]:
        """Lend the reserve, if need be, to a step that writes about `size_bytes` to free space.

        Yields whether the disk is so full.
        """
        is_tight = False
        with self._lock:
            self._steps += 1
        try:
            with ignoring(OSError):  # the step finds out whether there is room
                is_tight = self._env.free_bytes(self._directory) < 2 * size_bytes + LOW_BYTES
                if is_tight:
                    self.lend()
            yield is_tight
        finally:
            with self._lock, ignoring(OSError):  # the space is in use now
                self._steps -= 1
                if self._lent_bytes and not self._steps:
                    self._take_back()

    def lend(self) -> bool:
        """Free all of the reserve until the lent() blocks end; return whether there was any."""
        with self._lock:
            disk = self.disk()
            if not self._shorten(0):
                return False
            self._lent_bytes = disk.file_bytes
            # A writer that saw the margin free has not waited, so it must still find that room.
            spare_bytes, margin_bytes = disk.spare_bytes(), disk.margin_bytes(self._largest_claim)
            self._allowed_bytes = max(spare_bytes // COPIES, min(spare_bytes, margin_bytes))
            return True

    # -- the file: the caller has the lock -------------------------------------------------------

    def _take_back(self) -> None:
        """End the lending, and refill the file as far as there is room. Raises OSError."""
        try:
            disk = self.disk()
        finally:
            self._lent_bytes = 0
        wanted_bytes = min(disk.wanted_file_bytes(), disk.reserve_bytes())
        self._resize(max(0, min(wanted_bytes, disk.room_bytes - LEFT_FREE_BYTES)))

    def _shorten(self, size_bytes: int) -> bool:
        """Cut the file to this size, if it is larger; return whether that has freed space."""
        before = self._size_bytes
        if size_bytes < before:
            with ignoring(OSError):
                self._resize(size_bytes)
        return self._size_bytes < before

    def _resize(self, size_bytes: int) -> None:
        """Give the file this size. Raises OSError, and the size is unchanged then."""
        if not self._is_open or size_bytes == self._size_bytes:
            return
        file = self._env.open(self._path, write=True, create=True)
        try:
            before = file.size()
            if size_bytes > before:
                file.allocate(before, size_bytes - before)
            else:
                file.truncate(size_bytes)
            self._size_bytes = size_bytes
        finally:
            file.close()
