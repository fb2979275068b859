"""An hour of light use, with restarts, kills and handovers: `make test-soak`.

The clients' data has a steady size, and the first server never restarts. So its memory, its
descriptors, its threads and every server's disk use must level off. The hour takes real time,
because timers and connections leak by the minute, where tests/system/wear counts operations.
"""

import http.client
import os
import re
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

import marram
from tests.depth import deep
from tests.system.e2e.process import command
from tests.system.network.hosts import within
from tests.system.network.servers import PASSWORD, Server, Shard, exchange, url
from tests.system.soak.conftest import SEEDS
from tests.system.wear.measures import MB, disk_bytes

ROUND_S = 30
ROUNDS = 3 * deep(40)
HTTP_PORT = 7380

# The logs and caches are small, so that they are full after the first third of the hour.
OPTIONS = (
    *("--checkpoint-log-bytes", "8mb", "--replica-log-bytes", "16mb"),
    *("--http-port", str(HTTP_PORT)),
)

SLACK = {"memory": 8 * MB, "descriptors": 8, "threads": 2, "disk": 16 * MB}
"""By how much a peak in the last third may exceed that in the middle third.

A sample can meet a checkpoint or a compaction, which has a thread and files of its own.
"""

ABANDONED = [
    ("SUBSCRIBE", "channel{}"),
    ("PSUBSCRIBE", "pattern{}*"),
    ("BLPOP", "empty{}", "0"),
    ("XREAD", "BLOCK", "0", "STREAMS", "quiet{}", "$"),
    ("WATCH", "watched{}"),
    ("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "tracked{}"),
]
"""Commands that leave state in the server, which a client then disconnects from."""


class Clients:
    """Steady work through a handle, RESP and HTTP. Calls may fail during an event."""

    def __init__(self, db, servers, seed):
        self.db, self.servers, self.random = db, servers, Random(seed)
        self.must_stop, self.has_stopped = threading.Event(), threading.Event()
        self.acknowledged, self.watched = [], []

    def work(self):
        try:
            for number in count():
                if self.must_stop.wait(0.05):
                    return
                for call in (self.use_handle, self.use_resp, self.use_http):
                    with suppress(marram.Error, OSError, EOFError, http.client.HTTPException):
                        call(number, self.random.choice(self.servers))
        finally:
            self.has_stopped.set()

    def use_handle(self, number, _):
        db, key = self.db, b"unique/%08d" % number
        db.put(key, key)
        self.acknowledged.append(key)
        db.put(b"short/%d" % number, b"x" * 50, ttl=self.random.uniform(0.5, 20))
        db.put(b"long/%d" % (number % 100), self.random.randbytes(self.random.randrange(30_000)))
        db.run(lambda t: t.put(b"counter", b"%d" % (int(t.get(b"counter") or 0) + 1)))
        db.hash(b"hash")[b"%d" % (number % 300)] = key

    def use_resp(self, number, server):
        if number % 4:
            return
        with server.connect() as sock:
            exchange(sock, "XADD", "stream", "MAXLEN", "200", "*", "number", str(number))
            exchange(sock, "EVAL", "return redis.call('INCR', KEYS[1])", "1", "script")
            words = self.random.choice(ABANDONED)
            sock.sendall(command(*(word.format(number).encode() for word in words)))

    def use_http(self, number, server):
        if number % 10:
            return
        if server.ca:
            context = ssl.create_default_context(cafile=server.ca)
            link = http.client.HTTPSConnection(server.name, HTTP_PORT, timeout=3, context=context)
        else:
            link = http.client.HTTPConnection(server.name, HTTP_PORT, timeout=3)
        with closing(link):
            path = self.random.choice(("/v1/kv/counter", "/v1/watch?prefix=quiet", "/metrics"))
            link.request("GET", path, headers={"Authorization": f"Bearer {PASSWORD}"})
            link.getresponse().close()

    def watch(self, after):
        """The last pass begins after the last write, and ends once the feed is quiet."""
        is_last = False
        while not is_last:
            is_last = self.has_stopped.is_set()
            with self.db.watch(b"unique/", after=after, timeout=1) as events:
                for event in events:
                    after = event.position
                    if event.kind == "put":
                        self.watched.append(event.key)

    def check_and_delete(self, keys):
        assert list(self.db.get_many(keys)) == keys
        with self.db.batch() as batch:
            for key in keys:
                batch.delete(key)


class Nodes:
    """A shard of three `lsm` nodes with TLS."""

    def __init__(self, net):
        self.shard = Shard(net, *OPTIONS, "--engine", "lsm", "--memory-limit", "32mb", tls=True)
        self.servers, self.url = self.shard.nodes, self.shard.url
        self.events = [stop, kill, self.hand_over]

    def hand_over(self, server):
        """The first server leads for about half of the time."""
        leader, first = self.shard.by_role()[0], self.servers[0]
        successor = server if leader is first else first
        assert leader.ask("CLUSTER", "HANDOVER", successor.status()["node"], timeout=20) == b"OK"

    def await_health(self):
        self.shard.await_health()


class Replicas:
    """A primary that waits for one of its two replicas."""

    def __init__(self, net):
        primary = Server(net, *OPTIONS, "--min-acks", "1").start()
        replicas = [Server(net, *OPTIONS, "--replica-of", primary.frames) for _ in range(2)]
        self.servers, self.url = [primary, *(each.start() for each in replicas)], url(primary)
        self.events = [stop, kill]
        self.await_health()

    def await_health(self):
        def is_linked(replica):
            return "master_link_status:up" in str(replica.ask("INFO", "replication"))

        within(60, lambda: all(map(is_linked, self.servers[1:])), "both replicas")


def stop(server):
    server.process.terminate()
    assert server.process.wait(60) == 0
    server.start()


def kill(server):
    server.kill()
    server.start()


def measure(servers):
    process = Path("/proc", str(servers[0].process.pid))
    status = dict(re.findall(r"(\w+):\s+(\d+)", (process / "status").read_text()))
    return {
        "memory": 1024 * int(status["RssAnon"]),
        "descriptors": len(os.listdir(process / "fd")),
        "threads": int(status["Threads"]),
        "disk": max(disk_bytes(server.directory) for server in servers),
    }


def check_level(samples):
    middle, last = samples[ROUNDS // 3 : -ROUNDS // 3], samples[-ROUNDS // 3 :]
    for name, slack in SLACK.items():
        before, after = (max(sample[name] for sample in part) for part in (middle, last))
        print(f"{name}: {samples[0][name]:,} at first, then {before:,} and {after:,}")
        assert after <= before + slack, f"{name} still grows"


@pytest.mark.timeout(ROUNDS * ROUND_S + 600)
@pytest.mark.parametrize("kind", [Nodes, Replicas])
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_and_nothing_keeps_growing(net, seed, kind):
    system, random, samples, checked = kind(net), Random(seed), [], 0
    with marram.connect(system.url, timeout=30) as db, ThreadPoolExecutor() as threads:
        clients, began = Clients(db, system.servers, seed), time.monotonic()
        running = threads.submit(clients.watch, db.position), threads.submit(clients.work)
        try:
            for number in range(1, ROUNDS + 1):
                time.sleep(max(0, began + number * ROUND_S - time.monotonic()))
                samples.append(measure(system.servers))
                keys = clients.acknowledged[checked:]
                assert keys, "no write was acknowledged for a whole round"
                random.choice(system.events)(random.choice(system.servers[1:]))
                system.await_health()
                clients.check_and_delete(keys)
                checked += len(keys)
                assert not [each.result() for each in running if each.done()]
        finally:
            clients.must_stop.set()
        for each in running:
            each.result(60)
    assert len(clients.watched) == len(set(clients.watched))
    assert set(clients.watched) >= set(clients.acknowledged)
    check_level(samples)
    print(f"{ROUNDS} events, {checked} writes")
