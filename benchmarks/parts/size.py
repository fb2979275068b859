"""How long a cluster of real size takes no write, at each ordinary event.

benchmarks/real_size.py runs the same events with other data, and beside busy processes.

Threading: the main thread.
"""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import repeat
from math import inf
from typing import NamedTuple

from benchmarks.kit.contenders import row_of
from benchmarks.kit.load import RespClient, requests_a_second
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Failed, Figures, Run, check
from benchmarks.kit.watched_cluster import WatchedCluster
from marram.lab.bench.programs import HOST

_TEXT = """\
Three nodes with their default settings get eight million keys of 16 bytes, with values of 100.
The events follow one another, so the log is long and ends with single writes when the leader
changes. One client tries a write every 10 ms, at whichever node leads. The table has its longest
gap between two acknowledged writes, in one run. The empty cluster goes through the same events
with a single key. All nodes share the cores and the disk. An error in a load, a lost key or an
unplanned election fails the run."""

EVENTS = [
    Row("load", "loading with `redis-cli --pipe`", "empty"),
    Row("checkpoints", "a checkpoint on each node in turn", "empty"),
    Row("overwrite", "overwriting half of the keys", "empty"),
    Row("singles", "100,000 single writes", "empty"),
    Row("handover", "a handover", "empty"),
    Row("kill", "the leader is killed", "empty"),
    Row("restart", "a follower misses 400,000 writes, and catches up", "empty"),
    Row("backup", "a backup", "empty"),
    Row("replace", "a follower is replaced", "empty"),
]
_ELECTIONS = {"handover": 1, "kill": 1}
_STRIDE = 2**31 - 1  # a prime, so its multiples reach every key


class Data(NamedTuple):
    """What is loaded. request: the command that writes one key, with a %b for it and its value."""

    keys: int
    value_bytes: int
    request: bytes


DATA = {
    "strings": Data(8_000_000, 100, b"*3\r\n$3\r\nSET\r\n$16\r\n%b\r\n$100\r\n%b\r\n"),
    "hashes": Data(
        1_000_000,
        100,
        b"*6\r\n$4\r\nHSET\r\n$16\r\n%b\r\n$1\r\nn\r\n$1\r\n1\r\n$4\r\ntext\r\n$100\r\n%b\r\n",
    ),
    "long": Data(10_000, 100_000, b"*3\r\n$3\r\nSET\r\n$16\r\n%b\r\n$100000\r\n%b\r\n"),
}


def measure(run: Run) -> None:
    """Each column has a cluster of its own."""
    # A tiny run must keep its leader on a busy machine, too.
    options = "--election-timeout-ms", str(run.size(1000, 5000))

    def turn(name: str) -> Figures:
        data = DATA["strings"]
        engine, keys = ("memory", 1) if name == "empty" else (name, run.size(data.keys, 1000))
        with run.folder() as folder:
            cluster = WatchedCluster(folder, engine, options)
            return dict(gaps(cluster, data._replace(keys=keys), [row.name for row in EVENTS]))

    run.alternate(("empty", "memory", "lsm"), turn, rounds=1)


def gaps(cluster: WatchedCluster, data: Data, names: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Run the cluster through these events, and yield each with its longest gap in seconds.

    The first one must be "load". Raises Failed, Error.
    """

    def load(count: int) -> None:
        pipe(cluster.leader.port, data, count)

    def write_singly() -> None:
        rows = repeat((b"single", bytes(100)), data.keys // 80)
        requests_a_second(
            RespClient, cluster.leader.port, rows, clients=1, seconds=inf, writes=True
        )
        cluster.leader.ask("DEL single")

    events: dict[str, Callable[[], object]] = {
        "load": lambda: load(data.keys),
        "checkpoints": lambda: [node.ask("CHECKPOINT") for node in cluster.nodes],
        "overwrite": lambda: load(data.keys // 2),
        "singles": write_singly,
        "handover": cluster.hand_over,
        "kill": cluster.kill_leader,
        "restart": lambda: cluster.restart_follower(lambda: load(data.keys // 20)),
        "backup": lambda: cluster.leader.ask("BACKUP one"),
        "replace": cluster.replace_follower,
    }
    with cluster.running():
        for name in names:
            gap_s, elections = cluster.watch(events[name])
            yield name, gap_s
            if elections != (planned := _ELECTIONS.get(name, 0)):
                raise Failed(f"{name}: there were {elections} elections, and not {planned}")
        check(not cluster.lost_writes(), "acknowledged writes are lost")
        stored = cluster.leader.ask("DBSIZE")
        check(stored == data.keys + 1, f"{stored!r} keys, and not the probe's and {data.keys}")


def pipe(port: int, data: Data, count: int) -> None:
    """Write so many of the keys, in a scattered order. Raises Failed."""
    command = ["redis-cli", "-h", HOST, "-p", str(port), "--pipe", "--pipe-timeout", "600"]
    rows = (row_of(number * _STRIDE % data.keys, data.value_bytes) for number in range(count))
    with tempfile.TemporaryFile("w+") as output:
        loader = subprocess.Popen(
            command, bufsize=1 << 16, stdin=subprocess.PIPE, stdout=output, stderr=output
        )
        with suppress(BrokenPipeError), loader:
            assert loader.stdin is not None
            loader.stdin.writelines(data.request % row for row in rows)
        output.seek(0)
        lines = output.read().splitlines()
    if lines[-1:] != [f"errors: 0, replies: {count}"]:
        raise Failed(f"the load has failed: {' ... '.join(lines[:1] + lines[-1:])}")


_TABLE = Table("seconds without a write", ["memory", "lsm"], EVENTS, ratio="")
PART = Part("size", "A cluster of real size", _TEXT, [_TABLE], measure)
