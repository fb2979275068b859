"""Outages of a cluster, as stories. Each returns for how many seconds it kept clients from writing.

The time counts from the moment at which a majority of the nodes is connected. test_cluster.py holds
marram to limits, and benchmarks/parts/network.py tells the same stories to etcd.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from itertools import count, pairwise
from random import Random
from typing import Protocol, Self

from tests.system.network.hosts import Host, Network, within
from tests.system.network.servers import FRAME_PORT

PATIENCE_S = 60


class Node(Protocol):
    """As Server (servers.py)."""

    host: Host

    def kill(self) -> None: ...
    def boot(self, *, new_address: bool = False) -> None: ...
    def write(self, key: str) -> bool: ...
    def has(self, key: str) -> bool: ...


class Writers:
    """A thread for each function, which writes new keys with it, whatever the answers are."""

    def __init__(self, *writes: Callable[[str], bool]) -> None:
        self.acknowledged: list[tuple[float, float, str]] = []  # began, ended, key
        self._numbers = count()
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(each,)) for each in writes]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def next_write_s(self) -> float:
        """Wait until a write that begins after now is acknowledged; return how long that took."""
        now = time.monotonic()

        def waits() -> list[float]:
            return [ended - now for began, ended, _ in self.acknowledged[-50:] if began > now]

        within(PATIENCE_S, waits, "an acknowledged write")
        return min(waits())

    def longest_pause_s(self) -> float:
        """The longest time between two acknowledged writes so far."""
        self.next_write_s()
        return max(b - a for a, b in pairwise(sorted(each[1] for each in self.acknowledged)))

    def _run(self, write: Callable[[str], bool]) -> None:
        while not self._is_over.wait(0.1):
            began, key = time.monotonic(), f"key-{id(self)}-{next(self._numbers)}"
            if write(key):
                self.acknowledged.append((began, time.monotonic(), key))


class Stories:
    """nodes: the leader first. writers: one at each node. long_s: how long a long fault lasts."""

    def __init__(self, net: Network, nodes: Sequence[Node], writers: Writers, long_s: int) -> None:
        self.net, self.writers, self.long_s = net, writers, long_s
        self.leader, *self.followers = nodes
        self.hosts = [node.host for node in nodes]
        writers.next_write_s()

    def the_leader_goes_silent(self) -> float:
        self.net.cut([self.leader.host])
        return self.writers.next_write_s()

    def the_leader_is_killed(self) -> float:
        self.leader.kill()
        return self.writers.next_write_s()

    def a_node_returns_at_a_new_address_and_another_stops(self) -> float:
        moved, stopped = self.followers
        self.net.power_off(moved.host)
        moved.boot(new_address=True)
        stopped.kill()
        return self.writers.next_write_s()

    def no_packets_pass_for_long(self) -> float:
        self.net.drop(self.hosts, self.hosts)
        time.sleep(self.long_s)
        self.net.heal()
        return self.writers.next_write_s()

    def a_host_is_off_for_long(self) -> float:
        """The others go on writing, so this returns the time until its node has caught up."""
        self.net.power_off(self.leader.host)
        time.sleep(self.long_s)
        self.writers.next_write_s()
        *_, key = self.writers.acknowledged[-1]
        began = time.monotonic()
        self.leader.boot()
        within(PATIENCE_S, lambda: self.leader.has(key))
        return time.monotonic() - began

    def a_firewall_forgets_all_connections(self) -> float:
        self.net.forget(self.hosts)
        return self.writers.next_write_s()

    def a_minority_flaps(self) -> float:
        random, end = Random(1), time.monotonic() + 2 * self.long_s
        while time.monotonic() < end:
            self.net.cut(random.sample(self.hosts, len(self.hosts) // 2), self.hosts)
            time.sleep(random.uniform(1, 9))
            self.net.heal()
            time.sleep(random.uniform(0.5, 3))
        return self.writers.longest_pause_s()

    def the_leaders_port_lets_nothing_in(self) -> float:
        self.net.drop(self.hosts, [self.leader.host], f"tcp dport {FRAME_PORT}")
        return self.writers.next_write_s()

    def the_leader_dies_while_names_do_not_resolve(self) -> float:
        self.net.stop_names()
        return self.the_leader_is_killed()

    def packets_are_lost(self, percent: int = 10) -> float:
        self.net.lose(self.hosts, percent)
        time.sleep(self.long_s)
        return self.writers.longest_pause_s()
