"""Starts and stops the server processes that are measured. They listen on loopback only.

Not here: servers other than marram, which implement the same Program (benchmarks/kit/peers.py).

Threading: the main thread.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import marram
from marram.api.client.url import Target
from marram.compiled import VARIABLES
from marram.errors import Error
from marram.foundation.env.host_port import split_address
from marram.lab.bench.machine import marram_version
from marram.lab.bench.target import Endpoint

HOST = "127.0.0.1"
_STOP_S = 30.0


@dataclass(frozen=True, slots=True)
class Running:
    """A server that accepts connections."""

    name: str
    pid: int
    endpoint: Endpoint
    frame_port: int = 0
    """The port to which marram's replicas connect; 0 if it is off."""

    @property
    def port(self) -> int:
        """Where it listens, on loopback."""
        return self.endpoint.target.port


class Program(Protocol):
    """A server that can be started."""

    name: str

    def version(self) -> str:
        """The version, for the report."""
        ...

    def running(self, directory: str, durability: str) -> AbstractContextManager[Running]:
        """A context in which the server runs on the store in `directory`, creating it if needed.

        Raises Error.
        """
        ...


class Marram:
    """The marram that this process runs."""

    name = "marram"

    def __init__(
        self,
        engine: str = "memory",
        protocol: str = "resp",
        *,
        frames: bool = False,
        options: Sequence[str] = (),
        python: str = sys.executable,
    ) -> None:
        """frames: also open the frame port, for replicas or statistics. options: for `serve`."""
        self.engine = engine
        self.protocol = protocol
        self._listens = {protocol, "frame"} if frames else {protocol}
        self._options = tuple(options)
        self._python = python

    def version(self) -> str:
        """Its version, and whether its hot modules run compiled."""
        return marram_version()

    @contextmanager
    def running(self, directory: str, durability: str) -> Iterator[Running]:
        """Start the server, yield when it is ready, and stop it afterwards."""
        ports = [
            word
            for name in ("resp", "http", "frame", "grpc")
            for word in (f"--{name}-port", "0" if name in self._listens else "off")
        ]
        command = [
            self._python,
            "-m",
            "marram.cli.main",
            "serve",
            "--dir",
            f"{directory}/data",
            "--durability",
            durability,
            "--engine",
            self.engine,
            "--host",
            HOST,
            "--log-level",
            "error",
            *ports,
            *self._options,
        ]
        with started(command, directory, self.name) as process:
            assert process.stdout is not None
            ready = process.stdout.readline().decode().split()
            if ready[:2] != ["marram", "ready"]:
                raise Error(f"marram did not start: {last_error_line(directory)}")
            words = dict(word.partition("=")[::2] for word in ready[2:])
            ports_of = {name: split_address(words[name])[1] for name in sorted(self._listens)}
            endpoint = Endpoint(self.protocol, Target(HOST, ports_of[self.protocol]))
            yield Running(self.name, process.pid, endpoint, ports_of.get("frame", 0))


# -- processes -------------------------------------------------------------------------------------


@contextmanager
def started(command: Sequence[str], directory: str, name: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process during a `with` block. Its stderr goes to a file in `directory`."""
    # Drop the user's MARRAM_* settings, which would make comparisons unfair. Keep the variables
    # that select compiled or interpreted code, so the server runs the same code as this process.
    env = {
        key: text
        for key, text in os.environ.items()
        if not key.startswith("MARRAM_") or key in VARIABLES
    }
    here = str(Path(marram.__file__).parents[1])
    env["PYTHONPATH"] = os.pathsep.join(filter(None, (here, os.environ.get("PYTHONPATH"))))
    stdout = subprocess.PIPE if name == "marram" else subprocess.DEVNULL
    with open(_log(directory), "wb") as log:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=log,
            cwd=directory,
            env=env,
            # With its own process group the server does not get Ctrl-C; this process stops it. A
            # new session would do that too, but would get its own share of the CPUs (autogroup),
            # and ignore the caller's priority.
            process_group=0,
        )
    try:
        yield process
    finally:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(_STOP_S)
        if process.poll() is None:
            process.kill()
            process.wait()
        if process.stdout is not None:
            process.stdout.close()


def _log(directory: str) -> str:
    return os.path.join(directory, "stderr.txt")


def last_error_line(directory: str) -> str:
    """The last line that the process in `directory` wrote to stderr."""
    lines = Path(_log(directory)).read_text(errors="replace").strip().splitlines()
    return lines[-1] if lines else "it printed nothing"
