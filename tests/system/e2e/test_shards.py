"""Groups of real processes that share the keys: slots move, servers are killed, and clients see one
register for each key.

TEST_DEPTH=3 and more has three groups of three servers; else each is alone.
"""

from __future__ import annotations

import contextlib
import math
import random
import threading
import time
from collections.abc import Iterator
from itertools import pairwise
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry

import marram
from marram.api.client.url import Target, parse_address
from marram.cli.cluster.rebalance import spread, status_at_rest
from marram.cli.cluster.status import ask, ask_status, leaders
from marram.lab.prove.registers import Op, why_not
from tests.depth import DEPTH, SEED, deep
from tests.system.e2e.cluster import DEADLINE_S, until
from tests.system.e2e.group import Client, load
from tests.system.e2e.nodes import Nodes

SIZE = 3 if DEPTH >= 3 else 1
ROUNDS = deep(6)


class Shards(Nodes):
    """Groups, by a letter; their members are a0, a1, ..."""

    def __init__(self, directory: Path, groups: str) -> None:
        super().__init__(directory)
        self._groups = groups
        self._ids: dict[str, str] = {}
        self._options: dict[str, tuple[str, ...]] = {}

    def __enter__(self) -> Shards:
        for group in self._groups:
            self.add(group)
        return self

    def add(self, group: str, size: int = SIZE, *options: str) -> None:
        """Start a group beside the others, and wait until all know each other."""
        self._options[group] = options
        for number in range(size):
            self.start(f"{group}{number}")
        until(self.are_whole, "all groups to know each other")
        port = f":{self.resp_ports[group + '0']} "
        self._ids[group] = next(
            each["id"]
            for each in self.status()["groups"]
            if any(port in member["address"] for member in each["members"])
        )

    def remove(self, group: str) -> None:
        """Have the others forget a group that has no slots, and stop it."""
        id_ = self._ids.pop(group).encode()

        def removed() -> bool:
            try:
                ask(parse_address(self._leader()), b"CLUSTER", b"REMOVE", id_)
            except marram.Error:  # nobody leads now, or it still gives slots away
                return False
            return True

        until(removed, "the group to be forgotten")
        for name in [name for name in self.names if name[0] == group]:
            self.servers.pop(name).__exit__(None, None, None)
            del self.resp_ports[name], self.frame_ports[name]

    def start(self, name: str) -> None:
        """Start a server, or start it again."""
        first = name[0] + "0"
        joins = [self.contact("a0" if name == first else first)]
        joins = joins + ["--shard", "new"] * (name == first)
        joins = ["new", "--cluster-mode", "compatible"] if name == "a0" else joins
        folder = f"{name}-{self.resp_ports[name]}"  # a group that is added again begins empty
        self.serve(name, "--cluster", *joins, *self._options[name[0]], folder=folder)

    def status(self) -> dict[str, Any]:
        """As all leaders tell it."""
        return ask_status(self._first())

    def _first(self) -> Target:
        return Target(*self.address("a0"))

    def _leader(self) -> str:
        """Where the leader of the first group answers."""
        return next(iter(leaders(self.status()["groups"][0])), "127.0.0.1:1")

    def are_whole(self) -> bool:
        """Whether all groups know each other, and have all their voters."""
        led = [group for group in self.status()["groups"] if group["leader"]]
        roles = [member["role"] for group in led for member in group["members"]]
        return len(roles) == len(self.names) and "learner" not in roles

    def spread(self, weights: dict[str, float]) -> None:
        """Give the groups other shares, and wait until all has moved."""
        by_id = {self._ids[group]: weight for group, weight in weights.items()}

        def moved() -> bool:
            try:
                spread(self._first(), status_at_rest(self._first(), self.status(), None), by_id)
            except marram.Error:  # somebody is not there now
                return False
            return True

        until(moved, "the slots to arrive")

    def spread_and_kill(self, weights: dict[str, float], rng: random.Random | None) -> None:
        """The same; rng: kill a server at any moment of it, and start it again."""
        mover = threading.Thread(target=self.spread, args=(weights,))
        mover.start()
        if rng is not None:
            time.sleep(rng.random() / 5)
            name = rng.choice(self.names)
            self.servers[name].kill()
            self.start(name)
        mover.join(60)
        assert not mover.is_alive(), "the slots did not arrive"


@pytest.mark.essential
@pytest.mark.timeout(60 + 20 * ROUNDS)
def test_each_key_stays_linearizable_while_slots_move_and_servers_die(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    with Shards(tmp_path, "abc") as shards, watched(shards) as told, load(shards, 6, 12) as clients:
        for number in range(ROUNDS):
            weights = {group: float(rng.choice((0, 1, 1, 3))) for group in "abc"}
            weights[rng.choice("abc")] = 1.0
            await_writes(clients)
            shards.spread_and_kill(weights, rng if number % 2 else None)
        await_writes(clients)
    check(clients, told)


class RedisPy(Client):
    """The same by redis-py, which finds the groups, and sends nothing again that may have
    happened.
    """

    _client: RedisCluster | None = None

    def _ask(self, *words: bytes) -> Any:
        try:
            if self._client is None:
                nodes = [ClusterNode(*self._group.address(name)) for name in self._group.names]
                self._client = RedisCluster(
                    startup_nodes=nodes, retry=Retry(NoBackoff(), 0), socket_timeout=DEADLINE_S
                )
            return self._client.execute_command(words[0].decode(), *words[1:])
        except (redis.ConnectionError, redis.TimeoutError) as error:
            raise EOFError(str(error)) from None
        except redis.RedisError as error:
            return error

    def _leave(self) -> None:
        if self.stopping.is_set() and self._client is not None:
            self._client.close()
            self._client = None


@pytest.mark.slow
@pytest.mark.timeout(60 + 40 * ROUNDS)
def test_each_key_stays_linearizable_for_redis_py_while_shards_come_and_go(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    with Shards(tmp_path, "ab") as shards:
        with load(shards, 4, 12, RedisPy) as clients:
            for number in range(max(1, ROUNDS // 3)):
                await_writes(clients)
                shards.add("c")
                shards.spread_and_kill({"a": 1, "b": 1, "c": 1}, rng if number % 2 else None)
                await_writes(clients)
                shards.spread_and_kill({"a": 1, "b": 1, "c": 0}, None if number % 2 else rng)
                shards.remove("c")
            await_writes(clients)
        host, port = shards.address("b0")
        with RedisCluster(host=host, port=port) as client:
            found = sorted(int(key[3:]) for key in client.scan_iter("key*"))
            assert found == list(range(12))
    check(clients)


def await_writes(clients: list[Client]) -> None:
    """Wait until some more writes were acknowledged."""
    before = sum(client.acknowledged for client in clients)
    until(lambda: sum(client.acknowledged for client in clients) > before + 50, "writes")


def check(clients: list[Client], told: dict[bytes, list[int]] | None = None) -> None:
    """What they saw of each key could have happened; told: and the change feed had it all."""
    pauses = []
    for key in clients[0].history:
        history = [op for client in clients for op in client.history[key]]
        assert not why_not(history), f"key {key}: {why_not(history)}"
        if told is not None:
            check_told(history, told.get(b"key%d" % key, []))
        ends = sorted(op.ended for op in history if op.ended < math.inf)
        pauses.append(max(after - before for before, after in pairwise(ends)))
    writes = sum(client.acknowledged for client in clients)
    print(f"{writes} writes; the longest pause of a key was {max(pauses) * 1000:.0f} ms")


@contextlib.contextmanager
def watched(shards: Shards) -> Iterator[dict[bytes, list[int]]]:
    """The values of each key in the order of the change feed; all of them behind it."""
    told: dict[bytes, list[int]] = {}
    over = threading.Event()

    def read() -> None:
        while True:
            was_over = over.is_set()
            for event in feed:
                told.setdefault(event.key, []).append(int(event.value))
            if was_over:
                return

    host, port = shards.address("a0")
    with marram.connect(f"marram://{host}:{port}", timeout=DEADLINE_S) as db:
        feed = db.watch(timeout=0.5)
        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield told
        finally:
            over.set()
            reader.join(DEADLINE_S)
            assert not reader.is_alive()


def check_told(history: list[Op], told: list[int]) -> None:
    """Each write that was acknowledged came once, and behind those that were over before it."""
    assert len(set(told)) == len(told), "a change was told twice"
    place = {value: at for at, value in enumerate(told)}
    writes = sorted(
        (op for op in history if op.is_write and op.ended < math.inf), key=attrgetter("ended")
    )
    assert all(op.value in place for op in writes), "a change was not told"
    for before, after in pairwise(writes):
        assert before.ended > after.began or place[before.value] < place[after.value], "disorder"
