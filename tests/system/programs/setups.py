"""The three setups that programs run on, each behind HAProxy, and how their leaders change.

    setup = start_setup(net, "disabled")
    setup.hand_over()

Not here: the programs (catalog.py), and how they are run (running.py).
"""

from __future__ import annotations

import signal
from abc import ABC, abstractmethod
from contextlib import suppress

from redis import Redis

from tests.system.network.hosts import within
from tests.system.network.proxy import WITH_HTTP, Proxy
from tests.system.network.redis_servers import SENTINEL_PORT, SentinelCluster
from tests.system.network.servers import PASSWORD, RESP_PORT, Shard

MODES = "disabled", "compatible"
CONTROL = "redis"


def start_setup(net, name, *, has_password=True):
    """name: one of MODES, or CONTROL."""
    return Control(net, has_password) if name == CONTROL else Marram(net, name, has_password)


class Setup(ABC):
    """Three nodes. Each event changes the leader once, and returns when all nodes are healthy."""

    sentinel_port = RESP_PORT

    def __init__(self, name, cluster, proxy, has_password):
        self.name, self.cluster, self.proxy = name, cluster, proxy
        self.password = PASSWORD if has_password else ""
        within(30, lambda: proxy.write("ready"))

    def addresses(self, way):
        """What a program dials. way: "proxy" or "sentinel"."""
        if way == "proxy":
            return [f"{self.proxy.host.address}:{RESP_PORT}"]
        return [f"{host.address}:{self.sentinel_port}" for host in self.cluster.hosts]

    def leader(self):
        return self.cluster.by_role()[0]

    def client(self, db):
        """A client of the present leader."""
        address = self.leader().host.address
        return Redis(address, RESP_PORT, db, self.password or None, decode_responses=True)

    def hand_over(self):
        former = self.leader()
        self._ask_for_handover(former)
        within(60, lambda: self.leader() is not former, "another leader")

    def restart_all(self):
        """A rolling restart, with the leader last."""
        for node in reversed(self.cluster.by_role()):
            self._prepare_stop(node)
            self._stop(node, signal.SIGTERM)
            self._start(node)
            self.leader()

    def kill_leader(self):
        """The killed node returns once another one takes writes."""
        leader, *others = self.cluster.by_role()
        self._stop(leader, signal.SIGKILL)
        within(60, lambda: any(node.ask("DEL", "probe") == 0 for node in others), "a new leader")
        self._start(leader)
        self.leader()

    def _stop(self, node, number):
        node.process.send_signal(number)
        node.process.wait(60)

    @abstractmethod
    def _start(self, node): ...

    @abstractmethod
    def _prepare_stop(self, node): ...

    @abstractmethod
    def _ask_for_handover(self, leader): ...


class Marram(Setup):
    def __init__(self, net, mode, has_password):
        shard = Shard(net, *WITH_HTTP, "--cluster-mode", mode, has_password=has_password)
        super().__init__(mode, shard, Proxy(net, shard.nodes), has_password)

    def change_mode(self, mode):
        """Restart the nodes with another mode, as the manual says."""
        for node in self.cluster.nodes:
            node.options[node.options.index("--cluster-mode") + 1] = mode
        self.restart_all()
        self.name = mode

    def _start(self, node):
        node.start()

    def _prepare_stop(self, node):
        """A leader hands over by itself."""

    def _ask_for_handover(self, leader):
        assert leader.ask("CLUSTER", "HANDOVER", timeout=20) == b"OK"


class Control(Setup):
    """Redis with Sentinel. A host's Sentinel stops with its server, as in marram's nodes."""

    sentinel_port = SENTINEL_PORT

    def __init__(self, net, has_password):
        cluster = SentinelCluster(net, has_password=has_password)
        # A former primary still calls itself one for some seconds, but it has no replica then.
        check = [
            "option tcp-check",
            rf"tcp-check send AUTH\ {PASSWORD}\r\nINFO\ replication\r\nQUIT\r\n",
            "tcp-check expect string state=online",
        ]
        super().__init__(CONTROL, cluster, Proxy(net, cluster.nodes, check), has_password)

    def _stop(self, node, number):
        node.sentinel.send_signal(number)
        super()._stop(node, number)
        node.sentinel.wait(60)

    def _start(self, node):
        node.start_server().start_sentinel()

    def _prepare_stop(self, node):
        if node is self.leader():
            self.hand_over()
        # Redis ignores SIGTERM while it writes its first log after a full copy.
        idle = b"master_link_status:up", b"aof_rewrite_in_progress:0", b"aof_rewrite_scheduled:0"
        within(60, lambda: all(each in node.info() for each in idle), "the end of the rewrite")

    def _ask_for_handover(self, leader):
        # Sentinel refuses while it has no recent INFO of a replica. It can also give up a failover
        # that it has accepted, and an operator would then ask again.
        def has_failed_over():
            if leader.ask("SENTINEL", "FAILOVER", "mymaster", port=SENTINEL_PORT) == b"OK":
                with suppress(AssertionError):
                    within(30, lambda: self.leader() is not leader)
            return self.leader() is not leader

        within(120, has_failed_over, "a failover")
