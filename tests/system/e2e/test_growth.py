"""A cluster of real processes grows shard by shard, and shrinks again. Each move has a kill.

TEST_DEPTH=1 reaches 12 shards, as `make qualify` does. The first three have three nodes, the others
one, and the engines alternate. Clients check their keys for linearizability, watches must get each
of their writes once, and scans must miss no key. Those of HTTP and gRPC go to any node.
"""

from __future__ import annotations

import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from string import ascii_lowercase

import pytest

import marram
from marram.cli.cluster.status import leaders, slots_of
from marram.foundation.coding.slots import SLOTS
from tests.depth import DEPTH, SEED, deep
from tests.system.e2e.any_node import AnyClient, OpenShards, scanned_anywhere, watched_anywhere
from tests.system.e2e.cluster import DEADLINE_S, until
from tests.system.e2e.group import Client, load
from tests.system.e2e.test_shards import Shards, await_writes, check, watched
from tests.system.stress.wires import Grpc, Http

LETTERS = ascii_lowercase[: deep(12)]
STORED = {b"stored%d" % number: b"%0100d" % number for number in range(20_000)}

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(DEPTH < 0.25, reason="takes minutes; runs from TEST_DEPTH=0.25 on"),
]


def add(shards: Shards, number: int) -> None:
    engine = ("memory", "lsm")[(number + SEED) % 2]
    # A copy lasts for about a second, so that a kill can hit it. Nothing reads the servers' logs.
    rate = f"{2_000_000 // (number + 1)}"
    options = "--engine", engine, "--sync-rate", rate, "--log-level", "error"
    shards.add(LETTERS[number], 3 if number < 3 else 1, *options)


def move_and_kill(shards: Shards, weights: dict[str, float], rng: random.Random) -> None:
    """Rebalance, and meanwhile kill the leader of the newest shard, or of another one."""
    letter = rng.choice((max(weights), rng.choice(list(weights))))
    led_at = {at for shard in shards.status()["groups"] for at in leaders(shard)}
    names = [name for name in shards.names if name[0] == letter]
    victim = max(names, key=lambda name: "{}:{}".format(*shards.address(name)) in led_at)
    with ThreadPoolExecutor(1) as pool:
        moved = pool.submit(shards.spread, weights)
        time.sleep(1.5 * rng.random())
        shards.servers[victim].kill()
        shards.start(victim)
        moved.result()
    until(lambda: shards.status()["healthy"], "all to be well")


def await_watches(clients: list[Client], *watches: dict[bytes, list[int]]) -> None:
    """Wait until the watches are past the last move. A removed shard takes its log along."""
    await_writes(clients)
    count = sum(client.acknowledged for client in clients)
    until(
        lambda: all(sum(map(len, list(told.values()))) >= count for told in watches),
        "the watches to catch up",
    )


def check_stored(shards: Shards) -> None:
    """Each key that was stored at the start is there once, with its value."""
    with marram.connect("marram://{}:{}".format(*shards.address("a0")), timeout=DEADLINE_S) as db:
        assert list(db.scan(b"stored")) == sorted(STORED.items())


@pytest.mark.timeout(200 * len(LETTERS))
def test_no_write_is_lost_while_a_cluster_grows_and_shrinks(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    with OpenShards(tmp_path, "") as shards:
        add(shards, 0)
        with marram.connect(
            "marram://{}:{}".format(*shards.address("a0")), timeout=DEADLINE_S
        ) as db:
            db.put_many(STORED)
        with (
            watched(shards) as told,
            watched_anywhere(shards, Http) as told_by_http,
            watched_anywhere(shards, Grpc) as told_by_grpc,
            scanned_anywhere(shards, sorted(STORED.items())),
            load(shards, 6, 48, AnyClient) as clients,
        ):
            for number in range(1, len(LETTERS)):
                add(shards, number)
                move_and_kill(shards, dict.fromkeys(LETTERS[: number + 1], 1.0), rng)
                await_writes(clients)
            shares = [
                len(slots_of(shard)) * len(LETTERS) / SLOTS for shard in shards.status()["groups"]
            ]
            assert 0.95 < min(shares) <= max(shares) < 1.05
            check_stored(shards)
            for number in reversed(range(1, len(LETTERS))):
                weights = dict.fromkeys(LETTERS[:number], 1.0) | {LETTERS[number]: 0.0}
                move_and_kill(shards, weights, rng)
                await_watches(clients, told_by_http, told_by_grpc)
                shards.remove(LETTERS[number])
                await_writes(clients)
        check_stored(shards)
        assert len(shards.status()["groups"]) == 1
    print(f"{2 * (len(LETTERS) - 1)} kills")
    print(f"writes by HTTP, gRPC and RESP in turn: {[each.acknowledged for each in clients]}")
    check(clients, told)
    assert told_by_http == told_by_grpc == {key: told[key] for key in told if key[3:].isdigit()}
