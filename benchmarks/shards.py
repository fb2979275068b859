"""What more groups bring on this machine, and what a new one costs those that are there.

    python -m benchmarks.shards rates [--groups 1,2,4] [--nodes 1] [--rounds 5] [--dir DIR]
    python -m benchmarks.shards idle [--groups 1,2,4] [--nodes 1] [--rounds 5] [--dir DIR]
    python -m benchmarks.shards grow [--keys 1000000] [--dir DIR]

rates: SET and GET of redis-benchmark over 50 connections, by how many groups share the keys; rounds
alternate, and the medians are given with the processor time that the servers took for a request.
idle: the processor time that each server takes without any requests: what it costs to belong
to a group, and groups to know of each other. grow: three groups with so many keys take in a fourth,
while one client goes on with SET and GET; how long that takes, what moves, and the client's
latencies before, during and after.
Prints JSON. Needs redis-benchmark.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from marram.api.client.connection import Connection
from marram.api.client.url import parse_address
from marram.cli.cluster.local_cluster import LocalCluster
from marram.cli.cluster.rebalance import moves_of, spread
from marram.cli.cluster.status import ask_status, leaders
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.resp_client import encode_command
from marram.lab.bench.comparisons.resources import cpu_seconds

PORT = 17379
_PIPE = 1000
_IDLE_S = 10


@contextmanager
def running(
    directory: str, groups: int, port: int = PORT, nodes: int = 1
) -> Iterator[LocalCluster]:
    """So many groups of so many servers, each with its share."""
    cluster = LocalCluster(Path(directory), port, groups, nodes, ["--durability", "sync"])
    with cluster.run():
        why_not = cluster.await_ready()
        if why_not:
            raise SystemExit(why_not)
        yield cluster


def rates(
    directory: str, counts: list[int], rounds: int, port: int, nodes: int, requests: int
) -> dict[str, Any]:
    """Requests a second and processor time by number of groups."""
    found: dict[int, dict[str, list[float]]] = {count: {} for count in counts}
    for number in range(rounds):
        for count in counts:
            folder = f"{directory}/{number}-{count}"
            with running(folder, count, port, nodes) as cluster:
                for name in ("set", "get"):
                    before = sum(map(cpu_seconds, cluster.pids))
                    command = [
                        "redis-benchmark", *["--cluster"][: count - 1], "-p", str(port), "-t", name,
                        "-n", str(requests), "-r", "100000", "-d", "100", "-c", "50", "--csv",
                    ]  # fmt: skip
                    out = subprocess.run(command, capture_output=True, text=True, check=True).stdout
                    rate = float(out.splitlines()[-1].split(",")[1].strip('"'))
                    used_us = (sum(map(cpu_seconds, cluster.pids)) - before) / requests * 1e6
                    found[count].setdefault(f"{name}_per_s", []).append(rate)
                    found[count].setdefault(f"{name}_cpu_us", []).append(used_us)
    return _medians(found)


def idle(directory: str, counts: list[int], rounds: int, port: int, nodes: int) -> dict[str, Any]:
    """Milliseconds of processor that a server takes a second, by number of groups."""
    found: dict[int, dict[str, list[float]]] = {count: {"cpu_ms_per_s": []} for count in counts}
    for number in range(rounds):
        for count in counts:
            with running(f"{directory}/idle-{number}-{count}", count, port, nodes) as cluster:
                time.sleep(2)  # what they do at first is not what they do for ever
                before, began = sum(map(cpu_seconds, cluster.pids)), time.monotonic()
                time.sleep(_IDLE_S)
                used = sum(map(cpu_seconds, cluster.pids)) - before
                a_second = used / (time.monotonic() - began) / len(cluster.pids)
                found[count]["cpu_ms_per_s"].append(a_second * 1000)
    return _medians(found)


def _medians(found: dict[int, dict[str, list[float]]]) -> dict[str, Any]:
    return {
        str(count): {name: round(statistics.median(each), 1) for name, each in figures.items()}
        for count, figures in found.items()
    }


class Load(threading.Thread):
    """One client that sets and gets keys wherever they are, and notes how long each takes."""

    def __init__(self, address: str, keys: int) -> None:
        super().__init__()
        self.taken_ms: list[tuple[float, float]] = []  # (when, how long)
        self.is_over = False
        self._connections: dict[str, Connection] = {}
        self._where: dict[int, str] = {}
        self._first = address
        self._keys = keys

    def run(self) -> None:
        """Until it is over."""
        number = 0
        while not self.is_over:
            number = (number * 48271 + 11) % self._keys
            key = b"key:%d" % number
            began = time.perf_counter()
            self._ask(key, [b"SET", key, b"v" * 100])
            self._ask(key, [b"GET", key])
            ended = time.perf_counter()
            self.taken_ms.append((ended, (ended - began) * 500))
        for connection in self._connections.values():
            connection.close()

    def _ask(self, key: bytes, words: list[bytes]) -> None:
        slot = slot_of(key)
        while True:
            at = self._where.setdefault(slot, self._first)
            if at not in self._connections:
                self._connections[at] = Connection(parse_address(at), 10.0, leads=False)
            (reply,) = self._connections[at].exchange(encode_command(words), 1)
            text = getattr(reply, "text", "")
            if not text.startswith("MOVED"):
                return
            self._where[slot] = text.split()[2]


def fill(addresses: list[str], found: dict[str, Any], keys: int) -> None:
    """Write all keys, each to the group that has it."""
    owner = {}
    for group in found["groups"]:
        for first, last in group["slots"]:
            owner.update(dict.fromkeys(range(first, last + 1), leaders(group)[0]))
    waiting: dict[str, list[bytes]] = {at: [] for at in addresses}
    connections = {at: Connection(parse_address(at), 30.0, leads=False) for at in addresses}
    for number in range(keys):
        key = b"key:%d" % number
        batch = waiting[owner[slot_of(key)]]
        batch.append(encode_command([b"SET", key, b"v" * 100]))
        if len(batch) == _PIPE:
            connections[owner[slot_of(key)]].exchange(b"".join(batch), _PIPE)
            batch.clear()
    for at, batch in waiting.items():
        if batch:
            connections[at].exchange(b"".join(batch), len(batch))
        connections[at].close()


def grow(directory: str, keys: int) -> dict[str, Any]:
    """A fourth group takes its share under load."""
    with running(directory, 3) as cluster:
        fill(cluster.addresses, ask_status(cluster.first), keys)
        load = Load(cluster.addresses[0], keys)
        load.start()
        time.sleep(3)
        cluster.add_shard()
        while len((found := ask_status(cluster.first))["groups"]) < 4:
            time.sleep(0.1)
        moves = moves_of(found, {})
        began = time.perf_counter()
        spread(cluster.first, found, {})
        ended = time.perf_counter()
        time.sleep(3)
        load.is_over = True
        load.join()
    parts = {
        "before": [ms for at, ms in load.taken_ms if at < began],
        "during": [ms for at, ms in load.taken_ms if began <= at < ended],
        "after": [ms for at, ms in load.taken_ms if at >= ended],
    }
    return {
        "keys": keys,
        "moved_share": round(len(moves) / 16384, 4),
        "seconds": round(ended - began, 2),
        **{
            f"{name}_ms": {
                "p50": round(statistics.median(each), 3),
                "p99": round(sorted(each)[int(len(each) * 0.99)], 3),
                "longest": round(max(each), 1),
            }
            for name, each in parts.items()
        },
    }


def main() -> None:
    """Run what the command line says."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=("rates", "idle", "grow"))
    parser.add_argument("--groups", default="1,2,4")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--nodes", type=int, default=1, help="servers of a group")
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--dir", default=None)
    parser.add_argument("--port", type=int, default=PORT)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=asked.dir) as directory:
        if asked.what != "grow":
            counts = [int(count) for count in asked.groups.split(",")]
            where = directory, counts, asked.rounds, asked.port, asked.nodes
            found = rates(*where, asked.requests) if asked.what == "rates" else idle(*where)
            print(json.dumps(found, indent=2))
        else:
            print(json.dumps(grow(directory, asked.keys), indent=2))


if __name__ == "__main__":
    main()
