"""The reserve: a file that holds disk space for the steps that free space.

Deletions, checkpoints and compactions need room before they free any. So the store allocates the
file `reserve`, which contains nothing, and only those steps shorten it (rule freeing-has-room):

* A deletion takes what the log needs for it, a piece at a time.
* A checkpoint, a compaction or an installation borrows all of it, if the disk has too little else.
* A write that adds data takes nothing. On a nearly full disk, the log grows for it only if the
  reserve can have its full size, too: what the engine needs, and an eighth more for deletions.

On a disk with plenty of room the file has only a sixteenth of that size, and a small store has
none. That is for the case that another program fills the disk at once.

A store that has not had room for the full size, such as one that an earlier release has filled, is
not refused for its sake. It keeps only the room for a flush, until the full size fits.

The file's size is all its state, and nothing depends on it after a crash. It is not synced, and a
store opens without it.

Not here: the room that the log keeps for deletions within its own file (log/writer.py).
Threading: any thread, also under the store's lock: nothing waits for that lock in here.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from errno import ENOSPC
from typing import Final

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.engines.engine import Engine
from marram.storage.log.writer import GROW_MAX, GROW_MIN, RESERVE, LogWriter

_LOW_BYTES: Final = 2 * GROW_MAX
_PIECE_BYTES: Final = GROW_MIN
_BASE_BYTES: Final = 2 * _PIECE_BYTES  # one for the next log and manifest, and one for deletions
_LEFT_FREE_BYTES: Final = 16 * 1024  # for the small files: a vote, the clock, the closing note
_COPIES: Final = 4  # new data takes room in the log, in a flush, and in the reserve for both
_ROOMY_SHARE: Final = 16
_ROOMY_STEP_BYTES: Final = 256 * 1024
_ROOMY_MAX_BYTES: Final = 64 * 1024 * 1024


class DiskReserve:
    """The reserve of one open store.

    is_short: a write found no room, and the log has not grown for new data since.
    is_last_resort: a checkpoint is running on a disk that is_low(). It also gets the space that the
    log has reserved, except for a little for deletions.
    """

    def __init__(self, env: Env, directory: str, engine: Engine) -> None:
        self._env = env
        self._directory = directory
        self._path = f"{directory}/{layout.RESERVE}"
        self.engine = engine
        self.is_short: bool = False
        self.is_last_resort: bool = False
        self._watched_bytes = 0  # spare_bytes() at the last watch()
        self._has_fitted = False  # the disk has had room for the reserve's full size
        self._lock = threading.RLock()  # reentrant: a signal handler may write, and so get here
        # Guarded by the lock:
        self._is_open = False
        self._size_bytes = 0
        self._largest_bytes = 0  # the most that the file has had
        self._steps = 0  # how many lent() blocks are running
        self._is_lent = False  # they have borrowed the file's space
        self._unlent_bytes = 0  # how much the log may grow for new data meanwhile

    def open(self) -> None:
        """Take over the file that the last run has left. Until then it is not touched."""
        with contextlib.suppress(OSError):
            if self._env.exists(self._path):
                self._size_bytes = layout.size_of(self._env, self._path)
                # An empty file was lent when the last run ended.
                self._largest_bytes = self._size_bytes or self._env.free_bytes(self._directory)
        # Deletions may have taken some of it. On a roomy disk it was much smaller.
        self._has_fitted = 4 * self._largest_bytes >= 3 * _full_size(self.engine.reserve_bytes())
        self._is_open = True

    def close(self) -> None:
        """Leave the file as it is from now on, for the next owner of the directory."""
        with self._lock:
            self._is_open = False

    # -- figures ---------------------------------------------------------------------------------

    def is_low(self) -> bool:
        """Whether the disk has room for less than two of the log's largest steps, if known."""
        try:
            return self._env.free_bytes(self._directory) < _LOW_BYTES
        except OSError:
            return False

    def spare_bytes(self) -> int:
        """Return the room for new data: what is free once the reserve has its full size."""
        return self._env.free_bytes(self._directory) + self._size_bytes - self._full_bytes()

    def is_checkpoint_due(self, log_bytes: int) -> bool:
        """Whether the logs are larger than the room that is left, and worth a checkpoint.

        They are worth it at half of what deletions may take of the reserve.
        """
        if not self._has_fitted or (not self.is_short and log_bytes <= self._watched_bytes):
            return False
        return 2 * log_bytes >= _PIECE_BYTES + self.engine.reserve_bytes() // 8

    def _full_bytes(self, added_bytes: int = 0) -> int:
        """Return the reserve's full size, once that much more has been written to the log."""
        engine = self.engine
        if self._has_fitted:
            return _full_size(engine.reserve_bytes() + added_bytes)
        # An engine without compactions rewrites all data in a checkpoint, and that does not fit.
        flush_bytes = 0 if engine.compactor is None else engine.generation_bytes() + added_bytes
        return _full_size(flush_bytes)

    # -- for writes that add data ----------------------------------------------------------------

    def watch(self, log: LogWriter) -> None:
        """Adjust the file and the log's steps; on a nearly full disk, make the log ask to grow.

        Not always: the log grows in the middle of a write, and a signal handler that runs during
        the question finds the store busy. While the free space cannot be read, nothing changes.
        """
        try:
            room_bytes = self._env.free_bytes(self._directory) + self._size_bytes
        except OSError:
            return
        if not self._has_fitted:
            needed_bytes = _full_size(self.engine.reserve_bytes())
            self._has_fitted = room_bytes - _LEFT_FREE_BYTES >= needed_bytes
        full_bytes = self._full_bytes()
        self._watched_bytes = spare_bytes = room_bytes - full_bytes
        is_near = spare_bytes < full_bytes + 2 * _LOW_BYTES
        self.is_short = self.is_short and is_near
        log.check_growth = self._check_growth if is_near else None
        # What the log takes ahead is filled without asking, and is missing for a checkpoint.
        step_bytes = 0 if self.is_short else max(GROW_MIN, spare_bytes // 8)
        log.max_step = min(self.engine.log_step_bytes, step_bytes)
        with self._lock, contextlib.suppress(OSError):  # then a write that adds data tries again
            if self._steps:
                return
            if not is_near:
                share_bytes = min(full_bytes // _ROOMY_SHARE, _ROOMY_MAX_BYTES)
                share_bytes -= share_bytes % _ROOMY_STEP_BYTES
                if not share_bytes <= self._size_bytes <= share_bytes + _ROOMY_STEP_BYTES:
                    self._resize(share_bytes)
            elif spare_bytes < _LEFT_FREE_BYTES:
                self._refill()
            elif not full_bytes <= self._size_bytes <= 2 * full_bytes and (
                self._size_bytes or full_bytes > 2 * _BASE_BYTES  # else the log's own is enough
            ):
                self._resize(full_bytes)

    def _check_growth(self, size_bytes: int, spare: int) -> None:
        """Before the log grows for new data: give the reserve its full size, or raise OSError.

        spare: what the write must leave free in the log; less than RESERVE if it frees room.
        """
        if spare < RESERVE:
            return
        with self._lock:
            full_bytes = self._full_bytes(size_bytes)
            room_bytes = self._env.free_bytes(self._directory) + self._size_bytes
            wanted_bytes = size_bytes + _LEFT_FREE_BYTES
            if self._is_lent and wanted_bytes <= self._unlent_bytes:
                self._unlent_bytes -= size_bytes
            elif wanted_bytes + full_bytes > room_bytes:
                why = f"No space left on device, but for a reserve of {full_bytes} bytes"
                raise OSError(ENOSPC, why)
            elif not self._is_lent:
                self._resize(full_bytes)
            self.is_short = False

    # -- for the steps that free space -----------------------------------------------------------

    def take(self, size_bytes: int, *, is_last: bool) -> bool:
        """Free space for a deletion of this size; return whether there was any.

        is_last: it deletes a range, so it may take the piece that the next checkpoint needs anyway.
        """
        with self._lock:
            left_bytes = max(self._size_bytes - size_bytes - _PIECE_BYTES // 4, 0)
            return self._shorten(left_bytes if is_last else max(left_bytes, _PIECE_BYTES))

    @contextlib.contextmanager
    def lent(self, size_bytes: int) -> Iterator[bool]:
        """Lend the reserve, if need be, to a step that writes about `size_bytes` to free space.

        Yields whether the disk is so full.
        """
        is_tight = False
        with self._lock:
            self._steps += 1
        try:
            with contextlib.suppress(OSError):  # the step finds out whether there is room
                is_tight = self._env.free_bytes(self._directory) < 2 * size_bytes + _LOW_BYTES
                if is_tight:
                    self.lend()
            yield is_tight
        finally:
            with self._lock, contextlib.suppress(OSError):  # the space is in use now
                self._steps -= 1
                if self._is_lent and not self._steps:
                    self._is_lent = False
                    self._refill()

    def lend(self) -> bool:
        """Free all of the reserve until the lent() blocks end; return whether there was any."""
        with self._lock:
            spare_bytes = self.spare_bytes()
            if not self._shorten(0):
                return False
            self._is_lent, self._unlent_bytes = True, spare_bytes // _COPIES
            return True

    # -- the file: the caller has the lock -------------------------------------------------------

    def _refill(self) -> None:
        """Take back what was used of the file, as far as it is free and needed. Raises OSError.

        A reserve that has never fitted on this disk does not take all the room that is left.
        """
        room_bytes = self._env.free_bytes(self._directory) + self._size_bytes - _LEFT_FREE_BYTES
        size_bytes = min(self._largest_bytes, self._full_bytes(), room_bytes)
        if size_bytes > self._size_bytes:
            self._resize(size_bytes)

    def _shorten(self, size_bytes: int) -> bool:
        """Cut the file to this size, if it is larger; return whether that has freed space."""
        before = self._size_bytes
        if size_bytes < before:
            with contextlib.suppress(OSError):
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
            self._largest_bytes = max(self._largest_bytes, size_bytes)
        finally:
            file.close()


def _full_size(needed_bytes: int) -> int:
    """Return the size of a reserve for an engine that needs this much, and for deletions."""
    return needed_bytes + needed_bytes // 8 + _BASE_BYTES
