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
    """The files `written`, `refused` and `followed`, for one link to an upstream."""

    def __init__(self, store: Store, work: Work, upstream: str) -> None:
        """work: the link's worker, which finishes its jobs before the next connection begins.

        upstream: the address that the link dials; "" at a shard's member, which is no witness.
        """
        self._upstream = upstream
        self._store = store
        self._work = work
        self._path = f"{store.directory}/{layout.REFUSED}"
        self._followed_path = f"{store.directory}/{layout.FOLLOWED}"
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

    def note_streaming(self, source: Source | None) -> None:
        """Update the files, because the link streams: the log is a prefix of the upstream's.

        source: what the upstream has said about the primary.
        If a file cannot be updated, the next connection tries again.
        """
        if self._is_noted:
            return
        self._is_noted = True
        if self._own_after is not None or self._refusal is not None:
            self._forget()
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

    def _forget(self) -> None:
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
        _logger.error(
            "the file `refused`, `written` or `followed` could not be updated: %s", outcome
        )
