"""What happens to a system while the writers are at work.

Each event is a generator with two pauses. It prepares, and waits for its time, which is mostly in
the middle of a round. Then it happens, and waits until the writers have finished. Then it ends what
has lasted.
"""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import marram
from marram.cli.app import run as run_command
from marram.lab.prove.machine import Machine
from tests.slow_disks import slow_sync_ms
from tests.system.stress.copies import Copies
from tests.system.stress.lives import Lives
from tests.system.stress.plan import LIVES, RETURNS
from tests.system.stress.processes import check_alive, until
from tests.system.stress.systems import Foreign, System
from tests.system.stress.wires import Resp
from tests.system.stress.writers import Writer

Event = Iterator[None]


def _at_once(happen: Callable[[Events], None]) -> Callable[[Events], Event]:
    """An event that needs no preparation, and does not last."""

    def event(self: Events) -> Event:
        yield
        happen(self)
        yield

    return event


def _of_lives(happen: Callable[[Lives], None]) -> Callable[[Events], Event]:
    """An event that changes which shards there are. It prepares with a backup of each."""

    def event(self: Events) -> Event:
        self._lives.back_up()
        self._system.allowed.add("Conflict")
        yield
        happen(self._lives)
        yield

    return event


class Events:
    """Has a method for each name in plan.EVENTS."""

    def __init__(self, system: System, writers: list[Writer], copies: Copies) -> None:
        self._system, self._writers, self._copies = system, writers, copies
        self._random = system.plan.random("events")
        if system.plan.events & {*LIVES, *RETURNS}:
            self._lives = Lives(system, writers)
            self._lives.back_up()

    def of(self, name: str) -> Event:
        return getattr(self, name.replace(" ", "_"))()

    # -- upkeep and copies -------------------------------------------------------------------------

    @_at_once
    def checkpoint(self) -> None:
        self._system.call("checkpoint")

    @_at_once
    def compact(self) -> None:
        self._system.call("compact")

    @_at_once
    def verify(self) -> None:
        assert self._system.call("verify"), "verify() has found damage"

    @_at_once
    def hot_backup(self) -> None:
        self._copies.backup()

    @_at_once
    def hot_dump(self) -> None:
        self._copies.dump()

    @_at_once
    def hot_rdb(self) -> None:
        self._copies.rdb()

    def script(self) -> Event:
        """A script keeps the server busy, for longer than another one needs to start."""
        server, threshold = self._system.holder, ("CONFIG", "SET", "busy-reply-threshold")
        yield
        # An operation of several calls may be refused after its write.
        self._system.allowed |= {"Busy", "OutcomeUnknown"}
        assert server.ask(*threshold, "1") == b"OK"
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(server.ask, "EVAL", "for i = 1, 5e8 do end", "0")
            until("the script to begin", lambda: running.done() or not server.ask("PING"))
            yield
        assert not (error := running.exception()) or "is stopping" in str(error), error
        until("the usual threshold", lambda: server.ask(*threshold, "5000"))

    # -- disks -------------------------------------------------------------------------------------

    def slow(self) -> Event:
        yield
        machine = self._system.victim()
        machine.set_slow(self._random.choice((2, 10, 80)))
        yield
        machine.set_slow(0)

    def all_slow(self) -> Event:
        """It begins before the writers, so the round's other event comes during a sync."""
        machines = [machine for machine in self._system.machines if machine.pid]
        for machine in machines:
            machine.set_slow(slow_sync_ms(self._system.plan.seed))
        yield
        yield
        for machine in machines:
            machine.set_slow(0)

    def full(self) -> Event:
        yield
        self._system.is_disk_full = True
        self._system.holder.set_full(True)
        yield
        self._system.holder.set_full(False)
        until("room for a write", self._system.has_room)

    # -- processes that end ------------------------------------------------------------------------

    @_at_once
    def reopen(self) -> None:
        machine = self._victim()
        self._system.shut_down(machine)
        self._copies.between_lives()
        self._system.bring_up(machine)

    @_at_once
    def kill(self) -> None:
        system = self._system
        if isinstance(system, Foreign):
            system.disturb()
            system.server.kill()
            system.server.start()
            return
        machine = self._victim()
        machine.kill(spares_children=self._random.random() < 0.7)
        system.bring_up(machine)

    @_at_once
    def power(self) -> None:
        machine = self._victim()
        self._system.kill_all_on(machine)
        machine.lose_unsynced(self._random)
        self._system.bring_up(machine)

    @_at_once
    def restore(self) -> None:
        """The store is closed, its machine is lost, and another starts from the bucket."""
        machine = self._victim()
        self._system.shut_down(machine)
        shutil.rmtree(machine.data)
        self._system.bring_up(machine)

    @_at_once
    def pause(self) -> None:
        """A server stops. In a cluster it stays stopped until the others have a leader."""
        system, machine = self._system, self._system.victim()
        others = [node for node in system.nodes if node is not machine]
        machine.send_signal(signal.SIGSTOP)
        if system.plan.system == "cluster" and others:
            until("an election", lambda: any(node.is_primary() for node in others))
        machine.send_signal(signal.SIGCONT)

    def _victim(self) -> Machine:
        machine = self._system.victim()
        check_alive(machine)
        self._system.disturb()
        return machine

    # -- shared directories, and forks -------------------------------------------------------------

    def visit(self) -> Event:
        """A second process takes over some writers. So the store moves to an owner, and back."""
        system = self._system
        visitor = system.new_visitor()
        yield
        system.expect_move()
        system.admit(visitor)
        yield
        system.visitor = None
        if visitor.pid:
            system.close_program(visitor)
        keeps_owner = "hold" in system.plan.operations or {"feed", "bucket"} & {*system.plan.copies}
        if not (keeps_owner or system.resident) and self._random.random() < 0.7:
            until("the owner to give the store back", lambda: not system.owner())

    def owner(self) -> Event:
        """The owner is killed during a visit."""
        visit = self.visit()
        next(visit)
        yield
        next(visit)
        self._system.disturb()
        self._system.kill_owner()
        yield
        next(visit, None)

    def fork(self) -> Event:
        yield
        if self._system.plan.system == "shared":
            self._system.expect_move()
        for writer in self._writers:
            writer.forks = 3
        yield
        for writer in self._writers:
            writer.forks = 0

    # -- replicas and clusters ---------------------------------------------------------------------

    @_at_once
    def replica(self) -> None:
        """The replica is killed, and may lose its disk."""
        system, replica = self._system, self._system.replica
        if "acks" in system.plan.traits:
            system.disturb()
        check_alive(replica)
        replica.kill()
        if self._random.random() < 0.5:
            shutil.rmtree(replica.data)
        system.bring_up(replica)

    @_at_once
    def failover(self) -> None:
        """The primary is killed, and comes back as a replica, at other ports."""
        system = self._system
        old, new = self._victim(), system.replica
        position = old.position()
        until("the replica to catch up", lambda: new.has_reached(position))
        old.kill()
        assert new.ask("REPLICAOF", "NO", "ONE") == b"OK"
        del new.role["replica_of"]
        system.holder, old.role["replica_of"] = new, new.at("frame")
        system.connect()
        system.servers.move(old)
        system.bring_up(old)

    @_at_once
    def handover(self) -> None:
        old = self._system.leader()
        until(
            "a handover",
            lambda: (
                self._system.leader() is not old
                or run_command(["cluster", "handover", *self._system.where()]) == 0
            ),
        )

    @_at_once
    def slots(self) -> None:
        """A shard takes the slots of some writers, and a range of others."""
        node = self._random.choice(self._system.nodes)
        self._system.allowed.add("Conflict")
        tags = [writer.shape.prefix.decode() for writer in self._writers]
        tags = self._random.sample(tags, self._random.randint(1, len(tags)))
        slots = {
            until("a slot", lambda tag=tag: node.ask("CLUSTER", "KEYSLOT", tag)) for tag in tags
        }
        slots |= set(range(first := self._random.randrange(16_000), first + 100))
        with suppress(marram.NotLeader), closing(Resp(node.address)) as connection:
            connection.ask("CLUSTER", "TAKE", ",".join(map(str, sorted(slots))))

    grow = _of_lives(Lives.grow)
    retire = _of_lives(Lives.retire)
    rewind = _of_lives(Lives.rewind)
    give_up = _of_lives(Lives.give_up)
    stranger = _of_lives(Lives.stranger)
    misuse = _of_lives(Lives.misuse)
    impostor = _of_lives(Lives.impostor)
    absentee = _of_lives(Lives.absentee)
    haunt = _of_lives(Lives.haunt)
    blackout = _of_lives(Lives.blackout)
    latecomer = _of_lives(Lives.latecomer)
    overfill = _of_lives(Lives.overfill)
