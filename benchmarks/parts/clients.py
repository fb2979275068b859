"""marram.connect(), beside redis-py and valkey-glide.

Not here: the calls themselves (kit/python_clients.py).
Threading: the main thread.
"""

from __future__ import annotations

import sys
from importlib import metadata
from pathlib import Path

from benchmarks.kit import python_clients
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Failed, Figures, Run, figures_of_program
from marram.lab.bench.programs import Marram

PACKAGES = Path(sys.prefix, "clients")
"""Where the Makefile puts hiredis and valkey-glide. They are apart from the tests' packages."""

_TEXT = """\
Each client calls a marram server that does not sync, with values of 100 bytes. redis-py has
hiredis. The figures are the processor time of the client's process, with all its threads, so they
leave out the server."""

_TITLES = {
    "get": "get",
    "put": "put",
    "get-100": "get 100 keys",
    "put-100": "put 100 keys",
    "transaction": "a transaction that reads and writes a key",
    "async-1": "asyncio: get",
    "async-50": "asyncio: get, 50 tasks",
}


def measure(run: Run) -> None:
    """All turns use one server."""
    found = {each.name: each.version for each in metadata.distributions(path=[str(PACKAGES)])}
    if "valkey-glide" not in found:
        raise Failed("valkey-glide is not installed: run `make peers`")
    run.versions["redis-py"] = metadata.version("redis")
    run.versions |= {name: found[name] for name in ("hiredis", "valkey-glide")}
    with run.folder() as folder, Marram().running(folder, "none") as server:

        def turn(name: str) -> Figures:
            arguments = name, str(server.port), str(run.seconds(0.3))
            return figures_of_program(python_clients.__name__, arguments, PACKAGES)

        run.alternate(list(python_clients.CLIENTS), turn)


_ROWS = [Row(name, title, is_time=True) for name, title in _TITLES.items()]
_TABLE = Table("the client's microseconds for a call", ["redis-py", "valkey-glide"], _ROWS)
PART = Part("clients", "Python's clients", _TEXT, [_TABLE], measure)
