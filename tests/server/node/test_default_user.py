"""The passwords of "default" at each kind of load, and the notes and warnings about access.

tests/server/test_administrator.py draws whole histories of these steps.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.foundation.env.layout import write_new
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.node.access.passwords import Password
from marram.server.node.settings import ReplicationSettings, Settings
from tests.api.client.faces import documented_rules
from tests.server.node.harness import World
from tests.server.node.replicas import Net
from tests.simulated.disk import MemoryEnv

PASSWORDS = ("old", "new", "third", "own")
ANYONE = {"no login", *PASSWORDS}


@pytest.fixture
def net(monkeypatch: pytest.MonkeyPatch) -> Iterator[Net]:
    monkeypatch.setattr(
        "marram.server.node.access.passwords._scrypt", lambda *both: b"".join(both).ljust(32)
    )
    yield (made := Net())
    for world in made.worlds.values():
        world.store.close()


def having(password: str, *, presents: str = "", users_file: str = "") -> Settings:
    return Settings(
        password=Password(password.encode(), bytes(16)),
        replication=ReplicationSettings(password=(presents or password).encode()),
        users_file=users_file,
    )


def with_file(net: Net, text: str, password: str = "old") -> World:
    machine = MemoryEnv()
    write_new(machine, "/users.acl", lambda _: text.encode())
    return net.world("a", machine=machine, settings=having(password, users_file="/users.acl"))


def run(net: Net, name: str, *commands: str) -> None:
    """Send commands as "default", and wait until the replicas have them."""
    client = net.worlds[name].client()
    client.session.log_in(client.world.node.users.default)
    for command in commands:
        reply = client(*command.split())
        assert not isinstance(reply, ErrorReply), reply
    net.advance(300)


def accepted(world: World) -> set[str]:
    found = {each for each in PASSWORDS if world.client()("AUTH", "default", each) == OK}
    return found if isinstance(world.client()("PING"), ErrorReply) else found | {"no login"}


def notes(world: World) -> list[str]:
    return [each.reason for each in world.node.replication.problems.notes()]


@pytest.mark.parametrize("rule", ["nopass", ">third"])
def test_a_row_from_before_the_first_password_lets_no_one_in_at_a_replica(
    net: Net, rule: str
) -> None:
    net.world("a")
    run(net, "a", f"ACL SETUSER default {rule}")
    primary = net.restart("a", settings=having("old"))
    replica = net.world("b", "a", settings=having("old"))
    net.advance(1000)
    assert replica.store.last == primary.store.last > 0
    assert accepted(primary) == accepted(replica) == {"old"}


def test_acl_load_keeps_the_servers_password(net: Net) -> None:
    world = with_file(net, "user default on nopass ~* &* +@all\n")
    run(net, "a", "ACL LOAD")
    assert accepted(world) == {"old"}
    run(net, "a", "ACL SETUSER default >new", "ACL SAVE", "ACL LOAD")
    assert accepted(world) == {"old", "new"}
    run(net, "a", "CONFIG SET requirepass new", "ACL LOAD")
    assert accepted(world) == {"new"}
    run(net, "a", "CONFIG SET requirepass third", "ACL LOAD")
    assert accepted(world) == {"third"}


def test_an_added_password_survives_a_restart_but_not_the_one_it_was_added_to(net: Net) -> None:
    net.world("a", settings=having("old"))
    run(net, "a", "ACL SETUSER default >new")
    primary = net.restart("a", settings=having("old"))
    assert (accepted(primary), notes(primary)) == ({"old", "new"}, ["other_passwords"])
    run(net, "a", "CONFIG SET requirepass new", "CONFIG SET requirepass third")
    replica = net.world("b", "a", settings=having("third"))
    net.advance(1000)
    assert replica.store.last == primary.store.last
    assert (accepted(replica), notes(replica)) == ({"third"}, [])


def test_a_password_that_the_operator_has_removed_stays_removed(net: Net, caplog) -> None:
    net.world("a", settings=having("old"))
    net.world("b", "a", settings=having("old"))
    net.world("c", "a", settings=having("own", presents="old"))
    run(net, "a", "ACL SETUSER default resetpass >new")
    assert list(map(accepted, net.worlds.values())) == [{"new"}, {"new"}, {"own", "new"}]
    assert accepted(net.restart("a", settings=having("old"))) == {"new"}
    assert "Give the server the present password, or a new one" in caplog.text
    assert accepted(net.restart("a", settings=having("third"))) == {"third"}


def test_nopass_opens_only_the_server_that_got_it_and_is_a_note(net: Net) -> None:
    primary = net.world("a", settings=having("old"))
    replica = net.world("b", "a", settings=having("old"))
    borrowing = Settings(replication=ReplicationSettings(password=b"old"))
    without_password = net.world("c", "a", settings=borrowing)
    run(net, "a", "ACL SETUSER default nopass", "ACL SETUSER ann on")
    assert (accepted(primary), notes(primary)) == (ANYONE, ["no_login"])
    assert replica.node.users.has(b"ann")
    assert accepted(without_password) == {"old"}
    assert accepted(replica) == accepted(net.restart("a", settings=having("old"))) == {"old"}


def test_default_stays_off_and_the_way_back_that_the_log_names_works(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    world = net.world("a")
    run(net, "a", "ACL SETUSER default off")
    assert accepted(net.restart("a", settings=having("new"))) == set()
    assert "--users-file" in caplog.text
    write_new(world.machine, "/users.acl", lambda _: b"")
    assert accepted(net.restart("a", settings=having("new", users_file="/users.acl"))) == {"new"}


def test_a_change_that_a_users_file_keeps_from_the_peers_is_logged(
    net: Net, caplog: pytest.LogCaptureFixture
) -> None:
    with_file(net, "")
    run(net, "a", "ACL SETUSER ann on")
    assert "reaches no other server" not in caplog.text
    net.world("b", "a", settings=having("old"))
    net.advance(1000)
    run(net, "a", "ACL DELUSER ann")
    assert "reaches no other server" in caplog.text


def test_the_recommended_rules_allow_no_write_beyond_a_users_keys(net: Net) -> None:
    world = net.world("a")
    run(net, "a", "ACL SETUSER ann on ~jobs:* " + " ".join(next(iter(documented_rules().values()))))
    ann = world.node.users.get("ann")
    assert ann is not None
    allowed = {
        command.name
        for each in world.node.commands
        for command in (each, *each.subcommands)
        if command.writes
        and ann.denies(command, [*command.name.encode().split(b"|"), *[b"1"] * 8]) is None
    }
    # These find no keys in those arguments; tests/server/test_users.py has their checks.
    assert allowed <= {"commitif", "commitat", "xreadgroup", "snapshot|lock"}
