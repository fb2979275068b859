"""What a replica knows about its own log, so that it keeps the writes that its primary has lost.

Rule own-epoch-stays (cluster/replication/primary.py) needs two facts from the replica:

* Which of its batches came from an upstream. The file `written` says so (env/own_writes.py).
* Whether the primary has refused it before. A primary finds the loss by comparing the two logs.
  Once the primary has deleted that part of its log, the replica seems merely to lag, and would get
  a full copy. So the replica records the refusal in the file `refused`.

`refused` has two sequence numbers: the last batch that both logs had in common, and the last batch
that the replica had received. The record is valid only while the second number is current, because
release 0.9 may have left the file in place when it followed the primary again.

Threading: the thread that owns the node. Only load() and the file operations run on the worker.
"""

from __future__ import annotations

import logging
import re

from marram.foundation.env import layout
from marram.foundation.env.own_writes import own_writes_after
from marram.server.node.work import Work
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server.node")


class KeptWrites:
    """The contents of the files `written` and `refused`, for one link to an upstream."""

    def __init__(self, store: Store, work: Work) -> None:
        """work: the link's worker, which finishes its jobs before the next connection begins."""
        self._store = store
        self._work = work
        self._path = f"{store.directory}/{layout.REFUSED}"
        # Each of these two fields is None if its file does not exist.
        self._own_after: int | None = None
        self._refusal: tuple[int, int] | None = None

    def load(self) -> None:
        """Read the files, before each connection. It blocks. Raises OSError."""
        env = self._store.env
        self._own_after = own_writes_after(env, self._store.directory)
        if self._refusal is None and env.exists(self._path):
            found = re.fullmatch(rb"([0-9]+) ([0-9]+)\n", layout.read_start(env, self._path))
            # A file that a crash has cut short counts as outdated.
            self._refusal = (int(found[1]), int(found[2])) if found else (0, -1)

    @property
    def received(self) -> int:
        """The batches up to this one are known to have come from an upstream."""
        last = self._store.last
        return last if self._own_after is None else min(self._own_after, last)

    @property
    def lost_after(self) -> int | None:
        """The primary has lost the batches after this one; None if it has not refused us."""
        if self._refusal is None:
            return None
        common, received = self._refusal
        return common if received == self.received else None

    def note_refusal(self, lost_after: int) -> None:
        """Record that the primary has refused this replica, in memory and then on disk."""
        refusal = self._refusal = lost_after, self.received
        env, directory = self._store.env, self._store.directory

        def write() -> None:
            layout.write_new(env, self._path, lambda _: b"%d %d\n" % refusal)
            env.sync_dir(directory)

        self._work.do(write, _log_failure)

    def forget(self) -> None:
        """Remove both files, because the link streams: the log is a prefix of the upstream's.

        If a file cannot be removed, the next connection tries again.
        """
        if self._own_after is None and self._refusal is None:
            return
        self._own_after = self._refusal = None
        env, directory = self._store.env, self._store.directory

        def remove() -> None:
            for path in (f"{directory}/{layout.WRITTEN}", self._path):
                if env.exists(path):
                    env.remove(path)
            env.sync_dir(directory)

        self._work.do(remove, _log_failure)


def _log_failure(outcome: Exception | None) -> None:
    if outcome is not None:
        _logger.error("the file `refused` or `written` could not be updated: %s", outcome)
