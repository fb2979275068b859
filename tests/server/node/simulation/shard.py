"""A simulated shard: its hosts, their network, its clients, and the rules that must hold.

with Shard(seed=1) as shard:
    shard.found(3)
    shard.add_writers(40, pause_ms=80)
    assert shard.ask(shard.leader, "CLUSTER", "HANDOVER") == OK
    shard.time.advance(1000)
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from random import Random
from string import ascii_lowercase
from typing import Any, Self

from marram.cluster.raft.members import Members
from tests.server.node.simulation.agenda import Time
from tests.server.node.simulation.clients import Connection, Counters, SteadyClient
from tests.server.node.simulation.deadlines import Comparison
from tests.server.node.simulation.hosts import Host, Server
from tests.server.node.simulation.network import Network
from tests.server.node.simulation.rules import Rules

_logger = logging.getLogger("marram.simulation")


class Shard:
    """options, replication, users, sync_ms: what each new Host begins with."""

    def __init__(self, seed: int, **replication: Any) -> None:
        self.rng = Random(seed)
        self.time = Time()
        self.network = Network(self.time, self.rng)
        self.rules = Rules()
        self.counters = Counters()
        self.options: dict[str, Any] = {"replica_log_bytes": 1 << 30}
        self.replication = replication
        self.users = ""
        self.sync_ms: Callable[[], int] = lambda: 1
        self.hosts: dict[str, Host] = {}
        self.ended: list[Server] = []
        self.has_clients = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for host in self.hosts.values():
            host.kill()
        for server in self.ended:
            server.release()

    def note(self, text: str) -> None:
        """Add a line to the story, among the logs of the nodes."""
        _logger.info("%d ms: %s", self.time.now_ms, text)

    # -- hosts -------------------------------------------------------------------------------------

    def found(self, size: int) -> None:
        """Start so many nodes, and wait until all are members, and an odd number of them votes."""
        for _ in range(size):
            self.add_host().start()
        assert self.time.until(self.is_settled, 60_000), f"no shard begins: {self.describe()}"

    def add_host(self) -> Host:
        """A host whose server founds the shard, or joins it. It is not started yet."""
        name = ascii_lowercase[len(self.hosts)]
        contact = (self.leader or self.any_host()).name if self.hosts else "new"
        host = self.hosts[name] = Host(self, name, contact)
        return host

    def any_host(self) -> Host:
        return self.rng.choice(self.members or list(self.hosts.values()))

    def node_id(self, host: Host) -> bytes:
        """The id of the node that runs on a host, or last ran there."""
        server = host.server or [each for each in self.ended if each.host is host][-1]
        return server.replication.node_id

    @property
    def leader(self) -> Host | None:
        """The host of the newest leader, if that still runs and serves."""
        server = self._newest_leader
        return server.host if server and server.is_running and server.membership.leads else None

    @property
    def roster(self) -> Members:
        """The members, as the newest leader knows them."""
        server = self._newest_leader
        return server.membership.roster.members if server else Members()

    @property
    def members(self) -> list[Host]:
        """The hosts of those members."""
        ids = self.roster.all_nodes
        started = {server.host for server in self.ended}
        hosts = [host for host in self.hosts.values() if host.server or host in started]
        return [host for host in hosts if self.node_id(host) in ids and not host.is_clone]

    @property
    def _newest_leader(self) -> Server | None:
        return self.rules.leaders[max(self.rules.leaders)] if self.rules.leaders else None

    def is_settled(self) -> bool:
        """Whether each server that runs follows a leader or was removed, and no change is due."""
        leader, roster = self.leader, self.roster
        if leader is None or leader.server is None or roster.old or roster.leaving:
            return False
        servers = [host.server for host in self.hosts.values() if host is not leader]
        others = [server for server in servers if server and server.takes_part]
        is_followed_by = leader.server.membership.is_followed_by
        return len(roster.learners) < 2 and all(
            each.membership.is_removed
            or (
                each.membership.node_id in roster.all_nodes
                and is_followed_by(each.membership.node_id)
            )
            for each in others
        )

    def describe(self) -> str:
        """What each node says is wrong, for the message of a failure."""
        lines = []
        for host in self.hosts.values():
            if server := host.server:
                problems = [str(each) for each in server.replication.problems.present()]
                lines.append(f"{host} at {server.store.history.newest()}: {problems}")
        return "\n".join([f"the leader is {self.leader}", *lines])

    # -- clients -----------------------------------------------------------------------------------

    def add_writers(self, count: int, pause_ms: int) -> None:
        """Clients that follow the leader, and increment counters."""
        pipelines = [("INCR",), ("INCR",), ("SET", "INCR"), ("GET", "INCR"), ("INCR", "GET")]
        for _ in range(count):
            SteadyClient(self, pipelines, pause_ms, patience_ms=8000)

    def add_expiring_keys(self, pause_ms: int) -> None:
        """A client that sets and renews deadlines, and the comparison of the nodes' data."""
        SteadyClient(self, [("RENEW", "RENEW", "RENEW", "GET")], pause_ms, patience_ms=8000)
        Comparison(self)

    def add_readers(self, host: Host, pause_ms: int) -> None:
        """Clients that stay with one host, whoever leads. One of them reads from a follower too."""
        SteadyClient(self, [("GET",)], pause_ms, patience_ms=700, home=host)
        SteadyClient(self, [("READONLY", "GET")], 2 * pause_ms, patience_ms=700, home=host)

    def tell(self, host: Host, *words: str) -> list[Any]:
        """Send a command. Returns a list to which its reply will be added."""
        replies: list[Any] = []
        connection = Connection(host)

        def answered(reply: Any) -> None:
            self.note(f"{host} answers {' '.join(words)}: {reply}")
            replies.append(reply)
            self.time.later(0, connection.close)

        connection.send((words, answered))
        return replies

    def ask(self, host: Host | None, *words: str) -> Any:
        """Send a command, and let time pass until its reply is there."""
        assert host is not None, "there is no leader"
        replies = self.tell(host, *words)
        assert self.time.until(lambda: replies, 30_000, step_ms=1), f"{host} does not answer"
        return replies[0]
