"""HyperLogLogs have Redis's bytes after the same commands, whatever they grow to."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.depth import SEED, deep
from tests.system.differential.inprocess import InProcess
from tests.system.differential.redis_oracle import MISSING, redis_server

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]


def test_the_bytes_are_equal_on_the_way_from_sparse_to_dense(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    marram = InProcess()
    with redis_server(tmp_path) as redis:
        for _ in range(max(900, deep(1500))):
            key, other = (b"k%d" % rng.randrange(5) for _ in range(2))
            elements = [rng.randbytes(rng.randrange(30)) for _ in range(rng.choice((1, 3, 40)))]
            command = rng.choice(
                [
                    *[[b"PFADD", key, *elements]] * 12,
                    [b"PFCOUNT", key],
                    [b"PFCOUNT", key, other],
                    [b"PFMERGE", b"m" + key, key, other],
                    [b"PFMERGE", key, other] if rng.random() < 0.1 else [b"PFCOUNT", b"m" + key],
                    [b"DEL", key],
                ]
            )
            assert marram.ask(*command) == redis.ask(*command), command
            assert marram.ask(b"GET", command[1]) == redis.ask(b"GET", command[1]), command
        sizes = {redis.ask(b"STRLEN", key) for key in redis.ask(b"KEYS", b"*")}
        assert 12_304 in sizes and min(sizes) < 3000


def test_registers_that_hold_all_there_is_are_counted_alike(tmp_path: Path) -> None:
    marram = InProcess()
    with redis_server(tmp_path) as redis:
        for registers in (b"\0", b"\xff", b"\x33\xcf\x3c", b"\x82\x20\x08"):
            value = b"HYLL" + bytes(4) + bytes(7) + b"\x80" + (registers * 12_288)[:12_288]
            for ask in (marram.ask, redis.ask):
                ask(b"SET", b"k", value)
            for command in ([b"PFCOUNT", b"k"], [b"GET", b"k"], [b"PFCOUNT", b"k", b"k"]):
                assert marram.ask(*command) == redis.ask(*command), registers
