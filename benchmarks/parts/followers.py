"""Requests at a follower, which passes them on to its leader, beside etcd's follower.

Threading: the main thread.
"""

from __future__ import annotations

from contextlib import ExitStack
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
    """Each protocol has new clusters. They take short turns, and each idles during the other's."""
    run.versions["etcd"] = etcd_version()
    rows = [(key_of(number), b"v" * 100) for number in range(run.size(2000, 50))]
    election_ms = run.size(1000, 5000)
    put = partial(load.requests_a_second, clients=50, writes=True)

    def turn(ports: dict[str, int], protocol: str, name: str) -> Figures:
        rate = put(_CLIENTS[name][protocol], ports[name], cycle(rows), seconds=run.seconds(0.3))
        return {f"{protocol}-put": rate}

    for protocol in "grpc", "http":
        with ExitStack() as stack:
            ports = {}
            for name, cluster in ("marram", marram_cluster), ("etcd", etcd_cluster):
                folder = stack.enter_context(run.folder())
                ports[name] = stack.enter_context(cluster(folder, election_ms, follower=protocol))
                put(_CLIENTS[name][protocol], ports[name], iter(rows), seconds=inf)
            run.alternate(list(ports), partial(turn, ports, protocol), turns=3)


_ROWS = [Row("grpc-put", "gRPC: put"), Row("http-put", "HTTP: put")]
PART = Part("followers", "At a follower", _TEXT, [Table("puts a second", ["etcd"], _ROWS)], measure)
