"""A cluster of three nodes, beside etcd's.

Threading: the main thread.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, ExitStack
from functools import partial
from itertools import cycle
from math import inf
from random import Random

from benchmarks.kit.clusters import etcd_cluster, etcd_version, marram_cluster
from benchmarks.kit.contenders import row_of
from benchmarks.kit.load import EtcdClient, Kind, RespClient, requests_a_second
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
_CLIENTS: dict[str, Kind] = {"marram": RespClient, "etcd": EtcdClient}
_SYNC_MS = 2
_TURN_S = 0.25


def measure(run: Run) -> None:
    """Each table has new clusters. They take short turns, and each one idles during the other's."""
    run.versions["etcd"] = etcd_version()
    total = run.size(10_000, 100)
    rows = [row_of(number) for number in Random(1).sample(range(total), total)]
    endless = {name: cycle(rows) for name in _CLIENTS}

    def turn(ports: dict[str, int], row: str, name: str) -> Figures:
        clients, writes = int(row.rpartition("-")[2]), "writes" in row
        load = partial(requests_a_second, _CLIENTS[name], ports[name], endless[name])
        rate = load(clients=clients, seconds=run.seconds(_TURN_S), writes=writes)
        check(row != "slow-writes-1" or rate < 1000 / _SYNC_MS, "a write was faster than its sync")
        return {row: rate}

    for table, sync_ms in (_ROWS, 0), (_SLOW_ROWS, _SYNC_MS):
        with ExitStack() as stack:
            ports = {}
            for name, kind in _CLIENTS.items():
                folder = stack.enter_context(run.folder())
                ports[name] = stack.enter_context(_cluster(run, name, folder, sync_ms))
                requests_a_second(
                    kind, ports[name], iter(rows), clients=50, seconds=inf, writes=True
                )
            for row in table:
                run.alternate(list(ports), partial(turn, ports, row.name), turns=3)


def _cluster(run: Run, name: str, folder: str, sync_ms: int) -> AbstractContextManager[int]:
    # One second is the default of both. A tiny run must keep its leader on a busy machine, too.
    election_ms = run.size(1000, 5000)
    if name == "etcd":
        return etcd_cluster(folder, election_ms, sync_ms=sync_ms)
    lease = ("--read-lease-ms", "500") if sync_ms else ()
    return marram_cluster(folder, election_ms, *lease, sync_ms=sync_ms)


_TABLES = [
    Table("requests a second", ["etcd"], _ROWS),
    Table("requests a second, with slower syncs", ["etcd"], _SLOW_ROWS),
]
PART = Part("cluster", "A cluster", _TEXT, _TABLES, measure)
