"""Users and functions belong to the cluster (rule definitions-at-all-shards)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest

from marram.foundation.coding.batch import OWN_KEYSPACE, Batch, delete_range
from marram.foundation.env.layout import write_new
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.node.features.definitions import Versioning
from marram.server.node.settings import Settings
from marram.server.sharding.exchange import Exchange
from tests.depth import SEED, deep
from tests.machine import needs_lua
from tests.server.node.harness import PENDING, Client, World
from tests.server.node.lives import vanish
from tests.server.node.replicas import Net
from tests.server.node.test_lost_shards import HIGH, LOW, VOTE_MS, backup_of, bring_back, halves
from tests.server.node.test_shards import begin, is_held, shard
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

ALL = ("~*", "&*", "+@all")


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def library(name: str, result: object, function: str = "") -> str:
    code = f"redis.register_function('{function or name}', function() return '{result}' end)"
    return f"#!lua name={name}\n{code}"


def awaited(net: Net, client: Client, *words: str | bytes) -> Any:
    """Return a command's reply, however long that takes."""
    reply = client(*words)
    net.settle()
    while reply is PENDING and (reply := client.result()) is PENDING:
        net.advance(10)
    return reply


def run(net: Net, name: str, *words: str | bytes) -> Any:
    return awaited(net, net.worlds[name].client(), *words)


def logs_in(world: World, user: str, password: str) -> bool:
    # Each attempt has an address of its own, so that failures do not slow it down.
    client = Client(world, f"{world.node.clients.next_id()}:1")
    reply = client("AUTH", user, password)
    client.close()
    return bool(reply == OK)


def accepting(net: Net, user: str, password: str) -> str:
    return "".join(name for name in sorted(net.worlds) if logs_in(net.worlds[name], user, password))


def as_the_last_release(net: Net, name: str, user: str, *rules: str) -> None:
    """Change a user at one shard without a version, or delete it, and restart that shard."""
    node = net.worlds[name].node
    if rules:
        node.users.change(user, rules, Versioning())
    else:
        node.users.remove([user], Versioning())
    net.settle()
    net.restart(name)
    net.advance(1000)


def test_a_change_is_at_every_shard_when_it_is_acknowledged(net: Net) -> None:
    begin(net, "abc")
    assert run(net, "b", "ACL", "SETUSER", "ada", "on", ">one", *ALL) == OK
    assert accepting(net, "ada", "one") == "abc"
    session = net.worlds["a"].client()
    assert session("AUTH", "ada", "one") == OK
    assert run(net, "c", "ACL", "DELUSER", "ada", "nobody") == 1
    assert (accepting(net, "ada", "one"), session.closed) == ("", True)


def test_a_shard_that_was_down_takes_the_changes_before_it_runs_a_command(net: Net) -> None:
    halves(net, "abc")
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one", *ALL)
    lost, disk = shard(net, "b").shard_id.hex()[:8], vanish(net, "b")
    for words in (("DELUSER", "ada"), ("SETUSER", "bob", "on", ">two")):
        text = run(net, "a", "ACL", *words).text
        assert text.startswith("OUTCOMEUNKNOWN")
        assert text.endswith(f": shard {lost} has not confirmed it")
    assert (accepting(net, "ada", "one"), accepting(net, "bob", "two")) == ("", "ac")
    # A shard that stays down keeps no other one from serving.
    vanish(net, "a")
    early = net.world("b", machine=disk).client()
    early("AUTH", "ada", "one")
    assert early("GET", LOW) is PENDING
    net.advance(3500)
    assert (early.closed, early.result()) == (True, PENDING)
    assert (accepting(net, "bob", "two"), run(net, "b", "GET", LOW)) == ("bc", b"old")


def test_a_starting_shard_holds_commands_until_it_has_the_users(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    halves(net)
    with monkeypatch.context() as patch:
        patch.setattr(Exchange, "answer", lambda *_: ErrorReply("TRYAGAIN"))
        net.restart("b")
        net.advance(1000)
        assert is_held(net, "b")
        assert run(net, "b", "AUTH", "ada", "one").code == "CLUSTERDOWN"
    net.advance(200)
    assert not is_held(net, "b")
    assert run(net, "b", "AUTH", "ada", "one").code == "WRONGPASS"


@pytest.mark.parametrize("has_versions", [True, False])
def test_a_deleted_user_never_logs_in_at_a_restored_shard(net: Net, has_versions: bool) -> None:
    halves(net)

    def change(user: str, *rules: str) -> None:
        if has_versions:
            run(net, "a", "ACL", "SETUSER" if rules else "DELUSER", user, *rules)
        for name in "" if has_versions else "ab":
            as_the_last_release(net, name, user, *rules)

    change("ada", "on", ">one")
    backup = backup_of(net, "b")
    change("ada")
    change("bob", "on", ">two")
    vanish(net, "b")
    bring_back(net, backup, "c", beside="a")
    for _ in range(VOTE_MS // 50):
        assert accepting(net, "ada", "one") == ""
        net.advance(50)
    assert (accepting(net, "bob", "two"), run(net, "c", "GET", LOW)) == ("ac", b"old")


def test_a_recovered_shard_that_reaches_no_other_lets_its_users_in_but_changes_none(
    net: Net,
) -> None:
    halves(net)
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one")
    backup = backup_of(net, "b")
    for name in "ab":
        vanish(net, name)
    bring_back(net, backup, "c")
    net.advance(4000)
    assert accepting(net, "ada", "one") == "c"
    assert run(net, "c", "ACL", "SETUSER", "ada", "+get").code == "CLUSTERDOWN"


def test_the_upgrade_changes_no_user_and_a_new_shard_takes_the_undisputed_ones(net: Net) -> None:
    halves(net)
    for name, user in ("a", "both"), ("b", "both"), ("a", "one"), ("b", "other"):
        as_the_last_release(net, name, user, "on", ">secret")
    net.world("c", cluster="new", beside="a")
    net.advance(3000)
    found = [accepting(net, user, "secret") for user in ("both", "one", "other")]
    assert found == ["abc", "a", "b"]
    assert run(net, "a", "ACL", "SETUSER", "one") == OK
    assert run(net, "a", "ACL", "DELUSER", "other") == 0
    assert [accepting(net, user, "secret") for user in ("one", "other")] == ["abc", ""]


def test_a_deletion_by_a_leader_of_the_last_release_is_not_undone(net: Net) -> None:
    halves(net)
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one")
    as_the_last_release(net, "b", "ada")
    assert accepting(net, "ada", "one") == ""


@needs_lua
def test_a_new_shard_takes_what_a_single_server_has_defined(net: Net) -> None:
    begin(net, "a")
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one")
    run(net, "a", "FUNCTION", "LOAD", library("f", 1))
    net.worlds["a"].store.write(Batch(None, [delete_range(OWN_KEYSPACE, b"versions/", b"w")]))
    net.restart("a")
    net.world("b", cluster="new", beside="a")
    assert run(net, "b", "AUTH", "ada", "one").code == "CLUSTERDOWN"
    net.advance(3000)
    assert (accepting(net, "ada", "one"), run(net, "b", "FCALL", "f", "0")) == ("ab", b"1")


@pytest.mark.parametrize("alone_ms", [0, 5000])
def test_a_new_shard_accepts_a_change_as_soon_as_it_knows_its_cluster(
    net: Net, alone_ms: int
) -> None:
    begin(net, "a")
    net.delay_ms = lambda: 5
    disk = vanish(net, "a")
    net.world("b", cluster="new", beside="a")
    net.advance(alone_ms)
    net.world("a", machine=disk)
    while not shard(net, "b").slot_map.present:
        net.advance(1)
    assert run(net, "b", "ACL", "SETUSER", "ada", "on", ">one") == OK
    assert accepting(net, "ada", "one") == "ab"


def test_a_change_also_waits_for_a_shard_that_only_another_one_knows(net: Net) -> None:
    begin(net, "ab")
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one")
    net.cut(net.world("c", cluster="new", beside="a"), net.worlds["b"])
    while accepting(net, "ada", "one") != "abc":
        net.advance(1)
    assert run(net, "b", "ACL", "DELUSER", "ada").code == "OUTCOMEUNKNOWN"
    assert accepting(net, "ada", "one") == ""


def test_of_two_simultaneous_changes_the_one_that_holds_is_acknowledged(net: Net) -> None:
    clients = begin(net, "ab")
    net.worlds["a"].machine.set_wall_ms(net.worlds["b"].machine.wall_ms() + 10**7)
    net.advance(1050)
    for name, client in clients.items():
        assert client("ACL", "SETUSER", "ada", "on", f">{name}") is PENDING
    net.advance(100)
    assert (clients["a"].result(), clients["b"].result().code) == (OK, "OUTCOMEUNKNOWN")
    assert (accepting(net, "ada", "a"), accepting(net, "ada", "b")) == ("ab", "")
    # The repetition wins, although its shard's clock is behind.
    assert run(net, "b", "ACL", "SETUSER", "ada", "resetpass", ">b") == OK
    assert accepting(net, "ada", "b") == "ab"


def test_a_client_may_remove_a_password_at_every_shard(net: Net) -> None:
    begin(net, "abc")
    for rules in ("on", ">one", ">two"), ("<one", "+get"):
        assert [run(net, name, "ACL", "SETUSER", "ada", *rules) for name in "abc"] == [OK] * 3
    assert (accepting(net, "ada", "one"), accepting(net, "ada", "two")) == ("", "abc")
    for rules in ("<mistyped",), ("<one", "+set"):
        assert "does not exist" in run(net, "b", "ACL", "SETUSER", "ada", *rules).text


@needs_lua
def test_a_client_may_send_each_change_of_functions_to_every_shard(net: Net) -> None:
    clients = begin(net, "abc")

    def at_all(*words: str | bytes) -> list[Any]:
        return [run(net, name, "FUNCTION", *words) for name in clients]

    assert at_all("LOAD", library("f", 1)) == [b"f"] * 3
    assert "already exists" in run(net, "b", "FUNCTION", "LOAD", library("f", 2)).text
    dump = run(net, "c", "FUNCTION", "DUMP")
    assert at_all("DELETE", "f") == at_all("RESTORE", dump) == at_all("FLUSH") == [OK] * 3
    assert at_all("LIST") == [[]] * 3
    assert run(net, "a", "FUNCTION", "DELETE", "typo").text == "ERR Library not found"
    for client in clients.values():
        client("FUNCTION", "LOAD", library("f", 3))
        net.worlds["b"].machine.advance(1)
    net.advance(100)
    assert [client.result() for client in clients.values()] == [b"f"] * 3


@needs_lua
def test_libraries_that_define_one_function_at_once_give_one_result(net: Net) -> None:
    clients = begin(net, "ab")
    for name, client in clients.items():
        client("FUNCTION", "LOAD", library(name, name, "f"))
    net.advance(100)
    assert [run(net, name, "FCALL", "f", "0") for name in "ab"] == [b"b", b"b"]


def test_only_a_single_shard_changes_users_inside_multi(net: Net) -> None:
    def in_multi(user: str) -> Any:
        client = net.worlds["a"].client()
        client("MULTI")
        client("ACL", "SETUSER", user, "on", ">one")
        return client("EXEC")[0]

    begin(net, "a")
    assert in_multi("ada") == OK
    net.world("b", cluster="new", beside="a")
    net.advance(3000)
    assert "inside MULTI" in in_multi("bob").text
    assert (accepting(net, "ada", "one"), accepting(net, "bob", "one")) == ("ab", "")


def test_a_full_or_paused_shard_is_named_and_a_full_one_takes_a_deletion(net: Net) -> None:
    halves(net)
    run(net, "a", "ACL", "SETUSER", "ada", "on", ">one")
    run(net, "b", "CLIENT", "PAUSE", "4000", "WRITE")
    last = net.worlds["b"].store.last
    assert "paused" in run(net, "a", "ACL", "SETUSER", "bob", "on", ">two").text
    assert net.worlds["b"].store.last == last
    net.advance(3000)
    assert accepting(net, "bob", "two") == "ab"
    net.worlds["b"].fill_disk()
    while run(net, "b", "SET", LOW, "x" * 10_000) == OK:
        pass
    assert "MISCONF" in run(net, "a", "ACL", "SETUSER", "eve", *["~" + "k" * 20_000]).text
    assert run(net, "a", "ACL", "DELUSER", "ada") == 1
    assert accepting(net, "ada", "one") == ""


def test_a_shard_with_a_users_file_keeps_its_users_to_itself(net: Net) -> None:
    begin(net, "a")
    disk = MemoryEnv(seed=2)
    write_new(disk, "/users.acl", lambda _: b"")
    net.world(
        "b", cluster="new", beside="a", machine=disk, settings=Settings(users_file="/users.acl")
    )
    net.advance(3000)
    for name in "ab":
        assert run(net, name, "ACL", "SETUSER", name, "on", ">one") == OK
    net.advance(3000)
    assert [accepting(net, name, "one") for name in "ab"] == ["a", "b"]
    # Without its file, it has the cluster's users before it runs a command.
    net.world("b", machine=vanish(net, "b"))
    assert run(net, "b", "DBSIZE") == 0
    assert [accepting(net, name, "one") for name in "ab"] == ["ab", ""]


def test_a_client_cannot_send_definitions_as_a_shard(net: Net) -> None:
    begin(net, "ab")
    words = ("CLUSTER", "DEFINE", shard(net, "b").shard_id.hex(), "users", "{}")
    assert "only another shard" in run(net, "a", *words).text


# -- histories -------------------------------------------------------------------------------------


@dataclass
class Change:
    """A client's command. revoked: the logins that it ends, once it is acknowledged."""

    client: Client
    revoked: list[tuple[str, str]] = field(default_factory=list)


class History:
    """Changes at any shard, while shards crash, are cut off, join, and are restored.

    Each shard has one node. Each password is given only once, so it never becomes right again.
    """

    def __init__(self, net: Net, seed: int) -> None:
        self.net, self.rng = net, Random(seed)
        self.down: dict[str, MemoryEnv] = {}
        self.given: list[tuple[str, str]] = []
        self.revoked: set[tuple[str, str]] = set()
        self.running: list[Change] = []
        self.spare = list("defghijklmnopqrstuvwxyz")
        halves(net, "abc")
        self.backup = backup_of(net, "b")
        self.restorable = "b"
        for world in net.worlds.values():
            world.machine.set_wall_ms(world.machine.wall_ms() + self.rng.randrange(-9000, 9000))
        net.delay_ms = lambda: self.rng.choice((0, 0, 1, 20))

    def change(self) -> None:
        rng, user = self.rng, self.rng.choice(("ada", "bob"))
        world = self.net.worlds[rng.choice(sorted(self.net.worlds))]
        change, password = Change(world.client()), f"p{len(self.given)}"
        kind = rng.choice(("add", "add", "edit", "delete", "delete", "load", "drop"))
        if kind == "add":
            self.given.append((user, password))
            reply = change.client("ACL", "SETUSER", user, "on", f">{password}")
        elif kind == "edit":
            reply = change.client("ACL", "SETUSER", user, f"~{rng.random()}")
        elif kind == "delete":
            # A password that is still on its way may be given after this deletion.
            change.revoked = [
                login
                for login in self.given
                if login[0] == user and any(logs_in(w, *login) for w in self.net.worlds.values())
            ]
            reply = change.client("ACL", "DELUSER", user)
        elif kind == "load":
            reply = change.client("FUNCTION", "LOAD", "REPLACE", library(user, rng.random()))
        else:
            reply = change.client("FUNCTION", *rng.choice((("DELETE", user), ("FLUSH",))))
        if reply is PENDING:
            self.running.append(change)

    def crash(self) -> None:
        if len(self.net.worlds) > 1:
            name = self.rng.choice(sorted(self.net.worlds))
            self.running = [each for each in self.running if each.client.world.name != name]
            # Machines with one seed would draw the same run id, and take each other for themselves.
            self.down[name] = vanish(self.net, name).crash_clone(1.0, self.rng.randrange(1 << 30))

    def cut(self) -> None:
        self.net.cut(*self.rng.choices(list(self.net.worlds.values()), k=2))

    def heal(self) -> None:
        self.net.heal()
        while self.down:
            name, disk = self.down.popitem()
            self.net.world(name, machine=disk, beside="" if name == "a" else "a")

    def grow(self) -> None:
        if len(self.net.worlds) + len(self.down) < 5:
            self.net.world(self.spare.pop(0), cluster="new", beside="a")

    def restore(self) -> None:
        """Replace shard b by its backup, which lacks all changes since the last restore."""
        self.heal()
        self.wait_until(self.know_each_other)
        vanish(self.net, self.restorable)
        self.restorable = self.spare.pop(0)
        bring_back(self.net, self.backup, self.restorable, beside="a")
        self.wait_until(lambda: not shard(self.net, self.restorable).is_idle)
        assert run(self.net, self.restorable, "GET", LOW) == b"old"
        for _ in range(3):
            self.change()
            self.wait(100)
        self.backup = backup_of(self.net, self.restorable)

    def wait(self, ms: int) -> None:
        """Let time pass, and check that no revoked login works anywhere."""
        step_ms = 1
        while ms > 0:
            for change in list(self.running):
                if (reply := change.client.result()) is not PENDING:
                    self.running.remove(change)
                    if not isinstance(reply, ErrorReply):
                        self.revoked.update(change.revoked)
            for user, password in self.revoked:
                for name, world in self.net.worlds.items():
                    found = world.node.users.get(user)
                    is_known = found is not None and found.accepts(password.encode())
                    assert not (is_known and logs_in(world, user, password)), (name, user, password)
            self.net.advance(step_ms)
            ms, step_ms = ms - step_ms, min(2 * step_ms, 200)

    def wait_until(self, is_so: Callable[[], bool]) -> None:
        until_ms = self.net.now_ms + 60_000
        while not is_so():
            assert self.net.now_ms < until_ms
            self.wait(500)

    def know_each_other(self) -> bool:
        shards = [shard(self.net, name) for name in self.net.worlds]
        ids = {each.shard_id for each in shards}
        return all(each.whole_map().present.keys() == ids for each in shards)

    def check_converged(self) -> None:
        self.heal()

        def are_equal() -> bool:
            nodes = [world.node for world in self.net.worlds.values()]
            states = [(node.users.texts(), node.libraries.texts()) for node in nodes]
            return states == states[:1] * len(states)

        self.wait_until(lambda: self.know_each_other() and not self.running and are_equal())
        self.wait_until(lambda: run(self.net, "a", "ACL", "DELUSER", "ada", "bob") in range(3))
        assert not any(accepting(self.net, *login) for login in self.given)
        assert run(self.net, "a", "GET", HIGH) == b"old"


@needs_lua
@pytest.mark.parametrize("seed", range(deep(5)))
def test_all_shards_converge_and_an_acknowledged_deletion_holds(net: Net, seed: int) -> None:
    history = History(net, SEED * 1000 + seed)
    weights = {
        history.change: 40,
        history.crash: 2,
        history.cut: 2,
        history.heal: 10,
        history.grow: 1,
        history.restore: 1,
    }
    for event in history.rng.choices(list(weights), list(weights.values()), k=60):
        event()
        history.wait(history.rng.choice((0, 0, 3, 50, 400, 1500)))
    history.check_converged()
