"""The nodes of a cluster as real processes on loopback. A subclass arranges them in shards."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import Any, Self

from marram.lab.prove.relay import HOST
from tests.ports import free_port
from tests.system.e2e.process import ServerProcess


class Nodes:
    """Nodes by name. Each keeps its ports when it is started again, and all end with the block."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.servers: dict[str, ServerProcess] = {}
        self.resp_ports: dict[str, int] = defaultdict(free_port)
        self.frame_ports: dict[str, int] = defaultdict(free_port)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *about: object) -> None:
        for server in self.servers.values():
            server.__exit__(None, None, None)

    @property
    def names(self) -> list[str]:
        return list(self.servers)

    def address(self, name: str) -> tuple[str, int]:
        """Where clients reach a node."""
        return HOST, self.resp_ports[name]

    def contact(self, name: str, host: str = HOST) -> str:
        """Where other nodes reach a node."""
        return f"{host}:{self.frame_ports[name]}"

    def serve(self, name: str, *options: str, folder: str = "", **program: Any) -> None:
        """Start a node, or start it again. `options` must include --cluster."""
        resp, frame = str(self.resp_ports[name]), str(self.frame_ports[name])
        options = ("--resp-port", resp, "--frame-port", frame, *options)
        server = ServerProcess(self.directory / (folder or name), *options, **program)
        self.servers[name] = server.start()
