"""marram's servers on test hosts, started as the manual says, each on the default ports.

    server = Server(net).start()
    leader, a, b = Shard(net).by_role()

Not here: the hosts and their faults (hosts.py).
"""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Any, Self

from marram.lab.prove.machine import Machine, build_shim
from tests.system.e2e.process import Replies, command
from tests.system.network.hosts import Host, Network, within
from tests.system.upgrade.releases import NEW, Release

PASSWORD = "test-hosts"
RESP_PORT, FRAME_PORT = 7379, 7381
_shim = cache(build_shim)


@cache
def _certificates(folder: Path, *, has_addresses: bool) -> tuple[str, str]:
    """Return the files of an authority, and of a certificate and key that suit every host."""
    import trustme

    authority = trustme.CA()
    names = [f"10.0.0.{n}" if has_addresses else f"host{n}" for n in range(1, 30)]
    ca, own = (str(folder / f"{kind}-{has_addresses}.pem") for kind in ("ca", "own"))
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert(*names).private_key_and_cert_chain_pem.write_to_path(own)
    return ca, own


class Server:
    """`marram serve` on a host of its own. HTTP and gRPC are off, unless `options` give a port.

    named: it goes by its host's name, as in Kubernetes, and so can return at a new address.
    faulty_disk: it has a `disk`, whose syncs can be slowed and whose unsynced writes can be lost.
    own_clock: set_clock() works, also before a start. A faulty disk brings that along.
    """

    def __init__(
        self,
        net: Network,
        *options: str,
        named: bool = False,
        tls: bool = False,
        faulty_disk: bool = False,
        own_clock: bool = False,
        has_password: bool = True,
        release: Release = NEW,
    ) -> None:
        self.net, self.host, self.release = net, net.boot(), release
        self.directory = net.disks / self.host.name / "data"
        self.options = [
            "--http-port",
            "off",
            "--grpc-port",
            "off",
            "--log-format",
            "human",
            *options,
        ]
        self.variables = {"MARRAM_PASSWORD": PASSWORD} if has_password else {}
        if not has_password:
            self.options.append("--allow-network-without-password")
        self.ca = ""
        self._is_named = named
        self._log = net.folder / f"{self.host}.log"
        if named:
            self.options += ["--host", "0.0.0.0", "--announce", self.host.name]
        self.directory.parent.mkdir()
        if faulty_disk or own_clock:
            shim = _shim(net.folder)
            self.disk = Machine(self.directory.parent, shim)
            self.variables |= {
                "LD_PRELOAD": str(shim),
                "PROVE_SHIM": str(self.directory.with_name("shim")),
                "PROVE_DATA": str(self.directory) if faulty_disk else "/no files",
            }
        if tls:
            self.ca, own = _certificates(net.folder, has_addresses=not named)
            self.options += ["--tls-cert", own, "--tls-key", own, "--tls-ca", self.ca]

    def __repr__(self) -> str:
        return self.host.name

    @property
    def name(self) -> str:
        """What clients and other servers dial."""
        return self.host.name if self._is_named else self.host.address

    @property
    def frames(self) -> str:
        """For --cluster and --replica-of."""
        return f"{self.name}:{FRAME_PORT}"

    def start(self) -> Self:
        """Start it, and wait until it listens. A new single server has also ended its hold."""
        is_single = {"--cluster", "--replica-of"}.isdisjoint(self.options)
        holds_clients = is_single and not self.directory.exists()
        with self._log.open("a") as log:
            self.process = self.host.spawn(
                *(self.release.python, "-m", "marram", "serve", "--dir", str(self.directory)),
                *("--host", self.host.address, *self.options),
                stdout=subprocess.PIPE,
                stderr=log,
                env=self.release.environment() | self.variables,
            )
        assert self.process.stdout and self.process.stdout.readline(), self.log()
        if holds_clients:
            self.ask("DBSIZE", timeout=20)
        return self

    def kill(self) -> None:
        """SIGKILL. Its host closes the connections."""
        self.process.kill()
        self.process.wait()

    def boot(self, *, new_address: bool = False) -> None:
        """Power its host on again, and start it."""
        self.net.power_on(self.host, new_address=new_address)
        self.start()

    def set_clock(self, ahead_s: int) -> None:
        """Step its wall clock, so that it is that far ahead of the real one."""
        self.disk.set_clock(ahead_s)

    def log(self) -> str:
        return self._log.read_text()

    def connect(self, timeout: float = 3) -> socket.socket:
        """A connection for RESP that has logged in. Raises OSError, EOFError."""
        sock = socket.create_connection((self.host.address, RESP_PORT), timeout)
        try:
            if self.ca:
                context = ssl.create_default_context(cafile=self.ca)
                sock = context.wrap_socket(sock, server_hostname=self.name)
            exchange(sock, "AUTH", PASSWORD)
        except BaseException:
            sock.close()
            raise
        return sock

    def ask(self, *words: str | bytes, timeout: float = 3) -> Any:
        """Run a command on a new connection. An error or a timeout is returned, not raised."""
        try:
            with self.connect(timeout) as sock:
                return exchange(sock, *words)
        except (OSError, EOFError) as error:
            return error

    def write(self, key: str) -> bool:
        """Whether this server acknowledges a write within two seconds."""
        return bool(self.ask("SET", key, "1", timeout=2) == b"OK")

    def has(self, key: str) -> bool:
        """Whether this server's own data has a key."""
        with suppress(OSError, EOFError), self.connect() as sock:
            exchange(sock, "READONLY")
            return bool(exchange(sock, "GET", key) == b"1")
        return False

    def status(self) -> Any:
        """CLUSTER STATUS."""
        reply = self.ask("CLUSTER", "STATUS", timeout=20)
        if isinstance(reply, EOFError | ConnectionError):  # a former leader disconnects its clients
            reply = self.ask("CLUSTER", "STATUS", timeout=20)
        assert isinstance(reply, bytes), repr(reply)
        return json.loads(reply)

    def problems(self) -> str:
        """What `marram cluster status` would report at this node."""
        return "\n".join(self.status()["problems"])


class RedirectedWriter:
    """A client that begins at one node, and stays with the node that MOVED last named."""

    def __init__(self, first: Server, nodes: Sequence[Server]) -> None:
        self._node = first
        self._by_address = {f"{node.name}:{RESP_PORT}": node for node in nodes}

    def write(self, key: str) -> bool:
        """As Server.write(). After MOVED, it tries once more at the node that is named."""
        for _ in range(2):
            reply = self._node.ask("SET", key, "1", timeout=2)
            if not str(reply).startswith("MOVED "):
                break
            self._node = self._by_address[str(reply).split()[2]]
        return bool(reply == b"OK")


def exchange(sock: socket.socket, *words: str | bytes) -> Any:
    """Send a command, and return its reply. Raises OSError, EOFError."""
    sock.sendall(command(*(word.encode() if isinstance(word, str) else word for word in words)))
    with closing(Replies(sock)) as replies:
        return replies.read()


def url(*servers: Server) -> str:
    """For marram.connect()."""
    rest = f"://:{PASSWORD}@{','.join(server.name for server in servers)}"
    return f"marrams{rest}?ca={servers[0].ca}" if servers[0].ca else f"marram{rest}"


def hosts_of(servers: Sequence[Server]) -> list[Host]:
    return [server.host for server in servers]


class Shard:
    """Nodes that have founded a shard, and all vote.

    joins: a shard of the cluster that this one is added to. how: as for Server.
    """

    def __init__(
        self, net: Network, *options: str, size: int = 3, joins: Shard | None = None, **how: Any
    ) -> None:
        founding = (joins.nodes[0].frames, "--shard", "new") if joins else ("new",)
        # The tests tell a refusal from a lost connection, so they need MOVED and CLUSTERDOWN.
        mode = () if "--cluster-mode" in options else ("--cluster-mode", "compatible")
        first = Server(net, *mode, "--cluster", *founding, *options, **how).start()
        others = [Server(net, "--cluster", first.frames, *options, **how) for _ in range(size - 1)]
        self.nodes: list[Server] = [first, *(node.start() for node in others)]
        self.hosts = hosts_of(self.nodes)
        self.url = url(*self.nodes)
        self.await_health()

    def await_health(self, seconds: float = 60) -> None:
        """Wait until all nodes vote, and none reports a problem."""

        def is_well(node: Server) -> bool:
            status = node.status()
            voters = [each for each in status["groups"][0]["members"] if each["role"] != "learner"]
            return not status["problems"] and len(voters) == len(self.nodes)

        within(seconds, lambda: all(map(is_well, self.nodes)), "a healthy shard")

    def by_role(self) -> list[Server]:
        """The nodes of the healthy shard, the leader first."""
        self.await_health()
        leader = self.nodes[0].status()["groups"][0]["leader"]
        return sorted(self.nodes, key=lambda node: node.status()["node"] != leader)

    def epoch(self) -> int:
        """It grows with each election."""
        return max(int(node.status()["groups"][0]["epoch"]) for node in self.nodes)
