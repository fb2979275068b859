"""What a replica knows about its own log, so that it keeps the writes that its primary has lost.

Rule own-epoch-stays (cluster/replication/primary.py) needs two facts from the replica:

* Which of its batches came from an upstream. The file `written` says so (env/own_writes.py).
* Whether the primary has refused it before. A primary finds the loss by comparing the two logs.
  Once the primary has deleted that part of its log, the replica seems merely to lag, and would get
  a full copy. So the replica records the refusal in the file `refused`.

`refused` has two sequence numbers: the last batch that both logs had in common, and the last batch
that the replica had received. The record is valid only while the second number is current, because
release 0.9 may have left the file in place when it followed the primary again.

Rule contradicted-server-stops needs a third fact: whether the replica has followed this address
before. The file `followed` has two lines: the upstream's address, and that of the primary, as the
first replica of the chain has dialled it. It is written when a link streams.

The empty file `uncommitted` says that the primary's writes need several replicas. It is written
before the first of them arrives. After a restart, such a replica cannot know which of its batches
have reached their level, so it refuses reads until its upstream has told it (replication.py).

Threading: the thread that owns the node. Only load() and the file operations run on the worker.
"""

from __future__ import annotations

import logging
import re

from marram.cluster.replication.messages import TEXT_BYTES_MAX, Source
from marram.foundation.env import layout
from marram.foundation.env.own_writes import own_writes_after
from marram.server.node.work import Work
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server.node")


class KeptWrites:
    """The files `written`, `refused`, `followed` and `uncommitted`, for a link to an upstream."""

    def __init__(self, store: Store, work: Work, upstream: str) -> None:
        """work: the link's worker, which finishes its jobs before the next connection begins.

        upstream: the address that the link dials; "" at a shard's member, which is no witness.
        """
        self._upstream = upstream
        self._store = store
        self._work = work
        self._path = f"{store.directory}/{layout.REFUSED}"
        self._followed_path = f"{store.directory}/{layout.FOLLOWED}"
        self._uncommitted_path = f"{store.directory}/{layout.UNCOMMITTED}"
        self._is_marked = False  # whether that file exists
        # This is True once note_streaming() has run for the present connection.
        self._is_noted = False
        # These are the addresses in the file `followed`.
        self._followed: list[str] = []
        # Each of these two fields is None if its file does not exist.
        self._own_after: int | None = None
        self._refusal: tuple[int, int] | None = None

    def load(self) -> None:
        """Read the files, before each connection. It blocks. Raises OSError."""
        env, self._is_noted = self._store.env, False
        self._followed = self._read_followed() if env.exists(self._followed_path) else []
        self._is_marked = env.exists(self._uncommitted_path)
        self._own_after = own_writes_after(env, self._store.directory)
        if self._refusal is None and env.exists(self._path):
            found = re.fullmatch(rb"([0-9]+) ([0-9]+)\n", layout.read_start(env, self._path))
            # A file that a crash has cut short counts as outdated.
            self._refusal = (int(found[1]), int(found[2])) if found else (0, -1)

    def _read_followed(self) -> list[str]:
        file = self._store.env.open(self._followed_path)
        try:
            found = re.fullmatch(rb"([!-~]+)\n([!-~]+)\n", file.read(TEXT_BYTES_MAX, 0))
        finally:
            file.close()
        # A file that a crash has cut short names no address.
        return [each.decode() for each in found.groups()] if found else []

    @property
    def followed_primary(self) -> str:
        """The primary's address, if this replica has followed the upstream's before; else ""."""
        return self._followed[1] if self._upstream in self._followed else ""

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
        self._refusal = lost_after, self.received
        self._write(self._path, b"%d %d\n" % self._refusal)

    def mark_uncommitted(self) -> None:
        """Create the file `uncommitted`, durably. It blocks. Raises OSError."""
        env = self._store.env
        if not self._is_marked:
            layout.write_new(env, self._uncommitted_path, lambda _: b"")
        # An earlier link may have failed between the two steps.
        env.sync_dir(self._store.directory)

    def note_streaming(self, source: Source | None) -> None:
        """Update the files, because the link streams: the log is a prefix of the upstream's.

        source: what the upstream has said about the primary.
        If a file cannot be updated, the next connection tries again.
        """
        if self._is_noted:
            return
        self._is_noted = True
        if self._own_after is not None or self._refusal is not None:
            self._own_after = self._refusal = None
            self._remove(f"{self._store.directory}/{layout.WRITTEN}", self._path)
        if self._is_marked and not (source and source.awaits_others):
            self._remove(self._uncommitted_path)
        followed = [self._upstream, (source and source.primary) or self._upstream]
        if self._upstream and followed != self._followed:
            text = "".join(f"{each}\n" for each in followed).encode("ascii", "replace")
            self._write(self._followed_path, text)

    def _write(self, path: str, text: bytes) -> None:
        env, directory = self._store.env, self._store.directory

        def write() -> None:
            layout.write_new(env, path, lambda _: text)
            env.sync_dir(directory)

        self._work.do(write, _log_failure)

    def _remove(self, *paths: str) -> None:
        env, directory = self._store.env, self._store.directory

        def remove() -> None:
            for path in paths:
                if env.exists(path):
                    env.remove(path)
            env.sync_dir(directory)

        self._work.do(remove, _log_failure)


def _log_failure(outcome: Exception | None) -> None:
    if outcome is not None:
        _logger.error("a file about this replica's log could not be updated: %s", outcome)
