"""Durable writes of an elected group of three, beside etcd's, on this machine.

    python -m benchmarks.elected [--clients 50] [--seconds 3] [--pairs 7] [--dir DIR]

Both groups run all the time, on loopback and the same disk, and take the load in turn: each client
puts one key after the other, and waits for each. marram is asked over RESP, etcd over gRPC, which
needs etcd and the package grpcio. cpu_us is what the three servers took together for a write: it
says more than the rate where client and servers share the cores. Prints JSON: medians, and the
median of the ratios of neighbouring rounds.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

from marram.lab.bench.comparisons.resources import cpu_seconds

HOST = "127.0.0.1"
VALUE = b"v" * 100
_KEYS = 10_000

Put = Callable[[int, bytes], Awaitable[None]]
"""put(client, key): by that client's connection."""


@contextmanager
def started(commands: list[list[str]]) -> Iterator[list[int]]:
    """Processes, ended afterwards; gives their ids."""
    with ExitStack() as stack:
        found = []
        for command in commands:
            process = subprocess.Popen(
                command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            found.append(process.pid)
        yield found


def marram_commands(directory: Path, ports: list[int]) -> list[list[str]]:
    """Three members; a RESP port and the frame port behind it for each."""
    return [
        [
            sys.executable, "-m", "marram.cli.main", "serve", "--dir", str(directory / f"m{port}"),
            "--resp-port", str(port), "--frame-port", str(port + 1),
            "--http-port", "off", "--grpc-port", "off",
            "--cluster", "new" if port == ports[0] else f"{HOST}:{ports[0] + 1}",
        ]
        for port in ports
    ]  # fmt: skip


def etcd_commands(directory: Path, ports: list[int]) -> list[list[str]]:
    """Three members; a client port and the peers' port behind it for each."""
    peers = ",".join(f"e{port}=http://{HOST}:{port + 1}" for port in ports)
    return [
        [
            "etcd", "--name", f"e{port}", "--data-dir", str(directory / f"e{port}"),
            "--listen-client-urls", f"http://{HOST}:{port}",
            "--advertise-client-urls", f"http://{HOST}:{port}",
            "--listen-peer-urls", f"http://{HOST}:{port + 1}",
            "--initial-advertise-peer-urls", f"http://{HOST}:{port + 1}",
            "--initial-cluster", peers, "--quota-backend-bytes", str(8 << 30),
        ]
        for port in ports
    ]  # fmt: skip


async def marram_put(port: int, clients: int) -> Put:
    """By a connection a client."""
    streams = [await asyncio.open_connection(HOST, port) for _ in range(clients)]

    async def put(client: int, key: bytes) -> None:
        reader, writer = streams[client]
        writer.write(b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
                     % (len(key), key, len(VALUE), VALUE))  # fmt: skip
        reply = await reader.readline()
        assert reply == b"+OK\r\n", reply

    return put


async def etcd_put(port: int, clients: int) -> Put:
    """By a channel a client; a PutRequest is key and value."""
    grpc: Any = import_module("grpc")
    calls = [
        grpc.aio.insecure_channel(f"{HOST}:{port}", [("grpc.use_local_subchannel_pool", 1)])
        .unary_unary("/etcdserverpb.KV/Put")
        for _ in range(clients)
    ]  # fmt: skip

    async def put(client: int, key: bytes) -> None:
        await calls[client](b"\n%c%b\x12%c%b" % (len(key), key, len(VALUE), VALUE))

    return put


async def load(put: Put, clients: int, seconds: float) -> float:
    """Writes a second."""
    until, done = time.monotonic() + seconds, 0

    async def client(number: int) -> None:
        nonlocal done
        at = number
        while time.monotonic() < until:
            at = (at * 1103515245 + 12345) % _KEYS
            await put(number, b"key%08d" % at)
            done += 1

    began = time.monotonic()
    await asyncio.gather(*(client(number) for number in range(clients)))
    return done / (time.monotonic() - began)


async def leader_of(ports: list[int]) -> int:
    """The RESP port of marram's leader, once all vote."""
    while True:
        for port in ports:
            try:
                reader, writer = await asyncio.open_connection(HOST, port)
            except OSError:
                continue
            writer.write(b"CLUSTER STATUS\r\n")
            await reader.readline()
            found = json.loads(await reader.readline())
            writer.close()
            members = found["groups"][0]["members"]
            if found["healthy"] and len(members) == len(ports) and members[0]["lag"] == 0:
                return port
        await asyncio.sleep(0.1)


async def compare(args: argparse.Namespace, directory: Path) -> dict[str, object]:
    ours, theirs = [27379, 27389, 27399], [27479, 27489, 27499]
    with started(marram_commands(directory, ours)) as marram_pids:
        leader = await leader_of(ours)
        with started(etcd_commands(directory, theirs)) as etcd_pids:
            await asyncio.sleep(3)  # it elects
            puts = {
                "marram": (await marram_put(leader, args.clients), marram_pids),
                "etcd": (await etcd_put(theirs[0], args.clients), etcd_pids),
            }
            rates: dict[str, list[float]] = {"marram": [], "etcd": []}
            costs: dict[str, list[float]] = {"marram": [], "etcd": []}
            for number in range(args.pairs + 1):
                for name in sorted(puts, reverse=bool(number % 2)):
                    put, pids = puts[name]
                    before = sum(map(cpu_seconds, pids))
                    rate = await load(put, args.clients, args.seconds)
                    used_us = (sum(map(cpu_seconds, pids)) - before) * 1e6
                    if number:  # the first pair warms up
                        rates[name].append(rate)
                        costs[name].append(used_us / (rate * args.seconds))
    ratios = [one / other for one, other in zip(*rates.values(), strict=True)]
    return {
        "clients": args.clients,
        "pairs": args.pairs,
        **{f"{name}_per_s": round(statistics.median(found)) for name, found in rates.items()},
        **{f"{name}_cpu_us": round(statistics.median(found)) for name, found in costs.items()},
        "ratio": round(statistics.median(ratios), 2),
        "ratios": [round(ratio, 2) for ratio in sorted(ratios)],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--pairs", type=int, default=7)
    parser.add_argument("--dir", default=None)
    args = parser.parse_args()
    if shutil.which("etcd") is None:
        sys.exit("etcd is not installed (Debian: etcd-server)")
    with tempfile.TemporaryDirectory(dir=args.dir) as directory:
        print(json.dumps(asyncio.run(compare(args, Path(directory)))))


if __name__ == "__main__":
    main()
