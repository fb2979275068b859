"""Users have the rights that Redis gives them: the same rules, in random order, on both."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from marram.commands.spec import Command
from marram.foundation.protocol.replies import ErrorReply
from marram.server.control.table import TABLE
from tests.depth import SEED, deep
from tests.system.differential.redis_oracle import MISSING, Connection, connect, redis_server
from tests.system.differential.servers import serving

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(MISSING, reason="redis-server is not installed: nothing to compare with"),
]

USERS = [b"ann", b"bob", b"default"]
_PLAIN = """
on off nopass resetpass reset allkeys resetkeys allchannels resetchannels allcommands nocommands
clearselectors >one >two <one <two sanitize-payload skip-sanitize-payload ~* &* ~a* ~b? ~a* %R~c*
%W~c* %RW~d* %r~a* %X~e %~e % ~ & &news &new* #zz !zz nonsense ON AllKeys (+get ~x*) (~*) (on)
(+get) ( +@all -@all +@nope +nope +config|get -config|set +config|nope -config +config|
+client|id|x +get|x +select|0 -select|0 +acl|whoami +info -info
"""
CATEGORIES = "keyspace read write string bitmap connection transaction admin fast slow dangerous"
# Without what only marram has. Redis does not look at the key of a PFMERGE that has one alone.
HERE = [
    command
    for command in TABLE.values()
    if command.support.value != "marram" and command.name != "pfmerge"
]
# These need more than in Redis (docs/protocols/deviations.md).
STRICTER = {"xreadgroup", "xclaim", "xautoclaim"}
STRICTER |= {
    command.name for each in HERE for command in (each, *each.subcommands) if command.changes_all
}


def calls_of(command: Command, rng: random.Random) -> list[bytes]:
    """A call with as many arguments as it takes, keys among them."""
    count = abs(command.arity)
    words = [rng.choice((b"a1", b"b1", b"c1", b"d1", b"x1")) for _ in range(count - 1)]
    return [*command.name.encode().split(b"|"), *words][:count]


def outcome(reply: Any) -> Any:
    """Redis 7.0 tells commands in its own way; what matters is what may run."""
    if isinstance(reply, ErrorReply):
        return reply.text
    if isinstance(reply, list) and reply[:1] == [b"flags"]:
        fields = dict(zip(reply[::2], reply[1::2], strict=True))
        del fields[b"commands"]
        fields[b"selectors"] = len(fields[b"selectors"])
        return fields
    return reply


def ask_alike(both: tuple[Connection, Connection], told: list[Any], *command: bytes) -> Any:
    theirs, ours = (outcome(server.ask(*command)) for server in both)
    told.append((command, theirs))
    assert theirs == ours, (told[-1], ours, told[-12:])
    return ours


@pytest.mark.slow
def test_random_rules_give_equal_permissions(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    rules = _PLAIN.split() + [f"{sign}@{name}" for name in CATEGORIES.split() for sign in "+-"]
    told: list[Any] = []
    with (
        redis_server(tmp_path) as redis,
        serving(tmp_path) as running,
        connect(*running.address()) as marram,
    ):
        both = redis, marram
        there = set(redis.ask(b"COMMAND", b"LIST"))
        commands = [sub for command in HERE for sub in (command.subcommands or (command,))]
        commands = [
            command
            for command in commands
            if command.name.encode() in there and command.name not in STRICTER
        ]
        rules += [f"{rng.choice('+-')}{command.name}" for command in commands]
        for _ in range(deep(400)):
            chosen = [rng.choice(rules).encode() for _ in range(rng.choice((1, 1, 2, 5)))]
            user = rng.choice(USERS[:2])
            ask_alike(both, told, b"ACL", b"SETUSER", user, *chosen)
            if rng.random() < 0.05:
                ask_alike(both, told, b"ACL", b"DELUSER", *rng.sample(USERS, 2))
            ask_alike(both, told, b"ACL", b"GETUSER", user)
            for _ in range(20):
                call = calls_of(rng.choice(commands), rng)
                ask_alike(both, told, b"ACL", b"DRYRUN", user, *call)
        ask_alike(both, told, b"ACL", b"USERS")


def test_acl_permits_and_denies_the_same_commands_as_redis(tmp_path: Path) -> None:
    """The real thing, with the words that clients look for."""
    rules = b"on >p ~a* %R~b* %W~c* &news* +@string +publish +psubscribe +subscribe -incr".split()
    commands = b"""
    get a1;set a1 1;set a1 1 get;get b1;set b1 1;set b1 1 get;get c1;set c1 1;set c1 1 get;mget a1
    b1 mget a1 c1;mset a1 1 c1 1;incr a1;decr a1;del a1;append c1 x;getrange c1 0 1;strlen c1;get x
    publish news 1;publish other 1;acl whoami;config get x;get x;set a1 2;exec;bitcount a1
    """.replace(b"\n", b";").split(b";")
    with redis_server(tmp_path) as redis, serving(tmp_path) as running:
        (_, port) = redis.ask(b"CONFIG", b"GET", b"port")
        replies = []
        for address in (("127.0.0.1", int(port)), running.address()):
            with connect(*address) as connection:
                connection.ask(b"ACL", b"SETUSER", b"bob", *rules)
                connection.ask(b"AUTH", b"bob", b"p")
                calls = [command.split() for command in commands if command.strip()]
                replies.append([(call, str(connection.ask(*call))) for call in calls])
        assert replies[0] == replies[1]
