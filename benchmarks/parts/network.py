"""How long a cluster takes no writes when its network fails, beside etcd's.

Threading: the main thread. Each story has a process of its own, for its test hosts.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import marram
from benchmarks.kit.clusters import etcd_version
from benchmarks.kit.etcd_hosts import EtcdCluster
from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Failed, Figures, Run
from tests.system.network.hosts import Network, lacking
from tests.system.network.outages import Stories, Writers
from tests.system.network.servers import RedirectedWriter, Shard

_TEXT = """\
Three nodes of each run on [test hosts](internals/test-rigs.md#on-a-network),
with their default settings, etcd
with pre-vote. A client at each node tries a write ten times a second, on a new connection, and
waits two seconds for it. The time counts from the fault, or from its repair if it leaves no
majority connected. The row of `marram.connect()` has one handle with its defaults instead, beside
those clients of etcd. The data is in memory, so no figure includes a disk."""


class _Outage(NamedTuple):
    title: str
    story: Callable[[Stories], float]
    round_trip_ms: int = 0
    size: int = 3
    note: str = ""


_REDIRECTED = """\
While packets are lost, marram's clients follow `MOVED` to the leader and stay there, as clients of
Redis Cluster do. etcd's followers pass writes on, so both have three clients that can write."""


def _losing(title: str, percent: int, round_trip_ms: int = 0) -> _Outage:
    story = partial(Stories.packets_are_lost, percent=percent)
    return _Outage(f"{title}: longest pause", story, round_trip_ms, note=_REDIRECTED)


def _closed_port(stories: Stories) -> float:
    """The first writes can pass before TCP's windows are full, and the pause can come later."""
    stories.the_leaders_port_lets_nothing_in()
    time.sleep(stories.long_s / 4)
    return stories.writers.longest_pause_s()


_OUTAGES = {
    "silent": _Outage("the leader's host goes silent", Stories.the_leader_goes_silent),
    "handle": _Outage("the same, for `marram.connect()`", Stories.the_leader_goes_silent),
    "silent-150": _Outage("the same, round trip 150 ms", Stories.the_leader_goes_silent, 150),
    "killed-150": _Outage("the leader is killed, 150 ms", Stories.the_leader_is_killed, 150),
    "killed-300": _Outage("the leader is killed, 300 ms", Stories.the_leader_is_killed, 300),
    "moved": _Outage(
        "a node returns at a new address, and another stops",
        Stories.a_node_returns_at_a_new_address_and_another_stops,
    ),
    "partition": _Outage("no packets pass for 60 s", Stories.no_packets_pass_for_long),
    "reboot": _Outage("a host is off for 60 s: until it follows", Stories.a_host_is_off_for_long),
    "firewall": _Outage(
        "a firewall forgets all connections", Stories.a_firewall_forgets_all_connections
    ),
    "closed-port": _Outage("the leader's port lets nothing in: longest pause", _closed_port),
    "names": _Outage(
        "DNS is down, and the leader is killed", Stories.the_leader_dies_while_names_do_not_resolve
    ),
    "flaps-3": _Outage("one of three flaps for 120 s: longest pause", Stories.a_minority_flaps),
    "flaps-5": _Outage("two of five flap: longest pause", Stories.a_minority_flaps, size=5),
    "lossy-10": _losing("10 % loss for 60 s", 10),
    "lossy-3": _losing("3 % loss, 50 ms", 3, 50),
    "lossy-5": _losing("5 % loss, 150 ms", 5, 150),
}
_LASTING = [name for name in _OUTAGES if name.startswith(("flaps", "lossy"))]


def _write(db: marram.RemoteDB, key: str) -> bool:
    with suppress(marram.Error):
        db.put(key.encode(), b"1")
        return True
    return False


def tell(contender: str, scratch: str, long_s: int, name: str) -> Figures:
    """Tell one story to a new cluster."""
    _, story, round_trip_ms, size, _ = _OUTAGES[name]
    with TemporaryDirectory(dir=scratch) as folder, Network(Path(folder)) as net:
        cluster = (
            EtcdCluster(net, size) if contender == "etcd" else Shard(net, size=size, named=True)
        )
        if round_trip_ms:
            for host in cluster.hosts:
                net.delay(host, round_trip_ms / 4)
            time.sleep(long_s / 10)  # TCP adapts its timeouts
        nodes, epoch = cluster.by_role(), cluster.epoch()
        if name == "handle" and isinstance(cluster, Shard):
            with marram.connect(cluster.url) as db, Writers(partial(_write, db)) as writers:
                return {name: story(Stories(net, nodes, writers, long_s))}
        writes = [node.write for node in nodes]
        if name.startswith("lossy") and isinstance(cluster, Shard):
            writes = [RedirectedWriter(node, cluster.nodes).write for node in cluster.nodes]
        with Writers(*writes) as writers:
            found = {name: story(Stories(net, nodes, writers, long_s))}
        return found | ({f"{name}-terms": 1 + cluster.epoch() - epoch} if name in _LASTING else {})


def measure(run: Run) -> None:
    """The stories mostly wait, so several run at a time, the longest first."""
    if why := lacking():
        raise Failed(why)
    run.versions["etcd"] = etcd_version()

    def turn(contender: str) -> Figures:
        tell_one = partial(tell, contender, run.scratch, run.size(60, 1))
        with ProcessPoolExecutor(6) as pool:
            told = pool.map(tell_one, reversed(_OUTAGES))
            return {row: figure for figures in told for row, figure in figures.items()}

    run.alternate(("marram", "etcd"), turn, rounds=3)


_SECONDS = [Row(name, it.title, is_time=True, note=it.note) for name, it in _OUTAGES.items()]
_TERMS = [
    Row(f"{name}-terms", _OUTAGES[name].title.partition(":")[0], is_time=True) for name in _LASTING
]
_TABLES = [
    Table("seconds without a write", ["etcd"], _SECONDS),
    Table("Raft's terms; 1 is no election", ["etcd"], _TERMS, ratio="times as few"),
]
PART = Part("network", "A cluster whose network fails", _TEXT, _TABLES, measure)
