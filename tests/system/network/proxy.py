"""HAProxy with the configuration of deploy/haproxy, on a test host of its own.

    shard = Shard(net, *WITH_HTTP)
    proxy = Proxy(net, shard.nodes)

Not here: the nodes (servers.py).
"""

from __future__ import annotations

import re
import shutil
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.system.network.hosts import Network, within
from tests.system.network.servers import PASSWORD, RESP_PORT, Server, exchange

CONFIGURATION = Path(__file__).parents[3] / "deploy/haproxy/haproxy.cfg"
HTTP_PORT, GRPC_PORT = 7380, 7382
WITH_HTTP = ("--http-port", str(HTTP_PORT))

needs_haproxy = pytest.mark.skipif(
    not shutil.which("haproxy"), reason="these test hosts need: apt install haproxy"
)


class Proxy:
    """The file is changed only as its header says: for the addresses of three nodes, and TLS.

    check: for other servers than marram's, the lines that check port 7379 in place of /readyz.
    """

    def __init__(self, net: Network, nodes: Sequence[Server], check: Sequence[str] = ()) -> None:
        self.host = net.boot()
        self.url = f"marram://:{PASSWORD}@{self.host.address}"
        text = CONFIGURATION.read_text()
        for number, node in enumerate(nodes, 1):
            text = text.replace(f" node{number}\n", f" {node.host.address}\n")
        if check:
            text = re.sub("option httpchk .*", lambda _: "\n".join(check), text)
            text = text.replace(f" check port {HTTP_PORT} ", f" check port {RESP_PORT} ")
        elif ca := nodes[0].ca:
            text = text.replace(" check port ", f" check check-ssl ca-file {ca} port ")
            self.url = f"marrams://:{PASSWORD}@{self.host.address}?ca={ca}"
        self._path = net.folder / "haproxy.cfg"
        self._path.write_text(text)
        self._start()
        within(30, lambda: f":{GRPC_PORT}" in self.host.run("ss", "-Htln"), "HAProxy")

    def _start(self, *options: str) -> None:
        with self._path.with_suffix(".log").open("a") as log:
            command = "haproxy", "-f", str(self._path), *options
            self._pid = self.host.spawn(*command, stdout=log, stderr=log).pid

    def reload(self) -> None:
        """Let a new process take over the ports. The former one keeps its connections."""
        former = self._pid
        self._start("-sf", str(former))
        within(30, lambda: f"pid={former}," not in self.host.run("ss", "-Htlnp"), "the reload")

    def ask(self, *words: str) -> Any:
        """Run a command on a new connection, without TLS. None if there is no reply."""
        address = self.host.address, RESP_PORT
        with suppress(OSError, EOFError), socket.create_connection(address, 2) as sock:
            exchange(sock, "AUTH", PASSWORD)
            return exchange(sock, *words)
        return None

    def write(self, key: str) -> bool:
        """Whether a write is acknowledged."""
        return bool(self.ask("SET", key, "1") == b"OK")
