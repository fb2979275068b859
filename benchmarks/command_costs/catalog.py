"""At least one request for each command, and the commands that are left out.

A request has the notation of workloads.py, and these further marks:

    @        the size: 10 or 100,000     {text}   the text, once for each element; # counts
    <i>      the place in the pipeline   [text]   the text, ten times
    a => b   `a` prepares `b`, and is not timed; with <i>, it runs once for each place

The first character says how a request's work depends on the size: "n" in proportion, "1" hardly,
and "-" not at all, so that it runs only with 10. KEYS has the keys that it can expect. It may
use t, o and t<i> for any type, because they are deleted afterwards.

Threading: constants.
"""

from __future__ import annotations

import json
import re
from functools import cache
from hashlib import sha1
from typing import NamedTuple

from benchmarks.command_costs.workloads import each

SMALL, LARGE = 10, 100_000

# By the letter of a key: what it is, and the request that creates it.
KEYS = {
    "B": ("string", "SET B@ $STRING"),
    "H": ("hash", "HSET H@ {m# #}"),
    "L": ("list", "RPUSH L@ {m#}"),
    "N": ("numbers", "RPUSH N@ {#}"),
    "S": ("set", "SADD S@ {m#}"),
    "T": ("set2", "SADD T@ {m#0}"),
    "I": ("intset", "SADD I@ {#}"),
    "Z": ("zset", "ZADD Z@ {# m#}"),
    "Y": ("zset2", "ZADD Y@ {0 m#}"),
    "G": ("places", "GEOADD G@ {13.# 52.# m#}"),
    "P": ("hll", "PFADD P@ {m#}"),
    "Q": ("hll2", "PFADD Q@ {q#}"),
    "X": (
        "stream",
        "{XADD X@ #-1 f v;} XGROUP CREATE X@ g 0; XREADGROUP GROUP g me STREAMS X@ >",
    ),
}

_BESIDE_REDIS = """
    n GET B@ | n SET t $STRING | n GETSET B@ $STRING | n GETEX B@ PERSIST
    n SET t<i> $STRING => GETDEL t<i> | n SETEX t 900 $STRING | n PSETEX t 900000 $STRING
    n DEL t<i> => SETNX t<i> $STRING | 1 STRLEN B@ | 1 GETRANGE B@ 5 50 | 1 SUBSTR B@ 5 50
    1 SETRANGE B@ 5 <n> | 1 SET t $STRING => APPEND t x | n MSET {k# v} | n MSET {k# v} => MGET {k#}
    n DEL {k<i>:#} => MSETNX {k<i>:# v} | n MSET {k<i>:# v} => DEL {k<i>:#}
    n MSET {k<i>:# v} => UNLINK {k<i>:#} | n MSET {k# v} => EXISTS {k#}
    n MSET {k# v} => TOUCH {k#} | - INCR c | - DECR c | - INCRBY c 7 | - DECRBY c 7
    - INCRBYFLOAT f 0.25 | - MSET a $OLD b $NEW => LCS a b | - MSET a $OLD b $NEW => LCS a b IDX
    - MSET a $OLD b $NEW => LCS a b LEN

    1 GETBIT B@ 70 | 1 SETBIT B@ 70 1; SETBIT B@ 70 0 | n BITCOUNT B@ | 1 BITCOUNT B@ 5 50
    1 BITPOS B@ 1 | n SETBIT zero@ @0 1 => BITPOS zero@ 1 | n BITOP AND t B@ B@
    n BITOP XOR t B@ B@ | n BITOP NOT t B@ | 1 BITFIELD B@ INCRBY u8 16 1
    1 BITFIELD_RO B@ GET u8 16 | 1 BITFIELD B@ [GET u8 #]

    1 EXISTS H@ | 1 TYPE H@ | 1 TTL H@ | 1 PTTL H@ | 1 EXPIRETIME H@ | 1 PEXPIRETIME H@ | 1 TOUCH H@
    1 EXPIRE H@ 9000; PERSIST H@ | 1 PEXPIRE B@ 9000000; PERSIST B@
    1 EXPIREAT Z@ 4000000000; PERSIST Z@ | 1 PEXPIREAT L@ 4000000000000; PERSIST L@
    1 RENAME H@ o; RENAME o H@ | 1 RENAMENX L@ o; RENAMENX o L@ | 1 RENAME B@ o; RENAME o B@
    1 RENAME X@ o; RENAME o X@ | 1 MOVE Z@ 5; SELECT 5; MOVE Z@ 0; SELECT 0 | 1 OBJECT ENCODING H@
    1 OBJECT ENCODING I@ | 1 OBJECT IDLETIME H@ | 1 OBJECT REFCOUNT H@ | 1 MEMORY USAGE Z@
    1 MEMORY USAGE X@ | n COPY H@ t REPLACE | n COPY L@ t REPLACE | n COPY Z@ t REPLACE
    n COPY X@ t REPLACE | n COPY X@ t REPLACE; XRANGE t - + COUNT 1
    n COPY Z@ t REPLACE; ZRANK t m0 | 1 RENAME Z@ o; ZRANK o m0; RENAME o Z@; ZRANK Z@ m0
    n COPY H@ t<i> REPLACE => DEL t<i> | 1 COPY Z@ t<i> REPLACE => UNLINK t<i> | n DUMP B@
    n DUMP H@ | n DUMP L@ | n DUMP Z@ | n DUMP X@ | n RESTORE t 0 $DUMP_H REPLACE
    n RESTORE t 0 $DUMP_L REPLACE | n RESTORE t 0 $DUMP_Z REPLACE | n RESTORE t 0 $DUMP_X REPLACE
    n SORT N@ | n SORT L@ ALPHA LIMIT 0 10 | n SORT_RO N@ DESC | n SORT I@ STORE t
    n SORT N@ BY w* GET w* | n SELECT $DATABASE; KEYS *; SELECT 0
    n SELECT $DATABASE; KEYS *:7*7; SELECT 0 | 1 SELECT $DATABASE; RANDOMKEY; SELECT 0
    1 SELECT $DATABASE; DBSIZE; SELECT 0 | 1 SELECT $DATABASE; SCAN 0; SELECT 0
    1 SELECT $DATABASE; SCAN 0 TYPE hash; SELECT 0 | n SELECT $DATABASE; SCAN 0 COUNT @; SELECT 0
    n SELECT $DATABASE; SCAN 0 MATCH *:7*7 COUNT @; SELECT 0
    1 SWAPDB $DATABASE 6; SWAPDB $DATABASE 6
    n SELECT 7; MSET {k# v}; SELECT 0 => SELECT 7; FLUSHDB; SELECT 0

    1 HGET H@ m5 | 1 HSET H@ m5 <n> | 1 HSETNX H@ x v; HDEL H@ x | 1 HMSET H@ [m# v]
    1 HMGET H@ [m#] | 1 HEXISTS H@ m5 | 1 HLEN H@ | 1 HSTRLEN H@ m5
    1 HSET H@ m6 1 => HINCRBY H@ m6 1 | 1 HSET H@ m7 1 => HINCRBYFLOAT H@ m7 0.25 | n HGETALL H@
    n HKEYS H@ | n HVALS H@ | 1 HRANDFIELD H@ | 1 HRANDFIELD H@ 5 WITHVALUES | n HRANDFIELD H@ -@
    1 HSCAN H@ 0 | n HSCAN H@ 0 MATCH *7*7 COUNT @ | n DEL t<i> => HSET t<i> {m# v}
    n HMGET H@ {m#} | n COPY H@ t<i> REPLACE => HDEL t<i> {m#}

    1 LLEN L@ | 1 LPUSH L@ x; LPOP L@ | 1 RPUSHX L@ x; RPOP L@ | 1 LPUSHX L@ x; BLPOP L@ 1
    1 RPUSH L@ x; BRPOP L@ 1 | 1 LMOVE L@ L@ LEFT RIGHT | 1 RPOPLPUSH L@ L@
    1 BLMOVE L@ L@ LEFT RIGHT 1 | 1 BRPOPLPUSH L@ L@ 1 | 1 LPUSH L@ x; LMPOP 1 L@ LEFT
    1 LPUSH L@ x; BLMPOP 1 1 L@ LEFT | 1 LINDEX L@ 5 | n LINDEX L@ $HALF | n LSET L@ $HALF x
    1 LRANGE L@ 0 9 | 1 LRANGE L@ -10 -1 | n LRANGE L@ 0 -1 | n LPOS L@ absent
    n LPOS L@ absent RANK -1 COUNT 0 | n LREM L@ 0 absent | n LINSERT N@ BEFORE $HALF y; LREM N@ 1 y
    1 LPUSH L@ x; LTRIM L@ 1 -1 | n DEL t<i> => RPUSH t<i> {m#}
    n COPY L@ t<i> REPLACE => LPOP t<i> @ | n COPY L@ t<i> REPLACE => LTRIM t<i> 0 0
    n DEL t<i>; RPUSH t<i> {a m#} => LREM t<i> 0 a

    1 SADD S@ x; SREM S@ x | 1 SCARD S@ | 1 SISMEMBER S@ m5 | 1 SMISMEMBER S@ [m#] | n SMEMBERS S@
    n SMEMBERS I@ | 1 SRANDMEMBER S@ | 1 SRANDMEMBER S@ 5 | n SRANDMEMBER S@ $HALF
    n SRANDMEMBER S@ -@ | 1 COPY S@ t REPLACE => SADD t x<n>; SPOP t
    n COPY S@ t<i> REPLACE => SPOP t<i> $HALF | 1 SMOVE S@ o m5; SMOVE o S@ m5 | 1 SSCAN S@ 0
    n SINTER S@ T@ | n SINTERCARD 2 S@ T@ | n SUNION S@ T@ | n SDIFF S@ T@ | n SINTERSTORE t S@ T@
    n SUNIONSTORE t S@ T@ | n SDIFFSTORE t S@ T@ | 1 SINTER S@ S10 | n DEL t<i> => SADD t<i> {m#}
    n COPY S@ t<i> REPLACE => SREM t<i> {m#}

    1 ZADD Z@ 0.5 x; ZREM Z@ x | 1 ZINCRBY Z@ 0.001 m5 | 1 ZADD Z@ GT CH 1 m5 | 1 ZCARD Z@
    1 ZSCORE Z@ m5 | 1 ZMSCORE Z@ [m#] | 1 ZRANK Z@ m5 | 1 ZREVRANK Z@ m5 | 1 ZCOUNT Z@ 1 +inf
    1 ZLEXCOUNT Y@ (m1 + | 1 ZRANGE Z@ 0 9 WITHSCORES | 1 ZREVRANGE Z@ 0 9 | 1 ZRANGEBYSCORE Z@ 0 9
    1 ZREVRANGEBYSCORE Z@ +inf 0 LIMIT 0 10 | 1 ZRANGEBYLEX Y@ - + LIMIT 0 10
    1 ZREVRANGEBYLEX Y@ + - LIMIT 0 10 | n ZRANGE Z@ 0 -1 | n ZRANGE Z@ 0 -1 WITHSCORES
    n ZRANGE G@ 0 -1 WITHSCORES | n ZRANGESTORE t Z@ 0 -1 | 1 ZRANDMEMBER Z@ 5 WITHSCORES
    1 ZSCAN Z@ 0 | 1 ZADD Z@ -1 x; ZPOPMIN Z@ | 1 ZADD Z@ 1e9 x; ZPOPMAX Z@
    1 ZADD Z@ -1 x; BZPOPMIN Z@ 1 | 1 ZADD Z@ 1e9 x; BZPOPMAX Z@ 1 | 1 ZADD Z@ -1 x; ZMPOP 1 Z@ MIN
    1 ZADD Z@ -1 x; BZMPOP 1 1 Z@ MIN | 1 ZADD Z@ -1 x; ZREMRANGEBYRANK Z@ 0 0
    1 ZADD Y@ 0 a; ZREMRANGEBYLEX Y@ - (b | n COPY Z@ t<i> REPLACE => ZREMRANGEBYSCORE t<i> 1 +inf
    n COPY Z@ t<i> REPLACE => ZPOPMIN t<i> $HALF | n ZUNION 2 Z@ Y@ | n ZINTER 2 Z@ Y@ WITHSCORES
    n ZDIFF 2 Z@ T@ | n ZINTERCARD 2 Z@ Y@ | n ZUNIONSTORE t 2 Z@ Y@ WEIGHTS 1 2
    n ZINTERSTORE t 2 Z@ Y@ | n ZDIFFSTORE t 2 Z@ T@ | n DEL t<i> => ZADD t<i> {#.5 m#}
    n COPY Z@ t<i> REPLACE => ZREM t<i> {m#}

    1 GEOADD G@ 13.5 52.5 x; ZREM G@ x | n DEL t<i> => GEOADD t<i> {13.# 52.# m#}
    1 GEODIST G@ m1 m2 | 1 GEOPOS G@ m1 | 1 GEOHASH G@ m1
    n GEOSEARCH G@ FROMLONLAT 13.5 52.5 BYRADIUS 5 km ASC COUNT 10
    n GEOSEARCH G@ FROMMEMBER m5 BYBOX 40 40 km WITHDIST WITHCOORD
    n GEOSEARCHSTORE t G@ FROMMEMBER m5 BYRADIUS 20 km
    1 GEOSEARCH G@ FROMMEMBER m5 BYRADIUS 50 km COUNT 5 ANY | n GEORADIUS G@ 13.5 52.5 5 km
    n GEORADIUS_RO G@ 13.5 52.5 5 km | n GEORADIUSBYMEMBER G@ m5 5 km
    n GEORADIUSBYMEMBER_RO G@ m5 5 km | 1 PFADD P@ m5 | 1 COPY P@ t REPLACE => PFADD t x<n>
    1 PFCOUNT P@ | 1 COPY P@ t<i> REPLACE; PFADD t<i> [x<n>#] => PFCOUNT t<i> | 1 PFCOUNT P@ Q@
    1 PFMERGE t P@ Q@ | n DEL t<i> => PFADD t<i> {m#}

    1 XLEN X@ | 1 XRANGE X@ - + COUNT 10 | 1 XREVRANGE X@ + - COUNT 10 | n XRANGE X@ - +
    1 XREAD COUNT 10 STREAMS X@ 0 | 1 COPY X@ t REPLACE => XADD t MAXLEN @ * f v
    1 COPY X@ t REPLACE => XADD t <n>-1 f v; XDEL t <n>-1
    1 COPY X@ t REPLACE => XADD t <n>-1 f v; XREADGROUP GROUP g me COUNT 1 STREAMS t >;
        XACK t g <n>-1
    1 XREADGROUP GROUP g me COUNT 10 STREAMS X@ 0 | 1 XPENDING X@ g | 1 XPENDING X@ g - + 10
    1 XPENDING X@ g - + 10 me | 1 XGROUP CREATECONSUMER X@ g idle => XPENDING X@ g - + 10 idle
    1 XGROUP CREATECONSUMER X@ g idle => XREADGROUP GROUP g idle COUNT 10 STREAMS X@ 0
    1 XCLAIM X@ g me 0 5-1 | 1 XAUTOCLAIM X@ g me 0 0 COUNT 10
    1 XAUTOCLAIM X@ g me 9000000 0 COUNT 1 | 1 XINFO STREAM X@ | 1 XINFO STREAM X@ FULL
    1 XINFO GROUPS X@ | 1 XINFO CONSUMERS X@ g | 1 XGROUP CREATE X@ h $; XGROUP DESTROY X@ h
    1 XGROUP CREATECONSUMER X@ g c; XGROUP DELCONSUMER X@ g c
    1 COPY X@ t REPLACE => XGROUP SETID t g 0 | 1 COPY X@ t REPLACE => XSETID t <n>-1
    n COPY X@ t<i> REPLACE => XTRIM t<i> MAXLEN 1 | n COPY X@ t<i> REPLACE => XTRIM t<i> MINID $HALF
    n COPY X@ t<i> REPLACE => XACK t<i> g {#-1} | n COPY X@ t<i> REPLACE => XDEL t<i> {#-1}
    n COPY X@ t<i> REPLACE; XGROUP CREATE t<i> h 0 => XREADGROUP GROUP h me STREAMS t<i> >
    n COPY X@ t<i> REPLACE => XGROUP DELCONSUMER t<i> g me

    - EVAL return(1) 0 | - EVAL_RO return(1) 0 | - EVALSHA $SHA 0 | - EVALSHA_RO $SHA 0
    - FCALL one 0 | - FCALL_RO one 0 | - SCRIPT EXISTS $SHA | - SCRIPT LOAD return(<n>)
    - FUNCTION LIST | - FUNCTION STATS | - FUNCTION DUMP | - FUNCTION LOAD REPLACE $LIBRARY
    n EVAL return(redis.call('lrange',KEYS[1],0,-1)) 1 L@ | n EVAL return(#ARGV) 0 {m#}
    n EVAL return(#cjson.encode(cjson.decode(ARGV[1]))) 0 $JSON
    n EVAL return(#cmsgpack.unpack(cmsgpack.pack(ARGV))) 0 {m#}
    - EVAL return(redis.sha1hex('a')) 0 | - EVAL return(struct.unpack('>I4',struct.pack('>I4',7))) 0
    - EVAL return(bit.band(7,3)) 0

    - MULTI; EXEC | - MULTI; DISCARD | - WATCH a; UNWATCH | - WATCH {k#}; UNWATCH | - PING
    - ECHO a | - TIME | - SELECT 0 | - HELLO 2 | - AUTH default x | - RESET | - ROLE | - LASTSAVE
    - WAIT 0 0 | - LOLWUT | - PUBLISH c m | - SPUBLISH c m | - SUBSCRIBE c; UNSUBSCRIBE c
    - PSUBSCRIBE c<n>*; PUNSUBSCRIBE | - SSUBSCRIBE c; SUNSUBSCRIBE c | - PUBSUB CHANNELS
    - PUBSUB NUMSUB c | - PUBSUB NUMPAT | - CLIENT ID | - CLIENT INFO | - CLIENT LIST
    - CLIENT SETNAME a | - CLIENT GETNAME | - CLIENT TRACKINGINFO | - CONFIG GET maxmemory
    - CONFIG GET * | - CONFIG SET slowlog-max-len 128 | - INFO | - INFO server | - INFO replication
    - INFO memory | - INFO keyspace | - INFO everything | - COMMAND | - COMMAND COUNT
    - COMMAND INFO get | - COMMAND DOCS | - COMMAND DOCS get | - COMMAND GETKEYS MSET a b
    - COMMAND LIST | - SLOWLOG LEN | - SLOWLOG RESET => SLOWLOG GET | - LATENCY LATEST
    - MEMORY STATS | - ACL WHOAMI | - ACL LIST | - ACL GETUSER default | - ACL CAT | - MODULE LIST
"""
# Redis 7.0 lacks these commands, so they have no ratio and are not counted.
_WITHOUT_REDIS = """
    1 HEXPIRE H@ 9000 FIELDS 1 m5; HPERSIST H@ FIELDS 1 m5 | 1 HTTL H@ FIELDS 1 m5
    1 HPTTL H@ FIELDS 1 m5 | 1 HEXPIRETIME H@ FIELDS 1 m5 | 1 HPEXPIRETIME H@ FIELDS 1 m5
    1 HSETEX H@ EX 900 FIELDS 1 x v; HGETDEL H@ FIELDS 1 x
    1 HPEXPIRE H@ 9000000 FIELDS 1 m5; HGETEX H@ PERSIST FIELDS 1 m5
    1 HEXPIREAT H@ 4000000000 FIELDS 1 m5; HPEXPIREAT H@ 4000000000001 FIELDS 1 m5;
        HPERSIST H@ FIELDS 1 m5
"""

LEFT_OUT = {
    "its work is on files, or in the background": (
        "BACKUP BGREWRITEAOF BGSAVE CHECKPOINT COMPACT SAVE VERIFY"
    ),
    "it needs other servers": (
        "ACKS ASKING CLUSTER FORWARDED MIGRATE PSYNC READONLY READWRITE REPLCONF REPLICAOF "
        "RESTORE-ASKING SENTINEL SLAVEOF SYNC"
    ),
    "it would end or disturb the other requests": "DEBUG FLUSHALL MONITOR QUIT SHUTDOWN",
    "Redis 7.0 has nothing like it": (
        "CAS CHANGES COMMITAT COMMITIF DELEX GETAHEAD INCRAT POSITION SCANRANGE SNAPSHOT SRETAIN "
        "STEP WAITAOF WAITPOS"
    ),
}
"""The commands that no request has, by the reason."""

_FIRST_READS = {
    "H": "HGET {} m0",
    "L": "LINDEX {} 0",
    "S": "SISMEMBER {} m0",
    "X": "XRANGE {} - + COUNT 1",
    "Z": "ZRANK {} m0",
}
_LIBRARY = """#!lua name=l
redis.register_function{function_name='one',callback=function() return 1 end,flags={'no-writes'}}"""


class Case(NamedTuple):
    """A request, which is also its name. before: what prepares it. growth: "n", "1" or "-"."""

    request: str
    before: str
    growth: str
    has_peer: bool

    @property
    def sizes(self) -> tuple[int, ...]:
        """The sizes with which it runs."""
        return (SMALL,) if self.growth == "-" else (SMALL, LARGE)

    def row(self, size: int) -> str:
        """The name of its figures at one size."""
        return f"{size}: {self.request}"

    def is_pipelined(self, size: int) -> bool:
        """Whether it is sent many times in a row. Large work is timed alone."""
        is_large = size == LARGE and (self.growth == "n" or "<i>" in self.before + self.request)
        # Only the first FLUSHDB of a pipeline would find any keys.
        return not is_large and "FLUSHDB" not in self.request


def expanded(text: str, size: int) -> str:
    """A request in the notation of workloads.py."""
    text = re.sub(r"\{(.*?)\}", lambda at: each(at[1], size), text.replace("@", str(size)))
    return re.sub(r" \[(.*?)\]", lambda at: f" {each(at[1], 10)}", text)


@cache
def words_of(size: int) -> dict[str, str]:
    """What the words with a "$" stand for. $DUMP_H and the like depend on the server."""
    return {
        "$STRING": "".join(f"{number:09} " for number in range(size)),
        "$JSON": json.dumps([{"id": number, "name": f"m{number}"} for number in range(size)]),
        "$HALF": str(size // 2),
        "$DATABASE": "1" if size == SMALL else "2",
        "$OLD": "ohmytext" * 12,
        "$NEW": "mynewtext" * 11,
        "$SHA": sha1(b"return(1)").hexdigest(),
        "$LIBRARY": _LIBRARY,
    }


def _case(line: str, *, has_peer: bool) -> Case:
    before, _, request = (part.strip() for part in line[2:].rpartition("=>"))
    if copy := re.search(r"COPY ([HLSXZ])@ (\S+)", before):
        # marram decodes a copy at its first use, which other requests time.
        before += f"; {_FIRST_READS[copy[1]].format(copy[2]) if '<i>' in line else request}"
    return Case(request, before, line[0], has_peer)


CASES = [
    _case(" ".join(line.split()), has_peer=table is _BESIDE_REDIS)
    for table in (_BESIDE_REDIS, _WITHOUT_REDIS)
    for line in re.split(r"\||\n+(?= {4}\S)", table.strip())
]
