"""Whether a watch is open, or may still resume. Each expiry then needs a deletion in the log.

A watch that has ended can resume for as long as the log reaches back to its position. With the lsm
engine, an empty file `watched` remembers that across a restart, because only this engine drops
expired keys unlogged. The file has no position, so the last one before the restart counts.

A store that keeps its log for others, as a server does, must always expect a watch. It may resume
from `db.position`, or from the position of a watch at another server.

Not here: logging the expiries (expiry.py).
Threading: any thread. discard() takes no lock, so a finalizer may call it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.history import History

_NEVER: Final = -1


class Watches:
    """The watches of one open store. It is true while one is open, or may resume."""

    def __init__(
        self, env: Env, directory: str, positions: LogPositions, history: History, *, lasts: bool
    ) -> None:
        """lasts: keep the file. Raises OSError."""
        self._env = env
        self._directory = directory
        self._path = f"{directory}/{layout.WATCHED}"
        self._positions = positions
        self._history = history
        self._lasts = lasts
        self._open: set[object] = set()
        self._has_file = lasts and env.exists(self._path)
        # No watch that has ended has read beyond this batch.
        self._ended_at = positions.last if self._has_file else _NEVER

    def __bool__(self) -> bool:
        history = self._history
        may_resume = self._ended_at != _NEVER and self._ended_at >= history.oldest
        return bool(self._open) or may_resume or history.is_kept

    def add(self, watch: object) -> None:
        """Note that a watch has begun."""
        self._open.add(watch)
        if self._lasts and not self._has_file:
            # A watch must work on a full disk too. The next one then tries again.
            with suppress(OSError):
                layout.write_new(self._env, self._path, lambda _: b"")
                self._env.sync_dir(self._directory)
                self._has_file = True

    def discard(self, watch: object) -> None:
        """Note that a watch has ended; idempotent."""
        if watch in self._open:
            self._ended_at = self._positions.last
            self._open.discard(watch)

    def close(self) -> None:
        """Remove the file, unless a watch may resume. The directory must still be locked."""
        self._lasts = False
        if self._has_file and not self:
            with suppress(OSError):
                self._env.remove(self._path)
