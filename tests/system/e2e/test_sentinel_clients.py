"""Clients of Redis Sentinel leave a former leader, also those that do not ask again unprompted."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Group]:
    with Group(tmp_path_factory.mktemp("shard"), is_relayed=False) as group:
        yield group


def next_data(subscriber: Any) -> Any:
    message = subscriber.get_message(timeout=20)
    assert message, "nothing was published"
    return message["data"]


def test_each_survivor_announces_the_new_leader_to_those_that_name_the_channel(
    group: Group,
) -> None:
    old = group.leader()
    with ExitStack() as stack:
        subscribers = []
        for name in set(NAMES) - {old}:
            client = stack.enter_context(redis.Redis(*group.address(name), decode_responses=True))
            subscribers.append(subscriber := stack.enter_context(client.pubsub()))
            subscriber.subscribe("+switch-master")  # as Jedis and ioredis do
            subscriber.psubscribe("+slave", "*")  # as node-redis does, and an application
            assert [next_data(subscriber) for _ in range(3)] == [1, 2, 3]

        assert group.ask(old, b"CLUSTER", b"HANDOVER") == b"OK"

        (host, before), (_, after) = group.address(old), group.address(group.leader())
        for subscriber in subscribers:
            assert next_data(subscriber) == f"mymaster {host} {before} {host} {after}"
            assert next_data(subscriber) == (
                f"slave {host}:{before} {host} {before} @ mymaster {host} {after}"
            )
        group.ask(group.leader(), b"PUBLISH", b"own", b"nothing else")
        assert [next_data(each) for each in subscribers] == ["nothing else"] * 2


def test_redis_py_finds_the_leader_after_it_has_retried_at_the_former_one(group: Group) -> None:
    until(lambda: group.status()["healthy"], "a healthy shard")
    old = group.leader()

    class UntilItFollows(NoBackoff):
        """The former leader would close a connection that was made before."""

        def compute(self, failures: int) -> float:
            until(follows, "the former leader to follow")
            return 0

    def follows() -> bool:
        with suppress(OSError, EOFError):
            return "MOVED" in str(group.ask(old, b"GET", b"key"))
        return False

    sentinel = Sentinel([group.address(old)])
    master = sentinel.master_for("mymaster", retry=Retry(UntilItFollows(), 5), socket_timeout=30)

    def writes() -> bool:
        with suppress(redis.RedisError):
            return bool(master.set("key", 1))
        return False

    with master, sentinel.sentinels[0], ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(master.blpop, "jobs", 20)
        until(lambda: b"blocked_clients:1" in group.ask(old, b"INFO"), "the client to block")
        assert group.ask(old, b"CLUSTER", b"HANDOVER") == b"OK"
        waiting.exception()

        until(writes, "the client to find the new leader")


def test_a_follower_answers_a_whole_pipeline_and_keeps_a_reader(group: Group) -> None:
    until(lambda: group.status()["healthy"], "a healthy shard")
    address = group.address(min(set(NAMES) - {group.leader()}))

    with redis.Redis(*address) as client:
        replies = client.pipeline(transaction=False).get("a").get("b").execute(raise_on_error=False)
    assert [type(each) for each in replies] == [redis.exceptions.MovedError] * 2

    with redis.Redis(*address) as reader:
        reader.readonly()
        with pytest.raises(redis.exceptions.MovedError):
            reader.set("a", 1)
        assert reader.ping() and reader.get("a") is None
