"""Tasks whose results are stored, beside huey's.

Threading: each turn has up to 4 child processes.
"""

from __future__ import annotations

from functools import partial

from benchmarks.kit import queues
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Run
from benchmarks.parts.workers import backlogs_of, drain

_TEXT = """\
Each process runs one worker with one thread, and every commit is synced. The task returns a small
dict, which is stored as its result. marram runs `Worker` on a shared directory, and huey its
consumer on SQLite. The workers run for two seconds on a backlog of 100,000 tasks. marram keeps a
task until it has ended; huey deletes it when it starts, so a crash loses it."""

_NAMES = _OURS, _PEER = "marram tasks", "huey with results"
_WORKERS = (1, 4)


def measure(run: Run) -> None:
    """Each backlog is written once, and each turn has a copy of it."""
    run.versions |= queues.versions("huey")
    with backlogs_of(run, _NAMES) as backlogs:
        for count in _WORKERS:
            run.alternate(_NAMES, partial(drain, run, backlogs, count))


_ROWS = [Row(f"drain-{n}", f"{n} worker{'s' * (n > 1)}", _OURS) for n in _WORKERS]
_TABLES = [Table("tasks a second of all processes", [_PEER], _ROWS)]
PART = Part("tasks", "Tasks with results", _TEXT, _TABLES, measure)
