"""An application (program.py) with workers on three hosts, under random faults.

TEST_DEPTH=90 makes it half an hour; give pytest `--timeout 0` then. TEST_SEED draws other faults.
"""

from __future__ import annotations

import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.depth import SEED, deep
from tests.system.network.hosts import Host, Network
from tests.system.network.servers import Server, Shard, url
from tests.system.upgrade.releases import NEW, Release, released

PROGRAM = str(Path(__file__).with_name("program.py"))
SECONDS = max(20, deep(20))

Fault = Callable[[], AbstractContextManager[object]]


@contextmanager
def lasting(begin: Callable[[], object], end: Callable[[], object]) -> Iterator[None]:
    begin()
    yield
    end()


def network_faults(net: Network, host: Host) -> dict[str, Fault]:
    begins = {
        "is cut off": lambda: net.cut([host]),
        "is deaf": lambda: net.drop(net.hosts, [host]),
        "is mute": lambda: net.drop([host], net.hosts),
        "loses packets": lambda: net.drop(net.hosts, [host], "numgen random mod 100 < 20"),
        "has its connections forgotten": lambda: net.forget([host]),
    }
    return {f"{host} {what}": partial(lasting, begin, net.heal) for what, begin in begins.items()}


def server_faults(server: Server) -> dict[str, Fault]:
    net = server.net
    return network_faults(net, server.host) | {
        f"{server} loses power": partial(lasting, lambda: net.power_off(server.host), server.boot),
        f"{server} is killed": partial(lasting, server.kill, server.start),
        f"{server} is paused": partial(
            lasting,
            lambda: server.process.send_signal(signal.SIGSTOP),
            lambda: server.process.send_signal(signal.SIGCONT),
        ),
    }


def run_program(
    net: Network, store: str, faults: dict[str, Fault], seconds: float, release: Release = NEW
) -> list[str]:
    """Return what the program has found wrong. store: a URL. faults: of the store, by name."""

    def start(host: Host, role: str, **pipes: int) -> None:
        with (net.folder / f"{host}.out").open("a") as log:
            command = release.python, PROGRAM, store, role
            running[host] = host.spawn(*command, stderr=log, env=release.environment(), **pipes)

    def boot(host: Host) -> None:
        net.power_on(host)
        start(host, "work")

    def output(host: Host) -> str:
        return (net.folder / f"{host}.out").read_text()[-3000:]

    running, of_clients, rng = {}, network_faults(net, net.client), random.Random(SEED)
    for host in (workers := [net.boot() for _ in range(3)]):
        start(host, "work")
        power_cut = partial(lasting, partial(net.power_off, host), partial(boot, host))
        of_clients |= network_faults(net, host) | {f"{host} loses power": power_cut}
    start(net.client, "produce", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert running[net.client].stdout.readline(), output(net.client)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(rng.uniform(1, 4))
        name, fault = rng.choice([*rng.choice([faults, of_clients]).items()])
        length_s = max(1, min(rng.choice([2, 5, 12, 12, 35]), end - time.monotonic()))
        print(f"{time.strftime('%T')} {name} for {length_s:.0f} s")
        with fault():
            time.sleep(length_s)
        assert not [output(host) for host in running if running[host].poll() is not None]
    wrong, _ = running[net.client].communicate()
    assert not running[net.client].returncode, output(net.client)
    assert not [output(host) for host in workers if running[host].poll() is not None]
    print(output(net.client))
    return wrong.decode().splitlines()


def faults_of(servers: Sequence[Server]) -> dict[str, Fault]:
    return {name: fault for each in servers for name, fault in server_faults(each).items()}


@pytest.mark.parametrize("system", ["server", "cluster"])
def test_each_task_has_its_result_each_effect_happens_once_and_no_write_goes_back(net, system):
    servers = Shard(net).nodes if system == "cluster" else [Server(net).start()]
    assert not run_program(net, url(*servers), faults_of(servers), SECONDS)


def test_clients_of_the_last_release_keep_their_results_and_effects(net):
    server = Server(net).start()
    assert not run_program(net, url(server), faults_of([server]), SECONDS, released())
