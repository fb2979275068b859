"""Random commands on fields with deadlines: against a plain model while time passes, and Valkey."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from benchmarks.kit.peers import peers
from marram.foundation.protocol.replies import ErrorReply
from tests.depth import SEED, deep
from tests.system.differential.inprocess import InProcess, InProcessOnLsm
from tests.system.differential.redis_oracle import redis_server

FIELDS = [b"a", b"b", b"c", b"d"]
KEYS = [b"h", b"i"]
CONDITIONS = [b"NX", b"XX", b"GT", b"LT"]
VALKEY = next((it.binary for name, it in peers().items() if name == "valkey-server"), None)


class Draw:
    """Commands by chance. at_ms: gives an absolute time."""

    def __init__(self, rng: random.Random, at_ms: Callable[[], int]) -> None:
        self.rng = rng
        self.at_ms = at_ms

    def maybe(self, *words: bytes) -> list[bytes]:
        """One of them, or none."""
        return [self.rng.choice(words)] if self.rng.random() < 0.5 else []

    def fields(self, with_values: bool = False) -> list[bytes]:
        """FIELDS and what follows."""
        chosen = self.rng.choices(FIELDS, k=self.rng.randint(1, 3))
        words = [half for field in chosen for half in (field, b"%d" % self.rng.randint(0, 9))]
        return [b"FIELDS", b"%d" % len(chosen), *(words if with_values else chosen)]

    def until(self, other: bytes) -> list[bytes]:
        """Another deadline, what else is possible, or nothing."""
        return self.rng.choice(([b"PXAT", b"%d" % self.at_ms()], [other], []))

    def command(self) -> list[bytes]:
        """Any."""
        key, one, two = self.rng.choice(KEYS), self.rng.choice(FIELDS), self.rng.choice(FIELDS)
        time = b"%d" % self.at_ms()
        return self.rng.choice(
            (
                [b"HSET", key, one, b"1", two, b"2"],
                [b"HSETNX", key, one, b"3"],
                [b"HINCRBY", key, one, b"3"],
                [b"HDEL", key, one, two],
                [b"HPEXPIREAT", key, time, *self.maybe(*CONDITIONS), *self.fields()],
                [b"HPEXPIREAT", key, time, *self.maybe(*CONDITIONS), *self.fields()],
                [b"HPERSIST", key, *self.fields()],
                [b"HPEXPIRETIME", key, *self.fields()],
                [b"HGETDEL", key, *self.fields()],
                [b"HGETEX", key, *self.until(b"PERSIST"), *self.fields()],
                [
                    b"HSETEX",
                    key,
                    *self.maybe(b"FNX", b"FXX"),
                    *self.until(b"KEEPTTL"),
                    *self.fields(with_values=True),
                ],
                [b"HGETALL", key],
                [b"HLEN", key],
            )
        )


def pairs(reply: list[bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(zip(reply[::2], reply[1::2], strict=True))


@pytest.mark.skipif(VALKEY is None, reason="valkey-server is not installed")
def test_valkey_answers_alike(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    far_ms = 4_000_000_000_000
    draw = Draw(rng, lambda: rng.choice((1, far_ms, far_ms + 1, far_ms + 2)))
    ours = InProcess()
    with redis_server(tmp_path, binary=VALKEY) as theirs:
        if theirs.ask(b"COMMAND", b"INFO", b"HSETEX") == [None]:
            pytest.skip("this Valkey is older than 9")
        commands = [draw.command() for _ in range(deep(20_000))]
        for command, reply in zip(commands, theirs.ask_all(commands), strict=True):
            answer = ours.ask(*command)
            if command[0] == b"HGETALL":
                assert pairs(answer) == pairs(reply)
            else:
                assert answer == reply or type(answer) is type(reply) is ErrorReply, command


class Model:
    """Hashes as (value, deadline or 0) by field, without those that are due."""

    def __init__(self) -> None:
        self.hashes: dict[bytes, dict[bytes, tuple[bytes, int]]] = {key: {} for key in KEYS}

    def pass_to(self, now_ms: int) -> None:
        """Forget what is due."""
        for held in self.hashes.values():
            for field, (_, at_ms) in list(held.items()):
                if 0 < at_ms <= now_ms:
                    del held[field]

    def follow(self, server: InProcess) -> None:
        """See what the last command did, by its effect on each field."""
        for key, held in self.hashes.items():
            held.clear()
            for field, value in pairs(server.ask(b"HGETALL", key)):
                (at_ms,) = server.ask(b"HPEXPIRETIME", key, b"FIELDS", b"1", field)
                held[field] = (value, max(0, at_ms))


@pytest.mark.parametrize("make", [InProcess, InProcessOnLsm])
def test_no_command_sees_an_expired_field(make: Callable[[], InProcess]) -> None:
    rng = random.Random(SEED)
    server, model = make(), Model()
    draw = Draw(rng, lambda: server.now_ms + rng.choice((-1, 1, 3, 30, 300)))
    for _ in range(deep(3000)):
        server.now_ms += rng.choice((0, 0, 1, 5))
        model.pass_to(server.now_ms)
        for key, held in model.hashes.items():
            seen: Any = {field: value for field, (value, _) in held.items()}
            assert dict(pairs(server.ask(b"HGETALL", key))) == seen
            assert server.ask(b"HLEN", key) == len(seen)
            assert server.ask(b"HMGET", key, *FIELDS) == [seen.get(field) for field in FIELDS]
            assert server.ask(b"HSCAN", key, b"0")[1][::2] == server.ask(b"HKEYS", key)
            # Whoever found a hash with such fields has removed them: so the last one took it along.
            assert server.ask(b"EXISTS", key) == bool(seen)
        server.ask(*draw.command())
        model.follow(server)
    server.check()
