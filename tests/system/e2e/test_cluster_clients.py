"""Clients of Redis Cluster and Sentinel against an elected group, and against Redis's own: the same
script sees the same. It leaves out what only one shard allows: any keys together, and keyspaces.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.cluster import LoadBalancingStrategy, RedisCluster
from redis.sentinel import Sentinel

from tests.ports import free_port
from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not shutil.which("redis-server"), reason="redis-server is not installed: nothing to compare"
    ),
]


@contextmanager
def redis_servers(folder: Path, *options: str) -> Iterator[list[int]]:
    """Three servers of Redis's, the first with two replicas; gives their ports."""
    with ExitStack() as stack:
        ports = [free_port() for _ in range(3)]
        for port in ports:
            place = folder / str(port)
            place.mkdir()
            command = [
                "redis-server",
                "--port",
                str(port),
                "--save",
                "",
                "--dir",
                str(place),
                "--repl-diskless-sync-delay",
                "0",
                "--repl-ping-replica-period",
                "1",
            ]
            process = subprocess.Popen([*command, *options], stdout=subprocess.DEVNULL)
            stack.callback(process.wait)
            stack.callback(process.kill)
        for port in ports:
            until(lambda port=port: answers(port), "a redis-server")
        yield ports


def answers(port: int) -> bool:
    with redis.Redis(port=port) as client:
        try:
            return bool(client.ping())
        except redis.ConnectionError:
            return False


def redis_cluster(ports: list[int]) -> None:
    """Make them a cluster with one master."""
    first, *others = (redis.Redis(port=port) for port in ports)
    first.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
    for port in ports[1:]:
        first.execute_command("CLUSTER MEET", "127.0.0.1", port)
    master = first.execute_command("CLUSTER MYID")
    for other in others:
        until(lambda other=other: known(other) == 3, "the others to be known")
        other.execute_command("CLUSTER REPLICATE", master)
    until(lambda: first.execute_command("CLUSTER INFO")["cluster_state"] == "ok", "a cluster")
    for client in (first, *others):
        until(lambda client=client: is_whole(client), "everybody to know of everybody")
        client.close()


def is_whole(client: redis.Redis) -> bool:
    """Whether it knows of the slots, and of both replicas."""
    slots = client.execute_command("CLUSTER SLOTS")
    return [len(each) for each in slots] == [5]  # first, last, and three servers


def known(client: redis.Redis) -> int:
    return int(client.execute_command("CLUSTER INFO")["cluster_known_nodes"])


def seen(steps: dict[str, Callable[[], Any]]) -> list[str]:
    """What comes of each step, without addresses and ids."""
    found = []
    for name, step in steps.items():
        try:
            outcome = repr(step())
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            outcome = f"{type(error).__name__}: {error}"
        found.append(f"{name}: {re.sub('127[.0-9]+:[0-9]+|[0-9a-f]{40}', '-', outcome)}")
    return found


def cluster_script(port: int) -> list[str]:
    """What applications do with redis-py's RedisCluster, and what its other commands say."""
    client = RedisCluster(host="127.0.0.1", port=port)
    spread = LoadBalancingStrategy.ROUND_ROBIN
    replicas = RedisCluster(host="127.0.0.1", port=port, load_balancing_strategy=spread)

    def pipeline() -> Any:
        with client.pipeline() as pipe:
            return pipe.set("p1", 1).set("p2", 2).get("p1").execute()

    def transaction() -> Any:
        with client.pipeline(transaction=True) as pipe:
            return pipe.set("{t}1", 5).incr("{t}1").execute()

    def from_replica() -> Any:
        until(lambda: all(replicas.get("a") == b"2" for _ in range(6)), "replicas to have it")
        return replicas.get("a")

    found = seen(
        {
            "flushall": client.flushall,
            "set": lambda: client.set("a", 1),
            "incr": lambda: client.incr("a"),
            "mset": lambda: client.mset({"{t}1": 1, "{t}2": 2}),
            "mset over slots": lambda: client.mset({"x": 1, "y": 2}),
            "mset_nonatomic": lambda: client.mset_nonatomic({"x": 1, "y": 2}),
            "mget_nonatomic": lambda: client.mget_nonatomic(["x", "y", "a", "none"]),
            "delete": lambda: client.delete("x", "y"),
            "pipeline": pipeline,
            "transaction": transaction,
            "dbsize": client.dbsize,
            "keys": lambda: sorted(client.keys()),
            "scan": lambda: sorted(client.scan_iter()),
            "keyslot": lambda: client.cluster_keyslot("{t}1"),
            "nodes": lambda: (len(client.get_primaries()), len(client.get_replicas())),
            "from a replica": from_replica,
        }
    )
    for node in client.get_primaries()[0], client.get_replicas()[0]:
        with redis.Redis(port=node.port, single_connection_client=True) as one:
            found += seen(
                {
                    words: lambda words=words, one=one: one.execute_command(*words.split())
                    for words in (
                        "MGET a {a}b",
                        "GET a",
                        "GET b",
                        "MULTI",
                        "GET a",
                        "EXEC",
                        "MULTI",
                        "GET a ",
                        "GET {a}b",
                        "EXEC",
                        "WATCH a {a}b",
                        "READONLY",
                        "GET a  ",
                        "READWRITE",
                        "ASKING",
                        "CLUSTER COUNTKEYSINSLOT 15495",
                        "CLUSTER GETKEYSINSLOT 15495 5",
                        "CLUSTER COUNTKEYSINSLOT 99999",
                    )
                }
            )
    found.append(f"heard: {heard(client)}")
    client.close()
    replicas.close()
    return found


def heard(client: RedisCluster) -> list[Any]:
    """What who listens at one node hears of what is published at every node, once each."""
    nodes = [*client.get_primaries(), *client.get_replicas()]
    with redis.Redis(port=nodes[-1].port) as one, one.pubsub() as listener:
        listener.subscribe("news")
        listener.get_message(timeout=10)
        for number, node in enumerate(nodes):
            with redis.Redis(port=node.port) as other:
                other.publish("news", number)
        messages = [listener.get_message(timeout=10) for _ in nodes]
        assert listener.get_message(timeout=0.1) is None
    return sorted(message["data"] for message in messages if message)


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[list[int], list[int]]]:
    """The ports of Redis's cluster, and of a group, the leader's first."""
    (folder := tmp_path_factory.mktemp("clusters") / "redis").mkdir()
    with redis_servers(folder, "--cluster-enabled", "yes") as ports:
        redis_cluster(ports)
        with Group(folder.parent, is_relayed=False) as group:
            names = sorted(NAMES, key=lambda name: name != group.leader())
            yield ports, [group.address(name)[1] for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("at", [0, 1])
def test_redis_py_and_redis_cli_see_a_cluster(
    clusters: tuple[list[int], list[int]], at: int
) -> None:
    theirs, ours = (ports[at] for ports in clusters)
    assert cluster_script(ours) == cluster_script(theirs)
    assert redis_cli(ours) == redis_cli(theirs)


@pytest.fixture(scope="module")
def ioredis(tmp_path_factory: pytest.TempPathFactory) -> Callable[[int], str]:
    """Runs ioredis.js, the same for a client of Node's; needs npm."""
    folder = tmp_path_factory.mktemp("ioredis")
    install = ["npm", "install", "--no-audit", "--no-fund", "--silent", "ioredis@5"]
    if not shutil.which("npm") or subprocess.run(install, cwd=folder, check=False).returncode:
        pytest.skip("ioredis cannot be installed: npm is not there, or does not reach its packages")
    shutil.copy(Path(__file__).with_name("ioredis.js"), folder)

    def run(port: int) -> str:
        command = ["node", "ioredis.js", str(port)]
        done = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=60, check=False
        )
        return done.stdout + done.stderr

    return run


@pytest.mark.slow
def test_ioredis_sees_a_cluster(
    clusters: tuple[list[int], list[int]], ioredis: Callable[[int], str]
) -> None:
    theirs, ours = clusters
    wanted = ioredis(theirs[0])
    assert "news" in wanted
    assert [ioredis(port) for port in ours] == [wanted] * 3


def redis_cli(port: int) -> list[str]:
    """The lines of redis-cli -c, and of its own check of a cluster, which names nodes in any
    order.
    """
    words = "set k 1\nget k\nget other\ncluster keyslot k\nmget k {k}other\n"
    outputs = [
        subprocess.run([*command, *more], input=words, capture_output=True, text=True, check=False)
        for command, more in (
            (["redis-cli", "-c", "-p", str(port)], []),
            (["redis-cli", "--cluster"], ["check", f"127.0.0.1:{port}"]),
        )
    ]
    text = "".join(done.stdout for done in outputs)
    return sorted(
        re.sub("127[.0-9]+:[0-9]+|[0-9a-f]{40}|[0-9a-f]{8}[.]{3}", "-", text).splitlines()
    )


def sentinel_script(port: int) -> list[str]:
    """What applications do with redis-py's Sentinel."""
    sentinel = Sentinel([("127.0.0.1", port)], socket_timeout=5)
    master, slave = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")

    found = seen(
        {
            "master": lambda: len(sentinel.discover_master("mymaster")),
            "slaves": lambda: len(sentinel.discover_slaves("mymaster")),
            "set": lambda: master.set("a", 1),
            "get": lambda: master.get("a"),
            "from a slave": lambda: until(lambda: slave.get("a"), "a replica to have it"),
            "role": lambda: master.role()[0],
        }
    )
    master.close()
    slave.close()
    return found


@pytest.mark.slow
def test_clients_of_redis_sentinel_find_the_leader(tmp_path: Path) -> None:
    (tmp_path / "redis").mkdir()
    with redis_servers(tmp_path / "redis") as ports, ExitStack() as stack:
        for port in ports[1:]:
            with redis.Redis(port=port) as client:
                client.replicaof("127.0.0.1", ports[0])
        watcher = free_port()
        rules = tmp_path / "sentinel.conf"
        rules.write_text(f"port {watcher}\nsentinel monitor mymaster 127.0.0.1 {ports[0]} 1\n")
        process = subprocess.Popen(
            ["redis-server", str(rules), "--sentinel"], stdout=subprocess.DEVNULL
        )
        stack.callback(process.wait)
        stack.callback(process.kill)
        until(lambda: answers(watcher), "a sentinel")
        with redis.Redis(port=watcher) as client:
            until(lambda: client.sentinel_master("mymaster")["num-slaves"] == 2, "its replicas")
        wanted = sentinel_script(watcher)
    with Group(tmp_path, is_relayed=False) as group:
        for name in NAMES:
            assert sentinel_script(group.address(name)[1]) == wanted
        before = Sentinel([group.address(name) for name in NAMES], socket_timeout=5)
        master = before.master_for("mymaster")
        assert master.set("b", 1)
        assert group.ask(group.leader(), b"CLUSTER", b"HANDOVER") == b"OK"
        until(lambda: succeeds(lambda: master.set("b", 2)), "the client to find the new leader")
        master.close()


def succeeds(step: Callable[[], Any]) -> bool:
    """Whether a step does; a client whose connection was closed looks for the master again."""
    try:
        return bool(step())
    except redis.RedisError:
        time.sleep(0.01)
        return False
