"""Where the store is. A system starts and stops its processes, and says which errors may happen.

Every system has a program (program.py) with a handle. Here are the systems in which that program
has the store itself, and those of etcd and PostgreSQL; servers.py has marram's servers.
"""

from __future__ import annotations

import json
import os
import signal
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar

from marram.lab.prove.machine import Machine
from marram.lab.prove.supervisor import state_and_parent
from tests.system.stress.plan import Plan
from tests.system.stress.processes import OUTAGES, PATIENCE_S, Program, Raised, check_alive, until
from tests.system.stress.wires import Address

T = TypeVar("T")

_BOUNDS = {
    "none": (0, ["none"]),
    "refusing": (60_000, ["none"]),
    "evicting": (500_000, ["ttl", "volatile-lru", "volatile-lfu", "volatile-random"]),
    "roomy": (4 << 30, ["lru", "lfu", "random"]),
}


class System:
    """holder: the machine whose disk has the store, or the leader's.

    allowed: the names of the errors that calls may raise from now on.
    """

    holder: Machine

    def __init__(self, plan: Plan, folder: Path, shim: Path) -> None:
        self.plan, self.folder = plan, folder
        self.random = plan.random("system")
        needs_shim = (
            plan.events & {"power", "slow", "all slow", "full"} or "slow start" in plan.traits
        )
        self.shim = shim if needs_shim else None
        self.program = Program(folder / "program")
        self.machines: list[Machine] = []
        self.allowed = {"Locked"} if "exclusive" in plan.operations else set()
        self.is_disk_full = False
        self.keeps_little_log = False  # then a server may drop what an open watch has not read
        self.followers_keep_little_log = False  # or other processes that do not upload
        self.exit_stack = ExitStack()
        self.bucket, self.key_file = folder / "bucket", folder / "key"
        self._lives: Counter[str] = Counter()
        self.bucket.mkdir()
        self.key_file.write_text(self.random.randbytes(32).hex())

    def start(self) -> None:
        raise NotImplementedError

    def stop(self) -> None:
        """End all processes in order."""
        self.close_program(self.program)

    def bring_up(self, machine: Machine) -> None:
        """Start a machine that is down."""
        raise NotImplementedError

    def shut_down(self, machine: Machine) -> None:
        """End a machine's program in order."""
        raise NotImplementedError

    def kill_all_on(self, machine: Machine) -> None:
        """Kill all processes that use a machine's disk."""
        for each in self.machines:
            if each.data == machine.data:
                each.kill()

    def has_room(self) -> bool:
        """Whether the disk takes writes again. From then on it has to."""
        try:
            self.call("put", b"room", b"")
        except Raised as error:
            if error.name != "StoreFull":
                raise
            if self.plan.bound not in ("refusing", "evicting"):
                return False
        self.is_disk_full = False
        return True

    def victim(self) -> Machine:
        """The machine that an event hits."""
        return self.holder

    def where(self) -> list[str]:
        """The arguments that name the store on a command line."""
        return ["--dir", str(self.holder.data)]

    def directories(self) -> list[Path]:
        """Those that hold the whole store once the system has stopped."""
        return [self.holder.data]

    def address(self, face: str) -> Address:
        """The server for a face of wires.py."""
        raise NotImplementedError

    def program_of(self, writer: int) -> Program:
        return self.program

    def disturb(self) -> None:
        """Call this before ending a process. A broken connection may be noticed much later."""
        self.allowed |= OUTAGES

    def may_raise(self, error: str, needs_no_room: bool = False) -> bool:
        if error == "StoreFull":
            is_bound = self.plan.bound in ("refusing", "evicting")
            return self.is_disk_full or (is_bound and not needs_no_room)
        return error in self.allowed

    def persistently(self, call: Callable[[], T]) -> T:
        """Repeat a call until the system is back."""
        errors: list[Raised] = []

        def attempt() -> list[T]:
            try:
                return [call()]
            except Raised as error:
                if error.name not in self.allowed:
                    raise
                errors[:] = [error]
                return []

        try:
            return until("an answer", attempt)[0]
        except TimeoutError as error:
            raise error from (errors or [None])[0]

    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the program's handle."""
        return self.persistently(lambda: self.program.ask("call", method, *arguments))

    def store_options(self, name: str, engine: str, is_server: bool) -> dict[str, Any]:
        """The options for the next opening of the store of this name."""
        plan = self.plan
        self._lives[name] += 1
        options = plan.tuning(f"{name} {self._lives[name]}", engine, is_server)
        if "power" in plan.events or "full" in plan.events:
            options["mapped_log"] = False  # the shim does not see writes through memory
        if plan.bound != "none":
            max_bytes, policies = _BOUNDS[plan.bound]
            options |= {"max_bytes": max_bytes, "eviction": plan.random("policy").choice(policies)}
        kept_bytes = options.get("replica_log_bytes")
        is_little = kept_bytes == 10_000 or options.get("replica_log_age_s") == 1
        if plan.system != "embedded" and options.get("replica_log_bytes", is_server):
            self.keeps_little_log |= is_little
        if plan.system == "cluster" or "visitors without bucket" in plan.traits:
            self.followers_keep_little_log |= kept_bytes == 0 or is_little
        print(f"{name} opens with {options}", flush=True)
        return options | {"engine": engine, "durability": plan.durability}

    def bucket_options(self) -> dict[str, Any]:
        options: dict[str, Any] = {}
        if "bucket" in self.plan.copies:
            url = self.bucket.as_uri()
            options = {"backup_to": url, "restore_from": url}
            options["backup_every"] = self.plan.random("uploads").choice((1, 3600))
            if "bucket replica" in self.plan.copies:
                options["backup_every"] = 1
        if "encryption" in self.plan.traits:
            options["backup_key_file"] = str(self.key_file)
        return options

    def open_program(self, program: Program, target: str, **options: Any) -> None:
        if not program.pid:
            program.start()
        program.ask("open", target, "asyncio" in self.plan.traits, options)

    def close_program(self, program: Program) -> None:
        program.ask("call", "close")
        check_alive(program)
        program.kill(spares_children=True)


class Embedded(System):
    """The program has the store."""

    def start(self) -> None:
        self.holder = self.program = Program(self.folder / "program", self.shim)
        self.machines = [self.program]
        self.bring_up(self.program)

    def bring_up(self, machine: Machine) -> None:
        options = self.store_options("a", self.plan.engine, False) | self.bucket_options()
        self.open_program(self.program, str(self.program.data), **options)

    def shut_down(self, machine: Machine) -> None:
        self.close_program(self.program)


class Shared(Embedded):
    """The program shares the store with visitors, which give only its terms and the bucket.

    resident: a visitor that stays from the start, so that the store stays with an owner.
    """

    visitor: Program | None = None
    resident: Program | None = None
    _options: dict[str, Any] | None = None

    def start(self) -> None:
        super().start()
        if "resident" in self.plan.traits:
            self.resident = self.new_visitor()
            self._open(self.resident)

    def bring_up(self, machine: Machine) -> None:
        if self._options is None:
            self._options = self.store_options("a", self.plan.engine, False)
        self._open(self.program, **self._options)

    def shut_down(self, machine: Machine) -> None:
        self.close_program(self.program)
        if self.visitor is None and self.resident is None:
            self.await_no_owner()
            self._options = None

    def stop(self) -> None:
        resident, self.resident = self.resident, None
        if resident is not None:
            self.close_program(resident)
        self.shut_down(self.program)

    def expect_move(self) -> None:
        """A move ends open transactions."""
        if self.resident is None:
            self.allowed.add("Conflict")

    def kill_all_on(self, machine: Machine) -> None:
        self.visitor = self.resident = None
        super().kill_all_on(machine)

    def program_of(self, writer: int) -> Program:
        return (writer % 2 == 1 and self.visitor) or self.program

    def new_visitor(self) -> Program:
        """A program that has not opened the store yet."""
        visitor = Program(
            self.folder / f"visitor{len(self.machines)}", self.shim, self.program.data
        )
        self.machines.append(visitor)
        visitor.start()
        return visitor

    def admit(self, visitor: Program) -> None:
        self._open(visitor)
        self.visitor = visitor
        self.check_options(visitor)

    def check_options(self, program: Program) -> None:
        found = self.persistently(lambda: program.ask("call", "stats"))["durability"]
        assert found == self.plan.durability, f"the durability has become {found}"

    def owner(self) -> int:
        """The pid of the background process that has the store, or 0."""
        with suppress(ValueError, KeyError):  # it is being written, or the store is closed
            pid = json.loads((self.program.data / "LOCK").read_text())["pid"]
            if pid not in [each.pid for each in self.machines] and state_and_parent(pid)[0] != "Z":
                return pid
        return 0

    def kill_owner(self) -> None:
        if pid := self.owner():
            assert any(pid in each.processes() for each in self.machines) or not self.owner()
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def await_no_owner(self) -> None:
        def children() -> list[int]:
            others = {pid for each in self.machines for pid in each.processes() if pid != each.pid}
            return [pid for pid in others if state_and_parent(pid)[0] != "Z"]

        try:
            until("the owner to exit", lambda: not children())
        except TimeoutError as error:
            for pid in children():
                with suppress(OSError):
                    words = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")
                    modules = [word for word in words if word.startswith(("marram.", "tests."))]
                    error.add_note(f"Process {pid} still runs {modules}")
            with suppress(OSError):
                log = (self.program.data / "owner.log").read_text(errors="replace")
                error.add_note(log[-2000:])
            raise

    def _open(self, program: Program, **options: Any) -> None:
        chosen = self._options or {}
        options |= {name: chosen[name] for name in ("durability", "eviction") if name in chosen}
        if "no near cache" in self.plan.traits:
            options["near_bytes"] = 0
        if program is self.program or "visitors without bucket" not in self.plan.traits:
            options |= self.bucket_options()
        self.open_program(program, str(program.data), shared=True, linger=0.2, **options)


class Foreign(System):
    """The program is a client of etcd or PostgreSQL."""

    def start(self) -> None:
        if self.plan.system == "etcd":
            from tests.foreign.etcd_server import etcd

            self.server: Any = self.exit_stack.enter_context(etcd(self.folder))
            self._url = f"etcd://{self.server.address}/stress"
        else:
            from tests.foreign.postgres_server import postgres

            self.server = self.exit_stack.enter_context(postgres("shared_buffers=16MB"))
            self._url = self.server.url("stress")
        self.open_program(self.program, self._url, timeout=PATIENCE_S / 2)

    def where(self) -> list[str]:
        return ["--connect", self._url]

    def directories(self) -> list[Path]:
        return []
