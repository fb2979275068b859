"""redis-server and valkey-server as processes, and redis-benchmark.

The servers are started with the `appendfsync` that matches marram's durability. All other settings
are the defaults, except that RDB snapshots are off (`--save ""`), because the append-only file
keeps the data.

Threading: the main thread.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from marram.api.client.url import Target
from marram.errors import Error
from marram.lab.bench.programs import HOST, Running, last_error_line, started
from marram.lab.bench.target import Endpoint
from marram.lab.prove.others import FSYNC

_START_S = 30.0


class Redis:
    """redis-server or valkey-server, which take the same arguments. options: extra arguments."""

    def __init__(self, name: str, binary: str, *options: str) -> None:
        self.name = name
        self.binary = binary
        self.options = options

    def version(self) -> str:
        """The version that the binary reports."""
        said = subprocess.run(
            [self.binary, "--version"], capture_output=True, text=True, check=False
        ).stdout
        found = re.search(r"(?:v=|version )([0-9.]+)", said)
        return found[1] if found else said.strip()[:80]

    @contextmanager
    def running(self, directory: str, durability: str) -> Iterator[Running]:
        """Start the server, yield when it listens, and stop it afterwards."""
        port = free_port()
        command = [
            self.binary,
            "--port",
            str(port),
            "--bind",
            HOST,
            "--dir",
            directory,
            *("--save", "", "--appendonly", "yes", "--appendfsync", FSYNC[durability]),
            *self.options,
        ]
        with started(command, directory, self.name) as process:
            wait_until_listening(port, process, directory, self.name)
            yield Running(self.name, process.pid, Endpoint("resp", Target(HOST, port)))


def peers() -> dict[str, Redis]:
    """Return the servers that are on the PATH or beside the interpreter, by name."""
    path = os.pathsep.join([os.environ.get("PATH", ""), os.path.dirname(sys.executable)])
    binaries = {name: shutil.which(name, path=path) for name in ("redis-server", "valkey-server")}
    return {name: Redis(name, binary) for name, binary in binaries.items() if binary}


def has_redis_benchmark() -> bool:
    """Whether redis-benchmark is installed."""
    return shutil.which("redis-benchmark") is not None


def redis_benchmark(
    port: int, test: str, requests: int, clients: int, depth: int, records: int, size: int
) -> float:
    """Run one of redis-benchmark's tests, and return the requests a second. Raises Error."""
    command = [
        "redis-benchmark",
        *("-h", HOST, "-p", str(port), "-c", str(clients), "-P", str(depth)),
        *("-t", test, "-n", str(requests), "-d", str(size), "-r", str(records)),
        "--csv",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    try:
        return float(done.stdout.strip().splitlines()[-1].split(",")[1].strip('"'))
    except (IndexError, ValueError):
        said = (done.stderr or done.stdout).strip().splitlines()
        raise Error(f"redis-benchmark failed: {said[-1] if said else done.returncode}") from None


def free_port() -> int:
    """Return a loopback port that is not in use."""
    with socket.socket() as sock:
        sock.bind((HOST, 0))
        return int(sock.getsockname()[1])


def wait_until_listening(
    port: int, process: subprocess.Popen[bytes], directory: str, name: str
) -> None:
    """Return once something accepts on the port. Raises Error."""
    deadline = time.monotonic() + _START_S
    while time.monotonic() < deadline and process.poll() is None:
        try:
            socket.create_connection((HOST, port), timeout=1).close()
        except OSError:
            time.sleep(0.02)
        else:
            return
    raise Error(f"{name} did not start: {last_error_line(directory)}")
