"""Keyspace notifications are Redis's, in its order."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp_client import ReplyParser
from tests.depth import SEED, deep
from tests.system.differential.redis_oracle import MISSING, connect, redis_server
from tests.system.differential.servers import serving

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

# K, L and M stand for keys. What is left out: which misses BITFIELD and XREAD tell, and any command
# that is refused.
COMMANDS = (
    """
SET K 1;SET K 5 EX 100;SETEX K 100 7;SET K 2 KEEPTTL;SETNX K 1;SET K 3 XX;GETSET K 2;APPEND K 1
INCR K;DECRBY K 2;INCRBYFLOAT K 1.5;SETRANGE K 2 x;SETBIT K 3 1;BITFIELD K SET u8 0 5
BITOP OR K L M;MSET K 1 L 2;MSETNX K 1 L 2;DEL K L;UNLINK K;EXPIRE K 100;EXPIRE K -1;PERSIST K
RENAME K L;RENAMENX K L;MOVE K 3;GETDEL K;GETEX K EX 50;GETEX K PERSIST;FLUSHDB;GET K;MGET K L
STRLEN K;TTL K;EXISTS K;TYPE K;GETRANGE K 0 1;OBJECT ENCODING K;TOUCH K;GETBIT K 1;BITCOUNT K
PFADD K a;PFADD K a b c;PFCOUNT K;PFCOUNT K L;PFMERGE K L M;DEL K;DEL L;SETEX K 100 keepttl
""".replace("\n", ";")
    .strip(";")
    .split(";")
)

ELEMENTS = (
    """
HSET K f 1;HSET K f 2 g 3;HMSET K f 1;HSETNX K f 1;HINCRBY K f 2;HINCRBYFLOAT K f 1.5;HDEL K f
HDEL K f g;LPUSH K a b;RPUSH K c;LPUSHX K d;RPUSHX K e;LPOP K;RPOP K 2;LSET K 0 x;LTRIM K 1 -1
LTRIM K 5 6;LREM K 0 a;LINSERT K BEFORE a b;LMOVE K L LEFT RIGHT;RPOPLPUSH K L;RPOPLPUSH K K
LMPOP 2 K L LEFT;BLPOP K 0.01;BRPOP K 0.01;BLMOVE K L LEFT LEFT 0.01;BLMPOP 0.01 1 K LEFT COUNT 9
SADD K a b;SADD K c;SREM K a;SREM K a b c;SPOP K 9;SMOVE K L a;SMOVE K L b;SINTERSTORE K L M
SUNIONSTORE K L M;SDIFFSTORE K L M;ZADD K 1 a 2 b;ZADD K INCR 1 a;ZADD K 1 a;ZINCRBY K 1 c;ZREM K a
ZREM K a b c;ZREMRANGEBYRANK K 0 0;ZREMRANGEBYSCORE K 0 9;ZREMRANGEBYLEX K - +;ZPOPMIN K;ZPOPMAX K 9
ZMPOP 1 K MIN;BZPOPMIN K 0.01;BZPOPMAX K 0.01;BZMPOP 0.01 1 K MAX COUNT 9;ZRANGESTORE K L 0 -1
ZUNIONSTORE K 2 L M;ZINTERSTORE K 2 L M;ZDIFFSTORE K 2 L M;XADD K * f v;XADD K MAXLEN 1 * f v
XADD K MAXLEN 0 * f v;XADD K 1-1 f v;XDEL K 1-1;XTRIM K MAXLEN 1;XTRIM K MAXLEN 1
XSETID K 9999999999999-1;XGROUP CREATE K g $ MKSTREAM;XGROUP CREATE K g 0;XGROUP SETID K g 0
XGROUP CREATECONSUMER K g ann;XGROUP DELCONSUMER K g ann;XGROUP DESTROY K g
XREADGROUP GROUP g bob STREAMS K >;XACK K g 1-1;XREADGROUP GROUP g cid COUNT 1 STREAMS K >
XCLAIM K g dan 0 1-1;XAUTOCLAIM K g dan 0 0;SORT K ALPHA STORE L;COPY K L
COPY K L REPLACE;RENAME K L;MOVE K 3;DEL K;DEL L;EXPIRE K 100;SET K 1;SET K x;HGET K f;LLEN K
GEOADD K 1 2 a;GEOADD K 1 2 a 3 4 b;GEORADIUS K 1 2 9 km STORE L;GEORADIUS K 50 50 9 km STORE L
GEOSEARCHSTORE K L FROMLONLAT 1 2 BYRADIUS 9 m STOREDIST;GEORADIUSBYMEMBER K a 9 km;GEOPOS K a
SCARD K;ZSCORE K a;XLEN K;DEL K;DEL K;DEL L;DEL M;FLUSHDB
""".replace("\n", ";")
    .strip(";")
    .split(";")
)

STREAMS = (
    """
XADD K * f v;XADD K * f v;XADD K MAXLEN 3 * f v;XGROUP CREATE K g 0 MKSTREAM;XGROUP CREATE K g 0
XREADGROUP GROUP g ann STREAMS K >;XREADGROUP GROUP g bob COUNT 1 STREAMS K >;XTRIM K MAXLEN 2
XREADGROUP GROUP g cid STREAMS K 0;XCLAIM K g dan 0 1-1;XAUTOCLAIM K g eve 0 0;XACK K g 1-1
XCLAIM K g fay 0 1-1 FORCE;XADD K 1-1 f v;XGROUP DELCONSUMER K g ann;XGROUP SETID K g 0;XDEL K 1-1
XGROUP DELCONSUMER K g bob;XGROUP DESTROY K g;XSETID K 9999999999999-1
XREADGROUP GROUP g ann NOACK STREAMS K >;DEL K;XAUTOCLAIM K g ann 0 0
XCLAIM K g ann 0 1-1 LASTID 9-9
""".replace("\n", ";")
    .strip(";")
    .split(";")
)


def heard(port: int, commands: list[list[bytes]], classes: bytes) -> list[list[Any]]:
    """What a subscriber hears of each command."""
    found: list[list[Any]] = []
    with connect("127.0.0.1", port) as writer, connect("127.0.0.1", port) as listener:
        writer.ask(b"CONFIG", b"SET", b"notify-keyspace-events", classes)
        listener.ask(b"PSUBSCRIBE", b"__key*", b"end")
        parser, raw = ReplyParser(), listener._socket
        for command in commands:
            reply, _ = writer.ask_all([command, [b"PUBLISH", b"__key", b""]])
            messages: list[Any] = []
            while not messages or messages[-1][2] != b"__key":
                messages += parser.feed(raw.recv(1 << 16))
            told = [message[2:] for message in messages[:-1] if len(message) == 4]
            if isinstance(reply, ErrorReply):
                told = [message for message in told if b"keymiss" not in message[0] + message[1]]
            found.append(told)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("commands", [COMMANDS, ELEMENTS, STREAMS])
@pytest.mark.parametrize("classes", [b"KEAnm", b"Eg$lt"])
def test_every_command_is_told_as_redis_tells_it(
    tmp_path: Path, classes: bytes, commands: list[str]
) -> None:
    rng = random.Random(SEED)
    chosen = []
    for _ in range(deep(1500)):
        words = rng.choice(commands).encode().split()
        chosen.append([rng.choice(b"abcd").to_bytes() if w in b"K L M" else w for w in words])
    with redis_server(tmp_path) as redis, serving(tmp_path) as running:
        (_, port) = redis.ask(b"CONFIG", b"GET", b"port")
        theirs = heard(int(port), chosen, classes)
        ours = heard(running.address()[1], chosen, classes)
    for at, (their, our) in enumerate(zip(theirs, ours, strict=True)):
        assert their == our, (chosen[max(0, at - 5) : at + 1], their, our)
