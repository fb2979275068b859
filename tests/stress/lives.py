"""Shards are added, retired, lost and brought back, while the program's handle stays open.

At most one shard answers for a key, and its answer is the model's. Only a writer whose slot was on
a lost shard may find an earlier state, once. Writers pause while a shard is lost, and moves do not.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of, union
from tests.stress.copies import check_command
from tests.stress.processes import until
from tests.stress.servers import Server, Shards
from tests.stress.writers import Writer


def _entry(node: Server) -> dict[str, Any]:
    """What a node says of its shard."""
    return json.loads(until("a status", lambda: node.ask("CLUSTER", "STATUS")))["groups"][0]


def _share(node: Server) -> Slots:
    return Slots.read((node.ask("CLUSTER", "SHARE") or b"").decode())


class Lives:
    """The events that change which shards there are."""

    def __init__(self, system: Shards, writers: list[Writer]) -> None:
        self._system, self._writers = system, writers
        self._random = system.plan.random("lives")
        self._backups: dict[Server, list[tuple[Path, str]]] = {}  # each with the shard's id then
        self._freed: list[Server] = []  # no node has their addresses any more
        self._strangers: list[Server] = []

    def back_up(self) -> None:
        """Back up each shard. Call it while no writer is at work."""
        for node in self._system.nodes:
            made = self._backups.setdefault(node, [])
            name = f"life-{len(made)}"
            until("a backup", lambda node=node, name=name: node.ask("BACKUP", name))
            made.append((self._system.backups(node.name) / name, _entry(node)["id"]))

    def grow(self) -> None:
        self._system.add_shard()
        with self._paused():
            self.back_up()
        self._command("rebalance", "--yes")
        self._check()

    def retire(self) -> None:
        node = self._victim()
        shard_id = _entry(node)["id"]
        self._await_rest()
        self._command("rebalance", "--weight", f"{shard_id}=0", "--yes")
        with self._paused():
            self._await_rest()
            self._system.call("count")  # so that the handle knows a shard that stays
            self._command("remove", shard_id)
            self._system.shut_down(node)
            self._drop(node)
        self._check()

    def rewind(self) -> None:
        system, old = self._system, self._victim()
        backups, shard_id = self._backups.pop(old), _entry(old)["id"]
        del backups[self._random.randrange(len(backups)) + 1 :]
        backup, its_id = backups[-1]
        with self._losing(old):
            new = system.new_shard(self._random.choice(system.nodes))
            if self._random.random() < 0.5:
                new.address = self._freed.pop().address
            check_command("restore", backup, "--dir", new.data)
            new.engine = old.engine
            replaces = ["--replaces", shard_id] * (its_id != shard_id)
            self._command("recover", "--dir", new.data, "--yes", *replaces)
            system.admit(new)
            self._backups[new] = backups
        self._check()

    def give_up(self) -> None:
        node = self._victim()
        shard_id = _entry(node)["id"]
        with self._losing(node):
            self._command("remove", shard_id, "--force", "--yes")
        self._check()

    def stranger(self) -> None:
        """Another cluster with the same password begins at an address that this one has used."""
        if not self._freed:
            self.retire()
        server = self._system.new_shard(None)
        server.address = self._freed.pop().address
        self._system.bring_up(server)
        until("a write", lambda: server.ask("SET", "{w0}stranger", "v"))
        self._strangers.append(server)
        self._check()

    def misuse(self) -> None:
        """The backup of a part is started with the command line of some node."""
        system = self._system
        self._await_rest()
        node = min(system.nodes, key=lambda each: len(_share(each)))
        if _share(node) == ALL_SLOTS:
            return
        server = system.new_shard(self._random.choice([None, *system.nodes]))
        server.engine = node.engine
        until("a backup", lambda: node.ask("BACKUP", server.name))
        check_command("restore", system.backups(node.name) / server.name, "--dir", server.data)
        try:
            system.bring_up(server)
        except AssertionError as error:
            assert "`marram cluster recover`" in str(error), error
        else:
            raise AssertionError("a part has founded a shard")
        system.machines.remove(server)
        self._check()

    def _command(self, name: str, *arguments: object) -> None:
        check_command("cluster", name, *self._system.where(), *arguments)

    def _victim(self) -> Server:
        """A shard whose end the cluster survives."""
        if len(self._system.nodes) < 2:
            self.grow()
        self._system.disturb()
        return self._random.choice(self._system.nodes)

    def _drop(self, node: Server) -> None:
        system = self._system
        node.kill()
        system.nodes.remove(node)
        system.machines.remove(node)
        system.holder = system.nodes[0]
        self._freed.append(node)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        with ExitStack() as stack:
            for writer in self._writers:
                stack.enter_context(writer.paused())
            yield

    @contextmanager
    def _losing(self, node: Server) -> Iterator[None]:
        """Lose a shard, and let the block mend that."""
        system = self._system
        with self._paused():
            is_known = _share(node) != ALL_SLOTS
            system.call("count")  # so that the handle knows all shards that have slots
            is_known &= _share(node) != ALL_SLOTS
            self._drop(node)
            safe = union(map(_share, system.nodes))
            yield
            self._await_rest()
            if not is_known or safe == NO_SLOTS:
                system.connect()
            for writer in self._writers:
                if slot_of(writer.shape.prefix) not in safe:
                    writer.go_back()

    def _await_rest(self) -> None:
        nodes = self._system.nodes

        def is_at_rest() -> bool:
            is_moving = any({"arriving", "leaving", "swept"} & _entry(n).keys() for n in nodes)
            return not is_moving and union(map(_share, nodes)) == ALL_SLOTS

        until("every slot to have an owner", is_at_rest)
        self._system.await_shards()

    def _check(self) -> None:
        """Ask every node directly, because a handle would hide a second owner."""
        nodes = self._system.nodes
        with self._paused():
            self._await_rest()
            assert sum(len(_share(node)) for node in nodes) == len(ALL_SLOTS), "two owners"
            shown = [key for node in nodes for key in node.ask("KEYS", "{w*")]
            assert sorted(shown) == sorted(key for each in self._writers for key in each.state)
            for writer in self._writers:
                writer.check_store()
        for server in self._strangers:
            assert server.ask("KEYS", "*") == [b"{w0}stranger"], "the stranger's keys have changed"
            assert _share(server) == ALL_SLOTS, "two clusters have merged"
