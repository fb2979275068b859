"""What Redis dumps marram restores, and the other way round."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.foundation.protocol.replies import ErrorReply
from tests.system.differential.redis_oracle import MISSING, Connection, connect, redis_server
from tests.system.differential.servers import serving
from tests.system.differential.test_elements import contents

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

WORDS = [
    *b"a -1 0 127 -128 4095 -4097 70000 -9000000 2147483648 -9223372036854775808 007".split(),
    b"",
    b"x" * 63,
    b"y" * 100,
    b"z" * 5000,
    bytes(range(256)),
]
MANY = [b"%d" % n for n in range(700)]


def fill(server: Connection) -> None:
    """Values in every form that Redis has for them."""
    for number, word in enumerate(WORDS):
        server.ask(b"SET", b"string%d" % number, word)
    for name, words in (("few", WORDS), ("many", [*WORDS, *MANY]), ("integers", MANY[:200])):
        key = name.encode()
        server.ask(b"RPUSH", b"list " + key, *words)
        server.ask(b"SADD", b"set " + key, *words)
        server.ask(b"HSET", b"hash " + key, *[half for word in words for half in (word, word)])
        scored = [half for n, word in enumerate(words) for half in (b"%.17g" % (n / 7 - 3), word)]
        server.ask(b"ZADD", b"zset " + key, *scored)
    server.ask(b"PFADD", b"estimate few", *MANY)
    server.ask(b"PFADD", b"estimate many", *(b"%d" % n for n in range(5000)))
    server.ask(b"ZADD", b"zset ends", b"inf", b"a", b"-inf", b"b")
    for number in range(1, 251):
        fields = [b"f", b"%d" % number] if number % 3 else [b"g", b"x", b"h", b"%d" % -number]
        server.ask(b"XADD", b"stream", b"%d-%d" % (number // 3 + 1, number), *fields)
    server.ask(b"XDEL", b"stream", b"2-3", b"5-13")
    server.ask(b"XGROUP", b"CREATE", b"stream", b"group", b"0")
    server.ask(
        b"XREADGROUP", b"GROUP", b"group", b"ann", b"COUNT", b"7", b"STREAMS", b"stream", b">"
    )
    server.ask(b"XADD", b"empty", b"1-1", b"a", b"b")
    server.ask(b"XTRIM", b"empty", b"MAXLEN", b"0")


def carry(source: Connection, target: Connection) -> None:
    """Dump all keys of the one, and restore them in the other."""
    for key in source.ask(b"KEYS", b"*"):
        payload = source.ask(b"DUMP", key)
        reply = target.ask(b"RESTORE", key, b"0", payload, b"REPLACE")
        assert not isinstance(reply, ErrorReply), (key, reply)


def test_values_go_there_and_back(tmp_path: Path) -> None:
    asked = [b"XPENDING", b"stream", b"group", b"-", b"+", b"9"]
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        fill(redis)
        before, pending = contents(redis), redis.ask(*asked)
        carry(redis, marram)
        assert contents(marram) == before
        for number in range(len(WORDS) - 4):  # the others are packed
            key = b"string%d" % number
            assert marram.ask(b"DUMP", key) == redis.ask(b"DUMP", key)
        redis.ask(b"FLUSHALL")
        carry(marram, redis)
        assert contents(redis) == before
        assert [row[:2] for row in redis.ask(*asked)] == [row[:2] for row in pending]


def test_a_damaged_payload_is_refused(tmp_path: Path) -> None:
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        # These are dumps of two strings. The second checksum ends in a zero byte.
        usual = b"\x00\x04v478\n\x00" + bytes.fromhex("3050e60977edc6ea")
        rare = b"\x00\x04v477\n\x00" + bytes.fromhex("3de0ee2afa6c1600")
        for server in (redis, marram):
            server.ask(b"RESTORE", b"usual", b"0", usual)
            server.ask(b"RESTORE", b"rare", b"0", rare)
            assert server.ask(b"MGET", b"usual", b"rare") == [b"v478", b"v477"]
        for payload in (b"x", b"x" * 20, usual[:-1], b""):
            ask = [b"RESTORE", b"new", b"0", payload]
            assert marram.ask(*ask) == redis.ask(*ask)
        # Without that byte, the checksum is right again, for a version that only Redis refuses.
        ask = [b"RESTORE", b"new", b"0", rare[:-1]]
        assert redis.ask(*ask) == ErrorReply("ERR DUMP payload version or checksum are wrong")
        assert marram.ask(*ask) == ErrorReply("ERR Bad data format")
        assert marram.ask(b"EXISTS", b"new") == 0
