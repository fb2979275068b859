"""redis-server, valkey-server and kvrocks as processes, and redis-benchmark.

The servers are started with the same durability as marram (bench/programs.py):

    durability   marram                  redis-server, valkey-server   kvrocks
    sync         --durability sync       --appendfsync always          syncs each write
    interval     --durability interval   --appendfsync everysec        never syncs its log
    none         --durability none       --appendfsync no              never syncs its log

All other settings are the defaults, except that RDB snapshots are off (`--save ""`), because the
append-only file keeps the data. valkey-server runs twice: with its default of one thread, and with
a second I/O thread. kvrocks keeps its data in RocksDB, as marram's lsm engine keeps it on disk.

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
from typing import NamedTuple

from marram.api.client.url import Target
from marram.errors import Error
from marram.lab.bench.programs import HOST, Running, last_error_line, started
from marram.lab.bench.target import Endpoint

_START_S = 30.0
FSYNC = {"sync": "always", "interval": "everysec", "none": "no"}
"""What redis-server calls each durability."""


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

    def durability_options(self, durability: str) -> list[str]:
        """The arguments that give it one of marram's durabilities."""
        return ["--save", "", "--appendonly", "yes", "--appendfsync", FSYNC[durability]]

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
            *self.durability_options(durability),
            *self.options,
        ]
        with started(command, directory, self.name) as process:
            wait_until_listening(port, process, directory, self.name)
            yield Running(self.name, process.pid, Endpoint("resp", Target(HOST, port)))


class Kvrocks(Redis):
    """Apache Kvrocks, which speaks Redis's protocol."""

    def durability_options(self, durability: str) -> list[str]:
        """As for Redis. Kvrocks can't sync at intervals, so its "interval" never syncs."""
        return ["--rocksdb.write_options.sync", "yes" if durability == "sync" else "no"]


def peers() -> tuple[list[Redis], list[str]]:
    """Return the installed servers, redis-server first, and a note for each missing one."""
    found, notes = [], []
    path = os.pathsep.join([os.environ.get("PATH", ""), os.path.dirname(sys.executable)])
    for name, kind, how in (
        ("redis-server", Redis, "Debian's redis-server"),
        ("valkey-server", Redis, "make peers"),
        ("kvrocks", Kvrocks, "make peers"),
    ):
        binary = shutil.which(name, path=path)
        if binary is None:
            notes.append(f"{name} is left out: it is not installed ({how})")
            continue
        found.append(kind(name, binary))
        if name == "valkey-server":
            found.append(Redis("valkey-2-threads", binary, "--io-threads", "2"))
    return found, notes


# -- redis-benchmark -------------------------------------------------------------------------------


class Speed(NamedTuple):
    """What redis-benchmark measured."""

    per_s: float
    p99_ms: float


def has_redis_benchmark() -> bool:
    """Whether redis-benchmark is installed."""
    return shutil.which("redis-benchmark") is not None


def redis_benchmark(
    port: int, test: str, requests: int, clients: int, depth: int, records: int, size: int
) -> Speed:
    """One run of a test: set, setex, get, incr or mset. Raises Error."""
    command = redis_benchmark_command(port, test, requests, clients, depth, records, size)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    try:
        fields = [field.strip('"') for field in done.stdout.strip().splitlines()[-1].split(",")]
        return Speed(float(fields[1]), float(fields[6]))
    except (IndexError, ValueError):
        said = (done.stderr or done.stdout).strip().splitlines()
        raise Error(f"redis-benchmark failed: {said[-1] if said else done.returncode}") from None


def redis_benchmark_command(
    port: int, test: str, requests: int, clients: int, depth: int, records: int, size: int
) -> list[str]:
    """Return redis-benchmark's command line, which is run and also shown in the report."""
    command = [
        "redis-benchmark",
        "-h",
        HOST,
        "-p",
        str(port),
        "-n",
        str(requests),
        "-c",
        str(clients),
        "-P",
        str(depth),
        "-d",
        str(size),
        "-r",
        str(records),
        "--csv",
    ]
    if test == "setex":  # redis-benchmark has no built-in test for SETEX
        return [*command, "SETEX", "key:__rand_int__", "86400", "x" * size]
    return [*command, "-t", test]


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
