"""Libraries and their functions are answered as Redis 7.0 answers them, and go there and back."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.system.differential.redis_oracle import MISSING, connect, redis_server
from tests.system.differential.servers import serving
from tests.system.differential.test_scripts import lines_of

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")
pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

CALLS = """
FUNCTION|LOAD
FUNCTION|LOAD|foo|x
FUNCTION|LOAD|REPLACE|REPLACE|x
FCALL|args|0
FCALL|ARGS|1|a|b
FCALL|args|x
FCALL|args|-1
FCALL|args|2|a
FCALL|nosuch|x
FCALL|reads|0|ping
FCALL|reads|0|set|a|1
FCALL|any|0|set|a|1
FCALL_RO|reads|0|get|a
FCALL_RO|any|0|get|a
FCALL|any|0|eval|return 1|0
FCALL|any|0
FCALL|count|0
FCALL|count|0
FCALL|fail|0|1
FCALL|fail|0|2
FCALL|fail|0|3
FCALL|fail|0|4
FCALL|fail|0|5
FCALL|fail|0|6
FCALL|fail|0|7
FCALL|fail|0|8
FCALL|fail|0|9
FCALL|fail|0
FUNCTION|LIST
FUNCTION|LIST|WITHCODE|LIBRARYNAME|A*
FUNCTION|STATS
FUNCTION|KILL
FUNCTION|DELETE|nosuch
FUNCTION|DELETE|ARGS
FUNCTION|DELETE|args
FCALL|args|0
FUNCTION|RESTORE|x
FUNCTION|RESTORE|x|y
FUNCTION|RESTORE|x|FLUSH|z
COMMAND|GETKEYS|FCALL|x|2|a|b|c
MULTI
FCALL|any|0|incr|n
FUNCTION|DELETE|any
EXEC
FUNCTION|FLUSH|x
""".strip().splitlines()


def unordered(reply: Any) -> Any:
    """Redis tells of libraries and functions in no order."""
    return sorted(map(unordered, reply), key=repr) if isinstance(reply, list) else reply


@pytest.mark.slow
def test_functions_are_answered_alike(tmp_path: Path) -> None:
    calls = [[b"FUNCTION", b"LOAD", text] for text in lines_of("functions.txt")]
    calls += [line.encode().split(b"|") for line in CALLS]
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        for call in calls:
            theirs, ours = redis.ask(*call), marram.ask(*call)
            assert unordered(theirs) == unordered(ours), call
        everything = [b"FUNCTION", b"LIST", b"WITHCODE"]
        before = unordered(redis.ask(*everything))
        assert len(before) == 5
        for source, target in ((redis, marram), (marram, redis)):
            payload = source.ask(b"FUNCTION", b"DUMP")
            for policy in (b"APPEND", b"REPLACE", b"FLUSH"):
                target.ask(b"FUNCTION", b"RESTORE", payload, policy)
                assert unordered(target.ask(*everything)) == before
            target.ask(b"FUNCTION", b"FLUSH")
            assert target.ask(b"FUNCTION", b"RESTORE", payload).text == "OK"
            assert unordered(target.ask(*everything)) == before
