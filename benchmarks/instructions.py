"""How many instructions a server's own code takes for a request, by valgrind.

They are the same in each run, where processor time differs by a third on a machine that others use.
But they say nothing of what the kernel does, nor of how long an instruction waits for memory.

Threading: the main thread.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeAlias

import click

from marram.cli.bench.programs import Running

Measure: TypeAlias = Callable[[Running, Sequence[str], int], float]
"""(server, a command that sends it requests, how many) to what one request takes."""


class Counter:
    """Counts the instructions of programs that run within it."""

    def __init__(self, directory: str) -> None:
        """directory: an empty one. Raises ClickException: valgrind is not installed."""
        if shutil.which("valgrind") is None:
            raise click.ClickException("valgrind is not installed")
        self._directory = Path(directory)

    def within(self, program: str) -> str:
        """A program that does the same, and can be measured."""
        script = self._directory / Path(program).name
        script.write_text(
            "#!/bin/sh\nexec valgrind --tool=callgrind --instr-atstart=no"
            f' --callgrind-out-file={self._directory}/%p {program} "$@"\n'
        )
        script.chmod(0o755)
        return str(script)

    def measure(self, server: Running, command: Sequence[str], requests: int) -> float:
        """Thousands of instructions for one request."""
        self._tell(server, "--zero")
        self._tell(server, "--instr=on")
        subprocess.run(command, capture_output=True, check=True)
        self._tell(server, "--instr=off")
        self._tell(server, "--dump")
        (dump,) = self._directory.glob(f"{server.pid}.*")
        words = dump.read_text().partition("\ntotals: ")[2].split()
        dump.unlink()
        return int(words[0]) / requests / 1000

    @staticmethod
    def _tell(server: Running, order: str) -> None:
        subprocess.run(
            ["callgrind_control", order, str(server.pid)], capture_output=True, check=True
        )
