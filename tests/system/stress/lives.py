"""Shards are added, retired, lost and brought back, while the program's handle stays open.

At most one shard answers for a key, and its answer is the model's. Only a writer whose slot was on
a lost shard may find an earlier state, once. Writers pause while a shard is lost, and moves do not.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from marram.cli.app import run as run_command
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots, slot_of, union
from marram.foundation.env import posix_env
from marram.server.raft.recover import recover
from tests.system.stress.copies import check_command
from tests.system.stress.processes import until
from tests.system.stress.servers import Server, Shards
from tests.system.stress.writers import Writer


def _entry(node: Server) -> dict[str, Any]:
    """What a node says of its shard."""
    return json.loads(until("a status", lambda: node.ask("CLUSTER", "STATUS")))["groups"][0]


def _reasons(node: Server) -> set[str]:
    status = json.loads(until("a status", lambda: node.ask("CLUSTER", "STATUS")))
    return {each["reason"] for each in status["details"]}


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

    def rewind(self) -> Server:
        """Returns the machine that was lost."""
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
        return old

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

    # -- returns -----------------------------------------------------------------------------------

    def impostor(self) -> None:
        """The backup of a live shard is recovered, where the command's guard reaches no node."""
        system, live = self._system, self._victim()
        copy = self._restored(live, self._random.choice(system.nodes))
        recover(posix_env(), str(copy.data), is_sure=True)
        self._check_refused(copy)

    def absentee(self) -> None:
        """A node that was down is recovered, and started at the address that its leader dials."""
        system, live = self._system, self._victim()
        node = system.new_shard(None)
        node.role["cluster"] = live.at("frame")
        self._await_rest()
        system.bring_up(node)
        until("a node to join", lambda: _reasons(node) <= {"one_voter"})
        node_id = node.ask("CLUSTER", "MYID").decode()
        system.shut_down(node)
        other = next(each for each in system.nodes if each is not live)
        where = ["--connect", system.servers.url([other]), "--dir", str(node.data)]
        assert run_command(["cluster", "recover", *where, "--yes"]), "the guard lets it pass"
        recover(posix_env(), str(node.data), is_sure=True)
        self._check_refused(node, node_id)

    def haunt(self) -> None:
        """The machine of a replaced shard boots. It acknowledges no write."""
        system, old = self._system, self.rewind()
        if old in self._freed:
            self._freed.remove(old)
        else:
            system.servers.move(old)
        system.machines.append(old)
        system.bring_up(old)
        slots = Slots.of(*(range(first, last + 1) for first, last in _entry(old)["slots"]))
        keys = [f"ghost{n}" for n in range(20) if slot_of(b"ghost%d" % n) in slots]

        def has_ended() -> bool:
            for key in keys:
                assert not old.ask("SET", key, "v"), "a replaced shard takes a write"
            return bool(_reasons(old) & {"shard_ended", "removed"})

        until("a replaced shard to end", has_ended)
        self._dismiss(old)

    def blackout(self) -> None:
        """A shard is retired. The others are lost in turn, and return from backups before that."""
        system = self._system
        while len(system.nodes) < 3:
            self.grow()
        self._back_up_at_rest()
        self.retire()
        *lost, witness = system.nodes
        with self._losing(*lost, witness, spares=witness):
            first = self._recovered(lost[0], witness)
            until("news of the removal", lambda: len(self._known_to(first)) == len(lost) + 1)
            self._drop(witness)
            for old in (*lost[1:], witness):
                self._recovered(old, first)
        self._check()

    def latecomer(self) -> None:
        """All shards are lost, and restored without the newest. That one boots after a write."""
        system, others = self._system, list(self._system.nodes)
        self._back_up_at_rest()
        system.add_shard()
        self._command("rebalance", "--yes")
        late, shard_id = system.nodes[-1], _entry(system.nodes[-1])["id"]
        keys = [f"late{n}" for n in range(99) if slot_of(b"late%d" % n) in _share(late)]
        with self._losing(*system.nodes):
            first = self._recovered(others[0], None)
            for old in others[1:]:
                self._recovered(old, first)
        self._check()
        owner = next(node for node in system.nodes if slot_of(keys[0].encode()) in _share(node))
        until("a write", lambda: owner.ask("SET", keys[0], "new"))
        late.role |= {"cluster": first.at("frame")}
        system.machines.append(late)
        system.bring_up(late)
        until("a report", lambda: "unknown_shard" in _reasons(owner))
        self._command("remove", shard_id[:8], "--force", "--yes")
        until("the stranger to end", lambda: "shard_ended" in _reasons(late))
        assert owner.ask("GETDEL", keys[0]) == b"new", "a write after the recovery is lost"
        self._dismiss(late)

    def overfill(self) -> None:
        """A small cache is asked to take more than it holds. It stops, and has evicted nothing."""
        system = self._system
        system.add_shard()
        self._await_rest()
        cache, own, moving = system.nodes[-1], slot_of(b"own"), slot_of(b"moving")
        until("a move", lambda: cache.ask("CLUSTER", "TAKE", str(own)))
        until("a slot", lambda: own in _share(cache))
        self._await_rest()
        source = next(node for node in system.nodes if moving in _share(node))
        fill = {
            cache: [f"{{own}}{n}" for n in range(10)],
            source: [f"{{moving}}{n}" for n in range(60)],
        }
        for node, keys in fill.items():
            for key in keys:
                until(
                    "a write",
                    lambda node=node, key=key: node.ask("SET", key, os.urandom(5000).hex()),
                )
        assert cache.ask("CONFIG", "SET", "maxmemory", "200000", "maxmemory-policy", "allkeys-lru")
        assert cache.ask("CLUSTER", "TAKE", str(moving))
        until("the move to stop", lambda: "evict at most half" in _entry(cache).get("trouble", ""))
        self._command("rebalance", "--cancel")
        assert cache.ask("CONFIG", "SET", "maxmemory", "0")
        for node, keys in fill.items():
            assert node.ask("DEL", *keys) == len(keys), "a move that cannot fit has cost keys"
        self._check()

    def _back_up_at_rest(self) -> None:
        with self._paused():
            self._await_rest()
            self.back_up()

    def _restored(self, old: Server, contact: Server | None) -> Server:
        """A server that has not started, with the newest backup of another."""
        new = self._system.new_shard(contact)
        new.engine = old.engine
        check_command("restore", self._backups[old][-1][0], "--dir", new.data)
        return new

    def _recovered(self, old: Server, contact: Server | None) -> Server:
        """Bring a lost shard back, without waiting for the others."""
        system, new = self._system, self._restored(old, contact)
        recover(posix_env(), str(new.data), is_sure=True)
        system.bring_up(new)
        system.nodes.append(new)
        system.holder = system.nodes[0]
        return new

    def _known_to(self, node: Server) -> list[object]:
        return json.loads(node.ask("CLUSTER", "STATUS") or '{"groups": []}')["groups"]

    def _check_refused(self, copy: Server, node_id: str = "") -> None:
        """Start a recovered copy of a live shard, which must end. node_id: to remove then."""
        self._system.bring_up(copy)

        def has_ended() -> bool:
            assert _share(copy) == NO_SLOTS, "a copy has replaced a live shard"
            return "shard_ended" in _reasons(copy)

        until("a copy of a live shard to end", has_ended)
        if node_id:
            self._command("remove", node_id)
        self._dismiss(copy)

    def _dismiss(self, outsider: Server) -> None:
        self._system.shut_down(outsider)
        self._system.machines.remove(outsider)
        self._check()

    # -- steps -------------------------------------------------------------------------------------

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
        system.holder = next(iter(system.nodes), node)
        self._freed.append(node)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        with ExitStack() as stack:
            for writer in self._writers:
                stack.enter_context(writer.paused())
            yield

    @contextmanager
    def _losing(self, *nodes: Server, spares: Server | None = None) -> Iterator[None]:
        """Lose shards, and let the block mend that. spares: one of them that the block drops."""
        system = self._system
        with self._paused():
            system.disturb()
            is_known = ALL_SLOTS not in map(_share, nodes)
            system.call("count")  # so that the handle knows all shards that have slots
            is_known &= ALL_SLOTS not in map(_share, nodes)
            for node in nodes:
                if node is not spares:
                    self._drop(node)
            safe = union(_share(node) for node in system.nodes if node is not spares)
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
