"""Requests at a follower, which passes them on to its leader, beside etcd's follower.

Threading: the main thread.
"""

from __future__ import annotations

from functools import partial
from itertools import cycle
from math import inf

from benchmarks.kit import load
from benchmarks.kit.clusters import etcd_cluster, etcd_version, marram_cluster
from benchmarks.kit.contenders import key_of
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run

_TEXT = """\
Three nodes of each run with their default settings, and share the cores and the disk. 50 clients
talk to one follower, and put 2,000 keys with values of 100 bytes. HTTP is beside etcd's JSON
gateway, and gRPC beside etcd's own."""

_CLIENTS: dict[str, dict[str, load.Kind]] = {
    "marram": {"grpc": load.GrpcClient, "http": load.HttpClient},
    "etcd": {"grpc": load.EtcdClient, "http": load.GatewayClient},
}


def measure(run: Run) -> None:
    """Each protocol of each turn has a new cluster."""
    run.versions["etcd"] = etcd_version()
    rows = [(key_of(number), b"v" * 100) for number in range(run.size(2000, 50))]
    election_ms = run.size(1000, 5000)

    def rate(name: str, protocol: str) -> float:
        cluster = marram_cluster if name == "marram" else etcd_cluster
        with run.folder() as folder, cluster(folder, election_ms, follower=protocol) as port:
            kind = _CLIENTS[name][protocol]
            put = partial(load.requests_a_second, kind, port, clients=50, writes=True)
            put(iter(rows), seconds=inf)
            return put(cycle(rows), seconds=run.seconds(1.5))

    def turn(name: str) -> Figures:
        return {f"{protocol}-put": rate(name, protocol) for protocol in _CLIENTS[name]}

    run.alternate(list(_CLIENTS), turn)


_ROWS = [Row("grpc-put", "gRPC: put"), Row("http-put", "HTTP: put")]
PART = Part("followers", "At a follower", _TEXT, [Table("puts a second", ["etcd"], _ROWS)], measure)
