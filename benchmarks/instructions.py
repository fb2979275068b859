"""Counts the instructions that a program's own code takes for a request, with valgrind.

The count is the same in each run, while processor time varies by a third on a shared machine. But
it leaves out what the kernel does, and how long an instruction waits for memory.

A server's periodic work is left out, too. It is due by the clock, so its share of a request would
depend on how slowly valgrind runs.

Threading: the main thread.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import click

from marram.lab.bench.programs import Running

# The functions that run timers: in uvloop, redis-server and valkey-server.
_TIMERS: Final = ("*uvloop*TimerHandle__run", "serverCron*", "clientsTimeProc*")


class Counter:
    """Counts the instructions of the programs that within() wraps."""

    def __init__(self, directory: str) -> None:
        """directory: an empty one. Raises ClickException if valgrind is not installed."""
        if shutil.which("valgrind") is None:
            raise click.ClickException("valgrind is not installed")
        self._directory = Path(directory)

    def within(self, program: str, **environ: str) -> str:
        """Return a program that runs `program` under valgrind, with these variables set."""
        script = self._directory / Path(program).name
        variables = shlex.join(f"{name}={text}" for name, text in environ.items())
        timers = shlex.join(f"--toggle-collect={name}" for name in _TIMERS)
        script.write_text(
            f"#!/bin/sh\nexec env {variables} valgrind --quiet --tool=callgrind --instr-atstart=no"
            f" {timers} --collect-atstart=yes"
            f' --callgrind-out-file={self._directory}/%p {program} "$@"\n'
        )
        script.chmod(0o755)
        return str(script)

    def count(self, pid: int, work: Callable[[], object]) -> int:
        """Return how many instructions the process takes while `work` runs."""
        _control(pid, "--zero")
        _control(pid, "--instr=on")
        work()
        _control(pid, "--instr=off")
        _control(pid, "--dump")
        (dump,) = self._directory.glob(f"{pid}.*")
        words = dump.read_text().partition("\ntotals: ")[2].split()
        dump.unlink()
        return int(words[0])

    def measure(self, server: Running, command: Sequence[str], requests: int) -> float:
        """Return thousands of instructions for each of the requests that `command` sends."""
        total = self.count(
            server.pid, lambda: subprocess.run(command, capture_output=True, check=True)
        )
        return total / requests / 1000


def _control(pid: int, order: str) -> None:
    subprocess.run(["callgrind_control", order, str(pid)], capture_output=True, check=True)
