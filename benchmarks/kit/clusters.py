"""Starts three nodes of marram or of etcd on loopback.

A cluster's function yields the client port of the leader once all three nodes vote, and stops the
nodes afterwards. All settings but those given are the defaults.

With `follower`, which is "http" or "grpc", it yields a follower's port for that protocol instead.
With `sync_ms`, each sync takes that much longer (slow_syncs.c).

Threading: the main thread.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from benchmarks.kit.rounds import Failed
from marram.cli.cluster.status import ask_status, leaders
from marram.errors import Error
from marram.lab.bench.programs import HOST, Marram, started
from marram.lab.prove.others import etcd_command
from tests.polling import until
from tests.ports import free_ports

_NODES = 3
_START_S = 120


@contextmanager
def marram_cluster(
    directory: str, election_ms: int, *options: str, sync_ms: int = 0, follower: str = ""
) -> Iterator[int]:
    """One shard of three nodes. Raises Error."""
    with ExitStack() as stack:
        nodes, joins = [], "new"
        python = _with_slow_syncs(sys.executable, sync_ms, directory)
        options += "--election-timeout-ms", str(election_ms)
        ports = free_ports(_NODES)
        for folder, port in zip(_folders(directory), ports, strict=True):
            own = ("--cluster", joins, *([f"--{follower}-port={port}"] if follower else ()))
            program = Marram(frames=True, options=(*own, *options), python=python)
            nodes.append(stack.enter_context(program.running(str(folder), "sync")))
            joins = f"{HOST}:{nodes[0].frame_port}"

        def leader() -> int | None:
            status = ask_status(nodes[0].endpoint.target)
            (shard,) = status["groups"]
            voters = sum(node["role"] != "learner" for node in shard["members"])
            is_ready = status["healthy"] and voters == _NODES
            return int(leaders(shard)[0].rpartition(":")[2]) if is_ready else None

        led_at = _elected(leader)
        others = (port for port, node in zip(ports, nodes, strict=True) if node.port != led_at)
        yield next(others) if follower else led_at


@contextmanager
def etcd_cluster(
    directory: str, election_ms: int, *, sync_ms: int = 0, follower: str = ""
) -> Iterator[int]:
    """Three members. Raises Error."""
    ports = free_ports(_NODES, apart=2)
    folders = _folders(directory)
    peers = {
        each.name: f"http://{HOST}:{port + 1}" for each, port in zip(folders, ports, strict=True)
    }
    with ExitStack() as stack:
        for folder, port in zip(folders, ports, strict=True):
            command = etcd_command(folder.name, folder / "data", f"http://{HOST}:{port}", peers)
            command[0] = _with_slow_syncs(command[0], sync_ms, str(folder))
            command += ["--election-timeout", str(election_ms)]
            member = stack.enter_context(started(command, str(folder), "etcd"))
            stack.callback(member.kill)  # after SIGTERM, the last leader waits for a successor
        led_at = _elected(lambda: next(filter(_leads, ports), None))
        yield next(port for port in ports if port != led_at) if follower else led_at


@contextmanager
def etcd_server(directory: str) -> Iterator[tuple[int, int]]:
    """One member alone; yields its pid and its client port. Raises Error."""
    port, peer_port = free_ports(2)
    peers = {"alone": f"http://{HOST}:{peer_port}"}
    command = etcd_command("alone", Path(directory, "data"), f"http://{HOST}:{port}", peers)
    with started(command, directory, "etcd") as member:
        yield member.pid, _elected(lambda: port if _leads(port) else None)


def etcd_version() -> str:
    """The installed version. Raises Failed if there is none."""
    if shutil.which("etcd") is None:
        raise Failed("etcd is not installed (Debian: etcd-server)")
    said = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True)
    return said.stdout.partition("\n")[0].rpartition(" ")[2]


def _with_slow_syncs(program: str, sync_ms: int, directory: str) -> str:
    """Return a program that becomes `program`, with the same pid."""
    if not sync_ms:
        return program
    source, built = Path(__file__).with_name("slow_syncs.c"), f"{directory}/slow-syncs"
    defines = f'-DPROGRAM="{program}"', f"-DDELAY_MS={sync_ms}"
    subprocess.run(["cc", *defines, "-o", built, source], check=True)
    return built


def _folders(directory: str) -> list[Path]:
    folders = [Path(directory, f"node{number}") for number in range(_NODES)]
    for folder in folders:
        folder.mkdir()
    return folders


def _leads(port: int) -> bool:
    with closing(HTTPConnection(HOST, port, timeout=5)) as connection:
        connection.request("POST", "/v3/maintenance/status", b"{}")
        status = json.load(connection.getresponse())
    return "leader" in status and status["leader"] == status["header"]["member_id"]


def _elected(leader: Callable[[], int | None]) -> int:
    starting = (OSError, HTTPException, Error)
    return until(leader, "a leader", within_s=_START_S, pause_s=0.1, despite=starting)
