"""A user with key patterns neither sees nor changes other keys (rule patterns-confine).

The first test draws its calls from the command table, so it also tries every later command.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

import pytest

from marram.commands.spec import Arg, Command
from marram.foundation.protocol.replies import OK, ErrorReply, Push
from marram.server.node.access.categories import categories
from marram.server.node.session import Session
from tests.depth import deep
from tests.machine import needs_lua
from tests.server.node.harness import Client, World
from tests.server.node.replicas import Net
from tests.server.node.test_every_command import LEAVES

RULES = "~mine:* ~*:shared %R~ours:* %W~out:* &* +@all -@admin"
# No call has this word. It is in all names and values that the user must not see.
HIDDEN = "HIDDEN"
FILLS = {
    "string": "SET {} {}",
    "bitmap": "SET {} {}",
    "hash": "HSET {} 1 {}",
    "list": "RPUSH {} 1 {}",
    "set": "SADD {} 1 {}",
    "sorted-set": "ZADD {} 1 1 2 {}",
    "geo": "GEOADD {} 1 1 1 1 1 {}",
    "hyperloglog": "PFADD {} {}",
    "stream": "XADD {} 1-1 1 {}",
}
OWNERS = ("mine", "ours", "out", "theirs")
NUMBERS = ("1", "1", "1", "0", "-1", "2")
TEXTS = (*NUMBERS, "", "*", "-", "+", ">", "0-0", "mine:", "mine;", "theirs:", "theirs:*", "~")
# Drawing seldom finds these valid calls. K is a key, and G is a bound of a range.
HARD = """
    SORT mine:list BY theirs:* | SORT mine:list ALPHA GET theirs:* | SORT mine:list ALPHA STORE K
    SORT_RO mine:list ALPHA GET theirs:* | GEORADIUS mine:geo 1 1 9 km STORE K | SCAN 0 COUNT 1000
    XREADGROUP GROUP 1 2 STREAMS K > | XREAD STREAMS K 0 | XAUTOCLAIM K 1 2 0 0
    XCLAIM K 1 2 0 1-1 | CHANGES 0-0 | CHANGES 0-0 PREFIX G | CHANGES x SNAPSHOT PREFIX G
    COMMITIF 1 K IFEQ x 0 WITHVALUES | COMMITIF 0 1 DEL K | COMMITIF 0 1 PUT K x 0
    COMMITAT 1 WRITES 1 DELRANGE G G | COMMITAT 1 WRITES 1 DEL K | SNAPSHOT SCAN NEW G G
    SNAPSHOT KEYS NEW G G | SNAPSHOT LOCK GET K | SCANRANGE G G | ZUNION 2 K K | SWAPDB 0 1
    CLUSTER GETKEYSINSLOT 15495 9 | KEYS * | PSUBSCRIBE * | CLIENT TRACKING ON BCAST
"""


def user(world: World, rules: str, protocol: int = 2) -> Client:
    assert world.client()("ACL", "SETUSER", "ann", "reset", "on", ">pw", *rules.split()) == OK
    client = world.client(protocol)
    assert client("AUTH", "ann", "pw") == OK
    return client


def fill(admin: Client, owners: Sequence[str]) -> None:
    for owner in owners:
        value = HIDDEN if owner in ("out", "theirs") else "open"
        admin("DEL", *(f"{owner}:{kind}" for kind in FILLS))
        for kind, command in FILLS.items():
            admin(*command.format(f"{owner}:{kind}", value).split())
        stream = f"{owner}:stream"
        admin("XGROUP", "CREATE", stream, "1", "0")
        admin("XREADGROUP", "GROUP", "1", "1", "STREAMS", stream, ">")
        admin("XADD", stream, "2-1", "1", value)


def drawn(parts: Sequence[Arg], kind: str, random: Random) -> Iterator[str]:
    """The words of a call with this grammar. kind: the type of most keys."""
    for part in parts:
        if part.optional and random.random() < 0.6:
            continue
        if part.token:
            yield part.token
        if part.type == "oneof":
            yield from drawn([random.choice(part.parts)], kind, random)
        elif part.type == "block":
            yield from drawn(part.parts, kind, random)
        elif part.type == "key":
            yield f"{random.choice(OWNERS)}:{kind if kind in FILLS else random.choice([*FILLS])}"
        elif part.type != "pure-token":
            yield random.choice(TEXTS if part.type in ("string", "pattern") else NUMBERS)


def calls_of(command: Command, random: Random) -> Iterator[list[str]]:
    name = command.name.upper().split("|")
    for _ in range(deep(100) if command.args else 1):
        yield [*name, *drawn(command.args, command.group, random)]
    kind = command.group if command.group in FILLS else "string"
    for words in (call.split() for call in HARD.replace("\n", "|").split("|")):
        if words[: len(name)] == name:
            for owner in OWNERS:
                bounds = iter((f"{owner}:", f"{owner};") if owner != "out" else ("", ""))
                key = f"{owner}:{kind}"
                yield [key if w == "K" else next(bounds) if w == "G" else w for w in words]


def breaches(world: World, rules: str, commands: Sequence[Command], way: str) -> set[str]:
    """The commands by which a user with these rules sees or changes what RULES do not allow."""
    admin, random, found = world.client(), Random(1), set[str]()
    user(world, rules)
    admin("CONFIG", "SET", "notify-keyspace-events", "KEAm")
    kept = [f"{owner}:{kind}" for owner in ("ours", "theirs") for kind in FILLS]
    # PFCOUNT caches its result in the value.
    kept = [key for key in kept if key != "ours:hyperloglog"]
    named = [f"theirs:{HIDDEN}", f"{HIDDEN}{{a}}", "theirs:1"]
    before = None

    def state() -> list[Any]:
        return [(admin("DUMP", key), admin("PTTL", key)) for key in (*kept, *named)]

    for command in commands:
        if before is None:
            fill(admin, OWNERS)
            admin("MSET", *(word for key in named for word in (key, HIDDEN)))
            before = state()
        for words in calls_of(command, random):
            client, last = world.client(3), world.store.last
            client("AUTH", "ann", "pw")
            client("CLIENT", "SETINFO", "LIB-NAME", "marram")
            if command.name.startswith(("snapshot", "commitat")):
                client("SNAPSHOT", "OPEN")
            shown = [call(client, words, way)]
            has_written = world.store.last != last
            if is_listening(world, client.session):
                admin("SET", named[0], HIDDEN)
                world.settle()
            shown += [client.messages, client.result() if client.deferred else None]
            client.close()
            if has_written:
                shown += [admin("DUMP", key) for key in admin("KEYS", "mine:*")]
                fill(admin, ["mine", "out"])
            if HIDDEN in repr(shown):
                found.add(command.name)
        if state() != before:
            found.add(command.name)
            before = None
    return found


def leader() -> World:
    """The only node of a cluster, which runs the commands of CLUSTER too."""
    net = Net()
    world = net.world("a", cluster="new")
    net.advance(3000)
    return world


def is_listening(world: World, session: Session) -> bool:
    return bool(session.subscriptions or session.blocked or world.node.tracking.of(session))


def call(client: Client, words: list[str], way: str) -> Any:
    if way == "script":
        return client("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words)
    if way == "multi":
        return client("MULTI"), client(*words), client("EXEC")
    return client(*words)


OPEN_COMMANDS = [
    command
    for command in LEAVES
    if "admin" not in categories(command) and command.name != "migrate"
]
"""MIGRATE would open connections. A test below has its keys."""


@pytest.mark.slow
@pytest.mark.parametrize("way", ["alone", "multi", pytest.param("script", marks=needs_lua)])
def test_no_command_outside_admin_shows_or_changes_other_keys(way: str) -> None:
    world = leader() if way == "alone" else World()
    assert breaches(world, RULES, OPEN_COMMANDS, way) == set()
    world.store.close()


@pytest.mark.slow
def test_the_search_finds_what_a_user_with_all_keys_can_do() -> None:
    world = leader()
    names = {"scan", "keys", "flushdb", "sort_ro", "changes", "commitat", "xclaim", "psubscribe"}
    names |= {"client|tracking", "cluster|getkeysinslot", "copy", "dump", "xreadgroup"}
    commands = [command for command in OPEN_COMMANDS if command.name in names]
    assert breaches(world, "~* &* +@all", commands, "alone") == names
    world.store.close()


def test_every_command_that_writes_without_naming_keys_needs_a_rule_that_names_it() -> None:
    keyless = [
        command
        for command in OPEN_COMMANDS
        if command.writes and not (command.keys[0] or command.find_keys)
    ]
    assert keyless == [command for command in LEAVES if command.changes_all]


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ("~jobs:* +@write", False),
        ("~jobs:* +@all", False),
        ("%R~* +@all", False),
        ("+@write", False),
        ("~* +get (~jobs:* +@write)", False),
        ("~jobs:* +NAME -@slow -@fast +@write", False),
        ("~jobs:* +NAME", True),
        ("~jobs:* +NAME +@write", True),
        ("~jobs:* +@all +NAME", True),
        ("~jobs:* +get (+NAME)", True),
        ("~* +@write", True),
        ("%W~* %R~jobs:* +@write", True),
    ],
)
def test_a_category_allows_a_flush_only_with_all_keys(
    world: World, rules: str, is_allowed: bool
) -> None:
    for words in (["flushall"], ["flushdb"], ["swapdb", "0", "1"], ["function", "flush"]):
        reply = user(world, rules.replace("NAME", words[0]))(*words)
        if is_allowed:
            assert reply == OK
        else:
            assert reply.code == "NOPERM"
            assert f"needs the rule +{words[0]}" in reply.text


def test_a_batch_needs_the_commands_of_its_writes(world: World) -> None:
    world.client()("SET", "k", "1")
    for lacking, write in (("del", "DEL k"), ("set", "PUT k 2 0"), ("incrby", "ADD k 1")):
        ann = user(world, f"~* +@all -{lacking}")
        assert f"the '{lacking}' command" in ann.error("COMMITIF", 0, 1, *write.split())
    for lacking, write in (("del", "DEL k"), ("del", "DELRANGE a z"), ("set", "PUT k 2 0")):
        ann = user(world, f"~* +@all -{lacking}")
        opened, _ = ann("SNAPSHOT", "OPEN")
        assert f"the '{lacking}' command" in ann.error(
            "COMMITAT", opened, "WRITES", 1, *write.split()
        )
        assert ann.error("STEP", "marram-locks/{a}/", "x", 0, 0).startswith("NOPERM")
    assert ann("GET", "k") == b"1"
    assert user(world, "~* +@all -del")("COMMITIF", 0, 1, "PUT", "k", "DEL", 0) == 1


def test_a_write_that_compares_or_returns_a_value_needs_the_right_to_read(world: World) -> None:
    ann = user(world, "%W~out:* +@all")
    for call_ in ("SET out:1 v IFEQ x", "SET out:1 v IFNE x", "ZADD out:2 INCR 0 m"):
        assert ann.error(*call_.split()).startswith("NOPERM")
    assert ann.error("MIGRATE", "127.0.0.1", 1, "", 0, 1, "KEYS", "out:1").startswith("NOPERM")
    assert (ann("SET", "out:1", "IFEQ"), ann("ZADD", "out:2", 1, "INCR")) == (OK, 1)


@pytest.mark.parametrize("count", [1, 3, 100])
def test_scans_list_exactly_the_readable_keys(world: World, count: int) -> None:
    shown = [b"a:1", b"a:2", b"b", b"c:1:x", b"c:3:x", b"e:1"]
    for key in (*shown, b"a", b"bb", b"c:2", b"d:1", b"f"):
        world.client()("SET", key, "")
    ann = user(world, "~a:* ~a:1 %R~b ~c:*:x %W~d:* +@read (%R~e:*)")
    for pattern, expected in {"*": shown, "c:3*": [b"c:3:x"], "a:*": shown[:2], "f": []}.items():
        cursor, found = ann("SCAN", 0, "MATCH", pattern, "COUNT", count)
        while cursor != b"0":
            cursor, more = ann("SCAN", cursor, "MATCH", pattern, "COUNT", count)
            found += more
        assert found == ann("KEYS", pattern) == expected
    assert ann("DBSIZE") == 11


def test_a_user_without_keys_lists_all_names_only_by_a_command_that_a_rule_names(
    world: World,
) -> None:
    world.client()("SET", "k", "")
    exporter = user(world, "+@read +scan")
    assert (exporter("SCAN", 0), exporter("KEYS", "*")) == ([b"0", [b"k"]], [])
    assert exporter.error("GET", "k").startswith("NOPERM")


def test_a_cursor_does_not_tell_how_a_hidden_name_begins(world: World) -> None:
    world.client()("MSET", "secret:1", "", "secret:2", "")
    for rules in ("~mine:*", "~*:mine"):
        ann = user(world, f"{rules} +scan")
        hit, miss = (ann("SCAN", 0, "MATCH", each, "COUNT", 1) for each in ("sec*", "sex*"))
        assert hit == miss


def test_randomkey_finds_a_users_few_keys_among_many(world: World) -> None:
    admin, ann = world.client(), user(world, "~a:* ~*:mine +randomkey")
    admin("MSET", *(word for n in range(1500) for word in (f"other:{n}", "")))
    assert ann("RANDOMKEY") is None
    admin("SET", "z:mine", "")
    assert ann("RANDOMKEY") == b"z:mine"


def test_broadcast_tracking_names_only_readable_keys(world: World) -> None:
    admin, ann = world.client(), user(world, "~a* ~b* +client", protocol=3)
    ann("CLIENT", "TRACKING", "ON", "BCAST")
    admin("MSET", "a", "", "c", "")
    admin("SET", "c", "")
    # The cache may hold `b`, whose changes are not announced any more.
    admin("ACL", "SETUSER", "ann", "resetkeys", "~a*")
    assert ann.messages == [Push([b"invalidate", [b"a"]]), Push([b"invalidate", None])]


@pytest.mark.parametrize(
    ("rules", "keys"),
    [
        ("~a &*", [b"a"]),
        ("~a &__keyevent@0__:set", [b"a"]),
        ("&*", []),
        ("&* (%R~*)", [b"a", b"b"]),
        ("&__keyevent@0__:set", [b"a", b"b"]),
    ],
)
def test_notifications_name_only_readable_keys(world: World, rules: str, keys: list[bytes]) -> None:
    admin, other, ann = world.client(), world.client(), user(world, f"+@pubsub {rules}", 3)
    admin("CONFIG", "SET", "notify-keyspace-events", "KEA")
    other("SUBSCRIBE", "__keyspace@0__:a", "__keyspace@0__:b")
    assert [name[-1:] for name in ann("PUBSUB", "CHANNELS")] == keys
    ann("SUBSCRIBE", "__keyevent@0__:set")
    admin("MSET", "a", "", "b", "")
    assert ann.messages[1:] == [Push([b"message", b"__keyevent@0__:set", key]) for key in keys]


def test_a_feed_shows_no_bound_of_a_deleted_range_beyond_its_prefix(world: World) -> None:
    admin, ann = world.client(), user(world, RULES)
    start, _ = ann("CHANGES", "$", "PREFIX", "mine:")
    admin("SET", "mine:1", "")
    opened, _ = admin("SNAPSHOT", "OPEN")
    admin("COMMITAT", opened, "WRITES", 1, "DELRANGE", HIDDEN, f"theirs:{HIDDEN}")
    world.store.group_commit.flush()
    reply = ann("CHANGES", start, "PREFIX", "mine:")
    assert reply[1][2::6] == [b"mine:1", b"mine:"]
    assert HIDDEN not in repr(reply)


def test_function_stats_hides_the_arguments_of_a_running_call(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = {b"name": b"f", b"command": [b"fcall", b"f", b"1", b"theirs:1"]}
    monkeypatch.setattr(world.node.libraries, "running", running.copy)
    assert world.client(3)("FUNCTION", "STATS")[b"running_script"] == running
    shown = user(world, RULES, 3)("FUNCTION", "STATS")[b"running_script"]
    assert shown[b"command"] == [b"fcall", b"f"]


@pytest.mark.parametrize("rule", ["-multi", "-multi -exec"])
def test_the_writes_behind_a_refused_multi_do_not_run(world: World, rule: str) -> None:
    ann = user(world, f"~* +@all {rule}")
    refusal = ann.error("MULTI")
    assert refusal.startswith("NOPERM")
    assert ann.error("SET", "k", "v").startswith(refusal)
    assert ann.error("EXEC").startswith("EXECABORT")
    world.advance(10_000)
    assert (ann("GET", "k"), ann.closed) == (None, False)


def test_a_connection_does_not_stay_in_a_refused_multi(world: World) -> None:
    ann = user(world, "~* +@all -multi")
    ann.error("MULTI")
    world.advance(2000)
    assert ann.closed


@pytest.mark.parametrize(("rule", "acks"), [("-acks", "1"), ("+acks", "1 DSK"), ("+acks", "")])
def test_the_write_behind_a_refused_acks_does_not_run(world: World, rule: str, acks: str) -> None:
    ann = user(world, f"~* +@all {rule}")
    for write in (["SET k v"], ["MULTI", "SET k v", "EXEC"]):
        refusal = ann.error("ACKS", *acks.split())
        assert ann("GET", "k") is None
        *_, reply = (ann(*each.split()) for each in write)
        assert isinstance(reply, ErrorReply)
        assert refusal.partition(" ")[2] in reply.text
    assert ann("SET", "k", "v", "NX") == OK


@pytest.mark.parametrize("rule", ["-multi", "-incr"])
def test_a_refused_acks_ends_with_its_refused_transaction(world: World, rule: str) -> None:
    ann = user(world, f"~* +@all -acks {rule}")
    for line in ("ACKS 1", "MULTI", "INCR n", "EXEC"):
        ann(*line.split())
    assert ann("SET", "k", "v") == OK
