"""Control commands answer as Redis does: the same script, both servers, equal replies."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.resp import encode
from marram.foundation.protocol.resp_client import ReplyParser
from marram.server.control.table import TABLE
from marram.server.node.settings import Settings
from tests.machine import needs_lua
from tests.server.node.harness import PENDING, Client, World
from tests.system.differential.redis_oracle import MISSING, Connection, redis_server

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed"),
]


@pytest.fixture(scope="module")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    directory: Path = tmp_path_factory.mktemp("redis")
    with redis_server(directory) as connection:
        yield connection


@pytest.fixture
def client(redis: Connection) -> Client:
    redis.ask(b"RESET")
    redis.ask(b"FLUSHALL")
    return World(settings=Settings()).client()


def ours(client: Client, args: list[bytes]) -> Any:
    reply = client(*args)
    while reply is PENDING:
        client.world.advance(50)
        reply = client.result()
    parser = ReplyParser()
    (value,) = parser.feed(encode(reply, 2))
    return value


SCRIPTS = {
    "handshake": """
        hello 4; hello x; hello 2 foo; hello 2 auth a; auth x; auth default x; auth a b c
        auth foo x; auth default x; ping; ping a; ping a b; echo; echo a
        select x; select 16; select -1
        nosuch; nosuch a b; NoSuch 'a b'; get; get a b; command foo; object; reset
    """,
    "client": """
        client; client foo; client id 3; client getname; client setname 'a b'; client setname me
        client getname; client setname ''; client getname; client reply maybe; client kill foo
        client kill id x; client kill id 0; client kill id 999; client kill 1.2.3.4:5
        client kill type foo; client kill user nobody; client kill skipme maybe
        client kill addr x laddr; client kill addr 1.1.1.1:3; client list type foo
        client list id x; client list foo; client pause x; client pause -1; client pause 0
        client pause 10 foo; client unpause; client no-evict maybe; client no-evict on
        client tracking off; client trackinginfo; client getredir; client caching yes
        client caching x; client unblock 999; client unblock 1 foo; client unblock x
        client unblock 1 timeout a; client pause 1 write x
    """,
    "command": """
        command count foo; command list filterby foo bar; command list filterby module foo
        command list foo; command list filterby pattern getra*; command info foo; command docs foo
        command getkeys mset a b c d; command getkeys set a; command getkeys nosuch x
        command getkeysandflags ping x y; command getkeys ping; command getkeysandflags mset a b
        command getkeysandflags bitop and a b c; command getkeysandflags rename a b; acl cat
        command getkeys georadiusbymember g m 1 km store x storedist y
        command getkeys fcall f 1 a b; command getkeysandflags pfmerge a b c
        command getkeysandflags georadius g 1 2 3 m store s
    """,
    "config": """
        config; config foo; config get; config set; config set foo bar; config set maxmemory abc
        config set timeout x; config set appendfsync foo; config set appendonly foo
        config set maxclients 0; config set maxclients 10 maxclients 11; config set timeout
        config set timeout 3 foo bar; config set timeout 3 foo; config get timeout
        config set timeout 7; config get TIMEOUT
        config set client-output-buffer-limit 'normal 1'
        config set client-output-buffer-limit 'foo 1 2 3'; config set proto-max-bulk-len 1
        config set proto-max-bulk-len 2mb; config get proto-max-bulk-len; config set save x
        config get save; config set notify-keyspace-events foo; config get nosuch
        config set latency-monitor-threshold -1; config get maxmemory; config resetstat
        config set slowlog-log-slower-than x; config get slowlog-max-len; config set timeout 0
        config get replicaof; config set replicaof 'a 1'; config set dir /x; config set slaveof x
    """,
    "server": """
        bgsave foo; shutdown foo; shutdown abort; shutdown nosave save; slowlog get -2
        slowlog get x; slowlog reset; slowlog len; slowlog get 1; slowlog foo
        latency history foo; latency latest; latency reset; latency graph foo
        memory usage nosuch; memory usage a foo 3; memory usage a samples x; memory purge
        wait 0 0; wait 1 10; wait x 1; wait 1 x; wait 1 -1; function list; function flush
        function flush foo; function foo; module list; acl whoami; acl cat foo; acl list
        acl users; cluster info; cluster foo; cluster; readonly; asking; randomkey; debug sleep 0
        info nosuch; pubsub channels; pubsub numsub a b; pubsub numpat; pubsub shardchannels
        pubsub shardnumsub; pubsub foo; publish a b; publish a; pubsub channels a b
        pubsub shardchannels a b; slowlog get 1 2; acl cat a b; function flush sync x
        function list a; function list withcode withcode; function list libraryname
        function list libraryname a withcode
    """,
    "ends": """
        sadd s a; hset h a 1; zadd z 1 a; srandmember s 9223372036854775807
        srandmember s -9223372036854775808; hrandfield h 9223372036854775807
        hrandfield h 4611686018427387904 withvalues; hrandfield h 4611686018427387903 withvalues
        zrandmember z 9223372036854775807; zrandmember z 4611686018427387904 withscores
        zrandmember z -9223372036854775808; xadd t maxlen 2 minid 3 9 a 3; xlen t
        xadd t maxlen 2 maxlen 3 9 a 3; xtrim t maxlen 2 minid 3; xtrim t maxlen 2 foo
        xadd t 18446744073709551615-18446744073709551615 a 1; xadd t * a 2; xadd t 0-0 a 2
        xread streams t 18446744073709551615-18446744073709551615; sscan s 00; sscan s +0
        scan 99999999999999999999; hscan h ''; hscan h 99999999999999999999
    """,
    "edges": """
        zadd z -0.0 a; zscore z a; zincrby z -0 b; zscore z b; zadd f inf m; zadd g inf m
        zinter 2 f g weights 1 0 withscores; zinter 2 f g weights 0 1 withscores
        zinter 2 f g weights 1 0 aggregate min withscores; zunion 2 f g weights 1 0 withscores
        rpush l a; watch l; ltrim l 0 -1; multi; llen l; exec; watch no; ltrim no 0 -1; multi; exec
        xadd x 1 a 1; xgroup create x g 0; xgroup setid x g +; xinfo groups x; xgroup setid x g -
        xinfo groups x; xautoclaim x g c 0 0 count 8070450532247928833; acl cat NON_exists
        acl setuser u +get|a|b; acl setuser u +config|get|b; config set maxmemory-clients 101%
        command getkeys migrate h 1 '' 0 5 auth keys keys k
        command getkeys migrate h 1 '' 0 5 auth2 keys keys keys k
        debug error 'MINE no'; debug protocol bignum; debug protocol attrib; lolwut version x
    """,
    "multi": """
        exec; discard; multi; multi; watch a; exec; multi; get; discard; multi; get; set a b
        foo; exec; get a; multi; set a b; get a; incr a; exec; multi; exec x; multi; save; exec
        multi; client kill foo; select x; select 1; ping a; wait 1 100; publish c d; exec; select 0
        watch a; set a c; multi; get a; exec; watch a; unwatch; set a d; multi; get a; exec
        unwatch; watch a; discard; multi; unwatch; discard; watch a; multi; set a 1; exec; watch a
        multi; monitor; exec; multi; debug sleep 0; exec
    """,
}


OF_OUR_OWN = {
    "auth": {"no_multi"},
    "hello": {"no_multi"},
    "replicaof": {"no_multi"},
    "slaveof": {"no_multi"},
    "client|reply": {"no_multi"},
}
"""Flags that Redis's commands do not have (docs/protocols/deviations.md)."""

WITH_OUR_OPTIONS = {b"dbsize": {"arity": -1}}
"""Commands that take no option in Redis (docs/protocols/deviations.md)."""


SINCE_7_2 = {
    **{name: {"arity": -3} for name in (b"zrank", b"zrevrank")},
    **{
        name: {"flags": {"write", "blocking", *more.split()}}  # without noscript
        for name, more in {
            b"blpop": "",
            b"brpop": "",
            b"blmove": "denyoom",
            b"brpoplpush": "denyoom",
            b"bzpopmin": "fast",
            b"bzpopmax": "fast",
        }.items()
    },
}
"""What later versions of Redis describe differently."""


def described(entry: list[Any]) -> dict[str, Any]:
    """COMMAND INFO's entry, without what has no order and the notes for people."""
    name, arity, flags, first, last, step, categories, tips, specs, _ = entry
    for spec in specs:
        if spec[0] == b"notes":
            del spec[:2]
    return {
        "arity": arity,
        "flags": {word.text for word in flags} - OF_OUR_OWN.get(name.decode(), set()),
        "keys": (first, last, step),
        "categories": {word.text for word in categories},
        "tips": set(tips),
        "specs": specs,
    }


def test_every_command_is_described_as_redis_describes_it(
    redis: Connection, client: Client
) -> None:
    names = [command.name.encode() for top in TABLE.values() for command in (top, *top.subcommands)]
    theirs = redis.ask(b"COMMAND", b"INFO", *names)
    shared = [name for name, entry in zip(names, theirs, strict=True) if entry is not None]
    assert len(shared) > 150
    for name in shared:
        ask = [b"COMMAND", b"INFO", name]
        expected = described(redis.ask(*ask)[0]) | (SINCE_7_2 | WITH_OUR_OPTIONS).get(name, {})
        assert described(ours(client, ask)[0]) == expected, name


@pytest.mark.parametrize("script", SCRIPTS)
def test_the_replies_are_equal(redis: Connection, client: Client, script: str) -> None:
    lines = [line for text in SCRIPTS[script].splitlines() for line in text.split(";")]
    for line in lines:
        args = [word.encode() for word in shlex.split(line)]
        if args:
            assert ours(client, args) == redis.ask(*args), line


@needs_lua
def test_a_script_gets_an_unsorted_set_in_the_same_order(redis: Connection, client: Client) -> None:
    sort = b"return redis.call('sort', 's', 'by', 'nosort')"
    for args in [b"SADD", b"s", b"b", b"c", b"a"], [b"EVAL", sort, b"0"]:
        assert ours(client, args) == redis.ask(*args)


def test_a_subscriber_s_refusals_are_equal(redis: Connection, client: Client) -> None:
    redis.ask(b"SUBSCRIBE", b"c")
    client("SUBSCRIBE", "c")
    for line in ("get a", "client id", "multi", "hello 3", "ping", "ping x", "nosuch", "get"):
        args = [word.encode() for word in line.split()]
        assert ours(client, args) == redis.ask(*args), line


def test_login_refusals_are_equal(redis: Connection, client: Client) -> None:
    for ask in (redis.ask, lambda *args: ours(client, list(args))):
        ask(b"CONFIG", b"SET", b"requirepass", b"secret")
        ask(b"RESET")
    try:
        for line in (
            "get a",
            "multi",
            "hello",
            "hello 2",
            "auth",
            "auth wrong",
            "auth x secret",
            "auth default wrong",
            "nosuch",
            "get",
            "auth secret",
            "get a",
        ):
            args = [word.encode() for word in line.split()]
            assert ours(client, args) == redis.ask(*args), line
    finally:
        redis.ask(b"AUTH", b"secret")
        redis.ask(b"CONFIG", b"SET", b"requirepass", b"")
