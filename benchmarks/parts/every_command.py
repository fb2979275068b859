"""Every command, beside redis-server. command_costs/catalog.py has the requests.

Threading: the main thread.
"""

from __future__ import annotations

import re

from benchmarks.command_costs import sweep
from benchmarks.command_costs.catalog import CASES, KEYS, Case
from benchmarks.command_costs.measuring import REDIS, installed
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Run

_TEXT = f"""\
These {len(CASES)} requests cover all commands but those for administration and replication, and
those that only marram has. Redis 7.0 lacks the commands for a field's time to live. A request on a
key runs with 10 and with 100,000 elements; a string has ten bytes for each. A figure is the
server's processor time for one request in a pipeline of up to 200, or alone if it handles all
100,000 elements. The servers take up to 15 turns, fewer for long requests, and the lower
quartile of their times counts. Both run on the same core, and write their log without syncing it.
Work that a server leaves for later is not counted. marram frees a large collection later, also
after `DEL`, and decodes a copy at its first use.

The first table counts a request if either size meets the condition. The second has the requests in
which marram is furthest behind. `python -m benchmarks.every_command` prints all of them."""


def measure(run: Run) -> None:
    """The figures of every request are kept, and so are the counts."""
    for case in sweep.measure(run, installed(run, [REDIS]), CASES):
        run.show_progress(case.request)
    for title, count in sweep.counts(run, CASES, "marram").items():
        run.keep(title, "marram", count)


def _title(case: Case, size: int) -> str:
    """The request, with each key named after its type."""
    request = re.sub(r"\b([A-Z])@", lambda at: KEYS[at[1]][0], case.request)
    request = re.sub(r"\$DUMP_(.)", lambda at: f"dumped-{KEYS[at[1]][0]}", request)
    return f"`{request}`" + (f", {size:,} elements" if len(case.sizes) > 1 else "")


_COUNTS = [Row(title, title) for title in sweep.COUNTS]
_REQUESTS = [
    Row(case.row(size), _title(case, size), is_time=True)
    for case in CASES
    if case.has_peer
    for size in case.sizes
]
_TABLES = [
    Table("requests", [], _COUNTS, is_count=True),
    Table("the server's microseconds for a request", [REDIS], _REQUESTS, worst=12),
]
PART = Part("every_command", "Every command", _TEXT, _TABLES, measure)
