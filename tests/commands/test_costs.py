"""A command's cost grows only as Redis documents for it: not with other elements, keys or clients.

Each request runs on a small node and on one that has ten times as much of everything. Its cost is
its function calls, and the most bytes that it has allocated at once. Only interpreted functions
count, so the calls say most in `make test-interpreted`. A loop that neither calls nor allocates
shows only in `python -m benchmarks.command_costs --growth`.
"""

from __future__ import annotations

import sys
import tracemalloc
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from typing import NamedTuple

import pytest

from marram import compiled
from marram.foundation.protocol.replies import ErrorReply
from marram.server.control.table import TABLE
from marram.server.node.deferred import Deferred
from tests.server.node import harness
from tests.server.node.harness import Client

# lsm reads a collection whole while it is below 128 KiB. With LARGE elements, none is.
SMALL, LARGE = 1500, 15_000
IS_COMPILED = compiled.state() == "compiled"

# Requests are separated by "|", and their commands by ";". "#" is a number that never repeats.
# The keys in capitals are large: a string B, a hash H, a hash with an expired field E, a list L,
# a set S, a sorted set Z, one with equal scores A, places G, and a stream X with pending entries.
PATCHES = """
    APPEND B x | SETBIT B 9 1; SETBIT B 9 0 | SETRANGE B 5 # | BITFIELD B INCRBY u8 0 1
    MULTI; APPEND B x; APPEND B y; EXEC | EXPIRE B 9000; APPEND B x | STRLEN B; APPEND B x
"""
REQUESTS = """
    STRLEN B | GETRANGE B 5 50 | SUBSTR B -9 -1 | GETBIT B 9 | BITCOUNT B 0 9 | BITPOS B 1 0 9
    BITFIELD_RO B GET u8 0 | SETNX B x | MSETNX B x | SET B x NX
    SET k v | GET k | GETEX k EX 900 | GETSET k v | SETEX k 900 v | PSETEX k 900000 v | MGET k H
    MSET k v | SET k v; GETDEL k | SET k v; DELEX k | INCR n | DECR n | INCRBY n 2 | DECRBY n 2
    INCRBYFLOAT f 0.5 | PFADD p a | PFCOUNT p | PFMERGE p p

    EXISTS B H E L S Z X | TOUCH B H | TYPE Z | SET k v; DEL k | SET k v; UNLINK k
    EXPIRE Z #; PERSIST Z | PEXPIRE H #000 | EXPIREAT L #00000 | PEXPIREAT B #00000000
    TTL H | PTTL B | EXPIRETIME L | PEXPIRETIME X | OBJECT ENCODING B | OBJECT ENCODING H
    OBJECT ENCODING S | OBJECT ENCODING Z | OBJECT REFCOUNT L | OBJECT IDLETIME L
    MEMORY USAGE B | MEMORY USAGE H | MEMORY USAGE E | MEMORY USAGE L | MEMORY USAGE X
    SCAN 0 | KEYS absent:* | RANDOMKEY | DBSIZE | SWAPDB 1 2
    WATCH Z; MULTI; ZADD Z -1 x; ZREM Z x; EXEC | WATCH watched; UNWATCH

    HSET H x v; HDEL H x | HMSET H m1 # | HSETNX H m1 v | HGET H m1 | HMGET H m1 m2 | HLEN H
    HEXISTS H m1 | HSTRLEN H m1 | HINCRBY H m2 1 | HINCRBYFLOAT H m3 0.5 | HRANDFIELD H 5
    HRANDFIELD H -5 WITHVALUES | HSCAN H 0 | HLEN E | HGET E m1 | HRANDFIELD E 5 | HSCAN E 0
    HEXPIRE E # FIELDS 1 m1; HPERSIST E FIELDS 1 m1 | HPEXPIRE E # FIELDS 1 m1
    HEXPIREAT E #00000 FIELDS 1 m1 | HPEXPIREAT E #00000000 FIELDS 1 m1 | HTTL E FIELDS 1 m1
    HPTTL E FIELDS 1 m1 | HEXPIRETIME E FIELDS 1 m1 | HPEXPIRETIME E FIELDS 1 m1
    HGETEX E EX # FIELDS 1 m1 | HSETEX E EX 900 FIELDS 1 x v; HGETDEL E FIELDS 1 x

    LPUSH L x; RPOP L | RPUSH L x; LPOP L 1 | LPUSHX L x | RPUSHX L x | LLEN L | LINDEX L -1
    LSET L 0 # | LRANGE L 0 9 | LRANGE L -9 -1 | LTRIM L 1 -2 | LPUSH L y; LREM L 1 y
    RPUSH L y; LREM L -1 y | LPUSH L y; LPOS L y; LINSERT L AFTER y z | LPOS L absent MAXLEN 9
    LMOVE L L LEFT RIGHT | RPOPLPUSH L L | LMPOP 1 L LEFT | BLPOP L 0 | BRPOP L 0
    BLMOVE L L LEFT RIGHT 0 | BRPOPLPUSH L L 0 | BLMPOP 0 1 L RIGHT COUNT 2

    SADD S x; SREM S x | SCARD S | SISMEMBER S m1 | SMISMEMBER S m1 x | SSCAN S 0
    SMOVE S other m1; SMOVE other S m1 | SINTER S s | SINTERSTORE out s S | SDIFF s S
    SDIFFSTORE out s S | SINTERCARD 2 S s | SINTERCARD 2 S S LIMIT 5 | SINTER S absent
    SRANDMEMBER S 5 | SRANDMEMBER S -5 | SPOP S | SPOP S 2

    ZADD Z 500.5 x; ZREM Z x | ZINCRBY Z 1 m900 | ZCARD Z | ZSCORE Z m1 | ZMSCORE Z m1 x
    ZRANK Z m500 | ZREVRANK Z m500 | ZCOUNT Z 0 +inf | ZLEXCOUNT A [m2 + | ZRANGE Z -9 -1
    ZREVRANGE Z 0 9 | ZRANGEBYSCORE Z 5 +inf LIMIT 0 5 | ZREVRANGEBYSCORE Z +inf 0 LIMIT 0 5
    ZRANGEBYLEX A [m5 + LIMIT 0 5 | ZREVRANGEBYLEX A + - LIMIT 0 5 | ZRANGESTORE out Z 0 9
    ZINTER 2 Z z | ZINTER 2 S z | ZINTERSTORE out 2 s Z | ZDIFF 2 z Z | ZDIFFSTORE out 2 z S
    ZINTERCARD 2 Z z | ZINTERCARD 2 Z S LIMIT 5 | ZRANDMEMBER Z 5 | ZSCAN Z 0
    ZADD Z -1 x; ZREMRANGEBYSCORE Z -inf -1 | ZADD A 0 a; ZREMRANGEBYLEX A - [a
    ZREMRANGEBYRANK Z 0 0 | ZPOPMIN Z | ZPOPMAX Z 2 | ZMPOP 1 Z MIN | BZPOPMIN Z 0 | BZPOPMAX Z 0
    BZMPOP 0 1 Z MAX

    GEOADD G 13.# 52 here | GEODIST G here m1 | GEOHASH G here | GEOPOS G here
    GEOSEARCH G FROMMEMBER here BYBOX 5 5 km | GEOSEARCHSTORE out G FROMMEMBER here BYRADIUS 5 km
    GEOSEARCH G FROMMEMBER m1 BYRADIUS 5 km COUNT 5 ANY | GEORADIUS G 13 52 50 km
    GEORADIUS_RO G 13 52 50 km | GEORADIUSBYMEMBER G here 5 km | GEORADIUSBYMEMBER_RO G here 5 km

    XADD X #-1 f v; XDEL X #-1 | XLEN X | XRANGE X 500 + COUNT 5 | XREVRANGE X + - COUNT 5
    XADD X MINID 1 #-1 f v | XADD X MAXLEN ~ 99999 #-1 f v | XTRIM X MINID 2 | XSETID X #-1
    XTRIM X MINID ~ # LIMIT 1 | XREAD COUNT 5 STREAMS X 500
    XADD X #-1 f v; XREADGROUP GROUP g me STREAMS X >; XACK X g #-1
    XREADGROUP GROUP g me COUNT 5 STREAMS X 500 | XPENDING X g | XPENDING X g - + 5
    XPENDING X g - + 5 absent | XCLAIM X g me 0 500-1 | XAUTOCLAIM X g me 9000000 500 COUNT 1
    XGROUP CREATE X new 500; XGROUP SETID X new 600; XGROUP DESTROY X new
    XGROUP CREATECONSUMER X g new; XGROUP DELCONSUMER X g new
    XINFO STREAM X | XINFO STREAM X FULL | XINFO GROUPS X | XINFO CONSUMERS X g
"""
# These are documented to grow with their values.
LINEAR = """
    bitop copy dump hgetall hkeys hvals lcs migrate restore restore-asking smembers sort sort_ro
    sretain sunion sunionstore zunion zunionstore
"""
# These log the whole value under its new key, as docs/limits.md says.
MOVING = "move rename renamenx"

# What each of the other clients has sent, and the requests whose cost must not depend on them.
CROWDS = {
    "BRPOP jobs 0": "LPUSH jobs x | SET k v",
    "BLMOVE jobs active LEFT LEFT 0": "LPUSH jobs x y",
    "BZPOPMIN jobs 0": "ZADD jobs 1 x",
    "BRPOP jobs:# 0": "LPUSH k x; BRPOP k 0 | CLIENT UNBLOCK 999999 | CLIENT INFO",
    "XREADGROUP GROUP g c# BLOCK 0 STREAMS x >": "XADD x #-1 f v; XACK x g #-1",
    "XREAD BLOCK 0 STREAMS x $": "XCLAIM x g me 0 1-1 FORCE; XACK x g 1-1",
    "HELLO 3; CLIENT TRACKING ON; GET read": "SET k v | CLIENT TRACKING ON; GET read",
    "HELLO 3; CLIENT TRACKING ON BCAST PREFIX other:": "SET k v",
    "WATCH watched watched:#": "SET k v | WATCH watched; MULTI; SET k v; EXEC",
    "SUBSCRIBE news:# news": "PUBLISH k v | PUBSUB NUMSUB news | SUBSCRIBE news; UNSUBSCRIBE",
    "PSUBSCRIBE news:*": "PUBLISH k v | PUBSUB NUMPAT",
}

on_both_engines = pytest.mark.parametrize("engine_name", harness.ENGINES)
numbers = count(100_000)


class Cost(NamedTuple):
    calls: int
    peak_bytes: int


def requests_of(text: str) -> list[str]:
    return [each.strip() for each in text.replace("\n", "|").split("|") if each.strip()]


def send(client: Client, request: str) -> object:
    """Run a request, but no background work. Return its last reply."""
    for command in request.replace("#", str(next(numbers))).split(";"):
        client.world.node.begin_turn()
        reply = client.world.node.execute(client.session, command.encode().split())
        assert not isinstance(reply, ErrorReply), command[:80]
    return reply


@contextmanager
def tracing() -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
    finally:
        tracemalloc.stop()


def cost_once(client: Client, request: str) -> Cost:
    calls = count()
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    sys.setprofile(lambda _frame, event, _arg: event == "call" and next(calls))
    try:
        reply = send(client, request)
    finally:
        sys.setprofile(None)
    cost = Cost(next(calls), tracemalloc.get_traced_memory()[1] - before)
    if isinstance(reply, Deferred):
        # Work in the background is allowed once, to load a value. It must not be the cheapest run.
        client.world.machine.run_background()
        client.world.loop.run()
        assert reply.done, request
        return Cost(sys.maxsize, sys.maxsize)
    return cost


def costs_of(client: Client, text: str) -> dict[str, Cost]:
    """The least cost of each request in three runs, which leaves out what is amortized."""
    costs = {}
    with tracing():
        for request in requests_of(text):
            runs = [cost_once(client, request) for _ in range(3)]
            costs[request] = Cost(*map(min, *runs))
    return costs


def assert_no_growth(small: dict[str, Cost], large: dict[str, Cost], slack_bytes: int) -> None:
    """Allow for a logarithm. slack_bytes: less than a list of the added elements would take."""
    grown = [
        f"{request}: {before} -> {large[request]}"
        for request, before in small.items()
        if large[request].calls > min(1.5 * before.calls + 20, sys.maxsize - 1)
        or large[request].peak_bytes > before.peak_bytes + slack_bytes
    ]
    assert not grown, "\n".join(grown)


def fill(client: Client, size: int) -> None:
    def each(text: str, times: int = size) -> str:
        return " ".join(text.replace("@", str(number)) for number in range(1, times + 1))

    send(client, f"MSET {each('key:@ v')}; SET B {'v' * 10 * size}; RPUSH L {each('m@')}")
    send(client, f"HSET H {each('m@ 1')}; SADD S {each('m@')}; SADD s {each('m@', 10)}")
    send(client, f"ZADD Z {each('@ m@')}; ZADD A {each('0 m@')}; ZADD z {each('@ m@', 10)}")
    send(client, f"ZADD G {each('@ m@')}; HSET E {each('m@ 1')}; HPEXPIRE E 1 FIELDS 1 m9")
    send(client, f"{each('XADD X @-1 f v;')} XGROUP CREATE X g 0")
    send(client, "XREADGROUP GROUP g me STREAMS X >")
    client.world.advance(10)


def test_each_of_redis_s_commands_on_keys_is_measured_or_known_to_grow() -> None:
    commands = requests_of((PATCHES + REQUESTS).replace(";", "|"))
    measured = {command.split()[0].lower() for command in commands}
    on_keys = {
        top.name
        for top in TABLE.values()
        if top.group not in ("marram", "pubsub", "scripting")
        and any(declared.keys[0] or declared.find_keys for declared in (top, *top.subcommands))
    }
    assert on_keys - measured == {*LINEAR.split(), *MOVING.split()}


@pytest.mark.slow
@on_both_engines
def test_a_command_costs_the_same_beside_ten_times_the_data(engine_name: str) -> None:
    def costs(size: int) -> dict[str, Cost]:
        with closing(harness.World(engine=engine_name)) as world:
            client = world.client()
            fill(client, size)
            # With lsm, the patches also bring the string into the memtable. On disk it would be
            # read whole, and interpreted, each patch copies it (docs/limits.md).
            patches = costs_of(client, PATCHES)
            return costs_of(client, REQUESTS) | (patches if IS_COMPILED else {})

    assert_no_growth(costs(SMALL), costs(LARGE), 4 * (LARGE - SMALL))


@pytest.mark.slow
@on_both_engines
def test_a_command_costs_the_same_beside_ten_times_the_clients(engine_name: str) -> None:
    def costs(clients: int, sent: str) -> dict[str, Cost]:
        with closing(harness.World(engine=engine_name)) as world:
            client = world.client(3)
            send(client, "XADD x 1-1 f v; XGROUP CREATE x g $; XGROUP CREATECONSUMER x g me")
            for _ in range(clients):
                send(world.client(), sent)
            found = costs_of(client, CROWDS[sent])
            return {f"{request}, beside {sent}": cost for request, cost in found.items()}

    small, large = {}, {}
    for sent in CROWDS:
        small |= costs(40, sent)
        large |= costs(400, sent)
    assert_no_growth(small, large, 4 * (400 - 40))
