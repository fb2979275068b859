"""Servers at one position have one digest, and any difference in their data changes it."""

from __future__ import annotations

from random import Random

import pytest

from marram.foundation.protocol.replies import OK
from marram.storage.store.replica.unloading import unload
from tests.depth import SEED, deep
from tests.server.node.harness import World
from tests.server.node.simulation.shard import Shard
from tests.system.differential.elements import GROUPS, Generator
from tests.system.differential.test_hash_deadlines import Draw


def digest_after(commands: str) -> bytes:
    world = World()
    client = world.client()
    for command in commands.split(";"):
        client(*command.split())
    digest = client("VERIFY", "DIGEST")[0]
    world.store.close()
    return digest


def test_each_difference_changes_the_digest() -> None:
    stores = (
        *("PING", "SET k v", "SET k w", "SET kv v", "SET k vv", "SET k v EX 9", "SET k v EX 8"),
        *("SELECT 1;SET k v", "SADD k v", "SADD k v w", "RPUSH k v w", "RPUSH k w v"),
        *("HSET k a 1 b 2", "HSET k a 2 b 1", "HSET k a 1 b 2;HEXPIRE k 9 FIELDS 1 a"),
        *("ZADD k 1 a", "ZADD k 2 a", "XADD k 1 a 1", "XADD k 1 a 1;XGROUP CREATE k g 0"),
    )
    assert len(set(map(digest_after, stores))) == len(stores)


def test_the_digest_depends_on_neither_the_order_of_elements_nor_the_release() -> None:
    rest = "SET k v PXAT 4000000000000;RPUSH l a b;ZADD z 1 a 2 b;XADD x 1 a 1"
    for unordered in ("SADD s a b;HSET h a 1 b 2", "HSET h b 2 a 1;SADD s b a"):
        assert digest_after(f"{unordered};{rest}")[:16] == b"5def4e4e44747e6d"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED, SEED + deep(5)))
def test_nodes_agree_whatever_their_engines_restarts_and_compactions(seed: int) -> None:
    rng = Random(seed)
    with Shard(seed) as shard:
        for engine in rng.sample(["memory", "lsm", "lsm"], 3):
            shard.options = {"engine": engine}
            shard.add_host().start()
        assert shard.time.until(shard.is_settled, 10_000)
        leader, *others = shard.members
        assert leader.server is not None
        server = leader.server
        deadlines = Draw(rng, lambda: leader.machine.wall_ms() + rng.randrange(1500))
        for source in (*(Generator(seed, group) for group in GROUPS), deadlines, deadlines) * 2:
            for _ in range(60):
                server.run(lambda source=source: server.world.client()(*source.command()))
            numbers = [str(number) for number in rng.sample(range(300), 200)]
            for add, remove in (("ZADD", "ZREM"), ("HSET", "HDEL"), ("SADD", "SREM")):
                shard.ask(leader, add, add, *numbers)  # large ones are stored in another order
                shard.ask(leader, remove, add, *numbers[: rng.randrange(1, 150)])
            assert shard.ask(leader, "SET", rng.randbytes(2).hex(), "v", "PX", "500") == OK
            host = rng.choice(others)
            shard.ask(host, "COMPACT")
            if rng.random() < 0.3:
                host.kill()
                host.start()
            # Expired keys and fields then stay in the map, so the position does too.
            server.node.upkeep.active_expiry = False
            shard.time.advance(1000)
            first = shard.ask(leader, "VERIFY", "DIGEST")
            for host in others:
                assert shard.ask(host, "VERIFY", "DIGEST", *map(bytes.decode, first[1:])) == first


def test_a_server_has_no_digest_between_dropping_its_map_and_loading_the_next() -> None:
    world = World(engine="memory")
    client = world.client()
    assert client("SET", "k", "v") == OK
    unload(world.store)
    assert "being loaded" in client("VERIFY", "DIGEST").text
    world.store.close()
