"""maxmemory, its policies and OBJECT answer as Redis 7.0 does."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.foundation.protocol.resp import encode
from marram.foundation.protocol.resp_client import ReplyParser
from tests.server.node.harness import World
from tests.system.differential.redis_oracle import MISSING, redis_server

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

SCRIPT = """
SET s v;LPUSH l x;CONFIG SET maxmemory 1;SET s v NX;SET a b;LPUSH s x;GET s;DEL nothing
EXPIRE s 100;INCR s;APPEND s x;HDEL s x;LPOP l 0;RENAME s t;RENAME t s;EVAL return(1) 0
MULTI;SET a b;EXEC;MULTI;DISCARD;EVAL return(redis.call('get','s')) 0
OBJECT IDLETIME s;OBJECT FREQ s;OBJECT FREQ missing;OBJECT IDLETIME missing
CONFIG SET maxmemory 0;CONFIG SET maxmemory-policy allkeys-lfu;DEL s;SET s v;OBJECT IDLETIME s
OBJECT FREQ s;GET s;TTL s;EXISTS s;TYPE s;OBJECT FREQ s;CONFIG SET maxmemory-policy x
CONFIG SET maxmemory-samples 0;CONFIG SET maxmemory-samples 1000;CONFIG GET maxmemory-samples
CONFIG GET maxmemory-policy;CONFIG GET lfu-log-factor;CONFIG GET lfu-decay-time
CONFIG SET lfu-decay-time -1;CONFIG SET maxmemory -1;CONFIG SET maxmemory 12x
CONFIG SET maxmemory 100mb;CONFIG GET maxmemory
"""


def test_a_full_server_answers_as_redis_does(tmp_path: Path) -> None:
    world, parser = World(), ReplyParser()
    client = world.client()
    with redis_server(tmp_path) as redis:
        for line in SCRIPT.replace("\n", ";").strip(";").split(";"):
            words = line.encode().split()
            (ours,) = parser.feed(encode(client(*words), 2))
            assert ours == redis.ask(*words), line
        theirs = {line.partition(b":")[0] for line in redis.ask(b"INFO").split(b"\r\n")}
    told = client("INFO").data.split(b"\r\n")
    ours = {line.partition(b":")[0] for line in told}
    wanted = {name for name in theirs if b"evict" in name or b"maxmemory" in name}
    assert wanted <= ours
    world.close()
