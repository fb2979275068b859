"""An administrator's life, drawn from a seed: on a server, a primary with replicas, and a cluster.

The model is the set of logins that the administrator means to work. After each step every login
that ever existed, and none, is tried on every node:

* A login that the model refuses is refused, or `status` or `doctor` names that node in a problem or
  a note. Only a careless step, which changes one users file of several, may need that excuse.
* A login that the model accepts is accepted, with the same excuse.
* A node that has a password never serves a client that has not logged in, with no excuse.
* When nothing is half done, no note is left.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Any

import pytest

from marram.foundation.env.layout import write_new
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.server.raft.recover import recover
from marram.storage.tools.backup import backup
from marram.storage.tools.restore import restore
from tests.cli.running import Cli
from tests.depth import SEED, deep
from tests.server.node.harness import World
from tests.server.node.replicas import port_of
from tests.server.test_problems import Shard, knowing, shard  # noqa: F401
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

Login = tuple[str, str]
FILE = "/users.acl"
STEPS = 14
NODES_MAX = 4
KINDS = ("server", "replicas", "cluster")
ABOUT_ACCESS = ("users differ", "other passwords", "no login", "wrong password", "not compared")


class Life:
    """The nodes, and the model.

    passwords: those of "default" that should work; the first is the servers' own. [] for none.
    users: the password of each other user. is_split: the nodes' users files may differ.
    """

    def __init__(self, seed: int, net: Shard, cli: Cli) -> None:
        self.rng, self.net, self.cli = random.Random(seed), net, cli
        self.kind = KINDS[seed % len(KINDS)]
        self.passwords: list[str] = []
        self.users: dict[str, str] = {}
        self.has_file = self.is_split = False
        self.known: list[Login] = []
        self.backups: list[tuple[MemoryEnv, dict[str, str]]] = []
        self.story: list[str] = []
        self.names = iter("abcdefghijklmnopqrstuvwxyz")
        self.found(MemoryEnv(seed=seed))

    def live(self) -> None:
        steps: list[Callable[[], None]] = [
            *[self.add_user, self.change_password, self.restart, self.hand_over] * 2,
            *[self.delete_user, self.reload_password, self.use_a_file, self.save, self.load],
            *[self.add_node, self.back_up, self.restore],
        ]
        for _ in range(STEPS):
            self.take(self.rng.choice(steps))

    @property
    def told(self) -> str:
        return ", ".join(self.story)

    def take(self, step: Callable[[], None]) -> None:
        self.story.append(step.__name__)
        step()
        self.net.advance(300)
        self.check()

    # -- the nodes ---------------------------------------------------------------------------------

    @property
    def nodes(self) -> list[str]:
        return list(self.net.running())

    @property
    def leader(self) -> str:
        for _ in range(100):
            for name, world in self.net.running().items():
                if world.node.replication.is_leading:
                    return name
            self.net.advance(100)
        raise AssertionError(f"no leader after {self.told}")

    def start(self, name: str, machine: MemoryEnv, **role: str) -> None:
        settings = knowing(self.passwords[0] if self.passwords else "")
        settings.users_file = FILE if self.has_file else ""
        self.net.world(name, machine=machine, settings=settings, **role)
        self.net.advance(1500)

    def found(self, machine: MemoryEnv) -> None:
        self.start(next(self.names), machine, cluster="new" if self.kind == "cluster" else "")
        for _ in range({"server": 0, "replicas": 1, "cluster": 2}[self.kind]):
            self.add_node()

    def ask(self, name: str, *words: str) -> None:
        reply = self.net.ask(name, *words)
        assert not isinstance(reply, ErrorReply), (name, words, reply, self.told)

    def file_of(self, name: str) -> bytes:
        return read(self.net.worlds[name].machine, FILE)

    def new_password(self, user: str) -> str:
        self.known.append((user, f"secret{len(self.known)}"))
        return self.known[-1][1]

    def change(self, *words: str) -> None:
        """An ACL command. With a file it goes to each node, unless the administrator forgets."""
        if not self.has_file:
            self.ask(self.leader, "ACL", *words)
            return
        is_careless = len(self.nodes) > 1 and self.rng.random() < 0.3
        self.is_split |= is_careless
        for name in [self.leader] if is_careless else self.nodes:
            self.ask(name, "ACL", *words)
            self.ask(name, "ACL", "SAVE")

    # -- the steps ---------------------------------------------------------------------------------

    def add_user(self) -> None:
        user = self.rng.choice(["ann", "bob", "eve"])
        self.users[user] = self.new_password(user)
        self.change("SETUSER", user, "reset", "on", f">{self.users[user]}", "~*", "+@read")

    def delete_user(self) -> None:
        if self.users:
            user = self.rng.choice(sorted(self.users))
            del self.users[user]
            self.change("DELUSER", user)

    def reload_password(self, password: str = "") -> None:
        """SIGHUP on each node: the first password, or a change without the runbook."""
        self.passwords = [password or self.new_password("default")]
        for name in self.rng.sample(self.nodes, len(self.nodes)):
            self.ask(name, "CONFIG", "SET", "requirepass", self.passwords[0])
        self.net.advance(2000)

    def change_password(self) -> None:
        """The runbook, with other events between its steps. Its last step may be forgotten."""
        if not self.passwords:
            self.reload_password()
            return
        self.passwords.append(self.new_password("default"))
        self.change("SETUSER", "default", f">{self.passwords[1]}")
        self.take(self.rng.choice([self.restart, self.add_node, self.hand_over, self.back_up]))
        self.reload_password(self.passwords[1])
        if self.rng.random() < 0.5:
            self.change("SETUSER", "default")

    def use_a_file(self) -> None:
        """Give every node the same file, and restart it. The file may be one of Redis."""
        lines = [f"user {user} on >{password} ~* +@read\n" for user, password in self.users.items()]
        lines += self.rng.choice([[], ["user default on nopass ~* &* +@all\n"]])
        had_file, self.has_file, self.is_split = self.has_file, True, False
        for name in self.nodes:
            write(self.net.worlds[name].machine, FILE, "".join(lines).encode())
            if had_file:
                self.ask(name, "ACL", "LOAD")
            else:
                self.restart(name)

    def save(self) -> None:
        if self.has_file:
            self.ask(self.rng.choice(self.nodes), "ACL", "SAVE")

    def load(self) -> None:
        if self.has_file:
            self.ask(self.rng.choice(self.nodes), "ACL", "LOAD")

    def restart(self, name: str = "") -> None:
        name = name or self.rng.choice(self.nodes)
        self.net.stop(name)
        self.start(name, self.net.worlds[name].machine)

    def add_node(self) -> None:
        if self.kind != "server" and len(self.nodes) < NODES_MAX:
            leader, machine = self.leader, MemoryEnv(seed=self.rng.randrange(1 << 30))
            if self.has_file:
                write(machine, FILE, self.file_of(leader))
            role = {"cluster" if self.kind == "cluster" else "of": leader}
            self.start(next(self.names), machine, **role)

    def hand_over(self) -> None:
        old = self.leader
        if self.kind == "cluster":
            self.ask(old, "CLUSTER", "HANDOVER")
        elif self.kind == "replicas":
            new = self.rng.choice([name for name in self.nodes if name != old])
            self.net.settle()  # a replica that lags would lose the last change
            assert self.net.worlds[new].store.last == self.net.worlds[old].store.last
            self.ask(new, "REPLICAOF", "NO", "ONE")
            for name in sorted(set(self.nodes) - {new}):
                self.ask(name, "REPLICAOF", new, str(port_of(new)))
        self.net.advance(1500)

    def back_up(self) -> None:
        world, folder = self.net.worlds[self.leader], f"/backup{len(self.backups)}"
        backup(world.store, folder)
        self.backups.append((world.machine.crash_clone(1.0, 0), dict(self.users)))

    def restore(self) -> None:
        """All nodes are lost. The new ones get the present password, and the present users file."""
        if not self.backups or self.is_split or len(self.net.worlds) > 18:
            return
        number = self.rng.randrange(len(self.backups))
        disk, users = self.backups[number]
        machine = MemoryEnv(seed=self.rng.randrange(1 << 30))
        copy(disk, machine, f"/backup{number}")
        restore(machine, f"/backup{number}", "/data")
        if self.kind == "cluster":
            recover(machine, "/data", is_sure=True)
        if self.has_file:
            write(machine, FILE, self.file_of(self.leader))
        else:
            self.users = dict(users)  # they are data
        for name in self.nodes:
            self.net.stop(name)
        self.found(machine)

    # -- the checks --------------------------------------------------------------------------------

    def check(self) -> None:
        wrong = {}
        meant = {*self.users.items(), *(("default", each) for each in self.passwords)}
        for name, world in self.net.running().items():
            is_open = not isinstance(ask_once(world, "PING"), ErrorReply)
            assert is_open == (not self.passwords), (name, self.told)
            accepted = {login for login in self.known if ask_once(world, "AUTH", *login) == OK}
            if accepted != meant:
                wrong[name] = accepted ^ meant
        assert self.is_split or not wrong, (wrong, self.told)
        said = self.findings()
        for name, logins in wrong.items():
            assert f"at {name}:7379" in said, (name, logins, said, self.told)
        assert self.is_split or len(self.passwords) > 1 or not said, (said, self.told)

    def findings(self) -> str:
        """What `doctor` says about access. In a cluster, that is what `status` says."""
        found = json.loads(self.cli("doctor", "--connect", f"{self.leader}:7379", "--json").out)
        return " ".join(each["problem"] for each in found if each["name"] in ABOUT_ACCESS)


def ask_once(world: World, *words: str) -> Any:
    """A new client's only command. A wrong login gets no answer yet."""
    client = world.client()
    reply = client(*words)
    client.close()
    return reply


def read(machine: MemoryEnv, path: str) -> bytes:
    file = machine.open(path)
    try:
        return file.read(file.size(), 0)
    finally:
        file.close()


def write(machine: MemoryEnv, path: str, data: bytes) -> None:
    write_new(machine, path, lambda _: data)


def copy(source: MemoryEnv, target: MemoryEnv, folder: str) -> None:
    target.make_dir(folder)
    for name in source.list_dir(folder):
        write(target, f"{folder}/{name}", read(source, f"{folder}/{name}"))


@pytest.mark.parametrize("seed", sorted({1042, *range(SEED * 1000, SEED * 1000 + deep(30))}))
def test_no_node_accepts_a_login_that_it_should_not_unless_it_is_named(
    seed: int,
    shard: Shard,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    capfdbinary: pytest.CaptureFixture[bytes],
) -> None:
    Life(seed, shard, Cli(monkeypatch, capfdbinary)).live()
