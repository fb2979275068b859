"""A cluster of etcd on test hosts, with the methods of marram's (tests/system/network/servers.py).

It uses marram's ports, so that the same faults hit it.

Threading: the main thread; write() and has() from any.
"""

from __future__ import annotations

import json
import subprocess
from base64 import b64encode
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Any

from tests.system.network.hosts import Host, Network, within
from tests.system.network.servers import FRAME_PORT, RESP_PORT


class Member:
    """etcd on one of the hosts `peers`."""

    def __init__(self, net: Network, host: Host, peers: list[Host]) -> None:
        self.net, self.host = net, host
        self._peers = ",".join(f"{each}=http://{each}:{FRAME_PORT}" for each in peers)
        self._start()

    def _start(self) -> None:
        self._process = self.host.spawn(
            "etcd",
            "--pre-vote",
            f"--name={self.host}",
            f"--data-dir={self.net.disks / self.host.name}",
            f"--listen-peer-urls=http://0.0.0.0:{FRAME_PORT}",
            f"--listen-client-urls=http://0.0.0.0:{RESP_PORT}",
            f"--initial-advertise-peer-urls=http://{self.host}:{FRAME_PORT}",
            f"--advertise-client-urls=http://{self.host}:{RESP_PORT}",
            f"--initial-cluster={self._peers}",
            stderr=subprocess.DEVNULL,
        )

    def kill(self) -> None:
        """SIGKILL."""
        self._process.kill()
        self._process.wait()

    def boot(self, *, new_address: bool = False) -> None:
        """Power its host on again, and start it."""
        self.net.power_on(self.host, new_address=new_address)
        self._start()

    def write(self, key: str) -> bool:
        """Whether this member acknowledges a write within two seconds."""
        return "header" in self.ask("kv/put", key=b64encode(key.encode()).decode())

    def has(self, key: str) -> bool:
        """Whether this member's own data has a key."""
        return "kvs" in self.ask(
            "kv/range", key=b64encode(key.encode()).decode(), serializable=True
        )

    def ask(self, path: str, **body: object) -> Any:
        """Call its JSON gateway. Returns {} if there is no answer."""
        connection = HTTPConnection(self.host.address, RESP_PORT, timeout=2)
        with suppress(OSError, HTTPException, ValueError), closing(connection):
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            return json.load(connection.getresponse())
        return {}


class EtcdCluster:
    """Members that all take writes."""

    def __init__(self, net: Network, size: int) -> None:
        self.hosts = [net.boot() for _ in range(size)]
        self.nodes = [Member(net, host, self.hosts) for host in self.hosts]

    def by_role(self) -> list[Member]:
        """The members, the leader first."""
        within(60, lambda: all(node.write("first") for node in self.nodes), "a leader of etcd")

        def follows(node: Member) -> bool:
            status = node.ask("maintenance/status")
            return "leader" not in status or status["leader"] != status["header"]["member_id"]

        return sorted(self.nodes, key=follows)

    def epoch(self) -> int:
        """Raft's term."""
        return max(int(node.ask("maintenance/status").get("raftTerm", 0)) for node in self.nodes)
