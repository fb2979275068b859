"""The file `flushed`, which names the logs that close() has flushed into tables.

Rule close-keeps-the-log: the flush at close() takes no log away from a watch, a replica or a backup
that resumes after the next opening. The flushed logs stay until the next ordinary checkpoint, and
count toward making that checkpoint due. So the logs are no longer than without the flush.

Each flushed log keeps its checkpoint, which is only a list of tables. So a restore can go back to
that checkpoint until a compaction removes one of those tables.

The file has no influence on what is recovered. If it is missing or malformed, the logs are only
removed sooner.

Not here: when close() flushes (checkpoint/), and which logs are kept (history.py).
Threading: one thread, which holds the directory's lock.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.foundation.env import layout
from marram.foundation.env.api import Env


class FlushedLogs(NamedTuple):
    """The logs from number `first` on are kept until the generation exceeds `generation`."""

    first: int
    generation: int

    def has(self, number: int, generation: int) -> bool:
        """Whether log and checkpoint `number` are kept while `generation` is the active one."""
        return self.first <= number < generation <= self.generation


NO_LOGS: Final = FlushedLogs(0, 0)


def read_flushed(env: Env, directory: str) -> FlushedLogs:
    """Return what the file says. Raises OSError."""
    try:
        first, generation = layout.read_start(env, f"{directory}/{layout.FLUSHED}").split()
        return FlushedLogs(int(first), int(generation))
    except (FileNotFoundError, ValueError):
        return NO_LOGS


def write_flushed(env: Env, directory: str, logs: FlushedLogs) -> None:
    """Replace the file, atomically and durably. Raises OSError."""
    layout.write_new(env, f"{directory}/{layout.NEW_FLUSHED}", lambda _: b"%d %d\n" % logs)
    layout.put_in_place(env, directory, layout.NEW_FLUSHED, layout.FLUSHED)
