"""Commands on collections answer as Redis 7.0's do, on both engines, and after a restart."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.depth import SEED, deep, drawn
from tests.system.differential.elements import GROUPS, Command, Generator
from tests.system.differential.redis_oracle import MISSING, Connection, connect, redis_server
from tests.system.differential.servers import serving

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

FOUND = b"SET k v;XREAD STREAMS k j 5-* $;DEL k"
"""What was once answered otherwise."""

UNORDERED = frozenset(
    b"SMEMBERS SUNION SINTER SDIFF SSCAN SPOP SRANDMEMBER HGETALL HKEYS HVALS".split()
)


def comparable(command: Command, reply: Any) -> Any:
    """Without what depends on clocks, or has no order."""
    if command[0] in UNORDERED and isinstance(reply, list):
        return sorted(map(repr, reply[1] if command[0] == b"SSCAN" else reply))
    return reply


def contents(server: Connection) -> dict[bytes, Any]:
    """All keys with what they hold."""
    read = {
        "string": [b"GET"],
        "hash": [b"HGETALL"],
        "set": [b"SMEMBERS"],
        "list": [b"LRANGE", b"0", b"-1"],
        "zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
        "stream": [b"XRANGE", b"-", b"+"],
    }
    found = {}
    for key in sorted(server.ask(b"KEYS", b"*")):
        type_ = server.ask(b"TYPE", key).text
        name, *rest = read[type_]
        command = [name, key, *rest]
        found[key] = type_, comparable(command, server.ask(*command)), server.ask(b"TTL", key) > 0
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("group", "engine"),
    [(group, engine) for group in GROUPS for engine in drawn(("memory", "lsm"), group)],
)
def test_random_commands_are_answered_alike(tmp_path: Path, group: str, engine: str) -> None:
    generator = Generator(SEED, group)
    history: list[Command] = []
    options = {"engine": engine, "memtable_bytes": 1 << 16} if engine == "lsm" else {}
    with redis_server(tmp_path) as redis:
        with serving(tmp_path, **options) as running, connect(*running.address()) as marram:
            found = [command.split() for command in FOUND.split(b";")]
            for command in (*found, *(generator.command() for _ in range(deep(1500)))):
                history.append(command)
                theirs, ours = redis.ask(*command), marram.ask(*command)
                assert comparable(command, theirs) == comparable(command, ours), history[-8:]
                if len(history) % 500 == 0:
                    marram.ask(b"CHECKPOINT")
        with serving(tmp_path, **options) as running, connect(*running.address()) as marram:
            assert contents(marram) == contents(redis)


@pytest.mark.parametrize("size", [10, 1000])
def test_rough_trimming_leaves_about_as_much(tmp_path: Path, size: int) -> None:
    most = []
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        for server in (redis, marram):
            lengths = []
            for _ in range(350):
                server.ask(b"XADD", b"s", b"MAXLEN", b"~", b"10", b"*", b"f", b"v" * size)
                lengths.append(server.ask(b"XLEN", b"s"))
            most.append(max(lengths))
            assert server.ask(b"XTRIM", b"s", b"MINID", b"~", b"%d" % 2**60) == lengths[-1]
    assert abs(most[0] - most[1]) < 3
