"""The systems that can be tested: which programs run on which machines, and how clients reach them.

A system starts all its servers itself, on ports that it keeps bound (relay.py), and has no option
that names another server. marram's logs and memtables are made small, so that checkpoints, flushes,
compactions and full copies happen within seconds.

Not here: the programs of other projects (others.py).
Threading: the thread that runs the faults; client() from any.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import marram
from marram.errors import Error
from marram.foundation.coding.slots import slot_of
from marram.foundation.env.current import system as operating_system
from marram.foundation.protocol.replies import ErrorReply, Verbatim
from marram.lab.prove.clients import (
    TIMEOUT_S,
    Client,
    HandleClient,
    RespClient,
    WorkerClient,
    exchange,
)
from marram.lab.prove.machine import Machine
from marram.lab.prove.plan import Plan
from marram.lab.prove.relay import HOST, RELAY_HOST, Network
from marram.lab.prove.workload import TAGS
from marram.version import __version__

PATIENCE_S: Final = 180.0
"""How long a system without faults may take to start, or to serve again."""
OF_DISK_AND_CLOCK: Final = ("power", "full", "slow", "hang", "clock")
"""The faults that need the library shim.c."""
_POLL_S: Final = 0.2

Names = tuple[str, ...]


class System:
    """Machines, and the network between them. folder: an empty one; shim: see Machine.

    The docstring of a subclass describes it in the report.
    """

    faults: Names
    """The names of the faults that it can have (faults.py)."""
    shards: int = 0
    """How many Raft groups of three it has, whose nodes write traces."""

    def __init__(self, plan: Plan, folder: Path, shim: Path | None) -> None:
        self.plan = plan
        self.folder = folder
        self.shim = shim
        self.machines: list[Machine] = []
        self.network = Network(lambda: {each.name: each.pid for each in self.machines})
        self.ports: dict[Machine, int] = {}
        """Where each machine serves clients."""

    def set_up(self) -> None:
        """Add the machines, each with its command. Raises Unsupported if a program is missing."""

    def version(self) -> str:
        """The program and its version, for the report."""
        return f"marram {__version__}"

    def client(self, number: int) -> Client:
        """A new client. Different numbers may get different kinds."""
        return RespClient(self.serving, Random(f"{self.plan.seed} route {number}"))

    def serving(self) -> dict[int, str]:
        """The names of the machines that clients may ask, by port."""
        return {port: machine.name for machine, port in self.ports.items()}

    def leaders(self) -> list[Machine]:
        """The machines that take writes, as far as that is known."""
        return self.machines

    def start(self) -> None:
        """Start all machines, and wait until they are ready for clients. Raises Error."""
        for machine in self.machines:
            machine.start()
        self.await_listening()

    def await_listening(self) -> None:
        """Wait until every program has opened its port for clients. Raises as until()."""
        for machine in self.machines:
            self.until(partial(self._is_listening, machine), f"{machine.name} to listen")

    def kill(self, machine: Machine) -> None:
        """Kill a machine's program."""
        machine.kill()

    def close(self) -> None:
        """Kill all processes, and close the network."""
        for machine in self.machines:
            machine.kill()
        self.network.close()

    def add(
        self, name: str, data: Path | None = None, *, is_for_nodes: bool = False
    ) -> tuple[Machine, int]:
        """A new machine, and its port for clients. See Machine and Network.port()."""
        machine = Machine(self.folder / name, self.shim, data)
        self.machines.append(machine)
        self.ports[machine] = self.network.port(name, is_for_nodes=is_for_nodes)
        return machine, self.ports[machine]

    def _is_listening(self, machine: Machine) -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex((HOST, self.ports[machine]))

    def ask(self, machine: Machine, *words: object) -> Any:
        """Send one RESP command, bypassing the relays. Returns None for an error, or no reply."""
        address = HOST, self.ports[machine]
        with suppress(OSError), socket.create_connection(address, TIMEOUT_S) as connection:
            (reply,) = exchange(connection, [str(word).encode() for word in words])
            if not isinstance(reply, ErrorReply):
                return reply.data if isinstance(reply, Verbatim) else reply
        return None

    def until(self, is_done: Callable[[], object], what: str) -> None:
        """Poll until is_done(). Raises Error after PATIENCE_S, or if a program has ended."""
        deadline = time.monotonic() + PATIENCE_S
        while not is_done():
            for machine in self.machines:
                if machine.has_died:
                    raise Error(f"{machine.name} has ended: {machine.last_words()}")
            if time.monotonic() > deadline:
                raise Error(f"waited {PATIENCE_S:.0f} s in vain for {what}")
            time.sleep(_POLL_S)


def _store_options(plan: Plan) -> dict[str, Any]:
    options = {
        "engine": plan.engine,
        "durability": plan.durability,
        "checkpoint_log_bytes": 1 << 16,
    }
    if plan.engine == "lsm":
        options |= {"memtable_bytes": 1 << 16, "blob_bytes": 1024}
    if plan.durability != "sync":
        # The simulated power cut can't undo writes to mapped memory.
        options["mapped_log"] = False
    return options


class Embedded(System):
    """One process that opens a directory, with a thread for each client."""

    faults: Names = ("kill", "pause", *OF_DISK_AND_CLOCK)
    _processes = 1

    def set_up(self) -> None:
        data = self.folder / "data"
        options = _store_options(self.plan) | {"shared": self._processes > 1}
        for number in range(1, self._processes + 1):
            machine, port = self.add(f"process{number}", data=data)
            machine.command = [
                sys.executable,
                "-m",
                "marram.lab.prove.worker",
                str(port),
                str(data),
                json.dumps(options),
            ]

    def client(self, number: int) -> Client:
        return WorkerClient((HOST, self.ports[self.machines[number % self._processes]]))


class Shared(Embedded):
    """Three processes that open one directory with shared=True."""

    faults: Names = (*Embedded.faults, "owner")
    _processes = 3

    def kill(self, machine: Machine) -> None:
        # Spare the background owner that this process may have started.
        machine.kill(spares_children=True)

    def kill_owner(self) -> None:
        """Kill the background process that owns the store, if there is one."""
        fd = os.open(self.machines[0].data, os.O_RDONLY)
        pid = operating_system.lock_holder(fd)
        os.close(fd)
        started = {pid for machine in self.machines for pid in machine.processes()}
        if pid in started - {machine.pid for machine in self.machines}:
            os.kill(pid, signal.SIGKILL)


class Server(System):
    """One server."""

    faults: Names = ("kill", "stop", "pause", "isolate", *OF_DISK_AND_CLOCK)

    def set_up(self) -> None:
        self._add_server("server", "marram", "off")

    def _add_server(self, name: str, module: str, frame_port: object, *flags: str) -> None:
        machine, port = self.add(name)
        options = _store_options(self.plan) | {
            "dir": machine.data,
            "host": HOST,
            "announce": RELAY_HOST,
            "resp_port": port,
            "frame_port": frame_port,
            "http_port": "off",
            "grpc_port": "off",
            "replica_log_bytes": 1 << 17,
        }
        given = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        given = [flag.replace("--mapped-log=False", "--no-mapped-log") for flag in given]
        machine.command = [sys.executable, "-m", module, "serve", *given, *flags]

    def client(self, number: int) -> Client:
        if number % 2:
            return super().client(number)
        url = "marram://" + ",".join(f"{RELAY_HOST}:{port}" for port in self.ports.values())
        return HandleClient(lambda: marram.connect(url, timeout=TIMEOUT_S))


class Cluster(Server):
    """A cluster of three nodes."""

    faults: Names = (*Server.faults, "cut")
    shards = 1

    def set_up(self) -> None:
        frame_ports: list[int] = []
        for number in range(3 * self.shards):
            name, founder = f"node{number + 1}", number - number % 3
            frame_ports.append(self.network.port(name, is_for_nodes=True))
            contact = frame_ports[0 if number == founder else founder]
            joins = [f"--cluster={RELAY_HOST}:{contact}" if number else "--cluster=new"]
            if number and number == founder:
                joins.append("--shard=new")
            lease = f"--read-lease-ms={self.plan.lease_ms}"
            self._add_server(name, "marram.lab.prove.traced", frame_ports[-1], lease, *joins)

    def start(self) -> None:
        super().start()
        self.until(self._is_formed, "the nodes to form a cluster")

    def _is_formed(self) -> bool:
        """Whether each shard has three voters, which all have its whole log."""
        formed = set()
        for leader in self.leaders():
            with suppress(TypeError):
                status = json.loads(self.ask(leader, "CLUSTER", "STATUS"))
                for group in status["groups"] if status["healthy"] else ():
                    voters = [each for each in group["members"] if each["role"] != "learner"]
                    if [voter["lag"] for voter in voters] == [0, 0, 0]:
                        formed.add(group["id"])
        return len(formed) == self.shards

    def leaders(self) -> list[Machine]:
        roles = {machine: self.ask(machine, "ROLE") for machine in self.machines}
        return [m for m, role in roles.items() if isinstance(role, list) and role[0] == b"master"]


class Shards(Cluster):
    """A cluster of two shards of three nodes, between which slots move."""

    faults: Names = (*Cluster.faults, "move")
    shards = 2

    def move_slots(self, random: Random) -> None:
        """Tell each shard to take about half of the slots that the workload uses."""
        slots = [slot_of(tag.encode()) for tag in random.sample(TAGS, len(TAGS))]
        for number, leader in enumerate(self.leaders()[:2]):
            self.ask(leader, "CLUSTER", "TAKE", ",".join(map(str, sorted(slots[number::2]))))
