"""The fast path refuses exactly what the checked path refuses (pipeline.py).

Each seed's history runs twice, on equal nodes. In one run the nodes take every shortcut that they
know. In the other run they are made to check every command fully, and to look for observers after
it. All clients must see the same in both runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from random import Random
from typing import Any

import pytest

from marram.errors import StoreFailed
from marram.foundation.protocol.replies import ByKey, ErrorReply
from marram.foundation.protocol.resp import encode
from marram.server.node.deferred import Deferred
from tests.depth import SEED, deep
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net, port_of
from tests.simulated.faulty import Fault

STEPS = 500
FAILED_SEEDS = {"replica": [679020001], "shard": [17], "two shards": [8, 40]}
MAX_KEY_BYTES, MAX_VALUE_BYTES = 64, 2000
KEYS = ["a", "b", "{a}2", "own:1", "own:2", "list", "{list}2", "stream"]
WORDS = {
    "$EMPTY": "",
    "$LONG_KEY": "k" * (MAX_KEY_BYTES + 1),
    "$LARGE": "v" * MAX_VALUE_BYTES,
    "$TOO_LARGE": "v" * (MAX_VALUE_BYTES + 1),
    "$GET": "return redis.call('GET', KEYS[1])",
    "$PUSH": "return redis.call('LPUSH', KEYS[1], ARGV[1])",
    "$UNDECLARED": "return redis.call('DEL', 'b')",
    "$EXCEED": "#!lua flags=allow-oom\nreturn redis.call('RPUSH', KEYS[1], ARGV[1], ARGV[1])",
}


def requests(text: str) -> list[str]:
    return [request.strip() for request in text.strip().replace("\n", "|").split("|")]


# A request is one command, or several with semicolons between them. Each K is a random key.
OF_PROGRAMS = requests("""
    GET K | GET K | SET K v | SET K v PX 150 | SET K $LARGE | SETNX K v | INCR K | DEL K | DEL K K
    MGET K K | MSET K v K v | EXISTS K K | HSET K f v | RENAME K K | EXPIRE K 100 | DBSIZE | PING
    LPUSH list v | LPUSH list v v | RPOP list | LMOVE list {list}2 LEFT LEFT | SORT list BY own:*
    BRPOP list 0.3 | BLMOVE list {list}2 LEFT LEFT 0.3 | BRPOP {list}2 0.3 | PUBLISH news v
    XADD stream * f v | XGROUP CREATE stream g $ MKSTREAM | SPUBLISH K v
    XREADGROUP GROUP g me BLOCK 300 STREAMS stream >
    MULTI; SET K v; GET K; EXEC | MULTI; GET K; EXEC | MULTI; LPUSH list v; DEL K; EXEC
    WATCH K | WATCH K K | MULTI; SET K v | MULTI; GET; EXEC | EXEC | DISCARD
    GET | GET K K | GET $EMPTY | SET $LONG_KEY v | MGET K $EMPTY | DEL K $LONG_KEY | NOSUCH K
    SET K $TOO_LARGE | LPUSH list $TOO_LARGE
""")
SCRIPTS = requests("""
    EVAL $GET 1 K | EVAL_RO $GET 1 K | EVAL $PUSH 1 list v | EVAL $UNDECLARED 0
    EVAL $EXCEED 1 list $LARGE | MULTI; EVAL $PUSH 1 list v; EXEC
""")
OF_SESSIONS = requests("""
    AUTH app any | AUTH app any | AUTH app any | RESET | HELLO 3 | SELECT 1 | SELECT 0 | READONLY
    HELLO 3; CLIENT TRACKING ON | HELLO 3; CLIENT TRACKING ON BCAST | CLIENT TRACKING OFF
    CLIENT REPLY SKIP | ACKS 1 | PSUBSCRIBE * | HELLO 3; PSUBSCRIBE * | SNAPSHOT LOCK
""")
OF_OPERATORS = requests("""
    ACL SETUSER app reset on nopass ~own:* %R~a ~list +@all -del
    ACL SETUSER app reset on nopass ~* &* +@all
    CLIENT PAUSE 200 WRITE | CLIENT PAUSE 100 ALL | CLIENT UNPAUSE | FLUSHALL
    CONFIG SET notify-keyspace-events KEA | CONFIG SET notify-keyspace-events Ex
    CONFIG SET notify-keyspace-events $EMPTY
    CONFIG SET maxmemory 1 | CONFIG SET maxmemory 6000 | CONFIG SET maxmemory 0
    CONFIG SET maxmemory-policy allkeys-lru | CONFIG SET maxmemory-policy noeviction
""")

# By system: the arguments of each node, and the requests that change roles or move slots.
SHARD = {"a": {"cluster": "new"}, "b": {"cluster": "a"}, "c": {"cluster": "a"}}
SYSTEMS: dict[str, tuple[dict[str, dict[str, Any]], list[str]]] = {
    "replica": (
        {"a": {}, "b": {"of": "a"}},
        ["REPLICAOF NO ONE", f"REPLICAOF a {port_of('a')}", f"REPLICAOF b {port_of('b')}"],
    ),
    "shard": (SHARD, ["CLUSTER HANDOVER"]),
    "cluster mode disabled": (
        {name: {**given, "cluster_mode": "disabled"} for name, given in SHARD.items()},
        ["CLUSTER HANDOVER"],
    ),
    "two shards": (
        {"a": {"cluster": "new"}, "b": {"cluster": "new", "beside": "a"}},
        ["CLUSTER TAKE 0-8191", "CLUSTER TAKE 8192-16383", "CLUSTER TAKE 0-16383"],
    ),
}


class History:
    """The nodes of one run, and their clients."""

    def __init__(self, system: str, seed: int, *, is_checked: bool) -> None:
        self.rng = Random(f"{system} {seed}")
        self.net = Net()
        nodes, self.role_changes = SYSTEMS[system]
        limits = {"max_key_bytes": MAX_KEY_BYTES, "max_value_bytes": MAX_VALUE_BYTES}
        self.worlds = [self.net.world(name, options=limits, **nodes[name]) for name in nodes]
        self.net.advance(3000)
        self.worlds[0].client()(*OF_OPERATORS[0].split())
        for world in self.worlds:
            monitor = world.client()
            # This has the keys' uses recorded from the start. Among keys without a record, eviction
            # chooses by lot, and the two paths draw at different times.
            for policy in ("allkeys-lru", "noeviction"):
                monitor("CONFIG", "SET", "maxmemory-policy", policy)
            if is_checked:
                # A key that no command names is enough to close the fast path.
                world.node.large_values.moving.append((0, b"unused"))
                monitor("MONITOR")
            world.node.tick()
            assert world.node.needs_checks or not is_checked
        self.clients = [self._any_world().client() for _ in range(8)]
        self.programs = OF_PROGRAMS + (SCRIPTS if find_spec("lupa") else [])
        self.unchecked = 0
        """How many commands found the fast path open."""

    def run(self) -> Iterator[tuple[object, ...]]:
        """Yield everything that a client sees."""
        for step in range(STEPS):
            at = self.rng.randrange(len(self.clients))
            client, chance = self.clients[at], self.rng.random()
            if client.closed or chance < 0.02:
                client.close()
                self.clients[at] = self._any_world().client()
            elif chance < 0.05:
                self.net.advance(self.rng.choice([1, 30, 100, 600]))
            elif chance < 0.055:
                self._fault(client.world, may_break=step > STEPS * 0.7)
            elif chance < 0.07:
                yield from self._send(self.rng.choice(self.worlds).client(), self.role_changes)
            elif chance < 0.11:
                yield from self._send(self._any_world().client(), OF_OPERATORS)
            else:
                yield from self._send(client, OF_SESSIONS if chance < 0.2 else self.programs)
            # Commands also arrive in the middle of a change, between two steps of the network.
            self.net.step()
            yield from self._later_output()
        for world in self.worlds:
            yield world.name, world.store.last, world.node.errors
            with suppress(StoreFailed):
                world.store.close()

    def _any_world(self) -> World:
        """A random node. One that accepts writes is more likely."""
        writable = [world for world in self.worlds if not world.node.role.write_refusal]
        return self.rng.choice(self.worlds + 3 * writable)

    def _send(self, client: Client, choices: list[str]) -> Iterator[tuple[object, ...]]:
        node = client.world.node
        for command in self.rng.choice(choices).split(";"):
            words = [self.rng.choice(KEYS) if word == "K" else word for word in command.split()]
            if client.session.blocked is None and not client.closed:
                self.unchecked += not (node.needs_checks or client.session.needs_checks)
                was_full = is_full(client.world)
                node.begin_turn()
                reply = node.execute(client.session, [WORDS.get(w, w).encode() for w in words])
                if isinstance(reply, Deferred):
                    client.deferred, reply = reply, "nothing yet"
                yield client.world.name, words, seen(client, reply), node.reply_position
                # If a write has passed the memory limit, the fast path closes at the next tick.
                if choices is self.programs and is_full(client.world) and not was_full:
                    node.tick()
                # Like a program, a client soon gives up a connection on which it gets errors.
                client.closed |= isinstance(reply, ErrorReply) and self.rng.random() < 0.15

    def _later_output(self) -> Iterator[tuple[object, ...]]:
        """Yield the deferred replies and the pushes that have arrived since the last call."""
        for at, client in enumerate(self.clients):
            if (deferred := client.deferred) is not None and deferred.done:
                client.deferred = None
                yield at, "deferred", seen(client, deferred.reply), deferred.reply_position
            for message, position in zip(client.messages, client.positions, strict=True):
                yield at, "push", encode(message, 3), position
            client.messages.clear()
            client.positions.clear()

    def _fault(self, world: World, *, may_break: bool) -> None:
        """Heal the network, or cut one node off. Late in a history, its disk may break instead."""
        if may_break and world.store.failure is None:
            world.env.add(Fault("sync_data"))
        elif self.net.cuts:
            self.net.heal()
        else:
            for other in self.worlds:
                self.net.cut(world, other)
            self.net.advance(self.rng.choice([0, 2000]))


def is_full(world: World) -> bool:
    return world.store.room.is_stuck(world.store.engine)


def seen(client: Client, reply: Any) -> object:
    """What a client gets: its reply, or the end of its connection in place of an error."""
    member = client.world.node.member
    if isinstance(reply, ByKey):
        return encode(reply, 3)
    if not isinstance(reply, ErrorReply):
        return reply
    if member is not None and member.sentinel.withholds(client.session, reply):
        client.closed = True
        return "closed"
    return reply.text


@pytest.mark.slow
@pytest.mark.parametrize("system", SYSTEMS)
def test_both_paths_give_the_same_replies_and_pushes(system: str) -> None:
    for seed in (*FAILED_SEEDS.get(system, ()), *range(SEED, SEED + deep(10))):
        fast, checked = (History(system, seed, is_checked=each) for each in (False, True))
        for own, expected in zip(fast.run(), checked.run(), strict=True):
            assert own == expected, f"seed {seed}"
        assert fast.unchecked > 0 and checked.unchecked == 0
