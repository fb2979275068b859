"""A cluster of three nodes, beside etcd's.

Threading: the main thread.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial
from itertools import cycle
from math import inf
from random import Random

from benchmarks.kit.clusters import etcd_cluster, etcd_version, marram_cluster
from benchmarks.kit.contenders import row_of
from benchmarks.kit.load import EtcdClient, RespClient, requests_a_second
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check

_TEXT = """\
Three nodes of each run with their default settings: a write is on a majority's disks before its
reply, and reads are linearizable. The clients talk to the leader, over Redis's protocol for
marram and gRPC for etcd, and use 10,000 keys with values of 100 bytes. etcd does more for a
write, because it keeps every revision of a key. All nodes share the cores and the disk.

In the second table each sync takes 2 ms longer, as on a disk over a network, and marram has
`--read-lease-ms 500`. A lease trusts the clocks' rates, which etcd's reads do not."""

_ROWS = [
    Row("writes-1", "writes, 1 client"),
    Row("writes-50", "writes, 50 clients"),
    Row("reads-50", "reads, 50 clients"),
]
_SLOW_ROWS = [
    Row("slow-writes-1", "writes, 1 client"),
    Row("slow-writes-50", "writes, 50 clients"),
    Row("slow-reads-1", "reads with a lease, 1 client"),
    Row("slow-reads-50", "reads with a lease, 50 clients"),
]
_SYNC_MS = 2


def measure(run: Run) -> None:
    """Each turn has a new cluster for each table."""
    run.versions["etcd"] = etcd_version()
    total, seconds = run.size(10_000, 100), run.seconds(1.5)
    # One second is the default of both. A tiny run must keep its leader on a busy machine, too.
    election_ms = run.size(1000, 5000)
    rows = [row_of(number) for number in Random(1).sample(range(total), total)]

    def rates(name: str, table: list[Row], sync_ms: int) -> Figures:
        with run.folder() as folder, _cluster(name, folder, election_ms, sync_ms) as port:
            load = partial(requests_a_second, RespClient if name == "marram" else EtcdClient, port)
            load(iter(rows), clients=50, seconds=inf, writes=True)
            found = {}
            for row in table:
                clients, writes = int(row.name.rpartition("-")[2]), "writes" in row.name
                found[row.name] = load(cycle(rows), clients=clients, seconds=seconds, writes=writes)
            return found

    def turn(name: str) -> Figures:
        figures = rates(name, _ROWS, 0) | rates(name, _SLOW_ROWS, _SYNC_MS)
        check(figures["slow-writes-1"] < 1000 / _SYNC_MS, "a write was faster than its sync")
        return figures

    run.alternate(("marram", "etcd"), turn)


def _cluster(name: str, folder: str, election_ms: int, sync_ms: int) -> AbstractContextManager[int]:
    if name == "etcd":
        return etcd_cluster(folder, election_ms, sync_ms=sync_ms)
    lease = ("--read-lease-ms", "500") if sync_ms else ()
    return marram_cluster(folder, election_ms, *lease, sync_ms=sync_ms)


_TABLES = [
    Table("requests a second", ["etcd"], _ROWS),
    Table("requests a second, with slower syncs", ["etcd"], _SLOW_ROWS),
]
PART = Part("cluster", "A cluster", _TEXT, _TABLES, measure)
