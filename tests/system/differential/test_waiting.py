"""Commands that wait are served as Redis 7.0 serves them: who, when, and with what."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.system.differential.redis_oracle import MISSING, connect, redis_server
from tests.system.differential.servers import serving

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

# A letter is a client. A course begins on an empty server; after each command everybody tells what
# they have heard.
COURSES = """
A BLPOP k 0;B BLPOP k 0;C RPUSH k 1;C RPUSH k 2;C LLEN k
A BLPOP k 0;C RPUSH k 1 2 3;C LRANGE k 0 -1
A BRPOP k 0;C LPUSH k 1 2 3;C LRANGE k 0 -1
A BLPOP k1 k2 0;B BLPOP k2 k1 0;C MULTI;C RPUSH k2 x;C RPUSH k1 y;C EXEC
A BLPOP k1 k2 0;C MULTI;C RPUSH k2 x;C RPUSH k1 y;C EXEC;C LLEN k1
A BLPOP k 0;C MULTI;C RPUSH k x;C DEL k;C EXEC;C RPUSH k y
A BLPOP k 0;C MULTI;C RPUSH k x;C DEL k;C RPUSH k y;C EXEC
A BLPOP k 0;C SET k x;C DEL k;C RPUSH k y
A BLPOP k 0;C ZADD k 1 m;C DEL k;C RPUSH k y
A BZPOPMIN k 0;B BLPOP k 0;C RPUSH k x;C ZADD k 1 m;C ZCARD k
A BZPOPMIN k1 k2 0;B BZPOPMAX k2 0;C ZADD k2 1 a 2 b 3 c;C ZRANGE k2 0 -1
A BLMPOP 0 2 k1 k2 LEFT COUNT 2;C RPUSH k2 1 2 3;B BZMPOP 0 1 z MIN COUNT 2;C ZADD z 1 a 2 b 3 c
A BLPOP k j 0;C RPUSH o x;C RENAME o k;A BLPOP k 0;C RPUSH o y;C COPY o k
A BLPOP k 0;C SELECT 1;C RPUSH k x;C SELECT 0;C SWAPDB 0 1;A PING
A BLPOP k 0;C SELECT 1;C RPUSH k x;C MOVE k 0;C EXISTS k
A BLPOP k 0;C RPUSH o 3 1 2;C SORT o STORE k;A BZPOPMIN z 0;C ZUNIONSTORE z 1 k
A BLMOVE k j LEFT RIGHT 0;B BLPOP j 0;C RPUSH k x;C EXISTS k j
A BLMOVE k k LEFT RIGHT 0;C RPUSH k x y;C LRANGE k 0 -1
A BLMOVE k s LEFT RIGHT 0;C SET s x;C RPUSH k y;C LLEN k
A BRPOPLPUSH k j 0;C RPUSH k x y;C LRANGE j 0 -1
C SET s x;C RPUSH k y;A BLPOP s k 0;A BLPOP k s 0;A BLPOP s 0
A BLPOP k 0;C RPUSH o 1;C LPUSHX k 1;C LSET o 0 2;C DEL o
A BLPOP k 0;A PING;A LLEN k;C RPUSH k x y
A MULTI;A BLPOP k 0;A BLMOVE k j LEFT LEFT 0;A BZPOPMIN k 0;A XREAD BLOCK 0 STREAMS k $;A EXEC
C EVAL redis.call('rpush','k','x') 0;A BLPOP k 0;A BLPOP k 0;C EVAL redis.call('rpush','k','y') 0
A XREAD BLOCK 0 STREAMS k j $ $;C MULTI;C XADD j 1-1 f v;C XADD k 1-1 f v;C EXEC
A XREAD BLOCK 0 STREAMS k $;B XREAD BLOCK 0 STREAMS k 0;C XADD k 1-1 f v;C XLEN k
C XADD k 1-1 f v;A XREAD BLOCK 0 STREAMS k $;C XDEL k 1-1;C XADD k 2-1 f v
A XREAD BLOCK 0 STREAMS k 0;C SET k x;C DEL k;C XADD k 1-1 f v
A XREAD BLOCK 0 STREAMS k 0;C XADD k 1-1 f v;A XREAD BLOCK 0 STREAMS k $;C DEL k;C XADD k 1-1 g w
A XREAD BLOCK 0 STREAMS k k 5 1;C XADD k 3-1 f v;C XADD k 6-1 f v
C GROUP;A READ_TWICE;C MULTI;C XADD k 1-1 f v;C XADD k 2-1 f v;C EXEC;C READ_B
C GROUP;A READ_A;B READ_B;C XADD k 1-1 f v;C XADD k 2-1 f v;C XLEN k
C GROUP;A READ_A;C DEL k;A PING
C GROUP;A READ_A;C SET k x;A PING
C GROUP;A READ_A;C XGROUP DESTROY k g;A PING
C GROUP;A READ_A;C FLUSHALL;A PING
A BLPOP k 0;C FLUSHALL;C RPUSH k x
A BLPOP k1 k2 k3 0;C RPUSH k1 x;C RPUSH k2 x;C LPOP k2;B BLMOVE k3 k4 LEFT LEFT 0;C RPUSH k3 x
A BLPOP k 0;C UNBLOCK A;A BLMOVE k j LEFT LEFT 0;C UNBLOCK A;A XREAD BLOCK 0 STREAMS k 0;C UNBLOCK A
A BLPOP k 0;C UNBLOCK A ERROR;A READ_A;C GROUP;A READ_A;C UNBLOCK A TIMEOUT;C UNBLOCK A;C RPUSH j 1
A BLPOP k 0;A MULTI;A SET x 1;A EXEC;C MULTI;C INCR y;C UNBLOCK A;C INCR y;C EXEC;C MGET x y
C CONFIG SET notify-keyspace-events KEA;B PSUBSCRIBE __*:?;A BLMOVE k j LEFT RIGHT 0;C RPUSH k x
C WATCH k;A BLPOP k 0;B RPUSH k x;C MULTI;C PING;C EXEC
"""

SHORT = {
    "GROUP": b"XGROUP CREATE k g $ MKSTREAM",
    "READ_A": b"XREADGROUP GROUP g a BLOCK 0 STREAMS k >",
    "READ_B": b"XREADGROUP GROUP g b BLOCK 0 STREAMS k >",
    "READ_TWICE": b"XREADGROUP GROUP g a COUNT 1 BLOCK 0 STREAMS k k > >",
    "UNBLOCK": b"CLIENT UNBLOCK",
}


def course(port: int, text: str) -> list[Any]:
    """What is heard on the way."""
    with ExitStack() as stack:
        clients = {name: stack.enter_context(connect("127.0.0.1", port)) for name in "ABC"}
        last = stack.enter_context(connect("127.0.0.1", port))
        last.ask(b"FLUSHALL")
        ids = {name: b"%d" % client.ask(b"CLIENT", b"ID") for name, client in clients.items()}
        found: list[Any] = []
        for line in text.split(";"):
            name, command, *rest = line.split()
            words = [*SHORT.get(command, command.encode()).split()]
            words += [ids.get(word, word.encode()) for word in rest]
            clients[name].send(*words)
            for _ in range(2):  # the second is answered after whatever the command led to
                last.ask(b"INCR", b"mark")
            found.append((line, [client.heard() for client in clients.values()]))
        return found


def test_who_waits_is_served_as_redis_serves(tmp_path: Path) -> None:
    with redis_server(tmp_path) as redis, serving(tmp_path) as running:
        (_, port) = redis.ask(b"CONFIG", b"GET", b"port")
        for text in COURSES.strip().splitlines():
            assert course(running.address()[1], text) == course(int(port), text)
