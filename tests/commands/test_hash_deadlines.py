"""Deadlines of hashes' fields: replies, refusals, what is logged, and what no command shows."""

from __future__ import annotations

import pytest

from marram.commands.hashes import _sample_fields
from marram.foundation.coding.batch import delete, edit
from marram.foundation.coding.collections import ADD, HASH, REMOVE, UNTIL, number
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import ErrorReply
from tests.system.differential.inprocess import InProcess

NOW_MS = 1_000_000


@pytest.fixture
def server() -> InProcess:
    made = InProcess(now_ms=NOW_MS)
    made.ask(b"HSET", b"h", b"a", b"1", b"b", b"2", b"c", b"3")
    return made


def says(server: InProcess, line: str) -> object:
    reply = server.ask(*line.encode().split())
    return reply.text if isinstance(reply, ErrorReply) else reply


def test_fields_get_deadlines_and_lose_them(server: InProcess) -> None:
    for line, reply in (
        ("HEXPIRE h 10 FIELDS 2 a x", [1, -2]),
        ("HEXPIRE h 10 NX FIELDS 2 a b", [0, 1]),
        ("HEXPIRE h 10 XX FIELDS 2 a c", [1, 0]),
        ("HEXPIRE h 20 GT FIELDS 2 a c", [1, 0]),
        ("HEXPIRE h 20 GT FIELDS 1 a", [0]),
        ("HEXPIRE h 5 LT FIELDS 2 a c", [1, 1]),
        ("HTTL h FIELDS 4 a b c x", [5, 10, 5, -2]),
        ("HPTTL h FIELDS 1 a", [5000]),
        ("HPEXPIRE h 1500 FIELDS 1 a", [1]),
        ("HTTL h FIELDS 1 a", [2]),
        ("HEXPIRETIME h FIELDS 1 a", [1002]),
        ("HPEXPIRETIME h FIELDS 1 a", [NOW_MS + 1500]),
        ("HPERSIST h FIELDS 4 a a b x", [1, -1, 1, -2]),
        ("HPEXPIREAT h 1000001 FIELDS 1 a", [1]),
        ("HEXPIREAT h 1000 FIELDS 3 a a b", [2, -2, 2]),
        ("HGETALL h", [b"c", b"3"]),
        ("HEXPIRE h 0 FIELDS 1 c", [2]),
        ("EXISTS h", 0),
        ("HTTL h FIELDS 1 a", [-2]),
        ("HPERSIST h FIELDS 1 a", [-2]),
        ("HEXPIRE h 9 FIELDS 2 a b", [-2, -2]),
    ):
        assert says(server, line) == reply, line


def test_values_come_with_deadlines(server: InProcess) -> None:
    for line, reply in (
        ("HGETEX h FIELDS 2 a x", [b"1", None]),
        ("HGETEX h EX 10 FIELDS 2 a x", [b"1", None]),
        ("HTTL h FIELDS 2 a b", [10, -1]),
        ("HGETEX h PERSIST FIELDS 2 a b", [b"1", b"2"]),
        ("HTTL h FIELDS 2 a b", [-1, -1]),
        ("HGETEX h PXAT 1 FIELDS 2 a a", [b"1", None]),
        ("HGETDEL h FIELDS 3 b b x", [b"2", None, None]),
        ("HGETALL h", [b"c", b"3"]),
        ("HSETEX h FNX FIELDS 2 c 1 d 1", 0),
        ("HSETEX h FXX FIELDS 2 c 1 d 1", 0),
        ("HSETEX h PX 700 FXX FIELDS 1 c 4", 1),
        ("HSETEX h KEEPTTL FIELDS 2 c 5 d 6", 1),
        ("HPTTL h FIELDS 2 c d", [700, -1]),
        ("HSETEX h EX 0 FIELDS 2 c 7 e 8", 1),
        ("HGETALL h", [b"d", b"6"]),
        ("HGETDEL h FIELDS 1 d", [b"6"]),
        ("EXISTS h", 0),
        ("HSETEX h EX 0 FIELDS 1 c 7", 1),
        ("EXISTS h", 0),
        ("HGETDEL h FIELDS 1 d", [None]),
    ):
        assert says(server, line) == reply, line


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("HEXPIRE h x FIELDS 1 a", "value is not an integer or out of range"),
        ("HEXPIRE h -1 FIELDS 1 a", "invalid expire time, must be >= 0"),
        ("HEXPIRE h 70368744178 FIELDS 1 a", "invalid expire time in 'hexpire' command"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "invalid expire time in 'hpexpireat' command"),
        (
            "HEXPIRE h 1 FOO FIELDS 1 a",
            "Mandatory argument FIELDS is missing or not at the right position",
        ),
        ("HEXPIRE h 1 FIELDS 0 a", "Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 1 FIELDS 2 a", "The `numfields` parameter must match the number of arguments"),
        ("HTTL h FIELDS 0 a", "Number of fields must be a positive integer"),
        (
            "HGETEX h EX 1 PERSIST 1 a",
            "Mandatory argument FIELDS is missing or not at the right position",
        ),
        ("HSETEX h FIELDS 2 a 1", "wrong number of arguments for 'hsetex' command"),
        ("HSETEX h FIELDS 0 a 1", "invalid number of fields"),
        ("HSETEX h FNX FXX FIELDS 1 a 1", "Only one of FXX or FNX arguments can be specified"),
        (
            "HSETEX h EX 1 KEEPTTL FIELDS 1 a 1",
            "Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
        ),
        ("HSETEX h NX FIELDS 1 a 1", "unknown argument: NX"),
        ("HSETEX h FNX 1 2 EX", "unknown argument: 1"),
    ],
)
def test_refusals_are_redis_s(server: InProcess, line: str, text: str) -> None:
    assert says(server, line) == "ERR " + text
    assert server.changes == []


def test_who_sets_a_field_takes_its_deadline_and_who_counts_leaves_it(
    server: InProcess,
) -> None:
    for line, left in {
        "HSET h a 5": -1,
        "HMSET h a 5": -1,
        "HINCRBY h a 5": 9,
        "HINCRBYFLOAT h a 1.5": 9,
        "HSETEX h FIELDS 1 a 5": -1,
    }.items():
        says(server, "HEXPIRE h 9 FIELDS 1 a")
        says(server, line)
        assert says(server, "HTTL h FIELDS 1 a") == [left], line


def test_a_deadline_is_logged_alone(server: InProcess) -> None:
    says(server, "HPEXPIRE h 5 FIELDS 1 a")
    until = number(NOW_MS + 5)
    assert server.changes == [edit(0, b"h", HASH, op(UNTIL, [until, b"a"]), True)]
    says(server, "HINCRBY h a 1")
    ops = op(ADD, [b"a", b"2"]) + op(UNTIL, [until, b"a"])
    assert server.changes == [edit(0, b"h", HASH, ops)]
    says(server, "HEXPIRE h 0 FIELDS 1 a")
    assert server.changes == [edit(0, b"h", HASH, op(REMOVE, [b"a"]), True)]
    says(server, "HEXPIRE h 0 FIELDS 2 b c")
    assert server.changes == [delete(0, b"h")]


def test_no_command_shows_a_field_that_is_due(server: InProcess) -> None:
    says(server, "HPEXPIRE h 5 FIELDS 2 a b")
    server.now_ms += 5
    for line, reply in {
        "HGET h a": None,
        "HMGET h a c": [None, b"3"],
        "HGETALL h": [b"c", b"3"],
        "HKEYS h": [b"c"],
        "HVALS h": [b"3"],
        "HLEN h": 1,
        "HEXISTS h a": 0,
        "HSTRLEN h a": 0,
        "HSCAN h 0": [b"0", [b"c", b"3"]],
        "HRANDFIELD h": b"c",
        "HRANDFIELD h 5 WITHVALUES": [b"c", b"3"],
        "HTTL h FIELDS 2 a c": [-2, -1],
        "HPERSIST h FIELDS 1 a": [-2],
        "HEXPIRE h 9 FIELDS 1 a": [-2],
        "HGETEX h EX 9 FIELDS 1 a": [None],
        "HGETDEL h FIELDS 1 a": [None],
        "HDEL h a": 0,
        "SORT_RO c BY nosort GET h->a": [],
        "HSETNX h a 7": 1,
        "HINCRBY h b 1": 1,
        "HTTL h FIELDS 2 a b": [-1, -1],
    }.items():
        assert says(server, line) == reply, line


def test_the_last_field_that_is_not_due_takes_the_key_along(server: InProcess) -> None:
    says(server, "HPEXPIRE h 5 FIELDS 2 a b")
    server.now_ms += 5
    assert says(server, "HDEL h c") == 1
    assert server.changes == [delete(0, b"h")]


def test_a_scan_sees_whoever_is_there_while_others_become_due(server: InProcess) -> None:
    names = [b"%04d" % place for place in range(2000)]
    server.ask(b"HSET", b"large", *[half for name in names for half in (name, b"v")])
    server.ask(b"HPEXPIRE", b"large", b"5", b"FIELDS", b"500", *names[::4])
    cursor, seen = b"0", set[bytes]()
    while True:
        cursor, found = server.ask(b"HSCAN", b"large", cursor, b"COUNT", b"100")
        seen.update(found[::2])
        if cursor == b"0":
            break
        server.now_ms += 1
    assert seen >= set(names) - set(names[::4])
    assert says(server, "HLEN large") == 1500


def test_dump_and_restore_keep_deadlines_and_leave_out_what_is_due(server: InProcess) -> None:
    says(server, "HEXPIRE h 9 FIELDS 1 a")
    says(server, "HPEXPIRE h 5 FIELDS 1 b")
    server.now_ms += 5
    payload = server.ask(b"DUMP", b"h")
    server.reader.ahead_ms = 2000  # another server, whose clock is that far ahead
    server.ask(b"RESTORE", b"i", b"0", payload)
    assert says(server, "HGETALL i") == [b"a", b"1", b"c", b"3"]
    assert says(server, "HPTTL i FIELDS 2 a c") == [10995, -1]
    says(server, "HPEXPIRE i 5 FIELDS 2 a c")
    server.now_ms += 5
    assert server.ask(b"DUMP", b"i") is None


def test_copies_keep_deadlines(server: InProcess) -> None:
    says(server, "HEXPIRE h 9 FIELDS 1 a")
    says(server, "COPY h other")
    says(server, "RENAME h third")
    assert says(server, "HTTL other FIELDS 2 a b") == [9, -1]
    assert says(server, "HTTL third FIELDS 2 a b") == [9, -1]


@pytest.mark.parametrize("count", [1, 5, -5, 50, 899, 2000, -2000])
def test_while_few_fields_are_due_drawing_some_takes_no_list_of_the_others(
    server: InProcess, count: int
) -> None:
    names = [b"%04d" % place for place in range(1000)]
    server.ask(b"HSET", b"large", *[half for name in names for half in (name, b"v")])
    server.ask(b"HPEXPIRE", b"large", b"5", b"FIELDS", b"100", *names[::10])
    held = server.reader.collection(b"large", HASH)
    asked = []

    class Left:
        """remaining(held), which tells who asks for its names."""

        count = staticmethod(lambda: 900)
        stored = staticmethod(lambda: held)
        has = staticmethod(lambda name: name not in names[::10])

        @staticmethod
        def names(start: int, stop: int) -> list[bytes]:
            asked.append(start)
            return [name for name in names if Left.has(name)][start:stop]

    found = _sample_fields(server.reader, Left(), count)  # type: ignore[arg-type]
    assert len(found) == (min(count, 900) if count > 0 else -count)
    assert count < 0 or len(set(found)) == len(found)
    assert all(map(Left.has, found))
    assert bool(asked) == (abs(count) > 50)
    server.now_ms += 5
    assert says(server, f"HRANDFIELD large {count}") is not None
    assert says(server, "HLEN large") == 900
