"""FollowingSource: the events of a watch on a shared directory, across its moves.

It continues after the same position on the other side, and passes its mark on, because the
directory may have been replaced (rule feed-names-its-history). A file keeps the log for it
meanwhile, whichever process has the store (env/watch_files.py).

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
from marram.foundation.coding.position import MarkedPosition, Position
from marram.foundation.env import posix_env
from marram.foundation.env.layout import OWNER_WATCH
from marram.foundation.env.presence import Presence
from marram.foundation.env.watch_files import write_watch_position
from marram.shared.sharing import Sharing
from marram.storage.store.store import Store

After = str | Position | None
S = TypeVar("S", bound=Closable)


class FollowingSource(Generic[S]):
    """Base of the sources of a watch that continues on the other side after a move.

    open_source: takes the position to continue after; returns a source, and the store that it
    reads, which is None for a background owner's.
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

    @property
    def mark(self) -> str:
        """The mark that belongs to `position`."""
        return self._source.mark

    def keep_log(self) -> None:
        """Keep the log that is not read yet, wherever the store is."""
        self._hold = _LogHold(self._sharing.name, self.position)

    def close(self) -> None:
        """Release everything, and wake a waiting reader; idempotent, from any thread."""
        self._is_open = False
        self._source.close()
        if self._hold is not None:
            self._hold.release()

    def _move_hold(self) -> None:
        """Not while events are on their way to the watch: an interrupt here would lose them."""
        if self._hold is not None:
            self._hold.move(self.position)

    def _passed(self, on_quiet: OnQuiet) -> None:
        """The source has found no event."""
        self._move_hold()
        on_quiet()

    def _wake(self) -> None:
        """The handle is closing. That ends its connections, but not always a store that is here."""
        if self._store is not None:
            self._source.close()
        if self._hold is not None:
            self._hold.release()

    def _check_not_woken(self) -> None:
        """The source has returned no event: raise Closed if _wake() has ended its wait."""
        if self._is_open:
            self._sharing.check_not_closing()

    def _follow(self, error: Closed) -> None:
        """Continue after the delivered events if the store has moved; else raise the error."""
        self._sharing.check_moved(error, self._store)
        old = self._source  # it stays if this fails, so that the next call fails, too
        # Without a position, an initial copy begins again.
        after = MarkedPosition(old.position, old.mark) if old.position else None
        self._source, self._store = self._open_source(after)
        old.close()
        if not self._is_open:  # close() came meanwhile, and has closed the old source
            self._source.close()


class _LogHold:
    """A watch's file. It is removed by release(), or when it is garbage collected.

    A watch works without it, as on a full disk, but may then get LogGone after a move.
    """

    def __init__(self, directory: str, position: str) -> None:
        self._directory = directory
        self._is_released = False
        self._pid = 0  # of the process that has made the file
        self._position: str | None = None
        self.move(position)

    def move(self, position: str) -> None:
        """Keep the log after a position; for "", all of it."""
        if position == self._position or self._is_released:
            return
        env = posix_env()
        if self._pid != env.pid():  # a forked child gets a file of its own
            self._path = f"{self._directory}/{OWNER_WATCH}{env.random_bytes(8).hex()}"
            self._presence, self._pid = Presence(self._path), env.pid()
        after = read_feed_position(position.rpartition(":")[2] or "0-0")
        with suppress(OSError):
            self._presence.show()  # again, if the directory was replaced
            write_watch_position(env, self._path, after.sequence - bool(after.part))
            self._position = position
        if self._is_released:  # by another thread, meanwhile
            self.release()

    def release(self) -> None:
        """Keep the log no longer; idempotent, from any thread."""
        self._is_released = True
        self._presence.end()
        if self._pid == posix_env().pid():
            with suppress(OSError):
                posix_env().remove(self._path)

    def __del__(self) -> None:
        if not (self._is_released or sys.is_finalizing()):  # else the next store removes the file
            self.release()
