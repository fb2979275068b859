"""Redis with Sentinel on three test hosts, to compare a cluster with.

Redis syncs every write, and Sentinel's timeouts are about as short as marram's.

Not here: marram's servers (servers.py).
"""

from __future__ import annotations

import socket
import subprocess
from contextlib import suppress
from typing import Any, Self

from tests.system.network.hosts import Network, within
from tests.system.network.servers import PASSWORD, RESP_PORT, exchange

SENTINEL_PORT = 26379


class RedisNode:
    """A redis-server and a Sentinel on a host of their own. primary: None for the first node."""

    def __init__(self, net: Network, primary: RedisNode | None, *, has_password: bool) -> None:
        self.host = net.boot()
        self._folder = net.disks / self.host.name
        first = f"{(primary or self).host.address} {RESP_PORT}"
        server = [
            f"port {RESP_PORT}",
            "appendonly yes",
            "appendfsync always",
            "repl-diskless-sync-delay 0",
            f"replicaof {first}" if primary else "",
        ]
        sentinel = [
            f"port {SENTINEL_PORT}",
            f"sentinel monitor mymaster {first} 2",
            "sentinel down-after-milliseconds mymaster 1000",
            "sentinel failover-timeout mymaster 3000",
        ]
        if has_password:
            server.append(f"masterauth {PASSWORD}")
            sentinel.append(f"sentinel auth-pass mymaster {PASSWORD}")
        access = f"requirepass {PASSWORD}" if has_password else "protected-mode no"
        self._folder.mkdir()
        for name, lines in ("server.conf", server), ("sentinel.conf", sentinel):
            (self._folder / name).write_text("\n".join([access, *lines]))

    def start_server(self) -> Self:
        """Start redis-server, and wait until it has loaded its data."""
        self.process = self._spawn("server.conf")
        within(60, lambda: self.ask("PING") == b"PONG", "Redis")
        return self

    def start_sentinel(self) -> None:
        self.sentinel = self._spawn("sentinel.conf", "--sentinel")

    def ask(self, *words: str, port: int = RESP_PORT) -> Any:
        """Run a command on a new connection. Returns None if there is no reply."""
        address = self.host.address, port
        with suppress(OSError, EOFError), socket.create_connection(address, 3) as sock:
            exchange(sock, "AUTH", PASSWORD)
            return exchange(sock, *words)
        return None

    def info(self, port: int = RESP_PORT) -> bytes:
        reply = self.ask("INFO", port=port)
        return reply if isinstance(reply, bytes) else b""

    def _spawn(self, name: str, *flags: str) -> subprocess.Popen[bytes]:
        command = "redis-server", str(self._folder / name), *flags
        return self.host.spawn(*command, cwd=self._folder, stdout=subprocess.DEVNULL)


class SentinelCluster:
    """Three nodes. At first, the first one is the primary, and `primary` is its process."""

    def __init__(self, net: Network, *, has_password: bool = True) -> None:
        first = RedisNode(net, None, has_password=has_password).start_server()
        others = [RedisNode(net, first, has_password=has_password).start_server() for _ in range(2)]
        self.nodes, self.primary = [first, *others], first.process
        self.hosts = [node.host for node in self.nodes]
        # A Sentinel looks for replicas at its start, and then only every ten seconds.
        within(60, lambda: first.info().count(b"state=online") == 2, "two replicas")
        for node in self.nodes:
            node.start_sentinel()
        self.by_role()

    def by_role(self) -> list[RedisNode]:
        """Wait until a primary has both replicas and all Sentinels know it; the primary first."""

        def is_primary(node: RedisNode) -> bool:
            known = f"status=ok,address={node.host.address}:{RESP_PORT},slaves=2,sentinels=3"
            return node.info().count(b"state=online") == 2 and all(
                known.encode() in each.info(SENTINEL_PORT) for each in self.nodes
            )

        primaries: list[RedisNode] = []

        def has_primary() -> bool:
            primaries.extend(filter(is_primary, self.nodes))
            return bool(primaries)

        within(120, has_primary, "a primary with two replicas")
        return sorted(self.nodes, key=lambda node: node is not primaries[0])
