"""ACL rules, the row that stores the users, the users file, and ACL LOG."""

from __future__ import annotations

import errno
import random
from typing import Any

import pytest

from marram.errors import InvalidArgument
from marram.foundation.coding.batch import OWN_KEYSPACE, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.env.layout import write_new
from marram.foundation.protocol.replies import OK
from marram.server.node.access import rights
from marram.server.node.features import users
from marram.server.node.settings import ReplicationSettings, Settings
from tests.depth import SEED
from tests.machine import needs_lua
from tests.server.node.harness import PENDING, Client, World
from tests.server.node.replicas import Net, told
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault


def row_of(world: World) -> bytes:
    return entry_of(world.store.engine.spaces[OWN_KEYSPACE].get(b"users")).value


def as_user(world: World, *rules: str) -> Client:
    """A client that is logged in as a new user with these rules."""
    client = world.client()
    assert client("ACL", "SETUSER", "ann", "reset", "on", "nopass", *rules) is OK
    assert client("AUTH", "ann", "x") is OK
    return client


def with_file(text: bytes) -> World:
    machine = MemoryEnv()
    write_new(machine, "/users.acl", lambda _: text)
    return World(settings=Settings(users_file="/users.acl"), machine=machine)


# -- storing ---------------------------------------------------------------------------------------


def test_the_row_always_reads_as_a_users_file_without_blank_lines(world: World) -> None:
    """That is how 0.2 reads it, on a replica during an upgrade, or after a downgrade."""
    client, rng = world.client(), random.Random(SEED)
    client("ACL", "SETUSER", "a", "on")
    for step in range(300):
        name = rng.choice(["a", "b", "default", *map(str, range(step // 20))])
        if rng.random() < 0.3 and name != "default":
            client("ACL", "DELUSER", name)
        else:
            client("ACL", "SETUSER", name, "on" if name == "default" else f"~k{step}")
        if rng.random() < 0.1:
            world.node.users.load()
        lines = row_of(world).decode().splitlines()
        stored = [str(rights.read_user(line, world.node.commands.lookup)) for line in lines]
        assert sorted(stored) == sorted(map(str, world.node.users))
        assert len(row_of(world)) <= 3 * len("".join(stored)) + 100


def test_a_change_logs_little_however_many_users_there_are() -> None:
    world = World(engine="memory")
    client = world.client()
    old_row = b"".join(b"user u%d on nopass ~k +@all\n" % number for number in range(500))
    world.node.append(client.session, [put(OWN_KEYSPACE, b"users", old_row)])  # as 0.2 wrote it
    world.node.users.load()
    world.settle()
    before = world.store.stats()["log"]["bytes"]
    assert client("ACL", "SETUSER", "u7", "off") is OK
    assert client("ACL", "DELUSER", "u8") == 1
    world.settle()
    assert 0 < world.store.stats()["log"]["bytes"] - before < 1000
    assert row_of(world).startswith(old_row[:100])
    assert len(client("ACL", "USERS")) == 500


def test_a_replica_parses_only_the_users_that_changed() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    client = primary.client()
    for name in "abcdefgh":
        client("ACL", "SETUSER", name, "on", ">secret")
    net.settle()
    kept = replica.node.users.get("a")
    client("ACL", "SETUSER", "b", "off")
    client("ACL", "DELUSER", "c")
    net.settle()
    assert told(replica.client(), "ACL", "LIST") == told(client, "ACL", "LIST")
    assert kept is not None
    assert replica.node.users.get("a") is kept


def test_a_promoted_replica_has_the_newest_users() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    client = primary.client()
    client("ACL", "SETUSER", "former", "on", "nopass")
    net.advance(1000)
    client("ACL", "DELUSER", "former")
    client("ACL", "SETUSER", "new", "on", "nopass")
    net.settle()
    replica.client()("REPLICAOF", "NO", "ONE")
    net.settle()
    assert [user.name for user in replica.node.users] == ["default", "new"]


def test_rules_build_one_selector_however_many_they_are(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    built: list[Any] = []
    real = rights.Selector
    monkeypatch.setattr(rights, "Selector", lambda *parts: built.append(parts) or real(*parts))
    rules = [f"{kind}{n}" for kind in ("%R~", "%W~", "&", "+select|", ">") for n in range(200)]
    user = rights.User("ann").set(rules, world.node.commands.lookup)
    assert len(built) == 1
    assert user.selectors[0].keys_text == " ".join(f"~{n}" for n in range(200))
    assert str(user.set(["-select", "resetpass"], world.node.commands.lookup)).endswith(
        "-@all -select"
    )


# -- the users file --------------------------------------------------------------------------------


def test_the_files_of_newer_servers_and_of_editors_are_read() -> None:
    world = with_file(
        b"user default on nopass sanitize-payload ~* &* alldbs +@all\r\n  \t \n  # a comment\n"
        b"user ann on nopass ~a* alldbs -@all +get +xnack +@array +json.get -cluster|syncslots "
        b"(~x resetchannels alldbs -@all +set)\n"
    )
    assert world.client()("ACL", "USERS") == [b"ann", b"default"]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (b"\nuser ann db=1,2", "users.acl:2: .* cannot restrict a user to some databases"),
        (b"user ann -flushal", "Unknown command"),
        (b"user ann ~" + b"x" * (2 << 20), "a pattern must have at most"),
        (b"#" * (users.FILE_BYTES_MAX + 1), "the limit is 16777216"),
    ],
    ids=["databases", "typo", "pattern", "size"],
)
def test_a_file_that_cannot_be_followed_is_refused(text: bytes, why: str) -> None:
    with pytest.raises(InvalidArgument, match=why):
        with_file(text)


# -- checking --------------------------------------------------------------------------------------


def test_the_patterns_of_sort_need_permission_to_read_every_key(world: World) -> None:
    world.client()("RPUSH", "list", "a")
    ann = as_user(world, "+sort", "~list", "~out", "%R~*")
    assert ann("SORT", "list", "BY", "weight*", "GET", "#") == [b"a"]
    assert ann("SORT", "list", "GET", "name*", "ALPHA", "STORE", "out") == 1
    ann = as_user(world, "+sort", "~list", "%W~*")
    assert ann.error("SORT", "list", "BY", "nosort", "GET", "name*") == (
        "ERR GET option of SORT denied due to insufficient ACL permissions."
    )


def test_an_operand_that_spells_an_option_hides_no_key(world: World) -> None:
    ann = as_user(world, "+sort", "+migrate", "~list", "~ALPHA", "~KEYS")
    assert ann.error("SORT", "list", "STORE", "secret", "GET", "STORE", "ALPHA").startswith(
        "NOPERM"
    )
    assert (
        ann("MIGRATE", "host", 1, "", 0, 5, "AUTH2", "keys", "pw", "KEYS", "list").text == "NOKEY"
    )


def test_a_client_that_loses_its_user_is_no_longer_listed(world: World, client: Client) -> None:
    ann = as_user(world)
    client("ACL", "DELUSER", "ann")
    assert ann.closed
    assert b"user=ann" not in client("CLIENT", "LIST").data


# -- ACL LOG ---------------------------------------------------------------------------------------


@needs_lua
def test_the_log_names_the_context_and_the_real_client(world: World, client: Client) -> None:
    ann = as_user(world, "+@all", "~a", "(+@all ~a ~b)")
    ann.error("MGET", "a", "b", "c")
    ann.error("EVAL", "return redis.call('get', 'c')", 0)
    ann("MULTI")
    ann("INCR", "a")
    client("ACL", "SETUSER", "ann", "-incr", "clearselectors")
    ann("EXEC")
    entries = client("ACL", "LOG")[::-1]
    assert [(each[b"entry-id"], each[b"context"], each[b"object"]) for each in entries] == [
        (0, b"toplevel", b"c"),
        (1, b"lua", b"c"),
        (2, b"multi", b"incr"),
    ]
    for entry, command in zip(entries, (b"mget", b"eval", b"exec"), strict=True):
        assert entry[b"client-info"].startswith(b"id=%d " % ann.session.id)
        assert b" cmd=%b " % command in entry[b"client-info"]


def test_the_log_keeps_as_many_entries_as_config_says(world: World, client: Client) -> None:
    ann = as_user(world, "+get")
    for key in range(9):
        ann.error("GET", key)
    client("CONFIG", "SET", "acllog-max-len", 3)
    ann.error("GET", "last")
    assert [each[b"object"] for each in client("ACL", "LOG")] == [b"last", b"8", b"7"]


def test_redis_pys_handshake_causes_no_denial(world: World, client: Client) -> None:
    assert "not supported" in as_user(world).error("CLIENT", "MAINT_NOTIFICATIONS", "ON")
    assert client("ACL", "LOG") == []


# -- logging in ------------------------------------------------------------------------------------


def test_a_removed_password_or_a_user_that_is_off_cannot_log_in(world: World) -> None:
    def login(password: str) -> str:
        client = world.client()
        reply = client("AUTH", "ann", password)
        world.advance(10_000)  # a refusal is delayed
        return str((client.result() if reply is PENDING else reply).text.split()[0])

    admin = world.client()
    admin("ACL", "SETUSER", "ann", "on", ">old", ">new", "<old")
    assert (login("old"), login("new")) == ("WRONGPASS", "OK")
    admin("ACL", "SETUSER", "ann", "off")
    assert login("new") == "WRONGPASS"


def test_a_rule_for_a_first_argument_allows_no_other(world: World) -> None:
    client = as_user(world, "+select|3")
    assert client("SELECT", 3) is OK
    assert client.error("SELECT", 4).startswith("NOPERM")


def test_an_operand_of_set_that_spells_get_is_not_the_option(world: World) -> None:
    client = as_user(world, "+set", "%W~k")
    assert client("SET", "k", "get") is OK
    assert client.error("SET", "k", "w", "NX", "get").startswith("NOPERM")
    assert client.error("SET", "k", "w", "IFEQ") == "ERR syntax error"


def test_a_refused_acl_command_changes_no_user(client: Client) -> None:
    client("ACL", "SETUSER", "ann", "on", "~a*", "+get")
    before = client("ACL", "LIST")
    for words in (
        ("SETUSER", "ann", "+set", ""),
        ("SETUSER", "ann", "+set", "(~b*"),
        ("SETUSER", "ann", "+set", "~b c"),
        ("SETUSER", "ann", "+set", "allkeys", "~b*"),
        ("SETUSER", "ann", "+set", "+config|"),
        ("SETUSER", "a b", "on"),
        ("DELUSER", "ann", "default"),
    ):
        assert client.error("ACL", *words).startswith("ERR"), words
        assert client("ACL", "LIST") == before


def test_acl_load_takes_the_whole_file_or_nothing() -> None:
    world = with_file(b"user ann on nopass\n")
    client = world.client()
    for text in (b"user bob on\nuser bob off\n", b"user bob on\nbob\n", b"\xff\xfeu"):
        write_new(world.machine, "/users.acl", lambda _, text=text: text)
        assert "/users.acl" in client.error("ACL", "LOAD")
        assert client("ACL", "USERS") == [b"ann", b"default"]
    write_new(world.machine, "/users.acl", lambda _: b"user bob on\n")
    assert client("ACL", "LOAD") is OK
    assert client("ACL", "USERS") == [b"bob", b"default"]
    world.close()


def test_an_acl_save_that_fails_keeps_the_file() -> None:
    world = with_file(b"user ann on nopass\n")
    world.env.add(Fault("write", "/users.acl*"))
    assert "Input/output error" in world.client().error("ACL", "SAVE")
    assert world.machine.contents("/users.acl") == b"user ann on nopass\n"
    world.close()


@pytest.mark.parametrize(("verb", "reply"), [("SETUSER", OK), ("DELUSER", 1)])
def test_a_change_of_users_waits_for_a_leader(world: World, verb: str, reply: object) -> None:
    client = world.client()
    assert client("ACL", "SETUSER", "ann") is OK
    world.node.clients.await_leader(True)
    assert client("ACL", verb, "ann") is PENDING
    world.node.clients.await_leader(False)
    assert client.result() == reply


@pytest.mark.parametrize(
    ("wait", "write"),
    [
        ("BLPOP k 0", "RPUSH k secret"),
        ("BLMOVE k to LEFT LEFT 0", "RPUSH k secret"),
        ("BZPOPMIN k 0", "ZADD k 1 secret"),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k * a secret"),
    ],
)
def test_a_blocked_command_needs_its_permissions_when_it_is_served(
    world: World, wait: str, write: str
) -> None:
    revoked, other, admin = as_user(world, "~*", "+@all"), world.client(), world.client()
    assert revoked(*wait.split()) is other(*wait.split()) is PENDING
    admin("ACL", "SETUSER", "ann", "resetkeys")
    admin(*write.split())
    assert "NOPERM" in repr(revoked.result())
    assert other.result() is not PENDING and not world.node.waiting.by_key
    assert [entry.username for entry in world.node.users.log] == ["ann"]


# -- at replicas -----------------------------------------------------------------------------------


@pytest.mark.parametrize("step", ["batch", "rollback", "full copy"])
def test_the_step_that_removes_a_user_from_a_replica_ends_its_sessions(
    step: str, engine: str
) -> None:
    """No tick passes. The user's session ran the newest command, and still waits for its reply."""
    net = Net()
    kept_bytes = 0 if step == "full copy" else 1 << 30
    options = {"replica_log_bytes": kept_bytes, "memtable_bytes": 1 << 20}
    primary, replica = (net.world(name, of, options=options) for name, of in (("a", ""), "ba"))
    primary.client()("SET", "k", "v")
    net.settle()
    if step == "rollback":
        primary, replica = replica, primary
        primary.client()("REPLICAOF", "NO", "ONE")
        net.settle()
        ann = as_user(replica, "~*", "+@all")
        replica.node.leadership_source.follow("b", 1001)
    else:
        as_user(primary, "~*", "+@all")
        net.settle()
        ann = replica.client()
        assert ann("AUTH", "ann", "x") is OK
    if step == "full copy":
        replica.client()("REPLICAOF", "z", "1025")
        net.settle()
    primary.client()("ACL", "DELUSER", "ann")
    primary.client()("XADD", "stream", "*", "after", "the deletion")
    if step == "full copy":
        primary.client()("CHECKPOINT")
        net.settle()
        replica.client()("REPLICAOF", "a", "1000")
    waiting = replica.node.execute(ann.session, b"XREAD BLOCK 0 STREAMS stream 0".split())
    net.settle()
    assert ann.closed and not waiting.done
    assert replica.node.users.get("ann") is None
    assert told(replica.client(), "XLEN", "stream") == 1
    assert replica.node.replication.upstream_connection.follower.full_syncs == (step != "rollback")


def test_a_first_copy_that_requires_a_login_ends_the_sessions_without_one() -> None:
    net = Net()
    primary = net.world("a")
    client = primary.client()
    client("CONFIG", "SET", "requirepass", "secret")
    client("ACL", "SETUSER", "ann")
    client("SET", "k", "v")
    replica = net.world("b", "a", password=b"secret")
    early = replica.client()
    while not replica.node.clients.is_loading:
        assert net.step()
    assert replica.node.execute(early.session, [b"GET", b"k"]).code == "MASTERDOWN"
    net.settle()
    assert early.closed
    assert replica.client().error("GET", "k").startswith("NOAUTH")


def test_a_replica_that_cannot_read_its_users_tries_again(monkeypatch: pytest.MonkeyPatch) -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    net.settle()

    def fail() -> bytes:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patched:
        patched.setattr(replica.node.users, "_row", fail)
        primary.client()("ACL", "SETUSER", "ann")
        net.settle()
    assert replica.store.committed == primary.store.last and not replica.node.users.has(b"ann")
    net.advance(1000)
    assert replica.node.users.has(b"ann")


# -- a change is a write ---------------------------------------------------------------------------


@pytest.mark.parametrize("change", ["SETUSER bob", "DELUSER ann", "DELUSER absent"])
def test_without_its_replicas_a_primary_refuses_a_change_of_users(change: str) -> None:
    net = Net()
    client = net.world("a", min_acks=1).client()
    net.world("b", "a")
    net.settle()
    client("ACL", "SETUSER", "ann")
    client("MULTI")
    client("ACL", *change.split())
    net.settle()
    net.stop("b")
    assert "NOREPLICAS" in client.error("EXEC")
    assert client.error("ACL", *change.split()).startswith("NOREPLICAS")
    assert client("ACL", "USERS") == [b"ann", b"default"]
    assert told(client, "DBSIZE") == 0


def test_users_from_a_file_can_be_changed_without_replicas() -> None:
    machine = MemoryEnv()
    write_new(machine, "/users.acl", lambda _: b"user ann on nopass\n")
    settings = Settings(users_file="/users.acl", replication=ReplicationSettings(min_acks=1))
    client = Net().world("a", machine=machine, settings=settings).client()
    assert client.error("SET", "k", "v").startswith("NOREPLICAS")
    assert client("ACL", "DELUSER", "ann") == 1


def test_on_a_full_disk_users_can_be_deleted_but_not_added(engine: str) -> None:
    net = Net()
    primary = net.world("a")
    client, names = primary.client(), [f"user{number}" for number in range(30)]
    for name in names:
        client("ACL", "SETUSER", name)
    primary.machine.capacity = primary.machine.used_bytes()
    for size in (10_000, 100, 1):
        while client("APPEND", "filler", bytes(size)).__class__ is int:
            net.run()
    assert client.error("ACL", "SETUSER", "new").startswith("MISCONF")
    assert [client("ACL", "DELUSER", name) for name in names[:10]] == [1] * 10
    assert client("ACL", "DELUSER", *names[10:-1]) == 19
    client("MULTI")
    client("DEL", "absent")
    client("ACL", "DELUSER", names[-1])
    assert client("EXEC") == [0, 1]
    assert net.restart("a").client()("ACL", "USERS") == [b"default"]
