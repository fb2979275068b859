"""The processes of a run: waiting for them, and asking a program (program.py) to do something."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Client, Connection
from pathlib import Path
from typing import Any, TypeVar

from marram.lab.prove.machine import Machine

T = TypeVar("T")

PATIENCE_S = float(os.environ.get("STRESS_PATIENCE_S", "120"))
"""How long anything may take before it counts as a hang."""

OUTAGES = {
    "Gone",
    "Closed",
    "ConnectionLost",
    "OutcomeUnknown",
    "NotLeader",
    "ReadOnly",
    "NoReplicas",
    "Conflict",
}
"""The errors that a caller may get from a process that ends, or loses its role."""


class Raised(Exception):
    """A call in a program has raised an exception of the class `name`; "Gone": it has ended."""

    def __init__(self, name: str, trace: str = "") -> None:
        super().__init__(f"{name}\n{trace}")
        self.name = name


def until(what: str, found: Callable[[], T]) -> T:
    """Wait until found() is true, and return that. Raises TimeoutError."""
    deadline, pause_s = time.monotonic() + PATIENCE_S, 0.002
    while not (result := found()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {PATIENCE_S:.0f} s for {what}")
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.3, 0.1)
    return result


def exit_status(machine: Machine) -> int:
    """How a program that has died has ended, as os.wait() encodes it; 0 for success."""
    return int(Path(f"/proc/{machine.pid}/stat").read_bytes().split()[-1])


def check_alive(machine: Machine) -> None:
    assert not machine.has_died, f"{machine.name} has ended by itself: {machine.last_words()}"


class Program(Machine):
    """Runs program.py."""

    def __init__(self, folder: Path, shim: Path | None = None, data: Path | None = None) -> None:
        super().__init__(folder, shim, data)
        # A forked child would hang on the buffer of stderr, if a thread was logging at the fork.
        self.command = [sys.executable, "-u", "-m", "tests.system.stress.program"]

    def connect(self) -> Connection | None:
        with suppress(OSError):
            return Client(str(self.folder / "socket"), "AF_UNIX")
        return None

    def start(self) -> None:
        """Start it, and wait until it listens."""
        (self.folder / "socket").unlink(missing_ok=True)
        super().start()
        until(f"{self.name} to listen", lambda: check_alive(self) or self.connect()).close()

    def ask(self, *request: Any) -> Any:
        """One request on a connection of its own. Raises Raised."""
        caller = Caller()
        try:
            return caller.ask(self, *request)
        finally:
            caller.close()


class Caller:
    """One thread's connection to a program, which is made again when that was restarted."""

    def __init__(self) -> None:
        self._program: Program | None = None
        self._connection: Connection | None = None

    def ask(self, program: Program, *request: Any) -> Any:
        """Return the result of a request. Raises Raised, TimeoutError."""
        if program is not self._program or self._connection is None:
            self.close()
            self._program, self._connection = program, program.connect()
        try:
            if self._connection is None:
                raise EOFError
            self._connection.send(request)
            is_answered = self._connection.poll(PATIENCE_S)
            reply = is_answered and self._connection.recv()
        except (OSError, EOFError):
            self.close()
            raise Raised("Gone") from None
        if not is_answered:
            raise TimeoutError(f"{program.name} does not answer {str(request)[:300]}")
        return result_of(reply)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None


def result_of(reply: tuple[str | None, Any]) -> Any:
    if reply[0] is not None:
        raise Raised(*reply)
    return reply[1]
