"""A cluster of three nodes, beside etcd's.

Threading: the main thread.
"""

from __future__ import annotations

from functools import partial
from itertools import cycle
from math import inf
from random import Random

from benchmarks.kit.clusters import etcd_cluster, etcd_version, marram_cluster
from benchmarks.kit.contenders import row_of
from benchmarks.kit.load import EtcdClient, RespClient, requests_a_second
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run

_TEXT = """\
Three nodes of each run with their default settings: a write is on a majority's disks before its
reply, and reads are linearizable. The clients talk to the leader, over Redis's protocol for
marram and gRPC for etcd, and use 10,000 keys with values of 100 bytes. etcd does more for a
write, because it keeps every revision of a key. All nodes share the cores and the disk."""

_ROWS = [
    Row("writes-1", "writes, 1 client"),
    Row("writes-50", "writes, 50 clients"),
    Row("reads-50", "reads, 50 clients"),
]


def measure(run: Run) -> None:
    """Each turn has a new cluster."""
    run.versions["etcd"] = etcd_version()
    total, seconds = run.size(10_000, 100), run.seconds(1.5)
    # One second is the default of both. A tiny run must keep its leader on a busy machine, too.
    election_ms = run.size(1000, 5000)
    rows = [row_of(number) for number in Random(1).sample(range(total), total)]

    def turn(name: str) -> Figures:
        cluster = marram_cluster if name == "marram" else etcd_cluster
        with run.folder() as folder, cluster(folder, election_ms) as port:
            load = partial(requests_a_second, RespClient if name == "marram" else EtcdClient, port)
            load(iter(rows), clients=50, seconds=inf, writes=True)
            return {
                "writes-1": load(cycle(rows), clients=1, seconds=seconds, writes=True),
                "writes-50": load(cycle(rows), clients=50, seconds=seconds, writes=True),
                "reads-50": load(cycle(rows), clients=50, seconds=seconds, writes=False),
            }

    run.alternate(("marram", "etcd"), turn)


PART = Part("cluster", "A cluster", _TEXT, [Table("requests a second", ["etcd"], _ROWS)], measure)
