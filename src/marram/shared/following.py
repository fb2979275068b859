"""FollowingSource: the events of a watch on a shared directory, across its moves.

After a move, the watch resumes from the same position at the store's new owner. The position has a
mark (the history checksum), because the directory may have been replaced (rule
feed-names-its-history). A file in the directory tells every owner to keep the log that the watch
has not read yet (env/watch_files.py).

Not here: the handles themselves (handle.py, aio.py).
Threading: by one thread or task at a time; close() from any thread.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

from marram.api.handles.watch import Closable, OnQuiet
from marram.errors import Closed
from marram.foundation.coding.event import read_feed_position
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.layout import OWNER_WATCH
from marram.foundation.env.presence import Presence
from marram.foundation.env.watch_files import write_watch_position
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store

After = str | Position | None
S = TypeVar("S", bound=Closable)


class FollowingSource(Generic[S]):
    """The base class of a watch's event source that reconnects when the store moves.

    open_source: takes the position to resume after. Returns a source and the local Store that the
        source reads, or None in place of the Store if a background owner serves the source.
    """

    __slots__ = (
        "__weakref__",
        "_hold",
        "_is_open",
        "_open_source",
        "_sharing",
        "_source",
        "_store",
    )

    def __init__(
        self,
        sharing: Sharing,
        open_source: Callable[[After], tuple[S, Store | None]],
        after: After,
    ) -> None:
        self._sharing = sharing
        self._open_source = open_source
        self._is_open = True
        self._hold: _LogHold | None = None
        self._source, self._store = open_source(after)
        sharing.on_close(self, FollowingSource._wake)

    @property
    def position(self) -> str:
        """The position after the events that were delivered."""
        return self._source.position

    def keep_log(self) -> None:
        """Keep the unread part of the log from being removed, whichever process owns the store."""
        self._hold = _LogHold(self._sharing.name, self.position)

    def close(self) -> None:
        """Release everything, and wake a waiting consumer; idempotent, from any thread."""
        self._is_open = False
        self._source.close()
        if self._hold is not None:
            self._hold.release()

    def _move_hold(self) -> None:
        """Advance the hold on the log to the current position.

        Do not call this between fetching events and delivering them: an interrupt in here would
        lose those events.
        """
        if self._hold is not None:
            self._hold.move(self.position)

    def _passed(self, on_quiet: OnQuiet) -> None:
        """Advance the hold on the log, and call `on_quiet`, after a read without events."""
        self._move_hold()
        on_quiet()

    def _wake(self) -> None:
        """Wake a blocked consumer and release the log, because the handle is closing.

        A remote source ends with the handle's connections. A local source must be closed here,
        because the store may stay open for other handles.
        """
        if self._store is not None:
            self._source.close()
        if self._hold is not None:
            self._hold.release()

    def _check_not_woken(self) -> None:
        """Raise Closed if the source returned no events because the handle is closing."""
        if self._is_open:
            self._sharing.check_not_closing()

    def _follow(self, error: Closed) -> None:
        """If the store has moved, reopen the source at the same position. Else raise `error`."""
        self._sharing.check_moved(error, self._store)
        # Keep the old source until the new one is open. If opening fails, the next call then gets
        # the old source's error again.
        old = self._source
        # An interrupted initial copy has no position, so it starts over.
        self._source, self._store = self._open_source(old.position or None)
        old.close()
        # A concurrent close() may have closed only the old source.
        if not self._is_open:
            self._source.close()


class _LogHold:
    """A file that tells the store's owner how much of the log a watch still needs.

    The file is removed by release(), or when this object is garbage collected. If the file cannot
    be written, as on a full disk, the watch still works, but may get LogGone after a move.
    """

    def __init__(self, directory: str, position: str) -> None:
        self._directory = directory
        self._is_released = False
        self._pid = 0  # the process that created the file
        self._position: str | None = None
        self.move(position)

    def move(self, position: str) -> None:
        """Keep the log that follows `position`. An empty position keeps the whole log."""
        if position == self._position or self._is_released:
            return
        env = posix_env()
        # Choose a file name on first use, and a new one in a forked child.
        if self._pid != env.pid():
            self._path = f"{self._directory}/{OWNER_WATCH}{env.random_bytes(8).hex()}"
            self._presence, self._pid = Presence(self._path), env.pid()
        after = read_feed_position(position.rpartition(":")[2] or "0-0")
        with suppress(OSError):
            # show() creates and locks the file again if the directory has been replaced.
            self._presence.show()
            write_watch_position(env, self._path, after.sequence - bool(after.part))
            self._position = position
        # If another thread has called release() meanwhile, remove the file that was just written.
        if self._is_released:
            self.release()

    def release(self) -> None:
        """Remove the file, so that the log is no longer kept; idempotent, from any thread."""
        self._is_released = True
        self._presence.end()
        if self._pid == posix_env().pid():
            with suppress(OSError):
                posix_env().remove(self._path)

    def __del__(self) -> None:
        # At interpreter shutdown, leave the file. The store's next owner removes it.
        if not (self._is_released or sys.is_finalizing()):
            self.release()
