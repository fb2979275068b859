"""The requests that are measured, in groups.

A request is what a client sends before it waits: one command, or several with semicolons between
them. A word of WORDS stands for its text, and these marks stand for numbers:

    <k>   one of 10,000        <n>   a number that never repeats
    <s>   one of 200           <c>   the client's own

servers.py creates the keys. A key such as Z100000 has that many elements; its letter is its type.

Threading: constants.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from hashlib import sha1
from secrets import token_hex
from typing import NamedTuple

KEYS, FEW_KEYS = 10_000, 200
PASSWORD = token_hex(12)
HANDSHAKE = "TLS: handshake, GET"


class Scene(NamedTuple):
    """What surrounds a workload.

    setup: how the servers are started (servers.py).
    before, after: requests that are sent once. hello: the first request of each client.
    others: the number of further clients, which send `others_send` and then only listen.
    others_resend: what these send after each reply; <r> is the reply's first element.
    asked, measured: the indexes of the node that gets the requests, and of the one that is timed.
    on_redis: the scene for Redis, if that differs.
    """

    setup: str = "plain"
    before: str = ""
    after: str = ""
    hello: str = ""
    others: int = 0
    others_send: str = ""
    others_resend: str = ""
    asked: int = 0
    measured: int = 0
    on_redis: Scene | None = None


class Workload(NamedTuple):
    """Each of `clients` sends `depth` requests, and then all of them read their replies.

    pipelines: it is also measured as pipelined().
    waits: a blocking request that half of the clients send instead. A pair counts as one request.
    reconnects: each request has a new connection.
    """

    name: str
    request: str
    scene: Scene = Scene()
    clients: int = 50
    depth: int = 1
    pipelines: bool = True
    waits: str = ""
    reconnects: bool = False

    def pipelined(self) -> Workload:
        """The same requests in pipelines, which hide most system calls."""
        return self._replace(name=f"{self.name}, pipelined", clients=8, depth=16, pipelines=False)


def each(text: str, count: int, first: int = 0) -> str:
    """Repeat a text, with ascending numbers in place of "#"."""
    return " ".join(text.replace("#", str(number)) for number in range(first, first + count))


SCRIPTS = {
    "$LIMIT": """
        local n = redis.call('incrby', KEYS[1], ARGV[1])
        if n == 1 then redis.call('expire', KEYS[1], ARGV[2]) end
        return n""",
    "$UNLOCK": """
        if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
        return 0""",
    "$WINDOW": """
        local now = tonumber(ARGV[1])
        redis.call('zremrangebyscore', KEYS[1], 0, now - 4000)
        local n = redis.call('zcard', KEYS[1])
        redis.call('zadd', KEYS[1], now, ARGV[1])
        redis.call('pexpire', KEYS[1], 600000)
        return n""",
    "$JOB": """
        local id = redis.call('incr', KEYS[1])
        local job = KEYS[1] .. ':' .. id
        redis.call('hset', job, 'name', 'mail', 'data', ARGV[1], 'at', 1700000000000)
        redis.call('lpush', KEYS[2], id)
        redis.call('xadd', KEYS[3], 'maxlen', '~', 1000, '*', 'event', 'added', 'id', id)
        redis.call('rpoplpush', KEYS[2], KEYS[4])
        redis.call('set', job .. ':lock', 'me', 'px', 30000)
        local all = redis.call('hgetall', job)
        redis.call('lrem', KEYS[4], -1, id)
        redis.call('del', job, job .. ':lock')
        return all""",
    "$CJSON": """
        local job = cjson.decode(ARGV[1])
        job.attempts = job.attempts + 1
        return redis.call('set', KEYS[1], cjson.encode(job))""",
    "$MSGPACK": "return redis.call('set', KEYS[1], cjson.encode(cmsgpack.unpack(ARGV[1])))",
}
_DOCUMENT = {
    "attempts": 0,
    "tags": ["mail", "eu"],
    "data": {"body": 'He said "hello". ' * 20},
    **{f"field{n}": f"value {n}" if n % 2 else n for n in range(14)},
}
_PACKED_FIELDS = [f"\xa7option{n}" + ("\xa5value" if n % 2 else "\xcd\x03\xe8") for n in range(8)]
WORDS = {
    **{name: sha1(text.encode()).hexdigest() for name, text in SCRIPTS.items()},
    **{f"{name}_TEXT": text for name, text in SCRIPTS.items()},
    "$EMPTY": "",
    "$V": "v" * 100,
    "$10K": "v" * 10_000,
    "$1M": "v" * 1_000_000,
    "$JSON": json.dumps(_DOCUMENT),
    "$PACKED": "\x88" + "".join(_PACKED_FIELDS),
}

_GET, _SET = "GET key:<k>", "SET key:<k> $V"
_MGET = f"MGET {each('key:<s>#', 10)}"
_FOUR = (
    "HSET key:job:<k> state done at <n>; EXPIRE key:job:<k> 900; ZADD key:done <n> <k>; "
    "INCR key:count"
)
_MULTI = f"MULTI; {_FOUR}; EXEC"
_LOCK = "SET lock:<n> me NX PX 30000"
_LIMITER = "EVALSHA $LIMIT 1 key:limit:<k> 1 900"
_JOB = "EVALSHA $JOB 4 key:id key:wait key:events key:active $V"
_CONSUME = "XREADGROUP GROUP g me<c> COUNT 1 BLOCK 0 NOACK STREAMS work >"
_TRACK = "HELLO 3; CLIENT TRACKING ON"

_PLAIN, _LSM, _LEADER = Scene(), Scene("lsm"), Scene("cluster")
_IDLE = Scene(others=1, others_send="BRPOP idle 0")
_ACL = Scene(
    before=f"ACL SETUSER app reset on >{PASSWORD} ~session:* ~key:* &* +@all -@dangerous",
    hello=f"AUTH app {PASSWORD}",
)
_FOLLOWER = Scene("cluster", asked=1, measured=1)


def _get_and_set(name: str, scene: Scene) -> list[Workload]:
    return [Workload(f"{name}: GET", _GET, scene), Workload(f"{name}: SET", _SET, scene)]


def _unpiped(name: str, request: str, scene: Scene = _PLAIN, clients: int = 50) -> Workload:
    return Workload(name, request, scene, clients, pipelines=False)


def _connecting(name: str, request: str, setup: str, clients: int = 50) -> Workload:
    return Workload(name, request, Scene(setup), clients, pipelines=False, reconnects=True)


def _beside(count: int, request: str) -> Scene:
    return Scene(others=count, others_send=request)


def _notifying(classes: str, subscription: str) -> Scene:
    setting = "CONFIG SET notify-keyspace-events"
    scene = _beside(1, subscription)
    return scene._replace(before=f"{setting} {classes}", after=f"{setting} $EMPTY")


def _watched(prefix: str) -> Scene:
    """A client follows the change feed. Redis has none, so it sends notifications."""
    return _beside(1, "CHANGES $")._replace(
        others_resend=f"CHANGES <r> PREFIX {prefix} BLOCK 0",
        on_redis=_notifying("KA", f"PSUBSCRIBE __keyspace@0__:{prefix}*"),
    )


GROUPS = {
    "strings": [
        *_get_and_set("string", _PLAIN),
        Workload("string: SET EX", "SET ttl:<k> $V EX 900"),
        Workload("string: SET NX PX, DEL", f"{_LOCK}; DEL lock:<n>"),
        Workload("string: EXPIRE", "EXPIRE key:<k> 9000"),
        Workload("string: MGET of 10", _MGET),
        Workload("string: PING", "PING"),
    ],
    "values of 10 kB and 1 MB": [
        _unpiped("value 10 kB: SET", "SET large:<s> $10K"),
        _unpiped("value 10 kB: GET", "GET ten", Scene(before="SET ten $10K")),
        _unpiped("value 1 MB: SET", "SET huge:<c> $1M", clients=4),
        _unpiped("value 1 MB: GET", "GET huge", Scene(before="SET huge $1M"), clients=4),
    ],
    "hashes and lists": [
        Workload("hash: HSET", "HSET h:<s> f3 <n>"),
        Workload("hash: HGETALL of 10", "HGETALL h:<s>"),
        Workload(
            "hash: new with 10 fields, EXPIRE, DEL",
            f"HSET new:<n> {each('f# value#', 10)}; EXPIRE new:<n> 900; DEL new:<n>",
        ),
        Workload("hash: HINCRBYFLOAT", "HINCRBYFLOAT sums f<s> 0.25"),
        Workload("hash of 100,000: HSET, HGET", "HSET H100000 m<k> <n>; HGET H100000 m<k>"),
        Workload("list: LPUSH, RPOP", "LPUSH l:<s> $V; RPOP l:<s>"),
        Workload("list: LPUSH, LTRIM", "LPUSH recent:<s> <n>; LTRIM recent:<s> 0 9"),
        Workload("list of 100,000: LRANGE of 100", "LRANGE L100000 0 99"),
    ],
    "sets and sorted sets": [
        Workload("set: SADD, SREM", "SADD s:<s> x<n>; SREM s:<s> x<n>"),
        Workload(
            "set: SMEMBERS of 100 numbers",
            "SMEMBERS ids",
            Scene(before=f"SADD ids {each('#', 100, 5000)}"),
        ),
        Workload("set of 100,000: SINTER with 10", "SINTER S100000 s:<s>"),
        Workload("zset: ZADD", "ZADD z:<s> <n> m3"),
        Workload("zset of 100,000: ZADD, ZREM", "ZADD Z100000 <k>.5 x<n>; ZREM Z100000 x<n>"),
        Workload(
            "zset of 100,000: ZRANGEBYSCORE of 10",
            "ZRANGEBYSCORE Z100000 <k> +inf WITHSCORES LIMIT 0 10",
        ),
    ],
    "blocking pops": [
        Workload("list: BRPOP hand-off", "LPUSH queue $V", pipelines=False, waits="BRPOP queue 60"),
        Workload("list: BRPOP of a backlog", "LPUSH backlog $V; BRPOP backlog b1 b2 b3 1"),
        Workload(
            "zset: BZPOPMIN hand-off",
            "ZADD marker <n> <n>",
            pipelines=False,
            waits="BZPOPMIN marker 60",
        ),
    ],
    "scans": [
        _unpiped("scan: SCAN MATCH prefix, COUNT 100", "SCAN 0 MATCH key:* COUNT 100"),
        _unpiped("scan: SCAN MATCH infix, COUNT 1000", "SCAN 0 MATCH *:77* COUNT 1000", clients=4),
        _unpiped("scan: HSCAN COUNT 100", "HSCAN H100000 0 COUNT 100"),
    ],
    "streams": [
        Workload("stream: XADD MAXLEN", "XADD events MAXLEN ~ 1000 * data $V"),
        Workload(
            "stream: XADD, XREADGROUP, XACK",
            "XADD x:<c> <n>-1 data $V; XREADGROUP GROUP g me COUNT 1 STREAMS x:<c> >; "
            "XACK x:<c> g <n>-1",
            Scene(before=each("XGROUP CREATE x:# g $ MKSTREAM;", 50)),
        ),
        _unpiped(
            "stream: XADD, 200 idle consumers",
            "XADD work * data $V",
            Scene(
                before="XGROUP CREATE work g $ MKSTREAM",
                others=200,
                others_send=_CONSUME,
                others_resend=_CONSUME,
            ),
            clients=5,
        ),
    ],
    "Pub/Sub": [
        Workload("pubsub: PUBLISH to 1", "PUBLISH news $V", _beside(1, "SUBSCRIBE news")),
        Workload(
            "pubsub: PUBLISH to 100", "PUBLISH news $V", _beside(100, "SUBSCRIBE news"), clients=1
        ),
        Workload(
            "pubsub: PUBLISH beside 100 patterns",
            "PUBLISH room:7:chat $V",
            _beside(100, "PSUBSCRIBE room:<c>:*"),
        ),
        Workload("pubsub: SUBSCRIBE, UNSUBSCRIBE", "SUBSCRIBE result:<n>; UNSUBSCRIBE result:<n>"),
    ],
    "transactions": [
        Workload("MULTI of 4", _MULTI),
        Workload("MULTI of 4: the same without MULTI", _FOUR),
        _unpiped("MULTI of 100 SETs", f"MULTI; {each('SET key:<s># $V;', 100)} EXEC", clients=8),
        Workload("MULTI with WATCH", "WATCH own:<c>; GET own:<c>; MULTI; SET own:<c> $V; EXEC"),
    ],
    "scripts": [
        Workload("script: rate limiter", _LIMITER),
        Workload("script: rate limiter by EVAL", "EVAL $LIMIT_TEXT 1 key:limit:<k> 1 900"),
        Workload("script: sliding window", "EVALSHA $WINDOW 1 window:<s> <n>"),
        Workload("script: lock and unlock", f"{_LOCK}; EVALSHA $UNLOCK 1 lock:<n> me"),
        Workload("script: a job of 9 commands", _JOB),
        _unpiped("script: cjson of 700 bytes", "EVALSHA $CJSON 1 doc:<s> $JSON"),
        _unpiped("script: cmsgpack to cjson, 8 fields", "EVALSHA $MSGPACK 1 doc:<s> $PACKED"),
    ],
    "`PFADD`, `SETBIT`, `GEOSEARCH`, `INFO`": [
        Workload("other: PFADD", "PFADD visitors:<s> user<n>"),
        Workload("other: SETBIT", "SETBIT seen:<s> <k> 1"),
        _unpiped(
            "other: GEOSEARCH, 10 of 1,000",
            "GEOSEARCH places FROMLONLAT 13.5 52.5 BYRADIUS 5 km ASC COUNT 10",
            Scene(before=f"GEOADD places {each('13.# 52.# p#', 1000)}"),
            clients=4,
        ),
        _unpiped("other: INFO", "INFO", clients=4),
    ],
    "new connections": [
        _connecting("connect: GET", _GET, "plain"),
        _connecting(
            "connect: HELLO with a login, GET",
            f"HELLO 3 AUTH default {PASSWORD}; CLIENT SETNAME app; {_GET}",
            "password",
        ),
        _connecting(HANDSHAKE, _GET, "tls", clients=4),
    ],
    "with a password, TLS or RESP3": [
        *_get_and_set("password", Scene("password")),
        *_get_and_set("TLS", Scene("tls")),
        *_get_and_set("RESP3", Scene(hello="HELLO 3")),
    ],
    "as a user with an ACL": [
        *_get_and_set("ACL", _ACL),
        Workload("ACL: MGET of 10", _MGET, _ACL),
        Workload("ACL: a job's script", _JOB, _ACL),
    ],
    "beside clients that wait, track keys or are notified": [
        *_get_and_set("one idle BRPOP", _IDLE),
        Workload("one idle BRPOP: a job's script", _JOB, _IDLE),
        Workload("tracking: GET", _GET, Scene(hello=_TRACK)),
        Workload("tracking: SET beside 500 such clients", _SET, _beside(500, _TRACK)),
        _unpiped(
            "tracking: GET with a full table", "GET absent:<n>", Scene("tracked", hello=_TRACK)
        ),
        *_get_and_set("notifications Ex", _notifying("Ex", "SUBSCRIBE __keyevent@0__:expired")),
        Workload("notifications KEA: SET", _SET, _notifying("KEA", "PSUBSCRIBE __keyspace@0__:*")),
        Workload("watcher of all keys: SET", _SET, _watched("key:")),
        Workload("watcher of other keys: SET", _SET, _watched("config:")),
    ],
    "with eviction, or with `lsm`": [
        Workload("eviction: GET", _GET, Scene("full")),
        Workload("eviction: SET of new keys", "SET new:<n> $V", Scene("full")),
        *_get_and_set("lsm", _LSM),
        Workload("lsm: MULTI of 4", _MULTI, _LSM),
        Workload("lsm: a job's script", _JOB, _LSM),
    ],
    "a leader or a follower": [
        *_get_and_set("leader", _LEADER),
        Workload("leader: MULTI of 4", _MULTI, _LEADER),
        Workload("leader: rate limiter", _LIMITER, _LEADER),
        Workload("leader: GET beside one idle BRPOP", _GET, _IDLE._replace(setup="cluster")),
        Workload("follower: GET", _GET, _FOLLOWER._replace(hello="READONLY", on_redis=_FOLLOWER)),
        Workload("follower: applies a SET", _SET, Scene("cluster", measured=1)),
    ],
}
WORKLOADS = [workload for group in GROUPS.values() for workload in group]

# "@" stands for the size of a key.
_SIZED = """
    HSET H@ x v; HDEL H@ x | HRANDFIELD H@ 5 | HSCAN H@ 0 | MEMORY USAGE H@
    LPUSH L@ x; RPOP L@ | LINDEX L@ 500 | LSET L@ 500 x | LPUSH L@ y; LREM L@ 1 y
    RPUSH L@ y; LREM L@ -1 y | LREM L@ 0 absent | LPUSH L@ y; LPOS L@ y; LPOP L@
    LPUSH L@ y; LINSERT L@ AFTER y z; LPOP L@ 2 | LPUSH L@ x; LTRIM L@ 0 -2
    SADD S@ x<n>; SPOP S@ | SRANDMEMBER S@ 5 | SINTERCARD 2 S@ S@ LIMIT 5 | SDIFF s:1 S@
    ZADD Z@ -1 x; ZPOPMIN Z@ | ZRANK Z@ m500 | ZCOUNT Z@ 0 +inf | ZREVRANGE Z@ 0 9
    ZREVRANGEBYSCORE Z@ +inf 0 LIMIT 0 5 | ZADD Z@ -1 x; ZREMRANGEBYSCORE Z@ -inf -1
    ZINTERSTORE out 2 z:1 Z@ | ZDIFF 2 z:1 Z@ | ZSCAN Z@ 0 | EXPIRE Z@ 9000
    RENAME Z@ other; RENAME other Z@ | MULTI; ZADD Z@ -1 x; ZREM Z@ x; EXEC
    XREVRANGE X@ + - COUNT 1 | XPENDING X@ g | XAUTOCLAIM X@ g me 9000000 500 COUNT 1
    XINFO GROUPS X@ | XINFO STREAM X@ | XADD X@ MAXLEN @ * f v
    APPEND B@ x | SETBIT B@ <k> 1; SETBIT B@ <k> 0 | GETRANGE B@ 5 50 | EXPIRE B@ 9000
"""


def at_two_sizes(engine: str) -> Iterator[Workload]:
    """Requests on keys with 1,000 and with 100,000 elements; a string has ten bytes for each."""
    scene = _LSM if engine == "lsm" else _PLAIN
    for text in _SIZED.strip().replace("\n", "|").split("|"):
        for size in "1000", "100000":
            request = text.strip().replace("@", size)
            yield Workload(request, request, scene, clients=1, depth=32, pipelines=False)
