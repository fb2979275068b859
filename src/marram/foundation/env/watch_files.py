"""The files through which the open watches of a shared directory keep its logs from removal.

The store moves between processes, also while a watch's own process is busy with other things. So a
watch cannot tell each new owner what it needs. It has a file owner.watch.X instead, which says up
to which batch it has read, and which it keeps locked (presence.py). The store reads these files
before it removes a log, and removes those that a killed process has left.

* The file is written only once it is locked. So a file with text but without a lock is stale.
* The text has the number twice, and the lower one counts: a read that overlaps a write may get a
  mixture of old and new digits in one of them.
* 0 stands for all logs that the store has: the watch has no position yet.

Not here: the watch's side (shared/following.py), and which logs are kept (store/history.py).
Threading: any thread.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final

from marram.foundation.env.api import Env
from marram.foundation.env.layout import OWNER_WATCH

_TEXT_MAX: Final = 64


def write_watch_position(env: Env, path: str, sequence: int) -> None:
    """Record in a locked file that its watch needs the batches after this one. Raises OSError."""
    with closing(env.open(path, write=True)) as file:
        file.write(b"%020d %020d\n" % (sequence, sequence), 0)


def watch_positions(env: Env, directory: str) -> dict[str, int]:
    """Return the position of each open watch, by the name of its file. Raises OSError."""
    found = {}
    for name in env.list_dir(directory):
        if name.startswith(OWNER_WATCH):
            path = f"{directory}/{name}"
            with suppress(OSError):  # the watch was closed meanwhile
                with closing(env.open(path)) as file:
                    numbers = [int(n) for n in file.read(_TEXT_MAX, 0).split() if n.isdigit()]
                if env.is_locked(path):
                    found[name] = min(numbers, default=0)
                elif numbers:
                    env.remove(path)
    return found
