"""The disk reserve: a file that sets space aside, so that data can be deleted on a full disk.

Deletions, checkpoints and compactions need room before they free any. So the store allocates the
file `reserve`, which contains nothing, and only those steps shorten it (rule freeing-has-room):

* A deletion takes as much space as the log needs to record it, a piece at a time.
* A checkpoint, a compaction or the installation of a full copy borrows the whole reserve, if the
  disk has too little other space.
* A write that adds data takes nothing. On a nearly full disk, the log grows for such a write only
  if the full reserve fits as well. The exception is a replica without which the primary cannot
  commit: it may use a part of the reserve.

The file is not synced, and a store can be opened without it. An empty file means that the reserve
was lent out when the last run ended, so the reserve takes the free space back.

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
    """The disk reserve of one open store. It also decides how much the log may grow.

    watch() updates these attributes:

    is_short: the next writes may find the disk full.
    credit_bytes: how much the log may grow before claim() checks the free space again.
    growth_bytes: how much the log may preallocate at a time.
    """

    def __init__(self, env: Env, directory: str, engine: Engine) -> None:
        self._env = env
        self._directory = directory
        self._path = f"{directory}/{layout.RESERVE}"
        self.engine = engine
        self.is_short: bool = False
        self.credit_bytes: int = 0
        self.growth_bytes: int = PIECE_BYTES
        # The lock is reentrant, because a signal handler may write to the store while it is held.
        self._lock = threading.RLock()
        # Guarded by the lock:
        self._is_open = False
        self._size_bytes = 0
        self._largest_claim = 0
        self._steps = 0  # how many lent() blocks are running
        # The lent() blocks have borrowed this much of the reserve.
        self._lent_bytes = 0
        # While the reserve is lent out, the log may grow by this much for new data.
        self._allowed_bytes = 0

    def open(self) -> None:
        """Start managing the reserve file. No method changes the file before this call."""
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
        """Stop changing the reserve file. The file stays for the directory's next owner."""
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
        """Return the current free space, with the sizes of data and reserve. Raises OSError."""
        with self._lock:
            room_bytes = self._env.free_bytes(self._directory) + self._size_bytes
            return Disk(self.engine.sizes(), room_bytes, self._size_bytes + self._lent_bytes)

    # -- for writes that add data ----------------------------------------------------------------

    def watch(self) -> Disk:
        """Read the free space, update the attributes, and resize the reserve file.

        Returns the result of disk(). Raises OSError.
        """
        with self._lock:
            disk = self.disk()
            spare_bytes = self._allowed_bytes if self._lent_bytes else disk.spare_bytes()
            self.is_short = spare_bytes < disk.margin_bytes(self._largest_claim)
            self.credit_bytes = 0 if disk.is_nearly_full() else LOW_BYTES
            self.growth_bytes = disk.log_growth_bytes()
            if not self._steps:
                # If resizing fails, a later write that adds data tries again.
                with ignoring(OSError):
                    self._resize(disk.wanted_file_bytes())
            return disk

    def claim(self, least_bytes: int, batch_bytes: int) -> int:
        """Return how many bytes the log may grow by for new data, which is at least `least_bytes`.

        batch_bytes: the size of the batch for which the log must grow.
        Raises OSError (ENOSPC) if the growth would leave too little space for the reserve.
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
                # The free space cannot be read. Let the log try to grow, which fails if the disk is
                # full.
                return wanted_bytes
            for size_bytes in (wanted_bytes, least_bytes):
                if self._lent_bytes and size_bytes + LEFT_FREE_BYTES <= self._allowed_bytes:
                    self._allowed_bytes -= size_bytes
                    return size_bytes
                if disk.spare_bytes(size_bytes) >= LEFT_FREE_BYTES:
                    grown = disk._replace(room_bytes=disk.room_bytes - size_bytes)
                    if not self._lent_bytes and grown.is_nearly_full():
                        self._resize(disk.reserve_bytes(size_bytes))
                    return size_bytes
            why = f"No space left on device, except for a reserve of {disk.reserve_bytes()} bytes"
            raise OSError(ENOSPC, why)

    def may_overdraw(self, size_bytes: int) -> bool:
        """Whether `size_bytes` of new data may use space that belongs to the reserve.

        New data may use a third of the reserve. The rest suffices to delete half of the store's
        data and to reclaim its space.
        """
        with ignoring(OSError):
            disk = self.disk()
            if disk.has_whole_reserve():
                return -disk.spare_bytes(size_bytes) < disk.reserve_bytes() // 3
        return True

    # -- for the steps that free space -----------------------------------------------------------

    def take(self, size_bytes: int, *, is_last: bool) -> bool:
        """Shrink the reserve to make space for logging a deletion; return True if it shrank.

        size_bytes: the log space that is needed.
        is_last: the batch deletes a range. It may then also take the last PIECE_BYTES, which are
            otherwise kept for the next checkpoint.
        """
        with self._lock:
            left_bytes = max(self._size_bytes - size_bytes - PIECE_BYTES // 4, 0)
            return self._shorten(left_bytes if is_last else max(left_bytes, PIECE_BYTES))

    @contextlib.contextmanager
    def lent(self, size_bytes: int) -> Iterator[bool]:
        """Lend the reserve, if needed, to a checkpoint or other job that writes about `size_bytes`.

        Yields True if the disk is so full that the reserve is needed.
        """
        is_tight = False
        with self._lock:
            self._steps += 1
        try:
            # If the free space cannot be read, run the job anyway. It fails if the disk is full.
            with ignoring(OSError):
                is_tight = self._env.free_bytes(self._directory) < 2 * size_bytes + LOW_BYTES
                if is_tight:
                    self.lend()
            yield is_tight
        finally:
            # Refilling the reserve file may fail, because the lent space may be in use now.
            with self._lock, ignoring(OSError):
                self._steps -= 1
                if self._lent_bytes and not self._steps:
                    self._take_back()

    def lend(self) -> bool:
        """Empty the reserve file until all lent() blocks end; return whether space was freed."""
        with self._lock:
            disk = self.disk()
            if not self._shorten(0):
                return False
            self._lent_bytes = disk.file_bytes
            # Keep the margin available for new data. A writer that saw the margin as free did not
            # wait, and relies on that space.
            spare_bytes, margin_bytes = disk.spare_bytes(), disk.margin_bytes(self._largest_claim)
            self._allowed_bytes = max(spare_bytes // COPIES, min(spare_bytes, margin_bytes))
            return True

    # -- the file: the caller has the lock -------------------------------------------------------

    def _take_back(self) -> None:
        """Refill the reserve file after it was lent out, as far as space allows. Raises OSError."""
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
