"""The options that Redis 7.2 and 7.4 added, which the comparison with Redis 7.0 cannot try."""

from __future__ import annotations

from typing import Any

from marram.foundation.protocol.replies import NULL_ARRAY
from tests.server.node.harness import Client
from tests.system.differential.inprocess import InProcess


def ask(server: InProcess, line: str) -> Any:
    return server.ask(*line.encode().split())


def test_a_rank_comes_with_its_score(client: Client) -> None:
    client("ZADD", "z", 1.5, "a", 2, "b")
    assert client("ZRANK", "z", "a", "withscore") == [0, 1.5]
    assert client("ZREVRANK", "z", "a", "WITHSCORE") == [1, 1.5]
    assert client("ZRANK", "z", "c", "WITHSCORE") is NULL_ARRAY
    assert client.error("ZRANK", "z", "a", "WITHSCORES") == "ERR syntax error"
    assert "wrong number" in client.error("ZREVRANK", "z", "a", "WITHSCORE", "x")


def test_a_scan_of_a_hash_can_leave_out_the_values() -> None:
    server = InProcess()
    ask(server, "HSET h novalues 1 g 2")
    assert ask(server, "HSCAN h 0 NOVALUES COUNT 5") == [b"0", [b"novalues", b"g"]]
    assert ask(server, "HSCAN h 0 MATCH novalues") == [b"0", [b"novalues", b"1"]]
    assert ask(server, "HSCAN h 0 MATCH g novalues") == [b"0", [b"g"]]


def test_plus_reads_the_last_entry_of_a_stream() -> None:
    server = InProcess()
    for id_ in "123":
        ask(server, f"XADD s {id_} f v")
    ask(server, "XDEL s 3")
    assert ask(server, "XREAD COUNT 5 STREAMS s none + +") == [[b"s", [[b"2-0", [b"f", b"v"]]]]]
    ask(server, "XTRIM s MAXLEN 0")
    assert not isinstance(ask(server, "XREAD STREAMS s +"), list)


def test_a_consumer_tells_when_it_was_active(client: Client) -> None:
    client("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    client("XADD", "s", 1, "f", "v")
    client("XREADGROUP", "GROUP", "g", "ann", "STREAMS", "s", ">")
    client.world.advance(70)
    assert client("XINFO", "CONSUMERS", "s", "g")[0][b"inactive"] == 70
    assert "The + ID" in client.error("XREADGROUP", "GROUP", "g", "ann", "STREAMS", "s", "+")
