"""CLIENT TRACKING answers, and tells clients of changes, as Redis 7.0's does."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from marram.foundation.protocol.replies import Push
from marram.foundation.protocol.resp_client import ReplyParser
from tests.system.differential.redis_oracle import MISSING, Connection, connect, redis_server
from tests.system.differential.servers import serving

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

OPTIONS = """
TRACKING;TRACKING x;TRACKING ON;TRACKINGINFO;GETREDIR;TRACKING OFF;GETREDIR;TRACKINGINFO
TRACKING ON REDIRECT 99999;TRACKING ON REDIRECT x;TRACKING ON BCAST PREFIX a PREFIX b NOLOOP
TRACKINGINFO;TRACKING ON BCAST PREFIX ab;TRACKING ON;TRACKING OFF;TRACKING ON PREFIX a
TRACKING ON OPTIN OPTOUT;TRACKING ON BCAST OPTIN;CACHING YES;CACHING x;TRACKING ON OPTIN
CACHING NO;CACHING YES;TRACKINGINFO;TRACKING ON OPTOUT;TRACKING OFF;TRACKING ON OPTOUT;CACHING YES
CACHING NO;TRACKINGINFO;TRACKING OFF;TRACKING ON BCAST PREFIX a PREFIX ab;TRACKING ON BCAST
TRACKINGINFO;TRACKING OFF
"""

# ">": another client's command. What the first one is told comes up to its next reply.
COURSE = """
CLIENT TRACKING ON;SET k 1;GET k;> SET k 2;> SET k 3;PING;GET k;SET k 4;PING;MGET k j;> MSET k 1 j 2
PING;GET k;> EXPIRE k 100;PING;GET k;> FLUSHALL;PING;CLIENT TRACKING OFF;GET k;> SET k 5;PING
CLIENT TRACKING ON OPTIN;GET k;> SET k 6;PING;CLIENT CACHING YES;GET k;GET j;> MSET k 7 j 7;PING
CLIENT TRACKING OFF;CLIENT TRACKING ON NOLOOP;GET k;SET k 8;PING;> SET k 9;PING;GET k;> SET k 1;PING
CLIENT TRACKING OFF;CLIENT TRACKING ON BCAST PREFIX a PREFIX b;> MSET a1 x b1 y c1 z a2 x;PING
> DEL a1;PING;> HSET a3 f v;PING;CLIENT TRACKING OFF;> SET a1 x;PING;CLIENT TRACKING ON OPTIN
CLIENT CACHING YES;CLIENT GETNAME;MULTI;GET k;GET j;EXEC;GET l;> MSET k 1 j 1 l 1;PING
MULTI;CLIENT CACHING YES;GET k;GET j;EXEC;GET l;> MSET k 2 j 2 l 2;PING;CLIENT TRACKING OFF
CLIENT TRACKING ON OPTOUT;MULTI;CLIENT CACHING NO;CLIENT TRACKINGINFO;CLIENT TRACKING OFF
CLIENT TRACKING ON OPTOUT;GET k;EXEC;> SET k 3;PING;CLIENT TRACKING OFF
CLIENT TRACKING ON OPTIN;CLIENT CACHING YES;CLIENT TRACKING ON OPTIN;GET k;> SET k 4;PING
MULTI;CLIENT CACHING YES;CLIENT TRACKING ON OPTIN;GET k;EXEC;> SET k 5;PING;CLIENT TRACKING OFF
"""


def steps(text: str) -> list[str]:
    return [line for line in text.strip().replace("\n", ";").split(";") if line]


def told(port: int) -> list[Any]:
    """All that a client that caches hears, pushes and replies."""
    heard: list[Any] = []
    with connect("127.0.0.1", port) as first, connect("127.0.0.1", port) as other:
        for line in steps(OPTIONS):
            heard.append((line, first.ask(b"CLIENT", *line.encode().split())))
        first.ask(b"HELLO", b"3")
        for line in steps(COURSE):
            if line.startswith(">"):
                other.ask(*line.encode().split()[1:])
            else:
                heard.append((line, *until_reply(first, line.encode().split())))
    return heard


def until_reply(client: Connection, words: list[bytes]) -> list[Any]:
    """A command's reply, and what was pushed before it; a mark tells that no more will come."""
    parser, found = ReplyParser(), list[Any]()
    for line, replies in ((b" ".join(words), 1), (b"ECHO end", 2)):
        client._socket.sendall(line + b"\r\n")
        while sum(not isinstance(reply, Push) for reply in found) < replies:
            found += parser.feed(client._socket.recv(1 << 16))
    return found[:-1]


def test_clients_get_the_same_invalidations_as_from_redis(tmp_path: Path) -> None:
    with redis_server(tmp_path) as redis, serving(tmp_path) as running:
        (_, port) = redis.ask(b"CONFIG", b"GET", b"port")
        assert told(running.address()[1]) == told(int(port))
