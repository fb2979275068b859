"""Scripts answer as Redis 7.0's do, errors and their lines included."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.foundation.protocol.replies import ErrorReply
from tests.system.differential.redis_oracle import MISSING, connect, redis_server
from tests.system.differential.servers import serving

pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")
pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]


def lines_of(name: str) -> list[bytes]:
    """A file's texts: one a line, where " \\n " is the end of one."""
    text = Path(__file__).with_name(name).read_text()
    return [line.replace(" \\n ", "\n").encode() for line in text.splitlines()]


SCRIPTS = lines_of("scripts.txt")
"""docs/protocols/deviations.md has what is left out."""

CALLS = """
EVAL|return 1
EVAL|return 1|x
EVAL|return 1|-1
EVAL|return 1|2|a
EVAL|return {#KEYS, #ARGV, KEYS[2], ARGV[1]}|2|a|b|c
EVAL|return KEYS[1] .. ARGV[1]|1||c
EVALSHA|x|0
EVALSHA|x|z
SCRIPT
SCRIPT|LOAD
SCRIPT|LOAD|return 1
SCRIPT|LOAD|return )
EVALSHA|E0E1F9FABFC9D4800C877A703B823AC0578FF8DB|0
SCRIPT|EXISTS|E0E1F9FABFC9D4800C877A703B823AC0578FF8DB|zz
SCRIPT|FLUSH|NOW
SCRIPT|FLUSH|SYNC|x
SCRIPT|FLUSH
EVALSHA|e0e1f9fabfc9d4800c877a703b823ac0578ff8db|0
SCRIPT|KILL
SCRIPT|DEBUG|NO
SCRIPT|DEBUG|x
EVAL_RO|return redis.call('set','a',1)|0
EVAL_RO|return redis.call('exists','a')|0
EVAL_RO|return redis.call('publish','a','b')|0
EVAL_RO|return redis.call('pfcount','a')|0
EVALSHA_RO|119b0beb461d5982ddacc6dda6829882d5e16b4d|0
MULTI
EVAL|redis.call('set','t',1) return redis.call('incr','t')|1|t
EVAL|redis.call('incr','t') error('late')|1|t
GET|t
EXEC
CONFIG|SET|busy-reply-threshold|7000
CONFIG|GET|lua-time-limit
COMMAND|GETKEYS|EVAL|return 1|2|a|b|c
""".strip().splitlines()


def test_scripts_are_answered_alike(tmp_path: Path) -> None:
    calls = [[b"EVAL", script, b"1", b"k1", b"a1"] for script in SCRIPTS]
    calls += [line.encode().split(b"|") for line in CALLS]
    calls += [[b"HELLO", b"3"], *([b"EVAL", script, b"0"] for script in SCRIPTS[:40])]
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        for call in calls:
            theirs, ours = redis.ask(*call), marram.ask(*call)
            assert theirs == ours or call[0] == b"HELLO", call


def test_many_arguments_arrive(tmp_path: Path) -> None:
    script = b"return {#KEYS, #ARGV, KEYS[#KEYS], ARGV[#ARGV]}"
    words = [b"%d" % n for n in range(20_000)]
    with serving(tmp_path) as running, connect(*running.address()) as marram:
        reply = marram.ask(b"EVAL", script, b"5000", *words)
        assert reply == [5000, 15_000, b"4999", b"19999"]
        assert not isinstance(reply, ErrorReply)
