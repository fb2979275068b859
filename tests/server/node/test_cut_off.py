"""A replica without its primary hides expired keys, and changes nothing else (cut_off.py)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.foundation.coding.event import from_fields
from marram.storage.bucket.restore import Purpose, restore
from marram.storage.bucket.uploader import Uploader
from tests.server.node.harness import World
from tests.server.node.replicas import Net
from tests.server.node.test_renewed_keys import URL, bucket_for
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

DAY_MS = 86_400_000
WRONG_CLOCKS = pytest.mark.parametrize("wrong_ms", [0, DAY_MS, -DAY_MS])


@pytest.fixture
def net(engine: str) -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def write_keys(net: Net, primary: World) -> None:
    primary.client()("SET", "token", "v", "EX", 5)
    primary.client()("SET", "later", "v", "EX", 1000)
    net.advance(2000)


def cut_off_pair(net: Net, wrong_ms: int = 0) -> tuple[World, World]:
    """Return a primary, and a replica whose wall clock is ahead by `wrong_ms`."""
    primary = net.world("a")
    machine = MemoryEnv(wall_ms=primary.machine.wall_ms() + wrong_ms, seed=2)
    replica = net.world("b", of="a", machine=machine)
    write_keys(net, primary)
    net.cut(primary, replica)
    return primary, replica


def check_only_the_token_has_expired(world: World) -> None:
    client = world.client()
    if world.node.is_member:
        client("READONLY")
    assert (client("GET", "token"), client("GET", "later")) == (None, b"v")
    assert (client("KEYS", "*"), client("DBSIZE")) == ([b"later"], 1)


@WRONG_CLOCKS
def test_keys_expire_on_time_whatever_the_replicas_wall_clock_says(net: Net, wrong_ms: int) -> None:
    _, replica = cut_off_pair(net, wrong_ms)
    net.advance(2700)
    assert replica.client()("GET", "token") == b"v"
    net.advance(500)
    check_only_the_token_has_expired(replica)


def test_keys_expire_at_the_end_of_a_chain(net: Net) -> None:
    primary, middle = net.world("a"), net.world("b", of="a")
    net.advance(1000)
    last = net.world("c", of="b")
    write_keys(net, primary)
    net.cut(primary, middle)
    # The time reaches the end of a chain one heartbeat later.
    net.advance(4300)
    check_only_the_token_has_expired(last)


def test_a_replica_that_starts_without_its_primary_shows_no_expired_key(net: Net) -> None:
    _, replica = cut_off_pair(net)
    for name in "ab":
        net.stop(name)
    replica.machine.advance(10_000)
    check_only_the_token_has_expired(net.world("b", machine=replica.machine))


def test_a_wall_clock_that_is_ahead_hides_keys_only_until_the_primary_answers(net: Net) -> None:
    cut_off_pair(net, DAY_MS)
    replica = net.restart("b")
    net.advance(200)
    assert replica.client()("GET", "later") == b"v"


def test_a_buckets_replica_hides_keys_after_the_uploads_have_ended(
    net: Net, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, primary = bucket_for(monkeypatch), net.world("a", options={"engine": "memory"})
    write_keys(net, primary)
    Uploader(primary.store, backups).upload()
    backups.bucket.env.set_wall_ms(primary.machine.wall_ms())
    restore(backups, "/data", purpose=Purpose.FOLLOW, engine=engine)
    replica = net.world("b", of=URL, machine=backups.bucket.env)
    net.advance(3300)
    check_only_the_token_has_expired(replica)


def test_a_key_that_the_primary_has_renewed_meanwhile_comes_back(net: Net) -> None:
    primary, replica = cut_off_pair(net)
    covered_ms, last = replica.store.covered_ms(), replica.store.last
    follower = replica.node.replication.upstream_connection.follower
    copies = follower.full_syncs
    primary.client()("PERSIST", "token")
    net.advance(20_000)
    check_only_the_token_has_expired(replica)
    replica.store.checkpoint()
    replica.store.compact()
    # A backup must not claim the time of the renewal, and a feed must have the key to renew.
    assert (replica.store.covered_ms(), replica.store.last) == (covered_ms, last)
    copy = from_fields(replica.client()("CHANGES", "", "SNAPSHOT")[1])
    assert b"token" in [event.key for event in copy]
    net.heal()
    net.advance(11_000)
    assert replica.client()("GET", "token") == b"v"
    assert follower.full_syncs == copies


@WRONG_CLOCKS
def test_a_promotion_neither_revives_a_key_nor_expires_another(net: Net, wrong_ms: int) -> None:
    _, replica = cut_off_pair(net, wrong_ms)
    net.advance(5000)
    replica.client()("REPLICAOF", "NO", "ONE")
    net.advance(100)
    check_only_the_token_has_expired(replica)
    assert (replica.client()("TTL", "later"), replica.store.expiry.hidden_ms) == (993, 0)


def test_a_follower_without_a_leader_shows_no_expired_key(net: Net) -> None:
    leader, follower = net.world("a", cluster="new"), net.world("b", cluster="a")
    net.advance(3000)
    write_keys(net, leader)
    net.cut(leader, follower)
    net.advance(3300)
    check_only_the_token_has_expired(follower)
