"""Random commands on hashes, lists, sets, sorted sets, places, streams and HyperLogLogs.

Owns the generator; it knows no server. A template is words: K is a key, M a member, S a score, I an
index, R and L ends of ranges, D an id, G a group, C a consumer, H an element of a HyperLogLog, X a
longitude, Y a latitude, Q a distance, U its unit, N a number of keys and the keys; "a|b" is one of
them, "[a b]" is left out three times of four.
Deterministic from its seed.
"""

from __future__ import annotations

import random
import re
from typing import Final

Command = list[bytes]

WORDS: Final = {
    "K": "k1 k2 k3 k4",
    "M": "a b c d e 1 2 3 10 -5 x1 aa",
    "S": "0 1 2 3 -1 1.5 inf -inf 0.1 1e3 nan x +5 3.0",
    "I": "0 1 2 3 -1 -2 -3 5 100 -100 x",
    "R": "-inf +inf 0 1 (1 (2 3 x 1.5",
    "L": "- + x",
    "D": "1-1 1-2 2-0 2 3-1 5-* 5 7-7 0-0 0 9-1 12-3 x 1-x",
    "E": "- + 1 2-0 (2-0 (3 5 x 7-7",
    "G": "g1 g2",
    "Q": "0 1 200 3000 3000 9000 20000 1e9 inf -1 x",
    "U": "km km km KM mi m ft x",
    "H": " ".join(f"element-{n}" for n in range(500)),
    "C": "c1 c2",
}

DEGREES: Final = {"X": 180.5, "Y": 85.5}
"""How far such a word goes, both ways: sometimes too far."""

KEYS: Final = """
DEL K;DEL K K K;TYPE K;EXISTS K;RENAME K K;COPY K K REPLACE;SET K M;GET K;EXPIRE K 10000;PERSIST K
MOVE K 1;SORTED
""".replace(";SORTED", "")

GROUPS: Final = {
    "hash": """
HSET K M M;HSET K M M M M;HSET K M M M;HMSET K M M;HSETNX K M M;HGET K M;HMGET K M M M;HGETALL K
HKEYS K;HVALS K;HLEN K;HEXISTS K M;HSTRLEN K M;HDEL K M M;HINCRBY K M I;HINCRBYFLOAT K M S
HSCAN K 0 [COUNT I];HRANDFIELD K 0
""",
    "list": """
LPUSH K M M M;RPUSH K M M M;LPUSHX K M;RPUSHX K M;LPOP K;RPOP K;LPOP K I;RPOP K I;LLEN K;LINDEX K I
LSET K I M;LRANGE K I I;LRANGE K 0 -1;LTRIM K I I;LREM K I M;LINSERT K BEFORE|AFTER|x M M
LPOS K M [RANK I] [COUNT I] [MAXLEN I];LMOVE K K LEFT|RIGHT|x LEFT|right;RPOPLPUSH K K
LMPOP N LEFT|RIGHT|x [COUNT I];BLPOP K K 0.001|-1|x;BRPOP K 0.001;BLMOVE K K LEFT RIGHT 0.001
BRPOPLPUSH K K 0.001;BLMPOP 0.001 N LEFT
""",
    "set": """
SADD K M M M;SREM K M M;SCARD K;SISMEMBER K M;SMISMEMBER K M M;SMEMBERS K;SMOVE K K M;SUNION K K
SINTER K K;SDIFF K K;SUNIONSTORE K K K;SINTERSTORE K K K;SDIFFSTORE K K K;SINTERCARD N [LIMIT I]
SSCAN K 0;SPOP K 100;SPOP K -1;SRANDMEMBER K 100
""",
    "zset": """
ZADD K [NX] [XX] [GT] [LT] [CH] [INCR] S M;ZADD K S M S M;ZADD K 1 M 2 M 2 M;ZADD K CH 1 M 2 M
ZINCRBY K S M;ZCARD K;ZSCORE K M;ZMSCORE K M M;ZRANK K M;ZREVRANK K M;ZCOUNT K R R;ZLEXCOUNT K L L
ZRANGE K I I [WITHSCORES] [REV] [LIMIT I I];ZRANGE K R R BYSCORE [WITHSCORES] [REV] [LIMIT I I]
ZRANGE K L L BYLEX [WITHSCORES] [REV] [LIMIT I I];ZREVRANGE K I I [WITHSCORES]
ZRANGEBYSCORE K R R [WITHSCORES] [LIMIT I I];ZREVRANGEBYSCORE K R R [WITHSCORES] [LIMIT I I]
ZRANGEBYLEX K L L [LIMIT I I];ZREVRANGEBYLEX K L L [LIMIT I I];ZRANGESTORE K K I I
ZRANGESTORE K K R R BYSCORE [LIMIT I I];ZREM K M M;ZREMRANGEBYRANK K I I;ZREMRANGEBYSCORE K R R
ZREMRANGEBYLEX K L L;ZPOPMIN K;ZPOPMAX K I;ZMPOP N MIN|MAX|x [COUNT I];BZPOPMIN K 0.001
BZMPOP 0.001 N MAX;ZUNION|ZINTER N [WEIGHTS S S] [AGGREGATE MIN|MAX|x] [WITHSCORES]
ZDIFF N [WITHSCORES];ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE K N;ZINTERCARD N;ZSCAN K 0;ZRANDMEMBER K 0
""",
    "hyperloglog": """
PFADD K H H H H H H H H H H H H;PFADD K H;PFADD K M;PFADD K;PFCOUNT K;PFCOUNT K K K;PFMERGE K K K
PFMERGE K;GET K;STRLEN K;SETRANGE K 0 M;SETRANGE K 8 M;GETDEL K;SADD K M
""",
    "geo": """
GEOADD K [NX] [XX] [CH] X Y M;GEOADD K X Y M X Y M X Y M X Y H X Y H;GEOADD K X Y M X Y;ZREM K M
GEODIST K M M [U];GEOHASH K M M;GEOPOS K M M;GEOPOS far M H
GEORADIUS K X Y Q U [WITHDIST] [WITHCOORD] [WITHHASH] [COUNT I] [ANY] [ASC|DESC]
GEORADIUS_RO K X Y Q U [WITHDIST] [COUNT I ANY] [STORE K];GEORADIUS K X Y Q U [STORE K] [COUNT I]
GEORADIUSBYMEMBER K M Q U [WITHDIST] [WITHHASH] [COUNT I] [ASC|DESC] [STOREDIST far]
GEORADIUSBYMEMBER_RO K M Q U [WITHCOORD] [COUNT I] [ASC|DESC]
GEOSEARCH K FROMMEMBER M BYRADIUS Q U [WITHDIST] [COUNT I] [ANY] [ASC|DESC] [FROMLONLAT X Y]
GEOSEARCH K BYBOX Q Q U FROMLONLAT X Y [WITHDIST] [WITHCOORD] [COUNT I] [ASC|DESC] [BYRADIUS Q U]
GEOSEARCH K FROMLONLAT X Y COUNT I;GEOSEARCH K BYBOX Q Q U COUNT I
GEOSEARCHSTORE K K FROMMEMBER M BYBOX Q Q U [COUNT I] [ASC|DESC] [WITHDIST]
GEOSEARCHSTORE far K FROMLONLAT X Y BYRADIUS Q U STOREDIST
""",
    "sort": """
RPUSH K S S S;SADD K S S S;ZADD K 1 S 2 S 3 S;HSET h3 f 1;SORT K;SORT K ALPHA;SORT K DESC
SORT K [ALPHA] [DESC] [LIMIT I I];SORT K BY k* [GET #] [GET k*];SORT K BY h*->f GET #
ZADD z9 S a S b S c;SORT z9 BY nothing;SORT z9 BY nothing DESC LIMIT 0 2;SORT K ALPHA STORE
K;SORT_RO K ALPHA SORT K [STORE K] ALPHA GET # GET h*->f;SET k1 S;SET k3 S
""",
    "stream": """
XADD K D f v;XADD K D f v;XADD K D f v;XADD K D f v g w;XADD K [NOMKSTREAM] MAXLEN|MINID [~] I D f v
XLEN K;XRANGE K E E [COUNT I];XREVRANGE K E E [COUNT I];XDEL K D D;XTRIM K MAXLEN|MINID [=|~] I
XREAD [COUNT I] STREAMS K D;XREAD STREAMS k1 k2 D $;XREAD BLOCK 1 STREAMS K $;XGROUP CREATE K G $|0
XGROUP CREATE K G 0 MKSTREAM;XGROUP SETID K G D;XGROUP DESTROY K G;XGROUP CREATECONSUMER K G C
XGROUP DELCONSUMER K G C;XREADGROUP GROUP G C [COUNT I] [NOACK] STREAMS K >|>|0
XREADGROUP GROUP G C STREAMS k1 k2 > >;XREADGROUP GROUP G C BLOCK 1 STREAMS K >;XACK K G D D
XINFO STREAM K
XPENDING K G;XCLAIM K G C 0 D [FORCE] [JUSTID];XAUTOCLAIM K G C 0 E [COUNT I];XINFO GROUPS K
XSETID K D [ENTRIESADDED I];XREADGROUP GROUP G C [COUNT I] STREAMS k1 k1 0|> >;XREAD STREAMS K >
XREAD [COUNT I] STREAMS k1 k1 D D;XREAD GROUP G C STREAMS K 0;XREADGROUP GROUP G C STREAMS K $
XREAD NOACK STREAMS K 0;XCLAIM K G C 9999 D D [FORCE];XAUTOCLAIM K G C 9999 - [COUNT I]
""",
}

_PART: Final = re.compile(r"\[[^]]*\]|\S+")
_LEFT_OUT: Final = 0.75


class Generator:
    """Commands of one group, and some on keys."""

    def __init__(self, seed: int, group: str) -> None:
        self._random = random.Random(f"{seed} {group}")
        text = GROUPS[group] * 4 + KEYS
        self._templates = [line for line in re.split(r"[;\n]", text) if line]

    def command(self) -> Command:
        """The next one."""
        return self._filled(self._random.choice(self._templates))

    def _filled(self, template: str) -> Command:
        found: Command = []
        for part in _PART.findall(template):
            if part[0] == "[":
                if self._random.random() > _LEFT_OUT:
                    found += self._filled(part[1:-1])
            elif part == "N":
                keys = [self._word("K") for _ in range(self._random.randint(1, 3))]
                wrong = self._random.choice([b"0", b"5", b"x"])
                found += [wrong if self._random.random() < 0.2 else b"%d" % len(keys), *keys]
            else:
                found.append(self._word(self._random.choice(part.split("|"))))
        return found

    def _word(self, name: str) -> bytes:
        if name in DEGREES:
            return b"%.6f" % self._random.uniform(-DEGREES[name], DEGREES[name])
        return self._random.choice(WORDS.get(name, name).split()).encode()
